//! Tests central movers: Jobs that run in the operator's namespace for the objects of the tenant `backup`.

use crate::backup::csi::{SNAPSHOT, SOURCE, csi, put, recorded_read};
use crate::deletion::cluster_repository::{SHARED, shared};
use crate::fake_api::Handling;
use crate::fixture::{Fixture, JOBS, repository_path, settle, snapshot_path};
use crate::jobs::pod_fields::{merge, policy_path, restore_path};
use axum::http::{Method, StatusCode};
use holdfast_api::names;
use holdfast_operator::cache::keys::{ObjectKey, RepositoryKey};
use holdfast_operator::controllers::{reconcile_restore, reconcile_snapshot};
use holdfast_operator::jobs::backup::abandoned;
use holdfast_operator::jobs::central::gc;
use holdfast_protocol::outcome::{OperationResult, Outcome};
use holdfast_protocol::restore::{Lookup, RestoreResult};
use holdfast_protocol::work::{MoverJobSpec, Operation};
use holdfast_runtime::leader::Leadership;
use holdfast_runtime::write::Writer;
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

const CENTRAL_JOBS: &str = "/apis/batch/v1/namespaces/holdfast-system/jobs";
const CENTRAL_PVCS: &str = "/api/v1/namespaces/holdfast-system/persistentvolumeclaims";
const CENTRAL_SNAPSHOTS: &str = "/apis/snapshot.storage.k8s.io/v1/namespaces/holdfast-system/volumesnapshots";
const PVCS: &str = "/api/v1/namespaces/backup/persistentvolumeclaims";
const CONTENTS: &str = "/apis/snapshot.storage.k8s.io/v1/volumesnapshotcontents";
const VOLUMES: &str = "/api/v1/persistentvolumes";
/// Enough rounds of [`reconcile`] and [`run_cluster`] for a backup or restore and its cleanup.
const ROUNDS: usize = 18;

fn repository() -> Value {
    json!({ "kind": "ClusterRepository", "name": "shared" })
}

/// The pending backup `a` of a CSI volume. Only the operator's namespace has the repository's Secret.
fn backup(mut policy: Value) -> Fixture {
    policy["repository"] = repository();
    let mut fixture = csi(policy);
    fixture.ctx.settings.central_movers = true;
    let server = &fixture.server;
    let other = shared(10).server;
    server.remove(&repository_path());
    server.remove("/api/v1/namespaces/backup/secrets/key");
    for (path, object) in other.under("/api/v1/namespaces/holdfast-system") {
        server.put(
            &path,
            json!({ "metadata": { "name": object["metadata"]["name"] }, "data": object["data"] }),
        );
    }
    let mut object = other.get(SHARED).unwrap();
    object["metadata"]["uid"] = json!("shared-uid");
    object["spec"]["execution"] = json!({ "mode": "Central" });
    server.put(SHARED, object);
    let uid = server.get(SOURCE).unwrap()["metadata"]["uid"].clone();
    server.edit(&format!("{VOLUMES}/v"), |volume| {
        volume["spec"]["claimRef"] = json!({ "uid": uid })
    });
    fixture
}

/// The Restore `back` in place of the backup. A populator also gets its PVC, `copy`.
fn restoring(target: Value) -> Fixture {
    let fixture = backup(json!({}));
    fixture.server.remove(&snapshot_path("a"));
    if target["populator"].is_object() {
        let spec = json!({
            "storageClassName": "fast", "resources": { "requests": { "storage": "1Gi" } },
            "dataSourceRef": { "apiGroup": names::GROUP, "kind": "Restore", "name": "back" },
        });
        let annotations = json!({ "volume.beta.kubernetes.io/storage-class": "cheap" });
        put(
            &fixture,
            PVCS,
            "copy",
            json!({ "metadata": { "annotations": annotations }, "spec": spec }),
        );
    }
    let source = json!({ "identity": { "username": "p", "hostname": "backup" } });
    fixture.server.put(
        &restore_path(),
        json!({
            "apiVersion": names::API_VERSION, "kind": "Restore",
            "metadata": { "name": "back", "namespace": "backup", "uid": "r-uid", "generation": 1 },
            "spec": { "source": source, "repository": repository(), "target": target },
        }),
    );
    fixture
}

fn new_pvc() -> Value {
    json!({ "pvc": { "name": "copy", "capacity": "1Gi" } })
}

/// A backup and both kinds of restore, each with the path of its object and its final phase.
fn scenario(number: usize) -> (Fixture, String, &'static str) {
    match number {
        0 => (backup(json!({})), snapshot_path("a"), "Succeeded"),
        1 => (restoring(new_pvc()), restore_path(), "Completed"),
        _ => (restoring(json!({ "populator": {} })), restore_path(), "Completed"),
    }
}

/// Runs the operator once. Returns whether every step succeeded.
async fn reconcile(fixture: &Fixture) -> bool {
    let ctx = &fixture.ctx;
    let snapshot = Box::pin(reconcile_snapshot(ctx, &ObjectKey::new("backup", "a"))).await;
    let restore = Box::pin(reconcile_restore(ctx, &ObjectKey::new("backup", "back"))).await;
    Box::pin(gc::collect(ctx)).await.is_ok() && snapshot.is_ok() && restore.is_ok()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Plays the snapshot controller, the provisioner, the PV controller and the garbage collector.
fn run_storage(fixture: &Fixture) {
    let server = &fixture.server;
    if let Some(snapshot) = server.get(SNAPSHOT).filter(|s| s["status"]["readyToUse"] != true) {
        let uid = text(&snapshot["metadata"]["uid"]);
        let spec = json!({
            "driver": "csi", "deletionPolicy": "Delete", "source": { "volumeHandle": "h" },
            "volumeSnapshotRef": { "namespace": "backup", "name": "holdfast-stage-u-a", "uid": uid },
        });
        let status = json!({ "snapshotHandle": "taken", "restoreSize": 1024 });
        put(
            fixture,
            CONTENTS,
            &format!("snapcontent-{uid}"),
            json!({ "spec": spec, "status": status }),
        );
        server.edit(SNAPSHOT, |s| {
            s["status"] = json!({ "readyToUse": true, "restoreSize": "9Ti" })
        });
    }
    for (path, content) in server.under(CONTENTS) {
        if content["spec"]["deletionPolicy"] == "Delete" && server.get(SNAPSHOT).is_none() {
            server.remove(&path);
        }
    }
    let jobs = server.under(CENTRAL_JOBS);
    for (path, job) in &jobs {
        let owner = &job["metadata"]["ownerReferences"][0];
        if owner["kind"] == "Job"
            && !jobs
                .iter()
                .any(|(_, other)| other["metadata"]["uid"] == owner["uid"])
        {
            server.remove(path);
        }
    }
    for (path, object) in [server.under(CENTRAL_PVCS), server.under(CENTRAL_SNAPSHOTS)].concat() {
        let owner = &object["metadata"]["ownerReferences"][0]["uid"];
        let uid = &object["metadata"]["uid"];
        if owner.is_string() && !jobs.iter().any(|(_, job)| job["metadata"]["uid"] == *owner) {
            server.remove(&path);
        } else if object["spec"]["resources"].is_object() && object["spec"]["volumeName"].is_null() {
            let claim =
                json!({ "namespace": "holdfast-system", "name": object["metadata"]["name"], "uid": uid });
            put(
                fixture,
                VOLUMES,
                &format!("pvc-{}", text(uid)),
                json!({ "spec": { "claimRef": claim } }),
            );
        }
    }
    let claims = [server.under(CENTRAL_PVCS), server.under(PVCS)].concat();
    for (path, volume) in server.under(VOLUMES) {
        let uid = &volume["spec"]["claimRef"]["uid"];
        match claims.iter().find(|(_, pvc)| pvc["metadata"]["uid"] == *uid) {
            Some((path, pvc)) if pvc["status"]["phase"] != "Bound" => server.edit(path, |pvc| {
                pvc["spec"]["volumeName"] = volume["metadata"]["name"].clone();
                pvc["status"] = json!({ "phase": "Bound" });
            }),
            None if path.contains("/pvc-") => server.remove(&path),
            Some(_) | None => {}
        }
    }
}

fn pvcs_of(job: &Value) -> Vec<&str> {
    let volumes = job["spec"]["template"]["spec"]["volumes"].as_array().unwrap();
    volumes
        .iter()
        .filter_map(|v| v["persistentVolumeClaim"]["claimName"].as_str())
        .collect::<Vec<_>>()
}

fn result_of(job: &Value) -> String {
    let result = match text(&job["metadata"]["labels"][names::OP_LABEL]) {
        names::OP_BACKUP => return crate::jobs::stuck_jobs::backup_result(),
        names::OP_PIN => OperationResult::Pinned {
            uid: "u-a".into(),
            snapshot_id: "pinned".into(),
            pinned: true,
            set_by_operator: true,
        },
        names::OP_RESOLVE => OperationResult::Restore(RestoreResult::Resolved(Lookup {
            found: serde_json::from_value(json!({
                "snapshotId": "s", "startTime": "2026-01-01T00:00:00Z",
                "source": { "username": "p", "hostname": "backup", "path": "/pvc/data" },
            }))
            .unwrap(),
            of_identity: 1,
            oldest: None,
            paths: Vec::new(),
            others: Vec::new(),
            passed_over: None,
        })),
        _ => OperationResult::Restore(RestoreResult::Restored {
            snapshot_id: "s".into(),
            files: 1,
            bytes: 1,
            not_set: holdfast_protocol::restore::Unrestored::default(),
        }),
    };
    let outcome = Outcome {
        version: holdfast_protocol::VERSION,
        unique_id: Some("id".into()),
        error: None,
        result,
    };
    outcome.encode()
}

/// Like [`run_storage`]. Also expires Jobs, and completes those whose PVCs exist.
fn run_cluster(fixture: &Fixture) {
    run_storage(fixture);
    for (path, job) in fixture.server.under(CENTRAL_JOBS) {
        let exists = |pvc: &&str| fixture.server.get(&format!("{CENTRAL_PVCS}/{pvc}")).is_some();
        if job["spec"]["ttlSecondsAfterFinished"].is_number() {
            fixture.server.remove(&path);
        } else if job["status"]["conditions"].is_null() && pvcs_of(&job).iter().all(exists) {
            fixture.end(&path, &result_of(&job), true);
        }
    }
}

async fn run(fixture: &Fixture, rounds: usize) {
    for round in 0..rounds {
        assert!(reconcile(fixture).await, "a reconcile failed in round {round}");
        run_cluster(fixture);
    }
}

async fn run_to_end(fixture: &Fixture) {
    settle(fixture, async || {
        assert!(reconcile(fixture).await);
        run_cluster(fixture);
    })
    .await;
}

/// Runs until a central Job of this operation has its temporary PVC, and returns the unfinished Job.
async fn start(fixture: &Fixture, operation: &str) -> (String, Value) {
    for _ in 0..ROUNDS {
        assert!(reconcile(fixture).await);
        let mut jobs = fixture.server.under(CENTRAL_JOBS).into_iter();
        let found = jobs.find(|(_, job)| job["metadata"]["labels"][names::OP_LABEL] == operation);
        if let Some(found) = found
            && fixture.server.under(CENTRAL_PVCS).len() > 1
        {
            run_storage(fixture);
            return found;
        }
        run_cluster(fixture);
    }
    let objects = [snapshot_path("a"), restore_path()].map(|path| fixture.server.get(&path));
    panic!("no {operation} Job: {objects:?}");
}

/// Asserts that the operator's namespace has nothing temporary, and that the tenant's got no Job or Secret.
#[track_caller]
fn assert_clean(fixture: &Fixture, case: &str) {
    let server = &fixture.server;
    let all =
        [CENTRAL_JOBS, CENTRAL_PVCS, CENTRAL_SNAPSHOTS, CONTENTS, VOLUMES].map(|path| server.under(path));
    let mut left = all.concat();
    let tenants = server.under(PVCS);
    left.retain(|(path, object)| {
        let is_tenants = tenants
            .iter()
            .any(|(_, pvc)| pvc["spec"]["volumeName"] == object["metadata"]["name"]);
        !path.ends_with("/store") && !path.ends_with("/v") && !is_tenants
    });
    assert!(left.is_empty(), "{case}: {left:?}");
    for (method, path) in [
        (Method::POST, JOBS),
        (Method::POST, "/secrets"),
        (Method::DELETE, PVCS),
    ] {
        let writes = server.writes(&method, path);
        assert!(writes.is_empty(), "{case}: {writes:?}");
    }
}

/// Runs a scenario and kills the operator after `limit` writes. Returns whether it got that far.
async fn run_with_kill(number: usize, limit: usize) -> bool {
    let (mut fixture, path, phase) = scenario(number);
    let writes = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&writes);
    fixture.ctx.client = fixture.server.client_with(Arc::new(move |method, _, _| {
        if counter.fetch_add(usize::from(method != Method::GET), Ordering::SeqCst) < limit {
            Handling::Normal
        } else {
            Handling::Rejected(StatusCode::INTERNAL_SERVER_ERROR)
        }
    }));
    fixture.ctx.writer = Writer::new(fixture.ctx.client.clone(), Leadership::always());
    let mut was_killed = false;
    for _ in 0..=ROUNDS {
        reconcile(&fixture).await;
        run_cluster(&fixture);
        if !was_killed && writes.load(Ordering::SeqCst) >= limit {
            (fixture, was_killed) = (fixture.restarted(), true);
            fixture.ctx.settings.central_movers = true;
        }
    }
    let case = format!("scenario {number}, {limit} writes");
    let object = fixture.server.get(&path).unwrap();
    assert_eq!(object["status"]["phase"], phase, "{case}: {object}");
    if number > 0 {
        let pvc = fixture.server.get(&format!("{PVCS}/copy")).unwrap();
        assert_eq!(pvc["status"]["phase"], "Bound", "{case}: {pvc}");
        assert_eq!(
            pvc["spec"]["volumeName"], object["status"]["target"]["volume"],
            "{case}"
        );
    }
    assert_clean(&fixture, &case);
    was_killed
}

#[tokio::test]
async fn kill_after_any_write_loses_and_leaks_nothing() {
    for number in 0..3 {
        let mut limit = 1;
        while Box::pin(run_with_kill(number, limit)).await {
            limit += 1;
        }
        assert!(limit > 8, "scenario {number} made only {limit} writes");
    }
}

#[tokio::test]
async fn deleting_the_namespace_at_any_point_leaks_nothing() {
    for number in 0..3 {
        for rounds in 1..=(if number == 0 { 5 } else { 12 }) {
            let (fixture, ..) = scenario(number);
            run(&fixture, rounds).await;
            for (path, _) in [fixture.server.under("/api"), fixture.server.under("/apis")].concat() {
                if path.contains("/namespaces/backup/") {
                    fixture.server.remove(&path);
                }
            }
            run_to_end(&fixture).await;
            assert_clean(&fixture, &format!("scenario {number}, {rounds} rounds"));
        }
    }
}

#[tokio::test]
async fn central_backup_records_the_earliest_time_of_its_copy() {
    let fixture = backup(json!({}));
    let (_, job) = start(&fixture, names::OP_BACKUP).await;
    assert!(recorded_read(&job)["copiedAfter"].is_string());
}

#[tokio::test]
async fn central_pod_has_the_priority_of_the_repository_only_with_its_resources() {
    let resources = json!({ "resources": { "requests": { "cpu": "64" } } });
    for (mover, expected) in [(json!({}), Some("backups")), (resources, None)] {
        let fixture = backup(json!({ "mover": mover }));
        fixture.server.edit(SHARED, |repository| {
            repository["spec"]["moverDefaults"]["priorityClassName"] = json!("backups");
        });

        let (_, job) = start(&fixture, names::OP_BACKUP).await;

        let priority = job["spec"]["template"]["spec"]["priorityClassName"].as_str();
        assert_eq!(priority, expected);
    }
}

#[tokio::test]
async fn tenant_chooses_only_the_user_and_groups_of_a_central_pod() {
    let mover = json!({
        "securityContext": { "runAsUser": 1000, "runAsGroup": 1001 },
        "nodeSelector": { "chosen": "yes" }, "tolerations": [{ "key": "chosen", "operator": "Exists" }],
        "resources": { "limits": { "memory": "9Ti" } }, "podLabels": { "chosen": "yes" },
        "podAnnotations": { "chosen": "yes" }, "ttlSecondsAfterFinished": 86_400,
    });
    let fixture = backup(json!({ "mover": mover, "credentialProjection": { "enabled": true } }));
    let terms = json!({ "nodeSelectorTerms": [{
        "matchExpressions": [{ "key": "node", "operator": "In", "values": ["has-the-volume"] }],
    }] });
    fixture.server.edit(&format!("{VOLUMES}/v"), |volume| {
        volume["spec"]["nodeAffinity"]["required"] = terms
    });
    let (path, job) = start(&fixture, names::OP_BACKUP).await;
    assert!(
        job["spec"]["template"]["spec"]["affinity"]
            .to_string()
            .contains("has-the-volume"),
        "{job}"
    );
    assert!(
        !job.to_string().contains("chosen") && !job.to_string().contains("9Ti"),
        "{job}"
    );
    let context = &job["spec"]["template"]["spec"]["containers"][0]["securityContext"];
    // Files in the shared repository keep its group.
    assert_eq!([&context["runAsUser"], &context["runAsGroup"]], [1000, 65532]);
    assert!(job["metadata"]["ownerReferences"].is_null(), "{job}");
    let recorded = fixture.server.get(&snapshot_path("a")).unwrap()["status"]["job"].take();
    assert_eq!(
        recorded,
        json!({ "namespace": "holdfast-system", "name": job["metadata"]["name"] })
    );
    let content = fixture
        .server
        .get(&format!("{CONTENTS}/{}", pvcs_of(&job)[1]))
        .unwrap();
    assert_eq!(content["spec"]["deletionPolicy"], "Retain");
    assert_eq!(content["spec"]["source"], json!({ "snapshotHandle": "taken" }));

    fixture.end(&path, "", false);
    assert!(reconcile(&fixture).await);
    assert_eq!(
        fixture.server.get(&path).unwrap()["spec"]["ttlSecondsAfterFinished"],
        60
    );
    run_to_end(&fixture).await;
    assert_clean(&fixture, "failed backup");
}

#[tokio::test]
async fn central_job_takes_its_placement_from_a_pod_but_not_from_a_template() {
    let pod = json!({ "spec": {
        "containers": [], "nodeSelector": { "chosen": "yes" }, "tolerations": [{ "key": "chosen" }],
        "volumes": [{ "name": "v", "persistentVolumeClaim": { "claimName": "copy" } }],
    } });
    let deployment = json!({ "spec": { "selector": {}, "template": pod } });
    for (path, workload, follows) in [
        ("/api/v1/namespaces/backup/pods", pod, true),
        ("/apis/apps/v1/namespaces/backup/deployments", deployment, false),
    ] {
        let fixture = restoring(json!({ "pvc": { "name": "copy", "storageClassName": "local" } }));
        let class = json!({ "provisioner": "csi", "volumeBindingMode": "WaitForFirstConsumer" });
        put(&fixture, "/apis/storage.k8s.io/v1/storageclasses", "local", class);
        put(&fixture, path, "app", workload);
        let (_, job) = start(&fixture, names::OP_RESTORE).await;
        let spec = &job["spec"]["template"]["spec"];
        assert_eq!(spec["affinity"].to_string().contains("chosen"), follows, "{spec}");
        assert!(spec["tolerations"].is_null(), "{spec}");
    }
}

#[tokio::test]
async fn unsupported_or_foreign_source_gets_no_job() {
    let volume = format!("{VOLUMES}/v");
    let capabilities =
        json!({ "mover": { "securityContext": { "capabilities": { "add": ["SYS_ADMIN"] } } } });
    for (path, spec, expected) in [
        (
            policy_path(),
            json!({ "copyMethod": "Direct" }),
            "use copyMethod: Snapshot",
        ),
        (
            policy_path(),
            json!({ "copyMethod": "Clone" }),
            "use copyMethod: Snapshot",
        ),
        (policy_path(), capabilities, "cannot grant privileges"),
        (
            SOURCE.to_owned(),
            json!({ "volumeMode": "Block" }),
            "block volume",
        ),
        (
            volume.clone(),
            json!({ "claimRef": { "uid": "of-another-tenant" } }),
            "not bound",
        ),
        (
            volume,
            json!({ "csi": { "volumeHandle": "other" } }),
            "not a snapshot of the source PVC",
        ),
    ] {
        let fixture = backup(json!({}));
        fixture
            .server
            .edit(&path, |object| merge(&mut object["spec"], &spec));
        run_to_end(&fixture).await;
        let message = fixture
            .condition(&fixture.server.get(&snapshot_path("a")).unwrap(), "Ready")
            .2;
        assert!(message.contains(expected), "{spec}: {message}");
        assert!(fixture.server.writes(&Method::POST, "/jobs").is_empty(), "{spec}");
    }
    let mut fixture = backup(json!({}));
    fixture.ctx.settings.central_movers = false;
    run_to_end(&fixture).await;
    let snapshot = fixture.server.get(&snapshot_path("a")).unwrap();
    fixture.assert_cause(
        &snapshot,
        "Ready",
        "FeatureDisabled",
        "features.centralMovers.enabled",
    );
}

#[tokio::test]
async fn job_in_the_tenants_namespace_counts_for_nothing() {
    // A copy of the central Job, and the Job that the default mode would have created.
    for is_owned in [false, true] {
        let fixture = backup(json!({}));
        let (path, mut job) = start(&fixture, names::OP_BACKUP).await;
        fixture.server.remove(&path);
        job["metadata"]["namespace"] = json!("backup");
        if is_owned {
            job["metadata"]["name"] = json!("a");
            job["metadata"]["ownerReferences"] = json!([{
                "apiVersion": names::API_VERSION, "kind": "Snapshot", "name": "a", "uid": "u-a", "controller": true,
            }]);
        }
        let forged = format!("{JOBS}/{}", text(&job["metadata"]["name"]));
        fixture.server.put(&forged, job);
        fixture.end(&forged, &crate::jobs::stuck_jobs::backup_result(), true);
        settle(&fixture, async || {
            assert!(reconcile(&fixture).await);
            run_storage(&fixture);
        })
        .await;
        let snapshot = fixture.server.get(&snapshot_path("a")).unwrap();
        assert_eq!(snapshot["status"]["phase"], "Running", "{snapshot}");
        assert!(fixture.server.get(&path).is_some(), "no central Job: {snapshot}");
    }
}

#[tokio::test]
async fn failed_backup_requests_a_scan_and_shows_no_details() {
    for class in ["OperationFailed", "RepositoryFull"] {
        let fixture = backup(json!({}));
        let (path, job) = start(&fixture, names::OP_BACKUP).await;
        let spec =
            &job["spec"]["template"]["metadata"]["annotations"][holdfast_protocol::JOB_SPEC_ANNOTATION];
        assert!(MoverJobSpec::parse(text(spec)).unwrap().central);
        let error = json!({ "class": class, "message": "the cause", "details": "PRIVATE" });
        fixture.end(
            &path,
            &json!({ "version": 1, "error": error, "result": "none" }).to_string(),
            false,
        );
        assert!(reconcile(&fixture).await);
        let visible = json!([
            fixture.server.get(&snapshot_path("a")),
            fixture.events_with_reason(class)
        ])
        .to_string();
        assert!(
            visible.contains(class) && visible.contains("the cause"),
            "{visible}"
        );
        assert!(!visible.contains("PRIVATE"), "{visible}");
        assert!(fixture.server.get(SHARED).unwrap()["status"]["catalog"]["scanDue"].is_object());
    }
}

#[tokio::test]
async fn checkpoints_of_a_source_are_kept_until_its_job_ends() {
    let fixture = backup(json!({}));
    let (path, job) = start(&fixture, names::OP_BACKUP).await;
    let spec = &job["spec"]["template"]["metadata"]["annotations"][holdfast_protocol::JOB_SPEC_ANNOTATION];
    let Operation::Backup { items } = MoverJobSpec::parse(text(spec)).unwrap().operation else {
        panic!("{spec}");
    };
    let ctx = &fixture.ctx;
    let key = RepositoryKey::ClusterRepository {
        name: "shared".to_owned(),
    };
    let repository = ctx.cache.repository(&key).unwrap();
    let active = || {
        abandoned(ctx, &repository)
            .unwrap()
            .active_sources
            .into_iter()
            .collect::<Vec<_>>()
    };
    assert_eq!(active(), [items[0].source.digest()]);
    fixture.end(&path, "", false);
    assert!(active().is_empty());
}

#[tokio::test]
async fn backup_whose_result_is_lost_requests_a_scan() {
    for is_force_deleted in [true, false] {
        let fixture = backup(json!({}));
        let (path, _) = start(&fixture, names::OP_BACKUP).await;
        let due = || fixture.server.get(SHARED).unwrap()["status"]["catalog"]["scanDue"].clone();
        assert_eq!(due(), Value::Null);
        if is_force_deleted {
            fixture.server.remove(&snapshot_path("a"));
        } else {
            fixture.end(&path, "", false);
        }
        assert!(reconcile(&fixture).await);
        assert!(due().is_object(), "force-deleted: {is_force_deleted}");
    }
}

#[tokio::test]
async fn pin_runs_centrally() {
    let fixture = backup(json!({}));
    fixture.server.edit(&snapshot_path("a"), |snapshot| {
        snapshot["spec"]["pin"] = json!(true)
    });
    run_to_end(&fixture).await;
    let status = fixture.server.get(&snapshot_path("a")).unwrap()["status"].take();
    assert_eq!(status["snapshot"]["kopiaSnapshotID"], "pinned", "{status}");
    assert_clean(&fixture, "pin");
}

#[tokio::test]
async fn tenant_at_its_limit_waits_but_delays_no_other_tenant() {
    for (tenant, starts) in [("backup", false), ("other", true)] {
        let mut fixture = backup(json!({}));
        fixture.ctx.settings.central_jobs_per_namespace = 1;
        // On OpenShift, a central backup needs a first mount, which must not count toward the limit.
        fixture.ctx.settings.openshift = true;
        let labels = json!({ names::OP_LABEL: names::OP_BACKUP, names::TENANT_LABEL: tenant });
        let metadata = json!({ "namespace": "holdfast-system", "labels": labels });
        put(&fixture, CENTRAL_JOBS, "earlier", json!({ "metadata": metadata }));
        settle(&fixture, async || {
            fixture.reconcile_snapshot("a").await;
            run_storage(&fixture);
        })
        .await;
        let snapshot = fixture.server.get(&snapshot_path("a")).unwrap();
        let counts = [CENTRAL_JOBS, CENTRAL_PVCS].map(|path| fixture.server.under(path).len() - 1);
        // A backup has its own Job, the Job for the first mount, and the copy.
        let expected = if starts { [2, 1] } else { [0, 0] };
        assert_eq!(counts, expected, "{snapshot}");
    }
}

#[tokio::test]
async fn job_and_volume_are_given_up_if_the_quota_is_used_after_the_check() {
    let fixture = restoring(new_pvc());
    start(&fixture, names::OP_RESTORE).await;
    fixture
        .server
        .on_write(|write, _| (write.path == PVCS).then_some(StatusCode::FORBIDDEN));
    run_to_end(&fixture).await;
    let restore = fixture.server.get(&restore_path()).unwrap();
    fixture.assert_cause(&restore, "Ready", "WaitingForVolume", "Cannot create PVC copy");
    assert_clean(&fixture, "quota");
}

#[tokio::test]
async fn evicted_restore_continues_on_its_volume_in_the_only_slot() {
    let mut fixture = restoring(new_pvc());
    fixture.ctx.settings.central_jobs_per_namespace = 1;
    let (job, _) = start(&fixture, names::OP_RESTORE).await;
    let (volume, _) = fixture
        .server
        .under(VOLUMES)
        .into_iter()
        .find(|(path, _)| path.contains("/pvc-"))
        .unwrap();
    fixture.server.edit(&job, |job| {
        job["status"] = json!({ "conditions": [{ "type": "Failed", "status": "True" }] });
    });
    run(&fixture, 3).await;
    crate::periodic::advance_clock(&mut fixture, 1);
    run(&fixture, ROUNDS).await;
    assert_eq!(
        fixture.server.get(&restore_path()).unwrap()["status"]["phase"],
        "Completed"
    );
    assert_eq!(
        fixture.server.get(&volume).unwrap()["spec"]["claimRef"]["name"],
        "copy"
    );
    assert_clean(&fixture, "eviction");
}

#[tokio::test]
async fn volume_is_handed_only_to_the_pvc_that_was_charged_for_it() {
    let fixture = restoring(json!({ "populator": {} }));
    let (_, job) = start(&fixture, names::OP_RESTORE).await;
    let prime = fixture
        .server
        .get(&format!("{CENTRAL_PVCS}/{}", pvcs_of(&job)[1]))
        .unwrap();
    assert_eq!(
        prime["spec"]["storageClassName"], "cheap",
        "the class that a ResourceQuota sees"
    );

    let fixture = restoring(new_pvc());
    start(&fixture, names::OP_RESTORE).await;
    assert!(reconcile(&fixture).await);
    let target = format!("{PVCS}/copy");
    let mut smaller = fixture.server.get(&target).unwrap();
    smaller["metadata"]["uid"] = json!("replaced");
    smaller["spec"]["resources"]["requests"]["storage"] = json!("1Mi");
    fixture.server.put(&target, smaller);
    run_to_end(&fixture).await;
    let restore = fixture.server.get(&restore_path()).unwrap();
    fixture.assert_cause(
        &restore,
        "Ready",
        "TargetNotUsable",
        "not created by this Restore",
    );
    assert!(fixture.server.writes(&Method::PATCH, VOLUMES).is_empty());
}

#[tokio::test]
async fn restore_starts_no_writing_job_for_an_existing_pvc_or_without_quota() {
    let existing = restoring(json!({ "pvcRef": { "name": "data" } }));
    let over_quota = restoring(new_pvc());
    over_quota
        .server
        .on_write(|write, _| (write.path == PVCS).then_some(StatusCode::FORBIDDEN));
    for (fixture, reason, expected) in [
        (existing, "TargetNotUsable", "spec.target.pvcRef"),
        (over_quota, "WaitingForVolume", "Cannot create PVC copy"),
    ] {
        run_to_end(&fixture).await;
        fixture.assert_cause(
            &fixture.server.get(&restore_path()).unwrap(),
            "Ready",
            reason,
            expected,
        );
        assert!(fixture.server.writes(&Method::POST, CENTRAL_PVCS).is_empty());
        assert_clean(&fixture, reason);
    }
}

#[tokio::test]
async fn copy_is_as_large_as_the_volume_although_its_snapshot_is_smaller() {
    let fixture = backup(json!({}));
    fixture.server.edit(&format!("{VOLUMES}/v"), |volume| {
        volume["spec"]["capacity"] = json!({ "storage": "2Gi" })
    });
    start(&fixture, names::OP_BACKUP).await;

    let mut pvcs = fixture.server.under(CENTRAL_PVCS).into_iter();
    let (_, copy) = pvcs
        .find(|(path, _)| path.contains(names::CENTRAL_STAGE_PREFIX))
        .unwrap();
    assert_eq!(copy["spec"]["resources"]["requests"]["storage"], "2Gi");
}
