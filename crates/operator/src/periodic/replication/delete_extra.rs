//! Decides which deletions in a repository may reach its off-site copy (`spec.sync.deleteExtra`).
//!
//! The log of Holdfast's own deletions expires after a day. Each RepositoryReplication therefore keeps the entries
//! that it has not applied yet in a ConfigMap in the operator's namespace. Losing an entry is safe: the deletion
//! then needs a user's approval.

use crate::cache::keys::ObjectKey;
use crate::cache::views::RepositoryView;
use crate::context::{Context, Error};
use crate::repository_state::batch_log::BatchLog;
use holdfast_api::{RepositoryReplication, conditions};
use holdfast_core::history::Place;
use holdfast_core::reasons::Reason;
use holdfast_protocol::replication::{DELETED_LIMIT, DeleteExtra, digest, snapshot_key};
use holdfast_runtime::store::{Key, Record};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A delete Job that was created this long before a run may have finished only after the run began.
const OVERLAP_SECONDS: i64 = 3_600;

/// The Unix time of each deletion that the copy may still lack, by [`snapshot_key`].
#[derive(Serialize, Deserialize)]
struct Deletions(BTreeMap<String, i64>);

impl Record for Deletions {
    const KIND: &'static str = "replication";
    const VERSION: u32 = 1;
}

/// Why nothing may be deleted from a copy of this repository now.
pub fn obstacle(ctx: &Context, source: &RepositoryView) -> Option<String> {
    if ctx.settings.deletions_paused {
        return Some("the Helm value deletions.paused is set".to_owned());
    }

    let queue = ctx.cache.queue_of(&source.key);
    for view in ctx.cache.repositories_of(&queue) {
        if view.holds_mass_deletion() {
            return Some(format!("a mass deletion in {} awaits approval", view.key));
        }
    }

    for policy in ctx.cache.policies_of(&queue) {
        let key = ObjectKey::of(&*policy);
        let verified = policy
            .status
            .as_ref()
            .and_then(|s| conditions::get(&s.conditions, conditions::VERIFIED));
        if verified.is_some_and(|c| c.reason == Reason::SnapshotsDamaged) {
            return Some(format!("verification of SnapshotPolicy {key} found damage"));
        }

        let snapshots = ctx.cache.snapshots_of_policy(&key);
        if let Some(view) = snapshots
            .iter()
            .find(|s| s.place() == Place::Vanished && ctx.cache.could_belong_to(s, &queue))
        {
            return Some(format!(
                "the data of Snapshot {} is missing from the source",
                view.key()
            ));
        }
    }

    None
}

/// Stores Holdfast's recent deletions and returns all that the copy may still lack. `None` without `deleteExtra`.
pub async fn record_deletions(
    ctx: &Context,
    replication: &RepositoryReplication,
    source: &RepositoryView,
) -> Result<Option<DeleteExtra>, Error> {
    if !replication.spec.sync.iter().any(|sync| sync.delete_extra) {
        return Ok(None);
    }

    let store = ctx.store::<Deletions>();
    let key = record_key(&ObjectKey::of(replication));
    let record = match store.get(&key).await {
        // An error would also stop the copying. Without the entries, their deletions only need approval.
        Err(error @ Error::Corrupt { .. }) => {
            tracing::warn!(%error, "discarding the record of deletions to replicate");
            store.delete(&key).await?;
            None
        }
        result => result?,
    };

    let stored = record.as_ref().map(|r| r.value.0.clone()).unwrap_or_default();
    let mut deleted = stored.clone();
    let log = BatchLog::load(ctx, source.unique_id().unwrap_or_default()).await?;
    for (entry, at) in log.submitted() {
        let snapshot = entry.start_time.map_or_else(
            || digest(&entry.snapshot),
            |start| snapshot_key(&entry.source, start),
        );
        let latest = deleted.entry(snapshot).or_default();
        *latest = at.as_second().max(*latest);
    }

    let last_applied_at = replication
        .status
        .as_ref()
        .and_then(|s| s.last_delete_extra_at)
        .map_or(0, Timestamp::as_second);
    deleted.retain(|_, at| *at > last_applied_at - OVERLAP_SECONDS);
    let deleted: BTreeMap<_, _> = deleted.into_iter().take(DELETED_LIMIT).collect();

    if deleted != stored {
        store
            .put(&key, record.as_ref(), &Deletions(deleted.clone()))
            .await?;
    }

    Ok(Some(DeleteExtra {
        withheld: false,
        deleted: deleted.into_keys().collect(),
    }))
}

/// Deletes the ConfigMap of a deleted RepositoryReplication.
pub async fn forget(ctx: &Context, key: &ObjectKey) -> Result<(), Error> {
    ctx.store::<Deletions>().delete(&record_key(key)).await
}

fn record_key(replication: &ObjectKey) -> Key {
    Key::new("", replication.to_string())
}
