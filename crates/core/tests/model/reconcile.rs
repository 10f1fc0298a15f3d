//! Models one reconcile of the deletion controller as a sequence of API requests.
//!
//! Each write is a separate step, so a crash or another client can intervene between any two. Consecutive
//! reads are one step. Jobs and pods are read uncached, as in the operator.

use super::facts::{queue, time};
use super::model::Model;
use super::oracle;
use super::plan::{PLAN_STEPS, RESULT_STEPS, has_work, store_plan};
use super::state::{
    JobAction, Lease, Mask, Phase, REPOSITORIES, Reconcile, ReconcileStep, Recording, State, has,
};
use super::watch::{OBJECTS_OLD, REPOSITORIES_OLD, SCHEDULE_OLD};

impl Model {
    /// Starts a reconcile, with stale caches for the kinds in `old`.
    pub fn begin(&self, state: &mut State, old: Mask) {
        let objects = state.objects;
        let repositories = state.repositories;
        let schedule = state.schedule;
        let clock = state.clock;
        let cache = &mut state.leader.cache;
        if old & OBJECTS_OLD == 0 {
            cache.deliver_objects(&objects, clock);
        }
        if old & REPOSITORIES_OLD == 0 {
            cache.repositories = repositories;
            cache.repositories_current = 3;
        }
        if old & SCHEDULE_OLD == 0 {
            cache.schedule = schedule;
        }
        let cache = *cache;
        let term = state.leader.term;
        let idle = state.jobs.iter().all(Option::is_none)
            && cache.objects.iter().all(|object| object.deleting().is_none());
        if !idle && state.lease.holder != 0 && state.lease.holder != term {
            state.write_lease(Lease {
                holder: term,
                ..state.lease
            });
        }
        let mut reconcile = Reconcile {
            step: ReconcileStep::Record(0),
            now: clock,
            lock_current: true,
            repositories_current: cache.repositories_current,
            recordings: [Recording::Keep; REPOSITORIES],
            raise: [None; REPOSITORIES],
            clear: 0,
            judged_held: 0,
            mark: 0,
            unassign: 0,
            release: 0,
            finish: 0,
            act: JobAction::Nothing,
            assigned: 0,
            unjustified: 0,
            unreleased: 0,
            finished_job: None,
            unlock: false,
            conflict: false,
        };
        let ended = state.jobs.iter().flatten().find(|job| match job.phase {
            Phase::Ended(_) => true,
            Phase::Waiting | Phase::Running => false,
        });
        if let Some(job) = ended {
            reconcile.finished_job = Some(*job);
            reconcile.unlock = state.lease.job == Some(job.name);
        } else {
            let queue = queue(&cache, &cache.repositories, cache.schedule, &state.jobs);
            let plan = (self.decide)(&queue, &self.settings, time(clock));
            store_plan(&mut reconcile, &plan, state, &cache);
        }
        self.advance(state, false, reconcile, 0);
    }

    /// Advances to the first step at or after `from` that sends a request.
    fn advance(&self, state: &mut State, former: bool, mut reconcile: Reconcile, from: usize) {
        let Some(process) = state.process(former) else {
            return;
        };
        let steps: &[ReconcileStep] = if reconcile.finished_job.is_some() {
            &RESULT_STEPS
        } else {
            &PLAN_STEPS
        };
        let next = steps
            .iter()
            .skip(from)
            .find(|step| has_work(&reconcile, &process.cache, **step));
        // After a conflict on one Snapshot, the reconcile finishes that phase and stops.
        let stops = reconcile.conflict
            && match next {
                None
                | Some(
                    ReconcileStep::Mark(_)
                    | ReconcileStep::RecordInRepository
                    | ReconcileStep::RecordInMember(_)
                    | ReconcileStep::ReleaseAfterJob(_),
                ) => false,
                Some(
                    ReconcileStep::Finish(_)
                    | ReconcileStep::Record(_)
                    | ReconcileStep::Kept(_)
                    | ReconcileStep::Finalize(_)
                    | ReconcileStep::JobAction
                    | ReconcileStep::Lock
                    | ReconcileStep::Assign(_)
                    | ReconcileStep::Confirm
                    | ReconcileStep::Create
                    | ReconcileStep::After(_)
                    | ReconcileStep::Reap
                    | ReconcileStep::Unlock,
                ) => true,
            };
        process.reconcile = match next {
            Some(step) if !stops => {
                reconcile.step = *step;
                Some(reconcile)
            }
            Some(_) | None => None,
        };
    }

    /// Sends the next request. With `refresh`, the cache catches up before the preflight check.
    pub fn step(&self, state: &mut State, former: bool, refresh: bool) {
        let Some(process) = state.process(former) else {
            return;
        };
        let Some(mut reconcile) = process.reconcile else {
            return;
        };
        let process = *process;
        let mut skip = 0;
        let continues = match reconcile.step {
            ReconcileStep::Finish(member) => {
                super::writes::gone(state, member);
                true
            }
            ReconcileStep::Kept(index) => {
                self.write_repository(state, &mut reconcile, index, |r| r.scan_due = true)
            }
            ReconcileStep::Record(index) => self.record(state, &mut reconcile, index),
            ReconcileStep::Mark(member) => {
                self.mark(state, &process, &mut reconcile, member);
                true
            }
            ReconcileStep::Finalize(member) => {
                let in_running_job = state
                    .jobs
                    .iter()
                    .flatten()
                    .any(|job| job.phase == Phase::Running && has(job.members, member));
                if !oracle::keeps(&process.cache.objects, process.cache.schedule, member) || in_running_job {
                    state.violations.note(4);
                }
                super::writes::gone(state, member);
                true
            }
            ReconcileStep::JobAction => {
                self.act(state, former, &mut reconcile, refresh);
                true
            }
            ReconcileStep::Lock => match reconcile.act {
                JobAction::Submit(name) if reconcile.lock_current => {
                    state.write_lease(Lease {
                        holder: process.term,
                        job: Some(name),
                    });
                    reconcile.lock_current = true;
                    true
                }
                JobAction::Submit(_) | JobAction::Nothing | JobAction::Withdraw(_) => self.conflict(),
            },
            ReconcileStep::Assign(member) => {
                self.assign(state, &process, &mut reconcile, member);
                true
            }
            ReconcileStep::Confirm => {
                self.confirm(state, former, &mut reconcile, refresh);
                true
            }
            ReconcileStep::Create => self.create(state, former, &mut reconcile),
            ReconcileStep::After(index) => self.clear(state, former, &mut reconcile, index),
            ReconcileStep::RecordInRepository => self.record_in_repository(state, &mut reconcile),
            ReconcileStep::RecordInMember(member) => {
                if !self.record_in_member(state, &process, &reconcile, member) {
                    reconcile.conflict = true;
                    // Skip the finalizer removal.
                    skip = 1;
                }
                true
            }
            ReconcileStep::ReleaseAfterJob(member) => {
                if reconcile.finished_job.is_some_and(|job| !has(job.gone, member)) {
                    state.violations.note(4);
                }
                super::writes::gone(state, member);
                true
            }
            ReconcileStep::Reap => {
                if let Some(job) = reconcile.finished_job {
                    state.remove_job(job.serial);
                }
                true
            }
            ReconcileStep::Unlock => {
                if reconcile.lock_current {
                    state.write_lease(Lease {
                        holder: process.term,
                        job: None,
                    });
                }
                reconcile.lock_current || self.conflict()
            }
        };
        if !continues {
            if let Some(process) = state.process(former) {
                process.reconcile = None;
            }
        } else {
            let steps: &[ReconcileStep] = if reconcile.finished_job.is_some() {
                &RESULT_STEPS
            } else {
                &PLAN_STEPS
            };
            let at = steps.iter().position(|step| *step == reconcile.step);
            let at = at.unwrap_or(steps.len());
            self.advance(state, former, reconcile, at + 1 + skip);
        }
        if state.former.is_some_and(|process| process.reconcile.is_none()) {
            state.former = None;
        }
    }
}
