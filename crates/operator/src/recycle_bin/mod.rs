//! The recycle bin keeps the data of deleted Snapshots for a recovery window (`docs/design/bin.md`).
//!
//! [`crate::deletion::reconcile`] moves Snapshots into the bin and reviews its entries. The review holds or undeletes
//! entries, and passes expired ones to [`crate::purge`].

mod apply;
mod needs;
mod review;
mod status;
mod undelete;

pub(crate) use apply::{delete_entry, delete_now, enters_bin, review};
pub use review::{Action, Expired, Findings, HeldEntries, Review, ReviewInputs, SourceAtRisk, Totals};

use crate::cache::keys;
use crate::cache::views::{RepositoryView, SnapshotView};
use crate::context::Context;
use crate::repository_state::binned::{entry_name, storage_id};
use holdfast_api::audit::DeletedBy;
use holdfast_api::bin::{BinnedSnapshot, Cause, DeletedSnapshotSpec};
use holdfast_api::{DeletedSnapshot, names};
use holdfast_core::deletion::PrunedBy;
use holdfast_core::history::Place;
use holdfast_core::recycle_bin::{Class, expiry, shared_expiry};
use jiff::{SignedDuration, Timestamp};
use kube::core::ObjectMeta;

fn class(cause: Cause) -> Class {
    match cause {
        Cause::Routine => Class::Routine,
        Cause::Flood => Class::Flood,
        Cause::RetentionChange | Cause::Adoption | Cause::External | Cause::Unknown => Class::Unusual,
    }
}

/// The cause of a deletion that the rules accepted as the operator's own prune.
fn prune_cause(view: &SnapshotView) -> Cause {
    if PrunedBy::parse(view.annotation(names::PRUNED_BY)) == PrunedBy::FailedHistory {
        return Cause::Routine;
    }

    let annotation = view.annotation(names::PRUNE_CAUSE);
    [Cause::Routine, Cause::Adoption]
        .into_iter()
        .find(|cause| annotation == Some(cause.as_str()))
        .unwrap_or(Cause::RetentionChange)
}

/// Builds the entry for a Snapshot that enters the bin of `repository` at `now`. `None` if the Snapshot records no
/// snapshot ID or source, or the repository has no unique ID.
fn entry(
    ctx: &Context,
    view: &SnapshotView,
    repository: &RepositoryView,
    cause: Cause,
    deleted_by: Option<DeletedBy>,
    window: SignedDuration,
    now: Timestamp,
) -> Option<DeletedSnapshot> {
    let key = view.key();
    let status = view.status.as_ref()?;
    let recorded = status.snapshot.as_ref()?;

    let deleted_at = Timestamp::from_second(now.as_second()).ok()?;
    // The bin counts toward a size limit, so a longer stay could make a backup wait.
    let quota = ctx.quota.get();
    let mut expires_at = if quota.is_some_and(|quota| quota.may_limit_size(&key.namespace)) {
        expiry(class(cause), deleted_at, window)
    } else {
        shared_expiry(class(cause), deleted_at, window)
    };
    // A routine prune soon after an undelete must not expire before the undeleted entry would have.
    if let Some(undeleted_at) = view.undeleted_at() {
        expires_at = expires_at.max(expiry(Class::Unusual, undeleted_at.min(deleted_at), window));
    }

    let mut timing = status.timing.clone().unwrap_or_default();
    timing.end_time = view.corrected_time().or(timing.end_time);

    let snapshot = BinnedSnapshot {
        name: key.name,
        namespace: key.namespace.clone(),
        uid: view.uid().to_owned(),
        deleted_at,
        deleted_by: deleted_by.map(Box::new),
        policy: view.policy().map(|policy| policy.name),
        pvc: view.recorded_pvc().map(str::to_owned),
        original_name: view.annotation(names::ORIGINAL_NAME).map(str::to_owned),
        run: view.label(names::RUN_LABEL).map(str::to_owned),
        repository: keys::reference_to(&repository.key),
        unique_id: repository.unique_id()?.to_owned(),
        storage: storage_id(repository),
        unverified: view.recorded_unique_id().is_none(),
        id: recorded.kopia_snapshot_id.clone(),
        identity: recorded.identity.clone()?,
        description: recorded.description.clone(),
        data_time: status.data_time,
        timing,
        stats: status.stats.clone(),
        provenance: status.provenance.clone(),
        pin: view.spec.pin,
        pinned: status.pinned == Some(true),
        pinned_by_operator: status.pin.as_ref().is_some_and(|pin| pin.set_by_operator),
        partial: view.is_partial(),
        safety_backup: view.is_safety_backup(),
        restarted_pod: view.restarted_pod().map(str::to_owned),
        vanished: view.place() == Place::Vanished,
        undelete: view.annotation(names::UNDELETE).is_some(),
    };

    let hold_ended_at = view.annotation(names::HOLD_ENDED_AT).map(str::to_owned);
    Some(DeletedSnapshot {
        metadata: ObjectMeta {
            name: Some(entry_name(view)),
            namespace: Some(key.namespace),
            annotations: hold_ended_at.map(|time| [(names::HOLD_ENDED_AT.to_owned(), time)].into()),
            ..ObjectMeta::default()
        },
        spec: DeletedSnapshotSpec {
            cause,
            expires_at,
            snapshot,
        },
        status: None,
    })
}
