//! Opens a repository for reading without kopia, if its storage and its format allow that.

use super::storage::{self, RateLimit};
use super::through_kopia::Shared;
use crate::files::CONTEXT;
use crate::kopia::Connection;
use crate::kopia::output::Manifest;
use crate::outage::Outage;
use crate::{EngineError, Listing};
use holdfast_kopia_format::{Blob, Error, Keys, METADATA_PACK, Repository};
use holdfast_protocol::ids::SnapshotId;
use parking_lot::Mutex;
use serde_json::Value;
use std::sync::{Arc, Weak};

impl From<Error> for EngineError {
    fn from(error: Error) -> Self {
        match error {
            Error::Storage(why) => Self::storage(CONTEXT, why),
            Error::Damaged(_) | Error::Unsupported(_) => Self::invalid(error),
        }
    }
}

/// Fails if `error` is an outage. Every other error of a direct read is one for kopia to confirm.
pub(super) fn check_outage(error: &Error) -> Result<(), EngineError> {
    let Error::Storage(why) = error else {
        return Ok(());
    };

    let error = EngineError::storage(CONTEXT, why);
    if error.outage >= Outage::Likely {
        return Err(error);
    }
    Ok(())
}

/// What the engine can do with a repository without kopia.
pub(in crate::kopia) struct Direct {
    /// `None` if kopia supplies all data.
    pub(super) repository: Option<Repository>,
    /// Compares and verifies chunks on any storage. `None` for an unusual format.
    pub(super) keys: Option<Keys>,
    pub(super) limit: Arc<RateLimit>,
    /// Supplies the other data, for as long as a reader exists.
    pub(super) through_kopia: Mutex<Weak<Shared>>,
}

impl Direct {
    /// Fails during an outage, which must not leave the whole restore to kopia.
    fn open(connection: &Connection) -> Result<Self, EngineError> {
        let limit = Arc::new(RateLimit::new(connection.session.throttle.download));
        let keys = connection.keys();
        let cache = &connection.session.cache;
        let load = || match storage::open(connection, &limit)? {
            Some(storage) => {
                Repository::open(storage, keys.clone()?, cache, Some(connection.local_cache())).map(Some)
            }
            None => Ok(None),
        };

        let loaded = match load() {
            Err(Error::Storage(why)) => {
                let error = EngineError::storage(CONTEXT, why);
                if error.outage == Outage::Certain {
                    return Err(error);
                }
                // kopia accepts some certificates and servers that the engine's client does not.
                connection.check_reachable()?;
                load()
            }
            loaded => loaded,
        };
        if let Err(why) = &loaded {
            eprintln!(
                "reading through kopia: {}",
                connection.session.redact(&why.to_string())
            );
        }

        Ok(Self {
            repository: loaded.unwrap_or_default(),
            keys: keys.ok(),
            limit,
            through_kopia: Mutex::default(),
        })
    }
}

impl Connection {
    /// The encryption keys, which the first call derives from the password. Fails if the password is wrong, or if only
    /// kopia can read the format of the repository.
    pub(in crate::kopia) fn keys(&self) -> Result<Keys, Error> {
        // kopia trims the password (`cli/password.go`).
        let unlock = || Keys::unlock(&self.format_blob, self.password.expose().trim());
        self.keys.get_or_init(unlock).clone()
    }

    /// The metadata packs in the storage. `None` after any error, and if only kopia can read the storage.
    pub(in crate::kopia) fn list_metadata_packs(&self) -> Option<Vec<Blob>> {
        let no_limit = Arc::new(RateLimit::new(None));
        let storage = storage::open(self, &no_limit).ok()??;

        let listed = storage.list(&METADATA_PACK.to_string());
        if let Err(why) = &listed {
            let why = self.session.redact(&why.to_string());
            eprintln!("cannot compare the cache with the storage: {why}");
        }
        listed.ok()
    }

    /// Loads the index, unless an earlier call has succeeded.
    pub(super) fn direct(&self) -> Result<&Direct, EngineError> {
        let _opening = self.opening_direct.lock();
        if let Some(direct) = self.direct.get() {
            return Ok(direct);
        }

        let direct = Direct::open(self)?;
        Ok(self.direct.get_or_init(|| direct))
    }

    /// Holdfast's own reader of the repository, which needs no kopia process. `None` unless it is already open.
    pub(super) fn opened_directly(&self) -> Option<&Repository> {
        self.direct.get()?.repository.as_ref()
    }

    /// Holdfast's own reader with the current index. `None` after any error, and if only kopia can read the repository.
    pub(in crate::kopia) fn reload_directly(&self) -> Option<&Repository> {
        if let Some(repository) = self.opened_directly() {
            return repository.reload().ok().map(|()| repository);
        }
        if self.at.is_kopia_only() || self.keys().is_err() {
            return None;
        }
        self.direct().ok()?.repository.as_ref()
    }

    /// Holdfast's own reader with the index as it was last loaded. `None` if only kopia can read the repository.
    pub(in crate::kopia) fn open_directly(&self) -> Result<Option<&Repository>, EngineError> {
        if self.at.is_kopia_only() {
            return Ok(None);
        }
        Ok(crate::outage::retry(|| self.direct())?.repository.as_ref())
    }

    /// The manifests of the snapshots `ids`, as of the loaded index. Only kopia can tell that an omitted one does not exist.
    pub(in crate::kopia) fn read_manifests(&self, ids: &[&SnapshotId]) -> Result<Vec<Value>, EngineError> {
        let Some(repository) = &self.direct()?.repository else {
            return Ok(Vec::new());
        };

        let ids: Vec<&str> = ids.iter().map(|id| id.as_str()).collect();
        repository
            .snapshots(&ids)
            .or_else(|error| check_outage(&error).map(|()| Vec::new()))
    }

    /// Those of the snapshots `ids` that are known to exist now, without a kopia process.
    pub(in crate::kopia) fn list_directly(&self, ids: &[&SnapshotId]) -> Result<Listing, EngineError> {
        if let Some(Err(error)) = self.opened_directly().map(Repository::reload) {
            check_outage(&error)?;
            return Ok(Listing::default());
        }

        let manifests = self
            .read_manifests(ids)?
            .into_iter()
            .flat_map(serde_json::from_value::<Manifest>);
        Ok(Listing {
            snapshots: manifests.filter(Manifest::complete).map(Manifest::info).collect(),
            ..Listing::default()
        })
    }
}
