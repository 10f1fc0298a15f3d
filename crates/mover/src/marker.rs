//! The file in a volume's root that marks an unfinished restore, whose files may be incomplete.
//!
//! A marker names the snapshot and the paths, so that a later restore can tell whether it has replaced all of those
//! files. A marker in a snapshot is restored like any other file, because the snapshot holds the incomplete files too.
//! The application can write markers, so their contents are untrusted.

use crate::run::log;
use holdfast_protocol::restore::RestoreItem;
use serde_json::{Value, json};
use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Component, Path, PathBuf};

const PREFIX: &str = ".holdfast-restore-";
/// Maximum number of bytes read from a marker.
const SIZE_LIMIT: u64 = 1 << 20;

/// An unfinished restore.
#[derive(Debug, Clone)]
pub(crate) struct Marker {
    root: PathBuf,
    name: OsString,
    /// `None` if the marker is unreadable.
    snapshot_id: Option<String>,
    /// Paths relative to `root`. The empty path is the whole volume.
    paths: Vec<PathBuf>,
}

/// A selected path, relative to the volume's root.
fn relative(path: &str) -> PathBuf {
    let parts = Path::new(path).components();
    parts
        .filter(|part| matches!(part, Component::Normal(_)))
        .collect()
}

fn scope<'a>(selected: impl Iterator<Item = &'a str>) -> Vec<PathBuf> {
    let paths: Vec<_> = selected.map(relative).collect();
    if paths.is_empty() {
        vec![PathBuf::new()]
    } else {
        paths
    }
}

fn read_json(path: &Path) -> Option<Value> {
    // Opening a named pipe would block.
    path.symlink_metadata().ok().filter(fs::Metadata::is_file)?;
    serde_json::from_reader(io::BufReader::new(File::open(path).ok()?.take(SIZE_LIMIT))).ok()
}

impl Marker {
    /// The marker of this restore, which may not exist yet.
    pub(crate) fn of(item: &RestoreItem) -> Self {
        Self {
            root: PathBuf::from(&item.to),
            name: format!("{PREFIX}{}", item.uid).into(),
            snapshot_id: Some(item.snapshot_id.clone()),
            paths: scope(item.paths.iter().map(String::as_str)),
        }
    }

    /// The markers among `names`, the entries of `root`. An unreadable marker applies to the whole volume.
    pub(crate) fn read_all(root: &Path, names: &[OsString]) -> impl Iterator<Item = Self> {
        let markers = names
            .iter()
            .filter(|name| name.to_string_lossy().starts_with(PREFIX));
        markers.map(move |name| {
            let contents = read_json(&root.join(name)).unwrap_or_default();
            let paths = contents["paths"].as_array().into_iter().flatten();
            Self {
                root: root.to_owned(),
                name: name.clone(),
                snapshot_id: contents["snapshotID"].as_str().map(str::to_owned),
                paths: scope(paths.filter_map(Value::as_str)),
            }
        })
    }

    pub(crate) fn name(&self) -> &OsStr {
        &self.name
    }

    /// Whether the relative `path` is one of the restored paths, or is inside or above one.
    pub(crate) fn overlaps(&self, path: &Path) -> bool {
        self.paths
            .iter()
            .any(|own| own.starts_with(path) || path.starts_with(own))
    }

    /// Whether `restore` would find files that this unfinished restore may have written.
    pub(crate) fn affects(&self, restore: &Self) -> bool {
        let mut selected = restore.paths.iter();
        selected.any(|path| self.overlaps(path) && self.root.join(path).symlink_metadata().is_ok())
    }

    /// Whether this restore writes every file that `other` may have written. Another snapshot can lack some of them.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        let includes = |path: &PathBuf| self.paths.iter().any(|own| path.starts_with(own));
        self.snapshot_id == other.snapshot_id && other.paths.iter().all(includes)
    }

    /// The error message for a new restore that would keep files left by this unfinished restore.
    pub(crate) fn advice(&self) -> String {
        format!(
            "an earlier restore into the target volume is unfinished, so existing files may be incomplete. \
             Nothing was written. Create a new Restore with spec.options.overwriteFiles, or empty the volume. \
             If you have checked the files, delete {:?} from the volume's root instead",
            self.name
        )
    }

    /// Creates the file unless it exists. A failure is logged, because the root may belong to another user.
    pub(crate) fn create(&self) {
        let contents = json!({
            "message": "A Holdfast restore into this volume has not finished. Files may be incomplete.",
            "snapshotID": self.snapshot_id,
            "paths": self.paths,
        });
        self.change("create", |path| match File::create_new(path) {
            Err(cause) if cause.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            file => {
                let mut file = file?;
                file.write_all(format!("{contents}\n").as_bytes())?;
                file.sync_all()
            }
        });
    }

    /// Removes the file if it exists. A failure is logged.
    pub(crate) fn remove(&self) {
        self.change("remove", |path| match fs::remove_file(path) {
            Err(cause) if cause.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        });
    }

    /// Runs `action` on the marker's path, with a read-only root directory made writable meanwhile.
    fn change(&self, verb: &str, action: impl FnOnce(&Path) -> io::Result<()>) {
        let mode = fs::metadata(&self.root).map(|root| root.permissions().mode());
        let read_only = mode.ok().filter(|mode| mode & 0o200 == 0);
        let set_mode = |mode| _ = fs::set_permissions(&self.root, fs::Permissions::from_mode(mode));
        if let Some(mode) = read_only {
            set_mode(mode | 0o200);
        }
        let path = self.root.join(&self.name);
        if let Err(cause) = action(&path) {
            log(&format!(
                "cannot {verb} the marker file {}: {cause}",
                path.display()
            ));
        }
        if let Some(mode) = read_only {
            set_mode(mode);
        }
    }
}
