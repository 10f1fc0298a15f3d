//! Tests the security contexts, persistent cache, concurrency limits and source path of backup Jobs, and the
//! repository's settings for its connection and maintenance Jobs.

use crate::deletion::cluster_repository::{SHARED, shared};
use crate::fixture::{Fixture, JOBS, repository_path, snapshot_path};
use crate::jobs::pod_fields::{kopia_fixture, merge, mover_settings, policy_path, work};
use holdfast_api::names;
use holdfast_operator::cache::keys::RepositoryKey;
use holdfast_operator::repository;
use serde_json::{Value, json};

const NAMESPACE: &str = "/api/v1/namespaces/backup";

fn allow_privileges(fixture: &Fixture) {
    fixture.server.edit(NAMESPACE, |n| {
        n["metadata"]["annotations"][names::PRIVILEGED_MOVERS] = json!("true")
    });
}

fn edit_repository(fixture: &Fixture, spec: Value) {
    fixture
        .server
        .edit(&repository_path(), |r| merge(&mut r["spec"], &spec));
}

async fn reconcile_repository(fixture: &Fixture) {
    let key = RepositoryKey::Repository {
        namespace: "backup".into(),
        name: "nas".into(),
    };
    repository::reconcile(&fixture.ctx, &key)
        .await
        .expect("reconcile");
}

fn reason(fixture: &Fixture, name: &str) -> String {
    fixture
        .condition(&fixture.server.get(&snapshot_path(name)).unwrap(), "Ready")
        .1
}

/// The Job's security contexts, in the shape of `spec.mover`.
fn contexts(job: &Value) -> Value {
    let pod = &job["spec"]["template"]["spec"];
    json!({ "securityContext": pod["containers"][0]["securityContext"], "podSecurityContext": pod["securityContext"] })
}

fn assert_applied(job: &Value, settings: &Value) {
    let mut expected = contexts(job);
    merge(&mut expected, settings);
    assert_eq!(contexts(job), expected);
}

#[tokio::test]
async fn ordinary_security_contexts_need_no_consent() {
    let settings = json!({
        "securityContext": { "privileged": false, "seccompProfile": { "type": "RuntimeDefault" } },
        "podSecurityContext": { "runAsUser": 568, "runAsGroup": 569, "supplementalGroupsPolicy": "Strict" },
    });
    let job = Fixture::new(10)
        .backup_job(json!({ "mover": settings }), json!({}))
        .await;
    assert_applied(&job, &settings);
    assert_eq!(contexts(&job)["podSecurityContext"]["runAsNonRoot"], true);
}

#[tokio::test]
async fn elevated_security_contexts_wait_for_consent() {
    for settings in [
        json!({ "securityContext": { "privileged": true } }),
        json!({ "securityContext": { "allowPrivilegeEscalation": true } }),
        json!({ "securityContext": { "capabilities": { "add": ["DAC_READ_SEARCH"] } } }),
        json!({ "securityContext": { "readOnlyRootFilesystem": false } }),
        json!({ "securityContext": { "runAsGroup": 0 } }),
        json!({ "securityContext": { "seLinuxOptions": { "type": "spc_t" } } }),
        json!({ "podSecurityContext": { "fsGroup": 0 } }),
        json!({ "podSecurityContext": { "supplementalGroups": [5, 0] } }),
        json!({ "podSecurityContext": { "seccompProfile": { "type": "Unconfined" } } }),
    ] {
        let fixture = Fixture::new(10);
        let spec = json!({ "mover": settings });
        assert_eq!(fixture.maybe_backup_job(spec.clone(), json!({})).await, None);
        assert_eq!(reason(&fixture, "a"), "PrivilegedMoverNotPermitted", "{settings}");
        allow_privileges(&fixture);
        fixture.runs("a").await;
        // The repository is on a PVC, so a backup's fsGroup becomes a supplemental group.
        let of_backup = match settings["podSecurityContext"]["fsGroup"].as_i64() {
            Some(group) => json!({ "podSecurityContext": { "supplementalGroups": [group] } }),
            None => settings.clone(),
        };
        assert_applied(&fixture.job_of("a").expect("a Job"), &of_backup);

        let fixture = Fixture::new(10);
        let mut without_root = spec;
        without_root["mover"]["privilegedMode"] = json!(false);
        fixture.restore_of(without_root);
        fixture.reconcile_restore().await;
        assert!(fixture.server.under(JOBS).is_empty(), "{settings}");
        allow_privileges(&fixture);
        assert_applied(&fixture.writing_job().await, &settings);

        // The repository's status may still be Ready after such an edit.
        let fixture = Fixture::new(10);
        edit_repository(&fixture, json!({ "moverDefaults": settings }));
        assert_eq!(fixture.maybe_backup_job(json!({}), json!({})).await, None);
    }
}

#[tokio::test]
async fn user_and_groups_are_inherited_from_the_pvc_consumer() {
    let fixture = Fixture::new(10);
    edit_repository(
        &fixture,
        json!({ "moverDefaults": { "securityContext": { "runAsUser": 7 } } }),
    );
    let mover = json!({ "inheritSecurityContextFrom": { "pvcConsumer": {} }, "podSecurityContext": { "runAsGroup": 8 } });
    fixture
        .maybe_backup_job(json!({ "mover": mover }), json!({}))
        .await;
    assert_eq!(reason(&fixture, "a"), "SecurityContextNotInherited");
    for (user, expected) in [(0, "PrivilegedMoverNotPermitted"), (999, "Running")] {
        let pod = json!({
            "metadata": { "name": "app", "namespace": "backup" },
            "spec": {
                "securityContext": { "runAsUser": user, "runAsGroup": 998, "fsGroup": 997 },
                "containers": [
                    { "name": "sidecar", "securityContext": { "runAsUser": 1 } },
                    { "name": "app", "securityContext": { "privileged": true },
                      "volumeMounts": [{ "name": "v", "mountPath": "/v" }] },
                ],
                "volumes": [{ "name": "v", "persistentVolumeClaim": { "claimName": "data" } }],
            },
            "status": { "phase": "Running" },
        });
        fixture.server.put(&format!("{NAMESPACE}/pods/app"), pod);
        fixture.runs("a").await;
        assert_eq!(reason(&fixture, "a"), expected);
    }
    let job = fixture.job_of("a").expect("a Job");
    assert_applied(
        &job,
        &json!({ "securityContext": { "runAsUser": 999, "runAsGroup": 8 }, "podSecurityContext": { "supplementalGroups": [997] } }),
    );
    assert!(contexts(&job)["securityContext"]["privileged"].is_null());
}

fn fixture_with_workloads() -> Fixture {
    let fixture = Fixture::new(10);
    for (name, app, tier, user) in [
        ("a", "web", "main", 1),
        ("b", "db", "test", 2),
        ("c", "db", "main", 3),
    ] {
        let pod = json!({
            "metadata": { "name": name, "namespace": "backup", "labels": { "app": app, "tier": tier } },
            "spec": {
                "containers": [
                    { "name": "sidecar", "volumeMounts": [{ "name": "v", "mountPath": "/v" }] },
                    { "name": app, "securityContext": { "runAsUser": user } },
                ],
                "volumes": [{ "name": "v", "persistentVolumeClaim": { "claimName": "data" } }],
            },
        });
        fixture.server.put(&format!("{NAMESPACE}/pods/{name}"), pod);
    }
    fixture
}

#[tokio::test]
async fn user_is_inherited_from_the_selected_container() {
    let spec = |from: Value| json!({ "mover": { "inheritSecurityContextFrom": from } });
    let user = |job: Value| contexts(&job)["securityContext"]["runAsUser"].take();
    for selector in [
        json!({ "matchLabels": { "tier": "main" } }),
        json!({ "matchExpressions": [{ "key": "tier", "operator": "NotIn", "values": ["test"] }] }),
    ] {
        let spec = spec(json!({ "workloadSelector": { "podSelector": selector, "container": "db" } }));
        assert_eq!(
            user(fixture_with_workloads().backup_job(spec.clone(), json!({})).await),
            3
        );
        let fixture = fixture_with_workloads();
        fixture.restore_of(json!({ "mover": spec["mover"], "selection": { "paths": ["a"] } }));
        assert_eq!(user(fixture.writing_job().await), 3);
    }
    let mut spec = spec(json!({ "pvcConsumer": { "container": "web" } }));
    assert_eq!(
        user(fixture_with_workloads().backup_job(spec.clone(), json!({})).await),
        1
    );
    // An explicit user needs no pod.
    spec["mover"]["securityContext"] = json!({ "runAsUser": 4 });
    assert_eq!(user(Fixture::new(10).backup_job(spec, json!({})).await), 4);
}

#[tokio::test]
async fn restore_inherits_the_user_recorded_with_the_snapshot() {
    for (user, expected) in [
        (Value::Null, "SecurityContextNotInherited"),
        (json!({ "uid": 0 }), "PrivilegedMoverNotPermitted"),
        (json!({ "uid": 5, "fsGroup": 0 }), "PrivilegedMoverNotPermitted"),
        (json!({ "uid": 5, "gid": 6, "fsGroup": 7 }), "Running"),
    ] {
        let fixture = Fixture::new(10);
        fixture.restore_of(json!({ "mover": { "inheritSecurityContextFrom": { "snapshot": {} } } }));
        fixture.reconcile_restore().await;
        let result = json!({ "version": 1, "result": { "restore": { "resolved": { "of_identity": 1, "found": {
            "snapshotId": "s", "startTime": "2026-01-01T00:00:00Z", "backupUser": user,
            "source": { "username": "p", "hostname": "backup", "path": "/pvc/data" },
        } } } } });
        fixture.end(&fixture.only_job().0, &result.to_string(), true);
        fixture.reconcile_restore().await;
        let restore = fixture
            .server
            .get(&snapshot_path("back").replace("/snapshots/", "/restores/"));
        assert_eq!(fixture.condition(&restore.unwrap(), "Ready").1, expected);
        let job = fixture.server.get(&format!("{JOBS}/back-restore"));
        assert_eq!(job.is_some(), expected == "Running");
        if let Some(job) = job {
            assert!(contexts(&job)["podSecurityContext"]["fsGroup"].is_null());
            let container = json!({ "runAsUser": 5, "runAsGroup": 6 });
            assert_applied(
                &job,
                &json!({ "securityContext": container, "podSecurityContext": { "supplementalGroups": [7, 65532] } }),
            );
        }
    }
}

fn cache_pvc(fixture: &Fixture, job: &Value) -> Option<Value> {
    let volumes = job["spec"]["template"]["spec"]["volumes"].as_array().unwrap();
    let cache = volumes.iter().find(|volume| volume["name"] == "cache").unwrap();
    let name = cache["persistentVolumeClaim"]["claimName"].as_str()?;
    Some(
        fixture
            .server
            .get(&format!("{NAMESPACE}/persistentvolumeclaims/{name}"))
            .expect("the PVC"),
    )
}

#[tokio::test]
async fn persistent_cache_is_reused_by_later_backups() {
    let settings =
        json!({ "cache": { "mode": "Persistent", "capacity": "7Gi", "storageClassName": "fast" } });
    let fixture = kopia_fixture();
    let job = fixture.backup_job(json!({ "mover": settings }), json!({})).await;
    let pvc = cache_pvc(&fixture, &job).unwrap();
    assert_eq!(pvc["metadata"]["ownerReferences"][0]["kind"], "SnapshotPolicy");
    assert_eq!(pvc["spec"]["storageClassName"], "fast");
    assert_eq!(pvc["spec"]["resources"]["requests"]["storage"], "7Gi");
    fixture.complete_backup("a").await;
    edit_repository(&fixture, json!({ "moverDefaults": settings }));
    fixture.run("b");
    fixture.runs("b").await;
    assert_eq!(cache_pvc(&fixture, &fixture.job_of("b").unwrap()), Some(pvc));

    let fixture = kopia_fixture();
    let job = fixture.maintenance_job(json!({ "mover": settings })).await;
    assert_eq!(
        cache_pvc(&fixture, &job).unwrap()["metadata"]["ownerReferences"][0]["kind"],
        "Maintenance"
    );

    let fixture = kopia_fixture();
    edit_repository(&fixture, json!({ "moverDefaults": settings }));
    fixture.restore_of(json!({}));
    assert_eq!(cache_pvc(&fixture, &fixture.writing_job().await), None);
}

#[tokio::test]
async fn backups_wait_at_the_concurrency_limit() {
    for (repository, cluster) in [(1, 0), (0, 1)] {
        let mut fixture = Fixture::new(10);
        fixture.ctx.settings.max_concurrent_jobs = cluster;
        edit_repository(
            &fixture,
            json!({ "concurrency": { "maxConcurrentJobs": repository } }),
        );
        fixture.restore_of(json!({ "target": { "pvcRef": { "name": "other" } } }));
        fixture.server.put(
            &format!("{NAMESPACE}/persistentvolumeclaims/other"),
            json!({ "metadata": { "name": "other" }, "spec": {} }),
        );
        fixture.writing_job().await;
        fixture.run("a");
        fixture.run("b");
        tokio::join!(fixture.runs("a"), fixture.runs("b"));
        let (first, second) = if fixture.job_of("a").is_some() {
            ("a", "b")
        } else {
            ("b", "a")
        };
        assert_eq!(fixture.job_of(second), None);
        assert_eq!(reason(&fixture, second), "ConcurrencyLimitReached");
        fixture.complete_backup(first).await;
        fixture.runs(second).await;
        assert!(fixture.job_of(second).is_some());
    }
}

#[tokio::test]
async fn source_path_override_applies_to_backup_and_restore() {
    let spec = json!({ "sources": [{ "pvc": { "name": "data" }, "sourcePathOverride": "/data" }] });
    let job = Fixture::new(10).backup_job(spec.clone(), json!({})).await;
    assert_eq!(
        work(&job)["operation"]["backup"]["items"][0]["source"]["path"],
        "/data"
    );

    let fixture = Fixture::new(10);
    fixture.run("a");
    fixture
        .server
        .edit(&policy_path(), |p| merge(&mut p["spec"], &spec));
    fixture.restore_of(json!({ "source": { "identity": null, "fromPolicy": { "name": "p" } } }));
    fixture.reconcile_restore().await;
    let query = work(&fixture.only_job().1)["operation"]["resolve"].to_string();
    assert!(query.contains(r#""path":"/data""#), "{query}");
}

#[tokio::test]
async fn bootstrap_failure_policy_reaches_the_job() {
    let fixture = Fixture::new(10);
    let policy = json!({ "activeDeadlineSeconds": 2700, "backoffLimit": 2 });
    edit_repository(&fixture, json!({ "bootstrap": { "failurePolicy": policy } }));
    reconcile_repository(&fixture).await;
    let (_, job) = fixture.only_job();
    assert_eq!(job["spec"]["activeDeadlineSeconds"], 2700);
    assert_eq!(job["spec"]["backoffLimit"], 2);
}

#[tokio::test]
async fn managed_maintenance_gets_the_mover_settings() {
    let fixture = kopia_fixture();
    let mut mover = mover_settings();
    mover["cache"] = json!({
        "mode": "Persistent", "capacity": "7Gi", "storageClassName": "fast",
        "contentCacheSizeMb": 3, "metadataCacheSizeMb": 4,
    });
    edit_repository(&fixture, json!({ "maintenance": { "mover": mover } }));
    reconcile_repository(&fixture).await;
    let path = snapshot_path("holdfast-nas").replace("/snapshots/", "/maintenances/");
    assert_eq!(
        fixture.server.get(&path).expect("a Maintenance")["spec"]["mover"],
        mover
    );
}

#[tokio::test]
async fn cluster_repository_secrets_are_mirrored_from_their_namespace() {
    let fixture = shared(10);
    fixture.server.edit(SHARED, |r| {
        r["spec"]["encryption"]["passwordSecretRef"] = json!({ "name": "vault", "namespace": "storage" });
        r["spec"]["backend"] =
            json!({ "s3": { "bucket": "b", "auth": { "secretRef": { "name": "vault" } } } });
    });
    let rotated =
        json!({ "KOPIA_PASSWORD": "eA==", "AWS_ACCESS_KEY_ID": "YQ==", "AWS_SECRET_ACCESS_KEY": "Yg==" });
    let mut original = rotated.clone();
    merge(
        &mut original,
        &json!({ "AWS_ACCESS_KEY_ID": "Yw==", "AWS_SESSION_TOKEN": "ZA==" }),
    );
    for (data, keys_namespace) in [(original, None), (rotated, Some("keys"))] {
        fixture.server.edit(SHARED, |r| {
            r["spec"]["backend"]["s3"]["auth"]["secretRef"]["namespace"] = json!(keys_namespace)
        });
        let namespace = keys_namespace.unwrap_or("storage");
        let secret = json!({ "metadata": { "name": "vault" }, "data": data });
        fixture
            .server
            .put(&format!("/api/v1/namespaces/{namespace}/secrets/vault"), secret);
        let key = RepositoryKey::ClusterRepository {
            name: "shared".into(),
        };
        repository::reconcile(&fixture.ctx, &key)
            .await
            .expect("reconcile");
        let (path, job) = fixture
            .server
            .under("/apis/batch/v1/namespaces/holdfast-system/jobs")
            .remove(0);
        let volumes = &job["spec"]["template"]["spec"]["volumes"];
        assert!(!volumes.to_string().contains("vault"), "{volumes}");
        let name = volumes
            .as_array()
            .unwrap()
            .iter()
            .find_map(|v| v["secret"]["secretName"].as_str())
            .unwrap();
        let copy = fixture
            .server
            .get(&format!("/api/v1/namespaces/holdfast-system/secrets/{name}"))
            .unwrap();
        assert_eq!(copy["data"], data);
        assert_eq!(
            copy["metadata"]["ownerReferences"][0]["kind"],
            "ClusterRepository"
        );
        fixture.server.remove(&path);
    }
    // A tenant gets no copy without credential projection.
    fixture
        .server
        .edit(SHARED, |r| r["status"]["phase"] = json!("Ready"));
    let policy = json!({ "repository": { "kind": "ClusterRepository", "name": "shared" } });
    assert_eq!(fixture.maybe_backup_job(policy, json!({})).await, None);
    assert_eq!(reason(&fixture, "a"), "MissingCredentialsSecret");
}
