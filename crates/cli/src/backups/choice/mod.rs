//! Chooses the identity and the run from which each PVC of a namespace is recovered, using only the Snapshots, because the policies
//! may be lost (`docs/design/plugin.md#recovery`). Performs no I/O.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use holdfast_api::Snapshot;
use holdfast_core::command::Command;
use holdfast_core::restore::{self, PolicyRun, group_into_runs};
use jiff::{SignedDuration, Timestamp};

use crate::backups::closer::CloserMatch;
use crate::backups::snapshots::describe;
use crate::backups::{policy_runs, snapshots};

/// A PVC's backups have ended if they lag the namespace's by this much, and by two of their own intervals.
const ENDED_AFTER: SignedDuration = SignedDuration::from_hours(48);
/// A PVC's backups have also ended if they lack this many of their policy's newest runs. A disaster can interrupt one.
const ENDED_AFTER_RUNS: usize = 2;

/// The backup from which to recover one PVC.
#[derive(Debug)]
pub struct Choice<'a> {
    pub pvc: &'a str,
    pub snapshot: &'a Snapshot,
    pub started: Timestamp,
    /// The PVC's backups under the chosen identity, newest first.
    pub series: Vec<&'a Snapshot>,
    /// The start of the PVC's backup before its newest one.
    pub previous: Option<Timestamp>,
    /// A newer backup, whose run lacks other PVCs of the policy.
    newer: Option<&'a Snapshot>,
    /// The policy has other PVCs, and no recorded run covers them all.
    lacks_common_run: bool,
    pub doubts: Vec<Doubt<'a>>,
    /// A deleted run that matches `--at` more closely. The recovery plan sets this.
    pub closer: Option<CloserMatch>,
}

impl<'a> Choice<'a> {
    /// Takes another backup of the PVC.
    pub fn replace(&mut self, snapshot: &'a Snapshot) {
        if snapshot.metadata.name != self.snapshot.metadata.name {
            self.closer = None;
        }
        self.snapshot = snapshot;
        self.started = started(snapshot);
    }

    /// Takes the backup of an earlier run, because the chosen run lacks other PVCs.
    pub fn return_to_run(&mut self, snapshot: &'a Snapshot) {
        self.newer = Some(self.snapshot);
        self.replace(snapshot);
    }

    /// The doubts, and how the choice departs from the policy's newest run, as sentences.
    pub fn remarks(&self) -> Vec<String> {
        let mut remarks: Vec<_> = self.doubts.iter().map(Doubt::to_string).collect();
        if let Some(newer) = self.newer.map(describe) {
            remarks.push(format!(
                "The newer {newer} is from a run that lacks other PVCs of the policy."
            ));
        }
        if let Some(closer) = &self.closer {
            let namespace = self.snapshot.metadata.namespace.as_deref();
            remarks.push(closer.describe_undeletion(namespace.unwrap_or_default()));
        }
        if self.lacks_common_run {
            remarks
                .push("No recorded run covers all PVCs of the policy, so their times can differ.".to_owned());
        }
        remarks
    }

    /// The commands that restore the PVC from the backups that the doubts name, or from the chosen one. Each starts
    /// a new, indented line.
    pub fn commands(&self, namespace: &str, destination: Destination) -> String {
        let others = self.doubts.iter().filter_map(|doubt| match doubt {
            Doubt::OtherIdentity(other) => Some((*other, "the backup of the other policy or cluster")),
            Doubt::Retired | Doubt::Ended(_) | Doubt::OtherHostname(_) | Doubt::Unreachable(_) => None,
        });

        let mut text = String::new();
        for (snapshot, label) in [(self.snapshot, "the backup in the plan")]
            .into_iter()
            .chain(others)
        {
            for command in restore_commands(&[snapshot], namespace, destination) {
                text += &format!("\n    {}", command.comment(label));
            }
        }
        text
    }
}

/// Where a printed command restores a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Destination {
    NewPvc,
    ExistingPvc,
}

/// The commands that restore the PVCs of these backups. Existing PVCs are rolled back together.
pub fn restore_commands(backups: &[&Snapshot], namespace: &str, destination: Destination) -> Vec<Command> {
    let names = backups.iter().copied().map(snapshots::argument);
    if destination == Destination::ExistingPvc {
        return vec![Command::new("rollback").args(names).namespace(namespace)];
    }

    names
        .map(|name| Command::new("restore").arg(name).namespace(namespace))
        .collect()
}

/// A reason for which the user may want another backup, or none.
#[derive(Debug)]
pub enum Doubt<'a> {
    /// A user has accepted that the PVC is gone.
    Retired,
    /// The backups of other PVCs continued until this time.
    Ended(Timestamp),
    /// This is the newest backup that another policy or cluster took of a PVC with the same name.
    OtherIdentity(&'a Snapshot),
    /// The backup has this hostname, while those of other PVCs have the namespace's.
    OtherHostname(&'a str),
    /// This backup is newer, but no repository object can read it.
    Unreachable(&'a Snapshot),
}

impl fmt::Display for Doubt<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Retired => f.write_str("The PVC was retired: a user has accepted that it is gone."),
            Self::Unreachable(newer) => write!(f, "The newer {}", snapshots::explain_unreachable(newer)),
            Self::Ended(others) => write!(
                f,
                "The PVC may have been retired: other PVCs were backed up until {others:.0}."
            ),
            Self::OtherIdentity(other) => {
                let Owner { username, hostname } = owner(other);
                let cluster = cluster(other).map(|id| format!(" in cluster {id}"));
                write!(
                    f,
                    "A PVC with this name was also backed up as {username}@{hostname}{}, last in {}.",
                    cluster.unwrap_or_default(),
                    describe(other)
                )
            }
            Self::OtherHostname(hostname) => write!(
                f,
                "The PVC may belong to another namespace: its backups have the hostname {hostname}."
            ),
        }
    }
}

/// Chooses a backup for each PVC that had one at `at`, sorted by PVC. The choice does not depend on which PVCs exist,
/// so a recovery that is repeated continues with the same runs.
pub fn choose(all: &[Snapshot], at: Option<Timestamp>) -> Vec<Choice<'_>> {
    let runs = group_into_runs(&policy_runs::candidates(all), at);
    let mut by_pvc = BTreeMap::<&str, Vec<&Snapshot>>::new();
    for (pvc, backup) in runs.iter().flat_map(|run| &run.backups) {
        by_pvc.entry(pvc).or_default().push(backup.item);
    }

    let mut policies = BTreeMap::<_, Vec<Series<'_>>>::new();
    for series in by_pvc.iter().filter_map(|(pvc, found)| Series::new(pvc, found)) {
        policies.entry(owner(series.newest)).or_default().push(series);
    }

    let newest = policies.values().flatten().map(|series| series.newest);
    // A backup with another hostname counts only if the namespace has none of its own.
    let Some(last) = newest.max_by_key(|s| (has_own_hostname(s), started(s))) else {
        return Vec::new();
    };

    let mut choices: Vec<_> = policies.values().flat_map(|pvcs| of_policy(pvcs, last)).collect();
    for choice in &mut choices {
        let newer = snapshots::newer_unreachable(all, choice.pvc, Some(choice.snapshot), at);
        choice.doubts.extend(newer.map(Doubt::Unreachable));
    }

    choices.sort_by_key(|choice| choice.pvc);
    choices
}

/// Chooses one run for the PVCs of a policy. `last` is the namespace's newest backup.
fn of_policy<'a>(pvcs: &[Series<'a>], last: &Snapshot) -> Vec<Choice<'a>> {
    let backups = policy_runs::candidates(pvcs.iter().flat_map(|series| series.backups.iter().copied()));
    let runs = group_into_runs(&backups, None);

    // A retired PVC must not take the others back to its last run.
    let current_pvcs: Vec<&str> = pvcs
        .iter()
        .filter(|series| !series.has_ended(&runs, started(last)))
        .map(|series| series.pvc)
        .collect();
    let common_run = restore::choose(&backups, &current_pvcs, None, 0);

    let choices = pvcs.iter().filter_map(|series| {
        let in_run = common_run
            .iter()
            .flatten()
            .find(|chosen| chosen.backup.volume == series.pvc);
        // A complete run lacks only the PVCs that the policy no longer had.
        let is_current = current_pvcs.contains(&series.pvc) && (in_run.is_some() || common_run.is_none());
        let chosen = match in_run {
            Some(chosen) => *chosen,
            None => restore::choose(&backups, &[series.pvc], None, 0)?.pop()?,
        };
        let snapshot = series.most_complete_copy(chosen.backup.item);

        let mut doubts = Vec::new();
        if snapshots::is_retired(snapshot) {
            doubts.push(Doubt::Retired);
        } else if !is_current {
            doubts.push(Doubt::Ended(started(last)));
        }
        doubts.extend(series.others.iter().copied().map(Doubt::OtherIdentity));
        if has_own_hostname(last) && !has_own_hostname(snapshot) {
            doubts.push(Doubt::OtherHostname(owner(snapshot).hostname));
        }

        Some(Choice {
            pvc: series.pvc,
            snapshot,
            started: started(snapshot),
            series: series.backups.clone(),
            previous: series.previous(),
            newer: chosen.newer.map(|newer| newer.item),
            lacks_common_run: is_current && common_run.is_none(),
            doubts,
            closer: None,
        })
    });
    choices.collect()
}

/// The backups of one PVC under one identity.
struct Series<'a> {
    pvc: &'a str,
    newest: &'a Snapshot,
    /// Newest first.
    backups: Vec<&'a Snapshot>,
    /// The PVC's newest backup under each other identity, and from each other cluster.
    others: Vec<&'a Snapshot>,
}

impl<'a> Series<'a> {
    /// Of the backups that the run of `chosen` took to several repositories, prefers one that omits nothing. Otherwise the
    /// order of the Jobs would decide whether extended attributes are restored.
    fn most_complete_copy(&self, chosen: &'a Snapshot) -> &'a Snapshot {
        let run = snapshots::run(chosen);
        if run.is_none() || snapshots::has_omissions(chosen) != Some(true) {
            return chosen;
        }

        let mut backups = self.backups.iter().copied();
        backups
            .find(|other| snapshots::run(other) == run && snapshots::has_omissions(other) == Some(false))
            .unwrap_or(chosen)
    }

    /// Prefers the identity of an existing policy, then one of this namespace, then the newest. `all` is newest first.
    fn new(pvc: &'a str, all: &[&'a Snapshot]) -> Option<Self> {
        let all = all.iter().copied();
        let newest = all
            .clone()
            .min_by_key(|s| (snapshots::policy(s).is_none(), !has_own_hostname(s)))?;

        // Two lost clusters can have written at the same time. Both are foreign here, so only their IDs tell them apart.
        let is_same_cluster = |s: &&Snapshot| cluster(s) == cluster(newest);
        let cluster_began = all.clone().filter(is_same_cluster).map(started).min()?;
        let (backups, mut others): (Vec<_>, Vec<_>) = all
            .partition(|s| owner(s) == owner(newest) && (is_same_cluster(s) || started(s) < cluster_began));
        let mut seen = BTreeSet::new();
        others.retain(|&s| seen.insert((owner(s), cluster(s))));

        Some(Self {
            pvc,
            newest: backups.first()?,
            backups,
            others,
        })
    }

    /// Whether the PVC is no longer backed up. `runs` are those of its policy, and `last` is the start of the
    /// namespace's newest backup.
    fn has_ended(&self, runs: &[PolicyRun<'_, &Snapshot>], last: Timestamp) -> bool {
        let missed: BTreeSet<_> = runs
            .iter()
            .take_while(|run| !run.backups.contains_key(self.pvc))
            .flat_map(|run| run.backups.values().filter_map(|backup| backup.run))
            .collect();

        snapshots::is_retired(self.newest)
            || missed.len() >= ENDED_AFTER_RUNS
            || lags(started(self.newest), self.previous(), last)
    }

    /// The start of the backup before the newest one in the same repository.
    fn previous(&self) -> Option<Timestamp> {
        let mut earlier = self.backups.iter().skip(1);
        let previous = earlier.find(|s| snapshots::repository(s) == snapshots::repository(self.newest));
        previous.map(|s| started(s))
    }
}

/// Whether backups that started at `newest` and, before that, at `previous` ended long before `last`.
pub fn lags(newest: Timestamp, previous: Option<Timestamp>, last: Timestamp) -> bool {
    let interval = previous.map_or(SignedDuration::ZERO, |previous| newest.duration_since(previous));
    last.duration_since(newest) > ENDED_AFTER.max(interval * 2)
}

/// The username and the hostname, which by default are the names of the policy and the namespace.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Owner<'a> {
    pub username: &'a str,
    pub hostname: &'a str,
}

/// The owner that the backup records. Both names are empty if the Snapshot has no identity.
pub fn owner(snapshot: &Snapshot) -> Owner<'_> {
    snapshots::identity(snapshot).map_or_else(Owner::default, |identity| Owner {
        username: &identity.username,
        hostname: &identity.hostname,
    })
}

/// See [`holdfast_cache::views::SnapshotView::is_of_own_namespace`].
pub fn has_own_hostname(snapshot: &Snapshot) -> bool {
    snapshots::view_of(snapshot).is_ok_and(|view| view.is_of_own_namespace())
}

/// The ID of the cluster that took the backup, unless that is this cluster.
pub fn cluster(snapshot: &Snapshot) -> Option<&str> {
    snapshots::discovered(snapshot)?.other_cluster.as_deref()
}

/// The start of the backup, or the Unix epoch if it is unknown.
pub fn started(snapshot: &Snapshot) -> Timestamp {
    snapshots::started(snapshot).unwrap_or_default()
}
