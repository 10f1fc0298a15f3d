//! The filesystem types that statfs(2) reports.

use rustix::fs::FsWord;

pub const EXT4: FsWord = 0xEF53;
pub const TMPFS: FsWord = 0x0102_1994;
pub const XFS: FsWord = 0x5846_5342;
pub const BTRFS: FsWord = 0x9123_683E;
pub const ZFS: FsWord = 0x2FC1_2FC1;
pub const CIFS: FsWord = 0xFF53_4D42;
pub const FUSE: FsWord = 0x6573_5546;
pub const SMB2: FsWord = 0xFE53_4D42;
pub const F2FS: FsWord = 0xF2F5_2010;
pub const OVERLAY: FsWord = 0x794C_7630;

/// The filesystems on which all users of a file share one kernel's locks and mapped memory.
pub const LOCAL: [FsWord; 7] = [EXT4, XFS, BTRFS, ZFS, F2FS, TMPFS, OVERLAY];
