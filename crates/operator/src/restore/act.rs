//! Carries out one step for a Restore: updates the status, and creates PVCs and Jobs.

use super::decide::RestoreStep;
use super::observe::RestoreFacts;
use super::pvcs::Pvc;
use super::{checks, credentials, finish, job, pvcs, report, session, user};
use crate::cache::keys::ObjectKey;
use crate::cache::views::{JobView, RepositoryView};
use crate::context::{Context, Error};
use crate::jobs::pod::colocation;
use crate::jobs::{self, Mover, MoverJob, Owner, StartError, Workloads};
use holdfast_api::restore::{
    PvcIdentity, RecordedUser, ResolvedRestore, RestoreProgress, RestoreStatus, TargetStatus,
};
use holdfast_api::snapshot::Timing;
use holdfast_api::{conditions, names};
use holdfast_core::backoff;
use holdfast_core::reasons::Reason;
use holdfast_core::restore::RestoreReason;
use holdfast_protocol::work::Operation;
use holdfast_runtime::queue::Next;
use holdfast_runtime::write::WriteError;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::api::PropagationPolicy;
use kube::runtime::events::EventType;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

/// How often the progress of a running Job is copied to the status.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

pub async fn apply(
    ctx: &Context,
    facts: &RestoreFacts,
    step: RestoreStep,
    now: Timestamp,
) -> Result<Next, Error> {
    match step {
        RestoreStep::Idle(delay) => Ok(delay.map_or(Next::Settled, Next::from)),
        RestoreStep::Wait(reason, message, delay) => {
            credentials::while_waiting(ctx, facts).await?;
            report_blocked(ctx, facts, reason, &message, now).await?;
            Ok(delay.into())
        }
        RestoreStep::Fail(reason, message) | RestoreStep::Finish(reason, message) => {
            finish::end(ctx, facts, reason, &message, now).await
        }
        RestoreStep::Begin(pvc) => begin(ctx, facts, &pvc, now).await,
        RestoreStep::AbandonPvc => abandon_pvc(ctx, facts, now).await,
        RestoreStep::DeleteJobs(jobs) => {
            delete_jobs(ctx, &jobs).await?;
            Ok(Next::After(Duration::from_secs(2)))
        }
        RestoreStep::Restart => restart(ctx, facts, now).await,
        RestoreStep::Select(resolved) => record_resolved(ctx, facts, *resolved, now).await,
        RestoreStep::StartQuery(query, repository) => {
            let operation = session::operation(ctx, &facts.view, &repository, query.wanted);
            start(ctx, facts, &repository, operation, None, now).await
        }
        RestoreStep::StartRestore(repository, target) => {
            let item = job::item(&facts.view, facts.resolved().ok_or(Error::Conflict)?);
            let operation = Operation::Restore { item };
            start(ctx, facts, &repository, operation, Some(target), now).await
        }
        RestoreStep::CreatePvc => create_target(ctx, facts, now).await,
        RestoreStep::RecordPvc(pvc) => super::central::record_pvc(ctx, facts, &pvc).await,
        RestoreStep::CreatePrime(pvc) => {
            credentials::while_waiting(ctx, facts).await?;
            create_prime(ctx, facts, &pvc, now).await
        }
        RestoreStep::Running(job) => monitor(ctx, facts, &job, now).await,
        RestoreStep::Retry(reason, cause, next) => retry(ctx, facts, reason, &cause, next, now).await,
        RestoreStep::Written(written) => finish::written(ctx, facts, &written, now).await,
        RestoreStep::Rebind(volume, pvc) => finish::rebind(ctx, facts, &volume, &pvc, now).await,
    }
}

/// Releases the credentials and progress entry of the current Job.
pub(super) async fn cleanup(ctx: &Context, facts: &RestoreFacts) -> Result<(), Error> {
    credentials::delete(ctx, facts).await?;
    ctx.results.progress().forget(&job::progress_id(&facts.view));
    Ok(())
}

async fn report_blocked(
    ctx: &Context,
    facts: &RestoreFacts,
    reason: RestoreReason,
    message: &str,
    now: Timestamp,
) -> Result<Next, Error> {
    report::write(ctx, facts, |s| report::set_phase(s, facts, reason, message, now)).await?;
    let status = facts.view.status.as_ref();
    let previous = status.and_then(|s| conditions::get(&s.conditions, conditions::READY));
    if matches!(
        reason,
        RestoreReason::Blocked(Reason::PrivilegedMoverNotPermitted | Reason::RestoreNeedsRoot)
    ) && previous.is_none_or(|c| c.reason != reason.reason())
    {
        ctx.events
            .warn(&facts.view, reason.reason(), message, "AnnotateNamespace")
            .await;
    }
    Ok(Next::After(Duration::from_secs(10)))
}

async fn abandon_pvc(ctx: &Context, facts: &RestoreFacts, now: Timestamp) -> Result<Next, Error> {
    cleanup(ctx, facts).await?;
    delete_jobs(ctx, &Owner::of(&*facts.view).jobs(ctx)).await?;
    let message = "The PVC being populated was deleted. Waiting for a new PVC.";
    report::write(ctx, facts, |status| {
        reset_status(status, facts);
        report::set_phase(status, facts, RestoreReason::WaitingForClaim, message, now);
    })
    .await?;
    Ok(Next::After(PROGRESS_INTERVAL))
}

async fn restart(ctx: &Context, facts: &RestoreFacts, now: Timestamp) -> Result<Next, Error> {
    cleanup(ctx, facts).await?;
    report::write(ctx, facts, |status| {
        let target = status.target.take().filter(|_| facts.populates());
        reset_status(status, facts);
        status.target = target.map(|target| TargetStatus {
            pvc_prime: None,
            ..target
        });
        let message = "The spec changed, so the restore starts over.";
        report::set_phase(status, facts, RestoreReason::Resolving, message, now);
    })
    .await?;
    Ok(Next::Settled)
}

/// Clears the progress but keeps the conditions and the PVCs already attempted in this generation.
pub(super) fn reset_status(status: &mut RestoreStatus, facts: &RestoreFacts) {
    let conditions = std::mem::take(&mut status.conditions);
    let mut ended = std::mem::take(&mut status.finished_pvc_uids);
    if facts.is_edited() {
        ended.clear();
    }
    *status = RestoreStatus {
        conditions,
        finished_pvc_uids: ended,
        source_kind: status.source_kind.take(),
        ..RestoreStatus::default()
    };
}

/// Starts populating a PVC. The snapshot is selected again for each PVC.
async fn begin(ctx: &Context, facts: &RestoreFacts, pvc: &Pvc, now: Timestamp) -> Result<Next, Error> {
    cleanup(ctx, facts).await?;
    let before = facts.populating_uid().is_some();
    let message = format!("Populating PVC {}.", pvc.name);
    report::write(ctx, facts, |status| {
        reset_status(status, facts);
        status.target = Some(TargetStatus {
            pvc_ref: Some(PvcIdentity {
                name: pvc.name.clone(),
                uid: Some(pvc.uid.clone()),
            }),
            ..TargetStatus::default()
        });
        report::set_phase(status, facts, RestoreReason::Resolving, &message, now);
    })
    .await?;
    if before {
        let note = format!(
            "PVC {} is new or was re-created, so the restore runs again.",
            pvc.name
        );
        ctx.events
            .publish(
                &facts.view,
                EventType::Normal,
                Reason::ClaimRecreated,
                &note,
                "PopulateClaim",
            )
            .await;
    }
    Ok(Next::Settled)
}

async fn record_resolved(
    ctx: &Context,
    facts: &RestoreFacts,
    resolved: ResolvedRestore,
    now: Timestamp,
) -> Result<Next, Error> {
    cleanup(ctx, facts).await?;
    let message = match &resolved.kopia_snapshot_id {
        Some(id) => format!("Selected snapshot {id}."),
        None => "No snapshot was found, so the target stays unchanged.".to_owned(),
    };
    report::write(ctx, facts, |status| {
        status.resolved = Some(resolved);
        // After a lookup, `status.job.namespace` tells the plugin that the repository uses central movers.
        status.job = status
            .job
            .take()
            .filter(|job| facts.browses() && job.namespace.is_some());
        status.attempts = None;
        status.next_attempt_at = None;
        if !facts.populates() && !facts.browses() {
            status.target = Some(TargetStatus {
                pvc_ref: Some(PvcIdentity {
                    name: job::target(&facts.view),
                    uid: None,
                }),
                ..TargetStatus::default()
            });
        }
        report::set_phase(status, facts, RestoreReason::Restoring, &message, now);
    })
    .await?;
    if let Some(job) = &facts.job {
        jobs::set_ttl(ctx, &job.job).await?;
    }
    Ok(Next::Settled)
}

/// Records the Job in one reconcile and creates it in the next, so that a crash never leaves an unrecorded Job.
async fn start(
    ctx: &Context,
    facts: &RestoreFacts,
    repository: &RepositoryView,
    operation: Operation,
    target: Option<String>,
    now: Timestamp,
) -> Result<Next, Error> {
    let existing = target
        .clone()
        .filter(|_| facts.view.spec.target.pvc_ref.is_some());
    let replaced = existing
        .as_ref()
        .filter(|_| facts.view.spec.selection.is_none() && !facts.view.spec.dry_run);
    if let Some(snapshot) = replaced.and_then(|pvc| running_backup(ctx, facts, pvc)) {
        let message = format!(
            "Waiting for Snapshot {snapshot} to finish reading the target PVC, because it would store a half-restored volume."
        );
        return report_blocked(ctx, facts, Reason::WaitingForBackup.into(), &message, now).await;
    }
    let mut mover = job::mover(ctx, &facts.view, repository, operation, target.clone());
    if let Some(pvc) = target.as_ref().filter(|_| facts.targets_block_volume()) {
        if !facts.view.spec.dry_run
            && let Some(pod) = jobs::volumes::block::pod_using(ctx, &mover.key().namespace, pvc).await?
        {
            let message = format!(
                "Waiting for pod {pod} to stop using PVC {pvc}, because a block volume that is restored while in use \
                 is corrupted. Stop the virtual machine or scale the workload to zero."
            );
            return report_blocked(ctx, facts, RestoreReason::WaitingForVolume, &message, now).await;
        }
        jobs::volumes::block::write_device(&mut mover, existing.is_none());
    }
    let workloads = Workloads::of(&ctx.client, &ObjectKey::of(&*facts.view).namespace);
    let user = match user::apply(ctx, facts, &workloads, &mut mover).await {
        Ok(user) => user,
        Err(StartError::Blocked(blocked)) => {
            return report_blocked(ctx, facts, blocked.reason.into(), &blocked.message, now).await;
        }
        Err(StartError::Failed(error)) => return Err(error),
    };
    if target.is_some() && checks::skips_target(facts, &workloads).await? {
        return finish::end(
            ctx,
            facts,
            RestoreReason::RestoreSucceeded,
            checks::TARGET_SKIPPED,
            now,
        )
        .await;
    }
    let key = mover.key();
    let status = facts.view.status.clone().unwrap_or_default();
    if status.job.is_none_or(|job| job.name != key.name) {
        report::write(ctx, facts, |s| set_started(s, facts, &mover, target, user, now)).await?;
        return Ok(Next::Settled);
    }
    let id = job::progress_id(&facts.view);
    ctx.results.progress().expect(&id, &key.namespace);
    let pvc = status.target.and_then(|target| target.pvc_ref);
    if let Some(pvc) = pvc.filter(|_| facts.populates() && target.is_some()) {
        colocation::inherit_tolerations(&workloads, &mut mover, &pvc.name).await?;
    }
    if let Some(pvc) = &existing {
        colocation::colocate(&ctx.client, &workloads, &mut mover, pvc).await?;
    }
    match jobs::start(ctx, mover).await {
        Ok(_) => Ok(Next::After(PROGRESS_INTERVAL)),
        Err(StartError::Blocked(blocked)) => {
            report_blocked(ctx, facts, blocked.reason.into(), &blocked.message, now).await
        }
        Err(StartError::Failed(error)) => Err(error),
    }
}

/// The name of a Snapshot whose unfinished Job reads `pvc` itself, and not a copy.
fn running_backup(ctx: &Context, facts: &RestoreFacts, pvc: &str) -> Option<String> {
    let namespace = ObjectKey::of(&*facts.view).namespace;
    let running = ctx.cache.jobs(|job| {
        job.metadata.namespace.as_ref() == Some(&namespace)
            && job.label(names::OP_LABEL) == Some(names::OP_BACKUP)
            && !job.is_terminal()
    });
    running.iter().find_map(|job| {
        let name = job.annotation(names::JOB_OWNER)?;
        let snapshot = ctx.cache.snapshot(&ObjectKey::new(&namespace, name))?;
        (snapshot.recorded_pvc() == Some(pvc) && !jobs::Source::is_staged(&snapshot)).then(|| name.to_owned())
    })
}

fn set_started(
    status: &mut RestoreStatus,
    facts: &RestoreFacts,
    mover: &Mover,
    target: Option<String>,
    user: Option<RecordedUser>,
    now: Timestamp,
) {
    let key = mover.key();
    status.job = Some(mover.status());
    status.next_attempt_at = None;
    let Some(pvc) = target else {
        let message = match session::token_hash(&facts.view) {
            Some(_) => format!("Job {key} runs the browse session."),
            None => format!("Job {key} is searching the repository for the snapshot."),
        };
        return report::set_phase(status, facts, RestoreReason::Resolving, &message, now);
    };
    status.timing.insert(Timing::default()).start_time = Some(now);
    if facts.rebinds() {
        status.target.get_or_insert_default().pvc_prime = Some(facts.prime());
    }
    let uid = user.as_ref().and_then(|user| user.uid).unwrap_or_default();
    status.user = user;
    let action = if facts.view.spec.dry_run {
        "checking"
    } else {
        "restoring to"
    };
    let message = format!("Job {key} is {action} PVC {pvc} as user {uid}.");
    report::set_phase(status, facts, RestoreReason::Restoring, &message, now);
}

async fn monitor(ctx: &Context, facts: &RestoreFacts, job: &MoverJob, now: Timestamp) -> Result<Next, Error> {
    let repository = facts.repository_key().and_then(|key| ctx.cache.repository(&key));
    let state = jobs::monitor(ctx, job, repository.as_deref(), facts.view.spec.mover.as_ref()).await?;
    let has_moved = job.is_slow_to_start(now)
        && colocation::is_misplaced(&ctx.client, &job.job, &job::target(&facts.view)).await?;
    if has_moved {
        tracing::info!(job = %job.job.key(), "the target volume moved to another node; re-creating the Job");
        delete_job(ctx, facts).await?;
    }
    if has_moved || state == jobs::Progress::Replaced {
        report::write(ctx, facts, |status| status.progress = None).await?;
        return Ok(Next::After(PROGRESS_INTERVAL));
    }
    let revoked = credentials::sync(ctx, facts, &job.job).await?;
    let id = job::progress_id(&facts.view);
    ctx.results.progress().expect(&id, &job.job.key().namespace);
    let reason = match (state, job.job.label(names::OP_LABEL)) {
        (jobs::Progress::Blocked(blocked), _) => blocked.reason.into(),
        _ if job.is_slow_to_start(now) => Reason::PodNotStarted.into(),
        (_, Some(names::OP_RESTORE)) => RestoreReason::Restoring,
        (_, _) => RestoreReason::Resolving,
    };
    let slow = job.output.outcome().is_err() && job.is_past_startup(now);
    report::write(ctx, facts, |status| {
        // Records that the Job existed, in case it is deleted before its result is read.
        if job.job.label(names::OP_LABEL) == Some(names::OP_RESTORE)
            && job.job.metadata.deletion_timestamp.is_none()
        {
            status.progress.get_or_insert_default();
        }
        if let Some(progress) = ctx.results.progress().of(&id) {
            let signed = |n: u64| i64::try_from(n).unwrap_or(i64::MAX);
            status.progress = Some(RestoreProgress {
                bytes_restored: signed(progress.bytes_done),
                bytes_total: (progress.bytes_total > 0).then(|| signed(progress.bytes_total)),
                files_restored: 0,
            });
        }
        if let Some(message) = slow.then(|| job.progress_message()).or(revoked) {
            report::set_phase(status, facts, reason, &message, now);
        }
    })
    .await?;
    Ok(Next::After(PROGRESS_INTERVAL))
}

/// Schedules another attempt and deletes the Job.
async fn retry(
    ctx: &Context,
    facts: &RestoreFacts,
    reason: RestoreReason,
    cause: &str,
    next: Option<Timestamp>,
    now: Timestamp,
) -> Result<Next, Error> {
    cleanup(ctx, facts).await?;
    let attempts = facts
        .view
        .status
        .as_ref()
        .and_then(|s| s.attempts)
        .unwrap_or(0)
        .saturating_add(1);
    let (next, message) = match next {
        Some(next) => (next, cause.to_owned()),
        None => {
            let next = backoff::REPOSITORY.next(attempts, now);
            (next, format!("{cause} Retrying at {next}."))
        }
    };
    report::write(ctx, facts, |status| {
        end_attempt(status);
        status.next_attempt_at = Some(next);
        report::set_phase(status, facts, reason, &message, now);
    })
    .await?;
    delete_job(ctx, facts).await?;
    Ok(next.duration_since(now).into())
}

/// Gives the next Job and its prime PVC new names.
fn end_attempt(status: &mut RestoreStatus) {
    status.attempts = Some(status.attempts.unwrap_or(0).saturating_add(1));
    status.progress = None;
    status.job = None;
    if let Some(target) = &mut status.target {
        target.pvc_prime = None;
    }
}

/// Deletes the current Job and the prime PVC that it owns.
pub(super) async fn delete_job(ctx: &Context, facts: &RestoreFacts) -> Result<(), Error> {
    match &facts.job {
        Some(job) => delete_jobs(ctx, &[Arc::clone(&job.job)]).await,
        None => Ok(()),
    }
}

/// Deletes Jobs in the foreground, so that each stays visible as long as its pod can still write.
pub(super) async fn delete_jobs(ctx: &Context, jobs: &[Arc<JobView>]) -> Result<(), Error> {
    for job in jobs {
        jobs::delete(ctx, job, PropagationPolicy::Foreground).await?;
    }
    Ok(())
}

/// Creates `spec.target.pvc` without an owner, so that it outlives the Restore.
async fn create_target(ctx: &Context, facts: &RestoreFacts, now: Timestamp) -> Result<Next, Error> {
    let Some(new) = &facts.view.spec.target.pvc else {
        return Err(Error::Conflict);
    };
    let mut spec = pvcs::new_spec(ctx, new, facts.resolved()).await?;
    if facts.central.is_some() {
        // The PVC counts toward the ResourceQuota, but provisioners leave it unbound until the volume is handed over.
        spec["dataSourceRef"] =
            json!({ "apiGroup": names::GROUP, "kind": "Restore", "name": facts.view.metadata.name });
    }
    let metadata = json!({
        "name": new.name,
        "annotations": { names::CREATED_BY_RESTORE: facts.view.metadata.uid },
    });
    create_pvc(ctx, facts, metadata, spec, now).await
}

/// Creates the temporary PVC: a copy of the target PVC without its data source.
async fn create_prime(ctx: &Context, facts: &RestoreFacts, pvc: &Pvc, now: Timestamp) -> Result<Next, Error> {
    let restore = &facts.view;
    let name = facts.prime();
    let recorded = restore
        .status
        .as_ref()
        .and_then(|s| s.target.as_ref())
        .and_then(|t| t.pvc_prime.as_deref());
    if recorded != Some(name.as_str()) {
        report::write(ctx, facts, |status| {
            status.target.get_or_insert_default().pvc_prime = Some(name.clone());
        })
        .await?;
        return Ok(Next::Settled);
    }
    let wanted = pvc.object.spec.clone().unwrap_or_default();
    let mut spec = json!({
        "accessModes": wanted.access_modes,
        "resources": { "requests": wanted.resources.and_then(|r| r.requests) },
        "storageClassName": wanted.storage_class_name,
        "volumeMode": wanted.volume_mode,
    });
    let namespace = facts
        .central
        .clone()
        .unwrap_or(ObjectKey::of(&**restore).namespace);
    if let Some(class) = super::central::annotated_class(pvc).filter(|_| facts.central.is_some()) {
        spec["storageClassName"] = json!(class);
    }
    let owner = match facts
        .job
        .as_ref()
        .filter(|job| job.job.key().namespace == namespace)
    {
        Some(job) => {
            json!({ "apiVersion": "batch/v1", "kind": "Job", "name": job.job.key().name, "uid": job.job.uid() })
        }
        None => json!({
            "apiVersion": names::API_VERSION, "kind": "Restore",
            "name": restore.metadata.name, "uid": restore.metadata.uid,
        }),
    };
    let mut annotations = json!({ names::CREATED_BY_RESTORE: restore.metadata.uid });
    let existing = pvc.object.metadata.annotations.as_ref();
    if let Some(node) = existing.and_then(|a| a.get(colocation::SELECTED_NODE)) {
        annotations[colocation::SELECTED_NODE] = json!(node);
    }
    let metadata = json!({
        "name": name, "namespace": namespace, "annotations": annotations, "ownerReferences": [owner],
    });
    create_pvc(ctx, facts, metadata, spec, now).await
}

async fn create_pvc(
    ctx: &Context,
    facts: &RestoreFacts,
    mut metadata: Value,
    spec: Value,
    now: Timestamp,
) -> Result<Next, Error> {
    let own = ObjectKey::of(facts.view.as_ref()).namespace;
    let namespace = metadata["namespace"].as_str().map_or(own, str::to_owned);
    metadata["namespace"] = json!(namespace);
    metadata["labels"] = json!({ names::MANAGED_BY_LABEL: names::MANAGED_BY });
    let pvc: PersistentVolumeClaim = serde_json::from_value(json!({ "metadata": metadata, "spec": spec }))?;
    let error = match ctx.writer.create(&ctx.api(&namespace), &pvc).await {
        // The next reconcile checks who created an existing PVC.
        Ok(_) | Err(WriteError::Conflict) => return Ok(Next::After(Duration::from_millis(500))),
        Err(error) => Error::from(error),
    };
    if !error.is_rejection() {
        return Err(error);
    }
    let message = format!(
        "Cannot create PVC {}: {error}",
        pvc.metadata.name.unwrap_or_default()
    );
    report_blocked(ctx, facts, RestoreReason::WaitingForVolume, &message, now).await
}
