//! A repository object from its first connection on: what is recorded of it, and when it is listed.

use crate::story::{JOBS, Story, repository_path};
use axum::http::{Method, StatusCode};
use holdfast_operator::cache::keys::RepositoryKey;
use holdfast_operator::context::Endpoint;
use holdfast_operator::controllers::repository;
use serde_json::{Value, json};

const LONG_AGO: &str = "2026-01-01T00:00:00Z";

impl Story {
    async fn repository_pass(&self) {
        let key = RepositoryKey::Repository {
            namespace: "backup".to_owned(),
            name: "nas".to_owned(),
        };
        repository::reconcile(&self.ctx, &key).await.unwrap();
    }

    fn nas(&self) -> Value {
        self.server.get(&repository_path()).unwrap()
    }

    /// The Job that connects, until it is removed.
    fn connecting(&self) -> Option<Value> {
        self.server.get(&format!("{JOBS}/nas-bootstrap"))
    }

    fn listings_begun(&self) -> usize {
        let jobs = self.server.writes(&Method::POST, JOBS);
        jobs.iter()
            .filter(|job| job.body["metadata"]["name"] == "nas-list")
            .count()
    }

    async fn connects(&self) {
        self.connects_and_says(json!({ "created": false, "snapshots": 0 }))
            .await;
    }

    async fn connects_and_says(&self, said: Value) {
        self.repository_pass().await;
        let message = json!({ "version": 1, "uniqueId": "id", "result": { "bootstrapped": said } });
        self.end(&format!("{JOBS}/nas-bootstrap"), &message.to_string(), true);
        self.repository_pass().await;
        assert_eq!(self.nas()["status"]["phase"], "Ready", "{}", self.nas()["status"]);
    }
}

#[tokio::test]
async fn a_connection_that_was_cut_off_is_given_longer_and_so_are_deletions_after_it() {
    let story = Story::new(10);
    story.server.edit(&repository_path(), |r| r["status"] = json!({}));
    for seconds in [120, 240, 480] {
        story.repository_pass().await;
        let job = story.connecting().expect("it connects");
        assert_eq!(job["spec"]["activeDeadlineSeconds"], seconds);
        story.server.edit(&format!("{JOBS}/nas-bootstrap"), |job| {
            let why = json!({ "type": "Failed", "status": "True", "reason": "DeadlineExceeded" });
            job["status"] = json!({ "conditions": [why] });
        });
        story.repository_pass().await;
        assert!(story.connecting().is_none(), "removed");
        let connection = &story.nas()["status"]["connection"];
        assert_eq!(connection["deadlineSeconds"], seconds * 2, "{connection}");
        story.server.edit(&repository_path(), |r| {
            r["status"]["connection"]["nextAttemptAt"] = json!(LONG_AGO);
        });
    }
    story.connects().await;

    story.snapshot("a", json!({}));
    story.reconcile().await;
    let (_, job) = story.job().expect("a delete Job");
    assert_eq!(
        job["spec"]["activeDeadlineSeconds"],
        601 + 960 - 120,
        "it connects as slowly"
    );
}

/// The kubelet says `ContainerCreating` of both.
#[tokio::test]
async fn a_node_that_pulls_the_image_is_slow_and_one_that_cannot_mount_the_volume_is_not() {
    for (told, away) in [("FailedMount", true), ("Pulling", false)] {
        let story = Story::new(10);
        story.repository_pass().await;
        let path = format!("{JOBS}/nas-bootstrap");
        story
            .server
            .edit(&path, |job| job["status"] = json!({ "active": 1 }));
        let uid = story.connecting().expect("it connects")["metadata"]["uid"].clone();
        let creating = json!({ "waiting": { "reason": "ContainerCreating" } });
        story.server.put(
            "/api/v1/namespaces/backup/pods/nas-bootstrap-x",
            json!({
                "metadata": {
                    "name": "nas-bootstrap-x", "namespace": "backup", "uid": "of-pod",
                    "labels": { "batch.kubernetes.io/controller-uid": uid },
                    "ownerReferences": [{ "apiVersion": "batch/v1", "kind": "Job", "name": "nas-bootstrap", "uid": uid, "controller": true }],
                },
                "status": { "phase": "Pending", "containerStatuses": [{
                    "name": "mover", "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": creating,
                }] },
            }),
        );
        story.server.put(
            "/api/v1/namespaces/backup/events/nas-bootstrap-x.1",
            json!({
                "metadata": { "name": "nas-bootstrap-x.1", "namespace": "backup" },
                "involvedObject": { "kind": "Pod", "name": "nas-bootstrap-x", "uid": "of-pod" }, "reason": told,
            }),
        );
        let nearly_over = jiff::Timestamp::now() - jiff::SignedDuration::from_secs(110);
        story.server.set_created(&path, nearly_over);
        story.repository_pass().await;
        // Left to its deadline, it is given more time.
        assert_eq!(story.connecting().is_none(), away, "{told}");
        let reason = &story.nas()["status"]["conditions"][0]["reason"];
        assert_eq!(reason == "BackendUnreachable", away, "{told}: {reason}");
    }
}

#[tokio::test]
async fn a_refusal_stands_until_a_connection_is_made() {
    for probe in [json!({}), json!({ "onFailure": "Alert" })] {
        let story = Story::new(10);
        let spec = json!({ "probe": probe });
        story
            .server
            .edit(&repository_path(), |r| r["spec"]["health"] = spec);
        story.connects().await;
        let due = || {
            story.server.edit(&repository_path(), |r| {
                r["status"]["health"]["lastProbeAt"] = json!(LONG_AGO);
                r["status"]["connection"]["nextAttemptAt"] = json!(LONG_AGO);
            });
        };
        let refused = |when: &str| {
            let status = story.nas()["status"].take();
            assert_eq!(status["phase"], "Failed", "{when}: {status}");
            let (_, reason, message) = story.condition(&story.nas(), "Ready");
            assert_eq!(
                (reason.as_str(), message.as_str()),
                ("InvalidPassword", "no"),
                "{when}"
            );
        };
        due();
        story.repository_pass().await;
        let error = json!({ "class": "InvalidPassword", "message": "no" });
        let message = json!({ "version": 1, "error": error, "result": "none" });
        story.end(&format!("{JOBS}/nas-bootstrap"), &message.to_string(), false);
        story.repository_pass().await;
        refused("at once");
        for _ in 0..2 {
            due();
            story.repository_pass().await;
            story.server.edit(&format!("{JOBS}/nas-bootstrap"), |job| {
                let why = json!({ "type": "Failed", "status": "True", "reason": "DeadlineExceeded" });
                job["status"] = json!({ "conditions": [why] });
            });
            story.repository_pass().await;
            refused("after a probe without an answer");
            story.repository_pass().await;
            refused("while it waits for the next one");
        }
        due();
        story
            .server
            .on_write(|write, _| (write.method == Method::POST).then_some(StatusCode::FORBIDDEN));
        story.repository_pass().await;
        story.server.on_write(|_, _| None);
        for _ in 0..2 {
            story.repository_pass().await;
            let (_, reason, message) = story.condition(&story.nas(), "Ready");
            assert_eq!(reason, "InvalidPassword", "after a Job that was not taken");
            assert!(message.contains("Cannot create Job"), "{message}");
        }
        story.connects().await;
    }
}

#[tokio::test]
async fn what_a_connection_finds_beside_it_is_said_on_the_repository() {
    let story = Story::new(10);
    story.server.edit(&repository_path(), |r| r["status"] = json!({}));
    let said = json!({
        "created": false, "snapshots": 0, "parametersRefused": "too short",
        "expiring": { "sources": 1, "first": "wiki@apps:/data" },
    });
    story.connects_and_says(said).await;
    let nas = story.nas();
    let conditions = nas["status"]["conditions"].as_array().unwrap();
    for (kind, word) in [("ParametersRefused", "too short"), ("OwnRetention", "wiki@apps")] {
        let found = conditions.iter().find(|c| c["type"] == kind).expect(kind);
        assert_eq!(found["status"], "True");
        assert!(found["message"].as_str().unwrap().contains(word), "{found}");
    }
}

#[tokio::test]
async fn a_repository_is_listed_again_when_its_interval_is_over_and_only_if_asked_to() {
    for (catalog, listed) in [
        (json!(null), 0),
        (json!({ "periodicRefresh": false }), 0),
        (json!({ "periodicRefresh": true }), 1),
        (json!({ "periodicRefresh": true, "refreshInterval": "6h" }), 0),
        (json!({ "periodicRefresh": true, "refreshInterval": "90m" }), 1),
    ] {
        let story = Story::new(10);
        *story.ctx.endpoint.write().unwrap() = Some(Endpoint {
            address: "127.0.0.1:1".to_owned(),
            server_name: "nobody".to_owned(),
            ca: String::new(),
        });
        story
            .server
            .edit(&repository_path(), |r| r["spec"]["catalog"] = catalog.clone());
        story.connects().await;
        let two_hours_ago = jiff::Timestamp::now() - jiff::SignedDuration::from_hours(2);
        story.server.edit(&repository_path(), |r| {
            r["status"]["catalog"] = json!({ "lastRefreshAt": two_hours_ago.to_string() });
        });
        story.repository_pass().await;
        assert_eq!(story.listings_begun(), listed, "{catalog}");
    }
}
