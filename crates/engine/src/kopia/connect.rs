//! Opens and creates a repository, and notices when its storage is lost or holds another one.

use super::classify::{self, CommandPhase};
use super::command::{self, Access, Call, Session};
use super::layout::{self, Contents};
use super::output::{self, Status};
use super::{Cache, Connection, Kopia, format, format_blob, reader};
use crate::{Engine, EngineError, ErrorClass, Location, Password, Repository, RestoreOptions};
use holdfast_kopia_format::FORMAT_BLOB;
use holdfast_protocol::ids::RepositoryId;
use holdfast_protocol::work::VerifyTuning;
use jiff::Timestamp;
use serde_json::{Value, json};
use std::ffi::OsString;
use std::path::Path;
use std::sync::OnceLock;

pub(super) const OPEN_CONTEXT: &str = "cannot open the repository";

/// Flags of every connection: no caching of mutable state, and the same `user@host` in every Job because
/// kopia ties maintenance ownership to it.
const CONNECTION: [&str; 5] = [
    "--max-list-cache-duration=0s",
    "--disable-repository-format-cache",
    "--no-check-for-updates",
    "--override-username=holdfast",
    "--override-hostname=holdfast",
];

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
pub(super) const NOT_EMPTY: &str = "found existing data in storage location";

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

pub(super) fn check_directory(context: &str, path: &Path) -> Result<(), EngineError> {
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
    pub(super) fn new(engine: &Kopia, at: &Location, password: &Password) -> Result<Self, EngineError> {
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
    pub(super) fn connection_arguments(&self, verb: &str) -> Vec<OsString> {
        let mut arguments = self.location_arguments(verb);
        arguments.extend(CONNECTION.map(Into::into));
        arguments.extend(self.settings.cache.iter().flat_map(Cache::arguments));
        arguments
    }

    pub(super) fn location_arguments(&self, verb: &str) -> Vec<OsString> {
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
    pub(super) fn open(&self, context: &str, phase: CommandPhase) -> Result<(), EngineError> {
        let mut call = Call::new(context, Access::ReadOnly, self.connection_arguments("connect"));
        call.arguments.push("--readonly".into());
        self.session.run_in(phase, &call).map(drop)
    }

    /// Fails fast on a missing directory, where kopia would retry for minutes.
    pub(super) fn require_repository(&self) -> Result<(), EngineError> {
        self.at.directory().map_or(Ok(()), layout::require_repository)
    }

    pub(super) fn clock(&self) -> fn() -> Timestamp {
        self.settings.clock.unwrap_or(Timestamp::now)
    }

    pub(super) fn check_writable(&self, context: &str) -> Result<(), EngineError> {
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
    pub(super) fn connect_for_writing(&self, context: &str) -> Result<(), EngineError> {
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
    pub(super) fn status(&self, context: &str) -> Result<Status, EngineError> {
        let call = Call::new(context, Access::ReadOnly, ["repository", "status", "--json"]);
        output::parse(context, &self.session.run_checked(&call)?.stdout)
    }

    /// Re-reads the unique id to detect a replaced repository.
    pub(super) fn check_unique_id(&self, context: &str) -> Result<(), EngineError> {
        if format_blob::unique_id(&self.at).is_some_and(|now| now == self.unique_id) {
            return Ok(());
        }
        self.check_through_kopia(context)
    }

    /// Like [`Self::check_unique_id`], and proves that kopia can open the repository.
    pub(super) fn check_through_kopia(&self, context: &str) -> Result<(), EngineError> {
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

    pub(super) fn check_reachable(&self) -> Result<(), EngineError> {
        self.require_repository()?;
        self.check_through_kopia("cannot read the repository")
    }

    pub(super) fn open_reader(&self) -> Result<reader::KopiaSource<'_>, EngineError> {
        reader::KopiaSource::new(self, &RestoreOptions::default())
    }

    /// Tells an outage, which may be over by now, from damage, after kopia has failed to read an object.
    pub(super) fn explain_read_error(&self, error: EngineError) -> EngineError {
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
}
