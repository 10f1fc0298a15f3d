//! The fixture of an end-to-end test: a uniquely named namespace with a Repository, a source PVC and a
//! SnapshotPolicy.

use crate::lab::Lab;
use crate::seed::{self, Location, Member, Set};
use crate::wait::{Poll, TIMEOUT, eventually, until};
use crate::{count, objects, pods};
use anyhow::{Context, Result};
use holdfast_api::names::CLI_FIELD_MANAGER;
use holdfast_api::repository::{Repository, RepositoryPhase};
use holdfast_api::snapshot::{Snapshot, SnapshotPhase};
use holdfast_api::{ClusterRepository, SnapshotSchedule, conditions};
use k8s_openapi::api::core::v1::{LimitRange, Namespace};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::api::{Api, DeleteParams};
use serde_json::{Value, json};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

pub const REPOSITORY: &str = "vault";
/// The repository's PVC.
pub const VAULT_PVC: &str = "vault";
/// The repository's Secret.
pub const SECRET: &str = "vault-password";
/// The source PVC, with a few small files.
pub const DATA_PVC: &str = "data";
/// A policy for [`DATA_PVC`] that prunes nothing.
pub const POLICY: &str = "data";

/// A test namespace and the connection to its cluster.
#[derive(Clone)]
pub struct Scenario {
    pub lab: Lab,
    pub namespace: String,
}

/// The last timestamp used by [`suffix`], in microseconds.
static LAST: AtomicU64 = AtomicU64::new(0);

/// A unique eight-character name suffix: the time in base 36.
pub fn suffix() -> String {
    let now = u64::try_from(jiff::Timestamp::now().as_microsecond()).unwrap_or_default();
    let later = |last: u64| now.max(last.saturating_add(1));
    let last = LAST.update(Ordering::Relaxed, Ordering::Relaxed, later);
    let mut n = later(last);
    let mut text = String::new();
    for _ in 0..8 {
        let digit = u32::try_from(n % 36).unwrap_or_default();
        text.push(char::from_digit(digit, 36).unwrap_or('0'));
        n /= 36;
    }
    text
}

impl Scenario {
    /// Creates the namespace, PVCs and source files, but no Repository.
    pub async fn bare(lab: &Lab, name: &str) -> Result<Self> {
        let namespace = format!("{name}-{}", suffix());
        let this = Self {
            lab: lab.clone(),
            namespace,
        };
        lab.create(objects::namespace(&this.namespace, "e2e")).await?;
        for claim in [VAULT_PVC, DATA_PVC] {
            lab.create(objects::pvc(&this.namespace, claim)).await?;
        }
        Self::fill(lab, &this.namespace, DATA_PVC).await?;
        Ok(this)
    }

    /// Writes a few small files to a PVC.
    pub async fn fill(lab: &Lab, namespace: &str, claim: &str) -> Result<()> {
        let script = "mkdir -p notes && for i in 1 2 3 4; do seq $i 400 > notes/$i.txt; done && head -c 20000 /dev/urandom > blob";
        pods::run_on_pvc(lab, namespace, claim, script).await?;
        Ok(())
    }

    /// The same as [`Scenario::bare`] with the policy [`POLICY`] and a connected repository that has no recycle bin.
    pub async fn with_repository(lab: &Lab, name: &str, threshold: Option<u32>) -> Result<Self> {
        let repository = objects::repository(name, REPOSITORY, VAULT_PVC, SECRET, threshold);
        Self::with_protection(lab, name, repository["spec"]["deletionProtection"].clone()).await
    }

    /// Like [`Scenario::with_repository`], with this `spec.deletionProtection`. `{}` gives the default settings.
    pub async fn with_protection(lab: &Lab, name: &str, protection: Value) -> Result<Self> {
        let this = Self::bare(lab, name).await?;
        let ns = &this.namespace;
        lab.create(objects::secret(ns, SECRET, objects::PASSWORD)).await?;
        let mut repository = objects::repository(ns, REPOSITORY, VAULT_PVC, SECRET, None);
        repository["spec"]["deletionProtection"] = protection;
        lab.create(repository).await?;
        this.repository_ready().await?;
        lab.create(objects::policy(ns, POLICY, REPOSITORY, DATA_PVC, None))
            .await?;
        Ok(this)
    }

    /// Waits until the repository is Ready.
    pub async fn repository_ready(&self) -> Result<Repository> {
        let api: Api<Repository> = self.lab.api(&self.namespace);
        until("the repository to be Ready", TIMEOUT, || async {
            let repository = api.get(REPOSITORY).await?;
            let status = repository.status.clone().unwrap_or_default();
            if status.phase == Some(RepositoryPhase::Ready) && status.unique_id.is_some() {
                return Ok(Poll::Ready(repository));
            }
            Ok(Poll::Pending(describe_condition(
                &status.conditions,
                conditions::READY,
            )))
        })
        .await
    }

    /// Waits until a condition of the repository satisfies `wanted`.
    pub async fn repository_condition(
        &self,
        kind: &str,
        wanted: impl Fn(&Condition) -> bool,
    ) -> Result<Condition> {
        let api: Api<Repository> = self.lab.api(&self.namespace);
        until(&format!("the repository's condition {kind}"), TIMEOUT, || async {
            let status = api.get(REPOSITORY).await?.status.unwrap_or_default();
            Ok(poll_condition(&status.conditions, kind, &wanted))
        })
        .await
    }

    /// Waits until the operator has reconciled the current spec of every SnapshotPolicy in the namespace.
    pub async fn policies_observed(&self) -> Result<()> {
        let api: Api<holdfast_api::SnapshotPolicy> = self.lab.api(&self.namespace);
        eventually("the policies to be reconciled", || async {
            for policy in api.list(&Default::default()).await? {
                let observed = policy.status.as_ref().and_then(|s| s.observed_generation);
                anyhow::ensure!(observed == policy.metadata.generation, "{policy:?}");
            }
            Ok(())
        })
        .await
    }

    /// Gets a Snapshot, if it exists.
    pub async fn snapshot(&self, name: &str) -> Result<Option<Snapshot>> {
        Ok(self.lab.api::<Snapshot>(&self.namespace).get_opt(name).await?)
    }

    /// Every Snapshot of the namespace.
    pub async fn snapshots(&self) -> Result<Vec<Snapshot>> {
        let api: Api<Snapshot> = self.lab.api(&self.namespace);
        Ok(api.list(&Default::default()).await?.items)
    }

    /// Waits until a condition of a Snapshot satisfies `wanted`.
    pub async fn snapshot_condition(
        &self,
        name: &str,
        kind: &str,
        wanted: impl Fn(&Condition) -> bool,
    ) -> Result<Condition> {
        until(
            &format!("the condition {kind} of Snapshot {name}"),
            TIMEOUT,
            || async {
                let snapshot = self.snapshot(name).await?.context("not found")?;
                Ok(poll_condition(
                    &snapshot.status.unwrap_or_default().conditions,
                    kind,
                    &wanted,
                ))
            },
        )
        .await
    }

    /// Creates a manual Snapshot and waits until it succeeds.
    pub async fn back_up(&self, name: &str, policy: &str) -> Result<Snapshot> {
        self.lab
            .create(objects::snapshot(&self.namespace, name, policy))
            .await?;
        self.succeeded(name).await
    }

    /// Waits until a Snapshot succeeded.
    pub async fn succeeded(&self, name: &str) -> Result<Snapshot> {
        self.succeeded_within(name, TIMEOUT).await
    }

    /// Waits up to `limit` until a Snapshot succeeds.
    pub async fn succeeded_within(&self, name: &str, limit: Duration) -> Result<Snapshot> {
        until(&format!("Snapshot {name} to succeed"), limit, || async {
            let snapshot = self.snapshot(name).await?.context("not found")?;
            let status = snapshot.status.clone().unwrap_or_default();
            if status.phase == Some(SnapshotPhase::Succeeded) {
                return Ok(Poll::Ready(snapshot));
            }
            let reported = describe_condition(&status.conditions, conditions::READY);
            Ok(Poll::Pending(format!("{:?}, {reported}", status.phase)))
        })
        .await
    }

    /// Creates a schedule and, owned by it, `count` Snapshot objects with real snapshots.
    pub async fn seeded(
        &self,
        schedule: &str,
        on_delete: &'static str,
        count: usize,
    ) -> Result<(Set, Vec<Member>)> {
        let set = self.set(schedule, on_delete).await?;
        let members = seed::objects(&self.lab, &set, count).await?;
        let taken = seed::snapshots(&self.lab, &set, &members).await?;
        seed::record(&self.lab, &set, &members, &taken).await?;
        Ok((set, members))
    }

    /// Creates a schedule for [`POLICY`] and returns the template for its Snapshots.
    pub async fn set(&self, schedule: &str, on_delete: &'static str) -> Result<Set> {
        let uid = self.schedule(schedule, on_delete).await?;
        Ok(Set {
            namespace: self.namespace.clone(),
            repository: REPOSITORY.into(),
            location: Location::repository(&self.namespace),
            policy: POLICY.into(),
            claim: DATA_PVC.into(),
            schedule: schedule.into(),
            schedule_uid: uid,
            on_schedule_delete: on_delete,
        })
    }

    /// Creates a schedule that does not come due, and returns its UID.
    pub async fn schedule(&self, name: &str, on_delete: &str) -> Result<String> {
        let object = objects::schedule(&self.namespace, name, POLICY, false, Some(on_delete));
        let created = self.lab.create(object).await?;
        created.metadata.uid.context("the schedule has no UID")
    }

    /// Deletes a schedule with background propagation.
    pub async fn delete_schedule(&self, name: &str) -> Result<()> {
        let api: Api<SnapshotSchedule> = self.lab.api(&self.namespace);
        api.delete(name, &DeleteParams::background()).await?;
        until("the schedule to be gone", TIMEOUT, || async {
            let existing = api.get_opt(name).await?.is_some();
            Ok(if existing {
                Poll::Pending("still exists".into())
            } else {
                Poll::Ready(())
            })
        })
        .await
    }

    /// Sets the CPU request and limit of new containers through a LimitRange; `None` removes it.
    pub async fn cpu_of_new_containers(&self, cpu: Option<&str>) -> Result<()> {
        const NAME: &str = "cpu";
        let api: Api<LimitRange> = self.lab.api(&self.namespace);
        if api.get_opt(NAME).await?.is_some() {
            api.delete(NAME, &DeleteParams::default()).await?;
        }
        let Some(cpu) = cpu else { return Ok(()) };
        let resources = json!({ "cpu": cpu });
        let limits = json!({
            "apiVersion": "v1", "kind": "LimitRange", "metadata": { "name": NAME, "namespace": self.namespace },
            "spec": { "limits": [{ "type": "Container", "default": resources, "defaultRequest": resources }] },
        });
        self.lab.create(limits).await?;
        Ok(())
    }

    /// Limits the uploads to the Kopia repository, so that a backup of new data lasts equally long on every machine.
    pub async fn limit_uploads(&self, bytes_per_second: u32) -> Result<()> {
        let throttle = json!({ "uploadBytesPerSecond": bytes_per_second });
        let patch = json!({ "spec": { "moverDefaults": { "throttle": throttle } } });
        self.kubectl(&format!("patch kopiarepo {REPOSITORY} --type=merge -p '{patch}'"))
            .await
            .map(drop)
    }

    /// Runs a shell command with the cluster's kubectl on `PATH`, and returns stdout.
    pub async fn shell(&self, line: &str) -> Result<String> {
        shell(&self.lab, line, self.lab.kubeconfig.parent()).await
    }

    /// Runs kubectl in the namespace, and returns stdout.
    pub async fn kubectl(&self, arguments: &str) -> Result<String> {
        self.shell(&format!("kubectl -n {} {arguments}", self.namespace))
            .await
    }

    /// How many snapshots the repository's volume holds.
    pub async fn count(&self) -> Result<u64> {
        count::files(&self.lab, &self.namespace, VAULT_PVC).await
    }

    /// Removes the namespace and waits until it is gone.
    pub async fn end(self) -> Result<()> {
        remove_namespace(&self.lab, &self.namespace).await
    }
}

/// Waits until a ClusterRepository is Ready.
pub async fn shared_ready(lab: &Lab, name: &str) -> Result<()> {
    let api: Api<ClusterRepository> = Api::all(lab.client.clone());
    until("the repository to be Ready", TIMEOUT, || async {
        let list = api.get(name).await?.status.unwrap_or_default().conditions;
        Ok(if conditions::is_true(&list, conditions::READY) {
            Poll::Ready(())
        } else {
            Poll::Pending(describe_condition(&list, conditions::READY))
        })
    })
    .await
}

/// Deletes a namespace and waits until it is gone.
pub async fn remove_namespace(lab: &Lab, namespace: &str) -> Result<()> {
    let api: Api<Namespace> = Api::all(lab.client.clone());
    match api.delete(namespace, &DeleteParams::default()).await {
        Err(kube::Error::Api(status)) if status.code == 404 => return Ok(()),
        result => _ = result?,
    }
    until(
        &format!("the namespace {namespace} to be gone"),
        TIMEOUT,
        || async {
            let Some(left) = api.get_opt(namespace).await? else {
                return Ok(Poll::Ready(()));
            };
            let conditions = left.status.and_then(|s| s.conditions).unwrap_or_default();
            let why: Vec<String> = conditions
                .into_iter()
                .filter(|c| c.status == "True")
                .filter_map(|c| c.message)
                .collect();
            Ok(Poll::Pending(why.join("; ")))
        },
    )
    .await
}

fn poll_condition(
    conditions: &[Condition],
    kind: &str,
    wanted: impl Fn(&Condition) -> bool,
) -> Poll<Condition> {
    match conditions::get(conditions, kind) {
        Some(condition) if wanted(condition) => Poll::Ready(condition.clone()),
        Some(_) | None => Poll::Pending(describe_condition(conditions, kind)),
    }
}

/// Formats a condition for failure messages.
pub fn describe_condition(conditions: &[Condition], kind: &str) -> String {
    conditions::get(conditions, kind).map_or_else(
        || format!("no condition {kind}"),
        |c| format!("{kind}={} {}: {}", c.status, c.reason, c.message),
    )
}

/// Extracts the command that approves held deletions from a condition message.
pub fn approve_command(message: &str) -> Result<String> {
    let (_, rest) = message
        .split_once("To delete all of them: ")
        .with_context(|| format!("no command in the message: {message}"))?;
    let (command, _) = rest
        .split_once(CLI_FIELD_MANAGER)
        .with_context(|| format!("no whole command in the message: {message}"))?;
    Ok(format!("{command}{CLI_FIELD_MANAGER}"))
}

/// Runs a shell command with the cluster's kubeconfig and the directory `tools` first on `PATH`.
pub async fn shell(lab: &Lab, line: &str, tools: Option<&std::path::Path>) -> Result<String> {
    let mut path = std::env::var("PATH").unwrap_or_default();
    if let Some(tools) = tools {
        path = format!("{}:{path}", tools.display());
    }
    let output = tokio::process::Command::new("sh")
        .args(["-c", line])
        .env("KUBECONFIG", &lab.kubeconfig)
        .env("PATH", path)
        .envs(holdfast_devcluster::sh::user_directories())
        .output()
        .await
        .context("sh could not be started")?;
    let reported = String::from_utf8_lossy(&output.stdout).into_owned();
    anyhow::ensure!(
        output.status.success(),
        "`{line}` ended with {}: {reported}{}",
        output.status,
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(reported)
}

/// Converts an object to JSON.
pub fn json<T: serde::Serialize>(object: &T) -> Result<Value> {
    Ok(serde_json::to_value(object)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn concurrent_suffixes_are_unique() {
        let threads: Vec<_> = (0..8)
            .map(|_| std::thread::spawn(|| (0..1_000).map(|_| suffix()).collect::<Vec<String>>()))
            .collect();
        let all: Vec<String> = threads
            .into_iter()
            .flat_map(|thread| thread.join().expect("no panic"))
            .collect();
        assert_eq!(all.iter().collect::<BTreeSet<_>>().len(), all.len());
        assert!(all.iter().all(|id| id.len() == 8), "{:?}", all.first());
    }
}
