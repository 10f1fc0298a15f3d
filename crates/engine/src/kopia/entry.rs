//! Parses and encodes the directory listings of a Kopia snapshot (kopia's `snapshot/snapshotfs`).

use crate::files::{self, FileInfo, FileKind, OwnerAndMode};
use crate::restore::{go_mode, posix_mode, whole_seconds};
use holdfast_kopia_format::ObjectId;
use jiff::{SignedDuration, Timestamp};
use rustix::fs::FileType;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt as _;

/// The number of unreadable entries that a summary names.
const MAX_NAMED_ERRORS: usize = 10;

/// kopia stores a time as 64 bits of nanoseconds, so a time after April 2262 becomes this much earlier.
const TIME_OVERFLOW: SignedDuration = SignedDuration::new(18_446_744_073, 709_551_616);
/// The earliest time on ext4 and XFS, in December 1901. Each of their times that overflows ends up before it.
const EARLIEST_SECOND: i64 = i32::MIN as i64;
/// The seconds of Go's zero time, January 1 of the year 1, without and with that overflow.
const UNSET_SECONDS: [i64; 2] = [-62_135_596_800, -6_795_364_579];

/// A kopia directory object.
#[derive(Serialize, Deserialize)]
struct Directory {
    /// Other JSON must not pass for an empty directory.
    stream: DirectoryMarker,
    /// `None` for an empty directory.
    entries: Option<Vec<Entry>>,
    #[serde(skip_deserializing)]
    summary: Summary,
}

#[derive(Serialize, Deserialize)]
enum DirectoryMarker {
    #[serde(rename = "kopia:directory")]
    Directory,
}

/// An entry of a [`Directory`]. kopia omits fields that are zero, including a time of 0.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Entry {
    #[serde(default)]
    pub(super) name: String,
    /// `d` (directory), `f` (file) or `s` (symlink).
    #[serde(rename = "type")]
    kind: String,
    /// Go's `FileMode`, in octal.
    #[serde(default, skip_serializing_if = "is_zero")]
    mode: String,
    #[serde(default, skip_serializing_if = "is_zero")]
    size: u64,
    #[serde(default, skip_serializing_if = "is_zero")]
    mtime: Timestamp,
    #[serde(default, skip_serializing_if = "is_zero")]
    uid: u32,
    #[serde(default, skip_serializing_if = "is_zero")]
    gid: u32,
    /// The object ID of the contents.
    pub(super) obj: String,
    /// The totals of a directory's contents, or of a file that is a snapshot's root.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) summ: Option<Box<Summary>>,
}

/// Only the size is read back, so that no other field of another tool's backup can fail a restore.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Summary {
    #[serde(default)]
    pub(super) size: u64,
    #[serde(skip_deserializing)]
    files: u64,
    #[serde(skip_deserializing)]
    symlinks: u64,
    #[serde(skip_deserializing)]
    pub(super) dirs: u64,
    #[serde(skip_deserializing)]
    max_time: Timestamp,
    #[serde(skip_deserializing)]
    num_failed: u64,
    #[serde(skip_deserializing, skip_serializing_if = "is_zero")]
    pub(super) num_ignored_errors: u64,
    #[serde(skip_deserializing, skip_serializing_if = "Vec::is_empty")]
    errors: Vec<Unreadable>,
}

/// An entry that a backup has skipped.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Unreadable {
    /// Relative to the volume's root.
    pub(super) path: String,
    pub(super) error: String,
}

fn is_zero<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// What an [`Entry`] stores of a file's metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Status {
    /// `st_mode`, with the type.
    pub(super) mode: u32,
    /// 0 for a directory.
    pub(super) size: u64,
    /// In nanoseconds since 1970, with the [`TIME_OVERFLOW`].
    pub(super) modified: i64,
    pub(super) owner: (u32, u32),
}

impl Status {
    /// See [`Entry::is_virtual`].
    pub(super) const VIRTUAL_DIRECTORY: Self = Self {
        mode: FileType::Directory.as_raw_mode() | 0o777,
        size: 0,
        modified: UNSET_SECONDS[0].wrapping_mul(1_000_000_000),
        owner: (0, 0),
    };

    pub(super) fn of(found: &Metadata) -> Self {
        Self {
            mode: found.mode(),
            size: if found.is_dir() { 0 } else { found.len() },
            modified: found
                .mtime()
                .wrapping_mul(1_000_000_000)
                .wrapping_add(found.mtime_nsec()),
            owner: (found.uid(), found.gid()),
        }
    }

    /// A file that is not in a file system.
    pub(super) fn of_stream(size: u64, time: Timestamp) -> Self {
        Self {
            mode: FileType::RegularFile.as_raw_mode() | 0o777,
            size,
            modified: time.as_nanosecond() as i64,
            owner: (0, 0),
        }
    }

    pub(super) fn kind(&self) -> FileType {
        FileType::from_raw_mode(self.mode)
    }

    fn letter(&self) -> &'static str {
        let letters = [(FileType::Directory, "d"), (FileType::Symlink, "s")];
        letters
            .iter()
            .find(|(kind, _)| *kind == self.kind())
            .map_or("f", |(_, letter)| letter)
    }

    fn time(&self) -> Timestamp {
        Timestamp::from_nanosecond(self.modified.into()).unwrap_or_default()
    }
}

impl Entry {
    /// An entry without a name.
    pub(super) fn new(status: &Status, object: ObjectId) -> Self {
        Self {
            name: String::new(),
            kind: status.letter().to_owned(),
            mode: match go_mode(status.mode) {
                0 => String::new(),
                mode => format!("0{mode:o}"),
            },
            size: status.size,
            mtime: status.time(),
            uid: status.owner.0,
            gid: status.owner.1,
            obj: object.to_string(),
            summ: None,
        }
    }

    /// The root of a snapshot of one file.
    pub(super) fn single_file(name: String, object: ObjectId, size: u64, time: Timestamp) -> Self {
        let summary = Summary {
            size,
            files: 1,
            max_time: time,
            ..Summary::default()
        };
        Self {
            summ: Some(summary.into()),
            ..Self::new(&Status::of_stream(size, time), object).named(name)
        }
    }

    pub(super) fn named(self, name: String) -> Self {
        Self { name, ..self }
    }

    pub(super) fn object(&self) -> Option<ObjectId> {
        self.obj.parse().ok()
    }

    /// Whether kopia would take a file with this `status` for unchanged.
    pub(super) fn has(&self, status: &Status) -> bool {
        (&*self.kind, self.size, self.mtime, (self.uid, self.gid))
            == (status.letter(), status.size, status.time(), status.owner)
            && self.go_mode() == go_mode(status.mode)
    }

    fn go_mode(&self) -> u32 {
        u32::from_str_radix(&self.mode, 8).unwrap_or_default()
    }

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
                mode: posix_mode(self.go_mode()),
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

/// The directory object of the `entries`, which are sorted by name, and its summary. The bytes are those that kopia would
/// write, so that the backups of both share their listings.
pub(super) fn encode_listing(
    mut entries: Vec<Entry>,
    skipped: Vec<Unreadable>,
    own: &Status,
) -> (Vec<u8>, Box<Summary>) {
    let mut sum = Summary {
        dirs: 1,
        max_time: if entries.is_empty() {
            own.time()
        } else {
            Timestamp::UNIX_EPOCH
        },
        num_ignored_errors: skipped.len() as u64,
        errors: skipped,
        ..Summary::default()
    };
    for entry in &entries {
        sum.max_time = sum.max_time.max(entry.mtime);
        if let Some(below) = &entry.summ {
            sum.size = sum.size.saturating_add(below.size);
            sum.files += below.files;
            sum.symlinks += below.symlinks;
            sum.dirs += below.dirs;
            sum.max_time = sum.max_time.max(below.max_time);
            sum.num_ignored_errors += below.num_ignored_errors;
            sum.errors.extend_from_slice(&below.errors);
        } else if entry.kind == "s" {
            sum.symlinks += 1;
        } else {
            sum.size = sum.size.saturating_add(entry.size);
            sum.files += 1;
        }
    }
    // kopia cannot read a larger size, which sparse files can reach.
    sum.size = sum.size.min(i64::MAX as u64);
    sum.errors.sort_unstable();
    sum.errors.truncate(MAX_NAMED_ERRORS);

    entries.sort_by_key(|entry| !entry.is_directory());
    let directory = Directory {
        stream: DirectoryMarker::Directory,
        entries: (!entries.is_empty()).then_some(entries),
        summary: sum,
    };
    let mut json = Vec::new();
    directory
        .serialize(&mut serde_json::Serializer::with_formatter(&mut json, GoEscapes))
        .expect("a listing has no map, and a vector takes every write");
    json.push(b'\n');
    (json, directory.summary.into())
}

/// Escapes the further characters that Go's JSON encoder escapes. It writes the last for each byte that is not UTF-8.
struct GoEscapes;

impl serde_json::ser::Formatter for GoEscapes {
    fn write_string_fragment<W: ?Sized + io::Write>(
        &mut self,
        writer: &mut W,
        mut text: &str,
    ) -> io::Result<()> {
        let is_escaped = |(_, found): &(usize, char)| {
            matches!(found, '<' | '>' | '&' | '\u{2028}' | '\u{2029}' | '\u{fffd}')
        };
        while let Some((start, found)) = text.char_indices().find(is_escaped) {
            write!(writer, "{}\\u{:04x}", &text[..start], u32::from(found))?;
            text = &text[start + found.len_utf8()..];
        }
        writer.write_all(text.as_bytes())
    }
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
