//! Determines the security contexts of a Job that accesses a repository. Later layers win: hardened defaults, the
//! repository's `moverDefaults`, the user and groups inherited from a workload, and the object's own `spec.mover`.

use super::{StartError, blocked, colocation};
use crate::context::Context;
use holdfast_api::SnapshotPolicy;
use holdfast_api::mover::{MoverDefaults, MoverSpec};
use holdfast_core::reasons::BackupReason;
use k8s_openapi::api::core::v1::{Container, PodSpec};
use serde_json::{Value, json};

/// Merges the configured security contexts into a hardened pod spec.
pub(super) fn apply(settings: &MoverDefaults, pod: &mut Value) {
    overlay(&mut pod["securityContext"], &json!(settings.pod_security_context));
    let container = &mut pod["containers"][0]["securityContext"];
    overlay(container, &json!(settings.security_context));
    // The API server rejects a privileged container that forbids escalation.
    if container["privileged"] == true {
        container["allowPrivilegeEscalation"] = json!(true);
    }
}

fn overlay(context: &mut Value, configured: &Value) {
    for (field, value) in configured.as_object().into_iter().flatten() {
        match field.as_str() {
            // Stays true unless `privileged::elevate` switches to root.
            "runAsNonRoot" => {}
            // `drop: [ALL]` already covers any list of capabilities to drop.
            "capabilities" => context[field]["add"] = value["add"].clone(),
            _ => context[field] = value.clone(),
        }
    }
}

/// Returns the policy's `spec.mover` with `inheritSecurityContextFrom` resolved. Blocks if no pod mounts the PVC.
pub async fn backup_settings(
    ctx: &Context,
    policy: &SnapshotPolicy,
) -> Result<MoverSpec, StartError<BackupReason>> {
    let mut spec = policy.spec.mover.clone().unwrap_or_default();
    let pvc = policy.spec.sources.first().and_then(|source| source.pvc.as_ref());
    let Some(pvc) = pvc.filter(|_| spec.inherit_security_context_from.is_some()) else {
        return Ok(spec);
    };
    let namespace = policy.metadata.namespace.as_deref().unwrap_or_default();
    let pods = colocation::consumers(&ctx.client, namespace, &pvc.name).await?;
    let Some((pod, container)) = pods
        .iter()
        .find_map(|pod| Some((pod, mounting_container(pod, &pvc.name)?)))
    else {
        let message = format!(
            "Cannot inherit a security context: no pod mounts PVC {}. Start the workload, or replace \
             spec.mover.inheritSecurityContextFrom with spec.mover.securityContext in the SnapshotPolicy.",
            pvc.name
        );
        return Err(blocked(BackupReason::SourcePodNotFound, message));
    };
    inherit(&mut spec.own, pod, container);
    Ok(spec)
}

fn mounting_container<'a>(pod: &'a PodSpec, pvc: &str) -> Option<&'a Container> {
    let mut volumes = pod.volumes.iter().flatten();
    let volume = volumes.find(|v| {
        v.persistent_volume_claim
            .iter()
            .any(|used| used.claim_name == pvc)
    })?;
    let mut containers = pod.containers.iter().chain(pod.init_containers.iter().flatten());
    containers.find(|c| {
        c.volume_mounts
            .iter()
            .flatten()
            .any(|mount| mount.name == volume.name)
    })
}

/// Copies only the user and groups. A workload's other privileges are not needed to read its files.
fn inherit(settings: &mut MoverDefaults, pod: &PodSpec, container: &Container) {
    let pod = pod.security_context.clone().unwrap_or_default();
    let container = container.security_context.clone().unwrap_or_default();
    let user = settings.user().or(container.run_as_user).or(pod.run_as_user);
    let group = settings.group().or(container.run_as_group).or(pod.run_as_group);
    let own = settings.security_context.get_or_insert_default();
    (own.run_as_user, own.run_as_group) = (user, group);
    let own = settings.pod_security_context.get_or_insert_default();
    own.fs_group = own.fs_group.or(pod.fs_group);
    own.supplemental_groups = own.supplemental_groups.take().or(pod.supplemental_groups);
}
