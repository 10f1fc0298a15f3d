//! Kills a process that restores a generated backup into a generated volume, resumes it, and compares the result.

use super::memory::{Backup, TIME, snapshot};
use super::{chunks, names, outage};
use crate::files::FileKind;
use crate::restore::writer::Limits;
use crate::{EarlierAttempt, EngineError, Existing, RestoreOptions};
use holdfast_devcluster::loop_volume::{FileSystem, LoopVolume};
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::sample::select;
use rustix::process::{Signal, getpid, kill_process};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::thread;
use std::time::{Duration, SystemTime};

/// The variable that makes the test program run one [`ChildAttempt`], in JSON.
const CHILD_ATTEMPT: &str = "HOLDFAST_TEST_ATTEMPT";
const THIS_TEST: &str = "restore::tests::properties::killed_restore_is_resumed_exactly";

/// The first two are the selected paths.
const DIRECTORIES: [&str; 3] = ["one", "two", "unselected"];

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum Node {
    /// The byte that fills each chunk.
    File(Vec<u8>),
    /// A name of the tree's one file with hard links.
    HardLink,
    Symlink(String),
    EmptyDirectory,
}

/// Entries by their path, which is in one of [`DIRECTORIES`].
type Tree = BTreeMap<String, Node>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Kind {
    NewVolume,
    Rollback,
    RollbackWithoutSafetyBackup,
    SkipExisting,
    /// Overwrites files beside a running application.
    SelectedPaths,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Case {
    kind: Kind,
    is_opaque: bool,
    is_sparse: bool,
    backup: Tree,
    volume: Tree,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Interruption {
    /// The number of the source's events that precede it.
    after_events: usize,
    /// How long the writer continues before `SIGKILL`. `None` is an outage instead.
    kill_after_microseconds: Option<u64>,
}

#[derive(Serialize, Deserialize)]
struct ChildAttempt {
    case: Case,
    directory: PathBuf,
    interruption: Interruption,
}

const LINKED_IN_BACKUP: &[u8] = &[1, 2];
const LINKED_IN_VOLUME: &[u8] = &[1, 3];

fn trees() -> impl Strategy<Value = Tree> {
    let path = (select(&DIRECTORIES[..]), 0..5).prop_map(|(directory, name)| format!("{directory}/{name}"));
    let node = prop_oneof![
        4 => vec(0..4_u8, 2).prop_map(Node::File),
        4 => vec(0..30_u8, 0..6).prop_map(Node::File),
        2 => Just(Node::HardLink),
        1 => "[ab]".prop_map(Node::Symlink),
        1 => Just(Node::EmptyDirectory),
    ];
    btree_map(path, node, 6..14)
}

fn cases() -> impl Strategy<Value = Case> {
    let kinds = select(vec![
        Kind::NewVolume,
        Kind::Rollback,
        Kind::RollbackWithoutSafetyBackup,
        Kind::SkipExisting,
        Kind::SelectedPaths,
    ]);

    (kinds, any::<[bool; 2]>(), trees(), trees()).prop_map(
        |(kind, [is_opaque, is_sparse], mut backup, mut volume)| {
            match kind {
                Kind::NewVolume => volume.clear(),
                // These refuse a directory that is in the way.
                Kind::SkipExisting | Kind::SelectedPaths => {
                    backup.retain(|_, node| *node != Node::EmptyDirectory);
                    volume.retain(|_, node| *node != Node::EmptyDirectory);
                }
                Kind::Rollback | Kind::RollbackWithoutSafetyBackup => {}
            }
            Case {
                kind,
                is_opaque,
                is_sparse,
                backup,
                volume,
            }
        },
    )
}

fn interruptions() -> impl Strategy<Value = Interruption> {
    (4..32_usize, proptest::option::weighted(0.8, 0..2_000_u64)).prop_map(
        |(after_events, kill_after_microseconds)| Interruption {
            after_events,
            kill_after_microseconds,
        },
    )
}

impl Case {
    fn source(&self) -> Backup {
        let mut backup = Backup::default();
        backup.is_opaque = self.is_opaque;
        for directory in DIRECTORIES {
            backup.add_directory("", directory);
        }

        for (path, node) in &self.backup {
            let (parent, name) = path.split_once('/').unwrap();
            let entry = match node {
                Node::File(fills) => backup.add_file(parent, name, &chunks(fills)),
                Node::HardLink => backup.add_file(parent, name, &chunks(LINKED_IN_BACKUP)),
                Node::Symlink(target) => backup.add(parent, name, FileKind::Symlink, target.as_bytes()),
                Node::EmptyDirectory => backup.add_directory(parent, name),
            };
            entry.info.hard_link = (*node == Node::HardLink).then_some((1, 1));
        }
        backup
    }

    /// Every old file has the backup's time, and many also have its size.
    fn create_volume(&self, target: &Path) {
        let mut first_link: Option<PathBuf> = None;
        for (path, node) in &self.volume {
            let path = target.join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            match (node, &first_link) {
                (Node::File(fills), _) => write_with_time(&path, &chunks(fills)),
                (Node::HardLink, Some(first)) => fs::hard_link(first, &path).unwrap(),
                (Node::HardLink, None) => {
                    write_with_time(first_link.insert(path).as_path(), &chunks(LINKED_IN_VOLUME))
                }
                (Node::Symlink(to), _) => symlink(to, &path).unwrap(),
                (Node::EmptyDirectory, _) => fs::create_dir(&path).unwrap(),
            }
        }
    }

    /// Runs one attempt as the mover would. A file in `directory` stands for the marker.
    fn attempt(&self, source: &Backup, directory: &Path) -> Result<(), EngineError> {
        let started = directory.join("started");
        let mut options = RestoreOptions {
            exclusive: true,
            sparse: self.is_sparse,
            ..RestoreOptions::default()
        };
        if started.exists() {
            options.earlier = EarlierAttempt::IntoExistingData;
        }

        match self.kind {
            Kind::NewVolume if started.exists() => options.earlier = EarlierAttempt::IntoEmptyTarget,
            Kind::NewVolume => options.existing = Existing::Reject,
            Kind::Rollback => {
                options.delete_extra = true;
                options.safety_backup = Some(snapshot());
            }
            Kind::RollbackWithoutSafetyBackup => options.delete_extra = true,
            Kind::SkipExisting => options.existing = Existing::Keep,
            Kind::SelectedPaths => {
                options.exclusive = false;
                options.paths = DIRECTORIES[..2].iter().map(ToString::to_string).collect();
                // Each attempt is a new Restore.
                options.marker = Some(format!("marker-{}", std::process::id()).into());
            }
        }

        let mut plan = source.plan(&directory.join("target"), &options)?;
        plan.set_limits(Limits {
            batch_steps: 3,
            memory_bytes: 20_000,
            ..Limits::default()
        });
        fs::write(started, "").unwrap();
        plan.execute().map(drop)
    }

    fn is_restored(&self, path: &str) -> bool {
        match self.kind {
            Kind::SkipExisting => !self.volume.contains_key(path),
            Kind::SelectedPaths => !path.starts_with(DIRECTORIES[2]),
            Kind::NewVolume | Kind::Rollback | Kind::RollbackWithoutSafetyBackup => true,
        }
    }

    fn is_merge(&self) -> bool {
        matches!(self.kind, Kind::SkipExisting | Kind::SelectedPaths)
    }

    fn assert_old_or_new(&self, target: &Path) {
        for path in self.backup.keys().chain(self.volume.keys()) {
            let found = target.join(path);
            let is_old = has(&found, self.volume.get(path), LINKED_IN_VOLUME);
            let is_new = self.backup.contains_key(path)
                && self.is_restored(path)
                && has(&found, self.backup.get(path), LINKED_IN_BACKUP);
            assert!(is_old || is_new, "{path} is neither old nor new");
        }
    }

    fn assert_restored(&self, target: &Path) {
        let mut restored = self.backup.clone();
        restored.retain(|path, _| self.is_restored(path));
        let links = restored.values().filter(|node| **node == Node::HardLink).count() as u64;

        for (path, node) in &restored {
            assert!(has(&target.join(path), Some(node), LINKED_IN_BACKUP), "{path}");
            let found = target.join(path).symlink_metadata().unwrap();
            assert_eq!(found.modified().unwrap(), SystemTime::from(TIME), "{path}");
            assert!(found.is_symlink() || found.mode() & 0o7777 == 0o750, "{path}");

            // With `skipExisting`, a later attempt cannot know that a name which exists has the backup's contents.
            if found.is_file() && self.kind != Kind::SkipExisting {
                assert_eq!(
                    found.nlink(),
                    if *node == Node::HardLink { links } else { 1 },
                    "{path}"
                );
            }
        }

        for directory in names(target) {
            for name in names(&target.join(&directory)) {
                let path = format!("{directory}/{name}");
                let is_kept = self.is_merge() && self.volume.contains_key(&path);
                assert!(is_kept || restored.contains_key(&path), "{path} is left over");
            }
        }
    }
}

fn write_with_time(path: &Path, contents: &[u8]) {
    fs::write(path, contents).unwrap();
    File::open(path).unwrap().set_modified(TIME.into()).unwrap();
}

/// Whether `path` is `node`, or is absent like it. `linked` fills the file that has hard links.
fn has(path: &Path, node: Option<&Node>, linked: &[u8]) -> bool {
    let is_file = |fills| fs::read(path).is_ok_and(|bytes| bytes == chunks(fills));
    match node {
        None => path.symlink_metadata().is_err(),
        Some(Node::File(fills)) => is_file(fills),
        Some(Node::HardLink) => is_file(linked),
        Some(Node::Symlink(target)) => path.read_link().is_ok_and(|found| found == Path::new(target)),
        Some(Node::EmptyDirectory) => path.is_dir(),
    }
}

impl ChildAttempt {
    fn run_in_child(&self) {
        let output = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", THIS_TEST])
            .env(CHILD_ATTEMPT, serde_json::to_string(self).unwrap())
            .output()
            .unwrap();

        let was_killed = output.status.signal() == Some(Signal::KILL.as_raw());
        assert!(was_killed || output.status.success(), "{output:?}");

        // An outdated name would select no test. The target cannot show that, because the plan may be interrupted too.
        let stdout = String::from_utf8_lossy(&output.stdout);
        assert!(stdout.contains("running 1 test"), "{output:?}");
    }

    fn run(self) {
        let Interruption {
            after_events,
            kill_after_microseconds,
        } = self.interruption;
        let events = AtomicUsize::new(0);

        let mut source = self.case.source();
        source.before_each(move |_| {
            if events.fetch_add(1, SeqCst) >= after_events {
                let delay = Duration::from_micros(kill_after_microseconds.ok_or_else(outage)?);
                thread::spawn(move || {
                    thread::sleep(delay);
                    kill_process(getpid(), Signal::KILL)
                });
            }
            Ok(())
        });

        if let Err(error) = self.case.attempt(&source, &self.directory) {
            assert_eq!(error, outage());
        }
    }
}

/// The properties hold wherever a kill lands, so the timing cannot fail the test.
#[test]
fn killed_restore_is_resumed_exactly() {
    if let Ok(json) = std::env::var(CHILD_ATTEMPT) {
        return serde_json::from_str::<ChildAttempt>(&json).unwrap().run();
    }

    check_generated_cases(&std::env::temp_dir(), 100);
}

fn check_generated_cases(volume: &Path, count: u32) {
    let config = ProptestConfig {
        failure_persistence: None,
        max_shrink_iters: 100,
        ..ProptestConfig::with_cases(count)
    };
    proptest!(config, |(case in cases(), interruptions in vec(interruptions(), 1..4))| {
        check(volume, &case, &interruptions);
    });
}

#[test]
#[ignore = "slow, needs xfs, btrfs"]
fn killed_restore_is_resumed_exactly_on_every_file_system() {
    for file_system in [
        FileSystem::Ext4,
        FileSystem::Ext4SmallBlocks,
        FileSystem::Xfs,
        FileSystem::Btrfs,
    ] {
        let directory = tempfile::tempdir().unwrap();
        let image = directory.path().join("image");
        let volume = LoopVolume::format(&image, file_system, FileSystem::SMALL_MIB).unwrap();
        check_generated_cases(volume.path(), 40);
    }
}

fn check(volume: &Path, case: &Case, interruptions: &[Interruption]) {
    let directory = tempfile::tempdir_in(volume).unwrap();
    let target = directory.path().join("target");
    case.create_volume(&target);

    for &interruption in interruptions {
        let attempt = ChildAttempt {
            case: case.clone(),
            directory: directory.path().to_owned(),
            interruption,
        };
        attempt.run_in_child();
        if case.is_merge() {
            case.assert_old_or_new(&target);
        }
    }

    case.attempt(&case.source(), directory.path()).unwrap();
    case.assert_restored(&target);
    if case.is_merge() {
        case.assert_old_or_new(&target);
    }
}
