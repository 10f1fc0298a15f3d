//! Tests the walk of data checks and measurements.

use super::memory::{Backup, CHUNK_BYTES, CHUNKS_PER_PACK, Event, snapshot};
use crate::check::{Inventory, PackSizes, StoredChunkVisitor, check_data, measure};
use crate::files::{Entry, FileKind};
use crate::source::{Chunk, PackRange, Source as _};
use crate::{DataToRead, EngineError, ErrorClass, SnapshotInfo};
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

impl Inventory for &Backup {
    const INDEX_BYTES: u64 = 0;

    fn stored_root(&self, _: &SnapshotInfo) -> Result<Entry, EngineError> {
        Ok(Entry::root(""))
    }

    fn stored_chunks(&self, entries: &[&Entry], visit: StoredChunkVisitor<'_>) -> Result<(), EngineError> {
        let files: Vec<_> = entries.iter().copied().filter(|entry| entry.is_file()).collect();
        self.chunks(&files)
            .into_iter()
            .try_for_each(|chunks| visit(chunks?))
    }

    fn position(&self, chunk: &Chunk) -> Result<Option<PackRange>, EngineError> {
        Ok(self.locate(chunk))
    }

    /// Lists only the first pack.
    fn list_packs(&self) -> Result<PackSizes, EngineError> {
        let name = format!("{}-0000", self.moves.load(SeqCst));
        Ok([(name, (CHUNKS_PER_PACK * CHUNK_BYTES) as u64)].into())
    }
}

fn check(backup: &Backup, paths: &[&str], read: DataToRead<'_>) -> Result<(), EngineError> {
    let paths: Vec<_> = paths.iter().map(ToString::to_string).collect();
    check_data(&backup, &snapshot(), &paths, read)
}

fn stored_bytes(backup: &Backup) -> u64 {
    let snapshot = snapshot();
    measure(|| Ok(backup), &[vec![&snapshot]], Duration::from_secs(600))[&snapshot.id]
}

#[test]
fn directory_with_exponentially_many_paths_is_checked_and_measured() {
    let mut backup = Backup::default();
    let mut parent = String::new();
    for level in 0..64 {
        for name in ["a", "bb"] {
            backup.add_directory(&parent, name).object = level.to_string().into();
        }
        parent = level.to_string();
    }
    backup.add_file(&parent, "file", b"data");

    check(&backup, &[], DataToRead::All).unwrap();

    assert_eq!(backup.delivered.load(SeqCst), 1);
    assert_eq!(stored_bytes(&backup), 4);
}

#[test]
fn entries_that_a_restore_rejects_fail_the_check_and_are_measured() {
    for (name, kind) in [
        ("..", FileKind::File(0)),
        ("contains-itself", FileKind::Directory),
    ] {
        let mut backup = Backup::default();
        backup.add_file("", "twice", b"a");
        backup.add_file("", "twice", b"b");
        let entry = backup.add("", name, kind, b"a");
        if entry.is_directory() {
            entry.object = "".into();
        }

        let error = check(&backup, &[], DataToRead::OnlyListings).unwrap_err();

        assert_eq!(error.class(), ErrorClass::Failed, "{error}");
        check(&backup, &["twice"], DataToRead::All).unwrap();
        assert_eq!(stored_bytes(&backup), 2);
    }
}

#[test]
fn partly_selected_directory_does_not_stand_for_its_selected_copy() {
    let mut backup = Backup::default();
    backup.add_directory("", "a");
    backup.add_directory("", "b").object = "a".into();
    backup.add_file("a", "first", b"1");
    backup.add_file("a", "second", b"2");

    check(&backup, &["a/first", "b"], DataToRead::All).unwrap();

    assert_eq!(backup.delivered.load(SeqCst), 2);
}

#[test]
fn chunk_outside_the_listed_packs_is_damaged_only_if_its_read_fails() {
    let mut backup = Backup::default();
    for number in 0..CHUNKS_PER_PACK {
        backup.add_file("", &number.to_string(), &[number as u8]);
    }
    backup.add_file("", "unlisted", b"unlisted");

    check(&backup, &[], DataToRead::Nothing).unwrap();
    assert_eq!(backup.delivered.load(SeqCst), 1);

    backup.moves.store(1, SeqCst);
    check(&backup, &[], DataToRead::Nothing).unwrap();

    backup.before_each(|event| match event {
        Event::Deliver(_) => Err(EngineError::damaged("the pack is missing")),
        Event::List | Event::Reload => Ok(()),
    });
    // The data that another backup has too is not read, but must exist.
    let error = check(&backup, &[], DataToRead::NotIn(Some(&snapshot()))).unwrap_err();
    assert_eq!(error.class(), ErrorClass::Damaged);
    assert_eq!(error.why(), "/unlisted: pack 1-0001 is truncated or missing");
}
