//! Reports Snapshots, confirmed deletions and repository listings to quota accounting
//! (`docs/design/quota.md#holdfast-snapshots`). Does nothing if quota is disabled.

use super::binned::entries_named;
use crate::cache::keys::{self, ObjectKey};
use crate::cache::recycle_bin::SourceKey;
use crate::cache::retention;
use crate::cache::views::{RepositoryView, SnapshotView};
use crate::cache::{Cache, Term};
use crate::context::{Context, Error};
use holdfast_api::bin::Cause;
use holdfast_api::shared::Origin;
use holdfast_api::snapshot::{SnapshotPhase, Stats, Timing};
use holdfast_api::{DeletedSnapshot, conditions};
use holdfast_core::history::Place;
use holdfast_core::reasons::Reason;
use holdfast_core::restore::SKIP_SAFETY_BACKUP;
use holdfast_protocol::chunks::ListedSnapshot;
use holdfast_protocol::ids::{RepositoryId, SnapshotId};
use holdfast_protocol::work::{MeasureBy, SourceId};
use holdfast_quota::snapshot_quota::{EstimateHandler, SnapshotLookup, SnapshotQuota};
use holdfast_quota_core::admission::{Decision, RejectReason};
use holdfast_quota_core::snapshots::{
    Listed, Listing, Run, SnapshotFact, Stage, Stored, entry, location, measurement,
};
use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Makes this operator's Snapshots count against backup quotas. Call before the controllers start.
pub fn connect(ctx: &Context, quota: Arc<dyn SnapshotQuota>) {
    let cache = Arc::clone(&ctx.cache);
    let lookup: SnapshotLookup = Box::new(move |namespace, only| {
        cache
            .is_synced()
            .then(|| namespace_facts(&cache, namespace, only))
    });

    let cache = Arc::clone(&ctx.cache);
    let queue = Arc::clone(&ctx.queues.repositories);
    let on_estimate: EstimateHandler = Box::new(move |namespace| {
        for repository in cache.repositories_matching(|view| can_measure(view, namespace)) {
            queue.add(repository.key.clone());
        }
    });

    quota.connect(lookup, on_estimate);
    ctx.quota.get_or_init(|| quota);
}

/// Describes the Snapshots and bin entries of a namespace, or `only` those with these Snapshot names.
fn namespace_facts(cache: &Cache, namespace: &str, only: Option<&BTreeSet<String>>) -> Vec<SnapshotFact> {
    let mut facts: Vec<SnapshotFact> = match only {
        None => cache
            .iter_snapshots([Term::Namespace(namespace)].into())
            .map(|view| fact(cache, &view))
            .collect(),
        Some(names) => names
            .iter()
            .filter_map(|name| cache.snapshot(&ObjectKey::new(namespace, name)))
            .map(|view| fact(cache, &view))
            .collect(),
    };

    let entries = match only {
        None => cache.bin_entries_in(namespace),
        Some(names) => names
            .iter()
            .flat_map(|name| entries_named(cache, namespace, name))
            .collect(),
    };
    let in_namespace = entries
        .iter()
        .filter(|entry| entry.spec.snapshot.namespace == namespace);
    facts.extend(in_namespace.map(|entry| binned(cache, entry)));
    facts
}

/// Describes a Snapshot for quota accounting.
#[must_use]
pub fn fact(cache: &Cache, view: &SnapshotView) -> SnapshotFact {
    let discovered = view.status.as_ref().and_then(|s| s.origin) == Some(Origin::Discovered);
    let policy = view
        .policy()
        .map(|key| key.name)
        .or_else(|| Some(view.source()?.username));

    SnapshotFact {
        uid: view.uid().to_owned(),
        name: view.name_any(),
        version: view.resource_version().unwrap_or_default(),
        created_at: view.creation_timestamp().map(|t| t.0),
        policy: policy.unwrap_or_default(),
        safety_until: safety_until(view),
        stage: match stored(cache, view) {
            Some(stored) if discovered || view.unmanaged().is_some() => Stage::Discovered(stored),
            Some(stored) => Stage::Owns(stored),
            None if view.phase() == Some(SnapshotPhase::Running) => Stage::Running,
            None if exceeded_message(view).is_some() => Stage::Waiting,
            None => Stage::NoData,
        },
    }
}

/// Why the quota has no room for simultaneous safety backups, one for each of the comma-separated `policies`. `None` if they
/// fit, or if they would only have to wait for a moment.
#[must_use]
pub fn safety_backup_refusal(ctx: &Context, namespace: &str, policies: &str) -> Option<String> {
    // A tenant writes the list.
    const MAX_BACKUPS: usize = 1_000;
    let quota = ctx.quota.get()?;
    if !ctx.settings.quota.enforcement || !quota.is_limited(namespace)? {
        return None;
    }

    let mut backups: Vec<_> = policies
        .split(',')
        .take(MAX_BACKUPS)
        .enumerate()
        .map(|(index, policy)| SnapshotFact {
            uid: index.to_string(),
            name: String::new(),
            version: String::new(),
            created_at: Some(ctx.clock.now()),
            policy: policy.to_owned(),
            stage: Stage::Running,
            safety_until: Some(Timestamp::MAX),
        })
        .collect();

    let last = Run::new(backups.pop()?);
    let decision = quota.predict(namespace, last, &backups);
    match &decision {
        Decision::Reject { reason, message, .. }
            if decision.exceeds_quota() || *reason == RejectReason::LimitUnreadable =>
        {
            Some(format!(
                "The safety backup does not fit: {message}. An administrator can raise the limit, or purge backups from \
                 the recycle bin. {SKIP_SAFETY_BACKUP}"
            ))
        }
        Decision::Reject { .. } | Decision::Admit(_) | Decision::AlreadyExists => None,
    }
}

fn safety_until(view: &SnapshotView) -> Option<Timestamp> {
    if view.is_kept_by_pin() {
        return None;
    }
    retention::safety_until(view, Timestamp::MAX)
}

/// Describes a bin entry under the name of its Snapshot, so that a change to either makes quota accounting read both.
fn binned(cache: &Cache, entry: &DeletedSnapshot) -> SnapshotFact {
    let snapshot = &entry.spec.snapshot;
    let repository =
        keys::resolve(entry.repository(), &snapshot.namespace).and_then(|key| cache.repository(&key));
    let stored = describe(
        repository.as_deref(),
        (!snapshot.unverified).then_some(&snapshot.unique_id),
        &snapshot.id,
        Some(SourceKey::of(entry).source),
        Some(&snapshot.timing),
        snapshot.stats.as_ref(),
    );

    SnapshotFact {
        uid: entry.uid().unwrap_or_default(),
        name: snapshot.name.clone(),
        version: entry.resource_version().unwrap_or_default(),
        created_at: None,
        safety_until: None,
        policy: snapshot
            .policy
            .as_ref()
            .unwrap_or(&snapshot.identity.username)
            .clone(),
        stage: match stored {
            Some(stored) if entry.spec.cause == Cause::Routine => Stage::Pruned(stored),
            Some(stored) => Stage::Binned(stored),
            None => Stage::NoData,
        },
    }
}

/// The data that a Snapshot records, unless it has vanished.
#[must_use]
pub fn stored(cache: &Cache, view: &SnapshotView) -> Option<Stored> {
    if view.place() == Place::Vanished {
        return None;
    }
    let id = view.snapshot_id()?;
    let repository = view.recorded_repository().and_then(|key| cache.repository(&key));
    let status = view.status.as_ref()?;
    describe(
        repository.as_deref(),
        view.recorded_unique_id(),
        id,
        view.source(),
        status.timing.as_ref(),
        status.stats.as_ref(),
    )
}

fn describe(
    repository: Option<&RepositoryView>,
    unique_id: Option<&RepositoryId>,
    id: &SnapshotId,
    source: Option<SourceId>,
    timing: Option<&Timing>,
    stats: Option<&Stats>,
) -> Option<Stored> {
    if repository.is_some_and(is_point_in_time) {
        return None;
    }

    // Snapshots taken by Kopiur record no unique ID.
    let unique_id = unique_id.or(repository.and_then(RepositoryView::unique_id))?;
    Some(Stored {
        at: location(unique_id, id),
        snapshot: entry(
            &source.map(|source| source.to_string()).unwrap_or_default(),
            timing.and_then(|timing| timing.start_time.or(timing.end_time)),
            stats.map(|stats| stats.size_bytes),
            stats.and_then(|stats| stats.bytes_new),
        ),
        first_of_source: stats.is_some_and(|stats| stats.first_of_source),
        storage: repository
            .filter(|r| r.unique_id() == Some(unique_id))
            .and_then(storage),
    })
}

/// The condition message of a Snapshot whose backup is waiting because a quota is used up.
#[must_use]
pub fn exceeded_message(view: &SnapshotView) -> Option<&str> {
    let ready = conditions::get(&view.status.as_ref()?.conditions, conditions::READY)?;
    let waiting = ready.reason == Reason::QuotaExceeded && view.metadata.deletion_timestamp.is_none();
    waiting.then_some(ready.message.as_str())
}

/// How scans measure the repository's snapshots; `None` if no backup limit can apply to them.
#[must_use]
pub fn measure_by(ctx: &Context, repository: &RepositoryView) -> Option<MeasureBy> {
    let quota = ctx.quota.get()?;
    let is_charged = match repository.key.namespace() {
        Some(namespace) => quota.is_limited(namespace) == Some(true),
        None => quota.has_limits(),
    };
    if !is_charged || is_point_in_time(repository) {
        return None;
    }

    // A charge must not depend on another namespace's data, and an expression can give two namespaces one hostname.
    let defaults = repository.spec.identity_defaults.as_ref();
    if defaults.is_some_and(|defaults| defaults.hostname_expr.is_some()) {
        Some(MeasureBy::Source)
    } else {
        Some(MeasureBy::Hostname)
    }
}

/// How long after its last scan the repository must be scanned to measure estimated charges. `None` if it has none.
#[must_use]
pub fn measurement_interval(ctx: &Context, repository: &RepositoryView) -> Option<SignedDuration> {
    let quota = ctx.quota.get()?;
    let last_scan = repository.status.catalog.as_ref()?.last_refresh_at?;

    quota
        .estimated_since(repository.unique_id()?, storage(repository).as_deref())
        .into_iter()
        .filter(|(namespace, _)| {
            can_measure(repository, namespace) && quota.is_limited(namespace) == Some(true)
        })
        .map(|(_, since)| measurement::interval(since, last_scan))
        .min()
}

/// Whether a scan of the repository may change the charges of the namespace.
fn can_measure(repository: &RepositoryView, namespace: &str) -> bool {
    repository.key.namespace().is_none_or(|own| own == namespace) && !is_point_in_time(repository)
}

/// Tells a repository from its replicas, which have the same unique ID.
fn storage(repository: &RepositoryView) -> Option<String> {
    Some(repository.storage().location()?.to_string())
}

/// Whether the object reads an earlier state of its bucket, which says nothing about the current usage.
fn is_point_in_time(repository: &RepositoryView) -> bool {
    repository.storage().point_in_time().is_some()
}

fn signed(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

/// Reports that a delete Job confirmed the deletion of a namespace's snapshot from the repository `unique_id`.
pub fn deleted(ctx: &Context, unique_id: &RepositoryId, namespace: &str, snapshot_id: &SnapshotId) {
    if let Some(quota) = ctx.quota.get() {
        quota.deleted(namespace, location(unique_id, snapshot_id));
    }
}

/// Reports a complete listing. `namespace_for` places the snapshots of a ClusterRepository that have no object. Fails
/// if quota accounting has not synced or cannot write its Artifacts.
pub async fn listed(
    ctx: &Context,
    repository: &RepositoryView,
    started_at: Timestamp,
    listing: &[ListedSnapshot],
    namespace_for: impl Fn(&ListedSnapshot) -> Option<String>,
) -> Result<(), Error> {
    if is_point_in_time(repository) {
        return Ok(());
    }
    let Some(quota) = ctx.quota.get() else {
        return Ok(());
    };
    let Some(unique_id) = repository.unique_id() else {
        return Ok(());
    };

    let queue = ctx.cache.queue_of(&repository.key);
    let only_namespace = repository.key.namespace().map(str::to_owned);
    let mut snapshots = BTreeMap::new();
    for listed in listing {
        let owner = ctx
            .cache
            .references(&queue, &listed.snapshot_id)
            .first()
            .map(|view| view.key().namespace);
        let entry = Listed {
            snapshot: entry(
                &listed.source.to_string(),
                Some(listed.start_time),
                listed.size_bytes.map(signed),
                None,
            ),
            stored_bytes: listed.stored_bytes.map(signed),
            namespace: owner
                .or_else(|| only_namespace.clone())
                .or_else(|| namespace_for(listed)),
            // The username defaults to the policy's name.
            policy: listed.source.username.clone(),
        };
        snapshots.insert(location(unique_id, &listed.snapshot_id), entry);
    }

    let storage = storage(repository);
    let repository = unique_id.to_owned();
    quota
        .listed(Listing {
            repository,
            storage,
            only_namespace,
            started_at,
            snapshots,
        })
        .await
}
