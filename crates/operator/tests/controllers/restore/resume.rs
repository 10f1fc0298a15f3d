//! Tests that an interrupted restore continues on its volume, and only while no other pod can have used that volume.

use super::new_pvc::{PRIME, bind, provision, restoring};
use crate::backup::csi::put;
use crate::fixture::{Fixture, JOBS};
use crate::jobs::pod_fields::{restore_path, work};
use crate::periodic::advance_clock;
use holdfast_api::names;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

const PODS: &str = "/api/v1/namespaces/backup/pods";

/// The ways in which a Job ends without having restored the files.
#[derive(Debug, Clone, Copy)]
enum End {
    Outage,
    Eviction,
    NodePressure,
    NodeRestart,
    Stall,
    OutOfMemory,
    Damage,
}

fn restore(fixture: &Fixture) -> Value {
    fixture.server.get(&restore_path()).unwrap()
}

fn current_job(fixture: &Fixture) -> Option<(String, Value)> {
    let path = format!("{JOBS}/{}", restore(fixture)["status"]["job"]["name"].as_str()?);
    Some((path.clone(), fixture.server.get(&path)?))
}

async fn end_job(fixture: &Fixture, end: End) {
    let (job, _) = current_job(fixture).unwrap();
    let failure = |class| json!({ "version": 1, "error": { "class": class, "message": "from the mover" }, "result": "none" });
    let message = match end {
        End::Outage => failure("BackendUnreachable").to_string(),
        End::Stall => failure("Stalled").to_string(),
        End::Damage => failure("SnapshotsDamaged").to_string(),
        End::Eviction | End::NodePressure | End::NodeRestart | End::OutOfMemory => String::new(),
    };
    fixture.end(&job, &message, false);
    let pod = format!("{}-x", job.replace(JOBS, PODS));
    let exit = |code, reason| {
        fixture.server.edit(&pod, |pod| {
            pod["status"]["containerStatuses"][0]["state"] =
                json!({ "terminated": { "exitCode": code, "reason": reason } });
        });
    };
    match end {
        End::Outage | End::Stall | End::Damage => {}
        End::Eviction => fixture.server.remove(&pod),
        End::NodePressure => fixture.server.edit(&pod, |pod| {
            pod["status"]["reason"] = json!("Evicted");
            pod["status"]["conditions"] = json!([{ "type": "DisruptionTarget", "status": "True" }]);
        }),
        End::NodeRestart => exit(255, "Unknown"),
        End::OutOfMemory => exit(137, "OOMKilled"),
    }
    fixture.reconcile_restore().await;
}

async fn after_backoff(fixture: &mut Fixture) -> Option<(String, Value)> {
    advance_clock(fixture, 3);
    fixture.reconcile_restore().await;
    current_job(fixture)
}

async fn succeed(fixture: &Fixture) {
    let restored = json!({ "restored": { "snapshot_id": "s1", "files": 1, "bytes": 1 } });
    let outcome = json!({ "version": 1, "result": { "restore": restored } });
    fixture.end(&current_job(fixture).unwrap().0, &outcome.to_string(), true);
    fixture.reconcile_restore().await;
}

async fn rolling_back() -> (Fixture, Value) {
    let fixture = Fixture::new(10);
    fixture.restore_of(
        json!({ "options": { "enableFileDeletion": true }, "failurePolicy": { "backoffLimit": 0 } }),
    );
    let job = fixture.writing_job().await;
    fixture.reconcile_restore().await;
    (fixture, job)
}

fn item(job: &Value) -> Value {
    work(job)["operation"]["restore"]["item"].take()
}

const INTERRUPTIONS: [(End, &str, &str); 6] = [
    (End::Outage, "BackendUnreachable", "from the mover"),
    (End::Eviction, "JobInterrupted", "evicted"),
    (End::NodePressure, "JobInterrupted", "evicted"),
    (End::NodeRestart, "JobInterrupted", "was stopped"),
    (End::Stall, "JobStalled", "from the mover"),
    (End::OutOfMemory, "JobInterrupted", "OOMKilled"),
];

#[tokio::test]
async fn rollback_finishes_after_every_kind_of_interruption() {
    let (mut fixture, first) = rolling_back().await;
    assert_eq!(item(&first)["exclusive"], true);
    let start = restore(&fixture)["status"]["timing"].take();
    for (end, reason, cause) in INTERRUPTIONS {
        end_job(&fixture, end).await;
        let waiting = restore(&fixture);
        fixture.assert_cause(&waiting, "Ready", reason, cause);
        assert_eq!(waiting["status"]["phase"], "Restoring");
        assert_eq!(
            waiting["status"]["timing"], start,
            "the admission policy keeps pods out"
        );
        assert!(current_job(&fixture).is_none(), "{end:?} has a backoff");
        let (_, next) = after_backoff(&mut fixture).await.unwrap();
        assert_eq!(item(&next), item(&first));
    }
    succeed(&fixture).await;
    assert_eq!(restore(&fixture)["status"]["phase"], "Completed");
}

#[tokio::test]
async fn new_pvc_continues_on_its_volume_after_every_kind_of_interruption() {
    let mut fixture = restoring("new", json!({}));
    let first = fixture.writing_job().await;
    let reservation = provision(&fixture, "v").await;
    let prime = fixture.server.get(PRIME).unwrap();
    let is_kept = |fixture: &Fixture| {
        let owner = fixture.server.get(&format!("{JOBS}/back-restore"));
        owner.is_some_and(|job| {
            job["metadata"]["deletionTimestamp"].is_null() && job["spec"]["ttlSecondsAfterFinished"].is_null()
        })
    };
    assert_eq!(
        prime["metadata"]["ownerReferences"][0]["uid"],
        first["metadata"]["uid"]
    );
    for (end, reason, cause) in INTERRUPTIONS {
        end_job(&fixture, end).await;
        fixture.assert_cause(&restore(&fixture), "Ready", reason, cause);
        let (_, next) = after_backoff(&mut fixture).await.unwrap();
        let volumes = |job: &Value| job["spec"]["template"]["spec"]["volumes"].clone();
        assert_eq!((volumes(&next), item(&next)), (volumes(&first), item(&first)));
        assert!(is_kept(&fixture), "{end:?}");
    }
    succeed(&fixture).await;
    bind(&fixture).await;
    assert_eq!(restore(&fixture)["status"]["phase"], "Completed");
    let volume = fixture.server.get("/api/v1/persistentvolumes/v").unwrap();
    assert_eq!(volume["spec"]["claimRef"]["uid"], reservation["metadata"]["uid"]);
    assert!(!is_kept(&fixture));
}

#[tokio::test]
async fn third_out_of_memory_kill_fails_the_restore_and_frees_its_volume() {
    let mut fixture = restoring("new", json!({}));
    fixture.writing_job().await;
    provision(&fixture, "v").await;
    for end in [End::OutOfMemory, End::Eviction, End::OutOfMemory] {
        end_job(&fixture, end).await;
        after_backoff(&mut fixture).await.unwrap();
    }
    end_job(&fixture, End::OutOfMemory).await;
    fixture.assert_cause(&restore(&fixture), "Stalled", "OperationFailed", "limits.memory");
    assert!(fixture.server.get(&format!("{JOBS}/back-restore")).is_none());
}

#[tokio::test]
async fn failure_that_a_retry_cannot_fix_is_final() {
    let (fixture, _) = rolling_back().await;
    end_job(&fixture, End::Damage).await;
    fixture.assert_cause(&restore(&fixture), "Stalled", "OperationFailed", "from the mover");
    let repository = fixture.server.get(&crate::fixture::repository_path()).unwrap();
    assert_eq!(fixture.condition(&repository, "DamageFound").0, "True");
}

#[tokio::test]
async fn target_is_unchanged_only_if_the_mover_never_opened_the_repository() {
    for (opened, is_unchanged) in [(None, true), (Some("other"), true), (Some("id"), false)] {
        let (fixture, _) = rolling_back().await;
        let error = json!({ "class": "RepositoryReplaced", "message": "replaced" });
        let outcome = json!({ "version": 1, "uniqueId": opened, "error": error, "result": "none" });
        fixture.end(&current_job(&fixture).unwrap().0, &outcome.to_string(), false);
        fixture.reconcile_restore().await;
        let status = restore(&fixture)["status"].take();
        assert_eq!(status["phase"], "Failed");
        assert_eq!(status["targetUnchanged"] == true, is_unchanged, "{opened:?}");
    }
}

#[tokio::test]
async fn evicted_restore_of_paths_in_use_is_not_repeated() {
    let fixture = Fixture::new(10);
    fixture.restore_of(json!({ "selection": { "paths": ["a"] }, "options": { "overwriteFiles": true } }));
    assert_ne!(item(&fixture.writing_job().await)["exclusive"], true);
    end_job(&fixture, End::Eviction).await;
    assert_eq!(restore(&fixture)["status"]["phase"], "Failed");
}

#[tokio::test]
async fn next_attempt_waits_for_the_previous_pod_to_end() {
    for is_job_deleted in [false, true] {
        let (mut fixture, _) = rolling_back().await;
        let labels = json!({ names::OP_LABEL: names::OP_RESTORE, names::OWNER_UID_LABEL: "r-uid" });
        let pod =
            json!({ "metadata": { "name": "old", "labels": labels }, "status": { "phase": "Running" } });
        fixture.server.put(&format!("{PODS}/old"), pod);
        if is_job_deleted {
            fixture.server.remove(&current_job(&fixture).unwrap().0);
        } else {
            end_job(&fixture, End::Stall).await;
        }
        assert!(after_backoff(&mut fixture).await.is_none());
        fixture.assert_cause(&restore(&fixture), "Ready", "JobInterrupted", "pod old");
        fixture.server.remove(&format!("{PODS}/old"));
        assert!(after_backoff(&mut fixture).await.is_some());
    }
}

#[tokio::test]
async fn pod_that_used_the_volume_between_attempts_fails_the_restore() {
    for (phase, minutes, resumes) in [
        ("Running", 1, false),
        ("Succeeded", 1, false),
        ("Succeeded", -1, true),
    ] {
        let (mut fixture, _) = rolling_back().await;
        end_job(&fixture, End::Outage).await;
        let volume = json!({ "name": "v", "persistentVolumeClaim": { "claimName": "data" } });
        let pod = json!({ "spec": { "containers": [], "volumes": [volume] }, "status": { "phase": phase } });
        put(&fixture, PODS, "app", pod);
        let created = Timestamp::now() + SignedDuration::from_mins(minutes);
        fixture.server.set_created(&format!("{PODS}/app"), created);
        assert_eq!(after_backoff(&mut fixture).await.is_some(), resumes, "{phase}");
        if !resumes {
            fixture.assert_cause(&restore(&fixture), "Stalled", "OperationFailed", "Pod app");
        }
    }
}

#[tokio::test]
async fn pvc_that_was_replaced_between_attempts_is_not_written() {
    let (mut fixture, _) = rolling_back().await;
    end_job(&fixture, End::Outage).await;
    let pvc = "/api/v1/namespaces/backup/persistentvolumeclaims/data";
    fixture.server.remove(pvc);
    fixture.server.put(
        pvc,
        json!({ "metadata": { "name": "data", "uid": "other" }, "spec": {} }),
    );
    assert!(after_backoff(&mut fixture).await.is_none());
    fixture.assert_cause(&restore(&fixture), "Stalled", "OperationFailed", "was replaced");
}

#[tokio::test]
async fn restore_into_an_existing_pvc_never_waits_for_a_volume_to_be_bound() {
    let fixture = Fixture::new(10);
    fixture.restore_of(json!({ "selection": { "paths": ["a"] } }));
    fixture.writing_job().await;
    succeed(&fixture).await;
    assert_eq!(restore(&fixture)["status"]["phase"], "Completed");
    let writes = format!(
        "{:?}",
        fixture.server.writes(&axum::http::Method::PATCH, "/restores/")
    );
    assert!(
        writes.contains("RestoreSucceeded") && !writes.contains("WaitingForVolume"),
        "{writes}"
    );
}
