//! The recycle bin as the cache sees it: converts between Snapshots and their DeletedSnapshot entries, and decides what
//! to do with each entry (`docs/design/bin.md`).

mod index;
mod review;
mod undelete;

pub(crate) use index::{Index, SourceKey};
pub use review::{Action, Expired, Findings, Inputs, Review, Totals, clock};
pub use undelete::{Undeleted, pruned_again, undeleted};

use crate::keys::{self, ObjectKey, QueueKey};
use crate::store::Stored;
use crate::views::{RepositoryView, SnapshotSpecView, SnapshotStatusView, SnapshotView};
use crate::{Cache, Term};
use holdfast_api::bin::{BinnedSnapshot, Cause, DeletedSnapshotSpec};
use holdfast_api::shared::{DeletionPolicy, PolicyRef};
use holdfast_api::snapshot::{RecordedSnapshot, Resolved, ResolvedSource, SnapshotPhase};
use holdfast_api::{DeletedSnapshot, names};
use holdfast_core::bin::{self, Class};
use holdfast_core::deletion::PrunedBy;
use holdfast_core::hash::hex_digest;
use holdfast_protocol::work::Source;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

/// The name of a Snapshot's entry. Includes a hash of the UID, because Snapshot names can be reused.
#[must_use]
pub fn entry_name(view: &SnapshotView) -> String {
    name_prefix(&view.key().name) + &hex_digest(view.uid(), 4)
}

fn name_prefix(name: &str) -> String {
    let prefix: String = name.chars().take(240).collect();
    format!("{}-", prefix.trim_end_matches(['-', '.']))
}

/// Identifies where a repository object stores its data. Credentials and options have no effect on the result.
#[must_use]
pub fn storage_id(repository: &RepositoryView) -> String {
    let storage = repository.storage();
    let location = storage.location().map(|at| at.to_string()).unwrap_or_default();
    let namespace = storage.pvc_name().and(repository.key.namespace());
    hex_digest(
        serde_json::json!([location, storage.address_details(), namespace]).to_string(),
        8,
    )
}

fn class(cause: Cause) -> Class {
    match cause {
        Cause::Routine => Class::Routine,
        Cause::Flood => Class::Flood,
        Cause::RetentionChange | Cause::Adoption | Cause::External | Cause::Unknown => Class::Unusual,
    }
}

/// The cause of a deletion that the rules accepted as the operator's own prune.
#[must_use]
pub fn prune_cause(view: &SnapshotView) -> Cause {
    if PrunedBy::parse(view.annotation(names::PRUNED_BY)) == PrunedBy::FailedHistory {
        return Cause::Routine;
    }
    let annotated = |cause: &Cause| view.annotation(names::PRUNE_CAUSE) == Some(cause.as_str());
    let known = [Cause::Routine, Cause::Adoption].into_iter().find(annotated);
    known.unwrap_or(Cause::RetentionChange)
}

/// Builds the entry for a Snapshot that enters the bin of `repository` at `now`. `None` if the Snapshot records no
/// snapshot ID or source, or the repository has no unique ID.
#[must_use]
pub fn entry(
    view: &SnapshotView,
    repository: &RepositoryView,
    cause: Cause,
    window: SignedDuration,
    now: Timestamp,
) -> Option<DeletedSnapshot> {
    let key = view.key();
    let status = view.status.as_ref()?;
    let recorded = status.snapshot.as_ref()?;
    let deleted_at = Timestamp::from_second(now.as_second()).ok()?;
    let snapshot = BinnedSnapshot {
        name: key.name,
        namespace: key.namespace.clone(),
        uid: view.uid().to_owned(),
        deleted_at,
        policy: view.policy().map(|policy| policy.name),
        pvc: view.recorded_pvc().map(str::to_owned),
        repository: keys::reference_to(&repository.key),
        unique_id: repository.unique_id()?.to_owned(),
        storage: storage_id(repository),
        unverified: view.recorded_unique_id().is_none(),
        id: recorded.kopia_snapshot_id.clone(),
        identity: recorded.identity.clone()?,
        description: recorded.description.clone(),
        timing: status.timing.clone().unwrap_or_default(),
        stats: status.stats.clone(),
        pin: view.spec.pin,
        pinned: status.pinned == Some(true),
        pinned_by_operator: status.pin.as_ref().is_some_and(|pin| pin.set_by_operator),
        partial: view.is_partial(),
        safety_backup: view.is_safety_backup(),
        restarted_pod: view.restarted_pod().map(str::to_owned),
        undelete: view.annotation(names::UNDELETE).is_some(),
    };
    Some(DeletedSnapshot {
        metadata: ObjectMeta {
            name: Some(entry_name(view)),
            namespace: Some(key.namespace),
            ..ObjectMeta::default()
        },
        spec: DeletedSnapshotSpec {
            cause,
            expires_at: bin::expiry(class(cause), deleted_at, window),
            snapshot,
        },
        status: None,
    })
}

/// The cached entry of a Snapshot, in its own namespace or the operator's.
#[must_use]
pub fn entry_of(
    cache: &Cache,
    operator_namespace: &str,
    view: &SnapshotView,
) -> Option<Arc<DeletedSnapshot>> {
    let own = view.key().namespace;
    let name = entry_name(view);
    [own.as_str(), operator_namespace]
        .into_iter()
        .filter_map(|namespace| cache.bin_entry(&ObjectKey::new(namespace, &name)))
        .find(|entry| entry.spec.snapshot.uid == view.uid())
}

/// The status fields that identify a binned snapshot and its repository.
fn recorded_status(snapshot: &BinnedSnapshot) -> SnapshotStatusView {
    let source = snapshot.pvc.clone().map(|pvc| ResolvedSource {
        pvc,
        source_path: snapshot.identity.source_path.clone(),
    });
    SnapshotStatusView {
        snapshot: Some(RecordedSnapshot {
            kopia_snapshot_id: snapshot.id.clone(),
            identity: Some(snapshot.identity.clone()),
            description: snapshot.description.clone(),
        }),
        timing: Some(snapshot.timing.clone()),
        stats: snapshot.stats.clone(),
        resolved: Some(Resolved {
            repository: Some(snapshot.repository.clone()),
            unique_id: (!snapshot.unverified).then(|| snapshot.unique_id.clone()),
            sources: source.into_iter().collect(),
            ..Resolved::default()
        }),
        ..SnapshotStatusView::default()
    }
}

/// Presents an entry as a terminating Snapshot that retention has just pruned, so that scans and delete Jobs need no
/// rules of their own for it. The view has the entry's UID and resourceVersion, and `spec.bin_entry` directs writes.
#[must_use]
pub fn as_snapshot(entry: &DeletedSnapshot) -> SnapshotView {
    let snapshot = &entry.spec.snapshot;
    let status = entry.status.clone().unwrap_or_default();
    let annotations = [
        (names::PRUNED_BY.to_owned(), "retention".to_owned()),
        (names::PRUNED_AT.to_owned(), snapshot.deleted_at.to_string()),
    ];
    SnapshotView {
        metadata: ObjectMeta {
            name: entry.metadata.name.clone(),
            namespace: Some(snapshot.namespace.clone()),
            uid: entry.metadata.uid.clone(),
            resource_version: entry.metadata.resource_version.clone(),
            generation: entry.metadata.generation,
            annotations: Some(BTreeMap::from(annotations)),
            deletion_timestamp: Some(Time(snapshot.deleted_at)),
            finalizers: Some(vec![names::FINALIZER.to_owned()]),
            ..ObjectMeta::default()
        },
        spec: SnapshotSpecView {
            policy_ref: policy_ref(snapshot),
            deletion_policy: Some(DeletionPolicy::Delete),
            pin: snapshot.pin,
            bin_entry: Some(Box::new(ObjectKey::of(entry))),
            ..SnapshotSpecView::default()
        },
        status: Some(SnapshotStatusView {
            phase: Some(SnapshotPhase::Deleting),
            deletion: status.deletion,
            ..recorded_status(snapshot)
        }),
    }
}

fn policy_ref(snapshot: &BinnedSnapshot) -> Option<PolicyRef> {
    let name = snapshot.policy.clone()?;
    Some(PolicyRef {
        name,
        namespace: None,
    })
}

pub(crate) fn decode(stored: &[Stored<DeletedSnapshot>]) -> Vec<Arc<DeletedSnapshot>> {
    stored.iter().map(Stored::view).collect()
}

/// The Snapshots that `read` returns, and as terminating Snapshots the entries whose data is in the storage of this
/// repository object. A replica has the same unique ID, but the bin never deletes from it.
///
/// A snapshot that enters or leaves the bin has both objects for a moment, so reading the entries before and after the
/// Snapshots misses none.
#[must_use]
pub fn with_entries(
    cache: &Cache,
    repository: &RepositoryView,
    read: impl FnOnce() -> Vec<Arc<SnapshotView>>,
) -> Vec<Arc<SnapshotView>> {
    let unique_id = repository.unique_id().unwrap_or_default();
    let storage = storage_id(repository);
    let before = cache.read().bin.of_repository(unique_id);
    let mut all = read();
    let after = cache.read().bin.of_repository(unique_id);
    let mut seen = HashSet::new();
    for stored in after.iter().chain(&before) {
        let entry = stored.view();
        if entry.spec.snapshot.storage == storage && seen.insert(ObjectKey::of(&*entry)) {
            let mut view = as_snapshot(&entry);
            let status = view.status.get_or_insert_default();
            status.resolved.get_or_insert_default().unique_id = Some(unique_id.to_owned());
            all.push(Arc::new(view));
        }
    }
    all
}

/// The IDs of a source's snapshots in the bin of this repository object, newest first.
#[must_use]
pub fn ids_of(cache: &Cache, repository: &RepositoryView, namespace: &str, source: Source) -> Vec<String> {
    let unique_id = repository.unique_id().unwrap_or_default();
    let storage = storage_id(repository);
    let namespace = namespace.to_owned();
    let stored = cache
        .read()
        .bin
        .of_source(unique_id, &SourceKey { namespace, source });
    let mut entries = decode(&stored);
    entries.retain(|entry| entry.spec.snapshot.storage == storage);
    entries.sort_by_key(|entry| std::cmp::Reverse(entry.ended_at()));
    entries
        .iter()
        .map(|entry| entry.spec.snapshot.id.clone())
        .collect()
}

/// Whether a Snapshot object records data of this source that a restore by time could select, other than `binned`.
#[must_use]
pub fn has_other_snapshot(
    cache: &Cache,
    repository: &RepositoryView,
    namespace: &str,
    source: &Source,
    binned: &[String],
) -> bool {
    let term = Term::Source([
        namespace,
        source.username.as_str(),
        source.hostname.as_str(),
        source.path.as_str(),
    ]);
    let queue = cache.queue_of(&repository.key);
    cache.snapshots_with([term]).iter().any(|view| {
        cache.could_belong_to(view, &queue)
            && !view.is_vanished()
            && !view.is_safety_backup()
            && view
                .snapshot_id()
                .is_some_and(|id| binned.iter().all(|other| other != id))
    })
}

/// The entries that expired before `cutoff` and whose repository no Repository or ClusterRepository connects to.
#[must_use]
pub fn abandoned(cache: &Cache, cutoff: Timestamp) -> Vec<Arc<DeletedSnapshot>> {
    let unique_ids: Vec<String> = cache.read().bin.unique_ids().cloned().collect();
    let mut entries = Vec::new();
    for unique_id in unique_ids {
        if cache
            .repositories_of(&QueueKey::Physical(unique_id.clone()))
            .is_empty()
        {
            let stored = cache.read().bin.of_repository(&unique_id);
            entries.extend(decode(&stored));
        }
    }
    entries.retain(|entry| entry.spec.expires_at < cutoff && !entry.is_undelete_requested());
    entries
}

/// The entries in a namespace whose Snapshot had this name.
#[must_use]
pub fn entries_named(cache: &Cache, namespace: &str, name: &str) -> Vec<Arc<DeletedSnapshot>> {
    let stored = cache.read().bin.with_prefix(namespace, &name_prefix(name));
    let mut entries = decode(&stored);
    entries.retain(|entry| entry.spec.snapshot.name == name);
    entries
}
