//! Describes the files in a snapshot in the same way for Kopia and Restic.

use crate::{EngineError, ErrorClass, SnapshotInfo};
use holdfast_protocol::text;
use jiff::Timestamp;
use rustix::fs::FileType;
use serde::{Deserialize, Serialize};
use std::ffi::{OsStr, OsString};
use std::fs::Metadata;
use std::io::Write;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

pub(crate) const CONTEXT: &str = "cannot read the backup's files";

/// The longest name on Linux filesystems (`NAME_MAX`), in bytes.
pub const MAX_NAME_BYTES: usize = 255;
/// The longest path that a system call accepts (`PATH_MAX` without the final zero), in bytes.
pub const MAX_PATH_BYTES: usize = 4095;
/// The most bytes of a path in a message.
const MAX_SHOWN_BYTES: usize = 200;

// Bits of a file's mode.
pub(crate) const PERMISSION_BITS: u32 = 0o7777;
pub(crate) const OWNER_ALL: u32 = 0o700;
pub(crate) const OWNER_WRITE: u32 = 0o200;

/// Receives an entry with its path relative to the snapshot's root, and returns whether to enter it if it is a directory.
pub type Visitor<'a> = &'a mut dyn FnMut(&Path, &Entry) -> bool;

/// The type of a directory entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileKind {
    /// A regular file with its size in bytes.
    File(u64),
    Directory,
    Symlink,
    /// A device, socket or pipe.
    Special,
}

/// The owner, group and permissions of a directory entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnerAndMode {
    pub uid: u32,
    pub gid: u32,
    /// POSIX permission bits, including setuid, setgid and sticky.
    pub mode: u32,
}

impl OwnerAndMode {
    pub(crate) fn owned_by_root(mode: u32) -> Self {
        Self { uid: 0, gid: 0, mode }
    }

    pub(crate) fn of(found: &Metadata) -> Self {
        Self {
            uid: found.uid(),
            gid: found.gid(),
            mode: found.mode() & PERMISSION_BITS,
        }
    }
}

/// The recorded metadata of a directory entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileInfo {
    pub kind: FileKind,
    pub access: OwnerAndMode,
    /// Modification time, if recorded.
    pub modified: Option<Timestamp>,
    /// The device and inode of a file that had several names, if the format records them.
    pub hard_link: Option<(u64, u64)>,
}

/// A directory entry that a [`Reader`] can read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The name as recorded. It is untrusted, and may be `..` or contain `/`.
    pub name: OsString,
    pub info: FileInfo,
    /// Bytes of a file's contents or of a link's target; otherwise 0.
    pub size: u64,
    /// Identifies the contents. Entries of one type with the same object have the same contents.
    pub object: OsString,
    pub attributes: Vec<ExtendedAttribute>,
    /// For [`FileKind::Special`], if the backup says how to create it.
    pub special: Option<SpecialFile>,
    /// Whether the stored listing also has an older entry with this name, which no [`Reader`] returns.
    pub has_older_entry: bool,
}

/// Sorts a listing by name, and keeps the newest entry of each name, or the first of several equally new ones.
///
/// A filesystem can list a name twice if the file is re-created while a backup reads its directory
/// (`docs/design/writer.md#source`).
pub(crate) fn keep_newest_entries(entries: &mut Vec<Entry>) {
    // Sorting would need memory for a copy of the listing.
    if entries.is_sorted_by(|a, b| a.name < b.name) {
        return;
    }

    entries.sort_by(|a, b| {
        a.name
            .cmp(&b.name)
            .then_with(|| b.info.modified.cmp(&a.info.modified))
    });
    entries.dedup_by(|next, kept| {
        let has_same_name = next.name == kept.name;
        if has_same_name {
            kept.has_older_entry = true;
        }
        has_same_name
    });
}

/// An extended attribute, which can be an ACL.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExtendedAttribute {
    pub name: OsString,
    pub value: Vec<u8>,
}

impl ExtendedAttribute {
    /// Whether the entry that `path` leads to has this attribute.
    pub(crate) fn is_set_on(&self, path: &Path) -> bool {
        xattr::get_deref(path, &self.name).is_ok_and(|value| value.as_ref() == Some(&self.value))
    }
}

/// A device, socket or pipe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpecialFile {
    #[serde(with = "crate::encoding::file_type")]
    pub kind: FileType,
    /// The number of a device; otherwise 0.
    pub device: u64,
}

impl SpecialFile {
    pub(crate) fn describes(self, found: &Metadata) -> bool {
        FileType::from_raw_mode(found.mode()) == self.kind && found.rdev() == self.device
    }
}

impl Entry {
    pub(crate) fn new(name: OsString, mut info: FileInfo, size: u64, object: OsString) -> Self {
        let size = match &mut info.kind {
            FileKind::File(recorded) => {
                *recorded = size;
                size
            }
            FileKind::Symlink => size,
            FileKind::Directory | FileKind::Special => 0,
        };

        Self {
            name,
            info,
            size,
            object,
            attributes: Vec::new(),
            special: None,
            has_older_entry: false,
        }
    }

    /// A snapshot's root directory, whose own metadata is not read.
    #[must_use]
    pub fn root(object: &str) -> Self {
        let info = FileInfo {
            kind: FileKind::Directory,
            access: OwnerAndMode::owned_by_root(0o755),
            modified: None,
            hard_link: None,
        };
        Self::new(OsString::new(), info, 0, object.into())
    }

    /// Whether the entry is a regular file.
    #[must_use]
    pub fn is_file(&self) -> bool {
        matches!(self.info.kind, FileKind::File(_))
    }

    pub(crate) fn has_attribute(&self, name: &OsStr) -> bool {
        self.attributes.iter().any(|attribute| attribute.name == name)
    }

    /// Whether the entry is a directory, and not a link to one.
    #[must_use]
    pub fn is_directory(&self) -> bool {
        self.info.kind == FileKind::Directory
    }
}

/// Receives a directory's index in the request, and its entries.
pub type DirectoryVisitor<'a> = &'a mut dyn FnMut(usize, Vec<Entry>) -> Result<(), EngineError>;

/// Reads directories and files of any snapshot without restoring it. One call for many entries is much faster than
/// one call for each.
pub trait Reader: Send {
    /// The directory that a restore would write to the target.
    fn root(&self, snapshot: &SnapshotInfo) -> Entry;

    /// Calls `visit` for each directory, in order. Of several entries with one name, it gets only the newest.
    ///
    /// # Errors
    /// At the first directory that cannot be read or for which `visit` fails.
    fn directories(&self, directories: &[&Entry], visit: DirectoryVisitor<'_>) -> Result<(), EngineError>;

    /// Writes the contents of files and the targets of links to `to`, in order and without separators.
    ///
    /// # Errors
    /// If data is damaged or unreachable, or `to` fails. A part may have been written.
    fn contents(&self, files: &[&Entry], to: &mut dyn Write) -> Result<(), EngineError>;
}

/// A path for a message: escaped, and without its middle if it is long.
#[must_use]
pub fn shown(path: &Path) -> String {
    text::shorten(
        &text::escape(path.as_os_str().as_encoded_bytes()),
        MAX_SHOWN_BYTES,
    )
    .into_owned()
}

/// A path that a user has typed or is to type. Unlike [`shown`], it is whole, and is not escaped twice.
#[must_use]
pub fn typable(path: &Path) -> String {
    text::typable(path.as_os_str().as_encoded_bytes())
}

/// The entry that a user means by the name `typed`: the one with exactly that name, or else the only one that is shown
/// like it.
#[must_use]
pub fn find_name<'a>(entries: &'a [Entry], typed: &OsStr) -> Option<&'a Entry> {
    entries.iter().find(|entry| entry.name == typed).or_else(|| {
        let typed = typed.to_str().filter(|typed| !text::is_plain(typed.as_bytes()))?;
        let mut alike = entries.iter().filter(|entry| {
            // macOS puts a no-break space into the names of screenshots.
            let spaced = entry
                .name
                .to_str()
                .map(|name| name.replace(['\u{a0}', '\u{202f}'], " "));
            text::is_shown_as(entry.name.as_encoded_bytes(), typed)
                || spaced.is_some_and(|name| text::is_shown_as(name.as_bytes(), typed))
        });
        let first = alike.next()?;
        alike.next().is_none().then_some(first)
    })
}

/// Applies [`find_name`] to each name of a relative path. A path that is missing or lost stays as it was typed.
///
/// # Errors
/// If the repository is unreachable.
pub fn real_path(reader: &dyn Reader, snapshot: &SnapshotInfo, typed: &Path) -> Result<PathBuf, EngineError> {
    if text::is_plain(typed.as_os_str().as_encoded_bytes()) {
        return Ok(typed.to_owned());
    }

    let (mut path, mut entry) = (PathBuf::new(), reader.root(snapshot));
    for name in typed {
        let mut found = None;
        if entry.is_directory()
            && let Err(error) = reader.directories(&[&entry], &mut |_, entries| {
                found = find_name(&entries, name).cloned();
                Ok(())
            })
            && error.is_outage()
        {
            return Err(error);
        }
        let Some(child) = found else {
            return Ok(typed.to_owned());
        };
        path.push(&child.name);
        entry = child;
    }
    Ok(path)
}

/// Calls `visit` for each entry in a snapshot's root, and in the directories for which it returns true.
///
/// # Errors
/// If a directory cannot be read, or the snapshot has none. Some entries may have been visited.
pub fn walk(reader: &dyn Reader, snapshot: &SnapshotInfo, visit: Visitor<'_>) -> Result<(), EngineError> {
    let mut level = vec![(PathBuf::new(), reader.root(snapshot))];
    while !level.is_empty() {
        let parents = std::mem::take(&mut level);
        let directories: Vec<_> = parents.iter().map(|(_, directory)| directory).collect();

        reader.directories(&directories, &mut |index, entries| {
            let (parent, _) = &parents[index];
            for entry in entries {
                let path = parent.join(&entry.name);
                if visit(&path, &entry) && entry.is_directory() {
                    level.push((path, entry));
                }
            }
            Ok(())
        })?;
    }
    Ok(())
}

pub(crate) fn failed(why: &str) -> EngineError {
    EngineError::new(
        ErrorClass::Failed,
        CONTEXT,
        why,
        "Try again, or use another backup",
    )
}
