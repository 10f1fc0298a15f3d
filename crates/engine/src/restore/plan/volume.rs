//! Reads how much the filesystem of a restore's target can still store.

use crate::backup::survey::BLOCK;
use crate::files::FileKind;
use crate::fs_type::{BTRFS, CIFS, EXT4, FUSE, SMB2, TMPFS, XFS, ZFS};
use rustix::fs::{FsWord, NFS_SUPER_MAGIC, StatVfs, statfs, statvfs};
use rustix::process::geteuid;
use std::fs;
use std::path::Path;

/// The default of `mkfs.xfs`.
const XFS_INODE_BYTES: u64 = 512;
/// XFS reserves at least this much while it creates a file, even an empty one.
const XFS_CREATION_BYTES: u64 = 160 << 10;
/// btrfs stores a file of up to this size in its metadata (the mount option `max_inline`).
const BTRFS_INLINE_BYTES: u64 = 2048;

/// Whether a filesystem saves the room that a backup recorded as compressed.
#[derive(Debug, Clone, Copy)]
pub(super) enum Compression {
    Supported,
    Unsupported,
    /// On a network filesystem, what looks like compression may be holes, which only a sparse restore reproduces.
    Unknown,
}

/// The filesystem of the target. An amount without a known limit is `u64::MAX`.
#[derive(Debug, Clone, Copy)]
pub(in crate::restore) struct Volume {
    kind: Option<FsWord>,
    /// The unit of allocation.
    pub block_bytes: u64,
    pub total_bytes: u64,
    /// What the Job's user can write.
    pub free_bytes: u64,
    /// An upper bound of that. btrfs reports neither the room for small files, nor any room while its metadata is full.
    pub max_free_bytes: u64,
    pub free_inodes: u64,
    pub(super) compression: Compression,
    /// Whether the server may refuse written data as late as when the file is closed, so that only a flush reports it.
    pub defers_errors: bool,
}

impl Volume {
    pub(super) fn at(path: &Path) -> Self {
        let kind = statfs(path).map(|found| found.f_type);
        let usage = statvfs(path).ok();
        let blocks = usage.as_ref().filter(|usage| usage.f_blocks > 0);
        // Other filesystems create inodes on demand, also in the room that the restore frees.
        let inodes = usage
            .as_ref()
            .filter(|usage| usage.f_files > 0 && matches!(kind, Ok(EXT4 | TMPFS)));

        let bytes = |count: &dyn Fn(&StatVfs) -> u64| {
            blocks.map_or(u64::MAX, |usage| count(usage).saturating_mul(usage.f_frsize))
        };
        let may_use_reserve = kind == Ok(EXT4) && geteuid().is_root();
        let free_bytes = if may_use_reserve {
            bytes(&ext4_blocks_for_root)
        } else {
            bytes(&|usage| usage.f_bavail)
        };

        Self {
            kind: kind.ok(),
            block_bytes: match (kind, blocks) {
                (Ok(EXT4 | XFS | BTRFS), Some(usage)) => usage.f_frsize.max(1),
                _ => BLOCK,
            },
            total_bytes: bytes(&|usage| usage.f_blocks),
            free_bytes,
            max_free_bytes: if may_use_reserve || kind == Ok(BTRFS) {
                bytes(&|usage| usage.f_bfree)
            } else {
                free_bytes
            },
            free_inodes: inodes.map_or(u64::MAX, |usage| usage.f_favail),
            compression: match kind {
                Ok(ZFS) => Compression::Supported,
                Ok(BTRFS) if is_mounted_with_compression(path) => Compression::Supported,
                Ok(EXT4 | TMPFS | XFS) => Compression::Unsupported,
                Ok(_) | Err(_) => Compression::Unknown,
            },
            defers_errors: matches!(kind, Ok(NFS_SUPER_MAGIC | CIFS | SMB2 | FUSE)),
        }
    }

    /// Whether files can share blocks with clones or snapshots. Overwriting a block may then need a free one.
    pub fn copies_on_write(&self) -> bool {
        matches!(self.kind, Some(XFS | BTRFS | ZFS))
    }

    /// The least bytes that a new entry without holes occupies, apart from its inode.
    pub(super) fn size_of(&self, entry: FileKind) -> u64 {
        match entry {
            FileKind::File(size) if self.kind == Some(BTRFS) && size <= BTRFS_INLINE_BYTES => size,
            FileKind::File(size) => size.div_ceil(self.block_bytes).saturating_mul(self.block_bytes),
            FileKind::Directory if self.kind == Some(EXT4) => self.block_bytes,
            FileKind::Directory | FileKind::Symlink | FileKind::Special => 0,
        }
    }

    /// What an inode takes from [`Self::free_bytes`].
    pub(super) fn inode_bytes(&self) -> u64 {
        if self.kind == Some(XFS) {
            XFS_INODE_BYTES
        } else {
            0
        }
    }

    /// The most bytes that the filesystem holds back for each file that is being created or written.
    pub fn reserved_while_writing(&self) -> u64 {
        4 * self.creation_bytes()
    }

    /// The free bytes without which no file can be created.
    pub(super) fn creation_bytes(&self) -> u64 {
        if self.kind == Some(XFS) {
            XFS_CREATION_BYTES
        } else {
            0
        }
    }
}

/// Root may use the reserved blocks, except those that ext4 keeps for itself: 2 % of the device, and at most 4,096.
fn ext4_blocks_for_root(usage: &StatVfs) -> u64 {
    // The device is up to a quarter larger than the reported size.
    let kept = (usage.f_blocks / 40).min(4096);
    usage.f_bfree.saturating_sub(kept).max(usage.f_bavail)
}

/// Whether the innermost mount that holds `path` has the option `compress` or `compress-force`.
fn is_mounted_with_compression(path: &Path) -> bool {
    let table = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let mounts = table.lines().filter_map(|line| {
        let fields: Vec<_> = line.split(' ').collect();
        let [_, mount_point, _, options, ..] = fields[..] else {
            return None;
        };
        path.starts_with(mount_point).then_some((mount_point, options))
    });

    let innermost = mounts.max_by_key(|(mount_point, _)| mount_point.len());
    innermost.is_some_and(|(_, options)| options.contains(",compress"))
}
