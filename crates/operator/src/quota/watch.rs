//! Watches the objects that backup storage usage is computed from, and feeds them to the quota caches.
//!
//! Every watch request has a timeout, so that a dead connection can be distinguished from an idle cluster.

use super::Account;
use super::cache::wire;
use super::cache::{Change, Kind, Observed};
use crate::runtime::decode::Decoded;
use crate::runtime::watch;
use crate::runtime::write::Object;
use futures::StreamExt;
use futures::stream::BoxStream;
use holdfast_api::Artifact;
use holdfast_core::quota::watches;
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
    /// The kind.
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
pub async fn follow_builtin(account: Arc<Account>) {
    let quotas = Watched::builtin::<k8s_openapi::api::core::v1::ResourceQuota>(Kind::Quota);
    let namespaces = Watched::builtin::<Namespace>(Kind::Namespace);
    tokio::join!(follow(Arc::clone(&account), quotas), follow(account, namespaces));
}

/// Watches one kind until dropped.
pub async fn follow(account: Arc<Account>, watched: Watched) {
    let Watched { kind, resource } = watched;
    let (account, kind) = (&*account, &kind);
    match kind {
        Kind::Quota => objects(account, kind, (), wire::quota).await,
        Kind::Backup => objects(account, kind, (), wire::backup).await,
        Kind::Job => objects(account, kind, (), wire::job).await,
        Kind::Class => objects(account, kind, (), wire::class).await,
        Kind::Namespace => objects(account, kind, (), wire::namespace).await,
        Kind::VeleroBackup => objects(account, kind, resource, wire::velero_backup).await,
        Kind::CnpgBackup => objects(account, kind, resource, wire::cnpg_backup).await,
        Kind::VeleroRequest => objects(account, kind, resource, wire::velero_request).await,
        Kind::Strategy(_) => {
            let observe = |object: PartialObjectMeta<DynamicObject>| {
                wire::strategy_object(&resource.group, &resource.version, &resource.kind, &object)
            };
            objects(account, kind, resource.clone(), observe).await;
        }
        Kind::Artifact => artifacts(account).await,
    }
}

/// [`watch::stream`] with the quota controller's event recorder.
pub(super) fn stream<K: Object<DynamicType: Send> + Send + 'static>(
    account: &Account,
    client: Client,
    resource: K::DynamicType,
    config: watcher::Config,
) -> BoxStream<'static, watcher::Result<Event<Decoded<K>>>> {
    watch::stream(client, resource, config, &account.events, &account.leadership)
}

async fn objects<K: Object<DynamicType: Send> + Send + 'static>(
    account: &Account,
    kind: &Kind,
    resource: K::DynamicType,
    convert: impl Fn(K) -> Observed,
) {
    let observe = |object: Decoded<K>| match object.0 {
        Ok(object) => convert(object),
        Err(error) => Observed::Unreadable(kind.clone(), error.metadata.uid.unwrap_or_default()),
    };
    let handle = |event| {
        account.observe(match event {
            Event::Init => Change::ListBegins(kind.clone()),
            Event::InitDone => Change::ListEnds(kind.clone(), account.clock.now()),
            Event::InitApply(object) | Event::Apply(object) => Change::Set(observe(object)),
            Event::Delete(object) => Change::Gone(observe(object), account.clock.now()),
        })
    };
    run(account, kind, resource, handle).await;
}

/// Artifacts record usage, and only the operator writes them. Skipping an undecodable one would undercount, so the list
/// counts as incomplete until every Artifact decodes.
async fn artifacts(account: &Account) {
    let (mut undecodable, mut listed) = (BTreeSet::new(), false);
    let handle = |event: Event<Decoded<Artifact>>| {
        match event {
            Event::Init => {
                (undecodable, listed) = (BTreeSet::new(), false);
                account.records_list_begins();
                account.observe(Change::ListBegins(Kind::Artifact));
            }
            Event::InitDone => listed = true,
            Event::InitApply(object) | Event::Apply(object) => match object.0 {
                Ok(artifact) => {
                    undecodable.remove(&artifact.metadata.uid);
                    account.record_seen(&artifact);
                }
                Err(error) => _ = undecodable.insert(error.metadata.uid),
            },
            Event::Delete(object) => {
                undecodable.remove(&object.meta().uid);
                if let Ok(artifact) = object.0 {
                    account.record_gone(&artifact);
                }
            }
        }
        if undecodable.is_empty() && std::mem::take(&mut listed) {
            account.records_list_ends();
            account.observe(Change::ListEnds(Kind::Artifact, account.clock.now()));
        }
    };
    run(account, &Kind::Artifact, (), handle).await;
}

/// Passes each event to `handle` and tracks the health of the watch.
async fn run<K: Object<DynamicType: Send> + Send + 'static>(
    account: &Account,
    kind: &Kind,
    resource: K::DynamicType,
    mut handle: impl FnMut(Event<Decoded<K>>),
) {
    let timeout = u32::try_from(watches::LENGTH.as_secs()).unwrap_or(u32::MAX);
    let config = watch::config(account.settings.streaming_lists).timeout(timeout);
    let client = account.pulse.listening(&account.client, kind);
    let mut events = stream(account, client, resource, config);
    while let Some(event) = events.next().await {
        match event {
            Ok(event) => {
                match event {
                    Event::Init => account.pulse.list_begins(kind),
                    Event::InitDone => account.pulse.list_ends(kind),
                    Event::InitApply(_) | Event::Apply(_) | Event::Delete(_) => {}
                }
                handle(event);
            }
            Err(error) => {
                tracing::warn!(?kind, %error, "watch failed; retrying");
                if watch::status_code(&error) == Some(403) {
                    forbidden(account, kind);
                    tokio::time::sleep(FORBIDDEN_RETRY).await;
                }
            }
        }
    }
}

/// Treats a backup strategy kind that RBAC denies as empty, so that defaults apply and accounting is not
/// blocked.
fn forbidden(account: &Account, kind: &Kind) {
    if matches!(kind, Kind::Strategy(_)) && !account.cache.is_synced(kind) {
        tracing::warn!(
            ?kind,
            "RBAC denies reading this backup strategy kind, so its quota declarations are ignored; \
             add it to the Helm value quota.strategies"
        );
        account.observe(Change::ListBegins(kind.clone()));
        account.observe(Change::ListEnds(kind.clone(), account.clock.now()));
    }
}

#[cfg(test)]
mod tests;
