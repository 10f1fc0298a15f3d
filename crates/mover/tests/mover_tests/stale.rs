//! Tests that a backup never reuses the outdated contents that an earlier backup read from a copy of the volume.

mod changes;

use crate::ext4::{empty_volume, read_at_once};
use crate::kopia::{self, connect, manifests};
use crate::races::change_before_reading;
use crate::restores::restore_item;
use crate::support::{Fixture, Run, batch, member, on_both_engines, source, wait_until};
use holdfast_devcluster::loop_volume::LoopVolume;
use holdfast_protocol::metadata::{BackupMetadata, VolumeRead};
use holdfast_protocol::restore::Existing;
use holdfast_protocol::work::{BackupItem, EngineKind, Operation};
use jiff::{SignedDuration, Timestamp};
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::{Duration, SystemTime};

on_both_engines! {
    |engine| &Fixture::with(engine);
    synced_write_that_the_previous_copies_lacked_is_backed_up: "needs root", "needs kopia, root";
    live_and_safety_backups_check_an_older_parent: "needs root", "slow, needs kopia, root";
    write_with_an_old_modification_time_is_backed_up: "needs root", "slow, needs kopia, root";
    parent_that_does_not_record_its_copy_is_not_reused: "needs root", "slow, needs kopia, root";
    only_files_from_shortly_before_a_copy_are_compared, "slow, needs kopia";
}

const BLOCK: usize = 4096;
const TABLE: &str = "base/1/table";

/// An ext4 volume whose [`TABLE`] was overwritten in place from `A` to `B`, and two unfrozen copies of it.
struct Volume {
    live: LoopVolume,
    /// Has the file's new times with its old contents.
    stale: LoopVolume,
    /// Taken after the file was synced.
    synced: LoopVolume,
    /// What the operator records for either copy.
    copied: VolumeRead,
}

impl Volume {
    /// `modified` replaces the time of the write, as `cp -p` does.
    fn new(fixture: &Fixture, modified: Option<SystemTime>) -> Self {
        let image = fixture.path("live");
        let live = empty_volume(&image);

        fs::create_dir_all(live.path().join(TABLE).parent().unwrap()).unwrap();
        let table = File::create(live.path().join(TABLE)).unwrap();
        table.write_all_at(&[b'A'; 2 * BLOCK], 0).unwrap();
        table.sync_all().unwrap();
        table.write_all_at(&[b'B'; 2 * BLOCK], 0).unwrap();
        if let Some(time) = modified {
            table.set_modified(time).unwrap();
        }

        // Syncing another file commits the journal, with the table's times but without its pages.
        let log = File::create(live.path().join("log")).unwrap();
        log.write_all_at(b"commit", 0).unwrap();
        log.sync_all().unwrap();

        let copied = VolumeRead::CopiedAfter(Timestamp::now());
        let mut disk = read_at_once(&image);
        // The kernel may write the pages back at any time. If it has, this undoes only that write.
        for block in disk.chunks_mut(BLOCK).filter(|block| **block == [b'B'; BLOCK]) {
            block.fill(b'A');
        }
        fs::write(fixture.path("stale"), disk).unwrap();

        table.sync_all().unwrap();
        fs::write(fixture.path("synced"), read_at_once(&image)).unwrap();

        let [stale, synced] = ["stale", "synced"].map(|name| LoopVolume::mount(&fixture.path(name)).unwrap());
        let time = |mount: &LoopVolume| {
            fs::metadata(mount.path().join(TABLE))
                .unwrap()
                .modified()
                .unwrap()
        };
        assert_eq!(time(&stale), time(&synced));
        assert_eq!(letter(stale.path()), 'A');
        Self {
            live,
            stale,
            synced,
            copied,
        }
    }
}

/// The letter that fills the [`TABLE`] under `root`.
fn letter(root: &Path) -> char {
    let contents = fs::read(root.join(TABLE)).unwrap();
    assert!(contents == [contents[0]; 2 * BLOCK]);
    contents[0].into()
}

fn metadata(read: VolumeRead) -> BackupMetadata {
    let mut metadata = BackupMetadata::new("data", Default::default());
    metadata.read = Some(read);
    metadata
}

fn backup(fixture: &Fixture, uid: &str, root: &Path, metadata: &BackupMetadata) -> Operation {
    let item = BackupItem {
        read_from: root.display().to_string(),
        tags: [metadata.tag()].into(),
        ..fixture.item(uid)
    };
    Operation::Backup { items: vec![item] }
}

fn run(fixture: &Fixture, operation: Operation) -> Run {
    let run = fixture.run(operation);
    assert_eq!(run.code, Some(0), "{}", run.message);
    run
}

fn back_up(fixture: &Fixture, uid: &str, root: &Path, read: VolumeRead) -> Run {
    run(fixture, backup(fixture, uid, root, &metadata(read)))
}

fn restored_letter(fixture: &Fixture, backup: &Run) -> char {
    fixture.directory("target", 0o755);
    let item = restore_item(fixture, &backup.taken()[0], Existing::Reject);
    run(fixture, Operation::Restore { item });

    let letter = letter(&fixture.path("target"));
    fs::remove_dir_all(fixture.path("target")).unwrap();
    letter
}

fn synced_write_that_the_previous_copies_lacked_is_backed_up(fixture: &Fixture) {
    let volume = Volume::new(fixture, None);
    back_up(fixture, "first", volume.stale.path(), volume.copied);

    let inherited = back_up(fixture, "inherited", volume.stale.path(), volume.copied);
    assert_eq!(inherited.taken()[0].files_unchanged, 2, "{}", inherited.stderr);

    let synced = back_up(fixture, "synced", volume.synced.path(), volume.copied);
    assert_eq!(restored_letter(fixture, &synced), 'B');
}

fn live_and_safety_backups_check_an_older_parent(fixture: &Fixture) {
    let volume = Volume::new(fixture, None);
    back_up(fixture, "first", volume.stale.path(), volume.copied);

    let live = back_up(fixture, "live", volume.live.path(), VolumeRead::Live);
    assert_eq!(restored_letter(fixture, &live), 'B');
    run(fixture, batch(vec![member(&live.taken()[0])]));

    let mut tag = metadata(VolumeRead::Live);
    tag.safety = true;
    let safety = run(fixture, backup(fixture, "safety", volume.live.path(), &tag));
    assert_eq!(restored_letter(fixture, &safety), 'B');
}

fn write_with_an_old_modification_time_is_backed_up(fixture: &Fixture) {
    let volume = Volume::new(fixture, Some(SystemTime::UNIX_EPOCH + Duration::from_secs(100)));
    back_up(fixture, "first", volume.stale.path(), volume.copied);

    let synced = back_up(fixture, "synced", volume.synced.path(), volume.copied);
    assert_eq!(restored_letter(fixture, &synced), 'B');
}

fn parent_that_does_not_record_its_copy_is_not_reused(fixture: &Fixture) {
    let volume = Volume::new(fixture, None);
    let mut kopiur = metadata(volume.copied);
    kopiur.read = None;
    run(fixture, backup(fixture, "foreign", volume.stale.path(), &kopiur));

    let synced = back_up(fixture, "synced", volume.synced.path(), volume.copied);
    assert_eq!(restored_letter(fixture, &synced), 'B');
}

fn only_files_from_shortly_before_a_copy_are_compared(fixture: &Fixture) {
    let root = fixture.path("source");
    let now = Timestamp::now();
    let copied_in = |minutes| VolumeRead::CopiedAfter(now + SignedDuration::from_mins(minutes));
    // A change within a clock tick of a backup's start is compared too.
    std::thread::sleep(Duration::from_millis(60));
    back_up(fixture, "first", &root, VolumeRead::Live);

    for (uid, read, compares) in [
        ("after-live-backup", copied_in(16), false),
        ("after-late-copy", copied_in(5), false),
        ("after-early-copy", VolumeRead::Live, true),
    ] {
        fs::write(root.join("changing"), uid).unwrap();
        let run = back_up(fixture, uid, &root, read);
        assert_eq!(run.taken()[0].files_unchanged, 2, "{uid}");
        assert_eq!(
            run.stderr.contains("comparing 2 "),
            compares,
            "{uid}: {}",
            run.stderr
        );
    }
}

#[test]
#[ignore = "needs kopia, root"]
fn checkpoint_of_an_interrupted_backup_is_not_reused() {
    let fixture = &Fixture::with(EngineKind::Kopia);
    let volume = Volume::new(fixture, None);
    back_up(fixture, "complete", &fixture.path("source"), VolumeRead::Live);

    // The CLI, as in format 2, reads the table beside a file that never ends. It is killed once a checkpoint has the table.
    let endless = File::create(volume.stale.path().join(TABLE).with_file_name("endless")).unwrap();
    endless.set_len(1 << 40).unwrap();
    connect(fixture);
    let mut create = kopia::command(fixture);
    create.args(["snapshot", "create", "--checkpoint-interval=1s", "--parallel=8"]);
    create
        .arg(format!("--override-source={}", source()))
        .arg(volume.stale.path());
    let mut cli = create.spawn().unwrap();
    wait_until("a checkpoint has the table", || {
        manifests(fixture).iter().any(|row| {
            let table = format!("{}/{TABLE}", row["rootEntry"]["obj"].as_str().unwrap());
            let shown = kopia::command(fixture).args(["show", &table]).output().unwrap();
            shown.stdout.starts_with(b"A")
        })
    });
    cli.kill().unwrap();
    cli.wait().unwrap();

    let retried = back_up(fixture, "retried", volume.synced.path(), volume.copied);
    assert_eq!(restored_letter(fixture, &retried), 'B');
}

/// Backs up the synced copy. Another client backs up the stale one after the mover has chosen its parent.
fn back_up_beside_other_client(fixture: &Fixture, volume: &Volume) -> Run {
    let other_client = format!(
        r#""$0" --no-auto-maintenance snapshot create '{}' --override-source={}"#,
        volume.stale.path().display(),
        source()
    );
    let operation = backup(fixture, "synced", volume.synced.path(), &metadata(volume.copied));
    let run = change_before_reading(fixture, &other_client, operation);
    assert_eq!(run.code, Some(0), "{}", run.message);
    run
}

#[test]
#[ignore = "needs kopia, root"]
fn first_backup_is_taken_once_although_a_parent_appears() {
    let fixture = &Fixture::with(EngineKind::Kopia);
    let volume = Volume::new(fixture, None);

    let synced = back_up_beside_other_client(fixture, &volume);
    assert_eq!(restored_letter(fixture, &synced), 'B');

    connect(fixture);
    assert_eq!(manifests(fixture).len(), 2);
}

#[test]
#[ignore = "needs kopia, root"]
fn parent_that_appears_just_before_the_reading_is_not_reused() {
    let fixture = &Fixture::with(EngineKind::Kopia);
    let volume = Volume::new(fixture, None);
    back_up(fixture, "complete", &fixture.path("source"), VolumeRead::Live);

    let synced = back_up_beside_other_client(fixture, &volume);
    assert_eq!(restored_letter(fixture, &synced), 'B');

    connect(fixture);
    assert_eq!(manifests(fixture).len(), 3);
}
