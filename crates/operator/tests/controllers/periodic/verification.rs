//! Tests scheduling, Jobs and reporting of `spec.verification`.

use crate::deletion::cluster_repository::SHARED;
use crate::fixture::{Fixture, JOBS, repository_path};
use crate::jobs::pod_fields::{policy_path, work};
use crate::jobs::projection::projection_fixture;
use holdfast_api::names;
use holdfast_operator::cache::keys::ObjectKey;
use holdfast_operator::periodic::verification;
use holdfast_protocol::outcome::{OperationResult, Verification};
use holdfast_protocol::work::Operation;
use holdfast_runtime::queue::Next;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

fn yearly() -> Value {
    json!({ "schedule": { "cron": "0 3 1 1 *" } })
}

/// Makes the policy two years old, with a backup and this `spec.verification`.
fn enable(fixture: &Fixture, spec: Value) {
    fixture.server.edit(&policy_path(), |policy| {
        policy["spec"]["verification"] = spec;
        policy["status"]["lastSuccessfulSnapshot"] = json!(Timestamp::now());
    });
    fixture.server.set_created(
        &policy_path(),
        Timestamp::now() - SignedDuration::from_hours(730 * 24),
    );
}

fn verifying(spec: Value) -> Fixture {
    let fixture = Fixture::new(10);
    fixture.run("a");
    enable(&fixture, spec);
    fixture
}

async fn reconcile(fixture: &Fixture) -> Next {
    Box::pin(verification::reconcile(
        &fixture.ctx,
        &ObjectKey::new("backup", "p"),
    ))
    .await
    .unwrap()
}

fn checked(snapshots: u64, damaged: &[&str]) -> String {
    let result = OperationResult::Verified(Verification {
        snapshots,
        damaged: damaged.len() as u64,
        damaged_ids: damaged.iter().map(|id| (*id).into()).collect(),
        files: 2,
        bytes: 20,
        newest_id: Some("newest".into()),
        newest_files: Some(3),
        newest_bytes: None,
    });
    json!({ "version": 1, "uniqueId": "id", "result": result }).to_string()
}

/// Runs the due Job to its end and returns it.
async fn run(fixture: &Fixture, result: &str) -> Value {
    reconcile(fixture).await;
    let (path, job) = fixture.server.under(JOBS).pop().expect("a Job");
    fixture.end(&path, result, true);
    reconcile(fixture).await;
    assert!(fixture.server.under(JOBS).is_empty());
    job
}

/// The read percentage, and whether the Job restores.
fn options(job: &Value) -> (u8, bool) {
    let Operation::Verify {
        source,
        read_percent,
        restore_to,
        ..
    } = serde_json::from_value::<Operation>(work(job)["operation"].take()).unwrap()
    else {
        panic!("{job}");
    };
    assert_eq!((&*source.username, &*source.path), ("p", "/pvc/data"));
    (read_percent, restore_to.is_some())
}

fn verified(fixture: &Fixture) -> (String, String, String) {
    fixture.condition(&fixture.server.get(&policy_path()).unwrap(), "Verified")
}

fn named(list: &Value, name: &str) -> Value {
    list.as_array()
        .unwrap()
        .iter()
        .find(|item| item["name"] == name)
        .unwrap()
        .clone()
}

#[tokio::test]
async fn each_due_mode_runs_once_without_privileges() {
    let fixture = verifying(json!({ "quick": yearly(), "deep": yearly(), "verifyFilesPercent": 7 }));
    fixture.server.edit(&policy_path(), |p| {
        p["spec"]["mover"] = json!({ "securityContext": { "runAsUser": 0 } })
    });
    for deep in [false, true] {
        let job = run(&fixture, &checked(1, &[])).await;
        assert_eq!(options(&job), (7, deep));
        let container = &job["spec"]["template"]["spec"]["containers"][0];
        assert_eq!(named(&container["volumeMounts"], "repository")["readOnly"], true);
        assert!(container["securityContext"]["runAsUser"].is_null());
    }
    reconcile(&fixture).await;
    assert!(fixture.server.under(JOBS).is_empty());
    assert_eq!(verified(&fixture).0, "True");
    assert!(fixture.server.get(&policy_path()).unwrap()["status"]["lastVerified"].is_string());
}

#[tokio::test]
async fn every_target_is_verified_and_keeps_its_own_result() {
    let fixture = crate::backup::targets::two_by_two();
    enable(&fixture, json!({ "quick": yearly() }));
    for (repository, pvc) in [("nas", "data"), ("nas", "logs"), ("far", "logs")] {
        crate::backup::targets::backups(&fixture, repository, pvc, 1);
    }
    let suspend = |on: bool| {
        fixture
            .server
            .edit(&repository_path(), |r| r["spec"]["suspend"] = json!(on))
    };
    suspend(true);
    for (repository, pvc, damaged) in [
        ("far", "logs", vec!["id-far-logs-0"]),
        ("nas", "data", vec![]),
        ("nas", "logs", vec![]),
    ] {
        let spec = work(&run(&fixture, &checked(1, &damaged)).await).to_string();
        assert!(spec.contains(&format!("/pvc/{pvc}")), "{spec}");
        assert_eq!(spec.contains("far-id"), repository == "far", "{spec}");
        assert!(verified(&fixture).2.contains("Snapshot far-logs-0"));
        suspend(false);
    }
    reconcile(&fixture).await;
    assert!(fixture.server.under(JOBS).is_empty());

    let status = || fixture.server.get(&policy_path()).unwrap()["status"].take();
    assert!(status()["lastVerified"].is_null());
    crate::backup::targets::backups(&fixture, "far", "data", 1);
    let run_all = async |request: &str, result: String| {
        fixture.server.edit(&policy_path(), |policy| {
            policy["metadata"]["annotations"][names::RUN_REQUESTED] = json!(request);
        });
        for _ in 0..4 {
            run(&fixture, &result).await;
        }
    };
    run_all("pass", checked(1, &[])).await;
    let time = |value: &Value| value.as_str().unwrap().parse::<Timestamp>().unwrap();
    let passed = status();
    let runs = passed["verifications"].as_object().unwrap().values();
    let oldest = runs.map(|entry| time(&entry["finishedAt"])).min().unwrap();
    assert_eq!(time(&passed["lastVerified"]), oldest);
    run_all("fail", checked(0, &[])).await;
    assert_eq!(time(&status()["lastVerified"]), oldest);

    // A request for one PVC checks only that PVC, in each repository.
    let request = holdfast_api::verification::request(Timestamp::now(), Some(&["logs".to_owned()]));
    fixture.server.edit(&policy_path(), |policy| {
        policy["metadata"]["annotations"][names::RUN_REQUESTED] = json!(request);
    });
    for _ in 0..2 {
        let spec = work(&run(&fixture, &checked(1, &[])).await).to_string();
        assert!(spec.contains("/pvc/logs"), "{spec}");
    }
    reconcile(&fixture).await;
    assert_eq!(status()["manualVerification"]["request"], request);
}

#[tokio::test]
async fn nothing_runs_before_the_first_backup_or_while_suspended() {
    for (part, field, value) in [
        ("status", "lastSuccessfulSnapshot", Value::Null),
        ("spec", "suspend", json!(true)),
    ] {
        let fixture = verifying(json!({ "quick": yearly() }));
        fixture
            .server
            .edit(&policy_path(), |policy| policy[part][field] = value);
        assert_eq!(reconcile(&fixture).await, Next::AwaitChange);
        assert!(fixture.server.under(JOBS).is_empty());
    }
}

#[tokio::test]
async fn policy_without_settings_is_verified_weekly_but_not_at_once_after_an_upgrade() {
    const WEEK: i64 = 7 * 24 * 60;
    for mode in ["ReadWrite", "ReadOnly"] {
        let mut fixture = verifying(Value::Null);
        fixture
            .server
            .edit(&repository_path(), |r| r["spec"]["mode"] = json!(mode));
        super::advance_clock(&mut fixture, 0);
        fixture.server.edit(&policy_path(), |policy| {
            policy["status"]["lastSuccessfulSnapshot"] = json!(fixture.ctx.clock.now())
        });

        for _ in 0..2 {
            assert_ne!(reconcile(&fixture).await, Next::AwaitChange);
            assert!(fixture.server.under(JOBS).is_empty());

            super::advance_clock(&mut fixture, WEEK);
            assert_eq!(options(&run(&fixture, &checked(1, &[])).await), (1, false));
        }
    }
}

#[tokio::test]
async fn default_check_that_was_missed_while_the_cluster_was_off_runs_unless_it_is_turned_off() {
    for (spec, jobs) in [(Value::Null, 1), (json!({}), 0)] {
        let mut fixture = verifying(spec);
        super::advance_clock(&mut fixture, 8 * 24 * 60);
        reconcile(&fixture).await;
        assert_eq!(fixture.server.under(JOBS).len(), jobs);
    }
}

#[tokio::test]
async fn request_checks_a_suspended_policy_without_settings_and_reports_when_it_is_handled() {
    let fixture = verifying(Value::Null);
    let request = |value: &str| {
        fixture.server.edit(&policy_path(), |policy| {
            policy["spec"]["suspend"] = json!(true);
            policy["metadata"]["annotations"][names::RUN_REQUESTED] = json!(value);
        });
    };
    let handled = async || {
        reconcile(&fixture).await;
        fixture.server.get(&policy_path()).unwrap()["status"]["manualVerification"].take()
    };
    request("first");
    assert_eq!(handled().await, Value::Null);
    assert_eq!(options(&run(&fixture, &checked(1, &["id"])).await), (1, false));
    assert_eq!(handled().await, json!({ "request": "first" }));
    assert_eq!(verified(&fixture).1, "SnapshotsDamaged");

    fixture
        .server
        .edit(&repository_path(), |r| r["spec"]["suspend"] = json!(true));
    request("second");
    let blocked = handled().await;
    assert!(
        blocked["request"] == "second" && blocked["error"].is_string(),
        "{blocked}"
    );
}

#[tokio::test]
async fn cron_timezone_and_jitter_determine_the_next_run() {
    let now = Timestamp::now();
    let cron = (now + SignedDuration::from_hours(12))
        .strftime("%-M %-H * * *")
        .to_string();
    let jitter = SignedDuration::from_hours(6);
    for mode in ["quick", "deep"] {
        let schedule = json!({ "cron": cron, "timezone": "Asia/Kolkata", "jitter": "6h" });
        let fixture = verifying(json!({ mode: { "schedule": schedule } }));
        let policy = fixture.ctx.cache.policy(&ObjectKey::new("backup", "p")).unwrap();
        let seed = holdfast_api::shared::schedule_seed(&*policy);
        let timetable = holdfast_core::schedule::Timetable::new(&cron, Some("Asia/Kolkata"), jitter, &seed);
        let expected = timetable.unwrap().next_after(now).unwrap();

        fixture.server.set_created(&policy_path(), now);
        let Next::After(delay) = reconcile(&fixture).await else {
            panic!("not scheduled")
        };
        assert!(
            (now + delay).duration_since(expected).as_secs().abs() < 30,
            "{delay:?}"
        );
        enable(&fixture, json!({ mode: { "schedule": { "cron": "sometimes" } } }));
        reconcile(&fixture).await;
        let (_, reason, message) = verified(&fixture);
        assert_eq!(reason, "InvalidSchedule");
        let field = format!("spec.verification.{mode}.schedule.cron");
        assert!(message.starts_with(&field), "{message}");
    }
}

#[tokio::test]
async fn damage_is_reported_until_a_full_read_succeeds() {
    let fixture = verifying(json!({ "quick": {} }));
    fixture.snapshot("monday", Value::Null);
    let steps = [
        (checked(0, &[]), 1, "OperationFailed"),
        (checked(3, &["id-monday", "other"]), 1, "SnapshotsDamaged"),
        (String::new(), 100, "SnapshotsDamaged"),
        (checked(1, &[]), 100, "Succeeded"),
    ];
    for (request, (result, percent, expected)) in steps.into_iter().enumerate() {
        assert!(fixture.server.get(&policy_path()).unwrap()["status"]["lastVerified"].is_null());
        fixture.server.edit(&policy_path(), |policy| {
            policy["metadata"]["annotations"][names::RUN_REQUESTED] = json!(request.to_string());
        });
        assert_eq!(options(&run(&fixture, &result).await).0, percent);
        let (_, reason, message) = verified(&fixture);
        assert_eq!(reason, expected);
        assert_eq!(
            message.contains("Snapshot monday, ID other"),
            reason == "SnapshotsDamaged",
            "{message}"
        );
        assert_eq!(
            fixture
                .ctx
                .metrics
                .runtime
                .text()
                .contains("verification_failed{"),
            reason != "Succeeded"
        );
    }
}

#[tokio::test]
async fn scratch_volume_uses_policy_then_repository_settings() {
    for (setting, size, class) in [
        (("capacity", "5Gi"), "5Gi", "slow"),
        (("storageClassName", "fast"), "1Gi", "fast"),
    ] {
        let shared = projection_fixture();
        shared.projecting("a");
        for (fixture, path) in [
            (verifying(json!({})), repository_path()),
            (shared, SHARED.to_owned()),
        ] {
            let mut deep = yearly();
            deep[setting.0] = json!(setting.1);
            enable(&fixture, json!({ "deep": deep }));
            fixture.server.edit(&path, |r| {
                r["spec"]["moverDefaults"]["scratch"] =
                    json!({ "capacity": "1Gi", "storageClassName": "slow" });
            });
            let secrets = fixture.projected_secrets().len();
            let job = run(&fixture, &checked(1, &[])).await;
            let volume = named(&job["spec"]["template"]["spec"]["volumes"], "target");
            let spec = &volume["ephemeral"]["volumeClaimTemplate"]["spec"];
            assert_eq!(spec["resources"]["requests"]["storage"], size);
            assert_eq!(spec["storageClassName"], class);
            assert_eq!(fixture.projected_secrets().len(), secrets);
        }
    }
}

#[tokio::test]
async fn scratch_class_without_a_size_warns_and_still_verifies() {
    let mut deep = yearly();
    deep["storageClassName"] = json!("fast");
    let fixture = verifying(json!({ "deep": deep }));
    let job = run(&fixture, &checked(1, &[])).await;
    assert!(named(&job["spec"]["template"]["spec"]["volumes"], "target")["emptyDir"].is_object());
    let events = fixture.server.writes(&axum::http::Method::POST, "/events");
    assert_eq!(events[0].body["reason"], "StorageClassIgnored");
}

#[tokio::test]
async fn tuning_reaches_the_job_and_requires_kopia() {
    let fixture = verifying(json!({
        "quick": { "parallel": 2, "fileParallelism": 3, "fileQueueLength": 4, "maxErrors": 5 },
        "deep": { "parallel": 6, "schedule": yearly()["schedule"] },
    }));
    let job = run(&fixture, &checked(1, &[])).await;
    let operation = serde_json::from_value(work(&job)["operation"].take()).unwrap();
    let Operation::Verify { tuning, .. } = operation else {
        panic!("{job}")
    };
    assert_eq!(
        json!(tuning),
        json!({ "parallel": 2, "fileParallelism": 3, "fileQueueLength": 4, "maxErrors": 5, "restoreParallel": 6 })
    );
    let spec = serde_json::from_value(fixture.server.get(&policy_path()).unwrap()["spec"].take()).unwrap();
    assert_eq!(holdfast_api::source_options::restic_violations(&spec).len(), 5);
}

#[tokio::test]
async fn success_expr_can_only_fail_a_run() {
    for (mode, expression, failure) in [
        ("quick", "stats.files == 3 && stats.errors == 0", None),
        ("quick", "tier == 'quick' && snapshot.id == 'newest'", None),
        ("deep", "restored.files == 2 && restored.checksumMatches", None),
        ("deep", "tier == 'deep' && stats.bytes == 20", None),
        ("quick", "stats.files > 3", Some("is false")),
        ("quick", "stats.bytes >= 0", Some("cannot be evaluated")),
        ("quick", "restored.checksumMatches", Some("cannot be evaluated")),
        ("quick", "stats.files", Some("must return a bool")),
        ("quick", "namespace == 'a'", Some("unknown variable namespace")),
        ("quick", "[1].all(n, true)", Some("uses a loop")),
    ] {
        let fixture = verifying(json!({ mode: yearly(), "successExpr": expression }));
        run(&fixture, &checked(1, &[])).await;
        let (_, reason, message) = verified(&fixture);
        let expected = failure.map_or("Succeeded", |_| "OperationFailed");
        assert_eq!(reason, expected, "{expression}: {message}");
        assert!(failure.is_none_or(|text| message.contains(text)), "{message}");
        let policy = fixture.server.get(&policy_path()).unwrap();
        assert_eq!(policy["status"]["lastVerified"].is_null(), failure.is_some());
    }
    for (result, reason) in [
        (checked(1, &["id"]), "SnapshotsDamaged"),
        (checked(0, &[]), "OperationFailed"),
    ] {
        let fixture = verifying(json!({ "quick": yearly(), "successExpr": "true" }));
        run(&fixture, &result).await;
        assert_eq!(verified(&fixture).1, reason);
    }
}

#[tokio::test]
async fn run_that_could_not_start_is_retried_before_the_next_scheduled_time() {
    let mut fixture = verifying(json!({ "deep": yearly() }));
    let secret_path = "/api/v1/namespaces/backup/secrets/key";
    let secret = fixture.server.get(secret_path).unwrap();
    fixture.server.remove(secret_path);
    assert_eq!(reconcile(&fixture).await, SignedDuration::from_secs(30).into());
    assert_eq!(verified(&fixture).1, "MissingCredentialsSecret");
    fixture.server.put(secret_path, secret);

    let error = json!({ "class": "BackendUnreachable", "message": "connection refused" });
    let unreachable = json!({ "version": 1, "error": error, "result": "none" }).to_string();
    for (result, minutes) in [("", 1), (unreachable.as_str(), 2), ("", 4)] {
        run(&fixture, result).await;
        super::advance_clock(&mut fixture, minutes - 1);
        let next = reconcile(&fixture).await;
        assert!(
            matches!(next, Next::After(delay) if delay.as_secs() <= 60),
            "{next:?}"
        );
        assert!(fixture.server.under(JOBS).is_empty(), "the retry backs off");
        assert_eq!(verified(&fixture).1, "OperationFailed");
        super::advance_clock(&mut fixture, 1);
    }

    run(&fixture, &checked(1, &["id"])).await;
    super::advance_clock(&mut fixture, 10);
    reconcile(&fixture).await;
    assert_eq!(verified(&fixture).1, "SnapshotsDamaged");
    assert!(
        fixture.server.under(JOBS).is_empty(),
        "a verdict ends the retries"
    );
}

#[tokio::test]
async fn result_is_recorded_once_if_the_job_cannot_be_deleted() {
    let fixture = verifying(json!({ "quick": yearly() }));
    reconcile(&fixture).await;
    fixture.end(&fixture.only_job().0, "", false);
    fixture.server.on_write(|write, _| {
        write
            .path
            .starts_with(JOBS)
            .then_some(axum::http::StatusCode::INTERNAL_SERVER_ERROR)
    });
    let key = ObjectKey::new("backup", "p");
    for _ in 0..2 {
        assert!(verification::reconcile(&fixture.ctx, &key).await.is_err());
    }
    let policy = fixture.server.get(&policy_path()).unwrap();
    assert_eq!(policy["status"]["quickVerification"]["failures"], 1);
}

/// Requests a check of a policy, and returns the percentage that it read.
async fn verify_now(fixture: &Fixture, policy: &str, result: &str) -> Value {
    let path = policy_path().replace("policies/p", &format!("policies/{policy}"));
    fixture.server.edit(&path, |object| {
        let request = object["metadata"]["resourceVersion"].clone();
        object["metadata"]["annotations"][names::RUN_REQUESTED] = request;
    });
    let key = ObjectKey::new("backup", policy);
    let reconcile = async || {
        Box::pin(verification::reconcile(&fixture.ctx, &key))
            .await
            .unwrap()
    };
    reconcile().await;
    let mut jobs = fixture.server.under(JOBS).into_iter();
    let (path, job) = jobs.find(|(path, _)| path.contains("vfy")).expect("a Job");
    fixture.server.set_created(&path, fixture.ctx.clock.now());
    fixture.end(&path, result, true);
    reconcile().await;
    work(&job)["operation"]["verify"]["readPercent"].take()
}

#[tokio::test]
async fn backups_are_checked_until_every_policy_has_passed_since_the_damage() {
    let mut fixture = verifying(json!({ "quick": {} }));
    let mut other = fixture.server.get(&policy_path()).unwrap();
    other["metadata"] = json!({ "name": "q", "namespace": "backup", "uid": "uid-q" });
    fixture
        .server
        .put(&policy_path().replace("policies/p", "policies/q"), other);
    let is_known = |fixture: &Fixture| {
        let repository = fixture.server.get(&repository_path()).unwrap();
        repository["status"].to_string().contains("DamageFound")
    };
    assert_eq!(verify_now(&fixture, "p", &checked(1, &[])).await, 1);
    crate::periodic::advance_clock(&mut fixture, 3);
    assert_eq!(verify_now(&fixture, "q", &checked(1, &["id"])).await, 1);
    assert!(is_known(&fixture));

    fixture.runs("a").await;
    let backup = fixture.job_of("a").expect("damage blocks no backup");
    assert_eq!(
        work(&backup)["operation"]["backup"]["items"][0]["check"],
        json!({})
    );

    assert_eq!(verify_now(&fixture, "q", &checked(1, &[])).await, 100);
    assert!(is_known(&fixture), "policy p last passed before the damage");
    assert_eq!(verify_now(&fixture, "p", &checked(1, &[])).await, 100);
    assert!(!is_known(&fixture));
    assert_eq!(verify_now(&fixture, "p", &checked(1, &[])).await, 1);
}

/// A limit of one verification, and the key of a second policy that is due.
fn contended() -> (Fixture, ObjectKey) {
    let fixture = verifying(json!({ "quick": yearly() }));
    fixture.server.edit(&repository_path(), |repository| {
        repository["spec"]["concurrency"] = json!({ "maxConcurrentVerifications": 1 });
    });
    let mut other = fixture.server.get(&policy_path()).unwrap();
    (other["metadata"]["name"], other["metadata"]["uid"]) = (json!("p2"), json!("p2"));
    fixture.server.put(&format!("{}2", policy_path()), other);
    (fixture, ObjectKey::new("backup", "p2"))
}

#[tokio::test]
async fn verification_whose_pod_cannot_start_is_requeued() {
    let (fixture, other) = contended();
    reconcile(&fixture).await;
    crate::jobs::stuck_jobs::reject_pods(&fixture, &fixture.only_job().0, 121);
    for _ in 0..2 {
        Box::pin(verification::reconcile(&fixture.ctx, &other))
            .await
            .unwrap();
        reconcile(&fixture).await;
    }
    assert!(fixture.only_job().0.contains("/p2-"));
    let (_, reason, message) = verified(&fixture);
    assert_eq!(reason, "ConcurrencyLimitReached");
    assert!(message.contains("limits.cpu"), "{message}");
}

#[tokio::test]
async fn policies_take_turns() {
    let (fixture, key) = contended();
    let reconcile_other = async || {
        Box::pin(verification::reconcile(&fixture.ctx, &key))
            .await
            .unwrap()
    };
    reconcile_other().await;
    assert_eq!(reconcile(&fixture).await, Next::AwaitChange);
    assert_eq!(verified(&fixture).1, "ConcurrencyLimitReached");

    fixture.end(&fixture.only_job().0, &checked(1, &[]), true);
    reconcile_other().await;
    run(&fixture, &checked(1, &[])).await;
    assert_eq!(verified(&fixture).0, "True");
}
