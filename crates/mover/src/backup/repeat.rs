//! Repeats a backup that lacks files or has a changed database (`docs/design/backups.md#repeating-a-backup`).

use super::checked_backup::saved_for;
use crate::log::log;
use holdfast_engine::backup::survey::Prepare;
use holdfast_engine::{BackupRequest, EngineError, Repository, SnapshotInfo};

const MAX_REPEATS: usize = 2;

/// Returns the last attempt of the backup whose first attempt is `last`, and deletes the others.
pub(super) fn until_good(
    repository: &mut dyn Repository,
    request: &BackupRequest,
    mut last: SnapshotInfo,
    prepare: Prepare<'_>,
) -> Result<SnapshotInfo, EngineError> {
    let mut again = [request.clone()];
    again[0]
        .options
        .force_hash_percent
        .take_if(|percent| *percent > 0);

    for _ in 0..MAX_REPEATS {
        let earlier = last.sizes.unwrap_or_default();
        if !earlier.is_worth_repeating {
            break;
        }
        log("backing up again, because files changed while they were read");
        let since = last.start;
        let done = repository.survey_and_back_up(&again, prepare, &mut |_, next| last = next.clone());
        match (&done, &mut last.sizes) {
            (Err(error), _) => log(&format!("cannot repeat the backup: {error}")),
            (Ok(()), Some(own)) => own.bytes_new = own.bytes_new.zip(earlier.bytes_new).map(|(a, b)| a + b),
            (Ok(()), None) => {}
        }

        let listing = repository.list_source(&request.source)?;
        let mut others = saved_for(request, &listing);
        others.retain(|other| other.start >= since && other.start != last.start);
        let ids: Vec<_> = others.iter().map(|other| other.id.clone()).collect();
        if let Err(not_deleted) = repository.delete(&ids) {
            log(&not_deleted.to_string());
            // A failed attempt may lack its findings, and would pass for a good backup until a retry adds them.
            done?;
        }
    }
    Ok(last)
}
