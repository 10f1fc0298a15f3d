//! Pauses a SnapshotPolicy's retention while a repository scan creates Snapshot objects for the existing snapshots that
//! the policy adopts, so that retention never evaluates only some of them (`docs/design/retention.md#adoption`).
//!
//! The pause is recorded in the policy's status before the first object is created. It ends when all objects are in the
//! cache, or after an hour.

use super::status::CONFLICT_ATTEMPTS;
use crate::cache::keys::{ObjectKey, RepositoryKey};
use crate::cache::views::RepositoryView;
use crate::context::{Context, Error};
use holdfast_api::SnapshotPolicy;
use holdfast_api::diff;
use holdfast_api::policy::{SnapshotPolicyStatus, SourceSizes};
use holdfast_api::shared::AdoptionMode;
use holdfast_runtime::read;
use holdfast_runtime::write::WriteError;
use jiff::{SignedDuration, Timestamp};

/// Longer than any scan needs to create its objects.
pub const TIMEOUT: SignedDuration = SignedDuration::from_hours(1);

/// How an adoption ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// Objects may have been created.
    Created,
    /// No object was created, so retention continues unchanged.
    NothingCreated,
}

/// The effective adoption mode: the policy's, else the repository's, else Adopt.
#[must_use]
pub fn mode(policy: &SnapshotPolicy, repository: &RepositoryView) -> AdoptionMode {
    let default = repository.spec.catalog.as_ref().and_then(|c| c.adoption);
    policy.spec.adoption.or(default).unwrap_or(AdoptionMode::Adopt)
}

/// Whether retention has been paused for [`TIMEOUT`] or longer.
#[must_use]
pub fn is_overdue(policy: &SnapshotPolicy, now: Timestamp) -> bool {
    let adoption = policy.status.as_ref().and_then(|s| s.adoption.as_ref());
    adoption
        .and_then(|a| a.in_progress_since)
        .is_some_and(|since| since + TIMEOUT <= now)
}

/// Whether `latest` has the UID and generation of `planned` and is not terminating.
#[must_use]
pub fn is_unchanged(planned: &SnapshotPolicy, latest: &SnapshotPolicy) -> bool {
    let planned = &planned.metadata;
    let latest = &latest.metadata;
    planned.uid == latest.uid
        && planned.generation == latest.generation
        && latest.deletion_timestamp.is_none()
}

/// Pauses retention, and passes on the `sizes` that an earlier policy has left in the journal. Returns the policy as it was
/// before, or `None` if it has changed and must not adopt.
///
/// # Errors
/// See [`update_policy`].
pub async fn begin(
    ctx: &Context,
    policy: &SnapshotPolicy,
    repository: &RepositoryKey,
    sizes: &[&SourceSizes],
) -> Result<Option<SnapshotPolicy>, Error> {
    let unchanged = |latest: &SnapshotPolicy| is_unchanged(policy, latest);
    update_policy(ctx, &ObjectKey::of(policy), unchanged, |status| {
        let adoption = status.adoption.get_or_insert_default();
        adoption.in_progress_since.get_or_insert(ctx.clock.now());
        let name = repository.to_string();
        if !policy.spec.repositories.is_empty() && !adoption.repositories.contains(&name) {
            adoption.repositories.push(name);
        }

        if !sizes.is_empty() {
            inherit(&mut status.retention.get_or_insert_default().sizes, sizes);
        }
    })
    .await
}

/// Adds entries to `status.retention.sizes`. Retention merges those of one lineage when it reads them.
fn inherit(stored: &mut Vec<SourceSizes>, inherited: &[&SourceSizes]) {
    // The backups that the policy has taken so far must be compared again, with the inherited ones.
    for own in stored.iter_mut() {
        if inherited.iter().any(|sizes| sizes.is_of_lineage_of(own)) {
            own.recent.clear();
        }
    }

    for &sizes in inherited {
        if !stored.contains(sizes) {
            stored.push(sizes.clone());
        }
    }
}

/// Ends the adoption from `repository`, or from all if `None`, and resumes retention after the last.
/// If objects were created, retention re-evaluates everything, as after an edit of the policy.
///
/// # Errors
/// See [`update_policy`].
pub async fn finish(
    ctx: &Context,
    key: &ObjectKey,
    repository: Option<&RepositoryKey>,
    outcome: Outcome,
) -> Result<(), Error> {
    update_policy(
        ctx,
        key,
        |_| true,
        |status| record_end(status, repository, outcome, ctx.clock.now()),
    )
    .await?;
    Ok(())
}

fn record_end(
    status: &mut SnapshotPolicyStatus,
    repository: Option<&RepositoryKey>,
    outcome: Outcome,
    now: Timestamp,
) {
    let adoption = status.adoption.get_or_insert_default();
    let was_paused = adoption.in_progress_since.is_some();
    let count = adoption.repositories.len();
    adoption
        .repositories
        .retain(|name| repository.is_some_and(|key| key.to_string() != *name));
    if adoption.repositories.is_empty() {
        adoption.in_progress_since = None;
    } else if adoption.repositories.len() == count {
        return;
    }

    if was_paused && outcome != Outcome::NothingCreated {
        adoption.last_adopted_at = Some(now);
        if let Some(retention) = &mut status.retention {
            retention.completed_generation = None;
        }
    }
}

/// Applies `change` to the policy's latest status, retrying on conflicts. Returns the policy as it was before, or `None`
/// if it does not exist or fails `precondition`.
///
/// # Errors
/// Fails if an API request fails, leadership is lost, or every attempt has a conflict.
pub async fn update_policy(
    ctx: &Context,
    key: &ObjectKey,
    precondition: impl Fn(&SnapshotPolicy) -> bool,
    change: impl Fn(&mut SnapshotPolicyStatus),
) -> Result<Option<SnapshotPolicy>, Error> {
    let api = ctx.api::<SnapshotPolicy>(&key.namespace);
    for _ in 0..CONFLICT_ATTEMPTS {
        let Some(policy) = read::find(&api, &key.name).await?.filter(&precondition) else {
            return Ok(None);
        };

        let before = policy.status.clone().unwrap_or_default();
        let mut after = before.clone();
        change(&mut after);
        let Some(patch) = diff::merge_patch(&before, &after) else {
            return Ok(Some(policy));
        };

        match ctx.writer.update_status(&policy, patch).await {
            Ok(_) => return Ok(Some(policy)),
            Err(WriteError::Conflict) => {}
            Err(WriteError::Gone) => return Ok(None),
            Err(error) => return Err(error.into()),
        }
    }
    Err(Error::Conflict)
}
