//! Persists quota ledger changes by creating, patching and deleting Artifact objects.
//!
//! Creation takes two requests: the spec, then the status. Each write is conditional on the resourceVersion
//! that the decision used; on [`Error::Conflict`] the caller must decide again. Successful writes update the
//! cache immediately.

use crate::QuotaContext;
use crate::ledger::cache::{LedgerWrite, Version};
use holdfast_api::diff;
use holdfast_api::ledger::ArtifactStatus;
use holdfast_api::{Artifact, BackupJob};
use holdfast_quota_core::convert;
use holdfast_quota_core::{Change, Record, RemoveReason};
use holdfast_runtime::Error;
use holdfast_runtime::events::reference_of_kind;
use k8s_openapi::api::core::v1::ObjectReference;
use kube::api::{Api, PropagationPolicy};
use std::collections::HashMap;

/// Persists changes in order, stopping at the first error without rolling back.
///
/// Each write is conditional on the record's version. If `writes` changes a record twice, the first write makes the
/// version in the second one stale, so the second uses the version that the API server returned for the first.
pub async fn persist(ctx: &QuotaContext, writes: Vec<LedgerWrite>) -> Result<(), Error> {
    let mut written = HashMap::new();
    for mut write in writes {
        if let Some(earlier) = written.remove(write.change.name()) {
            (write.before, write.version) = earlier;
        }

        holdfast_runtime::log::step(&write.change);
        let version = match &write.change {
            Change::Write(record) => write_record(ctx, record, &write).await?,
            Change::Remove { name, reason } => {
                remove(ctx, name, write.version.as_ref()).await?;
                report_removal(ctx, &write, *reason).await;
                None
            }
        };

        if let Change::Write(record) = &write.change
            && is_transition(write.before.as_ref(), record)
        {
            ctx.metrics.quota.transition(record);
        }
        for namespace in ctx.ledger.wrote(&write.change, version.clone()) {
            ctx.queue_publish(namespace);
        }
        if let Change::Write(record) = write.change {
            written.insert(record.name.clone(), (Some(*record), version.or(write.version)));
        }
    }

    Ok(())
}

/// Whether a record is new, or has another state or reason than before.
fn is_transition(before: Option<&Record>, after: &Record) -> bool {
    before.is_none_or(|before| before.state != after.state || before.reason != after.reason)
}

/// Reports a removed record. A job that never started gets a Warning event, because its controller may be
/// missing.
async fn report_removal(ctx: &QuotaContext, write: &LedgerWrite, reason: RemoveReason) {
    ctx.metrics.quota.removed(reason);

    let before = write.before.as_ref();
    let namespace = before.map(Record::namespace).unwrap_or_default();
    let job = before.and_then(|run| run.job.as_ref());
    let name = job.map(|job| job.name.as_str());
    if reason != RemoveReason::BackupJobNotStarted {
        tracing::debug!(namespace, job = name, ?reason, "the Artifact is no longer needed");
        return;
    }

    tracing::warn!(
        namespace,
        job = name,
        ?reason,
        "no controller started the BackupJob within a day; it no longer counts against the quota"
    );

    let Some(job) = job else { return };
    let regarding = ObjectReference {
        name: Some(job.name.clone()),
        namespace: Some(namespace.to_owned()),
        uid: Some(job.uid.clone()),
        ..reference_of_kind::<BackupJob>()
    };
    let note = "No controller started this BackupJob within a day, so it does not count against the backup \
                quota until it starts. Check that the controller for its strategy is running, or delete \
                the BackupJob";

    // The job and its record are reconciled concurrently; a fixed name deduplicates the event.
    let event = format!("{}.not-started", job.uid);
    ctx.events
        .publish_once(&event, &regarding, reason.reason(), note, "Account")
        .await;
}

fn api(ctx: &QuotaContext) -> Api<Artifact> {
    Api::all(ctx.client.clone())
}

/// Writes a record and returns its new version, or `None` if nothing changed.
async fn write_record(
    ctx: &QuotaContext,
    record: &Record,
    write: &LedgerWrite,
) -> Result<Option<Version>, Error> {
    match &write.version {
        None => create(ctx, record).await.map(Some),
        Some(version) => {
            // The cached record of an object without a status holds defaults, so diff against an empty
            // status.
            let before = match &write.before {
                Some(before) if version.has_status => convert::status(before),
                Some(_) | None => ArtifactStatus::default(),
            };
            patch_status(ctx, &record.name, version, &before, &convert::status(record)).await
        }
    }
}

async fn create(ctx: &QuotaContext, record: &Record) -> Result<Version, Error> {
    let object = Artifact {
        status: None,
        ..convert::artifact(record)
    };
    // AlreadyExists is a conflict: the watch will deliver the existing object.
    let created = ctx.writer.create(&api(ctx), &object).await?;

    write_first_status(ctx, &created, record).await
}

/// Completes an Artifact that has no status yet.
async fn write_first_status(
    ctx: &QuotaContext,
    artifact: &Artifact,
    record: &Record,
) -> Result<Version, Error> {
    let version = Version::of(artifact);
    let status = convert::status(record);

    let written = patch_status(ctx, &record.name, &version, &ArtifactStatus::default(), &status).await?;
    Ok(written.unwrap_or(version))
}

async fn patch_status(
    ctx: &QuotaContext,
    name: &str,
    version: &Version,
    before: &ArtifactStatus,
    after: &ArtifactStatus,
) -> Result<Option<Version>, Error> {
    let Some(patch) = diff::merge_patch(before, after) else {
        return Ok(None);
    };

    let written = ctx
        .writer
        .patch_status(&api(ctx), name, &version.resource_version, patch)
        .await?;
    Ok(Some(Version::of(&written)))
}

async fn remove(ctx: &QuotaContext, name: &str, version: Option<&Version>) -> Result<(), Error> {
    let Some(version) = version else {
        return Ok(());
    };

    // Mark first, because the watch event may arrive before the response.
    ctx.ledger.removing(&version.uid);
    let removed = ctx
        .writer
        .delete(
            &api(ctx),
            name,
            &version.uid,
            Some(&version.resource_version),
            PropagationPolicy::Background,
        )
        .await;
    if let Err(error) = removed {
        ctx.ledger.not_removed(&version.uid);
        return Err(error.into());
    }

    Ok(())
}

/// Recreates an Artifact that another client deleted.
pub async fn restore(ctx: &QuotaContext, record: Record) -> Result<(), Error> {
    let version = match api(ctx).get_opt(&record.name).await? {
        None => create(ctx, &record).await?,
        // An earlier attempt failed between its two requests.
        Some(existing) if existing.status.is_none() => write_first_status(ctx, &existing, &record).await?,
        // The list that omitted the Artifact was stale.
        Some(existing) => {
            ctx.record_seen(&existing);
            return Ok(());
        }
    };

    ctx.metrics.quota.restored();
    let change = Change::write(record);
    for namespace in ctx.ledger.wrote(&change, Some(version)) {
        ctx.queue_publish(namespace);
    }
    Ok(())
}
