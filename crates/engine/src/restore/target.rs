//! Reaches the entries of a restore's target without following symlinks.
//!
//! An application may replace a directory with a symlink at any time. Every path that a restore gives to the kernel
//! therefore starts at an open file in `/proc/self/fd`, and has at most one more component, unless the kernel is told to follow no
//! symlink in it.

use crate::files::OWNER_ALL;
use rustix::fs::{Access, AtFlags, CWD, Mode, OFlags, ResolveFlags, accessat, openat, openat2};
use sha2::{Digest as _, Sha256};
use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

/// The name prefix of a file that is renamed once it is complete.
pub(super) const TEMPORARY_PREFIX: &str = ".holdfast-tmp-";
pub(super) const OWNER_READ_WRITE: u32 = 0o600;

/// Whether the Job's user lacks `access` to `path`.
///
/// Other errors are left to the access itself, which reports them with more context. The kernel checks permissions before
/// it notices a read-only mount, so a dry run gets the same answer as the restore.
#[must_use]
pub fn is_denied(path: &Path, access: Access) -> bool {
    accessat(CWD, path, access, AtFlags::EACCESS) == Err(rustix::io::Errno::ACCESS)
}

/// An open entry of a volume, of any type. A backup reaches its entries in the same way.
#[derive(Debug)]
pub(crate) struct Handle(pub(crate) File);

impl Handle {
    /// Opens the target itself, whose path is trusted.
    pub(crate) fn root(to: &Path) -> io::Result<Self> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let root = Self(rustix::fs::open(to, flags, Mode::empty())?.into());

        // Otherwise every entry would appear to be absent.
        if !root.path().exists() {
            return Err(io::Error::other("/proc is not mounted"));
        }
        Ok(root)
    }

    /// A path that leads to this entry itself, even if it is a symlink. It is valid while the handle exists.
    pub(crate) fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.0.as_raw_fd()).into()
    }

    /// The path of an entry of this directory, for calls that do not follow a symlink in the last component.
    pub(crate) fn child(&self, name: &OsStr) -> PathBuf {
        self.path().join(name)
    }

    pub(crate) fn metadata(&self) -> io::Result<Metadata> {
        self.0.metadata()
    }

    /// Opens an entry of this directory. A named pipe does not block, and a new file is private.
    pub(crate) fn open(&self, name: &OsStr, flags: OFlags) -> io::Result<Self> {
        let flags = flags | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let opened = openat(&self.0, name, flags, Mode::from_raw_mode(OWNER_READ_WRITE))?;
        Ok(Self(opened.into()))
    }

    /// Opens the directory at the relative `path`.
    pub(crate) fn directory(&self, path: &Path) -> io::Result<Self> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let confined = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
        if let Ok(opened) = openat2(&self.0, path, flags, Mode::empty(), confined) {
            return Ok(Self(opened.into()));
        }

        // A call for each level also works before Linux 5.6, and for a path of any length.
        let mut directory = Self(self.0.try_clone()?);
        for name in path {
            directory = directory.open(name, flags)?;
        }
        Ok(directory)
    }

    /// Opens the directory that holds the relative `path`.
    pub(super) fn parent_of(&self, path: &Path) -> io::Result<Self> {
        self.directory(path.parent().unwrap_or(path))
    }

    /// The metadata of an entry of this directory, if it exists.
    pub(super) fn find(&self, name: &OsStr) -> io::Result<Option<Metadata>> {
        unless_absent(self.child(name).symlink_metadata())
    }

    /// The names in this directory.
    pub(crate) fn names(&self) -> io::Result<Vec<OsString>> {
        let entries = fs::read_dir(self.path())?;
        entries.map(|entry| Ok(entry?.file_name())).collect()
    }

    pub(super) fn set_mode(&self, mode: u32) -> io::Result<()> {
        fs::set_permissions(self.path(), Permissions::from_mode(mode))
    }

    /// Gives the owner full access to this directory if the Job's user lacks it. Returns the mode that it has replaced.
    pub(super) fn make_writable(&self) -> Option<u32> {
        if !is_denied(&self.path(), Access::READ_OK | Access::WRITE_OK | Access::EXEC_OK) {
            return None;
        }

        // If the directory stays read-only, the write reports that.
        let mode = self.metadata().ok()?.mode();
        self.set_mode(mode | OWNER_ALL).ok()?;
        Some(mode)
    }

    /// Deletes an entry of this directory with its contents, if it exists.
    pub(super) fn remove(&self, name: &OsStr) -> io::Result<()> {
        let path = self.child(name);
        let removed = match self.find(name)? {
            None => Ok(()),
            Some(found) if found.is_dir() => fs::remove_dir_all(&path).or_else(|_| {
                self.make_tree_writable(name);
                fs::remove_dir_all(&path)
            }),
            Some(_) => match fs::remove_file(&path) {
                Err(cause) if is_deleted_on_close(name, &cause) => Ok(()),
                removed => removed,
            },
        };
        unless_absent(removed).map(drop)
    }

    fn make_tree_writable(&self, name: &OsStr) {
        let mut pending = vec![PathBuf::from(name)];
        while let Some(path) = pending.pop() {
            if let Ok(directory) = self.directory(&path) {
                directory.make_writable();
                let names = directory.names().unwrap_or_default();
                pending.extend(names.iter().map(|name| path.join(name)));
            }
        }
    }
}

/// Whether deleting `name` has failed because the file is already deleted, but still open. An NFS client gives such a file
/// a hidden name, and removes that when the application closes the file.
fn is_deleted_on_close(name: &OsStr, cause: &io::Error) -> bool {
    cause.kind() == io::ErrorKind::ResourceBusy && name.as_encoded_bytes().starts_with(b".nfs")
}

/// A key for comparing names without regard to case. Only a lookup shows whether a filesystem, such as an SMB share, takes
/// two names with one key for the same.
pub(super) fn fold_case(name: &OsStr) -> String {
    name.to_string_lossy().to_uppercase()
}

/// Turns the error for a missing entry into `None`.
pub(super) fn unless_absent<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(cause) if cause.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// How the temporary names that any restore uses for the file `name` begin.
pub(super) fn temporary_prefix(name: &OsStr) -> String {
    format!("{TEMPORARY_PREFIX}{:032x}-", hash(name))
}

/// The temporary name for the file `name` in all attempts of the restore that has this `marker`. Its length is fixed,
/// so it also works for the longest name.
pub(super) fn temporary_name(name: &OsStr, marker: Option<&Path>) -> OsString {
    let restore = hash(marker.map(Path::as_os_str).unwrap_or_default());
    format!("{}{restore:032x}", temporary_prefix(name)).into()
}

fn hash(name: &OsStr) -> u128 {
    let digest = Sha256::digest(name.as_encoded_bytes());
    u128::from_be_bytes(std::array::from_fn(|index| digest[index]))
}
