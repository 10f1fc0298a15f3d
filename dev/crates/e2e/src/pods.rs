//! Runs a helper Job for a test and collects its output.

use crate::lab::Lab;
use crate::wait::{Poll, TIMEOUT, eventually, until};
use crate::{objects, restores, scenario, tier};
use anyhow::{Context, Result, bail, ensure};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::api::{Api, DeleteParams, ListParams, LogParams};
use serde_json::Value;
use std::path::PathBuf;
use std::time::Duration;

/// The output of a finished Job.
#[derive(Debug)]
pub struct JobOutput {
    /// The newest pod's termination message.
    pub message: String,
    /// The newest pod's log.
    pub log: String,
}

/// Creates the Job, waits until it succeeded, reads message and log, and removes it.
pub async fn run(lab: &Lab, job: Value, limit: Duration) -> Result<JobOutput> {
    let created = lab.create(job).await.context("a Job could not be created")?;
    let name = created.metadata.name.unwrap_or_default();
    let namespace = created.metadata.namespace.unwrap_or_default();
    let jobs: Api<Job> = lab.api(&namespace);
    let pods: Api<Pod> = lab.api(&namespace);
    let job_selector = ListParams::default().labels(&format!("batch.kubernetes.io/job-name={name}"));
    let succeeded = until(&format!("the Job {namespace}/{name}"), limit, || async {
        let status = jobs.get(&name).await?.status.unwrap_or_default();
        let has = |kind: &str| {
            let conditions = status.conditions.as_deref().unwrap_or_default();
            conditions.iter().any(|c| c.type_ == kind && c.status == "True")
        };
        if has("Complete") || has("Failed") {
            return Ok(Poll::Ready(has("Complete")));
        }
        let active = status.active.unwrap_or(0);
        let failed = status.failed.unwrap_or(0);
        Ok(Poll::Pending(format!("{active} pods active, {failed} failed")))
    })
    .await?;
    let mut found = pods.list(&job_selector).await?.items;
    found.sort_by(|a, b| b.metadata.creation_timestamp.cmp(&a.metadata.creation_timestamp));
    let pod = found.first().context("the Job's pod is gone")?;
    let pod_name = pod.metadata.name.clone().unwrap_or_default();
    let read_log = || async {
        anyhow::Ok(match &lab.rootless_logs {
            Some(logs) => std::fs::read_to_string(logs.join(format!("{namespace}_{pod_name}.log")))?,
            None => pods.logs(&pod_name, &LogParams::default()).await?,
        })
    };
    let message = message(pod);
    if !succeeded {
        let log = read_log().await.unwrap_or_default();
        let tail: Vec<&str> = log.lines().rev().take(5).collect();
        bail!(
            "the Job {namespace}/{name} failed: {message} {}",
            tail.join(" | ")
        );
    }
    let log = eventually("the pod's log", read_log).await?;
    jobs.delete(&name, &DeleteParams::background()).await?;
    Ok(JobOutput { message, log })
}

/// The termination message of a pod's container.
pub fn message(pod: &Pod) -> String {
    pod.status
        .iter()
        .flat_map(|s| s.container_statuses.as_deref().unwrap_or_default())
        .find_map(|c| c.state.as_ref()?.terminated.as_ref()?.message.clone())
        .unwrap_or_default()
}

/// Runs a shell script in the root directory of a PVC as [`objects::user_of`] it, and returns its output.
///
/// On a local cluster the script runs directly on the host, which avoids a third of all test pods.
/// The full tier and other clusters use a Job.
pub async fn run_on_pvc(lab: &Lab, namespace: &str, pvc: &str, script: &str) -> Result<String> {
    run_as(lab, objects::user_of(&[pvc.to_owned()]), namespace, pvc, script).await
}

/// Like [`run_on_pvc`], as this user and group. A rootless cluster has only the current user.
pub async fn run_as(lab: &Lab, user: i64, namespace: &str, pvc: &str, script: &str) -> Result<String> {
    let Some(directory) = local_directory(lab, namespace, pvc).await? else {
        let name = format!("script-{}", scenario::suffix());
        let script = format!("cd /volumes/{pvc} && {script}");
        let mut job = objects::shell_job(namespace, &name, &lab.tools_image, &[pvc.to_owned()], &script);
        job["spec"]["template"]["spec"]["securityContext"] = objects::pod_security(user);
        return Ok(run(lab, job, TIMEOUT).await?.log);
    };
    let user = user.to_string();
    let mut command = tokio::process::Command::new("env");
    if !lab.is_rootless() {
        command.args(["setpriv", "--reuid", &user, "--regid", &user, "--clear-groups"]);
    }
    let output = command
        .args(["sh", "-c"])
        .arg(format!("umask 022 && {script}"))
        .env_clear()
        .env("PATH", "/usr/bin:/bin")
        .current_dir(directory)
        .output()
        .await
        .context("cannot start the script")?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success() && stderr.is_empty(),
        "the script failed on PVC {namespace}/{pvc}: {stderr}"
    );
    Ok(String::from_utf8(output.stdout)?)
}

async fn local_directory(lab: &Lab, namespace: &str, pvc: &str) -> Result<Option<PathBuf>> {
    let spec = lab
        .api::<PersistentVolumeClaim>(namespace)
        .get(pvc)
        .await?
        .spec
        .unwrap_or_default();
    let is_local = spec.storage_class_name.as_deref() == Some("holdfast-hostpath");
    let can_switch_users = is_local && !tier::is_full() && rustix::process::geteuid().is_root();
    if !can_switch_users && !lab.is_rootless() {
        return Ok(None);
    }
    restores::directory(lab, namespace, pvc).await
}
