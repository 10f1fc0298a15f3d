//! Explains why the databases in a backup may be inconsistent, and how to get sound copies of them.

use holdfast_protocol::doubts::{DoubtCause, Doubts, UNLISTED};

/// Names the `doubts` of the newest backup of `pvc`, with their causes and remedies. This is one sentence, because `status`
/// shows only the first.
#[must_use]
pub fn inconsistency_warning(pvc: &str, doubts: &Doubts) -> String {
    let mut groups: Vec<(_, Vec<&str>)> = Vec::new();
    for (name, cause) in doubts.iter().filter(|(name, _)| *name != UNLISTED) {
        let cause = DoubtCause::parse(cause);
        match groups.iter_mut().find(|(other, _)| *other == cause) {
            Some((_, names)) => names.push(name.as_str()),
            None => groups.push((cause, vec![name.as_str()])),
        }
    }

    let mut parts = Vec::new();
    for (cause, names) in groups {
        let (what, remedy) = explain(cause);
        parts.push(format!("{} {what}; to avoid that, {remedy}", names.join(" and ")));
    }
    if doubts.contains_key(UNLISTED) {
        parts.push("it may have doubtful databases that it does not list".to_owned());
    }
    format!(
        "The newest backup of PVC {pvc} may be inconsistent because {} (see docs/database.md).",
        parts.join("; also, ")
    )
}

/// What happened, and a remedy. No remedy needs VolumeSnapshots, because the storage usually has none.
fn explain(cause: Option<DoubtCause>) -> (&'static str, &'static str) {
    const DUMP: &str = "back up a dump";
    match cause {
        Some(DoubtCause::Busy) => (
            "never stood still long enough to be copied",
            "schedule the backups for a quieter time, or back up a dump",
        ),
        Some(DoubtCause::TooLarge) => (
            "had more changing data than a backup may copy to the node's disk (2 GiB, and a quarter of its free space)",
            DUMP,
        ),
        Some(DoubtCause::LogMissing) => (
            "had a log that is excluded or outside its directory",
            "keep the log in that directory and do not exclude it, or back up a dump",
        ),
        Some(DoubtCause::Tablespace) => (
            "had a tablespace or a symlink, and changed during the backup",
            DUMP,
        ),
        Some(DoubtCause::NetworkStorage) => (
            "changed on a network file system, which can hide changes from a backup",
            "add hooks that pause the application, or back up a dump",
        ),
        Some(DoubtCause::Paused) => (
            "changed although the policy's hooks should have paused the application",
            "make the beforeSnapshot hooks stop all writes, remove the afterSnapshot hooks, or back up a dump",
        ),
        Some(DoubtCause::FileCopy) => (
            "changed while the storage driver copied the volume file by file",
            "set copyMethod: Direct, add hooks that pause the application, or back up a dump",
        ),
        Some(DoubtCause::BlockDevice) => (
            "was read from a block device that was in use",
            "pause the application with beforeSnapshot hooks and resume it with afterSnapshot hooks",
        ),
        Some(DoubtCause::Git) => (
            "had Git activity throughout the backup",
            "schedule the backups for a quieter time, or add hooks that pause the application",
        ),
        None => ("could not be copied in a consistent state", DUMP),
    }
}
