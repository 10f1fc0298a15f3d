//! Tests the Maintenance controller, including that maintenance and delete Jobs neither overlap nor starve
//! each other.

use crate::fake_api::Server;
use crate::fixture::{Fixture, JOBS, repository_path, settle, snapshot_path};
use axum::http::Method;
use holdfast_api::names::{ALLOW_MASS_DELETION, RUN_MODE};
use holdfast_operator::cache::keys::ObjectKey;
use holdfast_operator::periodic::maintenance;
use jiff::Timestamp;
use serde_json::{Value, json};

const PATH: &str = "/apis/kopiur.home-operations.com/v1alpha1/namespaces/backup/maintenances/care";
const REQUESTED: &str = "kopiur.home-operations.com/run-requested";

/// Creates a Maintenance with a manual request for a full run.
fn request_run(fixture: &Fixture, edit: impl FnOnce(&mut Value)) {
    let mut object = json!({
        "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "Maintenance",
        "metadata": {
            "name": "care", "namespace": "backup", "uid": "u-care", "generation": 1,
            "creationTimestamp": Timestamp::now(),
            "annotations": { REQUESTED: "2026-01-31T12:00:00Z" },
        },
        "spec": { "repository": { "name": "nas" } },
    });
    edit(&mut object);
    fixture.server.put(PATH, object);
}

async fn reconcile(fixture: &Fixture) {
    settle(fixture, async || {
        maintenance::reconcile(&fixture.ctx, &ObjectKey::new("backup", "care"))
            .await
            .expect("reconcile")
    })
    .await;
}

fn run(server: &Server) -> Option<(String, Value)> {
    let mut jobs = server.under(JOBS);
    jobs.retain(|(_, j)| {
        j["metadata"]["labels"]["kopiur.home-operations.com/op"] == "repository-maintenance"
    });
    jobs.into_iter().next()
}

fn ready(fixture: &Fixture) -> (String, String) {
    let object = fixture.server.get(PATH).unwrap();
    let (status, reason, _) = fixture.condition(&object, "Ready");
    (status, reason)
}

#[track_caller]
fn assert_deletion_waits(fixture: &Fixture) {
    let object = fixture.server.get(&snapshot_path("a")).unwrap();
    fixture.assert_cause(&object, "DeletionBlocked", "RepositoryBusy", "maintenance Job");
}

#[track_caller]
fn assert_waits_for(fixture: &Fixture, text: &str) {
    assert_eq!(ready(fixture).0, "True");
    fixture.assert_cause(
        &fixture.server.get(PATH).unwrap(),
        "Ready",
        "RepositoryBusy",
        text,
    );
}

fn success_message(owner: Value) -> String {
    let mut answer = json!({ "freedBytes": 7, "markedBytes": 9, "storedBytes": 100 });
    if owner.is_string() {
        answer["owner"] = owner;
    }
    json!({ "version": 1, "uniqueId": "id", "result": { "maintained": answer } }).to_string()
}

type Edit = fn(&mut Value);

#[tokio::test]
async fn delete_job_waits_for_maintenance() {
    let fixture = Fixture::new(10);
    request_run(&fixture, |_| {});
    reconcile(&fixture).await;
    let (path, job) = run(&fixture.server).expect("it runs");
    assert_eq!(
        job["metadata"]["annotations"]["kopiur.home-operations.com/maintenance-repository-id"],
        "id"
    );
    assert_eq!(
        job["spec"]["activeDeadlineSeconds"],
        6 * 3600,
        "the Job has a deadline"
    );
    fixture.snapshot("a", json!({}));
    fixture.reconcile().await;
    assert!(fixture.job().is_none());
    assert_deletion_waits(&fixture);

    // The maintenance Job also blocks while it is not cached.
    fixture.forget_job(&path);
    fixture.reconcile().await;
    assert!(fixture.job().is_none(), "found by the uncached read");

    fixture.end(&path, &success_message(Value::Null), true);
    reconcile(&fixture).await;
    assert!(run(&fixture.server).is_none(), "the Job is deleted");
    fixture.reconcile().await;
    assert!(fixture.job().is_some());
    let object = fixture.server.get(PATH).unwrap();
    let full = &object["status"]["full"];
    assert_eq!(full["lastContentReclaimedBytes"], 7);
    assert_eq!(full["pendingReclaimBytes"], 9);
    let repository = fixture.server.get(&crate::fixture::repository_path()).unwrap();
    assert_eq!(repository["status"]["storedSize"]["bytes"], 100);
    assert_eq!(object["status"]["manualRun"]["succeeded"], true);
    assert_eq!(ready(&fixture), ("True".into(), "Scheduled".into()));
    let text = fixture.ctx.metrics.runtime.text();
    let line = r#"kopiur_maintenance_last_reclaimed_bytes{namespace="backup",repo_kind="Repository",repo_name="nas"} 7"#;
    assert!(text.contains(line), "{text}");
    reconcile(&fixture).await;
    assert!(run(&fixture.server).is_none(), "one run per request");
}

#[tokio::test]
async fn maintenance_waits_for_active_or_pending_delete_job() {
    let fixture = Fixture::new(10);
    fixture.snapshot("a", json!({}));
    fixture.reconcile().await;
    let (path, _) = fixture.job().expect("a batch");
    request_run(&fixture, |_| {});
    reconcile(&fixture).await;
    assert!(run(&fixture.server).is_none());
    assert_waits_for(&fixture, "delete Job");
    fixture.finish(&path, Some("D"), None);
    fixture.reconcile().await;
    reconcile(&fixture).await;
    assert!(run(&fixture.server).is_some());

    // A batch that waits has its turn before the next run.
    let fixture = Fixture::new(10);
    fixture.snapshot("a", json!({}));
    request_run(&fixture, |_| {});
    reconcile(&fixture).await;
    let (path, _) = run(&fixture.server).expect("a run");
    fixture.reconcile().await;
    assert_deletion_waits(&fixture);
    fixture.end(&path, &success_message(Value::Null), true);
    reconcile(&fixture).await;
    fixture.server.edit(PATH, |maintenance_object| {
        maintenance_object["metadata"]["annotations"][REQUESTED] = json!("2026-02-01T12:00:00Z")
    });
    reconcile(&fixture).await;
    assert!(run(&fixture.server).is_none());
    assert_waits_for(&fixture, "delete Job");
    fixture.reconcile().await;
    assert!(fixture.job().is_some());
}

#[tokio::test]
async fn maintenance_runs_while_a_wave_is_held_and_the_approved_batch_waits_for_it() {
    for engine in ["Kopia", "Restic"] {
        let fixture = Fixture::new(1);
        fixture
            .server
            .edit(&repository_path(), |r| r["spec"]["engine"] = json!(engine));
        fixture.snapshot("a", json!({}));
        fixture.reconcile().await;
        assert!(fixture.job().is_none(), "held");

        request_run(&fixture, |_| {});
        reconcile(&fixture).await;
        assert!(run(&fixture.server).is_some(), "{engine}: {:?}", ready(&fixture));

        fixture.server.edit(&repository_path(), |r| {
            r["metadata"]["annotations"][ALLOW_MASS_DELETION] = json!(Timestamp::now())
        });
        settle(&fixture, async || fixture.reconcile().await).await;
        assert_deletion_waits(&fixture);
    }
}

#[tokio::test]
async fn paused_deletions_stop_only_maintenance_that_frees_storage() {
    for (engine, mode, runs) in [
        ("Kopia", "full", false),
        ("Kopia", "quick", true),
        ("Restic", "quick", false),
    ] {
        let mut fixture = Fixture::new(10);
        fixture.ctx.settings.deletions_paused = true;
        fixture
            .server
            .edit(&repository_path(), |r| r["spec"]["engine"] = json!(engine));

        request_run(&fixture, |object| {
            object["metadata"]["annotations"][RUN_MODE] = json!(mode)
        });
        reconcile(&fixture).await;
        assert_eq!(run(&fixture.server).is_some(), runs, "{engine} {mode}");
        assert_eq!(ready(&fixture).1 == "DeletionsPaused", !runs, "{engine} {mode}");
    }
}

#[tokio::test]
async fn invalid_or_duplicate_maintenance_does_not_run() {
    let rejected: [(Edit, &str); 3] = [
        (
            |maintenance_object| maintenance_object["spec"]["ownership"] = json!({ "owner": "backup/nas" }),
            "InvalidSpec",
        ),
        (
            |maintenance_object| {
                maintenance_object["spec"]["schedule"] = json!({ "timezone": "Nowhere/Else" })
            },
            "InvalidSchedule",
        ),
        (
            |maintenance_object| maintenance_object["spec"]["repository"]["name"] = json!("none"),
            "RepositoryNotFound",
        ),
    ];
    for (edit, reason) in rejected {
        let fixture = Fixture::new(10);
        request_run(&fixture, edit);
        reconcile(&fixture).await;
        assert!(run(&fixture.server).is_none());
        assert_eq!(ready(&fixture), ("False".into(), reason.into()));
    }
    let fixture = Fixture::new(10);
    request_run(&fixture, |_| {});
    let mut older = fixture.server.get(PATH).unwrap();
    older["metadata"] = json!({
        "name": "older", "namespace": "backup", "uid": "u-older", "creationTimestamp": "2025-01-01T00:00:00Z",
    });
    fixture.server.put(&PATH.replace("care", "older"), older);
    reconcile(&fixture).await;
    assert!(run(&fixture.server).is_none());
    assert_eq!(ready(&fixture).1, "DuplicateMaintenance");
}

#[tokio::test]
async fn maintenance_runs_on_slow_but_not_unreachable_repository() {
    for (reason, runs) in [("ProbeDeadlineExceeded", true), ("BackendUnreachable", false)] {
        let fixture = Fixture::new(10);
        fixture.server.edit(&repository_path(), |repository| {
            repository["status"]["phase"] = json!("Degraded");
            repository["status"]["conditions"] = json!([{
                "type": "BackendReachable", "status": "False", "reason": reason, "message": "m",
                "lastTransitionTime": "2026-01-01T00:00:00Z",
            }]);
        });
        request_run(&fixture, |_| {});
        reconcile(&fixture).await;
        assert_eq!(run(&fixture.server).is_some(), runs, "{reason}");
    }
}

#[tokio::test]
async fn kopia_ownership_follows_takeover_policy() {
    for (policy, owned, reason) in [
        ("Never", "True", "MaintainedElsewhere"),
        ("PromptCondition", "False", "TakeoverRequired"),
    ] {
        let fixture = Fixture::new(10);
        fixture.server.edit(&repository_path(), |repository| {
            repository["spec"]["engine"] = json!("Kopia")
        });
        request_run(&fixture, |maintenance_object| {
            maintenance_object["spec"]["ownership"] =
                json!({ "owner": "backup/nas", "takeoverPolicy": policy });
        });
        reconcile(&fixture).await;
        let (path, job) = run(&fixture.server).expect("a Job that checks the owner");
        let document = job["spec"]["template"]["metadata"]["annotations"].to_string();
        assert!(
            document.contains("backup/nas") && document.contains(r#"takeOver\":false"#),
            "{document}"
        );
        let answer = json!({ "version": 1, "uniqueId": "id", "result": { "notOwner": { "owner": "they" } } });
        fixture.end(&path, &answer.to_string(), true);
        reconcile(&fixture).await;
        assert_eq!(ready(&fixture), (owned.into(), reason.into()));
        let object = fixture.server.get(PATH).unwrap();
        assert_eq!(fixture.condition(&object, "LeaseOwned").0, "False");
        assert_eq!(object["status"]["ownership"], json!({ "owner": "they" }));
        let events = fixture.server.writes(&Method::POST, "/events").len();
        assert_eq!(
            events,
            usize::from(policy == "PromptCondition"),
            "only PromptCondition emits an event"
        );

        fixture.server.edit(PATH, |maintenance_object| {
            maintenance_object["spec"]["ownership"]["takeoverPolicy"] = json!("Force");
            maintenance_object["metadata"]["annotations"][REQUESTED] = json!("2026-02-01T12:00:00Z");
        });
        reconcile(&fixture).await;
        let (path, job) = run(&fixture.server).expect("a run that takes it over");
        let document = job["spec"]["template"]["metadata"]["annotations"].to_string();
        assert!(document.contains(r#"takeOver\":true"#), "{document}");
        fixture.end(&path, &success_message(json!("backup/nas")), true);
        reconcile(&fixture).await;
        let object = fixture.server.get(PATH).unwrap();
        assert_eq!(fixture.condition(&object, "LeaseOwned").0, "True");
        assert_eq!(object["status"]["ownership"]["owner"], "backup/nas");
        assert_eq!(ready(&fixture).1, "Scheduled");
    }
}

#[tokio::test]
async fn invalid_request_is_reported_and_failed_run_is_retried() {
    let mut fixture = Fixture::new(10);
    request_run(&fixture, |maintenance_object| {
        maintenance_object["metadata"]["annotations"][holdfast_api::names::RUN_MODE] = json!("thorough")
    });
    reconcile(&fixture).await;
    assert!(run(&fixture.server).is_none());
    assert_eq!(fixture.server.writes(&Method::POST, "/events").len(), 1);
    let object = fixture.server.get(PATH).unwrap();
    assert_eq!(object["status"]["manualRun"]["succeeded"], false);

    request_run(&fixture, |_| {});
    reconcile(&fixture).await;
    let (path, _) = run(&fixture.server).expect("a run");
    let failure = json!({ "class": "OperationFailed", "message": "the disk is full" });
    let answer = json!({ "version": 1, "uniqueId": "id", "error": failure, "result": "none" });
    fixture.end(&path, &answer.to_string(), false);
    reconcile(&fixture).await;
    let object = fixture.server.get(PATH).unwrap();
    assert_eq!(object["status"]["manualRun"]["message"], "the disk is full");
    assert!(run(&fixture.server).is_none(), "the retry backs off");
    assert_eq!(ready(&fixture), ("False".into(), "OperationFailed".into()));
    super::advance_clock(&mut fixture, 1);
    reconcile(&fixture).await;
    assert!(run(&fixture.server).is_some());
}

#[tokio::test]
async fn quick_run_on_kopia_is_skipped_only_if_nothing_was_written_since_the_last_run() {
    for case in [
        "idle",
        "backup",
        "running backup",
        "restart",
        "other client",
        "Restic",
        "request",
        "next day",
    ] {
        let mut fixture = Fixture::with_kopia();
        let edit_repository = |fixture: &Fixture, edit: Edit| fixture.server.edit(&repository_path(), edit);
        let start_backup = async |fixture: &Fixture| {
            fixture.run("a");
            settle(fixture, async || fixture.reconcile_snapshot("a").await).await;
            assert!(fixture.server.get(&format!("{JOBS}/a")).is_some());
        };
        if case == "running backup" {
            start_backup(&fixture).await;
        }

        request_run(&fixture, |maintenance| {
            maintenance["spec"]["schedule"] = json!({ "full": { "cron": "0 0 29 2 *" } });
        });
        reconcile(&fixture).await;
        let (path, _) = run(&fixture.server).expect(case);
        fixture.end(&path, &success_message(json!("backup/nas")), true);
        reconcile(&fixture).await;

        match case {
            "backup" => {
                start_backup(&fixture).await;
                fixture.end(&format!("{JOBS}/a"), "", false);
            }
            "restart" => {
                // A new process has the status, but has seen no Job.
                let maintenance = fixture.server.get(PATH).unwrap();
                fixture = Fixture::with_kopia();
                fixture.server.put(PATH, maintenance);
            }
            "other client" => edit_repository(&fixture, |repository| {
                repository["status"]["catalog"] = json!({ "discoveredBackupCount": 1 });
            }),
            "Restic" => edit_repository(&fixture, |repository| {
                repository["spec"]["engine"] = json!("Restic")
            }),
            "request" => fixture.server.edit(PATH, |maintenance| {
                maintenance["metadata"]["annotations"] =
                    json!({ REQUESTED: "again", holdfast_api::names::RUN_MODE: "quick" });
            }),
            "next day" => super::advance_clock(&mut fixture, 18 * 60),
            _ => {}
        }

        super::advance_clock(&mut fixture, 6 * 60 + 1);
        reconcile(&fixture).await;
        assert_eq!(run(&fixture.server).is_none(), case == "idle", "{case}");

        if case == "idle" {
            let quick = fixture.server.get(PATH).unwrap()["status"]["quick"].take();
            let next: Timestamp = quick["nextScheduledAt"].as_str().unwrap().parse().unwrap();
            assert!(next > fixture.ctx.clock.now(), "{quick}");
            assert_eq!(ready(&fixture), ("True".into(), "Scheduled".into()));
        }
    }
}

#[tokio::test]
async fn rejected_pod_is_reported_with_the_admission_error() {
    let fixture = Fixture::new(10);
    request_run(&fixture, |_| {});
    reconcile(&fixture).await;
    let (path, job) = run(&fixture.server).unwrap();
    fixture.server.edit(&path, |job| {
        job["metadata"]["creationTimestamp"] = json!(Timestamp::now() - jiff::SignedDuration::from_secs(30));
    });
    let event = json!({
        "metadata": { "name": "e", "namespace": "backup" },
        "involvedObject": { "uid": job["metadata"]["uid"] },
        "reason": "FailedCreate",
        "message": "Error creating: exceeded quota",
    });
    fixture.server.put("/api/v1/namespaces/backup/events/e", event);
    reconcile(&fixture).await;
    let (_, reason, message) = fixture.condition(&fixture.server.get(PATH).unwrap(), "Ready");
    assert_eq!(reason, "ApiRequestRejected");
    assert!(message.contains("exceeded quota"), "{message}");
}

#[tokio::test]
async fn maintenance_succeeds_kopiur_and_replaced_clusters() {
    let fixture = Fixture::new(10);
    fixture.server.edit(&repository_path(), |r| {
        r["spec"]["engine"] = json!("Kopia");
        r["spec"]["identityDefaults"] = json!({ "cluster": "east" });
        r["metadata"]["annotations"][holdfast_api::names::REPLACES_CLUSTERS] = json!("old");
    });
    request_run(&fixture, |m| {
        m["spec"]["ownership"] = json!({ "ownerAliases": ["team/nas"] })
    });
    reconcile(&fixture).await;
    let (_, job) = run(&fixture.server).expect("a Job");
    let document =
        &job["spec"]["template"]["metadata"]["annotations"][holdfast_protocol::JOB_SPEC_ANNOTATION];
    let expected = json!([
        "kopiur@kopiur.east.backup.nas",
        "kopiur/east/backup/nas",
        "kopiur@team-nas",
        "team/nas",
        "holdfast@old"
    ]);
    assert!(
        document
            .as_str()
            .unwrap()
            .contains(&format!(r#""takeOver":false,"predecessors":{expected}"#)),
        "{document}"
    );
}

#[tokio::test]
async fn maintenance_schedule_fields_take_effect() {
    let path = snapshot_path("care").replace("/snapshots/", "/maintenances/");
    let slots = async |schedule: Value| {
        let fixture = Fixture::new(10);
        fixture.server.put(
            &path,
            json!({
                "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "Maintenance",
                "metadata": {
                    "name": "care", "namespace": "backup", "uid": "u-care", "generation": 1,
                    "creationTimestamp": Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string(),
                },
                "spec": { "repository": { "name": "nas" }, "schedule": schedule },
            }),
        );
        let key = ObjectKey::new("backup", "care");
        settle(&fixture, async || {
            maintenance::reconcile(&fixture.ctx, &key)
                .await
                .expect("reconcile")
        })
        .await;
        assert!(fixture.server.under(JOBS).is_empty());
        let status = fixture.server.get(&path).unwrap()["status"].clone();
        let at = |effort: &str| status[effort]["nextScheduledAt"].as_str().unwrap().to_owned();
        (at("quick"), at("full"))
    };
    let days = |quick: Value, full: Value| {
        let mut both = json!({ "quick": { "cron": "0 3 1 * *" }, "full": { "cron": "0 4 2 * *" } });
        crate::jobs::pod_fields::merge(&mut both["quick"], &quick);
        crate::jobs::pod_fields::merge(&mut both["full"], &full);
        both
    };
    let (quick, full) = slots(days(json!({}), json!({}))).await;
    assert!(
        quick.ends_with("-01T03:00:00Z") && full.ends_with("-02T04:00:00Z"),
        "{quick} {full}"
    );
    let (quick, full) = slots(days(json!({ "jitter": "24h" }), json!({}))).await;
    assert!(
        !quick.ends_with("-01T03:00:00Z") && full.ends_with("-02T04:00:00Z"),
        "{quick} {full}"
    );
    let (quick, full) = slots(days(json!({}), json!({ "jitter": "24h" }))).await;
    assert!(
        quick.ends_with("-01T03:00:00Z") && !full.ends_with("-02T04:00:00Z"),
        "{quick} {full}"
    );
    let mut there = days(json!({}), json!({}));
    there["timezone"] = json!("Asia/Kolkata");
    let (quick, full) = slots(there).await;
    assert!(
        quick.ends_with("T21:30:00Z") && full.ends_with("T22:30:00Z"),
        "{quick} {full}"
    );
}

#[tokio::test]
async fn maintenance_uses_referenced_repository() {
    let path = snapshot_path("care").replace("/snapshots/", "/maintenances/");
    for (repository, runs) in [
        (json!({ "name": "nas" }), 1),
        (json!({ "name": "other" }), 0),
        (json!({ "name": "nas", "namespace": "elsewhere" }), 0),
        (json!({ "name": "nas", "kind": "ClusterRepository" }), 0),
    ] {
        let fixture = Fixture::new(10);
        fixture.server.put(
            &path,
            json!({
                "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "Maintenance",
                "metadata": {
                    "name": "care", "namespace": "backup", "uid": "u-care", "generation": 1,
                    "creationTimestamp": "2026-01-01T00:00:00Z",
                    "annotations": { "kopiur.home-operations.com/run-requested": "2026-01-31T12:00:00Z" },
                },
                "spec": { "repository": repository },
            }),
        );
        let key = ObjectKey::new("backup", "care");
        settle(&fixture, async || {
            maintenance::reconcile(&fixture.ctx, &key)
                .await
                .expect("reconcile")
        })
        .await;
        assert_eq!(fixture.server.under(JOBS).len(), runs, "{repository}");
    }
}
