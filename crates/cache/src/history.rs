//! Converts PVCs and Snapshots to the inputs of [`holdfast_core::history`] (`docs/design/history.md`).
//!
//! This module defines, for the operator and the plugin, which PVC and policy a Snapshot belongs to.

mod live;

pub use live::{LiveObjects, has_identity, pvc_of_deleted, resolved};

use crate::health::{self, PvcState};
use crate::keys::ObjectKey;
use crate::views::SnapshotView;
use crate::{retention, standing};
use holdfast_api::verification::VerificationRun;
use holdfast_api::{DeletedSnapshot, SnapshotPolicy, names};
use holdfast_core::history::{Backup, History, Origin, Provenance, Sizes, is_uid};
use holdfast_core::retention::ended;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use std::sync::Arc;

/// The latest quick and deep verification results in a policy's status, for all of its repositories and PVCs.
pub fn verifications(policy: &SnapshotPolicy) -> impl Iterator<Item = &VerificationRun> {
    policy.status.iter().flat_map(|status| {
        let whole_policy = status.quick_verification.iter().chain(&status.deep_verification);
        status.verifications.values().chain(whole_policy)
    })
}

/// The history of a PVC, which may be missing. `snapshots` are those whose [`SnapshotView::pvc`] it is. Their policy adds
/// the sizes of pruned backups, if it is among `policies`.
#[must_use]
pub fn of_pvc<'a>(
    pvc: Option<&PersistentVolumeClaim>,
    snapshots: &[Arc<SnapshotView>],
    binned: &[&DeletedSnapshot],
    policies: impl IntoIterator<Item = &'a SnapshotPolicy>,
    now: Timestamp,
) -> History {
    let state = pvc
        .filter(|pvc| pvc.metadata.deletion_timestamp.is_none())
        .map(PvcState::of);
    let mut facts = health::facts(state.as_ref(), snapshots, binned.iter().copied(), now);
    facts.sizes = stored_sizes(&facts.backups, snapshots, policies);
    facts.history(now)
}

/// What the policy of the newest of `backups` has stored about their sizes. `snapshots` include those of `backups`.
#[must_use]
pub fn stored_sizes<'a>(
    backups: &[Backup],
    snapshots: &[Arc<SnapshotView>],
    policies: impl IntoIterator<Item = &'a SnapshotPolicy>,
) -> Sizes {
    let newest = backups.iter().rfind(|backup| backup.is_local());
    newest
        .and_then(|backup| sizes_in_policy(backup, snapshots, policies))
        .unwrap_or_else(|| retention::discovered_sizes(snapshots))
}

/// The sizes that the policy of `backup` has stored. `None` if it is not among `policies`.
fn sizes_in_policy<'a>(
    backup: &Backup,
    snapshots: &[Arc<SnapshotView>],
    policies: impl IntoIterator<Item = &'a SnapshotPolicy>,
) -> Option<Sizes> {
    let view = snapshots
        .iter()
        .find(|view| view.metadata.name.as_ref() == Some(&backup.name))?;
    let key = view.policy()?;
    let policy = policies
        .into_iter()
        .find(|policy| ObjectKey::of(*policy) == key)?;

    Some(retention::stored_sizes(
        retention::sizes_of(policy),
        &retention::group(view)?,
    ))
}

/// Converts a Snapshot of any standing. `None` if it has stored no backup.
#[must_use]
pub fn backup(view: &SnapshotView, pvc: Option<&PvcState>, now: Timestamp) -> Option<Backup> {
    let stats = view.status.as_ref()?.stats.as_ref();
    let series = view
        .source()
        .map(|source| series_of(&source.username, &source.path));
    let corrected = view.corrected_time();

    Some(Backup {
        name: view.name_any(),
        id: view.snapshot_id()?.to_owned(),
        series: series.unwrap_or_default(),
        started_at: corrected.unwrap_or(view.started_at()),
        ended_at: retention::ended_at(view, now).unwrap_or(view.started_at()),
        data_time: view.status.as_ref()?.data_time.filter(|_| corrected.is_none()),
        bytes: stats.and_then(|stats| stats.size_bytes.try_into().ok()),
        origin: view.backup_origin(),
        provenance: view.provenance(),
        is_loss_expected: view.annotation(names::LOSS_EXPECTED).is_some(),
        standing: view.standing(pvc),
    })
}

/// Converts a DeletedSnapshot of any standing.
///
/// The backup counts as taken by this cluster, because only Snapshots of this cluster's policies enter the recycle bin.
#[must_use]
pub fn deleted_backup(deleted: &DeletedSnapshot, pvc: Option<&PvcState>, now: Timestamp) -> Backup {
    let binned = &deleted.spec.snapshot;
    let corrected = standing::corrected_time_of_entry(deleted);

    Backup {
        name: deleted.name_any(),
        id: binned.id.clone(),
        series: series_of(&binned.identity.username, &binned.identity.source_path),
        started_at: corrected
            .or(binned.timing.start_time)
            .unwrap_or(deleted.ended_at()),
        ended_at: ended::known(deleted.ended_at(), now),
        data_time: binned.data_time.filter(|_| corrected.is_none()),
        bytes: binned
            .stats
            .as_ref()
            .and_then(|stats| stats.size_bytes.try_into().ok()),
        origin: Origin::ThisCluster,
        provenance: binned.provenance.as_deref().and_then(Provenance::parse),
        is_loss_expected: false,
        standing: standing::of_entry(deleted, pvc),
    }
}

fn series_of(username: &str, path: &str) -> String {
    format!("{username}:{path}")
}

/// Whether `other` has the name of `policy` in another namespace, and backs up a PVC named `pvc`. If both use the same
/// storage, the application is a copy, and has not moved (`docs/design/history.md#moved-applications`).
#[must_use]
pub fn is_namesake(other: &SnapshotPolicy, policy: &ObjectKey, pvc: &str) -> bool {
    let key = ObjectKey::of(other);
    key.name == policy.name
        && key.namespace != policy.namespace
        && other.metadata.deletion_timestamp.is_none()
        && other.spec.path_of(&key.namespace, pvc).is_some()
}

impl SnapshotView {
    /// The value of `status.provenance`, if it is valid, with the later change that [`names::SIZE_VARIES_LABEL`] shows.
    #[must_use]
    pub fn provenance(&self) -> Option<Provenance> {
        let mut record = Provenance::parse(self.status.as_ref()?.provenance.as_ref()?)?;
        if let Some(uid) = self.label(names::SIZE_VARIES_LABEL) {
            record.size_varies_on = is_uid(uid).then(|| uid.to_owned());
        }
        Some(record)
    }

    /// Who took the backup, according to the Snapshot alone. [`LiveObjects::origin`] adds what policies and repositories say.
    #[must_use]
    pub fn backup_origin(&self) -> Origin {
        if self.is_of_own_namespace() {
            self.origin_in_any_namespace()
        } else {
            Origin::OtherNamespace
        }
    }

    fn origin_in_any_namespace(&self) -> Origin {
        match self.other_cluster() {
            Some(_) if self.is_of_replaced_cluster() => Origin::ReplacedCluster,
            Some(_) => Origin::OtherCluster,
            // Only Holdfast records the name of the PVC.
            None if self.policy().is_some() || self.recorded_pvc().is_some() => Origin::ThisCluster,
            None => Origin::OtherTool,
        }
    }

    /// The ID of the other cluster that took the backup, unless a policy has adopted it.
    #[must_use]
    pub fn other_cluster(&self) -> Option<&str> {
        let cluster = self.discovered()?.other_cluster.as_deref();
        cluster.filter(|_| self.policy().is_none())
    }

    /// The value of `status.discovered.clusterReplaced`.
    #[must_use]
    pub fn is_of_replaced_cluster(&self) -> bool {
        self.discovered().is_some_and(|found| found.cluster_replaced)
    }

    /// A Repository, and a ClusterRepository's `fallbackNamespace`, also show the backups of other namespaces.
    #[must_use]
    pub fn is_of_own_namespace(&self) -> bool {
        let namespace = self.metadata.namespace.as_deref().unwrap_or_default();
        // A ClusterRepository's `hostnameExpr` can put the namespace anywhere in the hostname.
        let is_shared = self
            .recorded_repository()
            .is_some_and(|key| key.namespace().is_none());

        self.policy().is_some()
            || self.source().is_some_and(|source| {
                source.hostname.split('.').next() == Some(namespace)
                    || (is_shared && source.hostname.contains(namespace))
            })
    }
}
