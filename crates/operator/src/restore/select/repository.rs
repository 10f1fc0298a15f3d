//! Chooses the repository that a Restore reads, which need not be the one that its Snapshot or policy names
//! (`docs/design/history.md#storage`).

use super::approval;
use crate::cache::keys::RepositoryKey;
use crate::cache::views::{RepositoryView, SnapshotView};
use crate::cache::{Cache, ResolvedTo, history};
use crate::context::Context;
use crate::repository_state::storage::Address;
use crate::restore::facts::RestoreFacts;
use holdfast_api::conditions::{self, HasConditions as _};
use holdfast_api::listing::{Listing, awaiting_scan};
use holdfast_api::restore::{FromPolicy, OnMissingSnapshot};
use holdfast_core::reasons::Reason;
use holdfast_protocol::work::SourceId;
use jiff::Timestamp;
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
        (None, ResolvedTo::Repository(key)) if !view.is_unreachable() => Some(key),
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

/// What a Restore does instead of searching its policy's current repository.
pub enum Former {
    /// Search a repository that the policy used before.
    Search {
        repository: Arc<RepositoryView>,
        source: SourceId,
        /// The Restore's offset, counting only the backups in this repository.
        offset: u32,
    },
    Wait(Reason, String),
}

/// Returns `None` unless the backup that `spec` selects is in a repository that the policy used before `current`.
/// `source` is what the policy backs up now.
pub fn former(
    cache: &Cache,
    facts: &RestoreFacts,
    spec: &FromPolicy,
    current: &RepositoryView,
    source: &SourceId,
) -> Option<Former> {
    if facts.restore.spec.repository.is_some() {
        return None;
    }

    let namespace = facts.source_namespace();
    let mut backups = cache.snapshots_in(namespace);
    backups.retain(|view| is_candidate(view, spec, source));
    backups.sort_by_key(|view| Reverse(view.started_at()));
    let (reachable, unreachable): (Vec<_>, Vec<_>) = backups
        .iter()
        .partition(|view| may_be_in(view, current) || reader(cache, view).is_some());

    // Unreachable backups must prevent an empty volume, but need not delay a Restore that would fail instead.
    let on_missing = facts
        .restore
        .spec
        .policy
        .as_ref()
        .and_then(|policy| policy.on_missing_snapshot);
    if reachable.is_empty() && on_missing != Some(OnMissingSnapshot::Fail) && !approval::allows_empty(facts) {
        let message = format!(
            "{} To ignore it, run: {}",
            unreachable_message(unreachable.first()?),
            approval::command(facts)
        );
        return Some(Former::Wait(Reason::RepositoryNotFound, message));
    }

    // An offset beyond the oldest backup is applied to that backup's repository, which then reports the mismatch.
    let offset = usize::try_from(spec.offset).ok()?;
    let chosen = reachable.get(offset).or(reachable.last())?;
    let elsewhere = reachable
        .iter()
        .take(offset)
        .filter(|view| view.recorded_unique_id() != chosen.recorded_unique_id());
    let offset_in_repository = u32::try_from(offset - elsewhere.count()).ok()?;
    if may_be_in(chosen, current) {
        return None;
    }

    Some(match Listing::of(&current.status, namespace).cause() {
        None => Former::Search {
            repository: reader(cache, chosen)?,
            source: chosen.source()?,
            offset: offset_in_repository,
        },
        Some(cause) => Former::Wait(
            Reason::RepositoryNotReady,
            format!(
                "{} may have newer backups than Snapshot {}. {cause}",
                current.key,
                chosen.key()
            ),
        ),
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

/// The start of the last backup before the source's oldest open loss, if a lookup in `searched` cannot see that backup.
pub fn loss_elsewhere(
    ctx: &Context,
    namespace: &str,
    spec: &FromPolicy,
    searched: &RepositoryView,
    source: &SourceId,
) -> Option<Timestamp> {
    let mut backups = ctx.cache.snapshots_in(namespace);
    backups.retain(|view| is_candidate(view, spec, source));

    let history = history::of_pvc(None, &backups, std::iter::empty(), ctx.clock.now());
    let lost = &history.losses().first()?.backup;
    let view = backups.iter().find(|view| view.key().name == lost.name)?;
    (view.recorded_unique_id()? != searched.unique_id()?).then_some(lost.started_at)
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
        let may_have_backups =
            listing == Listing::Pending || awaiting_scan(&other.status).contains_key(namespace);
        may_have_backups.then(|| format!("{} may have earlier backups of the policy. {cause}", other.key))
    })
}

/// Whether the Snapshot is a backup of the source that `spec` can select. This includes unreachable and terminating
/// Snapshots, whose data must also prevent an empty volume.
fn is_candidate(view: &SnapshotView, spec: &FromPolicy, source: &SourceId) -> bool {
    is_of_source(view, spec, source)
        && view.is_regular()
        && spec.as_of.is_none_or(|time| view.started_at() <= time)
}

fn is_of_source(view: &SnapshotView, spec: &FromPolicy, source: &SourceId) -> bool {
    view.source().is_some_and(|recorded| match view.policy() {
        Some(policy) => policy.name == spec.name && recorded.path == source.path,
        None => recorded == *source,
    })
}
