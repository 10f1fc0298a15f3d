//! Test helpers that kill the operator's leader or restart the operator with different settings.
//!
//! On a local cluster the process, found by its container id, receives SIGKILL. On other clusters its pod is
//! deleted with a zero grace period.

use crate::lab::{DEPLOYMENT, Lab};
use crate::wait::{Poll, TIMEOUT, until};
use anyhow::{Context, Result, bail};
use holdfast_api::names;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, DeleteParams, Patch, PatchParams};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use std::fs;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::task::JoinHandle;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leader {
    pub pod: String,
    /// The Lease's holder identity.
    pub identity: String,
    /// PID, if the pod runs on this host.
    pub process: Option<i32>,
}

/// How a leader was killed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KillMethod {
    /// SIGKILL to its process.
    Sigkill,
    /// The leader's pod was deleted with a grace period of zero.
    PodDeleted,
}

/// Tracks the current leader.
#[derive(Debug)]
pub struct Leaders {
    now: Arc<Mutex<Option<Leader>>>,
    task: JoinHandle<()>,
}

impl Drop for Leaders {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Leaders {
    /// Starts to watch the Lease.
    pub fn start(lab: &Lab) -> Self {
        let now: Arc<Mutex<Option<Leader>>> = Arc::default();
        let shared = Arc::clone(&now);
        let lab = lab.clone();
        let task = tokio::spawn(async move {
            loop {
                if let Ok(identity) = holder(&lab).await {
                    let known = shared.lock().unwrap_or_else(PoisonError::into_inner).clone();
                    if known.as_ref().map(|l| l.identity.as_str()) != Some(identity.as_str()) {
                        let found = find(&lab, &identity).await.ok();
                        *shared.lock().unwrap_or_else(PoisonError::into_inner) = found;
                    }
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        });
        Self { now, task }
    }

    /// The current leader, if any.
    pub fn now(&self) -> Option<Leader> {
        self.now.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Waits for a leader other than `old`.
    pub async fn other_than(&self, old: Option<&Leader>) -> Result<Leader> {
        crate::until_every(
            Duration::from_millis(50),
            "another replica to lead",
            TIMEOUT,
            || async {
                Ok(match self.now() {
                    Some(leader) if Some(&leader.identity) != old.map(|l| &l.identity) => Poll::Ready(leader),
                    Some(leader) => Poll::Pending(format!("{} leads", leader.pod)),
                    None => Poll::Pending("no leader".into()),
                })
            },
        )
        .await
    }
}

async fn holder(lab: &Lab) -> Result<String> {
    let lease = lab
        .api::<Lease>(names::OPERATOR_NAMESPACE)
        .get(names::LEADER_LEASE)
        .await?;
    let holder = lease
        .spec
        .and_then(|s| s.holder_identity)
        .filter(|h| !h.is_empty());
    holder.context("no leader")
}

async fn find(lab: &Lab, identity: &str) -> Result<Leader> {
    let pod = identity.split('_').next().unwrap_or_default().to_owned();
    let status = lab
        .api::<Pod>(names::OPERATOR_NAMESPACE)
        .get(&pod)
        .await?
        .status
        .unwrap_or_default();
    let container = status
        .container_statuses
        .unwrap_or_default()
        .into_iter()
        .find_map(|c| c.container_id)
        .context("its container has no id")?;
    let id = container.rsplit('/').next().unwrap_or_default();
    Ok(Leader {
        pod,
        identity: identity.to_owned(),
        process: process_of(id, "holdfast-operat"),
    })
}

/// The PID of the process with this name in the container with this ID, if the container runs on the local host.
#[must_use]
pub fn process_of(container: &str, name: &str) -> Option<i32> {
    if container.len() < 32 {
        return None;
    }
    fs::read_dir("/proc").ok()?.flatten().find_map(|entry| {
        let pid: i32 = entry.file_name().to_str()?.parse().ok()?;
        let groups = fs::read_to_string(entry.path().join("cgroup")).ok()?;
        let program = fs::read_to_string(entry.path().join("comm")).ok()?;
        (groups.contains(container) && program.starts_with(name)).then_some(pid)
    })
}

impl Leader {
    /// Kills the leader.
    pub async fn kill(&self, lab: &Lab) -> Result<KillMethod> {
        let pods: Api<Pod> = lab.api(names::OPERATOR_NAMESPACE);
        let now = DeleteParams::default().grace_period(0);
        let Some(pid) = self.process else {
            pods.delete(&self.pod, &now).await?;
            return Ok(KillMethod::PodDeleted);
        };
        let Some(target) = Pid::from_raw(pid) else {
            bail!("invalid PID {pid}");
        };
        kill_process(target, Signal::KILL).with_context(|| format!("process {pid} of {}", self.pod))?;
        Ok(KillMethod::Sigkill)
    }

    /// Deletes the pod, so that its replacement starts without crash-loop backoff.
    pub async fn replace(&self, lab: &Lab) -> Result<()> {
        let pods: Api<Pod> = lab.api(names::OPERATOR_NAMESPACE);
        match pods
            .delete(&self.pod, &DeleteParams::default().grace_period(0))
            .await
        {
            Ok(_) => Ok(()),
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

/// Sets (or, with `None`, removes) operator environment variables, waits for the rollout, and returns the
/// previous values.
pub async fn operator_environment(
    lab: &Lab,
    set: &[(String, Option<String>)],
) -> Result<Vec<(String, Option<String>)>> {
    let api: Api<Deployment> = lab.api(names::OPERATOR_NAMESPACE);
    let deployment = api.get(DEPLOYMENT).await?;
    let current = deployment
        .spec
        .and_then(|s| s.template.spec)
        .and_then(|s| s.containers.into_iter().next())
        .and_then(|c| c.env)
        .unwrap_or_default();
    let before = set
        .iter()
        .map(|(name, _)| {
            let value = current
                .iter()
                .find(|v| v.name == *name)
                .and_then(|v| v.value.clone());
            (name.clone(), value)
        })
        .collect();
    let env: Vec<Value> = set
        .iter()
        .map(|(name, value)| match value {
            Some(value) => json!({ "name": name, "value": value }),
            None => json!({ "name": name, "$patch": "delete" }),
        })
        .collect();
    let patch =
        json!({ "spec": { "template": { "spec": { "containers": [{ "name": "operator", "env": env }] } } } });
    api.patch(DEPLOYMENT, &PatchParams::default(), &Patch::Strategic(patch))
        .await?;
    rolled_out(lab).await?;
    Ok(before)
}

/// Waits until the operator's rollout is complete.
pub async fn rolled_out(lab: &Lab) -> Result<()> {
    let api: Api<Deployment> = lab.api(names::OPERATOR_NAMESPACE);
    until("the operator's replicas to be ready", TIMEOUT, || async {
        let deployment = api.get(DEPLOYMENT).await?;
        let wanted = deployment.spec.and_then(|s| s.replicas).unwrap_or(1);
        let status = deployment.status.unwrap_or_default();
        let seen = status.observed_generation == deployment.metadata.generation;
        let updated = status.updated_replicas.unwrap_or(0);
        let ready = status.ready_replicas.unwrap_or(0);
        let all = status.replicas.unwrap_or(0);
        let done = seen && updated == wanted && ready == wanted && all == wanted;
        Ok(if done {
            Poll::Ready(())
        } else {
            Poll::Pending(format!("{updated} updated, {ready} ready of {all}"))
        })
    })
    .await
}
