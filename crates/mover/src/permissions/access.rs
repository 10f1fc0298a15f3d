//! Checks whether the Job's user has the permissions that a restore or a backup needs.

use crate::failure::{Failed, failure, operation_failed, rejected};
use crate::permissions::credentials::{ROOT, current_user};
use holdfast_engine::PlanError;
use holdfast_engine::backup::system_entries::SystemEntries;
use holdfast_engine::files::shown;
pub(crate) use holdfast_engine::is_denied;
use holdfast_protocol::outcome::{FailureClass, OperationResult};
use holdfast_protocol::restore::{Rejection, RestoreItem, RestoreResult};
use holdfast_protocol::work::BackupItem;
use rustix::fs::{Access, NFS_SUPER_MAGIC, statfs};
use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// The permissions to list a directory and to look at its entries.
pub(crate) const LIST: Access = Access::READ_OK.union(Access::EXEC_OK);
pub(crate) const READ_WRITE: Access = Access::READ_OK.union(Access::WRITE_OK);

// Bits of a file's mode.
pub(crate) const OWNER_READ: u32 = 0o400;
pub(crate) const OWNER_WRITE: u32 = 0o200;
pub(crate) const ANY_WRITE: u32 = 0o222;
const GROUP_READ: u32 = 0o040;

/// The command that lets every Job read a repository, whichever groups its file server accepts.
pub(crate) const MAKE_READABLE: &str = "chmod -R a+rX .";

/// Whether an NFS server decides about access to `path`, which the Job's user may be unable to reach.
pub(crate) fn is_on_nfs(path: &Path) -> bool {
    let filesystem = path.ancestors().find_map(|path| statfs(path).ok());
    filesystem.is_some_and(|found| found.f_type == NFS_SUPER_MAGIC)
}

/// Whether permissions allow creating files in `directory`.
pub(crate) fn is_writable(directory: &Path) -> bool {
    !is_denied(directory, Access::WRITE_OK | Access::EXEC_OK)
}

/// Whether a restore can create files in `directory`. The writer makes the user's own read-only directories writable.
pub(crate) fn can_restore_into(directory: &Path) -> bool {
    is_writable(directory) || is_own(directory)
}

pub(crate) fn is_own(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|found| found.uid() == current_user())
}

/// A file or directory on a mounted volume.
pub(crate) struct Entry {
    pub(crate) path: PathBuf,
    pub(crate) metadata: fs::Metadata,
}

/// `root` and the files and directories under it that the Job's user can reach, except its system directories.
pub(crate) fn entries(root: &Path) -> impl Iterator<Item = Entry> {
    entries_of_any_type(root).filter(|entry| entry.metadata.is_dir() || entry.metadata.is_file())
}

pub(crate) fn entries_of_any_type(root: &Path) -> impl Iterator<Item = Entry> {
    // Only the root may be a symlink.
    let mut pending = vec![(root.to_owned(), root.metadata())];
    let system = SystemEntries::of(root);

    std::iter::from_fn(move || {
        while let Some((path, found)) = pending.pop() {
            let Ok(found) = found else { continue };
            if found.is_dir() {
                let entries = fs::read_dir(&path).into_iter().flatten().flatten();
                let entries = entries.filter(|entry| path != root || !system.contains(entry.file_name()));
                pending.extend(entries.map(|entry| (entry.path(), entry.metadata())));
            }
            return Some(Entry {
                path,
                metadata: found,
            });
        }
        None
    })
}

/// The files under `root` that the Job's user cannot read, and the directories for which it lacks `of_directory`.
pub(crate) fn denied(root: &Path, of_directory: Access) -> impl Iterator<Item = Entry> {
    entries(root).filter(move |entry| {
        let needed = if entry.metadata.is_dir() {
            of_directory
        } else {
            Access::READ_OK
        };
        is_denied(&entry.path, needed)
    })
}

/// The first result of [`denied`], or `root` if the Job's user cannot reach it.
pub(crate) fn first_denied(root: &Path, of_directory: Access) -> Option<PathBuf> {
    if is_denied(root, of_directory) {
        return Some(root.to_owned());
    }
    denied(root, of_directory).next().map(|entry| entry.path)
}

/// Checks that the repository at `root` is readable. Finding out while restoring would leave a partly written target.
///
/// # Errors
/// With [`RestoreResult::NeedsGroup`] if another primary group would help. Otherwise with a rejection, if
/// [`RestoreItem::check_repository`] is set.
pub(crate) fn check_repository(root: &Path, item: &RestoreItem) -> Result<(), Failed> {
    let may_lack_group = item.repository_group.is_some() && is_on_nfs(root);
    if !item.check_repository && !may_lack_group {
        return Ok(());
    }
    let Some(path) = first_denied(root, LIST) else {
        return Ok(());
    };

    let problem = format!(
        "user {} cannot read the repository's {}",
        current_user(),
        shown(&path)
    );
    if let Some(gid) = item.repository_group
        && let Some(found) = path.ancestors().find_map(|path| path.metadata().ok())
        && found.gid() == gid
        && found.mode() & GROUP_READ != 0
    {
        let result = OperationResult::Restore(RestoreResult::NeedsGroup { gid });
        return Err(Failed::new(operation_failed(problem), result));
    }

    if !item.check_repository {
        return Ok(());
    }
    let message = format!(
        "{problem}. Run `{MAKE_READABLE}` in the repository's directory, whose files are encrypted, or restore as its \
         owner with --user (spec.mover.securityContext.runAsUser)"
    );
    Err(rejected(Rejection::SourceUnusable, message))
}

/// Runs a backup. If the backup fails and the operator may choose another user, reports who has the missing permissions:
/// preferably the default user, or else the owner of an unreadable file. `repository` is the directory of a repository
/// on a volume.
pub(crate) fn suggest_user(
    item: &BackupItem,
    repository: Option<&Path>,
    back_up: impl FnOnce() -> Result<OperationResult, Failed>,
) -> Result<OperationResult, Failed> {
    let Some(default) = item.default_user else {
        return back_up();
    };
    let source = Path::new(&item.read_from);

    // Such a backup would succeed without the default user's files.
    if (item.options.ignore_file_errors || item.options.ignore_dir_errors)
        && let Some(entry) = unreadable_entry_of(default, source)
    {
        let message = format!("user {} cannot read {}", current_user(), shown(&entry.path));
        let result = OperationResult::NeedsUser {
            uid: default,
            gid: None,
        };
        return Err(Failed::new(
            failure(FailureClass::SourceUnreadable, message),
            result,
        ));
    }

    back_up().map_err(
        |failed| match better_user(failed.failure.class, default, source, repository) {
            Some(result) => Failed::new(failed.failure, result),
            None => failed,
        },
    )
}

/// The result [`OperationResult::NeedsUser`], if another user could avoid a failure of this class.
fn better_user(
    class: FailureClass,
    default: u32,
    source: &Path,
    repository: Option<&Path>,
) -> Option<OperationResult> {
    let user = current_user();
    let is_repository_denied = user != default
        && class != FailureClass::SourceUnreadable
        && repository.is_some_and(|root| first_denied(root, LIST | Access::WRITE_OK).is_some());
    let may_concern_source = matches!(
        class,
        FailureClass::SourceUnreadable | FailureClass::OperationFailed
    );

    if is_repository_denied || (may_concern_source && unreadable_entry_of(default, source).is_some()) {
        return Some(OperationResult::NeedsUser {
            uid: default,
            gid: None,
        });
    }
    if class != FailureClass::SourceUnreadable {
        return None;
    }

    let entry = denied(source, LIST).find(|entry| ![ROOT, user].contains(&entry.metadata.uid()))?;
    Some(OperationResult::NeedsUser {
        uid: entry.metadata.uid(),
        gid: Some(entry.metadata.gid()),
    })
}

/// An entry of `owner` that the Job cannot read because it runs as another user.
fn unreadable_entry_of(owner: u32, source: &Path) -> Option<Entry> {
    if owner == current_user() {
        return None;
    }
    denied(source, LIST).find(|entry| entry.metadata.uid() == owner)
}

/// The names in the target's root directory.
pub(crate) fn list_target(to: &Path) -> Result<Vec<OsString>, Failed> {
    let names: io::Result<_> =
        fs::read_dir(to).and_then(|entries| entries.map(|entry| Ok(entry?.file_name())).collect());

    names.map_err(|cause| {
        if cause.kind() == io::ErrorKind::PermissionDenied {
            return unwritable(to, Path::new(""));
        }
        unmounted(to, &cause)
    })
}

/// The rejection for `path`, which is relative to the target `to`. The remedy is added later.
pub(crate) fn unwritable(to: &Path, path: &Path) -> Failed {
    match to.join(path).symlink_metadata() {
        Ok(found) => PlanError::denied(path, &found).into(),
        Err(cause) => unmounted(&to.join(path), &cause),
    }
}

fn unmounted(path: &Path, cause: &io::Error) -> Failed {
    let message = format!(
        "cannot read the target {}: {cause}. Check that the volume is mounted",
        path.display()
    );
    operation_failed(message).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn system_directories_are_skipped_only_in_the_root() -> io::Result<()> {
        let root = tempfile::tempdir()?;
        let is_listed = |path: &str| entries(root.path()).any(|entry| entry.path == root.path().join(path));
        for path in ["lost+found", "data/lost+found"] {
            fs::create_dir_all(root.path().join(path))?;
        }

        assert!(!is_listed("lost+found"));
        assert!(is_listed("data/lost+found"));
        Ok(())
    }
}
