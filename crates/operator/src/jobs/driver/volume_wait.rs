//! Finds out from events and PVCs whether a pending pod waits for a slow copy or cannot mount a volume.
//! The pod's own status shows neither.

use super::events;
use super::live_mount;
use super::output::NoResult;
use crate::cache::keys::ObjectKey;
use crate::cache::views::JobView;
use crate::context::{Context, Error};
use crate::jobs::central;
use crate::jobs::pod::{TARGET_VOLUME, source};
use crate::jobs::volumes::{cache_volume, staging};
use holdfast_api::drivers::{self, Fact};
use holdfast_api::mounts::{self, FAILED_ATTACH, FAILED_MOUNT, LostDisk, message, quote, reason};
use holdfast_api::names;
use holdfast_api::policy::CopyMethod;
use holdfast_runtime::read;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Event, PersistentVolume, PersistentVolumeClaim, Pod};
use kube::api::Api;
use kube::{Resource, ResourceExt as _};
use serde_json::json;

/// The gRPC codes after which Kubernetes' CSI provisioner assumes that the driver continues in the background.
const UNFINISHED_CODES: [&str; 4] = ["Aborted", "DeadlineExceeded", "Unavailable", "Canceled"];
/// A StorageClass can name a Secret after each PVC, such as the key of an encrypted Longhorn volume.
const COPY_LACKS_SECRET: &str = "If the StorageClass names a Secret after each PVC, the temporary copy has none. Set \
    staging.storageClassName in the SnapshotPolicy to a class that names the source's Secret, or set copyMethod: Direct";

/// A volume that Kubernetes cannot attach or mount.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the pod cannot mount a volume ({event}). {remedy}")]
pub struct MountFailure {
    event: String,
    remedy: String,
    /// Set if the volume is the Job's source or target, and an application's pod has mounted it on the same node.
    pub shared: Option<DataVolume>,
}

/// What a Job does with the PVC that holds an application's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DataVolume {
    /// A backup reads it.
    Source {
        /// Whether the node mounts it read-only.
        read_only: bool,
    },
    /// A restore writes or checks it.
    Target,
}

/// What the volumes of a pending pod reveal.
#[derive(Debug, Default)]
pub(super) struct VolumeWait {
    /// `None` if no volume is known to delay the pod.
    pub cause: Option<NoResult>,
    /// When the driver finished the temporary copy, if the pod has one.
    pub copied_at: Option<Timestamp>,
}

/// A pod's source or target.
struct Claim {
    role: DataVolume,
    pvc: PersistentVolumeClaim,
}

impl Claim {
    async fn of(ctx: &Context, job: &JobView, pod: &Pod) -> Result<Option<Self>, Error> {
        let volumes = pod.spec.as_ref().and_then(|spec| spec.volumes.as_deref());
        for volume in volumes.unwrap_or_default() {
            let Some(reference) = &volume.persistent_volume_claim else {
                continue;
            };
            let role = match volume.name.as_str() {
                source::VOLUME => DataVolume::Source {
                    read_only: reference.read_only == Some(true),
                },
                TARGET_VOLUME => DataVolume::Target,
                _ => continue,
            };

            let api = ctx.api::<PersistentVolumeClaim>(&job.key().namespace);
            let pvc = read::find(&api, &reference.claim_name).await?;
            return Ok(pvc.map(|pvc| Self { role, pvc }));
        }
        Ok(None)
    }

    fn is_copy(&self) -> bool {
        staging::is_copy_name(&self.pvc.name_any())
    }

    /// Whether the operator created the PVC for this Job.
    fn is_temporary(&self) -> bool {
        let manager = self.pvc.labels().get(names::MANAGED_BY_LABEL);
        self.is_copy() || manager.is_some_and(|manager| manager == names::MANAGED_BY)
    }

    fn volume(&self) -> Option<&str> {
        self.pvc.spec.as_ref()?.volume_name.as_deref()
    }

    fn is_subject_of(&self, event: &Event) -> bool {
        self.volume()
            .is_some_and(|name| mounts::names_volume(event, name))
    }

    /// Some drivers bind a PVC at once, and postpone the attachment until they have copied the data.
    fn is_postponed_by(&self, event: &Event) -> bool {
        reason(event) == FAILED_ATTACH && self.is_subject_of(event) && has_code(event, "Aborted")
    }
}

/// Reads why the pending `pod` of a Job waits for its volumes. Changes nothing.
pub(super) async fn observe(ctx: &Context, job: &JobView, pod: &Pod) -> Result<VolumeWait, Error> {
    let claim = Claim::of(ctx, job, pod).await?;
    let events = events::about(ctx, pod).await?;
    let failure = current_failure(&events);
    let mut wait = VolumeWait::default();

    if let Some(copy) = claim.as_ref().filter(|claim| claim.is_copy()) {
        let Some(volume) = copy.volume() else {
            wait.cause = provisioning(ctx, &copy.pvc).await?;
            return Ok(wait);
        };
        if let Some(event) = failure.filter(|event| copy.is_postponed_by(event)) {
            wait.cause = Some(NoResult::Copying(quote(event)));
            return Ok(wait);
        }

        let volume = read::find(&Api::<PersistentVolume>::all(ctx.client.clone()), volume).await?;
        let provisioned_at = volume
            .and_then(|volume| volume.creation_timestamp())
            .map(|time| time.0);
        let last_postponed = events.iter().rfind(|event| copy.is_postponed_by(event));
        wait.copied_at = provisioned_at.max(last_postponed.and_then(mounts::time));
    }

    if let Some(unbound) = claim.as_ref().filter(|claim| claim.volume().is_none()) {
        wait.cause = provisioning_error(ctx, &unbound.pvc)
            .await?
            .map(NoResult::Pending);
    } else if let Some(event) = failure {
        let subject = claim.as_ref().filter(|claim| claim.is_subject_of(event));
        let failure = explain(ctx, job, pod, event, subject).await?;
        wait.cause = Some(NoResult::MountFailed(Box::new(failure)));
    }
    Ok(wait)
}

/// Quotes the newest `ProvisioningFailed` event of a PVC, if there is one.
pub(crate) async fn provisioning_error(ctx: &Context, pvc: &impl Resource) -> Result<Option<String>, Error> {
    Ok(provisioning_failures(ctx, pvc).await?.last().map(quote))
}

async fn provisioning_failures(ctx: &Context, pvc: &impl Resource) -> Result<Vec<Event>, Error> {
    let mut failures = events::about(ctx, pvc).await?;
    failures.retain(|event| reason(event) == "ProvisioningFailed");
    Ok(failures)
}

/// The state of a copy that has no volume. `None` if the driver has not been asked yet, as for an unschedulable pod.
async fn provisioning(ctx: &Context, pvc: &PersistentVolumeClaim) -> Result<Option<NoResult>, Error> {
    let driver = drivers::provisioner(pvc);
    if driver.is_empty() {
        return Ok(None);
    }

    let errors = provisioning_failures(ctx, pvc).await?;
    let queues_copies = drivers::facts(driver).contains(&Fact::QueuesCopies);
    let is_unfinished = |event| {
        UNFINISHED_CODES.iter().any(|code| has_code(event, code))
            || (queues_copies && has_code(event, "ResourceExhausted"))
    };

    // Any recent sign of progress counts, so that one temporary error does not discard hours of copying.
    Ok(Some(match errors.last() {
        None => NoResult::Copying(format!("PVC {} is pending", pvc.name_any())),
        Some(newest) if errors.iter().any(is_unfinished) => NoResult::Copying(quote(newest)),
        Some(newest) if names_secret(newest) => {
            NoResult::Pending(format!("{}. {COPY_LACKS_SECRET}", quote(newest)))
        }
        Some(newest) => NoResult::Pending(quote(newest)),
    }))
}

/// The newest failure to attach or mount a volume, unless the pod has overcome it. `events` are sorted by time.
fn current_failure(events: &[Event]) -> Option<&Event> {
    // Prefer a volume's own error to the kubelet's summary, which says only that it timed out.
    mounts::current_failures(events)
        .into_iter()
        .max_by_key(|event| mounts::volume(event).is_some())
}

/// Adds the remedy to a failure. `subject` is set if the event is about the Job's source or target.
async fn explain(
    ctx: &Context,
    job: &JobView,
    pod: &Pod,
    event: &Event,
    subject: Option<&Claim>,
) -> Result<MountFailure, Error> {
    let namespace = job.key().namespace;
    let mut failure = MountFailure {
        event: quote(event),
        remedy: "Fix that cause in the volume, its server or its CSI driver".to_owned(),
        shared: None,
    };

    let Some(claim) = subject else {
        if central::is_central(ctx, job) {
            // The event can describe the repository's storage, which central movers keep from tenants.
            reason(event).clone_into(&mut failure.event);
            failure.remedy =
                format!("An administrator finds the cause with `kubectl get events -n {namespace}`");
        }
        return Ok(failure);
    };

    let pvc = claim.pvc.name_any();
    if reason(event) == FAILED_MOUNT && live_mount::is_shared(ctx, pod, &pvc).await? {
        failure.remedy = remedy_for_shared(ctx, job, claim);
        failure.shared = Some(claim.role);
    } else if claim.is_copy() && names_secret(event) {
        COPY_LACKS_SECRET.clone_into(&mut failure.remedy);
    } else if !claim.is_temporary()
        && let Some(disk) = LostDisk::of(&claim.pvc)
    {
        failure.remedy = format!("{}. {disk}", failure.remedy);
    }
    Ok(failure)
}

/// Each driver words its refusal differently, so the remedy covers every rule that may be the cause.
fn remedy_for_shared(ctx: &Context, job: &JobView, claim: &Claim) -> String {
    let pvc = claim.pvc.name_any();
    let one_pod = format!("If the storage lets only one pod mount PVC {pvc}");

    match claim.role {
        DataVolume::Target => format!("{one_pod}, stop the application first"),
        DataVolume::Source { read_only: false } => {
            format!("{one_pod}, set copyMethod: Snapshot in the SnapshotPolicy and remove readOnly: false")
        }
        DataVolume::Source { read_only: true } => {
            let use_copy = format!("{one_pod}, set copyMethod: Snapshot in the SnapshotPolicy");
            let Some(command) = writable_source_command(ctx, job, &pvc) else {
                return use_copy;
            };
            format!(
                "{use_copy}. If it refuses only a second, read-only mount, run `{command}`. Backups still cannot write \
                 to the volume then, but on nodes with SELinux the mount relabels the files"
            )
        }
    }
}

/// The command that sets `readOnly: false` for `pvc` in the policy of a backup Job. It also removes the policy's cache if
/// that needs an `fsGroup`.
fn writable_source_command(ctx: &Context, job: &JobView, pvc: &str) -> Option<String> {
    let snapshot = ObjectKey::new(job.key().namespace, job.annotation(names::JOB_OWNER)?);
    let key = ctx.cache.snapshot(&snapshot)?.policy()?;
    let policy = ctx.cache.policy(&key)?;
    if policy.spec.copy_method != CopyMethod::Direct {
        return None;
    }

    let mut sources = policy.spec.sources.iter();
    let named = sources.position(|source| source.pvc.iter().any(|named| named.name == pvc));
    let index = named.or_else(|| ctx.cache.selector_of(&policy, pvc))?;
    let mut patch =
        vec![json!({ "op": "add", "path": format!("/spec/sources/{index}/readOnly"), "value": false })];

    if let Some(mover) = &policy.spec.mover
        && mover.own.cache.as_ref().is_some_and(cache_volume::is_on_pvc)
        && !mover.requests_privileges()
    {
        patch.push(json!({ "op": "remove", "path": "/spec/mover/cache" }));
    }

    Some(format!(
        "kubectl patch kopiasp {} -n {} --field-manager={} --type=json -p '{}'",
        key.name,
        key.namespace,
        names::CLI_FIELD_MANAGER,
        json!(patch)
    ))
}

fn has_code(event: &Event, grpc_code: &str) -> bool {
    message(event).contains(&format!("code = {grpc_code}"))
}

fn names_secret(event: &Event) -> bool {
    message(event).contains("secret")
}
