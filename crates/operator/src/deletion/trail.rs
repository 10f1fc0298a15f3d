//! Finds out who caused each deletion in a queue, and writes the log lines for an audit (`docs/reference/logs.md#audit-lines`).

use super::member::Member;
use super::member_status::StatusUpdate;
use super::queue::ObservedQueue;
use crate::audit::{CANDIDATE_LIFETIME, Change, UNKNOWN};
use crate::cache::history::pvc_of_deleted;
use crate::cache::keys::RepositoryKey;
use crate::cache::views::{RepositoryView, SnapshotView};
use crate::context::Context;
use holdfast_api::audit::{Counts, DeletedBy, DeletedKind, WhyUnknown, summarize};
use holdfast_api::{DeletedSnapshot, names};
use holdfast_core::deletion::{DeletionPlan, NamespaceState, Owner, PrunedBy, SnapshotFacts};
use holdfast_protocol::ids::SnapshotId;
use jiff::Timestamp;
use kube::ResourceExt as _;

/// The request that deleted a Snapshot of the queue. Once stored, it stays, because the deleted object may be re-created,
/// and a later deletion is not the cause.
pub(crate) fn deleted_by(ctx: &Context, observed: &ObservedQueue, uid: &str) -> Option<DeletedBy> {
    let (view, facts) = (observed.snapshot(uid)?, observed.snapshot_facts(uid)?);
    if let Some(stored) = Member::from(view).deleted_by() {
        return Some(stored.clone());
    }

    // The webhook does not see the operator's requests, so a candidate for a prune may be of a rejected one.
    let user = ctx.audit.user(uid, Change::Delete).filter(|_| !is_prune(view));
    let mut own = deletion(
        ctx,
        user,
        DeletedKind::Snapshot,
        facts.name.clone(),
        uid,
        facts.deleted_at,
    );
    own.why_unknown.take_if(|_| is_prune(view));
    let unseen = own.user.is_none().then_some((None, own.time));
    let mut owners = deleted_owners(ctx, view, facts).filter_map(|(kind, name, id)| {
        let (user, time) = ctx.audit.owner(kind, &id).or(unseen.clone())?;
        Some(deletion(ctx, user, kind, name, &id, time))
    });

    Some(match owners.find(|owner| owner.time <= own.time) {
        Some(owner) if own.user.is_none() => owner,
        // Nor does it see the garbage collector, which may have been faster than the request for the Snapshot.
        Some(owner) if own.time.duration_since(owner.time) < CANDIDATE_LIFETIME => {
            if own.user == owner.user {
                owner
            } else {
                DeletedBy {
                    user: None,
                    why_unknown: owner.why_unknown.or(Some(WhyUnknown::SeveralUsers)),
                    ..own
                }
            }
        }
        Some(_) | None => own,
    })
}

/// The record of a deletion, which says why its user is unknown. `id` is the object's [`crate::audit::owner_id`].
pub(crate) fn deletion(
    ctx: &Context,
    user: Option<String>,
    kind: DeletedKind,
    name: String,
    id: &str,
    time: Timestamp,
) -> DeletedBy {
    let why_unknown = user.is_none().then(|| {
        let why = ctx.audit.why_unknown(kind, id, time);
        if why == WhyUnknown::AuditGap && !ctx.settings.audit {
            WhyUnknown::AuditDisabled
        } else {
            why
        }
    });
    DeletedBy {
        user,
        why_unknown,
        kind,
        name,
        time,
    }
}

/// The kind, name and [`crate::audit::owner_id`] of each deleted object that takes the Snapshot with it.
fn deleted_owners(
    ctx: &Context,
    view: &SnapshotView,
    facts: &SnapshotFacts,
) -> impl Iterator<Item = (DeletedKind, String, String)> {
    let mut owners = Vec::new();
    let namespace_deleted_at = ctx
        .cache
        .namespace_view(&facts.namespace)
        .and_then(|view| view.deleted_at);
    if facts.namespace_state == NamespaceState::Terminating && namespace_deleted_at <= Some(facts.deleted_at)
    {
        owners.push((
            DeletedKind::Namespace,
            facts.namespace.clone(),
            facts.namespace.clone(),
        ));
    }
    if let Some(schedule) = view.schedule_owner()
        && matches!(facts.owner, Owner::Gone | Owner::Replaced | Owner::Terminating)
    {
        owners.push((
            DeletedKind::SnapshotSchedule,
            schedule.name.clone(),
            schedule.uid.clone(),
        ));
    }
    if let Some(key) = view.policy()
        && ctx.cache.policy(&key).is_none_or(|policy| {
            let is_successor = policy.creation_timestamp() > view.creation_timestamp()
                && policy.creation_timestamp() >= view.metadata.deletion_timestamp;
            is_successor || policy.metadata.deletion_timestamp.is_some()
        })
    {
        owners.push((DeletedKind::SnapshotPolicy, key.name.clone(), key.to_string()));
    }
    owners.into_iter()
}

fn is_prune(view: &SnapshotView) -> bool {
    let by = PrunedBy::parse(view.annotation(names::PRUNED_BY));
    matches!(by, PrunedBy::Retention | PrunedBy::FailedHistory)
}

/// A status update that stores the known users of a member's deletion, so that they survive a restart.
pub(crate) fn update(
    ctx: &Context,
    observed: &ObservedQueue,
    member: &Member,
    now: Timestamp,
) -> StatusUpdate {
    let mut update = StatusUpdate::new(member, now);
    if let Some(by) = deleted_by(ctx, observed, member.uid()).filter(|by| by.user.is_some()) {
        update = update.deleted_by(by);
    }
    if let Some(entry) = member.entry().filter(|entry| entry.is_delete_now_requested()) {
        let purger = requester(ctx, entry, names::DELETE_NOW);
        update = update.approved_by(purger.as_deref().or(member.approved_by()));
    }
    update
}

/// The user who set an annotation on an entry, or on the Snapshot that it replaced.
pub(crate) fn requester(ctx: &Context, entry: &DeletedSnapshot, annotation: &str) -> Option<String> {
    let mut uids = entry.metadata.uid.iter().chain([&entry.spec.snapshot.uid]);
    uids.find_map(|uid| ctx.audit.user(uid, Change::Annotate(annotation, None)))
}

/// The user who gave the repository's present approval.
pub(crate) fn approver(repository: &RepositoryView) -> Option<String> {
    repository.protection().acknowledgement?.user
}

/// Who caused the deletions that a repository object holds, if any user is known. A Repository's readers may be tenants,
/// so it leaves out other namespaces.
pub(super) fn of_hold(
    ctx: &Context,
    observed: &ObservedQueue,
    plan: &DeletionPlan,
    key: &RepositoryKey,
) -> Option<String> {
    let decisions = plan.decisions.iter();
    let held =
        decisions.filter(|decision| decision.verdict.is_held() && decision.repository.as_ref() == Some(key));
    let visible = held.filter_map(|decision| {
        let namespace = observed.members.get(&decision.uid)?.tenant();
        let by = deleted_by(ctx, observed, &decision.uid)?;
        match key.namespace() {
            None => Some((Some(namespace), by)),
            Some(own) => (own == namespace).then_some((None, by)),
        }
    });

    let all: Vec<_> = visible.collect();
    let is_known = all.iter().any(|(_, by)| by.user.is_some());
    is_known.then(|| summarize(all.iter().map(|(namespace, by)| (*namespace, by)), Counts::Shown))
}

/// Puts the sentence that names a known user before the note of an event.
pub(crate) fn with_user(by: Option<&DeletedBy>, note: String) -> String {
    match by.filter(|by| by.user.is_some()) {
        Some(by) => format!("{by} {note}"),
        None => note,
    }
}

/// What happens to a backup.
#[derive(Clone, Copy)]
pub(crate) enum Action<'a> {
    Hold,
    Approval,
    /// With the user who asked for it.
    Undeletion(Option<&'a str>),
    Deletion,
}

/// Writes the audit line for an action on a member's backup.
pub(crate) fn log(action: Action<'_>, member: &Member) {
    let (snapshot, pvc, is_pruned) = match member {
        Member::Snapshot(view) => (view.metadata.name.as_deref(), view.pvc(), is_prune(view)),
        Member::Entry { entry, .. } => (
            Some(&*entry.spec.snapshot.name),
            pvc_of_deleted(entry),
            entry.was_pruned(),
        ),
    };
    let by = member.deleted_by();
    let policy = member.policy().map(|policy| format!("policy {}", policy.name));
    let deleter = match by {
        Some(by) => by.user.as_deref(),
        None if is_pruned => policy.as_deref(),
        None => None,
    };

    let (action, user) = match action {
        Action::Hold => ("hold", deleter),
        Action::Approval => ("approval", member.approved_by()),
        Action::Undeletion(_) if member.entry().is_some_and(|entry| entry.is_wanted_by_retention()) => {
            ("undeletion", policy.as_deref())
        }
        Action::Undeletion(user) => ("undeletion", user),
        Action::Deletion => ("deletion", deleter),
    };
    tracing::info!(
        action,
        user = user.unwrap_or(UNKNOWN),
        namespace = member.tenant(),
        pvc,
        snapshot,
        backup = member.snapshot_id().map(SnapshotId::as_str),
        backup_time = member.start_time().map(tracing::field::display),
        why_unknown = by
            .filter(|_| matches!(action, "hold" | "deletion"))
            .and_then(|by| by.why_unknown)
            .map(tracing::field::debug),
        deleted_with = by.and_then(|by| by.owner("")),
        approved_by = member.approved_by(),
        "audit"
    );
}
