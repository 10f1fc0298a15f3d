//! Writes the phase and conditions of a Repository or ClusterRepository.

use super::decide::phase;
use super::observe::RepositoryFacts;
use super::reason::RepositoryReason;
use crate::context::{Context, Error};
use crate::repository_state::status;
use holdfast_api::conditions::{
    self, BOOTSTRAPPED, ConditionStatus, MAINTENANCE_CONFIGURED, SHARED_REPOSITORY,
};
use holdfast_api::repository::{RepositoryPhase, RepositoryStatus};
use holdfast_core::reasons::Reason;
use holdfast_protocol::outcome::{Expiring, SOURCE_LIMIT};
use holdfast_runtime::condition_set::{ConditionSet, State};
use jiff::Timestamp;

/// Updates the status, and emits a Warning event when the repository becomes degraded or failed.
pub async fn write(
    ctx: &Context,
    facts: &RepositoryFacts,
    reason: RepositoryReason,
    message: &str,
    now: Timestamp,
    change: impl FnOnce(&mut RepositoryStatus),
) -> Result<(), Error> {
    let view = &facts.view;
    let updated = status::update(ctx, view, |status| {
        change(status);
        set_phase_and_conditions(status, facts, reason, message, now);
        super::index_blobs::set_condition(status, view, now);
    })
    .await?;

    super::index_blobs::warn_once(ctx, view, &updated.status).await;
    if updated.status.phase == view.status.phase {
        return Ok(());
    }

    let action = match updated.status.phase {
        Some(RepositoryPhase::Degraded) => "CheckBackend",
        Some(RepositoryPhase::Failed) => "FixSpec",
        _ => return Ok(()),
    };
    ctx.events.warn(view, reason.reason(), message, action).await;
    Ok(())
}

/// Reports whether kopia's own retention policies would expire this cluster's snapshots. `None` changes
/// nothing.
pub fn set_kopia_retention(list: &mut ConditionSet<'_>, found: Option<&Expiring>) {
    let Some(Expiring { sources, first }) = found else {
        return;
    };
    if *sources == 0 {
        list.clear(conditions::KOPIA_RETENTION_ENABLED);
        return;
    }

    let mut message = format!(
        "kopia retention policies stored in the repository apply to {sources} of this cluster's \
         backup sources, including {first}. Any other kopia client that backs up such a source or runs \
         `kopia snapshot expire` will delete older backups. Holdfast disables this for each source at \
         its next backup."
    );
    // A truncated name would identify a different source.
    if first.chars().count() < SOURCE_LIMIT {
        // The name is untrusted and will be pasted into a shell.
        let quoted = first.replace('\'', r"'\''");
        message.push_str(&format!(
            " To disable it now: kopia policy set '{quoted}' --keep-latest=2147483647 --keep-hourly=0 \
             --keep-daily=0 --keep-weekly=0 --keep-monthly=0 --keep-annual=0"
        ));
    }

    let kind = conditions::KOPIA_RETENTION_ENABLED;
    let reason = Reason::KopiaRetentionEnabled;
    list.set(kind, ConditionStatus::True, reason, &message);
}

/// Reports an error from applying `spec.parameters`, or clears the condition.
pub fn set_parameters_rejected(list: &mut ConditionSet<'_>, error: Option<&str>) {
    let kind = conditions::PARAMETERS_REJECTED;
    let Some(cause) = error else {
        list.clear(kind);
        return;
    };

    let message = format!(
        "Cannot apply or verify spec.parameters: {}. Backups continue, and every health probe retries.",
        cause.trim_end_matches('.')
    );
    list.set(kind, ConditionStatus::True, Reason::InvalidSpec, &message);
}

fn set_phase_and_conditions(
    status: &mut RepositoryStatus,
    facts: &RepositoryFacts,
    reason: RepositoryReason,
    message: &str,
    now: Timestamp,
) {
    let connected = reason == RepositoryReason::Connected;
    let connected_before = status.unique_id.is_some();
    status.phase = Some(phase(reason, status.unique_id.as_ref()));
    status.observed_generation = facts.view.metadata.generation;
    status.backend = Some(facts.view.storage().name().to_owned());
    status.allowed_namespace_count = facts.allowed_namespaces;

    let state = if connected || (reason == RepositoryReason::Suspended && facts.view.spec.suspend) {
        State::Ready
    } else if reason.is_stalled() {
        State::Stalled
    } else {
        State::Reconciling
    };

    let first_report = !connected_before && conditions::get(&status.conditions, BOOTSTRAPPED).is_none();
    let attempt_failed =
        reason.is_unreachable() || (reason.is_stalled() && reason != RepositoryReason::InvalidSpec);
    let mut list = ConditionSet::new(&mut status.conditions, &facts.view.metadata, now);
    list.set_state(state, reason.reason(), message);
    if connected || attempt_failed || first_report {
        list.set(BOOTSTRAPPED, connected.into(), reason.reason(), message);
    }

    if connected_before {
        let report = facts.maintenance.with_owner(status.maintenance_owner.as_ref());
        list.set(
            MAINTENANCE_CONFIGURED,
            report.is_configured.into(),
            report.reason,
            &report.message,
        );
    }
    set_storage_at_risk(&mut list, facts);
    set_shared(&mut list, facts);
}

fn set_storage_at_risk(list: &mut ConditionSet<'_>, facts: &RepositoryFacts) {
    if let Some(volume) = &facts.volume_at_risk {
        let message = format!(
            "Deleting namespace {} or the repository's PVC would destroy all backups. To keep the volume: \
             kubectl patch pv {volume} -p '{{\"spec\":{{\"persistentVolumeReclaimPolicy\":\"Retain\"}}}}'",
            facts.namespace
        );
        list.set(
            conditions::STORAGE_AT_RISK,
            ConditionStatus::True,
            Reason::ReclaimPolicyDelete,
            &message,
        );
    } else {
        list.clear(conditions::STORAGE_AT_RISK);
    }
}

fn set_shared(list: &mut ConditionSet<'_>, facts: &RepositoryFacts) {
    if let Some(message) = facts.overlap_message() {
        list.set(
            SHARED_REPOSITORY,
            ConditionStatus::True,
            Reason::OverlappingPrefix,
            &message,
        );
    } else if facts.shared_with.is_empty() {
        list.clear(SHARED_REPOSITORY);
    } else {
        let others = facts.shared_with.join(", ");
        let message = format!(
            "This object points to the same storage as {others}. Their backup deletions are \
             counted together, against the strictest mass-deletion threshold."
        );
        list.set(
            SHARED_REPOSITORY,
            ConditionStatus::True,
            Reason::SamePhysicalRepository,
            &message,
        );
    }
}
