//! Derives the pod of a restore test from the application's pod.
//!
//! Only the fields named here are copied, so that the test gets no access to Secrets, the API, the node or live data.

use holdfast_api::drivers::VOLUME_KIND_ANNOTATIONS;
use holdfast_api::{Restore, names};
use holdfast_core::command::quote;
use k8s_openapi::api::core::v1::{
    Affinity, Capabilities, Container, EnvVar, EphemeralVolumeSource, PersistentVolumeClaim,
    PersistentVolumeClaimSpec, PersistentVolumeClaimTemplate, PersistentVolumeClaimVolumeSource,
    PodSecurityContext, PodSpec, ResourceRequirements, SeccompProfile, SecurityContext, TypedObjectReference,
    Volume, VolumeMount, VolumeResourceRequirements,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kube::api::ObjectMeta;
use kube::{Resource as _, ResourceExt as _};

use super::subject::Subject;
use crate::client::text::printable;
use crate::protection::restore_test::RestoreTest;

/// The container command that runs `script` and stops at its first failure.
pub fn shell_command(script: &str) -> Vec<String> {
    // The kubelet reduces `$$` to `$`.
    vec!["sh".into(), "-ec".into(), script.replace("$$", "$$$$")]
}

/// The inverse of [`shell_command`]. A command that a user has replaced becomes a script that runs it.
pub fn script(command: &[String]) -> String {
    let script = match command {
        [shell, flags, script] if shell == "sh" && flags == "-ec" => script.clone(),
        words => words.iter().map(|word| quote(word)).collect::<Vec<_>>().join(" "),
    };
    script.replace("$$$$", "$$")
}

/// The first line of the script in a [`shell_command`].
pub fn describe_command(command: &[String]) -> String {
    let script = script(command);
    match script.trim().split_once('\n') {
        Some((first, _)) => format!("{} …", printable(first)),
        None => printable(script.trim()),
    }
}

/// The pod of a test without its command, and with the application's PVCs instead of their copies. [`build`] turns it
/// back into a test.
pub fn to_record(mut pod: PodSpec) -> PodSpec {
    // A new cluster has other nodes, and a forged record must not reach those that are reserved.
    pod.affinity = None;
    pod.node_selector = None;
    pod.tolerations = None;

    for container in &mut pod.containers {
        container.command = None;
    }

    for volume in pod.volumes.iter_mut().flatten() {
        let template = volume
            .ephemeral
            .take()
            .and_then(|copy| copy.volume_claim_template);
        let source = template.and_then(|template| template.metadata?.annotations?.remove(names::SOURCE_PVC));
        volume.persistent_volume_claim = source.map(|claim_name| PersistentVolumeClaimVolumeSource {
            claim_name,
            read_only: None,
        });
    }

    pod
}

/// Shortens a recorded pod for a review, by removing the values that [`build`] sets itself. Any other value stays.
pub fn remove_own_settings(pod: &mut PodSpec) {
    pod.restart_policy.take_if(|policy| policy == "Never");
    pod.automount_service_account_token.take_if(|is_on| !*is_on);
    pod.enable_service_links.take_if(|is_on| !*is_on);
    pod.termination_grace_period_seconds
        .take_if(|seconds| *seconds == 1);

    // Without a context of its own, a container gets the one that follows from the pod's.
    let derived = security_context(&PodSpec {
        containers: vec![Container::default()],
        ..pod.clone()
    });
    for container in &mut pod.containers {
        container
            .security_context
            .take_if(|context| Some(&*context) == derived.as_ref());
        container
            .termination_message_policy
            .take_if(|policy| policy == "FallbackToLogsOnError");
    }

    // The name of a copy's volume is generated, so its mounts name the PVC instead.
    let mut mounts: Vec<_> = pod
        .containers
        .iter_mut()
        .flat_map(|container| &mut container.volume_mounts)
        .flatten()
        .collect();
    pod.volumes.get_or_insert_default().retain(|volume| {
        let Some(claim) = &volume.persistent_volume_claim else {
            return true;
        };
        let mut is_mounted = false;
        for mount in mounts.iter_mut().filter(|mount| mount.name == volume.name) {
            mount.name = format!("copy of PVC {}", claim.claim_name);
            is_mounted = true;
        }
        !is_mounted
    });
    pod.volumes.take_if(|volumes| volumes.is_empty());
}

/// The pod of the test named `test`. By default, the copies keep the StorageClasses that they have in the `current` test.
pub fn build(
    subject: &Subject<'_>,
    test: &str,
    command: &[String],
    current: Option<&RestoreTest>,
) -> PodSpec {
    let source = subject.pod.clone();
    let mut container = container(subject, command);

    let mut volumes = Vec::new();
    for volume in source.volumes.iter().flatten() {
        let replacement = match subject.protected.get(&volume.name) {
            Some(pvc) => restored_copy(subject, pvc, test, current),
            None => substitute(volume),
        };
        if attach(&mut container, subject, volume, &replacement) && !volumes.contains(&replacement) {
            volumes.push(replacement);
        }
    }

    let node_affinity = source.affinity.and_then(|affinity| affinity.node_affinity);
    PodSpec {
        containers: vec![container],
        volumes: Some(volumes),
        restart_policy: Some("Never".into()),
        automount_service_account_token: Some(false),
        enable_service_links: Some(false),
        // The shell ignores SIGTERM, and the copies are discarded.
        termination_grace_period_seconds: Some(1),
        affinity: node_affinity.map(|affinity| Affinity {
            node_affinity: Some(affinity),
            ..Affinity::default()
        }),
        hostname: source.hostname,
        host_users: source.host_users,
        image_pull_secrets: source.image_pull_secrets,
        node_selector: source.node_selector,
        runtime_class_name: source.runtime_class_name,
        security_context: source.security_context.map(|context| PodSecurityContext {
            run_as_user: context.run_as_user,
            run_as_group: context.run_as_group,
            run_as_non_root: context.run_as_non_root,
            fs_group: context.fs_group,
            fs_group_change_policy: context.fs_group_change_policy,
            supplemental_groups: context.supplemental_groups,
            ..PodSecurityContext::default()
        }),
        tolerations: source.tolerations,
        ..PodSpec::default()
    }
}

/// The test's container, without volumes.
fn container(subject: &Subject<'_>, command: &[String]) -> Container {
    let source = subject.pod.containers.first().cloned().unwrap_or_default();
    let env: Vec<_> = source
        .env
        .into_iter()
        .flatten()
        .filter_map(|entry| variable(entry, &subject.pod))
        .collect();
    let env_from: Vec<_> = source
        .env_from
        .into_iter()
        .flatten()
        .filter(|from| from.config_map_ref.is_some())
        .collect();

    Container {
        name: source.name,
        image: source.image,
        image_pull_policy: source.image_pull_policy,
        working_dir: source.working_dir,
        command: Some(command.to_vec()),
        env: (!env.is_empty()).then_some(env),
        env_from: (!env_from.is_empty()).then_some(env_from),
        resources: source.resources.map(without_devices),
        security_context: security_context(&subject.pod),
        termination_message_policy: Some("FallbackToLogsOnError".into()),
        ..Container::default()
    }
}

/// The environment variable as the test gets it. `None` if it comes from a Secret or a volume.
fn variable(mut variable: EnvVar, pod: &PodSpec) -> Option<EnvVar> {
    let Some(from) = &variable.value_from else {
        return Some(variable);
    };
    let is_kept =
        from.config_map_key_ref.is_some() || from.field_ref.is_some() || from.resource_field_ref.is_some();

    // A replica may keep its data in a directory that is named after its pod.
    if pod.hostname.is_some()
        && from
            .field_ref
            .iter()
            .any(|field| field.field_path == "metadata.name")
    {
        variable.value.clone_from(&pod.hostname);
        variable.value_from = None;
    }

    is_kept.then_some(variable)
}

/// Removes devices such as GPUs, which the application occupies. Their resource names have a domain.
fn without_devices(mut resources: ResourceRequirements) -> ResourceRequirements {
    resources.claims = None;
    for amounts in resources.requests.iter_mut().chain(&mut resources.limits) {
        amounts.retain(|name, _| !name.contains('/'));
    }
    resources
}

/// The user of the pod's first container. Profiles and capabilities are never copied.
fn security_context(pod: &PodSpec) -> Option<SecurityContext> {
    let shared = pod.security_context.clone().unwrap_or_default();
    let from_container = pod
        .containers
        .first()?
        .security_context
        .clone()
        .unwrap_or_default();

    let mut context = SecurityContext {
        run_as_user: from_container.run_as_user.or(shared.run_as_user),
        run_as_group: from_container.run_as_group,
        run_as_non_root: from_container.run_as_non_root.or(shared.run_as_non_root),
        read_only_root_filesystem: from_container.read_only_root_filesystem,
        ..SecurityContext::default()
    };

    // The namespace of such a pod may enforce the restricted Pod Security Standard, which requires these values.
    if context.run_as_non_root == Some(true) {
        context.allow_privilege_escalation = Some(false);
        context.capabilities = Some(Capabilities {
            add: None,
            drop: Some(vec!["ALL".into()]),
        });
        context.seccomp_profile = Some(SeccompProfile {
            type_: "RuntimeDefault".into(),
            localhost_profile: None,
        });
    }

    (context != SecurityContext::default()).then_some(context)
}

/// Whether the test's command runs as root, or as the image's user, which can be root.
pub fn may_run_as_root(pod: &PodSpec) -> bool {
    let context = security_context(pod).unwrap_or_default();
    context
        .run_as_user
        .map_or(context.run_as_non_root != Some(true), |uid| uid == 0)
}

/// A generic ephemeral volume that the test's Restore fills with the newest backup of `pvc`.
fn restored_copy(
    subject: &Subject<'_>,
    pvc: &PersistentVolumeClaim,
    test: &str,
    current: Option<&RestoreTest>,
) -> Volume {
    let name = pvc.name_any();
    let spec = pvc.spec.clone().unwrap_or_default();
    let chosen_class = current.and_then(|current| {
        current
            .copies()
            .get(name.as_str())?
            .spec
            .storage_class_name
            .clone()
    });
    let chosen_class = subject.storage_class.clone().or(chosen_class);

    // Another class may lack the PVC's access modes, and only one pod uses the copy.
    let access_modes = if chosen_class.is_some() && chosen_class != spec.storage_class_name {
        Some(vec!["ReadWriteOnce".to_owned()])
    } else {
        spec.access_modes
    };

    // The copy of a static volume gets the default class, so that it does not use up another static volume.
    let is_provisioned = pvc.annotations().contains_key(names::STORAGE_PROVISIONER);
    let own_class = if is_provisioned {
        spec.storage_class_name
    } else {
        None
    };

    let mut annotations = pvc.annotations().clone();
    annotations.retain(|key, _| VOLUME_KIND_ANNOTATIONS.contains(&key.as_str()));
    annotations.insert(names::SOURCE_PVC.to_owned(), name.clone());

    let template = PersistentVolumeClaimTemplate {
        metadata: Some(ObjectMeta {
            annotations: Some(annotations),
            ..ObjectMeta::default()
        }),
        spec: PersistentVolumeClaimSpec {
            access_modes,
            resources: spec.resources.map(|resources| VolumeResourceRequirements {
                limits: None,
                ..resources
            }),
            storage_class_name: chosen_class.or(own_class),
            // No existing volume matches, and provisioners that would ignore `dataSourceRef`, such as local-path, refuse a PVC
            // with a selector. Kubernetes does not apply the selector to the volume that the operator hands over.
            selector: Some(LabelSelector {
                match_labels: Some([(names::RESTORE_TEST_LABEL.to_owned(), test.to_owned())].into()),
                match_expressions: None,
            }),
            volume_mode: spec.volume_mode,
            data_source_ref: Some(TypedObjectReference {
                api_group: Some(names::GROUP.into()),
                kind: Restore::kind(&()).into_owned(),
                name: test.into(),
                namespace: None,
            }),
            ..PersistentVolumeClaimSpec::default()
        },
    };

    Volume {
        // The name of a PVC can be too long for a volume.
        name: format!(
            "{}{}",
            holdfast_core::jobs::short_hash(&name),
            names::TEST_COPY_SUFFIX
        ),
        ephemeral: Some(EphemeralVolumeSource {
            volume_claim_template: Some(template),
        }),
        ..Volume::default()
    }
}

/// A volume with only the ConfigMaps of `volume`, or an `emptyDir` if it has none.
fn substitute(volume: &Volume) -> Volume {
    let projected = volume.projected.clone().and_then(|mut projected| {
        let sources = projected.sources.as_mut()?;
        sources.retain(|source| source.config_map.is_some());
        (!sources.is_empty()).then_some(projected)
    });

    let is_empty = volume.config_map.is_none() && projected.is_none();
    Volume {
        name: volume.name.clone(),
        config_map: volume.config_map.clone(),
        projected,
        empty_dir: is_empty.then(|| volume.empty_dir.clone().unwrap_or_default()),
        ..Volume::default()
    }
}

/// Gives `container` the `replacement` at the paths at which the application has `volume`, and returns whether the pod
/// needs it. A protected PVC that only another container uses gets that container's paths, unless they are taken.
fn attach(container: &mut Container, subject: &Subject<'_>, volume: &Volume, replacement: &Volume) -> bool {
    let is_copy = replacement.ephemeral.is_some();
    let all = subject
        .pod
        .containers
        .iter()
        .chain(subject.pod.init_containers.iter().flatten());

    // A volume that is not a copy matters only if the tested container, which is the first, mounts it.
    let searched = if is_copy { usize::MAX } else { 1 };
    let mut taken_paths = Vec::new();
    for source in all.take(searched) {
        let mut mounts = source.volume_mounts.clone().unwrap_or_default();
        mounts.retain(|mount| mount.name == volume.name && !taken_paths.contains(&&mount.mount_path));
        mounts.retain(|mount| replacement.empty_dir.is_none() || !may_be_file(volume, mount));
        let mut devices = source.volume_devices.clone().unwrap_or_default();
        devices.retain(|device| is_copy && device.name == volume.name);

        if mounts.is_empty() && devices.is_empty() {
            taken_paths.extend(
                source
                    .volume_mounts
                    .iter()
                    .flatten()
                    .map(|mount| &mount.mount_path),
            );
            continue;
        }

        for mut mount in mounts {
            mount.name.clone_from(&replacement.name);
            mount.mount_propagation = None;
            container.volume_mounts.get_or_insert_default().push(mount);
        }
        for mut device in devices {
            device.name.clone_from(&replacement.name);
            container.volume_devices.get_or_insert_default().push(device);
        }
        return true;
    }

    is_copy
}

/// Whether the mount may be a single file, such as `/etc/localtime`. A directory in its place can keep the container
/// from starting.
fn may_be_file(volume: &Volume, mount: &VolumeMount) -> bool {
    match volume
        .host_path
        .as_ref()
        .map(|host| host.type_.as_deref().unwrap_or_default())
    {
        // A hostPath without a type can be anything, so only its location gives a hint.
        Some("") => ["/etc/", "/dev"]
            .iter()
            .any(|prefix| mount.mount_path.starts_with(prefix)),
        Some(kind) => !kind.starts_with("Directory"),
        None => {
            mount.sub_path.is_some()
                && (volume.secret.is_some() || volume.projected.is_some() || volume.downward_api.is_some())
        }
    }
}
