//! Finds the pods and containers from which a policy's restore tests are derived.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use k8s_openapi::api::core::v1::{Container, PersistentVolumeClaim, PodSpec, ServiceAccount};
use kube::ResourceExt as _;

use crate::client::application::Application;
use crate::client::pods::has_volume;
use crate::commands::protect::plan::PolicyPlan;
use crate::commands::protect::state::NamespaceState;

/// One pod of an application, for which `protect` creates a restore test.
pub struct Subject<'a> {
    /// The application's pod, with the container to test first.
    pub pod: PodSpec,
    /// The pod's PVCs that the policy backs up, by volume name.
    pub protected: BTreeMap<String, &'a PersistentVolumeClaim>,
    default_container: Option<String>,
}

/// Returns pods that together mount the policy's PVCs, such as each replica of a StatefulSet. Prefers the workloads that
/// `targets` name, and prefers templates to running pods, which webhooks may have changed.
///
/// # Errors
/// Fails if no pod mounts any of the PVCs.
pub fn find<'a>(
    state: &'a NamespaceState,
    targets: &[String],
    plan: &PolicyPlan,
) -> Result<Vec<Subject<'a>>> {
    let mut applications = state.inventory.applications.clone();
    applications.extend(state.pods.iter().cloned().map(Application::from));
    applications.sort_by_key(|one| {
        !targets
            .iter()
            .any(|target| target.ends_with(&format!("/{}", one.name)))
    });
    let mut pvcs: Vec<_> = plan
        .pvcs
        .iter()
        .filter_map(|pvc| {
            let mut users = applications.iter();
            users.find_map(|one| Some((pvc.as_str(), one, one.pod_with(pvc)?)))
        })
        .collect();
    // Replicas come first and by ordinal, because they also cover the PVCs that they share.
    pvcs.sort_by_key(|(pvc, _, pod)| (pod.hostname.is_none(), pvc.len(), *pvc));
    let mut subjects: Vec<Subject<'a>> = Vec::new();
    for (pvc, application, pod) in pvcs {
        let protected: BTreeMap<_, _> = pod
            .volumes
            .iter()
            .flatten()
            .filter_map(|volume| {
                let claim = &volume.persistent_volume_claim.as_ref()?.claim_name;
                let pvc = state.pvc(claim)?;
                plan.pvcs.contains(claim).then(|| (volume.name.clone(), pvc))
            })
            .collect();
        if !protected.is_empty() && !subjects.iter().any(|earlier| has_volume(&earlier.pod, &[pvc])) {
            subjects.push(Subject {
                pod,
                protected,
                default_container: application.default_container.clone(),
            });
        }
    }
    ensure!(
        !subjects.is_empty(),
        "--test needs the application's image, but no Deployment, StatefulSet or pod mounts PVC {}. Nothing was \
         changed. Deploy the application first",
        plan.pvcs.join(", ")
    );
    Ok(subjects)
}

impl Subject<'_> {
    /// Moves the container to test to the front: the `requested` one, that of the `previous` test, the pod's default
    /// container, or the first that writes to a protected PVC. Fails if the requested container does not exist.
    pub fn choose_container(&mut self, requested: Option<&str>, previous: Option<&str>) -> Result<()> {
        let names: Vec<_> = self
            .pod
            .containers
            .iter()
            .map(|container| container.name.as_str())
            .collect();
        ensure!(
            requested.is_none_or(|name| names.contains(&name)),
            "--test-container must be one of: {}",
            names.join(", ")
        );
        let writes = |container: &Container| {
            let mounts = container
                .volume_mounts
                .iter()
                .flatten()
                .filter(|mount| mount.read_only != Some(true));
            let devices = container
                .volume_devices
                .iter()
                .flatten()
                .map(|device| &device.name);
            mounts
                .map(|mount| &mount.name)
                .chain(devices)
                .any(|name| self.protected.contains_key(name))
        };
        let preferred = [requested, previous, self.default_container.as_deref()];
        self.pod
            .containers
            .sort_by_key(|one| (preferred.map(|name| name != Some(&one.name)), !writes(one)));
        Ok(())
    }

    /// Copies the `imagePullSecrets` of the application's ServiceAccount, because the test pod runs without that account.
    pub fn inherit_pull_secrets(&mut self, accounts: &[ServiceAccount]) {
        let own = accounts
            .iter()
            .find(|account| Some(account.name_any()) == self.pod.service_account_name);
        if self.pod.image_pull_secrets.is_none() {
            self.pod.image_pull_secrets = own.and_then(|account| account.image_pull_secrets.clone());
        }
    }
}
