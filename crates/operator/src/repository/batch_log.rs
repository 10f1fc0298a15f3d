//! Logs which snapshots each delete Job (a batch) was given and which it deleted, in ConfigMaps that are kept for
//! 24 hours in the operator's namespace (`docs/design.md` 3.6).
//!
//! The log is used to count recent deletions and to detect deleted snapshots that reappear. A batch is logged before
//! its Job is created, and its result before any finalizer is removed.

use crate::cache::keys::ObjectKey;
use crate::cache::naming::{name_repository, short_hash};
use crate::cache::views::RepositoryView;
use crate::context::{Context, Error};
use holdfast_api::names;
use holdfast_core::deletion::names::repository_label;
use holdfast_core::deletion::{DeleteReason, SubmittedDeletion};
use holdfast_protocol::work::Source;
use holdfast_runtime::read;
use holdfast_runtime::write::WriteError;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::ResourceExt;
use kube::api::{Api, ListParams, Patch, PropagationPolicy};
use kube::core::PartialObjectMeta;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

/// How long records are kept.
pub const TTL: SignedDuration = SignedDuration::from_hours(24);
/// Exceeds a delete Job's deadline of 10 minutes plus 1 second for each of 200 snapshots.
const MAX_JOB_DURATION: SignedDuration = SignedDuration::from_mins(20);

/// One snapshot in a batch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LogEntry {
    /// UID of the Snapshot object.
    pub uid: String,
    /// Namespace of the Snapshot object.
    pub namespace: String,
    /// Name of the Snapshot object.
    pub name: String,
    /// The snapshot's ID in the repository.
    pub snapshot: String,
    /// The user, host and path that were backed up.
    pub source: Source,
    /// When the backup started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_time: Option<Timestamp>,
    /// The [`DeleteReason`] that allowed the deletion.
    #[serde(default, rename = "why", skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// The contents of one ConfigMap.
pub(super) struct Record {
    pub repository: String,
    unique_id: String,
    written_at: Option<Timestamp>,
    entries: Vec<LogEntry>,
    pub confirmed_at: Option<Timestamp>,
    confirmed: BTreeSet<String>,
    /// UIDs of the backup Jobs that were still running when the delete Job finished.
    pub concurrent_backups: BTreeSet<String>,
}

impl Record {
    fn parse(map: &ConfigMap) -> Self {
        let text = |key: &str| {
            map.data
                .as_ref()
                .and_then(|d| d.get(key))
                .map_or("", String::as_str)
        };
        let uids = |key| text(key).split_terminator(',').map(str::to_owned).collect();
        Self {
            repository: text("repository").to_owned(),
            unique_id: text("uniqueId").to_owned(),
            written_at: text("writtenAt").parse().ok(),
            entries: serde_json::from_str(text("members")).unwrap_or_default(),
            confirmed_at: text("confirmedAt").parse().ok(),
            confirmed: uids("confirmed"),
            concurrent_backups: uids("beside"),
        }
    }
}

/// All records of one repository.
pub struct BatchLog(pub(super) Vec<Record>);

impl BatchLog {
    /// Reads the log from the API server.
    pub async fn load(ctx: &Context, unique_id: &str) -> Result<Self, Error> {
        // Fails on an undecodable ConfigMap, because skipping it would undercount recent deletions.
        let maps = api(ctx).list(&selector()).await?;
        let records = maps.iter().map(Record::parse);
        Ok(Self(records.filter(|r| r.unique_id == unique_id).collect()))
    }

    /// The deletions that count towards the sliding window: all but prunes and approved deletions, each once.
    #[must_use]
    pub fn unapproved_deletions(&self) -> Vec<SubmittedDeletion> {
        let exempt = [DeleteReason::OwnPrune, DeleteReason::Acknowledged].map(|r| Some(r.reason()));
        let mut latest = BTreeMap::new();
        for (record, written) in self.0.iter().filter_map(|r| Some((r, r.written_at?))) {
            for entry in &record.entries {
                if !exempt.contains(&entry.reason.as_deref()) {
                    let at = latest.entry(entry.uid.clone()).or_insert(written);
                    *at = written.max(*at);
                }
            }
        }
        latest
            .into_iter()
            .map(|(uid, at)| SubmittedDeletion { uid, at })
            .collect()
    }

    /// IDs that a Job may have deleted after `since`. A scan started then says nothing reliable about them.
    #[must_use]
    pub fn in_flight_since(&self, since: Timestamp) -> HashSet<String> {
        let cutoff = since.saturating_sub(MAX_JOB_DURATION).unwrap_or(since);
        let recent = self.0.iter().filter(|record| match record.confirmed_at {
            Some(at) => at >= since,
            None => record.written_at.is_none_or(|at| at >= cutoff),
        });
        let entries = recent.flat_map(|record| &record.entries);
        entries.map(|entry| entry.snapshot.clone()).collect()
    }

    /// The snapshots that were deleted, or are in a Job without a result yet, each with the time of its batch.
    pub fn submitted(&self) -> impl Iterator<Item = (&LogEntry, Timestamp)> {
        self.0.iter().flat_map(|record| {
            let entries = record.entries.iter();
            entries
                .filter(|entry| record.confirmed_at.is_none() || record.confirmed.contains(&entry.uid))
                .filter_map(|entry| Some((entry, record.written_at?)))
        })
    }

    /// The snapshots that a scan started at `started` must not list, by ID, each with the time at which its latest
    /// deletion was confirmed.
    #[must_use]
    pub fn deleted_before(&self, started: Timestamp) -> HashMap<&str, (&LogEntry, Timestamp)> {
        let in_flight = self.in_flight_since(started);
        let mut deleted = Vec::new();
        for (record, at) in self.0.iter().filter_map(|r| Some((r, r.confirmed_at?))) {
            let entries = record.entries.iter();
            let entries =
                entries.filter(|e| record.confirmed.contains(&e.uid) && !in_flight.contains(&e.snapshot));
            deleted.extend(entries.map(|entry| (entry.snapshot.as_str(), (entry, at))));
        }
        deleted.sort_by_key(|(_, (_, at))| *at);
        deleted.into_iter().collect()
    }
}

/// Logs a batch whose Job is about to be created, and deletes expired records.
pub async fn append(
    ctx: &Context,
    repository: &RepositoryView,
    job: &ObjectKey,
    entries: &[LogEntry],
    now: Timestamp,
) -> Result<(), Error> {
    write(ctx, repository, job, entries, now).await?;
    expire(ctx, now).await
}

/// Records, once, the Snapshot UIDs that the Job deleted and the UIDs of the backup Jobs still running.
pub async fn confirm(
    ctx: &Context,
    job: &ObjectKey,
    deleted: &[&str],
    backups: &[&str],
    now: Timestamp,
) -> Result<(), Error> {
    let name = batch_name(job);
    let map = api(ctx).get_opt(&name).await?;
    if !deleted.is_empty() && map.is_some_and(|map| Record::parse(&map).confirmed_at.is_none()) {
        let backups = (!backups.is_empty()).then(|| backups.join(","));
        let data = json!({ "confirmed": deleted.join(","), "confirmedAt": now, "beside": backups });
        let patch = Patch::Merge(json!({ "data": data }));
        ctx.writer.patch_unversioned(&api(ctx), &name, &patch).await?;
    }
    Ok(())
}

/// Deletes the records of all repositories that are older than [`TTL`].
pub async fn expire(ctx: &Context, now: Timestamp) -> Result<(), Error> {
    let api = ctx.api::<PartialObjectMeta<ConfigMap>>(&ctx.settings.namespace);
    for map in read::list(&api, &selector()).await? {
        let written = map
            .annotations()
            .get(names::WRITTEN_AT)
            .and_then(|text| text.parse().ok());
        let written = written.or(map.creation_timestamp().map(|t| t.0));
        if written.is_some_and(|at| now.duration_since(at) > TTL) {
            delete(ctx, &map).await?;
        }
    }
    Ok(())
}

async fn write(
    ctx: &Context,
    repository: &RepositoryView,
    job: &ObjectKey,
    entries: &[LogEntry],
    now: Timestamp,
) -> Result<(), Error> {
    let name = batch_name(job);
    let mut object = json!({
        "metadata": {
            "name": name,
            "namespace": ctx.settings.namespace,
            "labels": {
                names::MANAGED_BY_LABEL: names::MANAGED_BY,
                names::BATCH_JOURNAL_LABEL: repository_label(&repository.key),
            },
            "annotations": { names::WRITTEN_AT: now },
        },
        "data": {
            "repository": name_repository(&repository.key),
            "uniqueId": repository.unique_id().unwrap_or_default(),
            "job": job.to_string(),
            "writtenAt": now,
            "members": serde_json::to_string(entries)?,
        },
    });
    let (api, map) = (api(ctx), serde_json::from_value(object.clone())?);
    match ctx.writer.create(&api, &map).await {
        Err(WriteError::Conflict) => {
            // An earlier Job had the same name; its result does not apply to this one.
            for key in ["confirmed", "confirmedAt", "beside"] {
                object["data"][key] = json!(null);
            }
            let patch = Patch::Merge(object);
            ctx.writer.patch_unversioned(&api, &name, &patch).await?
        }
        result => result?,
    };
    Ok(())
}

async fn delete(ctx: &Context, map: &impl ResourceExt) -> Result<(), Error> {
    let (name, uid) = (map.name_any(), map.uid().unwrap_or_default());
    let background = PropagationPolicy::Background;
    match ctx.writer.delete(&api(ctx), &name, &uid, None, background).await {
        Err(WriteError::Conflict) => Ok(()),
        result => Ok(result?),
    }
}

fn api(ctx: &Context) -> Api<ConfigMap> {
    ctx.api(&ctx.settings.namespace)
}

fn selector() -> ListParams {
    ListParams::default().labels(names::BATCH_JOURNAL_LABEL)
}

fn batch_name(job: &ObjectKey) -> String {
    format!("{}{}", names::BATCH_JOURNAL_PREFIX, short_hash(&job.to_string()))
}
