//! Finds out whether other users can use the files that a Job creates (`docs/design/restores.md#file-servers`).
//!
//! A file server may deny or ignore a change of owner, and may still give every user access. Only an access as that user
//! tells these cases apart.

use crate::failure::{Failed, rejected};
use crate::permissions::access::{self, READ_WRITE};
use crate::permissions::credentials::{self, ROOT, as_user};
use holdfast_protocol::restore::{Rejection, RestoreItem};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::{Path, PathBuf};

/// The user that NFS servers substitute for root by default.
const NOBODY: u32 = 65_534;

/// An empty file that exists until this value is dropped.
pub(crate) struct Probe {
    // Fields are dropped in order, and NFS renames an open file instead of deleting it.
    file: File,
    path: RemovedOnDrop,
}

struct RemovedOnDrop(PathBuf);

impl Drop for RemovedOnDrop {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

impl Probe {
    /// Creates the file. All attempts of an operation have the same `id`, so each removes what a killed one has left.
    pub(crate) fn create(directory: &Path, id: &str, mode: u32) -> io::Result<Self> {
        let path = directory.join(format!(".holdfast-probe-{id}"));
        let _ = fs::remove_file(&path);

        let file = File::options()
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(&path)?;
        Ok(Self {
            file,
            path: RemovedOnDrop(path),
        })
    }

    pub(crate) fn is_usable_by(&self, user: u32) -> bool {
        self.belongs_to(user) || can_use(user, &self.path.0)
    }

    fn belongs_to(&self, user: u32) -> bool {
        self.file.metadata().is_ok_and(|found| found.uid() == user)
    }
}

fn can_use(user: u32, path: &Path) -> bool {
    as_user(user, || access::is_denied(path, READ_WRITE)) == Some(false)
}

/// Returns the first of [`RestoreItem::users`] who could not use a private file that the Job restores in `directory`.
///
/// # Errors
/// If no file can be created there.
pub(crate) fn find_locked_out(directory: &Path, item: &RestoreItem) -> io::Result<Option<u32>> {
    let probe = Probe::create(directory, &item.uid, 0o600)?;

    for &user in &item.users {
        let _ = fchown(&probe.file, Some(user), None);
        if !probe.is_usable_by(user) {
            return Ok(Some(user));
        }
    }
    Ok(None)
}

/// Rejects a restore whose files the application could not use. The Job has just created its marker in `directory`.
pub(crate) fn check(directory: &Path, item: &RestoreItem) -> Result<(), Failed> {
    if item.users.is_empty() {
        return Ok(());
    }
    if !credentials::started_as_root() {
        return check_access_of_root(directory, item);
    }

    match find_locked_out(directory, item) {
        Ok(Some(user)) => Err(locked_out(user)),
        Ok(None) => Ok(()),
        // A full volume must still be rolled back.
        Err(_) => predict(item),
    }
}

/// Rejects a restore that gives root's files to the Job's user on NFS. A Job without root cannot try whether the server
/// squashes root, so the restore needs other evidence that root loses nothing.
fn check_access_of_root(directory: &Path, item: &RestoreItem) -> Result<(), Failed> {
    let target = Path::new(&item.to);
    if !access::is_on_nfs(target) {
        return Ok(());
    }

    let user = credentials::current_user();
    let squashes_all_users =
        Probe::create(directory, &item.uid, 0o600).is_ok_and(|probe| !probe.belongs_to(user));
    if squashes_all_users || has_file_of_root(target) {
        return Ok(());
    }

    let message = format!(
        "the application runs as root, so an NFS export with root_squash would deny it the files that user {user} \
         restores. If the export has no_root_squash, add --user {user} \
         (spec.mover.securityContext.runAsUser)"
    );
    Err(rejected(Rejection::TargetDenied, message))
}

/// Root cannot create such a file if it is squashed. A directory proves nothing, because administrators create those on
/// the server.
fn has_file_of_root(volume: &Path) -> bool {
    access::entries(volume).any(|entry| entry.metadata.is_file() && entry.metadata.uid() == ROOT)
}

/// Like [`check`], as far as the existing files show the result without a write. A server that keeps the Job from
/// changing a user's file does not let it create one either.
pub(crate) fn predict(item: &RestoreItem) -> Result<(), Failed> {
    let target = Path::new(&item.to);
    let users: Vec<_> = ordinary_users(item).collect();
    if users.is_empty() || !access::is_on_nfs(target) {
        return Ok(());
    }

    let writable_only_by_user = access::entries(target)
        .filter(|entry| users.contains(&entry.metadata.uid()))
        .find(|entry| entry.metadata.mode() & access::ANY_WRITE == access::OWNER_WRITE);
    if let Some(entry) = writable_only_by_user
        && access::is_denied(&entry.path, READ_WRITE)
        && can_use(entry.metadata.uid(), &entry.path)
    {
        return Err(locked_out(entry.metadata.uid()));
    }
    Ok(())
}

/// The users other than root, whether or not a server has squashed it.
fn ordinary_users(item: &RestoreItem) -> impl Iterator<Item = u32> {
    item.users
        .iter()
        .copied()
        .filter(|user| ![ROOT, NOBODY].contains(user))
}

fn locked_out(user: u32) -> Failed {
    let message = format!(
        "the target volume does not let the Job give files to user {user}, who would lose access to them"
    );
    rejected(Rejection::TargetDenied, message)
}

/// What to do if the target denies something to a Job that started as root.
pub(crate) fn remedy_for_root(item: &RestoreItem) -> String {
    if let Some(obstacle) = credentials::obstacle_to_root() {
        return obstacle.to_owned();
    }

    let cause = "The storage restricts root, as NFS does with root_squash";
    match ordinary_users(item).next() {
        Some(user) => format!(
            "{cause}. To give all files to one user, restore with --user {user} \
             (spec.mover.securityContext.runAsUser, without privilegedMode). To keep several owners, export the volume \
             with no_root_squash"
        ),
        None => format!(
            "{cause}. Restore as the volume's owner with --user (spec.mover.securityContext.runAsUser, without \
             privilegedMode), or export the volume with no_root_squash"
        ),
    }
}
