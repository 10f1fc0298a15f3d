//! Logs which snapshots each delete Job (a batch) was given and which it deleted, in ConfigMaps that are kept for
//! 24 hours in the operator's namespace (`docs/design/deletion.md#reappeared-backups`).
//!
//! The log is used to replicate deletions and to detect deleted snapshots that reappear. A batch is logged before
//! its Job is created, and its result before any finalizer is removed.

use crate::cache::keys::ObjectKey;
use crate::cache::views::RepositoryView;
use crate::context::{Context, Error};
use holdfast_protocol::ids::{RepositoryId, SnapshotId};
use holdfast_protocol::work::SourceId;
use holdfast_runtime::store::{Key, Record};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeSet, HashMap, HashSet};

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
    pub snapshot: SnapshotId,
    /// The user, host and path that were backed up.
    #[serde(deserialize_with = "holdfast_protocol::work::LenientSourceId::deserialize")]
    pub source: SourceId,
    /// When the backup started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_time: Option<Timestamp>,
}

/// A snapshot that a Job has deleted.
pub struct ConfirmedDeletion<'a> {
    pub entry: &'a LogEntry,
    pub confirmed_at: Timestamp,
}

/// One delete Job, stored under the repository's unique ID and the Job's name.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Batch {
    submitted_at: Timestamp,
    entries: Vec<LogEntry>,
    /// Unset until the Job has reported a result for each snapshot.
    #[serde(skip_serializing_if = "Option::is_none")]
    confirmed_at: Option<Timestamp>,
    /// UIDs of the Snapshots whose data the Job deleted.
    confirmed: BTreeSet<String>,
}

impl Record for Batch {
    const KIND: &'static str = "batch";
    const VERSION: u32 = 1;
}

impl Batch {
    /// The snapshots that the Job deleted, or all of them while it has no result.
    fn possibly_deleted(&self) -> impl Iterator<Item = &LogEntry> {
        let entries = self.entries.iter();
        entries.filter(|entry| self.confirmed_at.is_none() || self.confirmed.contains(&entry.uid))
    }
}

/// All records of one repository.
pub struct BatchLog(Vec<Batch>);

impl BatchLog {
    /// Reads the log from the API server. Fails on a corrupt record, because skipping it would hide recent deletions.
    pub async fn load(ctx: &Context, unique_id: &RepositoryId) -> Result<Self, Error> {
        let records = ctx.store::<Batch>().list(unique_id).await?;
        Ok(Self(records.into_iter().map(|record| record.value).collect()))
    }

    /// IDs that a Job may have deleted after `since`. A scan started then says nothing reliable about them.
    #[must_use]
    pub fn in_flight_since(&self, since: Timestamp) -> HashSet<SnapshotId> {
        let cutoff = since.saturating_sub(MAX_JOB_DURATION).unwrap_or(since);
        let recent = self.0.iter().filter(|record| match record.confirmed_at {
            Some(at) => at >= since,
            None => record.submitted_at >= cutoff,
        });
        let entries = recent.flat_map(Batch::possibly_deleted);
        entries.map(|entry| entry.snapshot.clone()).collect()
    }

    /// The snapshots that were deleted, or are in a Job without a result yet, each with the time of its batch.
    pub fn submitted(&self) -> impl Iterator<Item = (&LogEntry, Timestamp)> {
        self.0.iter().flat_map(|record| {
            let entries = record.possibly_deleted();
            entries.map(|entry| (entry, record.submitted_at))
        })
    }

    /// The latest deletion of each snapshot that a scan started at `started` must not list, by snapshot ID.
    #[must_use]
    pub fn deleted_before(&self, started: Timestamp) -> HashMap<&SnapshotId, ConfirmedDeletion<'_>> {
        let in_flight = self.in_flight_since(started);
        let mut deleted = Vec::new();
        for record in &self.0 {
            let Some(confirmed_at) = record.confirmed_at else {
                continue;
            };
            let entries = record
                .possibly_deleted()
                .filter(|e| !in_flight.contains(&e.snapshot));
            deleted.extend(entries.map(|entry| ConfirmedDeletion { entry, confirmed_at }));
        }

        deleted.sort_by_key(|deletion| deletion.confirmed_at);
        deleted
            .into_iter()
            .map(|deletion| (&deletion.entry.snapshot, deletion))
            .collect()
    }
}

/// Logs a batch whose Job is about to be created, and deletes expired records.
pub async fn append(
    ctx: &Context,
    repository: &RepositoryView,
    job: &ObjectKey,
    entries: Vec<LogEntry>,
    now: Timestamp,
) -> Result<(), Error> {
    let batch = Batch {
        submitted_at: now,
        entries,
        confirmed_at: None,
        confirmed: BTreeSet::new(),
    };

    let store = ctx.store();
    let key = Key::new(repository.unique_id().unwrap_or_default(), job.to_string());
    // If an earlier Job had the same name, its result does not apply to this one.
    let earlier = store.get(&key).await?;
    store.put(&key, earlier.as_ref(), &batch).await?;
    expire(ctx, now).await
}

/// Records, once, the Snapshot UIDs that the Job deleted.
pub async fn confirm(
    ctx: &Context,
    unique_id: &RepositoryId,
    job: &ObjectKey,
    deleted: &[&str],
    now: Timestamp,
) -> Result<(), Error> {
    let store = ctx.store::<Batch>();
    let key = Key::new(unique_id, job.to_string());
    let record = store.get(&key).await?;
    let Some(mut record) = record.filter(|r| r.value.confirmed_at.is_none()) else {
        return Ok(());
    };

    record.value.confirmed_at = Some(now);
    record.value.confirmed = deleted.iter().map(ToString::to_string).collect();
    store.put(&key, Some(&record), &record.value).await
}

/// Deletes the records of all repositories that have not changed for [`TTL`].
pub async fn expire(ctx: &Context, now: Timestamp) -> Result<(), Error> {
    ctx.store::<Batch>().expire(now - TTL, |_| false).await
}
