//! Records that a repository has missing or corrupt data, which makes its backups check the data that they reuse
//! (`docs/design/engines.md#known-damage`).
//!
//! The record is the repository's `DamageFound` condition. It only adds checks and never blocks anything, so it accepts
//! the result of any Job that may use the repository, although a tenant can forge such a result.

use super::status::{update, update_latest};
use crate::cache::keys::RepositoryKey;
use crate::cache::retention;
use crate::cache::views::{RepositoryView, SnapshotView};
use crate::context::{Context, Error};
use holdfast_api::conditions::{self, ConditionStatus, DAMAGE_FOUND};
use holdfast_api::names;
use holdfast_api::shared::Origin;
use holdfast_core::reasons::Reason;
use holdfast_protocol::ids::SnapshotId;
use holdfast_protocol::outcome::DAMAGED_LIMIT;
use holdfast_protocol::work::{BackupCheck, SourceId, short_id};
use holdfast_runtime::condition_set::ConditionSet;
use jiff::Timestamp;

/// When damage was last found through any object for the same storage, in whole seconds. `None` unless damage is known.
#[must_use]
pub fn found_at(ctx: &Context, repository: &RepositoryKey) -> Option<Timestamp> {
    let objects = ctx.cache.repositories_of(&ctx.cache.queue_of(repository));
    objects.iter().filter_map(|view| recorded_in(view)).max()
}

fn recorded_in(view: &RepositoryView) -> Option<Timestamp> {
    conditions::get(&view.status.conditions, DAMAGE_FOUND).map(|found| found.last_transition_time.0)
}

/// Records that damage was found now. Earlier checks no longer count.
pub async fn record(ctx: &Context, repository: &RepositoryKey) -> Result<(), Error> {
    let Some(view) = ctx.cache.repository(repository) else {
        return Ok(());
    };

    // Every tenant of a ClusterRepository may read the message, so it names no object.
    let message = "The repository has missing or corrupt data. Each backup checks the data that it reuses, until every \
        policy of the repository has passed a new verification.";
    update_latest(ctx, &view, |status| {
        let mut list = ConditionSet::new(&mut status.conditions, &view.metadata, ctx.clock.now());
        list.clear(DAMAGE_FOUND);
        list.set(
            DAMAGE_FOUND,
            ConditionStatus::True,
            Reason::SnapshotsDamaged,
            message,
        );
    })
    .await
}

/// Forgets the damage that was found until `found_at`. Fails with a conflict if the cache may lack a newer finding.
pub async fn clear(ctx: &Context, repository: &RepositoryKey, found_at: Timestamp) -> Result<(), Error> {
    for view in ctx.cache.repositories_of(&ctx.cache.queue_of(repository)) {
        if recorded_in(&view).is_some_and(|at| at <= found_at) {
            update(ctx, &view, |status| {
                _ = conditions::clear(&mut status.conditions, DAMAGE_FOUND)
            })
            .await?;
        }
    }
    Ok(())
}

/// Whether the last verification of a policy in `namespace` found the snapshot `id` damaged, or more snapshots than it lists.
#[must_use]
pub fn was_found_in(ctx: &Context, repository: &RepositoryKey, namespace: &str, id: &SnapshotId) -> bool {
    if found_at(ctx, repository).is_none() {
        return false;
    }

    let policies = ctx.cache.policies_naming(repository);
    let in_namespace = policies
        .iter()
        .filter(|policy| policy.metadata.namespace.as_deref() == Some(namespace));
    let mut runs = in_namespace.flat_map(|policy| holdfast_cache::history::verifications(policy));

    runs.any(|run| {
        run.damaged_ids.len() >= DAMAGED_LIMIT
            || run.damaged_ids.iter().any(|damaged| damaged == short_id(id))
    })
}

/// The check for the backup `view` of `source`. `None` unless damage is known.
#[must_use]
pub fn backup_check(
    ctx: &Context,
    repository: &RepositoryView,
    view: &SnapshotView,
    source: &SourceId,
) -> Option<BackupCheck> {
    let found_at = found_at(ctx, &repository.key)?;

    let siblings = view.policy().map(|key| ctx.cache.snapshots_of_policy(&key));
    let checked = siblings
        .iter()
        .flatten()
        .filter(|other| {
            other.recorded_unique_id() == repository.unique_id() && other.source().as_ref() == Some(source)
        })
        .filter_map(|other| Some((checked_at(other, found_at)?, other.snapshot_id()?)));
    Some(BackupCheck {
        intact: checked.max().map(|(_, id)| id.to_owned()),
    })
}

/// The start of a backup that has checked its data, because it was taken after damage was found at `found_at`.
fn checked_at(view: &SnapshotView, found_at: Timestamp) -> Option<Timestamp> {
    let created = view.metadata.creation_timestamp.as_ref()?.0;
    let started = view.status.as_ref()?.timing.as_ref()?.start_time?;

    // Nothing proves that the data of an adopted Snapshot was checked.
    let is_adopted = view.label(names::ORIGIN_LABEL).map(Origin::parse) == Some(Origin::Adopted);
    let was_checked = created.min(started) > found_at && !is_adopted && retention::counts(view);
    was_checked.then_some(started)
}
