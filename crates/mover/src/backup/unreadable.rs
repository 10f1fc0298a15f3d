//! Explains a backup that file permissions made fail: who owns the files, and which setting lets the Job read them.

use crate::failure::{failure, failure_of};
use crate::permissions::access::{self, Entry};
use crate::permissions::credentials;
use holdfast_engine::backup::survey::Survey;
use holdfast_engine::files::shown;
use holdfast_engine::{EngineError, ErrorClass};
use holdfast_protocol::outcome::Failure;
use holdfast_protocol::work::{BackupItem, EngineKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// The number of files that a message names.
const MAX_NAMED_FILES: usize = 5;

/// A file or directory that the Job's user may not read.
struct Denied {
    /// Relative to the volume's root, and empty for the root.
    path: PathBuf,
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

    let user = credentials::current_user();
    let remedy = if credentials::started_as_root() {
        remedy_for_root(&denied)
    } else {
        remedy(&denied, user, &file_owners(item, engine))
    };
    failure(reported.class, message(&denied, user, &remedy))
}

/// The UIDs of the most common owners in the source.
fn file_owners(item: &BackupItem, engine: EngineKind) -> Vec<u32> {
    let survey = Survey::of(Path::new(&item.read_from), &item.options, engine);
    let owners = survey.owners.most_common();
    owners
        .iter()
        .filter_map(|owner| owner.uid)
        .map(i32::unsigned_abs)
        .collect()
}

/// The unreadable entries that the engine's `report` mentions. Other unreadable entries may be excluded from the backup.
fn find_denied(root: &Path, report: &str) -> Vec<Denied> {
    let all = access::denied(root, access::LIST).map(|Entry { path, metadata }| Denied {
        path: path.strip_prefix(root).unwrap_or(&path).to_owned(),
        uid: metadata.uid(),
        gid: metadata.gid(),
        mode: metadata.mode() & 0o777,
    });

    // A report may have other white space than the name.
    let is_reported = |file: &Denied| {
        file.path
            .to_string_lossy()
            .split_whitespace()
            .all(|word| report.contains(word))
    };
    let mut found: Vec<_> = all.filter(is_reported).collect();
    found.sort_by(|a, b| a.path.cmp(&b.path));
    found
}

fn message(denied: &[Denied], user: u32, remedy: &str) -> String {
    let files: Vec<_> = denied
        .iter()
        .take(MAX_NAMED_FILES)
        .map(|Denied { path, uid, gid, mode }| {
            format!("/{} (owner {uid}:{gid}, mode {mode:04o})", shown(path))
        })
        .collect();
    format!(
        "The backup ran as user {user}, who may not read {} in the volume. No backup was saved. {remedy}.",
        files.join(", ")
    )
}

/// The non-root user who owns all of these files and may read them.
fn common_owner(denied: &[Denied]) -> Option<u32> {
    let owner = denied.first()?.uid;
    let can_read = denied
        .iter()
        .all(|file| file.uid == owner && file.mode & access::OWNER_READ != 0);
    (can_read && owner != credentials::ROOT).then_some(owner)
}

/// If the Job's `user` is among the `owners` of the source's files too, only root can read them all.
fn remedy(denied: &[Denied], user: u32, owners: &[u32]) -> String {
    match common_owner(denied) {
        Some(owner) if !owners.contains(&user) => format!(
            "To back up as the owner, set spec.mover.securityContext.runAsUser: {owner} in the SnapshotPolicy"
        ),
        Some(_) | None => format!(
            "Let user {user} read the files, with chmod or chown. Or, to back up as root, set \
             spec.mover.privilegedMode: true in the SnapshotPolicy"
        ),
    }
}

fn remedy_for_root(denied: &[Denied]) -> String {
    if let Some(obstacle) = credentials::obstacle_to_root() {
        return obstacle.to_owned();
    }

    let alternative = match common_owner(denied) {
        Some(owner) => format!(
            "To back up as the owner, set spec.mover.privilegedMode: false and \
             spec.mover.securityContext.runAsUser: {owner}"
        ),
        None => "To leave the files out, add them to spec.files.ignoreRules".to_owned(),
    };
    format!(
        "The storage restricts root, as NFS does with root_squash. {alternative} in the SnapshotPolicy. To read the \
         files of every user, export the volume with no_root_squash"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_names_the_owner_and_one_fix() {
        let file = |uid, mode| Denied {
            path: "pgdata".into(),
            uid,
            gid: 70,
            mode,
        };
        let private = [file(999, 0o700)];
        assert_eq!(
            message(&private, 65532, &remedy(&private, 65532, &[999])),
            "The backup ran as user 65532, who may not read /pgdata (owner 999:70, mode 0700) in the volume. No \
             backup was saved. To back up as the owner, set spec.mover.securityContext.runAsUser: 999 in the \
             SnapshotPolicy."
        );
        assert!(remedy(&private, 65532, &[999, 65532]).contains("privilegedMode"));
        for files in [
            vec![file(0, 0o600)],
            vec![file(999, 0o200)],
            vec![file(999, 0o600), file(1000, 0o600)],
        ] {
            let text = remedy(&files, 65532, &[]);
            assert!(
                text.contains("privilegedMode") && !text.contains("runAsUser"),
                "{text}"
            );
        }
    }

    #[test]
    fn private_file_of_root_can_be_made_readable_instead_of_backing_up_as_root() {
        let file = Denied {
            path: "dump.sql".into(),
            uid: 0,
            gid: 0,
            mode: 0o600,
        };
        let text = remedy(&[file], 1000, &[1000, 0]);
        assert!(
            text.contains("chmod") && text.contains("privilegedMode"),
            "{text}"
        );
    }
}
