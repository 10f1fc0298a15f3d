//! Determines the security contexts of a Job that accesses a repository. Later layers win: hardened defaults, the
//! repository's `moverDefaults`, the user and groups inherited from a workload, and the object's own `spec.mover`.
//! `restore::write::user` completes the result for a restore.

use super::application;
use crate::cache::views::{RepositoryView, SnapshotView};
use crate::cache::{Cache, Term};
use crate::context::Error;
use crate::jobs::mover::MOVER_UID;
use crate::jobs::{StartError, Workloads, blocked};
use holdfast_api::mover::{InheritSecurityContext, MoverSpec};
use holdfast_api::restore::RecordedUser;
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_api::workload::container_user;
use holdfast_api::{Restore, SnapshotPolicy, SnapshotPolicySpec};
use holdfast_core::reasons::Reason;
use holdfast_protocol::metadata::{BackupMetadata, BackupUser, GROUPS_LIMIT};
use k8s_openapi::api::core::v1::{Pod, PodSecurityContext};
use kube::ResourceExt;
use std::sync::Arc;

const NO_POD: &str = "spec.mover.inheritSecurityContextFrom matches no container of a pod, Deployment or \
    StatefulSet. Start the workload, or set spec.mover.securityContext.runAsUser.";
const NOT_RECORDED: &str = "spec.mover.inheritSecurityContextFrom.snapshot is set, but the backup does not record \
    a user. Use a Restore that sets spec.mover.securityContext.runAsUser.";

/// Whether the operator chooses a backup's user. With a group of its own, a policy's files in a repository on a volume
/// are accessible to other movers only through their common user.
fn is_user_automatic(spec: &MoverSpec, repository: &RepositoryView) -> bool {
    spec.inherit_security_context_from.is_none()
        && !spec.requests_privileges()
        && spec.own.group().is_none()
        && spec.over(&repository.mover_defaults()).user().is_none()
}

/// The user that an earlier Job of this backup asked for. It is untrusted.
pub(crate) fn retry_user(snapshot: &SnapshotView) -> Option<&RecordedUser> {
    snapshot.status.as_ref()?.interrupted.as_ref()?.user.as_ref()
}

/// The recorded result of [`choose_fallback_user`]. It is untrusted.
fn fallback_user(snapshot: &SnapshotView) -> Option<&RecordedUser> {
    snapshot
        .status
        .as_ref()?
        .resolved
        .as_ref()?
        .fallback_user
        .as_deref()
}

/// Returns the user that replaces the application's: the one that an earlier Job of this backup asked for, or else the
/// one with which the previous backup of `pvc` to this repository succeeded.
#[must_use]
pub fn choose_fallback_user(
    cache: &Cache,
    snapshot: &SnapshotView,
    pvc: &str,
    policy: &SnapshotPolicySpec,
    spec: &MoverSpec,
    repository: &RepositoryView,
) -> Option<Box<RecordedUser>> {
    if !is_user_automatic(spec, repository) {
        return None;
    }
    if let Some(user) = retry_user(snapshot) {
        return Some(Box::new(user.clone()));
    }

    // A remembered user is dropped when a backup fails. A backup that ignores read errors never fails, so it would skip
    // files silently once that user is outdated.
    if policy
        .error_handling
        .iter()
        .any(|errors| errors.ignore_file_errors || errors.ignore_dir_errors)
    {
        return None;
    }

    // A running backup keeps the user it started with. Changing it would replace the Job and discard the copy of the
    // source.
    if snapshot.phase() == Some(SnapshotPhase::Running) {
        return fallback_user(snapshot).cloned().map(Box::new);
    }

    // After a failure, the next backup starts again with the default user.
    let previous = previous_backup(cache, snapshot, pvc, repository)?;
    if previous.phase() != Some(SnapshotPhase::Succeeded) {
        return None;
    }
    fallback_user(&previous).cloned().map(Box::new)
}

/// The policy's newest finished backup of `pvc` to the repository.
fn previous_backup(
    cache: &Cache,
    snapshot: &SnapshotView,
    pvc: &str,
    repository: &RepositoryView,
) -> Option<Arc<SnapshotView>> {
    let policy = snapshot.policy()?;
    let mut others = cache.snapshots_with([Term::Pvc(&policy.namespace, pvc)]);
    others.retain(|other| {
        matches!(
            other.phase(),
            Some(SnapshotPhase::Succeeded | SnapshotPhase::Failed)
        ) && other.recorded_pvc() == Some(pvc)
            && other.policy().as_ref() == Some(&policy)
            && other.recorded_unique_id() == repository.unique_id()
    });

    others.into_iter().max_by_key(|other| {
        let created = other.metadata.creation_timestamp.as_ref().map(|time| time.0);
        (created, other.metadata.name.clone())
    })
}

/// Returns the default mover UID if the backup may be retried as another user after a permission error. Otherwise
/// returns `None`.
#[must_use]
pub fn default_user(snapshot: &SnapshotView, spec: &MoverSpec, repository: &RepositoryView) -> Option<u32> {
    if !is_user_automatic(spec, repository) || retry_user(snapshot).is_some() {
        return None;
    }
    u32::try_from(MOVER_UID).ok()
}

/// Adds the application's non-root user and groups to the result of [`backup_settings`], unless a user is configured
/// (`docs/design/restores.md#choice-of-user`). The primary group and the `fsGroup` stay, so no volume changes and
/// other movers can use the new files.
#[must_use]
pub fn as_application(
    application: Option<&RecordedUser>,
    snapshot: &SnapshotView,
    spec: &MoverSpec,
    repository: &RepositoryView,
) -> MoverSpec {
    let mut spec = spec.clone();
    if is_user_automatic(&spec, repository) {
        let users = fallback_user(snapshot).into_iter().chain(application);
        let uid = users.clone().find_map(|user| non_root(user.uid));
        if let Some(uid) = uid.filter(|uid| *uid != MOVER_UID) {
            spec.own.security_context.get_or_insert_default().run_as_user = Some(uid);
        }
        join_groups(&mut spec, repository, users.flat_map(groups_of));
    }
    spec
}

/// Returns the policy's `spec.mover` with `inheritSecurityContextFrom` resolved. Blocks if no container matches and no
/// user is set.
pub async fn backup_settings(
    workloads: &Workloads,
    snapshot: &SnapshotView,
    policy: &SnapshotPolicy,
    repository: &RepositoryView,
) -> Result<MoverSpec, StartError> {
    let spec = policy.spec.mover.clone().unwrap_or_default();
    let Some(from) = &spec.inherit_security_context_from else {
        return Ok(spec);
    };

    let source = policy.spec.sources.first().and_then(|source| source.pvc.as_ref());
    let pvc = source.map_or("", |pvc| pvc.name.as_str());
    let mut found = find_workload(workloads, from, pvc).await?;
    if snapshot.is_safety_backup() {
        // A rollback must not wait for a workload.
        found.get_or_insert_default();
    }

    let inherits_group = spec.own.group().is_none();
    let mut spec = inherit(spec, found).ok_or_else(|| {
        blocked(
            Reason::SecurityContextNotInherited,
            format!("SnapshotPolicy {}: {NO_POD}", policy.name_any()),
        )
    })?;

    // New files in a repository get the primary group, and other movers could not read them with the application's.
    if inherits_group && repository.storage().is_on_volume() {
        let container = spec.own.security_context.as_mut();
        let group = container.and_then(|container| container.run_as_group.take());
        join_groups(&mut spec, repository, group.into_iter());
    }
    Ok(spec)
}

/// Adds to the supplemental groups that the policy or the repository sets.
fn join_groups(spec: &mut MoverSpec, repository: &RepositoryView, groups: impl Iterator<Item = i64>) {
    for group in groups {
        let pod = spec.over(&repository.mover_defaults()).pod_security_context;
        let mut all = pod.and_then(|pod| pod.supplemental_groups).unwrap_or_default();
        if !all.contains(&group) {
            all.push(group);
            let context = spec.own.pod_security_context.get_or_insert_default();
            context.supplemental_groups = Some(all);
        }
    }
}

/// Like [`backup_settings`], for a Restore whose snapshot has been selected.
pub async fn restore_settings(workloads: &Workloads, restore: &Restore) -> Result<MoverSpec, StartError> {
    let spec = restore.spec.mover.clone().unwrap_or_default();
    let Some(from) = &spec.inherit_security_context_from else {
        return Ok(spec);
    };

    if from.snapshot.is_some() {
        return inherit(spec, recorded_context(restore))
            .ok_or_else(|| blocked(Reason::SecurityContextNotInherited, NOT_RECORDED));
    }

    let found = find_workload(workloads, from, "").await?;
    inherit(spec, found).ok_or_else(|| blocked(Reason::SecurityContextNotInherited, NO_POD))
}

/// The content of the snapshot tag that records the PVC, its application's user and the user of a backup. `spec` is the
/// result of [`as_application`].
#[must_use]
pub fn metadata(
    application: Option<&RecordedUser>,
    snapshot: &SnapshotView,
    pvc: &str,
    spec: &MoverSpec,
    repository: &RepositoryView,
) -> BackupMetadata {
    let settings = spec.over(&repository.mover_defaults());
    let uid = if spec.requests_privileges() {
        Some(0)
    } else {
        settings.user()
    };

    // The Job may have kept the repository's primary group, which a restore must not give to the files.
    let mut users = fallback_user(snapshot).into_iter().chain(application);
    let user_of_job = users.find(|user| non_root(user.uid).is_some() && user.uid == uid);
    let own_group = user_of_job.and_then(|user| non_root(user.gid).or(non_root(user.fs_group)).or(user.uid));
    let gid = spec.own.group().or(own_group).or(settings.group());

    let user = BackupUser {
        uid: uid.unwrap_or(MOVER_UID).try_into().ok(),
        gid: gid.unwrap_or(MOVER_UID).try_into().ok(),
        fs_group: settings
            .pod_security_context
            .and_then(|pod| pod.fs_group?.try_into().ok()),
        supplemental_groups: Vec::new(),
    };

    let mut metadata = BackupMetadata::new(pvc, user);
    if spec.inherit_security_context_from.is_some() {
        metadata.mark_user_as_inherited();
    }
    metadata.application = application.cloned().map(to_tag);
    metadata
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

fn from_recorded(user: &RecordedUser) -> PodSecurityContext {
    PodSecurityContext {
        run_as_user: user.uid,
        run_as_group: user.gid,
        fs_group: user.fs_group,
        supplemental_groups: Some(user.supplemental_groups.clone()).filter(|groups| !groups.is_empty()),
        ..PodSecurityContext::default()
    }
}

/// Prefers existing pods to the templates of workloads. `pvc` is empty for a restore.
async fn find_workload(
    workloads: &Workloads,
    from: &InheritSecurityContext,
    pvc: &str,
) -> Result<Option<PodSecurityContext>, Error> {
    match find_context(workloads.pods().await?, from, pvc) {
        Some(found) => Ok(Some(found)),
        None => Ok(find_context(&workloads.planned_pods(pvc).await?, from, pvc)),
    }
}

fn find_context(pods: &[Pod], from: &InheritSecurityContext, pvc: &str) -> Option<PodSecurityContext> {
    if let Some(workload) = &from.workload_selector {
        let mut selected = pods
            .iter()
            .filter(|pod| workload.pod_selector.selects(pod.labels()));
        return selected.find_map(|pod| context_of(pod, workload.container.as_ref()));
    }

    let wanted = from.pvc_consumer.as_ref()?;
    application::consumers(pods, pvc).into_iter().find_map(|found| {
        context_of(
            found.pod,
            wanted.container.as_ref().or(Some(&found.container.name)),
        )
    })
}

/// The user and groups that the manifest sets for the named container, or else for the first.
fn context_of(pod: &Pod, name: Option<&String>) -> Option<PodSecurityContext> {
    let spec = pod.spec.as_ref()?;
    let mut containers = spec
        .containers
        .iter()
        .chain(spec.init_containers.iter().flatten());
    let container = containers.find(|container| name.is_none_or(|name| container.name == *name))?;

    // Pass no container status, so that only the pod's spec counts. Otherwise an image whose default user is root would
    // make the mover privileged.
    Some(from_recorded(&container_user(spec, container, None)))
}

/// Copies only the user and groups. A workload's other privileges are not needed to read its files.
/// Returns `None` if there is neither a context to inherit nor an explicit user.
fn inherit(mut spec: MoverSpec, from: Option<PodSecurityContext>) -> Option<MoverSpec> {
    let Some(from) = from else {
        return spec.own.user().is_some().then_some(spec);
    };

    let user = spec.own.user().or(from.run_as_user);
    let group = spec.own.group().or(from.run_as_group);
    let context = spec.own.security_context.get_or_insert_default();
    context.run_as_user = user;
    context.run_as_group = group;

    let pod = spec.own.pod_security_context.get_or_insert_default();
    pod.fs_group = pod.fs_group.or(from.fs_group);
    pod.supplemental_groups = pod.supplemental_groups.take().or(from.supplemental_groups);

    Some(spec)
}

/// The user or group ID, if it is valid and not that of root.
pub(crate) fn non_root(id: Option<i64>) -> Option<i64> {
    id.filter(|id| (1..=i64::from(i32::MAX)).contains(id))
}

/// All groups of the user, except that of root.
pub(crate) fn groups_of(user: &RecordedUser) -> impl Iterator<Item = i64> {
    let supplemental = user.supplemental_groups.iter().copied().map(Some);
    [user.gid, user.fs_group]
        .into_iter()
        .chain(supplemental)
        .filter_map(non_root)
}

/// The user and groups of the Job that took the Restore's snapshot. `None` if they are not recorded.
fn recorded_context(restore: &Restore) -> Option<PodSecurityContext> {
    let user = restore.status.as_ref()?.resolved.as_ref()?.backup_user.as_ref()?;

    // The default user says nothing about the application. An empty context leaves the choice to `restore::write::user`.
    if user.uid == Some(MOVER_UID) {
        return Some(PodSecurityContext::default());
    }
    Some(from_recorded(user))
}
