//! The request to list the files in a snapshot, and the log lines in which the Job answers.
//!
//! `kubectl holdfast ls` reads the lines from the pod's log, so file names are never stored in etcd.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// Maximum size of a list in bytes. By default, the kubelet rotates a log at 10 MiB.
pub const LOG_LIMIT: usize = 4 * 1024 * 1024;

/// The files to list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FileQuery {
    /// Directory or file, relative to the snapshot's root.
    pub path: String,
    /// Whether to enter subdirectories.
    pub recursive: bool,
}

/// A file, directory or link in a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct File {
    /// Relative to the snapshot's root. Bytes that are not UTF-8 are replaced.
    pub path: String,
    /// `file`, `directory`, `symlink` or `special`.
    #[serde(rename = "type")]
    pub kind: String,
    /// Size in bytes; 0 unless the type is `file`.
    pub size: u64,
    /// POSIX permission bits.
    pub mode: u32,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// Modification time, if recorded.
    pub modified: Option<Timestamp>,
}

/// One JSON line in the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Line {
    /// An entry of the list.
    File(File),
    /// The last line, which lets the reader detect an incomplete log.
    End {
        /// Number of entries logged.
        entries: usize,
        /// Whether entries were omitted because of [`LOG_LIMIT`].
        truncated: bool,
    },
}
