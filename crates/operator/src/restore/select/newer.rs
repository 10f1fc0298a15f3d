//! Describes the newer backup that a Restore passes over, and decides whether the Restore waits for a user
//! (`docs/design/history.md#choosing-a-backup`).

use crate::cache::history::{LiveObjects, pvc_of_deleted};
use crate::cache::keys::ObjectKey;
use crate::context::Context;
use crate::restore::destination::Target;
use crate::restore::facts::{NewerBackup, Outcome, RestoreFacts};
use crate::restore::step::RestoreStep;
use holdfast_api::restore::OnMissingSnapshot;
use holdfast_core::command::Command;
use holdfast_core::history::{Entry, Flaw, Grade, Place, PvcHistory};
use holdfast_core::reasons::Reason;
use holdfast_core::restore::{RestoreReason, is_exact_time};
use holdfast_protocol::restore::OtherSnapshot;
use std::collections::BTreeSet;
use std::sync::Arc;

impl NewerBackup {
    /// Describes an entry of a history in `namespace`.
    pub fn of(ctx: &Context, entry: &Entry, namespace: &str) -> Self {
        let local = ObjectKey::new(namespace, &entry.backup.name);
        let stored_in = if entry.place() == Place::InBin && ctx.cache.bin_entry(&local).is_none() {
            ctx.settings.namespace.as_str()
        } else {
            namespace
        };

        let identity = &entry.identity;
        let (reason, details) = match (entry.place(), &entry.cluster) {
            (Place::InBin | Place::Terminating | Place::Deleting, _) => {
                let undelete = Command::new("undelete")
                    .arg(entry.argument())
                    .namespace(stored_in);
                (
                    RestoreReason::InBin,
                    format!("was deleted. To restore it, run `{undelete}`."),
                )
            }
            (Place::Deleted, _) => (
                RestoreReason::InBin,
                "is intact, but a user deleted it.".to_owned(),
            ),
            (Place::Unreachable | Place::Vanished, _) => (
                Reason::RepositoryNotFound.into(),
                format!("is unreachable. {}", entry.reconnection),
            ),
            (Place::Available, _) if entry.backup.standing.flaw == Some(Flaw::Misdated) => {
                (RestoreReason::InDoubt, "is dated in the future.".to_owned())
            }
            (Place::Available, Some(cluster)) => (
                RestoreReason::OtherIdentity,
                format!("has the identity {identity}, and is from cluster {cluster}."),
            ),
            (Place::Available, None) => (
                RestoreReason::OtherIdentity,
                format!("has the identity {identity}."),
            ),
        };

        let is_available = entry.backup.standing.is_available_as(Grade::Partial);
        Self {
            started_at: entry.started_at(),
            reason,
            description: format!("The backup {entry} {details}"),
            snapshot: is_available.then(|| entry.backup.name.clone()),
        }
    }

    /// Describes a backup of another cluster that a lookup Job has found. `available` may have its entry.
    pub fn of_lookup(other: &OtherSnapshot, available: &[Entry]) -> Self {
        let (identity, started_at) = (&other.identity, other.start_time);
        let entry = available.iter().find(|entry| {
            entry.cluster == other.other_cluster && is_exact_time(started_at, entry.started_at())
        });
        let cluster = other.other_cluster.as_deref().unwrap_or_default();
        let unlisted = entry.map_or(" You can choose it once a scan has listed it.", |_| "");

        Self {
            started_at,
            reason: RestoreReason::OtherIdentity,
            description: format!(
                "Cluster {cluster} took a backup as {identity} at {started_at:.0}.{unlisted}"
            ),
            snapshot: entry.map(|entry| entry.backup.name.clone()),
        }
    }

    /// The step that waits instead of passing over this backup. `None` if the Restore may proceed with this outcome.
    pub fn wait(&self, facts: &RestoreFacts, outcome: Outcome) -> Option<RestoreStep> {
        let is_needed = match outcome {
            Outcome::OlderBackup | Outcome::InDoubt => wants_newest(facts),
            // A Restore that fails instead leaves no volume empty. It waits only for an undelete, which takes moments.
            Outcome::NoData => {
                Target::of(&facts.restore).has_volume()
                    && (self.reason == RestoreReason::InBin || may_leave_empty(facts))
            }
        };

        let offer = self.snapshot.as_ref().map(|name| offer(facts, name));
        let problem = self.description.clone() + &offer.unwrap_or_default();
        let newest = Some(self.started_at);
        (is_needed && !outcome.is_approved(facts, newest))
            .then(|| outcome.request(facts, newest, self.reason, &problem))
    }
}

/// The sentence that says how to restore a Snapshot, with a leading space.
pub fn offer(facts: &RestoreFacts, snapshot: &str) -> String {
    let command = facts.restore.choice_command(snapshot);
    format!(" To restore Snapshot {snapshot}, which changes no policy and prunes nothing, run `{command}`.")
}

/// Whether `onMissingSnapshot` is `Continue`, which is the default only for `fromPolicy`.
pub fn may_leave_empty(facts: &RestoreFacts) -> bool {
    let spec = &facts.restore.spec;
    match spec.policy.as_ref().and_then(|policy| policy.on_missing_snapshot) {
        Some(OnMissingSnapshot::Fail | OnMissingSnapshot::Unknown) => false,
        Some(OnMissingSnapshot::Continue) => true,
        None => spec.source.from_policy.is_some(),
    }
}

/// Whether the Restore promises an application the newest backup of a policy.
pub fn wants_newest(facts: &RestoreFacts) -> bool {
    let from = facts.restore.spec.source.from_policy.as_ref();
    from.is_some_and(|from| from.as_of.is_none() && from.offset == 0)
        && Target::of(&facts.restore).has_volume()
        && !facts.restore.is_test()
}

/// The history of a PVC according to the cache.
pub fn history(ctx: &Context, pvc: &ObjectKey) -> PvcHistory {
    let cache = &ctx.cache;
    let ObjectKey { namespace, name } = pvc;
    let policies = cache.policies_selected(namespace, &Default::default());
    let live = LiveObjects::new(policies, cache.usable_repositories(namespace));

    // The operator's namespace stores the entries of a namespace that was deleted, or that rejected them.
    let mut entries = cache.bin_entries_in(namespace);
    if *namespace != ctx.settings.namespace {
        entries.extend(cache.bin_entries_in(&ctx.settings.namespace));
    }
    let deleted: Vec<_> = entries
        .iter()
        .map(Arc::as_ref)
        .filter(|entry| entry.spec.snapshot.namespace == *namespace && pvc_of_deleted(entry) == Some(name))
        .collect();

    let snapshots = cache.snapshots_of_pvc(pvc, &BTreeSet::new());
    live.history(namespace, name, None, &snapshots, &deleted, ctx.clock.now())
}
