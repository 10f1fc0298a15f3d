//! Warns when a kopia repository has so many index blobs that connecting becomes slow. Backups continue.

use crate::cache::views::RepositoryView;
use crate::context::Context;
use holdfast_api::conditions::{self, ConditionStatus, INDEX_BLOB_HEALTH};
use holdfast_api::repository::{Health, RepositoryStatus};
use holdfast_core::reasons::Reason;
use holdfast_runtime::condition_set::ConditionSet;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

const DEFAULT_THRESHOLD: u32 = 1_000;

pub fn set_condition(status: &mut RepositoryStatus, view: &RepositoryView, now: Timestamp) {
    let Health {
        index_blob_warn_threshold: configured,
        probe: _, // Read by `access::probe`.
    } = view.spec.health.clone().unwrap_or_default();
    let threshold = u64::from(configured.unwrap_or(DEFAULT_THRESHOLD));
    let count = status
        .storage_stats
        .as_ref()
        .and_then(|stats| stats.index_blob_count);

    let mut list = ConditionSet::new(&mut status.conditions, &view.metadata, now);
    match count {
        None => list.clear(INDEX_BLOB_HEALTH),
        Some(_) if threshold == 0 => list.clear(INDEX_BLOB_HEALTH),
        Some(count) if count > threshold => {
            let message = format!(
                "The repository has {count} index blobs, more than spec.health.indexBlobWarnThreshold \
                 ({threshold}), which slows down every Job. Check that maintenance runs, or lower \
                 spec.parameters.epoch.minDuration."
            );
            list.set(
                INDEX_BLOB_HEALTH,
                ConditionStatus::False,
                Reason::TooManyIndexBlobs,
                &message,
            );
        }
        Some(_) => list.set(
            INDEX_BLOB_HEALTH,
            ConditionStatus::True,
            Reason::BelowThreshold,
            &format!("The repository has at most {threshold} index blobs."),
        ),
    }
}

fn exceeded_condition(status: &RepositoryStatus) -> Option<&Condition> {
    conditions::get(&status.conditions, INDEX_BLOB_HEALTH)
        .filter(|condition| condition.reason == Reason::TooManyIndexBlobs)
}

/// Emits an event if the count has just crossed the threshold.
pub async fn warn_once(ctx: &Context, before: &RepositoryView, after: &RepositoryStatus) {
    if exceeded_condition(&before.status).is_none()
        && let Some(condition) = exceeded_condition(after)
    {
        ctx.events
            .warn(
                before,
                Reason::TooManyIndexBlobs,
                &condition.message,
                "CheckMaintenance",
            )
            .await;
    }
}
