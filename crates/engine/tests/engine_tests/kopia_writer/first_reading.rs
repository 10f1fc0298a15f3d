//! Tests that a rollback and its undo are exact, whatever happens between the first reading and the stop.

use super::setup::{Route, Setup, describe};
use crate::conformance::password;
use holdfast_devcluster::loop_volume::{FileSystem, LoopVolume};
use holdfast_engine::{BackupRequest, Engine as _, Location, ProgressCounter, RestoreOptions, SnapshotInfo};
use holdfast_protocol::metadata::{BackupMetadata, BackupUser, VolumeRead};
use holdfast_protocol::work::FirstReading;
use jiff::{SignedDuration, Timestamp};
use proptest::prelude::*;
use proptest::sample::select;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant, UNIX_EPOCH};

const FILES: [&str; 4] = ["one/a", "one/b", "two/a", "two/b"];
const PAGE: usize = 4096;
/// Each rollback covers this many independent directories.
const DIRECTORIES: usize = 60;
/// Stands for the minute after which a file is old enough.
const MIN_AGE: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy)]
enum Change {
    /// Writes through the mapping of the file that had this name at the start.
    Mapping,
    /// Keeps the size and the modification time.
    Edit,
    Replace,
    Rename(&'static str),
    Link(&'static str),
    SwapDirectories,
}

/// An application that has mapped files, which safe Rust cannot do.
struct Application {
    process: Child,
    mapped: Vec<File>,
}

impl Application {
    fn start() -> Self {
        let process = Command::new("xfs_io")
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn();
        Self {
            process: process.unwrap(),
            mapped: Vec::new(),
        }
    }

    fn map(&mut self, path: &Path) {
        writeln!(
            self.process.stdin.as_ref().unwrap(),
            "open {}\nmmap -rw 0 {PAGE}",
            path.display()
        )
        .unwrap();
        self.mapped.push(File::open(path).unwrap());
    }

    fn write(&self, mapping: usize, byte: u8) {
        writeln!(
            self.process.stdin.as_ref().unwrap(),
            "mmap {mapping}\nmwrite -S {byte} 0 1"
        )
        .unwrap();
        let (started, mut first) = (Instant::now(), [0]);
        while first != [byte] {
            assert!(
                started.elapsed() < Duration::from_mins(1),
                "xfs_io does not write"
            );
            std::thread::sleep(Duration::from_millis(1));
            self.mapped[mapping].read_exact_at(&mut first, 0).unwrap();
        }
    }
}

impl Drop for Application {
    fn drop(&mut self) {
        drop(self.process.stdin.take());
        let _ = self.process.wait();
    }
}

/// A volume, and a repository whose clock lets files age quickly.
struct Rollback {
    setup: Setup,
    root: PathBuf,
}

impl Rollback {
    fn new(route: Route, volume: &Path) -> Self {
        let mut setup = Setup::in_directory(route, "");
        setup.engine.clock = Some(|| Timestamp::now() + SignedDuration::from_mins(1) - MIN_AGE);
        let root = volume.join("data");
        fs::create_dir(&root).unwrap();
        Self { setup, root }
    }

    /// All files have the same size and modification time.
    fn write(&self, path: &Path, contents: &str) {
        let path = self.root.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, format!("{contents:_<PAGE$}")).unwrap();
        File::open(path).unwrap().set_modified(UNIX_EPOCH).unwrap();
    }

    fn request(&self, first_reading: Option<FirstReading>) -> BackupRequest {
        let mut metadata = BackupMetadata::new("data", BackupUser::default());
        (metadata.safety, metadata.read) = (true, Some(VolumeRead::Live));
        let mut request = self.setup.request();
        request.read_from.clone_from(&self.root);
        request.tags.extend([metadata.tag()]);
        request.is_paused = true;
        request.options.first_reading = first_reading;
        request
    }

    fn read_first(&self) -> Option<String> {
        let repository = self
            .setup
            .engine
            .open(&Location::Directory(self.setup.storage()), &password());
        repository
            .unwrap()
            .read_first(&self.request(Some(FirstReading::Take)))
            .unwrap()
    }

    fn safety_backup(&self, reading: Option<String>) -> SnapshotInfo {
        self.setup
            .try_back_up(self.request(reading.map(FirstReading::Taken)), &|| ())
            .unwrap()
    }

    fn restore(&self, chosen: &SnapshotInfo, safety: &SnapshotInfo) {
        let options = RestoreOptions {
            exclusive: true,
            delete_extra: true,
            safety_backup: Some(safety.clone()),
            ..RestoreOptions::default()
        };
        let (repository, progress) = (self.setup.open(), ProgressCounter::default());
        let plan = repository.plan_restore(chosen, &self.root, &options, &progress);
        plan.unwrap().execute().unwrap();
    }
}

fn files_read(backup: &SnapshotInfo) -> u64 {
    backup.sizes.unwrap().files_new
}

fn with_volume(file_system: FileSystem, test: impl FnOnce(&Path)) {
    let directory = tempfile::tempdir().unwrap();
    let volume = LoopVolume::format(
        &directory.path().join("image"),
        file_system,
        FileSystem::SMALL_MIB,
    );
    test(volume.unwrap().path());
}

type History = Vec<(usize, Change)>;

fn histories() -> impl Strategy<Value = Vec<History>> {
    let change = prop_oneof![
        Just(Change::Mapping),
        select(vec![Change::Edit, Change::Replace, Change::SwapDirectories]),
        select(&FILES[..]).prop_map(Change::Rename),
        select(&FILES[..]).prop_map(Change::Link),
    ];
    prop::collection::vec(prop::collection::vec((0..FILES.len(), change), 0..4), DIRECTORIES)
}

fn roll_back_and_undo(rollback: &Rollback, histories: &[History]) {
    let directory = |number: usize| rollback.root.join(number.to_string());
    let mut application = Application::start();
    for number in 0..histories.len() {
        for path in FILES.map(|name| directory(number).join(name)) {
            rollback.write(&path, path.to_str().unwrap());
            application.map(&path);
        }
    }
    let (original, chosen) = (describe(&rollback.root), rollback.safety_backup(None));

    // A further write to a dirty page changes no time. The other directories keep the contents of the chosen backup.
    let mappings = |number: usize| number * FILES.len()..(number + 1) * FILES.len();
    for mapping in (0..histories.len()).step_by(2).flat_map(mappings) {
        application.write(mapping, 1);
    }
    std::thread::sleep(2 * MIN_AGE);
    let reading = rollback.read_first();
    assert_eq!(rollback.setup.listed().len(), 1);

    for (number, history) in histories.iter().enumerate() {
        let path = |name: &str| directory(number).join(name);
        for (byte, (file, change)) in (2..).zip(history) {
            let own = path(FILES[*file]);
            // A change of a file that an earlier one has renamed fails.
            match change {
                Change::Mapping => application.write(mappings(number).start + file, byte),
                Change::Edit => rollback.write(&own, &format!("edit {byte}")),
                Change::Replace => {
                    _ = fs::remove_file(&own);
                    rollback.write(&own, &format!("new {byte}"));
                }
                Change::Rename(to) => _ = fs::rename(own, path(to)),
                Change::Link(to) => _ = fs::remove_file(&own).and_then(|()| fs::hard_link(path(to), own)),
                Change::SwapDirectories => {
                    renameat_with(CWD, path("one"), CWD, path("two"), RenameFlags::EXCHANGE).unwrap()
                }
            }
        }
    }
    drop(application);

    let (changed, safety) = (describe(&rollback.root), rollback.safety_backup(reading));
    let touched = histories.iter().filter(|history| !history.is_empty());
    assert!(files_read(&safety) <= (touched.count() * FILES.len()) as u64);
    rollback.restore(&chosen, &safety);
    assert!(describe(&rollback.root) == original, "the rollback differs");

    std::thread::sleep(2 * MIN_AGE);
    rollback.restore(&safety, &rollback.safety_backup(rollback.read_first()));
    assert!(describe(&rollback.root) == changed, "the undo differs");
    rollback.setup.verify();
}

fn check_histories(route: Route, file_system: FileSystem) {
    let config = ProptestConfig {
        cases: 1,
        max_shrink_iters: 0,
        failure_persistence: None,
        ..ProptestConfig::default()
    };
    proptest!(config, |(generated in histories())| {
        with_volume(file_system, |volume| roll_back_and_undo(&Rollback::new(route, volume), &generated));
    });
}

#[test]
#[ignore = "needs kopia, xfs"]
fn rollback_after_a_first_reading_is_exact() {
    check_histories(Route::Direct, FileSystem::Ext4);
}

#[test]
#[ignore = "slow, needs kopia, xfs, btrfs"]
fn rollback_after_a_first_reading_is_exact_on_other_file_systems_and_routes() {
    check_histories(Route::Direct, FileSystem::Xfs);
    check_histories(Route::Direct, FileSystem::Btrfs);
    check_histories(Route::Gzip, FileSystem::Ext4);
}

#[test]
#[ignore = "needs kopia, root"]
fn safety_backup_reads_whatever_the_first_reading_cannot_prove() {
    with_volume(FileSystem::Ext4, |volume| {
        let mut rollback = Rollback::new(Route::Direct, volume);
        for path in [
            "photo",
            "letter",
            "mysql/ibdata1",
            "mysql/ib_logfile0",
            "mysql/shop/orders.ibd",
        ] {
            rollback.write(path.as_ref(), path);
        }
        std::thread::sleep(2 * MIN_AGE);
        let reading = rollback.read_first();
        assert_eq!(
            files_read(&rollback.safety_backup(reading.clone())),
            3,
            "the database"
        );

        let mut request = rollback.request(reading.clone().map(FirstReading::Taken));
        request.options.force_hash_percent = Some(100);
        assert_eq!(
            files_read(&rollback.setup.try_back_up(request, &|| ()).unwrap()),
            5,
            "a repair"
        );
        for unusable in ["", "no ID", &"0".repeat(32)] {
            assert_eq!(
                files_read(&rollback.safety_backup(Some(unusable.to_owned()))),
                5,
                "{unusable}"
            );
        }

        rollback.setup.engine.clock = None;
        rollback.write("photo".as_ref(), "young");
        rollback.write("letter".as_ref(), "young");
        assert_eq!(
            files_read(&rollback.safety_backup(rollback.read_first())),
            5,
            "young files"
        );
    });
}

#[test]
#[ignore = "needs kopia"]
fn first_reading_proves_nothing_on_tmpfs() {
    let volume = tempfile::tempdir_in("/dev/shm").unwrap();
    assert_eq!(Rollback::new(Route::Direct, volume.path()).read_first(), None);
}
