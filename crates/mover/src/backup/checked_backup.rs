//! Takes a backup and checks that it can be restored (`docs/design/engines.md#known-damage`).
//!
//! Both engines reuse stored data without reading it, so a new snapshot can be damaged. This module then deletes the
//! snapshot, removes the unreadable data from the index, and backs up again. The check applies to safety backups, to
//! snapshots that an earlier attempt has saved, and to all backups in a repository with known damage.

use crate::log::log;
use holdfast_engine::backup::survey::Prepare;
use holdfast_engine::{
    BackupRequest, Damage, DataToRead, EngineError, ErrorClass, Listing, RepairScope, Repository,
    SnapshotInfo,
};

/// How much of the new snapshot is downloaded. All of its data must exist in either case.
#[derive(Clone, Copy)]
pub(crate) enum Reading<'a> {
    /// Up to 1 GiB that the snapshot of a rollback, if it is known, lacks at the same path. Everything is read only if
    /// that part is corrupt.
    SampleExcept(Option<&'a SnapshotInfo>),
    /// Everything that this intact snapshot, if any, does not have.
    AllExcept(Option<&'a SnapshotInfo>),
}

/// Returns a snapshot that can be restored, which may be that of an `earlier` attempt.
///
/// # Errors
/// [`ErrorClass::Damaged`] if the snapshot needs damaged data that cannot be replaced. The snapshot is then deleted, if possible.
/// After another error, an unchecked snapshot may remain for the next attempt.
pub(crate) fn run(
    repository: &mut dyn Repository,
    request: &BackupRequest,
    earlier: Option<SnapshotInfo>,
    reading: Reading<'_>,
    prepare: Prepare<'_>,
) -> Result<SnapshotInfo, EngineError> {
    let mut snapshot = match earlier {
        Some(earlier) => earlier,
        None => take(repository, request, prepare)?,
    };

    // Missing data is cheap to find and to repair, so it is dealt with before any file is downloaded.
    for scope in [RepairScope::Missing, RepairScope::MissingAndCorrupt] {
        let intact = match reading {
            Reading::AllExcept(intact) => intact,
            Reading::SampleExcept(chosen) => {
                if find_damage(repository, &snapshot, DataToRead::NotIn(chosen))?.is_none() {
                    break;
                }
                None
            }
        };
        let read = match scope {
            RepairScope::Missing => DataToRead::Nothing,
            RepairScope::MissingAndCorrupt => intact.map_or(DataToRead::All, DataToRead::AllNotIn),
        };

        let Some(damage) = delete_if_damaged(repository, &snapshot, read)? else {
            continue;
        };
        if !repository.repair_index(scope)? {
            return Err(beyond_repair(&damage));
        }

        log("backing up again, to upload the damaged data");
        snapshot = take_every_file(repository, request, prepare)?;
        if let Some(damage) = delete_if_damaged(repository, &snapshot, read)? {
            return Err(beyond_repair(&damage));
        }
    }

    log("the new backup passed its check");
    Ok(snapshot)
}

/// Lists the request's source, and returns the last snapshot that an attempt of the request has saved.
pub(crate) fn find(
    repository: &dyn Repository,
    request: &BackupRequest,
) -> Result<Option<SnapshotInfo>, EngineError> {
    let listing = repository.list_source(&request.source)?;
    Ok(saved_for(request, &listing).pop().cloned())
}

/// The snapshots that attempts of the request have saved, oldest first.
pub(crate) fn saved_for<'a>(request: &BackupRequest, listing: &'a Listing) -> Vec<&'a SnapshotInfo> {
    let mut saved: Vec<_> = listing
        .snapshots
        .iter()
        .filter(|snapshot| snapshot.cluster.as_ref() == Some(&request.cluster))
        .filter(|snapshot| snapshot.snapshot_uid.as_ref() == Some(&request.snapshot_uid))
        .collect();
    saved.sort_by_key(|snapshot| snapshot.start);
    saved
}

/// Like [`run`], with the oldest complete snapshot of an earlier attempt in `before`, if there is one.
///
/// A snapshot that may be partial is kept. Its pod may have been evicted after the operator recorded it.
pub(crate) fn resume(
    repository: &mut dyn Repository,
    request: &BackupRequest,
    before: &Listing,
    reading: Reading<'_>,
    prepare: Prepare<'_>,
) -> Result<SnapshotInfo, EngineError> {
    let saved = saved_for(request, before);
    let complete = saved.iter().find(|earlier| !repository.may_be_partial(earlier));

    let snapshot = match complete {
        Some(earlier) => {
            log(&format!(
                "checking the backup {} of an earlier attempt",
                earlier.id
            ));
            Some((*earlier).clone())
        }
        None if saved.is_empty() => None,
        None => {
            log("backing up again, because the backup of an earlier attempt may be partial");
            Some(take_every_file(repository, request, prepare)?)
        }
    };
    run(repository, request, snapshot, reading, prepare)
}

/// Takes a snapshot that reuses no file of its parent.
fn take_every_file(
    repository: &mut dyn Repository,
    request: &BackupRequest,
    prepare: Prepare<'_>,
) -> Result<SnapshotInfo, EngineError> {
    take(repository, request, &|request, survey, parent| {
        prepare(request, survey, parent);
        request.options.force_hash_percent = Some(100);
    })
}

fn take(
    repository: &mut dyn Repository,
    request: &BackupRequest,
    prepare: Prepare<'_>,
) -> Result<SnapshotInfo, EngineError> {
    let mut taken = None;
    let done = repository.survey_and_back_up(std::slice::from_ref(request), prepare, &mut |_, snapshot| {
        taken = Some(snapshot.clone());
    });

    match done {
        // Measuring the saved snapshot also reads its predecessor, which may stay damaged.
        Err(error) if error.class() == ErrorClass::Damaged => find(repository, request)?.ok_or(error),
        Err(error) => Err(error),
        Ok(()) => {
            let (why, advice) = ("the engine reported no backup", "Please report this bug");
            let bug = || EngineError::new(ErrorClass::Failed, "the backup failed", why, advice);
            taken.ok_or_else(bug)
        }
    }
}

/// Checks the snapshot against the storage itself. A check that cannot finish, or that rejects a listing, is an error.
fn find_damage(
    repository: &mut dyn Repository,
    snapshot: &SnapshotInfo,
    read: DataToRead<'_>,
) -> Result<Option<Damage>, EngineError> {
    repository.drop_caches()?;
    match repository.check_data(snapshot, &[], read) {
        Ok(()) => Ok(None),
        Err(error) if error.class() == ErrorClass::Damaged => Ok(Some(Damage {
            id: snapshot.id.clone(),
            reason: error.why().to_owned(),
        })),
        Err(error) => Err(error),
    }
}

fn delete_if_damaged(
    repository: &mut dyn Repository,
    snapshot: &SnapshotInfo,
    read: DataToRead<'_>,
) -> Result<Option<Damage>, EngineError> {
    let damage = find_damage(repository, snapshot, read)?;
    if let Some(Damage { id, reason }) = &damage {
        log(&format!(
            "deleting the new backup {id}, which reuses damaged data: {reason}"
        ));
        if let Err(not_deleted) = repository.delete(std::slice::from_ref(id)) {
            // The error of the deletion would start another attempt, whose sample could miss the damage.
            log(&not_deleted.to_string());
            let context = format!("the new backup {id} needs damaged data, and could not be deleted");
            let advice = "Do not restore it. Take another backup";
            return Err(EngineError::new(ErrorClass::Damaged, context, reason, advice));
        }
    }
    Ok(damage)
}

fn beyond_repair(damage: &Damage) -> EngineError {
    EngineError::new(
        ErrorClass::Damaged,
        "the backup needs damaged data that cannot be uploaded again",
        &damage.reason,
        "No backup was saved. Start a new repository, as the plugin's `doctor` command shows",
    )
}
