//! Tests the choice of the next backup step for a Snapshot.

use super::decide::{BackupStep, decide};
use super::observe::BackupFacts;
use crate::cache::views::{JobState, JobView, SnapshotView};
use crate::jobs::{Blocked, MoverJob, NoResult, Output};
use crate::repository_state::access::allows;
use holdfast_api::repository::AllowedNamespaces;
use holdfast_api::shared::{LabelSelector, Origin};
use holdfast_core::reasons::Reason;
use jiff::Timestamp;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;

const CREATED: i64 = 1_000_000;

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

fn facts(origin: Origin, finalizer: bool, status: Value) -> BackupFacts {
    let created = at(CREATED).to_string();
    let finalizers = if finalizer {
        vec!["kopiur.home-operations.com/snapshot-cleanup"]
    } else {
        vec![]
    };
    let view: SnapshotView = serde_json::from_value(json!({
        "metadata": { "name": "s", "namespace": "a", "uid": "u", "creationTimestamp": created, "finalizers": finalizers,
            "annotations": { holdfast_api::names::STARTED_UID: "u" } },
        "spec": { "policyRef": { "name": "p" } },
        "status": status,
    }))
    .unwrap();
    BackupFacts {
        view: Arc::new(view),
        origin,
        schedule_will_complete: false,
        pruned_at: None,
        run: None,
        job: None,
    }
}

fn job(state: JobState) -> MoverJob {
    let view: JobView =
        serde_json::from_value(json!({ "metadata": { "name": "s", "namespace": "a" } })).unwrap();
    MoverJob {
        job: Arc::new(view),
        state,
        output: Output::Missing(NoResult::NoPod),
    }
}

#[test]
fn finalizer_is_added_first() {
    for status in [
        json!(null),
        json!({ "phase": "Pending" }),
        json!({ "phase": "Succeeded" }),
    ] {
        assert!(matches!(
            decide(&facts(Origin::Manual, false, status), at(CREATED)),
            BackupStep::AddFinalizer
        ));
    }
}

#[test]
fn missing_status_is_initialized_only_for_manual_snapshots() {
    let manual = facts(Origin::Manual, true, json!(null));
    assert!(matches!(
        decide(&manual, at(CREATED)),
        BackupStep::Initialize(Origin::Manual)
    ));
    for origin in [
        Origin::Scheduled,
        Origin::Adopted,
        Origin::Replicated,
        Origin::Unknown,
    ] {
        let lost = facts(origin, true, json!(null));
        assert!(
            matches!(decide(&lost, at(CREATED + 5)), BackupStep::Wait(_)),
            "the creator may still write the status"
        );
        assert!(
            matches!(decide(&lost, at(CREATED + 60)), BackupStep::StatusLost),
            "{origin:?}"
        );
    }
}

#[test]
fn snapshot_recreated_after_a_prune_does_not_run() {
    let mut recreated = facts(Origin::Manual, true, json!(null));
    recreated.pruned_at = Some(at(CREATED - 60));
    let step = decide(&recreated, at(CREATED));
    assert!(
        matches!(step, BackupStep::RejectRecreated(when) if when == at(CREATED - 60)),
        "{step:?}"
    );
    let mut started = facts(Origin::Manual, true, json!({ "phase": "Pending" }));
    started.pruned_at = recreated.pruned_at;
    assert!(
        !matches!(decide(&started, at(CREATED)), BackupStep::RejectRecreated(_)),
        "a started backup continues"
    );
}

#[test]
fn discovered_snapshot_without_status_waits_for_a_scan() {
    for finalizer in [false, true] {
        let discovered = facts(Origin::Discovered, finalizer, json!(null));
        for age in [5, 3600] {
            let step = decide(&discovered, at(CREATED + age));
            assert!(
                matches!(
                    step,
                    BackupStep::Done {
                        status_restored: false
                    }
                ),
                "{step:?}"
            );
        }
    }
}

#[test]
fn snapshot_of_the_recorded_schedule_slot_is_not_lost() {
    let mut young = facts(Origin::Scheduled, true, json!(null));
    young.schedule_will_complete = true;
    assert!(matches!(decide(&young, at(CREATED + 3600)), BackupStep::Wait(_)));
}

#[test]
fn finished_snapshot_never_runs_again() {
    for phase in [
        "Succeeded",
        "Failed",
        "Unchanged",
        "Discovered",
        "Deleting",
        "FromANewerRelease",
    ] {
        let mut f = facts(Origin::Scheduled, true, json!({ "phase": phase }));
        f.job = Some(job(JobState::Succeeded));
        f.run = Some(Err(Blocked::new(Reason::InvalidSpec, "")));
        assert!(
            matches!(
                decide(&f, at(CREATED)),
                BackupStep::Done {
                    status_restored: false
                }
            ),
            "{phase}"
        );
    }
}

#[test]
fn restored_status_clears_status_lost() {
    let status = json!({ "phase": "Succeeded", "conditions": [{
        "type": "StatusLost", "status": "True", "reason": "StatusLost", "message": "m",
        "lastTransitionTime": "2026-01-01T00:00:00Z",
    }] });
    let f = facts(Origin::Scheduled, true, status);
    assert!(matches!(
        decide(&f, at(CREATED)),
        BackupStep::Done {
            status_restored: true
        }
    ));
}

#[test]
fn existing_job_takes_precedence_over_missing_prerequisites() {
    for phase in ["Pending", "Running"] {
        let mut f = facts(Origin::Manual, true, json!({ "phase": phase }));
        f.run = Some(Err(Blocked::new(Reason::InvalidSpec, "")));
        assert!(matches!(
            decide(&f, at(CREATED)),
            BackupStep::Blocked(blocked) if blocked.reason == Reason::InvalidSpec
        ));
        f.job = Some(job(JobState::Active));
        assert!(matches!(decide(&f, at(CREATED)), BackupStep::Running(_)));
        f.job = Some(job(JobState::Failed));
        assert!(matches!(decide(&f, at(CREATED)), BackupStep::Record(_)));
    }
}

#[test]
fn allowed_namespaces_match_by_list_selector_or_all() {
    let labels = BTreeMap::from([("team".to_owned(), "a".to_owned())]);
    let none = AllowedNamespaces::default();
    assert!(!allows(&none, "x", &labels), "an empty spec allows nothing");
    let list = AllowedNamespaces {
        list: Some(vec!["x".into()]),
        ..none.clone()
    };
    assert!(allows(&list, "x", &labels) && !allows(&list, "y", &labels));
    let all = AllowedNamespaces {
        all: Some(true),
        ..none.clone()
    };
    assert!(allows(&all, "y", &BTreeMap::new()));
    let selector = LabelSelector {
        match_labels: labels.clone(),
        match_expressions: Vec::new(),
    };
    let selected = AllowedNamespaces {
        selector: Some(selector),
        ..none
    };
    assert!(allows(&selected, "x", &labels) && !allows(&selected, "x", &BTreeMap::new()));
    let both = AllowedNamespaces {
        all: Some(true),
        ..list
    };
    assert!(!allows(&both, "x", &labels), "conflicting fields allow nothing");
}
