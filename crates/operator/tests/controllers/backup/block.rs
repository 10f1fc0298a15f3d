//! Tests that Jobs get a PVC with `volumeMode: Block` as a device, and that it is not restored while in use.

use crate::backup::csi::{SOURCE, advance, csi};
use crate::fixture::{Fixture, JOBS, settle};
use crate::jobs::pod_fields::{restore_path, work};
use crate::restore::new_pvc;
use serde_json::{Value, json};

const PVCS: &str = "/api/v1/namespaces/backup/persistentvolumeclaims";
const RESTORE_JOB: &str = "back-restore";

/// Asserts that an unprivileged Job has the volume `name` only as a device at `path`, and returns its PVC source.
fn device(job: &Value, name: &str, path: &Value) -> Value {
    let pod = &job["spec"]["template"]["spec"];
    let container = &pod["containers"][0];
    let context = &pod["securityContext"];
    let named = |list: &Value| {
        let mut items = list.as_array().unwrap().iter();
        items.find(|item| item["name"] == name).cloned()
    };
    assert_eq!(
        container["volumeDevices"],
        json!([{ "name": name, "devicePath": path }]),
        "{pod}"
    );
    assert_eq!(named(&container["volumeMounts"]), None);
    assert!(
        context["supplementalGroups"]
            .as_array()
            .unwrap()
            .contains(&json!(6)),
        "{pod}"
    );
    assert_eq!(context["runAsNonRoot"], true);
    assert_eq!(
        container["securityContext"]["capabilities"],
        json!({ "drop": ["ALL"] })
    );
    named(&pod["volumes"]).unwrap()["persistentVolumeClaim"].take()
}

/// Asserts that the restore Job writes to a device. Returns its PVC, and how it treats existing data.
fn restore_target(fixture: &Fixture) -> (Value, Value) {
    let mut jobs = fixture.server.under(JOBS).into_iter().map(|(_, job)| job);
    let job = jobs.find(|job| work(job)["operation"]["restore"].is_object());
    let job = job.unwrap_or_else(|| panic!("no Job: {:?}", fixture.server.get(&restore_path())));
    let item = &work(&job)["operation"]["restore"]["item"];
    let pvc = device(&job, "target", &item["to"]);
    (pvc["claimName"].clone(), item["options"]["existing"].clone())
}

/// Ends the Job that selects the snapshot with a block volume of 1 GiB.
async fn resolve(fixture: &Fixture, capacity: &str) {
    fixture.reconcile_restore().await;
    let found = json!({
        "snapshotId": "s", "startTime": "2026-01-01T00:00:00Z", "sizeBytes": 1_u64 << 30,
        "volume": { "storageClassName": "fast", "capacity": capacity, "volumeMode": "Block" },
        "source": { "username": "p", "hostname": "backup", "path": "/pvc/data" },
    });
    let result = json!({ "restore": { "resolved": { "of_identity": 1, "found": found } } });
    let outcome = json!({ "version": 1, "uniqueId": "id", "result": result });
    fixture.end(&fixture.only_job().0, &outcome.to_string(), true);
    settle(fixture, async || fixture.reconcile_restore().await).await;
}

#[tokio::test]
async fn backup_reads_a_device_with_every_copy_method() {
    let staged = "holdfast-stage-u-a";
    for (method, pvc) in [("Snapshot", staged), ("Clone", staged), ("Direct", "data")] {
        let fixture = csi(json!({ "copyMethod": method }));
        fixture
            .server
            .edit(SOURCE, |pvc| pvc["spec"]["volumeMode"] = json!("Block"));
        advance(&fixture).await;
        let job = fixture.job_of("a").expect(method);
        let item = &work(&job)["operation"]["backup"]["items"][0];
        let source = device(&job, "source-0", &item["readFrom"]);
        assert_eq!(source, json!({ "claimName": pvc, "readOnly": true }));
        let read = fixture.server.get(&format!("{PVCS}/{pvc}")).unwrap();
        assert_eq!(read["spec"]["volumeMode"], "Block", "{method}");
        let tag = item["tags"]["kopiur-meta"].as_str().unwrap();
        assert!(tag.contains(r#""volumeMode":"Block""#), "{tag}");
    }
}

#[tokio::test]
async fn new_pvc_is_a_block_volume_that_fits_the_image() {
    // The device can be larger than its PVC requested, and the StorageClass may not exist in this cluster.
    for (class, recorded, size) in [
        ("fast", "1Gi", "1Gi"),
        ("fast", "1G", "1024Mi"),
        ("other", "1Gi", "1024Mi"),
    ] {
        let fixture = Fixture::new(10);
        fixture.server.put(
            &format!("/apis/storage.k8s.io/v1/storageclasses/{class}"),
            json!({ "metadata": { "name": class }, "provisioner": "csi" }),
        );
        fixture.restore_of(json!({}));
        let target = json!({ "pvc": { "name": "new" } });
        fixture
            .server
            .edit(&restore_path(), |r| r["spec"]["target"] = target);
        resolve(&fixture, recorded).await;
        let spec = &new_pvc::provision(&fixture, "v").await["spec"];
        assert_eq!(spec["volumeMode"], "Block", "{spec}");
        assert_eq!(spec["resources"]["requests"]["storage"], size, "{spec}");
        assert_eq!(
            restore_target(&fixture),
            (json!("holdfast-prime-r-uid"), json!("replace"))
        );
        let result = holdfast_protocol::restore::RestoreResult::Restored {
            snapshot_id: "s".into(),
            files: 1,
            bytes: 1 << 30,
            not_set: holdfast_protocol::restore::Unrestored::default(),
        };
        let outcome = json!({ "version": 1, "uniqueId": "id", "result": { "restore": result } });
        fixture.end(&format!("{JOBS}/{RESTORE_JOB}"), &outcome.to_string(), true);
        new_pvc::bind(&fixture).await;
        let status = fixture.server.get(&restore_path()).unwrap()["status"].to_string();
        assert!(status.contains("Restored the block volume"), "{status}");
    }
}

#[tokio::test]
async fn populator_restores_into_a_temporary_block_volume() {
    let fixture = Fixture::new(10);
    fixture.restore_of(json!({}));
    fixture.server.edit(&restore_path(), |r| {
        r["spec"]["target"] = json!({ "populator": {} })
    });
    let source = json!({ "apiGroup": "kopiur.home-operations.com", "kind": "Restore", "name": "back" });
    fixture.server.edit(SOURCE, |pvc| {
        pvc["metadata"]["namespace"] = json!("backup");
        pvc["spec"] = json!({ "volumeMode": "Block", "dataSourceRef": source });
    });
    resolve(&fixture, "1Gi").await;
    let (prime, existing) = restore_target(&fixture);
    let prime = fixture.server.get(&format!("{PVCS}/{}", prime.as_str().unwrap()));
    assert_eq!(prime.unwrap()["spec"]["volumeMode"], "Block");
    assert_eq!(existing, "replace");
}

#[tokio::test]
async fn existing_volume_is_restored_only_after_its_pod_has_ended() {
    const POD: &str = "/api/v1/namespaces/backup/pods/vm";
    let fixture = Fixture::new(10);
    let job = format!("{JOBS}/{RESTORE_JOB}");
    fixture.restore_of(json!({}));
    fixture
        .server
        .edit(SOURCE, |pvc| pvc["spec"]["volumeMode"] = json!("Block"));
    let pod = json!({
        "metadata": { "name": "vm", "namespace": "backup" },
        "spec": {
            "containers": [{ "name": "vm", "volumeDevices": [{ "name": "v", "devicePath": "/dev/v" }] }],
            "volumes": [{ "name": "v", "persistentVolumeClaim": { "claimName": "data" } }],
        },
        "status": { "phase": "Running" },
    });
    fixture.server.put(POD, pod);
    resolve(&fixture, "1Gi").await;
    let restore = || fixture.server.get(&restore_path()).unwrap();
    fixture.assert_cause(&restore(), "Ready", "TargetInUse", "pod vm");
    assert_eq!(fixture.server.get(&job), None);

    fixture
        .server
        .edit(POD, |pod| pod["status"]["phase"] = json!("Succeeded"));
    fixture.reconcile_restore().await;
    assert_eq!(restore_target(&fixture), (json!("data"), json!("reject")));
    let outcome = json!({
        "version": 1, "error": { "class": "OperationFailed", "message": "too small" },
        "result": { "restore": { "rejected": { "why": "TargetUnsuitable" } } },
    });
    fixture.end(&job, &outcome.to_string(), false);
    fixture.reconcile_restore().await;
    fixture.assert_cause(&restore(), "Ready", "TargetNotUsable", "too small");
}
