//! Reads the objects of one namespace from which its recovery is planned.

use anyhow::Result;
use holdfast_api::shared::RepositoryRef;
use holdfast_api::{DeletedSnapshot, Restore, Snapshot, SnapshotPolicy, SnapshotSchedule, workload};
use holdfast_cache::health::PvcState;
use holdfast_cache::history::LiveObjects;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

use crate::backups::catalog::{repositories_of, with_central_movers};
use crate::backups::history::{self, Records};
use crate::backups::restore_user::allows_root;
use crate::backups::snapshots::repository_ref;
use crate::client::connect::Connection;
use crate::client::objects;
use crate::workloads::unmountable::{self, Mounts};

/// The objects of one namespace that a recovery considers.
#[derive(Debug)]
pub struct NamespaceObjects {
    pub namespace: String,
    pub snapshots: Vec<Snapshot>,
    pub deleted: Vec<DeletedSnapshot>,
    pub pvcs: Vec<PersistentVolumeClaim>,
    pub mounts: Mounts,
    pub restores: Vec<Restore>,
    pub policies: Vec<SnapshotPolicy>,
    pub live: LiveObjects,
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
        let policies: Vec<SnapshotPolicy> = objects::list(connection, namespace, None).await?;
        // Without the repositories, no cluster counts as replaced.
        let visible = repositories_of(connection, namespace).await;
        let repositories = visible.map(|visible| visible.repositories).unwrap_or_default();

        Ok(Self {
            namespace: connection.namespace.clone(),
            snapshots,
            deleted: history::read_bin(connection).await?,
            mounts: unmountable::find(connection, &pvcs).await,
            restores,
            pvcs,
            live: history::live_objects(policies.clone(), &repositories),
            policies,
            schedules: objects::list(connection, namespace, None).await?,
            allows_root: allows_root(connection).await,
            central_repositories,
        })
    }

    pub fn records(&self) -> Records<'_> {
        Records {
            namespace: &self.namespace,
            snapshots: &self.snapshots,
            deleted: &self.deleted,
            pvcs: &self.pvcs,
            live: &self.live,
        }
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
