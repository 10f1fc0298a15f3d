//! Resolves a Restore's `spec.source` to a specific snapshot, or to a query for a lookup Job.

use super::{access, doubt, newer, repository};
use crate::cache::history::is_namesake;
use crate::cache::keys::{self, ObjectKey, RepositoryKey};
use crate::cache::views::{RepositoryView, SnapshotView};
use crate::cache::{Cache, standing};
use crate::context::{Context, Error};
use crate::identity::{self, IdentityOrigin};
use crate::repository_state::access::find as find_repository;
use crate::repository_state::binned;
use crate::repository_state::storage::Address;
use crate::restore::destination::Target;
use crate::restore::facts::{NewerBackup, Query, RestoreFacts, SourceLookup};
use crate::targets;
use holdfast_api::SnapshotPolicy;
use holdfast_api::listing::Listing;
use holdfast_api::names::ALLOW_SKIPPED_BACKUPS;
use holdfast_api::restore::{FromIdentity, FromPolicy, RecordedSource, ResolvedRestore};
use holdfast_api::shared::{Identity, LocalRef};
use holdfast_api::snapshot::{Snapshot, SnapshotPhase};
use holdfast_core::history::{Entry, Grade, Place, Request};
use holdfast_core::identity::SourceIdentity;
use holdfast_core::reasons::Reason;
use holdfast_core::restore::{RestoreReason, is_exact_time};
use holdfast_protocol::restore::{IdentityScope, SnapshotQuery};
use holdfast_protocol::work;
use holdfast_runtime::read::find;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The newest binned snapshots that a query excludes, so that it fits the job spec.
const MAX_BINNED: usize = 4_000;
/// The same limit for failed Snapshots.
const MAX_FAILED: usize = 500;

/// Finds out what `spec.source` refers to. The target's PVCs must have been observed.
pub async fn observe(ctx: &Context, facts: &RestoreFacts) -> Result<SourceLookup, Error> {
    if let Some(message) = access::missing_consent(ctx, facts).await? {
        return Ok(SourceLookup::Pending(Reason::RestoreNotAllowed.into(), message));
    }

    let source = &facts.restore.spec.source;
    Ok(
        match (&source.snapshot_ref, &source.from_policy, &source.identity) {
            (Some(snapshot), _, _) => from_snapshot(ctx, facts, &snapshot.name).await?,
            _ if let Some(name) = facts.restore.chosen_snapshot() => from_choice(ctx, facts, name).await?,
            (None, Some(policy), _) => from_policy(ctx, facts, policy),
            (None, None, Some(identity)) => from_identity(ctx, facts, identity),
            (None, None, None) => {
                let message = "spec.source needs exactly one of snapshotRef, fromPolicy, identity";
                SourceLookup::Rejected(RestoreReason::InvalidSpec, message.into())
            }
        },
    )
}

/// Finds a Snapshot by its name, or by the name that an earlier scan gave it.
fn find_snapshot(cache: &Cache, key: &ObjectKey) -> Option<Arc<SnapshotView>> {
    cache.snapshot(key).or_else(|| {
        let mut all = cache.snapshots_in(&key.namespace).into_iter();
        all.find(|view| view.was_listed_as(&key.name))
    })
}

/// Treats the Snapshot that a user has chosen like one in `snapshotRef`. If it cannot be restored, the Restore waits for
/// another choice, instead of failing or leaving the volume empty.
async fn from_choice(ctx: &Context, facts: &RestoreFacts, name: &str) -> Result<SourceLookup, Error> {
    let problem = match from_snapshot(ctx, facts, name).await? {
        SourceLookup::Missing(problem) | SourceLookup::Rejected(_, problem) => problem,
        found @ (SourceLookup::Pending(..) | SourceLookup::Known(_) | SourceLookup::Query(_)) => {
            return Ok(found);
        }
    };
    let message = format!(
        "Correct or remove the annotation {ALLOW_SKIPPED_BACKUPS}, whose Snapshot cannot be restored: {problem}"
    );
    Ok(SourceLookup::Pending(RestoreReason::SnapshotNotFound, message))
}

async fn from_snapshot(ctx: &Context, facts: &RestoreFacts, name: &str) -> Result<SourceLookup, Error> {
    let key = ObjectKey::new(facts.source_namespace(), name);
    let Some(view) = find_snapshot(&ctx.cache, &key) else {
        return Ok(SourceLookup::Missing(format!("Snapshot {key} does not exist")));
    };

    let key = view.key();
    let Some(id) = view.snapshot_id() else {
        return Ok(match view.phase() {
            Some(SnapshotPhase::Pending | SnapshotPhase::Running) | None => SourceLookup::Pending(
                RestoreReason::SnapshotNotReady,
                format!("Waiting for Snapshot {key} to complete."),
            ),
            Some(_) => SourceLookup::Missing(format!("Snapshot {key} has no data in a repository")),
        });
    };

    let Some(repository) = repository::of_snapshot(&ctx.cache, &view, named_repository(facts)) else {
        let message = repository::unreachable_message(&view);
        return Ok(SourceLookup::Pending(Reason::RepositoryNotFound.into(), message));
    };

    let identity = recorded_identity(&view);
    let repository_view = ctx.cache.repository(&repository);
    if let Some(identity) = &identity
        && let Some(repository_view) = &repository_view
    {
        let named = SourceIdentity {
            username: identity.username.clone(),
            hostname: identity.hostname.clone(),
        };
        let origin = IdentityOrigin::Recorded;
        if let Some(message) =
            access::ownership_error(&ctx.cache, repository_view, &named, &key.namespace, origin)
        {
            return Ok(SourceLookup::Rejected(RestoreReason::IdentityNotAllowed, message));
        }
    }

    if let Some(named) = named_repository(facts).filter(|named| *named != repository) {
        let message = format!(
            "spec.repository names {named}, but the Snapshot is in {repository}. Use a Restore without that field."
        );
        return Ok(SourceLookup::Rejected(RestoreReason::InvalidSpec, message));
    }

    // The cache does not hold `status.source`.
    let full_object = find(&ctx.api::<Snapshot>(&key.namespace), &key.name).await?;
    let status = full_object
        .filter(|snapshot| snapshot.metadata.uid == view.metadata.uid)
        .and_then(|snapshot| snapshot.status)
        .unwrap_or_default();

    let unique_id = view
        .recorded_unique_id()
        .or(repository_view.as_ref().and_then(|view| view.unique_id()));
    let snapshot = ResolvedRestore {
        kopia_snapshot_id: Some(id.to_owned()),
        snapshot_ref: Some(LocalRef { name: key.name }),
        repository: Some(keys::reference_to(&repository)),
        unique_id: unique_id.cloned(),
        identity,
        start_time: view
            .status
            .as_ref()
            .and_then(|status| status.timing.as_ref()?.start_time),
        data_time: view.status.as_ref().and_then(|status| status.data_time),
        provenance: view.provenance().map(|record| record.lineage_only().to_string()),
        size_bytes: status.stats.as_ref().map(|stats| stats.size_bytes),
        changed_database: status.stats.and_then(|stats| stats.changed_database),
        pinned_at: ctx.clock.now(),
        ..ResolvedRestore::default()
    };
    Ok(complete_or_look_up(facts, snapshot, status.source, repository))
}

/// Adds what the backup recorded about its source, which determines the user of the restore Job and the settings of a
/// new PVC. A lookup Job reads it from the repository if the Snapshot's status does not have it.
fn complete_or_look_up(
    facts: &RestoreFacts,
    snapshot: ResolvedRestore,
    recorded: Option<Box<RecordedSource>>,
    repository: RepositoryKey,
) -> SourceLookup {
    let spec = &facts.restore.spec;
    let target = Target::of(&facts.restore);

    // Without a restore Job, only a lookup shows that the repository can be read.
    if target.runs_job(facts) {
        // The recorded owners are those of the whole volume. If there are several, the selected paths may have fewer.
        if let Some(recorded) = recorded
            && (spec.selection.is_none() || recorded.owners.len() <= 1)
        {
            return SourceLookup::Known(Box::new(snapshot.with_source(*recorded)));
        }
        let mover = spec.mover.as_ref();
        let is_root =
            mover.is_some_and(|m| m.requests_privileges() && m.inherit_security_context_from.is_none());
        if is_root && !spec.dry_run && !target.copies_settings() {
            return SourceLookup::Known(Box::new(snapshot));
        }
    }

    let Some(identity) = snapshot.identity.clone() else {
        return SourceLookup::Known(Box::new(snapshot));
    };
    let wanted = SnapshotQuery {
        snapshot_id: snapshot.kopia_snapshot_id.clone(),
        ..query_newest(identity.username, identity.hostname, Some(identity.source_path))
    };
    SourceLookup::Query(Box::new(Query {
        known: Some(Box::new(snapshot)),
        repository: Some(repository),
        wanted,
        ..Query::default()
    }))
}

/// The identity of the finished snapshot, or else the one that its backup started with.
fn recorded_identity(view: &SnapshotView) -> Option<Identity> {
    let status = view.status.as_ref()?;
    let recorded = status.snapshot.as_ref().and_then(|s| s.identity.clone());
    recorded.or_else(|| status.resolved.as_ref()?.identity.clone())
}

fn from_identity(ctx: &Context, facts: &RestoreFacts, spec: &FromIdentity) -> SourceLookup {
    let FromIdentity {
        username,
        hostname,
        source_path,
        snapshot_id,
        as_of,
        offset,
    } = spec.clone();
    let wanted = SnapshotQuery {
        snapshot_id,
        offset,
        as_of,
        ..query_newest(username, hostname, source_path)
    };

    let mut repository = named_repository(facts);
    // A bin entry keeps the name of a deleted repository object until a writable one replaces that object.
    let entries = ctx.cache.bin_entries_in(facts.namespace());
    let address = entries
        .iter()
        .filter(|entry| wanted.snapshot_id.as_ref() == Some(&entry.spec.snapshot.id))
        .filter_map(|entry| Address::of_entry(entry))
        .find(|address| {
            address.namespace == facts.namespace() && repository.as_ref() == Some(&address.repository)
        });
    if let Some(address) = address {
        let Some(reader) = address.reader(&ctx.cache) else {
            let (_, cause) = address.explain_unreachable(&ctx.cache);
            let message = format!("The deleted backup is unreachable. {cause}");
            return SourceLookup::Rejected(RestoreReason::SnapshotMissing, message);
        };
        repository = Some(reader.key.clone());
    }

    let query = Query {
        repository,
        wanted,
        ..Query::default()
    };
    authorize(ctx, facts, query)
}

fn from_policy(ctx: &Context, facts: &RestoreFacts, spec: &FromPolicy) -> SourceLookup {
    let namespace = facts.source_namespace();
    let FromPolicy {
        name,
        offset: _,      // Read by `repository::search`.
        as_of: _,       // Read by `search_history`.
        source_path: _, // Read by `select_target`.
        namespace: _,   // Read by `source_namespace`.
    } = spec;

    let key = ObjectKey::new(namespace, name);
    let Some(policy) = ctx.cache.policy(&key) else {
        let message = format!("SnapshotPolicy {key} does not exist. Create it.");
        return SourceLookup::Pending(RestoreReason::PolicyNotFound, message);
    };
    let errors = holdfast_api::validate::policy(&policy.spec);
    if !errors.is_empty() {
        let errors: Vec<_> = errors.iter().map(ToString::to_string).collect();
        return invalid_policy(&key, &errors.join("; "));
    }

    let target = match select_target(&ctx.cache, &policy, facts, spec) {
        Ok(target) => target,
        Err(error) => return invalid_policy(&key, &error.to_string()),
    };
    let policy = target.reduced();
    let path = identity::path(&policy).unwrap_or_default();
    let SourceIdentity { username, hostname } = match identity::for_restore(&ctx.cache, &key, &policy) {
        Ok(identity) => identity,
        Err(error) => return invalid_policy(&key, &error.message()),
    };

    let repository = match &facts.restore.spec.repository {
        Some(_) => named_repository(facts),
        None => policy
            .spec
            .repository
            .as_ref()
            .and_then(|r| keys::resolve(r, namespace)),
    };
    let current = match find_repository(&ctx.cache, repository.as_ref()) {
        Ok(current) => current,
        Err(error) => return SourceLookup::Pending(Reason::RepositoryNotFound.into(), error.to_string()),
    };

    let source = work::SourceId {
        username,
        hostname,
        path,
    };
    let pvc = ObjectKey::new(namespace, target.pvc_name());
    search_history(ctx, facts, spec, &pvc, &current, &source)
}

/// Builds the query for the policy of `spec`, which now backs up `pvc` as `source` to the `current` repository.
fn search_history(
    ctx: &Context,
    facts: &RestoreFacts,
    spec: &FromPolicy,
    pvc: &ObjectKey,
    current: &Arc<RepositoryView>,
    source: &work::SourceId,
) -> SourceLookup {
    let cache = &*ctx.cache;
    let namespace = &pvc.namespace;
    let policy = ObjectKey::new(namespace, &spec.name);
    let history = newer::history(ctx, pvc);
    let request = Request {
        policy: Some(&spec.name),
        repository: facts.restore.spec.repository.as_ref().map(|it| it.name.as_str()),
        at: spec.as_of,
        ..Request::default()
    };
    let search = repository::search(cache, facts, spec, &history, current, source, &request);
    let searched = &search.repository;
    if let Some(message) = repository::awaited_scan(cache, facts, current, searched) {
        return SourceLookup::Pending(Reason::RepositoryNotReady.into(), message);
    }

    // Its exact time selects a backup even in the recycle bin.
    let entries = binned::entries_of_source(cache, searched, namespace, search.source.clone());
    let (named, skipped): (Vec<_>, Vec<_>) = entries.iter().partition(|entry| {
        let times = spec.as_of.zip(entry.data_time());
        standing::of_entry(entry, None).is_in_history()
            && times.is_some_and(|(as_of, data_time)| is_exact_time(as_of, data_time))
    });
    let (passed_over, others): (Vec<_>, Vec<_>) = history
        .entries
        .iter()
        .rev()
        .partition(|entry| repository::needs_choice(entry, spec));
    // Two Snapshots can record one backup.
    let others: BTreeSet<_> = others.iter().map(|entry| &entry.backup.id).collect();
    let binned = passed_over
        .iter()
        .map(|entry| &entry.backup.id)
        .filter(|id| !others.contains(id))
        .chain(skipped.iter().map(|entry| &entry.spec.snapshot.id))
        .map(|id| work::short_id(id).to_owned());

    let source = search.source;
    let wanted = SnapshotQuery {
        binned: binned.take(MAX_BINNED).collect(),
        failed: failed_ids(cache, pvc),
        offset: search.offset,
        as_of: spec.as_of,
        // If the policy was renamed or moved, its old snapshots must prevent an empty volume.
        others: Some(former_identity_scope(searched, &policy, &pvc.name)),
        ..query_newest(source.username, source.hostname, Some(source.path))
    };

    let is_certain = named.is_empty() && Listing::of(&searched.status, namespace).is_complete();
    let policies = cache.policies_of(&cache.queue_of(&searched.key));
    let is_available = |entry: &&Entry| entry.place() == Place::Available;
    let (doubts, last_good) = doubt::observe(ctx, facts, &history, request).unwrap_or_default();
    let query = Query {
        doubts,
        last_good,
        available: history.entries.iter().filter(is_available).cloned().collect(),
        newer: search.newer.map(|entry| NewerBackup::of(ctx, &entry, namespace)),
        expected: is_certain.then_some(search.outcome),
        lost_at: history.data.losses().first().map(|loss| loss.backup.data_time()),
        is_copy: policies
            .iter()
            .any(|other| is_namesake(other, &policy, &pvc.name)),
        repository: Some(searched.key.clone()),
        wanted,
        ..Query::default()
    };
    authorize(ctx, facts, query)
}

fn invalid_policy(key: &ObjectKey, cause: &str) -> SourceLookup {
    SourceLookup::Pending(
        RestoreReason::PolicyInvalid,
        format!("SnapshotPolicy {key}: {cause}"),
    )
}

/// The query for the newest snapshot of a source.
fn query_newest(username: String, hostname: String, path: Option<String>) -> SnapshotQuery {
    SnapshotQuery {
        username,
        hostname,
        path,
        ..SnapshotQuery::default()
    }
}

/// The repository in `spec.repository`.
fn named_repository(facts: &RestoreFacts) -> Option<RepositoryKey> {
    keys::resolve(facts.restore.spec.repository.as_ref()?, facts.namespace())
}

/// The shortened IDs of the PVC's backups that failed after they were stored.
fn failed_ids(cache: &Cache, pvc: &ObjectKey) -> Vec<String> {
    let mut failed = cache.snapshots_of_pvc(pvc, &BTreeSet::new());
    failed.retain(|view| view.grade() <= Grade::Restarted);
    failed.sort_by_key(|view| std::cmp::Reverse(view.started_at()));
    let ids = failed
        .iter()
        .filter_map(|view| view.snapshot_id())
        .take(MAX_FAILED);
    ids.map(|id| work::short_id(id).to_owned()).collect()
}

/// Why a Restore does not identify one target of its policy. The message follows the policy's name.
#[derive(Debug, thiserror::Error)]
enum TargetError {
    #[error(
        "no source matches this Restore. Use a Restore whose spec.source.fromPolicy.sourcePath is one of: {paths}"
    )]
    NoSource { paths: String },
    #[error("it has several repositories. Use a Restore that sets spec.repository.")]
    SeveralRepositories,
}

/// Chooses among a policy's sources and repositories, or explains what the Restore has to specify.
fn select_target(
    cache: &Cache,
    policy: &Arc<SnapshotPolicy>,
    facts: &RestoreFacts,
    spec: &FromPolicy,
) -> Result<targets::Target, TargetError> {
    let namespace = policy.metadata.namespace.as_deref().unwrap_or_default();
    let mut all = match &spec.source_path {
        Some(path) => {
            let pvc = policy.spec.pvc_at(namespace, path);
            pvc.map(|pvc| targets::of_pvc(policy, pvc)).unwrap_or_default()
        }
        // Also if a selector matches only one PVC: a new replica must not receive the data of the first.
        None if policy.spec.has_several_sources() => {
            let target_pvc = Target::of(&facts.restore).pvc_name(facts);
            let mut pvcs = facts.source_pvc().into_iter().chain(target_pvc);
            let pvc = pvcs.find(|pvc| targets::knows_pvc(cache, policy, pvc));
            pvc.map(|pvc| targets::of_pvc(policy, pvc)).unwrap_or_default()
        }
        None => targets::of(cache, policy),
    };

    if all.is_empty() {
        let paths: BTreeSet<_> = policy
            .spec
            .sources
            .iter()
            .filter_map(|source| source.for_pvc(namespace, "<PVC name>").path())
            .collect();
        return Err(TargetError::NoSource {
            paths: paths.into_iter().collect::<Vec<_>>().join(", "),
        });
    }
    if facts.restore.spec.repository.is_none() && all.len() > 1 {
        return Err(TargetError::SeveralRepositories);
    }

    let wanted = named_repository(facts);
    // A repository that the policy does not list is taken for a replica of the first.
    let index = all.iter().position(|target| target.repository_key() == wanted);
    Ok(all.swap_remove(index.unwrap_or(0)))
}

/// Rejects a query for another namespace's snapshots.
fn authorize(ctx: &Context, facts: &RestoreFacts, mut query: Query) -> SourceLookup {
    if let Some(view) = query
        .repository
        .as_ref()
        .and_then(|key| ctx.cache.repository(key))
    {
        let named = SourceIdentity {
            username: query.wanted.username.clone(),
            hostname: query.wanted.hostname.clone(),
        };
        let origin = access::identity_origin(&ctx.cache, facts, &view, &named);
        if let Some(message) =
            access::ownership_error(&ctx.cache, &view, &named, facts.source_namespace(), origin)
        {
            return SourceLookup::Rejected(RestoreReason::IdentityNotAllowed, message);
        }

        query.unique_id = view.unique_id().cloned();
        query.unlisted_elsewhere = repository::unlisted_elsewhere(&ctx.cache, facts, &view);
    } else if let Some(key @ RepositoryKey::ClusterRepository { .. }) = &query.repository {
        // Ownership depends on the repository's spec and cannot be decided yet.
        let message = format!("{key} does not exist. Create it.");
        return SourceLookup::Pending(Reason::RepositoryNotFound.into(), message);
    }

    query.wanted.now = Some(ctx.clock.now());
    SourceLookup::Query(Box::new(query))
}

/// Limits the search for a policy's former identities to its own namespace, unless the application may have moved
/// (`docs/design/history.md#moved-applications`).
fn former_identity_scope(repository: &RepositoryView, policy: &ObjectKey, pvc: &str) -> IdentityScope {
    let defaults = repository.spec.identity_defaults.as_ref();
    // Only a Repository lets its namespace restore the backups of others.
    let may_have_moved = repository.key.namespace() == Some(policy.namespace.as_str());

    IdentityScope {
        namespace: Some(policy.namespace.clone()),
        pvc: Some(pvc.to_owned()),
        cluster: defaults.and_then(|defaults| defaults.cluster.clone()),
        moved_policy: may_have_moved.then(|| policy.name.clone()),
        replaced_clusters: repository.replaced_clusters(),
    }
}
