//! Describes the files in a snapshot in the same way for Kopia and Restic.

use crate::{EngineError, ErrorClass};
use jiff::Timestamp;
use std::path::Path;

pub(crate) const CONTEXT: &str = "cannot list the snapshot's files";

/// Receives a path relative to the snapshot's root, and returns whether to enter it if it is a directory.
pub type Visitor<'a> = &'a mut dyn FnMut(&Path, FileInfo) -> bool;

/// The type of a directory entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileKind {
    /// A regular file with its size in bytes.
    File(u64),
    /// A directory.
    Directory,
    /// A symbolic link.
    Symlink,
    /// A device, socket or pipe.
    Special,
}

/// The recorded metadata of a directory entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileInfo {
    /// The type.
    pub kind: FileKind,
    /// UID, GID and POSIX mode.
    pub access: (u32, u32, u32),
    /// Modification time, if recorded.
    pub modified: Option<Timestamp>,
}

pub(crate) fn failed(why: &str) -> EngineError {
    EngineError::new(
        ErrorClass::Failed,
        CONTEXT,
        why,
        "List a smaller directory, or restore the snapshot",
    )
}
