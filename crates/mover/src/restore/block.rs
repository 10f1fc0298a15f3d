//! Restores the snapshot of a block volume onto a device.
//!
//! Every check precedes the first write. A target counts as empty only if all of its bytes are zero, or if
//! it has only the data of an earlier attempt of the same restore.

use crate::failure::{Failed, failure_of, incomplete, rejected};
use crate::restore::preflight::{self, TargetState};
use holdfast_engine::block::{ACCESS_ADVICE, Device, Image, is_device};
use holdfast_engine::{ProgressCounter, Repository, Restored, SnapshotInfo, outage};
use holdfast_protocol::metadata::BackupMetadata;
use holdfast_protocol::outcome::Failure;
use holdfast_protocol::restore::{Existing, Rejection, RestoreItem};
use std::io;
use std::path::Path;

const PARTLY_WRITTEN: &str = "The block volume is partly written and unusable until a restore completes";

fn unsuitable(problem: &str, advice: &str) -> Failed {
    rejected(Rejection::TargetUnsuitable, format!("{problem}. {advice}"))
}

/// Whether the target is a block volume that an earlier attempt of this restore has changed.
pub(crate) fn has_marker(item: &RestoreItem) -> bool {
    Device::target(Path::new(&item.to)).is_ok_and(|device| device.is_partly_restored_by(&item.uid))
}

/// Whether both the snapshot and the target are block volumes. Fails if only one of them is.
pub(crate) fn applies(snapshot: &SnapshotInfo, item: &RestoreItem) -> Result<bool, Failed> {
    let volume = BackupMetadata::from_tags(&snapshot.tags).and_then(|tag| tag.volume);
    let is_image = volume.is_some_and(|volume| volume.is_block());

    match (is_image, is_device(Path::new(&item.to))) {
        (true, false) => Err(rejected(
            Rejection::BackupIsImage,
            "the backup is of a block volume, but the target PVC has volumeMode Filesystem. Restore into a PVC with \
             volumeMode: Block, which spec.target.pvc creates"
                .to_owned(),
        )),
        (false, true) => Err(unsuitable(
            "the backup holds files, but the target PVC has volumeMode Block",
            "Restore into a PVC with volumeMode: Filesystem",
        )),
        (true, true) | (false, false) => Ok(is_image),
    }
}

/// A restore of an image that has passed its checks.
pub(crate) struct Plan<'a> {
    device: Device,
    image: Image<'a>,
}

/// Checks the target and the snapshot, without writing.
pub(crate) fn plan<'a>(
    repository: &'a dyn Repository,
    snapshot: &SnapshotInfo,
    item: &RestoreItem,
) -> Result<Plan<'a>, Failed> {
    let existing = item.options.existing;
    if !item.paths.is_empty() || existing == Existing::Keep {
        return Err(unsuitable(
            "a block volume can only be restored as a whole",
            "Create a new Restore without spec.selection and spec.options.skipExisting",
        ));
    }

    let device = Device::target(Path::new(&item.to)).map_err(|cause| inaccessible(&cause))?;
    let image = outage::retry(|| Image::of(repository, snapshot))?;
    let bytes = image.size();
    let available = device.size();
    if available < bytes {
        return Err(unsuitable(
            &format!("the target volume has {available} bytes, but the backup needs {bytes}"),
            &format!("Restore into a PVC of at least {}Mi", bytes.div_ceil(1 << 20)),
        ));
    }

    let is_resumed = item.exclusive && device.is_partly_restored_by(&item.uid);
    if existing == Existing::Reject
        && !is_resumed
        && !device.is_blank().map_err(|cause| inaccessible(&cause))?
    {
        let message = "the target block volume is not empty: it has data, or a part of an interrupted restore. \
            Create a new Restore with spec.options.overwriteFiles";
        return Err(rejected(Rejection::TargetNotEmpty, message.to_owned()));
    }

    let target = if existing == Existing::Replace && !is_resumed {
        TargetState::HasData
    } else {
        TargetState::Empty
    };
    preflight::check_data(repository, snapshot, item, target)?;
    Ok(Plan { device, image })
}

impl Plan<'_> {
    /// Writes the chunks of the image that differ from the device.
    pub(crate) fn execute(self, item: &RestoreItem, meter: &ProgressCounter) -> Result<Restored, Failed> {
        let progress = meter.clone();
        let stalled = item.clone();
        crate::watchdog::on_stall(move |stall| {
            if progress.has_started_writing() {
                while_writing(stall, &stalled)
            } else {
                stall.into()
            }
        });

        match self
            .image
            .restore(&self.device, &item.uid, item.options.parallel, meter)
        {
            Ok(()) => Ok(Restored {
                files: 1,
                bytes: self.image.size(),
                ..Restored::default()
            }),
            Err(error) if !meter.has_started_writing() => Err(error.into()),
            Err(error) => Err(while_writing(failure_of(&error), item)),
        }
    }
}

/// Classifies a failure after the first write.
fn while_writing(failure: Failure, item: &RestoreItem) -> Failed {
    // Another attempt would find the target not empty.
    if item.options.existing == Existing::Reject && !item.exclusive {
        return incomplete(failure.map(|why| {
            format!("{why}. {PARTLY_WRITTEN}: create a new Restore with spec.options.overwriteFiles")
        }));
    }
    failure.map(|why| format!("{why}. {PARTLY_WRITTEN}")).into()
}

fn inaccessible(cause: &io::Error) -> Failed {
    let advice = if cause.kind() == io::ErrorKind::PermissionDenied {
        ACCESS_ADVICE
    } else {
        "Check that the volume is writable, and that nothing on its node has mounted it"
    };
    unsuitable(&format!("cannot use the target block volume: {cause}"), advice)
}
