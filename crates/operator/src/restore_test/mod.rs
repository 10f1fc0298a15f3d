//! Supervises the runs of a restore test: populates the volumes of its Job, records the result, and deletes the Job
//! (`docs/design/restores.md#restore-tests`). A CronJob or a user creates the Job.

mod observe;
mod verdict;

use crate::cache::Dirty;
use crate::context::{Context, Error};
use crate::jobs::driver::limits;
use crate::restore::{self, RestoreFacts, RestoreStep, SourceLookup};
use holdfast_api::Restore;
use holdfast_api::own_pvc::OwnPvc;
use holdfast_api::restore::{Resolution, ResolvedRestore};
use holdfast_api::restore_test::TestStatus;
use holdfast_runtime::queue::Next;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt as _;
use kube::api::PropagationPolicy;
use observe::Run;
use std::sync::Arc;

pub use observe::watch_test_jobs;

/// How often the operator reads the pod of a running test, which it does not watch.
const POD_POLL_INTERVAL: SignedDuration = SignedDuration::from_secs(10);
/// How long a run waits before it reports warning events, which also occur during a normal start.
const USUAL_STARTUP: SignedDuration = SignedDuration::from_secs(45);
/// How long a Job stays after it has passed, so that its CronJob can set `lastSuccessfulTime` for health checks.
const PASSED_JOB_TTL: SignedDuration = SignedDuration::from_secs(5);

/// Reconciles the Restore of a restore test, which serves one Job at a time.
///
/// # Errors
/// If an API request fails. A failed test is no error, but a result in the status.
pub async fn reconcile(ctx: &Context, restore: Arc<Restore>) -> Result<Next, Error> {
    let now = ctx.clock.now();
    let mut facts = Box::pin(restore::observe(ctx, restore)).await?;
    if !facts.spec_errors.is_empty() {
        return Box::pin(restore::apply(ctx, &facts, restore::decide(&facts, now), now)).await;
    }

    facts.is_background = true;
    let before = facts.restore.test_status();
    let mut job = observe::oldest_job(ctx, &facts.restore).await?;
    let mut next = Next::AwaitChange;

    if let Some(result) = &before.last_run
        && let Some(ended) = job.take_if(|job| job.metadata.uid.as_ref() == Some(&result.job_uid))
    {
        if result.failure.is_none() && now.duration_since(result.end_time) < PASSED_JOB_TTL {
            next = PASSED_JOB_TTL.into();
        } else {
            delete_job(ctx, &ended).await?;
        }
    }

    let mut after = TestStatus {
        waiting_since: None,
        message: None,
        ..before.clone()
    };
    // Between runs, this step deletes the mover Jobs and their temporary PVCs.
    let mut step = RestoreStep::AwaitPvc;
    if let Some(job) = job {
        let is_slow = before
            .waiting_since
            .is_some_and(|since| now.duration_since(since) > USUAL_STARTUP);
        let mut run = observe::run(ctx, &facts, job).await?;
        // Only an event says that a pod was rejected.
        if is_slow || run.pod.is_none() {
            run.warnings = observe::warnings(ctx, &run).await?;
        }
        if run.skips_all_pvcs() {
            delete_job(ctx, &run.job).await?;
            return Ok(Next::AwaitChange);
        }

        leave_retired_pvc_empty(&mut facts, &run, now);
        ignore_other_pvcs(&mut facts, &run);
        after = verdict::next_status(&facts, &run, now);
        step = restore::decide(&facts, now);
        next = POD_POLL_INTERVAL.into();
    }

    if after != before {
        // The write requeues the Restore, which must not lose its turn meanwhile.
        let written = restore::update_status(ctx, &facts, |status| status.test = Some(Box::new(after))).await;
        limits::keep_after(ctx, &Dirty::Restore(facts.key()), written)?;
        return Ok(next);
    }

    Ok(Box::pin(restore::apply(ctx, &facts, step, now))
        .await?
        .sooner(next))
}

/// Makes the populator select no snapshot if it is filling the copy of a retired PVC.
fn leave_retired_pvc_empty(facts: &mut RestoreFacts, run: &Run, now: Timestamp) {
    if run.skips_current_pvc(facts)
        && let Some(source) = &mut facts.source
    {
        *source = SourceLookup::Known(Box::new(ResolvedRestore {
            resolution: Resolution::NoSnapshot,
            pinned_at: now,
            ..ResolvedRestore::default()
        }));
    }
}

/// Hides the PVCs of earlier and queued runs from the populator.
fn ignore_other_pvcs(facts: &mut RestoreFacts, run: &Run) {
    let pod = run.pod.as_ref().and_then(|pod| pod.metadata.uid.as_ref());
    facts.claims.retain(|pvc| {
        let mut owners = pvc.object.owner_references().iter();
        owners.any(|owner| Some(&owner.uid) == pod)
    });
}

/// Deletes the Job of a run. Garbage collection then deletes its pod and PVCs.
async fn delete_job(ctx: &Context, job: &Job) -> Result<(), Error> {
    // A provisioner may have ignored the selector of a PVC, and given it a volume that no restore has checked.
    let namespace = job.namespace().unwrap_or_default();
    let is_restored = |name: &str| matches!(OwnPvc::of(name), Some(OwnPvc::TestCopy | OwnPvc::Prime));
    crate::jobs::volumes::shared::keep_all(ctx, |pvc| pvc.namespace == namespace && is_restored(&pvc.name))
        .await?;

    let api = ctx.api::<Job>(&namespace);
    let uid = job.uid().unwrap_or_default();
    ctx.writer
        .delete(&api, &job.name_any(), &uid, None, PropagationPolicy::Background)
        .await?;
    Ok(())
}
