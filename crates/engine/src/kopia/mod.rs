//! The Kopia engine. It writes a [`backup`] itself, and restores and checks through its [`reader`]. The official kopia CLI, as a
//! child process, makes every other change to a repository.
//!
//! - Reads use a read-only connection, and neither index lists nor the format blob are cached.
//! - Only full manifest ids from a fresh listing are passed to `snapshot delete`.
//! - kopia's own retention and automatic maintenance are disabled for Holdfast's sources.
//! - Exit code 0 is not proof: a new snapshot is reported only after it was read back from the storage.
//!
//! kopia can lose a deletion when another client writes concurrently. The caller must keep writers out
//! and confirm deletions with a later listing.

mod backup;
mod cache;
mod classify;
mod command;
mod entry;
mod foreign_objects;
mod format;
mod format_blob;
#[cfg(test)]
mod fuzz_tests;
mod incomplete;
mod late_tags;
mod layout;
mod listing;
mod maintenance;
mod memory;
mod metadata;
mod output;
mod policy;
mod probe;
mod reader;
mod repair;
mod replica;
mod restore;
mod server;
#[cfg(test)]
mod transcript_tests;
mod unchanged;
mod verify;

use crate::backup::survey::Prepare;
use crate::backup::{missing, request};
use crate::{
    BackupRequest, Damage, Effort, Engine, EngineError, ErrorClass, Listing, Location, Maintainer, PIN,
    Password, PinChange, ProgressCounter, Reclaimed, RepairScope, Repository, RestoreOptions, RestorePlan,
    SnapshotInfo, SourceId,
};
pub use cache::Cache;
use classify::CommandPhase;
pub use command::BINARY_VARIABLE;
use command::{Access, Call, Session};
use holdfast_kopia_format::{FORMAT_BLOB, Keys};
use holdfast_protocol::ids::{RepositoryId, SnapshotId};
use holdfast_protocol::work::{KopiaFormat, Throttle, VerifyTuning};
use jiff::Timestamp;
use layout::Contents;
pub use layout::FORMAT;
use output::{Manifests, Row, Status};
pub use replica::{BlobTimes, Blobs, Replica};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

const IDS_PER_CALL: usize = 200;

const OPEN_CONTEXT: &str = "cannot open the repository";

const LIST: [&str; 5] = [
    "snapshot",
    "list",
    "--json",
    "--no-retention",
    "--log-level=error",
];

/// Flags of every connection: no caching of mutable state, and the same `user@host` in every Job because
/// kopia ties maintenance ownership to it.
const CONNECTION: [&str; 5] = [
    "--max-list-cache-duration=0s",
    "--disable-repository-format-cache",
    "--no-check-for-updates",
    "--override-username=holdfast",
    "--override-hostname=holdfast",
];

/// The Kopia engine and its settings.
#[derive(Debug, Clone, Default)]
pub struct Kopia {
    /// `None` finds the binary through [`BINARY_VARIABLE`] or `PATH`.
    pub binary: Option<PathBuf>,
    /// `None` uses kopia's default sizes.
    pub cache: Option<Cache>,
    /// The format of a new repository, and the parameters that [`Repository::apply_parameters`] sets.
    pub format: KopiaFormat,
    /// Limits the bandwidth of the commands that move data.
    pub throttle: Throttle,
    /// Whether backups read the volumes of tenants who must not obtain the repository's keys or each other's data.
    pub central: bool,
    /// Whether [`Engine::open`] checks the password and writes kopia's config file itself where it can. It then starts no
    /// process, and so does not prove that kopia can open the repository.
    pub connects_on_demand: bool,
    /// Whether the caller creates a repository that [`Engine::open`] does not find. kopia then need not confirm that there
    /// is none, because it creates one only in empty storage.
    pub may_create: bool,
    /// The clock that dates what a backup writes, and decides when it saves a checkpoint. `None` is the system's.
    pub clock: Option<fn() -> Timestamp>,
}

/// An open kopia repository.
pub struct Connection {
    session: Session,
    settings: Kopia,
    at: Location,
    unique_id: RepositoryId,
    /// The blob from which `unique_id` was read.
    format_blob: Vec<u8>,
    backup_progress: Option<ProgressCounter>,
    tuning: VerifyTuning,
    /// The result of [`Repository::list_before_backup`], until the backup takes it.
    listed: Option<listing::SourceState>,
    /// The listing that has confirmed the last backup, until [`Repository::list_after_backup`] takes it.
    listed_after: Option<Listing>,
    /// Whether Holdfast's reader assists a backup, and shares its downloads with kopia.
    shares_cache: bool,
    password: Password,
    keys: OnceLock<Result<Keys, holdfast_kopia_format::Error>>,
    direct: OnceLock<reader::Direct>,
    /// Held while `direct` is opened, which can fail.
    opening_direct: parking_lot::Mutex<()>,
}

impl Engine for Kopia {
    fn open(&self, at: &Location, password: &Password) -> Result<Box<dyn Repository>, EngineError> {
        if let Some(path) = at.directory() {
            check_directory(OPEN_CONTEXT, path)?;
        }

        let mut connection = Connection::new(self, at, password)?;
        let has_earlier_cache = connection.local_cache().index_bytes() > 0;

        if self.connects_on_demand
            && let Some(config) = connection.read_only_config()
            && connection.unlock_without_kopia()
        {
            connection.session.connect_on_demand(config);
        } else {
            // Only kopia reports why a repository cannot be opened.
            connection.probe(OPEN_CONTEXT)?;
            connection.open(OPEN_CONTEXT, CommandPhase::Connecting)?;
            connection.record_unique_id(OPEN_CONTEXT)?;
        }

        if has_earlier_cache {
            connection.clean_cache()?;
        }
        Ok(Box::new(connection))
    }

    fn initialize(&self, at: &Location, password: &Password) -> Result<Box<dyn Repository>, EngineError> {
        const CONTEXT: &str = "cannot create the repository";

        let mut connection = Connection::new(self, at, password)?;
        let _lock = match at.directory() {
            Some(path) => {
                // Checked before anything is written, and again under the lock.
                layout::inspect(path)?;
                let lock = crate::backend::lock::creation(CONTEXT, path)?;
                layout::prepare(path)?;
                Some(lock)
            }
            // kopia itself rejects a non-empty prefix.
            None => None,
        };

        let mut arguments = connection.connection_arguments("create");
        arguments.extend(format::create_flags(&self.format));
        let call = Call::new(CONTEXT, Access::ReadWrite, arguments);
        let result = connection.session.run(&call)?;
        if !result.success {
            return Err(if at.directory().is_none() && result.stderr.contains(NOT_EMPTY) {
                prefix_not_empty(CONTEXT, at)
            } else {
                classify::failed(CONTEXT, CommandPhase::Connecting, &result)
            });
        }

        connection.shorten_epochs();
        connection.session.derive_read_only(CONTEXT)?;
        connection.record_unique_id(CONTEXT)?;
        Ok(Box::new(connection))
    }

    fn fingerprint(&self, at: &Location) -> Option<String> {
        format_blob::fingerprint(at)
    }
}

/// kopia's error when `repository create` finds existing objects.
const NOT_EMPTY: &str = "found existing data in storage location";

/// The prefix has objects but no repository. Only a user can tell an interrupted creation (kopia writes
/// `kopia.blobcfg` first and `kopia.repository` last) from a repository that lost its format blob.
fn prefix_not_empty(context: &str, at: &Location) -> EngineError {
    let why = format!("{at} already contains objects");
    let prefix = at.prefix();
    let advice = format!(
        "List the objects: if `{prefix}kopia.blobcfg` is the only one, an earlier creation was \
         interrupted and you can delete it. Otherwise delete nothing: check spec.engine and the last slash of \
         the prefix, or restore `{prefix}kopia.repository` from a copy. Choose another prefix only if the objects \
         are not backups"
    );
    EngineError::new(ErrorClass::Failed, context, why, &advice)
}

fn check_directory(context: &str, path: &Path) -> Result<(), EngineError> {
    match layout::inspect(path)? {
        Contents::Repository => Ok(()),
        Contents::Absent | Contents::Empty => Err(EngineError::new(
            ErrorClass::NotInitialized,
            context,
            "the directory contains no repository",
            classify::advice(ErrorClass::NotInitialized),
        )),
        Contents::Foreign(_) => Err(EngineError::new(
            ErrorClass::NotInitialized,
            context,
            "the directory contains other files but no kopia repository",
            "Check spec.engine and spec.backend. A new repository needs an empty directory",
        )),
        Contents::LostFormat => Err(EngineError::new(
            ErrorClass::Damaged,
            context,
            "the directory has repository data but `kopia.repository.f` is missing",
            "Restore that file from a copy of the repository",
        )),
    }
}

impl Connection {
    fn new(engine: &Kopia, at: &Location, password: &Password) -> Result<Self, EngineError> {
        let at = match at.directory() {
            Some(path) => Location::Directory(std::path::absolute(path).map_err(|cause| {
                EngineError::new(
                    ErrorClass::Failed,
                    OPEN_CONTEXT,
                    cause,
                    "Check the repository's path",
                )
            })?),
            // Without the region, every kopia process asks for it, and `format_blob` signs for the wrong one.
            None => at.with_region(),
        };

        let binary = engine.binary.clone().map_or_else(command::find, Ok)?;
        let cache_dir = engine.cache.as_ref().and_then(|cache| cache.directory.clone());
        let mut session = Session::new(binary, password, &at, cache_dir)?;
        session.throttle = engine.throttle;

        Ok(Self {
            session,
            settings: engine.clone(),
            at,
            unique_id: RepositoryId::default(),
            format_blob: Vec::new(),
            backup_progress: None,
            tuning: VerifyTuning::default(),
            listed: None,
            listed_after: None,
            shares_cache: false,
            password: password.clone(),
            keys: OnceLock::new(),
            direct: OnceLock::new(),
            opening_direct: parking_lot::Mutex::default(),
        })
    }

    /// Arguments of `repository connect` and `repository create`.
    fn connection_arguments(&self, verb: &str) -> Vec<OsString> {
        let mut arguments = self.location_arguments(verb);
        arguments.extend(CONNECTION.map(Into::into));
        arguments.extend(self.settings.cache.iter().flat_map(Cache::arguments));
        arguments
    }

    fn location_arguments(&self, verb: &str) -> Vec<OsString> {
        let mut arguments: Vec<OsString> = ["repository", verb].map(Into::into).into();
        arguments.extend_from_slice(&self.session.storage.arguments);
        arguments
    }

    /// The config file that [`Self::open`] would leave, with the settings of [`CONNECTION`] (kopia's `repo.LocalConfig`).
    fn read_only_config(&self) -> Option<Value> {
        Some(json!({
            "storage": self.at.kopia_config()?,
            "caching": self.cache_config(),
            "hostname": "holdfast",
            "username": "holdfast",
            "readonly": true,
            "formatBlobCacheDuration": -1,
        }))
    }

    /// Connects for reading.
    fn open(&self, context: &str, phase: CommandPhase) -> Result<(), EngineError> {
        let mut call = Call::new(context, Access::ReadOnly, self.connection_arguments("connect"));
        call.arguments.push("--readonly".into());
        self.session.run_in(phase, &call).map(drop)
    }

    /// Fails fast on a missing directory, where kopia would retry for minutes.
    fn require_repository(&self) -> Result<(), EngineError> {
        self.at.directory().map_or(Ok(()), layout::require_repository)
    }

    fn clock(&self) -> fn() -> Timestamp {
        self.settings.clock.unwrap_or(Timestamp::now)
    }

    fn check_writable(&self, context: &str) -> Result<(), EngineError> {
        if self.at.point_in_time().is_some() {
            return Err(EngineError::new(
                ErrorClass::Failed,
                context,
                "spec.backend.s3.pointInTime makes the repository read-only",
                "Use this repository only for restores",
            ));
        }
        Ok(())
    }

    /// Creates the writable connection, unless it exists.
    fn connect_for_writing(&self, context: &str) -> Result<(), EngineError> {
        self.check_writable(context)?;
        if self.session.connected(Access::ReadWrite) {
            return Ok(());
        }
        self.session
            .derive_connection(context, Access::ReadWrite, |config| {
                config.remove("readonly");
            })
    }

    /// Records the unique id, and returns true, if the engine can read and decrypt the format blob itself.
    fn unlock_without_kopia(&mut self) -> bool {
        let Some(found) = format_blob::read_with_id(&self.at) else {
            return false;
        };
        (self.format_blob, self.unique_id) = found;
        self.keys().is_ok()
    }

    fn record_unique_id(&mut self, context: &str) -> Result<(), EngineError> {
        (self.format_blob, self.unique_id) = match format_blob::read_with_id(&self.at) {
            Some(found) => found,
            None => self.show_format_blob(context, CommandPhase::Connecting)?,
        };
        Ok(())
    }

    /// Lets kopia read the format blob, and returns it with the unique id.
    fn show_format_blob(
        &self,
        context: &str,
        phase: CommandPhase,
    ) -> Result<(Vec<u8>, RepositoryId), EngineError> {
        let call = Call::new(context, Access::ReadOnly, ["blob", "show", FORMAT_BLOB]);
        let blob = self.session.run_in(phase, &call)?.stdout;
        let id = format_blob::parse(&blob)
            .ok_or_else(|| output::unsupported_version(context, "kopia reported no unique id"))?;

        // A past state gets its own id. Otherwise its listing would be applied to the live repository's Snapshots.
        let id = match self.at.point_in_time() {
            Some(time) => format!("{id}-{}", time.as_second()).into(),
            None => id,
        };
        Ok((blob, id))
    }

    /// The repository's parameters. kopia also asks for the storage's capacity, which some SFTP servers cannot report, so
    /// only optional settings may depend on this.
    fn status(&self, context: &str) -> Result<Status, EngineError> {
        let call = Call::new(context, Access::ReadOnly, ["repository", "status", "--json"]);
        output::parse(context, &self.session.run_checked(&call)?.stdout)
    }

    /// Re-reads the unique id to detect a replaced repository.
    fn check_unique_id(&self, context: &str) -> Result<(), EngineError> {
        if format_blob::unique_id(&self.at).is_some_and(|now| now == self.unique_id) {
            return Ok(());
        }
        self.check_through_kopia(context)
    }

    /// Like [`Self::check_unique_id`], and proves that kopia can open the repository.
    fn check_through_kopia(&self, context: &str) -> Result<(), EngineError> {
        let (_, now) = self.show_format_blob(context, CommandPhase::Working)?;
        if now == self.unique_id {
            return Ok(());
        }

        Err(EngineError::new(
            ErrorClass::Replaced,
            context,
            format!("the repository has unique id {now}, expected {}", self.unique_id),
            classify::advice(ErrorClass::Replaced),
        ))
    }

    fn check_reachable(&self) -> Result<(), EngineError> {
        self.require_repository()?;
        self.check_through_kopia("cannot read the repository")
    }

    fn open_reader(&self) -> Result<reader::KopiaSource<'_>, EngineError> {
        reader::KopiaSource::new(self, &RestoreOptions::default())
    }

    /// Tells an outage, which may be over by now, from damage, after kopia has failed to read an object.
    fn explain_read_error(&self, error: EngineError) -> EngineError {
        // The patterns start with the separator of an error chain, of which only the last part may be left.
        let chain = format!(": {}", error.why());

        if let Err(unreachable) = self.check_reachable() {
            unreachable
        } else if classify::is_damage(&chain) {
            EngineError::damaged(error.why())
        } else {
            error
        }
    }

    /// Lists the snapshots of `scope`, which is `--all` or a source. kopia adds those of the source's parent paths.
    fn checked_manifests(&self, scope: &str) -> Result<Manifests, EngineError> {
        const CONTEXT: &str = "cannot list backups";

        self.require_repository()?;
        let manifests = self.list_manifests(CONTEXT, &[scope])?;
        let listing = &manifests.listing;
        if listing.snapshots.is_empty() && listing.unreadable.is_empty() {
            self.check_empty(CONTEXT)?;
        }

        // Checked last, to prove that the listing came from the expected repository.
        self.check_unique_id(CONTEXT)?;
        Ok(manifests)
    }

    fn source_manifests(&self, source: &SourceId) -> Result<Manifests, EngineError> {
        if !is_unambiguous(source) {
            return self.checked_manifests("--all");
        }
        self.checked_manifests(&source.to_string())
    }

    fn list_snapshots(&self, context: &str, extra: &[&str]) -> Result<Listing, EngineError> {
        Ok(self.list_manifests(context, extra)?.listing)
    }

    /// Runs `snapshot list` with additional arguments.
    fn list_manifests(&self, context: &str, extra: &[&str]) -> Result<Manifests, EngineError> {
        let mut call = Call::new(context, Access::ReadOnly, LIST.iter().chain(extra));
        call.stderr_limit = command::FULL_STDERR_LIMIT;
        let result = self.session.run_checked(&call)?;
        if result.truncated {
            let why = "kopia reported too many errors to process";
            let advice = "Check the repository with `kopia snapshot verify`";
            return Err(EngineError::new(ErrorClass::Failed, context, why, advice));
        }

        output::manifests(context, &result.stdout, &result.stderr)
    }

    /// Runs `kopia <command> list`, for blobs or indexes.
    fn ids(&self, context: &str, command: &str) -> Result<Vec<Row>, EngineError> {
        let call = Call::new(
            context,
            Access::ReadOnly,
            [command, "list", "--json", "--log-level=error"],
        );
        let result = self.session.run_checked(&call)?;
        output::parse(context, &result.stdout)
    }

    /// A repository that lost its indexes looks empty, so an empty listing is accepted only if other
    /// manifests are visible or no packs exist.
    fn check_empty(&self, context: &str) -> Result<(), EngineError> {
        // The contents with this prefix hold the manifests. `manifest list` would load and print those of every source.
        let manifests = Call::new(context, Access::ReadOnly, ["content", "list", "--prefix=m"]);
        if !self.session.run_checked(&manifests)?.stdout.is_empty() {
            return Ok(());
        }

        let packs = self
            .ids(context, "blob")?
            .iter()
            .filter(|b| b.id.starts_with(['p', 'q']))
            .count();
        if packs == 0 {
            return Ok(());
        }

        Err(EngineError::new(
            ErrorClass::Damaged,
            context,
            format!("the repository's indexes are empty although {packs} data files (packs) exist"),
            "Check that the storage is fully mounted, or restore the index directory `x` from a copy",
        ))
    }

    /// Deletes snapshots that are known to exist.
    fn delete_manifests(&self, context: &str, ids: &[SnapshotId]) -> Result<(), EngineError> {
        check_manifest_ids(context, ids)?;
        for chunk in ids.chunks(IDS_PER_CALL) {
            self.connect_for_writing(context)?;
            let arguments = ["snapshot", "delete", "--delete"]
                .into_iter()
                .chain(chunk.iter().map(SnapshotId::as_str));
            self.session
                .run_checked(&Call::new(context, Access::ReadWrite, arguments))?;
        }
        Ok(())
    }
}

/// kopia treats any other string as an object id and deletes every snapshot with that root.
fn check_manifest_ids(context: &str, ids: &[SnapshotId]) -> Result<(), EngineError> {
    let Some(id) = ids.iter().find(|id| !output::is_manifest_id(id)) else {
        return Ok(());
    };

    let why = format!("`{id}` is not a full snapshot ID");
    Err(EngineError::new(
        ErrorClass::Failed,
        context,
        why,
        "Use the 32-digit id",
    ))
}

/// Whether kopia parses `user@host:path` as this source rather than as a different source or a flag.
fn is_unambiguous(source: &SourceId) -> bool {
    is_plain_name(&source.username) && is_plain_name(&source.hostname) && !source.path.is_empty()
}

fn is_plain_name(name: &str) -> bool {
    !name.is_empty() && !name.contains(['@', ':']) && !name.starts_with('-')
}

fn validate(request: &BackupRequest) -> Result<(), EngineError> {
    request::check(request, ':')?;

    let source = &request.source;
    if !is_unambiguous(source) {
        let why = format!(
            "user `{}` or host `{}` is empty, contains `@` or `:`, or begins with `-`",
            source.username, source.hostname
        );
        return Err(request::rejected(request, why));
    }
    Ok(())
}

impl Repository for Connection {
    fn unique_id(&self) -> &RepositoryId {
        &self.unique_id
    }

    fn fingerprint(&self) -> Option<String> {
        format_blob::fingerprint(&self.at)
    }

    fn list(&self) -> Result<Listing, EngineError> {
        Ok(self.checked_manifests("--all")?.listing)
    }

    fn list_source(&self, source: &SourceId) -> Result<Listing, EngineError> {
        Ok(self.source_manifests(source)?.listing)
    }

    fn list_for_browsing(&self, source: &SourceId) -> Result<Listing, EngineError> {
        match self.source_state_without_kopia(source) {
            Some(state) => self
                .check_unique_id("cannot list backups")
                .map(|()| state.listing),
            None => self.list_source(source),
        }
    }

    fn list_including(&self, source: &SourceId, ids: &[&SnapshotId]) -> Result<Listing, EngineError> {
        let listing = self.list_directly(ids)?;
        if listing.has_all(source, ids) {
            return Ok(listing);
        }
        self.list_source(source)
    }

    fn list_before_backup(
        &mut self,
        source: &SourceId,
        _known: Option<&crate::KnownSnapshots>,
    ) -> Result<Listing, EngineError> {
        self.shares_cache = !self.settings.central;
        let state = self.source_state(source)?;
        Ok(self.listed.insert(state).listing.clone())
    }

    fn list_after_backup(&mut self, source: &SourceId) -> Result<Listing, EngineError> {
        // If no backup has taken the first listing, this Job has only checked that of an earlier attempt.
        let unused = self.listed.take().map(|state| state.listing);
        match self.listed_after.take().or(unused) {
            Some(listing) => {
                self.check_unique_id("cannot list backups")?;
                Ok(listing)
            }
            None => self.list_source(source),
        }
    }

    fn may_be_partial(&self, snapshot: &SnapshotInfo) -> bool {
        missing::recorded(&snapshot.tags) > 0
    }

    fn check_safety_backup(&self, source: &SourceId, root: &Path) -> Result<(), EngineError> {
        self.check_exclusions(source, root)
    }

    fn survey_and_back_up(
        &mut self,
        requests: &[BackupRequest],
        prepare: Prepare<'_>,
        taken: &mut dyn FnMut(usize, &SnapshotInfo),
    ) -> Result<(), EngineError> {
        for (number, request) in requests.iter().enumerate() {
            self.listed_after = None;
            taken(number, &self.back_up(request, prepare)?);
        }
        Ok(())
    }

    fn delete(&self, ids: &[SnapshotId]) -> Result<(), EngineError> {
        const CONTEXT: &str = "cannot delete backups";

        check_manifest_ids(CONTEXT, ids)?;
        if ids.is_empty() {
            return Ok(());
        }

        // A single absent id makes kopia delete none of the ids.
        let all = self.checked_manifests("--all")?;
        let present: BTreeSet<&SnapshotId> = ids.iter().filter(|id| all.listing.contains(id)).collect();
        // The metadata comes last, so that an interruption leaves no backup without it.
        let metadata = all.metadata_only_of(&present);
        let ids: Vec<SnapshotId> = present.into_iter().cloned().chain(metadata).collect();
        self.delete_manifests(CONTEXT, &ids)
    }

    fn pin(&self, id: &SnapshotId, change: PinChange) -> Result<(), EngineError> {
        const CONTEXT: &str = "cannot pin or unpin the backup";

        let listing = self.list()?;
        // kopia would take anything but a full snapshot ID for an object ID.
        let Some(found) = listing.find(id).filter(|found| output::is_manifest_id(&found.id)) else {
            return Err(request::unknown_snapshot(CONTEXT, id));
        };
        if found.pin_is_ours == (change == PinChange::Add) {
            return Ok(());
        }

        self.connect_for_writing(CONTEXT)?;
        let verb = match change {
            PinChange::Add => "--add",
            PinChange::Remove => "--remove",
        };
        let call = Call::new(CONTEXT, Access::ReadWrite, ["snapshot", "pin", id, verb, PIN]);
        self.session.run_checked(&call).map(drop)
    }

    fn plan_restore(
        &self,
        snapshot: &SnapshotInfo,
        to: &Path,
        options: &RestoreOptions,
        meter: &ProgressCounter,
    ) -> Result<RestorePlan<'_>, crate::PlanError> {
        self.plan(snapshot, to, options, meter)
    }

    fn track_backups(&mut self, counter: ProgressCounter) {
        self.backup_progress = Some(counter);
    }

    fn reader(&self) -> Result<Box<dyn crate::source::Source + '_>, EngineError> {
        Ok(Box::new(self.open_reader()?))
    }

    fn verify(&self, snapshots: &[SnapshotInfo], read_percent: u8) -> Result<Vec<Damage>, EngineError> {
        let mut damage = crate::outage::retry(|| self.find_damage(snapshots, read_percent))?;
        let mut deleted = crate::outage::retry(|| self.find_deleted_metadata(snapshots))?;
        deleted.retain(|found| damage.iter().all(|known| known.id != found.id));
        damage.extend(deleted);
        Ok(damage)
    }

    fn check_data(
        &self,
        snapshot: &SnapshotInfo,
        paths: &[String],
        read: crate::DataToRead<'_>,
    ) -> Result<(), EngineError> {
        let source = crate::outage::retry(|| self.open_reader())?;
        crate::check::check_data(&source, snapshot, paths, read)
    }

    fn drop_caches(&mut self) -> Result<(), EngineError> {
        self.shares_cache = false;
        self.direct.take();
        self.clear_cache()
    }

    fn repair_index(&self, scope: RepairScope) -> Result<bool, EngineError> {
        self.delete_unreadable_contents(scope)?;
        Ok(true)
    }

    fn reclaim(&mut self, effort: Effort, maintainer: Option<&str>) -> Result<Reclaimed, EngineError> {
        self.run_maintenance(effort, maintainer)
    }

    fn maintainer(&self) -> Result<Option<Maintainer>, EngineError> {
        self.recorded_maintainer().map(Some)
    }

    fn set_maintainer(&mut self, name: &str) -> Result<(), EngineError> {
        self.record_maintainer(name)
    }

    fn apply_parameters(&self) -> Result<(), EngineError> {
        self.set_parameters()
    }

    fn stored_locks(&self) -> Result<Option<(String, u64)>, EngineError> {
        self.stored_retention()
    }

    fn extend_locks(&self, timeout: std::time::Duration) -> Result<Option<Timestamp>, EngineError> {
        self.lock_blobs(timeout)
    }

    fn expiring(&self, sources: &[SourceId]) -> Result<Vec<SourceId>, EngineError> {
        policy::expiring(&self.session, sources)
    }

    fn as_kopia(&mut self) -> Option<&mut Connection> {
        Some(self)
    }

    fn index_blobs(&self) -> Result<Option<u64>, EngineError> {
        Ok(Some(
            self.ids("cannot count the index blobs", "index")?.len() as u64
        ))
    }

    fn measure(
        &self,
        groups: &[Vec<&SnapshotInfo>],
        timeout: std::time::Duration,
    ) -> std::collections::BTreeMap<SnapshotId, u64> {
        crate::check::measure(|| self.open_reader(), groups, timeout)
    }

    fn stored_bytes(&self) -> Result<u64, EngineError> {
        self.blob_bytes()
    }
}
