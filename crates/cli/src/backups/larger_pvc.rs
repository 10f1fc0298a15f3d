//! Repeats a restore whose new PVC was too small. A volume that was full may not fit into another one of its size.

use holdfast_api::Restore;
use holdfast_core::command::Command;
use holdfast_core::reasons::Reason;
use holdfast_quota_core::amount;
use kube::ResourceExt as _;

use super::runs;

/// The command that restores the same backup into a PVC of the same name that is a quarter larger. `None` unless a Job
/// could not write a whole Snapshot of the Restore's namespace to a new PVC.
pub fn command(restore: &Restore) -> Option<Command> {
    let Restore { spec, status, .. } = restore;
    let status = status.as_ref().filter(|status| status.timing.is_some())?;
    let snapshot = spec.source.snapshot_ref.as_ref()?;
    if !runs::has_reason(restore, &[Reason::TargetNotUsable])
        || spec.selection.is_some()
        || snapshot.namespace.is_some()
    {
        return None;
    }

    let new = spec.target.pvc.as_ref()?;
    let backup = status.resolved.as_ref()?;
    let bytes = backup.size_bytes.unwrap_or(0);
    let to_bytes = |size: &str| amount::units(size).ok();
    let tried = new.with_defaults(&backup.volume.clone().unwrap_or_default(), None, bytes, to_bytes);
    let too_small = to_bytes(&tried.capacity?)?.max(bytes).unsigned_abs();

    let command = Command::new("restore")
        .arg(format!("snapshot/{}", snapshot.name))
        .option("--to", &new.name)
        .option(
            "--size",
            format!("{}Mi", (too_small + too_small / 4).div_ceil(1 << 20)),
        )
        .options("--storage-class", &new.storage_class_name);
    Some(command.namespace(restore.namespace()?))
}
