//! Tells a refusal from a failure after writes, and limits what a dry run checks
//! (`docs/design/backups.md#checks-before-writing`).

use super::job;
use super::observe::{RestoreFacts, Target};
use crate::jobs::{NoResult, Output, Workloads};
use holdfast_protocol::outcome::OperationResult;
use holdfast_protocol::restore::RestoreResult;

pub const PASSED: &str = "The checks passed. Nothing was written, because spec.dryRun is set.";
pub const TARGET_SKIPPED: &str = "The snapshot exists and the restore has a user. The volume was not checked, because \
    it does not exist yet or only one pod can use it. Nothing was written, because spec.dryRun is set.";

/// Whether this is a dry run whose Job cannot mount the target, because the PVC is new or another pod has it exclusively.
pub async fn skips_target(facts: &RestoreFacts, workloads: &Workloads) -> Result<bool, kube::Error> {
    let Target::Existing(Some(pvc)) = &facts.target else {
        return Ok(facts.view.spec.dry_run);
    };
    let mut modes = pvc
        .object
        .spec
        .iter()
        .flat_map(|spec| spec.access_modes.iter().flatten());
    let is_exclusive = facts.targets_block_volume() || modes.any(|mode| mode == "ReadWriteOncePod");
    Ok(facts.view.spec.dry_run && is_exclusive && !workloads.using(&pvc.name).await?.is_empty())
}

/// Whether no Job of the Restore can have written to the target.
#[must_use]
pub fn is_target_unchanged(facts: &RestoreFacts) -> bool {
    let status = facts.view.status.clone().unwrap_or_default();
    // The start time is recorded before the first Job that writes is created.
    if facts.view.spec.dry_run || status.timing.is_none() {
        return true;
    }
    // The Job of an earlier attempt may have written.
    let Some(job) = facts.job.as_ref().filter(|_| status.attempts.is_none()) else {
        return false;
    };
    let never_started = matches!(job.output, Output::Missing(NoResult::StartupTimeout(..)));
    let result = job.output.outcome().map(|outcome| &outcome.result);
    matches!(
        result,
        Ok(OperationResult::Restore(RestoreResult::Rejected { .. }))
    ) || (never_started && job::runs_once(&facts.view))
}
