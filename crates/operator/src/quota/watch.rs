//! One watch per kind, feeding the world and the book.
//!
//! **Promises.** A broken watch is taken up again with backoff and a full list; how long it has told nothing is noted
//! ([`super::watch_health`]). No watch is asked for without an end, so that silence is not taken for quiet. An object that
//! cannot be decoded is logged and known to exist.

use super::QuotaContext;
use super::cache::wire::{self, WireBackup, WireDriver, WireJob, WireQuota, WireRequest};
use super::cache::{Change, Kind, Observed};
use futures::{Stream, StreamExt};
use holdfast_api::{Artifact, BackupClass};
use holdfast_core::quota::watch_health;
use k8s_openapi::api::core::v1::Namespace;
use kube::core::{ApiResource, DeserializeGuard, DynamicObject, PartialObjectMeta};
use kube::runtime::{WatchStreamExt, watcher};
use kube::{Api, Resource};
use serde::de::DeserializeOwned;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

/// How soon a kind that may not be read is asked for again.
const FORBIDDEN_AGAIN: Duration = Duration::from_secs(30);

/// A kind and how it is asked for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Watched {
    /// The kind.
    pub kind: Kind,
    /// Where it is served.
    pub resource: ApiResource,
}

impl Watched {
    fn builtin<K: Resource<DynamicType = ()>>(kind: Kind) -> Self {
        Self {
            kind,
            resource: ApiResource::erase::<K>(&()),
        }
    }
}

/// Follows the kinds that every cluster has. Never ends by itself.
pub async fn follow_builtin(ctx: Arc<QuotaContext>) {
    let quotas = Watched::builtin::<k8s_openapi::api::core::v1::ResourceQuota>(Kind::Quota);
    let namespaces = Watched::builtin::<Namespace>(Kind::Namespace);
    tokio::join!(follow(Arc::clone(&ctx), quotas), follow(ctx, namespaces));
}

/// Follows one kind. Never ends by itself.
pub async fn follow(ctx: Arc<QuotaContext>, watched: Watched) {
    let Watched { kind, resource } = watched;
    match &kind {
        Kind::Quota => objects(&ctx, kind, resource, wire::quota as fn(WireQuota) -> Observed).await,
        Kind::Backup => objects(&ctx, kind, resource, wire::backup as fn(WireBackup) -> Observed).await,
        Kind::Job => objects(&ctx, kind, resource, wire::job as fn(WireJob) -> Observed).await,
        Kind::Class => objects(&ctx, kind, resource, wire::class as fn(BackupClass) -> Observed).await,
        Kind::VeleroBackup => driver_objects(&ctx, kind, resource, wire::velero_backup).await,
        Kind::CnpgBackup => driver_objects(&ctx, kind, resource, wire::cnpg_backup).await,
        Kind::VeleroRequest => {
            let client = ctx.watch_health.instrument(&ctx.client, &kind);
            let api: Api<DeserializeGuard<WireRequest>> = Api::all_with(client, &resource);
            guarded(&ctx, kind, watcher(api, config(&ctx)), wire::velero_request).await;
        }
        Kind::Namespace => {
            let client = ctx.watch_health.instrument(&ctx.client, &kind);
            let api: Api<PartialObjectMeta<Namespace>> = Api::all(client);
            let events = watcher(api, config(&ctx));
            plain(&ctx, kind, events, |one: PartialObjectMeta<Namespace>| {
                wire::namespace(one)
            })
            .await;
        }
        Kind::Strategy(_) => {
            let api: Api<PartialObjectMeta<DynamicObject>> = Api::all_with(ctx.client.clone(), &resource);
            let observe = move |one: PartialObjectMeta<DynamicObject>| {
                wire::strategy_object(&resource.group, &resource.version, &resource.kind, &one)
            };
            plain(&ctx, kind, watcher(api, config(&ctx)), observe).await;
        }
        Kind::Artifact => records(&ctx).await,
    }
}

fn config(ctx: &QuotaContext) -> watcher::Config {
    let length = u32::try_from(watch_health::WATCH_TIMEOUT.as_secs()).unwrap_or(u32::MAX);
    let config = watcher::Config::default().timeout(length);
    // The API server refuses a streamed list when its etcd cannot report progress, and nothing falls back.
    if ctx.settings.streaming_lists {
        config.streaming_lists()
    } else {
        config
    }
}

async fn objects<K>(ctx: &Arc<QuotaContext>, kind: Kind, _: ApiResource, observe: fn(K) -> Observed)
where
    K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + 'static,
{
    let api: Api<DeserializeGuard<K>> = Api::all(ctx.watch_health.instrument(&ctx.client, &kind));
    guarded(ctx, kind, watcher(api, config(ctx)), observe).await;
}

async fn driver_objects(
    ctx: &Arc<QuotaContext>,
    kind: Kind,
    resource: ApiResource,
    observe: fn(WireDriver) -> Observed,
) {
    let client = ctx.watch_health.instrument(&ctx.client, &kind);
    let api: Api<DeserializeGuard<WireDriver>> = Api::all_with(client, &resource);
    guarded(ctx, kind, watcher(api, config(ctx)), observe).await;
}

/// Objects that may not decode.
async fn guarded<K>(
    ctx: &QuotaContext,
    kind: Kind,
    events: impl Stream<Item = watcher::Result<watcher::Event<DeserializeGuard<K>>>> + Send,
    observe: impl Fn(K) -> Observed + Send,
) where
    K: Send,
{
    let own = kind.clone();
    plain(ctx, kind, events, move |guard: DeserializeGuard<K>| match guard.0 {
        Ok(object) => observe(object),
        Err(error) => {
            tracing::warn!(kind = ?own, %error, "an object cannot be read and is left as it was; correct it or update Holdfast");
            Observed::Unreadable(own.clone(), error.metadata.uid.unwrap_or_default())
        }
    })
    .await;
}

async fn plain<T>(
    ctx: &QuotaContext,
    kind: Kind,
    events: impl Stream<Item = watcher::Result<watcher::Event<T>>> + Send,
    observe: impl Fn(T) -> Observed + Send,
) where
    T: Send,
{
    let mut events = std::pin::pin!(events.default_backoff());
    while let Some(event) = events.next().await {
        let change = match event {
            Ok(watcher::Event::Init) => {
                ctx.watch_health.list_begins(&kind);
                Change::ListBegins(kind.clone())
            }
            Ok(watcher::Event::InitDone) => {
                ctx.watch_health.list_ends(&kind);
                Change::ListEnds(kind.clone(), ctx.clock.now())
            }
            Ok(watcher::Event::InitApply(one) | watcher::Event::Apply(one)) => Change::Set(observe(one)),
            Ok(watcher::Event::Delete(one)) => Change::Gone(observe(one), ctx.clock.now()),
            Err(error) => {
                tracing::warn!(?kind, %error, "the watch broke and is taken up again");
                if is_forbidden(&error) {
                    forbidden(ctx, &kind);
                    // Rights do not change by asking.
                    tokio::time::sleep(FORBIDDEN_AGAIN).await;
                }
                continue;
            }
        };
        ctx.observe(change);
    }
}

/// A strategy that may not be read declares nothing: what is built in, or the careful values, are in force, and nobody
/// else waits for it.
fn forbidden(ctx: &QuotaContext, kind: &Kind) {
    if matches!(kind, Kind::Strategy(_)) && !ctx.cache.is_synced(kind) {
        tracing::warn!(
            ?kind,
            "what these strategies declare is not in force: name the kind in the chart's value quota.strategies"
        );
        ctx.observe(Change::ListBegins(kind.clone()));
        ctx.observe(Change::ListEnds(kind.clone(), ctx.clock.now()));
    }
}

fn is_forbidden(error: &watcher::Error) -> bool {
    let (watcher::Error::InitialListFailed(error) | watcher::Error::WatchStartFailed(error)) = error else {
        return false;
    };
    matches!(error, kube::Error::Api(status) if status.code == 403)
}

/// Our own records go to the book.
async fn records(ctx: &QuotaContext) {
    let client = ctx.watch_health.instrument(&ctx.client, &Kind::Artifact);
    let api: Api<Artifact> = Api::all(client);
    let mut events = std::pin::pin!(watcher(api, config(ctx)).default_backoff());
    while let Some(event) = events.next().await {
        match event {
            Ok(watcher::Event::Init) => {
                ctx.watch_health.list_begins(&Kind::Artifact);
                ctx.records_list_begins();
                ctx.observe(Change::ListBegins(Kind::Artifact));
            }
            Ok(watcher::Event::InitDone) => {
                ctx.watch_health.list_ends(&Kind::Artifact);
                ctx.records_list_ends();
                ctx.observe(Change::ListEnds(Kind::Artifact, ctx.clock.now()));
            }
            Ok(watcher::Event::InitApply(one) | watcher::Event::Apply(one)) => ctx.record_seen(&one),
            Ok(watcher::Event::Delete(one)) => ctx.record_deleted(&one),
            Err(error) => tracing::warn!(%error, "the watch of records broke and is taken up again"),
        }
    }
}

#[cfg(test)]
mod tests;
