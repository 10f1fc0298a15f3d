//! Tests that backups interrupted by a repository outage are retried.

use crate::fixture::{Fixture, JOBS, repository_path, snapshot_path};
use axum::http::StatusCode;
use holdfast_api::names::REVERIFY_REQUESTED_AT;
use serde_json::{Value, json};

impl Fixture {
    /// Fails the backup Job with BackendUnreachable.
    async fn interrupt_backup(&self, name: &str) {
        self.fail_backup(name, "BackendUnreachable").await;
    }

    async fn fail_backup(&self, name: &str, class: &str) {
        self.runs(name).await;
        let job = format!("{JOBS}/{name}");
        assert!(self.server.get(&job).is_some(), "{name} has begun");
        let error = json!({ "class": class, "message": "no route to nas." });
        let message = json!({ "version": 1, "error": error, "result": "none" });
        self.end(&job, &message.to_string(), false);
        self.reconcile_snapshot(name).await;
    }

    fn set_reachable(&self, reachable: bool) {
        let (status, reason) = if reachable {
            ("True", "Reachable")
        } else {
            ("False", "BackendUnreachable")
        };
        self.server.edit(&repository_path(), |r| {
            r["status"]["conditions"] = json!([{
                "type": "BackendReachable", "status": status, "reason": reason, "message": "",
                "lastTransitionTime": "2026-01-01T00:00:00Z",
            }]);
        });
    }

    fn expire_retry_backoff(&self, name: &str) {
        self.server.edit(&snapshot_path(name), |s| {
            s["status"]["interrupted"]["nextAttemptAt"] = json!("2026-01-01T00:00:00Z");
        });
    }

    fn status_of(&self, name: &str) -> Value {
        self.server.get(&snapshot_path(name)).unwrap()["status"].clone()
    }

    fn reason_of(&self, name: &str) -> String {
        let snapshot = self.server.get(&snapshot_path(name)).unwrap();
        self.condition(&snapshot, "Ready").1
    }
}

#[tokio::test]
async fn emptied_repository_is_probed_although_its_status_has_just_changed() {
    let fixture = Fixture::new(10);
    fixture.run("nightly");
    fixture.server.on_write(|write, _| {
        let is_versioned = write.body["metadata"]["resourceVersion"].is_string();
        (write.path == repository_path() && is_versioned).then_some(StatusCode::CONFLICT)
    });
    fixture.fail_backup("nightly", "RepositoryNotInitialized").await;
    let repository = fixture.server.get(&repository_path()).unwrap();
    assert!(repository["metadata"]["annotations"][REVERIFY_REQUESTED_AT].is_string());
}

#[tokio::test]
async fn interrupted_backup_is_retried_after_outage() {
    let fixture = Fixture::new(10);
    fixture.run("nightly");
    fixture.interrupt_backup("nightly").await;
    let status = fixture.status_of("nightly");
    assert_eq!(status["phase"], "Pending", "{status}");
    assert_eq!(status["interrupted"]["attempts"], 1);
    assert_eq!(fixture.reason_of("nightly"), "BackendUnreachable");
    let requested = fixture.server.get(&repository_path()).unwrap();
    let requested = &requested["metadata"]["annotations"][REVERIFY_REQUESTED_AT];
    assert!(requested.is_string(), "a probe is requested");

    fixture.runs("nightly").await;
    assert!(
        fixture.job_of("nightly").is_none(),
        "its Job is gone, and there is no other yet"
    );
    assert_eq!(
        fixture.status_of("nightly")["interrupted"]["attempts"],
        1,
        "counted once"
    );

    fixture.expire_retry_backoff("nightly");
    fixture.set_reachable(false);
    fixture.runs("nightly").await;
    assert!(
        fixture.job_of("nightly").is_none(),
        "no retries during the outage"
    );
    assert_eq!(fixture.reason_of("nightly"), "BackendUnreachable");

    fixture.set_reachable(true);
    fixture.runs("nightly").await;
    fixture.complete_backup("nightly").await;
    let status = fixture.status_of("nightly");
    assert_eq!(status["phase"], "Succeeded", "{status}");
    assert!(status["interrupted"].is_null(), "{status}");
}

#[tokio::test]
async fn backup_fails_after_four_interruptions() {
    let fixture = Fixture::new(10);
    fixture.run("full");
    fixture.set_reachable(true);
    for attempt in 1..=3 {
        fixture.interrupt_backup("full").await;
        assert_eq!(fixture.status_of("full")["interrupted"]["attempts"], attempt);
        fixture.reconcile_snapshot("full").await;
        fixture.expire_retry_backoff("full");
    }
    assert_eq!(
        fixture.events_with_reason("BackendUnreachable").len(),
        1,
        "one event"
    );
    fixture.interrupt_backup("full").await;
    let status = fixture.status_of("full");
    assert_eq!(status["phase"], "Failed", "{status}");
    assert_eq!(status["failure"]["kopiaErrorClass"], "BackendUnreachable");
    assert!(status["interrupted"].is_null(), "{status}");
    assert_eq!(
        fixture.events_with_reason("BackendUnreachable").len(),
        2,
        "a second event reports the failure"
    );
    fixture.runs("full").await;
    assert!(fixture.job_of("full").is_some(), "the Job is kept for its log");
}

#[tokio::test]
async fn alert_only_probe_does_not_block_retry() {
    let fixture = Fixture::new(10);
    fixture.server.edit(&repository_path(), |r| {
        r["spec"]["health"] = json!({ "probe": { "onFailure": "Alert" } });
    });
    fixture.run("nightly");
    fixture.interrupt_backup("nightly").await;
    fixture.reconcile_snapshot("nightly").await;
    fixture.expire_retry_backoff("nightly");
    fixture.set_reachable(false);
    fixture.runs("nightly").await;
    assert!(fixture.job_of("nightly").is_some());
}

#[tokio::test]
async fn rejected_credentials_are_retried_but_unreadable_source_fails() {
    let fixture = Fixture::new(10);
    for (name, class, phase) in [
        ("keys", "CredentialsRefused", "Pending"),
        ("source", "SourceUnreadable", "Failed"),
    ] {
        fixture.run(name);
        fixture.fail_backup(name, class).await;
        assert_eq!(fixture.status_of(name)["phase"], phase, "{class}");
    }
    assert_eq!(fixture.reason_of("keys"), "CredentialsRefused");
}

#[tokio::test]
async fn deleted_file_is_retried_without_blaming_the_repository() {
    let fixture = Fixture::new(10);
    fixture.run("first");

    fixture.fail_backup("first", "SourceChanged").await;

    assert_eq!(fixture.status_of("first")["phase"], "Pending");
    assert_eq!(fixture.reason_of("first"), "JobInterrupted");
    let repository = fixture.server.get(&repository_path()).unwrap();
    assert!(repository["metadata"]["annotations"][REVERIFY_REQUESTED_AT].is_null());
}

#[tokio::test]
async fn terminating_snapshot_is_not_retried() {
    let fixture = Fixture::new(10);
    fixture.run("gone");
    fixture.runs("gone").await;
    fixture.server.edit(&snapshot_path("gone"), |s| {
        s["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
    });
    fixture.interrupt_backup("gone").await;
    assert!(fixture.status_of("gone")["interrupted"].is_null());
}
