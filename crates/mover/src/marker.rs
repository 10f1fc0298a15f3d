//! The file that marks an unfinished restore, whose files may be incomplete. It is in the volume's root or, if the
//! restore's user may not write there, in a directory near it.
//!
//! A marker names the snapshot and the paths, so that a later restore can tell whether it has replaced all of those
//! files. A marker in a snapshot is restored like any other file, because the snapshot holds the incomplete files too.
//! The application can write markers, so their contents are untrusted.

use crate::failure::{Failed, operation_failed};
use crate::log::log;
use crate::permissions::access;
use holdfast_engine::backup::system_entries::SystemEntries;
use holdfast_engine::{EngineError, ErrorClass, MARKER_PREFIX, is_marker, is_out_of_room};
use holdfast_protocol::ids::SnapshotId;
use holdfast_protocol::restore::RestoreItem;
use rustix::fs::{Mode, OFlags};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Component, Path, PathBuf};
use std::time::SystemTime;

/// How many levels below the root a marker can be. Every backup searches them.
const MAX_DEPTH: usize = 3;
/// Maximum number of bytes read from a marker.
const SIZE_LIMIT: u64 = 1 << 20;
/// The name of a hard link that marks a volume while the marker does not fit. A short name is more likely to fit.
const PROVISIONAL: &str = MARKER_PREFIX;
/// How many entries of the volume are considered for that link.
const LINK_CANDIDATES: usize = 1000;

/// An unfinished restore.
#[derive(Debug, Clone)]
pub(crate) struct Marker {
    root: PathBuf,
    /// The directory that holds the file, relative to `root`.
    directory: PathBuf,
    name: OsString,
    /// `None` if the marker is unreadable.
    snapshot_id: Option<SnapshotId>,
    /// Paths relative to `root`. The empty path is the whole volume.
    paths: Vec<PathBuf>,
}

/// The JSON in a marker file.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Contents {
    message: String,
    #[serde(rename = "snapshotID")]
    snapshot_id: Option<SnapshotId>,
    paths: Vec<String>,
}

/// A selected path, relative to the volume's root.
fn relative(path: &str) -> PathBuf {
    let parts = Path::new(path).components();
    parts
        .filter(|part| matches!(part, Component::Normal(_)))
        .collect()
}

/// The value of [`Marker::paths`] for these selected paths.
fn scope<'a>(selected: impl Iterator<Item = &'a str>) -> Vec<PathBuf> {
    let paths: Vec<_> = selected.map(relative).collect();
    if paths.is_empty() {
        vec![PathBuf::new()]
    } else {
        paths
    }
}

fn read_json(path: &Path) -> Option<Contents> {
    // A provisional marker has the contents of another file, and opening a named pipe would block.
    if path.ends_with(PROVISIONAL) || !path.symlink_metadata().ok()?.is_file() {
        return None;
    }

    let file = File::open(path).ok()?;
    serde_json::from_reader(io::BufReader::new(file.take(SIZE_LIMIT))).ok()
}

/// Fails if a restore of the whole volume at `root` is unfinished, because its backup would look like a good one. An
/// unfinished restore of selected paths does not stop the backups of the other files.
pub(crate) fn check_source(root: &Path) -> Result<(), Failed> {
    if holdfast_engine::block::is_partly_restored(root) {
        let message = "a restore onto the source block volume is unfinished, so the volume is unusable. No backup \
            was saved. Restore again with spec.options.overwriteFiles";
        return Err(operation_failed(message.to_owned()).into());
    }

    let Some(marker) = Marker::read_all(root)
        .into_iter()
        .find(|marker| marker.paths.contains(&PathBuf::new()))
    else {
        return Ok(());
    };

    let message = format!(
        "a restore into the source volume is unfinished, so its files may be incomplete. No backup was saved. \
         Restore again with spec.options.enableFileDeletion. If you have checked the files, delete {:?} from the \
         volume instead",
        marker.relative_path()
    );
    Err(operation_failed(message).into())
}

/// The error for a failure of [`Marker::create`].
pub(crate) fn not_created(cause: io::Error) -> EngineError {
    let context = "cannot create the file that marks the volume as partly restored";
    let advice = if is_out_of_room(&cause) {
        "Delete a file, or expand the PVC"
    } else {
        "Check that the volume is writable"
    };
    EngineError::new(ErrorClass::TargetUnwritable, context, cause, advice)
}

/// A directory that can hold markers.
struct Location {
    /// Relative to the volume's root.
    directory: PathBuf,
    /// The names of the markers that it holds.
    markers: Vec<OsString>,
}

/// The directories of the volume at `root` that can hold a marker, outermost first.
///
/// A restore and a backup can run as different users, so the search does not depend on permissions. It ends at each
/// directory that has another owner than the root, which is where the application's files begin.
fn locations(root: &Path) -> impl Iterator<Item = Location> {
    let root_owner = owner(root);
    let system = SystemEntries::of(root);
    let mut pending = VecDeque::from([PathBuf::new()]);

    std::iter::from_fn(move || {
        let directory = pending.pop_front()?;
        let path = root.join(&directory);
        let descends = directory.iter().count() < MAX_DEPTH && owner(&path) == root_owner;

        let mut markers = Vec::new();
        // The engine reports a directory that it needs and cannot read.
        for entry in fs::read_dir(path).into_iter().flatten().flatten() {
            let name = entry.file_name();
            if is_marker(&name) {
                markers.push(name);
            } else if descends && !system.contains(&name) && entry.file_type().is_ok_and(|kind| kind.is_dir())
            {
                pending.push_back(directory.join(name));
            }
        }
        Some(Location { directory, markers })
    })
}

fn owner(path: &Path) -> Option<u32> {
    path.metadata().ok().map(|found| found.uid())
}

fn can_hold_marker(directory: &Path) -> bool {
    access::can_restore_into(directory) && !access::is_denied(directory, access::LIST)
}

impl Marker {
    /// The marker of this restore, which may not exist yet.
    pub(crate) fn of(item: &RestoreItem) -> Self {
        Self {
            root: PathBuf::from(&item.to),
            directory: PathBuf::new(),
            name: format!("{MARKER_PREFIX}{}", item.uid).into(),
            snapshot_id: Some(item.snapshot_id.clone()),
            paths: scope(item.paths.iter().map(String::as_str)),
        }
    }

    /// Chooses the marker's directory: that of the `earlier` attempt, or else the outermost one that the Job's user may
    /// write to. The restore cannot delete that directory, because it may not change the parent.
    ///
    /// # Errors
    /// A rejection if there is none, because an interruption would then go unnoticed.
    pub(crate) fn placed(self, earlier: Option<&Self>) -> Result<Self, Failed> {
        let directory = match earlier {
            Some(earlier) => earlier.directory.clone(),
            None => locations(&self.root)
                .map(|location| location.directory)
                .find(|directory| can_hold_marker(&self.root.join(directory)))
                .ok_or_else(|| access::unwritable(&self.root, Path::new("")))?,
        };
        Ok(Self { directory, ..self })
    }

    /// The markers in the volume at `root`. An unreadable marker applies to the whole volume.
    pub(crate) fn read_all(root: &Path) -> Vec<Self> {
        let mut markers = Vec::new();
        for location in locations(root) {
            for name in location.markers {
                let contents = read_json(&root.join(&location.directory).join(&name)).unwrap_or_default();
                markers.push(Self {
                    root: root.to_owned(),
                    directory: location.directory.clone(),
                    name,
                    snapshot_id: contents.snapshot_id,
                    paths: scope(contents.paths.iter().map(String::as_str)),
                });
            }
        }
        markers
    }

    fn relative_path(&self) -> PathBuf {
        self.directory.join(&self.name)
    }

    fn path(&self) -> PathBuf {
        self.root.join(self.relative_path())
    }

    /// The directory that holds the file.
    pub(crate) fn parent(&self) -> PathBuf {
        self.root.join(&self.directory)
    }

    pub(crate) fn name(&self) -> &OsStr {
        &self.name
    }

    /// When the file was created, if the filesystem records that. Some filesystems report 1970 instead.
    pub(crate) fn created_at(&self) -> Option<SystemTime> {
        let created = self.path().symlink_metadata().ok()?.created().ok()?;
        (created > SystemTime::UNIX_EPOCH).then_some(created)
    }

    /// Whether an attempt of this restore may have changed the volume. A provisional marker does not name its restore.
    pub(crate) fn exists(&self) -> bool {
        let mut names = locations(&self.root).flat_map(|location| location.markers);
        names.any(|name| name == self.name || name == PROVISIONAL)
    }

    /// Whether the volume is case-insensitive, which a lookup of the marker in upper case shows. False without a marker.
    pub(crate) fn shows_that_case_is_ignored(&self) -> bool {
        let upper_case = self.parent().join(self.name.to_ascii_uppercase());
        upper_case.symlink_metadata().is_ok()
    }

    /// The marker that takes the place of this one on a full volume (`docs/design/writer.md#full-volumes`).
    pub(crate) fn provisional(&self) -> Self {
        Self {
            name: PROVISIONAL.into(),
            ..self.clone()
        }
    }

    /// Creates a provisional marker as a hard link to a small file, which needs no inode and usually no block. Returns
    /// whether it did.
    pub(crate) fn link(&self) -> bool {
        let mut files: Vec<_> = access::entries(&self.root).take(LINK_CANDIDATES).collect();
        files.retain(|file| file.metadata.is_file());
        files.sort_by_key(|file| file.metadata.len());

        for file in files {
            match self.with_writable_directory(|path| fs::hard_link(&file.path, path)) {
                Ok(()) => {
                    self.sync_directory();
                    return true;
                }
                Err(cause) if cause.kind() == io::ErrorKind::AlreadyExists || is_out_of_room(&cause) => break,
                // The kernel may forbid a link to another user's file.
                Err(_) => {}
            }
        }
        false
    }

    /// Makes the `provisional` marker this one if its other names were deleted, because it then holds their room.
    pub(crate) fn take_over(&self, provisional: &Self) {
        let link = provisional.path();
        if !link
            .symlink_metadata()
            .is_ok_and(|found| found.is_file() && found.nlink() == 1)
        {
            return;
        }

        let _ = self.with_writable_directory(|path| {
            if access::is_denied(&link, access::READ_WRITE) {
                fs::remove_file(&link)
            } else {
                fs::rename(&link, path)
            }
        });
    }

    /// Whether the relative `path` is one of the restored paths, or is inside or above one.
    pub(crate) fn overlaps(&self, path: &Path) -> bool {
        self.paths
            .iter()
            .any(|marked| marked.starts_with(path) || path.starts_with(marked))
    }

    /// Whether the relative `path` is one of the restored paths, or is inside one.
    pub(crate) fn includes(&self, path: &Path) -> bool {
        self.paths.iter().any(|marked| path.starts_with(marked))
    }

    /// Whether `restore` would find files that this unfinished restore may have written.
    pub(crate) fn affects(&self, restore: &Self) -> bool {
        // A name that is not UTF-8 is escaped here, and cannot be looked up.
        let may_exist = |path: &Path| {
            self.root.join(path).symlink_metadata().is_ok() || path.to_string_lossy().contains("\\x")
        };
        restore
            .paths
            .iter()
            .any(|path| self.overlaps(path) && may_exist(path))
    }

    /// Whether this restore writes every file that `other` may have written. Another snapshot can lack some of them.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        self.snapshot_id == other.snapshot_id && other.paths.iter().all(|path| self.includes(path))
    }

    /// The error message for a new restore that would keep files left by this unfinished restore.
    pub(crate) fn advice(&self) -> String {
        format!(
            "an earlier restore into the target volume is unfinished, so existing files may be incomplete. \
             Create a new Restore with spec.options.overwriteFiles, or empty the volume. \
             If you have checked the files, delete {:?} from the volume instead",
            self.relative_path()
        )
    }

    /// Writes the file.
    ///
    /// # Errors
    /// If the file cannot be created. [`not_created`] explains that to a user.
    pub(crate) fn create(&self) -> io::Result<()> {
        let contents = Contents {
            message: "A Holdfast restore into this volume has not finished. Files may be incomplete."
                .to_owned(),
            snapshot_id: self.snapshot_id.clone(),
            paths: self.paths.iter().map(|path| path.display().to_string()).collect(),
        };

        self.with_writable_directory(|path| {
            // The application may have put a symlink or a named pipe in its place.
            let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC | OFlags::NOFOLLOW | OFlags::NONBLOCK;
            let mut file = File::from(rustix::fs::open(path, flags, Mode::from_raw_mode(0o644))?);

            let json = format!("{}\n", serde_json::to_string(&contents)?);
            // A full volume must still be rolled back. An empty file marks it too.
            if let Err(cause) = file.write_all(json.as_bytes()).and_then(|()| file.sync_all()) {
                log(&format!(
                    "the marker file {} stays empty: {cause}",
                    path.display()
                ));
            }

            self.sync_directory();
            Ok(())
        })
    }

    /// Removes the file if it exists. A failure is logged, and the next backup names the file.
    pub(crate) fn remove(&self) {
        let directory = self.parent();
        let restored_time = directory.metadata().and_then(|found| found.modified());

        if let Err(cause) = self.with_writable_directory(|path| fs::remove_file(path))
            && cause.kind() != io::ErrorKind::NotFound
        {
            log(&format!(
                "cannot remove the marker file {}: {cause}",
                self.path().display()
            ));
        }

        // Only the directory's owner may set its time.
        let _ = restored_time.and_then(|time| File::open(directory)?.set_modified(time));
        // A marker that returned after a power failure would stop the volume's backups.
        self.sync_directory();
    }

    fn sync_directory(&self) {
        // Some network file systems cannot sync a directory, and need not.
        let _ = File::open(self.parent()).and_then(|directory| directory.sync_all());
    }

    /// Runs `action` on the marker's path, with a read-only directory made writable meanwhile.
    fn with_writable_directory(&self, action: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
        let directory = self.parent();
        let read_only_mode = match directory.metadata() {
            Ok(found) if found.mode() & access::OWNER_WRITE == 0 => found.mode(),
            Ok(_) | Err(_) => return action(&self.path()),
        };

        // Only the directory's owner may change its mode. For another user, `action` reports any denial.
        let _ = fs::set_permissions(
            &directory,
            fs::Permissions::from_mode(read_only_mode | access::OWNER_WRITE),
        );
        let result = action(&self.path());
        let _ = fs::set_permissions(&directory, fs::Permissions::from_mode(read_only_mode));
        result
    }
}
