//! Deletes the finished Jobs that keep a deleted PVC in `Terminating`.
//!
//! Kubernetes keeps a PVC until every pod that mounted it is deleted, and finished Jobs stay for their logs. Only a Job
//! with a TTL is deleted, because the TTL shows that its result is recorded. The deletion of a populator's temporary PVC
//! also reclaims its volume, so that retries cannot pile up retained volumes between two garbage collections.

use super::application::volumes_of;
use crate::cache::keys::ObjectKey;
use crate::context::{Context, Error};
use futures::StreamExt as _;
use holdfast_api::names;
use holdfast_runtime::{read, watch};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::api::{ListParams, PropagationPolicy};
use kube::core::PartialObjectMeta;
use kube::runtime::watcher::Event;
use kube::{Resource as _, ResourceExt as _};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

/// How often the terminating PVCs are checked, because a Job can finish after the deletion.
const INTERVAL: Duration = Duration::from_secs(10);

/// Watches the metadata of all PVCs until `end` is cancelled, and remembers only the terminating ones.
pub async fn release_terminating_pvcs(ctx: Arc<Context>, end: CancellationToken) {
    let config = watch::config(ctx.settings.streaming_lists);
    let mut events = watch::stream::<PartialObjectMeta<PersistentVolumeClaim>>(
        ctx.client.clone(),
        (),
        config,
        &ctx.events,
        &ctx.leadership,
    );
    let (mut terminating, mut ticks) = (BTreeSet::new(), tokio::time::interval(INTERVAL));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // Two passes, because the first can come before the volume is released.
    let mut reclaims = 0_u8;
    loop {
        let event = tokio::select! {
            () = end.cancelled() => return,
            event = events.next() => event,
            _ = ticks.tick(), if !terminating.is_empty() || reclaims > 0 => {
                if ctx.leadership.is_leader() && ctx.foreign.alive().is_none() {
                    if let Err(error) = release_pvcs(&ctx, &terminating).await {
                        tracing::warn!(%error, "cannot delete the finished Jobs of terminating PVCs; retrying");
                    }
                    if reclaims > 0 && let Err(error) = super::reclaim_staged_volumes(&ctx).await {
                        tracing::warn!(%error, "cannot reclaim the volumes of temporary PVCs");
                    }
                }
                reclaims = reclaims.saturating_sub(1);
                continue;
            }
        };
        match event {
            None => return,
            Some(Ok(Event::Init)) => terminating.clear(),
            Some(Ok(Event::InitDone)) => {}
            Some(Ok(Event::InitApply(pvc) | Event::Apply(pvc))) => {
                // The Job of a failed backup keeps its temporary copy, so that its log stays available.
                if pvc.meta().deletion_timestamp.is_some() && !pvc.name_any().starts_with(names::STAGE_PREFIX)
                {
                    terminating.insert(ObjectKey::of(&pvc));
                }
            }
            Some(Ok(Event::Delete(pvc))) => {
                terminating.remove(&ObjectKey::of(&pvc));
                if pvc.name_any().starts_with(names::PRIME_PREFIX) {
                    reclaims = 2;
                }
            }
            Some(Err(error)) => tracing::warn!(%error, "PVC watch failed; retrying"),
        }
    }
}

/// Deletes the Jobs with a recorded result whose pods mount one of these PVCs.
pub async fn release_pvcs(ctx: &Context, pvcs: &BTreeSet<ObjectKey>) -> Result<(), Error> {
    let namespaces: BTreeSet<&str> = pvcs.iter().map(|pvc| pvc.namespace.as_str()).collect();
    let finished = ctx.cache.jobs(|job| {
        job.spec.ttl_seconds_after_finished.is_some()
            && job
                .metadata
                .namespace
                .as_deref()
                .is_some_and(|own| namespaces.contains(own))
    });
    for namespace in BTreeSet::from_iter(finished.iter().map(|job| job.key().namespace)) {
        let movers = ListParams::default().labels(names::OP_LABEL);
        let pods: Vec<Pod> = read::list(&ctx.api(&namespace), &movers).await?;
        let blocks = |pod: &&Pod| {
            let mut local = pvcs.iter().filter(|pvc| pvc.namespace == namespace);
            local.any(|pvc| {
                pod.spec
                    .iter()
                    .any(|spec| volumes_of(spec, &pvc.name).next().is_some())
            })
        };
        let owners = pods.iter().filter(blocks).flat_map(|pod| pod.owner_references());
        let owners = BTreeSet::from_iter(owners.map(|owner| owner.uid.as_str()));
        for job in finished.iter().filter(|job| owners.contains(job.uid())) {
            super::delete(ctx, job, PropagationPolicy::Background).await?;
        }
    }
    Ok(())
}
