//! Tests the choice of the next step for a Restore.

use super::decide::decide;
use super::facts::{NewerBackup, Query, RestoreFacts, SourceLookup};
use super::pvcs::{self, Pvc};
use super::stage::Stage;
use super::step::RestoreStep;
use super::write::request;
use super::{finish, job, status};
use crate::jobs::{MoverJob, Output};

use crate::cache::keys::RepositoryKey;
use crate::cache::views::{JobState, JobView, RepositoryView};
use holdfast_api::Restore;
use holdfast_api::restore::{Resolution, RestoreOptions};
use holdfast_core::restore::RestoreReason;
use holdfast_protocol::outcome::{Failure, FailureClass, OperationResult, Outcome};
use holdfast_protocol::restore::{
    Existing, Lookup, Rejection, ResolvedSnapshot, RestoreResult, SnapshotQuery,
};
use holdfast_protocol::work::SourceId as SourceIdentity;
use jiff::Timestamp;
use serde_json::{Value, json};
use std::sync::Arc;

const CREATED: i64 = 1_000_000;

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(CREATED + second).unwrap()
}

fn view(spec: Value, status: Value) -> Arc<Restore> {
    let mut whole = json!({
        "metadata": { "name": "r", "namespace": "a", "uid": "u", "generation": 1, "creationTimestamp": at(0).to_string() },
        "spec": {
            "source": { "fromPolicy": { "name": "p" } },
            "target": { "pvcRef": { "name": "c" } },
        },
        "status": status,
    });
    for (key, value) in spec.as_object().unwrap() {
        whole["spec"][key] = value.clone();
    }
    Arc::new(serde_json::from_value(whole).unwrap())
}

fn pvc(name: &str, uid: &str, volume: Option<&str>) -> Pvc {
    let object = json!({
        "metadata": { "name": name, "namespace": "a", "uid": uid, "creationTimestamp": at(5).to_string() },
        "spec": { "volumeName": volume },
        "status": { "phase": if volume.is_some() { "Bound" } else { "Pending" } },
    });
    Pvc::from(serde_json::from_value::<k8s_openapi::api::core::v1::PersistentVolumeClaim>(object).unwrap())
}

fn repository(unique_id: &str) -> Arc<RepositoryView> {
    Arc::new(RepositoryView::namespaced(
        serde_json::from_value(json!({
            "metadata": { "name": "r", "namespace": "a", "uid": "ru" },
            "spec": {
                "engine": "Restic",
                "backend": { "filesystem": { "volume": { "pvc": { "name": "v" } } } },
                "encryption": { "passwordSecretRef": { "name": "s" } },
            },
            "status": { "phase": "Ready", "uniqueId": unique_id },
        }))
        .unwrap(),
    ))
}

fn query() -> SourceLookup {
    let repository = RepositoryKey::Repository {
        namespace: "a".into(),
        name: "r".into(),
    };
    let wanted: SnapshotQuery =
        serde_json::from_value(json!({ "username": "p", "hostname": "a", "path": "/pvc/c" })).unwrap();
    SourceLookup::Query(Box::new(Query {
        repository: Some(repository),
        wanted,
        ..Query::default()
    }))
}

fn facts(spec: Value, status: Value) -> RestoreFacts {
    RestoreFacts {
        // The specs of these tests are valid only as far as the decision reads them.
        spec_errors: Vec::new(),
        named_pvc: Some(pvc("c", "cu", Some("pv"))),
        source: Some(query()),
        repository: Some(Ok(repository("id"))),
        ..RestoreFacts::new(view(spec, status))
    }
}

fn summary(facts: &RestoreFacts) -> String {
    finish::summary(facts, facts.status())
}

fn ended(result: OperationResult, error: Option<FailureClass>) -> MoverJob {
    let outcome = Outcome {
        version: holdfast_protocol::VERSION,
        unique_id: Some("id".into()),
        error: error.map(|class| Failure {
            class,
            message: "why".into(),
            details: None,
            log: Vec::new(),
        }),
        result,
    };
    let exit_ok = outcome.error.is_none();
    let job: JobView =
        serde_json::from_value(json!({ "metadata": { "name": "j", "namespace": "a", "uid": "ju" } }))
            .unwrap();
    MoverJob {
        job: Arc::new(job),
        state: if exit_ok {
            JobState::Succeeded
        } else {
            JobState::Failed
        },
        output: Output::Reported {
            outcome: Box::new(outcome),
            exit_ok,
        },
    }
}

fn resolved_status() -> Value {
    json!({
        "phase": "Restoring",
        "resolved": {
            "resolution": "Snapshot", "kopiaSnapshotID": "s", "uniqueId": "id", "pinnedAt": at(1).to_string(),
        },
    })
}

fn failed(step: RestoreStep) -> RestoreReason {
    let shown = format!("{step:?}");
    let RestoreStep::Fail(reason, _) = step else {
        panic!("no failure: {shown}");
    };
    reason
}

#[test]
fn stage_follows_from_the_status() {
    let mut status = resolved_status();
    let stage = |status: &Value| format!("{:?}", Stage::of(&view(json!({}), status.clone())));
    assert_eq!(stage(&json!(null)), "Selecting");
    for (field, value, expected) in [
        ("phase", json!("Pending"), "Preparing"),
        ("timing", json!({ "startTime": at(1) }), "Interrupted"),
        ("job", json!({ "name": "j" }), "Writing"),
        ("timing", json!({ "endTime": at(2) }), "HandingOver"),
        ("resolved", json!({ "resolution": "NoSnapshot" }), "LeavingEmpty"),
        ("phase", json!("Failed"), "Finished"),
    ] {
        status[field] = value;
        assert!(stage(&status).starts_with(expected), "{status}");
    }
}

#[test]
fn finished_restore_never_runs_again() {
    for phase in ["Completed", "Failed", "ofANewerRelease"] {
        let facts = facts(json!({}), json!({ "phase": phase }));
        assert!(
            matches!(decide(&facts, at(9)), RestoreStep::Idle(None)),
            "{phase}"
        );
    }
}

#[test]
fn snapshot_is_recorded_before_data_is_written() {
    let fresh = facts(json!({}), json!(null));
    assert!(matches!(decide(&fresh, at(1)), RestoreStep::StartLookup(..)));
    let mut found = fresh.clone();
    found.job = Some(ended(
        OperationResult::Restore(RestoreResult::Resolved(Lookup {
            found: Some(Box::new(ResolvedSnapshot {
                data_time: None,
                changed_database: None,
                backup_user: None,
                application_user: None,
                volume: None,
                application_access: None,
                omitted: None,
                owners: Vec::new(),
                provenance: None,
                earlier_data_time: None,
                snapshot_id: "s".into(),
                source: SourceIdentity {
                    username: "p".into(),
                    hostname: "a".into(),
                    path: "/pvc/c".into(),
                },
                start_time: at(0),
                size_bytes: Some(7),
            })),
            of_identity: 1,
            oldest: None,
            paths: Vec::new(),
            others: Vec::new(),
            passed_over: None,
        })),
        None,
    ));
    let RestoreStep::Select(resolved) = decide(&found, at(2)) else {
        panic!("expected a resolved snapshot");
    };
    assert_eq!(
        (
            resolved.kopia_snapshot_id.as_deref(),
            resolved.unique_id.as_deref(),
            resolved.size_bytes
        ),
        (Some("s"), Some("id"), Some(7))
    );
    let resolved_status = facts(json!({}), resolved_status());
    assert!(matches!(
        decide(&resolved_status, at(3)),
        RestoreStep::StartWriting(..)
    ));
    assert_ne!(
        job::name(&fresh),
        job::name(&resolved_status),
        "a Job for each stage"
    );
}

#[test]
fn replaced_repository_fails_the_restore() {
    let mut facts = facts(json!({}), resolved_status());
    facts.repository = Some(Ok(repository("another")));
    assert_eq!(failed(decide(&facts, at(3))), RestoreReason::RepositoryReplaced);
}

#[test]
fn missing_snapshot_policy_applies_after_the_wait_timeout() {
    let nothing = OperationResult::Restore(RestoreResult::Resolved(Lookup {
        found: None,
        of_identity: 0,
        oldest: None,
        paths: Vec::new(),
        others: Vec::new(),
        passed_over: None,
    }));
    let with = |policy: Value, now: i64| {
        let mut facts = facts(json!({ "policy": policy }), json!({ "phase": "Resolving" }));
        facts.job = Some(ended(nothing.clone(), None));
        decide(&facts, at(now))
    };
    let RestoreStep::Select(resolved) = with(json!({}), 0) else {
        panic!("fromPolicy continues by default");
    };
    assert_eq!(resolved.resolution, Resolution::NoSnapshot);
    assert_eq!(
        failed(with(json!({ "onMissingSnapshot": "Fail" }), 0)),
        RestoreReason::SnapshotMissing
    );
    let waits = json!({ "onMissingSnapshot": "Fail", "waitTimeout": "1m" });
    let RestoreStep::Retry(RestoreReason::SnapshotNotFound, _, Some(next)) = with(waits.clone(), 59) else {
        panic!("expected a retry");
    };
    assert_eq!(next, at(60), "the last retry is at the timeout");
    assert_eq!(failed(with(waits, 60)), RestoreReason::SnapshotMissing);
    let mut named = facts(
        json!({ "source": { "snapshotRef": { "name": "s" } } }),
        json!(null),
    );
    named.source = Some(SourceLookup::Missing("Snapshot a/s does not exist".into()));
    assert_eq!(
        failed(decide(&named, at(0))),
        RestoreReason::SnapshotMissing,
        "snapshotRef fails by default"
    );
}

#[test]
fn time_before_every_snapshot_names_the_oldest() {
    let mut facts = facts(json!({}), json!({ "phase": "Resolving" }));
    let nothing = RestoreResult::Resolved(Lookup {
        found: None,
        of_identity: 3,
        oldest: Some(at(-60)),
        paths: Vec::new(),
        others: Vec::new(),
        passed_over: None,
    });
    facts.job = Some(ended(OperationResult::Restore(nothing), None));
    let step = format!("{:?}", decide(&facts, at(0)));
    assert!(
        step.contains(&format!("the oldest started at {}", at(-60))),
        "{step}"
    );
}

#[test]
fn existing_data_allows_an_empty_volume_only_by_annotation() {
    for (of_identity, others) in [(3, vec![]), (0, vec!["q@a".to_owned()])] {
        let mut facts = facts(json!({}), json!({ "phase": "Resolving" }));
        let nothing = RestoreResult::Resolved(Lookup {
            found: None,
            of_identity,
            oldest: None,
            paths: Vec::new(),
            others,
            passed_over: None,
        });
        facts.job = Some(ended(OperationResult::Restore(nothing), None));
        assert!(matches!(
            (of_identity, decide(&facts, at(0))),
            (3, RestoreStep::Fail(RestoreReason::SnapshotMissing, _)) | (0, RestoreStep::AwaitApproval(..))
        ));
        let annotation = (
            holdfast_api::names::ALLOW_SKIPPED_BACKUPS.to_owned(),
            "true".to_owned(),
        );
        Arc::make_mut(&mut facts.restore).metadata.annotations = Some([annotation].into());
        assert!(matches!(decide(&facts, at(0)), RestoreStep::Select(_)));
    }
}

/// The facts after a lookup with this result, which passes over a deleted backup.
fn passing_over_deleted_backup(policy: Value, result: Value) -> RestoreFacts {
    let mut facts = facts(json!({ "policy": policy }), json!({ "phase": "Resolving" }));
    if let Some(SourceLookup::Query(query)) = &mut facts.source {
        query.newer = Some(NewerBackup {
            started_at: at(-10),
            reason: RestoreReason::InBin,
            description: String::new(),
            snapshot: None,
        });
    }
    let result = serde_json::from_value(json!({ "resolved": result })).unwrap();
    facts.job = Some(ended(OperationResult::Restore(result), None));
    facts
}

#[test]
fn job_that_finds_only_binned_snapshots_neither_fails_nor_leaves_the_volume_empty() {
    for policy in [json!({}), json!({ "onMissingSnapshot": "Fail" })] {
        let step = decide(
            &passing_over_deleted_backup(policy, json!({ "of_identity": 1 })),
            at(0),
        );
        assert!(
            matches!(step, RestoreStep::AwaitApproval(RestoreReason::InBin, ..)),
            "{step:?}"
        );
    }
}

#[test]
fn approval_of_an_older_backup_permits_no_empty_volume() {
    let source = json!({ "username": "p", "hostname": "a", "path": "/pvc/c" });
    let found = json!({ "snapshotId": "s", "startTime": at(-20), "source": source });
    let mut older = passing_over_deleted_backup(json!({}), json!({ "of_identity": 2, "found": found }));
    let mut nothing = passing_over_deleted_backup(json!({}), json!({ "of_identity": 2 }));
    let RestoreStep::AwaitApproval(_, _, token) = decide(&older, at(0)) else {
        panic!("expected a wait");
    };

    for facts in [&mut older, &mut nothing] {
        let annotation = (
            holdfast_api::names::ALLOW_SKIPPED_BACKUPS.to_owned(),
            token.clone(),
        );
        Arc::make_mut(&mut facts.restore).metadata.annotations = Some([annotation].into());
    }
    assert!(matches!(decide(&older, at(0)), RestoreStep::Select(_)));
    assert!(matches!(decide(&nothing, at(0)), RestoreStep::AwaitApproval(..)));
}

#[test]
fn newest_snapshot_that_is_empty_is_not_restored_and_a_small_one_is_reported() {
    let step = |mut facts: RestoreFacts, bytes: u64| {
        let result = json!({ "resolved": { "of_identity": 2, "found": {
            "snapshotId": "s", "startTime": at(1), "sizeBytes": bytes, "earlierDataTime": at(0),
            "source": { "username": "p", "hostname": "a", "path": "/pvc/c" },
        } } });
        facts.job = Some(ended(
            OperationResult::Restore(serde_json::from_value(result).unwrap()),
            None,
        ));
        decide(&facts, at(2))
    };
    let once = facts(json!({}), json!(null));
    assert_eq!(failed(step(once.clone(), 0)), RestoreReason::SnapshotMissing);
    let RestoreStep::Select(resolved) = step(once, 1) else {
        panic!("expected a resolved snapshot");
    };
    let message = summary(&facts(json!({}), json!({ "resolved": resolved })));
    assert!(message.contains("has earlier data"), "{message}");

    let populate = vec![pvc("app", "1", None)];
    let mut populator = populating(
        json!({ "target": { "pvcRef": { "name": "app", "uid": "1" } } }),
        populate,
    );
    assert!(matches!(
        step(populator.clone(), 0),
        RestoreStep::AwaitApproval(RestoreReason::EmptySnapshot, ..)
    ));
    let annotation = (
        holdfast_api::names::ALLOW_SKIPPED_BACKUPS.to_owned(),
        "true".to_owned(),
    );
    Arc::make_mut(&mut populator.restore).metadata.annotations = Some([annotation].into());
    assert!(matches!(step(populator, 0), RestoreStep::Select(_)));
}

#[test]
fn snapshots_under_another_identity_prevent_an_empty_volume() {
    let with = |others: &[&str], policy: Value, now: i64| {
        let mut facts = facts(json!({ "policy": policy }), json!({ "phase": "Resolving" }));
        let nothing = OperationResult::Restore(RestoreResult::Resolved(Lookup {
            found: None,
            of_identity: 0,
            oldest: None,
            paths: Vec::new(),
            others: others.iter().map(|&name| name.to_owned()).collect(),
            passed_over: None,
        }));
        facts.job = Some(ended(nothing, None));
        decide(&facts, at(now))
    };
    for policy in [json!({}), json!({ "onMissingSnapshot": "Continue" })] {
        let RestoreStep::AwaitApproval(RestoreReason::OtherIdentity, message, _) =
            with(&["q@a", "p@b"], policy, 0)
        else {
            panic!("must not continue with an empty volume");
        };
        assert!(message.contains("q@a, p@b"), "{message}");
        assert!(message.contains("snapshot:NAME:"), "{message}");
    }
    assert!(matches!(with(&[], json!({}), 0), RestoreStep::Select(_)));
    let fails = json!({ "onMissingSnapshot": "Fail" });
    let RestoreStep::Fail(RestoreReason::SnapshotMissing, message) = with(&["q@a"], fails, 0) else {
        panic!("expected a failure");
    };
    assert!(message.contains("q@a"), "{message}");
}

#[test]
fn hint_of_a_rejection_becomes_a_command_for_the_backup_and_its_namespace() {
    let refusal = |why: &str, spec: Value| {
        let mut status = resolved_status();
        status["resolved"]["snapshotRef"] = json!({ "name": "nightly" });
        let mut facts = facts(spec, status);
        let why = serde_json::from_value(json!(why)).unwrap();
        let result = OperationResult::Restore(RestoreResult::Rejected { why });
        facts.job = Some(ended(result, Some(FailureClass::OperationFailed)));
        format!("{:?}", decide(&facts, at(5)))
    };
    for (why, command) in [
        (
            "TargetTooSmall",
            "restore snapshot/nightly --to NEW-PVC --size SIZE",
        ),
        ("PathTooLong", "cat snapshot/nightly PATH"),
        ("BackupIsImage", "download snapshot/nightly disk.img"),
    ] {
        let step = refusal(why, json!({}));
        assert!(
            step.contains(&format!("`kubectl holdfast {command} -n a`")),
            "{step}"
        );
        assert!(step.starts_with("Fail(TargetUnsuitable"), "{step}");
    }

    // The Restore's namespace may have another Snapshot with this name.
    let foreign = json!({ "source": { "snapshotRef": { "name": "nightly", "namespace": "b" } } });
    let step = refusal("PathTooLong", foreign);
    assert!(step.contains("cat snapshot/nightly PATH -n b`"), "{step}");
}

#[test]
fn restore_job_results_map_to_steps() {
    let end = |result: OperationResult, class: Option<FailureClass>| {
        let mut facts = facts(json!({}), resolved_status());
        facts.job = Some(ended(result, class));
        decide(&facts, at(5))
    };
    let restored = OperationResult::Restore(RestoreResult::Restored {
        snapshot_id: "s".into(),
        files: 2,
        bytes: 3,
        not_set: holdfast_protocol::restore::Unrestored::default(),
    });
    let RestoreStep::Written(written) = end(restored.clone(), None) else {
        panic!("written");
    };
    assert_eq!((written.files, written.bytes, written.failed), (2, 3, None));
    let RestoreStep::Written(written) = end(restored, Some(FailureClass::OperationFailed)) else {
        panic!("written, and failed");
    };
    assert_eq!(written.failed.as_deref(), Some("why"));
    let rejected = |why| OperationResult::Restore(RestoreResult::Rejected { why });
    let class = Some(FailureClass::OperationFailed);
    assert_eq!(
        failed(end(rejected(Rejection::TargetNotEmpty), class)),
        RestoreReason::TargetNotEmpty
    );
    assert_eq!(
        failed(end(rejected(Rejection::TargetIsRepository), class)),
        RestoreReason::TargetIsRepository
    );
    assert_eq!(
        failed(end(rejected(Rejection::SnapshotNotFound), class)),
        RestoreReason::SnapshotMissing,
        "Continue does not apply to a snapshot that was deleted after it was selected"
    );
    let incomplete = OperationResult::Restore(RestoreResult::Incomplete);
    assert_eq!(failed(end(incomplete, class)), RestoreReason::RestoreFailed);
    let mut trying = facts(json!({}), resolved_status());
    let mut job = ended(rejected(Rejection::TargetNotEmpty), class);
    job.state = JobState::Active;
    trying.job = Some(job);
    assert_eq!(
        failed(decide(&trying, at(5))),
        RestoreReason::TargetNotEmpty,
        "must not wait for the Job's retries"
    );
    assert!(matches!(
        end(OperationResult::None, Some(FailureClass::BackendUnreachable)),
        RestoreStep::Retry(RestoreReason::BackendUnreachable, _, None)
    ));
    for (class, reason) in [
        (
            FailureClass::RepositoryReplaced,
            RestoreReason::RepositoryReplaced,
        ),
        (FailureClass::InvalidPassword, RestoreReason::RestoreFailed),
        (FailureClass::OperationFailed, RestoreReason::RestoreFailed),
    ] {
        assert_eq!(failed(end(OperationResult::None, Some(class))), reason);
    }
}

#[test]
fn message_reports_unrestored_metadata_except_times() {
    let message_for = |not_restored: Value| {
        let mut status = resolved_status();
        status["notRestored"] = not_restored;
        summary(&facts(json!({}), status))
    };
    assert!(message_for(json!({})).ends_with("B)."));

    let sub_path = json!({ "times": 1, "examples": ["data: modification time"] });
    assert!(message_for(sub_path).ends_with("B)."));

    let repeated_name = json!({ "examples": ["journal: older entry with the same name"] });
    assert!(message_for(repeated_name).contains("not restored (first: journal: older entry"));

    let owners = json!({ "owners": 3, "times": 1, "examples": ["key: owner 7:7"] });
    let expected = "3 file attributes or special files were not restored (first: key: owner 7:7)";
    assert!(message_for(owners).contains(expected));
}

#[test]
fn retry_waits_for_the_next_attempt_time() {
    let mut status = resolved_status();
    status["attempts"] = json!(2);
    status["nextAttemptAt"] = json!(at(100).to_string());
    let facts = facts(json!({}), status);
    assert!(matches!(decide(&facts, at(50)), RestoreStep::Idle(Some(_))));
    assert!(matches!(decide(&facts, at(100)), RestoreStep::StartWriting(..)));
    assert!(job::name(&facts).ends_with("-2"), "each attempt has its own Job");
}

#[test]
fn existing_pvc_is_not_mistaken_for_a_created_one() {
    let spec = json!({ "target": { "pvc": { "name": "c" } } });
    let mut facts = facts(spec, resolved_status());
    facts.named_pvc = None;
    assert!(matches!(decide(&facts, at(3)), RestoreStep::StartWriting(..)));
    assert_eq!(job::prime_name(&facts), "holdfast-prime-u");
    facts.named_pvc = Some(pvc("c", "cu", None));
    assert_eq!(failed(decide(&facts, at(3))), RestoreReason::TargetExists);
    let mut claim = pvc("c", "cu", None);
    claim.created_by = Some("u".into());
    facts.named_pvc = Some(claim);
    assert!(matches!(decide(&facts, at(3)), RestoreStep::StartWriting(..)));
}

fn populating(status: Value, claims: Vec<Pvc>) -> RestoreFacts {
    let mut facts = facts(json!({ "target": { "populator": {} } }), status);
    (facts.named_pvc, facts.claims) = (None, claims);
    facts
}

#[test]
fn blocked_pvc_does_not_delay_the_other_pvcs_of_a_populator() {
    for (waits_for_consumer, lacks_source) in [(true, false), (false, true)] {
        let blocked = Pvc {
            waits_for_consumer,
            lacks_source,
            ..pvc("a", "1", None)
        };
        let populate = vec![blocked, pvc("b", "2", None)];
        let begins = |status: &Value| matches!(decide(&populating(status.clone(), populate.clone()), at(9)), RestoreStep::Begin(pvc) if pvc.uid == "2");
        let mut waiting = resolved_status();
        waiting["target"] = json!({ "pvcRef": { "name": "a", "uid": "1" } });
        for status in [&json!(null), &json!({ "phase": "Completed" }), &waiting] {
            assert!(begins(status), "{status}");
        }
        let mut facts = populating(waiting, populate.clone());
        Arc::make_mut(&mut facts.restore)
            .status
            .as_mut()
            .unwrap()
            .finished_pvc_uids = vec!["2".into()];
        assert!(
            !matches!(decide(&facts, at(9)), RestoreStep::Begin(_)),
            "a failed PVC is not retried"
        );
    }
}

#[test]
fn populator_reports_a_pvc_that_was_bound_empty_before_it_looked() {
    let populate = vec![pvc("app", "2", Some("pvc-2"))];
    let step = |status| decide(&populating(status, populate.clone()), at(9));
    let status =
        |phase, uid| json!({ "phase": phase, "target": { "pvcRef": { "name": "app", "uid": uid } } });
    assert!(matches!(step(json!(null)), RestoreStep::Begin(_)));
    assert!(matches!(step(status("Completed", "1")), RestoreStep::Begin(_)));
    assert_eq!(
        failed(step(status("Resolving", "2"))),
        RestoreReason::PopulateHijacked
    );
    assert!(matches!(step(status("Failed", "2")), RestoreStep::Idle(None)));
}

#[test]
fn each_pvc_is_populated_once() {
    let none = populating(json!(null), Vec::new());
    assert!(matches!(decide(&none, at(1)), RestoreStep::AwaitPvc));
    let bound = vec![pvc("app", "1", Some("pv"))];
    let before = populating(json!(null), bound.clone());
    assert!(matches!(
        decide(&before, at(1)),
        RestoreStep::Finish(RestoreReason::TargetAlreadyBound, _)
    ));
    let requesting = vec![pvc("app", "1", None)];
    let first = populating(json!(null), requesting.clone());
    assert!(matches!(decide(&first, at(1)), RestoreStep::Begin(pvc) if pvc.uid == "1"));
    let done = json!({ "phase": "Completed", "observedGeneration": 1, "target": { "pvcRef": { "name": "app", "uid": "1" } } });
    assert!(matches!(
        decide(&populating(done.clone(), bound), at(9)),
        RestoreStep::Idle(None)
    ));
    assert!(matches!(
        decide(&populating(done.clone(), requesting), at(9)),
        RestoreStep::Idle(None)
    ));
    let again = vec![pvc("app", "2", None)];
    assert!(matches!(decide(&populating(done, again), at(9)), RestoreStep::Begin(pvc) if pvc.uid == "2"));
}

#[test]
fn volume_is_rebound_unless_the_pvc_was_bound_elsewhere() {
    let mut status = resolved_status();
    status["target"] = json!({ "pvcRef": { "name": "app", "uid": "1" }, "pvcPrime": "holdfast-prime-1" });
    let with = |pvc: Pvc, prime: Option<Pvc>, written: bool| {
        let mut status = status.clone();
        if written {
            status["timing"] = json!({ "startTime": at(1).to_string(), "endTime": at(2).to_string() });
        }
        let mut facts = populating(status, vec![pvc]);
        facts.prime_pvc = prime;
        decide(&facts, at(9))
    };
    let mut prime = pvc("holdfast-prime-1", "p", Some("pv-1"));
    prime.created_by = Some("u".into());
    assert!(matches!(
        with(pvc("app", "1", None), Some(prime.clone()), true),
        RestoreStep::Rebind(volume, _) if volume == "pv-1"
    ));
    assert!(matches!(
        with(pvc("app", "1", Some("pv-1")), Some(prime.clone()), true),
        RestoreStep::Finish(RestoreReason::RestoreSucceeded, _)
    ));
    for written in [false, true] {
        let step = with(pvc("app", "1", Some("pv-9")), Some(prime.clone()), written);
        assert_eq!(failed(step), RestoreReason::PopulateHijacked);
    }
    let gone = with(pvc("other", "2", None), Some(prime), true);
    assert!(matches!(gone, RestoreStep::AwaitPvc), "{gone:?}");
}

#[test]
fn overwriting_and_deleting_are_opt_in() {
    let options = |value: Value| {
        request::write_options(Some(&serde_json::from_value::<RestoreOptions>(value).unwrap()))
    };
    for write in [request::write_options(None), options(json!({}))] {
        assert_eq!((write.existing, write.delete_extra), (Existing::Reject, false));
        assert!(write.owners && write.sparse && !write.strict_metadata);
    }
    assert_eq!(
        options(json!({ "overwriteFiles": true })).existing,
        Existing::Replace
    );
    assert_eq!(options(json!({ "skipExisting": true })).existing, Existing::Keep);
    let exact = options(json!({ "enableFileDeletion": true }));
    assert_eq!((exact.existing, exact.delete_extra), (Existing::Replace, true));
    assert!(options(json!({ "ignorePermissionErrors": false })).strict_metadata);
    assert!(!options(json!({ "skipOwners": true })).owners);
}

#[test]
fn repository_pvc_is_rejected_as_target() {
    let named = RepositoryKey::Repository {
        namespace: "a".into(),
        name: "r".into(),
    };
    for target in [
        json!({ "pvcRef": { "name": "v" } }),
        json!({ "pvc": { "name": "v" } }),
    ] {
        for status in [json!(null), resolved_status()] {
            let mut facts = facts(json!({ "target": target }), status);
            facts.stored_repository = Some(named.clone());
            let RestoreStep::Fail(RestoreReason::TargetIsRepository, message) = decide(&facts, at(1)) else {
                panic!("must not write to the repository PVC");
            };
            assert!(message.contains("a/r"), "{message}");
        }
    }
    let view = repository("id");
    assert!(pvcs::stores_repository(&view, "a", "v"));
    assert!(!pvcs::stores_repository(&view, "a", "c") && !pvcs::stores_repository(&view, "b", "v"));
    let mut everywhere = RepositoryView::clone(&view);
    everywhere.key = RepositoryKey::ClusterRepository { name: "r".into() };
    assert!(
        pvcs::stores_repository(&everywhere, "b", "v"),
        "a ClusterRepository uses that PVC name in every namespace"
    );
}

fn running_job(name: &str) -> Arc<JobView> {
    let metadata = json!({ "name": name, "namespace": "a", "uid": "ju" });
    Arc::new(serde_json::from_value(json!({ "metadata": metadata, "status": { "active": 1 } })).unwrap())
}

#[test]
fn spec_change_discards_progress() {
    let mut status = resolved_status();
    status["observedGeneration"] = json!(1);
    let same = facts(json!({}), status.clone());
    assert!(matches!(decide(&same, at(3)), RestoreStep::StartWriting(..)));
    let edit = |facts: &RestoreFacts| {
        let mut view = Restore::clone(&facts.restore);
        view.metadata.generation = Some(2);
        RestoreFacts {
            restore: Arc::new(view),
            ..facts.clone()
        }
    };
    let mut edited = edit(&same);
    assert_ne!(job::name(&same), job::name(&edited));
    assert_ne!(job::prime_name(&same), job::prime_name(&edited));
    edited.obsolete_jobs = vec![running_job(&job::name(&same))];
    assert!(matches!(decide(&edited, at(3)), RestoreStep::DeleteJobs(jobs) if jobs.len() == 1));
    edited.obsolete_jobs.clear();
    assert!(matches!(decide(&edited, at(3)), RestoreStep::Restart));
    status["timing"] = json!({ "endTime": at(2).to_string() });
    status["job"] = json!({ "name": "did-it" });
    let written = edit(&facts(json!({}), status));
    assert!(matches!(
        decide(&written, at(3)),
        RestoreStep::Finish(RestoreReason::RestoreSucceeded, _)
    ));
    assert_eq!(job::name(&written), "did-it");
}

#[test]
fn partial_restore_is_not_resumed_from_another_snapshot() {
    let resume_id = |id: &str| {
        let mut status = resolved_status();
        status["resolved"]["kopiaSnapshotID"] = json!(id);
        let facts = facts(json!({}), status);
        request::item(&facts, facts.resolved().unwrap()).uid
    };
    assert_eq!(resume_id("s"), resume_id("s"));
    assert_ne!(resume_id("s"), resume_id("t"));
}

#[test]
fn running_job_of_a_finished_restore_is_deleted() {
    let mut ended = facts(json!({}), json!({ "phase": "Failed" }));
    ended.obsolete_jobs = vec![running_job("j")];
    assert!(matches!(decide(&ended, at(9)), RestoreStep::DeleteJobs(_)));
}

#[test]
fn each_pvc_is_attempted_once_per_generation() {
    let both = vec![pvc("one", "1", None), pvc("two", "2", None)];
    let status = |phase: &str, populating_uid: &str, ended: &[&str]| {
        json!({
            "phase": phase, "observedGeneration": 1, "finishedPvcUids": ended,
            "target": { "pvcRef": { "name": "c", "uid": populating_uid } },
        })
    };
    let first = populating(status("Restoring", "1", &[]), both.clone());
    let mut after = holdfast_api::restore::RestoreStatus::default();
    status::mark_attempted(&mut after, &first);
    assert_eq!(after.finished_pvc_uids, ["1"]);
    let failed = populating(status("Failed", "1", &["1"]), both.clone());
    assert!(matches!(decide(&failed, at(9)), RestoreStep::Begin(pvc) if pvc.uid == "2"));
    status::reset(&mut after, &failed);
    assert_eq!(after.finished_pvc_uids, ["1"], "the first PVC stays recorded");
    let second = populating(status("Restoring", "2", &["1"]), both.clone());
    status::mark_attempted(&mut after, &second);
    assert_eq!(after.finished_pvc_uids, ["1", "2"]);
    let mut all = populating(status("Failed", "2", &["1", "2"]), both.clone());
    assert!(
        matches!(decide(&all, at(9)), RestoreStep::Idle(None)),
        "all PVCs were attempted"
    );
    let mut view = Restore::clone(&all.restore);
    view.metadata.generation = Some(2);
    all.restore = Arc::new(view);
    assert!(matches!(decide(&all, at(9)), RestoreStep::Begin(pvc) if pvc.uid == "1"));
    status::reset(&mut after, &all);
    assert!(
        after.finished_pvc_uids.is_empty(),
        "a spec change retries all PVCs"
    );
    after.finished_pvc_uids = vec!["gone".into(), "1".into()];
    status::mark_attempted(&mut after, &second);
    assert_eq!(after.finished_pvc_uids, ["1", "2"], "deleted PVCs are dropped");
}

#[test]
fn success_requires_the_restored_volume() {
    let with = |resolved: Value, volume: Value, bound: Option<&str>, prime: Option<Pvc>| {
        let mut status = resolved_status();
        status["resolved"]["resolution"] = resolved;
        status["timing"] = json!({ "endTime": at(2).to_string() });
        status["target"] =
            json!({ "pvcRef": { "name": "app", "uid": "1" }, "pvcPrime": "p", "volume": volume });
        let mut facts = populating(status, vec![pvc("app", "1", bound)]);
        facts.prime_pvc = prime;
        decide(&facts, at(9))
    };
    let snapshot = || json!("Snapshot");
    assert_eq!(
        failed(with(snapshot(), json!(null), None, None)),
        RestoreReason::RestoreFailed,
        "the prime PVC is gone"
    );
    assert_eq!(
        failed(with(snapshot(), json!(null), Some("pv-9"), None)),
        RestoreReason::PopulateHijacked,
        "the bound volume is not known to be the restored one"
    );
    for resolved in ["Snapshot", "NoSnapshot"] {
        let end = |bound| with(json!(resolved), json!("pv-1"), bound, None);
        assert!(matches!(end(Some("pv-1")), RestoreStep::Finish(..)), "{resolved}");
        assert_eq!(
            failed(end(Some("pv-9"))),
            RestoreReason::PopulateHijacked,
            "{resolved}"
        );
        assert!(
            matches!(end(None), RestoreStep::Rebind(volume, _) if volume == "pv-1"),
            "{resolved}"
        );
    }
    let foreign = pvc("p", "pu", Some("pv-2"));
    for resolved in ["Snapshot", "NoSnapshot"] {
        let step = with(json!(resolved), json!(null), None, Some(foreign.clone()));
        assert_eq!(failed(step), RestoreReason::RestoreFailed, "unrelated prime PVC");
    }
}

#[test]
fn snapshot_ownership_is_checked_again_before_writing() {
    for (hostname, allowed) in [("a", true), ("another", false)] {
        let mut status = resolved_status();
        status["resolved"]["identity"] =
            json!({ "username": "p", "hostname": hostname, "sourcePath": "/pvc/c" });
        let mut facts = facts(json!({}), status);
        let mut view = RepositoryView::clone(&repository("id"));
        view.key = RepositoryKey::ClusterRepository { name: "r".into() };
        facts.repository = Some(Ok(Arc::new(view)));
        facts.owning_namespace = Some(hostname.to_owned());
        let step = decide(&facts, at(3));
        if allowed {
            assert!(matches!(step, RestoreStep::StartWriting(..)), "{step:?}");
        } else {
            assert_eq!(failed(step), RestoreReason::IdentityNotAllowed);
        }
    }
}
