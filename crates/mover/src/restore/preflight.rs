//! Checks, without changing the target, that the repository has the data that a restore needs, and that a rollback can
//! back up the target first (`docs/design/restores.md#checks-before-writing`).

use crate::failure::{Failed, failure_of, rejected};
use crate::log::log;
use crate::permissions::access::{self, Entry};
use crate::permissions::credentials::{ROOT, current_user};
use holdfast_core::restore::SKIP_SAFETY_BACKUP;
use holdfast_engine::backup::survey;
use holdfast_engine::backup::system_entries::first_data;
use holdfast_engine::{DataToRead, ErrorClass, Repository, SnapshotInfo, TAG_METADATA};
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
        if first_data(to, names).is_none() {
            Ok(Self::Empty)
        } else {
            Ok(Self::HasData)
        }
    }
}

/// Rejects the dry run of a rollback whose safety backup, which excludes nothing, would fail.
pub(crate) fn check_safety_backup(repository: &dyn Repository, item: &RestoreItem) -> Result<(), Failed> {
    // `PATH_MAX`, less the `source_dir` of a cluster's UID with its slash, and the final NUL.
    const MAX_PATH_BYTES: usize = 4096 - 52 - 1;
    let to = Path::new(&item.to);
    let reject = |why: String| rejected(Rejection::TargetUnsuitable, why + ". " + SKIP_SAFETY_BACKUP);

    for Entry { path, metadata } in access::entries_of_any_type(to) {
        let name = || survey::display(to, &path);
        if path.strip_prefix(to).unwrap_or(&path).as_os_str().len() > MAX_PATH_BYTES {
            return Err(reject(format!("{} is too long to back up: shorten it", name())));
        }
        // For the file of any other user, a backup tries again as that user.
        let has_no_other_reader = metadata.is_file() && [ROOT, current_user()].contains(&metadata.uid());
        if has_no_other_reader && access::is_denied(&path, Access::READ_OK) {
            return Err(reject(format!("make {} readable for the safety backup", name())));
        }
    }

    match repository.check_safety_backup(&item.source, to) {
        Err(error) if matches!(error.class(), ErrorClass::Failed | ErrorClass::SourceUnreadable) => {
            Err(reject(failure_of(&error).message))
        }
        result => Ok(result?),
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
