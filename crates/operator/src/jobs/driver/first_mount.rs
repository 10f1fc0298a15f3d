//! Replays the file system journal of a backup's temporary copy in a separate pod, if the backup pod has to mount the
//! copy read-only (`docs/design/backups.md#source-volumes`).
//!
//! The backup Job is created with `parallelism: 0`, so it holds its lock and its concurrency slot but has no pod. It owns
//! a second Job, whose pod mounts the copy writable and exits. Only then is the parallelism raised.
//!
//! `suspend` is not used for this, because deletions set that field and tenants may clear it.

use super::lifecycle::delete;
use super::output::pods;
use super::stuck::termination;
use crate::cache::keys::ObjectKey;
use crate::cache::views::{JobState, JobView};
use crate::context::{Context, Error};
use crate::jobs::admission::{PodLabels, suggest_exemption};
use crate::jobs::owner::controlling_job;
use crate::jobs::pod::source;
use crate::jobs::{MOVER_UID, StartError, blocked, managed_metadata};
use holdfast_api::names;
use holdfast_core::reasons::Reason;
use holdfast_protocol::JOB_SPEC_ANNOTATION;
use holdfast_runtime::read;
use holdfast_runtime::write::WriteError;
use k8s_openapi::api::batch::v1::{Job, JobSpec};
use k8s_openapi::api::core::v1::PodSpec;
use kube::ResourceExt as _;
use kube::api::PropagationPolicy;
use serde_json::json;
use std::sync::Arc;

/// Whether the backup Job may not have a pod yet.
pub(crate) fn is_awaited(backup: &JobView) -> bool {
    backup.spec.parallelism == Some(0)
}

fn key(backup: &JobView) -> ObjectKey {
    ObjectKey::new(
        backup.key().namespace,
        format!("{}{}", names::FIRST_MOUNT_PREFIX, backup.uid()),
    )
}

/// The cached Job that mounts the copy for the backup Job.
pub(super) fn find(ctx: &Context, backup: &JobView) -> Option<Arc<JobView>> {
    // A tenant can take the name, but admission reserves this label.
    let job = ctx.cache.job(&key(backup));
    job.filter(|job| job.label(names::OP_LABEL) == Some(names::OP_FIRST_MOUNT))
}

/// Takes the next step for an unfinished backup Job: creates the second Job, lets the backup start, or deletes the second
/// Job. Does nothing for a backup that needs no first mount.
///
/// # Errors
/// [`StartError::Blocked`] if the API server rejects the second Job.
pub(crate) async fn advance(ctx: &Context, backup: &JobView) -> Result<(), StartError> {
    let Some(job) = find(ctx, backup) else {
        if is_awaited(backup) && backup.metadata.deletion_timestamp.is_none() {
            create(ctx, backup).await?;
        }
        return Ok(());
    };

    if !is_awaited(backup) {
        delete(ctx, &job, PropagationPolicy::Background).await?;
    } else if has_mounted(ctx, &job).await? {
        // The write is versioned, so that it cannot start a newer Job of the same name, which has another copy.
        let ObjectKey { namespace, name } = backup.key();
        let version = backup.resource_version().unwrap_or_default();
        let start = json!({ "spec": { "parallelism": 1 } });
        ctx.writer
            .patch(&ctx.api::<Job>(&namespace), &name, &version, start)
            .await?;
    }
    Ok(())
}

async fn has_mounted(ctx: &Context, job: &JobView) -> Result<bool, Error> {
    if job.state() == JobState::Succeeded {
        return Ok(true);
    }

    // An injected sidecar keeps the Job from completing.
    let pods = pods(&ctx.client, job).await?;
    Ok(pods
        .iter()
        .filter_map(termination)
        .any(|exit| exit.exit_code == 0))
}

async fn create(ctx: &Context, backup: &JobView) -> Result<(), StartError> {
    // The cache holds no pod templates.
    let api = ctx.api::<Job>(&backup.key().namespace);
    let current = read::find(&api, &backup.key().name).await?;
    let current = current.filter(|job| job.metadata.uid == backup.metadata.uid);
    let spec = current.and_then(|job| job.spec).ok_or(Error::Conflict)?;

    let error = match ctx.writer.create(&api, &build(backup, spec)).await {
        Ok(_) | Err(WriteError::Conflict) => return Ok(()),
        Err(error) => Error::from(error),
    };
    if !error.is_rejection() {
        return Err(error.into());
    }
    let cause = suggest_exemption(&error.to_string());
    let message = format!("Cannot create Job {}: {cause}", key(backup));
    Err(blocked(Reason::ApiRequestRejected, message))
}

/// Derives the Job from the backup Job's `spec`, so that its pod passes the same admission rules and fits the same nodes.
fn build(backup: &JobView, spec: JobSpec) -> Job {
    let mut template = spec.template;
    let pod_spec = template.spec.get_or_insert_default();
    reduce_to_mount(pod_spec);
    if backup.label(names::TENANT_LABEL).is_some() {
        // On OpenShift, a fixed user selects a security context constraint that adds no `fsGroup` to a central pod.
        let context = pod_spec.security_context.get_or_insert_default();
        context.run_as_user.get_or_insert(MOVER_UID);
    }

    let pod = template.metadata.get_or_insert_default();
    let annotations = pod.annotations.get_or_insert_default();
    annotations.remove(JOB_SPEC_ANNOTATION);
    let allowed_group = backup.annotation(names::ALLOWED_FS_GROUP).unwrap_or_default();
    annotations.insert(names::ALLOWED_FS_GROUP.into(), allowed_group.into());

    let labels = pod.labels.get_or_insert_default();
    labels.retain(|label, _| !is_generated(label));
    labels.insert(names::OP_LABEL.into(), names::OP_FIRST_MOUNT.into());
    labels.insert(names::OWNER_UID_LABEL.into(), backup.uid().into());

    let key = key(backup);
    let snapshot = backup.annotation(names::JOB_OWNER).unwrap_or_default();
    let mut metadata = managed_metadata(&key.namespace, &key.name);
    PodLabels(Some(labels.clone())).add_to(&mut metadata);
    metadata.annotations = Some([(names::JOB_OWNER.to_owned(), snapshot.to_owned())].into());
    metadata.owner_references = Some(vec![controlling_job(&backup.key().name, backup.uid())]);

    Job {
        metadata,
        spec: Some(JobSpec {
            backoff_limit: spec.backoff_limit,
            pod_failure_policy: spec.pod_failure_policy,
            template,
            ..JobSpec::default()
        }),
        status: None,
    }
}

/// Whether the API server adds this label to the pod template of each Job.
fn is_generated(label: &str) -> bool {
    matches!(
        label.trim_start_matches("batch.kubernetes.io/"),
        "controller-uid" | "job-name"
    )
}

/// Turns a backup pod into one that has only the source, as a writable volume, and exits at once.
fn reduce_to_mount(pod: &mut PodSpec) {
    let volumes = pod.volumes.get_or_insert_default();
    volumes.retain(|volume| volume.name == source::VOLUME);
    for volume in volumes {
        volume.persistent_volume_claim.get_or_insert_default().read_only = None;
    }

    pod.security_context.get_or_insert_default().fs_group = None;

    for container in &mut pod.containers {
        container.args = Some(vec!["--version".into()]);
        container.readiness_probe = None;
        container
            .volume_mounts
            .get_or_insert_default()
            .retain(|mount| mount.name == source::VOLUME);
    }
}
