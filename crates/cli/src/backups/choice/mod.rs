//! Chooses the backup from which each PVC of a namespace is recovered, using only the Snapshots, because the policies
//! may be lost (`docs/design/plugin.md#recovery`). Performs no I/O.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use holdfast_api::Snapshot;
use holdfast_core::command::Command;
use holdfast_core::restore::{self, PolicyRun, group_into_runs};
use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt as _;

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
    /// The start of the PVC's backup before its newest one.
    pub previous: Option<Timestamp>,
    /// A newer backup, whose run lacks other PVCs of the policy.
    newer: Option<&'a Snapshot>,
    /// The policy has other PVCs, and no recorded run covers them all.
    lacks_common_run: bool,
    pub doubts: Vec<Doubt<'a>>,
}

impl Choice<'_> {
    /// The doubts, and how the choice departs from the policy's newest run, as sentences.
    pub fn remarks(&self) -> Vec<String> {
        let mut remarks: Vec<_> = self.doubts.iter().map(Doubt::to_string).collect();
        if let Some(newer) = self.newer.map(describe) {
            remarks.push(format!(
                "The newer {newer} is from a run that lacks other PVCs of the policy."
            ));
        }
        if self.lacks_common_run {
            remarks
                .push("No recorded run covers all PVCs of the policy, so their times can differ.".to_owned());
        }
        remarks
    }

    /// The commands that restore the PVC from the backups that the doubts name, or from the chosen one. Each starts
    /// a new, indented line. A PVC that `exists` is rolled back.
    pub fn commands(&self, namespace: &str, exists: bool) -> String {
        let others = self.doubts.iter().filter_map(|doubt| match doubt {
            Doubt::Shrank(larger) => Some((*larger, "the earlier, larger backup")),
            Doubt::NewerShrank(newer) => Some((*newer, "the newer backup, which may lack data")),
            Doubt::OtherIdentity(other) => Some((*other, "the backup of the other policy or cluster")),
            Doubt::Retired | Doubt::Ended(_) | Doubt::OtherHostname(_) => None,
        });
        let mut all: Vec<_> = others.collect();
        // Users paste the first command, so it must not restore an emptied volume.
        let larger = self
            .doubts
            .iter()
            .filter(|doubt| matches!(doubt, Doubt::Shrank(_)));
        all.insert(larger.count(), (self.snapshot, "the backup in the plan"));
        all.into_iter()
            .map(|(snapshot, label)| {
                let name = format!("snapshot/{}", snapshot.name_any());
                let restore = if exists {
                    Command::new("rollback").arg(name)
                } else {
                    Command::new("restore").arg(name)
                };
                format!("\n    {}", restore.namespace(namespace).comment(label))
            })
            .collect()
    }
}

/// A reason for which the user may want another backup, or none.
#[derive(Debug)]
pub enum Doubt<'a> {
    /// This earlier backup is much larger.
    Shrank(&'a Snapshot),
    /// This later backup was passed over, because it shows a loss.
    NewerShrank(&'a Snapshot),
    /// A user has accepted that the PVC is gone.
    Retired,
    /// The backups of other PVCs continued until this time.
    Ended(Timestamp),
    /// This is the newest backup that another policy or cluster took of a PVC with the same name.
    OtherIdentity(&'a Snapshot),
    /// The backup has this hostname, while those of other PVCs have the namespace's.
    OtherHostname(&'a str),
}

impl fmt::Display for Doubt<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Shrank(larger) => write!(
                f,
                "The volume may have been emptied: {} is more than ten times as large.",
                describe(larger)
            ),
            Self::NewerShrank(newer) => write!(
                f,
                "The newer {} is much smaller or is of a re-created PVC, so the volume may have lost data.",
                describe(newer)
            ),
            Self::Retired => f.write_str("The PVC was retired: a user has accepted that it is gone."),
            Self::Ended(others) => write!(
                f,
                "The PVC may have been retired: other PVCs were backed up until {others:.0}."
            ),
            Self::OtherIdentity(other) => {
                let (username, hostname) = owner(other);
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

/// The Snapshot as `snapshot/NAME of TIME`.
pub fn describe(snapshot: &Snapshot) -> String {
    format!("snapshot/{} of {:.0}", snapshot.name_any(), started(snapshot))
}

/// Chooses a backup for each PVC that had one at `at`, sorted by PVC. The choice does not depend on which PVCs exist,
/// so a recovery that is repeated continues with the same runs.
pub fn choose(all: &[Snapshot], at: Option<Timestamp>) -> Vec<Choice<'_>> {
    let runs = group_into_runs(&policy_runs::candidates(all), at);
    let mut by_pvc = BTreeMap::<&str, Vec<&Snapshot>>::new();
    for (pvc, backup) in runs.iter().flat_map(|run| &run.backups) {
        by_pvc.entry(pvc).or_default().push(backup.item);
    }
    let mut policies = BTreeMap::<_, Vec<History<'_>>>::new();
    for history in by_pvc.iter().filter_map(|(pvc, found)| History::new(pvc, found)) {
        policies.entry(owner(history.newest)).or_default().push(history);
    }
    let newest = policies.values().flatten().map(|history| history.newest);
    let Some(last) = newest.max_by_key(|s| (has_own_hostname(s), started(s))) else {
        return Vec::new();
    };
    let mut choices: Vec<_> = policies.values().flat_map(|pvcs| of_policy(pvcs, last)).collect();
    choices.sort_by_key(|choice| choice.pvc);
    choices
}

/// Chooses one run for the PVCs of a policy. `last` is the namespace's newest backup.
fn of_policy<'a>(pvcs: &[History<'a>], last: &Snapshot) -> Vec<Choice<'a>> {
    let backups = policy_runs::candidates(pvcs.iter().flat_map(|history| history.backups.iter().copied()));
    let runs = group_into_runs(&backups, None);
    // A retired PVC must not take the others back to its last run.
    let current = pvcs
        .iter()
        .filter(|history| !history.has_ended(&runs, started(last)));
    let current: Vec<&str> = current.map(|history| history.pvc).collect();
    let common = restore::choose(&backups, &current, None, 0);
    let choices = pvcs.iter().filter_map(|history| {
        let is_current = current.contains(&history.pvc);
        let in_run = common
            .iter()
            .flatten()
            .find(|chosen| chosen.backup.volume == history.pvc);
        let chosen = match in_run {
            Some(chosen) => *chosen,
            None => restore::choose(&backups, &[history.pvc], None, 0)?.pop()?,
        };
        let snapshot = chosen.backup.item;
        let is_foreign = has_own_hostname(last) && !has_own_hostname(snapshot);
        let doubts = [
            chosen.larger.map(|larger| Doubt::Shrank(larger.item)),
            match snapshots::is_retired(snapshot) {
                true => Some(Doubt::Retired),
                false => (!is_current).then(|| Doubt::Ended(started(last))),
            },
            history.other_identity.map(Doubt::OtherIdentity),
            is_foreign.then(|| Doubt::OtherHostname(owner(snapshot).1)),
        ];
        Some(Choice {
            pvc: history.pvc,
            snapshot,
            started: started(snapshot),
            previous: history.previous(),
            newer: chosen.newer.map(|newer| newer.item),
            lacks_common_run: is_current && common.is_none(),
            doubts: doubts.into_iter().flatten().collect(),
        })
    });
    choices.collect()
}

/// The backups of one PVC under one identity.
struct History<'a> {
    pvc: &'a str,
    newest: &'a Snapshot,
    /// Newest first.
    backups: Vec<&'a Snapshot>,
    /// The newest of the PVC's other backups.
    other_identity: Option<&'a Snapshot>,
}

impl<'a> History<'a> {
    /// Prefers the identity of an existing policy, then one of this namespace, then the newest. `all` is newest first.
    fn new(pvc: &'a str, all: &[&'a Snapshot]) -> Option<Self> {
        let all = all.iter().copied();
        let newest = all
            .clone()
            .min_by_key(|s| (snapshots::policy(s).is_none(), !has_own_hostname(s)))?;
        // As for a Restore, another cluster's backups are this volume's history only if they precede this cluster's.
        let is_same_cluster = |s: &&Snapshot| cluster(s) == cluster(newest);
        let first = all.clone().filter(is_same_cluster).map(started).min()?;
        let (backups, others): (Vec<_>, Vec<_>) =
            all.partition(|s| owner(s) == owner(newest) && (is_same_cluster(s) || started(s) < first));
        Some(Self {
            pvc,
            newest: backups.first()?,
            backups,
            other_identity: others.first().copied(),
        })
    }

    /// `runs` are those of the PVC's policy, and `last` is the start of the namespace's newest backup.
    fn has_ended(&self, runs: &[PolicyRun<'_, &Snapshot>], last: Timestamp) -> bool {
        let missed = runs.iter().take_while(|run| !run.backups.contains_key(self.pvc));
        let missed: BTreeSet<_> = missed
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
pub fn owner(snapshot: &Snapshot) -> (&str, &str) {
    snapshots::identity(snapshot).map_or(("", ""), |identity| (&identity.username, &identity.hostname))
}

/// Whether the backup has a policy here, or the hostname `NAMESPACE` or `NAMESPACE.CLUSTER`.
pub fn has_own_hostname(snapshot: &Snapshot) -> bool {
    snapshots::policy(snapshot).is_some()
        || owner(snapshot).1.split('.').next() == snapshot.metadata.namespace.as_deref()
}

/// The ID of the cluster that took the backup, unless that is this cluster.
pub fn cluster(snapshot: &Snapshot) -> Option<&str> {
    snapshots::discovered(snapshot)?.other_cluster.as_deref()
}

/// The start of the backup, or the Unix epoch if it is unknown.
pub fn started(snapshot: &Snapshot) -> Timestamp {
    snapshots::started(snapshot).unwrap_or_default()
}
