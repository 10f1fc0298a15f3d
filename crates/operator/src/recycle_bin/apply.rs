//! Moves Snapshots into the recycle bin, and carries out what the review of the bin decides (`docs/design/bin.md`).
//!
//! In both directions, the new object is created and seen in the cache before the old one is removed. A crash therefore
//! leaves both, never neither, and an entry does not expire while a Snapshot records its data.

use super::undelete::{Placement, caused_prunes, undeleted};
use super::{Action, Findings, ReviewInputs};
use crate::audit::{Change, UNKNOWN};
use crate::cache::CachedNamespace;
use crate::cache::keys::{ObjectKey, QueueKey, resolve};
use crate::cache::recycle_bin::policy_key;
use crate::cache::views::SnapshotView;
use crate::context::{Context, Error};
use crate::deletion::member_status::{StatusUpdate, Written};
use crate::deletion::queue::{ObservedQueue, Uncached};
use crate::deletion::{
    BLOCKED_DELAY, CACHE_DELAY, RETRY_DELAY, Reconciler, facts, finalizers, preflight, settings, trail,
};
use crate::jobs::Owner;
use crate::metrics::DeletionOutcome;
use crate::purge::BatchJob;
use crate::repository_state::binned::entry_of;
use crate::repository_state::snapshot_status::needs_pin_result;
use holdfast_api::audit::DeletedKind;
use holdfast_api::bin::{Cause, DeletedSnapshotStatus};
use holdfast_api::snapshot::UnmanagedCause;
use holdfast_api::{DeletedSnapshot, Snapshot, SnapshotPolicy, diff, names};
use holdfast_core::deletion::{Decision, DeletionPlan, DeletionVerdict, RetainReason, Rule};
use holdfast_core::reasons::Reason;
use holdfast_core::text::escape;
use holdfast_runtime::queue::Next;
use holdfast_runtime::read;
use holdfast_runtime::tasks::{run_all, wait_until};
use holdfast_runtime::write::{Namespaced, WriteError};
use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;
use kube::api::{ObjectMeta, PropagationPolicy};
use kube::runtime::events::EventType;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

/// Snapshots moved per reconcile, so that the uncached reads before the move stay recent.
const MOVES_PER_RECONCILE: usize = 500;
/// An older entry that an interrupted move left behind is replaced, so that the window starts with the move.
const MAX_ENTRY_AGE: SignedDuration = SignedDuration::from_mins(5);
/// How long to wait for the cache to show a new object.
const CACHE_SECONDS: u32 = 3;
const PINNED: &str = "The backup was not deleted because it is pinned. Remove the pin, after undeleting the backup \
    if it is in the recycle bin, and request the deletion again.";
const DISPLACED: &str = "The backup was pinned, because an undeleted backup would displace it. To let retention prune \
    it, set spec.pin to false.";
const MANAGED: &str = "The backup was not deleted because a SnapshotPolicy manages it, or has yet to adopt it. Delete the \
    policy's Snapshot, and then request the deletion on its DeletedSnapshot.";
const UNDELETABLE: &str = "The backup was not deleted because another cluster took it, or because its repository object \
    is gone or read-only.";

/// A Snapshot, and the entry that will replace it.
struct Move<'a> {
    view: &'a Arc<SnapshotView>,
    entry: DeletedSnapshot,
}

/// Whether the decision moves the Snapshot to the bin now.
pub(crate) fn enters_bin(decision: &Decision) -> bool {
    decision.finalizes() && decision.verdict == DeletionVerdict::Retain(RetainReason::MovedToBin)
}

/// Reviews the bin of a deletion queue from the cache.
pub(crate) fn review(ctx: &Context, key: &QueueKey, jobs: &[BatchJob], now: Timestamp) -> Findings {
    let QueueKey::Physical(unique_id) = key else {
        return Findings::default();
    };

    let mut review = ctx.bin_reviews.lock().remove(unique_id).unwrap_or_default();
    let inputs = ReviewInputs {
        unique_id,
        operator_namespace: &ctx.settings.namespace,
        jobs,
        settings: &settings(ctx),
        now,
    };
    let findings = review.run(&ctx.cache, &inputs);

    if findings.totals.entries > 0 {
        ctx.bin_reviews.lock().insert(unique_id.clone(), review);
    }
    findings
}

impl Reconciler<'_> {
    /// Creates the entries that the plan asks for, and removes the finalizers of their Snapshots.
    pub(crate) async fn move_to_bin(&mut self, plan: &DeletionPlan) -> Result<(), Error> {
        let planned: Vec<_> = plan
            .decisions
            .iter()
            .filter(|decision| enters_bin(decision))
            .collect();
        let Some(repository) = planned.iter().find_map(|decision| decision.repository.clone()) else {
            return Ok(());
        };

        // An entry leads to a deletion, so it needs the same uncached reads as a delete Job.
        let uids: Vec<_> = planned
            .iter()
            .take(MOVES_PER_RECONCILE)
            .map(|decision| decision.uid.clone())
            .collect();
        let ctx = self.ctx;
        let mut uncached = Uncached::default();
        preflight::read_repositories(ctx, &self.observed, &mut uncached).await?;
        let (observed, confirmed) = self.replan(&repository, &uids, &mut uncached).await?;

        let window = settings(ctx).recovery_window(&observed.queue.repositories);
        let members: HashSet<&String> = uids.iter().collect();
        let moves: Vec<_> = confirmed
            .decisions
            .iter()
            .filter(|decision| enters_bin(decision) && members.contains(&decision.uid))
            .filter_map(|decision| self.plan_move(&observed, decision, window))
            .collect();
        if moves.len() < planned.len() {
            self.requeue_after(if moves.is_empty() {
                BLOCKED_DELAY
            } else {
                CACHE_DELAY
            });
        }

        let created = self.create_entries(&moves).await?;
        self.finish_moves(&created).await?;

        let moved: Vec<_> = created
            .iter()
            .filter_map(|view| observed.members.get(view.uid()))
            .collect();
        finalizers::wait_until_removed(ctx, &moved).await;
        Ok(())
    }

    /// Returns `None` if the Snapshot cannot enter the bin yet.
    fn plan_move<'a>(
        &self,
        observed: &'a ObservedQueue,
        decision: &Decision,
        window: SignedDuration,
    ) -> Option<Move<'a>> {
        let view = observed.snapshot(&decision.uid)?;
        if is_being_pinned(self.ctx, view) {
            return None;
        }

        let repository = observed.repositories.get(decision.repository.as_ref()?)?;
        let (cause, by) = if decision.rule == Rule::PruneAnnotation {
            (super::prune_cause(view), None)
        } else {
            (
                Cause::External,
                trail::deleted_by(self.ctx, observed, &decision.uid),
            )
        };
        let entry = super::entry(self.ctx, view, repository, cause, by, window, self.now)?;
        Some(Move { view, entry })
    }

    /// Returns the Snapshots that now have an entry, and reports a rejection on the others.
    async fn create_entries<'a>(&mut self, moves: &[Move<'a>]) -> Result<Vec<&'a Arc<SnapshotView>>, Error> {
        let ctx = self.ctx;
        let mut stores = Vec::new();
        for Move { view, entry } in moves {
            stores.push(async move { (*view, store_entry(ctx, view, entry).await) });
        }

        let mut created = Vec::new();
        let mut blocked = Vec::new();
        for (view, result) in run_all(stores).await {
            match result {
                Ok(()) => created.push(view),
                Err(Error::Conflict) => self.requeue_after(BLOCKED_DELAY),
                Err(error) if error.is_rejection() => {
                    let message = format!(
                        "Cannot move the backup to the recycle bin: {error}. Check for a ResourceQuota or \
                         admission webhook that rejects DeletedSnapshots."
                    );
                    blocked.push(
                        StatusUpdate::new(&view.into(), self.now)
                            .blocked(Reason::ApiRequestRejected, &message),
                    );
                    self.requeue_after(RETRY_DELAY);
                }
                Err(error) => return Err(error),
            }
        }

        self.write_statuses(blocked).await?;
        Ok(created)
    }

    /// Removes the finalizers of the Snapshots whose entry has reached the cache.
    async fn finish_moves(&mut self, created: &[&Arc<SnapshotView>]) -> Result<(), Error> {
        let ctx = self.ctx;

        // A scan reads the cache, and would discover a snapshot for which it finds neither object.
        let cached = |view: &SnapshotView| entry_of(&ctx.cache, &ctx.settings.namespace, view);
        wait_until(CACHE_SECONDS, || {
            created.iter().all(|view| cached(view).is_some())
        })
        .await;

        let mut removals = Vec::new();
        for view in created {
            match cached(view) {
                Some(entry) => removals.push(finish_move(ctx, view, entry)),
                None => self.requeue_after(BLOCKED_DELAY),
            }
        }

        let results = run_all(removals).await;
        for result in results {
            match result? {
                Written::Yes => {}
                Written::Conflict => self.requeue_after(CACHE_DELAY),
                Written::Rejected => self.requeue_after(RETRY_DELAY),
            }
        }

        Ok(())
    }

    /// Carries out the actions of the review. One entry that cannot be written does not block the others.
    pub(crate) async fn update_entries(&mut self) -> Result<(), Error> {
        let ctx = self.ctx;
        let mut actions = std::mem::take(&mut self.bin.actions);

        let mut policies = BTreeSet::new();
        let mut pruned = BTreeSet::new();
        for (key, entries) in undeletes_by_policy(&actions) {
            // Read the policy uncached. A user often reverts a retention edit and undeletes right afterwards, and the
            // old rules would pin snapshots that the new ones keep.
            let policy = read::find(&ctx.api::<SnapshotPolicy>(&key.namespace), &key.name).await?;
            if let Some(policy) = policy.filter(|policy| policy.metadata.deletion_timestamp.is_none()) {
                pruned.extend(caused_prunes(&ctx.cache, &policy, &entries, self.now));
                if !pin_displaced(ctx, &key, &pruned).await? {
                    actions.retain(|(entry, _)| policy_key(entry).as_ref() != Some(&key));
                    self.requeue_after(BLOCKED_DELAY);
                }
                policies.insert(key);
            }
        }

        let mut writes = Vec::new();
        for (entry, action) in &actions {
            let placement = Placement {
                has_policy: policy_key(entry).is_some_and(|key| policies.contains(&key)),
                pruned_again: pruned.contains(&entry.spec.snapshot.uid),
            };
            writes.push(async move { (entry, act(ctx, entry, action, placement).await) });
        }

        for (entry, result) in run_all(writes).await {
            match result {
                Ok(()) => {}
                Err(Error::Conflict) => self.requeue_after(BLOCKED_DELAY),
                Err(error) if error.is_rejection() => {
                    let note = format!(
                        "Cannot update or undelete this entry of the recycle bin: {error}. Retrying."
                    );
                    ctx.events
                        .warn(entry, Reason::ApiRequestRejected, &note, "UpdateBin")
                        .await;
                    self.requeue_after(RETRY_DELAY);
                }
                Err(error) => return Err(error),
            }
        }

        Ok(())
    }
}

/// The entries to undelete that name a SnapshotPolicy.
fn undeletes_by_policy(
    actions: &[(Arc<DeletedSnapshot>, Action)],
) -> BTreeMap<ObjectKey, Vec<Arc<DeletedSnapshot>>> {
    let mut by_policy: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (entry, action) in actions {
        if *action == Action::Undelete
            && let Some(key) = policy_key(entry)
        {
            by_policy.entry(key).or_default().push(Arc::clone(entry));
        }
    }

    by_policy
}

/// Whether a pin Job may be changing the snapshot's ID, which an entry could not follow.
fn is_being_pinned(ctx: &Context, view: &SnapshotView) -> bool {
    needs_pin_result(view)
        && Owner::of(view)
            .jobs(ctx)
            .iter()
            .any(|job| job.label(names::OP_LABEL) == Some(names::OP_PIN))
}

/// Pins the policy's Snapshots whose UID is in `pruned`. Returns false if a write conflicts or is rejected.
async fn pin_displaced(ctx: &Context, policy: &ObjectKey, pruned: &BTreeSet<String>) -> Result<bool, Error> {
    for view in ctx.cache.snapshots_of_policy(policy) {
        if !pruned.contains(view.uid()) {
            continue;
        }

        let result = ctx
            .writer
            .update(&*view, json!({ "spec": { "pin": true } }))
            .await;
        if Written::classify(&view.key(), result)? != Written::Yes {
            return Ok(false);
        }

        ctx.events
            .publish(
                &view,
                EventType::Normal,
                Reason::Undeleted,
                DISPLACED,
                "KeepSnapshot",
            )
            .await;
    }

    Ok(true)
}

/// Creates a Snapshot's entry, unless an interrupted move has left an equivalent one.
async fn store_entry(ctx: &Context, view: &SnapshotView, entry: &DeletedSnapshot) -> Result<(), Error> {
    if let Some(existing) = entry_of(&ctx.cache, &ctx.settings.namespace, view) {
        let old = &existing.spec.snapshot;
        let new = &entry.spec.snapshot;
        if old.id == new.id
            && old.undelete == new.undelete
            && new.deleted_at.duration_since(old.deleted_at).abs() < MAX_ENTRY_AGE
        {
            return Ok(());
        }

        delete_entry(ctx, &existing).await?;
        return Err(Error::Conflict);
    }

    let namespace = &entry.spec.snapshot.namespace;
    if ctx.cache.namespace(namespace) == CachedNamespace::Live {
        match create_in(ctx, namespace, entry).await {
            Err(error) if error.is_rejection() => {
                tracing::info!(snapshot = %view.key(), %error, "storing a bin entry in the operator's namespace");
            }
            result => return result,
        }
    }

    create_in(ctx, &ctx.settings.namespace, entry).await
}

/// Creates a copy of the entry, without its status, unless one exists in that namespace.
async fn create_in(ctx: &Context, namespace: &str, entry: &DeletedSnapshot) -> Result<(), Error> {
    let entry = DeletedSnapshot {
        metadata: ObjectMeta {
            name: entry.metadata.name.clone(),
            namespace: Some(namespace.to_owned()),
            annotations: entry.metadata.annotations.clone(),
            ..ObjectMeta::default()
        },
        spec: entry.spec.clone(),
        status: None,
    };

    match ctx.writer.create(&ctx.api(namespace), &entry).await {
        Ok(_) | Err(WriteError::Conflict) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Removes the finalizer of a Snapshot that has an entry. Unlike [`finalizers::remove`], the write keeps the entry
/// and has a resourceVersion precondition, because a user may have modified the Snapshot to keep its data.
async fn finish_move(
    ctx: &Context,
    view: &SnapshotView,
    entry: Arc<DeletedSnapshot>,
) -> Result<Written, Error> {
    let others: Vec<_> = view
        .finalizers()
        .iter()
        .filter(|finalizer| *finalizer != names::FINALIZER)
        .collect();
    let patch = json!({ "metadata": { "finalizers": others } });
    let written = Written::classify(&view.key(), ctx.writer.update(view, patch).await)?;

    if written == Written::Yes && !entry.is_undelete_requested() {
        ctx.metrics
            .deletion(&view.key().namespace, DeletionOutcome::Binned);
        if entry.spec.cause != Cause::Routine {
            let key = ObjectKey::of(&*entry);
            let note = format!(
                "The backup is in the recycle bin until {}. To get it back: kubectl -n {} annotate \
                 deletedsnapshot/{} {}=true",
                entry.spec.expires_at,
                key.namespace,
                key.name,
                names::UNDELETE
            );
            let note = trail::with_user(entry.spec.snapshot.deleted_by.as_deref(), note);
            ctx.events
                .publish(&entry, EventType::Normal, Reason::MovedToBin, &note, "MoveToBin")
                .await;
        }
    }

    Ok(written)
}

/// Deletes the DeletedSnapshot object, which does not affect its data.
pub(crate) async fn delete_entry(ctx: &Context, entry: &DeletedSnapshot) -> Result<(), Error> {
    let key = ObjectKey::of(entry);
    let uid = entry.uid().unwrap_or_default();
    let api = ctx.api::<DeletedSnapshot>(&key.namespace);
    let background = PropagationPolicy::Background;
    Ok(ctx.writer.delete(&api, &key.name, &uid, None, background).await?)
}

async fn act(
    ctx: &Context,
    entry: &DeletedSnapshot,
    action: &Action,
    placement: Placement,
) -> Result<(), Error> {
    match action {
        Action::Remove => delete_entry(ctx, entry).await?,
        Action::Undelete => undelete(ctx, entry, placement).await?,
        // The namespace controller deletes the original.
        Action::Move => create_in(ctx, &ctx.settings.namespace, entry).await?,
        Action::RefuseDeleteNow => {
            refuse_delete_now(ctx, entry).await?;
            ctx.events
                .warn(entry, Reason::PruneCancelled, PINNED, "KeepSnapshot")
                .await;
        }
        Action::Extend(until) => {
            let mut patch = json!({ "spec": { "expiresAt": until } });
            if entry.spec.cause == Cause::Routine {
                patch["spec"]["cause"] = json!(Cause::Flood);
            }
            ctx.writer.update(entry, patch).await?;
        }
        Action::SetStatus(status) => set_status(ctx, entry.clone(), (**status).clone()).await?,
    }

    Ok(())
}

/// Stores a new hold, its end or its approval.
async fn set_status(
    ctx: &Context,
    mut entry: DeletedSnapshot,
    mut status: DeletedSnapshotStatus,
) -> Result<(), Error> {
    if status.hold.is_none()
        && status.approved_at.is_none()
        && let Some(time) = entry.hold_ended_at(ctx.clock.now())
    {
        let patch = json!({ "metadata": { "annotations": { names::HOLD_ENDED_AT: time } } });
        entry = ctx.writer.update(&entry, patch).await?;
    }

    let mut action = (status.hold.is_some() && entry.hold().is_none()).then_some(trail::Action::Hold);
    if status.approved_at.is_some() && !entry.is_approved() {
        let key = resolve(entry.repository(), &entry.spec.snapshot.namespace);
        let user = key.and_then(|key| trail::approver(&*ctx.cache.repository(&key)?));
        status.deletion.get_or_insert_default().approved_by = user.or(Some(UNKNOWN.to_owned()));
        action = Some(trail::Action::Approval);
    }

    if let Some(patch) = diff::merge_patch(&entry.status.clone().unwrap_or_default(), &status) {
        let stored = ctx.writer.update_status(&entry, patch).await?;
        if let Some(action) = action {
            trail::log(action, &stored.into());
        }
    }
    Ok(())
}

/// Creates the entry's Snapshot, or completes one that an interrupted attempt left, and then deletes the entry.
async fn undelete(ctx: &Context, entry: &DeletedSnapshot, placement: Placement) -> Result<(), Error> {
    // The cache may still show an entry whose data a Job has deleted.
    let key = ObjectKey::of(entry);
    let latest = read::find(&ctx.api::<DeletedSnapshot>(&key.namespace), &key.name).await?;
    if latest.is_none_or(|latest| latest.metadata.resource_version != entry.metadata.resource_version) {
        return Err(Error::Conflict);
    }

    let snapshot = &entry.spec.snapshot;
    let mut undeleted = undeleted(entry, placement, ctx.clock.now());
    let api = ctx.api::<Snapshot>(&snapshot.namespace);

    let mut started = None;
    let mut free_name = None;
    // An interrupted attempt may have used either name.
    for name in [&snapshot.name, &key.name] {
        match read::find(&api, name).await? {
            None => free_name = free_name.or(Some(name)),
            Some(found) if is_undeleted_from(&found, entry) => started = Some(found),
            Some(_) => {}
        }
    }

    let object = match started {
        Some(object) => object,
        None => {
            undeleted.object.metadata.name = Some(free_name.ok_or(Error::Conflict)?.clone());
            ctx.writer.create(&api, &undeleted.object).await?
        }
    };

    if object.status.as_ref().is_none_or(|status| status.phase.is_none()) {
        undeleted.status["observedGeneration"] = json!(object.metadata.generation);
        ctx.writer.update_status(&object, undeleted.status).await?;

        let user = trail::requester(ctx, entry, names::UNDELETE);
        trail::log(trail::Action::Undeletion(user.as_deref()), &entry.clone().into());
        undeleted
            .message
            .extend(user.map(|user| format!(" Requested by {}.", escape(user))));
        ctx.events
            .publish(
                &object,
                EventType::Normal,
                Reason::Undeleted,
                &undeleted.message,
                "Undelete",
            )
            .await;
    }

    let object_key = ObjectKey::of(&object);
    let is_cached = || {
        ctx.cache
            .snapshot(&object_key)
            .is_some_and(|view| view.snapshot_id().is_some())
    };
    if !wait_until(CACHE_SECONDS, is_cached).await {
        return Err(Error::Conflict);
    }

    delete_entry(ctx, entry).await
}

/// A tenant can set the annotation, so an object that is or becomes another backup does not count.
fn is_undeleted_from(object: &Snapshot, entry: &DeletedSnapshot) -> bool {
    let snapshot = &entry.spec.snapshot;
    let status = object.status.clone().unwrap_or_default();
    let has_no_other_data = match status.snapshot {
        Some(recorded) => recorded.kopia_snapshot_id == snapshot.id,
        None => status.phase.is_none(),
    };

    object.annotations().get(names::UNDELETED_FROM) == Some(&snapshot.uid)
        && object.metadata.deletion_timestamp.is_none()
        && has_no_other_data
}

/// Removes the `delete-now` annotation, which would otherwise take effect after a change that needs no approver.
async fn refuse_delete_now(ctx: &Context, object: &impl Namespaced) -> Result<(), Error> {
    let patch = json!({ "metadata": { "annotations": { names::DELETE_NOW: null } } });
    ctx.writer.update(object, patch).await?;
    Ok(())
}

/// Handles the `delete-now` annotation of a Snapshot. Replaces the Snapshot of an unmanaged backup with an entry that
/// expires at once, and refuses any other with a Warning event.
///
/// `cause` must be current. The one in the status can predate a policy that has since taken on the backup's identity.
pub async fn delete_now(
    ctx: &Context,
    view: &SnapshotView,
    cause: Option<UnmanagedCause>,
) -> Result<Next, Error> {
    let repository = view
        .recorded_repository()
        .and_then(|key| ctx.cache.repository(&key));
    let is_read_only = repository.as_ref().is_some_and(|found| found.is_read_only());

    let refusal = match cause {
        _ if view.is_kept_by_pin() => Some(PINNED),
        None => Some(MANAGED),
        Some(cause) => (is_read_only || !cause.allows_purge()).then_some(UNDELETABLE),
    };
    if let Some(note) = refusal {
        // An interrupted attempt may have created the entry already.
        if let Some(entry) = entry_of(&ctx.cache, &ctx.settings.namespace, view) {
            delete_entry(ctx, &entry).await?;
        }
        refuse_delete_now(ctx, view).await?;
        ctx.events
            .warn(view, Reason::PruneCancelled, note, "KeepSnapshot")
            .await;
        return Ok(Next::After(CACHE_DELAY));
    }

    let Some(repository) = repository else {
        return Ok(Next::After(RETRY_DELAY));
    };
    if facts::other_unique_id(view, &ctx.cache.queue_of(&repository.key)).is_some() {
        // The repository object no longer points to the storage that has the data.
        return Ok(Next::After(RETRY_DELAY));
    }

    let now = ctx.clock.now();
    let user = ctx
        .audit
        .user(view.uid(), Change::Annotate(names::DELETE_NOW, None));
    let by = trail::deletion(ctx, user, DeletedKind::Snapshot, view.name_any(), view.uid(), now);
    let Some(mut entry) = super::entry(
        ctx,
        view,
        &repository,
        Cause::External,
        Some(by),
        SignedDuration::ZERO,
        now,
    ) else {
        return Ok(Next::After(RETRY_DELAY));
    };

    entry
        .annotations_mut()
        .insert(names::DELETE_NOW.to_owned(), "true".to_owned());
    store_entry(ctx, view, &entry).await?;

    let is_cached = || entry_of(&ctx.cache, &ctx.settings.namespace, view).is_some();
    if !wait_until(CACHE_SECONDS, is_cached).await {
        return Ok(Next::After(BLOCKED_DELAY));
    }

    if view.has_finalizer() {
        // The entry replaces the deletion that the finalizer would request. The next reconcile deletes the Snapshot.
        ctx.writer.remove_finalizer(view, names::FINALIZER).await?;
        return Ok(Next::AwaitChange);
    }

    ctx.cache.expect_removal(view);
    ctx.writer.delete_unchanged(view).await?;
    Ok(Next::AwaitChange)
}
