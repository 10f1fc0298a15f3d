//! Tests that adoption preserves protection set by users and pauses when a snapshot's owner is ambiguous.

use super::*;

/// A discovered Snapshot created before the scan.
fn discovered_view(
    repository: &RepositoryView,
    id: &str,
    edit: impl FnOnce(&mut Value),
) -> Arc<SnapshotView> {
    let item = listed(id, 3);
    let key = ObjectKey::new("a", discovered::name(repository, &id.into()));
    let mut value = serde_json::to_value(discovered::object(repository, &key, &item)).unwrap();
    value["metadata"]["uid"] = json!(format!("row-{id}"));
    value["metadata"]["creationTimestamp"] = json!(at(STARTED - DAY).to_string());
    value["status"] = discovered::status(repository, &item, "here", Some(1), at(STARTED - DAY));
    edit(&mut value);
    snapshot_of(value)
}

const SKIP: &str = "kopiur.home-operations.com/skip-snapshot-cleanup";

#[test]
fn adopted_snapshot_inherits_pin_and_skip_annotation() {
    let repository = repository();
    for (edit, expected) in [
        ((|_| {}) as fn(&mut Value), (DeletionPolicy::Delete, false)),
        (|r| r["spec"]["pin"] = json!(true), (DeletionPolicy::Delete, true)),
        (
            |r| r["metadata"]["annotations"] = json!({ SKIP: "" }),
            (DeletionPolicy::Retain, false),
        ),
        // Its first status was never written.
        (
            |r| {
                r["spec"]["pin"] = json!(true);
                r.as_object_mut().unwrap().remove("status");
            },
            (DeletionPolicy::Delete, true),
        ),
    ] {
        let given = Given {
            adopters: vec![adopter(|_| {})],
            snapshots: vec![discovered_view(&repository, "x", edit)],
            ..Given::default()
        };
        let listing = [listed("x", 3)];
        let plan = planned(&listing, &given, &repository);
        let adoptee = &plan.adopt[0].adoptee;
        assert_eq!((adoptee.deletion_policy, adoptee.pinned), expected);
    }
    // Without the pin, retention would prune `old` immediately.
    let given = Given {
        adopters: vec![adopter(|p| p["spec"]["retention"] = json!({ "keepLatest": 1 }))],
        snapshots: vec![discovered_view(&repository, "old", |r| {
            r["spec"]["pin"] = json!(true)
        })],
        ..Given::default()
    };
    let listing = [listed("new", 2), listed("old", 3), listed("older", 4)];
    assert_eq!(ids(&planned(&listing, &given, &repository)), ["new", "old"]);
}

/// A Snapshot of the policy whose ID is not listed.
fn object(edit: impl FnOnce(&mut Value)) -> Arc<SnapshotView> {
    let mut value = json!({
        "metadata": {
            "name": "own", "namespace": "a", "uid": "own",
            "labels": { "kopiur.home-operations.com/origin": "scheduled" },
        },
        "spec": { "policyRef": { "name": "p" }, "deletionPolicy": "Retain", "pin": true },
        "status": {
            "phase": "Succeeded", "origin": "scheduled",
            "snapshot": {
                "kopiaSnapshotID": "before-it-was-pinned",
                "identity": { "username": "p", "hostname": "a", "sourcePath": "/pvc/data" },
            },
            "timing": { "startTime": at(STARTED - 3 * DAY).to_string() },
            "resolved": { "repository": { "name": "vault", "namespace": "a" }, "uniqueId": "unique" },
        },
    });
    edit(&mut value);
    snapshot_of(value)
}

#[test]
fn start_time_in_whole_seconds_identifies_a_renamed_snapshot() {
    let mut renamed = listed("renamed", 3);
    renamed.start_time = at(STARTED - 3 * DAY) + jiff::SignedDuration::from_millis(123);
    let listing = [renamed];
    let given = Given {
        adopters: vec![adopter(|_| {})],
        snapshots: vec![object(|_| {})],
        ..Given::default()
    };
    let repository = repository();
    let plan = planned(&listing, &given, &repository);
    assert!(plan.adopt.is_empty() && plan.create.is_empty());
    assert_eq!(plan.reports[0].paused, None, "the owner is known");
}

#[test]
fn unidentified_snapshot_object_pauses_adoption() {
    let key = ObjectKey::new("a", "own");
    let listing = [listed("x", 5), listed("y", 6)];
    let repository = repository();
    let lost = json!([{
        "type": "StatusLost", "status": "True", "reason": "StatusLost", "message": "",
        "lastTransitionTime": "2026-01-01T00:00:00Z",
    }]);
    for (edit, paused) in [
        (Box::new(|_: &mut Value| {}) as Box<dyn Fn(&mut Value)>, None),
        // Restored without a status.
        (
            Box::new(|v| _ = v.as_object_mut().unwrap().remove("status")),
            Some(PauseReason::StatusPending(key.clone())),
        ),
        (
            Box::new(|v| v["status"] = json!({ "conditions": lost.clone() })),
            Some(PauseReason::StatusLost(key.clone())),
        ),
        // Written by an operator that did not record the start time.
        (
            Box::new(|v| v["status"]["timing"] = Value::Null),
            Some(PauseReason::Renamed(key.clone())),
        ),
        // No policy reference, but a recorded source.
        (
            Box::new(|v| {
                v["status"]["timing"] = Value::Null;
                v["spec"] = json!({});
            }),
            Some(PauseReason::Renamed(key.clone())),
        ),
        // Its ID is listed.
        (
            Box::new(|v| {
                v["status"]["timing"] = Value::Null;
                v["status"]["snapshot"]["kopiaSnapshotID"] = json!("x");
            }),
            None,
        ),
        // In another repository.
        (
            Box::new(|v| {
                v["status"]["timing"] = Value::Null;
                v["status"]["resolved"]["uniqueId"] = json!("other");
            }),
            None,
        ),
    ] {
        let given = Given {
            adopters: vec![adopter(|_| {})],
            snapshots: vec![object(&edit)],
            ..Given::default()
        };
        let plan = planned(&listing, &given, &repository);
        assert_eq!(plan.reports[0].paused, paused);
        assert_eq!(plan.adopt.is_empty(), paused.is_some());
        let status = policy_status::with_report(Default::default(), &plan.reports[0], at(STARTED));
        let reported = conditions::is_true(&status.conditions, conditions::ADOPTION_HELD);
        assert_eq!(reported, paused.is_some());
        if paused.is_some() {
            assert_eq!(plan.create.len(), 2, "they are discovered instead");
            let resolved = Given {
                adopters: vec![adopter(|_| {})],
                ..Given::default()
            };
            let resolved = planned(&listing, &resolved, &repository);
            let status = policy_status::with_report(status, &resolved.reports[0], at(STARTED));
            assert!(!conditions::is_true(
                &status.conditions,
                conditions::ADOPTION_HELD
            ));
        }
    }
    // No pause is reported if there is nothing to adopt.
    let given = Given {
        adopters: vec![adopter(|_| {})],
        snapshots: vec![object(|v| v["status"] = Value::Null)],
        ..Given::default()
    };
    assert_eq!(planned(&[], &given, &repository).reports[0].paused, None);
}
