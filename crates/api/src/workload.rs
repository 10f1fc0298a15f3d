//! Kubernetes' rules for workloads that both the operator and the plugin apply.

use crate::restore::RecordedUser;
use crate::{Restore, names};
use holdfast_core::restore::FileAccess;
use k8s_openapi::api::core::v1::{Container, PersistentVolumeClaim, Pod, PodSpec, PodStatus, Volume};
use kube::Resource as _;
use kube::core::ObjectMeta;
use std::collections::{BTreeMap, BTreeSet};

/// Returns the user and groups of a container of `pod`. The container's security context overrides the pod's.
///
/// A user or group that only the image sets is read from `status`, if the container runtime reports it. Without
/// `status`, the result has only the IDs that the manifest sets.
#[must_use]
pub fn container_user(pod: &PodSpec, container: &Container, status: Option<&PodStatus>) -> RecordedUser {
    let shared = pod.security_context.clone().unwrap_or_default();
    let context = container.security_context.as_ref();
    let statuses = status.and_then(|status| status.container_statuses.as_ref());
    let status = statuses.and_then(|all| all.iter().find(|status| status.name == container.name));
    let actual = status.and_then(|status| status.user.as_ref()?.linux.as_ref());

    let uid = context
        .and_then(|context| context.run_as_user)
        .or(shared.run_as_user);
    let gid = context
        .and_then(|context| context.run_as_group)
        .or(shared.run_as_group);

    RecordedUser {
        uid: uid.or(actual.map(|user| user.uid)),
        gid: gid.or(actual.map(|user| user.gid)),
        fs_group: shared.fs_group,
        supplemental_groups: shared.supplemental_groups.unwrap_or_default(),
    }
}

/// Returns how the containers that mount `pvc` for writing get access to its files, or `None` if there are none.
#[must_use]
pub fn file_access<'a>(
    pods: impl IntoIterator<Item = (&'a PodSpec, Option<&'a PodStatus>)>,
    pvc: &str,
) -> Option<FileAccess> {
    let mut users = BTreeSet::new();
    let mut has_root = false;
    for (pod, status) in pods {
        let regular = pod.containers.iter().map(|container| (container, Lifetime::Pod));
        let init = pod
            .init_containers
            .iter()
            .flatten()
            .map(|container| (container, Lifetime::of_init_container(container)));

        for (container, lifetime) in regular.chain(init) {
            if !writes(pod, container, pvc) {
                continue;
            }
            match container_user(pod, container, status).uid {
                Some(uid) if uid > 0 => {
                    users.insert(uid);
                }
                // An init container that only changes owners needs no access to the contents.
                Some(_) | None if lifetime == Lifetime::Init || !is_confined_root(pod, container) => {
                    has_root = true
                }
                Some(_) | None => return Some(FileAccess::ByOwner),
            }
        }
    }

    match users.len() {
        0 | 1 if has_root => Some(FileAccess::Root),
        0 => None,
        1 => Some(FileAccess::OneUser),
        _ => Some(FileAccess::ByOwner),
    }
}

/// How long a container runs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Lifetime {
    /// Until the application starts.
    Init,
    /// As long as the pod. Includes sidecars, which are init containers with a restart policy.
    Pod,
}

impl Lifetime {
    fn of_init_container(container: &Container) -> Self {
        match container.restart_policy {
            Some(_) => Self::Pod,
            None => Self::Init,
        }
    }
}

/// The pod's volumes that refer to the PVC named `pvc`.
pub fn volumes_of<'a>(pod: &'a PodSpec, pvc: &'a str) -> impl Iterator<Item = &'a Volume> {
    pod.volumes.iter().flatten().filter(move |volume| {
        let mut claims = volume.persistent_volume_claim.iter();
        claims.any(|claim| claim.claim_name == pvc)
    })
}

/// Whether the pod has the PVC named `pvc` as a volume.
#[must_use]
pub fn uses_pvc(pod: &PodSpec, pvc: &str) -> bool {
    volumes_of(pod, pvc).next().is_some()
}

fn writes(pod: &PodSpec, container: &Container, pvc: &str) -> bool {
    volumes_of(pod, pvc).any(|volume| {
        let mut claims = volume.persistent_volume_claim.iter();
        let mut mounts = container.volume_mounts.iter().flatten();
        claims.any(|claim| claim.read_only != Some(true))
            && mounts.any(|mount| mount.name == volume.name && mount.read_only != Some(true))
    })
}

/// Whether the container may run as root, but without the capability that overrides file permissions.
fn is_confined_root(pod: &PodSpec, container: &Container) -> bool {
    let context = container.security_context.clone().unwrap_or_default();
    let shared = pod.security_context.as_ref().and_then(|pod| pod.run_as_non_root);
    let capabilities = context.capabilities.unwrap_or_default();

    context.run_as_non_root.or(shared) != Some(true)
        && context.privileged != Some(true)
        && has_dac_override(capabilities.drop)
        && !has_dac_override(capabilities.add)
}

fn has_dac_override(capabilities: Option<Vec<String>>) -> bool {
    let mut all = capabilities.into_iter().flatten().map(|name| name.to_uppercase());
    all.any(|name| matches!(name.trim_start_matches("CAP_"), "ALL" | "DAC_OVERRIDE"))
}

/// Whether the PVC has `volumeMode: Block`.
#[must_use]
pub fn is_block(pvc: &PersistentVolumeClaim) -> bool {
    pvc.spec.as_ref().and_then(|spec| spec.volume_mode.as_deref()) == Some("Block")
}

/// Whether a StatefulSet creates `pvc` from its claim template `template`. Such a PVC is named
/// `TEMPLATE-STATEFULSET-ORDINAL`.
#[must_use]
pub fn is_from_claim_template(pvc: &str, template: &str, stateful_set: &str) -> bool {
    let ordinal = pvc.strip_prefix(&format!("{template}-{stateful_set}-"));
    ordinal.is_some_and(|ordinal| ordinal.parse::<u32>().is_ok())
}

/// The PVC's labels, or `None` if it is terminating, ephemeral, or one of Holdfast's temporary or cache volumes.
#[must_use]
pub fn selectable(pvc: &ObjectMeta) -> Option<BTreeMap<String, String>> {
    let labels = pvc.labels.clone().unwrap_or_default();
    let is_ours = labels
        .get(names::MANAGED_BY_LABEL)
        .is_some_and(|by| by == names::MANAGED_BY);
    let mut owners = pvc.owner_references.iter().flatten();
    let is_temporary = owners.any(|owner| is_ours || owner.kind == Pod::kind(&()));
    (!is_temporary && pvc.deletion_timestamp.is_none()).then_some(labels)
}

/// The name of the Restore in the PVC's own namespace that `spec.dataSourceRef` refers to.
#[must_use]
pub fn populator(pvc: &PersistentVolumeClaim) -> Option<&str> {
    let source = pvc.spec.as_ref()?.data_source_ref.as_ref()?;
    let is_restore = source.api_group.as_deref() == Some(names::GROUP) && source.kind == Restore::kind(&());
    let is_local = source.namespace.as_deref().is_none_or(str::is_empty);
    (is_restore && is_local).then_some(source.name.as_str())
}

/// Whether a provisioner created the volume for this PVC, and not for a populator's temporary PVC. Provisioners name a
/// volume after its PVC's UID.
#[must_use]
pub fn was_provisioned_directly(pvc: &PersistentVolumeClaim) -> bool {
    let volume = pvc.spec.as_ref().and_then(|spec| spec.volume_name.as_ref());
    volume
        .zip(pvc.metadata.uid.as_ref())
        .is_some_and(|(volume, uid)| volume.ends_with(&format!("-{uid}")))
}

/// The UID of the Restore that created the PVC, according to its annotation.
#[must_use]
pub fn created_by_restore(pvc: &PersistentVolumeClaim) -> Option<&str> {
    let annotations = pvc.metadata.annotations.as_ref()?;
    annotations.get(names::CREATED_BY_RESTORE).map(String::as_str)
}
