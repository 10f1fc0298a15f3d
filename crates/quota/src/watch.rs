//! Watches the objects that backup storage usage is computed from, and feeds them to the quota caches.
//!
//! Every watch request has a timeout, so that a dead connection can be distinguished from an idle cluster.

use super::QuotaContext;
use super::cache::wire;
use super::cache::{Change, Kind, Observed};
use futures::StreamExt;
use futures::stream::BoxStream;
use holdfast_api::Artifact;
use holdfast_api::decode::Decoded;
use holdfast_quota_core::watch_health;
use holdfast_runtime::watch;
use holdfast_runtime::write::Object;
use k8s_openapi::api::core::v1::Namespace;
use kube::core::{ApiResource, DynamicObject, PartialObjectMeta};
use kube::runtime::watcher::{self, Event};
use kube::{Client, Resource};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Delay before retrying a watch that RBAC denied.
const FORBIDDEN_RETRY: Duration = Duration::from_secs(30);

/// A kind to watch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Watched {
    pub kind: Kind,
    /// The API group, version and plural.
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

/// Watches ResourceQuotas and Namespaces until dropped.
pub async fn follow_builtin(ctx: Arc<QuotaContext>) {
    let quotas = Watched::builtin::<k8s_openapi::api::core::v1::ResourceQuota>(Kind::Quota);
    let namespaces = Watched::builtin::<Namespace>(Kind::Namespace);

    // Return if either watch ends, so that the supervisor notices.
    tokio::select! {
        () = follow(Arc::clone(&ctx), quotas) => {}
        () = follow(ctx, namespaces) => {}
    }
}

/// Watches one kind until dropped.
pub async fn follow(ctx: Arc<QuotaContext>, watched: Watched) {
    let Watched { kind, resource } = watched;
    let ctx = &*ctx;
    let kind = &kind;

    match kind {
        Kind::Quota => objects(ctx, kind, (), wire::quota).await,
        Kind::Backup => objects(ctx, kind, (), wire::backup).await,
        Kind::Job => objects(ctx, kind, (), wire::job).await,
        Kind::Class => objects(ctx, kind, (), wire::class).await,
        Kind::Namespace => objects(ctx, kind, (), wire::namespace).await,
        Kind::VeleroBackup => objects(ctx, kind, resource, wire::velero_backup).await,
        Kind::CnpgBackup => objects(ctx, kind, resource, wire::cnpg_backup).await,
        Kind::VeleroRequest => objects(ctx, kind, resource, wire::velero_request).await,
        Kind::VeleroUpload => objects(ctx, kind, resource, wire::velero_upload).await,
        Kind::Strategy(_) => {
            let observe = |object: PartialObjectMeta<DynamicObject>| {
                wire::strategy_object(&resource.group, &resource.version, &resource.kind, &object)
            };
            objects(ctx, kind, resource.clone(), observe).await;
        }
        Kind::Artifact => artifacts(ctx).await,
    }
}

/// [`watch::stream`] with the quota controller's event recorder.
pub(crate) fn stream<K: Object<DynamicType: Send> + Send + 'static>(
    ctx: &QuotaContext,
    client: Client,
    resource: K::DynamicType,
    config: watcher::Config,
) -> BoxStream<'static, watcher::Result<Event<Decoded<K>>>> {
    watch::stream(client, resource, config, &ctx.events, &ctx.leadership)
}

async fn objects<K: Object<DynamicType: Send> + Send + 'static>(
    ctx: &QuotaContext,
    kind: &Kind,
    resource: K::DynamicType,
    convert: impl Fn(K) -> Observed,
) {
    let observe = |object: Decoded<K>| match object.0 {
        Ok(object) => convert(object),
        Err(error) => Observed::Unreadable(kind.clone(), error.metadata.uid.unwrap_or_default()),
    };
    let handle = |event| {
        ctx.observe(match event {
            Event::Init => Change::ListBegins(kind.clone()),
            Event::InitDone => Change::ListEnds(kind.clone()),
            Event::InitApply(object) | Event::Apply(object) => Change::Set(observe(object)),
            Event::Delete(object) => Change::Gone(observe(object)),
        })
    };

    run(ctx, kind, resource, handle).await;
}

/// Artifacts record usage, and only the operator writes them. Skipping an undecodable one would undercount, so the list
/// counts as incomplete until every Artifact decodes.
async fn artifacts(ctx: &QuotaContext) {
    let mut undecodable = BTreeSet::new();
    let mut listed = false;

    let handle = |event: Event<Decoded<Artifact>>| {
        match event {
            Event::Init => {
                undecodable.clear();
                listed = false;
                ctx.records_list_begins();
                ctx.observe(Change::ListBegins(Kind::Artifact));
            }
            Event::InitDone => listed = true,
            Event::InitApply(object) | Event::Apply(object) => match object.0 {
                Ok(artifact) => {
                    undecodable.remove(&artifact.metadata.uid);
                    ctx.record_seen(&artifact);
                }
                Err(error) => {
                    undecodable.insert(error.metadata.uid);
                }
            },
            Event::Delete(object) => {
                undecodable.remove(&object.meta().uid);
                if let Ok(artifact) = object.0 {
                    ctx.record_deleted(&artifact);
                }
            }
        }

        if listed && undecodable.is_empty() {
            listed = false;
            ctx.watch_health.list_ends(&Kind::Artifact);
            ctx.records_list_ends();
            ctx.observe(Change::ListEnds(Kind::Artifact));
        }
    };

    run(ctx, &Kind::Artifact, (), handle).await;
}

/// Passes each event to `handle` and tracks the health of the watch.
async fn run<K: Object<DynamicType: Send> + Send + 'static>(
    ctx: &QuotaContext,
    kind: &Kind,
    resource: K::DynamicType,
    mut handle: impl FnMut(Event<Decoded<K>>),
) {
    let timeout = u32::try_from(watch_health::WATCH_TIMEOUT.as_secs()).unwrap_or(u32::MAX);
    let config = watch::config(ctx.settings.streaming_lists).timeout(timeout);
    let client = ctx.watch_health.instrument(&ctx.client, kind);
    let mut events = stream(ctx, client, resource, config);

    while let Some(event) = events.next().await {
        match event {
            Ok(event) => {
                match event {
                    Event::Init => ctx.watch_health.list_begins(kind),
                    // `artifacts` decides when its list is complete.
                    Event::InitDone if *kind != Kind::Artifact => ctx.watch_health.list_ends(kind),
                    Event::InitDone | Event::InitApply(_) | Event::Apply(_) | Event::Delete(_) => {}
                }
                handle(event);
            }
            Err(error) => {
                tracing::warn!(?kind, %error, "watch failed; retrying");
                if watch::status_code(&error) == Some(403) {
                    forbidden(ctx, kind);
                    tokio::time::sleep(FORBIDDEN_RETRY).await;
                }
            }
        }
    }
}

/// Treats a backup strategy kind that RBAC denies as empty, so that defaults apply and accounting is not
/// blocked.
fn forbidden(ctx: &QuotaContext, kind: &Kind) {
    if matches!(kind, Kind::Strategy(_)) && !ctx.cache.is_synced(kind) {
        tracing::warn!(
            ?kind,
            "RBAC denies reading this backup strategy kind, so its quota declarations are ignored; \
             add it to the Helm value quota.strategies"
        );
        ctx.observe(Change::ListBegins(kind.clone()));
        ctx.observe(Change::ListEnds(kind.clone()));
    }
}

#[cfg(test)]
mod tests;
