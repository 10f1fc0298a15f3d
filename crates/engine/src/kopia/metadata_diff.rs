//! Describes the entries of a Kopia snapshot, and finds the owners, modes and mtimes that a restore could not set.
//!
//! kopia ignores these errors silently, so this module compares the snapshot's directory objects with the
//! restored files. The comparison is bounded; if it cannot finish, the result is unknown rather than empty.

use super::Connection;
use crate::files::{FileInfo, FileKind, OwnerAndMode, PERMISSION_BITS, failed};
use crate::restore::{posix_mode, whole_seconds};
use crate::selection::Selectable;
use crate::{Attribute, EngineError, Existing, Mismatch, RestoreOptions};
use jiff::{SignedDuration, Timestamp};
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps};
use serde::Deserialize;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, lchown};
use std::path::Path;
use std::time::{Duration, Instant};

/// Limit for reading the directories of the comparison, which delays an otherwise finished restore.
const TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// kopia stores a time as 64 bits of nanoseconds, so a time after April 2262 becomes this much earlier.
const TIME_OVERFLOW: SignedDuration = SignedDuration::new(18_446_744_073, 709_551_616);
/// The earliest time on ext4 and XFS, in December 1901. Each of their times that overflows ends up before it.
const EARLIEST_SECOND: i64 = i32::MIN as i64;

const SETUID_AND_SETGID: u32 = 0o6000;

/// An entry of a kopia directory object. kopia omits fields that are zero.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct Entry {
    pub(super) name: String,
    /// `d` (directory), `f` (file) or `s` (symlink).
    #[serde(rename = "type")]
    kind: String,
    /// Go's `FileMode`, in octal.
    #[serde(default)]
    mode: String,
    #[serde(default)]
    pub(super) mtime: Timestamp,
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
#[serde(rename_all = "camelCase")]
struct Summary {
    #[serde(default)]
    size: u64,
    #[serde(default)]
    files: u64,
    /// Newest mtime in the directory, which kopia restores as the directory's own mtime.
    max_time: Option<Timestamp>,
}

impl Selectable for Entry {
    fn is_directory(&self) -> bool {
        self.kind == "d"
    }

    fn access(&self) -> OwnerAndMode {
        OwnerAndMode {
            uid: self.uid,
            gid: self.gid,
            mode: self.mode(),
        }
    }
}

impl Entry {
    pub(super) fn info(&self) -> FileInfo {
        FileInfo {
            kind: match self.kind.as_str() {
                "f" => FileKind::File(self.size),
                "d" => FileKind::Directory,
                "s" => FileKind::Symlink,
                _ => FileKind::Special,
            },
            access: self.access(),
            modified: Some(self.mtime),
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

    fn mode(&self) -> u32 {
        posix_mode(u32::from_str_radix(&self.mode, 8).unwrap_or_default())
    }

    pub(super) fn differences(&self, found: &Metadata, options: &RestoreOptions) -> Vec<Attribute> {
        let mut differences = Vec::new();
        if options.owners && (self.uid, self.gid) != (found.uid(), found.gid()) {
            differences.push(Attribute::Owner(self.uid, self.gid));
        }

        let mode = self.mode();
        if !options.skip_permissions && self.kind != "s" && mode != found.mode() & PERMISSION_BITS {
            differences.push(Attribute::Mode(mode));
        }

        let is_time_restored = whole_seconds(self.restored_time()) == found.mtime()
            || self.time_before_overflow().map(whole_seconds) == Some(found.mtime());
        if !options.skip_times && !is_time_restored {
            differences.push(Attribute::Time);
        }

        differences
    }

    /// The modification time that kopia sets.
    pub(super) fn restored_time(&self) -> Timestamp {
        let newest = self.summ.as_ref().and_then(|summary| summary.max_time);
        newest.unwrap_or(self.mtime)
    }

    /// The original time, if the stored one looks like the result of [`TIME_OVERFLOW`].
    fn time_before_overflow(&self) -> Option<Timestamp> {
        let stored = self.restored_time();
        (whole_seconds(stored) < EARLIEST_SECOND).then(|| stored + TIME_OVERFLOW)
    }

    /// Gives the regular file at `path` this owner and mode. [`Self::check_restored`] finds a failure.
    pub(super) fn set_access(&self, path: &Path, found: &Metadata, options: &RestoreOptions) {
        let differences = self.differences(found, options);
        if differences.contains(&Attribute::Owner(self.uid, self.gid)) {
            let _ = lchown(path, Some(self.uid), Some(self.gid));
        }

        // Changing the owner clears the setuid and setgid bits.
        if !differences.is_empty() && !options.skip_permissions {
            let _ = fs::set_permissions(path, fs::Permissions::from_mode(self.mode()));
        }
    }

    /// Corrects the metadata that kopia is known to set wrongly at `path`, and returns what still differs.
    pub(super) fn check_restored(&self, path: &Path, options: &RestoreOptions) -> io::Result<Vec<Attribute>> {
        let found = path.symlink_metadata()?;
        let differences = self.differences(&found, options);
        if differences.is_empty() {
            return Ok(differences);
        }

        // kopia copies the mode of the file that it replaces, and does not notice that setting the owner clears these bits.
        if found.is_file() && self.mode() & SETUID_AND_SETGID != 0 {
            self.set_access(path, &found, options);
        }
        if differences.contains(&Attribute::Time)
            && let Some(original) = self.time_before_overflow()
        {
            let _ = set_time(path, original);
        }
        Ok(self.differences(&path.symlink_metadata()?, options))
    }
}

/// Sets the access and modification times as kopia does, without following a symlink.
pub(super) fn set_time(path: &Path, time: Timestamp) -> io::Result<()> {
    let time = Timespec {
        tv_sec: whole_seconds(time),
        tv_nsec: time.subsec_nanosecond().rem_euclid(1_000_000_000).into(),
    };
    set_timespec(path, time)
}

/// Like [`set_time`], and also accepts `UTIME_NOW`.
pub(super) fn set_timespec(path: &Path, time: Timespec) -> io::Result<()> {
    let times = Timestamps {
        last_access: time,
        last_modification: time,
    };
    Ok(rustix::fs::utimensat(
        CWD,
        path,
        &times,
        AtFlags::SYMLINK_NOFOLLOW,
    )?)
}

impl Connection {
    /// Metadata under `to` that differs from the snapshot; `None` if unknown.
    pub(super) fn metadata_mismatches(
        &self,
        root: Option<&str>,
        to: &Path,
        options: &RestoreOptions,
    ) -> Option<Vec<Mismatch>> {
        self.compare_metadata(root, to, options)
            .inspect_err(|error| eprintln!("cannot check restored owners, modes and times: {}", error.why()))
            .ok()
    }

    fn compare_metadata(
        &self,
        root: Option<&str>,
        to: &Path,
        options: &RestoreOptions,
    ) -> Result<Vec<Mismatch>, EngineError> {
        if options.existing == Existing::Keep {
            return Err(failed(
                "existing files were skipped, so they may differ from the backup",
            ));
        }

        let mut mismatches = Vec::new();
        self.walk_until(root, Some(Instant::now() + TIMEOUT), |path, entry| {
            let differences = entry
                .check_restored(&to.join(path), options)
                .map_err(|cause| failed(&format!("{}: {cause}", path.display())))?;
            mismatches.extend(differences.into_iter().map(|attribute| Mismatch {
                path: path.display().to_string(),
                attribute,
            }));
            Ok(true)
        })?;
        Ok(mismatches)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn reports_differing_metadata() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        fs::write(&file, "").unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o755)).unwrap();
        let found = fs::metadata(&file).unwrap();
        let record = |mode: &str, time: i64, uid: u32| {
            let time = Timestamp::from_second(time).unwrap();
            let gid = found.gid();
            let text = format!(
                r#"{{"name":"file","type":"f","mode":"{mode}","mtime":"{time}","uid":{uid},"gid":{gid},"obj":"a"}}"#
            );
            serde_json::from_str::<Entry>(&text).unwrap()
        };
        let options = RestoreOptions::default();
        let same = record("0755", found.mtime(), found.uid());
        assert_eq!(same.differences(&found, &options), []);
        // kopia's encoding of mode 4755.
        let other = record("040000755", found.mtime() - 1, 4711);
        let differences = [
            Attribute::Owner(4711, found.gid()),
            Attribute::Mode(0o4755),
            Attribute::Time,
        ];
        assert_eq!(other.differences(&found, &options), differences);
        let options = RestoreOptions {
            owners: false,
            ..options
        };
        assert_eq!(
            other.differences(&found, &options),
            differences[1..],
            "owners were not requested"
        );
    }

    #[test]
    fn directory_mtime_is_that_of_newest_entry() {
        let dir = tempfile::tempdir().unwrap();
        let found = fs::metadata(dir.path()).unwrap();
        let now = Timestamp::from_second(found.mtime()).unwrap();
        let old = Timestamp::UNIX_EPOCH;
        for (modified, newest, differs) in [(old, now, false), (now, old, true)] {
            let text = format!(
                r#"{{"name":"a","type":"d","mtime":"{modified}","obj":"k","summ":{{"maxTime":"{newest}"}}}}"#
            );
            let entry: Entry = serde_json::from_str(&text).unwrap();
            assert_eq!(
                entry
                    .differences(&found, &RestoreOptions::default())
                    .contains(&Attribute::Time),
                differs
            );
        }
    }
}
