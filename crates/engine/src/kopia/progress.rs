//! Parses the progress that `kopia snapshot create` and `restore` print to stderr.
//!
//! Each update follows a carriage return and uses decimal units: `Processed 1 (62 MB) of 6 (360 MB) 27.4 MB/s
//! (17.2%) remaining 10s.` Input may be cut at any byte.

pub(super) const ARGUMENTS: [&str; 2] = ["--progress", "--progress-update-interval=2s"];

const PREFIX: &str = "Processed ";

/// Bytes processed according to the last complete update.
pub(super) fn bytes_done(stderr: &str) -> Option<u64> {
    stderr.rsplit('\r').find_map(|update| {
        if let Some((done, _)) = backup_update(update) {
            return Some(done);
        }
        let (_, rest) = update.strip_prefix(PREFIX)?.split_once(" (")?;
        let (size, _) = rest.split_once(") of ")?;
        bytes(size)
    })
}

/// Parses ` | 1 hashing, 2 hashed (3 MB), 0 cached (0 B), uploaded 188 B, estimating...` into the bytes done and
/// the messages that follow the update.
fn backup_update(update: &str) -> Option<(u64, &str)> {
    let line = update.lines().next().filter(|line| line.contains(" hashing, "))?;
    let size = |label: &str| bytes(line.split_once(label)?.1.split_once(')')?.0);

    let ends = ["estimating...", " left"]
        .into_iter()
        .filter_map(|end| Some(line.find(end)? + end.len()));
    let rest = update[ends.min().unwrap_or(line.len())..].trim_start();
    Some((size(" hashed (")?.saturating_add(size(" cached (")?), rest))
}

/// `32.8 KB` in bytes.
fn bytes(size: &str) -> Option<u64> {
    let (number, unit) = size.split_once(' ')?;
    let (whole, tenths) = number.split_once('.').unwrap_or((number, "0"));

    let power = ["B", "KB", "MB", "GB", "TB", "PB"]
        .iter()
        .position(|u| *u == unit)?;
    let unit = 1000_u64.checked_pow(u32::try_from(power).ok()?)?;

    let whole: u64 = whole.parse().ok()?;
    let tenths: u64 = tenths.get(..1)?.parse().ok()?;
    Some(whole.checked_mul(unit)?.saturating_add(tenths * unit / 10))
}

/// Removes progress updates.
pub(super) fn strip(stderr: &str) -> String {
    stderr
        .split('\r')
        .map(after_update)
        .collect::<String>()
        .split_inclusive('\n')
        // With progress enabled, kopia puts a mark before each warning.
        .map(|line| line.trim_start().strip_prefix("! ").unwrap_or(line))
        .collect()
}

/// The text that follows an update. kopia's final message follows the last one directly, without a newline.
fn after_update(update: &str) -> &str {
    if let Some((_, messages)) = backup_update(update) {
        return messages;
    }
    if !update.starts_with(PREFIX) {
        return update;
    }

    // The update ends with the first period that is not a decimal point.
    let rest = update
        .match_indices('.')
        .map(|(at, _)| &update[at + 1..])
        .find(|rest| !rest.starts_with(|c: char| c.is_ascii_digit()));
    rest.unwrap_or_default().trim_start_matches(' ')
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Recorded from a restore to a volume that was too small.
    const STDERR: &str = "Restoring to local filesystem (/to) with parallelism=8...\n\
        \rProcessed 1 (32.8 KB) of 6 (180 MB).\rProcessed 1 (3.8 MB) of 6 (180 MB). \
        \rProcessed 1 (101.1 MB) of 6 (180 MB) 33.7 MB/s (56.2%) remaining 2s.error restoring: restore error: copy file: no space left on device\n";

    #[test]
    fn backup_progress_is_parsed_and_messages_are_kept() {
        let stderr = "Snapshotting a ...\n\r | 1 hashing, 1 hashed (0 B), 0 cached (0 B), uploaded 0 B, estimating...\n ! Ignored error when processing \"b\"\n\
            \r * 0 hashing, 2 hashed (3 MB), 1 cached (1.5 KB), uploaded 188 B, estimated 6 MB (50.0%) 2s left  no space left\n";
        assert_eq!(bytes_done(stderr), Some(3_001_500));
        assert_eq!(
            strip(stderr),
            "Snapshotting a ...\nIgnored error when processing \"b\"\nno space left\n"
        );
    }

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
