//! Makes a backup wait while its namespace's backup quota is used up
//! (`docs/design/quota.md#snapshot-admission`).
//!
//! Retention prunes only after a new backup succeeds. The snapshots that the backup will replace therefore do not count
//! against it; otherwise a policy that exactly fills its quota would never run again.

use super::observe::BackupInputs;
use crate::cache::keys;
use crate::cache::unmanaged::{self, Advice};
use crate::cache::views::{RepositoryView, SnapshotView};
use crate::context::Context;
use crate::identity;
use crate::jobs::{StartError, blocked};
use crate::repository_state::{scan, usage};
use crate::retention::decide;
use holdfast_api::names;
use holdfast_api::shared::Identity;
use holdfast_api::snapshot::{RecordedSnapshot, Resolved, SnapshotPhase, Timing};
use holdfast_core::command::Command;
use holdfast_core::reasons::Reason;
use holdfast_core::units;
use holdfast_quota_core::Location;
use holdfast_quota_core::admission::{Decision, RejectReason};
use holdfast_quota_core::snapshots::Run;
use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt as _;
use std::collections::BTreeSet;
use std::sync::Arc;

/// How long backups under a quota can go on without a scan checking their reported results.
const SCAN_INTERVAL: SignedDuration = SignedDuration::from_hours(24);

/// Maximum objects that a message names.
const MAX_NAMES: usize = 10;
/// Maximum groups of unmanaged backups that a message describes.
const MAX_GROUPS: usize = 3;

/// Reserves quota for the backup, unless no limit is enforced or the backup is already running.
///
/// # Errors
/// Blocks with `QuotaExceeded` at a limit, and with `QuotaUnknown` while the usage or the limit is unknown.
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
    let run = Run {
        snapshot: usage::fact(&ctx.cache, view),
        replaces,
        previous,
    };
    let decision = quota.admit(&namespace, run);
    let exceeds_quota = decision.exceeds_quota();
    match decision {
        Decision::Admit(_) | Decision::AlreadyExists => Ok(()),
        Decision::Reject { reason, message, .. } if exceeds_quota => {
            if let Some(created) = &view.metadata.creation_timestamp {
                // The usage may be an estimate that a measurement lowers.
                request_scan(ctx, &inputs.repository, created.0).await;
            }

            let (subject, remedy) = if reason == RejectReason::RecycleBinFull {
                ("the recycle bin to be emptied", bin_remedy(ctx, &namespace))
            } else if reason == RejectReason::ExceededQuota {
                ("quota", pin_remedy(ctx, &namespace))
            } else {
                ("quota", None)
            };
            let remedy = remedy
                .unwrap_or_else(|| format!("For details: {}", Command::new("quota").namespace(&namespace)));
            // Nobody should delete data because of a charge that may be too high.
            let unmanaged = if reason == RejectReason::UsageEstimated {
                String::new()
            } else {
                describe_unmanaged(ctx, &namespace, quota.repositories_with_unmanaged(&namespace))
            };
            let message = format!("The backup is waiting for {subject}: {message}. {unmanaged}{remedy}");
            Err(blocked(Reason::QuotaExceeded, message))
        }
        Decision::Reject { message, .. } => Err(blocked(
            Reason::QuotaUnknown,
            format!("The backup is waiting and is retried automatically: {message}."),
        )),
    }
}

/// Describes the namespace's unmanaged backups, as sentences that each end with a space. `charged` has the unique IDs of
/// the repositories in which such backups count toward the quota.
fn describe_unmanaged(ctx: &Context, namespace: &str, mut charged: BTreeSet<String>) -> String {
    let replaced = |key: &_| ctx.cache.repository(key).map(|view| view.replaced_clusters());
    let groups = unmanaged::groups(&ctx.cache.snapshots_in(namespace), |key| {
        replaced(key).unwrap_or_default()
    });
    let mut parts: Vec<_> = groups
        .iter()
        .map(|group| (group.to_string(), group.brief_advice()))
        .collect();

    // Discovered Snapshots are deleted with their repository object, so only their charges show these backups.
    let repositories = ctx.cache.usable_repositories(namespace);
    charged.retain(|id| {
        repositories
            .iter()
            .all(|view| view.unique_id().is_none_or(|known| known.as_str() != id))
            && groups.iter().all(|group| group.subject != *id)
    });
    for id in charged {
        let text = "The usage includes backups whose repository is gone.";
        parts.push((text.to_owned(), vec![unmanaged::write_off(&id, namespace)]));
    }

    let mut text = String::new();
    for (description, advice) in parts.iter().take(MAX_GROUPS) {
        text += &format!("{description} ");
        for Advice { command, note } in advice {
            text += &format!("`{command}` ({note}). ");
        }
    }
    if parts.len() > MAX_GROUPS {
        text += &format!(
            "To see the other unmanaged backups, run `{}`. ",
            Command::new("doctor").namespace(namespace)
        );
    }
    text
}

/// Says when the namespace's recycle bin empties, and who can empty it now. `None` if it has no entries of its own.
fn bin_remedy(ctx: &Context, namespace: &str) -> Option<String> {
    let mut entries = ctx.cache.bin_entries_in(namespace);
    entries.retain(|entry| entry.spec.snapshot.namespace == namespace);
    let last = entries.iter().map(|entry| entry.spec.expires_at).max()?;
    let expiry = if entries.iter().any(|entry| entry.hold().is_some()) {
        format!("The deleted backups expire by {last:.0}, but only with approval, because some are held")
    } else {
        format!("The deleted backups expire by {last:.0}")
    };

    // `purge` refuses a pinned snapshot.
    entries.retain(|entry| !entry.is_pinned());
    let (action, command) = if (1..=MAX_NAMES).contains(&entries.len()) {
        let names = entries.iter().map(|entry| entry.name_any());
        ("delete their data now", Command::new("purge").args(names))
    } else {
        ("purge them now. To list them", Command::new("deletions -o wide"))
    };
    let command = command.namespace(namespace);
    Some(format!(
        "{expiry}. A user with the role holdfast-approver can {action}: {command}"
    ))
}

/// Names the namespace's pinned Snapshots, which use quota that retention cannot free. `None` if there are none.
fn pin_remedy(ctx: &Context, namespace: &str) -> Option<String> {
    let mut pinned = ctx.cache.snapshots_in(namespace);
    pinned
        .retain(|view| view.spec.pin && crate::cache::retention::counts(view) && view.unmanaged().is_none());
    if pinned.is_empty() {
        return None;
    }

    let mut names: Vec<_> = pinned.iter().map(|view| view.key().name).collect();
    names.sort();
    names.truncate(MAX_NAMES);
    Some(format!(
        "The usage includes {}, which retention does not prune. To unpin and let retention decide: kubectl patch \
         kopiasnap {} -n {namespace} --type=merge -p '{{\"spec\":{{\"pin\":false}}}}'",
        units::count(pinned.len(), "pinned Snapshot"),
        names.join(" ")
    ))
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
