//! The interface through which the backup controllers use quota. They import nothing else from this crate.
//!
//! `main` connects the two when both are enabled (`docs/design/quota.md#holdfast-snapshots`).

use futures::future::BoxFuture;
use holdfast_core::ids::RepositoryId;
use holdfast_quota_core::admission::Decision;
use holdfast_quota_core::snapshots::{LimitUsage, Listing, Run, SnapshotFact};
use holdfast_quota_core::{Dimension, Location, Record};
use holdfast_runtime::Error;
use jiff::Timestamp;
use std::collections::{BTreeMap, BTreeSet};

/// Returns the cached Snapshots of a namespace, only those with the given names if any are given.
/// Returns `None` until the cache has synced.
pub type SnapshotLookup =
    Box<dyn Fn(&str, Option<&BTreeSet<String>>) -> Option<Vec<SnapshotFact>> + Send + Sync>;

/// Receives the name of a namespace that has estimated charges. Must not block.
pub type EstimateHandler = Box<dyn Fn(&str) + Send + Sync>;

/// Quota accounting as the backup controllers see it.
pub trait SnapshotQuota: Send + Sync {
    /// Starts charging the Snapshots that `lookup` returns. Call once, before the controllers start.
    fn connect(&self, lookup: SnapshotLookup, on_estimate: EstimateHandler);

    /// Reports each change of a Snapshot in the cache. Does not block.
    fn changed(&self, namespace: &str, name: &str);

    /// Reports a relist, after which any Snapshot may have changed. Does not block.
    fn relisted(&self);

    /// Reports that a delete Job confirmed the absence of a snapshot. Does not block. If a restart loses the report, the
    /// scan that follows every delete Job frees the quota.
    fn deleted(&self, namespace: &str, snapshot: Location);

    /// Applies a complete repository listing.
    ///
    /// # Errors
    ///
    /// If quota accounting has not finished its initial sync, or an Artifact cannot be written. The scan should then be
    /// repeated.
    fn listed(&self, listing: Listing) -> BoxFuture<'_, Result<(), Error>>;

    /// See [`holdfast_quota_core::snapshots::measurement::estimated_since`].
    fn estimated_since(
        &self,
        repository: &RepositoryId,
        storage: Option<&str>,
    ) -> BTreeMap<String, Timestamp>;

    /// The Artifacts that charge the namespace for Holdfast's own backups.
    fn charges(&self, namespace: &str) -> Vec<Record>;

    /// See [`holdfast_quota_core::snapshots::Limits::usage`].
    fn limits(&self, namespace: &str) -> Vec<(Dimension, LimitUsage)>;

    /// The number of the namespace's backups that were admitted and have no result yet.
    fn running(&self, namespace: &str) -> usize;

    /// Whether the namespace has a backup limit or shares an ancestor's; `None` until the cache has synced.
    fn is_limited(&self, namespace: &str) -> Option<bool>;

    /// Whether a size limit applies to the namespace, its own or an ancestor's. True until the cache has synced.
    fn may_limit_size(&self, namespace: &str) -> bool;

    /// Whether any namespace has a backup limit.
    fn has_limits(&self) -> bool;

    /// Decides whether a backup fits, and reserves quota if so.
    fn admit(&self, namespace: &str, run: Run) -> Decision;

    /// What [`Self::admit`] would decide for `run` if the `others`, which do not exist yet, were running. Reserves nothing.
    fn predict(&self, namespace: &str, run: Run, others: &[SnapshotFact]) -> Decision;
}
