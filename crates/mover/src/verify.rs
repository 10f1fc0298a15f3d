//! The verify operation: checks that a source's snapshots are intact, and checks the newest one as a rollback would or
//! restores it to a scratch volume.

use crate::failure::{Failed, operation_failed};
use crate::log::log;
use holdfast_engine::{
    Damage, DataToRead, EngineError, ErrorClass, Existing, Listing, ProgressCounter, READ_ALL, READ_NOTHING,
    Repository, RestoreOptions, Restored, SnapshotInfo, outage,
};
use holdfast_protocol::outcome::{DAMAGED_LIMIT, Failure, FailureClass, OperationResult, Verification};
use holdfast_protocol::work::{SourceId, VerifyTuning};
use std::cmp::Reverse;
use std::path::Path;

const SCRATCH_FAILED: &str = "cannot write the newest backup to the temporary volume. If it is too small, raise \
    spec.verification.deep.capacity or, with central movers, the repository's spec.moverDefaults.scratch.capacity";

pub(crate) fn run(
    repository: &mut dyn Repository,
    source: &SourceId,
    read_percent: u8,
    restore_to: Option<&str>,
    tuning: VerifyTuning,
) -> Result<OperationResult, Failed> {
    if let Some(kopia) = repository.as_kopia() {
        kopia.tune(tuning);
    }

    let listing = outage::retry(|| repository.list_source(source))?;
    let mut snapshots = listing.snapshots;
    snapshots.retain(|snapshot| snapshot.source == *source);
    snapshots.sort_by_key(|snapshot| Reverse(snapshot.start));

    // A small percentage can miss the few chunks of a small volume, or the old data of a volume with a long history.
    let sample = match read_percent {
        READ_NOTHING | READ_ALL => DataToRead::OnlyListings,
        _ => DataToRead::RandomSample,
    };
    // The engine's verification accepts some listings that a restore rejects. It can take hours, after which the newest
    // snapshot may be pinned or pruned, so the walk comes first.
    let walked = match snapshots.first() {
        Some(newest) if restore_to.is_none() => repository.check_data(newest, &[], sample),
        Some(_) | None => Ok(()),
    };

    let mut result = Verification {
        snapshots: snapshots.len() as u64,
        ..Verification::default()
    };

    let mut damage = repository.verify(&snapshots, read_percent)?;
    if damage.is_empty()
        && let Some(newest) = snapshots.first()
    {
        let tried = match restore_to {
            Some(to) => restore(repository, newest, Path::new(to)),
            None => walked.map(|()| Restored::default()),
        };
        match tried {
            Ok(restored) => {
                result.files = restored.files;
                result.bytes = restored.bytes;
            }
            Err(error) if error.class() == ErrorClass::TargetUnwritable => {
                log(&format!("details: {}", error.why()));
                return Err(operation_failed(SCRATCH_FAILED).into());
            }
            Err(error) => {
                if error.class() == ErrorClass::Damaged {
                    // Older snapshots may share the damaged data.
                    damage = repository.verify(&snapshots, READ_ALL)?;
                }
                if damage.is_empty() {
                    return Err(error.into());
                }
            }
        }
    }

    if !damage.is_empty()
        && let Ok(now) = outage::retry(|| repository.list_source(source))
    {
        // A long run can outlast a prune and the maintenance that frees its data.
        let pruned: Vec<_> = snapshots.iter().filter(|old| !is_listed(old, &now)).collect();
        damage.retain(|found| pruned.iter().all(|old| old.id != found.id));
    }
    if !damage.is_empty() {
        return Err(report_damage(result, &damage));
    }

    if let Some(id) = listing.unreadable.first() {
        let message = format!(
            "the metadata of backup {id} is unreadable, and it may belong to this source. Restore it \
             from a copy of the repository, or remove it with the kopia or restic CLI"
        );
        return Err(operation_failed(message).into());
    }

    if let Some(newest) = snapshots.first() {
        describe_newest(&mut result, newest);
    }
    log(&format!("verified {} backups", result.snapshots));
    Ok(OperationResult::Verified(result))
}

/// Restores the snapshot into the empty scratch directory `to`.
fn restore(repository: &dyn Repository, snapshot: &SnapshotInfo, to: &Path) -> Result<Restored, EngineError> {
    let options = RestoreOptions {
        existing: Existing::Reject,
        owners: false,
        sparse: true,
        ..RestoreOptions::default()
    };
    let plan = repository.plan_restore(snapshot, to, &options, &ProgressCounter::default())?;
    plan.execute()
}

/// Whether the snapshot still exists, possibly under the new ID that a pin gave it.
fn is_listed(old: &SnapshotInfo, listing: &Listing) -> bool {
    listing.contains(&old.id)
        || listing
            .snapshots
            .iter()
            .any(|new| new.source == old.source && new.start == old.start)
}

fn describe_newest(result: &mut Verification, newest: &SnapshotInfo) {
    result.newest_id = Some(newest.id.clone());

    if let Some(sizes) = newest.sizes {
        let changed = sizes.files_new.saturating_add(sizes.files_modified);
        result.newest_files = Some(changed.saturating_add(sizes.files_unchanged));
        result.newest_bytes = Some(sizes.size_bytes);
    }
}

fn report_damage(mut result: Verification, damage: &[Damage]) -> Failed {
    for Damage { id, reason } in damage {
        log(&format!("backup {id} is damaged: {reason}"));
    }

    result.damaged = damage.len() as u64;
    result.damaged_ids = damage
        .iter()
        .take(DAMAGED_LIMIT)
        .map(|found| found.id.clone())
        .collect();

    let message = format!("{} of {} backups are damaged", result.damaged, result.snapshots);
    let failure = Failure {
        class: FailureClass::SnapshotsDamaged,
        details: damage
            .first()
            .map(|newest| format!("In the newest: {}", newest.reason)),
        message,
        log: Vec::new(),
    };
    Failed::new(failure, OperationResult::Verified(result))
}
