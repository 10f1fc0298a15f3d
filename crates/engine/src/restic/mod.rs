//! The Restic engine, which reads and writes restic repositories in process with rustic_core.
//!
//! No cache outlasts a Job. The unique id is the id in the repository's config file. Operations that
//! change the repository hold a restic lock. All others write nothing, so they work on read-only and full storage.

mod amend;
mod backup;
mod backup_index;
mod block;
mod bucket;
mod checked_prune;
mod cipher;
mod convert;
mod files;
mod index;
mod layout;
mod listing;
mod local;
mod lock;
mod maintenance;
mod needed;
mod node;
mod progress;
mod reader;
mod source_errors;
mod storage;
mod tree;
mod tree_cache;
mod verify;
mod writer;

use crate::backup::request;
use crate::{
    BackupRequest, Damage, Effort, Engine, EngineError, ErrorClass, KnownSnapshots, Listing, Location,
    Maintainer, Password, PinChange, ProgressCounter, Reclaimed, RepairScope, Repository, RestoreOptions,
    RestorePlan, SnapshotInfo, SourceId,
};
use convert::failed;
use holdfast_protocol::ids::{RepositoryId, SnapshotId};
use layout::Contents;
use lock::LockPurpose;
use parking_lot::Mutex;
use rustic_core::repofile::{ConfigFile, RepoFile, SnapshotFile, SnapshotId as RusticSnapshotId};
use rustic_core::{
    ConfigOptions, Credentials, FileType, Id, KeyOptions, OpenStatus, RepositoryBackends, RepositoryOptions,
    RusticResult, WriteBackend,
};
use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use storage::Storage;

/// The Restic engine. It has no settings.
#[derive(Debug, Clone, Copy, Default)]
pub struct Restic;

type Opened = rustic_core::Repository<OpenStatus>;

struct Connection {
    storage: Storage,
    unique_id: RepositoryId,
    opened: Opened,
    opened_at: Instant,
    backup_progress: ProgressCounter,
    /// The listing before a backup. Snapshot files never change, so later listings download only the new files.
    before_backup: Listing,
    /// The snapshot files that this listing omitted, and that the backup therefore never reads.
    skipped: BTreeSet<RusticSnapshotId>,
    shared_index: Mutex<Weak<index::LoadedIndex>>,
}

/// Turns a panic inside rustic into an error.
fn catch_panic<T>(context: &str, call: impl FnOnce() -> Result<T, EngineError>) -> Result<T, EngineError> {
    catch_unwind(AssertUnwindSafe(call)).unwrap_or_else(|payload| {
        Err(EngineError::new(
            ErrorClass::Failed,
            context,
            format!("the engine panicked: {}", panic_text(payload.as_ref())),
            "Please report this bug",
        ))
    })
}

fn panic_text(payload: &(dyn Any + Send)) -> String {
    payload
        .downcast_ref::<&str>()
        .map(|s| (*s).to_owned())
        .or_else(|| payload.downcast_ref::<String>().cloned())
        .unwrap_or_else(|| "no text".to_owned())
}

impl Engine for Restic {
    fn open(&self, at: &Location, password: &Password) -> Result<Box<dyn Repository>, EngineError> {
        const CONTEXT: &str = "cannot open the repository";
        catch_panic(CONTEXT, || {
            let storage = Storage::at(CONTEXT, at)?;
            check_contents(CONTEXT, &storage.inspect(CONTEXT)?)?;

            let backend = storage.backend().map_err(|e| failed(CONTEXT, &e))?;
            let credentials = Credentials::password(password.expose());
            let opened = unopened(Arc::clone(&backend)).and_then(|r| r.open(&credentials));
            if opened.is_err() && backend.list(FileType::Key).is_ok_and(|keys| keys.is_empty()) {
                return Err(EngineError::new(
                    ErrorClass::Damaged,
                    CONTEXT,
                    "the repository has no key files",
                    "Restore the `keys` directory from a copy of the repository",
                ));
            }

            let opened = opened.map_err(|e| open_failed(CONTEXT, &e))?;
            let opened: Box<dyn Repository> = Box::new(connection(storage, opened));
            Ok(opened)
        })
    }

    fn initialize(&self, at: &Location, password: &Password) -> Result<Box<dyn Repository>, EngineError> {
        const CONTEXT: &str = "cannot create the repository";
        catch_panic(CONTEXT, || {
            let storage = Storage::at(CONTEXT, at)?;
            let _lock = storage.prepare(CONTEXT)?;

            let backend = storage.backend().map_err(|e| failed(CONTEXT, &e))?;
            let credentials = Credentials::password(password.expose());
            let opened = unopened(backend)
                .and_then(|r| r.init(&credentials, &KeyOptions::default(), &ConfigOptions::default()))
                .map_err(|e| failed(CONTEXT, &e))?;
            let opened: Box<dyn Repository> = Box::new(connection(storage, opened));
            Ok(opened)
        })
    }

    fn fingerprint(&self, at: &Location) -> Option<String> {
        Storage::at("cannot probe the repository", at).ok()?.fingerprint()
    }
}

/// Fails unless the location has a repository.
fn check_contents(context: &str, contents: &Contents) -> Result<(), EngineError> {
    match contents {
        Contents::Repository => Ok(()),
        Contents::Empty => Err(EngineError::new(
            ErrorClass::NotInitialized,
            context,
            "the location contains no repository",
            "Check spec.backend, or set spec.create.enabled to create a repository",
        )),
        Contents::Foreign(_) => Err(EngineError::new(
            ErrorClass::NotInitialized,
            context,
            "the location contains other files but no restic repository",
            "Check spec.engine and spec.backend. A new repository needs an empty location",
        )),
        Contents::LostConfig => Err(EngineError::new(
            ErrorClass::Damaged,
            context,
            "the location has repository data but `config` is missing",
            "Restore that file from a copy of the repository",
        )),
    }
}

fn replaced(context: &str, why: String) -> EngineError {
    let advice = "Put the original repository back, or create a new Repository object for this one";
    EngineError::new(ErrorClass::Replaced, context, why, advice)
}

fn unopened(backend: Arc<dyn WriteBackend>) -> RusticResult<rustic_core::Repository<()>> {
    let mut options = RepositoryOptions::default();
    options.no_cache = true;
    rustic_core::Repository::new(&options, &RepositoryBackends::new(backend, None))
}

fn open_failed(context: &str, error: &rustic_core::RusticError) -> EngineError {
    if error.is_incorrect_password() {
        return EngineError::new(
            ErrorClass::InvalidPassword,
            context,
            "wrong password",
            "Check the Secret and key named in spec.encryption.passwordSecretRef",
        );
    }
    failed(context, error)
}

fn connection(storage: Storage, opened: Opened) -> Connection {
    Connection {
        storage,
        unique_id: opened.config().id.to_hex().as_str().into(),
        opened,
        opened_at: Instant::now(),
        backup_progress: ProgressCounter::default(),
        before_backup: Listing::default(),
        skipped: BTreeSet::new(),
        shared_index: Mutex::default(),
    }
}

#[cfg(test)]
fn connection_for_tests(at: &Path, password: &Password) -> Connection {
    let storage = Storage::Directory(at.to_owned());
    let opened = storage
        .backend()
        .and_then(unopened)
        .and_then(|repository| repository.open(&Credentials::password(password.expose())));
    match opened {
        Ok(opened) => connection(storage, opened),
        Err(error) => panic!("{}", convert::reason(&error)),
    }
}

fn hex(id: RusticSnapshotId) -> SnapshotId {
    id.to_hex().as_str().into()
}

fn parse_id(context: &str, id: &str) -> Result<RusticSnapshotId, EngineError> {
    let parsed: Result<Id, _> = id.parse();
    parsed.map(RusticSnapshotId::from).map_err(|_| {
        let why = format!("`{id}` is not a full snapshot ID");
        let advice = "Use the 64-digit id";
        EngineError::new(ErrorClass::Failed, context, why, advice)
    })
}

impl Connection {
    /// Re-reads the config to detect a replaced repository.
    fn check_unique_id(&self, context: &str) -> Result<(), EngineError> {
        let config: ConfigFile = self
            .opened
            .get_file(&<ConfigFile as RepoFile>::Id::default())
            .map_err(|e| match convert::classify(&e) {
                ErrorClass::CredentialsRefused | ErrorClass::Unreachable | ErrorClass::RepositoryFull => {
                    failed(context, &e)
                }
                ErrorClass::InvalidPassword
                | ErrorClass::NotInitialized
                | ErrorClass::Replaced
                | ErrorClass::SourceUnreadable
                | ErrorClass::TargetUnwritable
                | ErrorClass::Damaged
                | ErrorClass::Killed
                | ErrorClass::Failed => replaced(
                    context,
                    format!(
                        "the repository config can no longer be decrypted ({})",
                        convert::reason(&e)
                    ),
                ),
            })?;

        let now = config.id.to_hex();
        if now.as_str() == self.unique_id {
            return Ok(());
        }
        let now = now.as_str();
        Err(replaced(
            context,
            format!("the repository has unique id {now}, expected {}", self.unique_id),
        ))
    }

    /// Reads one snapshot: `None` if it was deleted meanwhile, `Err(id)` if it is unreadable.
    fn read(&self, id: RusticSnapshotId) -> Option<Result<SnapshotInfo, SnapshotId>> {
        if let Some(info) = self.before_backup.find(&hex(id)) {
            return Some(Ok(info.clone()));
        }

        match self.opened.get_file::<SnapshotFile>(&id) {
            Ok(file) => Some(Ok(convert::info(hex(id), &file))),
            Err(_) => self.storage.may_exist(&hex(id)).then(|| Err(hex(id))),
        }
    }

    /// Checks the repository's unique id, and reads the snapshot files that `list` returns.
    fn read_snapshots(
        &self,
        mut list: impl FnMut() -> RusticResult<Vec<RusticSnapshotId>>,
    ) -> Result<Listing, EngineError> {
        let read = || {
            self.check_unique_id(listing::CONTEXT)?;
            let first = listing::read_all(&mut list, |id| self.read(id), hex)
                .map_err(|e| failed(listing::CONTEXT, &e))?;
            if first.unreadable.is_empty() {
                return Ok(first);
            }

            // An outage, which may be over by now, must not look like unreadable files.
            self.check_unique_id(listing::CONTEXT)?;
            let read_again = |id| match first.find(&hex(id)) {
                Some(info) => Some(Ok(info.clone())),
                None => self.read(id),
            };
            listing::read_all(&mut list, read_again, hex).map_err(|e| failed(listing::CONTEXT, &e))
        };
        catch_panic(listing::CONTEXT, || crate::outage::retry(read))
    }

    fn list_except(&self, skipped: &BTreeSet<RusticSnapshotId>) -> Result<Listing, EngineError> {
        self.read_snapshots(|| Ok(self.opened.list()?.filter(|id| !skipped.contains(id)).collect()))
    }

    /// Reads the known snapshots and those that an earlier attempt may have saved, and records all others as skipped.
    fn read_known_and_recent(&mut self, known: &KnownSnapshots) -> Result<(), EngineError> {
        let mut skipped = BTreeSet::new();
        let listing = self.read_snapshots(|| {
            let mut selected = Vec::new();
            for (id, modified) in self.storage.list_with_times(FileType::Snapshot.dirname())? {
                let id = RusticSnapshotId::from(id);
                if modified >= known.attempted_since || known.ids.contains(&hex(id)) {
                    selected.push(id);
                } else {
                    skipped.insert(id);
                }
            }
            Ok(selected)
        })?;

        self.before_backup = listing;
        self.skipped = skipped;
        Ok(())
    }

    /// Opens the repository through `backend`, reusing the master key to skip key derivation.
    fn reopen(&self, backend: Arc<dyn WriteBackend>) -> RusticResult<Opened> {
        let options = RepositoryOptions::default().no_cache(true);
        let bars = progress::ByteProgress(self.backup_progress.clone());
        rustic_core::Repository::new_with_progress(&options, &RepositoryBackends::new(backend, None), bars)?
            .open(&Credentials::Masterkey(self.opened.key()))
    }

    /// Saves the changed snapshot under a new id, checks that it is listed, then deletes the old one.
    fn set_pin(
        &self,
        context: &str,
        writable: &Opened,
        id: RusticSnapshotId,
        change: PinChange,
    ) -> Result<(), EngineError> {
        let Ok(old) = self.opened.get_file::<SnapshotFile>(&id) else {
            if !self.storage.may_exist(&hex(id)) {
                return Err(request::unknown_snapshot(context, &hex(id)));
            }
            return Err(EngineError::new(
                ErrorClass::Unreachable,
                context,
                format!("backup {} is unreadable", hex(id)),
                "Check the repository's storage; the operation is retried",
            ));
        };
        let Some(new) = convert::with_pin(id, &old, change) else {
            return Ok(());
        };

        let wanted = convert::info(SnapshotId::default(), &new);
        writable
            .save_snapshots(vec![new])
            .map_err(|e| failed(context, &e))?;
        self.storage.sync(context)?;

        let listing = self.list()?;
        let is_listed = listing.snapshots.iter().any(|found| {
            let without_id = SnapshotInfo {
                id: SnapshotId::default(),
                ..found.clone()
            };
            without_id == wanted
        });
        if !is_listed {
            let why = "the rewritten backup is not listed, so the original was kept";
            let advice = "Check the repository's storage; the operation is retried";
            return Err(EngineError::explained(ErrorClass::Failed, context, why, advice));
        }

        writable
            .delete_snapshots(&[id])
            .map_err(|e| failed(context, &e))?;
        self.storage.sync(context)
    }
}

impl Repository for Connection {
    fn unique_id(&self) -> &RepositoryId {
        &self.unique_id
    }

    fn fingerprint(&self) -> Option<String> {
        self.storage.fingerprint()
    }

    fn list(&self) -> Result<Listing, EngineError> {
        self.list_except(&BTreeSet::new())
    }

    fn list_source(&self, _source: &SourceId) -> Result<Listing, EngineError> {
        self.list_except(&self.skipped)
    }

    fn list_including(&self, source: &SourceId, ids: &[&SnapshotId]) -> Result<Listing, EngineError> {
        let files: BTreeSet<_> = ids.iter().flat_map(|id| parse_id(listing::CONTEXT, id)).collect();
        let listing = self.read_snapshots(|| Ok(files.iter().copied().collect()))?;
        if listing.has_all(source, ids) {
            Ok(listing)
        } else {
            self.list()
        }
    }

    fn list_before_backup(
        &mut self,
        source: &SourceId,
        known: Option<&KnownSnapshots>,
    ) -> Result<Listing, EngineError> {
        if let Some(known) = known {
            self.read_known_and_recent(known)?;
        }
        if !known.is_some_and(|known| self.before_backup.has_all(source, &known.ids)) {
            self.before_backup = self.list()?;
            self.skipped.clear();
        }
        Ok(self.before_backup.clone())
    }

    fn survey_and_back_up(
        &mut self,
        requests: &[BackupRequest],
        prepare: crate::backup::survey::Prepare<'_>,
        taken: &mut dyn FnMut(usize, &SnapshotInfo),
    ) -> Result<(), EngineError> {
        if requests.is_empty() {
            return Ok(());
        }

        self.with_lock(backup::CONTEXT, LockPurpose::Backup, |writer| {
            self.storage
                .with_cached_index(|| self.back_up_all(writer, requests, prepare, taken))
        })
    }

    fn delete(&self, ids: &[SnapshotId]) -> Result<(), EngineError> {
        const CONTEXT: &str = "cannot delete backups";

        let mut parsed = BTreeSet::new();
        for id in ids {
            parsed.insert(parse_id(CONTEXT, id)?);
        }
        let parsed: Vec<RusticSnapshotId> = parsed.into_iter().collect();

        self.with_lock(CONTEXT, LockPurpose::Delete, |writer| {
            self.reopen(writer.clone())
                .and_then(|writable| writable.delete_snapshots(&parsed))
                .map_err(|e| failed(CONTEXT, &e))?;
            self.storage.sync(CONTEXT)
        })
    }

    fn pin(&self, id: &SnapshotId, change: PinChange) -> Result<(), EngineError> {
        const CONTEXT: &str = "cannot pin or unpin the backup";
        let parsed = parse_id(CONTEXT, id)?;
        self.with_lock(CONTEXT, LockPurpose::Pin, |writer| {
            let writable = self.reopen(writer.clone()).map_err(|e| failed(CONTEXT, &e))?;
            self.set_pin(CONTEXT, &writable, parsed, change)
        })
    }

    fn plan_restore(
        &self,
        snapshot: &SnapshotInfo,
        to: &Path,
        options: &RestoreOptions,
        meter: &ProgressCounter,
    ) -> Result<RestorePlan<'_>, crate::PlanError> {
        use crate::files::CONTEXT;
        let source = crate::outage::retry(|| {
            let (source, checked) =
                crate::threads::join(|| reader::Blobs::open(self), || self.check_unique_id(CONTEXT));
            checked.and(source)
        })?;
        let layout = catch_panic(CONTEXT, || source.layout(snapshot, to))?;

        RestorePlan::new(Box::new(source), layout, snapshot, to, options, meter)
    }

    fn track_backups(&mut self, counter: ProgressCounter) {
        self.backup_progress = counter;
    }

    fn reader(&self) -> Result<Box<dyn crate::source::Source + '_>, EngineError> {
        Ok(Box::new(reader::Blobs::open(self)?))
    }

    fn verify(&self, snapshots: &[SnapshotInfo], read_percent: u8) -> Result<Vec<Damage>, EngineError> {
        catch_panic(verify::CONTEXT, || self.find_damage(snapshots, read_percent))
    }

    fn check_data(
        &self,
        snapshot: &SnapshotInfo,
        paths: &[String],
        read: crate::DataToRead<'_>,
    ) -> Result<(), EngineError> {
        let source = crate::outage::retry(|| reader::Blobs::open(self))?;
        crate::check::check_data(&source, snapshot, paths, read)
    }

    fn repair_index(&self, scope: RepairScope) -> Result<bool, EngineError> {
        // The index can omit only whole packs, and a corrupt pack also has readable data.
        if scope == RepairScope::MissingAndCorrupt {
            return Ok(false);
        }
        self.remove_missing_packs_from_index()
    }

    fn reclaim(&mut self, effort: Effort, _maintainer: Option<&str>) -> Result<Reclaimed, EngineError> {
        self.prune(effort, maintenance::safety_period())
    }

    fn maintainer(&self) -> Result<Option<Maintainer>, EngineError> {
        Ok(None)
    }

    fn set_maintainer(&mut self, _name: &str) -> Result<(), EngineError> {
        Ok(())
    }

    fn measure(&self, groups: &[Vec<&SnapshotInfo>], timeout: Duration) -> BTreeMap<SnapshotId, u64> {
        crate::check::measure(|| reader::Blobs::open(self), groups, timeout)
    }

    fn stored_bytes(&self) -> Result<u64, EngineError> {
        const CONTEXT: &str = "cannot read the repository size";
        catch_panic(CONTEXT, || self.pack_bytes().map_err(|e| failed(CONTEXT, &e)))
    }
}
