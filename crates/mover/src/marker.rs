//! The file in a volume's root that marks an unfinished restore, whose files may be incomplete.
//!
//! A marker names the snapshot and the paths, so that a later restore can tell whether it has replaced all of those
//! files. A marker in a snapshot is restored like any other file, because the snapshot holds the incomplete files too.
//! The application can write markers, so their contents are untrusted.

use crate::preflight::Method;
use crate::run::{Failed, failure, log};
use holdfast_engine::files::{FileInfo, FileKind};
use holdfast_engine::{Repository, SnapshotInfo};
use holdfast_protocol::outcome::FailureClass;
use holdfast_protocol::restore::{RestoreItem, WriteOptions};
use rustix::fs::{Mode, OFlags};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Component, Path, PathBuf};
use std::time::SystemTime;

const PREFIX: &str = ".holdfast-restore-";
/// Maximum number of bytes read from a marker.
const SIZE_LIMIT: u64 = 32 << 20;

/// An unfinished restore.
#[derive(Debug, Clone)]
pub(crate) struct Marker {
    root: PathBuf,
    name: OsString,
    /// `None` if the marker is unreadable.
    snapshot_id: Option<String>,
    /// Paths relative to `root`. The empty path is the whole volume.
    paths: Vec<PathBuf>,
    /// With `skipExisting` on an engine that writes in place: the outermost paths that the target lacked.
    missing: Option<BTreeSet<String>>,
    /// Set once a later attempt can continue the restore, which it must do in the same way.
    resume_with: Option<ResumeWith>,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct ResumeWith {
    method: Method,
    options: WriteOptions,
}

/// The JSON in a marker file.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Contents {
    message: String,
    #[serde(rename = "snapshotID")]
    snapshot_id: Option<String>,
    paths: Vec<String>,
    missing: Option<BTreeSet<String>>,
    resume_with: Option<ResumeWith>,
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

fn read_json(path: &Path) -> Option<Contents> {
    // Opening a named pipe would block.
    path.symlink_metadata().ok().filter(fs::Metadata::is_file)?;
    serde_json::from_reader(io::BufReader::new(File::open(path).ok()?.take(SIZE_LIMIT))).ok()
}

/// Fails if a restore of the whole volume at `root` is unfinished, because its backup would look like a good one. An
/// unfinished restore of selected paths does not stop the backups of the other files.
pub(crate) fn check_source(root: &Path) -> Result<(), Failed> {
    if holdfast_engine::block::is_partly_restored(root) {
        let message = "a restore onto the source block volume is unfinished, so the volume is unusable. No snapshot \
            was saved. Restore again with spec.options.overwriteFiles";
        return Err(failure(FailureClass::OperationFailed, message.to_owned()).into());
    }
    // The engine reports an unreadable source.
    let entries = fs::read_dir(root).into_iter().flatten().flatten();
    let names: Vec<_> = entries
        .map(|entry| entry.file_name())
        .filter(|name| is_marker(name))
        .collect();
    let Some(marker) = Marker::read_all(root, &names).find(|marker| marker.paths.contains(&PathBuf::new()))
    else {
        return Ok(());
    };
    let message = format!(
        "a restore into the source volume is unfinished, so its files may be incomplete. No snapshot was saved. \
         Restore again with spec.options.enableFileDeletion. If you have checked the files, delete {:?} from the \
         volume's root instead",
        marker.name
    );
    Err(failure(FailureClass::OperationFailed, message).into())
}

fn is_marker(name: &OsStr) -> bool {
    name.to_string_lossy().starts_with(PREFIX)
}

/// rustic creates a file at its full size and sets the time last. A file of another size is the application's.
fn is_incomplete(found: &fs::Metadata, info: FileInfo) -> bool {
    let has_size = matches!(info.kind, FileKind::File(size) if found.len() == size || found.len() == 0);
    let has_time = info.modified.is_some_and(|at| {
        (at.as_second(), i64::from(at.subsec_nanosecond())) == (found.mtime(), found.mtime_nsec())
    });
    found.is_file() && has_size && !has_time
}

impl Marker {
    /// The marker of this restore, which may not exist yet.
    pub(crate) fn of(item: &RestoreItem) -> Self {
        Self {
            root: PathBuf::from(&item.to),
            name: format!("{PREFIX}{}", item.uid).into(),
            snapshot_id: Some(item.snapshot_id.clone()),
            paths: scope(item.paths.iter().map(String::as_str)),
            missing: None,
            resume_with: None,
        }
    }

    /// The markers among `names`, the entries of `root`. An unreadable marker applies to the whole volume.
    pub(crate) fn read_all(root: &Path, names: &[OsString]) -> impl Iterator<Item = Self> {
        let markers = names.iter().filter(|name| is_marker(name));
        markers.map(move |name| {
            let contents = read_json(&root.join(name)).unwrap_or_default();
            Self {
                root: root.to_owned(),
                name: name.clone(),
                snapshot_id: contents.snapshot_id,
                paths: scope(contents.paths.iter().map(String::as_str)),
                missing: contents.missing,
                resume_with: contents.resume_with,
            }
        })
    }

    pub(crate) fn name(&self) -> &OsStr {
        &self.name
    }

    pub(crate) fn exists(&self) -> bool {
        self.root.join(&self.name).symlink_metadata().is_ok()
    }

    /// Whether the relative `path` is one of the restored paths, or is inside or above one.
    pub(crate) fn overlaps(&self, path: &Path) -> bool {
        self.paths
            .iter()
            .any(|own| own.starts_with(path) || path.starts_with(own))
    }

    /// Whether the relative `path` is one of the restored paths, or is inside one.
    pub(crate) fn includes(&self, path: &Path) -> bool {
        self.paths.iter().any(|own| path.starts_with(own))
    }

    /// Whether `restore` would find files that this unfinished restore may have written.
    pub(crate) fn affects(&self, restore: &Self) -> bool {
        let mut selected = restore.paths.iter();
        selected.any(|path| self.overlaps(path) && self.root.join(path).symlink_metadata().is_ok())
    }

    /// Whether this restore writes every file that `other` may have written. Another snapshot can lack some of them.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        self.snapshot_id == other.snapshot_id && other.paths.iter().all(|path| self.includes(path))
    }

    /// Whether the marker tells this restore's files from the application's.
    pub(crate) fn lists_missing(&self) -> bool {
        self.missing.is_some()
    }

    /// This marker as it is once a later attempt can continue the restore with this method and these options.
    pub(crate) fn resumable_with(self, method: Method, options: WriteOptions) -> Self {
        Self {
            resume_with: Some(ResumeWith { method, options }),
            ..self
        }
    }

    /// If `item` can continue the restore: its method, and the time at which it began to write contents. That is the
    /// file's modification time, because later attempts leave the file alone. An edited Restore starts over.
    pub(crate) fn resume_point(&self, item: &RestoreItem) -> Option<(Method, SystemTime)> {
        let ResumeWith { method, options } = self.resume_with?;
        if options != item.options || self.paths != Self::of(item).paths {
            return None;
        }
        let stored = self.root.join(&self.name).symlink_metadata().ok()?;
        Some((method, stored.modified().ok()?))
    }

    /// Whether another attempt would find the marker and know which files to write again.
    pub(crate) fn has_stored_missing(&self) -> bool {
        Self::read_all(&self.root, std::slice::from_ref(&self.name)).any(|stored| stored.lists_missing())
    }

    /// Records which of the snapshot's paths the target lacks, and deletes the incomplete files that the `earlier`
    /// attempt left under such paths. If no application has used the volume meanwhile (`exclusive`), it deletes all files
    /// there, because a lost node may have stored their times without their contents.
    pub(crate) fn record_missing(
        &mut self,
        repository: &dyn Repository,
        snapshot: &SnapshotInfo,
        earlier: Option<&Self>,
        exclusive: bool,
    ) -> Result<(), Failed> {
        let mut missing = earlier
            .and_then(|marker| marker.missing.clone())
            .unwrap_or_default();
        let mut incomplete = Vec::new();
        repository.walk_files(snapshot, &mut |path, info| {
            if !self.overlaps(path) {
                return false;
            }
            let is_listed = path
                .ancestors()
                .any(|path| missing.contains(&*path.to_string_lossy()));
            let Ok(found) = self.root.join(path).symlink_metadata() else {
                missing.extend((!is_listed).then(|| path.to_string_lossy().into_owned()));
                return false;
            };
            if is_listed && ((exclusive && found.is_file()) || is_incomplete(&found, info)) {
                incomplete.push(self.root.join(path));
            }
            found.is_dir()
        })?;
        for path in incomplete {
            fs::remove_file(&path).map_err(|cause| {
                let message = format!(
                    "cannot delete {}, which an earlier attempt left incomplete: {cause}. Create a new Restore \
                     with spec.options.overwriteFiles",
                    path.display()
                );
                failure(FailureClass::OperationFailed, message)
            })?;
        }
        self.missing = Some(missing);
        Ok(())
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

    /// Writes the file. A failure is logged, because the root may belong to another user.
    pub(crate) fn create(&self) {
        let contents = Contents {
            message: "A Holdfast restore into this volume has not finished. Files may be incomplete."
                .to_owned(),
            snapshot_id: self.snapshot_id.clone(),
            paths: self.paths.iter().map(|path| path.display().to_string()).collect(),
            missing: self.missing.clone(),
            resume_with: self.resume_with,
        };
        self.change("create", |path| {
            // The application may have put a symlink or a named pipe in its place.
            let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC | OFlags::NOFOLLOW | OFlags::NONBLOCK;
            let mut file = File::from(rustix::fs::open(path, flags, Mode::from_raw_mode(0o644))?);
            file.write_all(format!("{}\n", serde_json::to_string(&contents)?).as_bytes())?;
            file.sync_all()?;
            File::open(&self.root)?.sync_all()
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
