//! Tells the entries that the storage keeps in a volume's root from an application's files
//! (`docs/sources.md#files-of-the-storage`).

use crate::{SYSTEM_DIRECTORIES, fs_type, is_in_system_directory, is_marker};
use rustix::fs::{NFS_SUPER_MAGIC, statfs};
use std::fs::{DirEntry, Metadata};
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
pub(crate) const OWNER_WRITE: u32 = 0o200;

/// The entries of one volume that belong to its driver. No backup reads them, and no whole restore changes them.
///
/// A name alone proves nothing, because an ordinary volume may have data under it. The result is the same for every user,
/// so that a safety backup has all that its rollback deletes.
pub struct SystemEntries(Vec<(String, Metadata)>);

impl SystemEntries {
    /// Inspects the volume at `root`.
    #[must_use]
    pub fn of(root: &Path) -> Self {
        let find = |name: &str| Some((name.to_owned(), root.join(name).symlink_metadata().ok()?));
        let directory = |name: &str| find(name).filter(|(_, found)| found.is_dir());
        let is_read_only = |found: &Metadata| found.uid() == 0 && found.mode() & OWNER_WRITE == 0;

        let is_subvolume = |found: &Metadata| root.metadata().is_ok_and(|root| root.dev() != found.dev());
        let snapshots = directory(SNAPSHOTS).filter(|(_, found)| is_read_only(found) || is_subvolume(found));
        let mut entries: Vec<_> = snapshots.into_iter().collect();

        // The mount option `prefix-internal` adds `.jfs`. A mount of a subdirectory has no trash.
        for prefix in ["", ".jfs"] {
            let files = JUICEFS_FILES.map(|name| find(&format!("{prefix}{name}")));
            if files
                .iter()
                .all(|file| file.as_ref().is_some_and(|(_, found)| !found.is_dir()))
            {
                entries.extend(files.into_iter().flatten());
                entries
                    .extend(directory(&format!("{prefix}.trash")).filter(|(_, found)| is_read_only(found)));
            }
        }

        // The owners on a share can be mapped, or come from its mount options.
        let shares = [NFS_SUPER_MAGIC, fs_type::CIFS, fs_type::SMB2];
        let is_share = statfs(root).is_ok_and(|volume| shares.contains(&volume.f_type));
        let mut system = Self(entries);
        for (name, found) in SHARE_DIRECTORIES.into_iter().filter_map(directory) {
            if is_share || (found.uid() == 0 && !system.has_data_of_root(root)) {
                system.0.push((name, found));
            }
        }
        system
    }

    /// Whether the application may run as root, so that root's directories can be its own.
    fn has_data_of_root(&self, root: &Path) -> bool {
        let is_data = |entry: &DirEntry| {
            let name = entry.file_name();
            !(self.contains(&name) || name.to_str().is_some_and(is_system_name) || is_marker(&name))
        };
        let mut data = root.read_dir().into_iter().flatten().flatten().filter(is_data);
        data.any(|entry| entry.metadata().is_ok_and(|found| found.uid() == 0))
    }

    /// The driver's entry with this name or relative path.
    pub(crate) fn get(&self, path: impl AsRef<Path>) -> Option<&Metadata> {
        let entry = self.0.iter().find(|(name, _)| path.as_ref().starts_with(name));
        entry.map(|(_, found)| found)
    }

    /// Whether the relative `path` is, or is inside, an entry of the driver or one of the [`SYSTEM_DIRECTORIES`].
    pub fn contains(&self, path: impl AsRef<Path>) -> bool {
        is_in_system_directory(&path) || self.get(path).is_some()
    }

    /// The ignore rules that match the driver's entries.
    pub(crate) fn rules(&self) -> Vec<String> {
        self.0.iter().map(|(name, _)| format!("/{name}")).collect()
    }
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
    let is_data = |name: &N| !system.contains(name) && !name.as_ref().to_str().is_some_and(is_system_name);
    names.into_iter().find(is_data)
}
