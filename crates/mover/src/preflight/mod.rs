//! Checks, without changing the target, that a restore has the permissions and the room that it needs
//! (`docs/design/backups.md#checks-before-writing`).

mod compare;
mod room;

use crate::access;
use crate::restore::rejected;
use crate::run::Failed;
use compare::Comparison;
use holdfast_core::units;
use holdfast_engine::survey::BLOCK;
use holdfast_engine::{Repository, SnapshotInfo};
use holdfast_protocol::metadata::BackupMetadata;
use holdfast_protocol::restore::{Existing, Rejection, RestoreItem};
use holdfast_protocol::work::EngineKind;
use std::path::Path;

/// How a restore treats the files that it replaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Method {
    /// Each file stays until the engine writes its replacement, which has no holes.
    Overwrite,
    /// All files are deleted before the first is written. This needs the least room, and allows sparse files.
    DeleteFirst,
}

/// Compares the snapshot with the target, and returns a method that fits the volume.
///
/// # Errors
/// A rejection if the Job's user may not make a change, an existing entry is in the way, or the data does not fit.
/// Otherwise if the snapshot's directories cannot be read.
pub(crate) fn check(
    repository: &dyn Repository,
    snapshot: &SnapshotInfo,
    item: &RestoreItem,
    engine: EngineKind,
) -> Result<Method, Failed> {
    let to = Path::new(&item.to);
    let free = free_bytes(to);
    let recorded = BackupMetadata::from_tags(&snapshot.tags).and_then(|tag| tag.unallocated);
    if access::list_target(to)?
        .iter()
        .all(|name| access::is_system_directory(name))
    {
        if !access::can_restore_into(to) {
            return Err(access::unwritable(to, Path::new("")));
        }
        // Another tool's snapshot may have holes, and an attempt on an empty volume risks nothing.
        if item.options.existing == Existing::Reject && (recorded.is_none() || certainly_fits(snapshot, free))
        {
            return Ok(Method::Overwrite);
        }
    }
    let mut comparison = Comparison::new(item, engine);
    match repository.walk_files(snapshot, &mut |path, info| comparison.visit(path, info)) {
        // The engine skips the unreadable directories.
        Err(_) if item.options.ignore_errors => {}
        walked => walked?,
    }
    let (room, can_delete_files) = comparison.finish()?;
    let options = item.options;
    // kopia does not leave holes in a file that it renames.
    let renames = engine == EngineKind::Kopia && (options.atomic || options.ignore_errors);
    let holes = recorded.filter(|_| options.sparse && !renames).unwrap_or(0);
    let may_delete_first = options.delete_extra && item.paths.is_empty() && !renames && can_delete_files;
    let overwriting = room.to_overwrite(if options.existing == Existing::Reject {
        holes
    } else {
        0
    });
    // Overwriting is preferred, because a failure then leaves more of the files.
    let (method, needed) = if may_delete_first && (overwriting > free || room.is_sparse(holes)) {
        (Method::DeleteFirst, room.after_deleting(holes))
    } else {
        (Method::Overwrite, overwriting)
    };
    if needed > free {
        return Err(no_room(needed, free, engine));
    }
    Ok(method)
}

/// A filesystem that reports no size has no limit.
fn free_bytes(to: &Path) -> u64 {
    let volume = rustix::fs::statvfs(to).ok().filter(|volume| volume.f_blocks > 0);
    volume.map_or(u64::MAX, |volume| volume.f_bavail.saturating_mul(volume.f_frsize))
}

/// Spares most restores into a new volume from reading all directories twice.
fn certainly_fits(snapshot: &SnapshotInfo, free: u64) -> bool {
    snapshot.sizes.is_some_and(|sizes| {
        let files = sizes
            .files_new
            .saturating_add(sizes.files_modified)
            .saturating_add(sizes.files_unchanged);
        sizes.size_bytes.saturating_add(files.saturating_mul(2 * BLOCK)) <= free
    })
}

fn no_room(needed: u64, free: u64, engine: EngineKind) -> Failed {
    let note = match engine {
        EngineKind::Kopia => " Kopia restores each hard link as a separate copy.",
        EngineKind::Restic => "",
    };
    let message = format!(
        "the target volume has too little room: the restore needs {} more than it frees, but only {} is \
         available.{note} Nothing was written. Expand the PVC by at least {}Mi, or restore into a larger one with \
         `kubectl holdfast restore --to` (spec.target.pvc)",
        units::bytes(needed),
        units::bytes(free),
        (needed - free).div_ceil(1 << 20)
    );
    rejected(Rejection::TargetUnsuitable, message)
}
