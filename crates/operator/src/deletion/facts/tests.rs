//! Tests of the conversion from Kubernetes objects to the inputs of the deletion decision.

use crate::cache::CachedNamespace;
use crate::cache::keys::QueueKey;
use crate::cache::views::{JobView, SnapshotView};
use crate::deletion::facts;
use crate::repository_state::lock::may_have_started;

use holdfast_core::deletion::{
    Cascade, HeldCondition, JobNamespace, NamespaceState, OwnMover, Owner, Policy, PrunedBy, Resolution,
    Sharing, SnapshotFacts,
};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::{Value, json};
use std::sync::Arc;

fn now() -> Timestamp {
    "2026-01-01T00:00:00Z".parse().unwrap()
}

fn view(change: impl FnOnce(&mut Value)) -> SnapshotView {
    let mut object = json!({
        "metadata": {
            "name": "s", "namespace": "app", "uid": "u", "resourceVersion": "7", "annotations": {}, "labels": {},
            "deletionTimestamp": "2026-01-01T00:00:00Z",
            "finalizers": ["kopiur.home-operations.com/snapshot-cleanup"],
        },
        "spec": {},
        "status": {
            "phase": "Succeeded",
            "snapshot": {
                "kopiaSnapshotID": "id",
                "identity": { "username": "p", "hostname": "app", "sourcePath": "/pvc/data" },
            },
            "timing": { "startTime": "2025-12-31T00:00:00Z" },
            "resolved": { "repository": { "name": "nas" }, "uniqueId": "one" },
        },
    });
    change(&mut object);
    serde_json::from_value(object).unwrap()
}

fn facts_of(view: &SnapshotView) -> SnapshotFacts {
    let related = facts::Related {
        first_seen: now(),
        owner: Owner::None,
        schedule_cascade: None,
        namespace: NamespaceState::Live,
        repository: Resolution::Unreadable,
        sharing: Sharing::Alone,
        mover: OwnMover::None,
        job_namespace: JobNamespace::Active,
    };
    facts::snapshot(&Arc::new(view.clone()), related)
}

fn job(change: impl FnOnce(&mut Value)) -> JobView {
    let mut object = json!({
        "metadata": {
            "name": "j", "namespace": "app", "uid": "j-uid",
            "labels": { "kopiur.home-operations.com/op": "snapshot-backup" },
        },
        "spec": {},
        "status": {},
    });
    change(&mut object);
    serde_json::from_value(object).unwrap()
}

#[test]
fn converts_snapshot_with_defaults() {
    let plain = facts_of(&view(|_| {}));
    assert_eq!(
        (plain.policy, plain.cascade, plain.pruned_by),
        (Policy::Delete, Cascade::Retain, PrunedBy::None)
    );
    assert_eq!(plain.held, HeldCondition::NotHeld);
    assert_eq!(plain.deleted_at, now());
    let snapshot = plain.snapshot.unwrap();
    assert_eq!(snapshot.source.as_deref(), Some("p@app:/pvc/data"));
    assert!(snapshot.start.is_some());
    assert!(plain.document_bytes > 50);
}

#[test]
fn unrecognized_enum_values_become_unknown() {
    let newer = facts_of(&view(|s| {
        s["spec"] = json!({ "deletionPolicy": "Shred", "onScheduleDelete": "Ask" });
        s["metadata"]["annotations"]["kopiur.home-operations.com/pruned-by"] = json!("somebody");
    }));
    assert_eq!(
        (newer.policy, newer.cascade, newer.pruned_by),
        (Policy::Unknown, Cascade::Unknown, PrunedBy::Unknown)
    );
}

#[test]
fn origins_that_differ_force_retain() {
    let differ = facts_of(&view(|s| {
        s["metadata"]["labels"]["kopiur.home-operations.com/origin"] = json!("scheduled");
        s["status"]["origin"] = json!("manual");
    }));
    assert_eq!(differ.policy, Policy::Retain);
    let discovered = facts_of(&view(|s| s["status"]["origin"] = json!("discovered")));
    assert_eq!(discovered.policy, Policy::Retain);
}

#[test]
fn a_hold_is_true_false_or_unreadable() {
    let held = |status: &str| {
        let status = status.to_owned();
        facts_of(&view(|s| {
            s["status"]["conditions"] = json!([{
                "type": "DeletionHeld", "status": status, "reason": "X", "message": "",
                "lastTransitionTime": "2026-01-01T00:00:00Z",
            }]);
        }))
        .held
    };
    assert_eq!(held("True"), HeldCondition::Held { since: now() });
    assert_eq!(held("False"), HeldCondition::NotHeld);
    assert_eq!(held("Unknown"), HeldCondition::Unreadable);
}

#[test]
fn owner_is_identified_by_uid() {
    let meta = |uid: &str, terminating: bool| ObjectMeta {
        uid: Some(uid.to_owned()),
        deletion_timestamp: terminating.then(|| k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(now())),
        ..ObjectMeta::default()
    };
    assert_eq!(facts::owner(None, None), Owner::None);
    assert_eq!(facts::owner(Some("a"), None), Owner::Gone);
    assert_eq!(facts::owner(Some("a"), Some(&meta("b", false))), Owner::Replaced);
    assert_eq!(
        facts::owner(Some("a"), Some(&meta("a", true))),
        Owner::Terminating
    );
    assert_eq!(facts::owner(Some("a"), Some(&meta("a", false))), Owner::Alive);
}

#[test]
fn uncached_namespace_is_unknown() {
    assert_eq!(
        facts::namespace(CachedNamespace::Absent),
        NamespaceState::Unreadable
    );
    assert_eq!(
        facts::job_namespace("ns", CachedNamespace::Absent),
        JobNamespace::Unknown
    );
    assert_eq!(
        facts::job_namespace("", CachedNamespace::Live),
        JobNamespace::NotSet
    );
    assert_eq!(
        facts::job_namespace("ns", CachedNamespace::Terminating),
        JobNamespace::Terminating
    );
}

#[test]
fn a_snapshot_of_another_physical_repository_is_elsewhere() {
    let taken = view(|_| {});
    assert_eq!(
        facts::other_unique_id(&taken, &QueueKey::Physical("two".into())),
        Some(&"one".into())
    );
    assert_eq!(
        facts::other_unique_id(&taken, &QueueKey::Physical("one".into())),
        None
    );
    let silent = view(|s| s["status"]["resolved"]["uniqueId"] = Value::Null);
    assert_eq!(
        facts::other_unique_id(&silent, &QueueKey::Physical("two".into())),
        None
    );
}

#[test]
fn backup_job_blocks_until_stopped_and_recorded() {
    use facts::BackupStatus::{Recorded, UncachedJob, Unrecorded};

    let state = |job: JobView, status| facts::own_mover(&[Arc::new(job)], status);
    assert_eq!(
        state(job(|j| j["status"] = json!({ "active": 1 })), Unrecorded),
        OwnMover::Running
    );
    let suspended = |status: Value| {
        job(|j| {
            j["spec"]["suspend"] = json!(true);
            j["status"] = status;
        })
    };
    assert_eq!(
        state(suspended(json!({ "active": 1 })), Unrecorded),
        OwnMover::Running
    );
    assert_eq!(
        state(suspended(json!({ "terminating": 1 })), Unrecorded),
        OwnMover::Running
    );
    assert_eq!(
        state(suspended(json!({})), Unrecorded),
        OwnMover::Running,
        "the Job controller has not seen it yet and may be creating a pod"
    );
    let seen = json!([{ "type": "Suspended", "status": "True" }]);
    assert_eq!(
        state(
            suspended(json!({ "terminating": 1, "conditions": seen })),
            Unrecorded
        ),
        OwnMover::Running
    );
    assert_eq!(
        state(suspended(json!({ "conditions": seen })), Unrecorded),
        OwnMover::None
    );
    let complete = json!({ "conditions": [{ "type": "Complete", "status": "True" }] });
    let ended = job(|j| j["status"] = complete.clone());
    assert_eq!(state(ended.clone(), Unrecorded), OwnMover::Unread);
    assert_eq!(state(ended, Recorded), OwnMover::None);
    let read = job(|j| {
        j["status"] = complete.clone();
        j["spec"]["ttlSecondsAfterFinished"] = json!(3600);
    });
    assert_eq!(state(read, Unrecorded), OwnMover::None);
    assert_eq!(facts::own_mover(&[], UncachedJob), OwnMover::Unknown);
    assert_eq!(facts::own_mover(&[], Recorded), OwnMover::None);
}

#[test]
fn job_counts_as_started_when_in_doubt() {
    let pod = |status: Value| -> Pod { serde_json::from_value(json!({ "status": status })).unwrap() };
    let idle = job(|_| {});
    let active = job(|j| j["status"] = json!({ "active": 1 }));
    assert!(!may_have_started(&idle, &[]));
    assert!(
        may_have_started(&active, &[]),
        "a pod that was counted and is not there"
    );
    assert!(!may_have_started(&active, &[pod(json!({ "phase": "Pending" }))]));
    let waiting = json!({ "phase": "Pending", "containerStatuses": [{
        "name": "mover", "image": "", "imageID": "", "ready": false, "restartCount": 0,
        "state": { "waiting": { "reason": "ImagePullBackOff" } },
    }] });
    assert!(!may_have_started(&active, &[pod(waiting)]));
    assert!(may_have_started(&active, &[pod(json!({ "phase": "Running" }))]));
    assert!(may_have_started(&active, &[pod(json!({ "phase": "Unknown" }))]));
}
