//! Tests the connection, probe and scan decisions for a repository.

use super::decide::{RepositoryStep, decide};
use super::managed_maintenance::MaintenanceCondition;
use super::observe::{RepositoryFacts, overlap};
use super::reason::RepositoryReason;
use crate::cache::views::{JobState, JobView, RepositoryView};
use crate::jobs::{Blocked, MoverJob, NoResult, Output};
use holdfast_api::Repository;
use holdfast_api::repository::RepositoryStatus;
use holdfast_core::reasons::Reason;
use holdfast_protocol::outcome::{Failure, FailureClass, OperationResult, Outcome};
use holdfast_runtime::condition_set::ConditionSet;
use jiff::Timestamp;
use kube::api::ObjectMeta;
use serde_json::{Value, json};
use std::sync::Arc;

fn now() -> Timestamp {
    Timestamp::from_second(1_000_000).unwrap()
}

fn condition_set(status: &mut RepositoryStatus) -> ConditionSet<'_> {
    ConditionSet::new(&mut status.conditions, &ObjectMeta::default(), now())
}

fn facts(spec: Value, status: Value) -> RepositoryFacts {
    let mut full = json!({
        "engine": "Restic",
        "backend": { "filesystem": { "path": "/repo", "volume": { "pvc": { "name": "repo" } } } },
        "encryption": { "passwordSecretRef": { "name": "pw" } },
        "create": { "enabled": true },
    });
    for (key, value) in spec.as_object().unwrap() {
        full[key] = value.clone();
    }
    let object: Repository = serde_json::from_value(json!({
        "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "Repository",
        "metadata": { "name": "r", "namespace": "a", "uid": "u", "generation": 1 },
        "spec": full, "status": status,
    }))
    .unwrap();
    RepositoryFacts {
        view: Arc::new(RepositoryView::namespaced(object)),
        namespace: "a".into(),
        blocked: None,
        settings_hash: "in".into(),
        bootstrap: None,
        mounting: false,
        list: None,
        measurement_interval: None,
        last_success: None,
        shared_with: Vec::new(),
        volume_at_risk: None,
        overlaps: Vec::new(),
        maintenance: MaintenanceCondition {
            ownership: None,
            reason: Reason::MaintenanceDisabled,
            message: String::new(),
        },
        allowed_namespaces: None,
    }
}

fn job(state: JobState, inputs: &str, output: Output) -> MoverJob {
    let view: JobView = serde_json::from_value(json!({ "metadata": {
        "name": "r-bootstrap", "namespace": "a", "uid": "j",
        "annotations": { "kopiur.home-operations.com/connection-settings-hash": inputs },
    } }))
    .unwrap();
    MoverJob {
        job: Arc::new(view),
        state,
        output,
    }
}

fn outcome(unique_id: Option<&str>, error: Option<FailureClass>) -> Output {
    let result = match error {
        None => OperationResult::Bootstrapped {
            maintenance_owner: None,
            created: true,
            snapshots: 3,
            expiring: None,
            parameters_refused: None,
            protected_until: None,
            blob_retention: None,
            index_blobs: None,
            fingerprint: None,
        },
        Some(_) => OperationResult::None,
    };
    Output::Reported {
        exit_ok: error.is_none(),
        outcome: Box::new(Outcome {
            version: 1,
            unique_id: unique_id.map(Into::into),
            error: error.map(|class| Failure {
                class,
                message: "why".into(),
                details: None,
                log: Vec::new(),
            }),
            result,
        }),
    }
}

fn reported_reason(step: &RepositoryStep) -> Option<RepositoryReason> {
    match step {
        RepositoryStep::Report(reason, message, _) => {
            assert!(!message.is_empty());
            Some(*reason)
        }
        RepositoryStep::Connect { .. }
        | RepositoryStep::Probe
        | RepositoryStep::Probed { .. }
        | RepositoryStep::DeleteJob(_)
        | RepositoryStep::Record(_)
        | RepositoryStep::Failed(..)
        | RepositoryStep::List(_)
        | RepositoryStep::Listed(_) => None,
    }
}

#[test]
fn repository_is_created_only_before_its_first_connection() {
    let fresh = decide(&facts(json!({}), json!({})), now());
    assert!(
        matches!(fresh, RepositoryStep::Connect { create: true }),
        "{fresh:?}"
    );
    let known = decide(&facts(json!({}), json!({ "uniqueId": "u1" })), now());
    assert!(
        matches!(known, RepositoryStep::Connect { create: false }),
        "must not be re-created: {known:?}"
    );
    let disabled = decide(&facts(json!({ "create": null }), json!({})), now());
    assert!(
        matches!(disabled, RepositoryStep::Connect { create: false }),
        "{disabled:?}"
    );
}

#[test]
fn missing_prerequisite_is_reported_and_polled() {
    let mut missing = facts(json!({}), json!({}));
    for (cause, reason) in [
        (
            Reason::MissingCredentialsSecret,
            RepositoryReason::Blocked(Reason::MissingCredentialsSecret),
        ),
        (
            Reason::MissingCredentialsKey,
            RepositoryReason::Blocked(Reason::MissingCredentialsKey),
        ),
        (
            Reason::PvcNotFound,
            RepositoryReason::Blocked(Reason::PvcNotFound),
        ),
    ] {
        missing.blocked = Some(Blocked::new(cause, "missing"));
        let step = decide(&missing, now());
        assert_eq!(reported_reason(&step), Some(reason));
        assert!(
            matches!(step, RepositoryStep::Report(_, _, Some(_))),
            "must be polled"
        );
    }
}

#[test]
fn invalid_or_suspended_repository_starts_no_job() {
    let error = facts(json!({ "seed": {} }), json!({}));
    assert_eq!(
        reported_reason(&decide(&error, now())),
        Some(RepositoryReason::InvalidSpec)
    );
    let suspended = facts(json!({ "suspend": true }), json!({}));
    assert_eq!(
        reported_reason(&decide(&suspended, now())),
        Some(RepositoryReason::Suspended)
    );
}

#[test]
fn changed_unique_id_means_the_repository_was_replaced() {
    let mut f = facts(json!({}), json!({ "uniqueId": "u1" }));
    f.bootstrap = Some(job(JobState::Succeeded, "in", outcome(Some("u2"), None)));
    let step = decide(&f, now());
    assert!(
        matches!(
            step,
            RepositoryStep::Failed(RepositoryReason::RepositoryReplaced, _, _)
        ),
        "{step:?}"
    );
    f.bootstrap = Some(job(JobState::Succeeded, "in", outcome(Some("u1"), None)));
    assert!(matches!(decide(&f, now()), RepositoryStep::Record(_)));
}

#[test]
fn job_with_outdated_inputs_is_deleted() {
    let mut f = facts(json!({}), json!({}));
    for state in [
        JobState::Waiting,
        JobState::Active,
        JobState::Succeeded,
        JobState::Failed,
    ] {
        f.bootstrap = Some(job(state, "older", outcome(Some("u1"), None)));
        assert!(matches!(decide(&f, now()), RepositoryStep::DeleteJob(_)));
    }
}

#[test]
fn failure_classes_map_to_reasons_and_are_retried() {
    let classes = [
        (FailureClass::InvalidPassword, RepositoryReason::InvalidPassword),
        (
            FailureClass::CredentialsRefused,
            RepositoryReason::CredentialsRefused,
        ),
        (
            FailureClass::RepositoryNotInitialized,
            RepositoryReason::RepositoryNotInitialized,
        ),
        (
            FailureClass::BackendUnreachable,
            RepositoryReason::BackendUnreachable,
        ),
        (FailureClass::Unknown, RepositoryReason::BootstrapJobFailed),
    ];
    for (class, expected) in classes {
        let mut f = facts(json!({}), json!({}));
        f.bootstrap = Some(job(JobState::Failed, "in", outcome(None, Some(class))));
        let step = decide(&f, now());
        let RepositoryStep::Failed(reason, _, at) = step else {
            panic!("{step:?}")
        };
        assert_eq!(reason, expected);
        assert!(at > now());
    }
}

#[test]
fn changed_secret_skips_the_backoff() {
    let status = json!({ "connection": {
        "failures": 3, "settingsHash": "in", "nextAttemptAt": "1970-01-12T13:47:40Z",
    } });
    let waiting = decide(&facts(json!({}), status.clone()), now());
    assert!(
        matches!(
            waiting,
            RepositoryStep::Report(RepositoryReason::BootstrapJobFailed, _, Some(_))
        ) || reported_reason(&waiting).is_some()
    );
    let mut changed = facts(json!({}), status);
    changed.settings_hash = "other".into();
    assert!(matches!(decide(&changed, now()), RepositoryStep::Connect { .. }));
}

#[test]
fn implausible_next_attempt_time_is_ignored() {
    let status = json!({ "connection": {
        "failures": 3, "settingsHash": "in", "nextAttemptAt": "2050-01-01T00:00:00Z",
    } });
    assert!(matches!(
        decide(&facts(json!({}), status), now()),
        RepositoryStep::Connect { .. }
    ));
}

#[test]
fn missing_result_is_a_failed_connection() {
    let mut f = facts(json!({}), json!({}));
    f.bootstrap = Some(job(JobState::Succeeded, "in", Output::Missing(NoResult::NoPod)));
    assert!(matches!(
        decide(&f, now()),
        RepositoryStep::Failed(RepositoryReason::BootstrapJobFailed, _, _)
    ));
}

#[test]
fn each_scan_request_causes_one_scan() {
    let mut connected = json!({
        "uniqueId": "u1", "connection": { "failures": 0, "settingsHash": "in" },
        "health": { "lastProbeAt": "1970-01-12T13:46:39Z" },
    });
    let first = decide(&facts(json!({}), connected.clone()), now());
    assert!(
        matches!(first, RepositoryStep::List(_)),
        "a new repository is scanned: {first:?}"
    );
    connected["catalog"] = json!({ "lastRefreshAt": "1970-01-01T00:00:00Z" });
    let mut f = facts(json!({}), connected);
    assert_eq!(
        reported_reason(&decide(&f, now())),
        Some(RepositoryReason::Connected)
    );
    let mut view = (*f.view).clone();
    view.metadata.annotations = Some(
        [(
            "kopiur.home-operations.com/catalog-scan-requested-at".to_owned(),
            "t1".to_owned(),
        )]
        .into(),
    );
    f.view = Arc::new(view.clone());
    assert!(
        matches!(decide(&f, now()), RepositoryStep::List(request) if request.requested.as_deref() == Some("t1"))
    );
    view.status.catalog = Some(holdfast_api::repository::CatalogStatus {
        scan_request_honored: Some("t1".into()),
        last_refresh_at: Some(now()),
        ..Default::default()
    });
    f.view = Arc::new(view);
    assert_eq!(
        reported_reason(&decide(&f, now())),
        Some(RepositoryReason::Connected),
        "the request was already handled"
    );
}

#[test]
fn nested_kopia_prefixes_block_the_first_connection() {
    let spec = |engine: &str, bucket: &str, prefix: &str| {
        let s3 =
            json!({ "s3": { "bucket": bucket, "prefix": prefix, "auth": { "secretRef": { "name": "k" } } } });
        let spec = json!({ "engine": engine, "backend": s3 });
        facts(spec, json!({})).view.spec.clone()
    };
    for (outer, inner, overlaps) in [
        ("", "prod/", true),
        ("a/", "a/prod/", true),
        ("prod", "prod-2/", true),
        ("a/", "b/", false),
        ("a/", "ab/", false),
        ("a/", "a/", false),
    ] {
        let (first, second) = (spec("Kopia", "b", outer), spec("Kopia", "b", inner));
        assert_eq!(overlap(&first, &second), overlaps, "{outer} {inner}");
        assert_eq!(overlap(&second, &first), overlaps, "{inner} {outer}");
        assert!(
            !overlap(&first, &spec("Kopia", "other", inner)),
            "{outer} {inner}"
        );
        assert!(!overlap(&spec("Restic", "b", outer), &second), "{outer} {inner}");
        assert_eq!(overlap(&first, &spec("Restic", "b", inner)), overlaps, "{inner}");
    }
    let mut known = facts(json!({}), json!({ "uniqueId": "u1" }));
    known.overlaps = vec!["Repository b/other".into()];
    assert!(matches!(
        decide(&known, now()),
        RepositoryStep::Connect { create: false }
    ));
    let mut fresh = facts(json!({}), json!({}));
    fresh.overlaps = known.overlaps;
    let step = decide(&fresh, now());
    assert_eq!(reported_reason(&step), Some(RepositoryReason::InvalidSpec));
    let RepositoryStep::Report(_, message, _) = step else {
        panic!()
    };
    assert!(message.contains("b/other"), "{message}");
}

/// A connected repository that was probed one second ago.
fn connected(health: Value) -> RepositoryFacts {
    let mut f = facts(
        json!({ "health": { "probe": health } }),
        json!({
            "uniqueId": "u1", "phase": "Ready",
            "connection": { "failures": 0, "settingsHash": "in" },
            "catalog": { "lastRefreshAt": "1970-01-01T00:00:00Z" },
            "health": { "lastProbeAt": "1970-01-12T13:46:39Z" },
            "conditions": [{
                "type": "Bootstrapped", "status": "False", "reason": "BootstrapJobFailed", "message": "why",
                "lastTransitionTime": "1970-01-12T13:46:39Z",
            }],
        }),
    );
    f.settings_hash = "in".into();
    f
}

fn with_failures(mut f: RepositoryFacts, failures: u32) -> RepositoryFacts {
    let mut view = (*f.view).clone();
    let connection = view.status.connection.as_mut().unwrap();
    connection.failures = failures;
    connection.next_attempt_at = Some(Timestamp::from_second(1_000_020).unwrap());
    f.view = Arc::new(view);
    f
}

/// A Job that exceeded its deadline.
fn timed_out_job() -> MoverJob {
    let mut fact = job(
        JobState::Failed,
        "in",
        Output::Missing(NoResult::Crashed("killed".into())),
    );
    let mut view = (*fact.job).clone();
    let status =
        json!({ "conditions": [{ "type": "Failed", "status": "True", "reason": "DeadlineExceeded" }] });
    view.status = Some(serde_json::from_value(status).unwrap());
    fact.job = Arc::new(view);
    fact
}

#[test]
fn unmountable_volume_is_unreachable_rather_than_slow() {
    let waits = |seconds: i64, mounting: bool| {
        let mut f = connected(json!({}));
        let mut fact = job(JobState::Active, "in", Output::Missing(NoResult::Creating));
        let mut view = (*fact.job).clone();
        let created = now() - jiff::SignedDuration::from_secs(seconds);
        view.metadata.creation_timestamp =
            Some(k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(created));
        fact.job = Arc::new(view);
        f.bootstrap = Some(fact);
        f.mounting = mounting;
        decide(&f, now())
    };
    let RepositoryStep::Failed(RepositoryReason::BackendUnreachable, message, _) = waits(101, true) else {
        panic!("expected a failure shortly before the deadline");
    };
    assert!(
        message.contains("could not mount the repository volume"),
        "{message}"
    );
    for step in [waits(60, true), waits(101, false)] {
        assert!(
            matches!(step, RepositoryStep::Report(RepositoryReason::Connected, ..)),
            "{step:?}"
        );
    }
}

#[test]
fn connected_repository_is_probed_once_per_interval() {
    let f = connected(json!({ "interval": "30s" }));
    let RepositoryStep::Report(RepositoryReason::Connected, _, Some(delay)) = decide(&f, now()) else {
        panic!("expected a requeue for the next probe");
    };
    assert_eq!(delay.as_secs(), 29);
    let later = Timestamp::from_second(1_000_029).unwrap();
    assert!(matches!(
        decide(&f, later),
        RepositoryStep::Connect { create: false }
    ));
    let off = connected(json!({ "enabled": false }));
    let much_later = Timestamp::from_second(9_000_000).unwrap();
    assert!(matches!(
        decide(&off, much_later),
        RepositoryStep::Report(RepositoryReason::Connected, _, None)
    ));
}

#[test]
fn probe_request_causes_one_probe() {
    let mut f = connected(json!({}));
    let mut view = (*f.view).clone();
    let request = (
        "kopiur.home-operations.com/reverify-requested-at".to_owned(),
        "t".to_owned(),
    );
    view.metadata.annotations = Some([request].into());
    f.view = Arc::new(view.clone());
    let soon = Timestamp::from_second(1_000_040).unwrap();
    assert!(matches!(
        decide(&f, soon),
        RepositoryStep::Connect { create: false }
    ));
    view.status.health.as_mut().unwrap().reverify_honored = Some("t".into());
    f.view = Arc::new(view);
    assert!(
        matches!(
            decide(&f, soon),
            RepositoryStep::Report(RepositoryReason::Connected, ..)
        ),
        "once"
    );
}

#[test]
fn repository_stays_usable_below_the_failure_threshold() {
    for (failures, reason) in [
        (0, RepositoryReason::Connected),
        (2, RepositoryReason::Connected),
        (3, RepositoryReason::BootstrapJobFailed),
    ] {
        let mut f = with_failures(connected(json!({})), failures);
        if failures > 0 {
            assert_eq!(reported_reason(&decide(&f, now())), Some(reason), "{failures}");
        }
        f.bootstrap = Some(job(JobState::Active, "in", Output::Missing(NoResult::Running)));
        let step = decide(&f, now());
        let RepositoryStep::Report(reported, ..) = step else {
            panic!("{step:?}")
        };
        assert_eq!(reported, reason, "{failures}");
    }
    let alert = with_failures(connected(json!({ "onFailure": "Alert" })), 30);
    assert_eq!(
        reported_reason(&decide(&alert, now())),
        Some(RepositoryReason::Connected)
    );
}

/// The failure threshold applies only to connectivity failures.
#[test]
fn definite_error_is_reported_until_a_connection_succeeds() {
    for (name, reason) in [
        ("InvalidPassword", RepositoryReason::InvalidPassword),
        ("CredentialsRefused", RepositoryReason::CredentialsRefused),
        ("RepositoryReplaced", RepositoryReason::RepositoryReplaced),
    ] {
        for probe in [json!({}), json!({ "onFailure": "Alert" })] {
            let mut f = with_failures(connected(probe), 1);
            let mut view = (*f.view).clone();
            name.clone_into(&mut view.status.conditions[0].reason);
            f.view = Arc::new(view);
            assert_eq!(reported_reason(&decide(&f, now())), Some(reason));
            assert!(reason.is_stalled() && !reason.is_unreachable());
            // A server-side fix changes no Secret, so retries must continue.
            let later = Timestamp::from_second(1_000_021).unwrap();
            assert!(matches!(
                decide(&f, later),
                RepositoryStep::Connect { create: false }
            ));
            f.bootstrap = Some(job(JobState::Active, "in", Output::Missing(NoResult::Running)));
            assert_eq!(
                reported_reason(&decide(&f, now())),
                Some(reason),
                "during the retry"
            );
            let mut changed = f.clone();
            changed.bootstrap = None;
            changed.settings_hash = "another Secret".into();
            assert!(matches!(
                decide(&changed, now()),
                RepositoryStep::Connect { create: false }
            ));
        }
    }
}

#[test]
fn backoff_never_exceeds_the_probe_interval() {
    let mut f = with_failures(connected(json!({ "interval": "30s" })), 20);
    f.bootstrap = Some(job(
        JobState::Failed,
        "in",
        outcome(None, Some(FailureClass::BackendUnreachable)),
    ));
    let RepositoryStep::Failed(RepositoryReason::BackendUnreachable, _, at) = decide(&f, now()) else {
        panic!("a failure");
    };
    assert!(at.duration_since(now()).as_secs() <= 30, "{at}");
}

#[test]
fn slow_first_connection_gets_a_longer_deadline() {
    let mut f = facts(json!({}), json!({}));
    f.bootstrap = Some(job(JobState::Active, "in", Output::Missing(NoResult::Running)));
    assert_eq!(
        reported_reason(&decide(&f, now())),
        Some(RepositoryReason::Connecting)
    );
    f.bootstrap = Some(timed_out_job());
    let RepositoryStep::Failed(reason, message, _) = decide(&f, now()) else {
        panic!("expected a timeout");
    };
    assert_eq!(reason, RepositoryReason::BootstrapDeadlineExceeded);
    assert!(
        message.contains("120 s") && message.contains("240 s"),
        "{message}"
    );
    assert!(!reason.is_stalled());
    assert_eq!(
        super::decide::phase(reason, None),
        holdfast_api::repository::RepositoryPhase::Initializing
    );
    // A timeout is reported differently from an unreachable backend.
    let mut known = connected(json!({}));
    known.bootstrap = Some(timed_out_job());
    let step = decide(&known, now());
    assert!(
        matches!(
            step,
            RepositoryStep::Failed(RepositoryReason::ProbeDeadlineExceeded, ..)
        ),
        "{step:?}"
    );
}

#[test]
fn custom_failure_threshold_is_used() {
    for (threshold, reason) in [
        (3, RepositoryReason::BootstrapJobFailed),
        (5, RepositoryReason::Connected),
    ] {
        let failing = with_failures(connected(json!({ "failureThreshold": threshold })), 3);
        assert_eq!(
            reported_reason(&decide(&failing, now())),
            Some(reason),
            "{threshold}"
        );
    }
}

#[test]
fn cluster_repository_secrets_may_be_in_any_namespace() {
    let decide_with = |password: &str, keys: &str| {
        let object = serde_json::from_value(json!({
            "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "ClusterRepository",
            "metadata": { "name": "r", "uid": "u", "generation": 1 },
            "spec": {
                "engine": "Restic",
                "allowedNamespaces": { "all": true },
                "backend": { "s3": {
                    "bucket": "b", "auth": { "secretRef": { "name": "keys", "namespace": keys } },
                } },
                "encryption": { "passwordSecretRef": { "name": "pw", "namespace": password } },
                "create": { "enabled": true },
            },
        }));
        let mut f = facts(json!({}), json!({}));
        f.view = Arc::new(RepositoryView::cluster(object.unwrap()));
        decide(&f, now())
    };
    for (password, keys) in [("a", "a"), ("b", "a"), ("a", "b")] {
        assert!(matches!(
            decide_with(password, keys),
            RepositoryStep::Connect { create: true }
        ));
    }
}

#[test]
fn kopia_retention_is_reported_until_it_is_disabled() {
    use holdfast_protocol::outcome::Expiring;
    let mut status = RepositoryStatus::default();
    let found = Expiring {
        sources: 2,
        first: "wiki@apps:/data".into(),
    };
    super::report::set_kopia_retention(&mut condition_set(&mut status), Some(&found));
    let reported = &status.conditions[0];
    assert_eq!(
        (reported.type_.as_str(), reported.status.as_str()),
        ("KopiaRetentionEnabled", "True")
    );
    assert!(
        reported.message.contains("kopia policy set 'wiki@apps:/data'"),
        "{}",
        reported.message
    );
    super::report::set_kopia_retention(&mut condition_set(&mut status), None);
    assert_eq!(status.conditions.len(), 1, "an unknown state keeps the condition");
    super::report::set_kopia_retention(&mut condition_set(&mut status), Some(&Expiring::default()));
    assert!(status.conditions.is_empty());
}

#[test]
fn suggested_command_is_quoted_and_omitted_for_truncated_names() {
    use holdfast_protocol::outcome::{Expiring, SOURCE_LIMIT};
    let reported = |first: String| {
        let mut status = RepositoryStatus::default();
        let found = Expiring { sources: 1, first };
        super::report::set_kopia_retention(&mut condition_set(&mut status), Some(&found));
        status.conditions.remove(0).message
    };
    let quoted = reported("wiki@apps:/it's; reboot".into());
    assert!(
        quoted.contains(r"kopia policy set 'wiki@apps:/it'\''s; reboot' --keep"),
        "{quoted}"
    );
    let cut = reported(format!("wiki@apps:{}", "/".repeat(SOURCE_LIMIT - 10)));
    assert!(
        cut.contains("wiki@apps") && !cut.contains("kopia policy set"),
        "{cut}"
    );
}

#[test]
fn rejected_parameters_are_reported_until_applied() {
    let mut status = RepositoryStatus::default();
    super::report::set_parameters_rejected(&mut condition_set(&mut status), Some("kopia says why"));
    let reported = &status.conditions[0];
    assert_eq!(
        (reported.type_.as_str(), reported.reason.as_str()),
        ("ParametersRejected", "InvalidSpec")
    );
    assert!(
        reported.message.contains("kopia says why"),
        "{}",
        reported.message
    );
    super::report::set_parameters_rejected(&mut condition_set(&mut status), None);
    assert!(status.conditions.is_empty());
}
