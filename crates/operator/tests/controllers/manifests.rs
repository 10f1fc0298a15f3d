//! Golden-file tests of the Jobs created for real-world manifests whose storage (NFS, S3, CSI) is unavailable
//! in tests.
//!
//! Manifests are changed only where validation requires it.

use crate::backup::csi;
use crate::deletion::cluster_repository::{SHARED, shared};
use crate::fixture::{Fixture, JOBS, repository_path, settle, snapshot_path};
use crate::jobs::pod_fields::merge;
use holdfast_operator::cache::keys::{ObjectKey, RepositoryKey};
use holdfast_operator::controllers::{reconcile_restore, reconcile_snapshot};
use holdfast_operator::repository as repositories;
use serde_json::{Value, json};

const GROUP: &str = "/apis/kopiur.home-operations.com/v1alpha1";

/// The documents of a file.
fn load(file: &str) -> Vec<Value> {
    let path = format!(
        "{}/../api/tests/fixtures/kopia/{file}.yaml",
        env!("CARGO_MANIFEST_DIR")
    );
    let text = std::fs::read_to_string(&path).unwrap();
    let documents = text.split("\n---\n");
    documents
        .map(|document| serde_saphyr::from_str(document).unwrap())
        .collect()
}

/// Loads a file's ClusterRepository, applies `with` and asserts that it is valid.
fn repository(file: &str, with: &Value) -> Value {
    let mut object = load(file).remove(0);
    merge(&mut object["spec"], with);
    let violations = holdfast_api::manifest::violations(&object).unwrap();
    assert!(violations.is_empty(), "{violations:?}");
    object
}

/// Like [`with_repository`], with the repository connected.
fn connected(mut object: Value) -> Fixture {
    object["status"] = json!({ "phase": "Ready", "uniqueId": "id" });
    with_repository(object)
}

/// A cluster with this ClusterRepository, and the operator and Secrets in `backup-system`.
fn with_repository(mut object: Value) -> Fixture {
    let mut fixture = shared(10);
    fixture.ctx.settings.namespace = "backup-system".to_owned();
    fixture.ctx.settings.credential_projection = true;
    fixture.server.remove(SHARED);
    let name = object["metadata"]["name"].as_str().unwrap().to_owned();
    object["metadata"]["uid"] = json!("repository-uid");
    let keys =
        json!({ "KOPIA_PASSWORD": "eA==", "AWS_ACCESS_KEY_ID": "YQ==", "AWS_SECRET_ACCESS_KEY": "Yg==" });
    let secret = object["spec"]["encryption"]["passwordSecretRef"]["name"].clone();
    for namespace in ["backup", "apps", "backup-system"] {
        let below = format!("/api/v1/namespaces/{namespace}");
        fixture.server.put(
            &below,
            json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": {
                "name": namespace,
                "labels": { "backups.example.org/enabled": "true" },
                "annotations": { "kopiur.home-operations.com/privileged-movers": "true" },
            } }),
        );
        fixture.server.put(
            &format!("{below}/serviceaccounts/holdfast-mover"),
            json!({ "metadata": { "name": "holdfast-mover" } }),
        );
        fixture.server.put(
            &format!("{below}/configmaps/internal-ca"),
            json!({ "metadata": { "name": "internal-ca" }, "data": { "ca.crt": "-" } }),
        );
        let copied = object["spec"]["credentialProjection"]["allowed"] == true;
        if namespace == "backup-system" || !copied {
            fixture.server.put(
                &format!("{below}/secrets/{}", secret.as_str().unwrap()),
                json!({ "metadata": { "name": secret }, "data": keys }),
            );
        }
    }
    fixture
        .server
        .put(&format!("{GROUP}/clusterrepositories/{name}"), object);
    fixture
}

/// Formats an object without server-assigned fields and with its job spec expanded.
fn normalize(mut object: Value) -> String {
    object.as_object_mut().unwrap().remove("status");
    for field in [
        "uid",
        "resourceVersion",
        "creationTimestamp",
        "generation",
        "managedFields",
    ] {
        object["metadata"].as_object_mut().unwrap().remove(field);
    }
    if let Some(Value::Object(annotations)) = object.pointer_mut("/metadata/annotations") {
        annotations.remove(holdfast_api::names::SETTINGS_HASH);
    }
    let owners = object.pointer_mut("/metadata/ownerReferences");
    if let Some(owners) = owners.and_then(Value::as_array_mut) {
        for owner in owners.iter_mut().filter(|owner| owner["kind"] == "Job") {
            owner.as_object_mut().unwrap().remove("uid");
        }
    }
    let work = "/spec/template/metadata/annotations/kopiur.home-operations.com~1job-spec";
    if let Some(work) = object.pointer_mut(work) {
        *work = serde_json::from_str(work.as_str().unwrap()).unwrap();
        // The provenance has the PVC's UID and creation time.
        if let Some(tag) = work.pointer_mut("/operation/backup/items/0/tags/kopiur-meta") {
            let mut metadata: Value = serde_json::from_str(tag.as_str().unwrap()).unwrap();
            metadata.as_object_mut().unwrap().remove("provenance").unwrap();
            // The time of a copy is the Snapshot's creation time.
            metadata.as_object_mut().unwrap().remove("read");
            *tag = metadata.to_string().into();
        }
    }
    serde_json::to_string_pretty(&object).unwrap()
}

/// The bootstrap Job of this ClusterRepository.
async fn bootstrap_of(object: Value) -> String {
    let name = object["metadata"]["name"].as_str().unwrap().to_owned();
    let fixture = with_repository(object);
    let key = RepositoryKey::ClusterRepository { name };
    repositories::reconcile(&fixture.ctx, &key)
        .await
        .expect("reconcile");
    let mut jobs = fixture
        .server
        .under("/apis/batch/v1/namespaces/backup-system/jobs");
    assert_eq!(jobs.len(), 1, "{jobs:?}");
    normalize(jobs.remove(0).1)
}

/// The Job that backs up the PVC `data` to this ClusterRepository.
async fn backup_to(object: Value) -> String {
    let name = object["metadata"]["name"].clone();
    let copies = object["spec"]["credentialProjection"]["allowed"] == true;
    let fixture = connected(object);
    fixture.run("a");
    fixture.server.edit(
        &snapshot_path("p").replace("/snapshots/", "/snapshotpolicies/"),
        |p| {
            p["spec"]["repository"] = json!({ "kind": "ClusterRepository", "name": name });
            if copies {
                p["spec"]["credentialProjection"] = json!({ "enabled": true });
            }
        },
    );
    let key = ObjectKey::new("backup", "a");
    settle(&fixture, async || {
        reconcile_snapshot(&fixture.ctx, &key).await.expect("reconcile")
    })
    .await;
    let job = fixture.server.get(&format!("{JOBS}/a"));
    normalize(job.unwrap_or_else(|| panic!("no Job: {:?}", fixture.server.get(&snapshot_path("a")))))
}

#[tokio::test]
async fn backup_to_existing_nfs_export() {
    let job = backup_to(repository("01-clusterrepo-nfs-adopt", &json!({}))).await;
    insta::assert_snapshot!("01-clusterrepo-nfs-adopt", job);
}

#[tokio::test]
async fn backup_to_nfs_with_mover_defaults() {
    let file = "02-clusterrepo-nfs-create-moverdefaults";
    let job = backup_to(repository(file, &json!({}))).await;
    insta::assert_snapshot!("02-clusterrepo-nfs-create-moverdefaults", job);
}

#[tokio::test]
async fn nfs_bootstrap_with_mover_defaults() {
    let file = "02-clusterrepo-nfs-create-moverdefaults";
    let job = bootstrap_of(repository(file, &json!({}))).await;
    insta::assert_snapshot!("02-clusterrepo-nfs-create-moverdefaults.bootstrap", job);
}

#[tokio::test]
async fn backup_to_nfs_with_schedule_defaults() {
    let file = "03-clusterrepo-schedule-defaults-maintenance";
    let job = backup_to(repository(file, &json!({}))).await;
    insta::assert_snapshot!("03-clusterrepo-schedule-defaults-maintenance", job);
}

#[tokio::test]
async fn backup_to_s3_with_private_ca() {
    let file = "05-clusterrepo-s3-ca-deletion-guards";
    let job = backup_to(repository(file, &json!({}))).await;
    insta::assert_snapshot!("05-clusterrepo-s3-ca-deletion-guards", job);
}

#[tokio::test]
async fn s3_bootstrap_with_private_ca_and_parameters() {
    let file = "05-clusterrepo-s3-ca-deletion-guards";
    let job = bootstrap_of(repository(file, &json!({}))).await;
    insta::assert_snapshot!("05-clusterrepo-s3-ca-deletion-guards.bootstrap", job);
}

#[tokio::test]
async fn populator_restores_as_root_with_projected_credentials() {
    let file = "05-clusterrepo-s3-ca-deletion-guards";
    let fixture = connected(repository(file, &json!({})));
    fixture.mark_scanned();
    let apps = format!("{GROUP}/namespaces/apps");
    fixture.server.put(
        &format!("{apps}/snapshotpolicies/wiki"),
        json!({
            "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "SnapshotPolicy",
            "metadata": { "name": "wiki", "namespace": "apps", "uid": "policy-uid", "generation": 1 },
            "spec": {
                "repository": { "kind": "ClusterRepository", "name": "objects" },
                "copyMethod": "Direct", "sources": [{ "pvc": { "name": "wiki" } }],
            },
        }),
    );
    fixture.server.put(
        "/apis/storage.k8s.io/v1/storageclasses/csi-block",
        json!({
            "metadata": { "name": "csi-block" }, "provisioner": "csi.example.org",
            "volumeBindingMode": "WaitForFirstConsumer",
        }),
    );
    let mut documents = load("14-restore-populator-and-pvc");
    let mut pvc = documents.remove(1);
    let mut object = documents.remove(0);
    for (object, uid) in [(&mut pvc, "claim-uid"), (&mut object, "restore-uid")] {
        merge(
            &mut object["metadata"],
            &json!({ "uid": uid, "generation": 1, "creationTimestamp": "2026-01-01T00:00:00Z" }),
        );
    }
    // The scheduler selected a node for the consuming pod.
    pvc["metadata"]["annotations"] = json!({ "volume.kubernetes.io/selected-node": "node-1" });
    let pvcs = "/api/v1/namespaces/apps/persistentvolumeclaims";
    fixture.server.put(&format!("{pvcs}/wiki"), pvc);
    let tolerations = json!([{ "key": "dedicated", "operator": "Exists" }]);
    let volumes = json!([{ "name": "v", "persistentVolumeClaim": { "claimName": "wiki" } }]);
    fixture.server.put(
        "/api/v1/namespaces/apps/pods/wiki",
        json!({
            "metadata": { "name": "wiki", "namespace": "apps" },
            "spec": { "containers": [], "tolerations": tolerations, "volumes": volumes },
        }),
    );
    let path = format!("{apps}/restores/wiki");
    fixture.server.put(&path, object);
    let reconcile_restore = async || {
        let key = ObjectKey::new("apps", "wiki");
        settle(&fixture, async || {
            reconcile_restore(&fixture.ctx, &key).await.expect("reconcile")
        })
        .await;
    };
    reconcile_restore().await;
    let jobs = "/apis/batch/v1/namespaces/apps/jobs";
    let resolve_jobs = fixture.server.under(jobs);
    assert_eq!(resolve_jobs.len(), 1, "{:?}", fixture.server.get(&path));
    let found = json!({
        "version": 1, "uniqueId": "id",
        "result": { "restore": { "resolved": { "of_identity": 1, "paths": [], "found": {
            "snapshotId": "s1", "startTime": "2026-01-01T00:00:00Z", "sizeBytes": 1000,
            "source": { "username": "wiki", "hostname": "apps", "path": "/pvc/wiki" },
        } } } },
    });
    fixture.end(&resolve_jobs[0].0, &found.to_string(), true);
    reconcile_restore().await;
    let writes = fixture
        .server
        .under(jobs)
        .into_iter()
        .find(|(object_path, _)| object_path != &resolve_jobs[0].0);
    let Some((_, job)) = writes else {
        panic!("no Job writes: {:?}", fixture.server.get(&path));
    };
    assert_eq!(job["spec"]["template"]["spec"]["tolerations"], tolerations);
    insta::assert_snapshot!("14-restore-populator-and-pvc.job", normalize(job));
    let filled = fixture
        .server
        .under(pvcs)
        .into_iter()
        .find(|(object_path, _)| !object_path.ends_with("/wiki"));
    insta::assert_snapshot!("14-restore-populator-and-pvc.claim", normalize(filled.unwrap().1));
}

#[tokio::test]
async fn backup_from_volume_snapshot_with_persistent_cache() {
    let name = "07-policy-full-gfs-retain-default";
    let fixture = csi::csi(load(name).remove(0)["spec"].take());
    let mut lake = shared(10).server.get(SHARED).unwrap();
    lake["spec"]["engine"] = json!("Kopia");
    lake["metadata"]["uid"] = json!("repository-uid");
    fixture.server.remove(&repository_path());
    csi::put(&fixture, &format!("{GROUP}/clusterrepositories"), "lake", lake);
    csi::put(
        &fixture,
        csi::CLASSES,
        "csi-ceph-blockpool",
        json!({ "driver": "csi" }),
    );
    let pvc = fixture.server.get(csi::SOURCE).unwrap();
    csi::put(
        &fixture,
        "/api/v1/namespaces/backup/persistentvolumeclaims",
        "photos",
        pvc,
    );
    csi::advance(&fixture).await;
    let job = fixture
        .job_of("a")
        .unwrap_or_else(|| panic!("no Job: {:?}", fixture.server.get(&snapshot_path("a"))));
    insta::assert_snapshot!("07-policy-full-gfs-retain-default", normalize(job));
}
