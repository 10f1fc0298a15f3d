//! Reads the properties of a Snapshot from its spec, status and labels.

use std::sync::Arc;

use holdfast_api::health::PvcHealth;
use holdfast_api::protection::RecordedProtection;
use holdfast_api::reference::is_name;
use holdfast_api::restore::RecordedVolume;
use holdfast_api::shared::{Identity, RepositoryRef};
use holdfast_api::snapshot::{Discovered, Stats};
use holdfast_api::{DeletedSnapshot, Snapshot, conditions, names};
use holdfast_cache::keys::ObjectKey;
use holdfast_cache::views::SnapshotView;
use holdfast_core::history::{Grade, Provenance, Standing};
use holdfast_protocol::ids::{RepositoryId, SnapshotId};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

/// The name of the Snapshot's policy.
pub fn policy(snapshot: &Snapshot) -> Option<&str> {
    let named = snapshot.spec.policy_ref.as_ref().map(|policy| &policy.name);
    named
        .or(snapshot.labels().get(names::CONFIG_LABEL))
        .map(String::as_str)
}

/// The name of the policy that took the backup, which need not be the one that manages it.
pub fn taken_by(snapshot: &Snapshot) -> Option<String> {
    let record = snapshot
        .status
        .as_ref()
        .and_then(|status| Provenance::parse(status.provenance.as_ref()?));
    record
        .and_then(|record| record.policy)
        .or(policy(snapshot).map(str::to_owned))
}

/// The PVC that was backed up. For a snapshot that another tool took, the name comes from the recorded path.
pub fn pvc(snapshot: &Snapshot) -> Option<&str> {
    let resolved = snapshot.status.as_ref()?.resolved.as_ref();
    let recorded = resolved.and_then(|resolved| resolved.sources.first());
    // Kopiur records `namespace/name`.
    recorded
        .and_then(|source| source.pvc.rsplit('/').next())
        .or_else(|| holdfast_core::identity::pvc_of_path(path(snapshot)?))
        .filter(|name| is_name(name))
}

/// Whether an earlier Snapshot of the same backup had this name.
pub fn had_name(snapshot: &Snapshot, name: &str) -> bool {
    let original = snapshot.annotations().get(names::ORIGINAL_NAME);
    original.is_some_and(|original| original == name) || SnapshotView::from(snapshot).was_listed_as(name)
}

/// The snapshot's ID in the repository.
pub fn id(snapshot: &Snapshot) -> Option<&SnapshotId> {
    Some(&snapshot.status.as_ref()?.snapshot.as_ref()?.kopia_snapshot_id)
}

/// The username, hostname and path recorded in the repository.
pub fn identity(snapshot: &Snapshot) -> Option<&Identity> {
    snapshot.status.as_ref()?.snapshot.as_ref()?.identity.as_ref()
}

/// The username and the hostname, which by default are the names of the policy and the namespace.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Owner<'a> {
    pub username: &'a str,
    pub hostname: &'a str,
}

/// The owner that the backup records. Both names are empty if the Snapshot has no identity.
pub fn owner(snapshot: &Snapshot) -> Owner<'_> {
    identity(snapshot).map_or_else(Owner::default, |identity| Owner {
        username: &identity.username,
        hostname: &identity.hostname,
    })
}

/// See [`SnapshotView::is_of_own_namespace`].
pub fn has_own_hostname(snapshot: &Snapshot) -> bool {
    SnapshotView::from(snapshot).is_of_own_namespace()
}

/// The ID of the cluster that took the backup, unless that is this cluster.
pub fn cluster(snapshot: &Snapshot) -> Option<&str> {
    discovered(snapshot)?.other_cluster.as_deref()
}

/// The source path recorded in the repository.
pub fn path(snapshot: &Snapshot) -> Option<&str> {
    Some(&identity(snapshot)?.source_path)
}

/// The ID that the Snapshots of one run of a policy share. `None` for a Snapshot that is a run of its own.
pub fn run(snapshot: &Snapshot) -> Option<&str> {
    snapshot.labels().get(names::RUN_LABEL).map(String::as_str)
}

/// The logical size in bytes.
pub fn size(snapshot: &Snapshot) -> Option<i64> {
    Some(snapshot.status.as_ref()?.stats.as_ref()?.size_bytes)
}

/// What the repository records about a discovered snapshot.
pub fn discovered(snapshot: &Snapshot) -> Option<&Discovered> {
    snapshot.status.as_ref()?.discovered.as_ref()
}

/// The settings of the PVC that was backed up, as the backup or a scan recorded them.
pub fn volume(snapshot: &Snapshot) -> Option<&RecordedVolume> {
    let source = snapshot.status.as_ref()?.source.as_ref();
    source
        .and_then(|source| source.volume.as_ref())
        .or_else(|| discovered(snapshot)?.volume.as_deref())
}

/// The size and file counts, once the backup has succeeded.
pub fn stats(snapshot: &Snapshot) -> Option<&Stats> {
    snapshot.status.as_ref()?.stats.as_ref()
}

/// The name of the repository, once the backup has started.
pub fn repository(snapshot: &Snapshot) -> Option<&str> {
    Some(&repository_ref(snapshot)?.name)
}

/// The repository, once the backup has started.
pub fn repository_ref(snapshot: &Snapshot) -> Option<&RepositoryRef> {
    snapshot.status.as_ref()?.resolved.as_ref()?.repository.as_ref()
}

/// The unique ID of the backup's repository. Kopiur records none.
pub fn unique_id(snapshot: &Snapshot) -> Option<&RepositoryId> {
    snapshot.status.as_ref()?.resolved.as_ref()?.unique_id.as_ref()
}

/// The policy's settings as the backup records them. A scan shows them only for the newest backups of a source.
pub fn protection(snapshot: &Snapshot) -> Option<RecordedProtection> {
    RecordedProtection::decode(discovered(snapshot)?.protection.as_ref()?)
}

/// The start of the backup, or else the creation of the object.
pub fn started(snapshot: &Snapshot) -> Option<Timestamp> {
    let recorded = snapshot
        .status
        .as_ref()
        .and_then(|status| status.timing.as_ref()?.start_time);
    recorded.or(snapshot.creation_timestamp().map(|time| time.0))
}

/// See [`SnapshotView::data_time`].
pub fn data_time(snapshot: &Snapshot) -> Option<Timestamp> {
    let recorded = snapshot.status.as_ref().and_then(|status| status.data_time);
    recorded.or(started(snapshot))
}

/// The Snapshot as `snapshot/NAME`.
pub fn argument(snapshot: &Snapshot) -> String {
    format!("snapshot/{}", snapshot.name_any())
}

/// The Snapshot as `snapshot/NAME of TIME`.
pub fn describe(snapshot: &Snapshot) -> String {
    format!(
        "{} of {:.0}",
        argument(snapshot),
        data_time(snapshot).unwrap_or_default()
    )
}

/// The backup's hostname, if it is that of another namespace or of a machine outside the cluster.
pub fn other_hostname(snapshot: &Snapshot) -> Option<&str> {
    if policy(snapshot).is_some() || has_own_hostname(snapshot) {
        return None;
    }
    Some(&identity(snapshot)?.hostname)
}

/// How good the backup is and where it is, without the acceptances that only its PVC has.
pub fn standing(snapshot: &Snapshot) -> Standing {
    SnapshotView::from(snapshot).standing(None)
}

/// Whether a user can restore the backup now, at least by naming it.
pub fn is_available(snapshot: &Snapshot) -> bool {
    standing(snapshot).is_available_as(Grade::Safety)
}

/// If no repository object can read the backup, a message that says how to reconnect.
pub fn unreachable(snapshot: &Snapshot) -> Option<&str> {
    let condition = conditions::get(&snapshot.status.as_ref()?.conditions, conditions::UNREACHABLE)?;
    (condition.status == "True").then_some(&condition.message)
}

/// Names an unreachable backup, and says how to reconnect its storage.
pub fn explain_unreachable(snapshot: &Snapshot) -> String {
    format!(
        "{} is unreachable. {}",
        describe(snapshot),
        unreachable(snapshot).unwrap_or_default()
    )
}

/// Whether the backup was taken before a rollback, of data that the user wanted to discard.
pub fn is_safety_backup(snapshot: &Snapshot) -> bool {
    snapshot.annotations().contains_key(names::SAFETY_BACKUP)
}

/// Whether the backup is of a volume whose restore was unfinished.
pub fn is_incomplete(snapshot: &Snapshot) -> bool {
    let stats = snapshot.status.as_ref().and_then(|status| status.stats.as_ref());
    stats.is_some_and(|stats| stats.incomplete)
}

/// See [`Stats::changed_database`].
pub fn changed_database(snapshot: &Snapshot) -> Option<&str> {
    stats(snapshot)?.changed_database.as_deref()
}

/// Evaluates a PVC with the operator's rules, as if it had no policy. `backups` are the PVC's Snapshots, and `existing` is
/// `None` for a missing PVC.
pub fn health<'a>(
    key: &ObjectKey,
    existing: Option<&PersistentVolumeClaim>,
    backups: impl IntoIterator<Item = &'a Snapshot>,
    binned: &[&DeletedSnapshot],
    now: Timestamp,
) -> PvcHealth {
    let views: Vec<_> = backups
        .into_iter()
        .map(SnapshotView::from)
        .map(Arc::new)
        .collect();
    holdfast_cache::health::of_pvc(key, existing, &views, binned, now)
}

/// Whether the backup is of this PVC and in this repository. `None` matches any.
pub fn is_of(snapshot: &Snapshot, pvc_name: Option<&str>, repository_name: Option<&str>) -> bool {
    (pvc_name.is_none() || pvc_name == pvc(snapshot))
        && (repository_name.is_none() || repository_name == repository(snapshot))
}
