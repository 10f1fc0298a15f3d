//! Determines the security contexts of a Job that accesses a repository. Later layers win: hardened defaults, the
//! repository's `moverDefaults`, the user and groups inherited from a workload, and the object's own `spec.mover`.
//! [`super::restore_user`] completes the result for a restore.

use super::mover::MOVER_UID;
use super::{StartError, Workloads, application, blocked};
use crate::cache::views::{RepositoryView, SnapshotView};
use crate::context::Error;
use holdfast_api::backend::Location;
use holdfast_api::mover::{InheritSecurityContext, MoverSpec};
use holdfast_api::restore::RecordedUser;
use holdfast_api::{Restore, SnapshotPolicy, names};
use holdfast_core::reasons::Reason;
use holdfast_protocol::metadata::{BackupMetadata, BackupUser, GROUPS_LIMIT};
use k8s_openapi::api::core::v1::{Pod, PodSecurityContext};
use kube::ResourceExt;

const NO_POD: &str = "spec.mover.inheritSecurityContextFrom matches no container of a running or pending pod. \
    Start the workload, or set spec.mover.securityContext.runAsUser.";
const NOT_RECORDED: &str = "spec.mover.inheritSecurityContextFrom.snapshot is set, but the snapshot does not record \
    a user. Use a Restore that sets spec.mover.securityContext.runAsUser.";

/// Returns the policy's `spec.mover` with `inheritSecurityContextFrom` resolved. Blocks if no pod matches and no user is set.
pub async fn backup_settings(
    workloads: &Workloads,
    snapshot: &SnapshotView,
    policy: &SnapshotPolicy,
    repository: &RepositoryView,
) -> Result<MoverSpec, StartError> {
    let spec = policy.spec.mover.clone().unwrap_or_default();
    // A rollback has stopped the workload, and passes on its user.
    let stopped = snapshot.annotation(names::SAFETY_BACKUP);
    let stopped = stopped.map(|user| from_recorded(&serde_json::from_str(user).unwrap_or_default()));
    let pvc = policy.spec.sources.first().and_then(|source| source.pvc.as_ref());
    let found = match &spec.inherit_security_context_from {
        Some(from) => find_workload(workloads, from, pvc.map(|pvc| pvc.name.as_str())).await?,
        // Unless a user is configured, a safety backup runs as the application, which may have created private files.
        None => {
            let is_default =
                !spec.needs_consent() && spec.over(&repository.mover_defaults()).user().is_none();
            let as_application = inherit(spec.clone(), stopped.clone());
            if !is_default || as_application.is_none_or(|own| own.own.user().is_none() || own.needs_consent())
            {
                return Ok(spec);
            }
            None
        }
    };
    let inherits_group = spec.own.group().is_none();
    let mut spec = inherit(spec, found.or(stopped)).ok_or_else(|| {
        blocked(
            Reason::SecurityContextNotInherited,
            format!("SnapshotPolicy {}: {NO_POD}", policy.name_any()),
        )
    })?;
    let is_on_volume = match repository.storage().location() {
        Some(Location::Pvc(_) | Location::Nfs(_)) => true,
        Some(Location::Remote(_)) | None => false,
    };
    if inherits_group && is_on_volume {
        keep_repository_group(&mut spec, repository);
    }
    Ok(spec)
}

/// Makes an inherited group a supplemental one. New files in a repository get the primary group, and other movers could
/// not read them with the application's.
fn keep_repository_group(spec: &mut MoverSpec, repository: &RepositoryView) {
    let container = spec.own.security_context.as_mut();
    if let Some(group) = container.and_then(|container| container.run_as_group.take()) {
        let pod = spec.over(&repository.mover_defaults()).pod_security_context;
        let mut groups = pod.and_then(|pod| pod.supplemental_groups).unwrap_or_default();
        groups.push(group);
        spec.own
            .pod_security_context
            .get_or_insert_default()
            .supplemental_groups = Some(groups);
    }
}

/// Like [`backup_settings`], for a Restore whose snapshot has been selected.
pub async fn restore_settings(workloads: &Workloads, restore: &Restore) -> Result<MoverSpec, StartError> {
    let spec = restore.spec.mover.clone().unwrap_or_default();
    let Some(from) = &spec.inherit_security_context_from else {
        return Ok(spec);
    };
    let (found, message) = if from.snapshot.is_some() {
        let resolved = restore
            .status
            .as_ref()
            .and_then(|status| status.resolved.as_ref());
        let has_application = resolved.is_some_and(|resolved| resolved.application_user.is_some());
        let user = recorded_user(restore);
        // A backup that ran as the default user says nothing about the application, whose files it cannot replace.
        if has_application
            && user
                .as_ref()
                .is_some_and(|user| user.run_as_user == Some(MOVER_UID))
        {
            return Ok(MoverSpec {
                inherit_security_context_from: None,
                ..spec
            });
        }
        (user, NOT_RECORDED)
    } else {
        (find_workload(workloads, from, None).await?, NO_POD)
    };
    inherit(spec, found).ok_or_else(|| blocked(Reason::SecurityContextNotInherited, message))
}

/// The content of the snapshot tag that records the PVC, its application's user and the user of a backup. `spec` is the
/// result of [`backup_settings`].
pub async fn metadata(
    workloads: &Workloads,
    pvc: &str,
    spec: &MoverSpec,
    repository: &RepositoryView,
) -> Result<BackupMetadata, Error> {
    let application = workloads.user(pvc).await?;
    let settings = spec.over(&repository.mover_defaults());
    let uid = if spec.requests_privileges() {
        Some(0)
    } else {
        settings.user()
    };
    let user = BackupUser {
        uid: uid.unwrap_or(MOVER_UID).try_into().ok(),
        gid: settings.group().unwrap_or(MOVER_UID).try_into().ok(),
        fs_group: settings
            .pod_security_context
            .and_then(|pod| pod.fs_group?.try_into().ok()),
        supplemental_groups: Vec::new(),
    };
    let inherited = spec.inherit_security_context_from.is_some();
    let mut metadata = BackupMetadata::new(pvc, user, inherited);
    metadata.application = application.map(to_tag);
    Ok(metadata)
}

fn to_tag(user: RecordedUser) -> BackupUser {
    let id = |id: i64| i32::try_from(id).ok();
    let groups = user.supplemental_groups.into_iter().filter_map(id);
    BackupUser {
        uid: user.uid.and_then(id),
        gid: user.gid.and_then(id),
        fs_group: user.fs_group.and_then(id),
        supplemental_groups: groups.take(GROUPS_LIMIT).collect(),
    }
}

fn recorded_user(restore: &Restore) -> Option<PodSecurityContext> {
    let user = restore.status.as_ref()?.resolved.as_ref()?.backup_user.as_ref()?;
    Some(from_recorded(user))
}

fn from_recorded(user: &RecordedUser) -> PodSecurityContext {
    PodSecurityContext {
        run_as_user: user.uid,
        run_as_group: user.gid,
        fs_group: user.fs_group,
        supplemental_groups: Some(user.supplemental_groups.clone()).filter(|groups| !groups.is_empty()),
        ..PodSecurityContext::default()
    }
}

async fn find_workload(
    workloads: &Workloads,
    from: &InheritSecurityContext,
    pvc: Option<&str>,
) -> Result<Option<PodSecurityContext>, Error> {
    let pods = workloads.pods().await?;
    let found = match (&from.workload_selector, &from.pvc_consumer, pvc) {
        (Some(workload), ..) => {
            let mut selected = pods
                .iter()
                .filter(|pod| workload.pod_selector.selects(pod.labels()));
            selected.find_map(|pod| context_of(pod, workload.container.as_ref()))
        }
        (None, Some(wanted), Some(pvc)) => application::consumers(pods, pvc).into_iter().find_map(|found| {
            context_of(
                found.pod,
                wanted.container.as_ref().or(Some(&found.container.name)),
            )
        }),
        (None, ..) => None,
    };
    Ok(found)
}

/// The pod's security context with the user and group of the named container, or else of the first.
fn context_of(pod: &Pod, name: Option<&String>) -> Option<PodSecurityContext> {
    let spec = pod.spec.as_ref()?;
    let mut containers = spec
        .containers
        .iter()
        .chain(spec.init_containers.iter().flatten());
    let container = containers.find(|container| name.is_none_or(|name| container.name == *name))?;
    let container = container.security_context.clone().unwrap_or_default();
    let mut context = spec.security_context.clone().unwrap_or_default();
    context.run_as_user = container.run_as_user.or(context.run_as_user);
    context.run_as_group = container.run_as_group.or(context.run_as_group);
    Some(context)
}

/// Copies only the user and groups. A workload's other privileges are not needed to read its files.
/// Returns `None` if there is neither a context to inherit nor an explicit user.
fn inherit(mut spec: MoverSpec, from: Option<PodSecurityContext>) -> Option<MoverSpec> {
    let Some(from) = from else {
        return spec.own.user().is_some().then_some(spec);
    };
    let (user, group) = (
        spec.own.user().or(from.run_as_user),
        spec.own.group().or(from.run_as_group),
    );
    let own = spec.own.security_context.get_or_insert_default();
    (own.run_as_user, own.run_as_group) = (user, group);
    let own = spec.own.pod_security_context.get_or_insert_default();
    own.fs_group = own.fs_group.or(from.fs_group);
    own.supplemental_groups = own.supplemental_groups.take().or(from.supplemental_groups);
    Some(spec)
}
