//! Checks whether the Job's user has the permissions that a restore or a backup needs.
//!
//! The operator cannot see file permissions. It uses the reported problem to choose another user or other groups.

use crate::marker::Marker;
use crate::run::{Failed, failure};
use holdfast_engine::files::{FileInfo, FileKind};
use holdfast_engine::{Repository, SYSTEM_DIRECTORIES, SnapshotInfo};
use holdfast_protocol::outcome::{FailureClass, OperationResult};
use holdfast_protocol::restore::{AccessProblem, Existing, RestoreItem, RestoreResult};
use holdfast_protocol::work::BackupItem;
use rustix::fs::{Access, AtFlags, CWD, accessat};
use std::collections::HashSet;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// The permissions to list a directory and to look at its entries.
pub(crate) const LIST: Access = Access::READ_OK.union(Access::EXEC_OK);

/// Other errors are left to the engine, which reports them with more context.
fn is_denied(path: &Path, access: Access) -> bool {
    accessat(CWD, path, access, AtFlags::EACCESS) == Err(rustix::io::Errno::ACCESS)
}

/// Whether permissions allow creating files in `directory`.
pub(crate) fn is_writable(directory: &Path) -> bool {
    !is_denied(directory, Access::WRITE_OK | Access::EXEC_OK)
}

/// The engines make the user's own read-only directories writable.
fn can_restore_into(directory: &Path) -> bool {
    is_writable(directory) || is_own(directory)
}

fn is_own(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|found| found.uid() == rustix::process::geteuid().as_raw())
}

fn is_system_directory(name: &OsStr) -> bool {
    SYSTEM_DIRECTORIES.iter().any(|system| name == *system)
}

fn no_access(problem: AccessProblem, message: String) -> Failed {
    Failed {
        failure: failure(FailureClass::OperationFailed, message),
        result: Box::new(OperationResult::Restore(RestoreResult::NoAccess(problem))),
    }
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
        "the Job's user cannot read the repository's {}. Nothing was written. Make the repository \
         readable for its group, or set spec.mover.securityContext.runAsUser",
        path.display()
    );
    Err(no_access(AccessProblem::Repository, message))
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
    let own = rustix::process::geteuid().as_raw();
    let source = Path::new(&item.read_from);
    let needs = |failure, uid, gid| Failed {
        failure,
        result: Box::new(OperationResult::NeedsUser { uid, gid }),
    };
    let of_default_user = || {
        let unreadable = (own != default).then(|| denied(source, LIST));
        unreadable?.find(|(_, found)| found.uid() == default)
    };
    // Such a backup would succeed without the default user's files.
    if (item.options.ignore_file_errors || item.options.ignore_dir_errors)
        && let Some((path, _)) = of_default_user()
    {
        let message = format!("user {own} cannot read {}", path.display());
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
    let repository = repository.filter(|_| own != default && class != FailureClass::SourceUnreadable);
    let is_locked = repository.is_some_and(|root| first_denied(root, LIST | Access::WRITE_OK).is_some());
    if is_locked || (is_source && of_default_user().is_some()) {
        return Err(needs(failed.failure, default, None));
    }
    if class == FailureClass::SourceUnreadable
        && let Some((_, found)) = denied(source, LIST).find(|(_, found)| ![0, own].contains(&found.uid()))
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
            return unwritable(to, false);
        }
        unmounted(to, &cause)
    })
}

/// Fails if an empty target is not writable or lacks the requested group. An `fsGroup` can change both.
pub(crate) fn check_empty_target(item: &RestoreItem) -> Result<(), Failed> {
    let to = Path::new(&item.to);
    let lacks = |group| fs::metadata(to).is_ok_and(|root| root.gid() != group);
    if !can_restore_into(to) || item.checks.empty_target_group.is_some_and(lacks) {
        return Err(unwritable(to, true));
    }
    Ok(())
}

/// Fails if the restore has to create, replace or delete an entry in a directory that the Job's user cannot write to. The
/// function lists the snapshot only if the target has such directories.
/// `renames` means that every file is replaced by renaming.
pub(crate) fn check_directories(
    repository: &dyn Repository,
    snapshot: &SnapshotInfo,
    item: &RestoreItem,
    renames: bool,
) -> Result<(), Failed> {
    let to = Path::new(&item.to);
    let scope = Marker::of(item);
    let (locked, unlisted) = locked_directories(to, &scope);
    // The restore can neither find nor delete the extra files of a directory that it cannot list.
    if let Some(directory) = unlisted.filter(|_| item.options.delete_extra) {
        return Err(unwritable(&to.join(directory), false));
    }
    if locked.is_empty() {
        return Ok(());
    }
    let parents: HashSet<&Path> = locked.iter().flat_map(|path| path.ancestors()).collect();
    let needs_directory = |path: &Path, info: FileInfo| match (path.symlink_metadata(), info.kind) {
        (Err(_), _) => true,
        (Ok(_), _) if item.options.existing != Existing::Replace => false,
        (Ok(found), FileKind::Directory) => !found.is_dir(),
        (Ok(found), FileKind::File(size)) => {
            let is_same =
                found.len() == size && info.modified.is_some_and(|at| at.as_second() == found.mtime());
            renames || (!is_same && is_denied(path, Access::WRITE_OK))
        }
        (Ok(_), FileKind::Symlink | FileKind::Special) => true,
    };
    let mut extra = HashSet::new();
    for directory in locked.iter().filter(|_| item.options.delete_extra) {
        let entries = fs::read_dir(to.join(directory)).into_iter().flatten().flatten();
        let paths = entries.map(|entry| directory.join(entry.file_name()));
        extra.extend(paths.filter(|path| scope.overlaps(path) && !is_system_directory(path.as_os_str())));
    }
    let mut blocked = None;
    let walked = repository.walk_files(snapshot, &mut |path, info| {
        extra.remove(path);
        if let Some(parent) = path.parent().filter(|parent| locked.contains(*parent))
            && scope.overlaps(path)
            && needs_directory(&to.join(path), info)
        {
            blocked.get_or_insert_with(|| to.join(parent));
        }
        blocked.is_none() && parents.contains(path)
    });
    // The restore reports an unreadable snapshot with more context.
    let undeletable = extra
        .iter()
        .min()
        .and_then(|path| path.parent())
        .filter(|_| walked.is_ok());
    let blocked = blocked.or(undeletable.map(|parent| to.join(parent)));
    blocked.map_or(Ok(()), |directory| Err(unwritable(&directory, false)))
}

/// Relative paths of the directories in or above `scope` that the Job's user cannot write to, and of one directory in
/// `scope` that belongs to another user and cannot be listed.
fn locked_directories(to: &Path, scope: &Marker) -> (HashSet<PathBuf>, Option<PathBuf>) {
    let mut locked = HashSet::new();
    let mut unlisted = None;
    let mut pending = vec![PathBuf::new()];
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(to.join(&directory)).into_iter().flatten().flatten() {
            let path = directory.join(entry.file_name());
            let is_directory = entry.file_type().is_ok_and(|kind| kind.is_dir());
            if is_directory && scope.overlaps(&path) && !is_system_directory(path.as_os_str()) {
                pending.push(path);
            }
        }
        let path = to.join(&directory);
        if scope.includes(&directory) && is_denied(&path, LIST) && !is_own(&path) {
            unlisted.get_or_insert_with(|| directory.clone());
        }
        if !can_restore_into(&path) {
            locked.insert(directory);
        }
    }
    (locked, unlisted)
}

fn unwritable(directory: &Path, empty: bool) -> Failed {
    let (uid, gid) = match fs::metadata(directory) {
        Ok(found) => (found.uid(), found.gid()),
        Err(cause) => return unmounted(directory, &cause),
    };
    let message = format!(
        "user {} cannot restore into the target's directory {}, which belongs to {uid}:{gid}. Nothing was \
         written. Set spec.mover.privilegedMode, or restore into a new PVC. To let the kubelet change the group \
         and mode of every file in the volume instead, set spec.mover.podSecurityContext.fsGroup",
        rustix::process::geteuid().as_raw(),
        directory.display()
    );
    no_access(AccessProblem::Target { empty, uid, gid }, message)
}

fn unmounted(path: &Path, cause: &io::Error) -> Failed {
    let message = format!(
        "cannot read the target {}: {cause}. Check that the volume is mounted",
        path.display()
    );
    failure(FailureClass::OperationFailed, message).into()
}
