//! Starts the workers and periodic tasks of the backup controllers, and pauses objects that another operator manages.

use crate::cache::Dirty;
use crate::cache::foreign_writes;
use crate::cache::keys::{ObjectKey, RepositoryKey};
use crate::context::{Context, Error};
use crate::jobs::driver::limits;
use crate::periodic::{maintenance, replication};
use crate::{
    backup, browse, catalog, deletion, health, purge, repository, restore, restore_test, retention, schedule,
};
use holdfast_api::events;
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_core::reasons::Reason;
use holdfast_runtime::events::reference_of_kind;
use holdfast_runtime::foreign;
use holdfast_runtime::leader::Role;
use holdfast_runtime::metrics::Kind;
use holdfast_runtime::queue::Next;
use holdfast_runtime::supervisor::Tasks;
use holdfast_runtime::turns::Turns;
use holdfast_runtime::worker::work;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::ObjectReference;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

const PAUSED_REQUEUE: Duration = Duration::from_secs(15);

/// Starts all workers. After `shutdown` is cancelled, they finish their current reconcile and exit.
pub fn start(ctx: &Arc<Context>, shutdown: &CancellationToken) -> Tasks {
    let mut tasks = Tasks::default();
    let shared_turns = Arc::new(Turns::default());
    // Each row has a work queue, its kind in metrics, its variant of `Dirty`, and its reconciler.
    macro_rules! spawn {
        ($($queue:ident: $kind:ident, $dirty:ident => $reconcile:path;)+) => {$(
            let owned = Arc::clone(ctx);
            let turns = Arc::clone(&shared_turns);
            let stop = shutdown.clone();
            tasks.worker(concat!(stringify!($queue), " worker"), async move {
                let ctx = &*owned;
                let turns = &*turns;
                let reconcile = |key| async move {
                    let dirty = Dirty::$dirty(Clone::clone(&key));
                    if is_paused(ctx, Kind::$kind, &dirty).await {
                        limits::release(ctx, &dirty);
                        return Ok(Next::After(PAUSED_REQUEUE));
                    }

                    let reconcile = std::pin::pin!($reconcile(ctx, &key));
                    match tenant_of(&dirty) {
                        Some(namespace) => turns.run(namespace, reconcile).await,
                        None => reconcile.await,
                    }
                };
                let metrics = &ctx.metrics.runtime;
                let queue = &ctx.queues.$queue;
                work(&ctx.leadership, metrics, Kind::$kind, queue, reconcile, &stop).await;
            });
        )+};
    }

    for _ in 0..ctx.settings.reconcile_concurrency.max(1) {
        spawn! {
            repositories: Repository, Repository => reconcile_repository;
            health: Health, Health => reconcile_health;
            pvcs: Health, Pvc => health::reconcile_pvc;
            namespaces: Namespace, Namespace => catalog::config_map::reconcile;
            policies: SnapshotPolicy, Policy => reconcile_policy;
            schedules: SnapshotSchedule, Schedule => schedule::reconcile;
            snapshots: Snapshot, Snapshot => reconcile_snapshot;
            replications: Replication, Replication => replication::reconcile;
            restores: Restore, Restore => reconcile_restore;
            maintenances: Maintenance, Maintenance => maintenance::reconcile;
            deletions: DeletionQueue, DeletionQueue => deletion::reconcile;
        }
    }

    tasks.worker(
        "PVC release",
        crate::jobs::release_terminating_pvcs(Arc::clone(ctx), shutdown.clone()),
    );
    if ctx.settings.central_movers {
        tasks.worker(
            "central garbage collection",
            crate::jobs::central::gc::run(Arc::clone(ctx), shutdown.clone()),
        );
    }
    tasks.worker("backup resync", resync(Arc::clone(ctx), shutdown.clone()));
    tasks.worker(
        "garbage collection",
        collect_garbage(Arc::clone(ctx), shutdown.clone()),
    );
    tasks
}

/// The namespace of an object of a kind that tenants write.
fn tenant_of(key: &Dirty) -> Option<&str> {
    use Dirty::{Policy, Pvc, Restore, Schedule, Snapshot};

    let (Pvc(key) | Policy(key) | Schedule(key) | Snapshot(key) | Restore(key)) = key else {
        return None;
    };
    Some(&key.namespace)
}

/// Whether to leave an object to another operator. The deletion controller makes this check itself.
async fn is_paused(ctx: &Context, kind: Kind, key: &Dirty) -> bool {
    if kind == Kind::DeletionQueue {
        return false;
    }

    let metadata = ctx.cache.metadata(key).unwrap_or_default();
    // A Restore waits only if the other operator has worked on that same Restore.
    if ctx.foreign.alive().is_some() && (kind != Kind::Restore || foreign_writes::has_written(&metadata)) {
        return true;
    }
    let Some(manager) = foreign_writes::recent_writer(&metadata, ctx.clock.now()) else {
        return false;
    };

    let kind = if let Dirty::Repository(key) | Dirty::Health(key) = key {
        key.kind()
    } else {
        kind.as_str()
    };
    let note = foreign_writes::paused_message(manager);
    tracing::warn!(
        kind,
        namespace = metadata.namespace,
        name = metadata.name,
        "{note}"
    );
    let object = events::reference(kind, &metadata);
    ctx.events
        .warn(&object, Reason::ConflictingOperator, &note, "StopOtherOperator")
        .await;
    true
}

/// Requeues everything when this replica becomes the leader or another operator stops.
async fn resync(ctx: Arc<Context>, shutdown: CancellationToken) {
    let mut role = ctx.leadership.changed();
    let mut other = ctx.foreign.changed();
    loop {
        tokio::select! {
            biased;
            () = shutdown.cancelled() => return,
            Ok(()) = role.changed() => {}
            Ok(()) = other.changed() => {}
        }
        if *role.borrow_and_update() == Role::Standby {
            continue;
        }

        ctx.queues.add(ctx.cache.everything());
        let presence = other.borrow_and_update().clone();
        if let foreign::Presence::Alive(evidence) = presence {
            let lease = ObjectReference {
                name: Some(ctx.settings.leader.lease_name.clone()),
                namespace: Some(ctx.settings.namespace.clone()),
                ..reference_of_kind::<Lease>()
            };
            let note = format!(
                "Backups and deletions are paused until the other backup operator stops: {evidence}."
            );
            ctx.events
                .warn(&lease, Reason::ConflictingOperator, &note, "StopOtherOperator")
                .await;
        }
    }
}

/// Periodically deletes the Jobs, Leases and ConfigMaps that a crash left behind.
async fn collect_garbage(ctx: Arc<Context>, shutdown: CancellationToken) {
    let mut pause = purge::gc::INITIAL_DELAY;
    loop {
        tokio::select! {
            biased;
            () = shutdown.cancelled() => return,
            () = tokio::time::sleep(pause) => {}
        }
        pause = purge::gc::INTERVAL;
        if !ctx.leadership.is_leader() {
            continue;
        }

        if let Err(error) = crate::jobs::reclaim_staged_volumes(&ctx).await {
            tracing::warn!(%error, "cannot reclaim temporary volumes; retrying in an hour");
        }
        match purge::gc::collect_garbage(&ctx, ctx.clock.now()).await {
            Ok(()) | Err(Error::Conflict | Error::NotLeader) => {}
            Err(error @ (Error::Api(_) | Error::Corrupt { .. } | Error::Build(_) | Error::Internal(_))) => {
                tracing::warn!(%error, "cannot clean up leftover objects; retrying in an hour");
            }
        }
    }
}

/// Reconciles a Snapshot's hooks, its backup and then its pin. A terminating Snapshot starts no Job.
///
/// # Errors
/// Fails if an API request fails, the Snapshot has changed or leadership is lost. A failed backup goes to the status.
pub async fn reconcile_snapshot(ctx: &Context, key: &ObjectKey) -> Result<Next, Error> {
    let _slot = limits::ReleaseOnDrop(ctx, Dirty::Snapshot(key.clone()));
    let view = match ctx.cache.snapshot(key) {
        Some(view) if ctx.cache.is_synced() => view,
        _ => {
            ctx.hooks.forget(key);
            return Ok(Next::AwaitChange);
        }
    };

    if let Some(next) = Box::pin(backup::hooks::reconcile(ctx, &view)).await? {
        return Ok(next);
    }
    if view.metadata.deletion_timestamp.is_some() {
        return Box::pin(crate::pins::finish(ctx, &view)).await;
    }
    if view.annotation(holdfast_api::names::DELETE_NOW).is_some() {
        let cause = catalog::unmanaged::cause(&ctx.cache, &view);
        return Box::pin(crate::recycle_bin::delete_now(ctx, &view, cause)).await;
    }

    if let Some(next) = Box::pin(backup::reconcile(ctx, Arc::clone(&view))).await? {
        return Ok(next);
    }

    let was_changed = Box::pin(catalog::follow_storage(ctx, &view)).await?
        || Box::pin(catalog::unmanaged::publish(ctx, &view)).await?;
    if was_changed
        || !matches!(
            view.phase(),
            Some(SnapshotPhase::Succeeded | SnapshotPhase::Discovered)
        )
    {
        return Ok(Next::AwaitChange);
    }
    match Box::pin(crate::pins::reconcile(ctx, &view)).await? {
        Next::AwaitChange => Box::pin(backup::safety::expire(ctx, &view)).await,
        next @ (Next::After(_) | Next::Failed) => Ok(next),
    }
}

/// Records which namespaces lack Snapshots, and then evaluates a repository's PVCs. A scan does not block this queue.
async fn reconcile_health(ctx: &Context, key: &RepositoryKey) -> Result<Next, Error> {
    let recorded = Box::pin(catalog::incomplete::reconcile(ctx, key)).await;
    recorded.and(Box::pin(health::reconcile_repository(ctx, key)).await)
}

/// Reconciles a Restore as a browse session, as a restore test, or as a plain restore.
///
/// # Errors
/// Fails if an API request fails, the Restore has changed or leadership is lost. A failed restore goes to the status.
pub async fn reconcile_restore(ctx: &Context, key: &ObjectKey) -> Result<Next, Error> {
    let _slot = limits::ReleaseOnDrop(ctx, Dirty::Restore(key.clone()));
    let object = ctx.cache.restore(key);
    ctx.metrics.restore_phase(key, object.as_deref());

    // Garbage collection cancels a deleted Restore, by deleting its Jobs and its unfinished PVCs.
    let Some(object) = object.filter(|object| object.metadata.deletion_timestamp.is_none()) else {
        return Box::pin(restore::cancel::reconcile_deleted(ctx, key)).await;
    };
    if !ctx.cache.is_synced() {
        return Ok(Next::AwaitChange);
    }

    let object = restore::record_uid(ctx, object).await?;
    if let Some(session) = &object.spec.target.browse {
        Box::pin(browse::reconcile(ctx, Arc::clone(&object), session)).await
    } else if object.is_test() {
        Box::pin(restore_test::reconcile(ctx, object)).await
    } else {
        Box::pin(restore::reconcile(ctx, object)).await
    }
}

/// Reconciles a SnapshotPolicy's retention, verification and health. A failure of one does not skip the others.
async fn reconcile_policy(ctx: &Context, key: &ObjectKey) -> Result<Next, Error> {
    let retention = Box::pin(retention::reconcile(ctx, key)).await;
    let verification = Box::pin(crate::periodic::verification::reconcile(ctx, key)).await;
    let health = Box::pin(health::reconcile_policy(ctx, key)).await;
    Ok(retention?.sooner(verification?).sooner(health?))
}

/// Reconciles a repository's connection and web UI. A failure of one does not skip the other.
async fn reconcile_repository(ctx: &Context, key: &RepositoryKey) -> Result<Next, Error> {
    let connection = Box::pin(repository::reconcile(ctx, key)).await;
    let server = Box::pin(crate::server::reconcile(ctx, key)).await;
    Ok(connection?.sooner(server?))
}
