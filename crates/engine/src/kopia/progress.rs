//! Parses the progress that `kopia snapshot create` prints to stderr.
//!
//! Each update follows a carriage return and uses decimal units. Input may be cut at any byte.

pub(super) const ARGUMENTS: [&str; 2] = ["--progress", "--progress-update-interval=2s"];

/// Bytes processed according to the last complete update.
pub(super) fn bytes_done(stderr: &str) -> Option<u64> {
    stderr.rsplit('\r').find_map(backup_update).map(|(done, _)| done)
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
    backup_update(update).map_or(update, |(_, messages)| messages)
}

#[cfg(test)]
mod tests {
    use super::*;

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
        let stderr =
            "\r | 1 hashing, 1 hashed (1.2 TB), 0 cached (0 B), uploaded 0 B\r | 1 hashing, 2 hashed (1.3";
        assert_eq!(bytes_done(stderr), Some(1_200_000_000_000));
        assert_eq!(bytes_done(""), None);
    }
}
