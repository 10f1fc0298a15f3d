//! Reads the properties of a Snapshot from its spec, status and labels.

use anyhow::{Context as _, Result};
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_api::{Snapshot, conditions, names};
use holdfast_cache::views::SnapshotView;
use jiff::Timestamp;
use kube::ResourceExt as _;

use crate::client::runs::Run as _;

/// The name of the Snapshot's policy.
pub fn policy(snapshot: &Snapshot) -> Option<&str> {
    let named = snapshot.spec.policy_ref.as_ref().map(|policy| &policy.name);
    named
        .or(snapshot.labels().get(names::CONFIG_LABEL))
        .map(String::as_str)
}

/// The PVC that was backed up. For a snapshot found in a repository, the name comes from the recorded path.
pub fn pvc(snapshot: &Snapshot) -> Option<&str> {
    let resolved = snapshot.status.as_ref()?.resolved.as_ref();
    let recorded = resolved.and_then(|resolved| resolved.sources.first());
    // Kopiur records `namespace/name`.
    recorded
        .and_then(|source| source.pvc.rsplit('/').next())
        .or_else(|| path(snapshot)?.strip_prefix("/pvc/")?.rsplit('/').next())
}

/// The source path recorded in the repository.
pub fn path(snapshot: &Snapshot) -> Option<&str> {
    Some(
        &snapshot
            .status
            .as_ref()?
            .snapshot
            .as_ref()?
            .identity
            .as_ref()?
            .source_path,
    )
}

/// The name of the repository, once the backup has started.
pub fn repository(snapshot: &Snapshot) -> Option<&str> {
    Some(
        &snapshot
            .status
            .as_ref()?
            .resolved
            .as_ref()?
            .repository
            .as_ref()?
            .name,
    )
}

/// The start of the backup, or else the creation of the object.
pub fn started(snapshot: &Snapshot) -> Option<Timestamp> {
    let recorded = snapshot
        .status
        .as_ref()
        .and_then(|status| status.timing.as_ref()?.start_time);
    recorded.or(snapshot.creation_timestamp().map(|time| time.0))
}

/// Whether the Snapshot has data that is neither missing, possibly inconsistent nor being deleted.
pub fn is_restore_point(snapshot: &Snapshot) -> bool {
    snapshot
        .status
        .as_ref()
        .is_some_and(|status| status.snapshot.is_some() && status.phase != Some(SnapshotPhase::Failed))
        && snapshot.metadata.deletion_timestamp.is_none()
        && !conditions::is_true(snapshot.conditions(), conditions::VANISHED)
}

/// Converts a Snapshot to the operator's cached representation.
pub fn view_of(snapshot: &Snapshot) -> Result<SnapshotView> {
    serde_json::to_value(snapshot)
        .and_then(serde_json::from_value)
        .context("cannot decode a Snapshot; check that the plugin and the operator have the same version")
}
