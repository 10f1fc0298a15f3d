//! The replicate operation: copies a kopia repository to a second location, checks the copy, and optionally
//! deletes the objects that the source no longer has (`docs/design/backups.md#replication`).
//!
//! Backups, deletions and maintenance may run at the same time. The objects to delete are therefore chosen before
//! the source is checked, so that a later loss in the source cannot add to them.

use crate::failure::{Failed, operation_failed};
use crate::job::location;
use crate::log::log;
use holdfast_engine::kopia::{BlobTimes, Connection, Replica};
use holdfast_engine::{Listing, READ_NOTHING, Repository, SnapshotInfo};
use holdfast_protocol::outcome::OperationResult;
use holdfast_protocol::replication::{DeleteExtra, Replicated, Replication, digest, snapshot_key};
use holdfast_protocol::work::{EngineKind, SourceId};
use jiff::Timestamp;
use std::collections::BTreeSet;
use std::path::Path;

/// How soon after a damaged backup its replacement is taken to start.
const MAX_PAUSE_SECONDS: i64 = 600;

pub(crate) fn run(source: &Connection, request: &Replication) -> Result<OperationResult, Failed> {
    let mount = Path::new(&request.mount);
    let at = location::resolve(&request.destination, EngineKind::Kopia, mount, mount)?;
    let replica = Replica::open(source, &at)?;
    if request.must_exist && replica.existing.is_empty() {
        let message = format!("{at} has no repository. Check spec.destination, or unset spec.sync.mustExist");
        return Err(operation_failed(message).into());
    }

    let copy_before = replica.snapshots()?;
    let source_before = source.list()?;
    // kopia records a deletion in new blobs, so copying alone would hide these snapshots in the destination.
    if let Some(copy_before) = &copy_before
        && let Some(missing) = unapproved_losses(copy_before, &source_before, request)
    {
        return Ok(OperationResult::Replicated(missing));
    }

    log(&format!("copying to {at}"));
    let times = if request.times {
        BlobTimes::Original
    } else {
        BlobTimes::Current
    };
    replica.copy(request.parallel, times)?;

    let mut added = replica.repository.blobs()?;
    added.retain(|id, _| !replica.existing.contains_key(id));

    let SourceHealth { intact, damaged } = check_source(source)?;
    let copied = replica.repository.list()?;
    // A backup that finished during the run need not be in the copy, but must be complete if it is.
    let expected: Vec<_> = intact
        .into_iter()
        .filter(|s| source_before.contains(&s.id) || copied.contains(&s.id))
        .collect();
    check_copy(&replica, &copied, &expected)?;

    let mut deleted = 0;
    if let Some(rules) = &request.delete_extra
        && !rules.withheld
        && damaged == 0
        && !replica.extra.is_empty()
    {
        if copy_before.is_none() {
            let message = "completed an interrupted copy; the next run applies deleteExtra";
            return Err(operation_failed(message).into());
        }
        check_copy(&replica, &replica.delete_extra()?, &expected)?;
        deleted = replica.extra.len() as u64;
    }

    Ok(OperationResult::Replicated(Replicated::Copied {
        blobs: added.len() as u64,
        bytes: added.values().sum(),
        deleted,
        damaged,
    }))
}

/// What identifies a snapshot after a pin has changed its ID.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Identity<'a> {
    source: &'a SourceId,
    start: Timestamp,
    root: Option<&'a str>,
}

fn identity(snapshot: &SnapshotInfo) -> Identity<'_> {
    Identity {
        source: &snapshot.source,
        start: snapshot.start,
        root: snapshot.root.as_deref(),
    }
}

/// Reports the snapshots that only the copy has, if their loss needs an approval that it does not have.
fn unapproved_losses(copy: &Listing, source: &Listing, request: &Replication) -> Option<Replicated> {
    let present: BTreeSet<_> = source.snapshots.iter().map(identity).collect();
    let mut lost: Vec<_> = copy.snapshots.iter().collect();
    lost.retain(|snapshot| !present.contains(&identity(snapshot)));

    if let Some(DeleteExtra { deleted, .. }) = &request.delete_extra {
        lost.retain(|snapshot| {
            let keys = [
                snapshot_key(&snapshot.source, snapshot.start),
                digest(&snapshot.id),
            ];
            !keys.iter().any(|key| deleted.contains(key)) && !is_replaced(snapshot, copy, source, deleted)
        });
    } else {
        // New backups count, because retention can replace all between two runs. But they must not end a stop.
        let remaining = if request.stopped {
            copy.snapshots.len() - lost.len()
        } else {
            source.snapshots.len()
        };
        if remaining * 2 >= copy.snapshots.len() {
            return None;
        }
    }

    let mut ids = Vec::new();
    for SnapshotInfo { id, source, .. } in lost {
        log(&format!("backup {id} of {source} is missing from the source"));
        ids.push(id.clone());
    }

    let first = ids.first()?.clone();
    let token = digest(&ids.join(","));
    (request.approved.as_ref() != Some(&token)).then_some(Replicated::Missing {
        count: ids.len() as u64,
        first,
        token,
    })
}

/// Whether the copy got `attempt` while the mover was checking it, and the mover then replaced it because it was damaged.
///
/// Any client can forge tags, so this explains only the loss of the copy's newest backup of a volume.
fn is_replaced(attempt: &SnapshotInfo, copy: &Listing, source: &Listing, deleted: &BTreeSet<String>) -> bool {
    let (Some(uid), Some(end)) = (&attempt.snapshot_uid, attempt.end) else {
        return false;
    };
    let is_attempt =
        |other: &SnapshotInfo| other.source == attempt.source && other.snapshot_uid.as_ref() == Some(uid);
    // A backup that is dated in the future was not taken later.
    let later = end..Timestamp::now();
    let is_later = |other: &SnapshotInfo| other.source == attempt.source && later.contains(&other.start);
    if copy
        .snapshots
        .iter()
        .any(|other| is_later(other) && !is_attempt(other))
    {
        return false;
    }

    // Holdfast may have pruned the attempt that was kept. It is then known only by its start.
    let mut starts =
        (0..=MAX_PAUSE_SECONDS).flat_map(|pause| Timestamp::from_second(end.as_second() + pause));
    source.snapshots.iter().any(is_attempt)
        || starts.any(|start| deleted.contains(&snapshot_key(&attempt.source, start)))
}

struct SourceHealth {
    intact: Vec<SnapshotInfo>,
    /// The number of damaged or unreadable snapshots.
    damaged: u64,
}

/// Checks the source's snapshots, without reading the contents of files.
fn check_source(source: &Connection) -> Result<SourceHealth, Failed> {
    let Listing {
        mut snapshots,
        unreadable,
    } = source.list()?;
    let damaged: BTreeSet<_> = source
        .verify(&snapshots, READ_NOTHING)?
        .into_iter()
        .map(|damage| damage.id)
        .collect();

    snapshots.retain(|snapshot| !damaged.contains(&snapshot.id));
    Ok(SourceHealth {
        intact: snapshots,
        damaged: (damaged.len() + unreadable.len()) as u64,
    })
}

fn check_copy(replica: &Replica<'_>, listing: &Listing, expected: &[SnapshotInfo]) -> Result<(), Failed> {
    let problem = match expected.iter().find(|snapshot| !listing.contains(&snapshot.id)) {
        Some(absent) => format!("backup {} is not listed", absent.id),
        None => match replica.repository.verify(expected, READ_NOTHING)?.first() {
            Some(damage) => format!("backup {}: {}", damage.id, damage.reason),
            None => return Ok(()),
        },
    };

    let message = format!(
        "the repository's copy is incomplete ({problem}). A concurrent backup can cause this once. If it \
         persists, delete the named object from the destination so that it is copied again. Keep the rest, \
         which may hold backups that the source has lost"
    );
    Err(operation_failed(message).into())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn only_the_newest_backup_can_have_been_replaced_by_its_check() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let backup = |uid: &str, second| SnapshotInfo {
            start: at(second),
            end: Some(at(second + 1)),
            snapshot_uid: Some(uid.to_owned()),
            ..crate::test_support::snapshot(&format!("{uid}-{second}"), "/pvc/data")
        };
        let listing = |snapshots: &[&SnapshotInfo]| Listing {
            snapshots: snapshots.iter().copied().cloned().collect(),
            unreadable: Vec::new(),
        };
        let (damaged, replacement, later) = (backup("a", 10), backup("a", 20), backup("b", 30));
        let (copy, none) = (listing(&[&damaged]), BTreeSet::new());
        let pruned = [snapshot_key(&replacement.source, replacement.start)].into();

        assert!(is_replaced(&damaged, &copy, &listing(&[&replacement]), &none));
        assert!(is_replaced(&damaged, &copy, &listing(&[&later]), &pruned));
        assert!(!is_replaced(&damaged, &copy, &listing(&[&later]), &none));
        let copy = listing(&[&damaged, &later]);
        assert!(!is_replaced(
            &damaged,
            &copy,
            &listing(&[&replacement, &later]),
            &none
        ));
    }
}
