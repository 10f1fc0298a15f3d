//! Opens a repository for reading without kopia, if its storage and its format allow that.

use super::storage::{self, DownloadLimit};
use crate::kopia::Connection;
use crate::kopia::output::Manifest;
use crate::{EngineError, Listing};
use holdfast_kopia_format::{Error, Keys, Repository};
use holdfast_protocol::ids::SnapshotId;
use serde_json::Value;
use std::sync::Arc;

/// What the engine can do with a repository without kopia.
pub(in crate::kopia) struct Direct {
    /// `None` if kopia supplies all data.
    pub(super) repository: Option<Repository>,
    /// `None` if the engine could not read the format blob.
    keys: Option<Result<Keys, Error>>,
    pub(super) limit: Arc<DownloadLimit>,
}

impl Direct {
    fn open(connection: &Connection) -> Self {
        let mut direct = Self {
            repository: None,
            keys: None,
            limit: Arc::new(DownloadLimit::new(connection.session.throttle.download)),
        };
        if let Err(why) = direct.load(connection) {
            eprintln!(
                "reading through kopia: {}",
                connection.session.redact(&why.to_string())
            );
        }
        direct
    }

    fn load(&mut self, connection: &Connection) -> Result<(), Error> {
        let Some(storage) = storage::open(&connection.at, &self.limit)? else {
            return Ok(());
        };

        let keys = self
            .keys
            .insert(Keys::unlock(
                &connection.format_blob,
                connection.password.expose(),
            ))
            .clone()?;
        if keys.unique_id() != connection.unique_id.as_str() {
            return Err(Error::Damaged("the repository has another unique ID".to_owned()));
        }

        self.repository = Some(Repository::open(storage, keys, &connection.session.cache)?);
        Ok(())
    }
}

impl Connection {
    /// The first call loads the index.
    pub(super) fn direct(&self) -> &Direct {
        self.direct.get_or_init(|| Direct::open(self))
    }

    /// The keys with which chunks are compared and verified, on any storage. `None` for an unusual format.
    pub(super) fn keys(&self) -> Result<Option<Keys>, EngineError> {
        if let Some(keys) = &self.direct().keys {
            return Ok(keys.clone().ok());
        }

        Ok(Keys::unlock(&self.format_blob, self.password.expose()).ok())
    }

    /// The manifests of the snapshots `ids`, as of the loaded index. Only kopia can tell that an omitted one does not exist.
    pub(in crate::kopia) fn read_manifests(&self, ids: &[&SnapshotId]) -> Vec<Value> {
        let ids: Vec<&str> = ids.iter().map(|id| id.as_str()).collect();
        let repository = self.direct().repository.as_ref();
        repository
            .and_then(|repository| repository.snapshots(&ids).ok())
            .unwrap_or_default()
    }

    /// Those of the snapshots `ids` that are known to exist now, without a kopia process.
    pub(in crate::kopia) fn list_directly(&self, ids: &[&SnapshotId]) -> Listing {
        let already_open = self.direct.get().and_then(|direct| direct.repository.as_ref());
        if already_open.is_some_and(|repository| repository.reload().is_err()) {
            return Listing::default();
        }

        let manifests = self
            .read_manifests(ids)
            .into_iter()
            .flat_map(serde_json::from_value::<Manifest>);
        Listing {
            snapshots: manifests.filter(Manifest::complete).map(Manifest::info).collect(),
            ..Listing::default()
        }
    }
}
