//! Tells each namespace, in a ConfigMap, which ClusterRepositories it may use, the settings that the plugin needs, and whether
//! their backups all have Snapshots (`docs/design/history.md#complete-lists`). No decision of the operator depends on the ConfigMap.

use crate::cache::CachedNamespace;
use crate::cache::views::RepositoryView;
use crate::context::{Context, Error};
use futures::StreamExt as _;
use holdfast_api::listing::{Listing, RepositoryCache, UsableRepository};
use holdfast_api::names::{MANAGED_BY, MANAGED_BY_LABEL, REPOSITORIES_CONFIG_MAP, REPOSITORIES_KEY};
use holdfast_runtime::queue::Next;
use holdfast_runtime::read::find;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::core::{ObjectMeta, PartialObjectMeta};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

/// No event signals that a rejected ConfigMap would now be accepted.
const RETRY: Next = Next::After(Duration::from_mins(5));

/// Creates or corrects the ConfigMap of a namespace. A namespace that can use no repository gets none.
pub async fn reconcile(ctx: &Context, namespace: &str) -> Result<Next, Error> {
    if !ctx.cache.is_synced() || ctx.cache.namespace(namespace) != CachedNamespace::Live {
        return Ok(Next::AwaitChange);
    }

    let api = ctx.api::<ConfigMap>(namespace);
    let existing = find(&api, REPOSITORIES_CONFIG_MAP).await?;
    let usable = ctx.cache.usable_repositories(namespace);
    let shared = usable.iter().filter(|view| view.key.namespace().is_none());
    let entries: Vec<_> = shared.map(|view| describe(view, namespace)).collect();
    let text = serde_json::to_string(&entries)?;

    let written = match existing {
        None if usable.is_empty() => return Ok(Next::AwaitChange),
        None => ctx.writer.create(&api, &config_map(text)).await,
        Some(existing) if stored_text(&existing) == Some(&text) => return Ok(Next::AwaitChange),
        Some(existing) => {
            ctx.writer
                .update(&existing, json!({ "data": { REPOSITORIES_KEY: text } }))
                .await
        }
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

fn stored_text(config_map: &ConfigMap) -> Option<&String> {
    config_map.data.as_ref()?.get(REPOSITORIES_KEY)
}

fn describe(view: &RepositoryView, namespace: &str) -> UsableRepository {
    UsableRepository {
        name: view.key.name().to_owned(),
        writable: !view.is_read_only(),
        central_movers: view.central,
        pod_labels: view.mover_defaults().pod_labels.unwrap_or_default(),
        cache: RepositoryCache::from(&view.spec),
        listing: Listing::of(&view.status, namespace),
    }
}

fn config_map(text: String) -> ConfigMap {
    ConfigMap {
        metadata: ObjectMeta {
            name: Some(REPOSITORIES_CONFIG_MAP.to_owned()),
            labels: Some([(MANAGED_BY_LABEL.to_owned(), MANAGED_BY.to_owned())].into()),
            ..ObjectMeta::default()
        },
        data: Some([(REPOSITORIES_KEY.to_owned(), text)].into()),
        ..ConfigMap::default()
    }
}

/// Requeues a namespace whenever its ConfigMap is edited or deleted. Never returns.
pub async fn watch(ctx: Arc<Context>) {
    // The operator's role allows a watch only with this selector.
    let selector = format!("metadata.name={REPOSITORIES_CONFIG_MAP}");
    let config = holdfast_runtime::watch::config(ctx.settings.streaming_lists).fields(&selector);
    let mut changes = ctx.changes_with::<PartialObjectMeta<ConfigMap>>((), config);
    while let Some(changed) = changes.next().await {
        ctx.queues
            .namespaces
            .add(changed.metadata.namespace.unwrap_or_default());
    }
}
