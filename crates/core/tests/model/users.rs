//! The actions that users, retention and other controllers can take between any two requests of the modeled
//! deletion controller.
//!
//! Deletions cannot be undone and annotations are never removed.

use super::model::{Action, Model};
use super::state::{Annotation, Lifecycle, MEMBERS, Schedule, State, has, repository_of};

impl Model {
    pub fn push_user_actions(&self, state: &State, actions: &mut Vec<Action>) {
        for (member, object) in state.objects.iter().enumerate() {
            if object.lifecycle == Lifecycle::Live && has(self.deletable, member) {
                actions.push(Action::Delete(member));
                if self.user_actions.prune && member == 0 {
                    actions.push(Action::Prune(member));
                }
            }
        }
        if state.budget.user_actions == 0 {
            return;
        }
        if self.appears && state.objects[3].lifecycle == Lifecycle::Gone {
            actions.push(Action::Appear(3));
        }
        if self.user_actions.skip {
            for (member, object) in state.objects.iter().enumerate() {
                if object.deleting().is_some() && !object.skip {
                    actions.push(Action::Skip(member));
                }
            }
        }
        for (index, repository) in state.repositories.iter().enumerate() {
            let has_deletion =
                (0..MEMBERS).any(|m| repository_of(m) == index && state.objects[m].deleting().is_some());
            if self.user_actions.acknowledge && has_deletion {
                let notes = [
                    Annotation::Garbage,
                    Annotation::At(state.clock),
                    Annotation::At(200),
                ];
                let new = notes.into_iter().filter(|note| *note != repository.note);
                actions.extend(new.map(|note| Action::Acknowledge(index, note)));
            }
            if self.user_actions.threshold {
                let new = [0, 9].into_iter().filter(|t| *t != repository.threshold);
                actions.extend(new.map(|threshold| Action::Threshold(index, threshold)));
            }
        }
        if self.user_actions.schedule {
            actions.push(Action::Schedule(match state.schedule {
                Schedule::Alive | Schedule::Recreated => Schedule::Gone,
                Schedule::Gone => Schedule::Recreated,
            }));
        }
    }
}
