//! Creates, suspends and deletes the Jobs that access backup repositories (`docs/design/movers.md`).
//!
//! An existing Job is never overwritten, so repeating a start is harmless.

use super::output::{self, Output};
use super::{completion, job_quota, limits, stuck};
use crate::cache::views::JobView;
use crate::context::{Context, Error};
use crate::jobs::admission::suggest_exemption;
use crate::jobs::credentials::projection::ProjectedSecret;
use crate::jobs::credentials::{ca_bundle, mirror};
use crate::jobs::operation::{Cleanup, Lock};
use crate::jobs::pod::privileged;
use crate::jobs::volumes::persistent_cache;
use crate::jobs::{BuildError, Mover, StartError, blocked, central, job_reference, managed_metadata};
use crate::repository_state::lock;
use holdfast_api::names;
use holdfast_core::reasons::Reason;
use holdfast_runtime::read::find;
use holdfast_runtime::tasks::wait_until;
use holdfast_runtime::write::{WriteError, ignore_gone};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{PodTemplateSpec, ServiceAccount};
use kube::api::{Patch, PropagationPolicy};
use serde_json::{Value, json};

const DEFAULT_TTL_SECONDS: i32 = 3600;
/// The time that a Job gets to complete after its container has succeeded.
const COMPLETION_SECONDS: i64 = 60;
/// An `activeDeadlineSeconds` that has already passed, so that the Job controller stops the Job at once.
pub const STOP_DEADLINE_SECONDS: i64 = 1;

/// Projects the credentials if requested, takes the repository lock and creates the Job. Returns the Job's UID,
/// also if an earlier reconcile created it. The caller of a delete batch must already hold the lock.
///
/// # Errors
/// - [`StartError::Blocked`] if a concurrency limit or the lock makes the Job wait, the namespace does not allow its
///   privileges, an unrelated Job has its name, or the API server rejects it. No Job was created.
/// - [`StartError::Failed`] if a request fails. The Job may exist, and the next reconcile finds it.
pub async fn start(ctx: &Context, mover: Mover) -> Result<String, StartError> {
    Box::pin(start_if(ctx, mover, async { Ok(true) })).await
}

/// Like [`start`], but evaluates `precondition` under the lock and returns a conflict if it is false.
pub async fn start_if(
    ctx: &Context,
    mut mover: Mover,
    precondition: impl Future<Output = Result<bool, Error>>,
) -> Result<String, StartError> {
    central::confine(ctx, &mut mover)?;
    let permit = limits::acquire(ctx, &mover).await?;
    // The annotation is set even without a limit, so that a limit that is set later counts the Job.
    if let Some(class) = permit.as_ref().map_or(mover.profile.class, |permit| permit.class) {
        mover.annotate(names::CONCURRENCY_SLOT, class.slot_in(&mover.repository));
    }

    let create_under_lock = async {
        let _guard = acquire_lock(ctx, &mover).await?;
        if !precondition.await? {
            return Err(Error::Conflict.into());
        }
        Box::pin(create(ctx, &mover)).await
    };
    // Boxed because these futures are large: inlined into every caller, they overflow the stack in debug builds.
    let created = Box::pin(with_credentials(ctx, &mover, create_under_lock)).await;
    if let Ok(uid) = &created {
        limits::requeue::record_start(ctx, &mover, uid);
    }

    if let (Some(permit), Some(object)) = (permit, limits::waiting_object(&mover)) {
        drop(permit);
        match &created {
            Ok(_) => {
                // Once the grant ends, only the cached Job counts toward the limit.
                let key = mover.key();
                wait_until(2, || ctx.cache.job(&key).is_some()).await;
                limits::release(ctx, &object);
            }
            // A stale cache must not cost the object its turn.
            Err(StartError::Failed(Error::Conflict)) => limits::keep(ctx, &object),
            Err(_) => {}
        }
    }

    created
}

/// Prepares the credentials and the ServiceAccount for a pod that no Job runs, and returns its template.
pub async fn pod_template(ctx: &Context, mover: &Mover) -> Result<PodTemplateSpec, StartError> {
    central::check_placement(ctx, mover)?;
    mirror::apply(ctx, mover).await?;
    ensure_service_account(ctx, mover).await?;

    let mut template = mover.job()?.spec.unwrap_or_default().template;
    Box::pin(persistent_cache::provide(ctx, mover, &mut template)).await?;
    Box::pin(ca_bundle::provide(ctx, mover, &mut template)).await?;
    Ok(template)
}

/// Returns the concurrency limit or repository lock that would make [`start`] wait right now. Reserves nothing.
pub async fn check_capacity(ctx: &Context, mover: &Mover) -> Result<(), StartError> {
    let check = async {
        drop(limits::acquire(ctx, mover).await?);
        acquire_lock(ctx, mover).await.map(drop)
    };
    Box::pin(check).await
}

async fn with_credentials(
    ctx: &Context,
    mover: &Mover,
    create: impl Future<Output = Result<String, StartError>>,
) -> Result<String, StartError> {
    let Some(scope) = mover.project_credentials else {
        return create.await;
    };

    // Copy nothing for a Job that has to wait, but do not hold the lock during slow Secret writes either.
    drop(acquire_lock(ctx, mover).await?);
    let mut secret = ProjectedSecret::new(&mover.owner, &mover.name);
    secret.labels = mover.pod_labels();
    secret.apply(ctx, &mover.repository, scope, None).await?;

    let created = create.await;
    match &created {
        Ok(uid) => _ = secret.refresh(ctx, &mover.repository, scope, uid).await?,
        Err(StartError::Blocked(_) | StartError::Failed(Error::Conflict)) => _ = secret.delete(ctx).await?,
        // The Job may have been created despite the error.
        Err(StartError::Failed(_)) => {}
    }
    created
}

async fn acquire_lock(ctx: &Context, mover: &Mover) -> Result<Option<lock::Guard>, StartError> {
    let Lock::OnStart(operation) = mover.profile.lock else {
        return Ok(None);
    };
    let blocker = match lock::acquire(ctx, &mover.repository, operation).await? {
        Ok(guard) => return Ok(Some(guard)),
        Err(blocker) => blocker,
    };

    let activity = match blocker.operation {
        lock::Operation::Delete => "backup deletion",
        lock::Operation::Maintenance => "maintenance",
        lock::Operation::Pin => "another pin or unpin",
        lock::Operation::Backup => "a backup",
    };
    let repository = &mover.repository.key;
    let holder = blocker.holder;
    let message = format!("Waiting for {activity} in {repository} to finish ({holder}).");
    Err(blocked(Reason::RepositoryBusy, message))
}

/// Builds the Job, with the metadata that the operator needs to monitor it.
fn build(ctx: &Context, mover: &Mover) -> Result<Job, StartError> {
    let mut job = mover.job().map_err(|error| match error {
        BuildError::InvalidBackend => cannot_create(mover, Reason::ApiRequestRejected, &error.to_string()),
        BuildError::TooLarge(_) | BuildError::Json(_) => error.into(),
    })?;

    mover.pod_labels().add_to(&mut job.metadata);
    let labels = job.metadata.labels.get_or_insert_default();
    labels.insert(names::REPOSITORY_UID_LABEL.into(), mover.repository.uid().into());

    let hash = stuck::settings_hash(
        &ctx.settings.mover_image,
        &mover.repository,
        mover.overrides.as_ref(),
    );
    let annotations = job.metadata.annotations.get_or_insert_default();
    annotations.insert(names::SETTINGS_HASH.into(), hash);
    if let Some(seconds) = mover.startup_seconds {
        annotations.insert(names::POD_STARTUP_SECONDS.into(), seconds.to_string());
    }
    Ok(job)
}

/// Creates the Job and the objects that its pod mounts. Returns the Job's UID.
async fn create(ctx: &Context, mover: &Mover) -> Result<String, StartError> {
    // Controllers check this earlier, to report their own reason. Every operation that writes holds the lock.
    if mover.profile.lock != Lock::NotNeeded {
        mover
            .repository
            .check_writable()
            .map_err(|error| blocked(Reason::ApiRequestRejected, error.to_string()))?;
    }

    let mut job = build(ctx, mover)?;

    // This check covers every operation, whatever the origin of the settings.
    if mover.settings.elevated_field().is_some() {
        privileged::check(
            ctx,
            &mover.owner.kind,
            &mover.owner.key,
            Reason::ApiRequestRejected,
        )
        .await?;
    }

    mirror::apply(ctx, mover).await?;
    let template = &mut job.spec.get_or_insert_default().template;
    persistent_cache::provide(ctx, mover, template).await?;
    Box::pin(ca_bundle::provide(ctx, mover, template)).await?;

    submit(ctx, mover, &job).await
}

/// Sends the Job to the API server, and explains a refusal. Returns the Job's UID.
async fn submit(ctx: &Context, mover: &Mover, job: &Job) -> Result<String, StartError> {
    let key = mover.key();
    let created = async {
        ensure_service_account(ctx, mover).await?;
        ctx.writer.create(&ctx.api(&key.namespace), job).await
    };

    match created.await {
        Ok(job) => {
            let uid = job.metadata.uid.unwrap_or_default();
            Box::pin(create_owned_pvc(ctx, mover, &uid)).await;
            // Health probes also run on an idle cluster. The repository's conditions report what they find.
            if mover.profile.label != names::OP_BOOTSTRAP {
                tracing::info!(job = %key, operation = %mover.profile.label, "created Job");
            }
            Ok(uid)
        }
        Err(WriteError::Conflict) => {
            let existing = lock::get_job(ctx, &key).await?.ok_or(Error::Conflict)?;
            if is_same_job(ctx, mover, &existing) {
                return Ok(existing.uid().to_owned());
            }
            let cause = "an unrelated or terminating Job has the same name. Delete that Job.";
            Err(cannot_create(mover, Reason::NameConflict, cause))
        }
        Err(error) if is_namespace_gone(&error) => {
            let cause = format!("namespace {} is terminating or missing.", key.namespace);
            Err(cannot_create(mover, Reason::JobNamespaceUnavailable, &cause))
        }
        Err(error) => match Error::from(error) {
            error if error.is_rejection() => {
                let cause = suggest_exemption(&error.to_string());
                Box::pin(job_quota::make_room(ctx, &key.namespace, &cause)).await?;
                Err(cannot_create(mover, Reason::ApiRequestRejected, &cause))
            }
            error => Err(error.into()),
        },
    }
}

fn cannot_create(mover: &Mover, reason: Reason, cause: &str) -> StartError {
    blocked(reason, format!("Cannot create Job {}: {cause}", mover.key()))
}

/// Creates [`Mover::owned_pvc`] while Kubernetes creates the pod. It cannot come earlier, because it names the Job as its
/// owner.
async fn create_owned_pvc(ctx: &Context, mover: &Mover, job_uid: &str) {
    let Some(mut pvc) = mover.owned_pvc.clone() else {
        return;
    };

    let key = mover.key();
    mover.pod_labels().add_to(&mut pvc.metadata);
    pvc.metadata.owner_references = Some(vec![job_reference(&key.name, job_uid)]);
    if let Err(error) = ctx.writer.create(&ctx.api(&key.namespace), &*pvc).await {
        tracing::debug!(job = %key, %error, "cannot create the Job's PVC yet");
    }
}

fn is_same_job(ctx: &Context, mover: &Mover, job: &JobView) -> bool {
    // A delete batch has no owner; its name is derived from its members.
    if mover.profile.cleanup == Cleanup::DeleteUnowned {
        return job.label(names::OP_LABEL) == Some(mover.profile.label);
    }
    (mover.owner.owns(job) || mover.owner.owns_central(ctx, job)) && job.metadata.deletion_timestamp.is_none()
}

/// Whether a create request failed because the namespace is missing or terminating.
pub(crate) fn is_namespace_gone(error: &WriteError) -> bool {
    let WriteError::Api(kube::Error::Api(status)) = error else {
        return matches!(error, WriteError::Gone);
    };
    let mut causes = status.details.iter().flat_map(|details| &details.causes);
    causes.any(|cause| cause.reason == "NamespaceTerminating")
}

/// Creates the mover ServiceAccount, which has no RBAC permissions.
async fn ensure_service_account(ctx: &Context, mover: &Mover) -> Result<(), WriteError> {
    let namespace = &mover.key().namespace;
    let api = ctx.api::<ServiceAccount>(namespace);
    if find(&api, names::MOVER_SERVICE_ACCOUNT).await?.is_some() {
        return Ok(());
    }

    let mut account = ServiceAccount {
        metadata: managed_metadata(namespace, names::MOVER_SERVICE_ACCOUNT),
        automount_service_account_token: Some(false),
        ..ServiceAccount::default()
    };
    mover.pod_labels().add_to(&mut account.metadata);
    match ctx.writer.create(&api, &account).await {
        Ok(_) | Err(WriteError::Conflict) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Suspends a Job permanently, which stops its pod (`docs/design/deletion.md#deletion-rules`). A Job
/// whose pod has already succeeded is left alone, because the Job controller would delete the pod and its
/// result.
pub async fn suspend(ctx: &Context, job: &JobView) -> Result<(), Error> {
    if let Output::Reported { exit_ok: true, .. } = output::read(&ctx.client, job).await? {
        return Ok(());
    }

    // Without the annotation, the Job is not resumed after a delete batch.
    let metadata = json!({ "annotations": { names::SUSPENDED_AT: null } });
    let change = json!({ "metadata": metadata, "spec": { "suspend": true } });
    patch(ctx, job, change).await
}

/// Ends the pod of a Job that Kubernetes does not consider finished, for example because a sidecar still runs. The Job stays.
pub async fn stop(ctx: &Context, job: &JobView) -> Result<(), Error> {
    if job.is_terminal() && !stuck::ended_early(job) {
        return Ok(());
    }
    patch(
        ctx,
        job,
        json!({ "spec": { "activeDeadlineSeconds": STOP_DEADLINE_SECONDS } }),
    )
    .await
}

/// Sets `ttlSecondsAfterFinished`, so that the log stays available for a while. Record the result first.
pub async fn set_ttl(ctx: &Context, job: &JobView) -> Result<(), Error> {
    let configured = job
        .annotation(names::TTL_SECONDS_AFTER_FINISHED)
        .and_then(|s| s.parse().ok());
    let mut seconds = configured.unwrap_or(DEFAULT_TTL_SECONDS);
    if central::is_central(ctx, job) {
        seconds = seconds.min(central::MAX_TTL_SECONDS);
    }

    let mut change = json!({ "spec": { "ttlSecondsAfterFinished": seconds } });
    if stuck::ended_early(job) || !job.is_terminal() {
        change["spec"]["activeDeadlineSeconds"] = json!(final_deadline(ctx, job).await?);
    }
    patch(ctx, job, change).await
}

/// The `activeDeadlineSeconds` that makes the Job controller end an unfinished Job whose result is recorded.
async fn final_deadline(ctx: &Context, job: &JobView) -> Result<i64, Error> {
    if !completion::is_completing(ctx, job).await? {
        return Ok(STOP_DEADLINE_SECONDS);
    }

    // Stopping the Job now would delete its pod and log. The deadline is for a pod that is replaced at the last moment.
    let created = job.metadata.creation_timestamp.as_ref();
    let age = created.map_or(0, |time| ctx.clock.now().duration_since(time.0).as_secs());
    Ok(age.max(0) + COMPLETION_SECONDS)
}

async fn patch(ctx: &Context, job: &JobView, change: Value) -> Result<(), Error> {
    let key = job.key();
    let api = ctx.api::<Job>(&key.namespace);
    let patch = Patch::Merge(change);
    let patched = ctx.writer.patch_unversioned(&api, &key.name, &patch).await;
    Ok(ignore_gone(patched)?)
}

/// Deletes the Job with this UID, unless it is already terminating or gone.
pub async fn delete(ctx: &Context, job: &JobView, propagation: PropagationPolicy) -> Result<(), Error> {
    if job.metadata.deletion_timestamp.is_none() {
        let key = job.key();
        let api = ctx.api::<Job>(&key.namespace);
        ctx.writer
            .delete(&api, &key.name, job.uid(), None, propagation)
            .await?;
    }
    Ok(())
}
