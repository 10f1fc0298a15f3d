//! Sets the user and groups of a restore Job, so that the application can use the restored files
//! (`docs/design/restores.md#choice-of-user`). The rule itself is [`Users::choose`].
//!
//! IDs from pods, snapshot tags and the status are untrusted. They never give the Job group 0, and lead to user 0 only if
//! the namespace allows root movers.
//!
//! The Job's primary group is the application's, because new files get that group. If a file server ignores
//! supplemental groups, a second Job takes the repository's group instead. That is not the default, because such a
//! server may also refuse to change the group of the restored files.

use super::request::write_options;
use crate::cache::keys::ObjectKey;
use crate::context::{Context, Error};
use crate::jobs::pod::fs_group::AllowedFsGroup;
use crate::jobs::pod::privileged;
use crate::jobs::pod::security::{groups_of, non_root, restore_settings};
use crate::jobs::{MOVER_UID, Mover, StartError, Workloads, blocked};
use crate::restore::destination::Target;
use crate::restore::facts::RestoreFacts;
use holdfast_api::Restore;
use holdfast_api::mover::{MoverDefaults, MoverSpec};
use holdfast_api::restore::{RecordedUser, ResolvedRestore, RestoreSpec};
use holdfast_core::reasons::Reason;
use holdfast_core::restore::{FileAccess, Users};
use holdfast_protocol::restore::Existing;
use holdfast_protocol::work::Operation;
use kube::Resource as _;
use std::collections::BTreeSet;

/// What is known about the users of a restore. An unknown user has no IDs.
struct Inputs<'a> {
    spec: &'a RestoreSpec,
    /// Whether the volume is provisioned for this restore.
    is_new_volume: bool,
    /// Whether an earlier Job has found the existing volume empty (`RestoreResult::NeedsFsGroup`).
    is_known_empty: bool,
    /// `spec.mover` with `inheritSecurityContextFrom` resolved.
    mover: MoverSpec,
    /// The repository's `moverDefaults`.
    defaults: MoverDefaults,
    /// The user of the workload that has the target PVC.
    workload: RecordedUser,
    /// The application's user at the time of the backup.
    recorded: RecordedUser,
    /// Whether the backup found an application, whose user may still be unknown.
    had_application: bool,
    access: Option<FileAccess>,
    backup: RecordedUser,
    owners: &'a [RecordedUser],
}

/// Sets the user and groups of a restore Job, and returns the value of `status.user`.
///
/// # Errors
/// Blocks if the Job needs privileges that its namespace does not allow, or if there is no user to inherit.
pub async fn apply(
    ctx: &Context,
    facts: &RestoreFacts,
    snapshot: &ResolvedRestore,
    workloads: &Workloads,
    mover: &mut Mover,
) -> Result<RecordedUser, StartError> {
    let settings = restore_settings(workloads, &facts.restore).await?;
    if settings.needs_consent() {
        privileged::check(
            ctx,
            &Restore::kind(&()),
            &facts.key(),
            Reason::PrivilegedMoverNotPermitted,
        )
        .await?;
    }
    mover.apply_inherited(&settings);

    let inputs = observe(
        ctx,
        facts,
        snapshot,
        workloads,
        settings,
        mover.repository.mover_defaults(),
    )
    .await?;

    let allows_root = may_choose_root(ctx, facts, &inputs).await?;
    let users = inputs.users();
    let chosen = if allows_root {
        users.choose()
    } else {
        users.choose_without_root()
    };
    let Some(uid) = inputs.explicit_uid().or(chosen) else {
        return Err(blocked(
            Reason::RestoreNeedsRoot,
            needs_root_message(facts, &users),
        ));
    };

    let mut user = inputs.with_groups(uid);
    let repository_group = inputs.defaults.group().unwrap_or(MOVER_UID);
    // An earlier Job has asked for this group (`RestoreResult::NeedsGroup`).
    let status = facts.status();
    if status.attempts.is_some() && status.user.as_ref().and_then(|user| user.gid) == Some(repository_group) {
        set_primary_group(&mut user, repository_group);
    }

    mover.privileged = uid == 0;
    set_security_contexts(mover, &user);

    // An fsGroup from a webhook would change the files' groups, even in a dry run. OpenShift adds one to every pod.
    if user.fs_group.is_none() && !inputs.is_new_volume && !mover.openshift {
        if let Some(group) = inputs.workload.fs_group {
            mover.allowed_fs_group = AllowedFsGroup::Only(group);
        } else if runs_without_fs_group(facts, workloads).await? {
            mover.allowed_fs_group = AllowedFsGroup::None;
        }
    }

    if let Operation::Restore { item } = &mut mover.document.operation {
        if mover.privileged {
            item.users = inputs.users_to_check(&users);
        } else {
            if user.fs_group.is_none() && !inputs.is_new_volume && !mover.block {
                item.fs_group = inputs
                    .fs_group_for_empty_volume()
                    .and_then(|gid| gid.try_into().ok());
            }
            item.check_repository =
                inputs.explicit_uid().is_none() && uid != inputs.defaults.user().unwrap_or(MOVER_UID);
            if mover.repository.storage().is_on_volume() && user.gid != Some(repository_group) {
                item.repository_group = repository_group.try_into().ok();
            }
            if inputs.takes_files_of_root(&users) && !keeps_storage_class(facts, snapshot) {
                item.users = vec![0];
            }
        }
    }
    Ok(user)
}

/// Whether pods use the target, and none has an `fsGroup`. The template of a stopped application proves nothing, because
/// a webhook may add the group to its pods too.
async fn runs_without_fs_group(facts: &RestoreFacts, workloads: &Workloads) -> Result<bool, Error> {
    let target = Target::of(&facts.restore);
    let pods = workloads
        .using(target.pvc_name(facts).unwrap_or_default())
        .await?;

    let mut contexts = pods.iter().filter_map(|pod| pod.security_context.as_ref());
    Ok(!pods.is_empty() && contexts.all(|context| context.fs_group.is_none()))
}

/// Whether the operator may choose root for a Restore that names no user.
async fn may_choose_root(ctx: &Context, facts: &RestoreFacts, inputs: &Inputs<'_>) -> Result<bool, Error> {
    // With `skipOwners`, root would become the owner of all files.
    let mut allows_root = inputs.mover.privileged_mode != Some(false) && keeps_owners(inputs.spec);
    for namespace in consenting_namespaces(facts) {
        allows_root &= privileged::is_allowed(ctx, namespace).await?;
    }
    Ok(allows_root)
}

/// A privileged Job gets only the `fsGroup` and the supplemental groups of `user`.
fn set_security_contexts(mover: &mut Mover, user: &RecordedUser) {
    let pod = mover.settings.pod_security_context.get_or_insert_default();
    pod.fs_group = user.fs_group;
    pod.supplemental_groups = Some(user.supplemental_groups.clone()).filter(|groups| !groups.is_empty());

    if !mover.privileged {
        let container = mover.settings.security_context.get_or_insert_default();
        container.run_as_user = user.uid;
        container.run_as_group = user.gid;
    }
}

/// Makes `gid` the primary group. The former one becomes supplemental, so the Job can still give files to it.
pub fn set_primary_group(user: &mut RecordedUser, gid: i64) {
    let former = user.gid.replace(gid);
    user.supplemental_groups.extend(former);
    user.supplemental_groups.retain(|group| *group != gid);
}

async fn observe<'a>(
    ctx: &Context,
    facts: &'a RestoreFacts,
    resolved: &'a ResolvedRestore,
    workloads: &Workloads,
    settings: MoverSpec,
    defaults: MoverDefaults,
) -> Result<Inputs<'a>, Error> {
    let target = Target::of(&facts.restore);
    let pvc = facts.source_pvc().or(target.pvc_name(facts)).unwrap_or_default();
    let workload = workloads.usual_user(pvc).await?.unwrap_or_default();
    let current_access = workloads.file_access(pvc).await?;
    let recorded_access = resolved.application_access.as_deref().and_then(FileAccess::parse);
    // A stopped workload does not show the user that its image sets.
    let access = match workload.uid {
        Some(_) => current_access.or(recorded_access),
        None => recorded_access.or(current_access),
    };

    Ok(Inputs {
        spec: &facts.restore.spec,
        is_new_volume: target.is_new_volume(),
        is_known_empty: facts.status().user.iter().any(|user| user.fs_group.is_some()),
        backup: resolved
            .backup_user
            .clone()
            .unwrap_or_else(|| configured_backup_user(ctx, facts, &defaults)),
        mover: settings,
        defaults,
        workload,
        recorded: resolved.application_user.clone().unwrap_or_default(),
        had_application: resolved.application_user.is_some() || recorded_access.is_some(),
        access,
        owners: if keeps_owners(&facts.restore.spec) {
            &resolved.owners
        } else {
            &[]
        },
    })
}

/// The user that the policy or the repository sets for backups. Another tool's snapshot records none.
fn configured_backup_user(ctx: &Context, facts: &RestoreFacts, defaults: &MoverDefaults) -> RecordedUser {
    let from = facts.restore.spec.source.from_policy.as_ref();
    let policy = from.and_then(|from| {
        ctx.cache
            .policy(&ObjectKey::new(facts.source_namespace(), &from.name))
    });

    let mover = policy
        .and_then(|policy| policy.spec.mover.clone())
        .unwrap_or_default();
    let settings = mover.over(defaults);
    RecordedUser {
        uid: if mover.requests_privileges() {
            Some(0)
        } else {
            settings.user()
        },
        gid: settings.group(),
        fs_group: fs_group(&settings),
        supplemental_groups: Vec::new(),
    }
}

/// Whether the target has the StorageClass of the backup's source, and so gives root the same rights.
fn keeps_storage_class(facts: &RestoreFacts, snapshot: &ResolvedRestore) -> bool {
    let target = facts.prime_pvc.as_ref().or(facts.target_pvc());
    let target_class = target.and_then(|pvc| pvc.storage().storage_class_name);
    let source_class = snapshot
        .volume
        .as_ref()
        .and_then(|volume| volume.storage_class_name.as_ref());

    target_class.is_some_and(|class| !class.is_empty() && Some(&class) == source_class)
}

fn keeps_owners(spec: &RestoreSpec) -> bool {
    write_options(spec.options.as_ref()).owners
}

fn fs_group(settings: &MoverDefaults) -> Option<i64> {
    settings.pod_security_context.as_ref()?.fs_group
}

/// No pod can run as an ID that is out of range, so only root can keep it.
fn valid_or_root(uid: Option<i64>) -> i64 {
    non_root(uid).unwrap_or(0)
}

impl Inputs<'_> {
    /// The UID that the Restore names, which is 0 for root.
    fn explicit_uid(&self) -> Option<i64> {
        if self.mover.requests_privileges() {
            Some(0)
        } else {
            non_root(self.mover.own.user())
        }
    }

    fn users(&self) -> Users {
        Users {
            owners: self.owners.iter().map(|owner| valid_or_root(owner.uid)).collect(),
            application: non_root(self.workload.uid.or(self.recorded.uid)),
            former: self.former_user(),
            access: self.access,
            backup: valid_or_root(self.backup.uid.or(Some(MOVER_UID))),
        }
    }

    /// The users whom a restore as root must not lock out: the application's only user, or else every owner.
    fn users_to_check(&self, users: &Users) -> Vec<u32> {
        let mut candidates = match (users.access, users.application) {
            _ if !keeps_owners(self.spec) => Vec::new(),
            (Some(FileAccess::OneUser), Some(user)) => vec![user],
            _ => users.owners.clone(),
        };

        let mut seen = BTreeSet::new();
        candidates.retain(|user| seen.insert(*user));
        candidates
            .into_iter()
            .filter_map(|user| user.try_into().ok())
            .collect()
    }

    /// Whether a non-root user, whom the Restore does not name, may get files that the application uses as root.
    fn takes_files_of_root(&self, users: &Users) -> bool {
        let may_belong_to_root = if users.owners.is_empty() {
            users.application.is_none()
        } else {
            users.owners.contains(&0)
        };
        let is_requested = self.explicit_uid().is_some() || !keeps_owners(self.spec);

        users.access == Some(FileAccess::Root) && may_belong_to_root && !is_requested
    }

    /// The value of [`Users::former`].
    fn former_user(&self) -> Option<i64> {
        non_root(self.workload.uid)?;
        if !self.had_application {
            // Another tool's backup records no application. One that runs as a single user would own some of its files.
            let owns_none = self.access == Some(FileAccess::OneUser)
                && self.owners.iter().all(|owner| owner.uid != self.workload.uid);
            if !owns_none {
                return None;
            }
            return self.owners.iter().find_map(|owner| non_root(owner.uid));
        }

        let has_changed =
            self.workload.uid != self.recorded.uid || self.workload.fs_group != self.recorded.fs_group;
        // A container that names no user usually runs as root.
        has_changed.then_some(self.recorded.uid.unwrap_or(0))
    }

    /// All known users, in order of precedence.
    fn known(&self) -> impl Iterator<Item = &RecordedUser> {
        [&self.workload, &self.recorded]
            .into_iter()
            .chain(self.owners)
            .chain([&self.backup])
    }

    /// The known users with this UID. Root has none, because the groups of root are not inherited.
    fn known_with_uid(&self, uid: i64) -> impl Iterator<Item = &RecordedUser> {
        self.known().filter(move |user| uid != 0 && user.uid == Some(uid))
    }

    /// The first group of a known user. A known user without a group gets the GID that equals its UID.
    fn known_group(&self, uid: i64) -> Option<i64> {
        self.known_with_uid(uid).next()?;
        Some(self.known_with_uid(uid).flat_map(groups_of).next().unwrap_or(uid))
    }

    /// The Job joins every known group, because a user can give a file only to its own groups.
    fn with_groups(&self, uid: i64) -> RecordedUser {
        let group = self.mover.own.group().or(self.known_group(uid));
        let gid = group.or(self.defaults.group()).unwrap_or(MOVER_UID);
        let pod_fs_group = if self.spec.dry_run {
            None
        } else if self.is_new_volume {
            self.fs_group_for_new_volume(uid, gid)
        } else {
            self.fs_group_for_existing_volume()
        };

        let configured = self.mover.over(&self.defaults).pod_security_context;
        let mut supplemental_groups = configured
            .and_then(|pod| pod.supplemental_groups)
            .unwrap_or_default();
        let of_repository =
            [self.defaults.group(), fs_group(&self.defaults)].map(|group| group.unwrap_or(MOVER_UID));
        let groups = self
            .known()
            .flat_map(groups_of)
            .chain(fs_group(&self.mover.own))
            .chain(of_repository);
        for group in groups {
            if group != gid && Some(group) != pod_fs_group && !supplemental_groups.contains(&group) {
                supplemental_groups.push(group);
            }
        }

        RecordedUser {
            uid: Some(uid),
            gid: Some(gid),
            fs_group: pod_fs_group,
            supplemental_groups,
        }
    }

    fn fs_group_for_new_volume(&self, uid: i64, gid: i64) -> Option<i64> {
        let explicit = fs_group(&self.mover.own);
        if uid == 0 {
            return explicit.or(fs_group(&self.defaults));
        }

        // With the application's fsGroup on the root directory, `OnRootMismatch` leaves the restored modes alone.
        let of_application = [&self.workload, &self.recorded]
            .into_iter()
            .chain(self.known_with_uid(uid))
            .find_map(|user| non_root(user.fs_group));
        explicit
            .or(of_application)
            .or(self.known_group(uid))
            .or(fs_group(&self.defaults))
            .or(non_root(Some(gid)))
            .or(Some(MOVER_UID))
    }

    /// The kubelet applies an `fsGroup` to every file before the mover can refuse the volume. An existing PVC therefore
    /// gets only the one that the Restore sets, until it is known to be empty.
    fn fs_group_for_existing_volume(&self) -> Option<i64> {
        let explicit = self.spec.mover.as_ref().and_then(|mover| fs_group(&mover.own));
        if self.is_known_empty {
            explicit.or(self.fs_group_for_empty_volume())
        } else {
            explicit
        }
    }

    /// The application's `fsGroup`, if the restore requires an empty volume.
    fn fs_group_for_empty_volume(&self) -> Option<i64> {
        let existing = write_options(self.spec.options.as_ref()).existing;
        if existing != Existing::Reject || self.spec.selection.is_some() {
            return None;
        }
        non_root(self.workload.fs_group.or(self.recorded.fs_group))
    }
}

/// The namespaces that must allow the Job to run as root: the Restore's, and the operator's if the Job runs there.
fn consenting_namespaces(facts: &RestoreFacts) -> Vec<&str> {
    let all = facts.restore.metadata.namespace.iter().chain(&facts.central);
    all.map(String::as_str).collect()
}

fn needs_root_message(facts: &RestoreFacts, users: &Users) -> String {
    let distinct: BTreeSet<_> = users.owners.iter().collect();
    let uids: Vec<_> = distinct.into_iter().map(i64::to_string).collect();
    let owners = if uids.is_empty() {
        "unknown".to_owned()
    } else {
        uids.join(", ")
    };

    let mut candidates = users.application.iter().chain(&users.owners).copied();
    let example = candidates.find(|uid| *uid > 0).unwrap_or(MOVER_UID);

    if users.needs_new_owner() {
        return format!(
            "The application's user has changed to {example} since the backup, whose files have several owners ({owners}). \
             To give all files to the new user, add --user {example} \
             (spec.mover.securityContext.runAsUser). To keep the owners and change them yourself, add --privileged \
             (spec.mover.privilegedMode)."
        );
    }
    format!(
        "Only root can keep the owners of the files ({owners}), and the application could lose access without them. \
         To restore as root, have an administrator run `{}`. If the application can use files that \
         all belong to one user, add --user {example} instead (spec.mover.securityContext.runAsUser).",
        privileged::allow_command(&consenting_namespaces(facts))
    )
}

/// Completes the mover's message about a `problem` with the target's permissions. A mover that started as root has
/// already named the remedy, because that depends on the storage.
#[must_use]
pub fn denied_message(facts: &RestoreFacts, problem: &str) -> String {
    let problem = problem.trim_end_matches('.');
    if facts.status().user.iter().any(|user| user.uid == Some(0)) {
        return format!("{problem}.");
    }

    let alternative = if Target::of(&facts.restore).is_new_volume() {
        ""
    } else {
        " Without root, restore into a new PVC, or set spec.mover.podSecurityContext.fsGroup if this PVC is empty."
    };
    format!(
        "{problem}. To restore as root, have an administrator run `{}`, and add --privileged \
         (spec.mover.privilegedMode).{alternative}",
        privileged::allow_command(&consenting_namespaces(facts))
    )
}
