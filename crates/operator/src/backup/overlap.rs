//! Keeps a scheduled backup or a retry from starting beside a running backup of the same policy, PVC and repository,
//! because both would upload the same data (`docs/design/backups.md#long-backups`).

use super::observe::BackupInputs;
use crate::cache::keys::{ObjectKey, TargetKey};
use crate::cache::views::SnapshotView;
use crate::context::Context;
use crate::jobs::Blocked;
use holdfast_api::schedule::ConcurrencyPolicy;
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_core::reasons::Reason;
use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt as _;

/// How long a Snapshot whose status cannot be written delays the others.
const CLAIM_LIFETIME: SignedDuration = SignedDuration::from_secs(30);

/// Stands for a Snapshot's phase `Running` until the cache has that update.
pub struct Claim {
    /// The Snapshot before the update.
    view: SnapshotView,
    at: Timestamp,
}

/// Blocks if the backup has to wait for one that the cache shows as running.
pub(super) fn check(ctx: &Context, view: &SnapshotView, target: &TargetKey) -> Result<(), Blocked> {
    let running = ctx.cache.running_backup(target);
    running.map_or(Ok(()), |other| wait_for(ctx, view, &other))
}

/// Like [`check`], for a backup that is about to become `Running`. Of several that start at once, as they do after an
/// outage, only the first passes.
pub(super) fn claim(ctx: &Context, view: &SnapshotView, inputs: &BackupInputs) -> Result<(), Blocked> {
    let now = ctx.clock.now();
    let mut claims = ctx.starting_backups.lock();
    claims.retain(|_, claim| {
        let cached = ctx.cache.snapshot(&claim.view.key());
        now.duration_since(claim.at) < CLAIM_LIFETIME
            && cached.is_some_and(|cached| cached.resource_version() == claim.view.resource_version())
    });
    check(ctx, view, &inputs.target)?;

    let first = claims.entry(inputs.target.clone()).or_insert_with(|| Claim {
        view: view.clone(),
        at: now,
    });
    wait_for(ctx, view, &first.view.key())
}

/// Blocks unless the backup may run beside the Snapshot `other`.
fn wait_for(ctx: &Context, view: &SnapshotView, other: &ObjectKey) -> Result<(), Blocked> {
    let may_overlap = match view.schedule_owner() {
        Some(owner) => {
            let schedule = ctx.cache.schedule(&ObjectKey::new(&other.namespace, &owner.name));
            schedule.is_some_and(|found| found.spec.schedule.concurrency_policy == ConcurrencyPolicy::Allow)
        }
        None => view.is_safety_backup() || view.interrupted().is_none(),
    };
    if may_overlap || view.phase() == Some(SnapshotPhase::Running) || *other == view.key() {
        return Ok(());
    }

    let name = &other.name;
    let message = format!("Waiting for Snapshot {name}, which is backing up the same PVC, to finish.");
    Err(Blocked::new(Reason::WaitingForBackup, message))
}
