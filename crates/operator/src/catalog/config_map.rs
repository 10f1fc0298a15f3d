//! Tells each namespace, in a ConfigMap, which ClusterRepositories it may use, the settings that the plugin needs, and whether
//! their backups all have Snapshots (`docs/design/history.md#complete-lists`). It also summarizes the StorageClasses.
//! No decision of the operator depends on the ConfigMap.

use crate::cache::CachedNamespace;
use crate::cache::views::RepositoryView;
use crate::context::{Context, Error};
use futures::StreamExt as _;
use holdfast_api::class_summary::summarize;
use holdfast_api::listing::{Listing, RepositoryCache, UsableRepository};
use holdfast_api::names::{
    MANAGED_BY, MANAGED_BY_LABEL, REPOSITORIES_CONFIG_MAP, REPOSITORIES_KEY, STORAGE_CLASSES_KEY,
};
use holdfast_runtime::queue::Next;
use holdfast_runtime::read::find;
use holdfast_runtime::watch::{config, stream};
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt as _;
use kube::core::{ObjectMeta, PartialObjectMeta};
use kube::runtime::watcher::Event;
use kube::runtime::{WatchStreamExt as _, reflector};
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// No event signals that a rejected ConfigMap would now be accepted.
const RETRY: Next = Next::After(Duration::from_mins(5));

/// Creates or corrects the ConfigMap of a namespace. A namespace that can use no repository gets none.
pub async fn reconcile(ctx: &Context, namespace: &str) -> Result<Next, Error> {
    if !ctx.cache.is_synced() || ctx.cache.namespace(namespace) != CachedNamespace::Live {
        return Ok(Next::AwaitChange);
    }
    let Some(classes) = ctx.storage_classes.read().clone() else {
        return Ok(Next::AwaitChange);
    };

    let api = ctx.api::<ConfigMap>(namespace);
    let existing = find(&api, REPOSITORIES_CONFIG_MAP).await?;
    let usable = ctx.cache.usable_repositories(namespace);
    if existing.is_none() && usable.is_empty() {
        return Ok(Next::AwaitChange);
    }

    let shared = usable.iter().filter(|view| view.key.namespace().is_none());
    let entries: Vec<_> = shared.map(|view| describe(view, namespace)).collect();
    let data = BTreeMap::from([
        (REPOSITORIES_KEY.to_owned(), serde_json::to_string(&entries)?),
        (STORAGE_CLASSES_KEY.to_owned(), serde_json::to_string(&classes)?),
    ]);

    let written = match existing {
        None => ctx.writer.create(&api, &config_map(data)).await,
        Some(existing) if has(&existing, &data) => return Ok(Next::AwaitChange),
        Some(existing) => ctx.writer.update(&existing, json!({ "data": data })).await,
    };

    match written.map_err(Error::from) {
        // A tenant's ResourceQuota must not raise an alert about the operator. The plugin reports a missing ConfigMap.
        Err(error) if error.is_rejection() => {
            tracing::warn!(namespace, %error, "cannot write ConfigMap {REPOSITORIES_CONFIG_MAP}; retrying");
            Ok(RETRY)
        }
        result => result.map(|_| Next::AwaitChange),
    }
}

fn has(config_map: &ConfigMap, data: &BTreeMap<String, String>) -> bool {
    let stored = |key| config_map.data.as_ref()?.get(key);
    data.iter().all(|(key, value)| stored(key) == Some(value))
}

fn describe(view: &RepositoryView, namespace: &str) -> UsableRepository {
    let server = view.storage().server().map(|server| server.to_lowercase());
    UsableRepository {
        name: view.key.name().to_owned(),
        writable: !view.is_read_only(),
        central_movers: view.central,
        pod_labels: view.mover_defaults().pod_labels.unwrap_or_default(),
        cache: RepositoryCache::from(&view.spec),
        listing: Listing::of(&view.status, namespace),
        server: server.filter(|server| server.split(['.', ':']).skip(1).any(|part| part == namespace)),
    }
}

fn config_map(data: BTreeMap<String, String>) -> ConfigMap {
    ConfigMap {
        metadata: ObjectMeta {
            name: Some(REPOSITORIES_CONFIG_MAP.to_owned()),
            labels: Some([(MANAGED_BY_LABEL.to_owned(), MANAGED_BY.to_owned())].into()),
            ..ObjectMeta::default()
        },
        data: Some(data),
        ..ConfigMap::default()
    }
}

/// Requeues a namespace whenever its ConfigMap is edited or deleted. Never returns.
pub async fn watch(ctx: Arc<Context>) {
    // The operator's role allows a watch only with this selector.
    let selector = format!("metadata.name={REPOSITORIES_CONFIG_MAP}");
    let config = config(ctx.settings.streaming_lists).fields(&selector);
    let mut maps = ctx.changes_with::<PartialObjectMeta<ConfigMap>>((), config);
    while let Some(map) = maps.next().await {
        ctx.queues
            .namespaces
            .add(map.metadata.namespace.unwrap_or_default());
    }
}

/// Keeps [`Context::storage_classes`] up to date, and requeues every namespace if it changes. Never returns.
pub async fn watch_classes(ctx: Arc<Context>) {
    let config = config(ctx.settings.streaming_lists);
    let (store, writer) = reflector::store();
    let events = stream::<StorageClass>(ctx.client.clone(), (), config, &ctx.events, &ctx.leadership);
    let mut events = std::pin::pin!(events.reflect(writer));

    while let Some(event) = events.next().await {
        match event {
            Err(error) => tracing::warn!(%error, "cannot watch storageclasses; retrying"),
            Ok(Event::Init | Event::InitApply(_)) => {}
            Ok(Event::InitDone | Event::Apply(_) | Event::Delete(_)) => {
                let mut all: Vec<_> = store
                    .state()
                    .iter()
                    .filter_map(|class| class.0.clone().ok())
                    .collect();
                all.sort_by_key(StorageClass::name_any);
                let summary = summarize(&all);
                if ctx.storage_classes.write().replace(summary.clone()) != Some(summary) {
                    for namespace in ctx.cache.namespace_names(|_, _| true) {
                        ctx.queues.namespaces.add(namespace);
                    }
                }
            }
        }
    }
}
