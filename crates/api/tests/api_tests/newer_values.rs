//! Tests that a value from a newer version costs only its own field of an object, an annotation or recorded settings.

use holdfast_api::bin::DeletedSnapshotStatus;
use holdfast_api::health::{RecordedClocks, ScheduledBackups};
use holdfast_api::ledger::StoreLayout;
use holdfast_api::listing::Listing;
use holdfast_api::names;
use holdfast_api::protection::RecordedProtection;
use holdfast_core::history::Provenance;
use kube::core::ObjectMeta;
use serde_json::{Value, json};

fn settings() -> Value {
    json!({
        "policy": "db", "schedules": [{ "cron": "@daily" }], "retention": { "keepDaily": 7 }, "copyMethod": "Clone",
        "hooks": { "beforeSnapshot": [{ "workloadExec": { "podSelector": {}, "command": ["sync"] } }] },
        "user": { "securityContext": { "runAsUser": 999 } },
    })
}

fn recover(settings: &Value) -> Value {
    json!(RecordedProtection::decode(&settings.to_string()).unwrap())
}

#[test]
fn unknown_setting_is_reported_and_replaced_by_one_that_keeps_the_data() {
    for (key, value, replacement) in [
        ("copyMethod", json!("GroupSnapshot"), json!("Snapshot")),
        ("deletionPolicy", json!("Archive"), json!("Retain")),
        ("deletionPolicy", json!({ "after": "1d" }), json!("Retain")),
        ("adoption", json!("Ask"), json!("Ignore")),
        (
            "retention",
            json!({ "keepDaily": 7, "keepQuarterly": 8 }),
            Value::Null,
        ),
        ("retention", json!({ "keepDaily": "all" }), Value::Null),
        (
            "hooks",
            json!({ "beforeSnapshot": [{ "freeze": {} }] }),
            Value::Null,
        ),
        (
            "user",
            json!({ "securityContext": { "runAsUser": "auto" } }),
            Value::Null,
        ),
    ] {
        let mut newer = settings();
        newer[key] = value;

        let mut expected = recover(&settings());
        expected[key] = replacement;
        expected["unrecorded"] = json!([key]);
        expected
            .as_object_mut()
            .unwrap()
            .retain(|_, value| !value.is_null());
        assert_eq!(recover(&newer), expected, "{}", newer[key]);
    }
}

#[test]
fn unknown_tool_still_manages_its_objects() {
    let mut newer = settings();
    newer["managedBy"] = json!("Fleet");
    newer["schedules"][0]["managedBy"] = json!("Fleet");

    let record = RecordedProtection::decode(&newer.to_string()).unwrap();
    assert!(record.managed_by.is_some() && record.schedules[0].managed_by.is_some());
    assert!(record.retention.is_some() && record.unrecorded.is_empty());
}

#[test]
fn objects_with_unknown_enum_values_are_read() {
    let status = json!({ "hold": { "reason": "LegalHold", "since": "2026-01-01T00:00:00Z" } });
    let status: DeletedSnapshotStatus = serde_json::from_value(status).unwrap();
    assert!(status.hold.is_some());

    let layout: StoreLayout = serde_json::from_value(json!({ "preset": "Velero" })).unwrap();
    assert!(layout.preset.is_some());
}

#[test]
fn list_in_an_unknown_state_is_incomplete() {
    for state in [json!("Stale"), json!({ "Partial": { "since": 1 } })] {
        let listing: Listing = serde_json::from_value(state).unwrap();
        assert!(listing.may_lack("data") && listing.cause().is_some() && !listing.is_pending());
    }
}

#[test]
fn provenance_keeps_its_lineage() {
    let known = json!({ "pvcUid": "a", "lineage": { "id": "b", "beganAt": "2026-01-01T00:00:00Z" } });
    for (key, value) in [
        ("acceptedBefore", json!({ "by": "someone" })),
        ("preexisting", json!("perhaps")),
        ("filesDigest", json!("sha512:00")),
    ] {
        let mut newer = known.clone();
        newer[key] = value;
        assert_eq!(json!(Provenance::parse(&newer.to_string())), known, "{key}");
    }
}

fn pvc(annotation: &str, value: &Value) -> ObjectMeta {
    serde_json::from_value(json!({ "uid": "a", "annotations": { annotation: value.to_string() } })).unwrap()
}

#[test]
fn health_annotations_keep_their_other_fields() {
    let scheduled =
        json!({ "pvcUid": "a", "policy": "db", "repository": { "name": "main" }, "mount": ["/a", "/b"] });
    let record = ScheduledBackups::of(&pvc(names::SCHEDULED_BACKUPS, &scheduled)).unwrap();
    assert_eq!((record.policy.as_deref(), record.mount), (Some("db"), None));

    let clock = |times: Value| {
        json!({
            "policy": "db", "repository": "main", "times": times,
            "since": "2026-01-01T00:00:00Z", "overdueAt": "2026-01-02T00:00:00Z",
        })
    };
    let clocks = json!([clock(json!({ "every": "1h" })), clock(json!("@daily"))]);
    let recorded = RecordedClocks::of(&pvc(names::OVERDUE_CLOCKS, &clocks));
    assert_eq!(json!(recorded), json!([clocks[1]]));
}

#[test]
fn unknown_value_in_a_schedule_costs_no_other_schedule() {
    let schedules = json!([{ "cron": "H 3 * * *" }, { "cron": "H 5 * * *", "suspend": "untilMonday" }]);
    let text = json!({ "policy": "wiki", "schedules": schedules }).to_string();

    let record = RecordedProtection::decode(&text).unwrap();

    assert_eq!(json!(record.schedules), json!([{ "cron": "H 3 * * *" }]));
    assert_eq!(record.unrecorded, ["schedules"]);
}

#[test]
fn unknown_access_mode_is_not_requested() {
    let recorded = json!({ "storageClassName": "fast", "accessModes": ["ReadWriteOncePerZone"] });
    let recorded = serde_json::from_value(recorded).unwrap();

    let new = holdfast_api::restore::NewPvc::default().with_defaults(&recorded, Some("disk"), 1, |_| None);

    assert_eq!(new.storage_class_name.as_deref(), Some("fast"));
    assert_eq!(new.access_modes, ["ReadWriteOnce"]);
}
