//! Reads the objects of one namespace from which its recovery is planned.

use anyhow::Result;
use holdfast_api::shared::RepositoryRef;
use holdfast_api::{Restore, Snapshot, SnapshotPolicy, SnapshotSchedule, workload};
use holdfast_cache::health::PvcState;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

use crate::backups::catalog::with_central_movers;
use crate::backups::closer::DeletedRuns;
use crate::backups::former::CurrentPolicies;
use crate::backups::restore_user::allows_root;
use crate::backups::selection::Selection;
use crate::backups::snapshots::repository_ref;
use crate::client::connect::Connection;
use crate::client::objects;
use crate::workloads::unmountable::{self, Mounts};

/// The objects of one namespace that a recovery considers.
#[derive(Debug)]
pub struct NamespaceObjects {
    pub namespace: String,
    pub snapshots: Vec<Snapshot>,
    /// Empty until [`Self::read_deleted`] is called.
    pub deleted: DeletedRuns,
    pub pvcs: Vec<PersistentVolumeClaim>,
    pub mounts: Mounts,
    pub restores: Vec<Restore>,
    pub policies: Vec<SnapshotPolicy>,
    pub current: CurrentPolicies,
    pub schedules: Vec<SnapshotSchedule>,
    /// Whether the namespace allows Jobs to run as root.
    pub allows_root: bool,
    /// The repositories of the Snapshots that have central movers.
    pub central_repositories: Vec<RepositoryRef>,
}

impl NamespaceObjects {
    /// Reads the other objects of the connection's namespace, which has these Snapshots.
    pub async fn read(connection: &Connection, snapshots: Vec<Snapshot>) -> Result<Self> {
        let namespace = Some(connection.namespace.as_str());
        let repositories = snapshots.iter().filter_map(repository_ref).collect();
        let central_repositories = with_central_movers(connection, repositories).await;

        // In this order, a Restore that finishes meanwhile is seen either running or with its PVC.
        let restores = objects::list(connection, namespace, None).await?;
        let pvcs = objects::list(connection, namespace, None).await?;
        let current = CurrentPolicies::read(connection, namespace).await?;

        Ok(Self {
            namespace: connection.namespace.clone(),
            snapshots,
            deleted: DeletedRuns::default(),
            mounts: unmountable::find(connection, &pvcs).await,
            restores,
            pvcs,
            policies: current.policies.clone(),
            current,
            schedules: objects::list(connection, namespace, None).await?,
            allows_root: allows_root(connection).await,
            central_repositories,
        })
    }

    /// Reads the deleted backups that the `selection` could pass over, which requires `--at`.
    pub async fn read_deleted(&mut self, connection: &Connection, selection: &Selection) -> Result<()> {
        if selection.at.is_some() {
            self.deleted = selection.deleted_runs(connection, &self.snapshots, None).await?;
        }
        Ok(())
    }

    /// The PVC with this name, if it exists.
    pub fn pvc(&self, name: &str) -> Option<&PersistentVolumeClaim> {
        self.pvcs
            .iter()
            .find(|pvc| pvc.metadata.name.as_deref() == Some(name))
    }

    /// The policies that name or select the PVC. Their status may not list a PVC that was just restored.
    pub fn policies_of(&self, pvc: &str) -> impl Iterator<Item = &SnapshotPolicy> {
        let labels = self.pvc(pvc).map(|claim| claim.labels());
        self.policies.iter().filter(move |policy| {
            policy.reported_pvcs().contains(&pvc)
                || labels.is_some_and(|labels| policy.spec.selector_of(labels).is_some())
        })
    }

    /// Whether a policy names or selects the PVC.
    pub fn is_protected(&self, pvc: &str) -> bool {
        self.policies_of(pvc).next().is_some()
    }

    /// Whether a Restore has filled the PVC, and the PVC is meant to have backups.
    pub fn was_restored(&self, name: &str) -> bool {
        self.pvc(name).is_some_and(|pvc| {
            let state = PvcState::of(pvc);
            (state.volume.provenance.restored.is_some() || workload::created_by_restore(pvc).is_some())
                && !state.needs_no_backups
        })
    }
}
