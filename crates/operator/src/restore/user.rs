//! Chooses the user and groups of a restore Job, so that the application can use the restored files
//! (`docs/design/backups.md#choice-of-user`).
//!
//! The kubelet applies a pod's `fsGroup` to every file of every writable volume before the pod starts. A restore
//! therefore sets `fsGroup` for a volume without data, and otherwise gets access through supplemental groups. If those
//! do not suffice, it sets `fsGroup` only where the application cannot lose access.
//! IDs from pods, snapshot tags and the status are untrusted: user and group 0 are ignored.

use crate::context::Error;
use crate::jobs::pod::security::{backup_user, groups_of, non_root};
use crate::jobs::{MOVER_UID, Mover, Workloads};
use holdfast_api::Restore;
use holdfast_api::mover::{MoverDefaults, MoverSpec};
use holdfast_api::restore::{AccessFindings, RecordedUser};
use holdfast_protocol::restore::{AccessChecks, AccessProblem};
use holdfast_protocol::work::Operation;

/// Appended to a Restore's message after the fallback to the repository's user.
const REPOSITORY_UNREADABLE: &str = " The application's user cannot read the repository, so the restored \
    files belong to the repository's user. To keep their owners, run `chmod -R g+rX` on the repository or set \
    spec.mover.privilegedMode.";
/// Appended to a Restore's message after the fallback to an `fsGroup`.
const FS_GROUP_APPLIED: &str = " The Job could not write to the target otherwise, so it sets fsGroup, and the kubelet \
    may change the group and mode of every file in the volume. To keep them, set spec.mover.privilegedMode.";
const OWNERS_DIFFER: &str = " The snapshot has files of another owner, which only root can reproduce. To keep \
    their owners, set spec.mover.privilegedMode.";
const RUNS_AS_ROOT: &str = " The application runs as root, so the restored files may not keep their owners. To \
    keep them, set spec.mover.privilegedMode.";

/// What is known about the users of a restore.
struct Inputs<'a> {
    restore: &'a Restore,
    /// `spec.mover` with `inheritSecurityContextFrom` resolved.
    own: &'a MoverSpec,
    /// The repository's `moverDefaults`.
    defaults: MoverDefaults,
    /// The pod that uses the target PVC.
    consumer: Option<RecordedUser>,
    /// The `fsGroup` with which a running pod has mounted the target PVC.
    mounted_fs_group: Option<i64>,
}

#[derive(Debug)]
struct Choice {
    uid: i64,
    gid: i64,
    fs_group: Option<i64>,
    supplemental_groups: Vec<i64>,
    checks: AccessChecks,
    /// Why owners will differ from the snapshot, or empty.
    warning: &'static str,
}

fn fs_group(settings: &MoverDefaults) -> Option<i64> {
    settings.pod_security_context.as_ref()?.fs_group
}

fn findings(restore: &Restore) -> AccessFindings {
    let recorded = restore.status.as_ref().and_then(|status| status.access.clone());
    recorded.unwrap_or_default()
}

/// Whether the Restore overwrites or deletes every file in the volume.
fn replaces_volume(restore: &Restore) -> bool {
    restore.spec.selection.is_none()
        && restore
            .spec
            .options
            .iter()
            .any(|options| options.enable_file_deletion)
}

/// Only a PVC that existed before the Restore can have data.
fn may_have_data(restore: &Restore) -> bool {
    restore.spec.target.pvc_ref.is_some() && !findings(restore).target_empty
}

fn choose(inputs: &Inputs<'_>) -> Choice {
    let Inputs {
        restore,
        own,
        defaults,
        consumer,
        mounted_fs_group,
    } = inputs;
    let found = findings(restore);
    let privileged = own.requests_privileges();
    let resolved = restore
        .status
        .as_ref()
        .and_then(|status| status.resolved.as_ref());
    let backup = resolved.and_then(|resolved| resolved.backup_user.as_ref());
    let recorded = resolved.and_then(|resolved| resolved.application_user.as_ref());
    let applications = || consumer.iter().chain(recorded);
    let owners = || resolved.into_iter().flat_map(|resolved| &resolved.owners);
    let known = || {
        let users = found.target_owner.iter().chain(applications());
        users.chain(backup).chain(owners())
    };
    let application_fs_group = applications().find_map(|user| non_root(user.fs_group));

    let default_uid = defaults.user().unwrap_or(MOVER_UID);
    let configured = non_root(own.own.user());
    let automatic = configured.is_none() && !privileged && !found.repository_unreadable;
    let candidates = found.target_owner.iter().chain(applications());
    let candidates = candidates.chain(backup_user(restore));
    // The files tell the user of an application that was stopped, or that starts as root and then switches.
    let mut candidates = candidates.chain(owners());
    let user =
        candidates.find(|user| non_root(user.uid).is_some_and(|uid| automatic || Some(uid) == configured));
    // If only a group is known, its ID is the best guess at the user, and no worse than the default.
    let owner_group = found.target_owner.as_ref().and_then(|owner| non_root(owner.gid));
    let guess = application_fs_group
        .or(owner_group)
        .filter(|_| automatic && defaults.user().is_none());
    let chosen = user.and_then(|user| user.uid).or(guess);
    let user_gid = user.and_then(|user| non_root(user.gid).or(non_root(user.fs_group)));
    let uid = configured.or(chosen).unwrap_or(default_uid);
    let gid = own.own.group().or(user_gid).or(chosen.filter(|_| automatic));
    let gid = gid.or(defaults.group()).unwrap_or(MOVER_UID);

    // With the application's fsGroup on the root directory, `OnRootMismatch` leaves the restored modes alone.
    let fs_group_if_empty = if privileged {
        fs_group(&own.own).or(fs_group(defaults))
    } else {
        let of_user = user.and_then(|user| non_root(user.fs_group)).or(user_gid);
        let preferred = fs_group(&own.own).or(application_fs_group).or(of_user);
        preferred
            .or(fs_group(defaults))
            .or(non_root(Some(gid)))
            .or(Some(MOVER_UID))
    };
    let explicit_fs_group = restore.spec.mover.as_ref().and_then(|mover| fs_group(&mover.own));
    // The kubelet applies an application's own fsGroup anyway, and root needs no group. A restore that replaces the
    // volume leaves no other files that could change.
    let mut users = found.target_owner.iter().chain(applications());
    let is_harmless = application_fs_group.is_some_and(|group| Some(group) == fs_group_if_empty)
        || (application_fs_group.is_none()
            && (replaces_volume(restore) || users.all(|user| non_root(user.uid).is_none())));
    let falls_back = found.needs_fs_group && is_harmless && explicit_fs_group.is_none();
    let pod_fs_group = if may_have_data(restore) && !falls_back {
        explicit_fs_group
    } else {
        fs_group_if_empty
    };

    let mut supplemental_groups = own
        .over(defaults)
        .pod_security_context
        .and_then(|pod| pod.supplemental_groups)
        .unwrap_or_default();
    let repository_groups = [defaults.group(), fs_group(defaults)].map(|group| group.unwrap_or(MOVER_UID));
    for group in known()
        .flat_map(groups_of)
        .chain(fs_group(&own.own))
        .chain(repository_groups)
    {
        if group != gid && Some(group) != pod_fs_group && !supplemental_groups.contains(&group) {
            supplemental_groups.push(group);
        }
    }
    // If the application has mounted the volume and its root still lacks the group, the storage ignores `fsGroup`, as
    // hostPath and NFS volumes do. A Job with that `fsGroup` would change nothing.
    let withheld = application_fs_group
        .filter(|group| pod_fs_group.is_none() && !privileged && Some(*group) != *mounted_fs_group);
    let is_root = applications().next().is_some_and(|user| user.uid == Some(0));
    Choice {
        uid,
        gid,
        fs_group: pod_fs_group,
        supplemental_groups,
        checks: AccessChecks {
            repository: automatic && uid != default_uid,
            empty_target_group: withheld.and_then(|group| group.try_into().ok()),
        },
        warning: match found.repository_unreadable {
            _ if falls_back => FS_GROUP_APPLIED,
            true => REPOSITORY_UNREADABLE,
            false if owners().any(|owner| owner.uid != Some(uid)) => OWNERS_DIFFER,
            false if is_root && owners().next().is_none() => RUNS_AS_ROOT,
            false => "",
        },
    }
}

/// Sets the user and groups of the Job that writes a Restore's files, and describes them for the status. `own` is the
/// result of [`crate::jobs::pod::security::restore_settings`], already applied to `mover`.
pub async fn apply(
    workloads: &Workloads,
    restore: &Restore,
    own: &MoverSpec,
    mover: &mut Mover,
) -> Result<String, Error> {
    // For a populator, this is the PVC that the application waits for, not the temporary one.
    let pvc = restore
        .status
        .as_ref()
        .and_then(|status| status.target.as_ref()?.pvc_ref.as_ref());
    let (consumer, mounted_fs_group) = match pvc {
        Some(pvc) => (
            workloads.user(&pvc.name).await?,
            workloads.mounted_fs_group(&pvc.name).await?,
        ),
        None => (None, None),
    };
    let defaults = mover.repository.mover_defaults();
    let choice = choose(&Inputs {
        restore,
        own,
        defaults,
        consumer,
        mounted_fs_group,
    });
    let pod = mover.settings.pod_security_context.get_or_insert_default();
    pod.fs_group = choice.fs_group;
    pod.supplemental_groups = Some(choice.supplemental_groups).filter(|groups| !groups.is_empty());
    if mover.privileged {
        return Ok("It runs as root.".to_owned());
    }
    let container = mover.settings.security_context.get_or_insert_default();
    (container.run_as_user, container.run_as_group) = (Some(choice.uid), Some(choice.gid));
    if let Operation::Restore { item } = &mut mover.document.operation {
        item.checks = choice.checks;
    }
    Ok(format!(
        "It runs as user {} and group {}.{}",
        choice.uid, choice.gid, choice.warning
    ))
}

/// Adds a Job's problem to `status.access`. Returns `None` if another Job would have the same problem.
#[must_use]
pub fn next_findings(restore: &Restore, problem: AccessProblem) -> Option<AccessFindings> {
    let before = findings(restore);
    let mut after = before.clone();
    match problem {
        AccessProblem::Repository => after.repository_unreadable = true,
        AccessProblem::Target { empty: true, .. } if may_have_data(restore) => after.target_empty = true,
        AccessProblem::Target { uid: 0, gid: 0, .. } => {}
        AccessProblem::Target { uid, gid, .. } => {
            after.target_owner.get_or_insert(RecordedUser {
                uid: Some(uid.into()),
                gid: Some(gid.into()),
                ..RecordedUser::default()
            });
        }
    }
    let has_fs_group = restore
        .spec
        .mover
        .iter()
        .any(|mover| fs_group(&mover.own).is_some());
    if after == before && problem != AccessProblem::Repository && may_have_data(restore) && !has_fs_group {
        after.needs_fs_group = true;
    }
    (after != before).then_some(after)
}

/// Describes the fallbacks that a successful restore needed, for the end of its message.
#[must_use]
pub fn fallbacks(restore: &Restore) -> String {
    let found = findings(restore);
    let all = [
        (found.repository_unreadable, REPOSITORY_UNREADABLE),
        (found.needs_fs_group, FS_GROUP_APPLIED),
    ];
    all.into_iter()
        .filter_map(|(applies, text)| applies.then_some(text))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn restore(case: &Value) -> Restore {
        let target = match case["new"].as_bool() {
            Some(true) => json!({ "populator": {} }),
            _ => json!({ "pvcRef": { "name": "data" } }),
        };
        let restore = json!({
            "metadata": {},
            "spec": {
                "source": {}, "target": target, "mover": case["mover"], "options": case["options"],
                "selection": case["selection"],
            },
            "status": {
                "access": case["access"],
                "resolved": {
                    "backupUser": case["backup"], "applicationUser": case["recorded"],
                    "owners": case["owners"].as_array().cloned().unwrap_or_default(),
                },
            },
        });
        serde_json::from_value(restore).unwrap()
    }

    fn choice(case: &Value) -> Choice {
        let restore = restore(case);
        let defaults: Option<_> = serde_json::from_value(case["defaults"].clone()).unwrap();
        choose(&Inputs {
            restore: &restore,
            own: &restore.spec.mover.clone().unwrap_or_default(),
            defaults: defaults.unwrap_or_default(),
            consumer: serde_json::from_value(case["pod"].clone()).unwrap(),
            mounted_fs_group: None,
        })
    }

    /// `expected` is the UID, GID, fsGroup and supplemental groups.
    #[track_caller]
    fn assert_choice(case: Value, expected: Value) {
        let choice = choice(&case);
        let actual = json!([
            choice.uid,
            choice.gid,
            choice.fs_group,
            choice.supplemental_groups
        ]);
        assert_eq!(actual, expected, "{case}");
    }

    fn user(id: i64) -> Value {
        json!({ "uid": id, "gid": id + 1, "fsGroup": id + 2 })
    }

    fn settings(id: i64) -> Value {
        json!({ "podSecurityContext": { "runAsUser": id, "runAsGroup": id + 1, "fsGroup": id + 2 } })
    }

    #[test]
    fn user_comes_from_the_spec_then_the_pod_then_the_snapshot_then_the_repository() {
        let mut case = json!({
            "new": true, "mover": settings(10), "pod": user(20), "recorded": user(30), "backup": user(40),
            "defaults": settings(50),
        });
        for (source, id) in [
            ("mover", 10),
            ("pod", 20),
            ("recorded", 30),
            ("backup", 40),
            ("defaults", 50),
        ] {
            let choice = choice(&case);
            assert_eq!(
                (choice.uid, choice.gid, choice.fs_group),
                (id, id + 1, Some(id + 2)),
                "{source}"
            );
            assert_eq!(choice.checks.repository, (20..50).contains(&id), "{source}");
            case[source] = Value::Null;
        }
        assert_choice(case, json!([65532, 65532, 65532, []]));
    }

    #[test]
    fn pvc_with_data_gets_only_the_restores_own_fs_group() {
        assert_choice(json!({}), json!([65532, 65532, null, []]));
        assert_choice(json!({ "pod": user(20) }), json!([20, 21, null, [22, 65532]]));
        assert_choice(json!({ "defaults": settings(50) }), json!([50, 51, null, [52]]));
        assert_choice(json!({ "mover": settings(10) }), json!([10, 11, 12, [65532]]));
        let privileged = json!({ "mover": { "privilegedMode": true }, "defaults": settings(50) });
        assert_eq!(choice(&privileged).fs_group, None);
    }

    #[test]
    fn fs_group_of_a_new_volume_follows_the_application_or_the_mover() {
        let mover = json!({ "securityContext": { "runAsUser": 10, "runAsGroup": 11 } });
        assert_choice(
            json!({ "new": true, "mover": mover }),
            json!([10, 11, 11, [65532]]),
        );
        let case = json!({ "new": true, "mover": mover, "pod": user(20) });
        assert_choice(case, json!([10, 11, 22, [21, 65532]]));
        let case = json!({ "new": true, "pod": { "fsGroup": 7 }, "backup": { "uid": 65532, "gid": 65532 } });
        assert_choice(case, json!([7, 7, 7, [65532]]));
    }

    #[test]
    fn pods_tags_and_status_never_grant_root() {
        let root = json!({ "uid": 0, "gid": 0, "fsGroup": 0, "supplementalGroups": [0, -1] });
        let case = json!({ "new": true, "pod": root, "recorded": root, "backup": root, "access": { "targetOwner": root } });
        assert_eq!(choice(&case).warning, RUNS_AS_ROOT);
        assert_choice(case, json!([65532, 65532, 65532, []]));
        assert_choice(
            json!({ "pod": { "uid": 5, "gid": 0 } }),
            json!([5, 5, null, [65532]]),
        );
    }

    #[test]
    fn each_access_problem_changes_the_job_once() {
        let target = |empty, uid, gid| AccessProblem::Target { empty, uid, gid };
        for (problem, expected) in [
            (AccessProblem::Repository, json!([65532, 65532, null, [21, 22]])),
            (target(true, 0, 0), json!([20, 21, 22, [65532]])),
            (target(false, 0, 9), json!([20, 21, null, [9, 22, 65532]])),
            (target(false, 8, 9), json!([8, 9, null, [21, 22, 65532]])),
        ] {
            let mut case = json!({ "pod": user(20) });
            case["access"] = json!(next_findings(&restore(&case), problem));
            assert_choice(case.clone(), expected);
            let again = next_findings(&restore(&case), problem);
            assert!(again.is_none_or(|found| found.needs_fs_group), "{problem:?}");
        }
    }

    #[test]
    fn owners_of_the_files_stand_in_for_an_unknown_user_and_differences_are_announced() {
        let root = json!({ "uid": 0, "gid": 0 });
        let other = json!({ "uid": 30, "gid": 31 });
        for (case, uid, warning) in [
            (json!({ "owners": [other] }), 30, ""),
            (json!({ "owners": [other], "pod": root }), 30, ""),
            (json!({ "owners": [root, other] }), 30, OWNERS_DIFFER),
            (json!({ "owners": [other], "pod": user(20) }), 20, OWNERS_DIFFER),
            (json!({ "owners": [root] }), MOVER_UID, OWNERS_DIFFER),
        ] {
            let choice = choice(&case);
            assert_eq!((choice.uid, choice.warning), (uid, warning), "{case}");
        }
    }

    #[test]
    fn root_only_directories_get_an_fs_group_only_if_the_application_keeps_its_access() {
        let problem = AccessProblem::Target {
            empty: false,
            uid: 0,
            gid: 0,
        };
        let plain = json!({ "uid": 20, "gid": 21 });
        let exact = json!({ "enableFileDeletion": true });
        for (mut case, expected) in [
            (json!({}), Some(65532)),
            (json!({ "pod": { "uid": 0, "gid": 0 } }), Some(65532)),
            (json!({ "pod": user(20) }), Some(22)),
            (json!({ "pod": plain }), None),
            (json!({ "pod": plain, "options": exact }), Some(21)),
            (
                json!({ "pod": plain, "options": exact, "selection": { "paths": ["a"] } }),
                None,
            ),
            (json!({ "recorded": plain }), None),
            (
                json!({ "pod": { "uid": 0 }, "access": { "targetOwner": plain } }),
                None,
            ),
        ] {
            assert_eq!(choice(&case).fs_group, None, "{case}");
            case["access"] = json!(next_findings(&restore(&case), problem));
            assert_eq!(next_findings(&restore(&case), problem), None, "{case}");
            let choice = choice(&case);
            assert_eq!(choice.fs_group, expected, "{case}");
            assert_eq!(choice.warning == FS_GROUP_APPLIED, expected.is_some(), "{case}");
        }
    }
}
