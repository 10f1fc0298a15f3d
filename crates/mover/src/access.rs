//! Checks, before a restore writes anything, that the Job's user can read the repository and write to the target.
//!
//! The operator cannot see file permissions. It uses the reported problem to choose another user or other groups.

use crate::marker::Marker;
use crate::run::{Failed, failure};
use holdfast_engine::files::{FileInfo, FileKind};
use holdfast_engine::{Repository, SYSTEM_DIRECTORIES, SnapshotInfo};
use holdfast_protocol::outcome::{FailureClass, OperationResult};
use holdfast_protocol::restore::{AccessProblem, Existing, RestoreItem, RestoreResult};
use rustix::fs::{Access, AtFlags, CWD, accessat};
use std::collections::HashSet;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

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
    let user = rustix::process::geteuid().as_raw();
    is_writable(directory) || fs::metadata(directory).is_ok_and(|found| found.uid() == user)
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

/// Fails if any file under `root` is unreadable. Finding that out while restoring would leave a partly written target.
pub(crate) fn check_repository(root: &Path) -> Result<(), Failed> {
    let mut pending = vec![root.to_owned()];
    while let Some(path) = pending.pop() {
        if is_denied(&path, Access::READ_OK) {
            let message = format!(
                "the Job's user cannot read the repository's {}. Nothing was written. Make the repository \
                 readable for its group, or set spec.mover.securityContext.runAsUser",
                path.display()
            );
            return Err(no_access(AccessProblem::Repository, message));
        }
        if path == root || path.symlink_metadata().is_ok_and(|found| found.is_dir()) {
            let entries = fs::read_dir(&path).into_iter().flatten().flatten();
            let entries = entries.filter(|entry| !is_system_directory(&entry.file_name()));
            pending.extend(entries.map(|entry| entry.path()));
        }
    }
    Ok(())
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
    let (to, scope) = (Path::new(&item.to), Marker::of(item));
    let locked = locked_directories(to, &scope);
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

/// Relative paths of the directories in or above `scope` that the Job's user cannot write to.
fn locked_directories(to: &Path, scope: &Marker) -> HashSet<PathBuf> {
    let (mut locked, mut pending) = (HashSet::new(), vec![PathBuf::new()]);
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(to.join(&directory)).into_iter().flatten().flatten() {
            let path = directory.join(entry.file_name());
            let is_directory = entry.file_type().is_ok_and(|kind| kind.is_dir());
            if is_directory && scope.overlaps(&path) && !is_system_directory(path.as_os_str()) {
                pending.push(path);
            }
        }
        if !can_restore_into(&to.join(&directory)) {
            locked.insert(directory);
        }
    }
    locked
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
