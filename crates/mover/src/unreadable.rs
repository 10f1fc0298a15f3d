//! Explains a backup that file permissions made fail: who owns the files, and which setting lets the Job read them.

use crate::access;
use crate::failure::{failure, failure_of};
use holdfast_engine::survey::Survey;
use holdfast_engine::{EngineError, ErrorClass};
use holdfast_protocol::outcome::Failure;
use holdfast_protocol::work::{BackupItem, EngineKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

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
pub(crate) fn explain(error: &EngineError, items: &[BackupItem], engine: EngineKind) -> Failure {
    let reported = failure_of(error);
    let is_denied = error.class() == ErrorClass::SourceUnreadable
        && error.why().to_lowercase().contains("permission denied");
    if !is_denied {
        return reported;
    }
    let Some(item) = items.first() else {
        return reported;
    };
    let root = Path::new(&item.read_from);
    let denied = find_denied(root, error.why());
    if denied.is_empty() {
        return reported;
    }
    let user = rustix::process::geteuid().as_raw();
    let owns_files = Survey::of(root, &item.options, engine)
        .owners
        .most_common()
        .iter()
        .any(|owner| owner.uid.is_some_and(|uid| uid.unsigned_abs() == user));
    failure(reported.class, message(&denied, user, owns_files))
}

/// The unreadable entries that the engine's `report` mentions. Other unreadable entries may be excluded from the backup.
fn find_denied(root: &Path, report: &str) -> Vec<Denied> {
    let all = access::denied(root, access::LIST).map(|(path, file)| Denied {
        path: path
            .strip_prefix(root)
            .unwrap_or(&path)
            .to_string_lossy()
            .into_owned(),
        uid: file.uid(),
        gid: file.gid(),
        mode: file.mode() & 0o777,
    });
    let mut found: Vec<_> = all.filter(|file| report.contains(&file.path)).collect();
    found.sort_by(|a, b| a.path.cmp(&b.path));
    found
}

/// `denied` must not be empty. If the user `owns_files` too, only root can read them all.
fn message(denied: &[Denied], user: u32, owns_files: bool) -> String {
    let files: Vec<_> = denied
        .iter()
        .take(NAMED)
        .map(|Denied { path, uid, gid, mode }| format!("/{path} (owner {uid}:{gid}, mode {mode:04o})"))
        .collect();
    let owner = denied[0].uid;
    let owner_can_read = denied
        .iter()
        .all(|file| file.uid == owner && file.mode & 0o400 != 0);
    let fix = if owner_can_read && owner != 0 && !owns_files {
        format!("To back up as the owner, set spec.mover.securityContext.runAsUser: {owner}")
    } else {
        "To back up as root, set spec.mover.privilegedMode: true".to_owned()
    };
    format!(
        "The backup ran as user {user}, who may not read {} in the volume. No backup was saved. {fix} in the \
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
            message(&[file(999, 0o700)], 65532, false),
            "The backup ran as user 65532, who may not read /pgdata (owner 999:70, mode 0700) in the volume. No \
             backup was saved. To back up as the owner, set spec.mover.securityContext.runAsUser: 999 in the \
             SnapshotPolicy."
        );
        assert!(message(&[file(999, 0o700)], 1000, true).contains("privilegedMode"));
        for files in [
            vec![file(0, 0o600)],
            vec![file(999, 0o200)],
            vec![file(999, 0o600), file(1000, 0o600)],
        ] {
            let text = message(&files, 65532, false);
            assert!(
                text.contains("privilegedMode") && !text.contains("runAsUser"),
                "{text}"
            );
        }
    }
}
