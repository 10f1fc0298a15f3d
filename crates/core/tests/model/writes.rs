//! Models the effect of each API write that the deletion controller makes.
//!
//! Status writes conflict on a stale resourceVersion, finalizer removal does not, and creating a Job whose
//! name exists is a no-op.

use super::facts::{batch, batch_name, queue, time};
use super::model::{Bug, Clearing, Model};
use super::oracle;
use super::state::{
    Cache, Job, JobAction, JobName, Lifecycle, MEMBERS, Mask, Object, Phase, Process, Reconcile, Recording,
    Repository, State, bit, has, owned, repository_of,
};
use std::sync::atomic::Ordering;

impl Model {
    pub fn conflict(&self) -> bool {
        self.seen.conflicts.fetch_add(1, Ordering::Relaxed);
        false
    }

    /// Writes a repository object's status. Returns false on a conflict.
    pub fn write_repository(
        &self,
        state: &mut State,
        reconcile: &mut Reconcile,
        index: usize,
        change: impl FnOnce(&mut Repository),
    ) -> bool {
        if !has(reconcile.repositories_current, index) {
            return self.conflict();
        }
        state.change_repository(index, change);
        true
    }

    pub fn record(&self, state: &mut State, reconcile: &mut Reconcile, index: usize) -> bool {
        let recording = reconcile.recordings[index];
        let raise = reconcile.raise[index];
        let written = self.write_repository(state, reconcile, index, |repository| {
            match recording {
                Recording::Keep => {}
                Recording::Write(record) => repository.record = Some(record),
                Recording::Forget => repository.record = None,
            }
            if let Some(through) = raise
                && self.bug != Bug::LatchNotRecorded
            {
                repository.latest_held_deletion_at = Some(through);
            }
        });
        if written && raise.is_some() {
            state.was_held |= pending(state, reconcile.judged_held & repository_members(index));
        }
        reconcile.recordings[index] = Recording::Keep;
        reconcile.raise[index] = None;
        written
    }

    pub fn mark(&self, state: &mut State, process: &Process, reconcile: &mut Reconcile, member: usize) {
        if !has(process.cache.current, member) {
            self.conflict();
            reconcile.conflict = true;
            return;
        }
        let hold = has(reconcile.mark, member);
        let unassign = has(reconcile.unassign, member);
        if hold {
            let latch = state
                .repositories
                .iter()
                .filter_map(|repository| repository.latest_held_deletion_at)
                .max();
            if state.objects[member].deleting() > latch {
                // The latch must be stored before a Snapshot is marked as held.
                state.violations.note(0);
            }
            state.was_held |= bit(member);
        }
        state.change_object(member, |object| {
            object.held |= hold;
            if unassign {
                object.assignment = None;
            }
        });
    }

    /// Cancels the active Job, or confirms the batch against uncached reads.
    pub fn act(&self, state: &mut State, former: bool, reconcile: &mut Reconcile, refresh: bool) {
        let name = match reconcile.act {
            JobAction::Nothing => return,
            JobAction::Withdraw(serial) => {
                if let Some(job) = state.job_mut(serial) {
                    job.terminating = true;
                }
                reconcile.act = JobAction::Nothing;
                return;
            }
            JobAction::Submit(name) => name,
        };
        let confirmed =
            cache_of(state, former, refresh).and_then(|cache| self.replan(state, &cache, reconcile, name));
        self.seen
            .disproven
            .fetch_add(confirmed.is_none().into(), Ordering::Relaxed);
        reconcile.act = confirmed.map_or(JobAction::Nothing, JobAction::Submit);
    }

    /// Decides again with cached Snapshots and uncached reads of everything else.
    fn replan(&self, state: &State, cache: &Cache, reconcile: &Reconcile, name: JobName) -> Option<JobName> {
        if self.bug == Bug::NoPreflight {
            return Some(name);
        }
        let needs_schedule = (0..MEMBERS).any(|member| has(name.members, member) && owned(member));
        let schedule = if needs_schedule {
            state.schedule
        } else {
            cache.schedule
        };
        let queue = queue(cache, &state.repositories, schedule, &[None; 2]);
        let plan = (self.decide)(&queue, &self.settings, time(reconcile.now));
        plan.confirm(&batch(name)).map(|batch| batch_name(&batch))
    }

    /// Makes the final decision. With `delivered`, the watch passes the barrier. Otherwise Snapshots are listed. The
    /// assignments of a rejected batch are left for the next reconcile, as if clearing them had failed.
    pub fn confirm(&self, state: &mut State, former: bool, reconcile: &mut Reconcile, delivered: bool) {
        let (JobAction::Submit(name), Some(cache)) = (reconcile.act, cache_of(state, former, delivered))
        else {
            return;
        };
        let members = reconcile.assigned;
        let trusts_cache = delivered
            || self.bug == Bug::NoBarrier
            || (self.bug == Bug::UnchangedWriteAsBarrier && cache.current & members != 0);
        let unseen = !trusts_cache
            && (0..MEMBERS)
                .any(|m| state.objects[m].deleting().is_some() && cache.objects[m].deleting().is_none());
        let assigned = JobName { members, ..name };
        if unseen || self.replan(state, &cache, reconcile, assigned) != Some(assigned) {
            self.seen.disproven.fetch_add(1, Ordering::Relaxed);
            (reconcile.act, reconcile.assigned) = (JobAction::Nothing, 0);
            return;
        }
        reconcile.unjustified |=
            oracle::without(members, |m| oracle::may_delete(state, self.skew, &cache, m));
        reconcile.unreleased =
            oracle::without(members, |m| oracle::may_leave_hold(state, self.skew, &cache, m));
    }

    pub fn assign(&self, state: &mut State, process: &Process, reconcile: &mut Reconcile, member: usize) {
        let JobAction::Submit(name) = reconcile.act else {
            return;
        };
        if !has(process.cache.current, member) && self.bug != Bug::BlindAssignment {
            self.conflict();
            return;
        }
        if self.bug == Bug::BlindAssignment {
            // Without a resourceVersion check, the current object is assigned.
            let current = Cache::list(state);
            if !oracle::may_delete(state, self.skew, &current, member) {
                reconcile.unjustified |= bit(member);
            }
        }
        reconcile.assigned |= bit(member);
        state.change_object(member, |object| {
            object.assignment = Some(name);
            object.confirmed = false;
            object.held = false;
        });
    }

    pub fn create(&self, state: &mut State, former: bool, reconcile: &mut Reconcile) -> bool {
        let JobAction::Submit(name) = reconcile.act else {
            return true;
        };
        if reconcile.assigned == 0 || (former && !self.late_create) {
            // No Snapshot was assigned, or the leader Lease has expired.
            return false;
        }
        if state.jobs.iter().flatten().any(|job| job.name == name) {
            return true;
        }
        let others = state.jobs.iter().flatten();
        if others
            .clone()
            .any(|job| !matches!(job.phase, Phase::Ended(_)) || job.members & reconcile.assigned != 0)
        {
            state.violations.note(3);
        }
        state.serial += 1;
        let job = Job {
            name,
            members: reconcile.assigned,
            serial: state.serial,
            phase: Phase::Waiting,
            gone: 0,
            terminating: false,
            unjustified: reconcile.unjustified & reconcile.assigned,
            unreleased: reconcile.unreleased & reconcile.assigned,
        };
        match state.jobs.iter_mut().find(|slot| slot.is_none()) {
            Some(slot) => *slot = Some(job),
            None => state.violations.note(3),
        }
        reconcile.act = JobAction::Nothing;
        reconcile.assigned = 0;
        true
    }

    pub fn clear(&self, state: &mut State, former: bool, reconcile: &mut Reconcile, index: usize) -> bool {
        let objects = state.objects;
        let known = state.process(former).map(|process| process.cache.objects);
        let unknown = (0..MEMBERS).any(|member| {
            objects[member].deleting().is_some()
                && known.is_some_and(|known| known[member].deleting().is_none())
        });
        if unknown && self.clearing == Clearing::AfterLiveList {
            return true;
        }
        self.write_repository(state, reconcile, index, |repository| {
            repository.latest_held_deletion_at = None
        })
    }

    pub fn record_in_repository(&self, state: &mut State, reconcile: &mut Reconcile) -> bool {
        let Some(job) = reconcile.finished_job else {
            return true;
        };
        let has_result = job.phase != Phase::Ended(None);
        let retry_at = reconcile.now + 1;
        self.write_repository(state, reconcile, usize::from(job.name.repository), |repository| {
            if has_result {
                repository.backoff = 0;
                repository.counted = 0;
            } else {
                repository.backoff = retry_at;
                repository.counted = job.serial;
            }
        })
    }

    pub fn record_in_member(
        &self,
        state: &mut State,
        process: &Process,
        reconcile: &Reconcile,
        member: usize,
    ) -> bool {
        if !has(process.cache.current, member) {
            return self.conflict();
        }
        let Some(job) = reconcile.finished_job else {
            return true;
        };
        let retry_at = reconcile.now + 1;
        if matches!(job.phase, Phase::Ended(Some(reported)) if has(reported, member) && !has(job.gone, member))
        {
            state.violations.note(4);
        }
        state.change_object(member, |object| match job.phase {
            Phase::Ended(Some(reported)) if has(reported, member) => {
                object.confirmed = true;
                object.next_attempt = 0;
            }
            Phase::Ended(Some(_)) => {
                object.assignment = None;
                object.tried = true;
                object.next_attempt = retry_at;
            }
            Phase::Ended(None) | Phase::Waiting | Phase::Running => object.assignment = None,
        });
        true
    }
}

/// Returns a process's cache. With `refresh`, its Snapshot watch catches up first.
fn cache_of(state: &mut State, former: bool, refresh: bool) -> Option<Cache> {
    let objects = state.objects;
    let clock = state.clock;
    let cache = &mut state.process(former)?.cache;
    if refresh {
        cache.deliver_objects(&objects, clock);
    }
    Some(*cache)
}

/// Removes the finalizer regardless of resourceVersion.
pub fn gone(state: &mut State, member: usize) {
    state.change_object(member, |object| {
        if object.deleting().is_some() {
            *object = Object {
                lifecycle: Lifecycle::Gone,
                skip: false,
                pruned: false,
                held: false,
                assignment: None,
                confirmed: false,
                tried: false,
                next_attempt: 0,
            };
        }
    });
}

fn repository_members(index: usize) -> Mask {
    (0..MEMBERS)
        .filter(|&member| repository_of(member) == index)
        .fold(0, |mask, member| mask | bit(member))
}

fn pending(state: &State, members: Mask) -> Mask {
    oracle::without(members, |member| state.objects[member].deleting().is_none())
}
