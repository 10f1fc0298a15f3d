//! The application's pod from which a restore test is derived.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use k8s_openapi::api::core::v1::{Container, PersistentVolumeClaim, PodSpec, ServiceAccount};
use kube::ResourceExt as _;

/// One pod of an application, which gets its own restore test.
pub struct Subject<'a> {
    /// The application's pod, with the container to test first.
    pub pod: PodSpec,
    /// The pod's PVCs that the policy backs up, by volume name.
    pub protected: BTreeMap<String, &'a PersistentVolumeClaim>,
    /// The StorageClass that the user has chosen for the copies.
    pub storage_class: Option<String>,
    default_container: Option<String>,
}

impl<'a> Subject<'a> {
    /// `protected` returns the PVC with a given name, if the policy backs it up. Returns `None` if the pod has no such PVC.
    pub fn new(
        pod: PodSpec,
        default_container: Option<String>,
        protected: impl Fn(&str) -> Option<&'a PersistentVolumeClaim>,
    ) -> Option<Self> {
        let volumes = pod.volumes.iter().flatten().filter_map(|volume| {
            let claim = &volume.persistent_volume_claim.as_ref()?.claim_name;
            Some((volume.name.clone(), protected(claim)?))
        });
        let protected: BTreeMap<_, _> = volumes.collect();

        (!protected.is_empty()).then_some(Self {
            pod,
            protected,
            storage_class: None,
            default_container,
        })
    }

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

        let preferred = [requested, previous, self.default_container.as_deref()];
        self.pod.containers.sort_by_key(|container| {
            // `false` sorts first.
            let mismatches = preferred.map(|name| name != Some(&container.name));
            (mismatches, !writes_to(container, &self.protected))
        });
        Ok(())
    }

    /// Copies the `imagePullSecrets` of the application's ServiceAccount, because the test pod runs without that account.
    pub fn inherit_pull_secrets(&mut self, accounts: &[ServiceAccount]) {
        let pod_account = accounts
            .iter()
            .find(|account| Some(account.name_any()) == self.pod.service_account_name);
        if self.pod.image_pull_secrets.is_none() {
            self.pod.image_pull_secrets = pod_account.and_then(|account| account.image_pull_secrets.clone());
        }
    }
}

/// Whether the container can write to one of these volumes.
fn writes_to(container: &Container, volumes: &BTreeMap<String, &PersistentVolumeClaim>) -> bool {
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
        .any(|name| volumes.contains_key(name))
}
