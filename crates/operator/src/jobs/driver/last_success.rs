//! Remembers when a Job last used each repository successfully, which postpones the repository's health probe
//! (`docs/design/engines.md#health-probes`).

use super::output::Output;
use crate::cache::keys::{QueueKey, RepositoryKey};
use crate::cache::views::JobView;
use crate::context::Context;
use holdfast_api::names;
use holdfast_protocol::ids::RepositoryId;
use holdfast_protocol::outcome::OperationResult;
use jiff::Timestamp;
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// The completion time of each repository's newest successful Job. Losing it in a restart costs one probe.
#[derive(Default)]
pub struct LastSuccess(Mutex<BTreeMap<RepositoryKey, Timestamp>>);

impl LastSuccess {
    /// Records a Job that succeeded in the namespace of its repository's probes. In any other namespace, a tenant
    /// could have forged the result.
    pub(crate) fn record(&self, ctx: &Context, job: &JobView, output: &Output) {
        let Some(unique_id) = reached_id(output) else {
            return;
        };
        let Some(completed_at) = completed_at(job, ctx.clock.now()) else {
            return;
        };

        for repository in ctx.cache.repositories_of(&QueueKey::Physical(unique_id)) {
            // Another object for the same storage can have different credentials.
            if job.label(names::REPOSITORY_UID_LABEL) == Some(repository.uid())
                && job.key().namespace == repository.job_namespace(&ctx.settings.namespace)
            {
                let mut times = self.0.lock();
                let time = times.entry(repository.key.clone()).or_insert(completed_at);
                *time = completed_at.max(*time);
            }
        }
    }

    pub(crate) fn get(&self, repository: &RepositoryKey) -> Option<Timestamp> {
        self.0.lock().get(repository).copied()
    }

    pub(crate) fn forget(&self, repository: &RepositoryKey) {
        self.0.lock().remove(repository);
    }
}

/// The unique ID of the repository that a successful Job used until it ended.
fn reached_id(output: &Output) -> Option<RepositoryId> {
    let outcome = output.outcome().ok()?;
    // A browse session has no result, and ends long after its last request. The status records a bootstrap.
    let is_ignored = matches!(
        outcome.result,
        OperationResult::None | OperationResult::Bootstrapped { .. }
    );
    if is_ignored || outcome.error.is_some() {
        return None;
    }
    outcome.unique_id.clone()
}

fn completed_at(job: &JobView, now: Timestamp) -> Option<Timestamp> {
    let mut conditions = job.status.iter().flat_map(|status| &status.conditions);
    let complete = conditions.find(|c| c.type_ == "Complete" && c.status == "True")?;
    // If the operator notices the end before the Job controller does, the condition has no time.
    Some(complete.last_transition_time.as_ref().map_or(now, |time| time.0))
}
