//! Chooses the backups that a command uses, and lists the reasons to doubt them
//! (`docs/design/history.md#choosing-a-backup`).

use super::pvc::is_requested;
use super::{Entry, Flaw, LossKind, Origin, Place, Provenance, PvcHistory, Request, runs};
use jiff::SignedDuration;
use std::collections::BTreeMap;

/// How long after its last backup another cluster is assumed to take more.
pub const CLUSTER_ACTIVE_FOR: SignedDuration = SignedDuration::from_hours(7 * 24);

/// One backup for each of several PVCs, by the name of the PVC.
pub type Run = BTreeMap<String, Entry>;

/// The result of [`choose`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Choice {
    /// A PVC is missing if no backup matches, or if the policy did not have it at that time.
    pub run: Run,
    /// No run covers the PVCs, so each has its own newest backup.
    pub is_mixed: bool,
    /// The newer backups whose data a user gave up.
    pub given_up: Vec<Entry>,
    /// The newer backups whose run lacks some of the PVCs.
    pub of_partial_runs: Vec<Entry>,
    /// The last good backup of each PVC whose chosen one may be inconsistent.
    pub last_good: Run,
    pub doubts: Vec<Doubt>,
}

impl Choice {
    /// The sentence that names a PVC's [last good backup](Self::last_good).
    #[must_use]
    pub fn good_note(&self, pvc: &str) -> Option<String> {
        let good = self.last_good.get(pvc)?;
        Some(format!("The last good backup of PVC {pvc} is {good}."))
    }
}

/// A reason for which the user may want another backup than the chosen one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Doubt {
    pub kind: DoubtKind,
    /// The alternative. For [`DoubtKind::IncompleteList`], it is unknown, and this is the chosen backup.
    pub backup: Entry,
}

/// How the backup of a [`Doubt`] differs from the chosen one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DoubtKind {
    /// It is older, and has data that the PVC has lost since.
    Loss(LossKind),
    /// It is good and at most a week older, and the chosen one may be inconsistent.
    Inconsistent,
    /// It seems newer, but is dated in the future.
    Misdated,
    /// It is newer, and was deleted.
    Deleted,
    /// It is newer, and no repository object can read it.
    Unreachable,
    /// Another cluster took it while this PVC had backups of its own.
    OtherCluster,
    /// It is newer, and has an identity that the request does not select.
    OtherIdentity,
    /// Another policy or tool took it, and may have excluded other files.
    OtherFiles,
    /// The repository may have backups that are not listed.
    IncompleteList,
}

impl DoubtKind {
    /// Why a request passes over a backup that [`PvcHistory::newer_than`] returns.
    #[must_use]
    pub fn of_newer(entry: &Entry) -> Self {
        match entry.place() {
            Place::InBin | Place::Terminating | Place::Deleted | Place::Deleting => Self::Deleted,
            Place::Unreachable | Place::Vanished => Self::Unreachable,
            Place::Available if entry.backup.standing.flaw == Some(Flaw::Misdated) => Self::Misdated,
            Place::Available if entry.origin() == Origin::OtherCluster => Self::OtherCluster,
            Place::Available => Self::OtherIdentity,
        }
    }

    /// The doubt in one sentence, if the alternative is an older backup of `pvc`.
    #[must_use]
    pub fn describe(self, pvc: &str) -> Option<String> {
        Some(match self {
            Self::Loss(LossKind::Shrunk) => {
                format!("The newer backups of PVC {pvc} are much smaller, so they may lack earlier data.")
            }
            Self::Loss(_) => {
                format!("PVC {pvc} was re-created, so its newer backups may lack the earlier data.")
            }
            Self::Inconsistent => format!("The newer backups of PVC {pvc} may be inconsistent."),
            Self::Misdated | Self::Deleted | Self::Unreachable | Self::IncompleteList => return None,
            Self::OtherCluster | Self::OtherIdentity | Self::OtherFiles => return None,
        })
    }
}

/// Chooses the newest run that covers the PVCs of the `histories`. Every newer backup that counts is either in a doubt,
/// or followed by one that the result names.
#[must_use]
pub fn choose(histories: &[&PvcHistory], request: &Request<'_>) -> Choice {
    let selectable = histories.iter().flat_map(|history| history.selectable(request));
    let runs = runs::group(selectable.collect(), request.at);
    let common = runs::newest_eligible(&runs, histories.len());
    let mut choice = Choice::default();

    let newest: BTreeMap<&str, &Entry> = runs.iter().flat_map(|run| run.backups.clone()).collect();
    for (pvc, newest) in newest {
        let entry = match common {
            Some(run) if let Some(entry) = run.backups.get(pvc) => *entry,
            // The policy no longer had this PVC.
            Some(run) if run.backups.values().any(|entry| entry.policy == newest.policy) => continue,
            Some(_) | None => {
                choice.is_mixed = true;
                newest
            }
        };

        if entry.run != newest.run {
            choice.of_partial_runs.push(newest.clone());
        }
        choice.run.insert(pvc.to_owned(), entry.clone());
    }

    if request.at.is_none() {
        skip_given_up_data(&mut choice, histories, request);
    }
    for history in histories {
        let good = last_good(history, choice.run.get(&history.pvc), request);
        choice
            .last_good
            .extend(good.map(|it| (it.pvc.clone(), it.clone())));
    }
    choice.doubts = doubts(histories, &choice.run, request);
    choice
}

/// Replaces the backups whose data a restore has given up. The PVCs that were restored together stay in one run.
fn skip_given_up_data(choice: &mut Choice, histories: &[&PvcHistory], request: &Request<'_>) {
    let mut wanted_runs = Vec::new();
    for history in histories {
        let selectable = history.selectable(request).into_iter();
        if let Some(entry) = choice.run.get_mut(&history.pvc)
            && history.data.is_replaced(&entry.backup)
            && let Some(wanted) = selectable
                .rev()
                .find(|other| !history.data.is_replaced(&other.backup))
        {
            let wanted = in_run(history, wanted, request).unwrap_or(wanted);
            choice.given_up.push(std::mem::replace(entry, wanted.clone()));
            wanted_runs.push(&wanted.run);
        }
    }

    for history in histories {
        let restored = history.data.restored_backup();
        if let Some(restored) = restored.and_then(|backup| history.entry(backup))
            && wanted_runs.contains(&&restored.run)
            && let Some(entry) = choice.run.get_mut(&history.pvc)
            && entry.run != restored.run
        {
            choice.given_up.push(std::mem::replace(entry, restored.clone()));
        }
    }
}

/// The doubts about using `run` for the request. [`choose`] calls this; a recovery also does for the backups of lost data.
#[must_use]
pub fn doubts(histories: &[&PvcHistory], run: &Run, request: &Request<'_>) -> Vec<Doubt> {
    let mut all = Vec::new();
    for history in histories {
        let chosen = run.get(&history.pvc);
        let mut found = newer_backups(history, chosen, request);

        if let Some(chosen) = chosen {
            found.extend(losses(history, chosen));
            let good = last_good(history, Some(chosen), request);
            let good = good.filter(|good| good.backup.is_close_to(&chosen.backup));
            found.extend(good.map(|good| (DoubtKind::Inconsistent, good)));
            found.extend(other_writers(history, chosen, request));
            if request.incomplete.contains(&chosen.repository) {
                found.push((DoubtKind::IncompleteList, chosen));
            }
        }

        // One doubt is enough for each alternative.
        found.sort_by_key(|(kind, entry)| (entry.started_at(), *kind));
        found.dedup_by(|(_, a), (_, b)| a.run == b.run);
        all.extend(found.into_iter().map(|(kind, entry)| Doubt {
            kind,
            backup: entry.clone(),
        }));
    }
    all
}

/// The newest good backup before `chosen`, if that is doubtful. Without an available one, it is a deleted one, which the
/// recycle bin then holds.
fn last_good<'a>(
    history: &'a PvcHistory,
    chosen: Option<&Entry>,
    request: &Request<'_>,
) -> Option<&'a Entry> {
    let chosen = chosen.filter(|chosen| chosen.backup.standing.flaw.is_some())?;
    let deleted = history.entries.iter().filter(|entry| {
        DoubtKind::of_newer(entry) == DoubtKind::Deleted
            && is_requested(entry, request)
            && !history.is_of_other_policy(entry, request)
    });
    let is_good = |entry: &&Entry| entry.backup.is_good_for(&chosen.backup);
    history
        .selectable(request)
        .into_iter()
        .rfind(is_good)
        .or_else(|| deleted.rev().find(is_good))
}

/// The backups that are newer than `chosen`, but that a command may not take by itself. Returns only the newest of each
/// kind: for example, one from the recycle bin and one of another cluster. A deleted one with lost data counts too.
fn newer_backups<'a>(
    history: &'a PvcHistory,
    chosen: Option<&Entry>,
    request: &Request<'_>,
) -> Vec<(DoubtKind, &'a Entry)> {
    let selectable = history.selectable(request);
    let mut newest = BTreeMap::new();
    let mut lost = Vec::new();
    for entry in history.newer_than(chosen, request) {
        if selectable.iter().all(|other| other.run != entry.run) {
            let kind = DoubtKind::of_newer(entry);
            let is_lost = history
                .data
                .losses()
                .iter()
                .any(|loss| loss.backup.id == entry.backup.id);
            if newest.entry(kind).or_insert(entry).run != entry.run && kind == DoubtKind::Deleted && is_lost {
                lost.push((kind, entry));
            }
        }
    }
    newest.into_iter().chain(lost).collect()
}

/// The last backup of each open loss that precedes `chosen`, oldest first.
#[must_use]
pub fn losses<'a>(history: &'a PvcHistory, chosen: &Entry) -> Vec<(DoubtKind, &'a Entry)> {
    let all = history.data.losses().iter();
    all.filter_map(|loss| Some((DoubtKind::Loss(loss.kind), history.entry(&loss.backup)?)))
        .filter(|(_, lost)| lost.started_at() < chosen.started_at() && lost.run != chosen.run)
        .collect()
}

/// The nearest backup of each other policy or cluster, if it may have data that `chosen` lacks although it is not newer.
fn other_writers<'a>(
    history: &'a PvcHistory,
    chosen: &Entry,
    request: &Request<'_>,
) -> Vec<(DoubtKind, &'a Entry)> {
    let mut nearest = BTreeMap::new();
    for entry in history.entries.iter().filter(|entry| {
        entry.place() == Place::Available
            && is_requested(entry, request)
            && !history.is_of_other_policy(entry, request)
    }) {
        let known = nearest.entry((&entry.identity, &entry.cluster)).or_insert(entry);
        if request.at.is_none_or(|time| entry.data_time() <= time) {
            *known = entry;
        }
    }

    let doubts = nearest.into_values().filter_map(|other| {
        // A user who names the policy of `chosen` has also chosen its files.
        let is_other_policy = other.policy != chosen.policy
            && other.identity != chosen.identity
            && request.policy != Some(&chosen.policy);
        let kind = if ran_beside(history, other, chosen) {
            DoubtKind::OtherCluster
        } else if !other.origin().is_in_history() && other.identity != chosen.identity {
            DoubtKind::OtherIdentity
        } else if is_other_policy && other.files_digest() != chosen.files_digest() {
            DoubtKind::OtherFiles
        } else {
            return None;
        };
        Some((kind, other))
    });
    doubts.collect()
}

/// Whether another cluster took `other` between the first backup of the cluster of `chosen` and `chosen` itself, and its
/// data was neither restored nor given up since. In a migration, that is the final backup, and `chosen` is of a trial copy.
fn ran_beside(history: &PvcHistory, other: &Entry, chosen: &Entry) -> bool {
    let record = chosen.backup.provenance.as_ref();
    let restored = record.and_then(|record| Some(record.restored?.backup_started_at));
    let settled_until = restored.max(record.and_then(|record| record.accepted_before));
    let first = history
        .entries
        .iter()
        .find(|entry| entry.cluster == chosen.cluster);

    other.origin() == Origin::OtherCluster
        && other.cluster != chosen.cluster
        && first.is_some_and(|first| (first.started_at()..chosen.started_at()).contains(&other.started_at()))
        && settled_until < Some(other.started_at())
        && !is_past_rehearsal(history, other, chosen)
}

/// Whether the cluster that took `other` only rehearsed a recovery of the PVC (`docs/design/history.md#other-clusters`).
/// It began to back up after the cluster of `chosen`, stopped a week before `chosen`, and is not where the data came from.
#[must_use]
pub fn is_past_rehearsal(history: &PvcHistory, other: &Entry, chosen: &Entry) -> bool {
    let all = || history.entries.iter();
    let is_theirs = |entry: &&Entry| entry.cluster == other.cluster;
    let first = all().find(is_theirs).unwrap_or(other);
    let last = all().rfind(is_theirs).unwrap_or(other);
    let ours = || all().filter(|entry| entry.cluster == chosen.cluster);

    ours().any(|entry| entry.started_at() < first.started_at())
        && chosen.started_at().duration_since(last.started_at()) >= CLUSTER_ACTIVE_FOR
        && !ours().any(|entry| may_be_restored_from(history, entry, first))
}

/// Whether the volume of `entry` may have been restored from the cluster whose oldest remaining backup is `first`.
fn may_be_restored_from(history: &PvcHistory, entry: &Entry, first: &Entry) -> bool {
    let record = entry.backup.provenance.as_ref();
    let Some(time) = record.and_then(|record| Some(record.restored?.backup_started_at)) else {
        return false;
    };

    // Snapshots can have the time in whole seconds.
    let is_source = |source: &&Entry| source.started_at().as_second() == time.as_second();
    if let Some(source) = history.entries.iter().find(is_source) {
        return source.cluster == first.cluster;
    }

    // The restored backup was pruned. The other cluster can have taken it only if it had the data by then.
    let record = first.backup.provenance.as_ref();
    let since = record.and_then(Provenance::has_data_since);
    since.unwrap_or(first.started_at()) <= time
}

impl Doubt {
    /// The backups to restore instead of `run` if the user prefers [`Self::backup`].
    ///
    /// The PVCs of an application must match, so each PVC gets its backup from the same run as that one. A PVC without such
    /// a backup keeps the one in `run`, with one exception: if the doubt is about a loss, and this PVC lost its data
    /// later, it gets its last backup before its own loss.
    #[must_use]
    pub fn alternative(&self, histories: &[&PvcHistory], run: &Run) -> Run {
        let mut alternative = run.clone();
        for history in histories {
            let lost = run.get(&history.pvc).map(|chosen| losses(history, chosen));
            let next_lost = lost.into_iter().flatten().map(|(_, entry)| entry).find(|entry| {
                matches!(self.kind, DoubtKind::Loss(_)) && entry.started_at() >= self.backup.started_at()
            });

            if let Some(entry) = in_run(history, &self.backup, &Request::default()).or(next_lost) {
                alternative.insert(history.pvc.clone(), entry.clone());
            }
        }
        alternative
    }
}

/// The best copy of the PVC's backup in the run of `other`. It is available, unless `other` is not either.
fn in_run<'a>(history: &'a PvcHistory, other: &Entry, request: &Request<'_>) -> Option<&'a Entry> {
    let copies = history.entries.iter().filter(|entry| {
        entry.run == other.run
            && is_requested(entry, request)
            && (entry.place() == Place::Available || other.place() != Place::Available)
    });
    copies.min_by(|a, b| a.rank().cmp(&b.rank()))
}
