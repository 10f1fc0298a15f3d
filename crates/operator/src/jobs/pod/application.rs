//! Finds the pods that use a PVC, and the user and groups of their application.
//!
//! Tenants control their pods, so the result is untrusted and may name root.

use crate::jobs::Mover;
use holdfast_api::names;
use holdfast_api::restore::RecordedUser;
use holdfast_api::workload::{container_user, file_access, is_from_claim_template, uses_pvc, volumes_of};
use holdfast_core::restore::FileAccess;
use holdfast_runtime::read;
use k8s_openapi::api::apps::v1::{Deployment, StatefulSet};
use k8s_openapi::api::core::v1::{Container, Pod, PodSpec, PodTemplateSpec};
use kube::api::{Api, ListParams};
use kube::{Client, ResourceExt as _};
use tokio::sync::OnceCell;

/// The running and pending pods of a namespace, except those of movers and restore tests. They are listed at most once,
/// when first needed.
#[derive(Debug, Clone)]
pub struct Workloads {
    api: Api<Pod>,
    pods: OnceCell<Vec<Pod>>,
    deployments: Api<Deployment>,
    stateful_sets: Api<StatefulSet>,
    templates: OnceCell<Vec<Template>>,
}

/// The pod that a Deployment or StatefulSet would create.
#[derive(Debug, Clone)]
struct Template {
    pod: Pod,
    /// Empty for a Deployment.
    claims: Vec<ClaimTemplate>,
}

/// An entry of a StatefulSet's `volumeClaimTemplates`.
#[derive(Debug, Clone)]
struct ClaimTemplate {
    name: String,
    stateful_set: String,
}

impl Template {
    fn new(template: PodTemplateSpec, claims: Vec<ClaimTemplate>) -> Self {
        let pod = Pod {
            metadata: template.metadata.unwrap_or_default(),
            spec: template.spec,
            status: None,
        };
        Self { pod, claims }
    }

    /// The pod. If a claim template creates `pvc`, it has all PVCs of that replica as volumes.
    fn pod_for(&self, pvc: &str) -> Pod {
        let mut pod = self.pod.clone();
        let claim_template = self
            .claims
            .iter()
            .find(|claim| is_from_claim_template(pvc, &claim.name, &claim.stateful_set));

        if let Some(replica) = claim_template.and_then(|claim| pvc.strip_prefix(claim.name.as_str())) {
            for ClaimTemplate { name, .. } in &self.claims {
                let mut volume = super::pvc(&format!("{name}{replica}"));
                volume.name.clone_from(name);
                pod.spec
                    .get_or_insert_default()
                    .volumes
                    .get_or_insert_default()
                    .push(volume);
            }
        }
        pod
    }
}

impl Workloads {
    /// Makes no request.
    #[must_use]
    pub fn of(client: &Client, namespace: &str) -> Self {
        Self {
            api: Api::namespaced(client.clone(), namespace),
            pods: OnceCell::new(),
            deployments: Api::namespaced(client.clone(), namespace),
            stateful_sets: Api::namespaced(client.clone(), namespace),
            templates: OnceCell::new(),
        }
    }

    /// Running pods come first, because a pending pod may itself be waiting for a volume on another node.
    pub(crate) async fn pods(&self) -> Result<&[Pod], kube::Error> {
        let pods = self.pods.get_or_try_init(|| self.list_pods()).await?;
        Ok(pods)
    }

    async fn list_pods(&self) -> Result<Vec<Pod>, kube::Error> {
        let mut pods = read::list_non_mover_pods(&self.api).await?;

        pods.retain(|pod| {
            pod.metadata.deletion_timestamp.is_none()
                && matches!(phase(pod), "Running" | "Pending")
                && !pod.labels().contains_key(names::RESTORE_TEST_LABEL)
        });
        pods.sort_by_key(|pod| phase(pod) != "Running");
        Ok(pods)
    }

    /// The pods that have `pvc` as a volume.
    pub(crate) async fn using(&self, pvc: &str) -> Result<Vec<&PodSpec>, kube::Error> {
        let specs = self.pods().await?.iter().flat_map(|pod| &pod.spec);
        Ok(specs.filter(|spec| uses_pvc(spec, pvc)).collect())
    }

    /// A pod that uses or waits for `pvc`, or else one that a Deployment or StatefulSet would create.
    ///
    /// Pod admission has not checked a template, and does not apply the tenant's rules in the operator's namespace. A
    /// central `mover` therefore gets only the volumes of a template.
    pub(crate) async fn consumer(&self, pvc: &str, mover: &Mover) -> Result<Option<PodSpec>, kube::Error> {
        if let Some(&pod) = self.using(pvc).await?.first() {
            return Ok(Some(pod.clone()));
        }

        let mut planned = self
            .planned_pods(pvc)
            .await?
            .into_iter()
            .filter_map(|pod| pod.spec);
        let found = planned.find(|pod| uses_pvc(pod, pvc));

        Ok(found.map(|pod| match mover.central {
            Some(_) => PodSpec {
                volumes: pod.volumes,
                ..PodSpec::default()
            },
            None => pod,
        }))
    }

    /// The user of the application that writes to `pvc`. `None` if there is none, or if nothing is known about it.
    pub(crate) async fn user(&self, pvc: &str) -> Result<Option<RecordedUser>, kube::Error> {
        Ok(writer(self.pods().await?, pvc))
    }

    /// How the application gets access to the files of `pvc`, also if it is stopped. `None` if there is no application.
    ///
    /// # Errors
    /// If the namespace's pods, Deployments or StatefulSets cannot be listed.
    pub async fn file_access(&self, pvc: &str) -> Result<Option<FileAccess>, kube::Error> {
        match access_of(self.pods().await?, pvc) {
            Some(access) => Ok(Some(access)),
            None => Ok(access_of(&self.planned_pods(pvc).await?, pvc)),
        }
    }

    /// The pods that the Deployments and StatefulSets would create, also those that are scaled to zero.
    pub(crate) async fn planned_pods(&self, pvc: &str) -> Result<Vec<Pod>, kube::Error> {
        let templates = self
            .templates
            .get_or_try_init(|| Box::pin(self.list_templates()))
            .await?;
        Ok(templates.iter().map(|template| template.pod_for(pvc)).collect())
    }

    async fn list_templates(&self) -> Result<Vec<Template>, kube::Error> {
        let all = ListParams::default();
        let mut found = Vec::new();

        for deployment in read::list(&self.deployments, &all).await? {
            found.extend(
                deployment
                    .spec
                    .map(|spec| Template::new(spec.template, Vec::new())),
            );
        }

        for set in read::list(&self.stateful_sets, &all).await? {
            let name = set.name_any();
            let spec = set.spec.unwrap_or_default();
            let claims = spec
                .volume_claim_templates
                .iter()
                .flatten()
                .map(|claim| ClaimTemplate {
                    name: claim.name_any(),
                    stateful_set: name.clone(),
                });
            found.push(Template::new(spec.template, claims.collect()));
        }

        Ok(found)
    }

    /// The user of the application that writes to `pvc`, also if the application is stopped.
    ///
    /// Lists the namespace's Deployments and StatefulSets only if no pod gives the user. The API cannot select them by
    /// PVC, and a watch would hold every workload of the cluster in memory.
    ///
    /// # Errors
    /// If one of these lists fails.
    pub async fn usual_user(&self, pvc: &str) -> Result<Option<RecordedUser>, kube::Error> {
        match self.user(pvc).await? {
            Some(user) => Ok(Some(user)),
            None => Ok(writer(&self.planned_pods(pvc).await?, pvc)),
        }
    }
}

fn access_of(pods: &[Pod], pvc: &str) -> Option<FileAccess> {
    let specs = pods
        .iter()
        .filter_map(|pod| Some((pod.spec.as_ref()?, pod.status.as_ref())));
    file_access(specs, pvc)
}

/// The pod's phase. A pod without a status is pending.
pub(crate) fn phase(pod: &Pod) -> &str {
    let status = pod.status.as_ref();
    status.and_then(|s| s.phase.as_deref()).unwrap_or("Pending")
}

/// A container that mounts a PVC.
pub(crate) struct Consumer<'a> {
    pub pod: &'a Pod,
    pub container: &'a Container,
    read_only: bool,
    init: bool,
}

/// The containers that mount `pvc`, the most likely application first: writers, then regular containers, then non-root
/// users, then running pods, then the oldest pod, which is unlikely to be a debugging pod.
pub(crate) fn consumers<'a>(pods: &'a [Pod], pvc: &str) -> Vec<Consumer<'a>> {
    let mut found = Vec::new();
    for pod in pods {
        let Some(spec) = &pod.spec else { continue };
        let containers = spec
            .containers
            .iter()
            .chain(spec.init_containers.iter().flatten());

        for (index, container) in containers.enumerate() {
            if let Some(read_only) = is_read_only_in(spec, container, pvc) {
                found.push(Consumer {
                    pod,
                    container,
                    read_only,
                    init: index >= spec.containers.len(),
                });
            }
        }
    }

    found.sort_by_cached_key(|consumer| {
        let is_root = user_of(consumer.pod, consumer.container).uid.unwrap_or(0) == 0;
        let is_pending = phase(consumer.pod) != "Running";
        let created = consumer.pod.creation_timestamp().map(|time| time.0);
        (consumer.read_only, consumer.init, is_root, is_pending, created)
    });
    found
}

/// Whether the container can only read `pvc`. `None` if it does not use the PVC.
fn is_read_only_in(pod: &PodSpec, container: &Container, pvc: &str) -> Option<bool> {
    let mounts = container.volume_mounts.iter().flatten();
    let devices = container.volume_devices.iter().flatten();

    mounts
        .map(|mount| (&mount.name, mount.read_only))
        .chain(devices.map(|device| (&device.name, None)))
        .filter_map(|(name, read_only)| {
            let volume = volumes_of(pod, pvc).find(|volume| volume.name == *name)?;
            let claim = volume.persistent_volume_claim.as_ref()?;
            Some(read_only == Some(true) || claim.read_only == Some(true))
        })
        .reduce(|all, read_only| all && read_only)
}

fn writer(pods: &[Pod], pvc: &str) -> Option<RecordedUser> {
    let best = consumers(pods, pvc).into_iter().find(|found| !found.read_only)?;
    Some(user_of(best.pod, best.container)).filter(|user| *user != RecordedUser::default())
}

fn user_of(pod: &Pod, container: &Container) -> RecordedUser {
    match &pod.spec {
        Some(spec) => container_user(spec, container, pod.status.as_ref()),
        None => RecordedUser::default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn container(user: Option<i64>, read_only: bool) -> Value {
        json!({
            "name": "app", "securityContext": { "runAsUser": user },
            "volumeMounts": [{ "name": "v", "mountPath": "/v", "readOnly": read_only }],
        })
    }

    fn pod(phase: &str, year: u32, containers: &[Value]) -> Value {
        json!({
            "metadata": { "creationTimestamp": format!("{year}-01-01T00:00:00Z") },
            "spec": {
                "containers": containers,
                "volumes": [{ "name": "v", "persistentVolumeClaim": { "claimName": "data" } }],
            },
            "status": { "phase": phase },
        })
    }

    #[test]
    fn application_is_the_oldest_running_non_root_writer() {
        let writer = |user| container(Some(user), false);
        let running = |containers: &[Value]| pod("Running", 2020, containers);
        let mut with_init = running(&[writer(0)]);
        with_init["spec"]["initContainers"] = json!([writer(5)]);
        let mut from_image = running(&[container(None, false)]);
        from_image["status"]["containerStatuses"] = json!([{
            "name": "app", "image": "", "imageID": "", "ready": true, "restartCount": 0,
            "user": { "linux": { "uid": 999, "gid": 999 } },
        }]);
        let mut other_pvc = running(&[writer(1)]);
        other_pvc["spec"]["volumes"][0]["persistentVolumeClaim"]["claimName"] = json!("other");
        for (pods, expected) in [
            (
                vec![running(&[container(Some(1), true), writer(0), writer(2)])],
                Some(2),
            ),
            (
                vec![pod("Running", 2021, &[writer(1)]), running(&[writer(2)])],
                Some(2),
            ),
            (
                vec![pod("Pending", 2019, &[writer(1)]), running(&[writer(2)])],
                Some(2),
            ),
            (vec![with_init], Some(0)),
            (vec![from_image], Some(999)),
            (vec![other_pvc, running(&[container(None, false)])], None),
        ] {
            let parsed: Vec<Pod> = serde_json::from_value(json!(pods)).unwrap();
            assert_eq!(
                super::writer(&parsed, "data").and_then(|user| user.uid),
                expected,
                "{pods:?}"
            );
        }
    }
}
