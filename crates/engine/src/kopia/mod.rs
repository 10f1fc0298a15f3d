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
mod connect;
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
mod snapshots;
#[cfg(test)]
mod transcript_tests;
mod unchanged;
mod verify;

use crate::backup::survey::Prepare;
use crate::backup::{missing_files, request};
use crate::{
    BackupRequest, Damage, Effort, EngineError, Listing, Location, Maintainer, PIN, Password, PinChange,
    ProgressCounter, Reclaimed, RepairScope, Repository, RestoreOptions, RestorePlan, SnapshotInfo, SourceId,
};
pub use cache::Cache;
pub use command::BINARY_VARIABLE;
use command::{Access, Call, Session};
use connect::OPEN_CONTEXT;
use holdfast_kopia_format::Keys;
use holdfast_protocol::ids::{RepositoryId, SnapshotId};
use holdfast_protocol::work::{KopiaFormat, Throttle, VerifyTuning};
use jiff::Timestamp;
pub use layout::FORMAT;
pub use replica::{BlobTimes, Blobs, Replica};
use snapshots::{LIST, check_manifest_ids};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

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
        missing_files(&snapshot.tags) > 0
    }

    fn check_safety_backup(&self, source: &SourceId, root: &Path) -> Result<(), EngineError> {
        self.check_exclusions(source, root)
    }

    fn read_first(&mut self, request: &BackupRequest) -> Result<Option<String>, EngineError> {
        self.take_first_reading(request)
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
