//! Creates the PVC that keeps kopia's cache between Jobs, and deletes that PVC if it keeps a pod from starting or takes the
//! quota for a backup's copy (`docs/design/movers.md#persistent-cache`).

use super::cache_volume::{VOLUME, empty_dir, pvc_name, pvc_spec, replaces};
use super::{shared, staging};
use crate::cache::keys::ObjectKey;
use crate::context::{Context, Error};
use crate::jobs::driver::events;
use crate::jobs::driver::output::pods;
use crate::jobs::pod::application::phase;
use crate::jobs::pod::colocation::SELECTED_NODE;
use crate::jobs::{Blocked, Mover, MoverJob, Owner, StartError, blocked, managed_metadata};
use holdfast_api::mover::MoverCache;
use holdfast_api::workload::uses_pvc;
use holdfast_api::{mounts, names};
use holdfast_core::reasons::Reason;
use holdfast_protocol::metadata::BackupMetadata;
use holdfast_protocol::work::Operation;
use holdfast_runtime::read::{find, list};
use holdfast_runtime::write::WriteError;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, PodTemplateSpec, Volume};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt as _;
use kube::api::{Api, ListParams, PropagationPolicy};
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};

/// How long a pod waits for its cache to be provisioned, attached and mounted.
const MOUNT_TIMEOUT: SignedDuration = SignedDuration::from_mins(1);
/// How long a cache is skipped.
const SKIPPED_FOR: SignedDuration = SignedDuration::from_hours(24);

/// The Jobs that run without their persistent cache, and since when. A restart of the operator forgets them, which costs
/// each at most one more attempt with the cache.
#[derive(Debug, Default)]
pub struct SkippedCaches(Mutex<HashMap<Scope, Timestamp>>);

#[derive(Debug, PartialEq, Eq, Hash)]
enum Scope {
    /// The Jobs of the Snapshot or Maintenance with this UID.
    Owner(String),
    /// All Jobs that would mount the PVC with this name, which has a hash of its owner's UID.
    Pvc(String),
}

impl SkippedCaches {
    fn add(&self, scope: Scope, now: Timestamp) {
        let mut all = self.0.lock();
        all.retain(|_, since| now.duration_since(*since) < SKIPPED_FOR);
        all.insert(scope, now);
    }

    fn has(&self, scope: &Scope, now: Timestamp) -> bool {
        let since = self.0.lock().get(scope).copied();
        since.is_some_and(|since| now.duration_since(since) < SKIPPED_FOR)
    }
}

/// Creates the persistent cache PVC if the mover needs one. If the cache cannot have a PVC, persistent or ephemeral,
/// `template` gets an `emptyDir` instead.
pub(crate) async fn provide(
    ctx: &Context,
    mover: &Mover,
    template: &mut PodTemplateSpec,
) -> Result<(), Error> {
    let Some(cache) = mover.cache() else {
        return Ok(());
    };

    let has_pvc = match pvc_name(mover).zip(mover.cache_owner.as_ref()) {
        Some((name, owner)) => {
            let known = ctx.cache.pvc(&ObjectKey::new(&owner.key.namespace, &name));
            let has_pvc = Box::pin(provide_pvc(ctx, mover, cache, name, owner)).await?;
            if has_pvc && known.is_none_or(|pvc| !pvc.is_bound) {
                avoid_fs_group(mover, template);
            }
            has_pvc
        }
        // No Job runs the web UI, so nothing would check its volume.
        None if matches!(mover.document.operation, Operation::Serve { .. }) => false,
        None => cache.storage_class_name.is_some() && has_safe_class(ctx, mover).await?,
    };

    let mut volumes = template
        .spec
        .iter_mut()
        .flat_map(|spec| spec.volumes.iter_mut().flatten());
    if !has_pvc && let Some(volume) = volumes.find(|volume| volume.name == VOLUME) {
        // The replacement avoids the cache's StorageClass, which may be the obstacle.
        *volume = Volume {
            name: VOLUME.to_owned(),
            ..empty_dir(cache.capacity.clone())
        };
    }
    Ok(())
}

/// Keeps the kubelet from changing the groups and modes in a new volume, whose files may be an application's. If the mover
/// then cannot write to it, only the next Job fills the cache. A temporary copy may be readable only with the `fsGroup`.
fn avoid_fs_group(mover: &Mover, template: &mut PodTemplateSpec) {
    let pod = template
        .spec
        .as_mut()
        .and_then(|pod| pod.security_context.as_mut());
    if let Some(pod) = pod
        && !mover
            .source
            .iter()
            .any(|source| staging::is_copy_name(&source.pvc))
        && let Some(group) = pod.fs_group.take()
    {
        pod.supplemental_groups.get_or_insert_default().push(group);
    }
}

/// Whether a new cache PVC gets a directory of its own. Publishes an event otherwise.
async fn has_safe_class(ctx: &Context, mover: &Mover) -> Result<bool, Error> {
    let class = mover
        .cache()
        .and_then(|cache| cache.storage_class_name.as_deref());
    let remedy = "The Job runs without a cache PVC. Set cache.storageClassName in the mover settings to another class.";
    match shared::check_class(
        ctx,
        &mover.key().namespace,
        class,
        shared::Purpose::Scratch,
        remedy,
    )
    .await
    {
        Ok(()) => Ok(true),
        Err(StartError::Blocked(Blocked { reason, message })) => {
            ctx.events.warn(&mover.owner, reason, &message, "FixSpec").await;
            Ok(false)
        }
        Err(StartError::Failed(error)) => Err(error),
    }
}

/// Returns whether the pod can use the PVC `name`, which is garbage-collected with its `owner`.
async fn provide_pvc(
    ctx: &Context,
    mover: &Mover,
    cache: &MoverCache,
    name: String,
    owner: &Owner,
) -> Result<bool, Error> {
    let mut metadata = managed_metadata(&owner.key.namespace, &name);
    mover.pod_labels().add_to(&mut metadata);
    metadata.owner_references = Some(vec![owner.reference()]);
    let annotations = metadata.annotations.insert(BTreeMap::new());
    annotations.insert(names::CACHE_CREATED_FOR.to_owned(), mover.owner.uid.clone());
    annotations.extend(source_pvc(mover).map(|source| (names::SOURCE_PVC.to_owned(), source)));
    let pvc = PersistentVolumeClaim {
        metadata,
        spec: Some(pvc_spec(cache)),
        status: None,
    };

    let scopes = [Scope::Owner(mover.owner.uid.clone()), Scope::Pvc(name)];
    let now = ctx.clock.now();
    let is_skipped = scopes.iter().any(|scope| ctx.skipped_caches.has(scope, now));
    Ok(!is_skipped && ensure_pvc(ctx, mover, &pvc).await?)
}

/// The name of the application's PVC, if the mover backs one up.
fn source_pvc(mover: &Mover) -> Option<String> {
    let Operation::Backup { items } = &mover.document.operation else {
        return None;
    };
    BackupMetadata::from_tags(&items.first()?.tags)?.pvc
}

/// Deletes the namespace's cache PVCs that match. Returns whether there are any, including those that are terminating.
async fn delete_caches(
    ctx: &Context,
    namespace: &str,
    matches: impl Fn(&PersistentVolumeClaim) -> bool,
) -> Result<bool, Error> {
    let api = ctx.api::<PersistentVolumeClaim>(namespace);
    let managed = format!("{}={}", names::MANAGED_BY_LABEL, names::MANAGED_BY);
    let mut caches = list(&api, &ListParams::default().labels(&managed)).await?;
    caches.retain(|pvc| pvc.name_any().starts_with(names::CACHE_PREFIX) && matches(pvc));

    for pvc in &caches {
        let key = ObjectKey::of(pvc);
        shared::keep_all(ctx, |claim| *claim == key).await?;
        let uid = pvc.uid().unwrap_or_default();
        ctx.writer
            .delete(&api, &pvc.name_any(), &uid, None, PropagationPolicy::Background)
            .await?;
    }
    Ok(!caches.is_empty())
}

/// Deletes the namespace's idle caches if `rejection` says that a PVC exceeds a ResourceQuota. Blocks until they are gone.
pub(crate) async fn free_quota(ctx: &Context, namespace: &str, rejection: &Error) -> Result<(), StartError> {
    let rejection = rejection.to_string();
    if !rejection.contains("persistentvolumeclaims") || !rejection.contains("exceeded quota") {
        return Ok(());
    }

    // A Job needs its cache until its result is recorded, which sets the TTL.
    let movers = ListParams::default().labels(names::OP_LABEL);
    let jobs: Vec<Job> = list(&ctx.api(namespace), &movers).await?;
    let specs = jobs.into_iter().filter_map(|job| job.spec);
    let unfinished = specs.filter(|job| job.ttl_seconds_after_finished.is_none());
    let pods: Vec<_> = unfinished.filter_map(|job| job.template.spec).collect();

    let is_idle = |pvc: &PersistentVolumeClaim| !pods.iter().any(|pod| uses_pvc(pod, &pvc.name_any()));
    if !delete_caches(ctx, namespace, is_idle).await? {
        return Ok(());
    }
    let message = "Waiting for the deletion of idle cache PVCs, to make room in the ResourceQuota.";
    Err(blocked(Reason::WaitingForVolume, message))
}

/// Creates the PVC unless it exists. Returns whether a new pod can refer to it.
async fn ensure_pvc(ctx: &Context, mover: &Mover, pvc: &PersistentVolumeClaim) -> Result<bool, Error> {
    let namespace = pvc.namespace().unwrap_or_default();
    let name = pvc.name_any();
    let api = ctx.api::<PersistentVolumeClaim>(&namespace);
    if let Some(existing) = find(&api, &name).await? {
        let key = ObjectKey::of(&existing);
        if ctx
            .cache
            .volumes(|volume| volume.claim == key && volume.is_kept)
            .is_empty()
        {
            return Ok(existing.metadata.deletion_timestamp.is_none());
        }
        // The PVC would keep an administrator from deleting its retained volume.
        delete_caches(ctx, &namespace, |cache| cache.name_any() == name).await?;
        return Ok(false);
    }
    if !has_safe_class(ctx, mover).await? {
        return Ok(false);
    }

    // Garbage collection would delete an unused cache only together with its owner.
    let is_unused = |old: &PersistentVolumeClaim| {
        let source = old.annotations().get(names::SOURCE_PVC);
        source.is_some_and(|source| ctx.cache.pvc(&ObjectKey::new(&namespace, source)).is_none())
            || replaces(&name, &old.name_any())
    };
    if let Err(error) = delete_caches(ctx, &namespace, is_unused).await {
        tracing::warn!(namespace, %error, "cannot delete the unused cache PVCs");
    }

    match ctx.writer.create(&api, pvc).await {
        Ok(_) | Err(WriteError::Conflict) => Ok(true),
        Err(error) => match Error::from(error) {
            error if error.is_rejection() => {
                tracing::warn!(namespace, pvc = name, %error, "cannot create a cache PVC; running without it");
                Ok(false)
            }
            error => Err(error),
        },
    }
}

/// Deletes the Job and its persistent cache if the cache keeps the pod from starting. Returns whether it did. The Job
/// that replaces it has no persistent cache.
pub(crate) async fn discard_if_unusable(ctx: &Context, job: &MoverJob) -> Result<bool, Error> {
    let now = ctx.clock.now();
    let is_starting = job.job.status.iter().any(|status| status.active > status.ready);
    if !is_starting || !job.is_past_startup(now) || job.awaits_copy() {
        return Ok(false);
    }

    let pods = pods(&ctx.client, &job.job).await?;
    let mut pending = pods.iter().filter(|pod| phase(pod) == "Pending");
    let Some((pod, name)) = pending.find_map(|pod| Some((pod, cache_of(pod)?))) else {
        return Ok(false);
    };

    let api = ctx.api::<PersistentVolumeClaim>(&job.job.key().namespace);
    let pvc = find(&api, name)
        .await?
        .filter(|pvc| pvc.metadata.deletion_timestamp.is_none());
    let cause = match &pvc {
        Some(pvc) => obstacle(ctx, pod, pvc).await?,
        None => Some("the PVC was deleted".to_owned()),
    };
    let Some(cause) = cause else {
        return Ok(false);
    };

    tracing::warn!(job = %job.job.key(), pvc = name, cause, "the cache keeps the pod from starting; running without it");
    let owner = job.job.label(names::OWNER_UID_LABEL).unwrap_or_default();
    let created_for = pvc
        .as_ref()
        .and_then(|pvc| pvc.annotations().get(names::CACHE_CREATED_FOR));
    // A PVC that fails its first backup has never worked, so the next one would probably fail too.
    let scope = if created_for.is_some_and(|uid| uid == owner) {
        Scope::Pvc(name.to_owned())
    } else {
        Scope::Owner(owner.to_owned())
    };
    ctx.skipped_caches.add(scope, now);

    if let Some(uid) = pvc.and_then(|pvc| pvc.uid()) {
        ctx.writer
            .delete(&api, name, &uid, None, PropagationPolicy::Background)
            .await?;
    }
    crate::jobs::delete(ctx, &job.job, PropagationPolicy::Foreground).await?;
    Ok(true)
}

/// The name of the pod's persistent cache PVC.
fn cache_of(pod: &Pod) -> Option<&str> {
    let mut volumes = pod.spec.as_ref()?.volumes.iter().flatten();
    let volume = volumes.find(|volume| volume.name == VOLUME)?;
    let name = volume.persistent_volume_claim.as_ref()?.claim_name.as_str();
    name.starts_with(names::CACHE_PREFIX).then_some(name)
}

fn age(object: &impl kube::Resource, now: Timestamp) -> SignedDuration {
    let created = object.creation_timestamp();
    created.map_or(SignedDuration::ZERO, |time| now.duration_since(time.0))
}

/// Why the cache `pvc` may be what the pending pod waits for. `None` if the pod waits for something else, because a new
/// Job would only repeat the wait and the hooks. Neither the scheduler nor the kubelet reports a structured cause.
async fn obstacle(ctx: &Context, pod: &Pod, pvc: &PersistentVolumeClaim) -> Result<Option<String>, Error> {
    let mut conditions = pod
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    let unscheduled = conditions.find(|c| c.type_ == "PodScheduled" && c.status == "False");
    let refusal = unscheduled.and_then(|c| c.message.as_deref()).unwrap_or_default();

    // The scheduler looks at no node while a PVC with immediate binding, such as the copy of the source, has no volume.
    let awaits_binding = refusal.contains("unbound immediate");
    if !awaits_binding && refusal.to_lowercase().contains("volume") {
        return Ok(Some(refusal.to_owned()));
    }

    let is_overdue = age(pod, ctx.clock.now()) >= MOUNT_TIMEOUT;
    let spec = pvc.spec.clone().unwrap_or_default();
    let cause = match (spec.volume_name, spec.storage_class_name) {
        (None, None) if awaits_binding => Some("the cluster has no default StorageClass".to_owned()),
        _ if !is_overdue => None,
        (Some(volume), _) => mount_failure(ctx, pod, &volume).await?,
        (None, class) => {
            // Such a cache gets its volume only once the pod fits on a node.
            let awaits_node = !pvc.annotations().contains_key(SELECTED_NODE)
                && waits_for_first_consumer(ctx, class.as_deref()).await?;
            (!awaits_node).then(|| "the PVC has no volume".to_owned())
        }
    };
    Ok(cause)
}

async fn waits_for_first_consumer(ctx: &Context, class: Option<&str>) -> Result<bool, Error> {
    let Some(class) = class.filter(|name| !name.is_empty()) else {
        return Ok(false);
    };
    let class = find(&Api::<StorageClass>::all(ctx.client.clone()), class).await?;
    Ok(class.is_some_and(|class| class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer")))
}

/// A warning about the pod that names the PersistentVolume, such as that another node has it attached.
async fn mount_failure(ctx: &Context, pod: &Pod, volume: &str) -> Result<Option<String>, Error> {
    let all = events::about(ctx, pod).await?;
    let quoted = format!("\"{volume}\"");

    Ok(all
        .iter()
        .filter(|event| event.type_.as_deref() == Some("Warning") && !mounts::is_resolved(event, &all))
        .filter_map(|event| event.message.clone())
        .find(|message| message.contains(&quoted)))
}
