//! Watches the temporary VolumeSnapshots, so that a paused application resumes and a backup starts without delay.

use crate::cache::keys::ObjectKey;
use crate::context::Context;
use crate::jobs::volumes::staging;
use futures::StreamExt;
use holdfast_api::names;
use kube::ResourceExt;
use kube::api::DynamicObject;
use std::sync::Arc;

/// Requeues the Snapshots that wait for a VolumeSnapshot whenever it changes. Starts to watch when the first backup
/// uses one. Caches nothing and never returns.
pub async fn watch_volume_snapshots(ctx: Arc<Context>) {
    ctx.volume_snapshot_used.notified().await;

    let managed = format!("{}={}", names::MANAGED_BY_LABEL, names::MANAGED_BY);
    let mut changes = ctx.changes(staging::volume_snapshots(), &managed);
    while let Some(volume_snapshot) = changes.next().await {
        requeue(&ctx, &volume_snapshot).await;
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
