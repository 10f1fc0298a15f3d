//! Watches the backup custom resources, Holdfast's Jobs, Namespaces, PVCs and PersistentVolumes, and keeps the cache up to date.

use crate::audit;
use crate::cache::foreign_writes;
use crate::cache::keys::ObjectKey;
use crate::cache::views::RepositoryView;
use crate::cache::volumes::VolumeView;
use crate::cache::{Change, Dirty, Kind, NamespaceView, Observed, Term};
use crate::context::Context;
use futures::StreamExt;
use futures::stream::BoxStream;
use holdfast_api::audit::DeletedKind;
use holdfast_api::decode::Decoded;
use holdfast_api::names;
use holdfast_runtime::supervisor::Tasks;
use holdfast_runtime::write::Object;
use holdfast_runtime::{read, watch};
use k8s_openapi::api::core::v1::{Namespace, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::core::{ObjectMeta, PartialObjectMeta};
use kube::runtime::watcher::Event;
use kube::{Api, Resource};
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::mpsc;

/// Receives the keys to reconcile after each event. Must not block.
pub type Sink = fn(&Context, BTreeSet<Dirty>);

/// Starts the watches, which run until the set is dropped.
pub fn start(ctx: &Arc<Context>, sink: Sink) -> Tasks {
    let mut tasks = Tasks::default();
    let feed = |kind| Feed {
        ctx: Arc::clone(ctx),
        kind,
        sink,
    };

    feed(Kind::Repository).start(&mut tasks, |object| {
        Observed::Repository(RepositoryView::namespaced(*object).into())
    });
    feed(Kind::ClusterRepository).start(&mut tasks, |object| {
        Observed::Repository(RepositoryView::cluster(*object).into())
    });
    feed(Kind::Policy).start(&mut tasks, Observed::Policy);
    feed(Kind::Schedule).start(&mut tasks, Observed::Schedule);
    feed(Kind::Snapshot).start(&mut tasks, Observed::Snapshot);
    feed(Kind::DeletedSnapshot).start(&mut tasks, Observed::DeletedSnapshot);
    feed(Kind::Restore).start(&mut tasks, Observed::Restore);
    feed(Kind::Maintenance).start(&mut tasks, Observed::Maintenance);
    feed(Kind::Replication).start(&mut tasks, Observed::Replication);
    feed(Kind::Job).start(&mut tasks, Observed::Job);
    feed(Kind::Namespace).start::<PartialObjectMeta<Namespace>>(&mut tasks, |object| {
        let view = NamespaceView::of(&object.metadata);
        Observed::Namespace(object.metadata.name.unwrap_or_default(), view)
    });
    feed(Kind::Pvc).start::<PersistentVolumeClaim>(&mut tasks, |object| {
        Observed::pvc(ObjectKey::of(&*object), &object)
    });
    feed(Kind::Volume)
        .start::<PersistentVolume>(&mut tasks, |object| Observed::Volume(VolumeView::of(&object)));

    let watch = crate::backup::hooks::watch_volume_snapshots(Arc::clone(ctx));
    tasks.service("VolumeSnapshot watch", watch);
    tasks.service(
        "restore test watch",
        crate::restore_test::watch_test_jobs(Arc::clone(ctx)),
    );
    tasks.service(
        "ConfigMap watch",
        crate::catalog::config_map::watch(Arc::clone(ctx)),
    );
    let watch = crate::catalog::config_map::watch_classes(Arc::clone(ctx));
    tasks.service("StorageClass watch", watch);
    let watch = crate::jobs::driver::job_quota::watch(Arc::clone(ctx));
    tasks.service("Job quota watch", watch);
    tasks
}

struct Feed {
    ctx: Arc<Context>,
    kind: Kind,
    sink: Sink,
}

impl Feed {
    fn start<K: Object<DynamicType = ()> + Send + 'static>(
        self,
        tasks: &mut Tasks,
        observe: fn(Box<K>) -> Observed,
    ) {
        tasks.service(format!("{} watch", K::kind(&())), self.run(observe));
    }

    async fn run<K: Object<DynamicType = ()> + Send + 'static>(self, observe: fn(Box<K>) -> Observed) {
        let Self { ctx, kind, sink } = self;
        let mut config = watch::config(ctx.settings.streaming_lists);
        if kind == Kind::Job {
            // Admission reserves the operation label, so a tenant's Jobs cannot fill the cache.
            let managed = format!("{}={}", names::MANAGED_BY_LABEL, names::MANAGED_BY);
            config = config.labels(&format!("{managed},{}", names::OP_LABEL));
        }

        let apply = |change| {
            sink(&ctx, update_cache(&ctx, change));
            if matches!(kind, Kind::Job | Kind::Repository | Kind::ClusterRepository) {
                crate::jobs::driver::limits::grant_free_slots(&ctx);
            }
        };

        let events = watch::stream::<K>(ctx.client.clone(), (), config, &ctx.events, &ctx.leadership);
        let mut events = read_ahead(events);
        while let Some(event) = events.recv().await {
            // First, so that a reconcile finds the user of each change in the cache.
            if let Ok(event @ (Event::InitApply(object) | Event::Apply(object) | Event::Delete(object))) =
                &event
            {
                let is_gone = matches!(event, Event::Delete(_));
                confirm_requests(&ctx, kind, &K::kind(&()), object.meta(), is_gone);
            }

            match event {
                Ok(Event::Init) => apply(Change::ListBegins(kind)),
                Ok(Event::InitDone) => apply(Change::ListEnds(kind)),
                Ok(Event::InitApply(Decoded(Ok(mut object))) | Event::Apply(Decoded(Ok(mut object)))) => {
                    foreign_writes::trim_managed_fields(object.meta_mut(), ctx.clock.now());
                    apply(Change::Set(observe(Box::new(object))));
                }
                Ok(Event::InitApply(undecodable) | Event::Apply(undecodable)) => {
                    apply(Change::Unreadable(kind, Box::new(undecodable.meta().clone())))
                }
                Ok(Event::Delete(Decoded(Ok(object)))) => apply(Change::Gone(observe(Box::new(object)))),
                Ok(Event::Delete(undecodable)) => {
                    apply(Change::GoneUnreadable(kind, ObjectKey::of(&undecodable)))
                }
                Err(error) => {
                    if watch::status_code(&error) == Some(404) && crd_is_missing::<K>(&ctx).await {
                        // After a partial uninstall, the remaining kinds must still sync.
                        tracing::info!(?kind, "the CRD is not installed; treating the kind as empty");
                        apply(Change::ListBegins(kind));
                        apply(Change::ListEnds(kind));
                    } else {
                        tracing::warn!(?kind, %error, "watch failed; retrying");
                    }
                }
            }
        }
    }
}

/// Polls `events` in a separate task, so that the API server prepares the next page of a list while this page is being
/// cached. The task ends when the receiver is dropped. The task retries a failed watch with backoff, regardless of
/// how often the caller reads from the channel. If the task panics, the channel closes and the supervised caller ends.
fn read_ahead<T: Send + 'static>(mut events: BoxStream<'static, T>) -> mpsc::Receiver<T> {
    const PAGE_SIZE: usize = 500;
    let (sender, receiver) = mpsc::channel(PAGE_SIZE);
    tokio::spawn(async move {
        let forward = async {
            while let Some(event) = events.next().await
                && sender.send(event).await.is_ok()
            {}
        };
        tokio::select! {
            () = forward => {}
            () = sender.closed() => {}
        }
    });
    receiver
}

/// Confirms and logs the users' requests that a watched object shows to have succeeded.
fn confirm_requests(ctx: &Context, kind: Kind, kind_name: &str, metadata: &ObjectMeta, is_gone: bool) {
    let is_deleted = is_gone || metadata.deletion_timestamp.is_some();
    let name = metadata.name.as_deref().unwrap_or_default();
    let now = ctx.clock.now();

    for (change, user) in ctx.audit.confirm(metadata, is_deleted, now) {
        if kind == Kind::Namespace
            && ctx
                .cache
                .iter_snapshots([Term::Namespace(name)].into())
                .next()
                .is_none()
        {
            continue;
        }
        let request = match change {
            audit::Change::Delete => "delete",
            audit::Change::Annotate(key, _) => key.rsplit('/').next().unwrap_or(key),
        };
        let (user, namespace) = (
            user.as_deref().unwrap_or(audit::UNKNOWN),
            metadata.namespace.as_deref(),
        );
        tracing::info!(
            action = "request",
            user,
            request,
            kind = kind_name,
            namespace,
            name,
            "audit"
        );
    }

    let owners = [
        (Kind::Schedule, DeletedKind::SnapshotSchedule),
        (Kind::Policy, DeletedKind::SnapshotPolicy),
        (Kind::Namespace, DeletedKind::Namespace),
    ];
    if is_deleted && let Some((_, owner)) = owners.into_iter().find(|(watched, _)| *watched == kind) {
        ctx.audit.owner_deleted(owner, metadata, now);
    }
}

/// Applies a change to the cache, then tells quota accounting if Snapshots were affected.
fn update_cache(ctx: &Context, change: Change) -> BTreeSet<Dirty> {
    let relisted = matches!(change, Change::ListEnds(Kind::Snapshot));
    let mut key = None;
    if let Change::Set(Observed::Snapshot(view)) | Change::Gone(Observed::Snapshot(view)) = &change {
        key = Some(view.key());
    }
    if let Change::Set(Observed::DeletedSnapshot(entry)) = &change {
        key = Some(ObjectKey::new(
            &entry.spec.snapshot.namespace,
            &entry.spec.snapshot.name,
        ));
    }

    let dirty = ctx.cache.apply(change, ctx.clock.now());
    if let Some(quota) = ctx.quota.get() {
        if let Some(key) = &key {
            quota.changed(&key.namespace, &key.name);
        } else if relisted {
            quota.relisted();
        }
    }
    dirty
}

/// A 404 on the list is not enough, because a newly installed CRD is not served immediately.
async fn crd_is_missing<K: Object<DynamicType = ()>>(ctx: &Context) -> bool {
    let api: Api<PartialObjectMeta<CustomResourceDefinition>> = Api::all(ctx.client.clone());
    let name = format!("{}.{}", K::plural(&()), names::GROUP);
    K::group(&()) == names::GROUP && matches!(read::find(&api, &name).await, Ok(None))
}
