//! Groups the PVCs of a namespace into applications, and chooses a run for each, also if their policies are lost
//! (`docs/design/recovery.md`). Performs no I/O.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use holdfast_api::Snapshot;
use holdfast_core::history::choice::choose;
use holdfast_core::history::{Entry, PvcHistory, Request};
use jiff::{SignedDuration, Timestamp};

use crate::backups::candidates::explain_partial_run;
use crate::backups::history::Records;
use crate::backups::snapshots;
use crate::client::text::printable;

/// A PVC's backups have ended if they lag the namespace's by this much, and by two of their own intervals.
const ENDED_AFTER: SignedDuration = SignedDuration::from_hours(48);
/// A PVC's backups have also ended if they lack this many of their policy's newest runs. A disaster can interrupt one.
const ENDED_AFTER_RUNS: usize = 2;

/// The backup from which to recover one PVC.
#[derive(Debug)]
pub struct Choice<'a> {
    pub pvc: &'a str,
    pub entry: Entry,
    pub snapshot: &'a Snapshot,
    /// The policy whose PVCs return to the same run.
    pub application: String,
    /// The start of the PVC's backup before its newest one.
    pub previous: Option<Timestamp>,
    /// How the choice departs from the policy's newest run, as sentences.
    pub notes: Vec<String>,
    pub concern: Option<Concern>,
}

impl<'a> Choice<'a> {
    pub fn started(&self) -> Timestamp {
        self.entry.started_at()
    }

    /// Takes another backup of the PVC, if it has a Snapshot.
    pub fn replace(&mut self, entry: &Entry, records: Records<'a>) {
        if let Some(snapshot) = records.snapshot(&entry.backup.name) {
            self.snapshot = snapshot;
            self.entry = entry.clone();
        }
    }
}

/// A reason for which the user may not want the PVC back.
#[derive(Debug)]
pub enum Concern {
    /// A user has accepted that the PVC is gone.
    Retired,
    /// The backups of other PVCs continued until this time.
    Ended(Timestamp),
    /// The backup has this hostname, while those of other PVCs have the namespace's.
    OtherHostname(String),
}

impl fmt::Display for Concern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Retired => f.write_str("The PVC was retired: a user has accepted that it is gone."),
            Self::Ended(others) => write!(
                f,
                "The PVC may have been retired: other PVCs were backed up until {others:.0}."
            ),
            Self::OtherHostname(hostname) => write!(
                f,
                "The PVC may belong to another namespace or cluster: its backups have the hostname {hostname}."
            ),
        }
    }
}

/// Chooses a backup for each PVC that had one at the requested time. The choice does not depend on which PVCs exist, so a
/// recovery that is repeated continues with the same runs.
pub fn of_namespace<'a>(
    records: Records<'a>,
    histories: &[PvcHistory],
    request: &Request<'_>,
) -> BTreeMap<&'a str, Choice<'a>> {
    // A time never splits a run.
    let entries = histories.iter().flat_map(|history| &history.entries);
    let started = entries.filter(|entry| request.at.is_none_or(|time| entry.data_time() <= time));
    let runs: BTreeSet<_> = started.map(|entry| &entry.run).collect();

    let mut applications = BTreeMap::<_, Vec<_>>::new();
    for history in histories {
        let mut backups = history.selectable(request);
        backups.retain(|entry| runs.contains(&entry.run));
        if let Some(newest) = backups.last().copied()
            && records.snapshot(&newest.backup.name).is_some()
        {
            let series = Series {
                history,
                backups,
                newest,
            };
            // Another namespace can have a policy with the same name.
            let key = (series.application(), newest.origin().is_in_history());
            applications.entry(key).or_default().push(series);
        }
    }

    // A backup with another hostname counts only if the namespace has none of its own.
    let newest = applications.values().flatten().map(|series| series.newest);
    let Some(last) = newest.max_by_key(|entry| (entry.origin().is_in_history(), entry.started_at())) else {
        return BTreeMap::new();
    };

    let choices = applications
        .values()
        .flat_map(|pvcs| of_application(records, pvcs, last, request));
    choices.map(|choice| (choice.pvc, choice)).collect()
}

/// Chooses one run for the PVCs of a policy. `last` is the namespace's newest backup.
fn of_application<'a>(
    records: Records<'a>,
    pvcs: &[Series<'_>],
    last: &Entry,
    request: &Request<'_>,
) -> Vec<Choice<'a>> {
    // A retired PVC must not take the others back to its last run.
    let current = pvcs
        .iter()
        .filter(|series| !series.has_ended(pvcs, last.started_at()));
    let common = choose(&current.map(|series| series.history).collect::<Vec<_>>(), request);

    let choices = pvcs.iter().filter_map(|series| {
        let pvc = &series.history.pvc;
        let entry = match common.run.get(pvc) {
            Some(entry) => entry.clone(),
            None => choose(&[series.history], request)
                .run
                .remove(pvc)
                .unwrap_or(series.newest.clone()),
        };
        let snapshot = records.snapshot(&entry.backup.name)?;

        let concern = if series.history.data.is_retired() {
            Some(Concern::Retired)
        } else if last.origin().is_in_history() && !entry.origin().is_in_history() {
            Some(Concern::OtherHostname(printable(
                snapshots::owner(snapshot).hostname,
            )))
        } else {
            (!common.run.contains_key(pvc)).then_some(Concern::Ended(last.started_at()))
        };

        let newer = common.of_partial_runs.iter().filter(|newer| newer.pvc == *pvc);
        let mut notes: Vec<_> = newer.map(explain_partial_run).collect();
        notes.extend(common.good_note(pvc));
        if common.is_mixed && concern.is_none() {
            notes
                .push("No recorded run covers all PVCs of the policy, so their times can differ.".to_owned());
        }
        notes.extend(series.second_policy().map(|name| {
            format!(
                "Policy {} also backed it up, and is not created again.",
                printable(name)
            )
        }));

        Some(Choice {
            pvc: snapshots::pvc(snapshot)?,
            entry,
            snapshot,
            application: series.application().to_owned(),
            previous: series.previous(),
            notes,
            concern,
        })
    });
    choices.collect()
}

/// The backups of one PVC that a recovery may take.
struct Series<'h> {
    history: &'h PvcHistory,
    /// Oldest first.
    backups: Vec<&'h Entry>,
    newest: &'h Entry,
}

impl<'h> Series<'h> {
    /// The policy of the newest backup, unless only others back up the PVC now.
    fn application(&self) -> &'h str {
        let live = &self.history.policies;
        live.first()
            .filter(|_| !live.contains(&self.newest.policy))
            .unwrap_or(&self.newest.policy)
    }

    /// A lost policy that backed up the PVC at the same time as that of the newest backup.
    fn second_policy(&self) -> Option<&'h str> {
        let mut since_first = self
            .backups
            .iter()
            .skip_while(|entry| entry.identity != self.newest.identity);
        let other = since_first
            .find(|entry| entry.identity != self.newest.identity && entry.policy != self.newest.policy)?;
        self.history.policies.is_empty().then_some(&other.policy)
    }

    /// Whether the PVC is no longer backed up. `pvcs` are those of its policy, and `last` is the start of the
    /// namespace's newest backup.
    fn has_ended(&self, pvcs: &[Self], last: Timestamp) -> bool {
        // Another tool's backups have no runs.
        let later = pvcs.iter().flat_map(|other| &other.backups).filter(|entry| {
            entry.started_at() > self.newest.started_at()
                && entry.run != self.newest.run
                && entry.backup.id != entry.run
        });
        let missed: BTreeSet<_> = later.map(|entry| &entry.run).collect();

        self.history.data.is_retired()
            || missed.len() >= ENDED_AFTER_RUNS
            || lags(self.newest.started_at(), self.previous(), last)
    }

    /// The start of the backup in the run before the newest one.
    fn previous(&self) -> Option<Timestamp> {
        let previous = self.backups.iter().rfind(|entry| entry.run != self.newest.run);
        previous.map(|entry| entry.started_at())
    }
}

/// Whether backups that started at `newest` and, before that, at `previous` ended long before `last`.
pub fn lags(newest: Timestamp, previous: Option<Timestamp>, last: Timestamp) -> bool {
    let interval = previous.map_or(SignedDuration::ZERO, |previous| newest.duration_since(previous));
    last.duration_since(newest) > ENDED_AFTER.max(interval * 2)
}
