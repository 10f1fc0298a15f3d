//! Keeps the restore of a whole existing volume from overlapping with another pod
//! (`docs/design/restores.md#exclusive-use`).

use crate::cache::keys::ObjectKey;
use crate::context::{Context, Error};
use crate::jobs::driver::{completion, output};
use crate::jobs::pod::application::phase;
use crate::jobs::{self, StartError, blocked};
use crate::restore::facts::RestoreFacts;
use crate::restore::pvcs::Pvc;
use crate::restore::stage::Stage;
use crate::restore::step::{POLL_INTERVAL, RestoreStep};
use holdfast_api::workload::uses_pvc;
use holdfast_api::{Restore, names};
use holdfast_core::command::Command;
use holdfast_core::reasons::Reason;
use holdfast_core::restore::RestoreReason;
use holdfast_runtime::read;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;

/// How often a waiting Restore checks the application's pods, which the operator does not watch.
const POD_POLL_INTERVAL: SignedDuration = SignedDuration::from_secs(5);
/// Without a limit, a forgotten Restore would overwrite newer data the next time that the application restarts.
const MAX_WAIT: SignedDuration = SignedDuration::from_hours(1);

/// Whether the PVC of `spec.target.pvc` is restored like an existing one.
pub fn is_in_place(restore: &Restore) -> bool {
    let target = restore.status.as_ref().and_then(|status| status.target.as_ref());
    target.is_some_and(|target| target.in_place)
}

/// The PVC that the Restore needs for itself. The admission policy `holdfast-restore-targets` has the same rule.
pub fn exclusive_pvc(restore: &Restore) -> Option<&str> {
    if is_in_place(restore) {
        return Some(&restore.spec.target.pvc.as_ref()?.name);
    }
    let pvc = restore.spec.target.pvc_ref.as_ref()?;
    (restore.spec.selection.is_none() && !restore.spec.dry_run).then_some(&pvc.name)
}

/// Whether a Job can mount the PVC while another pod uses it.
pub fn can_be_shared(facts: &RestoreFacts) -> bool {
    let spec = facts.target_pvc().and_then(|pvc| pvc.object.spec.as_ref());
    let mut modes = spec.iter().flat_map(|spec| spec.access_modes.iter().flatten());
    !facts.targets_block_volume() && modes.all(|mode| mode != "ReadWriteOncePod")
}

/// Another pod that has or is about to get access to that PVC, or that had access since the first attempt
/// started. A terminating pod counts, because an application writes while it shuts down.
pub async fn conflicting_pod(ctx: &Context, facts: &RestoreFacts) -> Result<Option<Pod>, Error> {
    let Some(pvc) = exclusive_pvc(&facts.restore) else {
        return Ok(None);
    };

    let pods = read::list_non_mover_pods(&ctx.api::<Pod>(facts.namespace())).await?;
    let found = pods.into_iter().find(|pod| {
        let has_ended = matches!(phase(pod), "Succeeded" | "Failed");
        (!has_ended || was_created_during_restore(facts, pod))
            && pod.spec.iter().any(|spec| uses_pvc(spec, pvc))
    });
    Ok(found)
}

fn was_created_during_restore(facts: &RestoreFacts, pod: &Pod) -> bool {
    let Some(start) = facts.started_at() else {
        return false;
    };
    facts.has_had_job() && pod.creation_timestamp().is_some_and(|created| created.0 > start)
}

/// Waits for the PVC to exist, and for at most [`MAX_WAIT`] for a conflicting pod to stop. Once a Job may have written,
/// such a pod fails the Restore, because another attempt would overwrite the pod's data.
pub fn check(facts: &RestoreFacts, now: Timestamp) -> Option<RestoreStep> {
    let Some(Pvc { name: pvc, uid, .. }) = facts.target_pvc() else {
        let message = "The PVC in spec.target.pvcRef does not exist. Create it.";
        return Some(RestoreStep::Wait(
            RestoreReason::TargetNotFound,
            message.into(),
            POLL_INTERVAL,
        ));
    };

    if facts.recorded_pvc_uid().is_some_and(|recorded| recorded != uid) {
        let message = format!(
            "PVC {pvc} was replaced during the restore. The new PVC was not changed. To fill it, create a new Restore."
        );
        return Some(RestoreStep::Fail(RestoreReason::RestoreFailed, message));
    }

    let pod = facts.conflicting_pod.as_ref()?;
    // Without a time, the command would restore the newest backup instead of the one that the user chose.
    let rollback = Command::new("rollback")
        .arg(format!("pvc/{pvc}"))
        .options("--at", facts.resolved().and_then(|resolved| resolved.data_time()))
        .namespace(facts.restore.metadata.namespace.as_deref().unwrap_or_default());
    if facts.has_had_job() {
        let message = format!(
            "Pod {pod} started to use PVC {pvc} during the restore, so the volume may be inconsistent. Stop the pod's \
             workload and whatever restarts it, and run `{rollback}`."
        );
        return Some(RestoreStep::Fail(RestoreReason::RestoreFailed, message));
    }

    let until = facts
        .resolved()?
        .pinned_at
        .checked_add(MAX_WAIT + facts.queued_for(now))
        .ok()?;
    if now > until {
        let message = format!(
            "Pod {pod} still used PVC {pvc} after {MAX_WAIT:#}, so the Restore stopped waiting. Run `{rollback}`, \
             or stop the pod's workload and create a new Restore."
        );
        return Some(RestoreStep::Fail(RestoreReason::TargetUnsuitable, message));
    }

    let message = format!(
        "Waiting for pod {pod} to stop using PVC {pvc}, because a volume that is restored while in use can be \
         corrupted. The Restore fails at {until:.0}. Stop the pod's workload, or delete this Restore and run `{rollback}`."
    );
    Some(RestoreStep::Wait(
        Reason::TargetInUse.into(),
        message,
        POD_POLL_INTERVAL,
    ))
}

/// Blocks while a backup reads the volume or another Restore writes to it.
pub async fn check_other_jobs(ctx: &Context, facts: &RestoreFacts) -> Result<(), StartError> {
    let Some(pvc) = exclusive_pvc(&facts.restore) else {
        return Ok(());
    };

    if let Some(snapshot) = running_backup(ctx, facts, pvc).await? {
        let message = format!(
            "Waiting for Snapshot {snapshot} to finish reading the target PVC, because it would store a half-restored volume."
        );
        return Err(blocked(Reason::WaitingForBackup, message));
    }

    if let Some(other) = first_writer(ctx, facts, pvc).filter(|first| *first != facts.restore.name_any()) {
        let message = format!("Waiting for Restore {other} to finish writing to the target PVC.");
        return Err(blocked(Reason::WaitingForRestore, message));
    }
    Ok(())
}

/// The name of the Restore whose turn it is to write to `pvc`. A Restore that has had a Job goes first, and otherwise the
/// one with the lowest name.
fn first_writer(ctx: &Context, facts: &RestoreFacts, pvc: &str) -> Option<String> {
    let all = ctx.cache.restores_in(facts.namespace());
    let writers = all
        .iter()
        .filter(|restore| exclusive_pvc(restore) == Some(pvc) && Stage::of(restore).is_under_way());
    let first = writers.min_by_key(|restore| {
        let has_had_job = restore
            .status
            .iter()
            .any(|status| status.job_uid.is_some() || status.attempts.is_some());
        (!has_had_job, restore.name_any())
    });
    first.map(|restore| restore.name_any())
}

/// The name of a Snapshot whose unfinished Job reads `pvc` itself, and not a copy. A Job with a recorded early result does
/// not count, because it has stopped reading and its mount cannot make the next one read-only
/// (`docs/design/movers.md#early-results`).
async fn running_backup(ctx: &Context, facts: &RestoreFacts, pvc: &str) -> Result<Option<String>, Error> {
    let namespace = facts.namespace();
    let running = ctx.cache.jobs(|job| {
        job.metadata.namespace.as_deref() == Some(namespace)
            && job.label(names::OP_LABEL) == Some(names::OP_BACKUP)
            && !job.is_terminal()
    });

    for job in running {
        let owner = job.annotation(names::JOB_OWNER);
        let Some(snapshot) = owner.and_then(|name| ctx.cache.snapshot(&ObjectKey::new(namespace, name)))
        else {
            continue;
        };
        if jobs::BackupVolume::is_staged(&snapshot) || snapshot.recorded_pvc() != Some(pvc) {
            continue;
        }

        if snapshot.snapshot_id().is_some() {
            let pods = output::pods(&ctx.client, &job).await?;
            if completion::has_early_result(ctx, &job, &pods).await? {
                continue;
            }
        }
        return Ok(Some(snapshot.key().name));
    }
    Ok(None)
}
