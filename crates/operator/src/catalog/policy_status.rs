//! Reports in each SnapshotPolicy's status and events whether it adopted snapshots that a scan found in the
//! repository, and if not, why. Only changes are written.

use super::adopt::{PauseReason, PolicyReport};
use crate::cache::keys::ObjectKey;
use crate::context::{Context, Error};
use crate::repository_state::adoption::update_policy;
use holdfast_api::conditions::ConditionStatus;
use holdfast_api::policy::SnapshotPolicyStatus;
use holdfast_api::{SnapshotPolicy, conditions};
use holdfast_core::reasons::Reason;
use holdfast_runtime::condition_set::ConditionSet;
use jiff::Timestamp;
use kube::runtime::events::EventType;

/// Updates the policy's status and emits events. `adopted` is the number of Snapshots created for it.
pub async fn publish(ctx: &Context, report: &PolicyReport, adopted: usize) -> Result<(), Error> {
    let policy = &*report.policy;
    let now = ctx.clock.now();
    if adopted > 0 {
        let note =
            format!("{adopted} backups in the repository match this policy's source and were adopted.");
        event(ctx, policy, Reason::SnapshotsAdopted, &note, "ReviewAdoption").await;
    }

    let cached = policy.status.clone().unwrap_or_default();
    if with_report(cached.clone(), report, now) == cached {
        return Ok(());
    }

    let latest = update_policy(
        ctx,
        &ObjectKey::of(policy),
        |latest| latest.metadata.uid == policy.metadata.uid,
        |status| *status = with_report(status.clone(), report, now),
    )
    .await?;
    if let Some(latest) = latest {
        let before = latest.status.clone().unwrap_or_default();
        let after = with_report(before.clone(), report, now);
        emit_events(ctx, &latest, &before, &after).await;
    }
    Ok(())
}

async fn event(ctx: &Context, policy: &SnapshotPolicy, reason: Reason, note: &str, action: &str) {
    ctx.events
        .publish(policy, EventType::Normal, reason, note, action)
        .await;
}

/// Returns the status with the report applied.
#[must_use]
pub fn with_report(
    mut status: SnapshotPolicyStatus,
    report: &PolicyReport,
    now: Timestamp,
) -> SnapshotPolicyStatus {
    let skipped = i64::try_from(report.skipped).ok().filter(|n| *n > 0);
    if skipped.is_some() || status.adoption.is_some() {
        status.adoption.get_or_insert_default().skipped_by_retention = skipped;
    }

    let mut list = ConditionSet::new(&mut status.conditions, &report.policy.metadata, now);
    let kind = conditions::ADOPTION_CONFLICT;
    if !report.contested_with.is_empty() {
        let others: Vec<&str> = report.contested_with.iter().map(String::as_str).collect();
        let message = format!(
            "Existing backups in the repository are not adopted because they match both this policy \
             and {}. Set spec.adoption: Ignore on all but one of these policies.",
            others.join(", ")
        );
        list.set(kind, ConditionStatus::True, Reason::IdentityConflict, &message);
    } else {
        list.resolve(
            kind,
            "No other policy matches the backups that this policy can adopt.",
        );
    }

    let kind = conditions::ADOPTION_HELD;
    if let Some(paused) = &report.paused {
        let reason = Reason::AdoptionHeld;
        let message = pause_message(paused);
        list.set(kind, ConditionStatus::True, reason, &message);
    } else {
        list.resolve(kind, "Adoption of existing backups is not paused.");
    }
    status
}

fn pause_message(paused: &PauseReason) -> String {
    match paused {
        PauseReason::JournalIncomplete => {
            "Adoption of existing backups is paused: the record of retained backups is \
             incomplete. See the repository's JournalIncomplete condition."
                .to_owned()
        }
        PauseReason::StatusPending(key) | PauseReason::StatusLost(key) => format!(
            "Adoption of existing backups is paused: Snapshot {key} has no status, so its data could \
             be adopted without its deletion policy and pin. Restore its status, or delete it with \
             the skip-snapshot-cleanup annotation, then request a scan by changing the repository's \
             catalog-scan-requested-at annotation."
        ),
        PauseReason::Renamed(key) => format!(
            "Adoption of existing backups is paused: Snapshot {key} has no start time and its ID is \
             not in the repository, so its data may exist under a new ID. If the data is gone, delete \
             the Snapshot, then request a scan by changing the repository's catalog-scan-requested-at \
             annotation."
        ),
    }
}

fn skipped_count(status: &SnapshotPolicyStatus) -> Option<i64> {
    status.adoption.as_ref()?.skipped_by_retention
}

/// Emits one event per transition.
async fn emit_events(
    ctx: &Context,
    policy: &SnapshotPolicy,
    before: &SnapshotPolicyStatus,
    after: &SnapshotPolicyStatus,
) {
    if skipped_count(before).is_none()
        && let Some(count) = skipped_count(after)
    {
        let note = format!(
            "{count} backups in the repository were not adopted because this policy's retention \
             would prune them immediately. Their data is kept."
        );
        event(
            ctx,
            policy,
            Reason::AdoptionSkippedByRetention,
            &note,
            "ReviewRetention",
        )
        .await;
    }

    for (kind, reason, action) in [
        (
            conditions::ADOPTION_CONFLICT,
            Reason::IdentityConflict,
            "ReviewAdoption",
        ),
        (conditions::ADOPTION_HELD, Reason::AdoptionHeld, "ReviewSnapshots"),
    ] {
        if let Some(condition) = conditions::get(&after.conditions, kind)
            && condition.status == "True"
            && !conditions::is_true(&before.conditions, kind)
        {
            ctx.events.warn(policy, reason, &condition.message, action).await;
        }
    }
}
