//! Maps the stderr of a failed kopia command to an error class.
//!
//! kopia exits with 1 on every failure, so only the text can tell failures apart (samples are in
//! `tests/fixtures/kopia-transcripts.json`). Unknown text is [`ErrorClass::Failed`]. "Not initialized" and
//! "invalid password" are taken literally only while connecting; later they mean that the storage disappeared
//! or the repository was replaced.

use super::command::Output;
use crate::error::{DAMAGED_ADVICE, NO_REPOSITORY_ADVICE, TARGET_ADVICE};
use crate::{EngineError, ErrorClass, diagnosis};

/// Maximum number of bytes of kopia's output quoted in an error.
const SUMMARY_LIMIT: usize = 600;

const HOST_KEY_ADVICE: &str = "Confirm the server's identity, then put all of its host keys, as `ssh-keyscan -p PORT \
    HOST` prints them, in the Secret's KOPIA_SFTP_KNOWN_HOSTS";

/// The phase in which a command failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CommandPhase {
    /// Connecting or creating.
    Connecting,
    /// Any other command on an open repository.
    Working,
}

/// Messages that indicate a storage backend error, besides those in [`diagnosis`].
const STORAGE: &[&str] = &[
    "unable to complete PutBlob(",
    "unable to complete GetBlob(",
    "unable to complete DeleteBlob(",
    "cannot access storage path",
    "can't connect to storage",
    "cannot open storage",
    "unable to read format blob",
    "BLOB not found",
    "error reading directory",
    "error listing blobs",
    "unable to list blobs",
    "error listing index blobs",
    "unable to write content",
    "input/output error",
    "not a directory",
    "does not exist or access is denied",
];

/// Messages that indicate a write error.
const WRITING: [&str; 3] = [
    "read-only file system",
    "no space left on device",
    "disk quota exceeded",
];

/// Messages that kopia prints for corrupt, truncated or missing repository data. Only [`is_damage`] rules out other causes.
pub(super) const DAMAGE: [&str; 7] = [
    ": invalid length",
    // From the cache, which downloads a pack with metadata as a whole.
    ": invalid (offset=",
    ": invalid checksum at ",
    ": BLOB not found",
    ": content not found",
    "not found: object not found",
    ": invalid blob offset or length",
];

pub(super) fn contains_any(text: &str, patterns: &[&str]) -> bool {
    patterns.iter().any(|pattern| text.contains(pattern))
}

/// Whether kopia has read more bytes than it asked for. Stored data cannot cause that: after a lost connection, kopia
/// appends the repeated read to the part that it already has.
pub(super) fn has_overlong_read(error: &str) -> bool {
    let lengths = |text: &str| -> Option<(u64, u64)> {
        let (read, rest) = text.split_once(", expected ")?;
        let expected = rest.split(|c: char| !c.is_ascii_digit()).next()?;
        read.parse().ok().zip(expected.parse().ok())
    };
    let mut reads = error.split("invalid length ").skip(1).filter_map(lengths);
    reads.any(|(read, expected)| read > expected)
}

/// Whether the error shows that repository data is corrupt, truncated or missing.
pub(super) fn is_damage(error: &str) -> bool {
    contains_any(error, &DAMAGE) && !has_overlong_read(error)
}

pub(super) fn class(phase: CommandPhase, stderr: &str) -> ErrorClass {
    if has_overlong_read(stderr) {
        return ErrorClass::Unreachable;
    }
    if reports_damaged_metadata(stderr) {
        return ErrorClass::Damaged;
    }

    let is_connecting = phase == CommandPhase::Connecting;
    if stderr.contains("invalid repository password") {
        return if is_connecting {
            ErrorClass::InvalidPassword
        } else {
            ErrorClass::Replaced
        };
    }
    if stderr.contains("repository not initialized in the provided storage") {
        // If the format blob of an open repository is gone, the storage was unmounted or emptied.
        return if is_connecting {
            ErrorClass::NotInitialized
        } else {
            ErrorClass::Unreachable
        };
    }

    storage_class(stderr).unwrap_or(ErrorClass::Failed)
}

/// Whether the list of snapshots, a snapshot's directories or an index is damaged.
fn reports_damaged_metadata(stderr: &str) -> bool {
    let reads_snapshots = contains_any(
        stderr,
        &["unable to load manifest contents", "unable to iterate snapshots"],
    );
    let has_corrupt_index =
        stderr.contains("error loading index blob ") && stderr.contains(": decrypt blob: ");
    (reads_snapshots && contains_any(stderr, &DAMAGE)) || has_corrupt_index
}

/// The class of an error of the storage backend.
fn storage_class(stderr: &str) -> Option<ErrorClass> {
    let is_from_storage = contains_any(stderr, &WRITING) || contains_any(stderr, STORAGE);
    diagnosis::storage_class(stderr).or(is_from_storage.then_some(ErrorClass::Unreachable))
}

/// kopia's final error message, shortened to [`SUMMARY_LIMIT`] bytes.
pub(super) fn summary(stderr: &str) -> String {
    let stderr = diagnosis::without_html(stderr);
    let lines: Vec<&str> = stderr
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty() && !line.starts_with("-----"))
        .collect();

    // A stack trace follows the cause of a crash.
    if let Some(crash) = lines
        .iter()
        .find(|line| line.starts_with("panic: ") || line.starts_with("fatal error: "))
    {
        return shortened(&format!("kopia crashed with {crash}"));
    }

    // The message may span lines: "encountered 2 errors:", or a server's response below the error.
    let response = lines
        .iter()
        .rposition(|line| line.starts_with("RESPONSE ") || line.starts_with("Response: "));
    let begin = response
        .map(|at| at.saturating_sub(1))
        .or_else(|| lines.iter().rposition(|line| line.ends_with(':')))
        .or_else(|| lines.iter().rposition(|line| is_error_chain(line)))
        .unwrap_or(lines.len().saturating_sub(1));

    let message = lines
        .iter()
        .skip(begin)
        .copied()
        .take_while(|line| !starts_xml_body(line));
    let mut text = message.collect::<Vec<_>>().join(" ");

    // kopia prints its SSH settings before the cause.
    if let Some(start) = text.find("&ssh.ClientConfig{")
        && let Some(length) = text[start..].find("}: ")
    {
        text.replace_range(start..start + length + "}: ".len(), "");
    }

    if text.is_empty() {
        return "kopia gave no reason".to_owned();
    }
    shortened(storage_cause(&text).unwrap_or(&text))
}

/// The storage's own error, without the steps that led kopia to it. Some of those steps repeat the error.
fn storage_cause(message: &str) -> Option<&str> {
    if let Some((_, cause)) = message.rsplit_once(" retries: ") {
        return Some(cause);
    }
    let (_, rest) = message.rsplit_once("error retrieving storage config from bucket ")?;
    rest.split_once(": ").map(|(_bucket, cause)| cause)
}

fn starts_xml_body(line: &str) -> bool {
    line.trim_start_matches('\u{feff}').starts_with("<?xml")
}

/// Whether the line has the form of a Go error, `what failed: its cause`.
fn is_error_chain(line: &str) -> bool {
    line.starts_with(|c: char| c.is_ascii_lowercase()) && line.contains(": ")
}

/// Omits the middle of a long message, because the end often names the cause.
fn shortened(text: &str) -> String {
    if text.len() <= SUMMARY_LIMIT {
        return text.to_owned();
    }
    let start = &text[..text.floor_char_boundary(SUMMARY_LIMIT * 3 / 4)];
    let end = &text[text.ceil_char_boundary(text.len() - SUMMARY_LIMIT / 4)..];
    format!("{start}…{end}")
}

/// Whether the error of a file says that kopia could read the file but not store it.
pub(super) fn is_failed_upload(error: &str) -> bool {
    // An error of the source has an absolute path, whose names could be anything.
    let before_path = error.split('/').next().unwrap_or_default();
    before_path.contains("unable to write content")
}

pub(super) fn failed(context: &str, phase: CommandPhase, result: &Output) -> EngineError {
    let stderr = &result.stderr;
    let class = class(phase, stderr);

    let is_host_key = class == ErrorClass::CredentialsRefused && stderr.contains("knownhosts: ");
    let remedy = if is_host_key {
        HOST_KEY_ADVICE
    } else if class == ErrorClass::Damaged {
        "Restore the repository's missing or corrupt objects from a copy, or start a new repository"
    } else {
        advice(class)
    };
    EngineError::new(class, context, summary(stderr), remedy)
}

pub(super) fn advice(class: ErrorClass) -> &'static str {
    match class {
        ErrorClass::InvalidPassword => "Check the Secret and key named in spec.encryption.passwordSecretRef",
        ErrorClass::NotInitialized => NO_REPOSITORY_ADVICE,
        ErrorClass::Replaced => {
            "Put the original repository back, or create a new Repository object for this one"
        }
        ErrorClass::CredentialsRefused | ErrorClass::Unreachable | ErrorClass::RepositoryFull => {
            class.storage_advice()
        }
        ErrorClass::SourceUnreadable => {
            "No backup was saved. Check that the source volume is mounted and readable by the Job's user"
        }
        ErrorClass::TargetUnwritable => TARGET_ADVICE,
        ErrorClass::Damaged => DAMAGED_ADVICE,
        ErrorClass::Killed | ErrorClass::Failed => "See the log of the Job's pod",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connect_errors_are_reclassified_once_open() {
        let password =
            "error connecting to repository: unable to create format manager: invalid repository password";
        let uninitialized =
            "error connecting to repository: repository not initialized in the provided storage";
        for (stderr, connecting, working) in [
            (password, ErrorClass::InvalidPassword, ErrorClass::Replaced),
            (uninitialized, ErrorClass::NotInitialized, ErrorClass::Unreachable),
        ] {
            assert_eq!(class(CommandPhase::Connecting, stderr), connecting);
            assert_eq!(class(CommandPhase::Working, stderr), working);
        }
    }

    #[test]
    fn read_that_is_too_long_is_an_outage_and_one_that_is_too_short_is_damage() {
        for (length, expected) in [(100, ErrorClass::Unreachable), (8, ErrorClass::Damaged)] {
            let stderr = format!(
                "unable to load manifest contents: invalid length {length}, expected 35: invalid blob offset or length"
            );
            assert_eq!(class(CommandPhase::Working, &stderr), expected);
        }
    }

    #[test]
    fn unknown_text_is_a_generic_failure() {
        for stderr in [
            "",
            "something new",
            "no snapshots matched 0123",
            "object not found",
        ] {
            for phase in [CommandPhase::Connecting, CommandPhase::Working] {
                assert_eq!(class(phase, stderr), ErrorClass::Failed, "{stderr}");
            }
        }
    }

    #[test]
    fn summary_keeps_the_cause_however_the_output_ends() {
        let long = format!("flush error: {}the cause", "error writing: ".repeat(100));
        assert!(summary(&long).ends_with("the cause"));
        for (stderr, expected) in [
            (
                "put: <!DOCTYPE html>\n<HTML>\n<title>Blocked</title>\n<p>cut off...",
                "put: Blocked",
            ),
            (
                "put: <html><body><h1>503 Busy</h1>\nLater.\n</body></html>\n",
                "put: 503 Busy",
            ),
            (
                "put: Blocked by rule 7.\nRequest ID: 1\n",
                "put: Blocked by rule 7. Request ID: 1",
            ),
            (
                "fatal error: out of memory\n\ngoroutine 1 [running]:\nmain.main()\n",
                "kopia crashed with fatal error: out of memory",
            ),
        ] {
            assert_eq!(summary(stderr), expected);
        }
    }

    #[test]
    fn summary_is_last_message_and_bounded() {
        let stderr = "Snapshotting a@b:/c ...\nrunning in write session: encountered 2 errors:\nfailed to prepare \
                    source: one\nupload error: two\n";
        assert_eq!(
            summary(stderr),
            "running in write session: encountered 2 errors: failed to prepare source: one upload error: two"
        );
        assert_eq!(summary("first\nlast\n\n"), "last");
        assert_eq!(summary(" \n"), "kopia gave no reason");
        assert_eq!(summary(&"x".repeat(5000)).chars().count(), SUMMARY_LIMIT + 1);
    }
}
