//! Tests mass-deletion protection on a ClusterRepository, where all namespaces share one threshold.

use crate::catalog::reappeared::listed;
use crate::fixture::{Fixture, snapshot_path};
use axum::http::{Method, StatusCode};
use holdfast_operator::cache::views::RepositoryView;
use holdfast_operator::catalog::apply_listing;
use holdfast_operator::repository_state::scan::ScanRequest;
use holdfast_protocol::chunks::ListedSnapshot;
use holdfast_protocol::work::SourceId;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

pub const SHARED: &str = "/apis/kopiur.home-operations.com/v1alpha1/clusterrepositories/shared";
const OPERATOR_JOBS: &str = "/apis/batch/v1/namespaces/holdfast-system/jobs";
const ACK: &str = "kopiur.home-operations.com/allow-mass-deletion";

impl Fixture {
    /// Like [`Fixture::snapshot`] in another namespace.
    pub fn snapshot_in(&self, namespace: &str, name: &str) {
        self.snapshot(name, json!({}));
        let mut snapshot = self.server.get(&snapshot_path(name)).unwrap();
        self.server.remove(&snapshot_path(name));
        snapshot["metadata"]["namespace"] = json!(namespace);
        snapshot["metadata"]["uid"] = json!(format!("u-{namespace}-{name}"));
        self.server.put(&path_in(namespace, name), snapshot);
    }

    fn shared(&self) -> Value {
        self.server.get(SHARED).unwrap()
    }

    fn tenants(&self, deletions: &[(&str, usize)]) {
        for (namespace, count) in deletions {
            self.server.put(
                &format!("/api/v1/namespaces/{namespace}"),
                json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": namespace } }),
            );
            for n in 0..*count {
                let name = format!("s{n}");
                self.snapshot_in(namespace, &name);
                self.server.edit(&path_in(namespace, &name), |s| {
                    s["status"]["resolved"] =
                        json!({ "repository": { "kind": "ClusterRepository", "name": "shared" }, "uniqueId": "id" });
                });
            }
        }
    }

    fn held_in(&self, namespace: &str, name: &str) -> bool {
        let snapshot = self.server.get(&path_in(namespace, name)).unwrap();
        self.condition(&snapshot, "DeletionHeld").0 == "True"
    }

    fn operator_jobs_created(&self) -> usize {
        self.server.writes(&Method::POST, OPERATOR_JOBS).len()
    }
}

fn path_in(namespace: &str, name: &str) -> String {
    snapshot_path(name).replace("/namespaces/backup/", &format!("/namespaces/{namespace}/"))
}

/// A fixture whose only repository is the ClusterRepository `shared`.
pub fn shared(threshold: u32) -> Fixture {
    let fixture = Fixture::new(threshold);
    let mut object = fixture.server.get(&crate::fixture::repository_path()).unwrap();
    fixture.server.remove(&crate::fixture::repository_path());
    object["kind"] = json!("ClusterRepository");
    object["metadata"] = json!({ "name": "shared", "annotations": {} });
    object["spec"]["allowedNamespaces"] = json!({ "all": true });
    object["spec"]["encryption"]["passwordSecretRef"]["namespace"] = json!("holdfast-system");
    fixture.server.put(SHARED, object);
    for (plural, name) in [
        ("secrets", "key"),
        ("persistentvolumeclaims", "store"),
        ("serviceaccounts", "holdfast-mover"),
    ] {
        let from = fixture
            .server
            .get(&format!("/api/v1/namespaces/backup/{plural}/{name}"))
            .unwrap();
        fixture.server.put(
            &format!("/api/v1/namespaces/holdfast-system/{plural}/{name}"),
            from,
        );
    }
    fixture
}

#[tokio::test]
async fn hold_spans_namespaces_and_lists_them() {
    let fixture = shared(4);
    fixture.tenants(&[("one", 3), ("two", 1)]);
    fixture.reconcile().await;
    assert_eq!(fixture.operator_jobs_created(), 0);
    assert!(fixture.held_in("one", "s0") && fixture.held_in("two", "s0"));
    let (status, reason, message) = fixture.condition(&fixture.shared(), "MassDeletionHeld");
    assert_eq!((status.as_str(), reason.as_str()), ("True", "ThresholdExceeded"));
    for part in [
        "one (3), two (1)",
        "kubectl annotate clusterrepository/shared",
        "held for approval since 20",
    ] {
        assert!(message.contains(part), "{part}: {message}");
    }
    assert!(!fixture.shared()["status"]["deletionProtection"]["latestHeldDeletionAt"].is_null());
}

#[tokio::test]
async fn cluster_repository_hold_ends_only_with_valid_acknowledgement() {
    let fixture = shared(3);
    fixture.tenants(&[("one", 2), ("two", 1)]);
    fixture.reconcile().await;
    // Skipping one Snapshot and raising the threshold does not end the hold.
    fixture.server.edit(&path_in("two", "s0"), |s| {
        s["metadata"]["annotations"]["kopiur.home-operations.com/skip-snapshot-cleanup"] = json!("");
    });
    for threshold in [json!(10), Value::Null] {
        fixture.server.edit(SHARED, |r| {
            r["spec"]["deletionProtection"]["threshold"] = threshold
        });
        fixture.reconcile().await;
    }
    assert!(fixture.server.get(&path_in("two", "s0")).is_none());
    assert!(fixture.held_in("one", "s0") && fixture.held_in("one", "s1"));
    // A malformed value is reported once and ignored.
    fixture
        .server
        .edit(SHARED, |r| r["metadata"]["annotations"][ACK] = json!("yes, all"));
    fixture.reconcile().await;
    fixture.reconcile().await;
    let events = fixture.server.writes(&Method::POST, "/events");
    let reported = events
        .iter()
        .filter(|e| e.body["reason"] == "InvalidMassDeletionAck");
    assert_eq!(reported.count(), 1);
    assert_eq!(fixture.operator_jobs_created(), 0);
    assert_eq!(
        fixture.shared()["status"]["deletionProtection"]["invalidAcknowledgement"],
        "yes, all"
    );
    // A valid acknowledgement is recorded before it takes effect.
    let now = (Timestamp::now() - SignedDuration::from_secs(1))
        .strftime("%Y-%m-%dT%H:%M:%SZ")
        .to_string();
    fixture
        .server
        .edit(SHARED, |r| r["metadata"]["annotations"][ACK] = json!(now));
    fixture.reconcile().await;
    assert_eq!(fixture.operator_jobs_created(), 0);
    assert_eq!(
        fixture.shared()["status"]["deletionProtection"]["acknowledgement"]["value"],
        now
    );
    fixture.reconcile().await;
    assert_eq!(fixture.operator_jobs_created(), 1);
}

#[tokio::test]
async fn removed_namespace_neither_deletes_data_nor_causes_a_hold() {
    let fixture = shared(3);
    fixture.tenants(&[("removed", 5), ("two", 1)]);
    fixture.server.edit(SHARED, |r| {
        r["spec"]["allowedNamespaces"] = json!({ "list": ["two"] })
    });
    fixture.reconcile().await;
    let jobs = fixture.server.under(OPERATOR_JOBS);
    let members = jobs
        .iter()
        .map(|(_, job)| &job["metadata"]["annotations"][holdfast_api::names::DELETE_MEMBERS]);
    assert_eq!(members.collect::<Vec<_>>(), ["u-two-s0"]);
    assert!(fixture.server.get(&path_in("removed", "s0")).is_none());
    assert!(fixture.shared()["status"]["deletionProtection"]["latestHeldDeletionAt"].is_null());
}

#[tokio::test]
async fn removal_of_a_namespace_applies_before_the_cache_shows_it() {
    for by_label in [false, true] {
        let fixture = shared(10);
        fixture.tenants(&[("removed", 1), ("two", 1)]);
        for namespace in ["/api/v1/namespaces/removed", "/api/v1/namespaces/two"] {
            fixture.server.edit(namespace, |n| {
                n["metadata"]["labels"] = json!({ "backup": "enabled" })
            });
        }
        fixture.server.edit(SHARED, |r| {
            r["spec"]["allowedNamespaces"] = json!({ "selector": { "matchLabels": { "backup": "enabled" } } })
        });
        if by_label {
            fixture.server.edit_uncached("/api/v1/namespaces/removed", |n| {
                n["metadata"]["labels"] = json!({ "backup": "disabled" })
            });
        } else {
            fixture.server.edit_uncached(SHARED, |r| {
                r["spec"]["allowedNamespaces"] = json!({ "list": ["two"] })
            });
        }
        // Updating the status of the outdated ClusterRepository may conflict.
        let _ = fixture.try_reconcile().await;
        let jobs = fixture.server.under(OPERATOR_JOBS);
        let members = jobs
            .iter()
            .map(|(_, job)| &job["metadata"]["annotations"][holdfast_api::names::DELETE_MEMBERS]);
        assert_eq!(members.collect::<Vec<_>>(), ["u-two-s0"], "by label: {by_label}");
    }
}

#[tokio::test]
async fn threshold_zero_ends_cluster_repository_hold() {
    let fixture = shared(2);
    fixture.tenants(&[("one", 2)]);
    fixture.reconcile().await;
    assert!(fixture.held_in("one", "s0"));
    fixture.server.edit(SHARED, |r| {
        r["spec"]["deletionProtection"]["threshold"] = json!(0)
    });
    fixture.reconcile().await;
    assert_eq!(fixture.operator_jobs_created(), 1);
}

#[tokio::test]
async fn unplaced_snapshots_are_reported_only_on_change() {
    let fixture = shared(4);
    let listed = |n: usize| ListedSnapshot {
        source: SourceId {
            username: "p".into(),
            hostname: "elsewhere".into(),
            path: "/pvc/data".into(),
        },
        ..listed(&format!("s{n}"))
    };
    for (count, reported) in [(3, 1), (3, 1), (4, 2), (0, 2)] {
        let listing: Vec<ListedSnapshot> = (0..count).map(listed).collect();
        let view = RepositoryView::cluster(serde_json::from_value(fixture.shared()).unwrap());
        let began = Timestamp::now() + SignedDuration::from_secs(1);
        apply_listing(&fixture.ctx, &view, began, &ScanRequest::default(), &listing)
            .await
            .unwrap();
        assert_eq!(
            fixture.events_with_reason("DiscoveredSnapshotUnplaced").len(),
            reported,
            "{count}"
        );
    }
}

#[tokio::test]
async fn fallback_namespace_receives_snapshots_without_a_namespace() {
    for (allowed, placed) in [(json!(["backup", "spare"]), 1), (json!(["backup"]), 0)] {
        let fixture = shared(4);
        fixture.tenants(&[("spare", 0)]);
        fixture.server.edit(SHARED, |r| {
            r["spec"]["catalog"] = json!({ "fallbackNamespace": "spare" });
            r["spec"]["allowedNamespaces"] = json!({ "list": allowed });
        });
        let listing = ["backup", "elsewhere"].map(|hostname| {
            let mut snapshot = listed(hostname);
            snapshot.source.hostname = hostname.into();
            snapshot
        });
        let view = RepositoryView::cluster(serde_json::from_value(fixture.shared()).unwrap());
        let started = Timestamp::now() + SignedDuration::from_secs(1);
        apply_listing(&fixture.ctx, &view, started, &ScanRequest::default(), &listing)
            .await
            .unwrap();
        let count = |namespace| {
            fixture
                .server
                .under(path_in(namespace, "").trim_end_matches('/'))
                .len()
        };
        assert_eq!((count("backup"), count("spare")), (1, placed));
    }
}

#[tokio::test]
async fn fallback_namespace_does_not_receive_recoverable_backups() {
    for (cluster, hostname, is_recoverable) in [
        ("cluster", "lost", true),
        ("old", "lost", true),
        ("west", "lost.west", false),
    ] {
        let fixture = shared(4);
        fixture.server.edit(SHARED, |r| {
            r["spec"]["catalog"] = json!({ "fallbackNamespace": "backup" });
        });
        let mut backup = listed("a");
        backup.source.hostname = hostname.into();
        backup.cluster = Some(cluster.into());
        backup.metadata.pvc = Some("data".into());
        let view = RepositoryView::cluster(serde_json::from_value(fixture.shared()).unwrap());
        let started = Timestamp::now() + SignedDuration::from_secs(1);
        apply_listing(&fixture.ctx, &view, started, &ScanRequest::default(), &[backup])
            .await
            .unwrap();
        assert_eq!(fixture.children().is_empty(), is_recoverable, "{cluster}");
        let missing = &fixture.shared()["status"]["catalog"]["unplacedNamespaces"];
        assert_eq!(missing[0]["name"] == "lost", is_recoverable, "{cluster}");
    }
}

#[tokio::test]
async fn namespace_with_an_object_quota_gets_each_newest_backup_and_stops_no_other() {
    let fixture = shared(4);
    fixture.tenants(&[("spare", 0)]);
    fixture.server.edit(SHARED, |r| {
        r["spec"]["allowedNamespaces"] = json!({ "list": ["backup", "spare"] });
    });
    let mut created = 0;
    fixture.server.on_write(move |write, _| {
        let is_limited = write.path.ends_with("/namespaces/backup/snapshots");
        created += usize::from(is_limited);
        (is_limited && created > 10).then_some(StatusCode::FORBIDDEN)
    });
    let mut listing: Vec<_> = (0..100)
        .map(|n| {
            let mut snapshot = listed(&format!("s{n}"));
            snapshot.snapshot_id = format!("id{n}").into();
            snapshot.source.hostname = "backup".into();
            snapshot.start_time = Timestamp::from_second(n).unwrap();
            snapshot
        })
        .collect();
    listing[20].source.path = "/pvc/weekly".into();
    listing[99].source.hostname = "spare".into();
    let view = RepositoryView::cluster(serde_json::from_value(fixture.shared()).unwrap());
    let started = Timestamp::now() + SignedDuration::from_secs(1);
    apply_listing(&fixture.ctx, &view, started, &ScanRequest::default(), &listing)
        .await
        .unwrap();
    for (namespace, id) in [("backup", "id20"), ("backup", "id98"), ("spare", "id99")] {
        let all = fixture.server.under(path_in(namespace, "").trim_end_matches('/'));
        assert!(
            all.iter()
                .any(|(_, snapshot)| snapshot["status"]["snapshot"]["kopiaSnapshotID"] == id),
            "{id}"
        );
    }
}
