//! Finds the repository object through which a backup is read and deleted, also after its own object was renamed or
//! pointed elsewhere (`docs/design/history.md#storage`).

use super::access::check_namespace;
use super::binned::storage_id;
use crate::cache::Cache;
use crate::cache::keys::{self, RepositoryKey};
use crate::cache::views::{RepositoryView, SnapshotView};
use crate::identity::{IdentityOrigin, owning_namespace};
use holdfast_api::DeletedSnapshot;
use holdfast_api::shared::Identity;
use holdfast_core::command::Command;
use holdfast_core::identity::SourceIdentity;
use holdfast_core::reasons::Reason;
use holdfast_protocol::ids::RepositoryId;
use std::sync::Arc;

/// What a Snapshot, a bin entry or a Restore records about where a backup is.
pub struct Address<'a> {
    /// The namespace whose access to repositories applies.
    pub namespace: &'a str,
    pub repository: RepositoryKey,
    pub unique_id: &'a RepositoryId,
    /// The [`storage_id`], if it is known.
    pub storage: Option<&'a str>,
    pub identity: &'a Identity,
}

impl<'a> Address<'a> {
    /// `None` if the Snapshot has no data, or records no unique ID.
    #[must_use]
    pub fn of(view: &'a SnapshotView) -> Option<Self> {
        let status = view.status.as_ref()?;
        Some(Self {
            namespace: view.metadata.namespace.as_deref()?,
            repository: view.recorded_repository()?,
            unique_id: view.recorded_unique_id()?,
            storage: status.resolved.as_ref()?.storage.as_deref(),
            identity: status.snapshot.as_ref()?.identity.as_ref()?,
        })
    }

    /// `None` if the entry records an unknown kind of repository.
    #[must_use]
    pub fn of_entry(entry: &'a DeletedSnapshot) -> Option<Self> {
        let snapshot = &entry.spec.snapshot;
        Some(Self {
            namespace: &snapshot.namespace,
            repository: keys::resolve(entry.repository(), &snapshot.namespace)?,
            unique_id: &snapshot.unique_id,
            storage: Some(&snapshot.storage),
            identity: &snapshot.identity,
        })
    }

    /// The object that is responsible for retention and deletion: the recorded one while it has the same unique ID, and
    /// then a writable one for the same location.
    #[must_use]
    pub fn owner(&self, cache: &Cache) -> Option<Arc<RepositoryView>> {
        let recorded = cache.repository(&self.repository);
        recorded
            .filter(|view| view.unique_id() == Some(self.unique_id))
            .or_else(|| {
                self.alternatives(cache)
                    .find(|view| self.is_at(view) && !view.is_read_only())
            })
    }

    /// The object through which a restore reads the backup: its owner, or else a read-only object or a replica. `None`
    /// if the backup is unreachable. An outage does not change the result.
    #[must_use]
    pub fn reader(&self, cache: &Cache) -> Option<Arc<RepositoryView>> {
        let owner = self.owner(cache);
        owner
            .filter(|view| !view.has_lost_storage() && !cache.excludes(&view.key, self.namespace))
            .or_else(|| self.alternatives(cache).min_by_key(|view| !self.is_at(view)))
    }

    /// Says why the backup has no [reader](Self::reader), and how to reconnect its storage.
    #[must_use]
    pub fn explain_unreachable(&self, cache: &Cache) -> (Reason, String) {
        let key = &self.repository;
        match self.owner(cache) {
            Some(owner) if owner.has_lost_storage() => (
                Reason::RepositoryReplaced,
                format!(
                    "{key} no longer finds the repository in its storage. Point its spec.backend at the original repository."
                ),
            ),
            Some(_) => (
                Reason::NamespaceNotAllowed,
                format!(
                    "This namespace may no longer use {key}. Add the namespace to its spec.allowedNamespaces."
                ),
            ),
            None => {
                let init = Command::init_existing(Some("NAME"), key.namespace());
                let message = format!(
                    "{key} was deleted. To connect to its storage again, under any name, run `{init}`."
                );
                (Reason::RepositoryNotFound, message)
            }
        }
    }

    fn is_at(&self, view: &RepositoryView) -> bool {
        self.storage == Some(storage_id(view).as_str())
    }

    /// The objects with the same unique ID in which the backup belongs to the namespace. A tenant's own Repository can
    /// report any identity, which must not give the tenant another namespace's backup in a ClusterRepository.
    fn alternatives(&self, cache: &Cache) -> impl Iterator<Item = Arc<RepositoryView>> {
        let named = SourceIdentity {
            username: self.identity.username.clone(),
            hostname: self.identity.hostname.clone(),
        };
        cache
            .usable_repositories(self.namespace)
            .into_iter()
            .filter(move |view| {
                view.unique_id() == Some(self.unique_id)
                    && !view.has_lost_storage()
                    && check_namespace(cache, view, self.namespace).is_ok()
                    && owning_namespace(cache, view, &named, IdentityOrigin::Recorded) == self.namespace
            })
    }
}

/// Whether restores read the backup from another location than that of `repository`.
#[must_use]
pub fn is_read_elsewhere(cache: &Cache, view: &SnapshotView, repository: &RepositoryView) -> bool {
    let reader = Address::of(view).and_then(|address| address.reader(cache));
    reader.is_some_and(|reader| storage_id(&reader) != storage_id(repository))
}
