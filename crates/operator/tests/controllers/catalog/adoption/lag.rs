//! Tests that stale caches never let retention prune while a policy is adopting snapshots.

use super::*;
use crate::fixture::settle;
use holdfast_api::SnapshotPolicy;
use std::cell::Cell;
use std::sync::{Arc, Mutex};

/// Puts this version of the policy into the cache.
fn cache_policy(fixture: &Fixture, policy: &SnapshotPolicy) {
    let seen = Change::Set(Observed::Policy(Box::new(policy.clone())));
    fixture.ctx.cache.apply(seen, Timestamp::now());
}

impl Fixture {
    /// Makes all Snapshots scheduled, so that pruning them needs no prior policy status write.
    fn all_scheduled(&self) {
        for (path, _) in self.server.under(SNAPSHOTS) {
            self.server.edit(&path, |s| {
                s["metadata"]["ownerReferences"] = json!([{
                    "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "SnapshotSchedule",
                    "name": "s", "uid": "s", "controller": true,
                }]);
            });
        }
    }
}

/// The cache has the adopted Snapshots but the policy from before the adoption.
#[tokio::test]
async fn stale_policy_makes_no_prune_after_an_adoption_routine() {
    let fixture = Fixture::new(10);
    fixture.full_policy();
    fixture.all_scheduled();
    // The first reconcile writes to the policy, which would refresh the cache.
    fixture.reconcile_adopter().await;
    let before = fixture.ctx.cache.policy(&ObjectKey::new("backup", "p")).unwrap();
    fixture.scanned(&listing(12)).await;
    assert_eq!(fixture.of_origin("adopted").len(), 12);
    cache_policy(&fixture, &before);
    let _ = retention::reconcile(&fixture.ctx, &ObjectKey::new("backup", "p")).await;
    assert_eq!(fixture.pruned_as("Routine"), 0);
    fixture.server.edit(&policy_path(), |p| {
        p["metadata"]["labels"]["refresh"] = json!("true")
    });
    settle(&fixture, async || fixture.reconcile_adopter().await).await;
    assert_eq!((fixture.prune_writes(), fixture.pruned_as("Adoption")), (12, 12));
}

/// An adoption starts while the reconcile is requesting a scan.
#[tokio::test]
async fn policy_is_reread_after_scan_request() {
    let fixture = Fixture::new(10);
    fixture.scanned(&listing(2)).await;
    fixture.full_policy();
    fixture.all_scheduled();
    // More than retention keeps.
    fixture.server.edit(&policy_path(), |p| {
        p["spec"]["retention"] = json!({ "keepLatest": 1 })
    });
    let cache = Arc::clone(&fixture.ctx.cache);
    fixture.server.on_write(move |write, objects| {
        if !write.path.contains("/repositories/") {
            return None;
        }
        objects.edit(&policy_path(), |p| {
            p["status"]["adoption"] = json!({ "inProgressSince": Timestamp::now().to_string() });
        });
        let now = serde_json::from_value(objects.by_path[&policy_path()].clone()).unwrap();
        cache.apply(Change::Set(Observed::Policy(Box::new(now))), Timestamp::now());
        Some(StatusCode::CONFLICT)
    });
    fixture.reconcile_adopter().await;
    assert_eq!(fixture.prune_writes(), 0);
    let policy = fixture.get_adopter();
    let (_, _, message) = fixture.condition(&policy, "Ready");
    assert!(message.contains("Retention is paused"), "{message}");
}

#[tokio::test(start_paused = true)]
async fn retention_resumes_only_when_adopted_snapshots_are_cached() {
    let fixture = Fixture::new(10);
    fixture.full_policy();
    let hidden = Arc::new(Mutex::new(true));
    let hides = Arc::clone(&hidden);
    let cache = Arc::clone(&fixture.ctx.cache);
    fixture.server.after_write(move |write, objects| {
        if !*hides.lock().unwrap() || !write.path.starts_with(SNAPSHOTS) {
            return;
        }
        for (path, object) in &objects.by_path {
            if path.starts_with(SNAPSHOTS) && object["metadata"]["labels"][ORIGIN] == "adopted" {
                let view = serde_json::from_value(object.clone()).unwrap();
                let gone = Change::Gone(Observed::Snapshot(Box::new(view)));
                cache.apply(gone, Timestamp::now());
            }
        }
    });
    let all = listing(12);
    fixture.scanned(&all).await;
    let in_progress_since =
        |fixture: &Fixture| fixture.get_adopter()["status"]["adoption"]["inProgressSince"].clone();
    assert!(in_progress_since(&fixture).is_string());
    *hidden.lock().unwrap() = false;
    for (path, _) in fixture.server.under(SNAPSHOTS) {
        fixture.server.edit(&path, |_| {});
    }
    fixture.scanned(&all).await;
    assert!(in_progress_since(&fixture).is_null());
}

#[tokio::test]
async fn retention_concurrent_with_adoption_prunes_nothing() {
    let fixture = Fixture::new(10);
    fixture.full_policy();
    fixture.all_scheduled();
    let all = listing(12);
    let done = Cell::new(false);
    let scan = async {
        fixture.scanned(&all).await;
        done.set(true);
    };
    let reconciles = async {
        let mut reconciles = 0;
        while !done.get() {
            // The reconcile may conflict with the scan's writes.
            let _ = retention::reconcile(&fixture.ctx, &ObjectKey::new("backup", "p")).await;
            reconciles += 1;
            tokio::task::yield_now().await;
        }
        reconciles
    };
    let ((), reconciles) = tokio::join!(scan, reconciles);
    assert!(reconciles >= 5, "{reconciles}");
    for _ in 0..3 {
        fixture.scanned(&all).await;
        fixture.reconcile_adopter().await;
    }
    assert_eq!(
        (fixture.of_origin("adopted").len(), fixture.pruned_as("Adoption")),
        (12, 12)
    );
}
