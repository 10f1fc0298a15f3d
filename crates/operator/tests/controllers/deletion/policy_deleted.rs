//! Tests for SnapshotPolicy deletion. The policy's Snapshots are deleted, and their data is retained unless
//! `onPolicyDelete` is `Delete`.

use crate::fixture::{Fixture, JOBS, snapshot_path};
use axum::http::Method;
use holdfast_operator::cache::keys::ObjectKey;
use holdfast_operator::retention;
use serde_json::{Value, json};

const BY: &str = "kopiur.home-operations.com/pruned-by";
const CRD: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

fn policy_path() -> String {
    snapshot_path("p").replace("/snapshots/", "/snapshotpolicies/")
}

impl Fixture {
    fn with_policy(on_policy_delete: Option<&str>) -> Self {
        let fixture = Self::new(3);
        let name = "snapshotpolicies.kopiur.home-operations.com";
        fixture
            .server
            .put(&format!("{CRD}/{name}"), json!({ "metadata": { "name": name } }));
        let mut spec = json!({ "repository": { "name": "nas" }, "copyMethod": "Direct", "sources": [{ "pvc": { "name": "data" } }] });
        if let Some(mode) = on_policy_delete {
            spec["deletion"] = json!({ "onPolicyDelete": mode });
        }
        fixture.server.put(
            &policy_path(),
            json!({
                "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "SnapshotPolicy",
                "metadata": { "name": "p", "namespace": "backup", "uid": "p-uid", "generation": 1 },
                "spec": spec,
            }),
        );
        fixture
    }

    fn child(&self, name: &str, origin: &str) {
        self.snapshot(name, json!({}));
        self.server.edit(&snapshot_path(name), |s| {
            let meta = s["metadata"].as_object_mut().unwrap();
            meta.remove("deletionTimestamp");
            meta.insert(
                "labels".to_owned(),
                json!({ "kopiur.home-operations.com/origin": origin }),
            );
        });
    }

    async fn reconcile_policy_deletion(&self) {
        retention::reconcile(&self.ctx, &ObjectKey::new("backup", "p"))
            .await
            .expect("reconcile");
    }

    fn delete_policy(&self) {
        self.server.edit(&policy_path(), |p| {
            p["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        });
    }

    fn is_deleting(&self, name: &str) -> bool {
        let snapshot = self.server.get(&snapshot_path(name)).unwrap();
        !snapshot["metadata"]["deletionTimestamp"].is_null()
    }
}

async fn deleted(on_policy_delete: Option<&str>, children: usize) -> Fixture {
    let fixture = Fixture::with_policy(on_policy_delete);
    fixture.reconcile_policy_deletion().await;
    let policy = fixture.server.get(&policy_path()).unwrap();
    assert_eq!(
        policy["metadata"]["finalizers"],
        json!(["kopiur.home-operations.com/policy-cleanup"]),
        "the finalizer is added before any Snapshot exists"
    );
    for n in 0..children {
        fixture.child(&format!("c{n}"), "scheduled");
    }
    fixture.delete_policy();
    fixture.reconcile_policy_deletion().await;
    fixture
}

#[tokio::test]
async fn default_deletes_snapshots_and_retains_data_with_warning() {
    for mode in [None, Some("Retain"), Some("AskFirst")] {
        let fixture = deleted(mode, 4).await;
        assert!((0..4).all(|n| fixture.is_deleting(&format!("c{n}"))));
        let c0 = fixture.server.get(&snapshot_path("c0")).unwrap();
        assert_eq!(c0["metadata"]["annotations"][BY], "policy-cascade");
        fixture.reconcile_policy_deletion().await;
        assert!(fixture.server.get(&policy_path()).is_none(), "{mode:?}");
        fixture.reconcile().await;
        assert!(fixture.server.get(&snapshot_path("c0")).is_none());
        assert!(fixture.server.writes(&Method::POST, JOBS).is_empty());
        let events = fixture.server.writes(&Method::POST, "/events");
        let is_retained_event =
            |e: &&crate::fake_api::Write| e.body["reason"] == "SnapshotRetainedOnPolicyDelete";
        assert_eq!(events.iter().filter(is_retained_event).count(), 4);
    }
}

#[tokio::test]
async fn delete_mode_counts_toward_breaker_and_hold_does_not_block_policy() {
    let fixture = deleted(Some("Delete"), 4).await;
    fixture.reconcile_policy_deletion().await;
    assert!(
        fixture.server.get(&policy_path()).is_none(),
        "held Snapshots must not block policy deletion"
    );
    fixture.reconcile().await;
    assert!(fixture.server.writes(&Method::POST, JOBS).is_empty());
    let c0 = fixture.server.get(&snapshot_path("c0")).unwrap();
    assert_eq!(c0["metadata"]["annotations"][BY], Value::Null);
    assert_eq!(fixture.condition(&c0, "DeletionHeld").0, "True");
}

#[tokio::test]
async fn leftover_prune_annotation_does_not_bypass_breaker() {
    let fixture = deleted(Some("Delete"), 0).await;
    for n in 0..4 {
        let name = format!("s{n}");
        fixture.child(&name, "manual");
        fixture.server.edit(&snapshot_path(&name), |s| {
            let now = jiff::Timestamp::now().to_string();
            s["metadata"]["annotations"] =
                json!({ BY: "retention", "kopiur.home-operations.com/pruned-at": now });
        });
    }
    // The first reconcile removed the finalizer, so recreate the policy.
    fixture.server.put(
        &policy_path(),
        json!({
            "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "SnapshotPolicy",
            "metadata": {
                "name": "p", "namespace": "backup", "uid": "p-uid",
                "deletionTimestamp": "2026-01-01T00:00:00Z",
                "finalizers": ["kopiur.home-operations.com/policy-cleanup"],
            },
            "spec": {
                "repository": { "name": "nas" }, "copyMethod": "Direct", "sources": [{ "pvc": { "name": "data" } }],
                "deletion": { "onPolicyDelete": "Delete" },
            },
        }),
    );
    fixture.reconcile_policy_deletion().await;
    fixture.reconcile().await;
    assert!(fixture.server.writes(&Method::POST, JOBS).is_empty());
    let s0 = fixture.server.get(&snapshot_path("s0")).unwrap();
    assert_eq!(fixture.condition(&s0, "DeletionHeld").0, "True");
}

#[tokio::test]
async fn unmanaged_snapshots_are_not_deleted() {
    let fixture = Fixture::with_policy(None);
    fixture.reconcile_policy_deletion().await;
    for (name, origin) in [
        ("found", "discovered"),
        ("copied", "replicated"),
        ("newer", "from-a-newer-release"),
    ] {
        fixture.child(name, origin);
    }
    fixture.child("adopted", "adopted");
    fixture.delete_policy();
    fixture.reconcile_policy_deletion().await;
    fixture.reconcile_policy_deletion().await;
    assert!(fixture.is_deleting("adopted"));
    for name in ["found", "copied", "newer"] {
        assert!(!fixture.is_deleting(name), "{name}");
    }
    assert!(fixture.server.get(&policy_path()).is_none());
}

#[tokio::test]
async fn no_cascade_during_namespace_deletion_or_uninstall() {
    for gone in [
        "/api/v1/namespaces/backup".to_owned(),
        format!("{CRD}/snapshotpolicies.kopiur.home-operations.com"),
        format!("{CRD}/snapshots.kopiur.home-operations.com"),
    ] {
        let fixture = Fixture::with_policy(Some("Delete"));
        fixture.reconcile_policy_deletion().await;
        fixture.child("c", "scheduled");
        fixture.server.edit_uncached(&gone, |o| {
            o["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        });
        fixture.delete_policy();
        fixture.reconcile_policy_deletion().await;
        assert!(fixture.server.get(&policy_path()).is_none(), "{gone}");
        assert!(!fixture.is_deleting("c"), "{gone}");
    }
}

#[tokio::test]
async fn snapshot_conflict_is_retried_before_policy_is_released() {
    let fixture = Fixture::with_policy(None);
    fixture.reconcile_policy_deletion().await;
    fixture.child("c", "scheduled");
    let mut changed = false;
    fixture.server.on_write(move |write, objects| {
        if !changed && write.path.contains("/snapshots/c") {
            changed = true;
            objects.bump(&snapshot_path("c"));
        }
        None
    });
    fixture.delete_policy();
    fixture.reconcile_policy_deletion().await;
    assert!(!fixture.is_deleting("c"));
    assert!(fixture.server.get(&policy_path()).is_some());
    fixture.reconcile_policy_deletion().await;
    assert!(fixture.is_deleting("c"));
    fixture.reconcile_policy_deletion().await;
    assert!(fixture.server.get(&policy_path()).is_none());
}
