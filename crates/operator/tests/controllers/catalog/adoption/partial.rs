//! Tests snapshot adoption when the API server rejects some of the new Snapshot objects.

use super::*;

impl Fixture {
    fn adoption(&self) -> Value {
        self.get_adopter()["status"]["adoption"].clone()
    }

    /// Allows only `free` more adopted Snapshots to be created.
    fn quota(&self, mut free: usize) {
        self.server.on_write(move |write, _| {
            let creates = write.method == Method::POST
                && write.path == SNAPSHOTS
                && write.body["metadata"]["labels"][ORIGIN] == "adopted";
            if !creates {
                return None;
            }
            let rejected = free == 0;
            free = free.saturating_sub(1);
            rejected.then_some(StatusCode::FORBIDDEN)
        });
    }

    /// Backdates the adoption's start by one hour.
    fn waits_for_an_hour(&self) {
        self.server.edit(&policy_path(), |p| {
            let since = Timestamp::now() - SignedDuration::from_hours(1);
            p["status"]["adoption"]["inProgressSince"] = json!(since.to_string());
        });
    }
}

#[tokio::test]
async fn fully_rejected_adoption_does_not_affect_retention() {
    let fixture = Fixture::new(10);
    fixture.full_policy();
    fixture.reconcile_adopter().await;
    fixture.quota(0);
    for _ in 0..3 {
        fixture.scanned(&listing(1)).await;
        let adoption = fixture.adoption();
        assert!(adoption["inProgressSince"].is_null() && adoption["lastAdoptedAt"].is_null());
        let retention = fixture.get_adopter()["status"]["retention"].clone();
        assert_eq!(retention["completedGeneration"], 1, "nothing was adopted");
    }
    let repository = fixture.server.get(&repository_path()).unwrap();
    assert!(
        repository["status"]["catalog"]["lastError"].is_string(),
        "the error is reported"
    );
}

/// A request that timed out may still have been applied.
#[tokio::test]
async fn uncertain_adoption_pauses_retention() {
    let fixture = Fixture::new(10);
    fixture.full_policy();
    fixture.server.on_write(|write, _| {
        let status = write.path.starts_with(SNAPSHOTS) && write.path.ends_with("/status");
        status.then_some(StatusCode::GATEWAY_TIMEOUT)
    });
    fixture.scanned(&listing(1)).await;
    assert!(fixture.adoption()["inProgressSince"].is_string());
}

/// Under an object quota, each prune makes room for another adoption, which prunes everything gradually.
#[tokio::test]
async fn prunes_after_a_partial_adoption_are_not_routine() {
    let fixture = Fixture::new(10);
    fixture.full_policy();
    let all = listing(12);
    fixture.quota(3);
    fixture.scanned(&all).await;
    fixture.reconcile_adopter().await;
    assert!(fixture.adoption()["inProgressSince"].is_string());
    fixture.waits_for_an_hour();
    fixture.quota(0);
    fixture.scanned(&all).await;
    let adoption = fixture.adoption();
    assert!(adoption["inProgressSince"].is_null(), "the pause times out");
    fixture.reconcile_adopter().await;
    assert_eq!(fixture.pruned_as("Adoption"), 3);
    // Adopting the rest completes the adoption.
    fixture.quota(100);
    fixture.scanned(&all).await;
    assert_eq!(fixture.of_origin("adopted").len(), 12);
    fixture.reconcile_adopter().await;
    assert_eq!(fixture.pruned_as("Adoption"), 12);
}

/// The operator that started the adoption has exited, and no scan completes.
#[tokio::test]
async fn stalled_adoption_times_out_after_an_hour() {
    for (exists, progress, resumes) in [(true, false, true), (true, true, false), (false, false, true)] {
        let fixture = Fixture::new(10);
        fixture.full_policy();
        fixture.waits_for_an_hour();
        fixture.server.edit(&repository_path(), |r| {
            r["status"]["catalog"] = if progress {
                json!({ "progress": { "done": 500, "total": 5_000 } })
            } else {
                json!({ "failures": 7 })
            };
        });
        if !exists {
            fixture.server.remove(&repository_path());
        }
        fixture.reconcile_adopter().await;
        let adoption = fixture.adoption();
        assert_eq!(
            adoption["inProgressSince"].is_null(),
            resumes,
            "{exists} {progress}"
        );
        if resumes {
            assert!(fixture.get_adopter()["status"]["retention"]["completedGeneration"].is_null());
        }
    }
}

/// One write per adopted Snapshot would conflict with the scan's own writes.
#[tokio::test]
async fn policy_status_is_not_updated_during_adoption() {
    let fixture = Fixture::new(10);
    fixture.full_policy();
    fixture.reconcile_adopter().await;
    fixture.server.edit(&policy_path(), |p| {
        p["status"]["adoption"]["inProgressSince"] = json!(Timestamp::now().to_string());
    });
    fixture.reconcile_adopter().await;
    let before = fixture.written();
    for n in 0..5 {
        fixture.own(&format!("more-{n}"), 1);
        fixture.reconcile_adopter().await;
    }
    assert_eq!(fixture.written(), before);
}
