//! Tests that backup and restore Jobs run as the application's user and leave other files alone.

use crate::backup::csi::put;
use crate::fixture::{Fixture, JOBS, repository_path, settle, snapshot_path};
use crate::jobs::pod_fields::{merge, policy_path, restore_path, work};
use holdfast_api::names;
use holdfast_operator::cache::keys::ObjectKey;
use holdfast_operator::jobs::release_pvcs;
use serde_json::{Value, json};

const POD: &str = "/api/v1/namespaces/backup/pods/app";

fn with_application() -> Fixture {
    let fixture = Fixture::new(10);
    let pod = json!({
        "metadata": { "name": "app", "namespace": "backup" },
        "spec": {
            "securityContext": { "runAsUser": 1000, "runAsGroup": 1001, "fsGroup": 1002, "supplementalGroups": [0, 7] },
            "containers": [{ "name": "app", "volumeMounts": [{ "name": "v", "mountPath": "/v" }] }],
            "volumes": [{ "name": "v", "persistentVolumeClaim": { "claimName": "data" } }],
        },
        "status": { "phase": "Running" },
    });
    fixture.server.put(POD, pod);
    fixture
}

/// The Job's UID, GID, fsGroup and supplemental groups.
fn ids(job: &Value) -> Value {
    let pod = &job["spec"]["template"]["spec"];
    let shared = &pod["securityContext"];
    let container_context = &pod["containers"][0]["securityContext"];
    json!([
        container_context["runAsUser"],
        container_context["runAsGroup"],
        shared["fsGroup"],
        shared["supplementalGroups"]
    ])
}

/// Ends the Restore's current Job with this result and returns the next Job, if any.
async fn finish(fixture: &Fixture, result: Value) -> Option<Value> {
    let current = || {
        let restore = fixture.server.get(&restore_path()).unwrap();
        format!(
            "{JOBS}/{}",
            restore["status"]["job"]["name"].as_str().unwrap_or("none")
        )
    };
    let ended = current();
    let outcome = json!({ "version": 1, "uniqueId": "id", "result": { "restore": result } });
    fixture.end(&ended, &outcome.to_string(), true);
    fixture.reconcile_restore().await;
    if current() == ended {
        return None;
    }
    fixture.server.get(&current())
}

fn ready(fixture: &Fixture) -> (String, String) {
    let (_, reason, message) = fixture.condition(&fixture.server.get(&restore_path()).unwrap(), "Ready");
    (reason, message)
}

#[tokio::test]
async fn restore_into_a_used_pvc_applies_no_fs_group_to_any_volume() {
    let fixture = with_application();
    fixture.restore_of(json!({ "selection": { "paths": ["a"] } }));
    let job = fixture.writing_job().await;
    assert_eq!(ids(&job), json!([1000, 1001, null, [1002, 7, 65532]]));
    let volumes = job["spec"]["template"]["spec"]["volumes"].as_array().unwrap();
    let volume = |name: &str| volumes.iter().find(|volume| volume["name"] == name).unwrap();
    assert_eq!(volume("secret")["secret"]["defaultMode"], 0o444);
}

#[tokio::test]
async fn restore_makes_the_repository_pvc_read_only_only_with_an_fs_group() {
    let with_fs_group = json!({ "mover": { "podSecurityContext": { "fsGroup": 1002 } } });
    let without_fs_group = json!({ "selection": { "paths": ["a"] } });

    for (fixture, spec, read_only) in [
        (Fixture::new(10), with_fs_group, json!(true)),
        (with_application(), without_fs_group, Value::Null),
    ] {
        fixture.restore_of(spec);
        let job = fixture.writing_job().await;

        let volumes = job["spec"]["template"]["spec"]["volumes"].as_array().unwrap();
        let repository = volumes
            .iter()
            .find(|volume| volume["name"] == "repository")
            .unwrap();
        assert_eq!(repository["persistentVolumeClaim"]["readOnly"], read_only);
    }
}

#[tokio::test]
async fn restore_into_a_used_pvc_lets_admission_add_only_the_applications_fs_group() {
    let fixture = with_application();
    fixture.restore_of(json!({ "selection": { "paths": ["a"] } }));
    let job = fixture.writing_job().await;

    let pod = &job["spec"]["template"];
    assert_eq!(pod["metadata"]["annotations"][names::ALLOWED_FS_GROUP], "1002");
    assert_eq!(
        pod["spec"]["securityContext"]["fsGroupChangePolicy"],
        "OnRootMismatch"
    );
}

#[tokio::test]
async fn restore_lets_admission_add_no_fs_group_if_the_application_runs_without_one() {
    let fixture = with_application();
    fixture.server.edit(POD, |pod| {
        pod["spec"]["securityContext"] = json!({ "runAsUser": 1000 });
    });
    fixture.restore_of(json!({ "selection": { "paths": ["a"] } }));
    let job = fixture.writing_job().await;

    let annotations = &job["spec"]["template"]["metadata"]["annotations"];
    assert_eq!(annotations[names::ALLOWED_FS_GROUP], "");
}

#[tokio::test]
async fn restore_of_a_stopped_application_uses_the_user_recorded_by_the_backup() {
    let fixture = with_application();
    let backup = work(&fixture.backup_job(json!({}), json!({})).await);
    let tag = backup["operation"]["backup"]["items"][0]["tags"]["kopiur-meta"]
        .as_str()
        .unwrap();
    let tag: Value = serde_json::from_str(tag).unwrap();
    fixture.complete_backup("a").await;
    fixture.server.remove(POD);

    fixture.restore_of(json!({}));
    fixture.server.edit(&restore_path(), |r| {
        r["spec"] = json!({ "source": { "snapshotRef": { "name": "a" } }, "target": { "pvc": { "name": "new" } } });
    });
    fixture.reconcile_restore().await;
    let found = json!({
        "snapshotId": "s", "startTime": "2026-01-01T00:00:00Z", "applicationUser": tag["application"],
        "source": { "username": "p", "hostname": "backup", "path": "/pvc/data" },
    });
    let job = finish(
        &fixture,
        json!({ "resolved": { "of_identity": 1, "found": found } }),
    )
    .await;
    assert_eq!(ids(&job.unwrap()), json!([1000, 1001, 1002, [7, 65532]]));
    let restore = fixture.server.get(&restore_path()).unwrap();
    assert_eq!(restore["status"]["resolved"]["snapshotRef"]["name"], "a");
}

#[tokio::test]
async fn restore_does_not_inherit_the_default_user_from_a_backup_of_an_application() {
    let fixture = Fixture::new(10);
    fixture.restore_of(json!({ "mover": { "inheritSecurityContextFrom": { "snapshot": {} } } }));
    fixture.reconcile_restore().await;
    let result = json!({ "version": 1, "result": { "restore": { "resolved": { "of_identity": 1, "found": {
        "snapshotId": "s", "startTime": "2026-01-01T00:00:00Z",
        "backupUser": { "uid": 65532, "gid": 65532 }, "applicationUser": { "uid": 1234, "gid": 1234 },
        "source": { "username": "p", "hostname": "backup", "path": "/pvc/data" },
    } } } } });
    fixture.end(&fixture.only_job().0, &result.to_string(), true);
    fixture.reconcile_restore().await;
    let job = fixture.server.get(&format!("{JOBS}/back-restore")).unwrap();
    assert_eq!(ids(&job)[0], 1234);
}

fn allow_root(fixture: &Fixture) {
    fixture.server.edit("/api/v1/namespaces/backup", |namespace| {
        namespace["metadata"]["annotations"] = json!({ names::PRIVILEGED_MOVERS: "true" });
    });
}

/// Selects a snapshot with these recorded fields, and returns the Job that writes it, if any.
async fn select(fixture: &Fixture, recorded: Value) -> Option<Value> {
    fixture.reconcile_restore().await;
    let mut found = json!({
        "snapshotId": "s", "startTime": "2026-01-01T00:00:00Z",
        "source": { "username": "p", "hostname": "backup", "path": "/pvc/data" },
    });
    merge(&mut found, &recorded);
    finish(
        fixture,
        json!({ "resolved": { "of_identity": 1, "found": found } }),
    )
    .await
}

#[tokio::test]
async fn restore_of_several_owners_waits_until_root_is_allowed_or_a_user_is_named() {
    let recorded =
        json!({ "applicationAccess": "Root", "owners": [{ "uid": 1000 }, { "uid": 0 }, { "uid": 1883 }] });
    let fixture = Fixture::new(10);
    fixture.restore_of(json!({}));
    assert_eq!(select(&fixture, recorded.clone()).await, None);
    let (reason, message) = ready(&fixture);
    assert_eq!(reason, "RestoreNeedsRoot");
    assert!(
        message.contains("annotate namespace backup ") && message.contains("--user 1000"),
        "{message}"
    );
    allow_root(&fixture);
    fixture.reconcile_restore().await;
    let job = fixture.server.get(&format!("{JOBS}/back-restore")).unwrap();
    assert_eq!(ids(&job), json!([0, null, null, null]));
    assert_eq!(
        work(&job)["operation"]["restore"]["item"]["users"],
        json!([1000, 0, 1883])
    );

    let named = Fixture::new(10);
    allow_root(&named);
    named.restore_of(json!({ "mover": { "securityContext": { "runAsUser": 5 } } }));
    assert_eq!(ids(&select(&named, recorded).await.unwrap())[0], 5);
}

#[tokio::test]
async fn access_of_root_is_checked_if_another_user_restores_its_files_to_other_storage() {
    let named = json!({ "mover": { "securityContext": { "runAsUser": 5 } } });
    for (spec, owner, source_class, expected) in [
        (json!({}), 0, "local", json!([0])),
        (json!({}), 0, "nfs", Value::Null),
        (json!({}), 1000, "local", Value::Null),
        (named, 0, "local", Value::Null),
    ] {
        let fixture = Fixture::new(10);
        fixture.restore_of(spec);
        fixture
            .server
            .edit("/api/v1/namespaces/backup/persistentvolumeclaims/data", |pvc| {
                pvc["spec"]["storageClassName"] = json!("nfs");
            });

        let recorded = json!({
            "applicationAccess": "Root", "owners": [{ "uid": owner }], "volume": { "storageClassName": source_class },
        });
        let job = select(&fixture, recorded).await.unwrap();

        assert_eq!(work(&job)["operation"]["restore"]["item"]["users"], expected);
    }
}

#[tokio::test]
async fn application_that_changed_its_user_gets_the_files_also_where_root_is_allowed() {
    // The application now runs as user 1000.
    for (former, owners, sidecar, expected) in [
        (568, &[568][..], None, Some(1000)),
        (0, &[0], None, Some(1000)),
        (568, &[568, 0], Some(0), Some(1000)),
        (568, &[568, 5], Some(5), None),
        (0, &[0], Some(0), Some(0)),
    ] {
        let fixture = with_application();
        allow_root(&fixture);
        fixture.server.edit(POD, |pod| {
            let containers = pod["spec"]["containers"].as_array_mut().unwrap();
            containers.push(containers[0].clone());
            containers[1]["securityContext"] = json!({ "runAsUser": sidecar });
        });
        fixture.restore_of(json!({ "selection": { "paths": ["a"] } }));
        let owners: Vec<_> = owners.iter().map(|uid| json!({ "uid": uid })).collect();
        let job = select(
            &fixture,
            json!({ "applicationUser": { "uid": former }, "owners": owners }),
        )
        .await;
        assert_eq!(job.and_then(|job| ids(&job)[0].as_i64()), expected, "{owners:?}");
        if expected == Some(1000) {
            finish(
                &fixture,
                json!({ "restored": { "snapshot_id": "s", "bytes": 1, "files": 1 } }),
            )
            .await;
            assert!(ready(&fixture).1.contains("Owners change: user 1000"));
        }
    }
}

#[tokio::test]
async fn application_that_owns_no_file_of_another_tools_backup_gets_them() {
    for (owners, expected) in [([568, 0], 1000), ([568, 1000], 0)] {
        let fixture = with_application();
        allow_root(&fixture);
        fixture.restore_of(json!({ "selection": { "paths": ["a"] } }));
        let job = select(
            &fixture,
            json!({ "owners": owners.map(|uid| json!({ "uid": uid })) }),
        )
        .await;
        assert_eq!(ids(&job.unwrap())[0], expected, "{owners:?}");
    }
}

#[tokio::test]
async fn dry_run_checks_the_backup_although_it_cannot_mount_the_volume() {
    let fixture = with_application();
    fixture.restore_of(json!({ "dryRun": true }));
    fixture
        .server
        .edit("/api/v1/namespaces/backup/persistentvolumeclaims/data", |pvc| {
            pvc["spec"]["accessModes"] = json!(["ReadWriteOncePod"]);
        });
    let job = fixture.writing_job().await;
    assert_eq!(work(&job)["operation"]["restore"]["item"]["skipTarget"], true);
    let volumes = job["spec"]["template"]["spec"]["volumes"].as_array().unwrap();
    assert!(volumes.iter().all(|volume| volume["name"] != "target"));
}

#[tokio::test]
async fn only_a_backup_that_failed_verification_is_read_in_full_before_the_restore() {
    for (damaged, expected) in [("s", json!("ReadAll")), ("other", Value::Null)] {
        let fixture = Fixture::new(10);
        fixture.run("a");
        fixture.restore_of(json!({}));
        let time = "2026-01-01T00:00:00Z";
        fixture.server.edit(&repository_path(), |repository| {
            repository["status"]["conditions"] = json!([{
                "type": "DamageFound", "status": "True", "reason": "SnapshotsDamaged", "message": "", "lastTransitionTime": time,
            }]);
        });
        fixture.server.edit(&policy_path(), |policy| {
            policy["status"]["quickVerification"] =
                json!({ "finishedAt": time, "jobUid": "j", "damagedIds": [damaged] });
        });
        let job = select(&fixture, json!({})).await.unwrap();
        assert_eq!(work(&job)["operation"]["restore"]["item"]["dataCheck"], expected);
    }
}

#[tokio::test]
async fn snapshot_tag_never_grants_user_or_group_0() {
    let fixture = Fixture::new(10);
    fixture.restore_of(json!({}));
    let root = json!({ "uid": 0, "gid": 0, "fsGroup": 0, "supplementalGroups": [0] });
    let recorded = json!({ "applicationUser": root, "backupUser": root, "owners": [{ "uid": 5, "gid": 0 }] });
    assert_eq!(
        ids(&select(&fixture, recorded).await.unwrap()),
        json!([5, 5, null, [65532]])
    );
}

#[tokio::test]
async fn backup_records_how_the_application_gets_access() {
    let root = |capabilities| json!({ "runAsUser": 0, "capabilities": capabilities });
    for (sidecar, expected) in [
        (json!({}), "OneUser"),
        (json!({ "runAsUser": 5 }), "ByOwner"),
        (root(json!({})), "Root"),
        (root(json!({ "drop": ["ALL"] })), "ByOwner"),
        (root(json!({ "drop": ["ALL"], "add": ["DAC_OVERRIDE"] })), "Root"),
    ] {
        let fixture = with_application();
        fixture.server.edit(POD, |pod| {
            let containers = pod["spec"]["containers"].as_array_mut().unwrap();
            containers.push(containers[0].clone());
            containers[1]["securityContext"] = sidecar.clone();
        });
        let backup = work(&fixture.backup_job(json!({}), json!({})).await);
        let tag = &backup["operation"]["backup"]["items"][0]["tags"]["kopiur-meta"];
        let tag: Value = serde_json::from_str(tag.as_str().unwrap()).unwrap();
        assert_eq!(tag["access"], expected, "{sidecar}");
    }
}

#[tokio::test]
async fn only_a_refusal_reports_an_unchanged_target_and_no_other_job_follows() {
    for (result, reason, unchanged) in [
        (
            json!({ "rejected": { "why": "TargetDenied" } }),
            "RestoreNeedsRoot",
            json!(true),
        ),
        (json!("incomplete"), "OperationFailed", Value::Null),
    ] {
        let fixture = Fixture::new(10);
        fixture.restore_of(json!({ "options": { "enableFileDeletion": true } }));
        fixture.writing_job().await;
        assert_eq!(finish(&fixture, result).await, None);
        assert_eq!(ready(&fixture).0, reason);
        assert_eq!(
            fixture.server.get(&restore_path()).unwrap()["status"]["targetUnchanged"],
            unchanged
        );
    }
}

#[tokio::test]
async fn restore_takes_the_repositorys_group_if_its_server_ignores_supplemental_groups() {
    let offered_group = |job: &Value| work(job)["operation"]["restore"]["item"]["repositoryGroup"].clone();
    let fixture = with_application();
    fixture.restore_of(json!({ "selection": { "paths": ["a"] } }));
    assert_eq!(offered_group(&fixture.writing_job().await), 65532);

    let second = finish(&fixture, json!({ "needsGroup": { "gid": 65532 } }))
        .await
        .unwrap();

    assert_eq!(ids(&second), json!([1000, 65532, null, [1002, 7, 1001]]));
    assert_eq!(offered_group(&second), Value::Null);
}

#[tokio::test]
async fn existing_pvc_gets_the_applications_fs_group_only_once_a_job_has_found_it_empty() {
    let offered_group = |job: &Value| work(job)["operation"]["restore"]["item"]["fsGroup"].clone();
    let recorded = json!({ "applicationUser": { "uid": 1000, "gid": 1001, "fsGroup": 1002 } });

    for (fixture, recorded) in [(Fixture::new(10), recorded), (with_application(), json!({}))] {
        fixture.restore_of(json!({}));
        if let Some(pod) = fixture.server.get(POD) {
            let spec = json!({ "replicas": 0, "selector": {}, "template": { "spec": pod["spec"] } });
            put(
                &fixture,
                "/apis/apps/v1/namespaces/backup/deployments",
                "app",
                json!({ "spec": spec }),
            );
            fixture.server.remove(POD);
        }

        let first = select(&fixture, recorded).await.unwrap();
        assert_eq!(
            (&ids(&first)[2], offered_group(&first)),
            (&Value::Null, json!(1002))
        );

        let second = finish(&fixture, json!({ "needsFsGroup": { "gid": 1002 } }))
            .await
            .unwrap();
        assert_eq!(
            (&ids(&second)[2], offered_group(&second)),
            (&json!(1002), Value::Null)
        );
    }
}

#[tokio::test]
async fn dry_run_cannot_change_a_pvc_in_use() {
    let fixture = with_application();
    fixture.restore_of(json!({ "dryRun": true, "mover": { "podSecurityContext": { "fsGroup": 9 } } }));
    let job = fixture.writing_job().await;
    assert_eq!(ids(&job)[2], Value::Null);
    let mounts = job["spec"]["template"]["spec"]["containers"][0]["volumeMounts"]
        .as_array()
        .unwrap();
    assert!(
        mounts
            .iter()
            .any(|mount| mount["name"] == "target" && mount["readOnly"] == true)
    );
    finish(&fixture, json!({ "checked": {} })).await;
    assert_eq!(ready(&fixture).0, "RestoreSucceeded");
}

#[tokio::test]
async fn dry_run_takes_only_the_selinux_level_of_the_application() {
    let fixture = with_application();
    for (path, _) in fixture.server.under("/api/v1/namespaces/backup/pods") {
        fixture.server.edit(&path, |pod| {
            pod["spec"]["securityContext"]["seLinuxOptions"] =
                json!({ "level": "s0:c1,c2", "type": "spc_t" });
        });
    }
    fixture.restore_of(json!({ "dryRun": true }));

    let job = fixture.writing_job().await;
    let context = &job["spec"]["template"]["spec"]["securityContext"];
    assert_eq!(context["seLinuxOptions"], json!({ "level": "s0:c1,c2" }));
}

#[tokio::test]
async fn finished_dry_run_is_deleted_if_its_name_was_generated() {
    for generate_name in [Some("check-"), None] {
        let fixture = with_application();
        fixture.restore_of(json!({ "dryRun": true }));
        fixture.server.edit(&restore_path(), |r| {
            r["metadata"]["generateName"] = json!(generate_name)
        });
        fixture.writing_job().await;
        finish(&fixture, json!({ "checked": {} })).await;
        assert_eq!(ready(&fixture).0, "RestoreSucceeded");
        let earlier = fixture.ctx.clock.now() - jiff::SignedDuration::from_mins(2);
        fixture.server.edit(&restore_path(), |r| {
            for condition in r["status"]["conditions"].as_array_mut().unwrap() {
                condition["lastTransitionTime"] = json!(format!("{earlier:.0}"));
            }
        });
        fixture.reconcile_restore().await;
        assert_eq!(
            fixture.server.get(&restore_path()).is_none(),
            generate_name.is_some()
        );
    }
}

#[tokio::test]
async fn dry_run_of_a_new_pvc_reports_the_user_and_omissions_and_creates_nothing() {
    for has_snapshot in [true, false] {
        let fixture = Fixture::new(10);
        fixture.restore_of(json!({ "dryRun": true, "policy": { "onMissingSnapshot": "Continue" } }));
        fixture.server.edit(&restore_path(), |r| {
            r["spec"]["target"] = json!({ "pvc": { "name": "new" } })
        });
        let job = if has_snapshot {
            select(
                &fixture,
                json!({ "owners": [{ "uid": 5 }], "omitted": "sockets" }),
            )
            .await
        } else {
            fixture.reconcile_restore().await;
            finish(&fixture, json!({ "resolved": { "of_identity": 0 } })).await
        };
        assert_eq!(job, None);
        let status = fixture.server.get(&restore_path()).unwrap()["status"].take();
        assert_eq!(status["phase"], "Completed", "{status}");
        assert_eq!(status["user"]["uid"] == 5, has_snapshot);
        assert_eq!(status["resolved"]["omitted"] == "sockets", has_snapshot);
        assert_eq!(
            fixture
                .server
                .get("/api/v1/namespaces/backup/persistentvolumeclaims/new"),
            None
        );
    }
}

#[tokio::test]
async fn policy_reports_a_backup_that_needs_root_until_the_namespace_allows_it() {
    let fixture = Fixture::new(10);
    fixture.backup_job(json!({}), json!({})).await;
    fixture.complete_backup("a").await;
    fixture.server.edit(&snapshot_path("a"), |snapshot| {
        snapshot["status"]["stats"]["restoreNeedsRoot"] = json!(true);
    });
    let reconciled = async || {
        let key = ObjectKey::new("backup", "p");
        settle(&fixture, async || {
            holdfast_operator::retention::reconcile(&fixture.ctx, &key)
                .await
                .unwrap()
        })
        .await;
        fixture.server.get(&policy_path()).unwrap()
    };
    fixture.assert_cause(&reconciled().await, "Restorable", "RestoreNeedsRoot", "PVC data");
    allow_root(&fixture);
    assert!(
        !reconciled().await["status"]["conditions"]
            .to_string()
            .contains("Restorable")
    );
}

#[tokio::test]
async fn backup_waits_until_a_restore_into_its_pvc_has_finished() {
    let fixture = Fixture::new(10);
    fixture.restore_of(json!({}));
    assert_eq!(fixture.maybe_backup_job(json!({}), json!({})).await, None);
    let snapshot = fixture.server.get(&snapshot_path("a")).unwrap();
    fixture.assert_cause(&snapshot, "Ready", "WaitingForRestore", "Restore back");
    fixture
        .server
        .edit(&restore_path(), |r| r["status"] = json!({ "phase": "Completed" }));
    fixture.runs("a").await;
    assert!(fixture.job_of("a").is_some());
}

#[tokio::test]
async fn finished_job_is_deleted_when_it_keeps_a_pvc_terminating() {
    let fixture = Fixture::new(10);
    fixture.restore_of(json!({}));
    let job = fixture.writing_job().await;
    let path = format!("{JOBS}/{}", job["metadata"]["name"].as_str().unwrap());
    let mut pod = job["spec"]["template"].clone();
    let owner =
        json!({ "apiVersion": "batch/v1", "kind": "Job", "name": "j", "uid": job["metadata"]["uid"] });
    merge(
        &mut pod["metadata"],
        &json!({ "name": "app", "namespace": "backup", "ownerReferences": [owner] }),
    );
    fixture.server.put(POD, pod);
    let survives = async |pvc: &str| {
        let at = format!("/api/v1/namespaces/backup/persistentvolumeclaims/{pvc}");
        let mut claim = json!({ "metadata": { "name": pvc, "uid": format!("{pvc}-uid") }, "spec": {} });
        let original = claim.clone();
        claim["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        claim["metadata"]["finalizers"] = json!(["kubernetes.io/pvc-protection"]);
        fixture.server.put(&at, claim);
        release_pvcs(&fixture.ctx).await.unwrap();
        fixture.server.put(&at, original);
        fixture.server.get(&path).is_some()
    };
    assert!(survives("data").await, "the result is not recorded");
    finish(
        &fixture,
        json!({ "restored": { "snapshot_id": "s1", "bytes": 1, "files": 1 } }),
    )
    .await;
    assert!(survives("other").await);
    assert!(!survives("data").await);
}

#[tokio::test]
async fn new_pvc_gets_the_settings_of_the_pvc_that_was_backed_up() {
    const PVCS: &str = "/api/v1/namespaces/backup/persistentvolumeclaims";
    let spec = |class: &str, size: &str, mode: &str| {
        json!({
            "storageClassName": class, "accessModes": [mode],
            "resources": { "requests": { "storage": size } },
        })
    };
    let original = spec("fast", "5Gi", "ReadWriteMany");
    let fixture = Fixture::new(10);
    fixture.run("a");
    fixture
        .server
        .edit(&format!("{PVCS}/data"), |pvc| pvc["spec"] = original.clone());
    fixture.runs("a").await;
    let backup = work(&fixture.job_of("a").unwrap());
    let tag = &backup["operation"]["backup"]["items"][0]["tags"]["kopiur-meta"];
    let tag: Value = serde_json::from_str(tag.as_str().unwrap()).unwrap();
    let defaults =
        json!({ "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1073741824" } } });
    for (existing, requested, gibibytes, expected) in [
        ("fast", None, 4_u64, original.clone()),
        ("fast", None, 8, spec("fast", "10737418240", "ReadWriteMany")),
        ("fast", Some("slow"), 4, spec("slow", "5Gi", "ReadWriteOnce")),
        ("other", None, 0, defaults),
    ] {
        let fixture = Fixture::new(10);
        let class = json!({ "metadata": { "name": existing }, "provisioner": "csi" });
        fixture.server.put(
            &format!("/apis/storage.k8s.io/v1/storageclasses/{existing}"),
            class,
        );
        fixture.restore_of(json!({}));
        let target = json!({ "pvc": { "name": "new", "storageClassName": requested } });
        fixture
            .server
            .edit(&restore_path(), |r| r["spec"]["target"] = target);
        fixture.reconcile_restore().await;
        let found = json!({
            "snapshotId": "s", "startTime": "2026-01-01T00:00:00Z", "sizeBytes": gibibytes << 30,
            "volume": tag["volume"], "source": { "username": "p", "hostname": "backup", "path": "/pvc/data" },
        });
        finish(
            &fixture,
            json!({ "resolved": { "of_identity": 1, "found": found } }),
        )
        .await;
        assert_eq!(
            fixture.server.get(super::new_pvc::PRIME).unwrap()["spec"],
            expected
        );
    }
}

#[tokio::test]
async fn backup_runs_as_a_non_root_application_and_keeps_the_repositorys_groups() {
    let fixture = with_application();
    let job = fixture.backup_job(json!({}), json!({})).await;
    assert_eq!(ids(&job), json!([1000, null, 65532, [1001, 1002, 7]]));
    let pod = &job["spec"]["template"]["spec"];
    assert_eq!(pod["securityContext"]["runAsGroup"], 65532);
    let mut volumes = pod["volumes"].as_array().unwrap().iter();
    let source = volumes.find(|volume| volume["name"] == "source-0").unwrap();
    assert_eq!(source["persistentVolumeClaim"]["readOnly"], true);
    let item = &work(&job)["operation"]["backup"]["items"][0];
    let tag: Value = serde_json::from_str(item["tags"]["kopiur-meta"].as_str().unwrap()).unwrap();
    assert_eq!(
        json!([tag["uid"], tag["gid"], item["defaultUser"]]),
        json!([1000, 1001, 65532])
    );

    let root = with_application();
    root.server
        .edit(POD, |pod| pod["spec"]["securityContext"]["runAsUser"] = json!(0));
    let job = root.backup_job(json!({}), json!({})).await;
    assert_eq!(ids(&job), json!([null, null, 65532, [1001, 1002, 7]]));
}

#[tokio::test]
async fn configured_user_or_group_of_a_backup_is_not_replaced() {
    let with = |field: &str| json!({ "securityContext": { field: 5 } });
    for (overrides, defaults, expected) in [
        (with("runAsUser"), json!({}), json!([5, null, 65532, null])),
        (with("runAsGroup"), json!({}), json!([null, 5, 65532, null])),
        (json!({}), with("runAsUser"), json!([5, null, 65532, null])),
    ] {
        let fixture = with_application();
        fixture
            .server
            .edit(&repository_path(), |r| r["spec"]["moverDefaults"] = defaults);
        let job = fixture.backup_job(json!({ "mover": overrides }), json!({})).await;
        assert_eq!(ids(&job), expected);
        assert!(work(&job)["operation"]["backup"]["items"][0]["defaultUser"].is_null());
    }
}

#[tokio::test]
async fn backup_of_a_stopped_workload_runs_as_the_user_of_its_template() {
    let inheriting = json!({ "inheritSecurityContextFrom": { "pvcConsumer": {} } });
    for (plural, pvc, mover, expected) in [
        ("deployments", "data", json!({}), json!(1000)),
        ("deployments", "data", inheriting, json!(1000)),
        ("statefulsets", "v-app-12", json!({}), json!(1000)),
        ("statefulsets", "v-app-other-0", json!({}), Value::Null),
    ] {
        let fixture = with_application();
        let mut pod = fixture.server.get(POD).unwrap()["spec"].take();
        fixture.server.remove(POD);
        pod["securityContext"]["supplementalGroups"] = json!([]);
        let mut spec = json!({ "replicas": 0, "selector": {}, "template": { "spec": pod } });
        if plural == "statefulsets" {
            spec["template"]["spec"]["volumes"] = json!([]);
            spec["volumeClaimTemplates"] = json!([{ "metadata": { "name": "v" } }]);
        }
        fixture.server.put(
            &format!("/apis/apps/v1/namespaces/backup/{plural}/app"),
            json!({ "metadata": { "name": "app", "namespace": "backup" }, "spec": spec }),
        );
        fixture.server.put(
            &format!("/api/v1/namespaces/backup/persistentvolumeclaims/{pvc}"),
            json!({ "metadata": { "name": pvc } }),
        );
        let policy = json!({ "mover": mover, "sources": [{ "pvc": { "name": pvc } }] });
        let job = fixture.backup_job(policy, json!({})).await;
        assert_eq!(ids(&job)[0], expected, "{plural} {pvc}");
        assert_eq!(ids(&job)[2], 65532, "{plural} {pvc}");
    }
}

#[tokio::test]
async fn backup_that_lacks_permissions_changes_its_user_once() {
    for (class, user, expected) in [
        (
            "BackendUnreachable",
            json!({ "uid": 65532 }),
            json!([null, null, 65532, [1001, 1002, 7]]),
        ),
        (
            "SourceUnreadable",
            json!({ "uid": 8, "gid": 9 }),
            json!([8, null, 65532, [9, 1001, 1002, 7]]),
        ),
        (
            "SourceUnreadable",
            json!({ "uid": 0, "gid": 0 }),
            json!([1000, null, 65532, [1001, 1002, 7]]),
        ),
    ] {
        let fixture = with_application();
        fixture.backup_job(json!({}), json!({})).await;
        let fail = async |class: &str| {
            let error = json!({ "class": class, "message": "permission denied." });
            let outcome = json!({ "version": 1, "error": error, "result": { "needsUser": user } });
            fixture.end(&format!("{JOBS}/a"), &outcome.to_string(), true);
            fixture.runs("a").await;
            fixture.server.get(&snapshot_path("a")).unwrap()["status"].take()
        };
        let status = fail(class).await;
        assert_eq!(status["phase"], "Running", "{status}");
        let job = fixture.job_of("a").expect("a second Job");
        assert_eq!(ids(&job), expected);
        assert!(work(&job)["operation"]["backup"]["items"][0]["defaultUser"].is_null());
        let status = fail("SourceUnreadable").await;
        assert_eq!(status["phase"], "Failed", "{status}");
    }
}

#[tokio::test]
async fn later_backups_start_with_the_fallback_user_until_one_fails() {
    let fixture = with_application();
    // Only Kopia can skip unreadable files.
    fixture
        .server
        .edit(&repository_path(), |r| r["spec"]["engine"] = json!("Kopia"));
    let start = async |name: &str, policy: Value| {
        fixture.run(name);
        fixture
            .server
            .edit(&policy_path(), |p| merge(&mut p["spec"], &policy));
        fixture.runs(name).await;
        let job = fixture.job_of(name);
        job.unwrap_or_else(|| panic!("no Job: {:?}", fixture.server.get(&snapshot_path(name))))
    };
    let error = json!({ "class": "SourceUnreadable", "message": "permission denied." });
    let fail = async |name: &str, result: Value| {
        let outcome = json!({ "version": 1, "error": error, "result": result });
        fixture.end(&format!("{JOBS}/{name}"), &outcome.to_string(), true);
        fixture.runs(name).await;
    };
    let needs = |uid: u32| json!({ "needsUser": { "uid": uid, "gid": 9 } });
    start("a", json!({})).await;
    fail("a", needs(8)).await;
    fixture.complete_backup("a").await;
    let job = start("b", json!({})).await;
    assert_eq!(ids(&job), json!([8, null, 65532, [9, 1001, 1002, 7]]));
    fixture.complete_backup("b").await;

    assert_eq!(ids(&start("c", json!({})).await)[0], 8);
    fail("c", needs(5)).await;
    assert_eq!(ids(&fixture.job_of("c").expect("a second Job"))[0], 5);
    fail("c", needs(6)).await;
    assert_eq!(ids(&start("d", json!({})).await)[0], 1000, "after a failure");

    fail("d", needs(8)).await;
    fixture.complete_backup("d").await;
    let skips_files = json!({ "errorHandling": { "ignoreFileErrors": true } });
    assert_eq!(ids(&start("e", skips_files).await)[0], 1000);
}

#[tokio::test]
async fn restore_runs_on_the_node_that_has_the_pvc_attached() {
    let fixture = with_application();
    fixture.restore_of(json!({ "selection": { "paths": ["a"] } }));
    fixture
        .server
        .edit(POD, |pod| pod["spec"]["nodeName"] = json!("node-b"));
    fixture
        .server
        .edit("/api/v1/namespaces/backup/persistentvolumeclaims/data", |pvc| {
            pvc["spec"]["accessModes"] = json!(["ReadWriteOnce"]);
        });
    let job = fixture.writing_job().await;
    let affinity = job["spec"]["template"]["spec"]["affinity"].to_string();
    assert!(affinity.contains("node-b"), "{affinity}");
}

/// A Restore that has selected its snapshot, and waits for the running backup `a` of its PVC.
async fn waiting_for_backup() -> Fixture {
    let fixture = Fixture::new(10);
    fixture.backup_job(json!({}), json!({})).await;
    fixture.restore_of(json!({}));
    fixture.reconcile_restore().await;
    let found = json!({
        "snapshotId": "s", "startTime": "2026-01-01T00:00:00Z",
        "source": { "username": "p", "hostname": "backup", "path": "/pvc/data" },
    });
    let job = finish(
        &fixture,
        json!({ "resolved": { "of_identity": 1, "found": found } }),
    )
    .await;
    assert_eq!((job, ready(&fixture).0.as_str()), (None, "WaitingForBackup"));
    fixture
}

#[tokio::test]
async fn restore_starts_before_the_backup_job_completes_only_after_a_writable_mount() {
    for (read_only, expected) in [(false, "Running"), (true, "WaitingForBackup")] {
        let fixture = waiting_for_backup().await;
        let job = format!("{JOBS}/a");
        fixture.end(&job, "", true);
        fixture
            .server
            .edit(&job, |job| job["status"] = json!({ "active": 1 }));
        fixture.server.edit("/api/v1/namespaces/backup/pods/a-x", |pod| {
            let claim = json!({ "claimName": "data", "readOnly": read_only });
            pod["spec"] = json!({ "containers": [], "volumes": [{ "name": "source-0", "persistentVolumeClaim": claim }] });
            pod["status"]["phase"] = json!("Running");
        });

        // Until the result is recorded, another pod may have to repeat the backup.
        fixture.reconcile_restore().await;
        assert_eq!(ready(&fixture).0, "WaitingForBackup");

        fixture.server.edit(&snapshot_path("a"), |snapshot| {
            snapshot["status"]["snapshot"]["kopiaSnapshotID"] = json!("id-a");
        });
        fixture.reconcile_restore().await;
        assert_eq!(ready(&fixture).0, expected, "readOnly: {read_only}");
    }
}

#[tokio::test]
async fn restore_waits_for_a_backup_that_is_reading_its_pvc() {
    let fixture = waiting_for_backup().await;

    // With a sidecar, the result is recorded while the pod still mounts the volume read-only.
    fixture.server.edit(&snapshot_path("a"), |snapshot| {
        snapshot["status"]["snapshot"]["kopiaSnapshotID"] = json!("id-a");
    });
    fixture.reconcile_restore().await;
    assert_eq!(ready(&fixture).0, "WaitingForBackup");

    fixture.complete_backup("a").await;
    fixture.reconcile_restore().await;
    assert_eq!(ready(&fixture).0, "Running");
}
