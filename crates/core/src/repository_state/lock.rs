//! Decides which mover Jobs (backup, pin, maintenance, delete) may run on one repository at the same time
//! (`docs/design/deletion.md#repository-lock`). Restores, scans, connection checks, verification, replication
//! and the web UI take no lock and are not listed here.

/// An operation that modifies a repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Operation {
    /// Deletes a batch of snapshots.
    Delete,
    /// Compacts the repository and removes unreferenced data.
    Maintenance,
    /// Pins or unpins a snapshot, which changes the snapshot's ID.
    Pin,
    /// Creates a snapshot.
    Backup,
}

impl Operation {
    /// Every operation, in the order in which conflicts are checked and reported.
    pub const ALL: [Self; 4] = [Self::Delete, Self::Maintenance, Self::Pin, Self::Backup];
}

/// How an operation that is about to start treats another operation on the same repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    /// Both may run concurrently.
    Overlap,
    /// Wait while the other operation is running.
    Wait,
    /// Wait while the other operation is running or waiting to run, so that it cannot be starved.
    Yield,
    /// Wait only if the other operation is working on a snapshot that is pending deletion.
    WaitIfSameSnapshot,
    /// Wait for a limited time, then run concurrently. The deletion plan enforces the limit.
    WaitWithTimeout,
}

/// The lock table. `exclusive_deletes` is true for engines such as kopia, where a concurrent writer can
/// bring deleted snapshots back.
#[must_use]
pub fn rule(starting: Operation, other: Operation, exclusive_deletes: bool) -> Rule {
    use Operation::{Backup, Delete, Maintenance, Pin};
    match (starting, other, exclusive_deletes) {
        (Delete, Delete | Maintenance, _) | (Maintenance, Maintenance, _) | (Pin, Pin, _) => Rule::Wait,
        (Delete, Pin, true) | (Backup, Delete, true) => Rule::Wait,
        (Delete, Pin, false) => Rule::WaitIfSameSnapshot,
        (Delete, Backup, true) => Rule::WaitWithTimeout,
        (Maintenance | Pin, Delete, _) => Rule::Yield,
        (Delete, Backup, false)
        | (Backup, Delete, false)
        | (Backup, Backup | Maintenance | Pin, _)
        | (Maintenance, Backup | Pin, _)
        | (Pin, Backup | Maintenance, _) => Rule::Overlap,
    }
}

/// Whether an operation can conflict with any other and must therefore take the repository lock.
#[must_use]
pub fn needs_lock(operation: Operation, exclusive_deletes: bool) -> bool {
    let conflicts = |other| rule(operation, other, exclusive_deletes) != Rule::Overlap;
    Operation::ALL.into_iter().any(conflicts)
}

#[cfg(test)]
mod tests {
    use super::Rule::*;
    use super::*;

    /// Rows are the starting operation and columns the other: delete, maintenance, pin, backup.
    fn table(exclusive: bool) -> [[Rule; 4]; 4] {
        Operation::ALL.map(|starting| Operation::ALL.map(|other| rule(starting, other, exclusive)))
    }

    #[test]
    fn table_matches_the_design() {
        let maintenance = [Yield, Wait, Overlap, Overlap];
        let pin = [Yield, Overlap, Wait, Overlap];
        let delete = [Wait, Wait, WaitIfSameSnapshot, Overlap];
        assert_eq!(table(false), [delete, maintenance, pin, [Overlap; 4]]);
        let delete = [Wait, Wait, Wait, WaitWithTimeout];
        let backup = [Wait, Overlap, Overlap, Overlap];
        assert_eq!(table(true), [delete, maintenance, pin, backup]);
    }

    #[test]
    fn conflicts_are_symmetric_and_no_two_operations_yield_to_each_other() {
        for exclusive in [false, true] {
            for a in Operation::ALL {
                for b in Operation::ALL {
                    let rules = (rule(a, b, exclusive), rule(b, a, exclusive));
                    assert_eq!(rules.0 == Overlap, rules.1 == Overlap, "{a:?} {b:?}");
                    assert_ne!(rules, (Yield, Yield), "{a:?} {b:?}");
                }
            }
        }
    }

    #[test]
    fn only_backups_without_exclusive_deletes_skip_the_lock() {
        for operation in Operation::ALL {
            assert!(needs_lock(operation, true));
            assert_eq!(needs_lock(operation, false), operation != Operation::Backup);
        }
    }
}
