//! Keeps the restore of a whole existing volume from overlapping with another pod
//! (`docs/design/backups.md#exclusive-use`).

use super::decide::RestoreStep;
use super::observe::RestoreFacts;
use crate::cache::keys::ObjectKey;
use crate::context::{Context, Error};
use crate::jobs::pod::application::phase;
use holdfast_api::workload::uses_pvc;
use holdfast_api::{Restore, names};
use holdfast_core::reasons::Reason;
use holdfast_core::restore::RestoreReason;
use holdfast_runtime::read;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use kube::api::ListParams;

/// How often a waiting Restore checks the application's pods, which the operator does not watch.
const POD_POLL_INTERVAL: SignedDuration = SignedDuration::from_secs(5);
/// Without a limit, a forgotten Restore would overwrite newer data the next time that the application restarts.
const MAX_WAIT: SignedDuration = SignedDuration::from_hours(1);

/// The PVC that the Restore needs for itself. The admission policy `holdfast-restore-targets` has the same rule.
pub fn pvc(restore: &Restore) -> Option<&str> {
    let pvc = restore.spec.target.pvc_ref.as_ref()?;
    (restore.spec.selection.is_none() && !restore.spec.dry_run).then_some(&pvc.name)
}

/// The name of another pod that has or is about to get access to that PVC. A terminating pod counts, because an
/// application writes while it shuts down.
pub async fn conflicting_pod(ctx: &Context, facts: &RestoreFacts) -> Result<Option<String>, Error> {
    let Some(pvc) = pvc(&facts.view).filter(|_| facts.resolved().is_some() && !facts.is_written()) else {
        return Ok(None);
    };
    let api = ctx.api::<Pod>(&ObjectKey::of(&*facts.view).namespace);
    let no_movers = ListParams::default().labels(&format!("!{}", names::OP_LABEL));
    let pods = read::list(&api, &no_movers).await?;
    let found = pods.iter().find(|pod| {
        !matches!(phase(pod), "Succeeded" | "Failed") && pod.spec.iter().any(|spec| uses_pvc(spec, pvc))
    });
    Ok(found.map(|pod| pod.name_any()))
}

/// The name of another Restore that writes to that PVC first. If both have recorded their Job but neither has been
/// seen running, the lower name goes first.
pub fn restore_ahead(ctx: &Context, facts: &RestoreFacts) -> Option<String> {
    let target = pvc(&facts.view)?;
    let turn = |restore: &Restore| {
        let status = restore.status.as_ref()?;
        let is_writing =
            status.job.is_some() && status.failure.is_none() && status.timing.as_ref()?.end_time.is_none();
        is_writing.then(|| (status.progress.is_none(), restore.name_any()))
    };
    let all = ctx.cache.restores_in(&ObjectKey::of(&*facts.view).namespace);
    let same_pvc = all.iter().filter(|other| pvc(other) == Some(target));
    let (_, first) = same_pvc.filter_map(|other| turn(other)).min()?;
    (first != facts.view.name_any()).then_some(first)
}

/// Waits for a conflicting pod before the Job starts, for at most [`MAX_WAIT`]. Fails once the Job has started.
pub fn check(facts: &RestoreFacts, now: Timestamp) -> Option<RestoreStep> {
    let pod = facts.conflicting_pod.as_ref()?;
    let pvc = pvc(&facts.view)?;
    if facts.job.is_some() {
        let message = format!(
            "Pod {pod} started to use PVC {pvc} during the restore, so the volume may be inconsistent. Stop the pod's \
             workload and whatever restarts it, and run `kubectl holdfast rollback`."
        );
        return Some(RestoreStep::Fail(RestoreReason::RestoreFailed, message));
    }
    if now.duration_since(facts.resolved()?.pinned_at) > MAX_WAIT {
        let message = format!(
            "Pod {pod} still used PVC {pvc} after {MAX_WAIT:#}, so the Restore stopped waiting. Run `kubectl holdfast \
             rollback`, or stop the pod's workload and create a new Restore."
        );
        return Some(RestoreStep::Fail(RestoreReason::TargetUnsuitable, message));
    }
    let message = format!(
        "Waiting for pod {pod} to stop using PVC {pvc}, because a volume that is restored while in use can be \
         corrupted. Stop the pod's workload, or delete this Restore and run `kubectl holdfast rollback`."
    );
    Some(RestoreStep::Wait(
        Reason::TargetInUse.into(),
        message,
        POD_POLL_INTERVAL,
    ))
}
