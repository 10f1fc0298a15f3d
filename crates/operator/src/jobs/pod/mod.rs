//! Builds the pod of a mover, the short-lived container that accesses a backup repository.

pub(crate) mod application;
pub(super) mod backend;
pub mod colocation;
pub mod fs_group;
mod openshift;
pub mod privileged;
pub mod security;
pub(crate) mod selinux;
pub(crate) mod source;

use self::fs_group::AllowedFsGroup;
use self::source::Source;
use crate::jobs::mover::MOVER_UID;
use crate::jobs::operation::Access;
use crate::jobs::volumes::cache_volume;
use crate::jobs::{BuildError, Mover};
use holdfast_api::mover::MoverDefaults;
use holdfast_api::names;
pub(crate) use holdfast_protocol::TARGET_VOLUME;
use holdfast_protocol::work::Operation;
use holdfast_protocol::{
    CACHE_DIR, JOB_SPEC_ANNOTATION, PROBE_ARGUMENT, RESTORE_DIR, SECRET_DIR, TOKEN_AUDIENCE, TOKEN_PATH,
    WORK_PATH,
};
use k8s_openapi::DeepMerge;
use k8s_openapi::api::core::v1::{
    Capabilities, Container, DownwardAPIVolumeFile, DownwardAPIVolumeSource, ExecAction, KeyToPath,
    LocalObjectReference, ObjectFieldSelector, PersistentVolumeClaimVolumeSource, PodSecurityContext,
    PodSpec, Probe, ProjectedVolumeSource, ResourceRequirements, SeccompProfile, SecretVolumeSource,
    SecurityContext, ServiceAccountTokenProjection, Volume, VolumeMount, VolumeProjection,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use std::collections::BTreeMap;

/// The name of the pod's only container.
pub(crate) const CONTAINER: &str = "mover";
/// The name of the volume with the token for the operator's endpoint.
pub const TOKEN_VOLUME: &str = "token";
/// Without an `fsGroup`, secret files belong to root's group. Only the mover's container mounts them.
const SECRET_MODE: Option<i32> = Some(0o444);
const TERMINATION_GRACE_SECONDS: i64 = 10;
const TOKEN_LIFETIME_SECONDS: i64 = 3600;

/// A pod volume and where the mover sees it.
#[derive(Debug, Clone)]
pub struct Mount {
    pub(crate) volume: Volume,
    pub(crate) mount: VolumeMount,
}

impl Mount {
    /// Names the volume `source` and mounts it at `path`.
    #[must_use]
    pub fn new(name: &str, path: &str, source: Volume) -> Self {
        Self {
            volume: Volume {
                name: name.into(),
                ..source
            },
            mount: VolumeMount {
                name: name.into(),
                mount_path: path.into(),
                ..VolumeMount::default()
            },
        }
    }

    /// Makes the container's mount read-only. The node may still mount the volume writable.
    #[must_use]
    pub fn read_only(mut self) -> Self {
        self.mount.read_only = Some(true);
        self
    }

    /// Mounts some keys of a Secret read-only.
    #[must_use]
    pub fn secret(name: &str, path: &str, secret: &str, items: Vec<KeyToPath>) -> Self {
        let volume = Volume {
            secret: Some(SecretVolumeSource {
                secret_name: Some(secret.to_owned()),
                default_mode: SECRET_MODE,
                items: Some(items),
                optional: None,
            }),
            ..Volume::default()
        };
        Self::new(name, path, volume).read_only()
    }

    pub(crate) fn projected(name: &str, path: &str, sources: Vec<VolumeProjection>) -> Self {
        let volume = Volume {
            projected: Some(ProjectedVolumeSource {
                default_mode: SECRET_MODE,
                sources: Some(sources),
            }),
            ..Volume::default()
        };
        Self::new(name, path, volume).read_only()
    }
}

/// Projects a key of a Secret or ConfigMap to the file `path`.
pub(crate) fn key_to_path(key: &str, path: &str) -> KeyToPath {
    KeyToPath {
        key: key.into(),
        path: path.into(),
        mode: None,
    }
}

/// A volume without a name that refers to a PVC.
pub(crate) fn pvc(name: &str) -> Volume {
    Volume {
        persistent_volume_claim: Some(PersistentVolumeClaimVolumeSource {
            claim_name: name.to_owned(),
            read_only: None,
        }),
        ..Volume::default()
    }
}

/// How the pod gets access to its volumes. The kubelet applies `fsGroup` to every file of every writable volume, so a
/// repository on a PVC must only ever see its own.
struct Groups {
    fs_group: Option<i64>,
    change_policy: Option<String>,
    /// Additions to the supplemental groups.
    supplemental: Vec<i64>,
    /// Whether the repository's PVC is read-only, so that the kubelet skips it. Some drivers cannot mount it that way
    /// while another Job has it mounted writable.
    skips_repository: bool,
}

impl Groups {
    fn of(mover: &Mover) -> Self {
        // Root needs no group, and `restore::write::user` has chosen the groups of a Job with a target.
        let restores = mover.target.is_some();
        let default_group = (!mover.privileged && !restores).then_some(MOVER_UID);
        let configured = FsGroupSettings::of(&mover.settings);
        let fs_group = configured.group.or(default_group);
        let may_have_group = fs_group.is_some() || matches!(mover.allowed_fs_group, AllowedFsGroup::Only(_));

        let mut groups = Self {
            fs_group,
            change_policy: may_have_group.then_some(configured.change_policy),
            supplemental: Vec::new(),
            skips_repository: restores && fs_group.is_some(),
        };

        if mover.repository.storage().pvc_name().is_some() && !restores {
            groups.keep_repository_group(mover);
        }
        if mover.source_forbids_fs_group() {
            groups.supplemental.extend(groups.fs_group.take());
        }
        groups
    }

    /// Keeps the kubelet from giving the repository's PVC another group than its own.
    fn keep_repository_group(&mut self, mover: &Mover) {
        let repository = FsGroupSettings::of(&mover.repository.mover_defaults());
        let repository_group = repository.group.unwrap_or(MOVER_UID);
        let Some(other_group) = self.fs_group.filter(|group| *group != repository_group) else {
            return;
        };

        match mover.profile.mount {
            Access::ReadOnly => {
                self.skips_repository = true;
                self.supplemental.push(repository_group);
            }
            Access::ReadWrite => {
                self.fs_group = Some(repository_group);
                self.change_policy = Some(repository.change_policy);
                self.supplemental.push(other_group);
            }
        }
    }
}

/// The `fsGroup` and `fsGroupChangePolicy` of pod settings.
struct FsGroupSettings {
    group: Option<i64>,
    change_policy: String,
}

impl FsGroupSettings {
    fn of(settings: &MoverDefaults) -> Self {
        let pod = settings.pod_security_context.clone().unwrap_or_default();
        Self {
            group: pod.fs_group,
            change_policy: pod
                .fs_group_change_policy
                .unwrap_or_else(|| "OnRootMismatch".into()),
        }
    }
}

/// Builds the spec of the mover's pod.
pub(crate) fn spec(mover: &Mover) -> Result<PodSpec, BuildError> {
    let groups = Groups::of(mover);
    let all = [
        runtime_mounts(mover),
        data_mounts(mover, &groups)?,
        mover.extra_mounts.clone(),
    ]
    .concat();
    let volumes = all.iter().map(|entry| entry.volume.clone()).collect();
    let mounts = all.into_iter().map(|entry| entry.mount).collect();

    let MoverDefaults {
        resources,
        node_selector,
        tolerations,
        affinity,
        priority_class_name,
        // Read by `pod_security_context` and `container_security_context`.
        security_context: _,
        pod_security_context: _,
        // Read by `Mover`, `cache_volume`, `colocation`, `backend` and the verification controller.
        pod_labels: _,
        pod_annotations: _,
        ttl_seconds_after_finished: _,
        cache: _,
        scratch: _,
        source_colocation: _,
        throttle: _,
    } = mover.settings.clone();

    let mut pod_context = pod_security_context(&mover.settings, groups);
    if let Some(label) = mover.selinux_label.clone() {
        selinux::set_label(&mut pod_context, label);
    }
    let mut context = container_security_context(&mover.settings);
    if mover.privileged {
        privileged::elevate(mover, &mut pod_context, &mut context);
    } else if mover.openshift {
        openshift::omit_ids(mover, &mut pod_context, &mut context);
    }

    let mut container = Container {
        name: CONTAINER.into(),
        termination_message_policy: Some("File".into()),
        readiness_probe: has_probe(&mover.document.operation).then(readiness_probe),
        volume_mounts: Some(mounts),
        security_context: Some(context),
        resources: resources.map(|resources| ResourceRequirements {
            limits: resources.limits.as_ref().map(quantities),
            requests: resources.requests.as_ref().map(quantities),
            claims: None,
        }),
        ..mover.container.as_ref().clone()
    };
    if mover.block {
        crate::jobs::volumes::block::attach(&mut container, &mut pod_context);
    }

    let pull_secrets: Vec<_> = mover
        .pull_secrets
        .iter()
        .map(|name| LocalObjectReference { name: name.clone() })
        .collect();
    Ok(PodSpec {
        image_pull_secrets: Some(pull_secrets).filter(|secrets| !secrets.is_empty()),
        restart_policy: Some("Never".into()),
        service_account_name: Some(
            mover
                .service_account
                .as_deref()
                .unwrap_or(names::MOVER_SERVICE_ACCOUNT)
                .to_owned(),
        ),
        automount_service_account_token: Some(false),
        enable_service_links: Some(false),
        termination_grace_period_seconds: Some(TERMINATION_GRACE_SECONDS),
        security_context: Some(pod_context),
        containers: vec![container],
        volumes: Some(volumes),
        node_selector,
        tolerations,
        priority_class_name,
        affinity: affinity.map(|a| serde_json::from_value(a.0)).transpose()?,
        ..PodSpec::default()
    })
}

/// Whether the operation can run without a deadline, so that only a probe reveals a frozen process.
fn has_probe(operation: &Operation) -> bool {
    matches!(
        operation,
        Operation::Backup { .. }
            | Operation::Resolve { .. }
            | Operation::Restore { .. }
            | Operation::Verify { .. }
            | Operation::Replicate(_)
    )
}

/// Checks the heartbeat of the mover's stall detection (`docs/design/movers.md#stalls`).
fn readiness_probe() -> Probe {
    Probe {
        exec: Some(ExecAction {
            command: Some(vec!["holdfast-mover".into(), PROBE_ARGUMENT.into()]),
        }),
        // A probe that overlaps the end of a short Job would cause a warning event.
        initial_delay_seconds: Some(5),
        period_seconds: Some(20),
        timeout_seconds: Some(15),
        ..Probe::default()
    }
}

fn quantity(amount: &IntOrString) -> Quantity {
    match amount {
        IntOrString::Int(number) => Quantity(number.to_string()),
        IntOrString::String(text) => Quantity(text.clone()),
    }
}

fn quantities(amounts: &BTreeMap<String, IntOrString>) -> BTreeMap<String, Quantity> {
    amounts
        .iter()
        .map(|(name, amount)| (name.clone(), quantity(amount)))
        .collect()
}

/// Merges the configured pod security context into a hardened one. Only [`privileged::elevate`] lifts `runAsNonRoot`.
fn pod_security_context(settings: &MoverDefaults, groups: Groups) -> PodSecurityContext {
    let mut pod = PodSecurityContext {
        run_as_user: Some(MOVER_UID),
        run_as_group: Some(MOVER_UID),
        seccomp_profile: Some(SeccompProfile {
            type_: "RuntimeDefault".into(),
            localhost_profile: None,
        }),
        ..PodSecurityContext::default()
    };
    pod.merge_from(settings.pod_security_context.clone().unwrap_or_default());

    pod.run_as_non_root = Some(true);
    pod.fs_group = groups.fs_group;
    pod.fs_group_change_policy = groups.change_policy;
    for group in groups.supplemental {
        pod.supplemental_groups.get_or_insert_default().push(group);
    }
    pod
}

/// Merges the configured container security context into a hardened one.
fn container_security_context(settings: &MoverDefaults) -> SecurityContext {
    let mut container = settings.security_context.clone().unwrap_or_default();
    container.run_as_non_root = None;
    container.read_only_root_filesystem.get_or_insert(true);

    // The API server rejects a privileged container that forbids escalation.
    let escalates = [container.privileged, container.allow_privilege_escalation].contains(&Some(true));
    container.allow_privilege_escalation = Some(escalates);
    container.capabilities = Some(Capabilities {
        add: container.capabilities.and_then(|configured| configured.add),
        drop: Some(vec!["ALL".into()]),
    });
    container
}

/// The input, password, token, temporary directory and cache.
fn runtime_mounts(mover: &Mover) -> Vec<Mount> {
    let (work_dir, work_file) = WORK_PATH.rsplit_once('/').unwrap_or_default();
    let (token_dir, token_file) = TOKEN_PATH.rsplit_once('/').unwrap_or_default();

    let input = DownwardAPIVolumeFile {
        path: work_file.into(),
        field_ref: Some(ObjectFieldSelector {
            field_path: format!("metadata.annotations['{JOB_SPEC_ANNOTATION}']"),
            api_version: None,
        }),
        ..DownwardAPIVolumeFile::default()
    };
    let work = Volume {
        downward_api: Some(DownwardAPIVolumeSource {
            items: Some(vec![input]),
            default_mode: None,
        }),
        ..Volume::default()
    };

    let token = VolumeProjection {
        service_account_token: Some(ServiceAccountTokenProjection {
            audience: Some(TOKEN_AUDIENCE.into()),
            path: token_file.into(),
            expiration_seconds: Some(TOKEN_LIFETIME_SECONDS),
        }),
        ..VolumeProjection::default()
    };

    let password = mover.password();
    let password_file = key_to_path(&password.key, &password.key);

    let mut mounts = vec![
        Mount::new("work", work_dir, work).read_only(),
        Mount::secret("secret", SECRET_DIR, &password.name, vec![password_file]),
        Mount::projected(TOKEN_VOLUME, token_dir, vec![token]),
        Mount::new("tmp", "/tmp", cache_volume::empty_dir(None)),
    ];
    let cache = mover.cache().map(|cache| cache_volume::pod_volume(mover, cache));
    mounts.extend(cache.map(|volume| Mount::new(cache_volume::VOLUME, CACHE_DIR, volume)));
    mounts
}

/// The backend, backup sources and restore target.
fn data_mounts(mover: &Mover, groups: &Groups) -> Result<Vec<Mount>, BuildError> {
    let mut repository = backend::mount(mover.repository.storage(), mover.projected_secret().as_deref())?;
    if mover.profile.mount == Access::ReadOnly {
        repository = repository.read_only();
    }
    if let Some(claim) = &mut repository.volume.persistent_volume_claim {
        claim.read_only = groups.skips_repository.then_some(true);
    }

    let mut mounts = vec![repository];
    mounts.extend(mover.source.as_ref().map(Source::mount));

    let target = mover.target.as_deref().map(pvc);
    if let Some(volume) = target.or_else(|| mover.scratch.as_deref().cloned()) {
        // kopia needs a writable parent directory.
        let (parent, _) = RESTORE_DIR.rsplit_once('/').unwrap_or_default();
        mounts.push(Mount::new("beside-target", parent, cache_volume::empty_dir(None)));

        let target = Mount::new(TARGET_VOLUME, RESTORE_DIR, volume);
        // Only the mount is read-only, because a read-only filesystem would hide missing write permissions.
        let is_dry_run = matches!(&mover.document.operation, Operation::Restore { item } if item.dry_run);
        mounts.push(if is_dry_run { target.read_only() } else { target });
    }
    Ok(mounts)
}
