//! Interrupts restores from S3 that have their volume to themselves, and repeats them, on both engines.

use crate::bucket::Bucket;
use crate::privileged::walk;
use crate::restores::{restore_item, result};
use crate::support::{Fixture, OUTAGE_TIMEOUT, Run, on_both_engines, random_bytes};
use crate::volumes::SmallVolume;
use holdfast_protocol::outcome::{FailureClass, OperationResult};
use holdfast_protocol::restore::{DataCheck, Existing, Rejection, RestoreItem, RestoreResult, Unrestored};
use holdfast_protocol::work::{BackupItem, EngineKind, Operation};
use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

on_both_engines! {
    |engine| &Scenario::new(Bucket::new(engine));
    killed_restore_downloads_only_the_remaining_files, "needs kopia";
    old_files_with_the_size_and_time_of_the_snapshot_are_replaced, "needs kopia";
    resumed_merge_keeps_other_files_and_leaves_none_of_its_own, "needs kopia";
    resumed_restore_keeps_existing_files_if_asked_to, "slow, needs kopia";
    selected_paths_are_resumed_in_a_new_volume, "slow, needs kopia";
    resumed_rollback_fits_a_nearly_full_volume: "needs root", "slow, needs kopia, root";
    long_outage_is_transient_and_the_next_attempt_finishes: "slow", "slow, needs kopia";
}

/// Runs cases with chunks that cannot be compared, so that each attempt downloads every file.
macro_rules! through_kopia {
    ($($case:ident, $needs:literal;)*) => {
        mod through_kopia {$(
            #[test]
            #[ignore = $needs]
            fn $case() {
                super::$case(&super::Scenario::new(super::Bucket::through_kopia()));
            }
        )*}
    };
}

through_kopia! {
    resumed_merge_keeps_other_files_and_leaves_none_of_its_own, "slow, needs kopia";
    selected_paths_are_resumed_in_a_new_volume, "slow, needs kopia";
    resumed_restore_fits_a_new_volume_that_it_has_nearly_filled, "slow, needs kopia, root";
    resumed_rollback_fits_a_nearly_full_volume, "slow, needs kopia, root";
    long_outage_is_transient_and_the_next_attempt_finishes, "slow, needs kopia";
}

const FILES: usize = 40;
const FILE_BYTES: usize = 80 << 10;
/// The files of one directory share a pack, which is downloaded with one request, except by kopia.
const FILES_PER_DIRECTORY: usize = 4;

/// A snapshot of [`FILES`] random files, the fixture's two small files and a symlink, and an empty target.
struct Scenario {
    bucket: Bucket,
    item: RestoreItem,
}

fn file_name(number: usize) -> String {
    format!("data/{}/file-{number:02}", number / FILES_PER_DIRECTORY)
}

fn is_selected(item: &RestoreItem, number: usize) -> bool {
    let name = file_name(number);
    item.paths.is_empty() || item.paths.iter().any(|path| Path::new(&name).starts_with(path))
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

impl Scenario {
    fn new(bucket: Bucket) -> Self {
        let fixture = &bucket.fixture;
        let source = fixture.path("source");
        for number in 0..FILES {
            write_with_time(
                source.join(file_name(number)),
                &random_bytes(FILE_BYTES),
                backup_time(),
            );
        }
        File::open(source.join("data/9"))
            .unwrap()
            .set_modified(backup_time())
            .unwrap();
        symlink("sub", source.join("current")).unwrap();
        fixture.directory("source/data", 0o750);
        let mut items: Vec<_> = (0..FILES / FILES_PER_DIRECTORY)
            .map(|number| BackupItem {
                read_from: source.join(format!("data/{number}")).display().to_string(),
                ..fixture.item(&number.to_string())
            })
            .collect();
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
        if self.fixture().is_read_through_kopia {
            files
        } else {
            files / FILES_PER_DIRECTORY
        }
    }

    /// Fills the target with files that have the snapshot's names and sizes, other contents, and this `time`.
    fn fill_target(&self, time: SystemTime) {
        for number in 0..FILES {
            write_with_time(self.target(&file_name(number)), &[1; FILE_BYTES], time);
        }
    }

    fn is_finished(&self, number: usize) -> bool {
        let read = |root: &str| fs::read(self.fixture().path(root).join(file_name(number))).ok();
        read("source") == read("target")
    }

    fn finished_files(&self) -> usize {
        (0..FILES).filter(|number| self.is_finished(*number)).count()
    }

    /// The most downloads that a restore of the files with these numbers may make.
    fn download_limit(&self, numbers: impl Iterator<Item = usize>) -> usize {
        if self.fixture().is_read_through_kopia {
            return FILES;
        }
        let packs: BTreeSet<_> = numbers.map(|number| number / FILES_PER_DIRECTORY).collect();
        packs.len()
    }

    fn command(&self, item: &RestoreItem) -> Command {
        self.bucket
            .command(self.fixture().spec(Operation::Restore { item: item.clone() }))
    }

    /// Kills an attempt once it has downloaded about this many files.
    fn interrupt(&self, item: &RestoreItem, files: usize) {
        self.bucket.go_down_after(self.downloads(files));
        let operation = Operation::Restore { item: item.clone() };
        // Up to four downloads are for the small files and the symlink.
        self.bucket
            .kill_during_outage(operation, || self.finished_files() + 4 >= files);
        assert!(self.finished_files() < FILES);
    }

    /// Runs an attempt that must succeed without downloading a finished file, if its chunks can be compared.
    ///
    /// Both engines write many files at once, so only the target can tell which of them an interruption left unfinished.
    #[track_caller]
    fn resume(&self, item: &RestoreItem) -> Run {
        let unfinished = (0..FILES).filter(|number| is_selected(item, *number) && !self.is_finished(*number));
        self.finish(item, self.download_limit(unfinished))
    }

    /// Runs an attempt that must succeed, and that may download each file once.
    #[track_caller]
    fn restore_all(&self, item: &RestoreItem) {
        self.finish(item, self.download_limit(0..FILES));
    }

    #[track_caller]
    fn finish(&self, item: &RestoreItem, download_limit: usize) -> Run {
        let mut run = None;
        let downloads = self
            .bucket
            .downloads_of(|| run = Some(self.bucket.run(Operation::Restore { item: item.clone() })));

        println!("{downloads} of at most {download_limit} downloads");
        assert!(downloads <= download_limit);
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
    let run = scenario.resume(&scenario.item);
    let expected = RestoreResult::Restored {
        snapshot_id: scenario.item.snapshot_id.clone(),
        files: FILES as u64 + 2,
        bytes: (FILES * FILE_BYTES) as u64 + 1_500,
        not_set: Unrestored::default(),
    };
    assert_eq!(result(&run), &expected);
    scenario.fixture().assert_restored("");
}

fn old_files_with_the_size_and_time_of_the_snapshot_are_replaced(scenario: &Scenario) {
    scenario.fill_target(backup_time());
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
    scenario.interrupt(&rollback, 28);
    scenario.resume(&rollback);
    scenario.fixture().assert_restored("");
}

fn resumed_merge_keeps_other_files_and_leaves_none_of_its_own(scenario: &Scenario) {
    scenario.fill_target(SystemTime::now());
    let private = |path: &PathBuf| fs::set_permissions(path, Permissions::from_mode(0o600)).unwrap();
    let of_application = scenario.target(&format!("{}20240101", file_name(0)));
    write_with_time(of_application.clone(), b"kept", backup_time());
    private(&of_application);
    let merge = scenario.with(Existing::Replace, false);
    scenario.interrupt(&merge, 24);
    scenario.resume(&merge);
    fs::remove_file(of_application).unwrap();
    scenario.fixture().assert_restored("");
}

fn resumed_restore_keeps_existing_files_if_asked_to(scenario: &Scenario) {
    let kept = scenario.target(&file_name(0));
    write_with_time(kept.clone(), &[1; FILE_BYTES], backup_time());
    let item = scenario.with(Existing::Keep, false);
    scenario.interrupt(&item, 8);
    scenario.restore_all(&item);
    assert!(fs::read(&kept).unwrap() == [1; FILE_BYTES]);

    let has_time_of_backup = |directory: &str| {
        let found = |root: &str| scenario.fixture().path(root).join(directory).metadata().unwrap();
        found("source").modified().unwrap() == found("target").modified().unwrap()
    };
    assert!(!has_time_of_backup("data/0"), "the directory existed");
    assert!(
        has_time_of_backup("data/9"),
        "the first attempt created the directory"
    );

    fs::copy(scenario.fixture().path("source").join(file_name(0)), kept).unwrap();
    scenario.fixture().assert_restored("");
}

fn selected_paths_are_resumed_in_a_new_volume(scenario: &Scenario) {
    let mut item = scenario.item.clone();
    item.paths = vec![file_name(0), "data/1".to_owned(), "data/2".to_owned()];
    scenario.interrupt(&item, 8);
    scenario.resume(&item);
    for path in &item.paths {
        scenario.fixture().assert_restored(path);
    }
    assert_eq!(scenario.target("data").metadata().unwrap().mode() & 0o777, 0o750);
    assert_eq!(fs::read_dir(scenario.target("")).unwrap().count(), 1);
}

fn resumed_rollback_fits_a_nearly_full_volume(scenario: &Scenario) {
    let volume = SmallVolume::at(scenario.target(""));
    volume.resize("3400k");
    scenario.fill_target(SystemTime::now());
    let rollback = scenario.with(Existing::Replace, true);
    scenario.interrupt(&rollback, 32);
    scenario.resume(&rollback);
    scenario.fixture().assert_restored("");
}

fn resumed_restore_fits_a_new_volume_that_it_has_nearly_filled(scenario: &Scenario) {
    let volume = SmallVolume::at(scenario.target(""));
    volume.resize("3300k");
    scenario.interrupt(&scenario.item, FILES - 1);
    scenario.resume(&scenario.item);
    scenario.fixture().assert_restored("");
}

fn long_outage_is_transient_and_the_next_attempt_finishes(scenario: &Scenario) {
    scenario.fill_target(SystemTime::now());
    let rollback = scenario.with(Existing::Replace, true);
    scenario.bucket.go_down_after(scenario.downloads(24));
    for when in ["while writing", "while connecting"] {
        let mut command = scenario.command(&rollback);
        command.env(OUTAGE_TIMEOUT, "1");
        let run = scenario.fixture().finish(command);
        assert_eq!(
            (run.class(), &run.outcome().result),
            (Some(FailureClass::BackendUnreachable), &OperationResult::None),
            "{when}: {}",
            run.message
        );
    }
    scenario.bucket.recover();
    scenario.resume(&rollback);
    scenario.fixture().assert_restored("");
}

#[test]
#[ignore = "needs kopia"]
fn killed_kopia_ends_the_container_like_an_out_of_memory_kill() {
    let fixture = Fixture::through_kopia();
    let mut item = restore_item(&fixture, &fixture.back_up(0..1)[0], Existing::Reject);
    item.exclusive = true;
    fixture.directory("target", 0o755);
    let kill = r#"case "$*" in *'server start'*) kill -9 $$ ;; esac"#;
    let run = fixture.run_wrapped(kill, Operation::Restore { item });
    assert_eq!((run.code, run.message.as_str()), (Some(137), ""));
}
