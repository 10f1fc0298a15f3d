//! Decides when a repository's known damage is gone: once each source with backups in it has passed a later check.
//!
//! One policy's result is not enough, because all sources share their data, and a check reads only its own source.

use super::{Mode, modes, run_in};
use crate::cache::keys::{ObjectKey, QueueKey};
use crate::context::{Context, Error};
use crate::repository_state::damage;
use crate::targets::{self, Target};
use holdfast_api::SnapshotPolicy;
use holdfast_api::policy::SnapshotPolicyStatus;
use jiff::Timestamp;
use std::sync::Arc;

/// When damage was last found in the target's repository. `None` unless damage is known.
pub(super) fn found_at(ctx: &Context, target: &Target) -> Option<Timestamp> {
    damage::found_at(ctx, &target.repository_key()?)
}

/// Whether a check of the target passed after `found_at`, and no other check reports damage.
pub(super) fn has_passed(
    status: Option<&SnapshotPolicyStatus>,
    target: &Target,
    found_at: Timestamp,
) -> bool {
    let Some(status) = status else {
        return false;
    };

    let mut configured = modes(&target.policy)
        .into_iter()
        .filter_map(|(mode, _)| run_in(status, target, mode));
    let mut all = Mode::ALL
        .into_iter()
        .filter_map(|mode| run_in(status, target, mode));

    configured.all(|run| run.damage.is_none())
        && all.any(|run| run.last_success_at.is_some_and(|passed_at| passed_at >= found_at))
}

/// Clears the damage of the policy's repositories if no source is left to check. `status` is newer than the cache.
pub(super) async fn clear_if_verified(
    ctx: &Context,
    policy: &Arc<SnapshotPolicy>,
    status: &SnapshotPolicyStatus,
) -> Result<(), Error> {
    let mut targets = targets::active(&ctx.cache, policy);
    targets.retain(|target| found_at(ctx, target).is_some_and(|at| has_passed(Some(status), target, at)));
    let mut repositories: Vec<_> = targets.iter().filter_map(Target::repository_key).collect();
    repositories.dedup();

    for repository in repositories {
        let Some(found_at) = damage::found_at(ctx, &repository) else {
            continue;
        };
        let queue = ctx.cache.queue_of(&repository);
        let all_verified = ctx.cache.policies_of(&queue).iter().all(|other| {
            let is_own = ObjectKey::of(&**other) == ObjectKey::of(&**policy);
            let status = if is_own {
                Some(status)
            } else {
                other.status.as_ref()
            };
            targets::active(&ctx.cache, other)
                .iter()
                .all(|target| has_passed(status, target, found_at) || !has_backup_in(ctx, target, &queue))
        });

        if all_verified {
            damage::clear(ctx, &repository, found_at).await?;
        }
    }
    Ok(())
}

/// Whether the target has a backup in this physical repository.
fn has_backup_in(ctx: &Context, target: &Target, repository: &QueueKey) -> bool {
    target
        .repository_key()
        .is_some_and(|key| ctx.cache.queue_of(&key) == *repository)
        && target.has_backup(&ctx.cache)
}
