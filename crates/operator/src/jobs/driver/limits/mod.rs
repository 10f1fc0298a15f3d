//! Makes backups, restores and verifications wait while their repository runs as many of them as it allows
//! (`docs/design/movers.md#concurrency-limits`).
//!
//! Objects wait in memory. When a concurrency limit has room, one object gets a grant, which is the permission to create
//! its Job, and is reconciled. The namespace with the fewest Jobs goes first, round-robin among equals. Grants decide the
//! order only: an uncached count enforces the limit.
//!
//! Each namespace has a separate slot for one Job of a rollback. Any tenant can set that label, so such a Job must not
//! use up a shared limit.

pub mod requeue;
mod slots;

pub(crate) use slots::Class;

use crate::cache::Dirty;
use crate::cache::keys::ObjectKey;
use crate::cache::views::JobView;
use crate::context::{Context, Error};
use crate::jobs::{Blocked, Mover, StartError, central, operation};
use holdfast_api::names;
use holdfast_core::reasons::Reason;
use holdfast_runtime::queue::Next;
use holdfast_runtime::read;
use jiff::{SignedDuration, Timestamp};
use kube::api::{Api, ListParams};
use parking_lot::{Mutex, MutexGuard};
use slots::{Capacity, Request, Slot};
use std::collections::{BTreeMap, HashMap};
use std::time::Duration;
use tokio::time::Instant;

/// How long an unused grant is remembered. Covers the reconcile that the object's own status update causes.
const RELEASED_GRANT_TTL: Duration = Duration::from_secs(5);
/// When an object tries again if no grant will requeue it.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// The objects that are waiting for a concurrency limit, or have a grant and no Job yet.
#[derive(Default)]
pub struct WaitList {
    state: Mutex<State>,
    /// By the UID of the object.
    requeues: Mutex<HashMap<String, requeue::Requeues>>,
    /// Serializes counting and creating backup Jobs. Taken before a repository's lock.
    starting_backup: tokio::sync::Mutex<()>,
    /// The same for other Jobs, which must not wait while a backup takes that lock.
    starting_other: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    waiters: HashMap<Dirty, Waiter>,
    /// The waiters without a grant, by namespace and then in order of arrival.
    queues: HashMap<Request, HashMap<String, BTreeMap<u64, Dirty>>>,
    grants: HashMap<Dirty, Slot>,
    /// The sequence number of each namespace's last grant.
    last_grant: HashMap<(Class, String), u64>,
    sequence: u64,
    /// When each object last released a grant without using it.
    released: HashMap<Dirty, Instant>,
}

struct Waiter {
    request: Request,
    namespace: String,
    arrival: u64,
    since: Timestamp,
    /// Stays in the list when the current reconcile ends.
    keep: bool,
}

/// The order in which waiting objects get a grant, lowest first. The fields are compared from top to bottom.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    jobs_of_namespace: usize,
    last_grant_of_namespace: Option<u64>,
    /// False for a rollback, whose stopped application goes first within its namespace.
    can_wait: bool,
    arrival: u64,
}

/// The first waiting object of a namespace.
struct Candidate<'a> {
    rank: Rank,
    namespace: &'a str,
    object: &'a Dirty,
}

impl State {
    /// Adds an object to the end of its queue, unless it has already made this request.
    fn join(&mut self, object: &Dirty, namespace: &str, request: &Request, now: Timestamp) {
        if self
            .waiters
            .get(object)
            .is_some_and(|waiter| waiter.request == *request)
        {
            return;
        }

        self.remove(object);
        self.sequence += 1;
        let namespaces = self.queues.entry(request.clone()).or_default();
        let queue = namespaces.entry(namespace.to_owned()).or_default();
        queue.insert(self.sequence, object.clone());

        let waiter = Waiter {
            request: request.clone(),
            namespace: namespace.to_owned(),
            arrival: self.sequence,
            since: now,
            keep: false,
        };
        self.waiters.insert(object.clone(), waiter);
    }

    fn dequeue(&mut self, object: &Dirty) {
        if let Some(waiter) = self.waiters.get(object)
            && let Some(namespaces) = self.queues.get_mut(&waiter.request)
            && let Some(queue) = namespaces.get_mut(&waiter.namespace)
        {
            queue.remove(&waiter.arrival);
            if queue.is_empty() {
                namespaces.remove(&waiter.namespace);
            }
            if namespaces.is_empty() {
                self.queues.remove(&waiter.request);
            }
        }
    }

    /// Returns whether the object had a grant.
    fn remove(&mut self, object: &Dirty) -> bool {
        self.dequeue(object);
        self.waiters.remove(object);
        self.grants.remove(object).is_some()
    }

    /// Issues grants until the limits are reached, and returns the Jobs and grants that count toward them. Enqueues each
    /// object except the `requester`, which is being reconciled and would bypass its backoff if its Job is rejected.
    fn grant(&mut self, ctx: &Context, requester: Option<&Dirty>) -> Vec<Slot> {
        let jobs = ctx.cache.unfinished_jobs();
        let mut slots: Vec<_> = jobs.iter().filter_map(|job| Slot::of_job(ctx, job)).collect();
        slots.extend(self.grants.values().cloned());

        while let Some((object, slot)) = self.next_in_line(ctx, &slots) {
            self.dequeue(&object);
            self.sequence += 1;
            self.last_grant
                .insert((slot.class, slot.namespace.clone()), self.sequence);

            if requester != Some(&object) {
                ctx.queues.add([object.clone()].into());
            }
            slots.push(slot.clone());
            self.grants.insert(object, slot);
        }

        slots
    }

    /// Looks only at the first object of each namespace, and at none while the repository is at its limit.
    fn next_in_line(&self, ctx: &Context, slots: &[Slot]) -> Option<(Dirty, Slot)> {
        let mut candidates = Vec::new();
        for (request, namespaces) in &self.queues {
            let Some(repository) = &ctx.cache.repository(&request.repository) else {
                continue;
            };
            let capacity = Capacity {
                ctx,
                repository,
                request,
                slots,
            };
            if capacity.is_exhausted() {
                continue;
            }

            let mut firsts: Vec<_> = namespaces
                .iter()
                .filter_map(|(namespace, queue)| {
                    let (arrival, object) = queue.first_key_value()?;
                    let rank = self.rank(request, namespace, *arrival, slots);
                    Some(Candidate {
                        rank,
                        namespace,
                        object,
                    })
                })
                .collect();
            firsts.sort_unstable_by_key(|candidate| candidate.rank);

            for candidate in firsts {
                if let Ok(slot) = capacity.admit(candidate.namespace) {
                    candidates.push((candidate, slot));
                    break;
                }
            }
        }

        let (next, slot) = candidates
            .into_iter()
            .min_by_key(|(candidate, _)| candidate.rank)?;
        Some((next.object.clone(), slot))
    }

    fn rank(&self, request: &Request, namespace: &str, arrival: u64, slots: &[Slot]) -> Rank {
        let own_slots = slots
            .iter()
            .filter(|slot| slot.class == request.class && slot.namespace == namespace);

        Rank {
            jobs_of_namespace: own_slots.count(),
            last_grant_of_namespace: self
                .last_grant
                .get(&(request.class, namespace.to_owned()))
                .copied(),
            can_wait: !request.is_rollback,
            arrival,
        }
    }
}

fn state(ctx: &Context) -> MutexGuard<'_, State> {
    ctx.wait_list.state.lock()
}

/// Lets waiting objects start as far as the limits allow. Call after a Job or a repository has changed in the cache.
pub fn grant_free_slots(ctx: &Context) {
    let mut state = state(ctx);
    if state.waiters.is_empty() {
        state.last_grant.clear();
        return;
    }

    // A deleted repository issues no grants, so its objects have to report their new obstacle.
    let orphaned = state
        .queues
        .iter()
        .filter(|(request, _)| ctx.cache.repository(&request.repository).is_none())
        .flat_map(|(_, namespaces)| namespaces.values().flat_map(BTreeMap::values));
    ctx.queues.add(orphaned.cloned().collect());

    state.grant(ctx, None);
}

/// Keeps the object's place or grant beyond the current reconcile.
pub fn keep(ctx: &Context, object: &Dirty) {
    if let Some(waiter) = state(ctx).waiters.get_mut(object) {
        waiter.keep = true;
    }
}

/// Calls [`keep`] if this result of a status update leads to another reconcile at once. An object whose updates are
/// rejected must not keep a grant.
pub fn keep_after<T>(ctx: &Context, object: &Dirty, written: Result<T, Error>) -> Result<T, Error> {
    if matches!(written, Ok(_) | Err(Error::Conflict)) {
        keep(ctx, object);
    }
    written
}

/// Gives up the object's place or grant.
pub fn release(ctx: &Context, object: &Dirty) {
    let mut state = state(ctx);
    if state.remove(object) {
        state.grant(ctx, None);
    }
}

/// When to reconcile an object again whose wait for a concurrency limit must not be reported yet.
///
/// An object that cannot start passes its grant on, and then waits again. Reporting that wait would change its
/// status, which requeues it, so two such objects would reconcile each other forever.
pub fn postpone_report(ctx: &Context, object: &Dirty, reason: Reason) -> Option<Next> {
    let is_recent = state(ctx)
        .released
        .get(object)
        .is_some_and(|at| at.elapsed() < RELEASED_GRANT_TTL);
    (reason == Reason::ConcurrencyLimitReached && is_recent).then_some(Next::After(RETRY_DELAY))
}

/// Whether a grant will requeue the object, so that it does not have to poll.
pub fn is_queued(ctx: &Context, object: &Dirty) -> bool {
    let state = state(ctx);
    state.waiters.get(object).is_some_and(|waiter| waiter.keep) && !state.grants.contains_key(object)
}

/// How long the object has been in the wait list.
pub fn queued_for(ctx: &Context, object: &Dirty) -> SignedDuration {
    let since = state(ctx).waiters.get(object).map(|waiter| waiter.since);
    since.map_or(SignedDuration::ZERO, |since| {
        ctx.clock.now().duration_since(since)
    })
}

/// Whether any object waits for the limit toward which the Job counts.
fn is_contended(ctx: &Context, job: &JobView) -> bool {
    let Some(slot) = Slot::of_job(ctx, job) else {
        return false;
    };

    // The limit of the Helm chart spans all repositories.
    let fills_cluster = slots::cluster_limit(ctx, slot.class).is_some_and(|limit| {
        let jobs = ctx.cache.unfinished_jobs();
        let all = jobs.iter().filter_map(|job| Slot::of_job(ctx, job));
        all.filter(|other| other.class == slot.class).count() >= limit
    });

    state(ctx).queues.keys().any(|request| {
        let repository = ctx.cache.repository(&request.repository);
        (fills_cluster && request.class == slot.class)
            || repository.is_some_and(|repository| slot.is_in(ctx, &repository, request.class))
    })
}

/// Spans one reconcile. On drop, the object gives up its place or grant unless it is still waiting for the limit or
/// running its hooks, so that an object that is blocked for another reason delays no other.
pub struct ReleaseOnDrop<'a>(pub &'a Context, pub Dirty);

impl Drop for ReleaseOnDrop<'_> {
    fn drop(&mut self) {
        let Self(ctx, object) = &*self;
        let mut state = state(ctx);
        let Some(waiter) = state.waiters.get_mut(object) else {
            return;
        };

        let stays = std::mem::take(&mut waiter.keep)
            || (state.grants.contains_key(object)
                && matches!(object, Dirty::Snapshot(key) if runs_hooks(ctx, key)));
        if !stays && state.remove(object) {
            state.released.retain(|_, at| at.elapsed() < RELEASED_GRANT_TTL);
            state.released.insert(object.clone(), Instant::now());
            state.grant(ctx, None);
        }
    }
}

/// A Snapshot keeps its grant while its `beforeSnapshot` hooks run, so that it does not pause the application and then wait.
fn runs_hooks(ctx: &Context, snapshot: &ObjectKey) -> bool {
    ctx.cache.snapshot(snapshot).is_some_and(|view| {
        let hooks = view.status.as_ref().and_then(|status| status.hooks.as_ref());
        // The finalizer marks that time, because it reaches the cache before the status does. A terminating Snapshot is
        // excluded: it creates no Job, and no later reconcile would release the grant.
        view.metadata.deletion_timestamp.is_none()
            && view.has_hooks_finalizer()
            && hooks.is_none_or(|hooks| hooks.post_attempts == 0 || hooks.post_completed_at.is_some())
            && ctx.cache.jobs_of_snapshot(&view).is_empty()
    })
}

/// The object that waits to create the Job. A replication has none: it counts toward a limit, but never waits.
pub(super) fn waiting_object(mover: &Mover) -> Option<Dirty> {
    let key = mover.owner.key.clone();
    match mover.profile.label {
        names::OP_BACKUP => Some(Dirty::Snapshot(key)),
        names::OP_RESTORE | names::OP_RESOLVE => Some(Dirty::Restore(key)),
        names::OP_VERIFY => Some(Dirty::Policy(key)),
        _ => None,
    }
}

/// Adds the Job's object to the wait list, and blocks unless it has a grant. Returns the concurrency limit of that
/// grant, or `None` if the Job needs no grant. Sends no request.
pub(crate) fn request_slot(ctx: &Context, mover: &Mover) -> Result<Option<Class>, Blocked> {
    let Some(object) = waiting_object(mover) else {
        return Ok(None);
    };
    let Some(request) = &Request::of(ctx, mover) else {
        return Ok(None);
    };
    requeue::check_backoff(ctx, mover)?;

    let namespace = &mover.owner.key.namespace;
    let mut state = state(ctx);
    state.join(&object, namespace, request, ctx.clock.now());
    let slots = &state.grant(ctx, Some(&object));
    if let Some(slot) = state.grants.get(&object) {
        return Ok(Some(slot.class));
    }
    drop(state);

    let capacity = Capacity {
        ctx,
        repository: &mover.repository,
        request,
        slots,
    };
    capacity
        .admit(namespace)
        .map(|slot| Some(slot.class))
        .inspect_err(|_| keep(ctx, &object))
}

/// The permission to create a Job. Hold it until the Job exists, so that the next caller counts the Job.
pub(super) struct Permit<'a> {
    /// The concurrency limit toward which the Job counts.
    pub class: Option<Class>,
    _guard: tokio::sync::MutexGuard<'a, ()>,
}

/// Blocks if a limit is reached. Returns `None` if no limit applies.
pub(super) async fn acquire<'a>(ctx: &'a Context, mover: &Mover) -> Result<Option<Permit<'a>>, StartError> {
    let granted = request_slot(ctx, mover)?;
    if granted.is_none() && mover.central.is_none() {
        return Ok(None);
    }

    let guard = match mover.profile.label {
        names::OP_BACKUP => ctx.wait_list.starting_backup.lock().await,
        _ => ctx.wait_list.starting_other.lock().await,
    };
    if mover.central.is_some() {
        // The grant is not kept. An interrupted restore can be what fills the tenant's limit, and needs it to continue.
        central::check_slots(ctx, central::occupied_slots(ctx, mover).await?)?;
    }

    let mut class = mover.profile.class;
    if let Some(object) = waiting_object(mover)
        && let Some(mut request) = Request::of(ctx, mover)
    {
        // Another object may have the grant for the namespace's one Job above the limits.
        request.is_rollback = granted == Some(Class::Rollback);
        let capacity = Capacity {
            ctx,
            repository: &mover.repository,
            request: &request,
            slots: &other_jobs(ctx, mover).await?,
        };

        // A replication, or a Job that the cache lacks, can have used up the limit. The object then keeps its grant and polls.
        let slot = capacity
            .admit(&mover.owner.key.namespace)
            .inspect_err(|_| keep(ctx, &object))?;
        class = Some(slot.class);
    }

    Ok(Some(Permit { class, _guard: guard }))
}

/// All other Jobs that count toward a limit, uncached.
async fn other_jobs(ctx: &Context, mover: &Mover) -> Result<Vec<Slot>, StartError> {
    let counted = operation::ALL.iter().filter(|profile| profile.class.is_some());
    let labels = counted.map(|profile| profile.label).collect::<Vec<_>>().join(",");
    // Succeeded Jobs stay for an hour, and would make each list longer than the last.
    let params = ListParams::default()
        .labels(&format!("{} in ({labels})", names::OP_LABEL))
        .fields("status.successful=0");

    let jobs = read::list(&Api::<JobView>::all(ctx.client.clone()), &params).await?;
    let others = jobs.iter().filter(|job| job.key() != mover.key());
    Ok(others.filter_map(|job| Slot::of_job(ctx, job)).collect())
}
