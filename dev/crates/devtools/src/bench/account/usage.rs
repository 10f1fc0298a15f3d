//! Watches the backup usage that the operator publishes in ResourceQuotas during the quota benchmark.

use super::cluster::{Cluster, SIZE, wait_for};
use anyhow::Result;
use futures::StreamExt as _;
use holdfast_api::names;
use k8s_openapi::api::core::v1::ResourceQuota;
use kube::runtime::WatchStreamExt as _;
use kube::runtime::watcher::{self, Event, watcher};
use kube::{Api, Client};
use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(600);

/// Size and count as written, and how often they changed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Published {
    size: Option<String>,
    count: Option<String>,
    changes: usize,
}

/// The published usage by namespace.
#[derive(Clone, Default)]
pub struct Usage(Arc<Mutex<HashMap<String, Published>>>);

impl Usage {
    /// Begins to watch.
    pub fn watch(client: &Client) -> Self {
        let this = Self::default();
        let api: Api<ResourceQuota> = Api::all(client.clone());
        let observer = this.clone();
        tokio::spawn(async move {
            let mut events = std::pin::pin!(watcher(api, watcher::Config::default()).default_backoff());
            while let Some(event) = events.next().await {
                match event {
                    Ok(Event::InitApply(quota) | Event::Apply(quota)) => observer.observe(quota),
                    Ok(Event::Init | Event::InitDone | Event::Delete(_)) => {}
                    Err(error) => eprintln!("the ResourceQuota watch failed: {error}"),
                }
            }
        });
        this
    }

    fn observe(&self, quota: ResourceQuota) {
        let used = quota.status.and_then(|status| status.used).unwrap_or_default();
        let value = |key: &str| used.get(key).map(|value| value.0.clone());
        let size = value(names::QUOTA_SIZE);
        let count = value(names::QUOTA_COUNT);
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let published = all
            .entry(quota.metadata.namespace.unwrap_or_default())
            .or_default();
        if published.size != size || published.count != count {
            let changes = published.changes + 1;
            *published = Published { size, count, changes };
        }
    }

    /// How often a namespace's usage changed.
    pub fn changes(&self, namespace: &str) -> usize {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.get(namespace).map_or(0, |published| published.changes)
    }

    /// Whether the namespace's ResourceQuota reports this size.
    pub fn shows(&self, namespace: &str, size: i64) -> bool {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let published = all.get(namespace).and_then(|published| published.size.as_deref());
        published.is_some_and(|published| holdfast_quota_core::amount::same(published, &size.to_string()))
    }

    /// Waits until every namespace shows all its Backups.
    pub async fn until_published(&self, cluster: &Cluster, label: &str) -> Result<()> {
        let count = cluster.each().to_string();
        let size = cluster.each() as i64 * SIZE;
        self.until(cluster, label, |namespace, published| {
            published.count.as_ref() == Some(&count) && self.shows(namespace, size)
        })
        .await
    }

    /// Waits until no ResourceQuota reports backup usage.
    pub async fn until_cleared(&self, cluster: &Cluster) -> Result<()> {
        self.until(cluster, "empty quotas", |_, published| {
            published.count.is_none() && published.size.is_none()
        })
        .await
    }

    /// Waits until every namespace reports `size` bytes.
    pub async fn until_sizes(&self, cluster: &Cluster, size: i64) -> Result<()> {
        self.until(cluster, "the updated usage", |namespace, _| {
            self.shows(namespace, size)
        })
        .await
    }

    async fn until(
        &self,
        cluster: &Cluster,
        label: &str,
        condition: impl Fn(&str, &Published) -> bool,
    ) -> Result<()> {
        let holds = |namespace: String| {
            let published = self
                .0
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .get(&namespace)
                .cloned();
            condition(&namespace, &published.unwrap_or_default())
        };
        wait_for(label, TIMEOUT, async || {
            Ok((0..cluster.namespaces).map(Cluster::namespace).all(&holds))
        })
        .await
    }
}
