//! Carries out one step of a Snapshot's backup: updates the status, and starts or monitors the Job.

use super::decide::BackupStep;
use super::observe::BackupInputs;
use super::{first_reading, hooks, overlap, progress, protection, provenance, safety};
use crate::cache::Dirty;
use crate::cache::keys::{self, ObjectKey};
use crate::cache::views::{SnapshotStatusView, SnapshotView};
use crate::context::{Context, Error};
use crate::identity;
use crate::jobs::credentials::projection::Projection;
use crate::jobs::driver::{first_mount, limits};
use crate::jobs::pod::privileged;
use crate::jobs::{
    self, BackupVolume, Blocked, Mover, MoverJob, Owner, Progress, StartError, backup, job_name,
};
use crate::repository_state::prune::{self, missing_deletion_policy};
use crate::repository_state::snapshot_status::{update, update_conditions};
use crate::repository_state::{backups, damage, long_backups};
use holdfast_api::conditions::{
    self, CREDENTIALS_AVAILABLE, ConditionStatus, MOVER_PERMITTED, SOURCE_PVC_AVAILABLE, SOURCE_STAGED,
    STATUS_LOST,
};
use holdfast_api::one_time::Start;
use holdfast_api::policy::SnapshotPolicySpec;
use holdfast_api::shared::{Identity, Origin};
use holdfast_api::snapshot::{JobStatus, Resolved, ResolvedSource, RunFailure, SnapshotPhase};
use holdfast_api::source_options::{Compression, ErrorHandling, Files, Upload};
use holdfast_api::{names, source_options};
use holdfast_core::reasons::Reason;
use holdfast_protocol::ids::SnapshotId;
use holdfast_protocol::metadata::{DoubtCause, PROTECTION_TAG, VolumeRead};
use holdfast_protocol::work::{BackupItem, BackupOptions, Operation};
use holdfast_runtime::condition_set::{ConditionSet, State};
use holdfast_runtime::queue::Next;
use holdfast_runtime::read;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::api::PropagationPolicy;
use std::time::Duration;

/// Default `activeDeadlineSeconds` of a backup whose application is paused or stopped until the Job ends.
const PAUSED_DEADLINE_SECONDS: i64 = 48 * 3600;

/// Requeue delay between deleting a Job and creating its replacement.
const AFTER_JOB_DELETION: Next = Next::After(Duration::from_secs(2));
/// Requeue interval while a backup waits for an unwatched object.
const POLL: Duration = Duration::from_secs(10);
/// Requeue interval while hooks may have paused the application.
const FAST_POLL: Duration = Duration::from_secs(3);
/// Maximum requeue interval while a backup waits for its VolumeSnapshot.
const SLOW_POLL: Duration = Duration::from_secs(60);

/// Obstacles that end with a watch event. All others are polled.
const WATCHED_OBSTACLES: &[Reason] = &[
    Reason::InvalidSpec,
    Reason::PolicyNotReady,
    Reason::Suspended,
    Reason::RepositoryReadOnly,
    Reason::RepositoryNotFound,
    Reason::NamespaceNotAllowed,
    Reason::RepositoryNotReady,
    Reason::BackendUnreachable,
];

/// Obstacles that result from a deliberate restriction, counted in `kopiur_snapshot_refusals_total`.
const REFUSALS: &[Reason] = &[
    Reason::RepositoryReadOnly,
    Reason::NamespaceNotAllowed,
    Reason::PrivilegedMoverNotPermitted,
    Reason::QuotaExceeded,
];

/// Obstacles that also set a more specific condition to False.
const DETAIL_CONDITIONS: &[(Reason, &conditions::Type)] = &[
    (Reason::MissingCredentialsSecret, CREDENTIALS_AVAILABLE),
    (Reason::MissingCredentialsKey, CREDENTIALS_AVAILABLE),
    (Reason::CredentialProjectionNotAllowed, CREDENTIALS_AVAILABLE),
    (Reason::SecretAccessDenied, CREDENTIALS_AVAILABLE),
    (Reason::ServiceAccountUnavailable, CREDENTIALS_AVAILABLE),
    (Reason::StagingFailed, SOURCE_STAGED),
    (Reason::StagedClassMismatch, SOURCE_STAGED),
    (Reason::WaitingForVolumeSnapshot, SOURCE_STAGED),
    (Reason::SourcePvcMissing, SOURCE_PVC_AVAILABLE),
    (Reason::PvcTerminating, SOURCE_PVC_AVAILABLE),
    (Reason::PrivilegedMoverNotPermitted, MOVER_PERMITTED),
];

/// Carries out the step. Returns `None` if the backup needs no further reconcile.
pub async fn apply(
    ctx: &Context,
    view: &SnapshotView,
    step: BackupStep,
    now: Timestamp,
) -> Result<Option<Next>, Error> {
    let mut next = Next::AwaitChange;
    match step {
        BackupStep::AddFinalizer => add_finalizer_and_label(ctx, view).await?,
        BackupStep::Initialize(origin) => {
            update(ctx, view, |status| {
                status.phase = Some(SnapshotPhase::Pending);
                status.origin = Some(origin);
            })
            .await?;
        }
        BackupStep::RejectRecreated(at) => update(ctx, view, |s| set_recreated(s, view, at, now)).await?,
        BackupStep::Done { .. }
            if BackupVolume::is_staged(view) && view.phase() != Some(SnapshotPhase::Unknown) =>
        {
            backup::cleanup(ctx, view).await?;
            backup::expire_job(ctx, view).await?;
            update(ctx, view, |status| status.staged = None).await?;
        }
        BackupStep::Done {
            status_restored: false,
        } => {
            backup::expire_job(ctx, view).await?;
            return Box::pin(backup::delete_abandoned_job(ctx, view)).await;
        }
        BackupStep::Done {
            status_restored: true,
        } => {
            let reason = Reason::AsExpected;
            let message = "The Snapshot's lost status has been restored.";
            update_conditions(ctx, view, now, |c| {
                c.set(STATUS_LOST, ConditionStatus::False, reason, message)
            })
            .await?;
        }
        BackupStep::StatusLost => {
            let message = "This Snapshot has lost its status, for example because another tool restored \
             the object. No backup is run and no data is changed. Restore the status, or delete this Snapshot, which \
             keeps its backup in the repository.";
            update_conditions(ctx, view, now, |c| {
                c.set(STATUS_LOST, ConditionStatus::True, Reason::StatusLost, message)
            })
            .await?;
        }
        BackupStep::Wait(delay) => next = delay.into(),
        BackupStep::Blocked(blocked) => {
            cleanup_abandoned_start(ctx, view).await?;
            next = report_blocked(ctx, view, blocked, now).await?;
        }
        BackupStep::Start(inputs) if let Some(default) = missing_deletion_policy(&inputs.policy, view) => {
            let patch = serde_json::json!({ "spec": { "deletionPolicy": default } });
            ctx.writer.update(view, patch).await?;
        }
        BackupStep::Start(inputs) => {
            next = match Box::pin(start(ctx, view, &inputs, now)).await {
                Ok(next) => next,
                Err(StartError::Blocked(blocked)) => report_blocked(ctx, view, blocked, now).await?,
                Err(StartError::Failed(error)) => return Err(error),
            };
        }
        BackupStep::Running(job) | BackupStep::Record(job) if backup::is_untrusted(ctx, view, &job.job) => {
            next = start_over(ctx, view, &job).await?;
        }
        BackupStep::Running(job) if provenance::is_outdated(ctx, view) => {
            next = start_over(ctx, view, &job).await?;
        }
        BackupStep::Running(job) if needs_read_only_retry(view, &job) => {
            tracing::info!(job = %job.job.key(), "admission added an fsGroup; retrying with a read-only mount");
            let pvc = view.recorded_pvc().unwrap_or_default();
            ctx.read_only_sources
                .lock()
                .insert(ObjectKey::new(view.key().namespace, pvc));

            next = start_over(ctx, view, &job).await?;
        }
        BackupStep::Running(job) => {
            next = match Box::pin(provide_source(ctx, &job)).await {
                Ok(()) => monitor(ctx, view, &job, now).await?,
                Err(StartError::Blocked(blocked)) => report_blocked(ctx, view, blocked, now).await?,
                Err(StartError::Failed(error)) => return Err(error),
            };
        }
        BackupStep::Record(job) => {
            if !Box::pin(hooks::record_restart(ctx, view)).await? {
                backup::record(ctx, view, &job.job, &job.output, now).await?;
            }
        }
        BackupStep::GiveUp(until) => {
            backup::give_up(ctx, view, &format!("its time for retries ended at {until}"), now).await?;
        }
        BackupStep::EndFirstReading(job) => first_reading::record(ctx, view, job.as_deref(), now).await?,
        BackupStep::Abandon => prune::delete(ctx, view, prune::BY_FAILED_HISTORY, None).await?,
        BackupStep::DeleteJob(job) => next = delete_job(ctx, &job).await?,
    }

    Ok(Some(next))
}

/// Scripts find a policy's Snapshots by the `config` label, which a manually created Snapshot lacks.
async fn add_finalizer_and_label(ctx: &Context, view: &SnapshotView) -> Result<(), Error> {
    let mut finalizers = view.metadata.finalizers.clone().unwrap_or_default();
    if !view.has_finalizer() {
        finalizers.push(names::FINALIZER.to_owned());
    }
    let mut patch = serde_json::json!({ "metadata": { "finalizers": finalizers } });

    let origin = view
        .label(names::ORIGIN_LABEL)
        .map_or(Origin::Manual, Origin::parse);
    if origin == Origin::Manual && Start::of(&view.metadata) == Start::NotRecorded {
        patch["metadata"]["annotations"][names::STARTED_UID] = view.uid().into();
    }
    if let Some(policy) = view.policy().filter(|key| is_valid_in_label(&key.name)) {
        patch["metadata"]["labels"][names::CONFIG_LABEL] = job_name(&policy.name).into();
    }

    ctx.writer.update(view, patch).await?;
    Ok(())
}

/// A Snapshot can refer to a name that no policy can have, and that is no valid label value either.
fn is_valid_in_label(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.ends_with(|c: char| c.is_ascii_alphanumeric())
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '.')
}

/// Discards an attempt with its temporary copy, so that the next reconcile starts another.
async fn start_over(ctx: &Context, view: &SnapshotView, job: &MoverJob) -> Result<Next, Error> {
    backup::cleanup(ctx, view).await?;
    delete_job(ctx, job).await
}

async fn delete_job(ctx: &Context, job: &MoverJob) -> Result<Next, Error> {
    jobs::delete(ctx, &job.job, PropagationPolicy::Background).await?;
    Ok(AFTER_JOB_DELETION)
}

/// An earlier reconcile may have prepared resources for a Job that it never created.
async fn cleanup_abandoned_start(ctx: &Context, view: &SnapshotView) -> Result<(), Error> {
    if view.phase() == Some(SnapshotPhase::Running) || BackupVolume::is_staged(view) {
        backup::cleanup(ctx, view).await?;
    }
    Ok(())
}

/// Whether the Snapshot's `Ready` condition has this reason.
pub(super) fn has_reason(view: &SnapshotView, reason: Reason) -> bool {
    let status = view.status.as_ref();
    let ready = status.and_then(|s| conditions::get(&s.conditions, conditions::READY));
    ready.is_some_and(|c| c.reason == reason)
}

fn set_recreated(status: &mut SnapshotStatusView, view: &SnapshotView, pruned_at: Timestamp, now: Timestamp) {
    let policy = view.policy().map(|key| key.to_string()).unwrap_or_default();
    let class = Reason::RecreatedAfterPrune.as_str().to_owned();
    let message = format!(
        "No backup is run: SnapshotPolicy {policy} pruned a Snapshot with this name at \
     {pruned_at}, and it was re-created shortly after, probably by a GitOps controller. Running it would \
     trigger another prune. Remove it from your manifests, or use a different name for a new backup."
    );

    let mut list = ConditionSet::new(&mut status.conditions, &view.metadata, now);
    list.set_state(State::Stalled, Reason::RecreatedAfterPrune, &message);
    status.phase = Some(SnapshotPhase::Failed);
    status.origin = Some(Origin::Manual);
    status.failure = Some(RunFailure {
        class,
        message,
        stderr_tail: None,
    });
}

async fn report_blocked(
    ctx: &Context,
    view: &SnapshotView,
    Blocked { reason, message }: Blocked,
    now: Timestamp,
) -> Result<Next, Error> {
    if matches!(reason, Reason::StagingTimedOut | Reason::SourceNotInPolicy) {
        backup::fail(ctx, view, reason, message, now).await?;
        return Ok(Next::AwaitChange);
    }

    let object = Dirty::Snapshot(view.key());
    if let Some(next) = limits::postpone_report(ctx, &object, reason) {
        return Ok(next);
    }

    let state = if reason == Reason::InvalidSpec {
        State::Stalled
    } else {
        State::Reconciling
    };
    update(ctx, view, |status| {
        let mut list = ConditionSet::new(&mut status.conditions, &view.metadata, now);
        list.set_state(state, reason, &message);
        if let Some((_, kind)) = DETAIL_CONDITIONS.iter().find(|(r, _)| *r == reason) {
            list.set(kind, ConditionStatus::False, reason, &message);
        }
    })
    .await?;

    if !has_reason(view, reason) {
        publish_obstacle(ctx, view, reason, &message).await;
    }
    Ok(next_check(ctx, view, reason, now))
}

/// Publishes the event and the metric of a new obstacle, if it has any.
async fn publish_obstacle(ctx: &Context, view: &SnapshotView, reason: Reason, message: &str) {
    if reason == Reason::PrivilegedMoverNotPermitted {
        ctx.events.warn(view, reason, message, "AnnotateNamespace").await;
    }
    if reason == Reason::QuotaExceeded {
        ctx.events.warn(view, reason, message, "FreeQuota").await;
    }
    if REFUSALS.contains(&reason) {
        ctx.metrics.refused(&view.key().namespace, reason);
    }
}

/// When to reconcile a backup that is blocked for this reason.
fn next_check(ctx: &Context, view: &SnapshotView, reason: Reason, now: Timestamp) -> Next {
    if WATCHED_OBSTACLES.contains(&reason) || limits::is_queued(ctx, &Dirty::Snapshot(view.key())) {
        let until = view.awaits_retry_until();
        return until.map_or(Next::AwaitChange, |until| until.duration_since(now).into());
    }

    // These waits can take seconds or hours, so the interval is 1% of the Snapshot's age.
    let created = view.metadata.creation_timestamp.as_ref();
    let age = created.map(|time| now.duration_since(time.0).unsigned_abs());
    let interval = Duration::from_secs(age.unwrap_or_default().as_secs() / 100);
    Next::After(if reason == Reason::WaitingForVolumeSnapshot {
        interval.clamp(FAST_POLL, SLOW_POLL)
    } else if reason != Reason::WaitingForBackup {
        POLL
    } else if view.phase() == Some(SnapshotPhase::Running) {
        FAST_POLL
    } else {
        interval.clamp(FAST_POLL, POLL)
    })
}

/// The value of `status.resolved`.
fn resolve(ctx: &Context, view: &SnapshotView, inputs: &BackupInputs) -> Resolved {
    let repository = &inputs.repository;
    let spec = &inputs.snapshot.spec;
    let policy = &inputs.policy.spec;
    let source = identity::source_of(&inputs.identity, &inputs.policy);

    Resolved {
        repository: Some(keys::reference_to(&repository.key)),
        unique_id: repository.unique_id().cloned(),
        storage: repository.status.storage.clone(),
        sources: vec![ResolvedSource {
            pvc: inputs.source.pvc().to_owned(),
            source_path: source.path.clone(),
        }],
        identity: Some(Identity {
            username: source.username.clone(),
            hostname: source.hostname.clone(),
            source_path: source.path.clone(),
        }),
        description: spec.description.clone(),
        fallback_user: jobs::pod::security::choose_fallback_user(
            &ctx.cache,
            view,
            inputs.source.pvc(),
            policy,
            &inputs.mover,
            repository,
        ),
    }
}

/// Records the inputs in one reconcile and creates the Job in the next, so that a crash never leaves an unrecorded Job.
async fn start(
    ctx: &Context,
    view: &SnapshotView,
    inputs: &BackupInputs,
    now: Timestamp,
) -> Result<Next, StartError> {
    let resolved = resolve(ctx, view, inputs);

    let claims = ctx.api::<PersistentVolumeClaim>(&view.key().namespace);
    let claim = read::find(&claims, inputs.source.pvc()).await?.map(Box::new);
    let provenance = Box::pin(provenance::record(ctx, view, claim.as_deref())).await?;

    let staged = inputs.source.staged(&Owner::of(view));
    let job = jobs::central::job_status(
        ctx,
        &inputs.repository,
        &Owner::of(view),
        job_name(&view.key().name),
    );
    let is_recorded = view.status.as_ref().is_some_and(|status| {
        status.resolved.as_ref() == Some(&resolved)
            && status.staged == staged
            && status.job.as_ref().and_then(|job| job.namespace.as_ref()) == job.namespace.as_ref()
    });
    if view.phase() != Some(SnapshotPhase::Running)
        || !is_recorded
        || provenance::is_of_other_pvc(view, provenance.as_deref())
    {
        cleanup_abandoned_start(ctx, view).await?;
        overlap::claim(ctx, view, inputs)?;
        update(ctx, view, |status| {
            status.resolved = Some(resolved);
            status.staged = staged;
            status.provenance = provenance;
            set_running(status, view, inputs, job, now);
        })
        .await?;
        return Ok(Next::AwaitChange);
    }

    if view
        .status
        .as_ref()
        .is_some_and(|status| status.provenance != provenance)
    {
        update(ctx, view, |status| status.provenance = provenance).await?;
        return Ok(Next::AwaitChange);
    }

    let mover = Box::pin(describe_job(ctx, view, inputs, claim, provenance)).await?;
    Box::pin(create_job(ctx, view, inputs, mover, now)).await
}

/// A Snapshot uses only copies that it owns, so its creation precedes the copy of every attempt.
fn volume_read(view: &SnapshotView, source: &BackupVolume) -> Option<VolumeRead> {
    match source {
        BackupVolume::Direct { .. } => Some(VolumeRead::Live),
        BackupVolume::Copy(_) => {
            let created = view.metadata.creation_timestamp.as_ref()?;
            Some(VolumeRead::CopiedAfter(created.0))
        }
    }
}

/// Describes the backup Job, without its source volume. `claim` is the workload's PVC.
async fn describe_job(
    ctx: &Context,
    view: &SnapshotView,
    inputs: &BackupInputs,
    claim: Option<Box<PersistentVolumeClaim>>,
    provenance: Option<String>,
) -> Result<Mover, Error> {
    let repository = &inputs.repository;
    let spec = &inputs.snapshot.spec;
    let policy = &inputs.policy.spec;
    let workloads = &inputs.workloads;
    let pvc = inputs.source.pvc();

    let application = workloads.usual_user(pvc).await?;
    let settings = jobs::pod::security::as_application(application.as_ref(), view, &inputs.mover, repository);

    let mut metadata = jobs::pod::security::metadata(application.as_ref(), view, pvc, &settings, repository);
    metadata.name = Some(view.key().name);
    metadata.run = Some(view.run().to_owned());
    let access = workloads.file_access(pvc).await?;
    metadata.access = access.map(|access| access.as_str().to_owned());
    metadata.safety = view.is_safety_backup();
    metadata.inconsistent = view.restarted_pod().is_some();
    metadata.provenance = provenance;
    metadata.read = volume_read(view, &inputs.source);
    // The `afterSnapshot` hooks resume the application only when the copy is complete.
    metadata.file_by_file = policy.hooks.iter().all(|hooks| hooks.after_snapshot.is_empty())
        && claim
            .iter()
            .any(|claim| holdfast_api::drivers::is_file_by_file(claim, policy.copy_method));
    metadata.volume = claim.map(|claim| jobs::volumes::recorded::record(*claim));

    let is_block = metadata.volume.as_ref().is_some_and(|volume| volume.is_block());
    let has_hooks = policy.hooks.iter().any(|hooks| *hooks != Default::default());
    // A hook that only flushes does not stop the writes.
    let is_paused = keeps_application_paused(view, policy);
    let is_unguarded = metadata.read == Some(VolumeRead::Live) && !is_paused;
    if is_block && is_unguarded && !workloads.using(pvc).await?.is_empty() {
        metadata.record_doubt("disk.img", DoubtCause::BlockDevice);
    }

    let protection =
        protection::record(&ctx.cache, inputs).map(|record| (PROTECTION_TAG.to_owned(), record.encode()));
    let own_tags = std::iter::once(metadata.tag()).chain(protection);
    let source = identity::source_of(&inputs.identity, &inputs.policy);
    let items = vec![BackupItem {
        uid: view.uid().to_owned(),
        rollback_to: safety::rollback_to(view).map(SnapshotId::from),
        read_from: holdfast_protocol::source_dir(&ctx.cluster),
        check: damage::backup_check(ctx, repository, view, &source),
        known: super::known::snapshots(ctx, repository, view, &source),
        check_journal_replay: false,
        has_hooks,
        is_paused,
        source,
        tags: spec.tags.clone().into_iter().chain(own_tags).collect(),
        description: spec.description.clone(),
        options: if metadata.safety {
            BackupOptions {
                first_reading: first_reading::option(view),
                ..without_exclusions(backup_options(policy))
            }
        } else {
            backup_options(policy)
        },
        default_user: jobs::pod::security::default_user(view, &inputs.mover, repository),
    }];

    let owner = Owner::of(view);
    let name = job_name(&view.key().name);
    let mut mover = Mover::new(ctx, repository, owner, name, Operation::Backup { items });
    let failure_policy = spec.effective_failure_policy(policy);
    let deadline = keeps_application_paused(view, policy).then_some(PAUSED_DEADLINE_SECONDS);
    mover.configure(policy.mover.as_ref(), Some(&failure_policy), deadline);
    mover.apply_inherited(&settings);
    mover.report_to_operator(ctx, view.uid());

    // Only a stored policy can own a cache PVC.
    if inputs.policy.metadata.uid.is_some() {
        mover.cache_owner = Some(Owner::of(inputs.policy.as_ref()));
    }

    mover.is_rollback = view.label(names::ROLLBACK).is_some();
    if first_reading::awaits_stop(view) {
        mover.annotate(names::AWAITS_STOP, true);
    }
    mover.project_credentials = inputs.project_credentials;
    mover.annotate(
        names::BACKUP_REPOSITORY_ID,
        repository.unique_id().unwrap_or_default(),
    );
    if is_block {
        jobs::volumes::block::read_device(&mut mover);
    }
    Ok(mover)
}

/// Runs the `beforeSnapshot` hooks, prepares the source and creates the Job. This can take several reconciles.
async fn create_job(
    ctx: &Context,
    view: &SnapshotView,
    inputs: &BackupInputs,
    mut mover: Mover,
    now: Timestamp,
) -> Result<Next, StartError> {
    let workloads = &inputs.workloads;
    let source = &inputs.source;
    Box::pin(source.use_live_volume(ctx, view, workloads, &mut mover)).await?;

    if let Some(hooks) = hooks::configured(ctx, view, &inputs.policy.spec)?
        && let Some(next) = Box::pin(hooks::before(ctx, view, hooks, source, &mover, now)).await?
    {
        return Ok(next);
    }

    source.prepare(ctx, workloads, &mut mover).await?;
    if BackupVolume::uses_volume_snapshot(view) {
        jobs::volumes::staging::record_data_time(ctx, &mut mover).await?;
    }

    let queued = limits::queued_for(ctx, &Dirty::Snapshot(view.key()));
    jobs::start(ctx, mover).await?;

    if queued.as_secs() > 0 {
        // The wait for a concurrency limit does not use up the time for retries.
        update(ctx, view, |status| {
            if let Some(until) = status
                .interrupted
                .as_mut()
                .and_then(|run| run.retry_until.as_mut())
            {
                *until = until.checked_add(queued).unwrap_or(*until);
            }
        })
        .await?;
    }
    Ok(Next::AwaitChange)
}

/// Whether the application waits for the backup Job. With a VolumeSnapshot, the `afterSnapshot` hooks precede the Job.
fn keeps_application_paused(view: &SnapshotView, policy: &SnapshotPolicySpec) -> bool {
    let resumes = policy.hooks.iter().any(|hooks| !hooks.after_snapshot.is_empty());
    view.is_safety_backup() || (resumes && !BackupVolume::uses_volume_snapshot(view))
}

fn set_running(
    status: &mut SnapshotStatusView,
    view: &SnapshotView,
    inputs: &BackupInputs,
    job: JobStatus,
    now: Timestamp,
) {
    // The hooks, the VolumeSnapshot and the Job are still to come.
    let work = if first_reading::awaits_stop(view) {
        "first reading"
    } else {
        "backup"
    };
    let message = format!("The {work} of PVC {} has started.", inputs.source.pvc());
    status.phase = Some(SnapshotPhase::Running);
    status.job = Some(job);

    let mut list = ConditionSet::new(&mut status.conditions, &view.metadata, now);
    if inputs.project_credentials.is_some() {
        // Set once the projected Secret exists.
        list.clear(CREDENTIALS_AVAILABLE);
    } else {
        list.set(
            CREDENTIALS_AVAILABLE,
            ConditionStatus::True,
            Reason::AsExpected,
            "The repository Secrets exist.",
        );
    }

    list.clear(SOURCE_STAGED);
    list.set(
        SOURCE_PVC_AVAILABLE,
        ConditionStatus::True,
        Reason::AsExpected,
        "The source PVC exists.",
    );

    if inputs.mover.needs_consent() {
        privileged::set_permitted(&mut list);
    } else {
        list.clear(MOVER_PERMITTED);
    }
    list.set_state(State::Reconciling, Reason::Running, &message);
}

/// Takes the steps that the temporary copy needs after the Job is created.
async fn provide_source(ctx: &Context, job: &MoverJob) -> Result<(), StartError> {
    jobs::central::source::provide(ctx, &job.job).await?;
    first_mount::advance(ctx, &job.job).await
}

/// Whether admission has added a forbidden `fsGroup`, and the backup may be retried read-only. Any other backup of a live
/// volume is writable only because its policy requires that.
fn needs_read_only_retry(view: &SnapshotView, job: &MoverJob) -> bool {
    job.has_forbidden_fs_group() && (BackupVolume::is_staged(view) || view.is_safety_backup())
}

/// What the `Ready` condition says about an unfinished Job.
struct JobActivity {
    reason: Reason,
    message: String,
}

/// Keeps the credentials of an unfinished Job current, and reports its progress or why its pod has not started.
async fn monitor(ctx: &Context, view: &SnapshotView, job: &MoverJob, now: Timestamp) -> Result<Next, Error> {
    let key = job.job.key();
    long_backups::renew(ctx, view, &job.job, now).await;

    let suspended = job.job.is_suspended_for_batch();
    if !suspended {
        backups::clear_stale_suspension(ctx, &job.job).await?;
    }
    let projection = backup::credential_consumer(ctx, view).sync(ctx, &job.job).await?;

    let mut activity = None;
    if suspended {
        let message = format!(
            "Job {key} is suspended because a delete Job needs exclusive access to the repository. \
             It resumes when that Job finishes."
        );
        activity = Some(JobActivity {
            reason: Reason::RepositoryBusy,
            message,
        });
    } else if !has_reason(view, Reason::Running) || job.is_past_startup(now) {
        if BackupVolume::has_moved(ctx, view, &job.job).await? {
            tracing::info!(job = %key, "the source volume moved to another node; re-creating the Job");
            return start_over(ctx, view, job).await;
        }

        // A central Job owns its copy, and repeated hooks discard a clone, so a slow copy would never be ready.
        let would_lose_copy = jobs::central::is_central(ctx, &job.job)
            || (view.has_hooks_finalizer() && BackupVolume::is_staged(view));
        if !would_lose_copy && limits::requeue::delete_if_due(ctx, job).await? {
            return Ok(AFTER_JOB_DELETION);
        }

        let reason = match replace_if_outdated(ctx, view, job).await? {
            Progress::Replaced => return Ok(AFTER_JOB_DELETION),
            Progress::Blocked(blocked) => blocked.reason,
            Progress::Running if job.awaits_copy() => Reason::WaitingForVolumeSnapshot,
            Progress::Running if job.is_slow_to_start(now) => Reason::PodNotStarted,
            Progress::Running | Progress::Finished => Reason::Running,
        };
        activity = Some(JobActivity {
            reason,
            message: job.progress_message(),
        });
    }

    update(ctx, view, |status| {
        progress::record(ctx, view, job, status);
        let mut list = ConditionSet::new(&mut status.conditions, &view.metadata, now);
        if BackupVolume::is_staged(view) {
            backup::set_staged(&mut list);
        }
        set_projection(&mut list, projection);
        if let Some(JobActivity { reason, message }) = activity {
            list.set_state(State::Reconciling, reason, &message);
        }
    })
    .await?;

    Ok(Next::After(progress::interval(job, now)))
}

/// Calls [`jobs::monitor`] with the current settings of the backup's policy and repository.
async fn replace_if_outdated(ctx: &Context, view: &SnapshotView, job: &MoverJob) -> Result<Progress, Error> {
    let policy = view.policy().and_then(|key| ctx.cache.policy(&key));
    let overrides = policy.as_ref().and_then(|policy| policy.spec.mover.as_ref());
    // `monitor` replaces an outdated Job only if it is given the repository. Withhold that if the policy is gone,
    // because no new Job could be built.
    let repository = match (&policy, view.recorded_repository()) {
        (Some(_), Some(key)) => ctx.cache.repository(&key),
        _ => None,
    };

    jobs::monitor(ctx, job, repository.as_deref(), overrides).await
}

fn set_projection(list: &mut ConditionSet<'_>, projection: Option<Projection>) {
    match projection {
        Some(Projection::Current) => {
            let message = "The repository credentials were copied to this namespace.";
            list.set(
                CREDENTIALS_AVAILABLE,
                ConditionStatus::True,
                Reason::Projected,
                message,
            );
        }
        Some(Projection::Revoked(message)) => {
            let reason = Reason::CredentialProjectionNotAllowed;
            list.set(CREDENTIALS_AVAILABLE, ConditionStatus::False, reason, &message);
        }
        None => {}
    }
}

/// A safety backup must hold everything that its rollback can delete, which is all but the system directories. With the
/// settings of `protect`, this changes nothing, so kopia's policy stays as it is.
fn without_exclusions(options: BackupOptions) -> BackupOptions {
    BackupOptions {
        ignore: Some(holdfast_core::restore::system_directory_rules()),
        ignore_cache_dirs: Some(false),
        ignore_file_errors: false,
        ignore_dir_errors: false,
        ..options
    }
}

fn backup_options(policy: &SnapshotPolicySpec) -> BackupOptions {
    let Compression {
        compressor,
        never_compress,
    } = policy.compression.clone().unwrap_or_default();
    let Files {
        ignore_rules: _, // Has a default: see `ignore` below.
        ignore_cache_dirs,
        ignore_identical_snapshots: _, // Accepted for compatibility with Kopiur.
    } = policy.files.clone().unwrap_or_default();
    let ErrorHandling {
        ignore_file_errors,
        ignore_dir_errors,
        ignore_unknown_types,
        fail_fast: _, // Validation allows only `true`.
    } = policy.error_handling.clone().unwrap_or_default();
    let Upload {
        force_hash_percent,
        max_parallel_file_reads,
        max_parallel_snapshots: _, // Unsupported.
        limit_mb: _,               // Unsupported.
    } = policy.upload.clone().unwrap_or_default();

    BackupOptions {
        ignore: Some(policy.ignore_rules()),
        ignore_cache_dirs,
        ignore_file_errors,
        ignore_dir_errors,
        ignore_unknown_types,
        compressor,
        parallel_reads: max_parallel_file_reads,
        force_hash_percent,
        first_reading: None,
        never_compress: never_compress
            .iter()
            .map(|end| source_options::extension(end).to_owned())
            .collect(),
    }
}
