//! Models a delete Job's pod: it deletes snapshots, lists the repository again and reports the missing IDs.
//!
//! A killed pod reports nothing. The engine always claims success, even for `lost` deletions.

use super::model::{Action, Bug, Model};
use super::state::{MEMBERS, Mask, Phase, State, bit, has, snapshot};

impl Model {
    /// Applies a kubelet or mover action.
    pub fn cluster(&self, state: &mut State, action: Action) {
        match action {
            Action::Start(serial) => {
                if let Some(job) = state.job_mut(serial) {
                    job.phase = Phase::Running;
                }
            }
            Action::Finish { job, lost } => {
                state.budget.faults -= u8::from(lost);
                self.work(state, job, lost);
            }
            Action::Kill { job: serial, half } => {
                let Some(job) = state.job(serial) else {
                    return;
                };
                if !job.terminating {
                    state.budget.faults -= 1;
                }
                if half {
                    delete(state, serial, first(job.members));
                }
                if let Some(job) = state.job_mut(serial) {
                    job.phase = Phase::Ended(None);
                }
            }
            Action::Leave(serial) => state.remove_job(serial),
            Action::Tick
            | Action::Delete(_)
            | Action::Prune(_)
            | Action::Skip(_)
            | Action::Appear(_)
            | Action::Acknowledge(..)
            | Action::Threshold(..)
            | Action::Schedule(_)
            | Action::Begin { .. }
            | Action::ReconcileStep { .. }
            | Action::FormerStep
            | Action::Crash
            | Action::Failover { .. }
            | Action::Reappear(_) => {}
        }
    }

    /// The mover deletes, lists again and reports.
    fn work(&self, state: &mut State, serial: u8, lost: bool) {
        let Some(job) = state.job(serial) else {
            return;
        };
        let lost = if lost {
            snapshot(first(job.members))
        } else {
            MEMBERS
        };
        for member in 0..MEMBERS {
            if has(job.members, member) && snapshot(member) != lost {
                delete(state, serial, member);
            }
        }
        let gone = (0..MEMBERS)
            .filter(|&m| has(job.members, m) && !has(state.bytes, snapshot(m)))
            .fold(0, |mask, m| mask | bit(m));
        let reported = match self.bug {
            Bug::NoReadBack => job.members,
            Bug::Not
            | Bug::NoPreflight
            | Bug::NoBarrier
            | Bug::UnchangedWriteAsBarrier
            | Bug::BlindAssignment
            | Bug::LatchNotRecorded => gone,
        };
        if let Some(job) = state.job_mut(serial) {
            job.gone = gone;
            job.phase = Phase::Ended(Some(reported));
        }
    }
}

fn first(members: Mask) -> usize {
    (0..MEMBERS)
        .find(|&member| has(members, member))
        .unwrap_or(MEMBERS)
}

/// A Job deletes the data of a member.
fn delete(state: &mut State, serial: u8, member: usize) {
    let id = bit(snapshot(member));
    let Some(job) = state.job(serial) else {
        return;
    };
    if state.bytes & id == 0 {
        return;
    }
    state.bytes &= !id;
    if has(job.unjustified, member) {
        state.violations.note(1);
    }
    if has(job.unreleased, member) {
        state.violations.note(2);
    }
}
