//! Installs Cozystack's backup CRDs in the test cluster and creates tenants: namespaces with a backup
//! ResourceQuota.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use holdfast_api::backups::{Backup, BackupJob, JobPhase};
use holdfast_api::ledger::Artifact;
use holdfast_api::names;
use k8s_openapi::api::admissionregistration::v1::ValidatingWebhookConfiguration;
use k8s_openapi::api::core::v1::ResourceQuota;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::api::{Api, DeleteParams, ListParams, PostParams};
use kube::{Client, ResourceExt as _};
use serde_json::{Value, json};

use crate::scenario::{remove_namespace, suffix};
use crate::wait::{Poll, TIMEOUT, until};
use crate::{Lab, objects, testkit};

/// The BackupClass served by the fake backup driver.
pub const CLASS: &str = "standin";
/// A kind whose driver reports sizes.
pub const SIZED: &str = "Etcd";
/// A kind whose driver reports no sizes.
pub const UNSIZED: &str = "MongoDB";
pub const QUOTA: &str = "backup-storage";

/// Installs any missing Cozystack CRDs and waits until they are established.
pub async fn install(client: &Client) -> Result<()> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../cozystack/crds");
    let crds: Api<CustomResourceDefinition> = Api::all(client.clone());
    let mut names = Vec::new();
    for entry in
        std::fs::read_dir(&directory).with_context(|| format!("{} is not there", directory.display()))?
    {
        let path = entry?.path();
        let text = std::fs::read_to_string(&path)?;
        let crd: CustomResourceDefinition =
            serde_saphyr::from_str(&text).with_context(|| format!("{} cannot be read", path.display()))?;
        names.push(crd.name_any());
        match crds.create(&PostParams::default(), &crd).await {
            Ok(_) => {}
            Err(kube::Error::Api(status)) if status.code == 409 => {}
            Err(error) => return Err(error).with_context(|| format!("{} was rejected", path.display())),
        }
    }
    for name in names {
        let what = format!("{name} to be served");
        until(&what, TIMEOUT, || async {
            let crd = crds.get(&name).await?;
            let conditions = crd.status.and_then(|s| s.conditions).unwrap_or_default();
            let served = conditions
                .iter()
                .any(|c| c.type_ == "Established" && c.status == "True");
            Ok(if served {
                Poll::Ready(())
            } else {
                Poll::Pending(format!("{conditions:?}"))
            })
        })
        .await?;
    }
    Ok(())
}

/// Creates the BackupClass and its strategies, unless they exist.
pub async fn class(lab: &Lab) -> Result<()> {
    let strategy = |kind: &str| {
        json!({
            "apiVersion": format!("{}/{}", names::STRATEGY_GROUP, names::BACKUPS_VERSION),
            "kind": kind, "metadata": { "name": CLASS }, "spec": {},
        })
    };
    let bound = |kind: &str| {
        json!({
            "application": { "apiGroup": names::APPLICATION_GROUP, "kind": kind },
            "strategyRef": { "apiGroup": names::STRATEGY_GROUP, "kind": kind, "name": CLASS },
        })
    };
    let class = json!({
        "apiVersion": format!("{}/{}", names::BACKUPS_GROUP, names::BACKUPS_VERSION),
        "kind": "BackupClass", "metadata": { "name": CLASS },
        "spec": { "strategies": [bound(SIZED), bound(UNSIZED)] },
    });
    for object in [strategy(SIZED), strategy(UNSIZED), class] {
        match lab.create(object).await {
            Ok(_) => {}
            Err(kube::Error::Api(status)) if status.code == 409 => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// A namespace with a quota.
#[derive(Clone)]
pub struct Tenant {
    pub lab: Lab,
    pub namespace: String,
}

/// The admission result of a BackupJob.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Admission {
    /// Admitted with this name.
    Admitted(String),
    /// Rejected with this message.
    Rejected(String),
}

impl Tenant {
    /// A new tenant with these hard limits.
    pub async fn new(lab: &Lab, name: &str, hard: Value) -> Result<Self> {
        let namespace = format!("{name}-{}", suffix());
        lab.create(objects::namespace(&namespace, "tenant")).await?;
        Self::limit(lab, namespace, hard).await
    }

    /// Gives an existing namespace these hard limits.
    pub async fn limit(lab: &Lab, namespace: String, hard: Value) -> Result<Self> {
        lab.create(json!({
            "apiVersion": "v1", "kind": "ResourceQuota",
            "metadata": { "name": QUOTA, "namespace": namespace },
            "spec": { "hard": hard },
        }))
        .await?;
        let this = Self {
            lab: lab.clone(),
            namespace,
        };
        let what = format!("the initial quota usage of {}", this.namespace);
        until(&what, TIMEOUT, || async {
            let used = this.used().await?;
            Ok(if used.is_empty() {
                Poll::Pending("nothing published".to_owned())
            } else {
                Poll::Ready(())
            })
        })
        .await?;
        Ok(this)
    }

    /// Waits until the namespace has the webhook that rejects BackupJobs while the operator is down.
    pub async fn until_fails_closed(&self) -> Result<()> {
        let configurations: Api<ValidatingWebhookConfiguration> = Api::all(self.lab.client.clone());
        until("the webhook to select the namespace", TIMEOUT, || async {
            let webhooks = json!(
                configurations
                    .get(names::QUOTA_WEBHOOK_CONFIGURATION)
                    .await?
                    .webhooks
            );
            let selector = webhooks[0]["namespaceSelector"].to_string();
            Ok(if selector.contains(&self.namespace) {
                Poll::Ready(())
            } else {
                Poll::Pending(selector)
            })
        })
        .await
    }

    /// A BackupJob whose archive will have `bytes` bytes.
    pub fn job(&self, name: &str, kind: &str, application: &str, bytes: u64) -> Value {
        json!({
            "apiVersion": format!("{}/{}", names::BACKUPS_GROUP, names::BACKUPS_VERSION),
            "kind": "BackupJob",
            "metadata": {
                "name": name, "namespace": self.namespace,
                "annotations": { testkit::BYTES: bytes.to_string() },
            },
            "spec": {
                "applicationRef": {
                    "apiGroup": names::APPLICATION_GROUP, "kind": kind, "name": application,
                },
                "backupClassName": CLASS,
            },
        })
    }

    /// Creates a BackupJob. API errors other than 403 are returned as errors.
    pub async fn request(&self, name: &str, kind: &str, application: &str, bytes: u64) -> Result<Admission> {
        match self.lab.create(self.job(name, kind, application, bytes)).await {
            Ok(job) => Ok(Admission::Admitted(job.name_any())),
            Err(kube::Error::Api(status)) if status.code == 403 => {
                Ok(Admission::Rejected(status.message.clone()))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Requests a BackupJob that must exceed the quota, and returns the rejection. Fails if it is admitted.
    pub async fn exceed_quota(&self, name: &str, application: &str, bytes: u64) -> Result<String> {
        // The webhook also rejects requests while its cache syncs, and a call to the webhook can time out.
        until("a quota decision", TIMEOUT, || async {
            Ok(match self.request(name, SIZED, application, bytes).await? {
                Admission::Admitted(_) => Poll::Ready(None),
                Admission::Rejected(why) if why.contains("exceeded quota") => Poll::Ready(Some(why)),
                Admission::Rejected(why) => Poll::Pending(why),
            })
        })
        .await?
        .with_context(|| format!("BackupJob {name} was admitted over the limit"))
    }

    /// The names of the tenant's BackupJobs.
    pub async fn jobs(&self) -> Result<Vec<String>> {
        let api: Api<BackupJob> = self.lab.api(&self.namespace);
        let all = api.list(&ListParams::default()).await?;
        Ok(all.iter().map(BackupJob::name_any).collect())
    }

    /// Creates a BackupJob and waits until it succeeds.
    pub async fn back_up(&self, name: &str, kind: &str, application: &str, bytes: u64) -> Result<()> {
        // The webhook briefly counts both a finished BackupJob and its Backup.
        until(&format!("{name} to be admitted"), TIMEOUT, || async {
            Ok(match self.request(name, kind, application, bytes).await? {
                Admission::Admitted(_) => Poll::Ready(()),
                Admission::Rejected(why) => Poll::Pending(why),
            })
        })
        .await?;
        self.succeeded(name).await
    }

    /// Waits until a BackupJob succeeds.
    pub async fn succeeded(&self, name: &str) -> Result<()> {
        let jobs: Api<BackupJob> = self.lab.api(&self.namespace);
        until(&format!("{name} to succeed"), TIMEOUT, || async {
            let phase = jobs.get(name).await?.status.and_then(|status| status.phase);
            Ok(match phase {
                Some(JobPhase::Succeeded) => Poll::Ready(()),
                Some(JobPhase::Pending | JobPhase::Running | JobPhase::Failed | JobPhase::Unknown) | None => {
                    Poll::Pending(format!("{phase:?}"))
                }
            })
        })
        .await
    }

    /// The backup keys of the ResourceQuota's `status.used`.
    pub async fn used(&self) -> Result<std::collections::BTreeMap<String, String>> {
        let quotas: Api<ResourceQuota> = self.lab.api(&self.namespace);
        let used = quotas.get(QUOTA).await?.status.and_then(|status| status.used);
        Ok(used
            .unwrap_or_default()
            .into_iter()
            .filter(|(key, _)| key == names::QUOTA_SIZE || key == names::QUOTA_COUNT)
            .map(|(key, value)| (key, value.0))
            .collect())
    }

    /// Waits until the ResourceQuota reports this usage.
    pub async fn until_used(&self, size: &str, count: &str, limit: Duration) -> Result<()> {
        let what = format!("{} to show size {size} and count {count}", self.namespace);
        until(&what, limit, || async {
            let used = self.used().await?;
            let shows = |key: &str, value: &str| used.get(key).is_none_or(|shown| shown == value);
            Ok(
                if shows(names::QUOTA_SIZE, size) && shows(names::QUOTA_COUNT, count) && !used.is_empty() {
                    Poll::Ready(())
                } else {
                    Poll::Pending(format!("{used:?}"))
                },
            )
        })
        .await
    }

    /// The tenant's Artifacts.
    pub async fn records(&self) -> Result<Vec<Artifact>> {
        let artifacts: Api<Artifact> = Api::all(self.lab.client.clone());
        let params = ListParams::default().fields(&format!("spec.namespace={}", self.namespace));
        Ok(artifacts.list(&params).await?.items)
    }

    /// Deletes every Backup, as an administrator can.
    pub async fn delete_backups(&self) -> Result<usize> {
        let backups: Api<Backup> = self.lab.api(&self.namespace);
        let all = backups.list(&ListParams::default()).await?.items;
        for backup in &all {
            backups
                .delete(&backup.name_any(), &DeleteParams::default())
                .await?;
        }
        Ok(all.len())
    }

    /// Removes the namespace and waits until it is gone.
    pub async fn end(self) -> Result<()> {
        remove_namespace(&self.lab, &self.namespace).await
    }
}
