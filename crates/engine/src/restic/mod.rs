//! The Restic engine, which reads and writes restic repositories in process with rustic_core.
//!
//! Nothing is cached on disk. The unique id is the id in the repository's config file. Concurrent pruning is
//! safe only if it marks packs before deleting them (rustic without `instant_delete`).

mod block;
mod bucket;
mod convert;
mod files;
mod layout;
mod listing;
mod local;
mod maintenance;
mod measure;
mod memory_limit;
mod reader;
mod restore;
mod root_dir;
mod source_errors;
mod storage;
mod tree;
mod tree_cache;
mod verify;

use crate::{
    BackupOptions, BackupRequest, Damage, Effort, Engine, EngineError, ErrorClass, Listing, Location,
    Maintainer, Password, ProgressCounter, Reclaimed, Repository, RestoreOptions, Restored, SnapshotInfo,
    request,
};
use convert::failed;
use jiff::Timestamp;
use layout::Contents;
use rustic_core::repofile::{ConfigFile, IndexId, RepoFile, SnapshotFile, SnapshotId};
use rustic_core::{
    ConfigOptions, Credentials, Excludes, FileType, Id, IndexedIdsStatus, KeyOptions, LocalSource,
    LocalSourceFilterOptions, LocalSourceSaveOptions, OpenStatus, ParentOptions, RepositoryBackends,
    RepositoryOptions, RusticResult, WriteBackend,
};
use source_errors::{SourceErrors, WatchedSource};
use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use storage::Storage;

/// The Restic engine.
#[derive(Debug, Clone, Copy, Default)]
pub struct Restic;

type Opened = rustic_core::Repository<OpenStatus>;
type Indexed = rustic_core::Repository<IndexedIdsStatus>;

struct Connection {
    storage: Storage,
    unique_id: String,
    opened: Opened,
    source_errors: Arc<SourceErrors>,
    backup_progress: ProgressCounter,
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
            let advice = "Check spec.backend, or set spec.create.enabled to create a repository";
            let absent = |why: &str| Err(EngineError::new(ErrorClass::NotInitialized, CONTEXT, why, advice));
            match storage.inspect(CONTEXT)? {
                Contents::Repository => {}
                Contents::Empty => return absent("the location contains no repository"),
                Contents::Foreign(_) => {
                    return Err(EngineError::new(
                        ErrorClass::NotInitialized,
                        CONTEXT,
                        "the location contains other files but no restic repository",
                        "Check spec.engine and spec.backend. A new repository needs an empty location",
                    ));
                }
                Contents::LostConfig => {
                    return Err(EngineError::new(
                        ErrorClass::Failed,
                        CONTEXT,
                        "the location has repository data but `config` is missing",
                        "Restore that file from a copy of the repository",
                    ));
                }
            }
            let source_errors = Arc::new(SourceErrors::default());
            let backend = storage.backend(&source_errors).map_err(|e| failed(CONTEXT, &e))?;
            if backend
                .list(FileType::Key)
                .map_err(|e| failed(CONTEXT, &e))?
                .is_empty()
            {
                return Err(EngineError::new(
                    ErrorClass::Failed,
                    CONTEXT,
                    "the repository has no key files",
                    "Restore the `keys` directory from a copy of the repository",
                ));
            }
            let credentials = Credentials::password(password.expose());
            let opened = unopened(backend)
                .and_then(|r| r.open(&credentials))
                .map_err(|e| open_failed(CONTEXT, &e))?;
            let opened: Box<dyn Repository> = Box::new(connection(storage, opened, source_errors));
            Ok(opened)
        })
    }

    fn initialize(&self, at: &Location, password: &Password) -> Result<Box<dyn Repository>, EngineError> {
        const CONTEXT: &str = "cannot create the repository";
        catch_panic(CONTEXT, || {
            let storage = Storage::at(CONTEXT, at)?;
            let _lock = storage.prepare(CONTEXT)?;
            let source_errors = Arc::new(SourceErrors::default());
            let backend = storage.backend(&source_errors).map_err(|e| failed(CONTEXT, &e))?;
            let credentials = Credentials::password(password.expose());
            let opened = unopened(backend)
                .and_then(|r| r.init(&credentials, &KeyOptions::default(), &ConfigOptions::default()))
                .map_err(|e| failed(CONTEXT, &e))?;
            let opened: Box<dyn Repository> = Box::new(connection(storage, opened, source_errors));
            Ok(opened)
        })
    }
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

fn connection(storage: Storage, opened: Opened, source_errors: Arc<SourceErrors>) -> Connection {
    Connection {
        storage,
        unique_id: opened.config().id.to_hex().as_str().to_owned(),
        opened,
        source_errors,
        backup_progress: ProgressCounter::default(),
    }
}

#[cfg(test)]
fn connection_for_tests(at: &Path, password: &Password) -> Connection {
    let source_errors = Arc::new(SourceErrors::default());
    let storage = Storage::Directory(at.to_owned());
    let opened = storage
        .backend(&source_errors)
        .and_then(unopened)
        .and_then(|repository| repository.open(&Credentials::password(password.expose())));
    match opened {
        Ok(opened) => connection(storage, opened, source_errors),
        Err(error) => panic!("{}", convert::reason(&error)),
    }
}

fn hex(id: SnapshotId) -> String {
    id.to_hex().as_str().to_owned()
}

fn parse_id(context: &str, id: &str) -> Result<SnapshotId, EngineError> {
    let parsed: Result<Id, _> = id.parse();
    parsed.map(SnapshotId::from).map_err(|_| {
        let why = format!("`{id}` is not a full snapshot id");
        let advice = "Use the 64-digit id";
        EngineError::new(ErrorClass::Failed, context, why, advice)
    })
}

impl Connection {
    /// Re-reads the config to detect a replaced repository.
    fn verify_identity(&self, context: &str) -> Result<(), EngineError> {
        let replaced = |why: String| {
            EngineError::new(
                ErrorClass::Replaced,
                context,
                why,
                "Put the original repository back, or create a new Repository object for this one",
            )
        };
        let config: ConfigFile = self
            .opened
            .get_file(&<ConfigFile as RepoFile>::Id::default())
            .map_err(|e| match convert::classify(&e) {
                ErrorClass::CredentialsRefused | ErrorClass::Unreachable => failed(context, &e),
                ErrorClass::InvalidPassword
                | ErrorClass::NotInitialized
                | ErrorClass::Replaced
                | ErrorClass::SourceUnreadable
                | ErrorClass::TargetUnwritable
                | ErrorClass::Damaged
                | ErrorClass::Failed => replaced(format!(
                    "the repository config can no longer be decrypted ({})",
                    convert::reason(&e)
                )),
            })?;
        let now = config.id.to_hex();
        if now.as_str() == self.unique_id {
            return Ok(());
        }
        let now = now.as_str();
        Err(replaced(format!(
            "the repository has unique id {now}, expected {}",
            self.unique_id
        )))
    }

    /// Reads one snapshot: `None` if it was deleted meanwhile, `Err(id)` if it is unreadable.
    fn read(&self, id: SnapshotId) -> Option<Result<SnapshotInfo, String>> {
        match self.opened.get_file::<SnapshotFile>(&id) {
            Ok(file) => Some(Ok(convert::info(hex(id), &file))),
            Err(_) => self.storage.may_exist(&hex(id)).then(|| Err(hex(id))),
        }
    }

    /// Loads a fresh index, reusing the master key to skip key derivation.
    fn indexed(&self) -> RusticResult<Indexed> {
        let backends = RepositoryBackends::new(self.storage.backend(&self.source_errors)?, None);
        let bars = restore::Bars(self.backup_progress.clone(), Arc::default());
        rustic_core::Repository::new_with_progress(
            &RepositoryOptions::default().no_cache(true),
            &backends,
            bars,
        )?
        .open(&Credentials::Masterkey(self.opened.key()))?
        .to_indexed_ids()
    }

    fn take(
        &self,
        request: &BackupRequest,
        index: &Indexed,
        parent: Option<&String>,
    ) -> Result<SnapshotFile, EngineError> {
        let uid = &request.snapshot_uid;
        let context = "the backup failed".to_owned();
        let unreadable = |why: String| {
            EngineError::new(
                ErrorClass::SourceUnreadable,
                &context,
                why,
                "No snapshot was saved. Check that the source volume is mounted and readable by the Job's \
                 user",
            )
        };
        let displayed = request.read_from.display();
        fs::read_dir(&request.read_from).map_err(|cause| unreadable(format!("{displayed}: {cause}")))?;
        let snapshot = convert::snapshot_file(request, Timestamp::now())?;
        self.source_errors.clear();
        let (excludes, filter) = exclusions(&context, request)?;
        let save = LocalSourceSaveOptions::default();
        let source = LocalSource::new(save, &excludes, &filter, &[&request.read_from])
            .map_err(|e| unreadable(convert::reason(&e)))?;
        let root_dir =
            root_dir::read(request).map_err(|cause| unreadable(format!("{displayed}: {cause}")))?;
        let source = WatchedSource {
            root_dir: root_dir.map(|node| (request.read_from.clone(), node)),
            inner: source,
            source_errors: Arc::clone(&self.source_errors),
        };
        // Without a parent every file is read. rustic cannot do that for only some of the files.
        let percent = u64::from(request.options.force_hash_percent.unwrap_or(0));
        let parent = parent.filter(|_| RandomState::new().hash_one(uid) % 100 >= percent);
        // Pass the parent snapshot explicitly, so that rustic does not read every snapshot to find it.
        let parents = ParentOptions::default()
            .force(parent.is_none())
            .parents(parent.cloned().into_iter().collect::<Vec<_>>());
        let options = rustic_core::BackupOptions::default()
            .as_path(Some(PathBuf::from(&request.source.path)))
            .no_scan(true)
            .parent_opts(parents);
        let done = index.archive(
            &options,
            &source,
            snapshot,
            std::slice::from_ref(&request.read_from),
        );
        if let Some(fault) = self.source_errors.summary() {
            return Err(unreadable(fault));
        }
        done.map_err(|e| failed(&context, &e))
    }
}

/// Translates the backup options to rustic's filters, rejecting options that Restic does not support.
fn exclusions(
    context: &str,
    request: &BackupRequest,
) -> Result<(Excludes, LocalSourceFilterOptions), EngineError> {
    let BackupOptions {
        ignore,
        ignore_cache_dirs,
        ignore_file_errors,
        ignore_dir_errors,
        ignore_unknown_types,
        compressor,
        never_compress,
        force_hash_percent: _,
        parallel_reads: _,
    } = &request.options;
    let other = compressor.as_deref().is_some_and(|name| name != "zstd") || !never_compress.is_empty();
    if *ignore_file_errors || *ignore_dir_errors || ignore_unknown_types.is_some() || other {
        let why = "the Restic engine cannot skip unreadable files and always compresses with zstd";
        let advice =
            "Remove spec.errorHandling and spec.compression from the policy, or use a Kopia repository";
        return Err(EngineError::new(ErrorClass::Failed, context, why, advice));
    }
    let root = escape_glob(&request.read_from.to_string_lossy());
    let rules = ignore
        .iter()
        .flatten()
        .map(|rule| exclude_glob(&root, &request::escape_braces(rule)));
    let excludes = Excludes::default().globs(rules.collect::<Vec<_>>());
    let markers = if *ignore_cache_dirs == Some(true) {
        vec!["CACHEDIR.TAG"]
    } else {
        Vec::new()
    };
    let markers: Vec<String> = markers.into_iter().map(str::to_owned).collect();
    Ok((
        excludes,
        LocalSourceFilterOptions::default().exclude_if_present(markers),
    ))
}

/// Converts a `.gitignore` rule to a rustic glob. rustic matches absolute paths, so anchored rules get `root`
/// as a prefix.
fn exclude_glob(root: &str, rule: &str) -> String {
    match rule.trim_end_matches('/').contains('/') {
        true => format!("!{root}/{}", rule.trim_start_matches('/')),
        false => format!("!{rule}"),
    }
}

fn escape_glob(path: &str) -> String {
    let special = |c: char| matches!(c, '*' | '?' | '[' | ']' | '{' | '}' | '\\' | '!' | '#');
    let escaped = path
        .chars()
        .flat_map(|c| special(c).then_some('\\').into_iter().chain([c]));
    escaped.collect()
}

impl Connection {
    /// Saves the changed snapshot under a new id, verifies it, then deletes the old one.
    fn rewrite(&self, context: &str, id: SnapshotId, on: bool) -> Result<(), EngineError> {
        let Ok(old) = self.opened.get_file::<SnapshotFile>(&id) else {
            return match self.storage.may_exist(&hex(id)) {
                true => Err(EngineError::new(
                    ErrorClass::Unreachable,
                    context,
                    format!("snapshot {} is unreadable", hex(id)),
                    "Check the repository's storage; the operation is retried",
                )),
                false => Err(request::unknown_snapshot(context, &hex(id))),
            };
        };
        let Some(new) = convert::pinned(id, &old, on) else {
            return Ok(());
        };
        let wanted = convert::info(String::new(), &new);
        self.opened
            .save_snapshots(vec![new])
            .map_err(|e| failed(context, &e))?;
        self.storage.sync(context)?;
        let listing = self.list()?;
        let is_listed = listing.snapshots.iter().any(|found| {
            let without_id = SnapshotInfo {
                id: String::new(),
                ..found.clone()
            };
            without_id == wanted
        });
        if !is_listed {
            let why = "the rewritten snapshot is not listed, so the original was kept";
            let advice = "Check the repository's storage; the operation is retried";
            return Err(EngineError::new(ErrorClass::Failed, context, why, advice));
        }
        self.opened
            .delete_snapshots(&[id])
            .map_err(|e| failed(context, &e))?;
        self.storage.sync(context)
    }
}

impl Repository for Connection {
    fn unique_id(&self) -> &str {
        &self.unique_id
    }

    fn list(&self) -> Result<Listing, EngineError> {
        const CONTEXT: &str = "cannot list snapshots";
        catch_panic(CONTEXT, || {
            self.verify_identity(CONTEXT)?;
            listing::read_all(
                || Ok(self.opened.list().map_err(|e| failed(CONTEXT, &e))?.collect()),
                |id| self.read(id),
                hex,
            )
        })
    }

    fn back_up(
        &mut self,
        requests: &[BackupRequest],
        taken: &mut dyn FnMut(usize, &SnapshotInfo),
    ) -> Result<(), EngineError> {
        const CONTEXT: &str = "the backup failed";
        let mut newest: BTreeMap<(String, String), (Timestamp, String)> = BTreeMap::new();
        let mut snapshots = self.list()?.snapshots;
        for known in &snapshots {
            let key = (known.source.hostname.clone(), known.source.path.clone());
            let entry = (known.start, known.id.clone());
            if newest.get(&key).is_none_or(|latest| *latest < entry) {
                newest.insert(key, entry);
            }
        }
        let mut index: Option<Indexed> = None;
        for (number, request) in requests.iter().enumerate() {
            let key = (request.source.hostname.clone(), request.source.path.clone());
            let (mut done, packed) = catch_panic(CONTEXT, || {
                if crate::block::is_device(&request.read_from) {
                    index = None;
                    let file = self.take_device(request)?;
                    return Ok((convert::info(hex(file.id), &file), None));
                }
                let was_empty = self
                    .opened
                    .list::<IndexId>()
                    .is_ok_and(|mut all| all.next().is_none());
                let ready = match index.take() {
                    Some(ready) => ready,
                    None => self.indexed().map_err(|e| failed(CONTEXT, &e))?,
                };
                let file = self.take(request, &ready, newest.get(&key).map(|(_, id)| id))?;
                // The in-memory index omits newly added blobs, so reuse it only if there are none.
                let added = file
                    .summary
                    .as_ref()
                    .is_none_or(|s| s.data_blobs + s.tree_blobs > 0);
                if !added {
                    index = Some(ready);
                }
                // rustic deduplicates across sources, so its figure is right only if the repository had no data.
                let summary = file.summary.as_ref().filter(|_| was_empty);
                Ok((
                    convert::info(hex(file.id), &file),
                    summary.map(|s| s.data_added_packed),
                ))
            })?;
            let earlier = snapshots.iter().filter(|known| known.source == done.source);
            let added = packed.or_else(|| self.measure_added(earlier.max_by_key(|known| known.start), &done));
            if let Some(sizes) = &mut done.sizes {
                sizes.bytes_new = added;
            }
            newest.insert(key, (done.start, done.id.clone()));
            taken(number, &done);
            snapshots.push(done);
        }
        Ok(())
    }

    fn delete(&self, ids: &[String]) -> Result<(), EngineError> {
        const CONTEXT: &str = "cannot delete snapshots";
        let mut parsed = BTreeSet::new();
        for id in ids {
            parsed.insert(parse_id(CONTEXT, id)?);
        }
        let parsed: Vec<SnapshotId> = parsed.into_iter().collect();
        catch_panic(CONTEXT, || {
            self.opened
                .delete_snapshots(&parsed)
                .map_err(|e| failed(CONTEXT, &e))?;
            self.storage.sync(CONTEXT)
        })
    }

    fn pin(&self, id: &str, on: bool) -> Result<(), EngineError> {
        const CONTEXT: &str = "cannot pin or unpin the snapshot";
        self.verify_identity(CONTEXT)?;
        let parsed = parse_id(CONTEXT, id)?;
        catch_panic(CONTEXT, || self.rewrite(CONTEXT, parsed, on))
    }

    fn restore(
        &self,
        id: &str,
        to: &Path,
        options: &RestoreOptions,
        meter: &ProgressCounter,
    ) -> Result<Restored, EngineError> {
        const CONTEXT: &str = "cannot restore the snapshot";
        let id = parse_id(CONTEXT, id)?;
        catch_panic(CONTEXT, || self.restore_to(id, to, options, meter))
    }

    fn track_backups(&mut self, counter: ProgressCounter) {
        self.backup_progress = counter;
    }

    fn walk_files(
        &self,
        snapshot: &SnapshotInfo,
        visit: crate::files::Visitor<'_>,
    ) -> Result<(), EngineError> {
        use crate::files::CONTEXT;
        let id = parse_id(CONTEXT, &snapshot.id)?;
        catch_panic(CONTEXT, || {
            self.visit_files(id, visit).map_err(|e| failed(CONTEXT, &e))
        })
    }

    fn reader(&self) -> Result<Box<dyn crate::files::Reader + '_>, EngineError> {
        use crate::files::CONTEXT;
        let blobs = catch_panic(CONTEXT, || {
            reader::Blobs::open(self).map_err(|e| failed(CONTEXT, &e))
        })?;
        Ok(Box::new(blobs))
    }

    fn verify(&self, snapshots: &[SnapshotInfo], read_percent: u8) -> Result<Vec<Damage>, EngineError> {
        catch_panic(verify::CONTEXT, || self.find_damage(snapshots, read_percent))
    }

    fn reclaim(&mut self, effort: Effort, _maintainer: Option<&str>) -> Result<Reclaimed, EngineError> {
        const CONTEXT: &str = "cannot run maintenance";
        self.verify_identity(CONTEXT)?;
        catch_panic(CONTEXT, || self.prune(effort).map_err(|e| failed(CONTEXT, &e)))
    }

    fn maintainer(&self) -> Result<Option<Maintainer>, EngineError> {
        Ok(None)
    }

    fn set_maintainer(&mut self, _name: &str) -> Result<(), EngineError> {
        Ok(())
    }

    fn measure(&self, groups: &[Vec<&SnapshotInfo>], timeout: std::time::Duration) -> BTreeMap<String, u64> {
        self.measure_groups(groups, std::time::Instant::now() + timeout)
    }

    fn stored_bytes(&self) -> Result<u64, EngineError> {
        const CONTEXT: &str = "cannot read the repository size";
        catch_panic(CONTEXT, || self.pack_bytes().map_err(|e| failed(CONTEXT, &e)))
    }
}
