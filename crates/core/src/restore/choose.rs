//! Chooses the run of a policy from which several volumes are restored together (`docs/design/history.md#runs`).
//! [`crate::history`] decides whether a backup of that run lacks earlier data.

use jiff::Timestamp;
use std::collections::BTreeMap;

/// A backup that may be chosen. `T` is the caller's handle for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backup<'a, T> {
    pub item: T,
    /// Orders backups with the same start: the greater ID is newer.
    pub id: &'a str,
    /// The PVC name or source path.
    pub volume: &'a str,
    /// The repository's name, if the backups are in several.
    pub repository: Option<&'a str>,
    /// The run of the policy that took the backup. Without one, the backup is a run of its own.
    pub run: Option<&'a str>,
    pub start: Timestamp,
    /// The number of PVCs that the policy had, if the backup records it.
    pub policy_pvcs: Option<usize>,
}

/// The backups that one run of a policy stored in one repository. Those that failed or were pruned are missing.
#[derive(Debug)]
pub struct PolicyRun<'a, T> {
    /// The start of the first backup.
    pub start: Timestamp,
    /// The backups by volume.
    pub backups: BTreeMap<&'a str, Backup<'a, T>>,
}

impl<T> PolicyRun<'_, T> {
    /// Whether the run has a backup of each of `volumes` that the policy had at that time, and of at least one.
    #[must_use]
    pub fn covers(&self, volumes: &[&str]) -> bool {
        let expected = self
            .backups
            .values()
            .filter_map(|backup| backup.policy_pvcs)
            .max();
        let is_whole = expected.is_some_and(|count| self.backups.len() >= count);

        let present = volumes
            .iter()
            .filter(|volume| self.backups.contains_key(**volume))
            .count();
        present == volumes.len() || (is_whole && present > 0)
    }

    /// Whether the run has a backup of each of `volumes` that `other` has.
    fn has_all_of(&self, other: &Self, volumes: &[&str]) -> bool {
        volumes
            .iter()
            .all(|volume| self.backups.contains_key(*volume) || !other.backups.contains_key(*volume))
    }
}

/// The positions of the `runs` that may be chosen, newest first like `runs`. A run that does not [cover](PolicyRun::covers)
/// the volumes is still eligible if going back to the previous eligible run would gain no volume.
fn eligible_runs<T>(runs: &[PolicyRun<'_, T>], volumes: &[&str]) -> Vec<usize> {
    let mut eligible: Vec<usize> = Vec::new();
    for (index, run) in runs.iter().enumerate().rev() {
        let previous = eligible.last().map(|&previous| &runs[previous]);
        if run.covers(volumes) || previous.is_some_and(|previous| run.has_all_of(previous, volumes)) {
            eligible.push(index);
        }
    }

    eligible.reverse();
    eligible
}

/// The backup that was chosen for one volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Chosen<'a, T> {
    pub backup: Backup<'a, T>,
    /// A backup from a later run that was passed over.
    pub newer: Option<Backup<'a, T>>,
}

/// Chooses the newest run that started by `as_of` and either [covers](PolicyRun::covers) the volumes or has all those of the
/// previous choice, after skipping `offset` such runs. Returns its backups in the order of `volumes`, without those that it
/// lacks. `None` if there is no such run.
#[must_use]
pub fn choose<'a, T: Copy>(
    backups: &[Backup<'a, T>],
    volumes: &[&str],
    as_of: Option<Timestamp>,
    offset: usize,
) -> Option<Vec<Chosen<'a, T>>> {
    let runs = group_into_runs(backups, as_of);
    let index = *eligible_runs(&runs, volumes).get(offset)?;
    let run = &runs[index];

    let chosen = volumes.iter().filter_map(|&volume| {
        let backup = *run.backups.get(volume)?;
        // The same run can also be in another repository.
        let newer = runs[..index]
            .iter()
            .filter_map(|later| later.backups.get(volume).copied())
            .find(|other| other.run.is_none() || other.run != backup.run);
        Some(Chosen { backup, newer })
    });
    Some(chosen.collect())
}

/// Whether the time `at` names the backup that began at `start`. Listed times are in whole seconds.
#[must_use]
pub fn is_exact_time(at: Timestamp, start: Timestamp) -> bool {
    at.as_second() == start.as_second()
}

/// Returns the runs that started by `as_of`, newest first. A time thus never splits a run.
#[must_use]
pub fn group_into_runs<'a, T: Copy>(
    backups: &[Backup<'a, T>],
    as_of: Option<Timestamp>,
) -> Vec<PolicyRun<'a, T>> {
    let mut oldest_first = backups.to_vec();
    oldest_first.sort_by_key(|backup| (backup.start, backup.id));

    let mut runs = Vec::new();
    let mut positions = BTreeMap::new();
    for backup in oldest_first {
        let position = match backup.run {
            Some(run) => *positions.entry((backup.repository, run)).or_insert(runs.len()),
            None => runs.len(),
        };
        if position == runs.len() {
            runs.push(PolicyRun {
                start: backup.start,
                backups: BTreeMap::new(),
            });
        }
        // A Job that was retried can have stored two snapshots. The later one counts.
        runs[position].backups.insert(backup.volume, backup);
    }

    runs.retain(|run| as_of.is_none_or(|as_of| run.start <= as_of));
    runs.reverse();
    runs
}
