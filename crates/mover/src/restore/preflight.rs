//! Checks, without changing the target, that the repository has the data that a restore needs
//! (`docs/design/restores.md#checks-before-writing`).

use crate::failure::Failed;
use crate::log::log;
use crate::permissions::access;
use holdfast_engine::{DataToRead, Repository, SnapshotInfo, TAG_METADATA, is_in_system_directory};
use holdfast_protocol::restore::{DataCheck, RestoreItem};
use std::path::Path;

/// Whether the restore target has data that a failed restore could destroy.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TargetState {
    Empty,
    HasData,
}

impl TargetState {
    /// Inspects the restore target `to`. A target that has only system directories, such as `lost+found`, is empty.
    pub(crate) fn of(to: &Path) -> Result<Self, Failed> {
        let names = access::list_target(to)?;
        if names.iter().all(is_in_system_directory) {
            Ok(Self::Empty)
        } else {
            Ok(Self::HasData)
        }
    }
}

/// Checks that the snapshot's data can be read, if a restore that fails midway would do harm
/// (`docs/design/engines.md#data-check`). A dry run always checks, because a rollback then stops the application.
pub(crate) fn check_data(
    repository: &dyn Repository,
    snapshot: &SnapshotInfo,
    item: &RestoreItem,
    target: TargetState,
) -> Result<(), Failed> {
    let read = match item.data_check {
        Some(DataCheck::Skip) => return Ok(()),
        Some(DataCheck::Exists) => DataToRead::Nothing,
        Some(DataCheck::ReadAll) => DataToRead::All,
        None => DataToRead::Sample,
    };
    if item.options.ignore_errors || (target == TargetState::Empty && !item.dry_run) {
        return Ok(());
    }

    log("checking the backup's data");
    // A restore reports damaged metadata, and still writes the contents.
    let mut snapshot = snapshot.clone();
    snapshot.tags.remove(TAG_METADATA);
    repository
        .check_data(&snapshot, &item.paths, read)
        .map_err(|error| {
            let mut failed = Failed::from(error);
            crate::failure::reject_if_permanent(&mut failed);
            failed
        })
}
