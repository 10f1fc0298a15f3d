//! Creates the CRDs, namespaces and Backups for the quota benchmark, and reads the API server's request
//! metrics.

use anyhow::{Result, bail, ensure};
use futures::{StreamExt as _, TryStreamExt as _};
use holdfast_api::backups::Backup;
use holdfast_api::ledger::Artifact;
use holdfast_api::names;
use k8s_openapi::api::core::v1::{Namespace, ResourceQuota};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::api::{Api, ListParams, Patch, PatchParams, PostParams};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Client, Config};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::path::Path;
use std::time::{Duration, Instant};

/// Concurrent API requests.
const CONCURRENCY: usize = 64;
/// Size of every Backup at first.
pub const SIZE: i64 = 1_000_000;
const QUOTA: &str = "backup-storage";

/// The control plane and the size of the data set.
pub struct Cluster {
    pub client: Client,
    /// Namespaces with Backups.
    pub namespaces: usize,
    /// Backups in all of them.
    pub backups: usize,
}

impl Cluster {
    /// The cluster of a kubeconfig.
    pub async fn open(kubeconfig: &Path, namespaces: usize, backups: usize) -> Result<Self> {
        if namespaces == 0 || !backups.is_multiple_of(namespaces) {
            bail!("{backups} Backups cannot be spread evenly over {namespaces} namespaces");
        }
        let kubeconfig = Kubeconfig::read_from(kubeconfig)?;
        let config = Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default()).await?;
        Ok(Self {
            client: Client::try_from(config)?,
            namespaces,
            backups,
        })
    }

    /// Backups of each namespace.
    pub fn each(&self) -> usize {
        self.backups / self.namespaces
    }

    /// Name of the n-th namespace.
    pub fn namespace(n: usize) -> String {
        format!("bench-{n:05}")
    }

    /// Installs the CRDs and waits until they are established.
    pub async fn install(&self) -> Result<()> {
        let api: Api<CustomResourceDefinition> = Api::all(self.client.clone());
        let all: Vec<_> = holdfast_api::crd::cozystack()
            .into_iter()
            .chain(holdfast_api::crd::all())
            .collect();
        for definition in &all {
            api.create(&PostParams::default(), definition).await?;
        }
        for definition in &all {
            let name = definition.metadata.name.as_deref().unwrap_or_default();
            wait(&format!("{name} to be served"), async || {
                let status = api.get(name).await?.status;
                let conditions = status.and_then(|s| s.conditions).unwrap_or_default();
                Ok(conditions
                    .iter()
                    .any(|c| c.type_ == "Established" && c.status == "True"))
            })
            .await?;
        }
        self.create_namespace(names::OPERATOR_NAMESPACE).await
    }

    /// Creates the namespaces and their ResourceQuotas.
    pub async fn create_tenants(&self) -> Result<()> {
        let namespaces = (0..self.namespaces).map(|n| async move {
            let namespace = Self::namespace(n);
            self.create_namespace(&namespace).await?;
            self.create_quota(
                &namespace,
                &json!({ names::QUOTA_SIZE: "100Ti", names::QUOTA_COUNT: "1000000" }),
            )
            .await
        });
        run_all(namespaces, "namespaces", self.namespaces).await
    }

    pub async fn create_namespace(&self, name: &str) -> Result<()> {
        let object: Namespace = from(json!({ "metadata": { "name": name } }))?;
        Api::all(self.client.clone())
            .create(&PostParams::default(), &object)
            .await?;
        Ok(())
    }

    async fn create_quota(&self, namespace: &str, hard: &Value) -> Result<()> {
        let quota: ResourceQuota = from(json!({ "metadata": { "name": QUOTA }, "spec": { "hard": hard } }))?;
        self.quotas(namespace)
            .create(&PostParams::default(), &quota)
            .await?;
        Ok(())
    }

    /// Waits until the ResourceQuotas of this many namespaces report `size` bytes.
    pub async fn until_usage(&self, namespaces: usize, size: i64) -> Result<()> {
        let api = Api::<ResourceQuota>::all(self.client.clone());
        wait_for("the usage", crate::bench::TIMEOUT, async || {
            tokio::time::sleep(Duration::from_secs(2)).await;
            let quotas = api.list(&ListParams::default()).await?.into_iter();
            let sizes = quotas.filter_map(|quota| quota.status?.used?.remove(names::QUOTA_SIZE));
            let current = sizes.filter(|used| holdfast_quota_core::amount::same(&used.0, &size.to_string()));
            Ok(current.count() >= namespaces)
        })
        .await
    }

    /// Creates a Backup including its status, as Cozystack's drivers do.
    pub async fn create_backup(&self, namespace: &str, n: usize, params: &PostParams) -> Result<Backup> {
        let backup: Backup = from(json!({
            "metadata": { "name": Self::backup_name(n) },
            "spec": {
                "applicationRef": { "apiGroup": "apps.cozystack.io", "kind": "Etcd", "name": Self::application(n) },
                "strategyRef": { "apiGroup": names::STRATEGY_GROUP, "kind": "Etcd", "name": "etcd" },
                "takenAt": "2026-01-01T00:00:00Z",
            },
            "status": { "phase": "Ready", "artifact": {
                "uri": Self::uri(namespace, n), "sizeBytes": SIZE,
            } },
        }))?;
        Ok(self.backups_of(namespace).create(params, &backup).await?)
    }

    pub fn application(n: usize) -> String {
        format!("app-{}", n % 7)
    }

    pub fn uri(namespace: &str, n: usize) -> String {
        format!("s3://backups/{namespace}/{}.tar", Self::backup_name(n))
    }

    pub fn backup_name(n: usize) -> String {
        format!("backup-{n:07}")
    }

    pub fn backups_of(&self, namespace: &str) -> Api<Backup> {
        Api::namespaced(self.client.clone(), namespace)
    }

    fn quotas(&self, namespace: &str) -> Api<ResourceQuota> {
        Api::namespaced(self.client.clone(), namespace)
    }

    /// Gives the n-th Backup of a namespace another size.
    pub async fn resize(&self, namespace: &str, n: usize, size: i64) -> Result<()> {
        let patch = Patch::Merge(json!({ "status": { "artifact": { "sizeBytes": size } } }));
        self.backups_of(namespace)
            .patch_metadata(&Self::backup_name(n), &PatchParams::default(), &patch)
            .await?;
        Ok(())
    }

    /// Clears the usage of every ResourceQuota, so that the next start must publish it.
    pub async fn clear_usage(&self) -> Result<()> {
        let cleared = (0..self.namespaces).map(|n| async move {
            let patch =
                json!({ "status": { "used": { names::QUOTA_SIZE: null, names::QUOTA_COUNT: null } } });
            self.quotas(&Self::namespace(n))
                .patch_status(QUOTA, &PatchParams::default(), &Patch::Merge(patch))
                .await?;
            Ok(())
        });
        run_all(cleared, "quotas cleared", self.namespaces).await
    }

    /// The first Artifact, if it has a status.
    pub async fn first_artifact(&self) -> Result<Option<Artifact>> {
        let page = Api::<Artifact>::all(self.client.clone())
            .list(&ListParams::default().limit(1))
            .await?;
        Ok(page.into_iter().find(|artifact| artifact.status.is_some()))
    }

    /// Fails unless there are as many objects of kind `K` as the benchmark has Backups.
    pub async fn ensure_one_per_backup<K>(&self) -> Result<()>
    where
        K: kube::Resource<DynamicType = ()> + Clone + std::fmt::Debug + DeserializeOwned,
    {
        let page = Api::<K>::all(self.client.clone())
            .list(&ListParams::default().limit(1))
            .await?;
        let count = page.items.len() + usize::try_from(page.metadata.remaining_item_count.unwrap_or(0))?;
        ensure!(
            count == self.backups,
            "a LIST shows {count} {} instead of {}",
            K::plural(&()),
            self.backups
        );
        Ok(())
    }

    /// The operator's writes to Artifacts, ResourceQuotas and events, from API server metrics.
    pub async fn writes(&self) -> Result<f64> {
        let request = http::Request::get("/metrics").body(Vec::new())?;
        let text = self.client.request_text(request).await?;
        let mut total = 0.0;
        for (resource, verbs) in [
            ("artifacts", &["POST", "PUT", "PATCH", "APPLY", "DELETE"][..]),
            // The controller manager writes by PUT.
            ("resourcequotas", &["PATCH", "APPLY"]),
            ("events", &["POST", "PATCH", "APPLY"]),
        ] {
            for verb in verbs {
                let labels = [format!("resource=\"{resource}\""), format!("verb=\"{verb}\"")];
                total += super::sum(
                    &text,
                    "apiserver_request_total",
                    &labels.each_ref().map(String::as_str),
                )?;
            }
        }
        Ok(total)
    }
}

fn from<T: DeserializeOwned>(value: Value) -> Result<T> {
    Ok(serde_json::from_value(value)?)
}

/// Runs the futures concurrently and prints progress.
pub async fn run_all(
    work: impl Iterator<Item = impl Future<Output = Result<()>>>,
    label: &str,
    number: usize,
) -> Result<()> {
    let began = Instant::now();
    let mut done = 0_usize;
    let mut last_report = Instant::now();
    let mut all = futures::stream::iter(work).buffer_unordered(CONCURRENCY);
    while let Some(()) = all.try_next().await? {
        done += 1;
        if last_report.elapsed() > Duration::from_secs(2) {
            let rate = done as f64 / began.elapsed().as_secs_f64();
            eprintln!("{done} of {number} {label}, {rate:.0} a second");
            last_report = Instant::now();
        }
    }
    Ok(())
}

/// Waits up to a minute for `condition`.
pub async fn wait(label: &str, condition: impl AsyncFn() -> Result<bool>) -> Result<()> {
    wait_for(label, Duration::from_secs(60), condition).await
}

/// Waits up to `timeout` for `condition`.
pub async fn wait_for(
    label: &str,
    timeout: Duration,
    condition: impl AsyncFn() -> Result<bool>,
) -> Result<()> {
    let began = Instant::now();
    while !condition().await? {
        if began.elapsed() > timeout {
            bail!("waited {timeout:?} for {label}");
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}
