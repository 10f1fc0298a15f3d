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
/// The seconds of Go's zero time, January 1 of the year 1, without and with that overflow.
const UNSET_SECONDS: [i64; 2] = [-62_135_596_800, -6_795_364_579];

/// A kopia directory object.
#[derive(Deserialize)]
struct Directory {
    /// Other JSON must not pass for an empty directory.
    #[serde(rename = "stream")]
    _marker: DirectoryMarker,
    /// `None` for an empty directory.
    entries: Option<Vec<Entry>>,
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
    /// The totals of a directory's contents, or of a file that is a snapshot's root.
    summ: Option<Summary>,
}

#[derive(Debug, Clone, Deserialize)]
struct Summary {
    #[serde(default)]
    size: u64,
}

impl Entry {
    pub(super) fn is_directory(&self) -> bool {
        self.kind == "d"
    }

    /// Whether kopia made this directory up to hold a stream, as for `--stdin-file`. Such a directory has no time
    /// (kopia's `fs/virtualfs`).
    pub(super) fn is_virtual(&self) -> bool {
        UNSET_SECONDS.contains(&whole_seconds(self.mtime))
    }

    pub(super) fn info(&self) -> FileInfo {
        FileInfo {
            kind: match self.kind.as_str() {
                "f" => FileKind::File(self.bytes()),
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
    ///
    /// In a snapshot of a single file, `size` is from before the file was read, and only the summary counts the stored bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.summ.as_ref().map_or(self.size, |summary| summary.size)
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
        let size = entry.bytes();
        Self::new(entry.name.into(), info, size, entry.obj.into())
    }
}

/// The entries of a directory object.
///
/// kopia replaces the bytes of a name that are not UTF-8, so that another tool's backup can have several files under one name.
/// The second and later ones get the suffixes `~2`, `~3` and so on.
pub(super) fn parse_listing(json: &[u8]) -> serde_json::Result<Vec<Entry>> {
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

    Ok(entries)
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
    fn listing_has_only_the_newest_entry_of_a_name() -> serde_json::Result<()> {
        let entries = [
            ("a", "d", 2021),
            ("b", "d", 2020),
            ("a", "f", 2023),
            ("a", "f", 2022),
        ]
        .map(|(name, kind, year)| {
            let mtime = format!("{year}-01-01T00:00:00Z");
            json!({"name": name, "type": kind, "obj": year.to_string(), "mtime": mtime})
        });
        let listing = json!({"stream": "kopia:directory", "entries": entries}).to_string();

        let stored = parse_listing(listing.as_bytes())?;
        let mut parsed = stored.into_iter().map(files::Entry::from).collect();
        files::keep_newest_entries(&mut parsed);

        let kept: Vec<_> = parsed
            .iter()
            .map(|entry| (entry.object.to_str().unwrap_or_default(), entry.has_older_entry))
            .collect();
        assert_eq!(kept, [("2023", true), ("2020", false)]);
        Ok(())
    }

    #[test]
    fn other_json_is_not_an_empty_directory() {
        assert!(parse_listing(br#"{"stream":"kopia:directory","entries":null}"#).is_ok());
        assert!(parse_listing(b"{}").is_err());
    }
}
