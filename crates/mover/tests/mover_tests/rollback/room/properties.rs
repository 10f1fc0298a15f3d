//! Restores generated files on each file system, with each amount of room, as root and as an ordinary user.

use super::volume::{ACL, ATTRIBUTE, BALLAST, Backup, KIB, MIB, Volume};
use super::{random, write_tiny_files};
use crate::rollback::{edit_in_place, succeeded};
use crate::support::{PASSWORD, on_both_engines};
use holdfast_devcluster::loop_volume::FileSystem;
use holdfast_protocol::work::EngineKind;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::strategy::ValueTree as _;
use proptest::test_runner::TestRunner;
use rustix::fs::{XattrFlags, setxattr};
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::process::Command;

/// Defines the tests of one file system, so that a machine skips only what it cannot mount.
macro_rules! on_file_system {
    ($module:ident, $file_system:ident, $restic:literal, $kopia:literal) => {
        mod $module {
            use super::*;

            on_both_engines! {
                |engine| (engine, FileSystem::$file_system);
                rollback_passes_its_dry_run_and_finishes: $restic, $kopia;
                close_fit_and_its_undo_finish_or_change_nothing: $restic, $kopia;
                backup_fits_wherever_the_cli_fits_it: $restic, $kopia;
            }
        }
    };
}

on_file_system!(ext4, Ext4, "slow, needs restic, root", "slow, needs kopia, root");
on_file_system!(
    ext4_small_blocks,
    Ext4SmallBlocks,
    "slow, needs restic, root",
    "slow, needs kopia, root"
);
on_file_system!(xfs, Xfs, "slow, needs restic, xfs", "slow, needs kopia, xfs");
on_file_system!(
    btrfs,
    Btrfs,
    "slow, needs restic, btrfs",
    "slow, needs kopia, btrfs"
);

const FILES: usize = 32;
/// Holds the largest generated files with all their copies.
const VOLUME_BYTES: u64 = 8 * MIB;
const SIZES: [u64; 7] = [0, 1, 900, 2049, 4096, 20_000, 70_000];

#[derive(Debug, Clone, Copy)]
enum Room {
    Ample,
    Little,
    NoBlocks,
    NoInodes,
}

#[derive(Debug, Clone, Copy)]
enum Change {
    /// Appends data after a hole.
    Hole,
    Link,
    Clone,
    Symlink,
    ReadOnly,
    Acl,
    Attribute,
    Overwrite,
    /// Keeps the size and the time.
    Edit,
    Truncate,
    Remove,
}

/// The changes to each of the files.
fn changes() -> impl Strategy<Value = Vec<Vec<Change>>> {
    use Change::*;
    let all = vec![
        Hole, Link, Clone, Symlink, ReadOnly, Acl, Attribute, Overwrite, Edit, Truncate, Remove,
    ];
    prop::collection::vec(prop::collection::vec(select(all), 0..4), FILES)
}

/// Prints the value, which a failed test shows. Shrinking would take too long.
fn generate<S: Strategy>(runner: &mut TestRunner, strategy: S) -> S::Value {
    let value = strategy.new_tree(runner).unwrap().current();
    eprintln!("{value:?}");
    value
}

fn apply(volume: &Volume, number: usize, change: Change) {
    let name = format!("{number}/file");
    let path = volume.path(&name);
    let Ok(size) = path.metadata().map(|found| found.len()) else {
        return;
    };
    let other = format!("{number}/other");
    if matches!(change, Change::Link | Change::Clone | Change::Symlink) {
        let _ = fs::remove_file(volume.path(&other));
    }

    match change {
        Change::Hole => volume.write_at(&name, size + 100_000, &random(3000)),
        Change::Link => fs::hard_link(path, volume.path(&other)).unwrap(),
        Change::Clone => volume.clone_file(&name, &other),
        Change::Symlink => symlink(size.to_string(), volume.path(&other)).unwrap(),
        Change::ReadOnly => {
            for path in path.ancestors().take(2) {
                fs::set_permissions(path, Permissions::from_mode(0o555)).unwrap();
            }
        }
        Change::Acl => setxattr(path, ACL, &crate::rollback::acl(), XattrFlags::empty()).unwrap(),
        Change::Attribute => setxattr(path, ATTRIBUTE, &random(300), XattrFlags::empty()).unwrap(),
        Change::Overwrite => volume.write_at(&name, size / 2, &random(10_000)),
        Change::Edit => edit_in_place(&path, b'x').unwrap(),
        Change::Truncate => volume.open(&name).set_len(size / 3).unwrap(),
        Change::Remove => fs::remove_file(path).unwrap(),
    }
}

fn change_files(volume: &Volume, runner: &mut TestRunner) {
    for (number, changes) in generate(runner, changes()).into_iter().enumerate() {
        for change in changes {
            apply(volume, number, change);
        }
    }
}

fn create_files(volume: &Volume, runner: &mut TestRunner) {
    volume.write("log", b"started");
    for number in 0..FILES {
        volume.write(&format!("{number}/file"), &random(SIZES[number % SIZES.len()]));
    }
    change_files(volume, runner);
}

/// The backup always fits, so a refusal is a failure too. Only an undo may be refused.
fn rollback_passes_its_dry_run_and_finishes((engine, file_system): (EngineKind, FileSystem)) {
    let runner = &mut TestRunner::default();
    for user in [0, 1000] {
        let mut volume = Volume::new(engine, file_system, VOLUME_BYTES);
        volume.user = user;
        create_files(&volume, runner);
        let backup = volume.back_up();

        for room in [Room::Ample, Room::NoInodes, Room::NoBlocks, Room::Little] {
            eprintln!("user {user}, {room:?}");
            change_and_fill(&volume, room, runner);

            let safety = volume.roll_back(&backup);
            let is_undone = volume.roll_back_unless_refused(&safety).is_some();
            assert!(is_undone || !matches!(room, Room::Ample));

            // Without a safety backup, the writer patches fewer files.
            if !is_undone && !matches!(room, Room::Little) {
                change_and_fill(&volume, room, runner);
            }
            succeeded(volume.dry_run(&backup));
            volume.assert_restores(volume.rollback_item(&backup), &backup);
        }
    }
}

/// Backs up a full volume, and enlarges it in small steps. The first rollback that is accepted is the closest fit.
fn close_fit_and_its_undo_finish_or_change_nothing((engine, file_system): (EngineKind, FileSystem)) {
    const STEP_BYTES: u64 = 32 * KIB;
    let runner = &mut TestRunner::default();

    for (user, has_tiny_files) in [(0, false), (1000, false), (1000, true)] {
        let mut volume = Volume::new(engine, file_system, VOLUME_BYTES);
        volume.user = user;
        let steps: Vec<_> = (0..48).map(|number| format!("{BALLAST}-{number}")).collect();
        for step in &steps {
            volume.write(step, &random(STEP_BYTES));
        }

        create_files(&volume, runner);
        volume.write("database", &random(512 * KIB));
        if has_tiny_files {
            write_tiny_files(&volume);
        }
        // Only root can use the reserved blocks of ext4.
        let usable = volume.free_bytes();
        volume.use_all_blocks("log");
        if user != 0 && matches!(file_system, FileSystem::Ext4 | FileSystem::Ext4SmallBlocks) {
            volume.open("log").set_len(usable).unwrap();
        }
        let backup = volume.back_up();

        volume.write("log", b"");
        let _ = fs::remove_dir_all(volume.path("tiny"));
        volume.remount();
        volume.write_at("database", 0, &random(4 * KIB));
        change_files(&volume, runner);

        let mut steps = steps.iter();
        while volume.dry_run(&backup).class().is_some() {
            fs::remove_file(volume.path(steps.next().unwrap())).unwrap();
            volume.remount();
        }
        let safety = volume.roll_back(&backup);
        eprintln!(
            "user {user}: {} steps and {} bytes are left",
            steps.len(),
            volume.free_bytes()
        );
        volume.roll_back_unless_refused(&safety);
    }
}

fn change_and_fill(volume: &Volume, room: Room, runner: &mut TestRunner) {
    let free_before = volume.free_bytes();
    change_files(volume, runner);

    match room {
        Room::Ample => {}
        // Unlike the other cases, this leaves little room for the whole restore.
        Room::Little => volume.leave_free(
            BALLAST,
            volume.free_bytes().saturating_sub(free_before) + 400 * KIB,
        ),
        Room::NoBlocks => volume.use_all_blocks(generate(runner, select(vec!["log", "new.log"]))),
        Room::NoInodes => volume.use_all_inodes("sessions"),
    }
}

fn backup_fits_wherever_the_cli_fits_it((engine, file_system): (EngineKind, FileSystem)) {
    let volume = Volume::new(engine, file_system, VOLUME_BYTES);
    create_files(&volume, &mut TestRunner::default());
    // The blocks that XFS preallocates for a changed clone count as the file's own, so a backup would miss its holes.
    volume.remount();
    let backup = volume.back_up();
    if engine == EngineKind::Kopia {
        crate::kopia::connect(&volume.fixture);
    }

    // Takes away all room that the CLI has left, and returns it in steps until the CLI succeeds again.
    assert!(cli_restores(&volume, &backup));
    let step = |number: u32| format!("{BALLAST}-{number}");
    let mut steps = 0..40;
    for number in steps.clone() {
        volume.write(&step(number), &random(32 * KIB));
    }
    volume.use_all_blocks(BALLAST);
    let fitting = steps.find(|number| {
        fs::remove_file(volume.path(&step(*number))).unwrap();
        cli_restores(&volume, &backup)
    });
    assert!(fitting.is_some());

    volume.clear();
    volume.assert_restores(volume.restore_item(&backup), &backup);
}

/// Whether the engine's CLI restores the backup into the emptied volume, and leaves room for a marker file and an empty
/// file. XFS needs free blocks to create even that, and the last entry that Holdfast writes can be empty.
fn cli_restores(volume: &Volume, backup: &Backup) -> bool {
    let fixture = &volume.fixture;
    let id = backup.taken.snapshot_id.to_string();
    volume.clear();

    let mut command;
    match fixture.engine {
        EngineKind::Kopia => {
            command = crate::kopia::command(fixture);
            command.args(["restore", "--write-sparse-files", &id]);
        }
        EngineKind::Restic => {
            // The restic of Debian 12 cannot restore sparse files.
            command = Command::new(holdfast_devcluster::tools::find("restic").unwrap());
            command
                .env("RESTIC_PASSWORD", PASSWORD)
                .env("RESTIC_REPOSITORY", fixture.path("repository"));
            command.args(["restore", "--no-cache", "--no-lock", "--sparse", &id, "--target"]);
        }
    }

    let output = command.arg(volume.root()).output().unwrap();
    output.status.success()
        && fs::write(volume.path("marker"), random(200)).is_ok()
        && fs::write(volume.path("empty"), b"").is_ok()
}
