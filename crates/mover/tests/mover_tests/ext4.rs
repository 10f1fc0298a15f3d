//! Mounts ext4 images, and copies them without freezing the file system.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

fn succeed(command: &mut Command) {
    assert!(command.status().unwrap().success(), "{command:?}");
}

/// The mount point of an ext4 image.
pub struct Mount(pub PathBuf);

impl Mount {
    /// Creates an image of 16 MiB, and mounts it.
    pub fn empty(image: &Path) -> Self {
        File::create(image).unwrap().set_len(16 << 20).unwrap();
        let mut mkfs = Command::new(holdfast_devcluster::e2fsprogs().unwrap().join("mke2fs"));
        succeed(
            mkfs.args(["-q", "-t", "ext4", "-b", "4096", "-I", "256"])
                .arg(image),
        );
        Self::new(image)
    }

    pub fn new(image: &Path) -> Self {
        let path = image.with_extension("mount");
        fs::create_dir(&path).unwrap();
        succeed(Command::new("mount").args(["-o", "loop"]).arg(image).arg(&path));
        Self(path)
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg(&self.0).status();
    }
}

/// Returns the state of a disk at one moment, as a storage system's snapshot does.
pub fn read_at_once(image: &Path) -> Vec<u8> {
    loop {
        let disk = fs::read(image).unwrap();
        if disk == fs::read(image).unwrap() {
            return disk;
        }
    }
}
