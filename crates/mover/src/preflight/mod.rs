//! Checks, without changing the target, that a restore has the data, the permissions and the room that it needs
//! (`docs/design/backups.md#checks-before-writing`).

mod compare;
mod room;
mod volume;

use crate::access;
use crate::failure::{Failed, rejected};
use crate::log::log;
use crate::method::Method;
use compare::{Comparison, Prediction};
use holdfast_core::units;
use holdfast_engine::savings::Savings;
use holdfast_engine::survey::BLOCK;
use holdfast_engine::{DataToRead, Repository, SnapshotInfo};
use holdfast_protocol::metadata::BackupMetadata;
use holdfast_protocol::restore::{DataCheck, Existing, Rejection, RestoreItem};
use holdfast_protocol::work::EngineKind;
use room::Room;
use std::path::Path;
use volume::{Compression, Volume};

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
        if names.iter().all(|name| access::is_system_directory(name)) {
            Ok(Self::Empty)
        } else {
            Ok(Self::HasData)
        }
    }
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
    let volume = Volume::at(to);

    if TargetState::of(to)? == TargetState::Empty {
        if !access::can_restore_into(to) {
            return Err(access::unwritable(to, Path::new("")));
        }

        // Another tool's snapshot does not record its holes, so an estimate could refuse data that fits. Running out of
        // room on an empty volume destroys nothing.
        if item.options.existing == Existing::Reject
            && (recorded_savings(snapshot).is_none() || certainly_fits(snapshot, volume))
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

    choose_method(comparison.finish()?, volume, snapshot, item, engine)
}

/// Returns a method with which the predicted changes fit the volume, or else a rejection.
fn choose_method(
    prediction: Prediction,
    volume: Volume,
    snapshot: &SnapshotInfo,
    item: &RestoreItem,
    engine: EngineKind,
) -> Result<Method, Failed> {
    let Prediction {
        room,
        can_delete_files,
    } = prediction;

    let options = item.options;
    // kopia does not leave holes in a file that it renames.
    let renames = engine == EngineKind::Kopia && (options.atomic || options.ignore_errors);
    let mut savings = recorded_savings(snapshot).unwrap_or_default();
    savings.compressed = room.share_of(
        savings.compressed,
        snapshot.sizes.map_or(0, |sizes| sizes.size_bytes),
    );
    let estimate = Estimate {
        room,
        volume,
        savings,
        sparse: options.sparse && !renames,
        existing: options.existing,
    };

    let may_delete_first = options.delete_extra && item.paths.is_empty() && !renames && can_delete_files;
    let method = if may_delete_first {
        estimate.best_method()
    } else {
        Method::Overwrite
    };

    if estimate.bytes(method) > volume.free_bytes {
        return Err(no_room(estimate.bytes(method), volume.free_bytes, engine));
    }
    if estimate.room.inodes() > volume.free_inodes {
        return Err(no_inodes(estimate.room.inodes(), volume.free_inodes));
    }
    Ok(method)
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
    repository
        .check_data(snapshot, &item.paths, read)
        .map_err(|error| {
            let mut failed = Failed::from(error);
            crate::failure::reject_if_permanent(&mut failed);
            failed
        })
}

/// The savings in the snapshot's tag. Another tool's snapshot records none.
fn recorded_savings(snapshot: &SnapshotInfo) -> Option<Savings> {
    let tag = BackupMetadata::from_tags(&snapshot.tags)?;
    Some(Savings {
        holes: tag.unallocated?,
        compressed: tag.compressed.unwrap_or(0),
    })
}

/// The inputs that determine how much of a volume a restore needs.
struct Estimate {
    room: Room,
    volume: Volume,
    savings: Savings,
    /// Whether the engine leaves holes where it overwrites nothing.
    sparse: bool,
    existing: Existing,
}

impl Estimate {
    /// The free bytes that `method` needs.
    fn bytes(&self, method: Method) -> u64 {
        let keeps_holes = self.sparse && (method == Method::DeleteFirst || self.existing == Existing::Reject);
        let holes = if keeps_holes { self.savings.holes } else { 0 };
        let compressed = match self.volume.compression {
            Compression::Supported => self.savings.compressed,
            Compression::Unknown if keeps_holes => self.savings.compressed,
            Compression::Unknown | Compression::Unsupported => 0,
        };

        self.room.bytes(method, holes.saturating_add(compressed))
    }

    /// Prefers overwriting, because a failure then leaves more of the files.
    fn best_method(&self) -> Method {
        let needs_holes = self.sparse && self.room.is_sparse(self.savings.holes);
        if needs_holes || self.bytes(Method::Overwrite) > self.volume.free_bytes {
            Method::DeleteFirst
        } else {
            Method::Overwrite
        }
    }
}

/// Spares most restores into a new volume from reading all directories twice.
fn certainly_fits(snapshot: &SnapshotInfo, volume: Volume) -> bool {
    let Some(sizes) = snapshot.sizes else {
        return false;
    };

    let files = sizes
        .files_new
        .saturating_add(sizes.files_modified)
        .saturating_add(sizes.files_unchanged);
    // Allows for one directory per file, and one extra block per entry.
    let entries = files.saturating_mul(2);
    let bytes = sizes.size_bytes.saturating_add(entries.saturating_mul(BLOCK));

    bytes <= volume.free_bytes && entries <= volume.free_inodes
}

fn no_room(needed: u64, free: u64, engine: EngineKind) -> Failed {
    let note = match engine {
        EngineKind::Kopia => " Kopia restores each hard link as a separate copy.",
        EngineKind::Restic => "",
    };

    let message = format!(
        "the target volume has too little room: the restore needs {} more than it frees, but only {} is \
         available.{note} Nothing was written. Expand the PVC by at least {}Mi, or restore into a larger one with \
         `kubectl holdfast restore NAME --to NEW-PVC` (spec.target.pvc)",
        units::bytes(needed),
        units::bytes(free),
        (needed - free).div_ceil(1 << 20)
    );
    rejected(Rejection::TargetUnsuitable, message)
}

fn no_inodes(needed: u64, free: u64) -> Failed {
    let message = format!(
        "the target volume has too few inodes: the restore needs {needed} more than it frees, but only {free} are \
         available. Nothing was written. Expand the PVC, or restore into a larger one with `kubectl holdfast restore \
         NAME --to NEW-PVC` (spec.target.pvc)"
    );
    rejected(Rejection::TargetUnsuitable, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A restore of `written` bytes from a snapshot of 1000 bytes that occupied 400.
    fn compressed(written: u64, compression: Compression, free_bytes: u64) -> Estimate {
        let mut room = Room::new(0);
        room.create(written);
        Estimate {
            savings: Savings {
                holes: 0,
                compressed: room.share_of(600, 1000),
            },
            room,
            volume: Volume {
                free_bytes,
                free_inodes: u64::MAX,
                compression,
            },
            sparse: true,
            existing: Existing::Replace,
        }
    }

    #[test]
    fn compressed_files_are_deleted_first_only_if_overwriting_may_not_fit() {
        for (compression, free, method, needed) in [
            (Compression::Supported, 500, Method::Overwrite, 400),
            (Compression::Unknown, 1000, Method::Overwrite, 1000),
            (Compression::Unknown, 500, Method::DeleteFirst, 400),
            (Compression::Unsupported, 500, Method::DeleteFirst, 1000),
        ] {
            let estimate = compressed(1000, compression, free);
            assert_eq!(estimate.best_method(), method, "{compression:?}");
            assert_eq!(estimate.bytes(method), needed, "{compression:?}");
        }
    }

    #[test]
    fn selected_paths_compress_like_the_whole_snapshot() {
        assert_eq!(
            compressed(100, Compression::Supported, 50).bytes(Method::Overwrite),
            40
        );
    }
}
