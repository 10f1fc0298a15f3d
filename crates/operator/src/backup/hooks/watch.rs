//! Watches the temporary VolumeSnapshots, so that a paused application resumes and a backup starts without delay.

use crate::cache::keys::ObjectKey;
use crate::context::Context;
use crate::jobs::volumes::staging;
use futures::StreamExt;
use holdfast_api::names;
use kube::ResourceExt;
use kube::api::{Api, DynamicObject};
use kube::runtime::{WatchStreamExt, watcher};
use std::sync::Arc;

/// Requeues the Snapshots that wait for a VolumeSnapshot whenever it changes. Starts to watch when the first backup
/// uses one. Caches nothing and never returns.
pub async fn watch_volume_snapshots(ctx: Arc<Context>) {
    ctx.volume_snapshot_used.notified().await;
    let api = Api::<DynamicObject>::all_with(ctx.client.clone(), &staging::volume_snapshots());
    let managed = format!("{}={}", names::MANAGED_BY_LABEL, names::MANAGED_BY);
    let config = holdfast_runtime::watch::config(ctx.settings.streaming_lists).labels(&managed);
    let mut changes = watcher(api, config).default_backoff().applied_objects().boxed();
    while let Some(change) = changes.next().await {
        match change {
            Ok(volume_snapshot) => requeue(&ctx, &volume_snapshot).await,
            // The CRDs are optional, and backups also poll.
            Err(error) => tracing::debug!(%error, "cannot watch VolumeSnapshots; retrying"),
        }
    }
}

async fn requeue(ctx: &Context, volume_snapshot: &DynamicObject) {
    let Some(owner) = volume_snapshot.owner_references().first() else {
        return;
    };
    let key = ObjectKey::new(volume_snapshot.namespace().unwrap_or_default(), &owner.name);
    let Some(policy) = ctx.cache.snapshot(&key).and_then(|view| view.policy()) else {
        return;
    };
    if let Some(leader) = ctx.hooks.last_started.lock().await.get(&policy) {
        ctx.queues.snapshots.add(ObjectKey::new(&key.namespace, leader));
    }
    ctx.queues.snapshots.add(key);
}
