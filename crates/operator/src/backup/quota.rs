//! Makes a backup wait while its namespace's backup quota is used up
//! (`docs/design/quota.md#snapshot-admission`).
//!
//! Retention prunes only after a new backup succeeds. The snapshots that the backup will replace therefore do not count
//! against it; otherwise a policy that exactly fills its quota would never run again.

use super::observe::BackupInputs;
use super::verdict;
use crate::cache::views::{RepositoryView, SnapshotView};
use crate::cache::{Term, keys};
use crate::context::Context;
use crate::identity;
use crate::jobs::{StartError, blocked};
use crate::repository_state::{scan, usage};
use crate::retention::decide;
use crate::targets;
use holdfast_api::names;
use holdfast_api::shared::Identity;
use holdfast_api::snapshot::{RecordedSnapshot, Resolved, SnapshotPhase, Timing};
use holdfast_core::health::MAX_WAIT;
use holdfast_core::reasons::Reason;
use holdfast_protocol::work::SourceId;
use holdfast_quota_core::admission::{Decision, RejectReason};
use holdfast_quota_core::snapshots::Run;
use holdfast_quota_core::{Dimension, Location, amount};
use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeSet;
use std::sync::Arc;

/// How long backups under a quota can go on without a scan checking their reported results.
const SCAN_INTERVAL: SignedDuration = SignedDuration::from_hours(24);

/// Reserves quota for the backup, unless no limit is enforced or the backup is already running.
///
/// # Errors
/// Blocks with `QuotaExceeded` at a limit, and with `QuotaUnknown` while the usage or the limit is unknown, or
/// for up to 30 minutes while a running backup, a deletion or a prune is about to make room.
pub async fn admit(ctx: &Context, view: &SnapshotView, inputs: &BackupInputs) -> Result<(), StartError> {
    let Some(quota) = ctx.quota.get() else {
        return Ok(());
    };

    let namespace = view.key().namespace;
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

    let Predecessors { replaces, previous } = predecessors(ctx, view, inputs);
    let mut run = Run {
        snapshot: usage::fact(&ctx.cache, view),
        replaces,
        previous,
    };
    let mut decision = quota.admit(&namespace, run.clone());
    if decision.exceeds_quota() {
        // Finding the spare backups reads the whole namespace, so it is left to the verdict, which is cached.
        let spare = verdict::of(ctx, quota.as_ref(), view, &inputs.repository).spare;
        if !spare.is_empty() {
            run.replaces.extend(spare);
            decision = quota.admit(&namespace, run);
        }
    }
    let exceeds_quota = decision.exceeds_quota();
    match decision {
        Decision::Admit(_) | Decision::AlreadyExists => Ok(()),
        Decision::Reject { reason, message, .. } if exceeds_quota => {
            let created = view.metadata.creation_timestamp.as_ref().map(|time| time.0);
            if let Some(created) = created {
                // The usage may be an estimate that a measurement lowers.
                request_scan(ctx, &inputs.repository, created).await;
            }

            let mut cause = Reason::QuotaExceeded;
            // Nobody should delete data because of a charge that may be too high.
            let verdict = if reason == RejectReason::UsageEstimated {
                "The usage is an estimate that can be too high. Wait a few minutes until Holdfast has measured it. If \
                 the estimate remains, a repository has a problem, which `kubectl holdfast doctor` reports.".to_owned()
            } else if view.is_safety_backup() {
                // Its allowance is at least one limit's worth.
                let limits = quota.limits(&namespace).into_iter();
                let full = limits.filter(|(dimension, usage)| {
                    *dimension == Dimension::Size && usage.used / 2 >= usage.limit
                });
                let needed = full.map(|(_, usage)| usage.used / 2 + 1).max();
                format!(
                    "Deleting backups makes no room for a safety backup while they are in the recycle bin. An administrator \
                     can raise the limit{}.",
                    needed.map_or_else(String::new, |bytes| format!(
                        " to {}",
                        amount::sufficient_bytes(bytes)
                    ))
                )
            } else {
                let explanation = verdict::of(ctx, quota.as_ref(), view, &inputs.repository);
                for (key, since) in &explanation.unmeasured {
                    if let Some(repository) = ctx.cache.repository(key) {
                        request_scan(ctx, &repository, *since).await;
                    }
                }
                let is_recent = created > Some(ctx.clock.now() - MAX_WAIT);
                if explanation.is_wait && is_recent && !inputs.repository.holds_mass_deletion() {
                    cause = Reason::QuotaUnknown;
                }
                explanation.text
            };
            let message = format!("The backup is waiting for quota. {message}. {verdict}");
            Err(blocked(cause, message))
        }
        Decision::Reject { message, .. } => Err(blocked(
            Reason::QuotaUnknown,
            format!("The backup is waiting and is retried automatically: {message}."),
        )),
    }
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

/// The stored snapshots that affect the admission of a backup.
#[derive(Default)]
struct Predecessors {
    /// The data that retention deletes because of this backup. Prunes that keep the data are left out, and so are prunes
    /// that are due anyway: a tenant could cancel those as soon as the backup has started.
    replaces: BTreeSet<Location>,
    /// The newest snapshot of the backup's source.
    previous: Option<Location>,
}

/// Evaluates retention without and with the backup.
fn predecessors(ctx: &Context, view: &SnapshotView, inputs: &BackupInputs) -> Predecessors {
    if ctx.settings.deletions_paused {
        return Predecessors::default();
    }
    let Some(key) = view.policy() else {
        return Predecessors::default();
    };
    let Some(policy) = ctx.cache.policy(&key) else {
        return Predecessors::default();
    };

    // Retention treats each source separately, and all PVCs of a policy may be waiting.
    let pvc = inputs.source.pvc();
    let targets = targets::of_pvc(&policy, pvc);
    let source = identity::source_of(&inputs.identity, &inputs.policy);
    let mut related = ctx.cache.snapshots_with([
        Term::Source([&key.namespace, &source.username, &source.hostname, &source.path]),
        Term::Pvc(&key.namespace, pvc),
    ]);
    related.retain(|other| other.policy().as_ref() == Some(&key));

    let now = ctx.clock.now();
    let mut facts = decide::observe_targets(&ctx.cache, &key, policy, targets, related);
    let before = decide::decide(&facts, now);
    let due: BTreeSet<&str> = before.prune.iter().map(|prune| prune.view.uid()).collect();
    facts
        .snapshots
        .retain(|other| other.uid() != view.uid() && !due.contains(other.uid()));

    let next = succeeded(view, inputs, source, now);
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
    let replaces = pruned
        .filter(|view| view.deletes_data() && view.annotation(names::SKIP_SNAPSHOT_CLEANUP).is_none())
        .filter_map(|view| Some(usage::stored(&ctx.cache, &view)?.at))
        .collect();

    Predecessors {
        replaces,
        previous: previous.map(|stored| stored.at),
    }
}

/// The Snapshot as retention would see it if the backup succeeded now.
fn succeeded(view: &SnapshotView, inputs: &BackupInputs, source: SourceId, now: Timestamp) -> SnapshotView {
    let mut succeeded = view.clone();
    let status = succeeded.status.get_or_insert_default();
    status.phase = Some(SnapshotPhase::Succeeded);
    status.timing = Some(Timing {
        end_time: Some(now),
        ..Timing::default()
    });
    status.resolved = Some(Resolved {
        repository: Some(keys::reference_to(&inputs.repository.key)),
        unique_id: inputs.repository.unique_id().cloned(),
        ..Resolved::default()
    });

    status.snapshot = Some(RecordedSnapshot {
        kopia_snapshot_id: view.uid().into(),
        identity: Some(Identity {
            username: source.username,
            hostname: source.hostname,
            source_path: source.path,
        }),
        description: None,
    });
    succeeded
}
