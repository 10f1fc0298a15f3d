//! Finds the run from which several PVCs are restored together (`docs/design/history.md#runs`).

use super::Entry;
use jiff::Timestamp;
use std::collections::BTreeMap;

/// The backups of one run. Those that failed or were pruned are missing.
pub(super) struct PolicyRun<'a> {
    /// The earliest data time of the backups.
    start: Timestamp,
    /// The best copy of each PVC's backup.
    pub backups: BTreeMap<&'a str, &'a Entry>,
}

impl PolicyRun<'_> {
    /// Whether the run has all `pvc_count` wanted PVCs, or all that its policy had at that time.
    fn is_complete(&self, pvc_count: usize) -> bool {
        let records = self.backups.values().flat_map(|entry| &entry.backup.provenance);
        let expected = records.filter_map(|record| record.policy_pvcs).max();
        self.backups.len() >= pvc_count.min(expected.unwrap_or(usize::MAX))
    }

    fn has_all_of(&self, other: &Self) -> bool {
        other.backups.keys().all(|pvc| self.backups.contains_key(pvc))
    }
}

/// Returns the runs that started by `at`, oldest first. A time thus never splits a run.
pub(super) fn group(mut entries: Vec<&Entry>, at: Option<Timestamp>) -> Vec<PolicyRun<'_>> {
    entries.sort_by(|a, b| a.rank().cmp(&b.rank()));

    let mut by_id = BTreeMap::new();
    for entry in entries {
        let run = by_id.entry(&entry.run).or_insert_with(|| PolicyRun {
            start: entry.data_time(),
            backups: BTreeMap::new(),
        });
        run.start = run.start.min(entry.data_time());
        run.backups.entry(&entry.pvc).or_insert(entry);
    }

    let mut runs: Vec<_> = by_id.into_values().collect();
    runs.retain(|run| at.is_none_or(|time| run.start <= time));
    runs.sort_by_key(|run| run.start);
    runs
}

/// The newest complete run for `pvc_count` PVCs. An incomplete run replaces it if going back would gain no PVC.
pub(super) fn newest_eligible<'r, 'a>(
    runs: &'r [PolicyRun<'a>],
    pvc_count: usize,
) -> Option<&'r PolicyRun<'a>> {
    let mut eligible = None;
    for run in runs {
        if run.is_complete(pvc_count) || eligible.is_some_and(|previous| run.has_all_of(previous)) {
            eligible = Some(run);
        }
    }
    eligible
}
