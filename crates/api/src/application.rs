//! Describes the pods that Deployments and StatefulSets create, also while they are scaled to zero.

use crate::health::RecordedMount;
use crate::workload::{is_from_claim_template, uses_pvc, volumes_of};
use k8s_openapi::api::apps::v1::{Deployment, StatefulSet};
use k8s_openapi::api::core::v1::{PersistentVolumeClaimVolumeSource, Pod, PodSpec, PodTemplateSpec, Volume};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt as _;
use kube::core::ObjectMeta;
use std::collections::BTreeMap;

/// The annotation with which a pod tells kubectl its main container.
const DEFAULT_CONTAINER: &str = "kubectl.kubernetes.io/default-container";

/// A Deployment, a StatefulSet or a single pod.
#[derive(Debug, Clone)]
pub struct Application {
    /// In lower case, as on a command line.
    pub kind: &'static str,
    /// Namespace of the object.
    pub namespace: Option<String>,
    /// Name of the object.
    pub name: String,
    /// When the object was created.
    pub created_at: Option<Time>,
    /// The name of the main container, if the pod declares one.
    pub default_container: Option<String>,
    /// The labels of the pods.
    pub labels: BTreeMap<String, String>,
    pod: PodSpec,
    /// The names of a StatefulSet's claim templates.
    claim_templates: Vec<String>,
}

impl Application {
    fn new(kind: &'static str, owner: ObjectMeta, template: PodTemplateSpec) -> Self {
        let metadata = template.metadata.unwrap_or_default();
        Self {
            kind,
            namespace: owner.namespace,
            name: owner.name.unwrap_or_default(),
            created_at: owner.creation_timestamp,
            default_container: metadata
                .annotations
                .and_then(|mut all| all.remove(DEFAULT_CONTAINER)),
            labels: metadata.labels.unwrap_or_default(),
            pod: template.spec.unwrap_or_default(),
            claim_templates: Vec::new(),
        }
    }

    /// The application's pod that has `pvc` as a volume. A replica of a StatefulSet has its hostname and all its PVCs.
    #[must_use]
    pub fn pod_with(&self, pvc: &str) -> Option<PodSpec> {
        let mut templates = self.claim_templates.iter();
        let Some(claim_template) =
            templates.find(|template| is_from_claim_template(pvc, template, &self.name))
        else {
            return uses_pvc(&self.pod, pvc).then(|| self.pod.clone());
        };

        let replica = pvc.strip_prefix(&format!("{claim_template}-"))?;
        let mut pod = self.pod.clone();
        pod.hostname = Some(replica.to_owned());

        let volumes = pod.volumes.get_or_insert_default();
        volumes.retain(|volume| !self.claim_templates.contains(&volume.name));
        volumes.extend(self.claim_templates.iter().map(|template| Volume {
            name: template.clone(),
            persistent_volume_claim: Some(PersistentVolumeClaimVolumeSource {
                claim_name: format!("{template}-{replica}"),
                read_only: None,
            }),
            ..Volume::default()
        }));
        Some(pod)
    }

    /// Where the first container that uses `pvc` has it, as a directory or a device. Init containers do not count.
    #[must_use]
    pub fn mount_of(&self, pvc: &str) -> Option<RecordedMount> {
        let pod = self.pod_with(pvc)?;
        let volume = &volumes_of(&pod, pvc).next()?.name;

        pod.containers.iter().find_map(|container| {
            let mut mounts = container.volume_mounts.iter().flatten();
            let mut devices = container.volume_devices.iter().flatten();
            let path = match mounts.find(|mount| mount.name == *volume) {
                Some(mount) => &mount.mount_path,
                None => &devices.find(|device| device.name == *volume)?.device_path,
            };

            Some(RecordedMount {
                workload: self.name.clone(),
                image: image_name(container.image.as_deref().unwrap_or_default()).to_owned(),
                path: path.clone(),
            })
        })
    }
}

/// The last component of an image reference, without its tag or digest.
fn image_name(reference: &str) -> &str {
    let last = reference.rsplit('/').next().unwrap_or(reference);
    last.split([':', '@']).next().unwrap_or(last)
}

impl From<Deployment> for Application {
    fn from(deployment: Deployment) -> Self {
        Self::new(
            "deployment",
            deployment.metadata,
            deployment.spec.unwrap_or_default().template,
        )
    }
}

impl From<StatefulSet> for Application {
    fn from(set: StatefulSet) -> Self {
        let spec = set.spec.unwrap_or_default();
        let templates = spec.volume_claim_templates.iter().flatten();
        Self {
            claim_templates: templates.map(|template| template.name_any()).collect(),
            ..Self::new("statefulset", set.metadata, spec.template)
        }
    }
}

impl From<Pod> for Application {
    fn from(pod: Pod) -> Self {
        let template = PodTemplateSpec {
            metadata: Some(pod.metadata.clone()),
            spec: pod.spec,
        };
        Self::new("pod", pod.metadata, template)
    }
}
