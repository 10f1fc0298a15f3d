//! Tests that a value from a newer version costs only its own field of a tag or a Job's result.
#![allow(clippy::unwrap_used)]

use holdfast_protocol::chunks::ListedSnapshot;
use holdfast_protocol::metadata::BackupMetadata;
use holdfast_protocol::outcome::{FailureClass, OperationResult, Outcome};
use holdfast_protocol::result_codes::ResultCode;
use holdfast_protocol::work::SourceId;
use serde_json::{Value, json};

fn read(tag: &Value) -> Option<Value> {
    let tags = [("kopiur-meta".to_owned(), tag.to_string())].into();
    BackupMetadata::from_tags(&tags).map(|tag| json!(tag))
}

fn tag() -> Value {
    json!({
        "schema": 1, "src": "explicit", "uid": 568, "gid": 568, "pvc": "data", "application": { "uid": 999 },
        "owners": [{ "uid": 999 }], "volume": { "accessModes": ["ReadWriteOnce"], "volumeMode": "Block" },
        "read": "live", "dataTime": "2026-01-01T00:00:00Z", "safety": true, "inconsistent": true, "provenance": "{}",
    })
}

#[test]
fn tag_loses_only_the_field_with_an_unknown_value() {
    for (key, value) in [
        ("read", json!("frozen")),
        ("read", json!({ "groupCopy": { "id": 1 } })),
        ("uid", json!("postgres")),
        ("uid", json!(-1)),
        ("application", json!([{ "uid": 1 }, { "uid": 2 }])),
        ("owners", json!(vec![json!({ "uid": 1 }); 7])),
        ("dataTime", json!({ "earliest": 0 })),
        ("provenance", json!({})),
        ("newKey", json!([1])),
    ] {
        let mut newer = tag();
        newer[key] = value;
        let mut expected = tag();
        expected.as_object_mut().unwrap().remove(key);
        assert_eq!(read(&newer), Some(expected), "{newer}");
    }
}

#[test]
fn block_volume_stays_one_beside_an_unknown_setting() {
    for (key, value) in [
        ("capacity", json!({ "bytes": 1 })),
        ("labels", json!({ "a": "b".repeat(5_000) })),
    ] {
        let mut newer = tag();
        newer["volume"][key] = value;
        assert_eq!(read(&newer), Some(tag()), "{key}");
    }
}

#[test]
fn unknown_kind_of_mark_still_marks_the_backup() {
    for mark in ["safety", "incomplete", "inconsistent"] {
        for (schema, value) in [(1, json!("newKind")), (1, json!({ "why": 1 })), (2, json!(true))] {
            let found = read(&json!({ "schema": schema, mark: value }));
            assert_eq!(found, Some(json!({ "schema": 1, "src": "", mark: true })));
        }
    }

    let changed = read(&json!({ "schema": 1, "changedDatabase": ["a.db", "b.db"] })).unwrap();
    assert!(changed["changedDatabase"].is_string(), "{changed}");
}

#[test]
fn unknown_doubt_keeps_the_backup_doubtful() {
    let found = read(&json!({ "schema": 1, "doubtfulDatabases": { "a\n": "Newer", "b": "Git" } })).unwrap();
    assert_eq!(found["doubtfulDatabases"], json!({ "a?": "Unknown", "b": "Git" }));
    assert_eq!(found["changedDatabase"], "a?");

    let found = read(&json!({ "schema": 1, "doubtfulDatabases": { "a": { "why": 1 } } })).unwrap();
    assert!(found["changedDatabase"].is_string() && found["doubtfulDatabases"].is_null());
}

#[test]
fn list_of_doubts_is_bounded_and_says_that_it_was_cut() {
    let name = |number: u32| format!("{}{number}", "\"".repeat(200));
    let mut recorded = BackupMetadata::new("data", Default::default());
    for number in (0..500).rev() {
        recorded.record_doubt(&name(number), holdfast_protocol::metadata::DoubtCause::Busy);
    }
    let first = recorded.changed_database.as_ref().unwrap();
    assert!(first.ends_with("499") && recorded.doubtful_databases.contains_key(first));
    assert_eq!(read(&json!(recorded)), Some(json!(recorded)));

    let forged: serde_json::Map<_, _> = (0..500).map(|number| (name(number), json!("Busy"))).collect();
    let forged = read(&json!({ "schema": 1, "doubtfulDatabases": forged })).unwrap();
    for tag in [json!(recorded), forged] {
        let doubts = &tag["doubtfulDatabases"];
        assert!(
            doubts.to_string().len() < 650 && doubts["…"].is_string(),
            "{doubts}"
        );
    }
}

#[test]
fn tag_with_another_schema_grants_no_user() {
    let found = read(&json!({ "schema": 2, "uid": 0, "safety": true })).unwrap();
    assert_eq!(found["uid"], Value::Null);
}

#[test]
fn listing_is_read_with_unknown_keys_and_marks() {
    let source = json!({ "username": "u", "hostname": "h", "path": "/p", "newKey": 1 });
    let resolved = json!({ "snapshotId": "a", "source": source, "startTime": "2026-01-01T00:00:00Z" });
    let mut row = resolved.clone();
    row["metadata"] = json!({ "inconsistent": "newKind", "resolved": resolved });

    let row: ListedSnapshot = serde_json::from_value(row).unwrap();
    assert!(row.metadata.inconsistent);
    assert_eq!(row.metadata.resolved.unwrap().source, row.source);
    // A Job's spec stays strict.
    assert!(serde_json::from_value::<SourceId>(source).is_err());
}

fn outcome(class: Option<&str>, result: &Value) -> Option<Outcome> {
    let error = class.map(|class| json!({ "class": class, "message": "the cause" }));
    let message = json!({ "version": 1, "uniqueId": "id", "newKey": 1, "error": error, "result": result });
    Outcome::decode(&message.to_string()).ok()
}

#[test]
fn unknown_result_keeps_its_error_and_is_never_a_success() {
    for (result, class) in [
        (json!("newResult"), FailureClass::BackendUnreachable),
        (
            json!({ "newResult": { "a": 1 } }),
            FailureClass::BackendUnreachable,
        ),
        // A retry could write over what the Job has left.
        (json!({ "restore": { "newResult": {} } }), FailureClass::Unknown),
    ] {
        assert_eq!(outcome(None, &result), None);

        let failed = outcome(Some("BackendUnreachable"), &result).unwrap();
        let error = failed.error.unwrap();
        assert_eq!((error.class, error.message.as_str()), (class, "the cause"));
        assert_eq!(failed.result, OperationResult::None);
        assert_eq!(failed.unique_id, Some("id".into()));
    }
}

#[test]
fn unknown_result_code_confirms_only_the_other_deletions() {
    let batch = outcome(Some("NewClass"), &json!({ "batch": { "resultCodes": "D?A" } })).unwrap();
    let expected = [ResultCode::Deleted, ResultCode::Failed, ResultCode::Absent];
    assert_eq!(batch.result_codes(3).unwrap(), expected);
}
