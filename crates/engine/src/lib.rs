//! A common interface to Kopia and Restic backup repositories.
//!
//! [`Engine`] opens or creates a repository; [`Repository`] lists, backs up, restores and deletes snapshots.
//!
//! - A listing is complete or an error: unreadable storage never looks like an empty repository.
//! - A partly unreadable source produces no snapshot, unless the options allow it.
//! - Library panics become errors. Passwords never appear in errors, debug output or tags.
//! - Only a later [`Repository::list`] proves a [`Repository::delete`].
//!
//! Calls block and may use every CPU ([`init_thread_pool`]), so keep them off async executors.

// First, because its macro applies to the modules after it.
#[macro_use]
pub mod log;

pub mod activity;
mod attributes;
mod backend;
pub mod backup;
pub mod block;
mod check;
pub mod database_logs;
mod diagnosis;
mod disk_cache;
mod encoding;
mod error;
pub mod files;
mod fs_type;
pub mod kopia;
pub mod outage;
pub mod restic;
mod restore;
mod selection;
mod threads;

pub use backend::{Bucket, Location, S3Credentials, Service};
pub use check::DataToRead;
pub use error::{EngineError, ErrorClass};
pub use holdfast_protocol::work::{BackupOptions, Effort, KnownSnapshots, SourceId};
pub use restore::{
    Attribute, EarlierAttempt, Existing, Mismatch, PlanError, ProgressCounter, RestoreOptions, RestorePlan,
    Restored, Skipped, is_denied, is_out_of_room, source, whole_seconds,
};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use holdfast_protocol::ids::{RepositoryId, SnapshotId};
use jiff::Timestamp;
use sha2::{Digest as _, Sha256};
use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

/// Tag with the id of the cluster that took the snapshot (`docs/design/retention.md#other-clusters`).
pub const TAG_CLUSTER: &str = "holdfast-cluster";

/// Tag with the UID of the Snapshot object (`docs/design/retention.md#other-clusters`).
pub const TAG_SNAPSHOT: &str = "holdfast-snapshot";

/// Name of the Kopia pin that [`Repository::pin`] sets. No other pin is ever removed.
pub const PIN: &str = "holdfast";

/// Tag that marks a Restic snapshot's delete protection as set by Holdfast.
pub const TAG_PIN: &str = "holdfast-pin";

/// Tag that summarizes the source data that the engine did not store although no option excluded it.
pub const TAG_OMITTED: &str = "holdfast-omitted";

/// Tag of a Kopia snapshot that names the snapshot with its metadata (`docs/design/engines.md#metadata`).
pub const TAG_METADATA: &str = "holdfast-metadata";

/// Tag with the checksums of a few files of the source ([`backup::sample::Sample::tag`]).
pub const TAG_SAMPLE: &str = "holdfast-sample";

/// Tag of a Kopia snapshot that has read every file, with a hash of the volume's state from before the first read.
pub const TAG_VOLUME_STATE: &str = "holdfast-volume-state";

/// Reserved tag prefix. User tags that start with it are rejected.
pub const TAG_PREFIX: &str = "holdfast-";

pub use holdfast_core::restore::SYSTEM_DIRECTORIES;

/// Whether `path`, relative to a volume's root, is one of the [`SYSTEM_DIRECTORIES`] or is inside one.
#[must_use]
pub fn is_in_system_directory(path: impl AsRef<Path>) -> bool {
    SYSTEM_DIRECTORIES
        .iter()
        .any(|name| path.as_ref().starts_with(name))
}

/// Name prefix of the files that mark an unfinished restore.
pub const MARKER_PREFIX: &str = ".holdfast-restore-";

/// Whether the last component of `path` names the marker of any unfinished restore.
#[must_use]
pub fn is_marker(path: impl AsRef<Path>) -> bool {
    let name = path.as_ref().file_name().unwrap_or_default();
    name.as_encoded_bytes().starts_with(MARKER_PREFIX.as_bytes())
}

/// The percentage with which [`Repository::verify`] reads all data.
pub const READ_ALL: u8 = 100;
/// The percentage with which [`Repository::verify`] only checks that the data exists.
pub const READ_NOTHING: u8 = 0;

/// A secret string. It has no `Display`, and `Debug` prints a placeholder.
#[derive(Clone)]
pub struct Password(String);

impl Password {
    /// Wraps the text without trimming it.
    #[must_use]
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    #[must_use]
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password(…)")
    }
}

/// One snapshot to take.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupRequest {
    /// Directory or [block device](block::is_device) to read.
    pub read_from: PathBuf,
    /// Identity to record.
    pub source: SourceId,
    /// Value of [`TAG_CLUSTER`].
    pub cluster: String,
    /// Value of [`TAG_SNAPSHOT`].
    pub snapshot_uid: String,
    /// User-defined tags.
    pub tags: BTreeMap<String, String>,
    /// Free-form description stored with the snapshot.
    pub description: Option<String>,
    /// How the source is read and stored.
    pub options: BackupOptions,
    /// See [`holdfast_protocol::work::BackupItem::has_hooks`].
    pub has_hooks: bool,
    /// See [`holdfast_protocol::work::BackupItem::is_paused`].
    pub is_paused: bool,
}

/// Sizes and counts as recorded when a snapshot was taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Sizes {
    /// Logical size of the source in bytes.
    pub size_bytes: u64,
    /// Bytes, after deduplication and compression, that the previous snapshot of the source does not have. Other
    /// sources do not affect the value. Known only right after the backup.
    pub bytes_new: Option<u64>,
    /// Files not in the parent snapshot. Kopia also counts modified files here.
    pub files_new: u64,
    /// Files changed since the parent. Kopia: always 0, see `files_new`.
    pub files_modified: u64,
    /// Files unchanged since the parent.
    pub files_unchanged: u64,
    /// Unreadable files and directories that the snapshot omits.
    pub files_failed: u64,
}

/// A snapshot as recorded in the repository.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotInfo {
    /// Full snapshot id.
    pub id: SnapshotId,
    pub source: SourceId,
    pub start: Timestamp,
    /// End of the backup, if recorded.
    pub end: Option<Timestamp>,
    /// Value of [`TAG_CLUSTER`]. Conflicting values are joined with commas and so match no cluster.
    pub cluster: Option<String>,
    /// Value of [`TAG_SNAPSHOT`]. Conflicting values are joined with commas.
    pub snapshot_uid: Option<String>,
    /// Whether any client set a Kopia pin or rustic's delete protection.
    pub pinned: bool,
    /// Whether [`Repository::pin`] set a pin.
    pub pin_is_ours: bool,
    /// Content id of the root directory, if recorded. Snapshots with the same root have the same files.
    pub root: Option<String>,
    /// All other tags; one without `=` has an empty value.
    pub tags: BTreeMap<String, String>,
    pub sizes: Option<Sizes>,
}

/// All snapshots in a repository.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Listing {
    /// Readable snapshots, sorted by id.
    pub snapshots: Vec<SnapshotInfo>,
    /// Ids of snapshots with unreadable metadata. They count as present.
    pub unreadable: Vec<SnapshotId>,
}

impl Listing {
    /// Whether the id is in the repository, readable or not.
    #[must_use]
    pub fn contains(&self, id: &SnapshotId) -> bool {
        self.find(id).is_some() || self.unreadable.iter().any(|u| u == id)
    }

    /// Whether each of `ids` is a readable snapshot of `source`. False if `ids` is empty.
    fn has_all(&self, source: &SourceId, ids: &[impl Borrow<SnapshotId>]) -> bool {
        !ids.is_empty()
            && ids.iter().all(|id| {
                self.find(id.borrow())
                    .is_some_and(|snapshot| snapshot.source == *source)
            })
    }

    /// The readable snapshot with this id.
    #[must_use]
    pub fn find(&self, id: &SnapshotId) -> Option<&SnapshotInfo> {
        let index = self.snapshots.binary_search_by(|s| s.id.cmp(id)).ok()?;
        self.snapshots.get(index)
    }
}

/// A snapshot that cannot be restored completely.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Damage {
    /// Full snapshot id.
    pub id: SnapshotId,
    /// The first problem found, naming the file if possible.
    pub reason: String,
}

/// The maintenance owner recorded in a Kopia repository.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Maintainer {
    /// Empty if no owner is set.
    pub name: String,
    /// Whether this is the default owner recorded when Holdfast created the repository.
    pub is_default: bool,
    /// When any client last collected garbage, if ever.
    pub last_run: Option<Timestamp>,
}

/// Storage reclaimed by a maintenance run, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Reclaimed {
    /// Unreferenced data that a later run frees after the engine's safety period. Restic reports it once,
    /// Kopia on every run until it is freed.
    pub marked_bytes: u64,
    /// Freed by this call.
    pub freed_bytes: u64,
}

/// What [`Repository::pin`] does with Holdfast's pin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PinChange {
    Add,
    Remove,
}

/// The damage that [`Repository::repair_index`] looks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RepairScope {
    /// Data that the storage does not list.
    Missing,
    /// Also corrupt data. Finding it reads the whole repository.
    MissingAndCorrupt,
}

/// An implementation of one repository format.
pub trait Engine: Send + Sync {
    /// Opens an existing repository.
    ///
    /// # Errors
    /// [`ErrorClass::NotInitialized`] only if the location is readable and has no repository. If it is
    /// unreadable, [`ErrorClass::Unreachable`] or [`ErrorClass::CredentialsRefused`].
    fn open(&self, at: &Location, password: &Password) -> Result<Box<dyn Repository>, EngineError>;

    /// Creates and opens a repository, replacing recognizable leftovers of an interrupted creation.
    ///
    /// # Errors
    /// [`ErrorClass::Failed`] if the location has a repository or unrelated files,
    /// [`ErrorClass::Unreachable`] if it is inaccessible.
    fn initialize(&self, at: &Location, password: &Password) -> Result<Box<dyn Repository>, EngineError>;

    /// Hashes the files that hold a repository's id, keys and parameters, with at most four requests. `None` for
    /// storage that only kopia can read, and after any error, whose cause [`Engine::open`] reports.
    fn fingerprint(&self, _at: &Location) -> Option<String> {
        None
    }
}

/// An open repository.
pub trait Repository: Send {
    /// Identity of the physical repository, stable for its life.
    fn unique_id(&self) -> &RepositoryId;

    /// Reads the repository's current [`Engine::fingerprint`].
    fn fingerprint(&self) -> Option<String> {
        None
    }

    /// Lists all snapshots without caching, and checks the repository's unique id.
    ///
    /// # Errors
    /// [`ErrorClass::Unreachable`] or [`ErrorClass::Damaged`] if any part cannot be listed,
    /// [`ErrorClass::Replaced`] if the unique id changed.
    fn list(&self) -> Result<Listing, EngineError>;

    /// Like [`Repository::list`], but may omit the snapshots of other sources. Only a Restic snapshot's own file names
    /// its source, so Restic omits only what [`Repository::list_before_backup`] omitted.
    ///
    /// # Errors
    /// As for [`Repository::list`].
    fn list_source(&self, _source: &SourceId) -> Result<Listing, EngineError> {
        self.list()
    }

    /// Like [`Repository::list_source`], but faster. A snapshot that it omits must not be reported as lost.
    ///
    /// # Errors
    /// As for [`Repository::list`].
    fn list_for_browsing(&self, source: &SourceId) -> Result<Listing, EngineError> {
        self.list_source(source)
    }

    /// Like [`Repository::list_source`], but may return only the snapshots `ids` if all of them are readable and belong
    /// to `source`.
    ///
    /// # Errors
    /// As for [`Repository::list`].
    fn list_including(&self, source: &SourceId, _ids: &[&SnapshotId]) -> Result<Listing, EngineError> {
        self.list_source(source)
    }

    /// Like [`Repository::list_source`], directly before a [`Repository::survey_and_back_up`] of only that source. The engine may
    /// prepare that backup at the same time, without writing. If all `known` snapshots exist, it may omit the others that
    /// precede the backup's first attempt.
    ///
    /// # Errors
    /// As for [`Repository::list`].
    fn list_before_backup(
        &mut self,
        source: &SourceId,
        _known: Option<&KnownSnapshots>,
    ) -> Result<Listing, EngineError> {
        self.list_source(source)
    }

    /// Like [`Repository::list_source`], directly after a [`Repository::survey_and_back_up`] of only that source. The engine may
    /// return the listing that confirmed the last snapshot.
    ///
    /// # Errors
    /// As for [`Repository::list`].
    fn list_after_backup(&mut self, source: &SourceId) -> Result<Listing, EngineError> {
        self.list_source(source)
    }

    /// Takes the snapshots in order, calling `taken` with the request's index after each commit. Stops at the
    /// first error; earlier snapshots remain.
    ///
    /// Each request is first passed to `prepare` with a survey of its source. `prepare` may add tags and set
    /// `force_hash_percent`. An engine that walks the source for its own checks surveys it meanwhile. The snapshot of a
    /// live volume records a database that changed while it was read.
    ///
    /// # Errors
    /// [`ErrorClass::SourceUnreadable`] if part of a source is unreadable. No snapshot of that source is
    /// saved.
    fn survey_and_back_up(
        &mut self,
        requests: &[BackupRequest],
        prepare: backup::survey::Prepare<'_>,
        taken: &mut dyn FnMut(usize, &SnapshotInfo),
    ) -> Result<(), EngineError>;

    /// Checks, without writing, that the engine's own exclusions would leave no file of the directory `root` out of a
    /// safety backup of `source`.
    ///
    /// # Errors
    /// [`ErrorClass::Failed`] or [`ErrorClass::SourceUnreadable`] if that backup would fail.
    fn check_safety_backup(&self, _source: &SourceId, _root: &Path) -> Result<(), EngineError> {
        Ok(())
    }

    /// Reads the volume of a safety backup while its application still runs, and saves no backup. Returns the ID for
    /// [`holdfast_protocol::work::FirstReading::Taken`], unless the engine or the file system allows no proof.
    ///
    /// # Errors
    /// Those of [`Self::survey_and_back_up`].
    fn read_first(&mut self, _request: &BackupRequest) -> Result<Option<String>, EngineError> {
        Ok(None)
    }

    /// Whether `snapshot` lacks files that another attempt may find. A backup deletes such a snapshot, but can be
    /// interrupted first.
    fn may_be_partial(&self, _snapshot: &SnapshotInfo) -> bool {
        false
    }

    /// Makes later backups add the source bytes that they have processed, changed or not, to `counter`. The backup of
    /// a block volume also adds the volume's size to the total.
    fn track_backups(&mut self, _counter: ProgressCounter) {}

    /// Deletes snapshots, ignoring absent and duplicate ids. Success is not proof, so confirm with [`Repository::list`].
    ///
    /// # Errors
    /// If an id is malformed, or the repository is locked, replaced or unwritable. Any subset may be gone.
    fn delete(&self, ids: &[SnapshotId]) -> Result<(), EngineError>;

    /// Adds or removes Holdfast's pin, leaving other pins alone. Changing a pin gives the snapshot a new ID. After a
    /// crash, the old and the new ID can both exist, so check the result with [`Repository::list`].
    ///
    /// # Errors
    /// [`ErrorClass::Failed`] if the snapshot does not exist.
    fn pin(&self, id: &SnapshotId, change: PinChange) -> Result<(), EngineError>;

    /// Works out, without changing anything, how to restore a snapshot that was just listed into the directory `to`,
    /// which need not exist. The plan reports its progress to `meter`.
    ///
    /// # Errors
    /// A rejection if the target lacks the permissions or the room, or has an entry in the way. [`ErrorClass::Failed`] if
    /// the options do not fit the snapshot, and [`ErrorClass::Damaged`] or [`ErrorClass::Unreachable`] if one of its
    /// directories cannot be read.
    fn plan_restore(
        &self,
        _snapshot: &SnapshotInfo,
        _to: &Path,
        _options: &RestoreOptions,
        _meter: &ProgressCounter,
    ) -> Result<RestorePlan<'_>, PlanError> {
        Err(EngineError::not_restored("the engine cannot restore").into())
    }

    /// Returns a reader for the snapshots that exist now. It takes no lock, so reads of a snapshot that is deleted
    /// meanwhile can fail.
    ///
    /// # Errors
    /// If the repository's index cannot be read.
    fn reader(&self) -> Result<Box<dyn source::Source + '_>, EngineError> {
        Err(files::failed("the engine cannot read single files"))
    }

    /// Checks that the data of these snapshots exists and reads a random `read_percent` of it. Returns every
    /// snapshot that references data found to be damaged, in the given order.
    ///
    /// # Errors
    /// A backend failure that outlasts the wait for an outage is an error, never damage.
    fn verify(&self, snapshots: &[SnapshotInfo], read_percent: u8) -> Result<Vec<Damage>, EngineError>;

    /// Checks against the storage's listing that the data of `paths` exists, and reads a part of it. Paths that a
    /// sample covers completely are only read. No paths select the whole snapshot, and an absent path is ignored.
    ///
    /// # Errors
    /// [`ErrorClass::Damaged`] if data is missing or corrupt, and [`ErrorClass::Failed`] if a restore would reject a listing.
    /// Otherwise as for a restore that reads the data, including its wait for an outage to end.
    fn check_data(
        &self,
        _snapshot: &SnapshotInfo,
        _paths: &[String],
        _read: DataToRead<'_>,
    ) -> Result<(), EngineError> {
        Err(files::failed("the engine cannot check a backup's data"))
    }

    /// Makes later reads see what the storage has now, and not an index, listing or chunk that was cached before.
    ///
    /// # Errors
    /// If the cache directory cannot be changed.
    fn drop_caches(&mut self) -> Result<(), EngineError> {
        Ok(())
    }

    /// Removes damaged data from the index, so that a backup that reads every file uploads it again. Readable data is
    /// never removed. Returns false if the engine cannot repair this kind of damage.
    ///
    /// # Errors
    /// If the storage fails. A part of the index may have been updated.
    fn repair_index(&self, _scope: RepairScope) -> Result<bool, EngineError> {
        Ok(false)
    }

    /// Frees unreferenced data, within the safety margins that concurrent backups need.
    ///
    /// # Errors
    /// Kopia fails without changes if the recorded owner is not `maintainer` (`None`: the default owner), or
    /// if maintenance would delete unrelated objects.
    fn reclaim(&mut self, effort: Effort, maintainer: Option<&str>) -> Result<Reclaimed, EngineError>;

    /// The maintenance owner, or `None` if the format records none.
    ///
    /// # Errors
    /// If the repository cannot be read.
    fn maintainer(&self) -> Result<Option<Maintainer>, EngineError>;

    /// Overwrites the maintenance owner. Does nothing if the format records none.
    ///
    /// # Errors
    /// If the name is invalid, the repository cannot be written, or another client sets the owner at the same time.
    fn set_maintainer(&mut self, name: &str) -> Result<(), EngineError>;

    /// Applies the engine's configured repository parameters where they differ.
    ///
    /// # Errors
    /// If the repository cannot be written, or a parameter is rejected or has no effect.
    fn apply_parameters(&self) -> Result<(), EngineError> {
        Ok(())
    }

    /// The Object Lock setting that is stored in the repository itself: the mode, and for how many seconds new objects are
    /// locked. `None` if the repository is not in S3, or locks nothing.
    ///
    /// # Errors
    /// If the repository cannot be read.
    fn stored_locks(&self) -> Result<Option<(String, u64)>, EngineError> {
        Ok(None)
    }

    /// Extends the Object Lock of all data, and returns the time at which the locks now end. The period is that of the engine's
    /// settings. If these have none, it is that of [`Self::stored_locks`]. `None` if neither has a period.
    ///
    /// # Errors
    /// If the storage fails or rejects a lock, or the timeout passes. Some locks may have been extended.
    fn extend_locks(&self, _timeout: std::time::Duration) -> Result<Option<Timestamp>, EngineError> {
        Ok(None)
    }

    /// The sources whose kopia policy expires snapshots, so that a backup by another client would delete
    /// older ones. Always empty for Restic.
    ///
    /// # Errors
    /// If the policies cannot be read, or if no such source was found but some sources could not be checked.
    fn expiring(&self, _sources: &[SourceId]) -> Result<Vec<SourceId>, EngineError> {
        Ok(Vec::new())
    }

    /// The operations that only kopia has. `None` for other engines.
    fn as_kopia(&mut self) -> Option<&mut kopia::Connection> {
        None
    }

    /// The number of active index blobs, each of which a new client has to download. `None` for Restic.
    ///
    /// # Errors
    /// If the indexes cannot be listed.
    fn index_blobs(&self) -> Result<Option<u64>, EngineError> {
        Ok(None)
    }

    /// Divides the stored bytes of each group, after deduplication and compression, among its snapshots, by id. A snapshot
    /// gets the data that no earlier member of its group has, so other groups never affect the result. Reads only
    /// metadata. Omits the groups that are damaged or exceed `timeout`.
    fn measure(
        &self,
        _groups: &[Vec<&SnapshotInfo>],
        _timeout: std::time::Duration,
    ) -> BTreeMap<SnapshotId, u64> {
        BTreeMap::new()
    }

    /// Bytes that the repository occupies in storage.
    ///
    /// # Errors
    /// If the storage cannot be listed.
    fn stored_bytes(&self) -> Result<u64, EngineError>;
}

/// Combines the contents or names of files into an [`Engine::fingerprint`].
fn fingerprint(parts: &[Vec<u8>]) -> String {
    let digests: Vec<u8> = parts.iter().flat_map(Sha256::digest).collect();
    BASE64_STANDARD.encode(Sha256::digest(digests))
}

/// Sizes the global thread pool to the cgroup's CPU limit and stops panics in it from aborting the process.
/// Call once at startup.
pub fn init_thread_pool() {
    let threads = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let pool = rayon::ThreadPoolBuilder::new()
        .num_threads(threads)
        // The panic message is already on stderr, and callers detect the unfinished work.
        .panic_handler(|_| eprintln!("a worker thread of the engine panicked"));

    if pool.build_global().is_err() {
        eprintln!("cannot resize the engine's thread pool: it is already running");
    }
}
