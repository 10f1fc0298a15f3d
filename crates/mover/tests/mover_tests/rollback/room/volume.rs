//! A small real volume with a repository, and the ways in which it gets full.

use crate::restores::restore_item;
use crate::rollback::properties::{describe, stored_properties};
use crate::rollback::{backup_item, succeeded};
use crate::support::{Fixture, Run};
use holdfast_devcluster::loop_volume::{FileSystem, LoopVolume};
use holdfast_protocol::outcome::TakenSnapshot;
use holdfast_protocol::restore::{Existing, RestoreItem};
use holdfast_protocol::work::{EngineKind, Operation};
use rustix::fs::{FallocateFlags, fallocate, lgetxattr, statvfs, syncfs};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;

pub const KIB: u64 = 1 << 10;
pub const MIB: u64 = 1 << 20;
/// Backups and restores leave this directory alone, so a file in it makes the volume smaller.
const IGNORED: &str = "lost+found";
pub const BALLAST: &str = "lost+found/ballast";
pub const ATTRIBUTE: &str = "user.note";
pub const ACL: &str = "system.posix_acl_access";

pub struct Volume {
    // Unmounted before the fixture's directory is deleted.
    mount: LoopVolume,
    pub fixture: Fixture,
    file_system: FileSystem,
    /// The user of the Jobs, who also owns all files.
    pub user: u32,
}

pub struct Backup {
    pub taken: TakenSnapshot,
    files: BTreeMap<PathBuf, String>,
}

pub fn succeed(command: &mut Command) {
    assert!(command.status().unwrap().success(), "{command:?}");
}

impl Volume {
    /// An empty volume with about this many free bytes, which is at most 8 MiB on ext4.
    pub fn new(engine: EngineKind, file_system: FileSystem, free_bytes: u64) -> Self {
        Self::with_fixture(Fixture::with(engine), file_system, free_bytes)
    }

    pub fn with_fixture(fixture: Fixture, file_system: FileSystem, free_bytes: u64) -> Self {
        let mebibytes = match file_system {
            // A larger volume has more inodes to use up.
            FileSystem::Ext4 | FileSystem::Ext4SmallBlocks => 16,
            FileSystem::Xfs | FileSystem::Btrfs => FileSystem::SMALL_MIB,
        };
        let volume = Self {
            mount: LoopVolume::format(&fixture.path("image"), file_system, mebibytes).unwrap(),
            fixture,
            file_system,
            user: 0,
        };

        // btrfs reports its final capacity only after its first change.
        volume.write(BALLAST, b"");
        volume.leave_free(BALLAST, free_bytes);
        volume
    }

    pub fn root(&self) -> &Path {
        self.mount.path()
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.root().join(name)
    }

    pub fn write(&self, name: &str, bytes: &[u8]) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), bytes).unwrap();
    }

    /// Creates the file if it is missing.
    pub fn open(&self, name: &str) -> File {
        File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .open(self.path(name))
            .unwrap()
    }

    pub fn write_at(&self, name: &str, offset: u64, bytes: &[u8]) {
        self.open(name).write_all_at(bytes, offset).unwrap();
    }

    /// Copies the file, with shared blocks if the file system has reflinks.
    pub fn clone_file(&self, from: &str, to: &str) {
        succeed(
            Command::new("cp")
                .arg("--reflink=auto")
                .args([self.path(from), self.path(to)]),
        );
    }

    pub fn free_bytes(&self) -> u64 {
        self.sync();
        let usage = statvfs(self.root()).unwrap();
        usage.f_bavail * usage.f_frsize
    }

    fn sync(&self) {
        syncfs(File::open(self.root()).unwrap()).unwrap();
    }

    /// Extends the file `name` until about `bytes` are free.
    pub fn leave_free(&self, name: &str, bytes: u64) {
        let file = self.open(name);
        let surplus = self.free_bytes().saturating_sub(bytes).max(1);
        fallocate(
            &file,
            FallocateFlags::empty(),
            file.metadata().unwrap().len(),
            surplus,
        )
        .unwrap();
    }

    /// Appends to the file `name` until no block is free.
    pub fn use_all_blocks(&self, name: &str) {
        let mut file = File::options()
            .append(true)
            .create(true)
            .open(self.path(name))
            .unwrap();
        for length in [MIB, 64 * KIB, 4 * KIB, KIB] {
            let bytes = vec![b'x'; length as usize];
            while file.write_all(&bytes).is_ok() {}
            self.sync();
        }
    }

    /// Creates files in the new `directory` until no more fit.
    pub fn use_all_inodes(&self, directory: &str) {
        fs::create_dir(self.path(directory)).unwrap();
        // Only ext4 has a fixed number of inodes. The others reach their limit sooner with less room or larger entries.
        let mut contents = Vec::new();
        match self.file_system {
            FileSystem::Ext4 | FileSystem::Ext4SmallBlocks => {}
            FileSystem::Xfs => self.leave_free(&format!("{directory}/large"), 512 * KIB),
            FileSystem::Btrfs => contents = vec![b'x'; 2000],
        }

        let create = |number: u32| fs::write(self.path(&format!("{directory}/{number}")), &contents);
        let error = (0..100_000).try_for_each(create).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::StorageFull);
    }

    /// Deletes all files.
    pub fn clear(&self) {
        for entry in fs::read_dir(self.root()).unwrap() {
            let path = entry.unwrap().path();
            if !path.ends_with(IGNORED) {
                fs::remove_file(&path)
                    .or_else(|_| fs::remove_dir_all(&path))
                    .unwrap();
            }
        }
        self.remount();
    }

    /// Also completes the deletions that a file system runs in the background.
    pub fn remount(&self) {
        self.mount.remount().unwrap();
    }

    /// Gives the files that the test has created to the user.
    fn hand_over(&self) {
        if self.user != 0 {
            let mut chown = Command::new("chown");
            chown.args(["-hR", "--from=0", &format!("{}:2000", self.user)]);
            succeed(chown.arg(self.fixture.dir.path()));
        }
        self.sync();
    }

    pub fn try_backup(&self, rollback_to: Option<&Backup>) -> Run {
        self.hand_over();
        let uid = jiff::Timestamp::now().as_nanosecond().to_string();
        let mut item = backup_item(&self.fixture, &uid, rollback_to.is_some());
        item.read_from = self.root().display().to_string();
        item.options.ignore = Some(vec![format!("/{IGNORED}")]);
        item.rollback_to = rollback_to.map(|backup| backup.taken.snapshot_id.clone());
        self.fixture
            .run_as(self.user, Operation::Backup { items: vec![item] })
    }

    pub fn back_up(&self) -> Backup {
        Backup {
            taken: succeeded(self.try_backup(None)).taken().remove(0),
            files: self.files(),
        }
    }

    /// A restore into the empty volume.
    pub fn restore_item(&self, backup: &Backup) -> RestoreItem {
        let mut item = restore_item(&self.fixture, &backup.taken, Existing::Reject);
        item.to = self.root().display().to_string();
        item.exclusive = true;
        item
    }

    pub fn rollback_item(&self, backup: &Backup) -> RestoreItem {
        let mut item = self.restore_item(backup);
        item.options.existing = Existing::Replace;
        item.options.delete_extra = true;
        item
    }

    pub fn run(&self, item: RestoreItem) -> Run {
        self.fixture.run_as(self.user, Operation::Restore { item })
    }

    pub fn dry_run(&self, backup: &Backup) -> Run {
        self.hand_over();
        let mut item = self.rollback_item(backup);
        item.dry_run = true;
        self.run(item)
    }

    /// Runs the dry run, the safety backup and the restore, and compares the result. Returns the safety backup.
    pub fn roll_back(&self, backup: &Backup) -> Backup {
        succeeded(self.dry_run(backup));
        let safety = Backup {
            taken: succeeded(self.try_backup(Some(backup))).taken().remove(0),
            files: self.files(),
        };

        let mut item = self.rollback_item(backup);
        item.safety_backup = Some(safety.taken.snapshot_id.clone());
        self.assert_restores(item, backup);
        safety
    }

    /// Asserts that a rollback either finishes, or is refused by its dry run and changes nothing. Returns the safety backup
    /// if it has finished.
    pub fn roll_back_unless_refused(&self, backup: &Backup) -> Option<Backup> {
        let check = self.dry_run(backup);
        if check.class().is_none() {
            return Some(self.roll_back(backup));
        }

        eprintln!("refused: {}", check.cause());
        let before = self.files();
        for run in [check, self.run(self.rollback_item(backup))] {
            super::assert_refused(&run);
        }
        assert!(self.files() == before);
        None
    }

    /// Compares what has reached the disk.
    pub fn assert_restores(&self, item: RestoreItem, backup: &Backup) {
        eprint!("{}", succeeded(self.run(item)).stderr);
        self.mount.remount().unwrap();

        let files = self.files();
        for path in files.keys().chain(backup.files.keys()) {
            assert_eq!(files.get(path), backup.files.get(path), "{path:?}");
        }
    }

    /// What the engine stores of each entry.
    fn files(&self) -> BTreeMap<PathBuf, String> {
        let is_restic = self.fixture.engine == EngineKind::Restic;
        let mut files = describe(self.root(), |_| String::new());
        files.retain(|path, _| !path.starts_with(IGNORED));

        for (path, properties) in &mut files {
            let path = self.root().join(path);
            *properties = stored_properties(&path);
            if is_restic {
                properties.push_str(&links_and_attributes(&path));
            }
        }
        files
    }
}

fn links_and_attributes(path: &Path) -> String {
    let attributes = [ATTRIBUTE, ACL].map(|name| {
        let mut value = [0_u8; 1024];
        let length = lgetxattr(path, name, &mut value[..]).ok()?;
        Some(value[..length].to_vec())
    });
    format!(
        ", {} links, {attributes:?}",
        path.symlink_metadata().unwrap().nlink()
    )
}
