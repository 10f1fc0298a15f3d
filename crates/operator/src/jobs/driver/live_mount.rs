//! Keeps a mover's mount of the application's own volume from harming the application
//! (`docs/design/backups.md#refused-mounts`).
//!
//! Some drivers mount the device for each pod. They refuse a read-only mount beside a writable one, and give a read-only
//! file system to an application that starts during a read-only mount.

use crate::cache::views::SnapshotView;
use crate::context::{Context, Error};
use crate::jobs::pod::application::phase;
use crate::jobs::pod::source;
use crate::jobs::volumes::staging::is_copy_name;
use crate::jobs::{BackupVolume, StartError, Workloads, blocked};
use crate::provenance::read_volume;
use holdfast_api::conditions::{self, SOURCE_PVC_AVAILABLE};
use holdfast_api::workload::volumes_of;
use holdfast_core::reasons::Reason;
use holdfast_runtime::read;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, PersistentVolumeClaimVolumeSource, Pod};
use kube::ResourceExt as _;

/// A backup pod whose source is the application's own PVC.
pub(super) struct LiveMount<'a> {
    pod: &'a Pod,
    claim: &'a PersistentVolumeClaimVolumeSource,
}

impl<'a> LiveMount<'a> {
    /// `None` if the pod reads a copy, or is not a backup pod.
    pub(super) fn of(pod: &'a Pod) -> Option<Self> {
        let volumes = pod.spec.as_ref()?.volumes.as_ref()?;
        let volume = volumes.iter().find(|volume| volume.name == source::VOLUME)?;
        let claim = volume.persistent_volume_claim.as_ref()?;

        (!is_copy_name(&claim.claim_name)).then_some(Self { pod, claim })
    }

    /// Whether an application that starts during this mount, which has succeeded, may get a read-only file system.
    pub(super) async fn may_block_writes(&self, ctx: &Context) -> Result<bool, Error> {
        if self.claim.read_only != Some(true) {
            return Ok(false);
        }

        let namespace = self.pod.namespace().unwrap_or_default();
        let workloads = Workloads::of(&ctx.client, &namespace);
        let users = running_users(&workloads, &self.claim.claim_name).await?;
        if users
            .iter()
            .any(|user| node(user) == node(self.pod) && self.follows_writable_mount(user))
        {
            return Ok(false);
        }

        let claims = ctx.api::<PersistentVolumeClaim>(&namespace);
        let claim = read::find(&claims, &self.claim.claim_name)
            .await?
            .unwrap_or_default();
        let volume = read_volume(ctx, &claim).await?.and_then(|volume| volume.spec);
        Ok(volume.is_none_or(|volume| volume.host_path.is_none() && volume.nfs.is_none()))
    }

    /// Whether `user` had mounted the PVC writable before the backup pod was created.
    fn follows_writable_mount(&self, user: &Pod) -> bool {
        let is_writable = claims(user, &self.claim.claim_name).any(|claim| claim.read_only != Some(true));
        let times = running_since(user).zip(self.pod.creation_timestamp());

        is_writable && times.is_some_and(|(started, created)| started <= created.0)
    }
}

/// Whether a pod of the application has mounted `pvc` on the node of `mover`. That includes a pod that is starting or
/// terminating, because a restart is when a waiting mover would take the volume.
pub(super) async fn is_shared(ctx: &Context, mover: &Pod, pvc: &str) -> Result<bool, Error> {
    let pods = ctx.api::<Pod>(&mover.namespace().unwrap_or_default());

    let mut users = read::list_non_mover_pods(&pods).await?;
    users.retain(|user| node(user) == node(mover) && claims(user, pvc).next().is_some());
    Ok(users
        .iter()
        .any(|user| phase(user) == "Running" || runs_init_container(user)))
}

/// Checks that the retry of a refused read-only mount cannot take the volume while the application restarts.
///
/// # Errors
/// [`StartError::Blocked`] until a running pod uses the PVC again, or the policy asks for another mount.
pub(crate) async fn check_retry(
    view: &SnapshotView,
    source: &BackupVolume,
    workloads: &Workloads,
) -> Result<(), StartError> {
    let BackupVolume::Direct { pvc, read_only: true } = source else {
        return Ok(());
    };
    let Some(refusal) = last_refusal(view) else {
        return Ok(());
    };
    if view.is_safety_backup() || !running_users(workloads, pvc).await?.is_empty() {
        return Ok(());
    }

    let message = format!(
        "{refusal} The retry waits until the application runs again or the policy changes, because an application \
         that starts during this backup could get a read-only file system. To back up the stopped application, delete \
         this Snapshot and take a new backup."
    );
    Err(blocked(Reason::PodNotStarted, message))
}

/// The message of the last attempt, if the node refused its mount.
fn last_refusal(view: &SnapshotView) -> Option<&str> {
    let available = conditions::get(&view.status.as_ref()?.conditions, SOURCE_PVC_AVAILABLE)?;
    (available.reason == Reason::PodNotStarted).then_some(available.message.as_str())
}

async fn running_users<'w>(workloads: &'w Workloads, pvc: &str) -> Result<Vec<&'w Pod>, Error> {
    let pods = workloads.pods().await?.iter();
    Ok(pods
        .filter(|pod| phase(pod) == "Running" && claims(pod, pvc).next().is_some())
        .collect())
}

fn claims<'a>(pod: &'a Pod, pvc: &'a str) -> impl Iterator<Item = &'a PersistentVolumeClaimVolumeSource> {
    let volumes = pod.spec.iter().flat_map(move |spec| volumes_of(spec, pvc));
    volumes.filter_map(|volume| volume.persistent_volume_claim.as_ref())
}

fn runs_init_container(pod: &Pod) -> bool {
    let containers = pod
        .status
        .iter()
        .flat_map(|status| status.init_container_statuses.iter().flatten());
    containers
        .flat_map(|container| &container.state)
        .any(|state| state.running.is_some())
}

fn node(pod: &Pod) -> Option<&str> {
    pod.spec.as_ref()?.node_name.as_deref()
}

/// When the first of the pod's running containers started. The kubelet had mounted every volume by then.
fn running_since(pod: &Pod) -> Option<Timestamp> {
    let containers = pod.status.as_ref()?.container_statuses.iter().flatten();
    containers
        .filter_map(|container| container.state.as_ref()?.running.as_ref()?.started_at.as_ref())
        .map(|time| time.0)
        .min()
}
