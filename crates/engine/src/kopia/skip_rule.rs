//! Predicts which existing files `kopia snapshot restore --skip-existing` leaves alone, whatever their contents.
//!
//! The source of the rule is `FileExists` in kopia's `snapshot/restore/local_fs_output.go`.

use super::metadata_diff::Entry;
use crate::files::FileKind;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// Nanoseconds.
const SECOND: i128 = 1_000_000_000;
/// kopia considers modification times equal if they differ by less than this.
const TIME_TOLERANCE: i128 = 2 * SECOND;
/// The precisions, in nanoseconds, with which filesystems store times.
const TIME_PRECISIONS: [i128; 5] = [1, 100, 1_000, 1_000_000, SECOND];
/// Go counts seconds from the year 1, and takes a later Unix time than this for one in the distant past.
const LATEST_GO_SECOND: i64 = i64::MAX - 62_135_596_800;

/// The nanoseconds by which an existing regular file is newer than the snapshot's file, if both have the same size.
fn time_difference(found: &Metadata, entry: &Entry) -> Option<i128> {
    if !found.is_file() || entry.info().kind != FileKind::File(found.len()) {
        return None;
    }
    Some(i128::from(found.mtime()) * SECOND + i128::from(found.mtime_nsec()) - entry.mtime.as_nanosecond())
}

/// Whether kopia skips the regular file `entry` if it finds this entry in its place.
pub(super) fn is_skipped(found: &Metadata, entry: &Entry) -> bool {
    time_difference(found, entry).is_some_and(|difference| {
        // If the existing file is more than 292 years older, kopia's absolute value overflows and stays negative.
        let overflows = difference <= i128::from(i64::MIN) || found.mtime() > LATEST_GO_SECOND;
        difference.abs() < TIME_TOLERANCE || overflows
    })
}

/// Whether kopia skips the regular file `entry` if it restores it to `target`.
pub(super) fn is_skipped_at(target: &Path, entry: &Entry) -> bool {
    target
        .symlink_metadata()
        .is_ok_and(|found| is_skipped(&found, entry))
}

/// Whether the file has the size of `entry`, and its time as exactly as the filesystem allows. kopia skips such a file.
pub(super) fn has_size_and_time(found: &Metadata, entry: &Entry) -> bool {
    let rounding_errors = TIME_PRECISIONS.map(|unit| -entry.mtime.as_nanosecond().rem_euclid(unit));
    time_difference(found, entry).is_some_and(|difference| rounding_errors.contains(&difference))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::directories::Directory;
    use super::super::metadata_diff::set_timespec;
    use super::*;
    use rustix::fs::Timespec;
    use std::fs;
    use std::process::Command;

    fn kopia(home: &Path, arguments: &str) -> Vec<u8> {
        let output = Command::new(super::super::command::find().unwrap())
            .env_clear()
            .env("HOME", home)
            .env("KOPIA_PASSWORD", "password")
            .env("KOPIA_CHECK_FOR_UPDATES", "false")
            .current_dir(home)
            .args(arguments.split(' '))
            .output()
            .unwrap();
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        output.stdout
    }

    fn write(path: &Path, contents: &str, nanoseconds: i128) {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, contents).unwrap();
        let time = Timespec {
            tv_sec: nanoseconds.div_euclid(SECOND).try_into().unwrap(),
            tv_nsec: nanoseconds.rem_euclid(SECOND).try_into().unwrap(),
        };
        set_timespec(path, time).unwrap();
    }

    #[test]
    #[ignore = "needs kopia"]
    fn kopia_skips_exactly_the_predicted_files() {
        // tmpfs stores any time.
        let home = tempfile::tempdir_in("/dev/shm").unwrap();
        let home = home.path();
        let nanoseconds = [
            i64::MIN,
            -2_000_000_000,
            -1,
            0,
            1,
            1_999_999_999,
            2_000_000_000,
            i64::MAX,
        ];
        let seconds = [
            i64::MIN,
            i32::MIN.into(),
            1_700_000_000,
            15_032_385_535,
            1 << 40,
            LATEST_GO_SECOND,
            i64::MAX,
        ];
        let mut times = nanoseconds.map(i128::from).to_vec();
        times.extend(seconds.map(|second| i128::from(second) * SECOND));
        for &stored in &times {
            for &existing in &times {
                for contents in ["B", "longer"] {
                    let name = format!("{stored} {existing} {contents}");
                    write(&home.join("source").join(&name), "A", stored);
                    write(&home.join("target").join(&name), contents, existing);
                }
            }
        }

        kopia(
            home,
            &format!(
                "repository create filesystem --path={}/repository",
                home.display()
            ),
        );
        let snapshot: serde_json::Value =
            serde_json::from_slice(&kopia(home, "snapshot create --json source")).unwrap();
        let root = snapshot["rootEntry"]["obj"].as_str().unwrap();
        let directory: Directory = serde_json::from_slice(&kopia(home, &format!("show {root}"))).unwrap();
        let entries = directory.entries.unwrap();
        let target = |entry: &Entry| home.join("target").join(&entry.name);
        let before: Vec<_> = entries
            .iter()
            .map(|entry| target(entry).metadata().unwrap())
            .collect();

        kopia(home, &format!("snapshot restore --skip-existing {root} target"));
        for (entry, found) in entries.iter().zip(before) {
            let was_skipped = fs::read(target(entry)).unwrap() != b"A";
            assert_eq!(is_skipped(&found, entry), was_skipped, "{}", entry.name);
        }
    }
}
