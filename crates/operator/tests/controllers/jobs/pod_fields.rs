//! Tests that spec fields for mover pods and restore targets reach the resulting Job or PVC.

use crate::deletion::cluster_repository::{SHARED, shared};
use crate::fixture::{Fixture, JOBS, repository_path, settle, snapshot_path};
use holdfast_operator::cache::keys::ObjectKey;
use holdfast_operator::controllers::{reconcile_restore, reconcile_snapshot};
use holdfast_operator::periodic::maintenance;
use serde_json::{Value, json};

/// Every mover setting, with non-default values.
pub fn mover_settings() -> Value {
    json!({
        "securityContext": { "runAsUser": 1050, "runAsGroup": 1051 },
        "podSecurityContext": { "fsGroup": 1052, "fsGroupChangePolicy": "Always", "supplementalGroups": [1053] },
        "resources": { "limits": { "memory": "1Gi" }, "requests": { "cpu": "100m" } },
        "nodeSelector": { "disk": "fast" },
        "tolerations": [
            { "key": "backup", "operator": "Equal", "value": "only", "effect": "NoExecute", "tolerationSeconds": 77 },
        ],
        "affinity": { "nodeAffinity": { "preferredDuringSchedulingIgnoredDuringExecution": [{
            "weight": 7,
            "preference": { "matchExpressions": [{ "key": "disk", "operator": "In", "values": ["big"] }] },
        }] } },
        "podLabels": { "team": "storage" },
        "podAnnotations": { "sidecar.istio.io/inject": "false" },
    })
}

/// Asserts that the Job's pod has every setting of [`mover_settings`].
pub fn assert_mover_settings(job: &Value) {
    let pod = &job["spec"]["template"]["spec"];
    let container = &pod["containers"][0];
    for (path, expected) in [
        ("/securityContext/runAsUser", json!(1050)),
        ("/securityContext/runAsGroup", json!(1051)),
        ("/resources/limits", json!({ "memory": "1Gi" })),
        ("/resources/requests", json!({ "cpu": "100m" })),
    ] {
        assert_eq!(container.pointer(path), Some(&expected), "{path}");
    }
    for (path, expected) in [
        ("/securityContext/fsGroup", json!(1052)),
        ("/securityContext/fsGroupChangePolicy", json!("Always")),
        ("/securityContext/supplementalGroups", json!([1053])),
        ("/nodeSelector", json!({ "disk": "fast" })),
        ("/tolerations/0/key", json!("backup")),
        ("/tolerations/0/operator", json!("Equal")),
        ("/tolerations/0/value", json!("only")),
        ("/tolerations/0/effect", json!("NoExecute")),
        ("/tolerations/0/tolerationSeconds", json!(77)),
        (
            "/affinity/nodeAffinity/preferredDuringSchedulingIgnoredDuringExecution/0/weight",
            json!(7),
        ),
    ] {
        assert_eq!(pod.pointer(path), Some(&expected), "{path}");
    }
    let metadata = &job["spec"]["template"]["metadata"];
    assert_eq!(metadata["labels"]["team"], "storage");
    assert_eq!(metadata["labels"]["app.kubernetes.io/managed-by"], "holdfast");
    assert_eq!(metadata["annotations"]["sidecar.istio.io/inject"], "false");
    assert!(metadata["annotations"]["kopiur.home-operations.com/job-spec"].is_string());
}

pub fn policy_path() -> String {
    snapshot_path("p").replace("/snapshots/", "/snapshotpolicies/")
}

pub fn restore_path() -> String {
    snapshot_path("back").replace("/snapshots/", "/restores/")
}

impl Fixture {
    /// The Job of a backup by the policy `p`.
    pub async fn backup_job(&self, policy_spec: Value, snapshot_spec: Value) -> Value {
        let job = self.maybe_backup_job(policy_spec, snapshot_spec).await;
        job.unwrap_or_else(|| panic!("no Job: {:?}", self.server.get(&snapshot_path("a"))))
    }

    /// Returns `None` if no Job is created.
    pub async fn maybe_backup_job(&self, policy_spec: Value, snapshot_spec: Value) -> Option<Value> {
        self.run("a");
        self.server
            .edit(&policy_path(), |p| merge(&mut p["spec"], &policy_spec));
        self.server
            .edit(&snapshot_path("a"), |s| merge(&mut s["spec"], &snapshot_spec));
        let key = ObjectKey::new("backup", "a");
        settle(self, async || {
            reconcile_snapshot(&self.ctx, &key).await.expect("reconcile")
        })
        .await;
        self.server.get(&format!("{JOBS}/a"))
    }

    /// Creates a Restore into the PVC `data`, merging `spec` into its spec.
    pub fn restore_of(&self, spec: Value) {
        self.mark_scanned();
        self.server.put(
            "/api/v1/namespaces/backup/persistentvolumeclaims/data",
            json!({ "metadata": { "name": "data", "uid": "data-uid" }, "spec": {} }),
        );
        let mut object = json!({
            "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "Restore",
            "metadata": {
                "name": "back", "namespace": "backup", "uid": "r-uid", "generation": 1,
                "creationTimestamp": "2026-01-01T00:00:00Z",
            },
            "spec": {
                "repository": { "name": "nas" },
                "source": { "identity": { "username": "p", "hostname": "backup" } },
                "target": { "pvcRef": { "name": "data" } },
            },
        });
        merge(&mut object["spec"], &spec);
        self.server.put(&restore_path(), object);
    }

    /// Completes the Job that finds the Restore's snapshot and returns the Job's path.
    pub async fn resolve_snapshot(&self) -> String {
        self.reconcile_restore().await;
        let (path, _) = self.only_job();
        let found = json!({
            "version": 1, "uniqueId": "id",
            "result": { "restore": { "resolved": { "of_identity": 1, "paths": [], "found": {
                "snapshotId": "s1", "startTime": "2026-01-01T00:00:00Z", "sizeBytes": 1000,
                "source": { "username": "p", "hostname": "backup", "path": "/pvc/data" },
            } } } },
        });
        self.end(&path, &found.to_string(), true);
        self.reconcile_restore().await;
        path
    }

    pub async fn reconcile_restore(&self) {
        let key = ObjectKey::new("backup", "back");
        settle(self, async || {
            reconcile_restore(&self.ctx, &key).await.expect("reconcile")
        })
        .await;
    }

    /// The Job of a manual run of a Maintenance with this spec.
    pub async fn maintenance_job(&self, spec: Value) -> Value {
        let mut object = json!({
            "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "Maintenance",
            "metadata": {
                "name": "care", "namespace": "backup", "uid": "u-care", "generation": 1,
                "creationTimestamp": "2026-01-01T00:00:00Z",
                "annotations": { "kopiur.home-operations.com/run-requested": "2026-01-31T12:00:00Z" },
            },
            "spec": { "repository": { "name": "nas" } },
        });
        merge(&mut object["spec"], &spec);
        self.server.put(
            &snapshot_path("care").replace("/snapshots/", "/maintenances/"),
            object,
        );
        let key = ObjectKey::new("backup", "care");
        settle(self, async || {
            maintenance::reconcile(&self.ctx, &key).await.expect("reconcile")
        })
        .await;
        self.only_job().1
    }

    pub fn only_job(&self) -> (String, Value) {
        let jobs = self.server.under(JOBS);
        assert_eq!(jobs.len(), 1, "{:?}", self.server.get(&restore_path()));
        jobs.into_iter().next().unwrap()
    }

    /// Finishes the resolve Job and returns the restore Job.
    pub async fn writing_job(&self) -> Value {
        let path = self.resolve_snapshot().await;
        let written = self.server.under(JOBS).into_iter().find(|(of, _)| of != &path);
        let Some((_, job)) = written else {
            panic!("no Job writes: {:?}", self.server.get(&restore_path()));
        };
        job
    }
}

/// Applies `with` as a JSON merge patch, without removals.
pub fn merge(into: &mut Value, with: &Value) {
    let (Value::Object(_), Value::Object(fields)) = (&*into, with) else {
        *into = with.clone();
        return;
    };
    for (field, value) in fields {
        merge(&mut into[field], value);
    }
}

/// The job spec passed to the mover.
pub fn work(job: &Value) -> Value {
    let text = &job["spec"]["template"]["metadata"]["annotations"]["kopiur.home-operations.com/job-spec"];
    serde_json::from_str(text.as_str().unwrap()).unwrap()
}

#[tokio::test]
async fn policy_mover_settings_reach_pod_without_changing_the_repositorys_group() {
    let fixture = Fixture::new(10);
    let job = fixture
        .backup_job(json!({ "mover": mover_settings() }), json!({}))
        .await;
    assert_settings_beside_repository(job);
}

/// A Job that writes to a repository on a PVC gets its own `fsGroup` only as a supplemental group.
pub fn assert_settings_beside_repository(mut job: Value) {
    let context = &mut job["spec"]["template"]["spec"]["securityContext"];
    assert_eq!(
        json!([
            context["fsGroup"],
            context["fsGroupChangePolicy"],
            context["supplementalGroups"]
        ]),
        json!([65532, "OnRootMismatch", [1053, 1052]])
    );
    merge(context, &mover_settings()["podSecurityContext"]);
    assert_mover_settings(&job);
}

#[tokio::test]
async fn restore_mover_settings_reach_pod() {
    let fixture = Fixture::new(10);
    fixture.restore_of(json!({ "mover": mover_settings() }));
    assert_restore_settings(fixture.writing_job().await, json!([1053, 65532]));
}

/// A Job that only reads adds the repository's groups to the configured supplemental groups.
pub fn assert_restore_settings(mut job: Value, groups: Value) {
    let actual = &mut job["spec"]["template"]["spec"]["securityContext"]["supplementalGroups"];
    assert_eq!(std::mem::replace(actual, json!([1053])), groups);
    assert_mover_settings(&job);
}

/// Kopia cache settings with non-default values.
fn cache() -> Value {
    json!({ "cache": {
        "capacity": "7Gi", "contentCacheSizeMb": 333, "metadataCacheSizeMb": 444, "storageClassName": "fast", "mode": "Ephemeral",
    } })
}

fn assert_cache_settings(job: &Value) {
    let kept = &work(job)["repository"]["cache"];
    assert_eq!(kept, &json!({ "contents": [333, 666], "metadata": [444, 888] }));
    let volumes = job["spec"]["template"]["spec"]["volumes"].as_array().unwrap();
    let volume = volumes.iter().find(|v| v["name"] == "cache").expect("a volume");
    let pvc = &volume["ephemeral"]["volumeClaimTemplate"]["spec"];
    assert_eq!(pvc["storageClassName"], "fast");
    assert_eq!(pvc["resources"]["requests"]["storage"], "7Gi");
    let mounts = job["spec"]["template"]["spec"]["containers"][0]["volumeMounts"].to_string();
    assert!(
        mounts.contains(r#""mountPath":"/cache","name":"cache""#),
        "{mounts}"
    );
}

pub fn kopia_fixture() -> Fixture {
    let fixture = Fixture::new(10);
    fixture
        .server
        .edit(&repository_path(), |r| r["spec"]["engine"] = json!("Kopia"));
    fixture
}

#[tokio::test]
async fn cache_settings_reach_every_job() {
    let fixture = kopia_fixture();
    assert_cache_settings(&fixture.backup_job(json!({ "mover": cache() }), json!({})).await);
    let fixture = kopia_fixture();
    fixture.restore_of(json!({ "mover": cache() }));
    assert_cache_settings(&fixture.writing_job().await);
    let fixture = kopia_fixture();
    fixture
        .server
        .edit(&repository_path(), |r| r["spec"]["moverDefaults"] = cache());
    assert_cache_settings(&fixture.backup_job(json!({}), json!({})).await);
    let fixture = kopia_fixture();
    fixture.server.edit(&repository_path(), |r| {
        r["spec"]["moverDefaults"] = cache();
        r["spec"]["moverDefaults"]["cache"]["contentCacheSizeMb"] = json!(1);
    });
    let sizes = json!({ "mover": { "cache": { "contentCacheSize": "333Mi", "metadataCacheSize": "465M" } } });
    assert_cache_settings(&fixture.backup_job(sizes, json!({})).await);
    let fixture = kopia_fixture();
    assert_cache_settings(&fixture.maintenance_job(json!({ "mover": cache() })).await);
}

#[tokio::test]
async fn job_ttl_is_set_after_result_is_recorded() {
    let ttl = |fixture: &Fixture, path: &str| {
        let spec = fixture.server.get(path).unwrap()["spec"].clone();
        spec["ttlSecondsAfterFinished"].clone()
    };
    for (fragment, expected_ttl) in [
        (json!({ "mover": { "ttlSecondsAfterFinished": 86400 } }), 86_400),
        (json!({}), 3_600),
    ] {
        let fixture = Fixture::new(10);
        fixture.backup_job(fragment.clone(), json!({})).await;
        let path = format!("{JOBS}/a");
        assert_eq!(ttl(&fixture, &path), Value::Null, "not before");
        fixture.end(&path, "", false);
        fixture.reconcile_snapshot("a").await;
        assert_eq!(ttl(&fixture, &path), expected_ttl);

        let fixture = Fixture::new(10);
        fixture.restore_of(fragment);
        let job = fixture.writing_job().await;
        let path = format!("{JOBS}/{}", job["metadata"]["name"].as_str().unwrap());
        assert_eq!(ttl(&fixture, &path), Value::Null, "not before");
        let restored = json!({ "version": 1, "uniqueId": "id", "result": { "restore": { "restored": {
            "snapshotId": "s1", "bytes": 1, "files": 1,
        } } } });
        fixture.end(&path, &restored.to_string(), true);
        fixture.reconcile_restore().await;
        assert_eq!(ttl(&fixture, &path), expected_ttl);
    }
}

#[tokio::test]
async fn maintenance_mover_settings_reach_pod() {
    let fixture = Fixture::new(10);
    assert_settings_beside_repository(
        fixture
            .maintenance_job(json!({ "mover": mover_settings() }))
            .await,
    );
}

#[tokio::test]
async fn repository_mover_defaults_reach_pod() {
    let fixture = Fixture::new(10);
    fixture.server.edit(&repository_path(), |r| {
        r["spec"]["moverDefaults"] = mover_settings();
    });
    assert_mover_settings(&fixture.backup_job(json!({}), json!({})).await);
    let fixture = Fixture::new(10);
    fixture.server.edit(&repository_path(), |r| {
        r["spec"]["moverDefaults"] = mover_settings();
    });
    fixture.restore_of(json!({}));
    fixture.server.edit(&restore_path(), |r| {
        r["spec"]["target"] = json!({ "pvc": { "name": "new" } })
    });
    assert_restore_settings(fixture.writing_job().await, json!([1053]));
}

/// Gives the movers of the fixture's Repository the PriorityClass `backups`.
pub fn grant_priority(fixture: &Fixture) {
    fixture.server.edit(&repository_path(), |r| {
        r["spec"]["moverDefaults"]["priorityClassName"] = json!("backups");
    });
}

#[tokio::test]
async fn priority_applies_unless_the_policy_sets_resources_or_placement() {
    for (field, has_priority) in [
        ("securityContext", true),
        ("resources", false),
        ("nodeSelector", false),
        ("tolerations", false),
        ("affinity", false),
    ] {
        let fixture = Fixture::new(10);
        grant_priority(&fixture);
        let policy = json!({ "mover": { field: mover_settings()[field] } });

        let job = fixture.backup_job(policy, json!({})).await;

        let priority = job["spec"]["template"]["spec"]["priorityClassName"].as_str();
        assert_eq!(priority, has_priority.then_some("backups"), "{field}");
    }
}

#[tokio::test]
async fn cluster_repository_mover_defaults_reach_pod() {
    let fixture = shared(10);
    fixture
        .server
        .edit(SHARED, |r| r["spec"]["moverDefaults"] = mover_settings());
    let by = json!({ "repository": { "kind": "ClusterRepository", "name": "shared" } });
    assert_mover_settings(&fixture.backup_job(by, json!({})).await);
}

#[tokio::test]
async fn snapshot_failure_policy_overrides_that_of_the_policy_field_by_field() {
    let fixture = Fixture::new(10);
    let of_policy =
        json!({ "activeDeadlineSeconds": 4321, "backoffLimit": 1, "progressDeadlineSeconds": 77 });
    let overrides = json!({ "failurePolicy": { "backoffLimit": 5 } });
    let job = fixture
        .backup_job(json!({ "failurePolicy": of_policy }), overrides)
        .await;
    assert_eq!(
        job["spec"]["template"]["spec"]["containers"][0]["env"],
        json!([{ "name": holdfast_protocol::PROGRESS_DEADLINE, "value": "77" }])
    );
    assert_eq!(job["spec"]["activeDeadlineSeconds"], 4321);
    assert_eq!(job["spec"]["backoffLimit"], 5);
}

#[tokio::test]
async fn restore_failure_policy_reaches_job() {
    let fixture = Fixture::new(10);
    fixture.restore_of(json!({ "failurePolicy": { "activeDeadlineSeconds": 4321, "backoffLimit": 5 } }));
    let job = fixture.writing_job().await;
    assert_eq!(job["spec"]["activeDeadlineSeconds"], 4321);
    assert_eq!(job["spec"]["backoffLimit"], 5);
}

#[tokio::test]
async fn maintenance_failure_policy_reaches_job() {
    let fixture = Fixture::new(10);
    let failure = json!({ "failurePolicy": { "activeDeadlineSeconds": 4321, "backoffLimit": 5 } });
    let job = fixture.maintenance_job(failure).await;
    assert_eq!(job["spec"]["activeDeadlineSeconds"], 4321);
    assert_eq!(job["spec"]["backoffLimit"], 5);
}

#[tokio::test]
async fn restore_creates_pvc_from_spec() {
    let fixture = Fixture::new(10);
    fixture.restore_of(json!({}));
    fixture.server.edit(&restore_path(), |r| {
        r["spec"]["target"] = json!({ "pvc": {
            "name": "new", "capacity": "7Gi", "storageClassName": "csi-block", "accessModes": ["ReadWriteMany"],
        } });
    });
    let job = fixture.writing_job().await;
    let pvc = crate::restore::new_pvc::provision(&fixture, "v").await;
    assert_eq!(pvc["spec"]["storageClassName"], "csi-block");
    assert_eq!(pvc["spec"]["accessModes"], json!(["ReadWriteMany"]));
    assert_eq!(pvc["spec"]["resources"]["requests"]["storage"], "7Gi");
    let mounted = job["spec"]["template"]["spec"]["volumes"].to_string();
    assert!(
        mounted.contains(r#""claimName":"holdfast-prime-r-uid""#),
        "{mounted}"
    );
}

#[tokio::test]
async fn restore_mounts_referenced_pvc() {
    let fixture = Fixture::new(10);
    fixture.restore_of(json!({}));
    let mounted = fixture.writing_job().await["spec"]["template"]["spec"]["volumes"].to_string();
    assert!(mounted.contains(r#""claimName":"data""#), "{mounted}");
}

#[tokio::test]
async fn restore_options_are_passed_to_mover() {
    for (options, field, value) in [
        (json!({ "overwriteFiles": true }), "existing", json!("replace")),
        (json!({ "skipExisting": true }), "existing", json!("keep")),
        (json!({ "enableFileDeletion": true }), "deleteExtra", json!(true)),
        (json!({ "skipOwners": true }), "owners", json!(false)),
        (json!({ "parallel": 3 }), "parallel", json!(3)),
        (json!({ "skipTimes": true }), "skipTimes", json!(true)),
        (json!({ "skipPermissions": true }), "skipPermissions", json!(true)),
        (json!({ "writeFilesAtomically": true }), "atomic", json!(true)),
        (
            json!({ "overwriteFiles": true, "overwriteDirectories": true, "overwriteSymlinks": true }),
            "existing",
            json!("replace"),
        ),
        (json!({ "ignoreErrors": true }), "ignoreErrors", json!(true)),
        (json!({ "writeSparseFiles": false }), "sparse", json!(false)),
        (
            json!({ "ignorePermissionErrors": false }),
            "strictMetadata",
            json!(true),
        ),
    ] {
        let write_options = async |options: Value| {
            let fixture = Fixture::new(10);
            fixture.restore_of(json!({ "options": options }));
            work(&fixture.writing_job().await)["operation"]["restore"]["item"]["options"].clone()
        };
        let without = write_options(json!({})).await;
        let with = write_options(options.clone()).await;
        assert_eq!(with[field], value, "{options}: {with}");
        assert_ne!(without[field], value, "{options} changes nothing: {without}");
    }
}

#[tokio::test]
async fn restore_source_is_passed_to_resolve_job() {
    let resolve = async |source: Value| {
        let fixture = Fixture::new(10);
        fixture.run("a");
        fixture.restore_of(json!({}));
        fixture
            .server
            .edit(&restore_path(), |r| r["spec"]["source"] = source.clone());
        fixture.reconcile_restore().await;
        work(&fixture.only_job().1)["operation"]["resolve"].to_string()
    };
    let policy_spec =
        resolve(json!({ "fromPolicy": { "name": "p", "offset": 3, "asOf": "2026-01-05T06:07:08Z" } })).await;
    for fragment in [
        r#""username":"p""#,
        r#""path":"/pvc/data""#,
        r#""offset":3"#,
        r#""2026-01-05T06:07:08Z""#,
    ] {
        assert!(policy_spec.contains(fragment), "{fragment}: {policy_spec}");
    }
    let identity = json!({ "identity": {
        "username": "who", "hostname": "where", "sourcePath": "/what", "offset": 4, "asOf": "2026-01-05T06:07:08Z",
    } });
    let of_identity = resolve(identity).await;
    for fragment in [
        r#""username":"who""#,
        r#""hostname":"where""#,
        r#""path":"/what""#,
        r#""offset":4"#,
        r#""2026-01-05T06:07:08Z""#,
    ] {
        assert!(of_identity.contains(fragment), "{fragment}: {of_identity}");
    }
    let by_id =
        resolve(json!({ "identity": { "username": "who", "hostname": "where", "snapshotID": "s9" } })).await;
    assert!(by_id.contains(r#""s9""#), "{by_id}");
}

#[tokio::test]
async fn restore_uses_referenced_repository() {
    let fixture = shared(10);
    fixture.restore_of(json!({ "repository": { "kind": "ClusterRepository", "name": "shared" } }));
    fixture.reconcile_restore().await;
    fixture.only_job();
    // Both kind and name must match.
    for other in [
        json!({ "name": "shared" }),
        json!({ "kind": "ClusterRepository", "name": "other" }),
    ] {
        let fixture = shared(10);
        fixture.restore_of(json!({}));
        fixture
            .server
            .edit(&restore_path(), |r| r["spec"]["repository"] = other.clone());
        fixture.reconcile_restore().await;
        assert!(fixture.server.under(JOBS).is_empty(), "{other}");
    }
}

#[tokio::test]
async fn restore_repository_namespace_is_used_for_lookup() {
    let fixture = Fixture::new(10);
    fixture.restore_of(json!({ "repository": { "name": "nas", "namespace": "elsewhere" } }));
    fixture.reconcile_restore().await;
    assert!(fixture.server.under(JOBS).is_empty());
    let fragment = fixture
        .condition(&fixture.server.get(&restore_path()).unwrap(), "Ready")
        .2;
    assert!(fragment.contains("elsewhere"), "{fragment}");
}

#[tokio::test]
async fn selection_is_passed_to_mover() {
    let fixture = Fixture::new(10);
    fixture.restore_of(json!({ "selection": { "paths": ["a", "b/c"] } }));
    let spec = work(&fixture.writing_job().await);
    assert_eq!(spec["operation"]["restore"]["item"]["paths"], json!(["a", "b/c"]));
}

#[tokio::test]
async fn mover_pods_name_the_operators_pull_secrets() {
    let mut fixture = Fixture::new(10);
    fixture.ctx.settings.mover_pull_secrets = vec!["registry".to_owned()];
    let job = fixture.backup_job(json!({}), json!({})).await;
    let pod = &job["spec"]["template"]["spec"];
    assert_eq!(pod["imagePullSecrets"], json!([{ "name": "registry" }]), "{pod}");
}
