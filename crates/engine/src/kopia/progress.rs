//! Parses the progress that `kopia snapshot restore` prints to stderr.
//!
//! Each update follows a carriage return and uses decimal units: `Processed 1 (62 MB) of 6 (360 MB) 27.4 MB/s
//! (17.2%) remaining 10s.` Input may be cut at any byte.

pub(super) const ARGUMENTS: [&str; 2] = ["--progress", "--progress-update-interval=2s"];

const PREFIX: &str = "Processed ";

/// Bytes restored according to the last complete update.
pub(super) fn bytes_done(stderr: &str) -> Option<u64> {
    stderr.rsplit('\r').find_map(|update| {
        let (_, rest) = update.strip_prefix(PREFIX)?.split_once(" (")?;
        let (size, _) = rest.split_once(") of ")?;
        bytes(size)
    })
}

/// `32.8 KB` in bytes.
fn bytes(size: &str) -> Option<u64> {
    let (number, unit) = size.split_once(' ')?;
    let (whole, tenths) = number.split_once('.').unwrap_or((number, "0"));
    let power = ["B", "KB", "MB", "GB", "TB", "PB"]
        .iter()
        .position(|u| *u == unit)?;
    let unit = 1000_u64.checked_pow(u32::try_from(power).ok()?)?;
    let (whole, tenths): (u64, u64) = (whole.parse().ok()?, tenths.get(..1)?.parse().ok()?);
    Some(whole.checked_mul(unit)?.saturating_add(tenths * unit / 10))
}

/// Removes progress updates. kopia's final message directly follows the last update, without a newline.
pub(super) fn strip(stderr: &str) -> String {
    stderr
        .split('\r')
        .map(|update| {
            if !update.starts_with(PREFIX) {
                return update;
            }
            let ends = update
                .match_indices('.')
                .map(|(at, _)| &update[at + 1..])
                .find(|rest| !rest.starts_with(|c: char| c.is_ascii_digit()));
            ends.unwrap_or_default().trim_start_matches(' ')
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Recorded from a restore to a volume that was too small.
    const STDERR: &str = "Restoring to local filesystem (/to) with parallelism=8...\n\
        \rProcessed 1 (32.8 KB) of 6 (180 MB).\rProcessed 1 (3.8 MB) of 6 (180 MB). \
        \rProcessed 1 (101.1 MB) of 6 (180 MB) 33.7 MB/s (56.2%) remaining 2s.error restoring: restore error: copy file: no space left on device\n";

    #[test]
    fn last_complete_update_wins() {
        assert_eq!(bytes_done(STDERR), Some(101_100_000));
        let truncated = &STDERR[..STDERR.find("(101.1").unwrap_or_default() + 4];
        assert_eq!(bytes_done(truncated), Some(3_800_000));
        assert_eq!(bytes_done("cessed 1 (3.8 MB) of 6 (180 MB)."), None);
        assert_eq!(bytes_done("\rProcessed 2 (360 B) of 6 (1.2 TB)."), Some(360));
        assert_eq!(
            bytes_done("\rProcessed 2 (1.2 TB) of 6 (1.2 TB)."),
            Some(1_200_000_000_000)
        );
        assert_eq!(bytes_done("\rProcessed 2 (3 bananas) of 6 (1.2 TB)."), None);
        assert_eq!(bytes_done(""), None);
    }

    #[test]
    fn stripping_progress_keeps_other_output() {
        assert_eq!(
            strip(STDERR),
            "Restoring to local filesystem (/to) with parallelism=8...\n\
             error restoring: restore error: copy file: no space left on device\n"
        );
        let success = "\rProcessed 7 (360 MB) of 7 (360 MB) 28.9 MB/s (100.0%) remaining 0s.\r\nRestored 6 files, 1 directories and 0 symbolic links (360 MB).\n";
        assert_eq!(
            strip(success),
            "\nRestored 6 files, 1 directories and 0 symbolic links (360 MB).\n"
        );
        assert_eq!(strip("nothing special"), "nothing special");
    }
}
