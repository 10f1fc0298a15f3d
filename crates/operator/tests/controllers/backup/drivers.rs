//! Tests the temporary copy of a backup against the behaviour of real storage drivers.

use super::csi::{CLASSES, PVC, SNAPSHOT, SOURCE, advance, csi, put, run_driver};
use super::mounts::copy_slowly;
use crate::fixture::{Fixture, snapshot_path};
use crate::jobs::pod_fields::work;
use holdfast_api::names;
use serde_json::{Value, json};

const STORAGE_CLASSES: &str = "/apis/storage.k8s.io/v1/storageclasses";
const EVENT: &str = "/api/v1/namespaces/backup/events/provisioningfailed";
const NFS: &str = "nfs.csi.k8s.io";

/// Like [`csi`], with another driver, whose class `fast` has these parameters.
fn with_driver(spec: Value, driver: &str, parameters: Value) -> Fixture {
    let fixture = csi(spec);
    let server = &fixture.server;
    server.edit("/api/v1/persistentvolumes/v", |volume| {
        volume["spec"]["csi"]["driver"] = json!(driver)
    });
    server.edit(SOURCE, |pvc| {
        pvc["metadata"]["annotations"][names::STORAGE_PROVISIONER] = json!(driver)
    });
    for (name, parameters) in [("fast", parameters), ("cheap", json!({}))] {
        put(
            &fixture,
            STORAGE_CLASSES,
            name,
            json!({ "provisioner": driver, "parameters": parameters }),
        );
        server.edit(&format!("{CLASSES}/{name}"), |class| {
            class["driver"] = json!(driver)
        });
    }
    fixture
}

fn snapshot(fixture: &Fixture) -> Value {
    fixture.server.get(&snapshot_path("a")).unwrap()
}

#[tokio::test]
async fn no_copy_is_made_in_a_class_with_a_shared_directory() {
    let shared = json!({ "subDir": "${pvc.metadata.namespace}" });
    for method in ["Snapshot", "Clone"] {
        let fixture = with_driver(json!({ "copyMethod": method }), NFS, shared.clone());
        advance(&fixture).await;

        assert_eq!(
            (fixture.server.get(SNAPSHOT), fixture.server.get(PVC)),
            (None, None)
        );
        for text in [
            "parameter subDir",
            "staging.storageClassName",
            "copyMethod: Direct",
        ] {
            fixture.assert_cause(&snapshot(&fixture), "Ready", "VolumeShared", text);
        }
    }

    let remedied = with_driver(json!({ "staging": { "storageClassName": "cheap" } }), NFS, shared);
    advance(&remedied).await;
    assert!(remedied.job_of("a").is_some());
}

#[tokio::test]
async fn copy_that_is_made_file_by_file_works_and_has_its_databases_checked() {
    for (driver, method, expected) in [
        (NFS, "Snapshot", json!(true)),
        ("smb.csi.k8s.io", "Clone", json!(true)),
        ("file.csi.azure.com", "Snapshot", Value::Null),
    ] {
        let fixture = with_driver(json!({ "copyMethod": method }), driver, json!({}));
        advance(&fixture).await;

        let work = work(&fixture.job_of("a").unwrap());
        let tag = work["operation"]["backup"]["items"][0]["tags"]["kopiur-meta"].as_str();
        let tag: Value = serde_json::from_str(tag.unwrap()).unwrap();
        assert_eq!(tag["fileByFile"], expected, "{driver}");
        assert!(!snapshot(&fixture).to_string().contains("point-in-time"));
    }
}

#[tokio::test]
async fn longhorn_class_for_plain_snapshots_is_preferred_to_the_default() {
    for (kind, expected) in [("snap", "cheap"), ("bak", "fast")] {
        let fixture = with_driver(json!({}), "driver.longhorn.io", json!({}));
        fixture.server.edit(&format!("{CLASSES}/cheap"), |class| {
            class["parameters"] = json!({ "type": kind })
        });
        advance(&fixture).await;

        let taken = fixture.server.get(SNAPSHOT).unwrap();
        assert_eq!(taken["spec"]["volumeSnapshotClassName"], expected);
    }
}

#[tokio::test]
async fn copy_requests_the_largest_size() {
    for (restore_size, request, expected) in
        [("96Ki", "1Gi", "2Gi"), ("0", "10G", "10G"), ("3Gi", "1Gi", "3Gi")]
    {
        let fixture = csi(json!({}));
        fixture.server.edit(SOURCE, |pvc| {
            pvc["spec"]["resources"]["requests"]["storage"] = json!(request)
        });
        fixture.runs("a").await;
        run_driver(&fixture);
        fixture.server.edit(SNAPSHOT, |taken| {
            taken["status"]["restoreSize"] = json!(restore_size)
        });
        advance(&fixture).await;

        let copy = fixture.server.get(PVC).unwrap();
        assert_eq!(copy["spec"]["resources"]["requests"]["storage"], expected);
    }
}

#[tokio::test]
async fn copy_has_the_volume_attributes_class_that_is_in_effect() {
    for (change, expected) in [
        (Value::Null, "gold"),
        (json!({ "status": "Infeasible" }), "silver"),
    ] {
        let fixture = csi(json!({}));
        fixture.server.edit(SOURCE, |pvc| {
            pvc["spec"]["volumeAttributesClassName"] = json!("gold");
            if change.is_object() {
                pvc["status"]["currentVolumeAttributesClassName"] = json!("silver");
                pvc["status"]["modifyVolumeStatus"] = change.clone();
            }
        });
        advance(&fixture).await;

        let copy = fixture.server.get(PVC).unwrap();
        assert_eq!(copy["spec"]["volumeAttributesClassName"], expected);
    }
}

/// A backup whose pod has waited this long for a clone, about which the provisioner says `error`.
async fn unprovisioned(minutes: i64, error: &str) -> Fixture {
    let fixture = csi(json!({ "copyMethod": "Clone" }));
    fixture.runs("a").await;
    copy_slowly(&fixture, minutes);
    fixture
        .server
        .edit(EVENT, |event| event["message"] = json!(error));
    fixture
}

#[tokio::test]
async fn exhausted_driver_is_awaited_only_if_it_queues_its_copies() {
    for (driver, phase) in [
        ("rook-ceph.cephfs.csi.ceph.com", "Running"),
        ("topolvm.io", "Failed"),
    ] {
        let fixture = unprovisioned(60, "rpc error: code = ResourceExhausted desc = no room").await;
        fixture.server.edit(PVC, |pvc| {
            pvc["metadata"]["annotations"][names::STORAGE_PROVISIONER] = json!(driver)
        });
        fixture.runs("a").await;

        assert_eq!(snapshot(&fixture)["status"]["phase"], phase, "{driver}");
    }
}

#[tokio::test]
async fn missing_secret_of_a_copy_names_the_staging_class() {
    let unbound = unprovisioned(2, "error getting secret holdfast-stage-u-a in namespace backup").await;

    let error =
        "MountVolume.MountDevice failed for volume \"copy\" : failed to find the secret holdfast-stage-u-a";
    let bound = unprovisioned(2, error).await;
    bound
        .server
        .edit(PVC, |pvc| pvc["spec"]["volumeName"] = json!("copy"));
    bound.server.edit(EVENT, |event| {
        event["reason"] = json!("FailedMount");
        event["involvedObject"]["uid"] = json!("pod");
    });

    for fixture in [unbound, bound] {
        fixture.runs("a").await;
        fixture.assert_cause(
            &snapshot(&fixture),
            "Ready",
            "PodNotStarted",
            "staging.storageClassName",
        );
    }
}
