//! Runs the Jobs that check whether a SnapshotPolicy's backups are readable (`spec.verification`).
//!
//! A quick run checks every snapshot of the policy's source and reads a sample of the data. A deep run restores the
//! newest snapshot to a temporary volume. Both only read the repository, and a policy has at most one such Job.
//! Each combination of a source and a repository is checked separately.

mod act;
mod observe;
mod report;
mod start;

use crate::cache::keys::ObjectKey;
use crate::cache::targets::{self, Target};
use crate::context::{Context, Error};
use crate::jobs::{MoverJob, Owner, StartError};
use holdfast_api::policy::SnapshotPolicyStatus;
use holdfast_api::verification::VerificationRun;
use holdfast_api::{SnapshotPolicy, names};
use holdfast_core::periodic::verification::decide;
use holdfast_runtime::queue::Next;
use std::sync::Arc;

type Checked<T> = Result<T, StartError>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Quick,
    Deep,
}

/// Reconciles the verification of one SnapshotPolicy.
pub async fn reconcile(ctx: &Context, key: &ObjectKey) -> Result<Next, Error> {
    let policy = ctx.cache.policy(key).filter(|_| ctx.cache.is_synced());
    let Some(policy) = policy.filter(|p| p.metadata.deletion_timestamp.is_none()) else {
        ctx.metrics.verification(&key.namespace, &key.name, None, false);
        return Ok(Next::Settled);
    };
    let owner = Owner::of(&*policy);
    let job = owner.find(ctx, Some(names::OP_VERIFY), None).await?;
    let decision = decide(observe::checks(ctx, &policy), ctx.clock.now());
    Box::pin(act::apply(ctx, &policy, job, decision)).await
}

/// The source and repository that a Job checks; `None` if the policy no longer lists them.
fn target_of(ctx: &Context, policy: &Arc<SnapshotPolicy>, job: &MoverJob) -> Option<Target> {
    let id = job.job.annotation(names::VERIFICATION_TARGET);
    targets::of(&ctx.cache, policy)
        .into_iter()
        .find(|target| id.is_none_or(|id| id == target.id()))
}

/// The key in `status.verifications`.
fn run_key(target: &Target, mode: Mode) -> String {
    format!(
        "{}/{}",
        if mode == Mode::Deep { "deep" } else { "quick" },
        target.id()
    )
}

fn projects_credentials(policy: &SnapshotPolicy) -> bool {
    policy.spec.credential_projection.iter().any(|c| c.enabled)
}

fn last_run(target: &Target, mode: Mode) -> Option<&VerificationRun> {
    run_in(target.policy.status.as_ref()?, target, mode)
}

fn run_in<'a>(status: &'a SnapshotPolicyStatus, target: &Target, mode: Mode) -> Option<&'a VerificationRun> {
    match mode {
        _ if !target.is_whole_policy() => status.verifications.get(&run_key(target, mode)),
        Mode::Quick => status.quick_verification.as_ref(),
        Mode::Deep => status.deep_verification.as_ref(),
    }
}
