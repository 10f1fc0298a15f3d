//! Explains why an engine could not read a file or directory of the volume, if permissions are not the cause.
//!
//! Both engines report such an error as `<absolute path>: <the system's message>`. The explanations quote only the path.

use crate::files::shown;
use crate::{EngineError, ErrorClass};
use holdfast_protocol::work::EngineKind;
use std::fs;
use std::path::Path;

const CONTEXT: &str = "the backup failed";

/// The messages of `EIO`, and of `EUCLEAN` and `EBADMSG`, with which ext4 and XFS report corruption.
const DISK_ERRORS: [&str; 3] = ["input/output error", "structure needs cleaning", "bad message"];

/// The error for a `report` that shows damage in the volume at `root`, or a path that is too long. Its class is not
/// [`ErrorClass::SourceUnreadable`], because another user could not read the entry either.
pub(crate) fn unreadable_for_all(report: &str, root: &Path, engine: EngineKind) -> Option<EngineError> {
    let disk = DISK_ERRORS.map(|cause| (cause, "The volume's disk may be failing, so check it"));
    let length = (
        "file name too long",
        "Linux cannot open a path of more than 4,095 bytes, so move the directory up",
    );
    let (why, fix) = disk.into_iter().chain([length]).find_map(|(cause, fix)| {
        let path = failed_entry(report, root, cause)?;
        Some((format!("cannot read {path} in the volume ({cause})"), fix))
    })?;

    let alternative = match engine {
        EngineKind::Kopia => ", or set ignoreFileErrors and ignoreDirErrors in its spec.errorHandling",
        EngineKind::Restic => "",
    };
    let advice = format!(
        "No backup was saved. {fix}. To back up the other files, add that path or \
         its directory to spec.files.ignoreRules in the SnapshotPolicy{alternative}"
    );
    Some(EngineError::explained(ErrorClass::Failed, CONTEXT, why, &advice))
}

/// Whether `root` is missing, is unreadable or has only system directories. An unmounted volume leaves an empty directory.
pub(crate) fn is_gone(root: &Path) -> bool {
    let Ok(entries) = fs::read_dir(root) else {
        return true;
    };

    let system = super::system_entries::SystemEntries::of(root);
    let mut names = entries.map_while(Result::ok).map(|entry| entry.file_name());
    names.all(|name| system.contains(name))
}

/// The error for a volume that [`is_gone`] before all of its files were read.
pub(crate) fn emptied() -> EngineError {
    let why = "the volume disappeared or was emptied during the backup";
    let advice = "No backup was saved. Check that the source volume is mounted";
    EngineError::new(ErrorClass::SourceUnreadable, CONTEXT, why, advice)
}

/// The first entry below `root` that has failed with the lowercase message `cause`, in the form `/directory/file`.
fn failed_entry(report: &str, root: &Path, cause: &str) -> Option<String> {
    let end = report.to_ascii_lowercase().find(&format!(": {cause}"))?;
    let (_, path) = report[..end].rsplit_once(&format!("{}/", root.display()))?;
    Some(format!("/{}", shown(Path::new(path))))
}
