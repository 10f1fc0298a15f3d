//! Copies the blobs (storage objects) of a kopia repository to a second location, the replica.
//!
//! `kopia repository sync-to` would write among unrelated objects, overwrite good blobs with tampered ones, and
//! delete while it is still copying. This module inspects the location first, never overwrites a blob, and deletes
//! only the blobs that the caller names.

use super::classify::CommandPhase;
use super::command::{Access, Call};
use super::connect::check_directory;
use super::foreign_objects::is_kopia_blob;
use super::probe::Probed;
use super::snapshots::IDS_PER_CALL;
use super::{Connection, Kopia, format_blob, layout, output};
use crate::backup::system_entries::is_system_name;
use crate::{EngineError, ErrorClass, Listing, Location, Repository};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::Path;
use std::{fs, io};

const CONTEXT: &str = "cannot replicate to the destination";

/// The advice for a destination that has, or may have, a repository other than the source.
const KEEP_DESTINATION: &str = "Keep the destination: if the source was lost and created again, it may hold the only backups \
    (docs/replication.md#restore-from-the-copy). Otherwise, correct spec.destination";

/// kopia stores blobs in directories that are named after the first characters of their IDs.
const MAX_SHARD_NAME_BYTES: usize = 3;

/// The size in bytes of each blob, by ID.
pub type Blobs = BTreeMap<String, u64>;

/// The modification times that copied blobs get.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BlobTimes {
    /// Those in the source, if the replica's storage supports that.
    Original,
    /// The time of the copy.
    Current,
}

impl Connection {
    /// Lists all blobs.
    ///
    /// # Errors
    /// If the storage cannot be listed completely.
    pub fn blobs(&self) -> Result<Blobs, EngineError> {
        #[derive(Deserialize)]
        struct Blob {
            id: String,
            length: u64,
        }

        let context = format!("cannot list {}", self.at);
        let mut blobs = Blobs::new();
        for prefix in layout::listings(&self.at) {
            let arguments = ["blob", "list", "--json"].into_iter().chain(prefix);
            let listed = self
                .session
                .run_checked(&Call::new(&context, Access::ReadOnly, arguments))?;
            let rows: Vec<Blob> = output::parse(&context, &listed.stdout)?;
            blobs.extend(rows.into_iter().map(|blob| (blob.id, blob.length)));
        }
        Ok(blobs)
    }

    /// Connects for reading, and checks that the repository has the expected unique ID.
    fn connect_to_copy(&self) -> Result<(), EngineError> {
        if let Some(root) = self.at.directory() {
            check_directory(CONTEXT, root)?;
        }
        self.open(CONTEXT, CommandPhase::Connecting)?;
        self.check_unique_id(CONTEXT)
    }
}

/// A location that is empty or holds a copy of the source repository.
pub struct Replica<'a> {
    source: &'a Connection,
    /// Runs `sync-to` with the replica's credentials and its own cache, so that checks of the replica never see
    /// data cached from the source.
    copier: Connection,
    /// The copy. Readable after [`Replica::copy`].
    pub repository: Connection,
    /// The blobs that the replica had when it was opened.
    pub existing: Blobs,
    /// The IDs in `existing` that the source did not have at that time.
    pub extra: Vec<String>,
}

impl<'a> Replica<'a> {
    /// Inspects the location without writing to it.
    ///
    /// # Errors
    /// If the location is unreadable, has another password, or holds another repository or unrelated objects.
    pub fn open(source: &'a Connection, at: &Location) -> Result<Self, EngineError> {
        let cache = source.settings.cache.clone().map(|cache| super::Cache {
            directory: None,
            ..cache
        });
        let engine = Kopia {
            binary: source.settings.binary.clone(),
            cache,
            ..Kopia::default()
        };

        let mut replica = Self {
            source,
            copier: Connection::new(&engine, at, &source.password)?,
            repository: Connection::new(&engine, at, &source.password)?,
            existing: Blobs::new(),
            extra: Vec::new(),
        };
        replica.repository.unique_id.clone_from(&source.unique_id);
        // The source's config file has its keys, but not its workload identity.
        let identity = source.at.identity_environment();
        replica.copier.session.storage.environment.extend(identity);

        replica.inspect(at)?;
        Ok(replica)
    }

    /// Fills in [`Self::existing`] and [`Self::extra`]. Fails if the location has anything but a copy of the source.
    fn inspect(&mut self, at: &Location) -> Result<(), EngineError> {
        let probed = self.repository.probe_contents(CONTEXT)?;
        let has_repository = probed != Probed::Empty && self.connect()?;
        let foreign = match at.directory() {
            Some(root) => {
                foreign_entry(root, has_repository).map_err(|cause| EngineError::unreadable(root, &cause))?
            }
            None if has_repository || probed == Probed::Empty => None,
            None if probed == Probed::HasBlobs => {
                return Err(occupied(at, "objects but no repository", KEEP_DESTINATION));
            }
            None => at
                .any_object()
                .map_err(|cause| EngineError::storage(CONTEXT, cause))?,
        };

        if has_repository {
            self.existing = self.repository.blobs()?;
            let wanted = self.source.blobs()?;
            // An empty ID is the directory marker of the prefix.
            let extra = self
                .existing
                .keys()
                .filter(|id| !id.is_empty() && !wanted.contains_key(*id));
            self.extra = extra.cloned().collect();
        }

        let foreign_blob = self.extra.iter().find(|id| !is_repository_blob(id));
        if let Some(name) = foreign.as_ref().or(foreign_blob) {
            let content = format!("`{name}`, which is not part of the repository");
            let advice = if has_repository {
                "Move that entry out of the copy"
            } else {
                KEEP_DESTINATION
            };
            return Err(occupied(at, &content, advice));
        }
        Ok(())
    }

    /// Returns whether the location has a repository.
    fn connect(&self) -> Result<bool, EngineError> {
        let copy = &self.repository;
        match copy.connect_to_copy() {
            Ok(()) => Ok(true),
            Err(error) if error.class() == ErrorClass::NotInitialized => Ok(false),
            Err(error) if error.class() == ErrorClass::InvalidPassword => Err(other_password(copy)),
            Err(error) if error.class() == ErrorClass::Replaced => Err(other_repository(&copy.at)),
            Err(error) => Err(error),
        }
    }

    /// Lists the snapshots before the copy. `None` if an interrupted copy left indexes without their data, which
    /// only another copy can repair.
    ///
    /// # Errors
    /// If the replica is unreadable for any other reason.
    pub fn snapshots(&self) -> Result<Option<Listing>, EngineError> {
        if self.existing.is_empty() {
            return Ok(Some(Listing::default()));
        }

        match self.repository.list_snapshots(CONTEXT, &["--all"]) {
            Err(error) if error.why().contains("BLOB not found") => Ok(None),
            listing => listing.map(Some),
        }
    }

    /// Copies the blobs that the replica lacks.
    ///
    /// # Errors
    /// If either storage fails. The next call continues where this one stopped.
    pub fn copy(&self, parallel: u32, times: BlobTimes) -> Result<(), EngineError> {
        if let Some(root) = self.copier.at.directory() {
            fs::create_dir_all(root).map_err(|cause| EngineError::unreadable(root, &cause))?;
        }

        let times_flag = match times {
            BlobTimes::Original => "--times",
            BlobTimes::Current => "--no-times",
        };
        let mut arguments = self.copier.location_arguments("sync-to");
        // The config file has the source's credentials, and the environment has the replica's.
        let config = self.source.session.throttled_config(CONTEXT, Access::ReadOnly)?;
        arguments.extend(["--config-file".into(), config.into()]);
        arguments.extend([
            "--no-update".into(),
            times_flag.into(),
            format!("--parallel={}", parallel.max(1)).into(),
        ]);

        self.copier
            .session
            .run_checked(&Call::new(CONTEXT, Access::ReadOnly, arguments).throttled())?;

        if self.existing.is_empty() {
            self.repository.open(CONTEXT, CommandPhase::Working)?;
        }
        Ok(())
    }

    /// Deletes the blobs in [`Replica::extra`] and returns the remaining snapshots.
    ///
    /// # Errors
    /// If the replica cannot be written or listed. Any subset of those blobs may be gone.
    pub fn delete_extra(&self) -> Result<Listing, EngineError> {
        // Indexes sort last and go first, so that an interruption leaves no index without its data.
        for chunk in self.extra.rchunks(IDS_PER_CALL) {
            self.repository.connect_for_writing(CONTEXT)?;
            let fixed = [
                "blob",
                "delete",
                "--dangerous-commands=enabled",
                "--disable-repository-log",
            ];
            let arguments = fixed.into_iter().chain(chunk.iter().rev().map(String::as_str));
            self.repository
                .session
                .run_checked(&Call::new(CONTEXT, Access::ReadWrite, arguments))?;
        }

        self.repository.list()
    }
}

/// Explains why the source's password does not open `copy`. The unique ID is not encrypted.
fn other_password(copy: &Connection) -> EngineError {
    let content = match format_blob::unique_id(&copy.at) {
        Some(id) if id != copy.unique_id => return other_repository(&copy.at),
        Some(_) => "a copy with another password than the source",
        None => "a copy with another password than the source, or another repository",
    };

    let advice = "Keep the destination. If you changed the source's password, connect kopia to the copy with the old \
        password and run `kopia repository change-password`";
    occupied(&copy.at, content, advice)
}

fn other_repository(at: &Location) -> EngineError {
    occupied(at, "another repository", KEEP_DESTINATION)
}

fn occupied(at: &Location, content: &str, advice: &str) -> EngineError {
    let why = format!("{at} contains {content}");
    let advice = format!("Nothing was changed. {advice}");
    EngineError::new(ErrorClass::Failed, CONTEXT, why, &advice)
}

/// A top-level entry that kopia did not create. kopia's own listing shows only files that end in `.f`.
fn foreign_entry(root: &Path, has_repository: bool) -> io::Result<Option<String>> {
    if !root.try_exists()? {
        return Ok(None);
    }

    for entry in fs::read_dir(root)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_ignored = is_system_name(&name) || name.starts_with(".shards") || name.contains(".f.tmp");
        let holds_blobs = if entry.file_type()?.is_dir() {
            name.len() <= MAX_SHARD_NAME_BYTES
        } else {
            name.ends_with(".f")
        };
        if !(is_ignored || (has_repository && holds_blobs)) {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

/// Whether the ID names a pack, session, log, format blob, epoch marker or index.
fn is_repository_blob(id: &str) -> bool {
    let marker = id.strip_prefix("xe").or(id.strip_prefix("xw"));
    is_kopia_blob(id)
        || ["kopia.repository", "kopia.blobcfg", "kopia.maintenance"]
            .iter()
            .any(|name| id.starts_with(name))
        || marker.is_some_and(|number| number.parse::<u64>().is_ok())
        || is_index_blob(id)
}

/// Whether the ID has an index's prefix, followed by a hash with optional epoch numbers and a session.
fn is_index_blob(id: &str) -> bool {
    const HASH_DIGITS: usize = 32;

    id.strip_prefix(['x', 'n', 'm', 'l']).is_some_and(|rest| {
        rest.len() >= HASH_DIGITS
            && rest
                .bytes()
                .all(|byte| byte.is_ascii_hexdigit() || b"-_nrs".contains(&byte))
    })
}

#[cfg(test)]
mod tests {
    use super::is_repository_blob;

    #[test]
    fn only_kopia_blob_ids_may_be_deleted() {
        let hash = "bba143b33f4a45f79863443e47b07318";
        for id in [
            "xe12",
            "xw1766657326",
            "xn0_#-s8f63-c1",
            "xs3_#-s8f63-c2",
            "xr0_7_#-s8f63-c1",
            "n#",
            "q#-s8f63",
            "s#",
            "_log_20261225_#",
        ] {
            assert!(is_repository_blob(&id.replace('#', hash)), "{id}");
        }
        for id in ["notes", "xen", "photos/", "x#/", "p#.jpg"] {
            assert!(!is_repository_blob(&id.replace('#', hash)), "{id}");
        }
    }
}
