//! Finds the user and groups of the application that writes to a PVC.
//!
//! Tenants control their pods, so the result is untrusted and may name root.

use super::colocation;
use crate::context::{Context, Error};
use holdfast_api::restore::RecordedUser;
use k8s_openapi::api::core::v1::{Container, Pod};

/// Lists the namespace's running and pending pods, except movers. `None` if none of them can write to `pvc`.
pub(super) async fn find(ctx: &Context, namespace: &str, pvc: &str) -> Result<Option<RecordedUser>, Error> {
    Ok(choose(&colocation::workloads(&ctx.client, namespace).await?, pvc))
}

/// Prefers a non-root user, then a running pod, then the oldest pod, which is unlikely to be a debugging pod.
fn choose(pods: &[Pod], pvc: &str) -> Option<RecordedUser> {
    let candidates = pods.iter().flat_map(|pod| {
        let containers = writers(pod, pvc).into_iter();
        containers.map(move |container| (pod, user_of(pod, container)))
    });
    let best = candidates.min_by_key(|(pod, user)| {
        let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
        let created = pod.metadata.creation_timestamp.as_ref().map(|time| time.0);
        (user.uid.unwrap_or(0) == 0, phase != Some("Running"), created)
    });
    best.map(|(_, user)| user)
        .filter(|user| *user != RecordedUser::default())
}

/// The containers that mount `pvc` writable. Init containers count only if no other container does.
fn writers<'a>(pod: &'a Pod, pvc: &str) -> Vec<&'a Container> {
    let Some(spec) = &pod.spec else {
        return Vec::new();
    };
    let is_target = |name: &str| {
        let volumes = spec.volumes.iter().flatten().filter(|volume| volume.name == name);
        let mut claims = volumes.flat_map(|volume| &volume.persistent_volume_claim);
        claims.any(|claim| claim.claim_name == pvc && claim.read_only != Some(true))
    };
    let writes = |container: &&Container| {
        let mut mounts = container.volume_mounts.iter().flatten();
        mounts.any(|mount| mount.read_only != Some(true) && is_target(&mount.name))
    };
    let regular: Vec<_> = spec.containers.iter().filter(writes).collect();
    if regular.is_empty() {
        return spec.init_containers.iter().flatten().filter(writes).collect();
    }
    regular
}

/// A user that only the image sets is visible in the container's status, if the runtime reports it.
fn user_of(pod: &Pod, container: &Container) -> RecordedUser {
    let shared = pod.spec.as_ref().and_then(|spec| spec.security_context.clone());
    let (shared, own) = (shared.unwrap_or_default(), container.security_context.as_ref());
    let mut statuses = pod
        .status
        .iter()
        .flat_map(|status| status.container_statuses.iter().flatten());
    let status = statuses.find(|status| status.name == container.name);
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

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn container(user: Option<i64>, read_only: bool) -> Value {
        json!({
            "name": "app", "securityContext": { "runAsUser": user },
            "volumeMounts": [{ "name": "v", "mountPath": "/v", "readOnly": read_only }],
        })
    }

    fn pod(phase: &str, year: u32, containers: &[Value]) -> Value {
        json!({
            "metadata": { "creationTimestamp": format!("{year}-01-01T00:00:00Z") },
            "spec": {
                "containers": containers,
                "volumes": [{ "name": "v", "persistentVolumeClaim": { "claimName": "data" } }],
            },
            "status": { "phase": phase },
        })
    }

    #[test]
    fn application_is_the_oldest_running_non_root_writer() {
        let writer = |user| container(Some(user), false);
        let running = |containers: &[Value]| pod("Running", 2020, containers);
        let mut with_init = running(&[writer(0)]);
        with_init["spec"]["initContainers"] = json!([writer(5)]);
        let mut from_image = running(&[container(None, false)]);
        from_image["status"]["containerStatuses"] = json!([{
            "name": "app", "image": "", "imageID": "", "ready": true, "restartCount": 0,
            "user": { "linux": { "uid": 999, "gid": 999 } },
        }]);
        let mut other_pvc = running(&[writer(1)]);
        other_pvc["spec"]["volumes"][0]["persistentVolumeClaim"]["claimName"] = json!("other");
        for (pods, expected) in [
            (
                vec![running(&[container(Some(1), true), writer(0), writer(2)])],
                Some(2),
            ),
            (
                vec![pod("Running", 2021, &[writer(1)]), running(&[writer(2)])],
                Some(2),
            ),
            (
                vec![pod("Pending", 2019, &[writer(1)]), running(&[writer(2)])],
                Some(2),
            ),
            (vec![with_init], Some(0)),
            (vec![from_image], Some(999)),
            (vec![other_pvc, running(&[container(None, false)])], None),
        ] {
            let parsed: Vec<Pod> = serde_json::from_value(json!(pods)).unwrap();
            assert_eq!(
                choose(&parsed, "data").and_then(|user| user.uid),
                expected,
                "{pods:?}"
            );
        }
    }
}
