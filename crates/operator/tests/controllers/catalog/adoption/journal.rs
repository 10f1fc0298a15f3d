//! Tests the journal: ConfigMaps that record the settings of Snapshots which were removed with their data
//! retained.

use super::*;

impl Fixture {
    /// The snapshot IDs in the journal.
    fn journaled_ids(&self) -> Vec<String> {
        let maps = self.journal_maps().into_iter();
        let keys = maps.filter_map(|map| {
            Some(
                crate::fixture::record(&map)
                    .as_object()?
                    .keys()
                    .cloned()
                    .collect::<Vec<_>>(),
            )
        });
        keys.flatten().collect()
    }

    /// Creates a terminating Snapshot with policy Retain and this start time.
    fn retained_since(&self, name: &str, begun: Timestamp) {
        self.retained(name);
        self.server.edit(&snapshot_path(name), |s| {
            s["status"]["timing"] = json!({ "startTime": begun.to_string() });
        });
    }
}

#[tokio::test]
async fn entry_expires_after_two_listings_a_day_apart_lack_it() {
    let fixture = Fixture::new(10);
    fixture.adopter(json!({}));
    let begun = long_ago();
    fixture.retained_since("a", begun);
    fixture.reconcile().await;
    let hours = |n| Timestamp::now() + SignedDuration::from_hours(n);
    let found = [listed("id-a", begun)];
    // A lagging replica or a bucket rollback can bring the snapshot back.
    for (at, listing) in [(1, &[][..]), (20, &[]), (22, &found), (26, &[]), (49, &[])] {
        fixture.scanned_at(hours(at), listing).await;
        assert_eq!(fixture.journaled_ids(), ["id-a"], "{at}");
    }
    fixture.scanned_at(hours(51), &[]).await;
    assert_eq!(fixture.journaled_ids(), [""; 0]);
}

#[tokio::test]
async fn policy_adopts_again_what_a_schedule_cascade_left() {
    let fixture = Fixture::new(10);
    fixture.adopter(json!({}));
    let owner = json!([{ "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "SnapshotSchedule", "name": "nightly", "uid": "gone" }]);
    fixture.snapshot("a", owner);
    fixture.reconcile().await;
    let found = [listed("id-a", long_ago())];
    let hours = |n| Timestamp::now() + SignedDuration::from_hours(n);
    for (at, counts, scans_again) in [(1, (1, 0), true), (2, (0, 1), false)] {
        fixture.server.edit(&repository_path(), |r| {
            r["status"]["catalog"]["scanDue"] = Value::Null
        });
        fixture.scanned_at(hours(at), &found).await;
        let status = &fixture.server.get(&repository_path()).unwrap()["status"];
        let due: Option<Timestamp> =
            serde_json::from_value(status["catalog"]["scanDue"]["at"].clone()).unwrap();
        let soon = Timestamp::now() + SignedDuration::from_mins(1);
        assert_eq!(due.is_some_and(|due| due < soon), scans_again, "{status}");
        assert_eq!(
            (
                fixture.of_origin("discovered").len(),
                fixture.of_origin("adopted").len()
            ),
            counts
        );
    }
}

/// Pinning or unpinning in kopia changes a snapshot's ID.
#[tokio::test]
async fn journal_entry_matches_changed_id() {
    let fixture = Fixture::new(10);
    fixture.adopter(json!({}));
    let begun = long_ago();
    fixture.retained_since("a", begun);
    fixture.reconcile().await;
    // Some objects record only whole seconds.
    let renamed = listed("another", begun + SignedDuration::from_millis(3));
    let untagged = ListedSnapshot {
        cluster: None,
        snapshot_uid: None,
        ..renamed
    };
    let found = [untagged];
    for _ in 0..2 {
        fixture.scanned(&found).await;
        assert!(
            fixture.of_origin("adopted").is_empty(),
            "the snapshot was retained under this policy"
        );
    }
    fixture.recreate_policy();
    fixture.scanned(&found).await;
    assert_eq!(fixture.adopted_settings(), [(json!("Retain"), json!(true))]);
    fixture.scanned_later(&found).await;
    assert_eq!(
        fixture.journaled_ids(),
        [""; 0],
        "an object now records the snapshot"
    );
}

/// A user or cleanup tool deletes the ConfigMaps or removes their label.
#[tokio::test]
async fn lost_journal_is_detected() {
    for label_only in [false, true] {
        let fixture = Fixture::new(10);
        fixture.adopter(json!({}));
        let begun = long_ago();
        fixture.retained_since("a", begun);
        fixture.reconcile().await;
        let maps = fixture.server.under(CONFIG_MAPS).into_iter();
        let maps = maps.filter(|(path, _)| path.contains("holdfast-journal-"));
        for (path, _) in maps {
            if label_only {
                fixture
                    .server
                    .edit(&path, |map| map["metadata"]["labels"] = json!({}));
            } else {
                fixture.server.remove(&path);
            }
        }
        fixture.recreate_policy();
        let found = [listed("id-a", begun)];
        for _ in 0..2 {
            fixture.scanned(&found).await;
            assert!(fixture.of_origin("adopted").is_empty());
        }
        let repository = fixture.server.get(&repository_path()).unwrap();
        let reported = fixture.condition(&repository, INCOMPLETE);
        assert_eq!(
            (reported.0.as_str(), reported.1.as_str()),
            ("True", "JournalIncomplete")
        );
        assert!(reported.2.contains("were deleted"), "{reported:?}");
        let policy = fixture.get_adopter();
        fixture.assert_cause(&policy, "AdoptionHeld", "AdoptionHeld", INCOMPLETE);
        // An empty repository has no unrecorded snapshots.
        fixture.scanned(&[]).await;
        fixture.scanned(&[]).await;
        fixture.scanned(&[listed("later", long_ago())]).await;
        assert_eq!(fixture.of_origin("adopted").len(), 1);
    }
}

#[tokio::test]
async fn journal_label_is_restored_with_next_entry() {
    let fixture = Fixture::new(10);
    fixture.adopter(json!({}));
    fixture.retained("a");
    fixture.reconcile().await;
    let (path, _) = fixture
        .server
        .under(CONFIG_MAPS)
        .into_iter()
        .find(|(path, _)| path.contains("holdfast-journal-"))
        .unwrap();
    fixture
        .server
        .edit(&path, |map| map["metadata"]["labels"] = json!({}));
    // Another object of the same snapshot.
    fixture.retained("a");
    fixture
        .server
        .edit(&snapshot_path("a"), |s| s["metadata"]["uid"] = json!("another"));
    fixture.reconcile().await;
    let map = fixture.server.get(&path).unwrap();
    assert!(map["metadata"]["labels"]["kopiur.home-operations.com/record-kind"].is_string());
}

#[tokio::test]
async fn incomplete_journal_survives_repository_recreation() {
    let fixture = Fixture::new(10);
    fixture.adopter(json!({}));
    fixture.retained("a");
    fixture.reject_journal_write(StatusCode::FORBIDDEN);
    fixture.reconcile().await;
    assert!(fixture.server.get(&snapshot_path("a")).is_none());
    fixture.server.on_write(|_, _| None);
    let mut repository = fixture.server.get(&repository_path()).unwrap();
    fixture.server.remove(&repository_path());
    repository["metadata"]["uid"] = Value::Null;
    repository["status"] = json!({ "phase": "Ready", "uniqueId": "id" });
    fixture.server.put(&repository_path(), repository);
    fixture.recreate_policy();
    let found = [listed("id-a", long_ago())];
    for _ in 0..2 {
        fixture.scanned(&found).await;
        assert!(fixture.of_origin("adopted").is_empty());
    }
    let repository = fixture.server.get(&repository_path()).unwrap();
    assert_eq!(fixture.condition(&repository, INCOMPLETE).0, "True");
    fixture.scanned(&[]).await;
    fixture.scanned(&[]).await;
    let lease = fixture.lease().unwrap();
    assert!(lease["metadata"]["annotations"][QUEUE_INCOMPLETE].is_null());
    fixture.scanned(&[listed("later", long_ago())]).await;
    assert_eq!(fixture.of_origin("adopted").len(), 1);
}

/// No repository object exists to carry the condition.
#[tokio::test]
async fn rejected_journal_write_does_not_block_snapshot_without_repository() {
    for known in [true, false] {
        let fixture = Fixture::new(10);
        fixture.adopter(json!({}));
        fixture.retained("a");
        if !known {
            fixture.server.edit(&snapshot_path("a"), |s| {
                s["status"]["resolved"]["uniqueId"] = Value::Null;
            });
        }
        let repository = fixture.server.get(&repository_path()).unwrap();
        fixture.server.remove(&repository_path());
        fixture.reject_journal_write(StatusCode::FORBIDDEN);
        fixture.reconcile_unresolved().await;
        assert!(
            fixture.server.get(&snapshot_path("a")).is_none(),
            "finalizer removed"
        );
        assert_eq!(fixture.events_with_reason(INCOMPLETE).len(), 1);
        fixture.server.on_write(|_, _| None);
        if known {
            fixture.server.put(&repository_path(), repository);
            fixture.recreate_policy();
            fixture.scanned(&[listed("id-a", long_ago())]).await;
            assert!(fixture.of_origin("adopted").is_empty());
        }
    }
}

#[tokio::test]
async fn persistent_journal_error_counts_as_rejection() {
    let fixture = Fixture::new(10);
    fixture.adopter(json!({}));
    fixture.retained("a");
    fixture.reject_journal_write(StatusCode::INTERNAL_SERVER_ERROR);
    fixture.reconcile().await;
    assert!(fixture.server.get(&snapshot_path("a")).is_some());
    let ago = Timestamp::now() - SignedDuration::from_mins(6);
    fixture.server.edit(&snapshot_path("a"), |s| {
        s["metadata"]["deletionTimestamp"] = json!(ago.strftime("%Y-%m-%dT%H:%M:%SZ").to_string());
    });
    fixture.reconcile().await;
    assert!(fixture.server.get(&snapshot_path("a")).is_none());
    let repository = fixture.server.get(&repository_path()).unwrap();
    assert_eq!(fixture.condition(&repository, INCOMPLETE).0, "True");
}

#[tokio::test]
async fn crd_deletion_does_not_wait_for_transient_journal_error() {
    let fixture = Fixture::new(10);
    fixture.adopter(json!({}));
    fixture.retained("a");
    fixture.delete_crd();
    fixture.reject_journal_write(StatusCode::INTERNAL_SERVER_ERROR);
    fixture.reconcile().await;
    assert!(
        fixture.server.get(&snapshot_path("a")).is_none(),
        "finalizer removed"
    );
}

#[tokio::test]
async fn user_can_accept_incomplete_journal() {
    let fixture = Fixture::new(10);
    fixture.adopter(json!({}));
    fixture.retained("a");
    fixture.reject_journal_write(StatusCode::FORBIDDEN);
    fixture.reconcile().await;
    fixture.server.on_write(|_, _| None);
    fixture.recreate_policy();
    let found = [listed("id-a", long_ago())];
    let key = "kopiur.home-operations.com/allow-incomplete-journal";
    let accept = |value: &str| {
        fixture.server.edit(&repository_path(), |r| {
            r["metadata"]["annotations"][key] = json!(value);
        });
    };
    accept("2026-01-01T00:00:00Z");
    fixture.scanned(&found).await;
    assert!(
        fixture.of_origin("adopted").is_empty(),
        "the annotation has the wrong timestamp"
    );
    let repository = fixture.server.get(&repository_path()).unwrap();
    let (_, _, message) = fixture.condition(&repository, INCOMPLETE);
    let value = message.split(&format!("{key}=\"")).nth(1).unwrap();
    accept(value.split('"').next().unwrap());
    fixture.scanned(&found).await;
    assert_eq!(fixture.of_origin("adopted").len(), 1);
    let repository = fixture.server.get(&repository_path()).unwrap();
    let reported = fixture.condition(&repository, INCOMPLETE);
    assert_eq!(
        (reported.0.as_str(), reported.1.as_str()),
        ("False", "Acknowledged")
    );
    let lease = fixture.lease().unwrap();
    assert!(lease["metadata"]["annotations"][QUEUE_INCOMPLETE].is_null());
    assert_eq!(
        fixture.condition(&fixture.get_adopter(), "AdoptionHeld").0,
        "False"
    );
}

/// Absence from a listing proves nothing, because the entry's repository is unknown.
#[tokio::test]
async fn entry_without_repository_is_removed_only_on_adoption() {
    let fixture = Fixture::new(10);
    fixture.adopter(json!({}));
    fixture.retained("a");
    fixture.server.edit(&snapshot_path("a"), |s| {
        s["status"]["resolved"]["uniqueId"] = Value::Null;
    });
    let repository = fixture.server.get(&repository_path()).unwrap();
    fixture.server.remove(&repository_path());
    fixture.reconcile_unresolved().await;
    fixture.server.put(&repository_path(), repository);
    fixture.recreate_policy();
    assert_eq!(fixture.journaled_ids(), ["id-a"]);
    for hours in [1, 30, 60] {
        let at = Timestamp::now() + SignedDuration::from_hours(hours);
        fixture.scanned_at(at, &[]).await;
        assert_eq!(fixture.journaled_ids(), ["id-a"]);
    }
    let found = [listed("id-a", long_ago())];
    fixture.scanned(&found).await;
    assert_eq!(fixture.adopted_settings(), [(json!("Retain"), json!(true))]);
    fixture.scanned_later(&found).await;
    assert_eq!(fixture.journaled_ids(), [""; 0]);
}
