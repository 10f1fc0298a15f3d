//! Interrupts restores from S3 that have their volume to themselves, and repeats them, on both engines.

use crate::bucket::Bucket;
use crate::privileged::walk;
use crate::restores::{restore_item, result};
use crate::support::{Fixture, Run, on_both_engines, random_bytes};
use crate::volumes::SmallVolume;
use holdfast_protocol::outcome::{FailureClass, OperationResult};
use holdfast_protocol::restore::{DataCheck, Existing, Rejection, RestoreItem, RestoreResult, Unrestored};
use holdfast_protocol::work::{BackupItem, EngineKind, Operation};
use rustix::process::{Pid, Signal, kill_process_group};
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::thread::{self, sleep};
use std::time::{Duration, Instant, SystemTime};

on_both_engines! {
    |engine| &Scenario::new(engine);
    killed_restore_downloads_only_the_remaining_files, "needs kopia";
    old_files_with_the_size_and_time_of_the_snapshot_are_replaced, "needs kopia";
    resumed_merge_keeps_other_files_and_leaves_none_of_its_own, "needs kopia";
    resumed_restore_keeps_existing_files_if_asked_to, "slow, needs kopia";
    edited_restore_does_not_trust_the_files_that_it_kept, "slow, needs kopia";
    selected_paths_are_resumed_in_a_new_volume, "slow, needs kopia";
    resumed_rollback_fits_a_nearly_full_volume: "needs root", "slow, needs kopia, root";
    short_outage_does_not_end_the_attempt, "slow, needs kopia";
    long_outage_is_transient_and_the_next_attempt_finishes: "slow", "slow, needs kopia";
}

const FILES: usize = 40;
const FILE_BYTES: usize = 80 << 10;
/// The files of one directory share a Restic pack, which is downloaded with one request.
const FILES_PER_DIRECTORY: usize = 4;

/// A snapshot of [`FILES`] random files, the fixture's two small files and a symlink, and an empty target.
struct Scenario {
    bucket: Bucket,
    item: RestoreItem,
}

fn file_name(number: usize) -> String {
    format!("data/{}/file-{number:02}", number / FILES_PER_DIRECTORY)
}

fn write_with_time(path: PathBuf, contents: &[u8], time: SystemTime) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(&path, contents).unwrap();
    File::open(path).unwrap().set_modified(time).unwrap();
}

/// The modification time of the snapshot's files.
fn backup_time() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::new(1_700_000_000, 123_456_789)
}

fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let started = Instant::now();
    while !condition() {
        assert!(started.elapsed() < Duration::from_secs(300), "timed out: {what}");
        sleep(Duration::from_millis(20));
    }
}

impl Scenario {
    fn new(engine: EngineKind) -> Self {
        let bucket = Bucket::new(engine);
        let fixture = &bucket.fixture;
        let source = fixture.path("source");
        for number in 0..FILES {
            write_with_time(
                source.join(file_name(number)),
                &random_bytes(FILE_BYTES),
                backup_time(),
            );
        }
        symlink("sub", source.join("current")).unwrap();
        fixture.directory("source/data", 0o750);
        let mut items = Vec::new();
        if engine == EngineKind::Restic {
            items.extend((0..FILES / FILES_PER_DIRECTORY).map(|number| BackupItem {
                read_from: source.join(format!("data/{number}")).display().to_string(),
                ..fixture.item(&number.to_string())
            }));
        }
        items.push(fixture.item("whole"));
        let taken = bucket.run(Operation::Backup { items }).taken().pop().unwrap();
        fixture.directory("target", 0o755);
        let mut item = restore_item(fixture, &taken, Existing::Reject);
        item.exclusive = true;
        // The outages are timed by counting the downloads of the restore itself.
        item.data_check = Some(DataCheck::Skip);
        Self { bucket, item }
    }

    fn fixture(&self) -> &Fixture {
        &self.bucket.fixture
    }

    fn target(&self, name: &str) -> PathBuf {
        self.fixture().path("target").join(name)
    }

    fn with(&self, existing: Existing, delete_extra: bool) -> RestoreItem {
        let mut item = self.item.clone();
        item.options.existing = existing;
        item.options.delete_extra = delete_extra;
        item
    }

    /// The number of downloads for this many files.
    fn downloads(&self, files: usize) -> usize {
        match self.fixture().engine {
            EngineKind::Kopia => files,
            EngineKind::Restic => files / FILES_PER_DIRECTORY,
        }
    }

    /// Fills the target with files that differ from the snapshot only in their contents.
    fn fill_target(&self) {
        for number in 0..FILES {
            write_with_time(self.target(&file_name(number)), &[1; FILE_BYTES], backup_time());
        }
    }

    fn restored_files(&self) -> usize {
        let read = |root: &str, number| fs::read(self.fixture().path(root).join(file_name(number))).ok();
        (0..FILES)
            .filter(|number| read("source", *number) == read("target", *number))
            .count()
    }

    fn command(&self, item: &RestoreItem) -> Command {
        self.bucket
            .command(self.fixture().spec(Operation::Restore { item: item.clone() }))
    }

    /// Kills an attempt once it has downloaded about this many files.
    fn interrupt(&self, item: &RestoreItem, files: usize) {
        self.bucket.go_down_after(self.downloads(files));
        let mut command = self.command(item);
        let mut mover = command.process_group(0).stdout(Stdio::null()).spawn().unwrap();
        // Up to four downloads are for the small files and the symlink.
        wait_until("the files are written", || {
            self.bucket.is_down() && self.restored_files() + 4 >= files
        });
        kill_process_group(Pid::from_child(&mover), Signal::KILL).unwrap();
        mover.wait().unwrap();
        self.bucket.recover();
        assert!(self.restored_files() < FILES);
    }

    /// Runs an attempt that must succeed, and asserts that it downloads at most about this many files.
    #[track_caller]
    fn finish(&self, item: &RestoreItem, files: usize) -> Run {
        let mut run = None;
        let downloads = self
            .bucket
            .downloads_of(|| run = Some(self.bucket.run(Operation::Restore { item: item.clone() })));
        println!("{downloads} of {} downloads", self.downloads(FILES));
        // Each of kopia's eight workers may have been writing a file, and the three small entries share their pack.
        assert!(downloads <= self.downloads(files + 11), "{downloads} downloads");
        run.unwrap()
    }
}

fn killed_restore_downloads_only_the_remaining_files(scenario: &Scenario) {
    scenario.interrupt(&scenario.item, 32);
    let mut other = scenario.item.clone();
    other.uid = "other".to_owned();
    let why = Rejection::TargetNotEmpty;
    let rejected = scenario.fixture().finish(scenario.command(&other));
    assert_eq!(result(&rejected), &RestoreResult::Rejected { why });

    let mut files = walk(&scenario.target("data"));
    files.retain(|path| path.is_file());
    // A lost node leaves a file that was in progress with its size, but without its contents.
    fs::write(files.pop().unwrap(), [0; FILE_BYTES]).unwrap();
    // The kubelet applies `fsGroup` when it mounts the volume again.
    for file in files {
        fs::set_permissions(
            &file,
            Permissions::from_mode(file.metadata().unwrap().mode() | 0o660),
        )
        .unwrap();
    }
    let run = scenario.finish(&scenario.item, FILES - 32);
    let expected = RestoreResult::Restored {
        snapshot_id: scenario.item.snapshot_id.clone(),
        files: FILES as u64 + 2,
        bytes: (FILES * FILE_BYTES) as u64 + 1_500,
        not_set: Some(Unrestored::default()),
    };
    assert_eq!(result(&run), &expected);
    scenario.fixture().assert_restored("");
}

fn old_files_with_the_size_and_time_of_the_snapshot_are_replaced(scenario: &Scenario) {
    scenario.fill_target();
    fs::write(scenario.target("extra"), "").unwrap();
    symlink("elsewhere", scenario.target("current")).unwrap();
    let rollback = scenario.with(Existing::Replace, true);
    scenario.interrupt(&rollback, 0);
    assert_eq!(
        walk(&scenario.target("data"))
            .iter()
            .filter(|path| path.is_file())
            .count(),
        FILES
    );
    scenario.interrupt(&rollback, 24);
    scenario.finish(&rollback, FILES - 24);
    scenario.fixture().assert_restored("");
}

fn resumed_merge_keeps_other_files_and_leaves_none_of_its_own(scenario: &Scenario) {
    scenario.fill_target();
    let private = |path: &PathBuf| fs::set_permissions(path, Permissions::from_mode(0o600)).unwrap();
    let of_application = scenario.target(&format!("{}20240101", file_name(0)));
    write_with_time(of_application.clone(), b"kept", backup_time());
    private(&of_application);
    let merge = scenario.with(Existing::Replace, false);
    scenario.interrupt(&merge, 24);
    if scenario.fixture().engine == EngineKind::Kopia {
        let temporary = scenario.target(&format!("{}1234567890", file_name(0)));
        fs::write(&temporary, "a part").unwrap();
        private(&temporary);
    }
    scenario.finish(&merge, FILES - 24);
    fs::remove_file(of_application).unwrap();
    scenario.fixture().assert_restored("");
}

fn resumed_restore_keeps_existing_files_if_asked_to(scenario: &Scenario) {
    let kept = scenario.target(&file_name(0));
    write_with_time(kept.clone(), &[1; FILE_BYTES], backup_time());
    let item = scenario.with(Existing::Keep, false);
    scenario.interrupt(&item, 8);
    // The attempt ended before it had set this file's time.
    write_with_time(
        scenario.target(&file_name(1)),
        &[0; FILE_BYTES],
        SystemTime::now(),
    );
    scenario.finish(&item, FILES);
    assert!(fs::read(&kept).unwrap() == [1; FILE_BYTES]);
    fs::copy(scenario.fixture().path("source").join(file_name(0)), kept).unwrap();
    scenario.fixture().assert_restored("");
}

fn edited_restore_does_not_trust_the_files_that_it_kept(scenario: &Scenario) {
    write_with_time(scenario.target(&file_name(0)), &[1; FILE_BYTES], backup_time());
    scenario.interrupt(&scenario.with(Existing::Keep, false), 8);
    // The kill can leave temporary files of kopia. A restore that starts over keeps them, like any other extra file.
    let known: Vec<_> = (0..FILES)
        .map(|number| scenario.target(&file_name(number)))
        .collect();
    for path in walk(&scenario.target("data")) {
        if path.is_file() && !known.contains(&path) {
            fs::remove_file(path).unwrap();
        }
    }
    scenario.finish(&scenario.with(Existing::Replace, false), FILES);
    scenario.fixture().assert_restored("");
}

fn selected_paths_are_resumed_in_a_new_volume(scenario: &Scenario) {
    let mut item = scenario.item.clone();
    item.paths = vec![file_name(0), "data/1".to_owned(), "data/2".to_owned()];
    scenario.interrupt(&item, 8);
    scenario.finish(&item, 1);
    for path in &item.paths {
        scenario.fixture().assert_restored(path);
    }
    assert_eq!(scenario.target("data").metadata().unwrap().mode() & 0o777, 0o750);
    assert_eq!(fs::read_dir(scenario.target("")).unwrap().count(), 1);
}

fn resumed_rollback_fits_a_nearly_full_volume(scenario: &Scenario) {
    let volume = SmallVolume::at(scenario.target(""));
    volume.resize("3400k");
    scenario.fill_target();
    let rollback = scenario.with(Existing::Replace, true);
    scenario.interrupt(&rollback, 32);
    scenario.finish(&rollback, FILES - 32);
    scenario.fixture().assert_restored("");
}

fn short_outage_does_not_end_the_attempt(scenario: &Scenario) {
    scenario.bucket.go_down_after(scenario.downloads(8));
    thread::scope(|scope| {
        scope.spawn(|| {
            wait_until("the outage starts", || scenario.bucket.is_down());
            sleep(Duration::from_secs(3));
            scenario.bucket.recover();
        });
        scenario.finish(&scenario.with(Existing::Replace, true), FILES);
    });
    scenario.fixture().assert_restored("");
}

fn long_outage_is_transient_and_the_next_attempt_finishes(scenario: &Scenario) {
    scenario.fill_target();
    let rollback = scenario.with(Existing::Replace, true);
    scenario.bucket.go_down_after(scenario.downloads(24));
    for when in ["while writing", "while connecting"] {
        let run = scenario.fixture().finish(scenario.command(&rollback));
        assert_eq!(
            (run.class(), &run.outcome().result),
            (Some(FailureClass::BackendUnreachable), &OperationResult::None),
            "{when}: {}",
            run.message
        );
    }
    scenario.bucket.recover();
    scenario.finish(&rollback, FILES - 24);
    scenario.fixture().assert_restored("");
}

#[test]
#[ignore = "needs kopia"]
fn killed_kopia_ends_the_container_like_an_out_of_memory_kill() {
    let fixture = Fixture::with(EngineKind::Kopia);
    let mut item = restore_item(&fixture, &fixture.back_up(0..1)[0], Existing::Reject);
    item.exclusive = true;
    fixture.directory("target", 0o755);
    let kill = r#"case "$*" in *--flush-files*) kill -9 $$ ;; esac"#;
    let run = fixture.run_wrapped(kill, Operation::Restore { item });
    assert_eq!((run.code, run.message.as_str()), (Some(137), ""));
}
