//! Finds the pods of Holdfast's Jobs and of applications, and reads the Jobs' logs.

use anyhow::{Context as _, Result};
use futures::{AsyncBufReadExt as _, TryStreamExt as _};
use holdfast_api::names;
use holdfast_api::workload::uses_pvc;
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::{Pod, PodSpec};
use kube::ResourceExt as _;
use kube::api::LogParams;

use crate::client::connect::{Connection, scoped};
use crate::client::objects;

/// The pod that each Job of the CronJob runs.
pub fn pod_of_cron_job(cron_job: &CronJob) -> Option<&PodSpec> {
    let job = cron_job.spec.as_ref()?.job_template.spec.as_ref()?;
    job.template.spec.as_ref()
}

/// The newest pod of the newest Job that ran for an object with one of these UIDs.
pub async fn newest_pod(
    connection: &Connection,
    namespace: Option<&str>,
    uids: &[String],
) -> Result<Option<Pod>> {
    // Admission reserves this label for the operator.
    let mut selector = names::OP_LABEL.to_owned();
    if let [uid] = uids {
        selector.push_str(&format!(",{}={uid}", names::OWNER_UID_LABEL));
    }
    let mut jobs = objects::list::<Job>(connection, namespace, Some(&selector)).await?;
    jobs.retain(|job| {
        job.labels()
            .get(names::OWNER_UID_LABEL)
            .is_some_and(|uid| uids.contains(uid))
    });

    // A Restore's two Jobs can be created within the same second, and the lookup comes first.
    let Some(job) = jobs
        .iter()
        .max_by_key(|job| (job.creation_timestamp(), !is_lookup(job)))
    else {
        return Ok(None);
    };

    let labels = format!(
        "batch.kubernetes.io/controller-uid={}",
        job.uid().unwrap_or_default()
    );
    let pods = objects::list::<Pod>(connection, job.namespace().as_deref(), Some(&labels)).await?;
    Ok(pods.into_iter().max_by_key(|pod| pod.creation_timestamp()))
}

/// Whether the Job looks up the snapshot of a Restore.
fn is_lookup(job: &Job) -> bool {
    job.labels()
        .get(names::OP_LABEL)
        .is_some_and(|op| op == names::OP_RESOLVE)
}

/// Calls `on_line` with each line of the pod's log, including the newline.
pub async fn read_log(
    connection: &Connection,
    pod: &Pod,
    mut params: LogParams,
    mut on_line: impl FnMut(&str) -> Result<()>,
) -> Result<()> {
    let namespace = pod.metadata.namespace.as_deref();
    params.container = Some("mover".to_owned());
    let api = scoped::<Pod>(connection, namespace);
    let name = pod.name_any();
    let stream = api
        .log_stream(&name, &params)
        .await
        .map_err(|error| objects::failed("get", "pods/log", namespace, error))?;

    let mut lines = std::pin::pin!(stream.lines());
    while let Some(line) = lines.try_next().await.context("cannot read the pod's log")? {
        on_line(&format!("{line}\n"))?;
    }
    Ok(())
}

/// The unfinished pods that have one of the PVCs as a volume, except Holdfast's Jobs.
pub async fn pods_using(connection: &Connection, pvcs: &[&str]) -> Result<Vec<Pod>> {
    let no_jobs = format!("!{}", names::OP_LABEL);
    let mut pods = objects::list::<Pod>(connection, Some(&connection.namespace), Some(&no_jobs)).await?;
    pods.retain(|pod| is_using(pod, pvcs));
    Ok(pods)
}

/// Whether the pod has not finished, and has one of the PVCs as a volume.
pub fn is_using(pod: &Pod, pvcs: &[&str]) -> bool {
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    !matches!(phase, Some("Succeeded" | "Failed")) && pod.spec.iter().any(|spec| has_volume(spec, pvcs))
}

/// Whether one of the pod's volumes is one of the PVCs.
pub fn has_volume(pod: &PodSpec, pvcs: &[&str]) -> bool {
    pvcs.iter().any(|pvc| uses_pvc(pod, pvc))
}

#[cfg(test)]
mod tests {
    use super::*;
    use kube::client::Body;

    /// The API server rejects a request without a container if the pod has a sidecar.
    #[tokio::test]
    async fn log_request_names_the_mover_container() -> Result<()> {
        let echo_url = tower::service_fn(|request: http::Request<Body>| async move {
            http::Response::builder().body(Body::from(request.uri().to_string().into_bytes()))
        });
        let connection = Connection {
            client: kube::Client::new(echo_url, "shop"),
            namespace: "shop".to_owned(),
        };
        let mut pod = Pod::default();
        pod.metadata.name = Some("backup".to_owned());

        let mut url = String::new();
        read_log(&connection, &pod, LogParams::default(), |line| {
            url.push_str(line);
            Ok(())
        })
        .await?;

        assert!(url.contains("container=mover"), "{url}");
        Ok(())
    }
}
