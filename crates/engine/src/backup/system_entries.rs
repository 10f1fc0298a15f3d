//! Tells the entries that the storage keeps in a volume's root from an application's files
//! (`docs/sources.md#files-of-the-storage`).

use crate::files::OWNER_WRITE;
use crate::{SYSTEM_DIRECTORIES, fs_type, is_in_system_directory, is_marker};
use rustix::fs::{NFS_SUPER_MAGIC, statfs};
use std::ffi::OsString;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// The recycle bins and snapshots of Synology and QNAP, and NetApp's snapshots over SMB.
const SHARE_DIRECTORIES: [&str; 5] = [
    "#recycle",
    "#snapshot",
    "@Recycle",
    "@Recently-Snapshot",
    "~snapshot",
];
/// The snapshots of IBM Storage Scale and of snapper. Applications use this name too.
const SNAPSHOTS: &str = ".snapshots";
/// JuiceFS lists all three or none (`pkg/vfs/internal.go`). Reading `.accesslog` never ends.
const JUICEFS_FILES: [&str; 3] = [".accesslog", ".config", ".stats"];
const OTHERS_LIST: u32 = 0o005;
/// The owner that an NFS client shows for a user of the server that it does not know.
const NOBODY: u32 = 65_534;

/// The files and directories that the storage driver keeps in a volume's root, such as Synology's `#recycle`. Backups skip them,
/// and a restore of the whole volume does not delete them.
///
/// A name alone is not enough, because an application can use the same name. The result does not depend on the Job's user, so a
/// safety backup includes everything that its rollback deletes.
///
/// The metadata is `None` for a directory that is skipped only because it holds no data. It may be the application's, so a
/// restore can write to it.
pub struct SystemEntries(Vec<(String, Option<Metadata>)>);

impl SystemEntries {
    /// Inspects the volume at `root`.
    #[must_use]
    pub fn of(root: &Path) -> Self {
        let find = |name: &str| root.join(name).symlink_metadata().ok();
        let is_read_only = |found: &Metadata| found.uid() == 0 && found.mode() & OWNER_WRITE == 0;
        let is_subvolume = |found: &Metadata| root.metadata().is_ok_and(|root| root.dev() != found.dev());
        let kind = statfs(root).map_or(0, |volume| volume.f_type);
        // The owners on an SMB share come from its mount options.
        let is_of_server = |found: &Metadata| match kind {
            NFS_SUPER_MAGIC => [0, NOBODY].contains(&found.uid()),
            _ => [fs_type::CIFS, fs_type::SMB2].contains(&kind),
        };

        let mut entries = Vec::new();
        for name in SHARE_DIRECTORIES.into_iter().chain([SNAPSHOTS]) {
            let Some(found) = find(name).filter(Metadata::is_dir) else {
                continue;
            };
            if is_read_only(&found) || is_subvolume(&found) || (name != SNAPSHOTS && is_of_server(&found)) {
                entries.push((name.to_owned(), Some(found)));
            } else if found.uid() == 0
                && found.mode() & OTHERS_LIST == OTHERS_LIST
                && has_no_data(&root.join(name))
            {
                entries.push((name.to_owned(), None));
            }
        }

        // The mount option `prefix-internal` adds `.jfs`. A mount of a subdirectory has no trash.
        for prefix in ["", ".jfs"] {
            let named = |name: &str| (format!("{prefix}{name}"), find(&format!("{prefix}{name}")));
            let (files, trash) = (JUICEFS_FILES.map(named), named(".trash"));
            let is_private =
                |log: &Metadata| log.mode() & 0o077 == 0 && (log.uid() == 0 || kind == fs_type::FUSE);
            if files
                .iter()
                .all(|(_, found)| found.as_ref().is_some_and(|found| !found.is_dir()))
                && files[0].1.as_ref().is_some_and(is_private)
            {
                entries.extend(files);
                entries.extend(trash.1.as_ref().is_some_and(is_read_only).then_some(trash));
            }
        }
        Self(entries)
    }

    fn find(&self, path: &Path) -> Option<&(String, Option<Metadata>)> {
        self.0.iter().find(|(name, _)| path.starts_with(name))
    }

    /// Whether `path`, relative to the volume's root, belongs to the storage driver.
    pub(crate) fn has(&self, path: impl AsRef<Path>) -> bool {
        self.find(path.as_ref()).is_some()
    }

    /// The metadata of the driver's file or directory `name`, if a restore must not write to it.
    pub(crate) fn reserved(&self, name: impl AsRef<Path>) -> Option<&Metadata> {
        self.find(name.as_ref())?.1.as_ref()
    }

    /// Like [`Self::has`], but also true for paths under the [`SYSTEM_DIRECTORIES`], such as `lost+found`.
    pub fn contains(&self, path: impl AsRef<Path>) -> bool {
        is_in_system_directory(&path) || self.has(path)
    }

    /// The ignore rules that match the driver's entries.
    pub(crate) fn rules(&self) -> Vec<String> {
        self.0.iter().map(|(name, _)| format!("/{name}")).collect()
    }
}

/// Whether a directory has only the icon of a recycle bin, and the markers that restores have deleted.
fn has_no_data(directory: &Path) -> bool {
    let is_data = |name: OsString| name != "desktop.ini" && !is_marker(name);
    let entries = directory.read_dir();
    entries.is_ok_and(|mut all| all.all(|entry| entry.is_ok_and(|entry| !is_data(entry.file_name()))))
}

/// The directories that a filesystem or a file server may create in a volume's root.
pub(crate) fn system_names() -> impl Iterator<Item = &'static str> {
    SYSTEM_DIRECTORIES
        .into_iter()
        .chain(SHARE_DIRECTORIES)
        .chain([SNAPSHOTS])
}

pub(crate) fn is_system_name(name: &str) -> bool {
    system_names().any(|known| known == name)
}

/// The first of the `names` in `root` that a new volume would not have. Without one, the volume counts as empty.
pub fn first_data<N: AsRef<Path>>(root: &Path, names: impl IntoIterator<Item = N>) -> Option<N> {
    let system = SystemEntries::of(root);
    // The Job may be unable to look into a recycle bin that is only for administrators.
    let may_be_of_driver = |name: &Path| {
        name.to_str().is_some_and(is_system_name)
            && root
                .join(name)
                .symlink_metadata()
                .is_ok_and(|found| found.uid() == 0)
    };
    names
        .into_iter()
        .find(|name| !system.contains(name) && !may_be_of_driver(name.as_ref()))
}
