//! Chooses the repository and the identity that a Restore reads, which need not be those that its Snapshot or policy names
//! (`docs/design/history.md#storage`).

use crate::cache::keys::RepositoryKey;
use crate::cache::views::{RepositoryView, SnapshotView};
use crate::cache::{Cache, ResolvedTo, Term};
use crate::repository_state::storage::Address;
use crate::restore::facts::{Outcome, RestoreFacts};
use holdfast_api::conditions::{self, HasConditions as _};
use holdfast_api::listing::{Listing, awaiting_scan};
use holdfast_api::restore::FromPolicy;
use holdfast_core::history::{Entry, Flaw, Place, PvcHistory, Request};
use holdfast_core::restore::is_exact_time;
use holdfast_protocol::work::SourceId;
use std::cmp::Reverse;
use std::sync::Arc;

/// The repository from which to restore a Snapshot, or `None` if there is none. The Restore can have `named` a replica.
pub fn of_snapshot(
    cache: &Cache,
    view: &SnapshotView,
    named: Option<RepositoryKey>,
) -> Option<RepositoryKey> {
    let reader = Address::of(view).and_then(|address| {
        let named = named.and_then(|key| cache.repository(&key));
        named
            .filter(|named| named.unique_id() == Some(address.unique_id))
            .or_else(|| address.reader(cache))
    });
    match (reader, cache.resolve(view)) {
        (Some(reader), _) => Some(reader.key.clone()),
        (None, ResolvedTo::Repository(key))
            if !conditions::is_true(view.conditions(), conditions::UNREACHABLE) =>
        {
            Some(key)
        }
        (None, _) => None,
    }
}

/// Says why the Snapshot's backup cannot be read, and how to reconnect.
pub fn unreachable_message(view: &SnapshotView) -> String {
    let condition = conditions::get(view.conditions(), conditions::UNREACHABLE);
    let cause = condition.map_or("Its repository does not exist. Create it.", |condition| {
        &condition.message
    });
    format!("Snapshot {} is unreachable. {cause}", view.key())
}

/// What a Restore with `fromPolicy` searches.
pub struct Search {
    pub repository: Arc<RepositoryView>,
    pub source: SourceId,
    /// The Restore's offset, counting only the backups of this source in this repository.
    pub offset: u32,
    /// What the Restore provides if it passes over `newer`.
    pub outcome: Outcome,
    /// The newest backup that the Restore would pass over, according to the Snapshots.
    pub newer: Option<Entry>,
}

/// Searches the policy's `current` repository and `source`, unless the backup that `spec` selects is from a time when the
/// policy had others. `history` is that of the source's PVC.
pub fn search(
    cache: &Cache,
    facts: &RestoreFacts,
    spec: &FromPolicy,
    history: &PvcHistory,
    current: &Arc<RepositoryView>,
    source: &SourceId,
    request: &Request<'_>,
) -> Search {
    let named = facts.restore.spec.repository.as_ref();
    let namespace = facts.source_namespace();
    let of_source = Term::Source([namespace, &source.username, &source.hostname, &source.path]);
    let mut candidates = cache.snapshots_with([of_source, Term::Pvc(namespace, &history.pvc)]);
    candidates.retain(|view| {
        is_candidate(view, spec, history, source)
            && (may_be_in(view, current) || (named.is_none() && reader(cache, view).is_some()))
    });
    candidates.sort_by_key(|view| Reverse((view.data_time(), view.started_at())));

    // An offset beyond the oldest backup is applied to that backup's source, whose lookup then reports the mismatch.
    let offset = usize::try_from(spec.offset).unwrap_or(usize::MAX);
    let chosen = candidates.get(offset).or(candidates.last());
    let place = |view: &Arc<SnapshotView>| {
        let former = (!may_be_in(view, current)).then(|| view.recorded_unique_id().cloned());
        (former, view.source())
    };
    let elsewhere = candidates
        .iter()
        .take(offset)
        .filter(|view| Some(place(view)) != chosen.map(place));

    // The lookup ignores other tools' backups after Holdfast's first one, even if a policy has adopted them. They record
    // no provenance.
    let of_holdfast = candidates
        .iter()
        .skip(offset)
        .find(|view| view.provenance().is_some() && Some(place(view)) == chosen.map(place));
    let is_selected = |entry: &&Entry| of_holdfast.or(chosen).is_some_and(|it| is_snapshot_of(it, entry));
    let newer = history
        .newer_than(history.entries.iter().find(is_selected), request)
        .find(|entry| candidates.iter().all(|view| !is_snapshot_of(view, entry)));

    let former = chosen
        .filter(|view| !may_be_in(view, current))
        .and_then(|view| reader(cache, view));
    Search {
        repository: former.unwrap_or_else(|| Arc::clone(current)),
        source: chosen
            .and_then(|view| view.source())
            .unwrap_or_else(|| source.clone()),
        offset: spec.offset - u32::try_from(elsewhere.count()).unwrap_or(0),
        outcome: chosen.map_or(Outcome::NoData, |_| Outcome::OlderBackup),
        newer: newer.cloned(),
    }
}

/// Why the Restore must wait before it `searched` a repository: a list that may gain a newer backup. A failing scan counts
/// only if the Restore would leave the policy's `current` repository for a former one.
pub fn awaited_scan(
    cache: &Cache,
    facts: &RestoreFacts,
    current: &RepositoryView,
    searched: &RepositoryView,
) -> Option<String> {
    let namespace = facts.source_namespace();
    let mut usable = cache.usable_repositories(namespace);
    usable.retain(|view| facts.restore.spec.repository.is_none() || view.unique_id() == current.unique_id());

    usable.iter().find_map(|view| {
        let listing = Listing::of(&view.status, namespace);
        let cause = listing.cause()?;
        let is_awaited = listing.is_pending() && !view.spec.suspend && super::newer::wants_newest(facts);
        let is_left = view.key == current.key && view.key != searched.key;
        (is_awaited || is_left).then(|| format!("{} may have newer backups. {cause}", view.key))
    })
}

/// Whether the Snapshot records the unique ID of `repository`, or none.
fn may_be_in(view: &SnapshotView, repository: &RepositoryView) -> bool {
    view.recorded_unique_id()
        .is_none_or(|id| repository.unique_id() == Some(id))
}

fn reader(cache: &Cache, view: &SnapshotView) -> Option<Arc<RepositoryView>> {
    Address::of(view)?.reader(cache)
}

/// Why a repository other than the `searched` one may have backups of the policy that no Snapshot shows yet. A repository
/// that cannot be scanned counts only if it is known to have such backups, so that it does not block every new application.
pub fn unlisted_elsewhere(cache: &Cache, facts: &RestoreFacts, searched: &RepositoryView) -> Option<String> {
    let spec = &facts.restore.spec;
    if spec.source.from_policy.is_none() || spec.repository.is_some() {
        return None;
    }

    let namespace = facts.source_namespace();
    let mut others = cache.usable_repositories(namespace);
    others.retain(|other| other.unique_id() != searched.unique_id());
    others.iter().find_map(|other| {
        let listing = Listing::of(&other.status, namespace);
        let cause = listing.cause()?;
        let may_have_backups = listing.is_pending() || awaiting_scan(&other.status).contains_key(namespace);
        may_have_backups.then(|| format!("{} may have earlier backups of the policy. {cause}", other.key))
    })
}

/// Whether `spec` can select a Snapshot of the PVC: it has the policy's identity, or is the policy's own under an earlier identity.
fn is_candidate(view: &SnapshotView, spec: &FromPolicy, history: &PvcHistory, source: &SourceId) -> bool {
    let is_of_source = view.source().is_some_and(|recorded| match view.policy() {
        Some(policy) => policy.name == spec.name,
        None => {
            let is_own = |entry: &Entry| entry.policy == spec.name && entry.origin().is_own();
            recorded == *source
                || history
                    .entries
                    .iter()
                    .any(|entry| is_snapshot_of(view, entry) && is_own(entry))
        }
    });

    let is_skipped = |entry: &Entry| is_snapshot_of(view, entry) && needs_choice(entry, spec);
    let is_selectable = view.standing(None).is_in_history() && !history.entries.iter().any(is_skipped);
    is_of_source && is_selectable && spec.as_of.is_none_or(|time| view.data_time() <= time)
}

/// Whether `spec` passes over the backup of this Snapshot. Its exact time selects a deleted one, as in the recycle bin.
pub fn needs_choice(entry: &Entry, spec: &FromPolicy) -> bool {
    let is_named = spec
        .as_of
        .is_some_and(|time| is_exact_time(time, entry.data_time()));
    entry.backup.standing.flaw == Some(Flaw::Misdated)
        || (matches!(entry.place(), Place::Deleted | Place::Terminating) && !is_named)
}

fn is_snapshot_of(view: &SnapshotView, entry: &Entry) -> bool {
    view.metadata.name.as_ref() == Some(&entry.backup.name)
}
