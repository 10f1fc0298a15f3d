//! Prunes a Restic repository, and repairs its index.
//!
//! Pruning has two phases so that concurrent backups stay valid: unused packs are marked first, and a later
//! run deletes them after a safety period.

use super::convert::{failed, reason};
use super::lock::LockPurpose;
use super::storage::retry;
use super::writer::Writer;
use super::{Connection, Opened, catch_panic};
use crate::{Effort, EngineError, ErrorClass, Reclaimed};
use jiff::Span;
use rustic_core::repofile::IndexFile;
use rustic_core::{FileType, Id, LimitOption, PruneOptions, RepairIndexOptions, RusticResult};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// How long marked packs are kept.
pub(super) fn safety_period() -> Span {
    Span::new().hours(23)
}

impl Connection {
    /// Pack files and their lengths.
    pub(super) fn packs(&self) -> RusticResult<BTreeMap<Id, u64>> {
        let backend = self.storage.backend()?;
        let packs = retry(|| backend.list_with_size(FileType::Pack))?;
        Ok(packs
            .into_iter()
            .map(|(id, length)| (id, u64::from(length)))
            .collect())
    }

    pub(super) fn pack_bytes(&self) -> RusticResult<u64> {
        Ok(self.packs()?.values().sum())
    }

    /// Implements [`crate::Repository::repair_index`], as `restic repair index` does.
    pub(super) fn remove_missing_packs_from_index(&self) -> Result<bool, EngineError> {
        const CONTEXT: &str = "cannot repair the repository's index";

        // Checked first, because the lock waits for every other backup.
        let has_truncated_pack = catch_panic(CONTEXT, || {
            retry(|| self.has_truncated_pack()).map_err(|e| failed(CONTEXT, &e))
        })?;
        if has_truncated_pack {
            return Ok(false);
        }

        self.with_lock(CONTEXT, LockPurpose::Prune, |writer| {
            let dry_run = false;
            self.reopen(writer.clone())
                .and_then(|writable| writable.repair_index(&RepairIndexOptions::default(), dry_run))
                .map_err(|e| failed(CONTEXT, &e))?;
            self.storage.sync(CONTEXT)?;
            Ok(true)
        })
    }

    /// Whether a pack of the index is truncated. rustic would remove such a pack from the index, with its readable part.
    fn has_truncated_pack(&self) -> RusticResult<bool> {
        let stored = self.packs()?;
        for file in self.opened.stream_files::<IndexFile>()? {
            let (_, index) = file?;
            for pack in index.packs {
                if stored
                    .get(&pack.id)
                    .is_some_and(|length| *length != u64::from(pack.pack_size()))
                {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Marks unused packs and deletes those whose safety period has passed.
    pub(super) fn prune(&self, effort: Effort, safety: Span) -> Result<Reclaimed, EngineError> {
        const CONTEXT: &str = "cannot run maintenance";
        self.with_lock(CONTEXT, LockPurpose::Prune, |writer| {
            let why = match self.prune_locked(writer, effort, safety) {
                Ok(Some(reclaimed)) => return Ok(reclaimed),
                Ok(None) => "the new index would lack data that a backup needs".to_owned(),
                // rustic's plan has already missed a blob.
                Err(error) if reason(&error).contains(" in index") => reason(&error),
                Err(error) => return Err(failed(CONTEXT, &error)),
            };
            let advice = "Nothing was removed. Run `restic prune`. If it reports missing data, find the damaged backups \
                          with a verification, and delete them";
            Err(EngineError::explained(ErrorClass::Failed, CONTEXT, why, advice))
        })
    }

    /// `None` if [`Self::checked_prune`] has changed nothing.
    fn prune_locked(
        &self,
        writer: &Arc<Writer>,
        effort: Effort,
        safety: Span,
    ) -> RusticResult<Option<Reclaimed>> {
        let writable = self.reopen(writer.clone())?;
        let before = self.packs()?;
        let marked_before = marked(&writable)?;

        let max_repack = repack_limit(effort, before.values().sum());
        let max_repack: LimitOption = max_repack.to_string().parse()?;
        let options = PruneOptions::default().keep_marked(safety).max_repack(max_repack);
        if !self.checked_prune(writer, &writable, &options)? {
            return Ok(None);
        }

        let after = self.packs()?;
        let gone = before.iter().filter(|(id, _)| !after.contains_key(*id));
        let marked = marked(&writable)?;
        Ok(Some(Reclaimed {
            marked_bytes: marked
                .difference(&marked_before)
                .filter_map(|id| after.get(id))
                .sum(),
            freed_bytes: gone.map(|(_, length)| length).sum(),
        }))
    }
}

/// The packs that are marked for deletion.
fn marked(repository: &Opened) -> RusticResult<BTreeSet<Id>> {
    let mut marked = BTreeSet::new();
    for file in repository.stream_files::<IndexFile>()? {
        marked.extend(file?.1.packs_to_delete.iter().map(|pack| *pack.id));
    }
    Ok(marked)
}

/// The bytes that one run may rewrite in a repository of `stored` bytes. Without a limit, rustic would rewrite every pack of
/// the restic CLI in a large repository. A tenth alone is less than one pack in a small one.
fn repack_limit(effort: Effort, stored: u64) -> u64 {
    match effort {
        Effort::Quick => 0,
        Effort::Full => (stored / 10).max(1 << 30),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::{Connection, Restic, connection_for_tests};
    use super::*;
    use crate::{BackupRequest, Engine, Password, Repository, SourceId};
    use holdfast_protocol::ids::SnapshotId;
    use std::fs;
    use std::path::Path;

    fn length_of_files(root: &Path) -> u64 {
        let entries = fs::read_dir(root).unwrap().map(|e| e.unwrap());
        entries
            .map(|entry| match entry.file_type().unwrap().is_dir() {
                true => length_of_files(&entry.path()),
                false => entry.metadata().unwrap().len(),
            })
            .sum()
    }

    fn assert_intact(connection: &Connection) {
        let options = rustic_core::CheckOptions::default().read_data(true);
        connection.opened.check(options).unwrap().is_ok().unwrap();
    }

    fn take(connection: &mut Connection, from: &Path, uid: &str) -> SnapshotId {
        let request = BackupRequest {
            read_from: from.to_owned(),
            source: SourceId {
                username: "policy".to_owned(),
                hostname: "ns".to_owned(),
                path: "/data".to_owned(),
            },
            cluster: "cluster".to_owned(),
            snapshot_uid: uid.to_owned(),
            tags: BTreeMap::new(),
            description: None,
            options: crate::BackupOptions::default(),
            has_hooks: false,
            is_paused: false,
        };
        let mut id = SnapshotId::default();
        connection
            .survey_and_back_up(&[request], &|_, _, _| {}, &mut |_, info| id.clone_from(&info.id))
            .unwrap();
        id
    }

    #[test]
    fn marked_bytes_are_freed_after_safety_period() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("repository");
        let source = dir.path().join("source");
        fs::create_dir(&source).unwrap();
        fs::write(source.join("file"), "kept").unwrap();
        let password = Password::new("p");
        Restic.initialize(&root.as_path().into(), &password).unwrap();
        let mut connection = connection_for_tests(&root, &password);
        take(&mut connection, &source, "one");
        fs::write(source.join("file"), "x".repeat(100_000)).unwrap();
        let deleted = take(&mut connection, &source, "two");
        connection.delete(&[deleted]).unwrap();
        let data = root.join("data");
        let before = length_of_files(&data);
        let marked = connection.prune(Effort::Full, safety_period()).unwrap();
        assert!(marked.marked_bytes > 0 && marked.freed_bytes == 0, "{marked:?}");
        assert_eq!(length_of_files(&data), before, "only marked");
        let again = connection.prune(Effort::Full, safety_period()).unwrap();
        assert_eq!(again, Reclaimed::default(), "marked once, freed later");
        let freed = connection.prune(Effort::Full, Span::new()).unwrap();
        assert_eq!((freed.freed_bytes, freed.marked_bytes), (marked.marked_bytes, 0));
        assert_eq!(length_of_files(&data), before - marked.marked_bytes);
        assert_intact(&connection);
    }

    #[test]
    fn quick_deletes_unused_packs_and_full_repacks() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("repository");
        let source = dir.path().join("source");
        fs::create_dir(&source).unwrap();
        let password = Password::new("p");
        Restic.initialize(&root.as_path().into(), &password).unwrap();
        let mut connection = connection_for_tests(&root, &password);
        // One snapshot, so both files share a pack.
        let noise = |seed: u32| -> Vec<u8> {
            (0..300_000_u32)
                .scan(seed, |state, _| {
                    *state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
                    Some((*state >> 24) as u8)
                })
                .collect()
        };
        fs::write(source.join("stays"), noise(1)).unwrap();
        fs::write(source.join("goes"), noise(2)).unwrap();
        let deleted = take(&mut connection, &source, "one");
        fs::remove_file(source.join("goes")).unwrap();
        take(&mut connection, &source, "two");
        connection.delete(&[deleted]).unwrap();
        let quick = connection.prune(Effort::Quick, safety_period()).unwrap();
        assert!(quick.marked_bytes < 10_000, "at most the trees: {quick:?}");
        let full = connection.prune(Effort::Full, safety_period()).unwrap();
        assert!(full.marked_bytes > 500_000, "the pack was rewritten: {full:?}");
        let freed = connection.prune(Effort::Quick, Span::new()).unwrap();
        assert_eq!(freed.freed_bytes, quick.marked_bytes + full.marked_bytes);
        assert_intact(&connection);
    }

    #[test]
    fn marked_pack_that_a_backup_needs_again_returns_to_the_index_at_once() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("repository");
        let source = dir.path().join("source");
        fs::create_dir(&source).unwrap();
        fs::write(source.join("file"), "needed").unwrap();
        let password = Password::new("p");
        Restic.initialize(&root.as_path().into(), &password).unwrap();
        let mut connection = connection_for_tests(&root, &password);

        // A client without a lock saves its snapshot after the prune.
        let snapshot = root
            .join("snapshots")
            .join(take(&mut connection, &source, "one").as_str());
        let held_back = dir.path().join("snapshot");
        fs::rename(&snapshot, &held_back).unwrap();
        assert!(
            connection
                .prune(Effort::Quick, safety_period())
                .unwrap()
                .marked_bytes
                > 0
        );
        fs::rename(&held_back, &snapshot).unwrap();

        connection.prune(Effort::Quick, safety_period()).unwrap();
        assert_intact(&connection);
        for file in connection.opened.stream_files::<IndexFile>().unwrap() {
            let (_, index) = file.unwrap();
            assert_eq!(index.packs.len(), index.len(), "a needed pack is still marked");
        }
    }

    #[test]
    fn full_run_repacks_a_tenth_or_one_gibibyte() {
        let limits = [1 << 20, 500 << 30].map(|stored| repack_limit(Effort::Full, stored));
        assert_eq!(limits, [1 << 30, 50 << 30]);
    }

    #[test]
    fn needed_pack_that_rustic_has_marked_is_kept_and_unused_packs_are_freed() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("repository");
        let password = Password::new("p");
        Restic.initialize(&root.as_path().into(), &password).unwrap();
        let mut connection = connection_for_tests(&root, &password);
        let [directory, file, unused] = ["directory", "file", "unused"].map(|name| dir.path().join(name));
        fs::create_dir_all(directory.join("empty")).unwrap();
        for (volume, content) in [(&file, "{\"nodes\":[]}\n"), (&unused, "text")] {
            fs::create_dir(volume).unwrap();
            fs::write(volume.join("a"), content).unwrap();
        }
        take(&mut connection, &directory, "one");
        take(&mut connection, &file, "two");
        let deleted = take(&mut connection, &unused, "three");
        connection.delete(&[deleted]).unwrap();

        // In either order of the packs, rustic alone drops one of the two blobs.
        let options = PruneOptions::default().max_repack(LimitOption::Unlimited);
        let plan = connection.opened.prune_plan(&options).unwrap();
        connection.opened.prune(&options, plan).unwrap();
        let checked = connection.opened.check(rustic_core::CheckOptions::default());
        assert!(!checked.is_ok_and(|results| results.is_ok().is_ok()));

        let first = connection.prune(Effort::Full, Span::new()).unwrap();
        assert!(first.freed_bytes > 0, "{first:?}");
        for _ in 0..8 {
            assert_intact(&connection);
            connection.prune(Effort::Full, Span::new()).unwrap();
            assert!(
                connection.packs().unwrap().len() <= 8,
                "copies must not accumulate"
            );
        }
    }
}
