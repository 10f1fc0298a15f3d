//! Kubernetes' rules for workloads that both the operator and the plugin apply.

use crate::restore::RecordedUser;
use k8s_openapi::api::core::v1::{Container, PersistentVolumeClaim, PodSpec, PodStatus};

/// Returns the user and groups of a container of `pod`. The container's security context overrides the pod's.
///
/// A user or group that only the image sets is read from `status`, if the container runtime reports it. Without
/// `status`, the result has only the IDs that the manifest sets.
#[must_use]
pub fn container_user(pod: &PodSpec, container: &Container, status: Option<&PodStatus>) -> RecordedUser {
    let shared = pod.security_context.clone().unwrap_or_default();
    let own = container.security_context.as_ref();
    let statuses = status.and_then(|status| status.container_statuses.as_ref());
    let status = statuses.and_then(|all| all.iter().find(|status| status.name == container.name));
    let actual = status.and_then(|status| status.user.as_ref()?.linux.as_ref());
    let uid = own.and_then(|own| own.run_as_user).or(shared.run_as_user);
    let gid = own.and_then(|own| own.run_as_group).or(shared.run_as_group);
    RecordedUser {
        uid: uid.or(actual.map(|user| user.uid)),
        gid: gid.or(actual.map(|user| user.gid)),
        fs_group: shared.fs_group,
        supplemental_groups: shared.supplemental_groups.unwrap_or_default(),
    }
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
