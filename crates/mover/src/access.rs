//! Checks whether the Job's user has the permissions that a restore or a backup needs.

use crate::failure::{Failed, failure, rejected};
use holdfast_engine::SYSTEM_DIRECTORIES;
use holdfast_protocol::outcome::{FailureClass, OperationResult};
use holdfast_protocol::restore::Rejection;
use holdfast_protocol::work::BackupItem;
use rustix::fs::{Access, AtFlags, CWD, accessat};
use rustix::thread::{CapabilitySet, capabilities};
use std::ffi::{OsStr, OsString};
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// The permissions to list a directory and to look at its entries.
pub(crate) const LIST: Access = Access::READ_OK.union(Access::EXEC_OK);

/// Other errors are left to the engine, which reports them with more context. The kernel checks permissions before
/// it notices a read-only mount, so a dry run gets the same answer as the restore.
pub(crate) fn is_denied(path: &Path, access: Access) -> bool {
    accessat(CWD, path, access, AtFlags::EACCESS) == Err(rustix::io::Errno::ACCESS)
}

/// Whether permissions allow creating files in `directory`.
pub(crate) fn is_writable(directory: &Path) -> bool {
    !is_denied(directory, Access::WRITE_OK | Access::EXEC_OK)
}

/// The engines make the user's own read-only directories writable.
pub(crate) fn can_restore_into(directory: &Path) -> bool {
    is_writable(directory) || is_own(directory)
}

/// Whether the sticky bit of `directory` keeps the Job's user from removing the entries of other users.
pub(crate) fn protects_entries(directory: &Path) -> bool {
    fs::metadata(directory).is_ok_and(|found| found.mode() & 0o1000 != 0)
        && !is_own(directory)
        && !capabilities(None).is_ok_and(|sets| sets.effective.contains(CapabilitySet::FOWNER))
}

pub(crate) fn is_own(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|found| found.uid() == rustix::process::geteuid().as_raw())
}

pub(crate) fn is_system_directory(name: &OsStr) -> bool {
    SYSTEM_DIRECTORIES.iter().any(|system| name == *system)
}

/// The files under `root` that the Job's user cannot read, and the directories for which it lacks `of_directory`.
pub(crate) fn denied(root: &Path, of_directory: Access) -> impl Iterator<Item = (PathBuf, fs::Metadata)> {
    // Only the root may be a symlink.
    let mut pending = vec![(root.to_owned(), root.metadata())];
    std::iter::from_fn(move || {
        while let Some((path, found)) = pending.pop() {
            let found = match found {
                Ok(found) if found.is_dir() || found.is_file() => found,
                Ok(_) | Err(_) => continue,
            };
            if is_denied(
                &path,
                if found.is_dir() {
                    of_directory
                } else {
                    Access::READ_OK
                },
            ) {
                return Some((path, found));
            }
            if found.is_dir() {
                let entries = fs::read_dir(&path).into_iter().flatten().flatten();
                let entries = entries.filter(|entry| !is_system_directory(&entry.file_name()));
                pending.extend(entries.map(|entry| (entry.path(), entry.metadata())));
            }
        }
        None
    })
}

/// The first result of [`denied`], or `root` if the Job's user cannot reach it.
fn first_denied(root: &Path, of_directory: Access) -> Option<PathBuf> {
    if is_denied(root, of_directory) {
        return Some(root.to_owned());
    }
    denied(root, of_directory).next().map(|(path, _)| path)
}

/// Fails if any file under `root` is unreadable. Finding that out while restoring would leave a partly written target.
pub(crate) fn check_repository(root: &Path) -> Result<(), Failed> {
    let Some(path) = first_denied(root, LIST) else {
        return Ok(());
    };
    let message = format!(
        "user {} cannot read the repository's {}. Nothing was written. Run `chmod -R g+rX` on the repository, or \
         restore as its owner with --user (spec.mover.securityContext.runAsUser)",
        rustix::process::geteuid().as_raw(),
        path.display()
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
    let effective_uid = rustix::process::geteuid().as_raw();
    let source = Path::new(&item.read_from);
    let needs = |failure, uid, gid| Failed {
        failure,
        result: Box::new(OperationResult::NeedsUser { uid, gid }),
    };
    let of_default_user = || {
        let unreadable = (effective_uid != default).then(|| denied(source, LIST));
        unreadable?.find(|(_, found)| found.uid() == default)
    };
    // Such a backup would succeed without the default user's files.
    if (item.options.ignore_file_errors || item.options.ignore_dir_errors)
        && let Some((path, _)) = of_default_user()
    {
        let message = format!("user {effective_uid} cannot read {}", path.display());
        return Err(needs(
            failure(FailureClass::SourceUnreadable, message),
            default,
            None,
        ));
    }
    let failed = match back_up() {
        Ok(result) => return Ok(result),
        Err(failed) => failed,
    };
    let class = failed.failure.class;
    let is_source = [FailureClass::SourceUnreadable, FailureClass::OperationFailed].contains(&class);
    let is_locked = effective_uid != default
        && class != FailureClass::SourceUnreadable
        && repository.is_some_and(|root| first_denied(root, LIST | Access::WRITE_OK).is_some());
    if is_locked || (is_source && of_default_user().is_some()) {
        return Err(needs(failed.failure, default, None));
    }
    if class == FailureClass::SourceUnreadable
        && let Some((_, found)) =
            denied(source, LIST).find(|(_, found)| ![0, effective_uid].contains(&found.uid()))
    {
        return Err(needs(failed.failure, found.uid(), Some(found.gid())));
    }
    Err(failed)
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

/// The rejection for `path`, which is relative to the target `to`. The operator adds the remedy.
pub(crate) fn unwritable(to: &Path, path: &Path) -> Failed {
    let found = match to.join(path).symlink_metadata() {
        Ok(found) => found,
        Err(cause) => return unmounted(&to.join(path), &cause),
    };
    let message = format!(
        "user {} may not change /{} (owner {}:{}, mode {:04o}) in the target volume. Nothing was written",
        rustix::process::geteuid().as_raw(),
        path.display(),
        found.uid(),
        found.gid(),
        found.mode() & 0o7777
    );
    rejected(Rejection::TargetDenied, message)
}

fn unmounted(path: &Path, cause: &io::Error) -> Failed {
    let message = format!(
        "cannot read the target {}: {cause}. Check that the volume is mounted",
        path.display()
    );
    failure(FailureClass::OperationFailed, message).into()
}
