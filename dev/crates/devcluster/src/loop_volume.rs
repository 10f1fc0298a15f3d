//! Formats small disk images and mounts them, so that tests run on the file systems that users have.
//!
//! A test declares `needs root` for ext4, `needs xfs` or `needs btrfs`.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::sh::{available, cmd, run, succeeds};
use crate::{packages, preflight};

/// A file system and its format options.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileSystem {
    /// With blocks of 4 KiB.
    Ext4,
    /// With blocks of 1 KiB, which `mke2fs` chooses for volumes of less than 512 MiB.
    Ext4SmallBlocks,
    /// With reflinks.
    Xfs,
    Btrfs,
}

impl FileSystem {
    /// A size at which every file system can be formatted.
    pub const SMALL_MIB: u64 = 128;

    /// Whether this process can format and mount the file system. The first call installs the tools and tries.
    pub fn can_mount(self) -> bool {
        static RESULTS: [OnceLock<bool>; 4] = [const { OnceLock::new() }; 4];
        let try_mount = || -> Result<()> {
            let directory = tempfile::tempdir()?;
            LoopVolume::format(&directory.path().join("image"), self, Self::SMALL_MIB)?;
            Ok(())
        };
        *RESULTS[self as usize].get_or_init(|| preflight::is_privileged() && try_mount().is_ok())
    }

    /// The command that formats an image, after installing its package if necessary.
    fn mkfs(self) -> Result<Command> {
        let (package, program, options) = match self {
            Self::Ext4 => ("e2fsprogs", "mkfs.ext4", "-b 4096 -I 256"),
            Self::Ext4SmallBlocks => ("e2fsprogs", "mkfs.ext4", "-b 1024 -I 256"),
            // The last option allows an image that is small enough to fill quickly.
            Self::Xfs => ("xfsprogs", "mkfs.xfs", "-m reflink=1 --unsupported"),
            // This profile starts with 32 MiB for metadata. `single` starts with 8 MiB, most of which the kernel reserves,
            // so every write would fail once the rest of the image is allocated to data.
            Self::Btrfs => ("btrfs-progs", "mkfs.btrfs", "-m dup"),
        };
        if !available(program) {
            packages::install(&[package])?;
        }
        Ok(cmd(program, options.split(' ')))
    }
}

/// A mounted image. Dropping it unmounts the image, which also detaches the loop device.
#[derive(Debug)]
pub struct LoopVolume {
    image: PathBuf,
    path: PathBuf,
}

impl LoopVolume {
    /// Creates the sparse file `image` with an empty file system, and [mounts](Self::mount) it.
    ///
    /// # Errors
    /// If the tools cannot be installed, the size is too small for the file system, or the mount fails.
    pub fn format(image: &Path, file_system: FileSystem, mebibytes: u64) -> Result<Self> {
        File::create(image)?.set_len(mebibytes << 20)?;
        run("format the image", file_system.mkfs()?.arg(image))?;
        Self::mount(image)
    }

    /// Mounts `image` at the same path with the extension `mount`.
    ///
    /// # Errors
    /// If this process lacks the privileges, or the kernel lacks loop devices or the file system.
    pub fn mount(image: &Path) -> Result<Self> {
        let volume = Self {
            image: image.to_owned(),
            path: image.with_extension("mount"),
        };
        fs::create_dir_all(&volume.path)?;
        volume.attach()?;
        Ok(volume)
    }

    /// The mount point.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Unmounts and mounts the image, so that later reads show what reached the disk.
    ///
    /// # Errors
    /// If a file of the volume is open, or the mount fails.
    pub fn remount(&self) -> Result<()> {
        // A process that another thread is starting briefly has a copy of each file that this one had open.
        let started = Instant::now();
        while let Err(error) = run("unmount the image", &mut cmd("umount", [&self.path])) {
            if started.elapsed() > Duration::from_secs(30) {
                return Err(error);
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        self.attach()
    }

    fn attach(&self) -> Result<()> {
        let mut mount = cmd("mount", ["-o", "loop"]);
        run("mount the image", mount.args([&self.image, &self.path]))?;
        Ok(())
    }
}

impl Drop for LoopVolume {
    fn drop(&mut self) {
        // A test that panics may still have a file open.
        succeeds(cmd("umount", ["--lazy"]).arg(&self.path));
    }
}
