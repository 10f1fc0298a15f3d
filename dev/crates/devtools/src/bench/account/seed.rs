//! Fills etcd with Backups and Artifacts for the quota benchmark, by copying one real object of each kind.

use super::cluster::{Cluster, wait_for};
use crate::bench::etcd::{self, Etcd};
use anyhow::{Context as _, Result, ensure};
use holdfast_api::{Artifact, Backup, names};
use holdfast_quota_core::{StrategyKind, identity};
use k8s_openapi::api::core::v1::{ConfigMap, Namespace};
use kube::api::{Api, DeleteParams, GetParams, ListParams, PostParams};
use kube::{Resource, ResourceExt as _};
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long the API server's watch cache may take to load the objects.
const TIMEOUT: Duration = Duration::from_secs(600);

/// An object's JSON as pieces of text, each followed by the index of a value.
struct Template(Vec<(String, Option<usize>)>);

impl Template {
    /// Turns every occurrence of `values` into a placeholder.
    fn new(mut object: impl Resource + Serialize, values: &[String]) -> Result<Self> {
        object.meta_mut().resource_version = None;
        let mut text = serde_json::to_string(&object)?;
        for (index, value) in values.iter().enumerate() {
            ensure!(text.contains(value), "{value} is not in {text}");
            text = text.replace(value, &format!("\0{index}\0"));
        }
        let parts: Vec<&str> = text.split('\0').collect();
        let piece = |pair: &[&str]| {
            (
                pair[0].to_owned(),
                pair.get(1).and_then(|index| index.parse().ok()),
            )
        };
        Ok(Self(parts.chunks(2).map(piece).collect()))
    }

    fn fill(&self, values: &[String]) -> String {
        let mut json = String::new();
        for (text, index) in &self.0 {
            json.push_str(text);
            json.push_str(index.map_or("", |index| &values[index]));
        }
        json
    }
}

fn uid(kind: char, n: usize) -> String {
    format!("{kind}0000000-0000-4000-8000-{n:012}")
}

/// The namespace, name, application and UID of the n-th Backup.
fn backup_values(cluster: &Cluster, n: usize) -> Vec<String> {
    vec![
        Cluster::namespace(n % cluster.namespaces),
        Cluster::backup_name(n),
        Cluster::application(n),
        uid('b', n),
    ]
}

fn artifact_directory() -> String {
    format!("/registry/{}/artifacts", names::LEDGER_GROUP)
}

/// Stores all Backups.
pub async fn backups(cluster: &Cluster, etcd: &Etcd) -> Result<()> {
    let first = backup_values(cluster, 0);
    let dry_run = PostParams {
        dry_run: true,
        field_manager: Some("backup-controller".to_owned()),
    };
    let mut model = cluster.create_backup(&first[0], 0, &dry_run).await?;
    model.metadata.uid = Some(uid('b', 0));
    let template = Template::new(model, &first)?;
    etcd.put_all((0..cluster.backups).map(|n| {
        let values = backup_values(cluster, n);
        (
            etcd::key(names::BACKUPS_GROUP, "backups", &values[0], &values[1]),
            template.fill(&values),
        )
    }))
    .await?;
    let last = backup_values(cluster, cluster.backups - 1);
    let api = cluster.backups_of(&last[0]);
    wait_for("the API server to cache the Backups", TIMEOUT, async || {
        Ok(api.get_with(&last[1], &GetParams::any()).await.is_ok())
    })
    .await?;
    cluster.ensure_one_per_backup::<Backup>().await
}

/// Stores an Artifact for every Backup, copied from `model`, which the operator wrote.
pub async fn artifacts(cluster: &Cluster, etcd: &Etcd, mut model: Artifact) -> Result<()> {
    let namespaces = Api::<Namespace>::all(cluster.client.clone())
        .list(&ListParams::default())
        .await?;
    let uids: BTreeMap<String, String> = namespaces
        .iter()
        .map(|namespace| (namespace.name_any(), namespace.uid().unwrap_or_default()))
        .collect();
    let strategy = StrategyKind {
        group: names::STRATEGY_GROUP.to_owned(),
        kind: "Etcd".to_owned(),
    };
    let values = |n| {
        let mut values = backup_values(cluster, n);
        let namespace = values[0].clone();
        let name = identity::of_backup(
            &namespace,
            &strategy,
            "",
            Some(&Cluster::uri(&namespace, n)),
            &BTreeMap::new(),
        )
        .record_name();
        values.extend([name.clone(), uids[&namespace].clone(), uid('a', n)]);
        (name, values)
    };
    let backup = model
        .spec
        .recorded_for
        .as_ref()
        .context("the Artifact names no Backup")?;
    let n = backup.name.trim_start_matches("backup-").parse()?;
    model.metadata.uid = Some(uid('a', n));
    let template = Template::new(model, &values(n).1)?;
    let directory = artifact_directory();
    delete_ledger(cluster, etcd).await?;
    let all = (0..cluster.backups).map(values);
    etcd.put_all(all.map(|(name, values)| (format!("{directory}/{name}"), template.fill(&values))))
        .await?;
    let api = Api::<Artifact>::all(cluster.client.clone());
    let last = cluster.backups - 1;
    wait_for("the API server to cache the Artifacts", TIMEOUT, async || {
        let cached = api.get_with(&values(last).0, &GetParams::any()).await;
        Ok(cached.is_ok_and(|artifact| artifact.uid() == Some(uid('a', last))))
    })
    .await?;
    cluster.ensure_one_per_backup::<Artifact>().await
}

/// Deletes all Artifacts and the ConfigMap that counts them, so that the next start is a first start.
pub async fn delete_ledger(cluster: &Cluster, etcd: &Etcd) -> Result<()> {
    let markers: Api<ConfigMap> = Api::namespaced(cluster.client.clone(), names::OPERATOR_NAMESPACE);
    if markers.get_opt(names::LEDGER_MARKER).await?.is_some() {
        markers
            .delete(names::LEDGER_MARKER, &DeleteParams::default())
            .await?;
    }
    etcd.delete_all(&artifact_directory()).await
}
