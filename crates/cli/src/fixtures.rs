//! Objects for the tests of all layers. They are in namespace `a`.

use holdfast_api::{DeletedSnapshot, Snapshot, SnapshotPolicy, names};
use jiff::Timestamp;
use serde_json::{Value, json};

use crate::backups::deletions::Listing;

pub fn now() -> Timestamp {
    "2026-01-02T03:04:05Z".parse().unwrap()
}

/// Policy `p`, which backs up PVC `data` to repository `main`.
pub fn policy() -> SnapshotPolicy {
    serde_json::from_value(json!({
        "apiVersion": names::API_VERSION, "kind": "SnapshotPolicy",
        "metadata": { "namespace": "a", "name": "p", "uid": "policy" },
        "spec": { "repository": { "name": "main" }, "sources": [{ "pvc": { "name": "data" } }] },
    }))
    .unwrap()
}

/// A Snapshot of repository `main` with 1 KiB.
pub fn snapshot(name: &str, change: impl FnOnce(&mut Value)) -> Snapshot {
    let mut object = json!({
        "apiVersion": names::API_VERSION, "kind": "Snapshot",
        "metadata": {
            "namespace": "a", "name": name, "uid": format!("uid-{name}"), "finalizers": [names::FINALIZER],
            "annotations": {}, "labels": {},
        },
        "spec": { "policyRef": { "name": "p" } },
        "status": {
            "phase": "Succeeded",
            "snapshot": {
                "kopiaSnapshotID": format!("id-{name}"),
                "identity": { "username": "p", "hostname": "a", "sourcePath": "/data" },
            },
            "timing": { "startTime": "2026-01-01T00:00:00Z" },
            "stats": { "sizeBytes": 1024 },
            "resolved": { "repository": { "kind": "Repository", "name": "main", "namespace": "a" }, "uniqueId": "id-main" },
        },
    });
    change(&mut object);
    serde_json::from_value(object).unwrap()
}

/// An entry for Snapshot `name` of PVC `data`, taken on this day of December 2025.
pub fn entry(name: &str, day: u8, change: impl FnOnce(&mut Value)) -> DeletedSnapshot {
    let mut object = json!({
        "apiVersion": names::API_VERSION, "kind": "DeletedSnapshot",
        "metadata": { "namespace": "a", "name": format!("{name}-0a1b2c3d") },
        "spec": { "cause": "External", "expiresAt": "2026-01-08T03:04:05Z", "snapshot": {
            "name": name, "namespace": "a", "uid": format!("uid-{name}"), "deletedAt": "2026-01-01T03:04:05Z",
            "policy": "p", "pvc": "data", "repository": { "name": "main" }, "uniqueId": "id-main", "storage": "x",
            "id": format!("id-{name}"), "identity": { "username": "p", "hostname": "a", "sourcePath": "/pvc/data" },
            "timing": { "startTime": format!("2025-12-{day:02}T02:00:00Z") }, "stats": { "sizeBytes": 1024 },
        } },
    });
    change(&mut object);
    serde_json::from_value(object).unwrap()
}

/// Puts a hold on an entry.
fn hold(entry: &mut Value) {
    entry["status"] = json!({ "hold": { "reason": "ThresholdExceeded", "since": "2026-01-02T02:00:00.5Z" } });
}

/// A Snapshot of `pvc`. `deleted` is its deletion timestamp and the status of its `DeletionHeld` condition.
pub fn of_pvc(name: &str, pvc: &str, deleted: Option<(&str, &str)>) -> Snapshot {
    snapshot(name, |s| {
        s["status"]["snapshot"]["identity"]["sourcePath"] = json!(format!("/pvc/{pvc}"));
        if let Some((at, held)) = deleted {
            s["metadata"]["deletionTimestamp"] = json!(at);
            s["status"]["conditions"] = json!([{
                "type": "DeletionHeld", "status": held, "reason": "MassDeletionBreaker", "message": "",
                "lastTransitionTime": at,
            }]);
        }
    })
}

/// A discovered Snapshot `PVC-DAY` from the run of this day of December 2025.
pub fn discovered(pvc: &str, day: u8, change: impl FnOnce(&mut Value)) -> Snapshot {
    snapshot(&format!("{pvc}-{day}"), |s| {
        s["metadata"]["labels"][names::RUN_LABEL] = json!(format!("run-{day}"));
        s["spec"] = json!({});
        s["status"]["phase"] = json!("Discovered");
        s["status"]["snapshot"]["identity"]["sourcePath"] = json!(format!("/pvc/{pvc}"));
        s["status"]["timing"]["startTime"] = json!(format!("2025-12-{day:02}T02:00:00Z"));
        change(s);
    })
}

/// PVC `data` has a remaining Snapshot and four entries, of which one is held. PVC `db` has only a held Snapshot.
pub fn listing() -> Listing {
    Listing {
        snapshots: vec![
            of_pvc("live", "data", None),
            of_pvc("held", "db", Some(("2026-01-02T01:00:00Z", "True"))),
        ],
        entries: vec![
            entry("one", 1, |_| {}),
            entry("two", 2, |_| {}),
            entry("routine", 3, |e| e["spec"]["cause"] = json!("Routine")),
            entry("last", 4, hold),
        ],
    }
}

/// The lines of a table, with single spaces between the words.
pub fn lines(text: &str) -> Vec<String> {
    text.lines()
        .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "))
        .collect()
}

/// The object with this kind and name in each recorded format (`dev/README.md#recorded-formats`).
pub fn recorded(kind: &str, name: &str) -> Vec<Value> {
    let formats = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../dev/formats")).unwrap();
    let directories = formats
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.is_dir());
    let find = |directory: std::path::PathBuf| {
        let lines = std::fs::read_to_string(directory.join("objects.jsonl")).unwrap();
        let mut objects = lines
            .lines()
            .map(|line| serde_json::from_str::<Value>(line).unwrap());
        objects
            .find(|object| object["kind"] == kind && object["metadata"]["name"] == name)
            .expect(name)
    };
    directories.map(find).collect()
}

/// Asserts that `encoded` has each key of `stored`, with the same value.
pub fn assert_keeps(stored: &str, encoded: &Value) {
    let changes = json_patch::diff(&serde_json::from_str(stored).unwrap(), encoded);
    let is_addition = |change| matches!(change, &json_patch::PatchOperation::Add(_));
    assert!(changes.iter().all(is_addition), "{changes}");
}
