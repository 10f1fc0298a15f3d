//! Handles an `fsGroup` that a webhook or OpenShift adds to a pod with a writable source or target
//! (`docs/design/backups.md#source-volumes`). The kubelet would change the groups and modes of the files.

use holdfast_api::names;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;

/// The `fsGroup` that admission may add to a pod that mounts the source or target writable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AllowedFsGroup {
    Any,
    None,
    /// Only the `fsGroup` of the application's pod.
    Only(i64),
}

impl AllowedFsGroup {
    /// The value of [`names::ALLOWED_FS_GROUP`], if there is a restriction.
    pub(crate) fn annotation(self) -> Option<String> {
        match self {
            Self::Any => None,
            Self::None => Some(String::new()),
            Self::Only(group) => Some(group.to_string()),
        }
    }
}

/// Whether the pod violates its [`names::ALLOWED_FS_GROUP`]. Such a pod exists only without the admission policies.
pub(crate) fn is_forbidden(pod: &Pod) -> bool {
    let Some(allowed) = pod.annotations().get(names::ALLOWED_FS_GROUP) else {
        return false;
    };
    let Some(context) = pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref()) else {
        return false;
    };

    let skips_matching_volume = context.fs_group_change_policy.as_deref() == Some("OnRootMismatch");
    context
        .fs_group
        .is_some_and(|group| allowed.parse() != Ok(group) || !skips_matching_volume)
}
