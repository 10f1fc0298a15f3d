//! Makes a backup wait while its namespace's backup quota is used up
//! (`docs/design/quota.md#snapshot-admission`).
//!
//! Retention prunes only after a new backup succeeds. The snapshots that the backup will replace therefore do not count
//! against it; otherwise a policy that exactly fills its quota would never run again.

use super::observe::BackupInputs;
use crate::cache::keys;
use crate::cache::views::{RepositoryView, SnapshotView};
use crate::context::Context;
use crate::identity;
use crate::jobs::{StartError, blocked};
use crate::repository_state::{scan, usage};
use crate::retention::decide;
use holdfast_api::bin::Cause;
use holdfast_api::shared::Identity;
use holdfast_api::snapshot::{RecordedSnapshot, Resolved, SnapshotPhase, Timing};
use holdfast_api::{conditions, names};
use holdfast_core::reasons::Reason;
use holdfast_quota_core::Location;
use holdfast_quota_core::admission::{Decision, RejectReason};
use holdfast_quota_core::snapshots::{Run, location};
use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeSet;
use std::sync::Arc;

/// How long backups under a quota can go on without a scan checking their reported results.
const SCAN_INTERVAL: SignedDuration = SignedDuration::from_hours(24);

/// Reserves quota for the backup, or returns the reason to wait.
pub async fn admit(ctx: &Context, view: &SnapshotView, inputs: &BackupInputs) -> Result<(), StartError> {
    let (Some(quota), namespace) = (ctx.quota.get(), view.key().namespace) else {
        return Ok(());
    };
    let limited = quota.is_limited(&namespace);
    if limited == Some(true) {
        request_scan(ctx, &inputs.repository, ctx.clock.now() - SCAN_INTERVAL).await;
    }
    // A running backup holds its reservation while it prepares its Job. Rejecting it now would discard its
    // VolumeSnapshot and repeat its hooks.
    let admitted = view.phase() == Some(SnapshotPhase::Running);
    if admitted || !ctx.settings.quota.enforcement || limited == Some(false) {
        return Ok(());
    }
    if limited.is_none() {
        return Err(blocked(
            Reason::QuotaUnknown,
            "Waiting for the operator to list ResourceQuotas.",
        ));
    }
    let (replaces, previous) = replaced_snapshots(ctx, view, inputs);
    let note = if replaces.is_empty() {
        ""
    } else {
        " The usage shown allows for the snapshots that retention will prune after this backup."
    };
    let run = Run {
        snapshot: usage::fact(&ctx.cache, view),
        replaces,
        previous,
    };
    match quota.admit(&namespace, run) {
        Decision::Admit(_) | Decision::AlreadyExists => Ok(()),
        Decision::Reject {
            reason: RejectReason::ExceededQuota,
            message,
            ..
        } => {
            if let Some(created) = &view.metadata.creation_timestamp {
                // The usage may be an estimate that a measurement lowers.
                request_scan(ctx, &inputs.repository, created.0).await;
            }
            // The message names only the exceeded limits.
            let size_exceeded = message.contains(names::QUOTA_SIZE);
            let advice = advice(ctx, &namespace, &inputs.repository, size_exceeded);
            let message = format!(
                "The backup is waiting: {message}.{note} {advice} For details: kubectl holdfast quota -n {namespace}"
            );
            Err(blocked(Reason::QuotaExceeded, message))
        }
        Decision::Reject { message, .. } => Err(blocked(
            Reason::QuotaUnknown,
            format!("The backup is waiting and is retried automatically: {message}."),
        )),
    }
}

/// Says how much of the exceeded limit is used by the recycle bin, and how to free quota.
fn advice(ctx: &Context, namespace: &str, repository: &RepositoryView, size_exceeded: bool) -> String {
    let mut text = String::new();
    let mut entries = ctx.cache.bin_entries_in(namespace);
    // Routine prunes count only toward the size limit.
    entries.retain(|entry| size_exceeded || entry.spec.cause != Cause::Routine);
    if let Some(quota) = ctx.quota.get().filter(|_| !entries.is_empty()) {
        let binned = entries.iter().map(|entry| &entry.spec.snapshot);
        let locations = Vec::from_iter(binned.map(|snapshot| location(&snapshot.unique_id, &snapshot.id)));
        let expiring = entries.iter().filter(|entry| entry.hold().is_none());
        let next = expiring.map(|entry| entry.spec.expires_at).min();
        let next = next.map_or_else(
            || "none expires without approval".to_owned(),
            |at| format!("the next expires at {at}"),
        );
        let size = if size_exceeded {
            format!(
                "{} in ",
                holdfast_core::units::bytes(quota.charged(namespace, &locations))
            )
        } else {
            String::new()
        };
        text = format!(
            "The recycle bin's share is {size}{} deleted snapshot{}; {next}. ",
            entries.len(),
            if entries.len() == 1 { "" } else { "s" }
        );
    }
    if conditions::is_true(&repository.status.conditions, conditions::MASS_DELETION_HELD) {
        text.push_str("The repository has held deletions, which free no quota until they are approved. ");
    }
    text.push_str("Delete Snapshots, shorten retention or raise the limit.");
    if !entries.is_empty() || repository.reported_window().is_positive() {
        text.push_str(
            " Deleted snapshots stay charged until they expire or an approver runs kubectl holdfast purge.",
        );
    }
    text
}

/// Requests a scan if the last one predates `since`. A tenant can falsify or suppress a backup's result, and periodic
/// scans are optional.
async fn request_scan(ctx: &Context, repository: &RepositoryView, since: Timestamp) {
    let now = ctx.clock.now();
    let catalog = repository.status.catalog.as_ref();
    let last = catalog
        .filter(|c| !scan::is_imminent(ctx, c, now))
        .and_then(|c| c.last_refresh_at);
    if last.is_some_and(|at| at < since)
        && let Err(error) = scan::request(ctx, repository, now).await
    {
        tracing::debug!(repository = %repository.key, %error, "cannot request a scan; the next backup retries");
    }
}

/// The data that retention deletes because of this backup. Prunes that keep the data are left out, and so
/// are prunes that are due anyway: a tenant could cancel those as soon as the backup has started. Also returns the
/// newest snapshot of the backup's source.
fn replaced_snapshots(
    ctx: &Context,
    view: &SnapshotView,
    inputs: &BackupInputs,
) -> (BTreeSet<Location>, Option<Location>) {
    let policy = view.policy().and_then(|key| Some((ctx.cache.policy(&key)?, key)));
    let Some((policy, key)) = policy.filter(|_| !ctx.settings.deletions_paused) else {
        return Default::default();
    };
    let now = ctx.clock.now();
    let mut facts = decide::observe(&ctx.cache, &key, policy);
    let before = decide::decide(&facts, now);
    let due: BTreeSet<&str> = before.prune.iter().map(|prune| prune.view.uid()).collect();
    facts
        .snapshots
        .retain(|other| other.uid() != view.uid() && !due.contains(other.uid()));
    let next = succeeded(view, inputs, now);
    let previous = facts
        .snapshots
        .iter()
        .filter(|other| {
            other.source() == next.source() && other.recorded_repository() == next.recorded_repository()
        })
        .filter_map(|other| usage::stored(&ctx.cache, other))
        .max_by_key(|stored| stored.snapshot.taken_at);
    facts.snapshots.push(Arc::new(next));
    let pruned = decide::decide(&facts, now)
        .prune
        .into_iter()
        .map(|prune| prune.view);
    let replaced = pruned
        .filter(|view| view.deletes_data() && view.annotation(names::SKIP_SNAPSHOT_CLEANUP).is_none())
        .filter_map(|view| Some(usage::stored(&ctx.cache, &view)?.at))
        .collect();
    (replaced, previous.map(|stored| stored.at))
}

/// The Snapshot as retention would see it if the backup succeeded now.
fn succeeded(view: &SnapshotView, inputs: &BackupInputs, now: Timestamp) -> SnapshotView {
    let source = identity::source_of(&inputs.identity, &inputs.policy);
    let mut succeeded = view.clone();
    let status = succeeded.status.get_or_insert_default();
    status.phase = Some(SnapshotPhase::Succeeded);
    status.timing = Some(Timing {
        end_time: Some(now),
        ..Timing::default()
    });
    status.resolved = Some(Resolved {
        repository: Some(keys::reference_to(&inputs.repository.key)),
        unique_id: inputs.repository.unique_id().map(str::to_owned),
        ..Resolved::default()
    });
    status.snapshot = Some(RecordedSnapshot {
        kopia_snapshot_id: view.uid().to_owned(),
        identity: Some(Identity {
            username: source.username,
            hostname: source.hostname,
            source_path: source.path,
        }),
        description: None,
    });
    succeeded
}
