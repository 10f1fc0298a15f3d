//! Ensures that retention deletes (prunes) a snapshot only while the snapshots that it kept instead still exist
//! (`docs/design/retention.md#prune-justification`).
//!
//! The kept IDs are passed to the delete Job, which looks for them in the repository first. If one has vanished, the prune
//! is cancelled: the Snapshot object is removed but its data is retained. If a kept Snapshot was deleted through
//! Kubernetes, the prune is re-evaluated against the snapshots that are kept now.

use crate::cache::keys::{ObjectKey, QueueKey};
use crate::cache::views::SnapshotView;
use crate::context::{Context, Error};
use crate::deletion::member::Member;
use crate::repository_state::prune::remaining_ids;
use crate::repository_state::snapshot_status::{
    VanishedEvent, mark_vanished, pin_is_older_than, pin_result_lost_at,
};
use holdfast_api::names;
use holdfast_core::deletion::{DeleteReason, PrunedBy};
use holdfast_core::history::Place;
use holdfast_core::reasons::Reason;
use holdfast_core::retention::justify::{Justified, KeptState, justify};
use holdfast_protocol::WORK_LIMIT;
use holdfast_protocol::ids::{RepositoryId, SnapshotId};
use holdfast_protocol::work::short_id;
use holdfast_runtime::tasks::run_all;
use jiff::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Bytes of the job spec available for snapshots and kept IDs.
const CAPACITY: usize = WORK_LIMIT - 16 * 1024;
/// Bytes of a snapshot's reference to its group of kept IDs.
const REFERENCE_BYTES: usize = 24;
/// Missing IDs named in a message.
const MAX_NAMED: usize = 8;

/// Whether a snapshot is included in the delete Job.
pub enum Admission {
    /// Included; for a prune, with the index of its group of kept IDs.
    Admitted(Option<u32>),
    /// A kept snapshot may have a new ID, which the next scan will resolve.
    Postponed,
    /// The prune is no longer justified; holds the message for the user.
    Cancelled(String),
    /// The job spec has reached its size limit.
    Full,
}

/// The distinct groups of kept IDs in one job spec.
#[derive(Default)]
pub struct Justifications {
    pub groups: Vec<Vec<String>>,
    bytes: usize,
    last_policy: LastPolicy,
}

impl Justifications {
    /// Tries to add a member to the job spec. The first member always fits.
    pub fn admit(
        &mut self,
        ctx: &Context,
        queue: &QueueKey,
        member: &Member,
        reason: DeleteReason,
    ) -> Admission {
        let shorten = |id: &str| short_id(id).to_owned();
        let ids: Vec<String> = match member {
            Member::Entry { kept_ids, .. } => {
                // These IDs need no second check, because the review of the bin chose them in this reconcile. The list
                // may be empty, because the bin's own hold protects a source's last snapshot.
                kept_ids.iter().map(|id| shorten(id)).collect()
            }
            Member::Snapshot(view)
                if reason == DeleteReason::OperatorPrune
                    && PrunedBy::parse(view.annotation(names::PRUNED_BY)) == PrunedBy::Retention =>
            {
                match evaluate(ctx, queue, member, self.last_policy.currently_kept(ctx, view)) {
                    Justified::By(ids) => ids.iter().map(|id| shorten(id)).collect(),
                    Justified::Later(_) => return Admission::Postponed,
                    Justified::Void(missing) => return Admission::Cancelled(cancellation_message(&missing)),
                }
            }
            Member::Snapshot(_) => Vec::new(),
        };

        let mut index = None;
        let mut new_group = None;
        if !ids.is_empty() {
            let existing = self.groups.iter().position(|group| *group == ids);
            index = Some(u32::try_from(existing.unwrap_or(self.groups.len())).unwrap_or(u32::MAX));
            new_group = existing.is_none().then_some(ids);
        }

        // Each ID also takes two quotes and a comma.
        let group_bytes: usize = new_group.iter().flatten().map(|id| id.len() + 3).sum();
        let total = self.bytes + member.document_bytes() + group_bytes + REFERENCE_BYTES;
        if total > CAPACITY && self.bytes > 0 {
            return Admission::Full;
        }

        self.bytes = total;
        self.groups.extend(new_group);
        Admission::Admitted(index)
    }
}

/// The Snapshots of the policy that was read last. A batch often prunes one policy, and reading may mean decoding.
#[derive(Default)]
struct LastPolicy {
    key: Option<ObjectKey>,
    snapshots: Vec<Arc<SnapshotView>>,
}

impl LastPolicy {
    fn currently_kept(&mut self, ctx: &Context, view: &SnapshotView) -> Vec<SnapshotId> {
        let Some(policy) = view.policy() else {
            return Vec::new();
        };

        if self.key.as_ref() != Some(&policy) {
            self.snapshots = ctx.cache.snapshots_of_policy(&policy);
            self.key = Some(policy);
        }
        remaining_ids(view, &self.snapshots, ctx.clock.now())
    }
}

fn evaluate(ctx: &Context, queue: &QueueKey, member: &Member, currently_kept: Vec<SnapshotId>) -> Justified {
    let repositories = ctx.cache.repositories_of(queue);
    let last_scan = repositories
        .iter()
        .filter_map(|repository| repository.status.catalog.as_ref()?.last_scan_started_at)
        .max();

    let state = |id: &SnapshotId| kept_state(&ctx.cache.references(queue, id), last_scan);
    justify(&member.kept_ids(), state, currently_kept)
}

/// The state of a kept snapshot, given the Snapshots that record its ID.
fn kept_state(owners: &[Arc<SnapshotView>], last_scan: Option<Timestamp>) -> KeptState {
    if owners.iter().any(|view| view.place() == Place::Vanished) {
        KeptState::Vanished
    } else if owners.is_empty() {
        KeptState::Gone
    } else if owners.iter().any(|view| id_is_uncertain(view, last_scan)) {
        KeptState::InDoubt
    } else {
        KeptState::Kept
    }
}

/// After a pin Job's result is lost, only a scan that started later can resolve the snapshot's ID.
fn id_is_uncertain(view: &SnapshotView, last_scan: Option<Timestamp>) -> bool {
    pin_result_lost_at(view).is_some() && !last_scan.is_some_and(|at| pin_is_older_than(view, at))
}

fn cancellation_message(missing: &[SnapshotId]) -> String {
    let named = missing[..missing.len().min(MAX_NAMED)].join(", ");
    match missing.len() {
        0 => "No other backup of the same source remains.".to_owned(),
        1..=MAX_NAMED => format!("Missing from the repository: {named}."),
        n => format!("Missing from the repository: {named} and {} more.", n - MAX_NAMED),
    }
}

/// Marks the kept Snapshots that a delete Job reported `missing` as Vanished. Returns, by UID, a cancellation message for
/// each of the `skipped` prunes that depended on one.
pub async fn mark_missing(
    ctx: &Context,
    unique_id: &RepositoryId,
    skipped: Vec<&Member>,
    missing: &[String],
) -> Result<BTreeMap<String, String>, Error> {
    let queue = QueueKey::Physical(unique_id.to_owned());
    let missing: BTreeSet<&str> = missing.iter().map(String::as_str).collect();
    let mut cancelled = BTreeMap::new();
    let mut vanished = BTreeMap::new();
    let mut last_policy = LastPolicy::default();

    for member in skipped {
        let current = member
            .snapshot()
            .map(|view| last_policy.currently_kept(ctx, view));
        let mut ids: BTreeSet<_> = current.unwrap_or_default().into_iter().collect();
        ids.extend(member.kept_ids());

        let mut lost = Vec::new();
        for id in ids.into_iter().filter(|id| missing.contains(short_id(id))) {
            let owners = ctx.cache.references(&queue, &id);
            if !owners.is_empty() {
                lost.push(id);
            }
            vanished.extend(owners.into_iter().map(|owner| (owner.key(), owner)));
        }
        if !lost.is_empty() {
            cancelled.insert(member.uid().to_owned(), cancellation_message(&lost));
        }
    }

    vanished.retain(|_, view| view.place() != Place::Vanished);
    for result in run_all(vanished.values().map(|view| mark(ctx, view)).collect()).await {
        result?;
    }
    Ok(cancelled)
}

async fn mark(ctx: &Context, view: &SnapshotView) -> Result<(), Error> {
    let message = format!(
        "Snapshot {} is missing from the repository although this object was not deleted. It no longer counts \
         for retention. Check whether the bucket was rolled back or changed by another tool. If the data is \
         permanently lost, delete this object.",
        view.snapshot_id().unwrap_or_default()
    );

    match mark_vanished(ctx, view, &message, VanishedEvent::Omit, ctx.clock.now()).await {
        // The prunes are cancelled and the event is emitted regardless.
        Err(error) if error.is_rejection() => {
            tracing::warn!(snapshot = %view.key(), %error, "status update rejected")
        }
        result => result?,
    }

    ctx.events
        .warn(view, Reason::SnapshotVanished, &message, "CheckRepository")
        .await;
    Ok(())
}
