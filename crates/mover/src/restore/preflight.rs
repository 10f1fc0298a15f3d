//! Checks, without changing the target, that the repository has the data that a restore needs, and that a rollback can
//! back up the target first (`docs/design/restores.md#checks-before-writing`).

use crate::failure::{Failed, rejected};
use crate::log::log;
use crate::permissions::access::{self, Entry};
use crate::permissions::credentials::{ROOT, current_user};
use holdfast_core::restore::SKIP_SAFETY_BACKUP;
use holdfast_engine::backup::survey;
use holdfast_engine::{DataToRead, Repository, SnapshotInfo, TAG_METADATA, is_in_system_directory};
use holdfast_protocol::restore::{DataCheck, Rejection, RestoreItem};
use rustix::fs::Access;
use std::os::unix::fs::MetadataExt as _;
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

/// Rejects a target with an entry that no engine could read in a safety backup, which excludes nothing.
pub(crate) fn check_readable(to: &Path) -> Result<(), Failed> {
    // `PATH_MAX`, less the `source_dir` of a cluster's UID with its slash, and the final NUL.
    const MAX_PATH_BYTES: usize = 4096 - 52 - 1;

    for Entry { path, metadata } in access::entries_of_any_type(to) {
        let relative = path.strip_prefix(to).unwrap_or(&path);
        // For the file of any other user, a backup tries again as that user.
        let is_needed = metadata.is_file() && [ROOT, current_user()].contains(&metadata.uid());
        let problem = if relative.as_os_str().len() > MAX_PATH_BYTES {
            "its path is too long. Shorten it"
        } else if is_needed && access::is_denied(&path, Access::READ_OK) {
            "permission is denied. Make it readable"
        } else {
            continue;
        };
        let name = survey::display(to, &path);
        let message = format!("the safety backup could not read {name}: {problem}. {SKIP_SAFETY_BACKUP}");
        return Err(rejected(Rejection::TargetUnsuitable, message));
    }
    Ok(())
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
