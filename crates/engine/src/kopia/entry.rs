//! Parses the directory listings of a Kopia snapshot.

use crate::files::{self, FileInfo, FileKind, OwnerAndMode};
use crate::restore::{posix_mode, whole_seconds};
use jiff::{SignedDuration, Timestamp};
use serde::Deserialize;
use std::collections::HashMap;

/// kopia stores a time as 64 bits of nanoseconds, so a time after April 2262 becomes this much earlier.
const TIME_OVERFLOW: SignedDuration = SignedDuration::new(18_446_744_073, 709_551_616);
/// The earliest time on ext4 and XFS, in December 1901. Each of their times that overflows ends up before it.
const EARLIEST_SECOND: i64 = i32::MIN as i64;

/// A kopia directory object.
#[derive(Deserialize)]
pub(super) struct Directory {
    /// Other JSON must not pass for an empty directory.
    #[serde(rename = "stream")]
    _marker: DirectoryMarker,
    /// `None` for an empty directory.
    pub(super) entries: Option<Vec<Entry>>,
}

#[derive(Deserialize)]
enum DirectoryMarker {
    #[serde(rename = "kopia:directory")]
    Directory,
}

/// An entry of a [`Directory`]. kopia omits fields that are zero, including a time of 0.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct Entry {
    #[serde(default)]
    pub(super) name: String,
    /// `d` (directory), `f` (file) or `s` (symlink).
    #[serde(rename = "type")]
    kind: String,
    /// Go's `FileMode`, in octal.
    #[serde(default)]
    mode: String,
    #[serde(default)]
    mtime: Timestamp,
    #[serde(default)]
    uid: u32,
    #[serde(default)]
    gid: u32,
    /// The object ID of the contents.
    pub(super) obj: String,
    #[serde(default)]
    size: u64,
    /// The totals of a directory's contents.
    summ: Option<Summary>,
}

#[derive(Debug, Clone, Deserialize)]
struct Summary {
    #[serde(default)]
    size: u64,
    #[serde(default)]
    files: u64,
}

impl Entry {
    pub(super) fn is_directory(&self) -> bool {
        self.kind == "d"
    }

    pub(super) fn info(&self) -> FileInfo {
        FileInfo {
            kind: match self.kind.as_str() {
                "f" => FileKind::File(self.size),
                "d" => FileKind::Directory,
                "s" => FileKind::Symlink,
                _ => FileKind::Special,
            },
            access: OwnerAndMode {
                uid: self.uid,
                gid: self.gid,
                mode: posix_mode(u32::from_str_radix(&self.mode, 8).unwrap_or_default()),
            },
            modified: Some(self.original_time()),
            hard_link: None,
        }
    }

    /// Size of the file, or of all files under the directory.
    pub(super) fn bytes(&self) -> u64 {
        self.summ.as_ref().map_or(self.size, |summary| summary.size)
    }

    /// The number of files under the directory, or 1 for any other entry.
    pub(super) fn files(&self) -> u64 {
        self.summ.as_ref().map_or(1, |summary| summary.files)
    }

    fn original_time(&self) -> Timestamp {
        if whole_seconds(self.mtime) < EARLIEST_SECOND {
            self.mtime + TIME_OVERFLOW
        } else {
            self.mtime
        }
    }
}

impl From<Entry> for files::Entry {
    fn from(entry: Entry) -> Self {
        let info = entry.info();
        Self::new(entry.name.into(), info, entry.size, entry.obj.into())
    }
}

/// The entries of a directory object.
///
/// kopia replaces the bytes of a name that are not UTF-8, so that another tool's backup can have several files under one name.
/// The second and later ones get the suffixes `~2`, `~3` and so on.
pub(super) fn parse_listing(json: &[u8]) -> serde_json::Result<Vec<files::Entry>> {
    let mut entries = serde_json::from_slice::<Directory>(json)?
        .entries
        .unwrap_or_default();

    let mut counts = HashMap::<String, u32>::new();
    for entry in entries
        .iter_mut()
        .filter(|entry| entry.name.contains(char::REPLACEMENT_CHARACTER))
    {
        let count = counts.entry(entry.name.clone()).or_default();
        *count += 1;
        if *count > 1 {
            entry.name = format!("{}~{count}", entry.name);
        }
    }
    Ok(entries.into_iter().map(files::Entry::from).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_names_that_kopia_has_made_equal_are_numbered() -> serde_json::Result<()> {
        let entries =
            ["a", "a", "b\u{fffd}", "b\u{fffd}"].map(|name| json!({"name": name, "type": "f", "obj": ""}));
        let listing = json!({"stream": "kopia:directory", "entries": entries}).to_string();

        let names: Vec<_> = parse_listing(listing.as_bytes())?
            .into_iter()
            .map(|entry| entry.name)
            .collect();

        assert_eq!(names, ["a", "a", "b\u{fffd}", "b\u{fffd}~2"]);
        Ok(())
    }

    #[test]
    fn other_json_is_not_an_empty_directory() {
        assert!(parse_listing(br#"{"stream":"kopia:directory","entries":null}"#).is_ok());
        assert!(parse_listing(b"{}").is_err());
    }
}
