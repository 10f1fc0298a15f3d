//! Tests backups and restores of block volumes on both engines, with image files in place of devices.

use crate::privileged::walk;
use crate::restores::{restore_item, result};
use crate::support::{Fixture, Run, source};
use holdfast_protocol::metadata::{BackupMetadata, BackupUser, SourceVolume};
use holdfast_protocol::outcome::{FailureClass, OperationResult, TakenSnapshot};
use holdfast_protocol::restore::{Existing, Rejection, RestoreItem, RestoreResult};
use holdfast_protocol::work::{EngineKind, Operation};
use std::fs::{self, File};
use std::hash::{BuildHasher, RandomState};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;
use std::process::Command;

const MIB: usize = 1 << 20;
const BLOCK: usize = 4096;
/// Not a whole number of chunks.
const SIZE: usize = 24 * MIB + BLOCK;

fn noise(bytes: usize) -> Vec<u8> {
    let random = RandomState::new();
    (0..bytes / 8)
        .flat_map(|n| random.hash_one(n).to_le_bytes())
        .collect()
}

fn succeed(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
}

impl Fixture {
    /// Creates a sparse image file.
    fn device(&self, name: &str, size: usize) -> File {
        let file = File::create(self.path(name)).unwrap();
        file.set_len(size as u64).unwrap();
        file
    }

    fn back_up_device(&self, uid: &str, device: &Path) -> Run {
        let mut metadata = BackupMetadata::new("data", BackupUser::default());
        metadata.volume = Some(SourceVolume {
            volume_mode: Some("Block".to_owned()),
            ..SourceVolume::default()
        });
        metadata.changed_database = (uid == "in-use").then(|| "disk.img".to_owned());
        let mut item = self.item(uid);
        item.read_from = device.display().to_string();
        item.tags.extend([metadata.tag()]);
        item.options.ignore = Some(vec!["*.img".to_owned()]);
        self.run(Operation::Backup { items: vec![item] })
    }

    fn image_of(&self, uid: &str) -> TakenSnapshot {
        let run = self.back_up_device(uid, &self.path("disk"));
        assert_eq!(run.code, Some(0), "{}", run.message);
        run.taken().remove(0)
    }

    fn restore_onto(&self, taken: &TakenSnapshot, name: &str, existing: Existing) -> RestoreItem {
        RestoreItem {
            to: self.path(name).display().to_string(),
            ..restore_item(self, taken, existing)
        }
    }

    fn repository_bytes(&self) -> u64 {
        let files = walk(&self.path("repository"))
            .into_iter()
            .filter(|path| path.is_file());
        files.map(|path| path.metadata().unwrap().len()).sum()
    }

    fn verified(&self, scratch: Option<&str>) -> (u64, u64, u64) {
        let run = self.run(Operation::Verify {
            source: source(),
            read_percent: 0,
            restore_to: scratch.map(|name| self.path(name).display().to_string()),
            tuning: Default::default(),
        });
        match &run.outcome().result {
            OperationResult::Verified(found) => (found.snapshots, found.damaged, found.bytes),
            _ => panic!("{}", run.message),
        }
    }
}

fn ext4_is_restored_exactly_and_small_changes_stay_small(engine: EngineKind) {
    let tools = holdfast_devcluster::e2fsprogs().unwrap();
    let fixture = Fixture::with(engine);
    let disk = fixture.path("disk");
    let data = noise(12 * MIB);
    fs::write(fixture.path("source/data"), &data).unwrap();
    let device = fixture.device("disk", SIZE);
    let mut mkfs = Command::new(tools.join("mke2fs"));
    mkfs.args(["-q", "-F", "-t", "ext4", "-b", "4096", "-d"]);
    succeed(mkfs.arg(fixture.path("source")).arg(&disk));
    let config = fs::read(fixture.path("repository/config")).ok();
    let first = fixture.image_of("first");
    let original = fs::read(&disk).unwrap();
    assert_eq!(first.size_bytes, SIZE as u64);
    assert_eq!(fs::read(fixture.path("repository/config")).ok(), config);

    for at in [MIB, 6 * MIB, 11 * MIB] {
        let mut blocks = original.chunks(BLOCK);
        let number = blocks.position(|block| block == &data[at..at + BLOCK]).unwrap();
        device
            .write_all_at(&noise(BLOCK), (number * BLOCK) as u64)
            .unwrap();
    }
    let before = fixture.repository_bytes();
    let second = fixture.image_of("second");
    let changed = fs::read(&disk).unwrap();
    let added = fixture.repository_bytes() - before;
    assert!(added <= 4 << 20, "{added} bytes");
    assert!(second.bytes_new.is_some_and(|new| new <= 4 << 20), "{second:?}");

    let target = fixture.device("target", SIZE);
    for (taken, existing, expected) in [
        (&second, Existing::Reject, &changed),
        (&first, Existing::Replace, &original),
    ] {
        let item = fixture.restore_onto(taken, "target", existing);
        let run = fixture.run(Operation::Restore { item });
        let is_complete =
            matches!(result(&run), RestoreResult::Restored { bytes, .. } if *bytes == SIZE as u64);
        assert!(is_complete && run.class().is_none(), "{}", run.message);
        let is_identical = fs::read(fixture.path("target")).unwrap() == *expected;
        assert!(is_identical, "{existing:?}");
        succeed(
            Command::new(tools.join("e2fsck"))
                .arg("-fn")
                .arg(fixture.path("target")),
        );
        let allocated = target.metadata().unwrap().blocks() * 512;
        assert!(allocated < 22 << 20, "zeros were written: {allocated} bytes");
        // The next restore has to replace this with zeros.
        target.write_all_at(b"stale", 23 << 20).unwrap();
    }
    assert_eq!(fixture.verified(Some("scratch")), (2, 0, SIZE as u64));
}

fn short_read_leaves_no_snapshot(engine: EngineKind) {
    let fixture = Fixture::with(engine);
    // A file in sysfs has the size of a page, but ends after a few bytes.
    let run = fixture.back_up_device("short", Path::new("/sys/devices/system/cpu/online"));
    assert_eq!(
        run.class(),
        Some(FailureClass::SourceUnreadable),
        "{}",
        run.message
    );
    assert!(run.message.contains("it ended after"), "{}", run.message);
    assert_eq!(fixture.verified(None), (0, 0, 0));
}

fn unsuitable_target_is_rejected_before_writing(engine: EngineKind) {
    let fixture = Fixture::with(engine);
    let files = fixture.back_up(0..1).remove(0);
    fs::write(fixture.path("disk"), noise(2 * BLOCK)).unwrap();
    let image = fixture.image_of("image");
    fixture.directory("directory", 0o755);
    fixture.device("small", BLOCK);
    fixture.device("blank", 2 * BLOCK);
    // The data is beyond the end of the image.
    fixture
        .device("used", 2 * MIB)
        .write_all_at(b"data", 1 << 20)
        .unwrap();
    let unsuitable = Rejection::TargetUnsuitable;
    let not_empty = Rejection::TargetNotEmpty;
    for (taken, name, existing, why, text) in [
        (&image, "small", Existing::Replace, unsuitable, "needs 8192"),
        (&image, "used", Existing::Reject, not_empty, "overwriteFiles"),
        (&image, "blank", Existing::Keep, unsuitable, "as a whole"),
        (
            &image,
            "directory",
            Existing::Replace,
            Rejection::BackupIsImage,
            "has volumeMode Filesystem",
        ),
        (
            &files,
            "blank",
            Existing::Replace,
            unsuitable,
            "has volumeMode Block",
        ),
    ] {
        let before = fs::read(fixture.path(name)).ok();
        let item = fixture.restore_onto(taken, name, existing);
        let run = fixture.run(Operation::Restore { item });
        assert_eq!(result(&run), &RestoreResult::Rejected { why }, "{}", run.message);
        assert!(run.message.contains(text), "{}", run.message);
        let is_unchanged = fs::read(fixture.path(name)).ok() == before;
        assert!(is_unchanged, "{name}");
    }
    assert_eq!(fs::read_dir(fixture.path("directory")).unwrap().count(), 0);
}

fn partly_restored_volume_is_not_backed_up_until_a_restore_completes(engine: EngineKind) {
    let fixture = Fixture::with(engine);
    let disk = fixture.path("disk");
    let original = noise(2 * BLOCK);
    fs::write(&disk, &original).unwrap();
    let image = fixture.image_of("image");
    let mut marked = original.clone();
    let marker = b"Holdfast: a restore onto this volume is unfinished.\n";
    marked[..marker.len()].copy_from_slice(marker);
    fs::write(&disk, marked).unwrap();
    let run = fixture.back_up_device("partial", &disk);
    assert_eq!(
        run.class(),
        Some(FailureClass::OperationFailed),
        "{}",
        run.message
    );
    assert!(run.message.contains("is unfinished"), "{}", run.message);

    let item = fixture.restore_onto(&image, "disk", Existing::Replace);
    let run = fixture.run(Operation::Restore { item });
    let is_identical = fs::read(&disk).unwrap() == original;
    assert!(is_identical, "{}", run.message);
    fixture.image_of("complete");
}

fn partly_restored_volume_is_resumed_only_by_the_same_restore(engine: EngineKind) {
    let fixture = Fixture::with(engine);
    let disk = fixture.path("disk");
    let original = noise(2 * BLOCK);
    fs::write(&disk, &original).unwrap();
    let image = fixture.image_of("image");
    let marker = b"Holdfast: a restore onto this volume is unfinished.\nsame\n";
    fixture.device("disk", 2 * BLOCK).write_all_at(marker, 0).unwrap();
    for (uid, exclusive, resumes) in [
        ("other", true, false),
        ("same", false, false),
        ("same", true, true),
    ] {
        let item = RestoreItem {
            uid: uid.to_owned(),
            exclusive,
            ..fixture.restore_onto(&image, "disk", Existing::Reject)
        };
        let run = fixture.run(Operation::Restore { item });
        assert_eq!(fs::read(&disk).unwrap() == original, resumes, "{}", run.message);
    }
}

macro_rules! on_both_engines {
    ($($name:ident: $kopia:literal),*) => {
        mod restic {
            $(#[test]
            fn $name() {
                super::$name(super::EngineKind::Restic);
            })*
        }

        mod kopia {
            $(#[test]
            #[ignore = $kopia]
            fn $name() {
                super::$name(super::EngineKind::Kopia);
            })*
        }
    };
}

on_both_engines!(
    partly_restored_volume_is_not_backed_up_until_a_restore_completes: "slow, needs kopia",
    partly_restored_volume_is_resumed_only_by_the_same_restore: "slow, needs kopia",
    short_read_leaves_no_snapshot: "needs kopia",
    unsuitable_target_is_rejected_before_writing: "slow, needs kopia"
);

#[test]
#[ignore = "needs root"]
fn restic_restores_ext4_exactly() {
    ext4_is_restored_exactly_and_small_changes_stay_small(EngineKind::Restic);
}

#[test]
#[ignore = "needs kopia, root"]
fn kopia_restores_ext4_exactly() {
    ext4_is_restored_exactly_and_small_changes_stay_small(EngineKind::Kopia);
}

crate::support::on_both_engines! {
    |engine| &Fixture::with(engine);
    device_that_the_operator_doubts_stays_doubtful, "needs kopia";
}

fn device_that_the_operator_doubts_stays_doubtful(fixture: &Fixture) {
    fixture.device("disk", MIB);
    let run = fixture.back_up_device("in-use", &fixture.path("disk"));
    assert_eq!(run.taken()[0].changed_database.as_deref(), Some("disk.img"));
}
