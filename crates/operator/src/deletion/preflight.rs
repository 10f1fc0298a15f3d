//! Re-reads from the API server everything that a deletion depends on, just before the delete Job is created, so that a
//! stale cache cannot cause data loss (`docs/design/deletion.md#submitting-a-batch`).
//!
//! This covers the repository objects and the Snapshots' schedules, policies and namespaces. Snapshots are too many to
//! list for every Job, so the controller instead waits until the cache shows a write that it has just made.
//! Any read error ends the reconcile.
//!
//! Waiting for the resourceVersion of a list would not work, because an idle watch advances only by bookmarks, which
//! are optional.

use super::member::Member;
use super::queue::{ObservedQueue, References, Uncached, UnseenDeletion, queue};
use super::{Reconciler, settings};
use crate::cache::keys::{ObjectKey, QueueKey, RepositoryKey};
use crate::cache::views::SnapshotView;
use crate::cache::{NamespaceView, Term};
use crate::context::{Context, Error};
use crate::repository_state::status;
use holdfast_api::decode::Decoded;
use holdfast_core::deletion::{DeletionPlan, wave};
use holdfast_protocol::ids::SnapshotId;
use holdfast_protocol::work::SourceId;
use holdfast_runtime::read::{self, find};
use holdfast_runtime::tasks::wait_until;
use k8s_openapi::api::core::v1::Namespace;
use kube::Resource;
use kube::api::{Api, ListParams};
use kube::core::PartialObjectMeta;
use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

/// How long to wait for the watch to deliver a write before listing all Snapshots instead.
const BARRIER_SECONDS: u32 = 5;
/// How long to wait for the watch to deliver a listed deletion before the cache counts as stale.
const CATCH_UP_SECONDS: u32 = 2;
const PAGE_SIZE: u32 = 500;

/// The source of a snapshot and the second in which it started. A delete Job uses these to find a snapshot whose ID has
/// changed.
#[derive(PartialEq, Eq, Hash)]
struct SourceAndStart {
    source: SourceId,
    second: i64,
}

impl Reconciler<'_> {
    /// Reads the objects related to the Snapshots with these UIDs, and plans again.
    pub(crate) async fn replan(
        &self,
        repository: &RepositoryKey,
        uids: &[String],
        uncached: &mut Uncached,
    ) -> Result<(ObservedQueue, DeletionPlan), Error> {
        let ctx = self.ctx;
        read_related(ctx, &self.observed, repository, uids, uncached).await?;

        let observed = queue(ctx, self.key, &self.observed.jobs, &self.inputs, uncached);
        let plan = wave(&observed.queue, &settings(ctx), self.now);
        Ok((observed, plan))
    }
}

/// Reads the queue's repository objects.
pub async fn read_repositories(
    ctx: &Context,
    observed: &ObservedQueue,
    uncached: &mut Uncached,
) -> Result<(), Error> {
    for key in observed.repositories.keys() {
        let view = status::read(ctx, key).await?;
        uncached.repositories.insert(key.clone(), view.map(Arc::new));
    }
    Ok(())
}

/// Reads the objects related to the Snapshots with these UIDs. Each namespace is read only once.
async fn read_related(
    ctx: &Context,
    observed: &ObservedQueue,
    repository: &RepositoryKey,
    uids: &[String],
    uncached: &mut Uncached,
) -> Result<(), Error> {
    let members: Vec<_> = uids.iter().filter_map(|uid| observed.members.get(uid)).collect();
    let job_namespace = repository.namespace().unwrap_or(&ctx.settings.namespace);
    let mut namespaces = BTreeSet::from([job_namespace.to_owned()]);
    let mut schedules = BTreeSet::new();
    let mut policies = BTreeSet::new();

    for member in members {
        let namespace = member.tenant();
        namespaces.insert(namespace.to_owned());

        let Some(view) = member.snapshot() else { continue };
        let owner = view.schedule_owner();
        schedules.extend(owner.map(|owner| ObjectKey::new(namespace, &owner.name)));
        if !view.has_recorded_repository() {
            policies.extend(view.policy());
        }
    }

    for key in schedules {
        let schedule = find(&ctx.api(&key.namespace), &key.name).await?;
        uncached.schedules.insert(key, schedule);
    }
    for key in policies {
        let policy = find(&ctx.api(&key.namespace), &key.name).await?;
        uncached.policies.insert(key, policy);
    }

    let api: Api<PartialObjectMeta<Namespace>> = Api::all(ctx.client.clone());
    namespaces.retain(|name| !uncached.namespaces.contains_key(name));
    for name in namespaces {
        let view = find(&api, &name)
            .await?
            .map(|namespace| NamespaceView::of(&namespace.metadata));
        uncached.namespaces.insert(name, view);
    }

    Ok(())
}

/// Makes the next decision see every Snapshot change that preceded the writes that returned `written`. These writes must
/// have changed the resourceVersion. Lists all Snapshots if there is no such write or the watch delivers none in time.
pub async fn synchronize_snapshots(
    ctx: &Context,
    key: &QueueKey,
    members: &[Member],
    written: &[Member],
    uncached: &mut Uncached,
) -> Result<(), Error> {
    // A current cache matters for the breaker's count. A batch of only bin entries does not depend on that count, and
    // its Job checks the kept snapshots in the repository itself.
    let needs_barrier = members.iter().any(|member| member.snapshot().is_some());
    let written: Vec<_> = written.iter().filter_map(Member::snapshot).collect();
    let caught_up = || written.iter().any(|view| ctx.cache.has_caught_up_with(view));
    if needs_barrier && (written.is_empty() || !wait_until(BARRIER_SECONDS, caught_up).await) {
        tracing::info!(queue = %key, "cannot prove that the cache is current; listing all Snapshots");
        return read_snapshots(ctx, key, members, uncached).await;
    }

    let starts: HashSet<_> = members.iter().filter_map(source_and_start).collect();
    let seconds: BTreeSet<i64> = starts.iter().map(|start| start.second).collect();
    for second in seconds {
        for view in ctx.cache.snapshots_with([Term::StartSecond(second)]) {
            if ctx.cache.could_belong_to(&view, key) {
                uncached.others.extend(confusable_id(&starts, &view));
            }
        }
    }

    Ok(())
}

/// Waits until the cache shows one of the assignments to bin entries among `written`. Returns false if it does not.
pub async fn synchronize_entries(ctx: &Context, written: &[Member]) -> bool {
    let entries: Vec<_> = written.iter().filter_map(Member::entry).collect();
    let caught_up = || {
        entries
            .iter()
            .any(|entry| ctx.cache.has_caught_up_with_entry(entry))
    };

    entries.is_empty() || wait_until(BARRIER_SECONDS, caught_up).await
}

/// The snapshot ID that this object protects from deletion through another object.
fn protected_id(view: &SnapshotView) -> Option<&SnapshotId> {
    if view.metadata.deletion_timestamp.is_some() || view.is_discovered() {
        return None;
    }
    view.snapshot_id()
}

/// The protected snapshot ID, if the delete Job could confuse that snapshot with a snapshot in the batch because both
/// have the same source and start. `starts` holds the [`source_and_start`] of each Snapshot in the batch.
/// Does not check which repository the Snapshot uses; callers must skip Snapshots of other repositories.
fn confusable_id(starts: &HashSet<SourceAndStart>, view: &SnapshotView) -> Option<SnapshotId> {
    let id = protected_id(view)?;
    let start = view.status.as_ref()?.timing.as_ref()?.start_time?;
    let key = SourceAndStart {
        source: view.source()?,
        second: start.as_second(),
    };

    starts.contains(&key).then(|| id.to_owned())
}

/// Lists all Snapshots to find those that share data with the batch, those that the Job could confuse with a snapshot
/// in the batch, and deletions that the cache has missed.
pub async fn read_snapshots(
    ctx: &Context,
    key: &QueueKey,
    members: &[Member],
    uncached: &mut Uncached,
) -> Result<(), Error> {
    let ids: HashSet<SnapshotId> = members
        .iter()
        .filter_map(|member| Some(member.snapshot_id()?.to_owned()))
        .collect();
    let starts: HashSet<_> = members.iter().filter_map(source_and_start).collect();

    let mut sharing = Vec::new();
    let mut terminating = Vec::new();
    for_each_snapshot(ctx, |item| {
        let in_queue = could_belong_to(ctx, key, &item);
        if in_queue {
            terminating.extend(UnseenDeletion::of(item.meta()));
        }

        let Ok(view) = item.0 else { return };
        if protected_id(&view).is_some_and(|id| ids.contains(id)) {
            sharing.push(view);
        } else if in_queue {
            uncached.others.extend(confusable_id(&starts, &view));
        }
    })
    .await?;

    wait_until(CATCH_UP_SECONDS, || {
        terminating.retain(|deletion| !deletion.is_known(&ctx.cache));
        terminating.is_empty()
    })
    .await;

    uncached.unseen_deletion = terminating.into_iter().min_by_key(|deletion| deletion.deleted_at);
    uncached.references = Some(References {
        ids,
        snapshots: sharing,
    });
    Ok(())
}

/// An undecodable Snapshot could belong to any repository that its namespace may use.
fn could_belong_to(ctx: &Context, key: &QueueKey, item: &Decoded<SnapshotView>) -> bool {
    match &item.0 {
        Ok(view) => ctx.cache.could_belong_to(view, key),
        Err(_) => !ctx.cache.is_outsider(key, &ObjectKey::of(item).namespace),
    }
}

fn source_and_start(member: &Member) -> Option<SourceAndStart> {
    Some(SourceAndStart {
        source: member.source()?,
        second: member.start_time()?.as_second(),
    })
}

/// Whether the cache has every terminating Snapshot of this repository that the API server has.
pub async fn cache_has_all_deletions(ctx: &Context, key: &QueueKey) -> Result<bool, Error> {
    let mut complete = true;
    for_each_snapshot(ctx, |item| {
        if could_belong_to(ctx, key, &item)
            && let Some(deletion) = UnseenDeletion::of(item.meta())
        {
            complete &= deletion.is_known(&ctx.cache);
        }
    })
    .await?;

    Ok(complete)
}

async fn for_each_snapshot(ctx: &Context, visit: impl FnMut(Decoded<SnapshotView>)) -> Result<(), Error> {
    let api = Api::all(ctx.client.clone());
    let params = ListParams::default().limit(PAGE_SIZE);
    Ok(read::for_each(&api, &params, visit).await?)
}
