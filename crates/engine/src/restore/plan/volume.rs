//! Reads how much the filesystem of a restore's target can still store.

use rustix::fs::{FsWord, NFS_SUPER_MAGIC, statfs, statvfs};
use std::path::Path;

// The filesystem types that statfs(2) reports.
const EXT4: FsWord = 0xEF53;
const TMPFS: FsWord = 0x0102_1994;
const XFS: FsWord = 0x5846_5342;
const ZFS: FsWord = 0x2FC1_2FC1;
const CIFS: FsWord = 0xFF53_4D42;
const FUSE: FsWord = 0x6573_5546;
const SMB2: FsWord = 0xFE53_4D42;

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
    pub total_bytes: u64,
    pub free_bytes: u64,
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

        Self {
            total_bytes: blocks.map_or(u64::MAX, |usage| usage.f_blocks.saturating_mul(usage.f_frsize)),
            free_bytes: blocks.map_or(u64::MAX, |usage| usage.f_bavail.saturating_mul(usage.f_frsize)),
            free_inodes: inodes.map_or(u64::MAX, |usage| usage.f_favail),
            compression: match kind {
                Ok(ZFS) => Compression::Supported,
                Ok(EXT4 | TMPFS | XFS) => Compression::Unsupported,
                Ok(_) | Err(_) => Compression::Unknown,
            },
            defers_errors: matches!(kind, Ok(NFS_SUPER_MAGIC | CIFS | SMB2 | FUSE)),
        }
    }
}
