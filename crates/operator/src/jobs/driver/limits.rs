//! Delays new backup Jobs while a repository, or the whole cluster, runs `maxConcurrentJobs` backups and restores.
//! Restores and replications count toward the limit but never wait.
//!
//! Backups wait in memory. A free slot is granted to the namespace that occupies the fewest slots, round-robin among
//! equals, and only that Snapshot is requeued. Grants decide the order only: an uncached count enforces the limit.

use crate::cache::keys::ObjectKey;
use crate::cache::views::{JobView, RepositoryView};
use crate::context::Context;
use crate::jobs::operation::{self, Concurrency, Profile};
use crate::jobs::{Mover, StartError, blocked};
use crate::repository_state::access;
use holdfast_api::names;
use holdfast_core::reasons::Reason;
use holdfast_runtime::read;
use kube::api::{Api, ListParams};
use parking_lot::{Mutex, MutexGuard};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long a released slot is remembered. Covers the reconcile that the backup's own status update causes.
const RECENT: Duration = Duration::from_secs(5);

/// The backups that are waiting for a slot, or have been granted a slot and have no Job yet.
#[derive(Default)]
pub struct WaitList(Mutex<State>);

#[derive(Default)]
struct State {
    waiters: HashMap<ObjectKey, Waiter>,
    /// The sequence number of each namespace's last grant.
    last_grant: HashMap<String, u64>,
    sequence: u64,
    /// When each backup last released a slot.
    released: HashMap<ObjectKey, Instant>,
}

struct Waiter {
    repository: Arc<RepositoryView>,
    arrival: u64,
    granted: bool,
    /// Stays in the list when the current reconcile ends.
    keep: bool,
}

/// A slot that a Job or a grant occupies.
struct Slot {
    namespace: String,
    unique_id: Option<String>,
    is_central_backup: bool,
}

impl Slot {
    fn of_job(ctx: &Context, job: &JobView) -> Self {
        let tenant = job.tenant(&ctx.settings.namespace);
        let id = job
            .annotation(names::BACKUP_REPOSITORY_ID)
            .or(job.annotation(names::RESTORE_REPOSITORY_ID));
        Self {
            namespace: tenant.map_or_else(|| job.key().namespace, str::to_owned),
            is_central_backup: tenant.is_some() && job.label(names::OP_LABEL) == Some(names::OP_BACKUP),
            unique_id: id.map(str::to_owned),
        }
    }

    fn of_grant(key: &ObjectKey, waiter: &Waiter) -> Self {
        Self {
            namespace: key.namespace.clone(),
            is_central_backup: waiter.repository.central,
            unique_id: waiter.repository.unique_id().map(str::to_owned),
        }
    }
}

impl State {
    /// Grants all free slots and requeues their Snapshots. Returns the occupied slots. The `requester` is already being
    /// reconciled, and a requeue would bypass its backoff if the Job cannot be created.
    fn grant(&mut self, ctx: &Context, requester: Option<&ObjectKey>) -> Vec<Slot> {
        let mut slots: Vec<_> = ctx
            .cache
            .jobs(counts)
            .iter()
            .map(|job| Slot::of_job(ctx, job))
            .collect();
        let granted = self.waiters.iter().filter(|(_, waiter)| waiter.granted);
        slots.extend(granted.map(|(key, waiter)| Slot::of_grant(key, waiter)));
        while let Some(key) = self.next_in_line(ctx, &slots)
            && let Some(waiter) = self.waiters.get_mut(&key)
        {
            waiter.granted = true;
            slots.push(Slot::of_grant(&key, waiter));
            self.sequence += 1;
            self.last_grant.insert(key.namespace.clone(), self.sequence);
            if requester != Some(&key) {
                ctx.queues.snapshots.add(key);
            }
        }
        slots
    }

    fn next_in_line(&self, ctx: &Context, slots: &[Slot]) -> Option<ObjectKey> {
        let mut has_room = HashMap::new();
        let eligible = self.waiters.iter().filter(|&(key, waiter)| {
            let room = has_room.entry(&waiter.repository.key);
            !waiter.granted
                && *room.or_insert_with(|| check(ctx, &waiter.repository, slots).is_ok())
                && check_tenant(ctx, &waiter.repository, key, slots).is_ok()
        });
        let next = eligible.min_by_key(|(key, waiter)| {
            let occupied = slots
                .iter()
                .filter(|slot| slot.namespace == key.namespace)
                .count();
            (
                occupied,
                self.last_grant.get(&key.namespace).copied(),
                waiter.arrival,
            )
        });
        next.map(|(key, _)| key.clone())
    }
}

fn state(ctx: &Context) -> MutexGuard<'_, State> {
    ctx.waiting_backups.0.lock()
}

/// Grants free slots to waiting backups. Call after a Job has changed in the cache.
pub fn grant_free_slots(ctx: &Context) {
    let mut state = state(ctx);
    if state.waiters.is_empty() {
        state.last_grant.clear();
    } else {
        state.grant(ctx, None);
    }
}

/// Keeps the Snapshot's place or slot beyond the current reconcile.
pub fn keep(ctx: &Context, snapshot: &ObjectKey) {
    if let Some(waiter) = state(ctx).waiters.get_mut(snapshot) {
        waiter.keep = true;
    }
}

/// Whether the Snapshot had a slot within the last few seconds, so that the limit is not its real obstacle.
pub fn recently_released(ctx: &Context, snapshot: &ObjectKey) -> bool {
    let at = state(ctx).released.get(snapshot).copied();
    at.is_some_and(|at| at.elapsed() < RECENT)
}

/// Spans one reconcile of a Snapshot. On drop, the Snapshot gives up its place or slot unless it is still waiting for the
/// limit or running its hooks, so that a backup that is blocked for another reason delays no other backup.
pub struct ReleaseOnDrop<'a>(pub &'a Context, pub &'a ObjectKey);

impl Drop for ReleaseOnDrop<'_> {
    fn drop(&mut self) {
        let ctx = self.0;
        let key = self.1;
        let mut state = state(ctx);
        let Some(waiter) = state.waiters.get_mut(key) else {
            return;
        };
        let runs_hooks = ctx.cache.snapshot(key).is_some_and(|view| {
            let hooks = view.status.as_ref().and_then(|status| status.hooks.as_ref());
            // A Snapshot keeps its slot while its `beforeSnapshot` hooks run, so that it does not pause the application
            // and then wait. The finalizer marks that time, because it reaches the cache before the status does. A
            // terminating Snapshot is excluded: it creates no Job, and no later reconcile would release the slot.
            view.metadata.deletion_timestamp.is_none()
                && view.has_hooks_finalizer()
                && hooks.is_none_or(|hooks| hooks.post_attempts == 0 || hooks.post_completed_at.is_some())
                && ctx.cache.jobs_of_snapshot(&view).is_empty()
        });
        let stays = std::mem::take(&mut waiter.keep) || (waiter.granted && runs_hooks);
        if !stays {
            if state.waiters.remove(key).is_some_and(|waiter| waiter.granted) {
                state.released.retain(|_, at| at.elapsed() < RECENT);
                state.released.insert(key.clone(), Instant::now());
            }
            state.grant(ctx, None);
        }
    }
}

/// Gives up the place or slot of a Snapshot that is not being reconciled.
pub fn release(ctx: &Context, snapshot: &ObjectKey) {
    let mut state = state(ctx);
    if state.waiters.remove(snapshot).is_some() {
        state.grant(ctx, None);
    }
}

/// Blocks if a limit is reached. Hold the guard until the Job is created, so that the next caller counts it.
pub(crate) async fn acquire<'a>(
    ctx: &'a Context,
    mover: &Mover,
) -> Result<Option<tokio::sync::MutexGuard<'a, ()>>, StartError> {
    let waits = mover.profile.concurrency == Concurrency::Limited;
    let is_central = mover.central.is_some();
    let has_limit =
        waits && (repository_limit(&mover.repository) > 0 || ctx.settings.max_concurrent_jobs > 0);
    if !has_limit && !is_central {
        return Ok(None);
    }
    let key = &mover.owner.key;
    if waits {
        request_slot(ctx, mover).inspect_err(|_| keep(ctx, key))?;
    }
    let guard = ctx.locks.backup_job_limit.lock().await;
    // A Job that needs no grant, such as a restore, can take the slot after it was granted. The Snapshot keeps its
    // grant, so the wait list does not requeue it again, and it has to poll.
    let retry = |_: &StartError| {
        if waits {
            keep(ctx, key);
            ctx.queues
                .snapshots
                .add_after(key.clone(), Duration::from_secs(5));
        }
    };
    if is_central {
        let occupied = crate::jobs::central::occupied_slots(ctx, mover).await?;
        crate::jobs::central::check_slots(ctx, occupied).inspect_err(retry)?;
    }
    if !has_limit {
        return Ok(Some(guard));
    }
    let api: Api<JobView> = Api::all(ctx.client.clone());
    let counted = operation::ALL
        .iter()
        .filter(|p| p.concurrency != Concurrency::Exempt);
    let labels = counted.map(|profile| profile.label).collect::<Vec<_>>().join(",");
    let selector = format!("{} in ({labels})", names::OP_LABEL);
    // Succeeded Jobs stay for an hour, and would make each list longer than the last.
    let params = ListParams::default()
        .labels(&selector)
        .fields("status.successful=0");
    let mut jobs = read::list(&api, &params).await?;
    jobs.retain(|job| counts(job) && job.key() != mover.key());
    let slots: Vec<_> = jobs.iter().map(|job| Slot::of_job(ctx, job)).collect();
    check(ctx, &mover.repository, &slots).inspect_err(retry)?;
    Ok(Some(guard))
}

/// Adds the backup to the wait list, and blocks unless it has been granted a slot.
fn request_slot(ctx: &Context, mover: &Mover) -> Result<(), StartError> {
    let mut state = state(ctx);
    let key = &mover.owner.key;
    state.sequence += 1;
    let (arrival, granted) = state
        .waiters
        .get(key)
        .map_or((state.sequence, false), |w| (w.arrival, w.granted));
    let repository = mover.repository.clone().into();
    state.waiters.insert(
        key.clone(),
        Waiter {
            repository,
            arrival,
            granted,
            keep: false,
        },
    );
    let slots = state.grant(ctx, Some(key));
    if state.waiters.get(key).is_some_and(|waiter| waiter.granted) {
        return Ok(());
    }
    check(ctx, &mover.repository, &slots)?;
    check_tenant(ctx, &mover.repository, key, &slots)
}

/// Blocks a central backup while its namespace uses all of its own slots.
fn check_tenant(
    ctx: &Context,
    repository: &RepositoryView,
    snapshot: &ObjectKey,
    slots: &[Slot],
) -> Result<(), StartError> {
    if !repository.central {
        return Ok(());
    }
    let own = slots
        .iter()
        .filter(|slot| slot.is_central_backup && slot.namespace == snapshot.namespace);
    crate::jobs::central::check_slots(ctx, own.count())
}

fn repository_limit(repository: &RepositoryView) -> u32 {
    repository
        .spec
        .concurrency
        .as_ref()
        .map_or(0, |c| c.max_concurrent_jobs)
}

fn counts(job: &JobView) -> bool {
    Profile::of_job(job).is_some_and(|p| p.concurrency != Concurrency::Exempt) && !job.is_terminal()
}

fn check(ctx: &Context, repository: &RepositoryView, slots: &[Slot]) -> Result<(), StartError> {
    let same_repository = slots.iter().filter(|slot| {
        slot.unique_id.as_deref() == repository.unique_id()
            && access::check_namespace(&ctx.cache, repository, &slot.namespace).is_ok()
    });
    for (count, limit, setting) in [
        (
            same_repository.count(),
            repository_limit(repository),
            "the repository's spec.concurrency.maxConcurrentJobs",
        ),
        (
            slots.len(),
            ctx.settings.max_concurrent_jobs,
            "the Helm value maxConcurrentJobs",
        ),
    ] {
        if limit > 0 && count >= limit as usize {
            let message = format!("Waiting for another backup or restore to finish: {setting} is {limit}.");
            return Err(blocked(Reason::ConcurrencyLimitReached, message));
        }
    }
    Ok(())
}
