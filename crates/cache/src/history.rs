//! Converts PVCs and Snapshots to the inputs of [`holdfast_core::history`] (`docs/design/history.md`).
//!
//! This module defines, for the operator and the plugin, which Snapshots are usable and whose they are.

mod live;

pub use live::{LiveObjects, has_identity, pvc_of_deleted, resolved};

use crate::health::{self, PvcState};
use crate::keys::ObjectKey;
use crate::retention;
use crate::views::SnapshotView;
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_api::{DeletedSnapshot, SnapshotPolicy, conditions, names};
use holdfast_core::history::{Backup, Flaw, History, Origin, Provenance, Sizes, is_future, is_uid};
use holdfast_core::retention::ended;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use std::sync::Arc;

/// The history of a PVC, which may be missing. `snapshots` are those whose [`SnapshotView::pvc`] it is. Their policy adds
/// the sizes of pruned backups, if it is among `policies`.
#[must_use]
pub fn of_pvc<'a>(
    pvc: Option<&PersistentVolumeClaim>,
    snapshots: &[Arc<SnapshotView>],
    policies: impl IntoIterator<Item = &'a SnapshotPolicy>,
    now: Timestamp,
) -> History {
    let state = pvc
        .filter(|pvc| pvc.metadata.deletion_timestamp.is_none())
        .map(PvcState::of);
    let mut facts = health::facts(state.as_ref(), snapshots, now);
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

/// Converts a Snapshot, whether or not it [is usable](SnapshotView::is_usable). `None` if it has stored no backup.
#[must_use]
pub fn backup(view: &SnapshotView, now: Timestamp) -> Option<Backup> {
    let stats = view.status.as_ref()?.stats.as_ref();
    let series = view
        .source()
        .map(|source| series_of(&source.username, &source.path));
    let corrected = view.corrected_time(now);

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
        flaw: view.flaw(now),
    })
}

/// Converts a DeletedSnapshot. `None` if its backup is not [usable](DeletedSnapshot::start_if_usable).
///
/// The backup counts as taken by this cluster, because only Snapshots of this cluster's policies enter the recycle bin.
#[must_use]
pub fn deleted_backup(deleted: &DeletedSnapshot, now: Timestamp) -> Option<Backup> {
    let binned = &deleted.spec.snapshot;
    let stats = binned.stats.as_ref();
    let started_at = deleted.start_if_usable()?;
    let seen_at = deleted.ended_at().min(binned.deleted_at);
    let is_misdated = is_future(started_at, seen_at);
    let has_changed_database = stats.is_some_and(|stats| stats.changed_database.is_some());

    Some(Backup {
        name: deleted.name_any(),
        id: binned.id.clone(),
        series: series_of(&binned.identity.username, &binned.identity.source_path),
        started_at: if is_misdated { seen_at } else { started_at },
        ended_at: ended::known(deleted.ended_at(), now),
        data_time: binned.data_time.filter(|_| !is_misdated),
        bytes: stats.and_then(|stats| stats.size_bytes.try_into().ok()),
        origin: Origin::ThisCluster,
        provenance: binned.provenance.as_deref().and_then(Provenance::parse),
        is_loss_expected: false,
        flaw: Flaw::of(is_misdated, has_changed_database, binned.provenance.as_deref()),
    })
}

/// Like [`SnapshotView::is_doubtful`], for a backup in the recycle bin.
#[must_use]
pub fn is_deleted_doubtful(entry: &DeletedSnapshot, accepts_inconsistency: bool, now: Timestamp) -> bool {
    let flaw = deleted_backup(entry, now).and_then(|backup| backup.flaw);
    flaw.is_some_and(|flaw| flaw.counts(accepts_inconsistency))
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

    /// The time from which the backup counts, if its date was in the future when Holdfast first saw it.
    #[must_use]
    pub fn corrected_time(&self, now: Timestamp) -> Option<Timestamp> {
        let status = self.status.as_ref()?;
        let timing = status.timing.as_ref()?;
        let ready = conditions::get(&status.conditions, conditions::READY).filter(|it| it.status == "True");
        let recorded = ready.map(|ready| ready.last_transition_time.0);
        let seen_at = match (&status.discovered, self.creation_timestamp()) {
            (Some(_), created) => created.map_or(now, |time| time.0),
            // The operator limits the end to its own clock when it records a result or a deletion.
            _ => recorded.into_iter().chain(timing.end_time).min().unwrap_or(now),
        };
        let requested_at = || self.provenance()?.requested_at;
        is_future(timing.start_time?, seen_at).then(|| seen_at.min(requested_at().unwrap_or(seen_at)))
    }

    /// The backup's flaw, regardless of the labels of its PVC. A safety backup has none.
    #[must_use]
    pub fn flaw(&self, now: Timestamp) -> Option<Flaw> {
        let status = self.status.as_ref().filter(|_| !self.is_safety_backup())?;
        let (misdated, changed) = (self.corrected_time(now), self.changed_database());
        Flaw::of(
            misdated.is_some(),
            changed.is_some(),
            status.provenance.as_deref(),
        )
    }

    pub(crate) fn changed_database(&self) -> Option<&String> {
        self.status.as_ref()?.stats.as_ref()?.changed_database.as_ref()
    }

    /// Whether the backup is not good. `accepts_inconsistency` is that of its [`PvcState`].
    #[must_use]
    pub fn is_doubtful(&self, accepts_inconsistency: bool, now: Timestamp) -> bool {
        self.flaw(now)
            .is_some_and(|flaw| flaw.counts(accepts_inconsistency))
    }

    /// Whether a pod restarted between the backup's hooks.
    #[must_use]
    pub fn is_inconsistent(&self) -> bool {
        self.restarted_pod().is_some() || self.discovered().is_some_and(|recorded| recorded.inconsistent)
    }

    /// Whether the backup has succeeded, and is neither missing nor possibly inconsistent.
    fn is_intact(&self) -> bool {
        self.snapshot_id().is_some()
            && !matches!(self.phase(), Some(SnapshotPhase::Failed | SnapshotPhase::Unknown))
            && !self.is_vanished()
            && !self.is_inconsistent()
    }

    /// Whether the Snapshot has data that is neither missing, unreachable, possibly inconsistent nor being deleted.
    #[must_use]
    pub fn is_restore_point(&self) -> bool {
        self.is_intact() && self.metadata.deletion_timestamp.is_none() && !self.is_unreachable()
    }

    /// Whether the backup is usable, or would be if it were neither unreachable nor being deleted.
    #[must_use]
    pub fn is_regular(&self) -> bool {
        self.is_intact() && !self.is_safety_backup()
    }

    /// Whether the backup may be chosen without being named.
    #[must_use]
    pub fn is_usable(&self) -> bool {
        self.is_regular() && self.is_restore_point()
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
