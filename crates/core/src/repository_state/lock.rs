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

/// Whether an engine can delete snapshots while other Jobs write to the repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Deletes {
    Concurrent,
    /// A concurrent writer can bring deleted snapshots back, as in kopia.
    Exclusive,
}

/// The lock table.
#[must_use]
pub fn rule(starting: Operation, other: Operation, deletes: Deletes) -> Rule {
    use Deletes::{Concurrent, Exclusive};
    use Operation::{Backup, Delete, Maintenance, Pin};

    match (starting, other, deletes) {
        (Delete, Delete | Maintenance, _) | (Maintenance, Maintenance, _) | (Pin, Pin, _) => Rule::Wait,
        (Delete, Pin, Exclusive) | (Backup, Delete, Exclusive) => Rule::Wait,
        (Delete, Pin, Concurrent) => Rule::WaitIfSameSnapshot,
        (Delete, Backup, Exclusive) => Rule::WaitWithTimeout,
        (Maintenance | Pin, Delete, _) => Rule::Yield,
        (Delete, Backup, Concurrent)
        | (Backup, Delete, Concurrent)
        | (Backup, Backup | Maintenance | Pin, _)
        | (Maintenance, Backup | Pin, _)
        | (Pin, Backup | Maintenance, _) => Rule::Overlap,
    }
}

/// Whether an operation can conflict with any other and must therefore take the repository lock.
#[must_use]
pub fn needs_lock(operation: Operation, deletes: Deletes) -> bool {
    Operation::ALL
        .into_iter()
        .any(|other| rule(operation, other, deletes) != Rule::Overlap)
}

#[cfg(test)]
mod tests {
    use super::Deletes::*;
    use super::Rule::*;
    use super::*;

    /// Rows are the starting operation and columns the other: delete, maintenance, pin, backup.
    fn table(deletes: Deletes) -> [[Rule; 4]; 4] {
        Operation::ALL.map(|starting| Operation::ALL.map(|other| rule(starting, other, deletes)))
    }

    #[test]
    fn table_matches_the_design() {
        let maintenance = [Yield, Wait, Overlap, Overlap];
        let pin = [Yield, Overlap, Wait, Overlap];
        let delete = [Wait, Wait, WaitIfSameSnapshot, Overlap];
        assert_eq!(table(Concurrent), [delete, maintenance, pin, [Overlap; 4]]);
        let delete = [Wait, Wait, Wait, WaitWithTimeout];
        let backup = [Wait, Overlap, Overlap, Overlap];
        assert_eq!(table(Exclusive), [delete, maintenance, pin, backup]);
    }

    #[test]
    fn conflicts_are_symmetric_and_no_two_operations_yield_to_each_other() {
        for deletes in [Concurrent, Exclusive] {
            for a in Operation::ALL {
                for b in Operation::ALL {
                    let rules = (rule(a, b, deletes), rule(b, a, deletes));
                    assert_eq!(rules.0 == Overlap, rules.1 == Overlap, "{a:?} {b:?}");
                    assert_ne!(rules, (Yield, Yield), "{a:?} {b:?}");
                }
            }
        }
    }

    #[test]
    fn only_backups_without_exclusive_deletes_skip_the_lock() {
        for operation in Operation::ALL {
            assert!(needs_lock(operation, Exclusive));
            assert_eq!(needs_lock(operation, Concurrent), operation != Operation::Backup);
        }
    }
}
