//! The rule by which the operator and the plugin detect that a workload has moved from a protected PVC to an unprotected
//! one (`docs/design/health.md#moved-workloads`).

use crate::Cache;
use crate::keys::ObjectKey;
use holdfast_api::SnapshotPolicy;
use holdfast_api::application::Application;
use holdfast_api::health::{RecordedMount, ScheduledBackups};
use std::collections::BTreeMap;

/// The PVCs of one namespace that have or had scheduled backups.
#[derive(Default)]
pub struct ProtectedPvcs {
    /// Where each PVC was first used, by its name. Includes deleted PVCs.
    mounts: BTreeMap<String, RecordedMount>,
    /// The names of the PVCs that exist.
    existing: Vec<String>,
}

/// A workload, and the protected PVC that it has left.
pub struct Move<'a> {
    pub workload: &'a Application,
    pub former_pvc: String,
    /// Whether the new PVC is mounted where the former one was.
    pub has_same_path: bool,
    /// Whether `former_pvc` was used by another workload, now deleted, with the same image and mount path.
    pub is_guess: bool,
}

impl ProtectedPvcs {
    /// Adds what the status of a policy records.
    pub fn add_policy(&mut self, policy: &SnapshotPolicy) {
        for health in policy.status.iter().flat_map(|status| &status.health) {
            self.mounts.extend(health.mounts.clone());
        }
    }

    /// Adds what the annotation of a PVC records.
    pub fn add_pvc(&mut self, name: &str, record: &ScheduledBackups) {
        self.existing.push(name.to_owned());
        if let Some(mount) = &record.mount {
            self.mounts.insert(name.to_owned(), mount.clone());
        }
    }

    /// Whether a workload is known to have used one of the PVCs. Otherwise, there are no moves.
    #[must_use]
    pub fn has_mounts(&self) -> bool {
        !self.mounts.is_empty()
    }

    /// The moves to `pvc`. `workloads` are all Deployments and StatefulSets of the namespace. If `pvc` was added as
    /// protected, it only replaces a PVC of the same workload and path.
    #[must_use]
    pub fn moves_to<'a>(&self, pvc: &str, workloads: &[&'a Application]) -> Vec<Move<'a>> {
        let is_protected = self.existing.iter().any(|other| other == pvc);
        let mut moves = Vec::new();

        for &workload in workloads {
            let Some(new) = workload.mount_of(pvc) else {
                continue;
            };
            let has_protected_pvc = self
                .existing
                .iter()
                .any(|other| workload.mount_of(other).is_some());

            for (former_pvc, old) in &self.mounts {
                let has_same_path = old.path == new.path;
                let has_moved = if old.workload == new.workload {
                    let has_left = workload
                        .mount_of(former_pvc)
                        .is_none_or(|current| current.path != old.path);
                    has_left && (has_same_path || !has_protected_pvc)
                } else {
                    let is_alike = old.image == new.image && has_same_path;
                    is_alike && !is_protected && is_abandoned(former_pvc, old, workloads)
                };

                if has_moved && !is_of_other_replica(workload, pvc, former_pvc) {
                    moves.push(Move {
                        workload,
                        former_pvc: former_pvc.clone(),
                        has_same_path,
                        is_guess: old.workload != workload.name,
                    });
                }
            }
        }

        if moves.iter().any(|found| found.has_same_path) {
            moves.retain(|found| found.has_same_path);
        }
        if moves.iter().any(|found| !found.is_guess) {
            moves.retain(|found| !found.is_guess);
        }
        moves
    }
}

/// Whether the workload is a StatefulSet, and the names of the PVCs end in different ordinals.
fn is_of_other_replica(workload: &Application, pvc: &str, former_pvc: &str) -> bool {
    let ordinal = |name: &str| name.rsplit_once('-')?.1.parse::<u32>().ok();
    let ordinals = ordinal(pvc).zip(ordinal(former_pvc));
    workload.kind == "statefulset" && ordinals.is_some_and(|(new, old)| new != old)
}

/// Whether the PVC's workload is gone, as after a rename, and no other workload uses the PVC.
fn is_abandoned(pvc: &str, mount: &RecordedMount, workloads: &[&Application]) -> bool {
    workloads
        .iter()
        .all(|workload| workload.name != mount.workload && workload.mount_of(pvc).is_none())
}

impl Cache {
    /// What the policies and PVCs of a namespace record about scheduled backups.
    #[must_use]
    pub fn protected_pvcs(&self, namespace: &str) -> ProtectedPvcs {
        let state = self.read();
        let mut protected = ProtectedPvcs::default();

        let policies = state.policies.range(ObjectKey::new(namespace, "")..);
        for (_, policy) in policies.take_while(|(key, _)| key.namespace == namespace) {
            protected.add_policy(policy);
        }

        for key in state.selection.pvcs_in_namespace(namespace) {
            if let Some(record) = state.pvcs.get(key).and_then(|pvc| pvc.scheduled_backups.as_ref()) {
                protected.add_pvc(&key.name, record);
            }
        }

        protected
    }
}
