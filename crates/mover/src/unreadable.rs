//! Explains a backup that file permissions made fail: who owns the files, and which setting lets the Job read them.

use crate::access::is_denied;
use crate::run::log;
use holdfast_protocol::outcome::{Failure, FailureClass};
use holdfast_protocol::work::BackupItem;
use rustix::fs::Access;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// The number of files that a message names.
const NAMED: usize = 5;

/// A file or directory that the Job's user may not read.
struct Denied {
    /// Relative to the volume's root, and empty for the root.
    path: String,
    uid: u32,
    gid: u32,
    mode: u32,
}

/// Replaces the engine's message if it is about permissions in the source. The log keeps the original.
pub(crate) fn explain(mut failure: Failure, items: &[BackupItem]) -> Failure {
    if failure.class != FailureClass::SourceUnreadable
        || !failure.message.to_lowercase().contains("permission denied")
    {
        return failure;
    }
    let roots = items.iter().map(|item| Path::new(&item.read_from));
    let denied = Vec::from_iter(roots.flat_map(|root| find_denied(root, &failure.message)));
    if !denied.is_empty() {
        log(&format!("details: {}", failure.message));
        failure.message = message(&denied, rustix::process::geteuid().as_raw());
    }
    failure
}

/// The unreadable entries that the engine's `report` mentions. Other unreadable entries may be excluded from the backup.
fn find_denied(root: &Path, report: &str) -> Vec<Denied> {
    let (mut found, mut pending) = (Vec::new(), vec![PathBuf::new()]);
    while let Some(relative) = pending.pop() {
        let (path, name) = (root.join(&relative), relative.to_string_lossy());
        let metadata = path.symlink_metadata().ok();
        let Some(file) = metadata.filter(|file| !file.is_symlink() && report.contains(&*name)) else {
            continue;
        };
        if is_denied(&path, Access::READ_OK) || (file.is_dir() && is_denied(&path, Access::EXEC_OK)) {
            found.push(Denied {
                path: name.into_owned(),
                uid: file.uid(),
                gid: file.gid(),
                mode: file.mode() & 0o777,
            });
        } else if file.is_dir() {
            let entries = fs::read_dir(&path).into_iter().flatten().flatten();
            pending.extend(entries.map(|entry| relative.join(entry.file_name())));
        }
    }
    found.sort_by(|a, b| a.path.cmp(&b.path));
    found
}

/// `denied` must not be empty.
fn message(denied: &[Denied], user: u32) -> String {
    let files = Vec::from_iter(
        denied
            .iter()
            .take(NAMED)
            .map(|Denied { path, uid, gid, mode }| format!("/{path} (owner {uid}:{gid}, mode {mode:04o})")),
    );
    let owner = denied[0].uid;
    let owner_can_read = denied
        .iter()
        .all(|file| file.uid == owner && file.mode & 0o400 != 0);
    let fix = if owner_can_read && owner != 0 && owner != user {
        format!("To back up as the owner, set spec.mover.securityContext.runAsUser: {owner}")
    } else {
        "To back up as root, set spec.mover.privilegedMode: true".to_owned()
    };
    format!(
        "The backup ran as user {user}, who may not read {} in the volume. No snapshot was saved. {fix} in the \
         SnapshotPolicy.",
        files.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_names_the_owner_and_one_fix() {
        let file = |uid, mode| Denied {
            path: "pgdata".to_owned(),
            uid,
            gid: 70,
            mode,
        };
        assert_eq!(
            message(&[file(999, 0o700)], 65532),
            "The backup ran as user 65532, who may not read /pgdata (owner 999:70, mode 0700) in the volume. No \
             snapshot was saved. To back up as the owner, set spec.mover.securityContext.runAsUser: 999 in the \
             SnapshotPolicy."
        );
        for files in [
            vec![file(0, 0o600)],
            vec![file(999, 0o200)],
            vec![file(999, 0o600), file(1000, 0o600)],
        ] {
            let text = message(&files, 65532);
            assert!(
                text.contains("privilegedMode") && !text.contains("runAsUser"),
                "{text}"
            );
        }
    }
}
