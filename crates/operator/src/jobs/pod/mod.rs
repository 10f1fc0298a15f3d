//! Builds the pod of a mover, the short-lived container that accesses a backup repository.

pub(crate) mod application;
pub(super) mod backend;
pub mod colocation;
mod openshift;
pub mod privileged;
pub mod security;

use crate::jobs::mover::MOVER_UID;
use crate::jobs::operation::Access;
use crate::jobs::volumes::cache_volume;
use crate::jobs::{BuildError, Mover};
use holdfast_api::mover::MoverDefaults;
use holdfast_api::names;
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

/// The name of the volume with the token for the operator's endpoint.
pub const TOKEN_VOLUME: &str = "token";
/// Without an `fsGroup`, secret files belong to root's group. Only the mover's container mounts them.
const SECRET_MODE: Option<i32> = Some(0o444);

/// A pod volume and where the mover sees it.
#[derive(Debug, Clone)]
pub struct Mount(pub(crate) Volume, pub(crate) VolumeMount);

impl Mount {
    /// Names the volume `source` and mounts it at `path`.
    #[must_use]
    pub fn new(name: &str, path: &str, mut source: Volume) -> Self {
        let mut mount = VolumeMount::default();
        (source.name, mount.name, mount.mount_path) = (name.into(), name.into(), path.into());
        Self(source, mount)
    }

    /// Makes the mount read-only.
    #[must_use]
    pub fn read_only(mut self) -> Self {
        self.1.read_only = Some(true);
        self
    }

    /// Mounts some keys of a Secret read-only. Each item is a key and its file name.
    #[must_use]
    pub fn secret(name: &str, path: &str, secret: &str, items: &[(&str, &str)]) -> Self {
        let secret = Some(SecretVolumeSource {
            secret_name: Some(secret.to_owned()),
            default_mode: SECRET_MODE,
            items: files(items.iter().copied()),
            optional: None,
        });
        Self::new(
            name,
            path,
            Volume {
                secret,
                ..Volume::default()
            },
        )
        .read_only()
    }

    pub(crate) fn projected(name: &str, path: &str, sources: Vec<VolumeProjection>) -> Self {
        let mut volume = Volume::default();
        let projected: &mut ProjectedVolumeSource = volume.projected.get_or_insert_default();
        (projected.default_mode, projected.sources) = (SECRET_MODE, Some(sources));
        Self::new(name, path, volume).read_only()
    }
}

/// Maps each key to its file name.
pub(crate) fn files<'a>(items: impl IntoIterator<Item = (&'a str, &'a str)>) -> Option<Vec<KeyToPath>> {
    let item = |(key, path): (&str, &str)| KeyToPath {
        key: key.into(),
        path: path.into(),
        mode: None,
    };
    Some(items.into_iter().map(item).collect())
}

pub(crate) fn pvc(name: &str, read_only: Option<bool>) -> Volume {
    let claim_name = name.to_owned();
    Volume {
        persistent_volume_claim: Some(PersistentVolumeClaimVolumeSource {
            claim_name,
            read_only,
        }),
        ..Volume::default()
    }
}

/// How the pod gets access to its volumes. The kubelet applies `fsGroup` to every file of every writable volume, so a
/// repository on a PVC must only ever see its own.
struct Groups {
    fs_group: Option<i64>,
    change_policy: Option<String>,
    /// An addition to the supplemental groups.
    supplemental: Option<i64>,
    /// Whether the repository's PVC is read-only, so that the kubelet skips it.
    skips_repository: bool,
}

impl Groups {
    fn of(mover: &Mover) -> Self {
        let configured = |settings: &MoverDefaults| {
            let pod = settings.pod_security_context.clone().unwrap_or_default();
            (
                pod.fs_group,
                pod.fs_group_change_policy.or(Some("OnRootMismatch".into())),
            )
        };
        let (configured_group, configured_policy) = configured(&mover.settings);
        let (of_repository, repository_policy) = configured(&mover.repository.mover_defaults());
        let of_repository = of_repository.unwrap_or(MOVER_UID);
        // Root needs no group, and `restore::write::user` has chosen the groups of a Job with a target.
        let restores = mover.target.is_some();
        let fs_group = configured_group.or((!mover.privileged && !restores).then_some(MOVER_UID));
        let mut groups = Self {
            fs_group,
            change_policy: fs_group.and(configured_policy),
            supplemental: None,
            skips_repository: restores,
        };
        let on_pvc = mover.repository.storage().pvc_name().is_some();
        if on_pvc && !restores && fs_group.is_some_and(|group| group != of_repository) {
            match mover.profile.mount {
                Access::ReadOnly => {
                    (groups.skips_repository, groups.supplemental) = (true, Some(of_repository))
                }
                Access::ReadWrite => {
                    groups.supplemental = groups.fs_group.replace(of_repository);
                    groups.change_policy = repository_policy;
                }
            }
        }
        groups
    }
}

pub(crate) fn spec(mover: &Mover) -> Result<PodSpec, BuildError> {
    let groups = Groups::of(mover);
    let all = [
        runtime_mounts(mover),
        data_mounts(mover, &groups)?,
        mover.extra_mounts.clone(),
    ]
    .concat();
    let (volumes, mounts): (Vec<_>, _) = all
        .into_iter()
        .map(|Mount(volume, mount)| (volume, mount))
        .unzip();
    let MoverDefaults {
        resources,
        node_selector,
        tolerations,
        affinity,
        // Read by `security_contexts`.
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
    let (mut pod_context, mut context) = security_contexts(&mover.settings, groups);
    if mover.privileged {
        privileged::elevate(mover, &mut context);
    } else if mover.openshift {
        openshift::omit_ids(mover, &mut pod_context, &mut context);
    }
    let mut container = Container {
        name: "mover".into(),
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
    let pull_secrets = mover.pull_secrets.iter().cloned();
    let pull_secrets: Vec<_> = pull_secrets.map(|name| LocalObjectReference { name }).collect();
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
        termination_grace_period_seconds: Some(10),
        security_context: Some(pod_context),
        containers: vec![container],
        volumes: Some(volumes),
        node_selector,
        tolerations,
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

/// Checks the heartbeat of the mover's stall detection (`docs/design/backups.md#stalls`).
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

fn quantities(amounts: &BTreeMap<String, IntOrString>) -> BTreeMap<String, Quantity> {
    let quantity = |amount: &IntOrString| match amount {
        IntOrString::Int(number) => Quantity(number.to_string()),
        IntOrString::String(text) => Quantity(text.clone()),
    };
    amounts
        .iter()
        .map(|(name, amount)| (name.clone(), quantity(amount)))
        .collect()
}

/// Merges the configured security contexts into hardened ones. Only [`privileged::elevate`] lifts `runAsNonRoot`.
fn security_contexts(settings: &MoverDefaults, groups: Groups) -> (PodSecurityContext, SecurityContext) {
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
    (pod.fs_group, pod.fs_group_change_policy) = (groups.fs_group, groups.change_policy);
    if let Some(group) = groups.supplemental {
        pod.supplemental_groups.get_or_insert_default().push(group);
    }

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
    (pod, container)
}

/// The input, password, token, temporary directory and cache.
fn runtime_mounts(mover: &Mover) -> Vec<Mount> {
    let (work_dir, work_file) = WORK_PATH.rsplit_once('/').unwrap_or_default();
    let (token_dir, token_file) = TOKEN_PATH.rsplit_once('/').unwrap_or_default();
    let (secret, key) = mover.password();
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
            expiration_seconds: Some(3600),
        }),
        ..VolumeProjection::default()
    };
    let mut mounts = vec![
        Mount::new("work", work_dir, work).read_only(),
        Mount::secret("secret", SECRET_DIR, &secret, &[(key, key)]),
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
    if let Some(claim) = &mut repository.0.persistent_volume_claim {
        claim.read_only = groups.skips_repository.then_some(true);
    }
    let mut mounts = vec![repository];
    for (n, (name, path)) in mover.sources.iter().enumerate() {
        // Unless the volume is read-only too, the kubelet applies the pod's fsGroup to every file.
        let volume = pvc(name, Some(!mover.fs_group_changes_sources));
        mounts.push(Mount::new(&format!("source-{n}"), path, volume).read_only());
    }
    let target = mover.target.as_ref().map(|name| pvc(name, None));
    if let Some(volume) = target.or_else(|| mover.scratch.as_deref().cloned()) {
        // kopia needs a writable parent directory.
        let (parent, _) = RESTORE_DIR.rsplit_once('/').unwrap_or_default();
        mounts.push(Mount::new("beside-target", parent, cache_volume::empty_dir(None)));
        let target = Mount::new("target", RESTORE_DIR, volume);
        // Only the mount is read-only, because a read-only filesystem would hide missing write permissions.
        let is_dry_run = matches!(&mover.document.operation, Operation::Restore { item } if item.dry_run);
        mounts.push(if is_dry_run { target.read_only() } else { target });
    }
    Ok(mounts)
}
