//! Leaves the user and the `fsGroup` of a mover pod to OpenShift, which assigns them from a range of the pod's
//! namespace and rejects all others (`docs/design/movers.md#mover-pods`).

use crate::jobs::{MOVER_UID, Mover};
use k8s_openapi::api::core::v1::{PodSecurityContext, SecurityContext};
use std::ops::Range;

/// The IDs that OpenShift divides among namespaces.
const ASSIGNED_IDS: Range<i64> = 1_000_000_000..2_000_000_000;

/// Removes the default ID and IDs that OpenShift assigned, unless a spec names them. A backup records the IDs of its
/// namespace, and a recreated namespace has others.
///
/// An application's fixed ID stays, because a restore as another user would lock the application out of its files.
pub(super) fn omit_ids(mover: &Mover, pod: &mut PodSecurityContext, container: &mut SecurityContext) {
    let overrides = mover.overrides.clone().unwrap_or_default();
    let configured = overrides.over(&mover.repository.mover_defaults());
    omit_id(&mut pod.run_as_user, configured.user());
    omit_id(&mut container.run_as_user, configured.user());
    omit_id(
        &mut pod.fs_group,
        configured.pod_security_context.and_then(|pod| pod.fs_group),
    );

    // OpenShift sets the user on the container, and a runtime rejects a pod sandbox with a group but no user.
    container.run_as_group = container.run_as_group.or(pod.run_as_group.take());

    // OpenShift gives every pod an fsGroup, and the default policy would change the mode of every file.
    pod.fs_group_change_policy
        .get_or_insert_with(|| "OnRootMismatch".into());
}

fn omit_id(id: &mut Option<i64>, configured: Option<i64>) {
    let is_automatic = id.is_some_and(|id| id == MOVER_UID || ASSIGNED_IDS.contains(&id));
    if is_automatic && *id != configured {
        *id = None;
    }
}

#[cfg(test)]
mod tests {
    use crate::jobs::mover::tests::mover;
    use serde_json::{Value, json};

    fn user(id: i64) -> Value {
        json!({ "securityContext": { "runAsUser": id }, "podSecurityContext": { "fsGroup": id } })
    }

    #[test]
    fn only_named_and_fixed_ids_are_requested() {
        const ASSIGNED: i64 = 1_000_650_000;
        for (named, derived, expected) in [
            (json!({}), json!({}), None),
            (json!({}), user(ASSIGNED), None),
            (json!({}), user(999), Some(999)),
            (user(ASSIGNED), json!({}), Some(ASSIGNED)),
        ] {
            let bucket = json!({ "s3": { "bucket": "b", "auth": { "secretRef": { "name": "keys" } } } });
            let mut mover = mover(bucket, named);
            mover.openshift = true;
            mover.apply_inherited(&serde_json::from_value(derived).unwrap());
            let mut spec = crate::jobs::pod::spec(&mover).unwrap();
            let container = spec.containers.remove(0).security_context.unwrap();
            let pod = spec.security_context.unwrap();
            assert_eq!(container.run_as_user.or(pod.run_as_user), expected);
            assert_eq!(pod.fs_group, expected);
            assert_eq!(pod.run_as_group, None);
            assert_eq!(pod.run_as_non_root, Some(true));
        }
    }
}
