//! Tests that Holdfast pauses while another operator manages the same API group.

use crate::fixture::{Fixture, JOBS, repository_path, settle, snapshot_path};
use crate::runtime::tenant_faults::set_manager;
use axum::http::Method;
use holdfast_operator::controllers;
use holdfast_operator::purge::gc::collect_garbage;
use holdfast_runtime::foreign::Foreign;
use jiff::{SignedDuration, Timestamp};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

impl Fixture {
    pub fn foreign_lease_renewed(&self, at: Timestamp) {
        seen(&self.ctx.foreign, at);
    }
}

fn appears(foreign: &Foreign) {
    seen(foreign, Timestamp::now());
}

fn seen(foreign: &Foreign, at: Timestamp) {
    let lease = serde_json::from_value(lease("kopiur-system", at)).unwrap();
    foreign.observe_leases(&[lease], Timestamp::now(), std::time::Instant::now());
}

pub fn lease(namespace: &str, renewed: Timestamp) -> serde_json::Value {
    json!({
        "apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
        "metadata": { "name": "kopiur-leader", "namespace": namespace },
        "spec": { "holderIdentity": "x", "leaseDurationSeconds": 2_000_000_000, "renewTime": renewed },
    })
}

#[tokio::test]
async fn other_operator_blocks_deletions_and_is_reported_once() {
    let fixture = Fixture::new(2);
    for name in ["a", "b", "c"] {
        fixture.snapshot(name, json!({}));
    }
    fixture.server.edit(&snapshot_path("c"), |s| {
        s["metadata"]["annotations"]["kopiur.home-operations.com/skip-snapshot-cleanup"] = json!("");
    });
    fixture.foreign_lease_renewed(Timestamp::now());
    settle(&fixture, async || fixture.reconcile().await).await;
    assert!(fixture.server.writes(&Method::POST, JOBS).is_empty());
    assert!(
        fixture.server.writes(&Method::POST, "/leases").is_empty(),
        "no lock either"
    );
    assert!(
        fixture.server.get(&snapshot_path("c")).is_some(),
        "even a skipped Snapshot keeps its finalizer"
    );
    let repository = fixture.server.get(&repository_path()).unwrap();
    assert!(repository["status"]["deletionProtection"].is_null());
    for name in ["a", "b", "c"] {
        let snapshot = fixture.server.get(&snapshot_path(name)).unwrap();
        let (status, reason, message) = fixture.condition(&snapshot, "DeletionBlocked");
        assert_eq!(
            (status.as_str(), reason.as_str()),
            ("True", "ConflictingOperator")
        );
        assert!(message.contains("kopiur"), "{message}");
        let path = format!("snapshots/{name}/status");
        assert_eq!(
            fixture.server.writes(&Method::PATCH, &path).len(),
            1,
            "no write loop with the other operator"
        );
    }
}

#[tokio::test]
async fn deletions_resume_after_other_lease_expires() {
    let fixture = Fixture::new(10);
    fixture.snapshot("a", json!({}));
    fixture.foreign_lease_renewed(Timestamp::now() - SignedDuration::from_mins(11));
    fixture.reconcile().await;
    assert!(fixture.job().is_some(), "an expired Lease is ignored");
}

impl Fixture {
    /// Creates work for every controller except deletion.
    pub fn work_for_all(&self) {
        self.run("waits");
        let policy = snapshot_path("p").replace("/snapshots/", "/snapshotpolicies/");
        self.server
            .edit(&policy, |p| p["spec"]["retention"] = json!({ "keepLatest": 1 }));
        for (name, day) in [("old", 1), ("new", 2)] {
            self.snapshot(name, json!({}));
            self.server.edit(&snapshot_path(name), |s| {
                s["metadata"].as_object_mut().unwrap().remove("deletionTimestamp");
                s["status"]["timing"] = json!({ "endTime": format!("2026-01-0{day}T00:00:00Z") });
            });
        }
        self.schedule("nightly", "sched");
        self.server.put(
            &snapshot_path("r").replace("/snapshots/", "/restores/"),
            json!({
                "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "Restore",
                "metadata": { "name": "r", "namespace": "backup", "uid": "restore", "generation": 1 },
                "spec": { "source": { "snapshotRef": { "name": "new" } }, "target": { "pvcRef": { "name": "data" } } },
            }),
        );
    }
}

/// Runs the workers briefly and returns the paths that they wrote.
async fn written(other_operator: bool, contested: Option<(&str, &str)>) -> Vec<String> {
    let fixture = Fixture::new(10);
    fixture.work_for_all();
    if let Some((plural, name)) = contested {
        let path = snapshot_path(name).replace("snapshots", plural);
        fixture.server.edit(&path, |object| {
            set_manager(object, "kopiur-x", &Timestamp::now().to_string())
        });
    }
    if other_operator {
        fixture.foreign_lease_renewed(Timestamp::now());
    }
    let server = fixture.server;
    let ctx = Arc::new(fixture.ctx);
    let end = CancellationToken::new();
    ctx.queues.add(ctx.cache.everything());
    let mut workers = controllers::start(&ctx, &end);
    // Long enough for each kind to have its turn.
    let paths = || {
        let methods = [Method::POST, Method::PATCH, Method::PUT, Method::DELETE];
        let all = methods.iter().flat_map(|method| server.writes(method, ""));
        all.map(|w| w.path).collect::<Vec<_>>()
    };
    for _ in 0..if other_operator || contested.is_some() {
        15
    } else {
        100
    } {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let written_paths = paths();
        let had_a_turn = |kind: &str| {
            written_paths
                .iter()
                .any(|path| path.contains(&format!("/{kind}/")))
        };
        if KINDS.iter().all(|kind| had_a_turn(kind)) {
            break;
        }
    }
    end.cancel();
    workers.join_workers().await.unwrap();
    paths()
}

const KINDS: [&str; 5] = [
    "repositories",
    "snapshotpolicies",
    "snapshotschedules",
    "snapshots",
    "restores",
];

#[tokio::test(start_paused = true)]
async fn foreign_lease_pauses_every_controller_except_restore() {
    let alone = written(false, None).await;
    for kind in KINDS {
        assert!(
            alone.iter().any(|path| path.contains(&format!("/{kind}/"))),
            "{kind} has work: {alone:?}"
        );
    }
    let paused = written(true, None).await;
    let is_restore = |path: &String| path.contains("/restores/");
    assert!(paused.iter().any(is_restore), "{paused:?}");
    assert!(
        paused
            .iter()
            .all(|path| is_restore(path) || path.contains("/events")),
        "{paused:?}"
    );
    assert_eq!(written(true, Some(("restores", "r"))).await, Vec::<String>::new());
}

#[tokio::test(start_paused = true)]
async fn foreign_field_manager_pauses_only_that_object() {
    let paths = written(false, Some(("snapshotschedules", "nightly"))).await;
    for kind in KINDS {
        let wrote = paths.iter().any(|path| path.contains(&format!("/{kind}/")));
        assert_eq!(wrote, kind != "snapshotschedules", "{kind}: {paths:?}");
    }
}

/// The other operator may still need the leftovers.
#[tokio::test]
async fn other_operator_pauses_garbage_collection() {
    let journal = "/api/v1/namespaces/holdfast-system/configmaps/old";
    for other_operator in [true, false] {
        let fixture = Fixture::new(10);
        let written = (Timestamp::now() - SignedDuration::from_hours(30)).to_string();
        fixture.server.put(
            journal,
            json!({
                "apiVersion": "v1", "kind": "ConfigMap",
                "metadata": {
                    "name": "old", "namespace": "holdfast-system", "uid": "old",
                    "labels": { "kopiur.home-operations.com/record-kind": "batch" },
                    "annotations": { "kopiur.home-operations.com/written-at": written },
                },
            }),
        );
        if other_operator {
            fixture.foreign_lease_renewed(Timestamp::now());
        }
        collect_garbage(&fixture.ctx, Timestamp::now()).await.unwrap();
        assert_eq!(fixture.server.get(journal).is_some(), other_operator);
    }
}

#[tokio::test]
async fn other_operator_stops_running_prune() {
    let fixture = Fixture::new(10_000);
    fixture.run("any");
    fixture.server.remove(&snapshot_path("any"));
    let policy = snapshot_path("p").replace("/snapshots/", "/snapshotpolicies/");
    fixture.server.edit(&policy, |p| {
        p["metadata"]["finalizers"] = json!(["kopiur.home-operations.com/policy-cleanup"]);
        p["spec"]["retention"] = json!({ "keepLatest": 1 });
    });
    for n in 0..120 {
        let name = format!("s{n:03}");
        fixture.snapshot(&name, json!({}));
        fixture.server.edit(&snapshot_path(&name), |s| {
            s["metadata"].as_object_mut().unwrap().remove("deletionTimestamp");
            s["status"]["timing"] =
                json!({ "endTime": (Timestamp::now() - SignedDuration::from_hours(200 - n)).to_string() });
        });
    }
    let foreign = fixture.ctx.foreign.clone();
    let mut stamps = 0;
    fixture.server.on_write(move |write, _| {
        stamps += usize::from(write.method == Method::PATCH && write.path.contains("/snapshots/"));
        if stamps == 10 {
            appears(&foreign);
        }
        None
    });
    let key = holdfast_operator::cache::keys::ObjectKey::new("backup", "p");
    let _ = holdfast_operator::retention::reconcile(&fixture.ctx, &key).await;
    let annotated = fixture.server.writes(&Method::PATCH, "/snapshots/").len();
    assert_eq!(annotated, 50, "presence is rechecked every 50 prunes");
}
