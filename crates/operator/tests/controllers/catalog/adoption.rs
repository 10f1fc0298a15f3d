//! Tests how a SnapshotPolicy adopts snapshots found in its repository, and that adoption converges.

use crate::fixture::{Fixture, repository_path, settle, snapshot_path};
use axum::http::{Method, StatusCode};
use holdfast_api::Repository;
use holdfast_operator::cache::keys::ObjectKey;
use holdfast_operator::cache::views::RepositoryView;
use holdfast_operator::cache::{Change, Observed};
use holdfast_operator::catalog::apply_listing;
use holdfast_operator::repository_state::scan::ScanRequest;
use holdfast_operator::retention;
use holdfast_protocol::chunks::ListedSnapshot;
use holdfast_protocol::work::SourceId;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

mod discovered;
mod journal;
mod lag;
mod partial;

const SNAPSHOTS: &str = "/apis/kopiur.home-operations.com/v1alpha1/namespaces/backup/snapshots";
const CONFIG_MAPS: &str = "/api/v1/namespaces/holdfast-system/configmaps";
const SNAPSHOT_CRD: &str =
    "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/snapshots.kopiur.home-operations.com";
const ORIGIN: &str = "kopiur.home-operations.com/origin";

fn policy_path() -> String {
    SNAPSHOTS.replace("/snapshots", "/snapshotpolicies/p")
}

/// Daily snapshots, the newest from two days ago.
fn listing(count: i64) -> Vec<ListedSnapshot> {
    let now = Timestamp::now();
    (0..count)
        .map(|n| {
            listed(
                &format!("{n:064x}"),
                now - SignedDuration::from_hours(24 * (n + 2)),
            )
        })
        .collect()
}

fn id_of(snapshot: &Value) -> String {
    let id = snapshot["status"]["snapshot"]["kopiaSnapshotID"].as_str();
    id.unwrap().to_owned()
}

fn listed(id: &str, start_time: Timestamp) -> ListedSnapshot {
    ListedSnapshot {
        snapshot_id: id.into(),
        source: SourceId {
            username: "p".into(),
            hostname: "backup".into(),
            path: "/pvc/data".into(),
        },
        start_time,
        end_time: None,
        size_bytes: Some(1),
        stored_bytes: None,
        cluster: Some("cluster".into()),
        snapshot_uid: Some("gone".into()),
        pinned: false,
        pin_is_ours: false,
        partial: false,
        metadata: Default::default(),
    }
}

impl Fixture {
    /// Creates policy `p` with a creation time one hour ago.
    fn adopter(&self, spec: Value) {
        let mut full = json!({ "repository": { "name": "nas" }, "copyMethod": "Direct", "sources": [{ "pvc": { "name": "data" } }] });
        for (key, value) in spec.as_object().unwrap() {
            full[key] = value.clone();
        }
        let made = Timestamp::now() - SignedDuration::from_hours(1);
        self.server.put(
            &policy_path(),
            json!({
                "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "SnapshotPolicy",
                "metadata": {
                    "name": "p", "namespace": "backup", "uid": "p-uid", "generation": 1, "annotations": {},
                    "creationTimestamp": made.to_string(),
                    "finalizers": ["kopiur.home-operations.com/policy-cleanup"],
                },
                "spec": full,
            }),
        );
    }

    async fn scanned(&self, listing: &[ListedSnapshot]) {
        self.scanned_at(Timestamp::now() + SignedDuration::from_secs(1), listing)
            .await;
    }

    /// Scans late enough that clock skew is irrelevant.
    async fn scanned_later(&self, listing: &[ListedSnapshot]) {
        self.scanned_at(Timestamp::now() + SignedDuration::from_mins(11), listing)
            .await;
    }

    async fn scanned_at(&self, began: Timestamp, listing: &[ListedSnapshot]) {
        let object: Repository =
            serde_json::from_value(self.server.get(&repository_path()).unwrap()).unwrap();
        let view = RepositoryView::namespaced(object);
        let request = ScanRequest {
            requested: Some("t".into()),
            due: None,
        };
        apply_listing(&self.ctx, &view, began, &request, listing)
            .await
            .unwrap();
    }

    /// Number of writes so far, excluding repository status and events.
    fn written(&self) -> usize {
        [Method::POST, Method::PATCH, Method::DELETE]
            .iter()
            .flat_map(|method| self.server.writes(method, ""))
            .filter(|write| !write.path.contains("/repositories/") && !write.path.ends_with("/events"))
            .count()
    }

    fn of_origin(&self, origin: &str) -> Vec<Value> {
        let all = self.server.under(SNAPSHOTS).into_iter().map(|(_, s)| s);
        all.filter(|s| s["metadata"]["labels"][ORIGIN] == origin)
            .collect()
    }

    async fn reconcile_adopter(&self) {
        let key = ObjectKey::new("backup", "p");
        retention::reconcile(&self.ctx, &key).await.expect("reconcile");
    }

    fn get_adopter(&self) -> Value {
        self.server.get(&policy_path()).unwrap()
    }
}

#[tokio::test]
async fn every_source_adopts_and_retention_waits_for_every_repository() {
    use holdfast_operator::repository_state::adoption::{Outcome, begin, finish};
    let fixture = Fixture::new(10);
    fixture.adopter(crate::backup::targets::spec());
    let key = ObjectKey::new("backup", "p");
    let policy = fixture.ctx.cache.policy(&key).unwrap();
    let far = holdfast_operator::cache::keys::repositories(&policy)
        .last()
        .unwrap();
    begin(&fixture.ctx, &policy, &far, &[]).await.unwrap();
    let mut all = listing(3);
    all[1].source.path = "/pvc/logs".into();
    all[2].source.path = "/pvc/other".into();
    fixture.scanned(&all).await;
    let mut adopted = fixture.of_origin("adopted");
    adopted.sort_by_key(id_of);
    let pvcs = adopted
        .iter()
        .map(|s| &s["status"]["resolved"]["sources"][0]["pvc"]);
    assert_eq!(pvcs.collect::<Vec<_>>(), ["data", "logs"]);
    assert_eq!(fixture.events_with_reason("SnapshotsAdopted").len(), 1);
    assert!(fixture.get_adopter()["status"]["adoption"]["inProgressSince"].is_string());
    finish(&fixture.ctx, &key, Some(&far), Outcome::Created)
        .await
        .unwrap();
    assert!(fixture.get_adopter()["status"]["adoption"]["inProgressSince"].is_null());
}

#[tokio::test]
#[ignore = "slow"]
async fn thousands_of_snapshots_are_adopted_in_one_scan() {
    let fixture = Fixture::new(10);
    let all = listing(4_898);
    fixture.scanned(&all).await;
    assert_eq!(fixture.of_origin("discovered").len(), 4_898);

    fixture.adopter(json!({ "defaultDeletionPolicy": "Delete" }));
    let mut writes = Vec::new();
    for _ in 0..3 {
        let before = fixture.written();
        fixture.scanned(&all).await;
        writes.push(fixture.written() - before);
    }
    println!("writes in three scans: {writes:?}");
    // Per snapshot: create, status, and deleting the discovered object. Plus two policy updates.
    assert_eq!(writes, [3 * 4_898 + 2, 0, 0]);
    let adopted = fixture.of_origin("adopted");
    assert_eq!(adopted.len(), 4_898);
    assert!(fixture.of_origin("discovered").is_empty());
    for snapshot in &adopted {
        assert_eq!(snapshot["spec"]["policyRef"]["name"], "p");
        assert_eq!(snapshot["status"]["phase"], "Succeeded");
        assert_eq!(snapshot["status"]["origin"], "adopted");
        assert_eq!(snapshot["spec"]["deletionPolicy"], "Delete");
    }
    let repository = fixture.server.get(&repository_path()).unwrap();
    assert_eq!(repository["status"]["catalog"]["discoveredBackupCount"], 0);
    assert!(
        repository["status"]["catalog"]["scanDue"].is_null(),
        "no scan follows"
    );
    assert_eq!(fixture.events_with_reason("SnapshotsAdopted").len(), 1);
    let warnings = fixture.server.writes(&Method::POST, "/events");
    assert!(
        warnings.iter().all(|e| e.body["type"] == "Normal"),
        "nothing warns on the happy path"
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn of_thousands_of_retained_snapshots_only_the_kept_are_adopted() {
    let fixture = Fixture::new(10);
    let all = listing(4_898);
    fixture.adopter(json!({ "retention": { "keepDaily": 14 }, "defaultDeletionPolicy": "Retain" }));
    let mut writes = Vec::new();
    for _ in 0..3 {
        let before = fixture.written();
        fixture.scanned(&all).await;
        fixture.reconcile_adopter().await;
        fixture.reconcile().await;
        writes.push(fixture.written() - before);
    }
    println!("writes in three rounds: {writes:?}");
    assert_eq!(writes[2], 0);
    assert_eq!(fixture.of_origin("adopted").len(), 14);
    assert_eq!(fixture.of_origin("discovered").len(), 4_884);
    let policy = fixture.get_adopter();
    assert_eq!(policy["status"]["adoption"]["skippedByRetention"], 4_884);
    assert_eq!(fixture.events_with_reason("AdoptionSkippedByRetention").len(), 1);
    assert_eq!(fixture.prune_writes(), 0);
}

#[tokio::test]
async fn adoption_uses_effective_identity() {
    let fixture = Fixture::new(10);
    let mut all = listing(4);
    for snapshot in &mut all[..2] {
        snapshot.source.username = "app".into();
        snapshot.source.hostname = "old-cluster".into();
    }
    fixture.adopter(json!({ "identity": { "username": "app", "hostname": "old-cluster" } }));
    fixture.scanned(&all).await;
    let mut adopted: Vec<String> = fixture.of_origin("adopted").iter().map(id_of).collect();
    adopted.sort();
    assert_eq!(adopted, [all[0].snapshot_id.clone(), all[1].snapshot_id.clone()]);
    assert_eq!(fixture.of_origin("discovered").len(), 2);
}

#[tokio::test]
async fn policy_with_invalid_identity_adopts_nothing() {
    let fixture = Fixture::new(10);
    fixture.server.edit(&repository_path(), |repository| {
        repository["spec"]["identityDefaults"] = json!({ "usernameExpr": "labels['team']" });
    });
    fixture.adopter(json!({}));
    fixture.scanned(&listing(3)).await;
    assert!(fixture.of_origin("adopted").is_empty());
    assert_eq!(fixture.of_origin("discovered").len(), 3);
}

#[tokio::test]
async fn policies_sharing_an_identity_adopt_nothing() {
    let fixture = Fixture::new(10);
    fixture.adopter(json!({}));
    let mut second = fixture.get_adopter();
    second["metadata"]["name"] = json!("q");
    second["metadata"]["uid"] = json!("q-uid");
    second["spec"]["identity"] = json!({ "username": "p" });
    fixture
        .server
        .put(&SNAPSHOTS.replace("/snapshots", "/snapshotpolicies/q"), second);
    // The first policy owns the identity, but the second still contests adoption.
    fixture.reconcile_adopter().await;
    assert_eq!(
        fixture.get_adopter()["status"]["resolved"]["identity"]["username"],
        "p"
    );
    fixture.scanned(&listing(3)).await;
    assert!(fixture.of_origin("adopted").is_empty());
    assert_eq!(fixture.of_origin("discovered").len(), 3);
    let conditions = fixture.get_adopter()["status"]["conditions"].clone();
    let conditions = conditions.as_array().unwrap();
    let contested = conditions
        .iter()
        .find(|c| c["type"] == "AdoptionConflict")
        .unwrap();
    assert_eq!(contested["status"], "True");
    assert!(contested["message"].as_str().unwrap().contains("backup/q"));
}

#[tokio::test]
async fn adoption_ignore_disables_adoption() {
    for (policy_mode, repository_mode, adopted) in [
        (json!("Ignore"), Value::Null, 0),
        (Value::Null, json!("Ignore"), 0),
        (json!("Adopt"), json!("Ignore"), 3),
        (Value::Null, json!("Adopt"), 3),
    ] {
        let fixture = Fixture::new(10);
        fixture.server.edit(&repository_path(), |r| {
            r["spec"]["catalog"] = json!({ "adoption": repository_mode })
        });
        fixture.adopter(json!({ "adoption": policy_mode }));
        fixture.scanned(&listing(3)).await;
        assert_eq!(
            fixture.of_origin("adopted").len(),
            adopted,
            "{policy_mode} {repository_mode}"
        );
        assert_eq!(fixture.of_origin("discovered").len(), 3 - adopted);
    }
}

#[tokio::test]
async fn retained_snapshot_is_adopted_only_by_recreated_policy() {
    let fixture = Fixture::new(10);
    fixture.adopter(json!({}));
    // Both snapshots predate the policy and are retained while it exists.
    for (name, policy, pin) in [("a", "Retain", false), ("b", "Orphan", true)] {
        fixture.snapshot(name, json!({}));
        fixture.server.edit(&snapshot_path(name), |s| {
            s["spec"]["deletionPolicy"] = json!(policy);
            s["spec"]["pin"] = json!(pin);
        });
    }
    // The journal is written before the first finalizer is removed.
    fixture.server.on_write(|write, objects| {
        let finalizes = write.method == Method::PATCH
            && write.path.contains("/snapshots/")
            && !write.path.ends_with("/status");
        if finalizes {
            let maps = objects
                .by_path
                .iter()
                .filter(|(path, _)| path.starts_with(CONFIG_MAPS));
            let data: Vec<Value> = maps.map(|(_, map)| crate::fixture::record(map)).collect();
            assert!(data.iter().any(|d| d["id-a"].is_object()), "{data:?}");
        }
        None
    });
    fixture.reconcile().await;
    assert!(
        fixture.server.under(SNAPSHOTS).is_empty(),
        "both objects are removed"
    );
    fixture.server.on_write(|_, _| None);

    let long_ago = Timestamp::now() - SignedDuration::from_hours(100);
    let found = [listed("id-a", long_ago), listed("id-b", long_ago)];
    for _ in 0..2 {
        fixture.scanned(&found).await;
        assert_eq!(fixture.of_origin("discovered").len(), 2);
        assert!(fixture.of_origin("adopted").is_empty());
    }

    fixture.server.remove(&policy_path());
    fixture.adopter(json!({ "defaultDeletionPolicy": "Delete" }));
    fixture
        .server
        .edit(&policy_path(), |p| p["metadata"]["uid"] = json!("another"));
    fixture.scanned(&found).await;
    let mut adopted = fixture.of_origin("adopted");
    adopted.sort_by_key(|s| s["status"]["snapshot"]["kopiaSnapshotID"].to_string());
    let deletion_policy: Vec<(&Value, &Value)> = adopted
        .iter()
        .map(|s| (&s["spec"]["deletionPolicy"], &s["spec"]["pin"]))
        .collect();
    assert_eq!(
        deletion_policy,
        [(&json!("Retain"), &Value::Null), (&json!("Orphan"), &json!(true))]
    );

    // Journal entries are removed once an object records the snapshot.
    let journaled_ids = || -> usize {
        let maps = fixture.server.under(CONFIG_MAPS).into_iter();
        let kept = maps.filter(|(path, _)| path.contains("holdfast-journal-"));
        kept.filter_map(|(_, map)| Some(crate::fixture::record(&map).as_object()?.len()))
            .sum()
    };
    assert_eq!(journaled_ids(), 2);
    fixture.scanned_later(&found).await;
    assert_eq!(journaled_ids(), 0);
    let before = fixture.written();
    fixture.scanned(&found).await;
    assert_eq!(fixture.written(), before);
}

#[tokio::test]
async fn interrupted_adoption_is_completed_by_next_scan() {
    for cut in 0..3 {
        let fixture = Fixture::new(10);
        let all = listing(1);
        fixture.scanned(&all).await;
        fixture.adopter(json!({}));
        let mut seen = 0;
        fixture.server.on_write(move |write, _| {
            let counts = write.path.starts_with(SNAPSHOTS);
            let refuse = counts && seen == cut;
            seen += usize::from(counts);
            refuse.then_some(StatusCode::INTERNAL_SERVER_ERROR)
        });
        fixture.scanned(&all).await;
        let repository = fixture.server.get(&repository_path()).unwrap();
        let catalog = &repository["status"]["catalog"];
        assert!(catalog["lastError"].is_string(), "{cut}: the error is reported");
        assert!(catalog["scanDue"].is_object(), "{cut}: a retry is scheduled");
        fixture.scanned(&all).await;
        fixture.scanned(&all).await;
        let all = fixture.server.under(SNAPSHOTS);
        assert_eq!(all.len(), 1, "{cut}: {all:?}");
        assert_eq!(all[0].1["status"]["origin"], "adopted", "{cut}");
    }
}

#[tokio::test]
async fn new_policy_requests_one_scan_even_if_the_last_found_nothing() {
    let fixture = Fixture::new(10);
    fixture.scanned(&[]).await;
    fixture.adopter(json!({}));
    settle(&fixture, async || fixture.reconcile_adopter().await).await;
    let due = |fixture: &Fixture| {
        let repository = fixture.server.get(&repository_path()).unwrap();
        repository["status"]["catalog"]["scanDue"].clone()
    };
    assert!(due(&fixture)["at"].is_string());
    let policy = fixture.get_adopter();
    assert_eq!(
        policy["status"]["adoption"]["initialScanTargets"],
        json!(["p@backup:/pvc/data in id"])
    );
    assert_eq!(fixture.events_with_reason("AdoptionScanRequested").len(), 1);
    let ready = fixture.condition(&policy, "Ready");
    assert_eq!(ready.0, "True", "retention continues: {ready:?}");
}

const PRUNED_BY: &str = "kopiur.home-operations.com/pruned-by";

impl Fixture {
    /// Creates a Snapshot of the policy that ended `hours` ago.
    fn own(&self, name: &str, hours: i64) {
        self.snapshot(name, json!({}));
        let ended = Timestamp::now() - SignedDuration::from_hours(hours);
        self.server.edit(&snapshot_path(name), |s| {
            s["metadata"].as_object_mut().unwrap().remove("deletionTimestamp");
            s["status"]["timing"] = json!({ "startTime": ended.to_string(), "endTime": ended.to_string() });
            s["status"]["resolved"]["uniqueId"] = json!("id");
        });
    }

    /// Creates a policy at its retention limit, with twelve Snapshots older than any in [`listing`].
    fn full_policy(&self) {
        self.adopter(json!({ "retention": { "keepLatest": 12 }, "defaultDeletionPolicy": "Delete" }));
        self.server.edit(&policy_path(), |p| {
            p["status"] = json!({ "retention": { "completedGeneration": 1, "appliedRules": { "keepLatest": 12 } } });
        });
        for n in 0..12 {
            self.own(&format!("own-{n}"), 24 * (n + 40));
        }
    }

    fn prune_writes(&self) -> usize {
        let all = self.server.under(SNAPSHOTS).into_iter();
        all.filter(|(_, s)| !s["metadata"]["annotations"][PRUNED_BY].is_null())
            .count()
    }
}

/// Each adopted snapshot displaces a kept one. However the adoption is interrupted, none of these prunes may count as
/// routine.
#[tokio::test]
async fn prunes_after_an_adoption_are_not_routine() {
    let all = listing(12);
    for cut in 0..=26 {
        let fixture = Fixture::new(10);
        fixture.full_policy();
        let mut seen = 0;
        fixture.server.on_write(move |write, _| {
            let counts = write.path.starts_with(SNAPSHOTS) || write.path.contains("/snapshotpolicies/");
            let refuse = counts && seen >= cut;
            seen += usize::from(counts);
            refuse.then_some(StatusCode::INTERNAL_SERVER_ERROR)
        });
        fixture.scanned(&all).await;
        fixture.server.on_write(|_, _| None);
        settle(&fixture, async || fixture.reconcile_adopter().await).await;
        for _ in 0..2 {
            fixture.scanned(&all).await;
            fixture.reconcile_adopter().await;
        }
        assert_eq!(fixture.pruned_as("Adoption"), 12, "{cut}");
        assert_eq!(fixture.of_origin("adopted").len(), 12, "{cut}");
        let policy = fixture.get_adopter();
        assert!(policy["status"]["adoption"]["inProgressSince"].is_null(), "{cut}");
    }
}

#[tokio::test]
async fn retention_on_stale_cache_stops_for_adoption() {
    let fixture = Fixture::new(10);
    fixture.adopter(json!({ "retention": { "keepLatest": 1 } }));
    fixture.own("own-0", 24 * 50);
    fixture.own("own-1", 24 * 40);
    // Scheduled Snapshots are pruned without first recording their names in the policy's status.
    for name in ["own-0", "own-1"] {
        fixture.server.edit(&snapshot_path(name), |s| {
            s["metadata"]["ownerReferences"] = json!([{
                "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "SnapshotSchedule",
                "name": "s", "uid": "s", "controller": true,
            }]);
        });
    }
    // The cache does not have this update yet.
    let seen = fixture.ctx.cache.policy(&ObjectKey::new("backup", "p")).unwrap();
    fixture.server.edit(&policy_path(), |p| {
        p["status"] = json!({ "adoption": { "inProgressSince": Timestamp::now().to_string() } });
    });
    let stale = Change::Set(Observed::Policy(Box::new(seen.as_ref().clone())));
    fixture.ctx.cache.apply(stale, Timestamp::now());
    let _ = retention::reconcile(&fixture.ctx, &ObjectKey::new("backup", "p")).await;
    assert_eq!(fixture.prune_writes(), 0);
}

#[tokio::test]
async fn policy_edit_stops_running_adoption() {
    for change in [
        (|p: &mut Value| p["metadata"]["generation"] = json!(2)) as fn(&mut Value),
        |p| p["metadata"]["uid"] = json!("another"),
        |p| p["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z"),
    ] {
        let fixture = Fixture::new(10);
        fixture.adopter(json!({}));
        let all = listing(40);
        let cache = std::sync::Arc::clone(&fixture.ctx.cache);
        let mut made = 0;
        fixture.server.on_write(move |write, objects| {
            made += usize::from(write.method == Method::POST && write.path.starts_with(SNAPSHOTS));
            if made == 10 {
                let mut policy = objects.by_path[&policy_path()].clone();
                change(&mut policy);
                let policy = serde_json::from_value(policy).unwrap();
                let edited = Change::Set(Observed::Policy(Box::new(policy)));
                cache.apply(edited, Timestamp::now());
            }
            None
        });
        fixture.scanned(&all).await;
        let adopted = fixture.of_origin("adopted").len();
        assert!((10..40).contains(&adopted), "{adopted}");
        let repository = fixture.server.get(&repository_path()).unwrap();
        assert!(
            repository["status"]["catalog"]["scanDue"].is_object(),
            "the next scan handles the rest"
        );
    }
}

#[tokio::test]
async fn rejected_policy_status_does_not_abort_scan() {
    let fixture = Fixture::new(10);
    fixture.adopter(json!({}));
    fixture.server.on_write(|write, _| {
        write
            .path
            .ends_with("/snapshotpolicies/p/status")
            .then_some(StatusCode::UNPROCESSABLE_ENTITY)
    });
    let mut all = listing(3);
    all[0].source.username = "q".into();
    fixture.scanned(&all).await;
    assert!(
        fixture.of_origin("adopted").is_empty(),
        "retention could not be paused"
    );
    assert_eq!(fixture.of_origin("discovered").len(), 1);
    let repository = fixture.server.get(&repository_path()).unwrap();
    let catalog = &repository["status"]["catalog"];
    assert!(catalog["lastRefreshAt"].is_string() && catalog["lastError"].is_string());
}

#[tokio::test]
async fn rejected_adoption_report_does_not_abort_scan() {
    let fixture = Fixture::new(10);
    // Nothing is adopted, so the only status write is the report.
    fixture.adopter(json!({ "retention": { "keepLatest": 1 } }));
    fixture.own("own", 2);
    fixture.server.on_write(|write, _| {
        write
            .path
            .ends_with("/snapshotpolicies/p/status")
            .then_some(StatusCode::UNPROCESSABLE_ENTITY)
    });
    fixture.scanned(&listing(3)).await;
    assert_eq!(fixture.of_origin("discovered").len(), 3);
    let repository = fixture.server.get(&repository_path()).unwrap();
    let catalog = &repository["status"]["catalog"];
    assert!(catalog["lastRefreshAt"].is_string() && catalog["lastError"].is_string());
}

#[tokio::test]
async fn rejected_scan_request_does_not_block_retention() {
    let fixture = Fixture::new(10);
    fixture.scanned(&listing(2)).await;
    fixture.adopter(json!({ "retention": { "keepLatest": 1 } }));
    fixture.own("own-0", 24 * 50);
    fixture.own("own-1", 24 * 40);
    fixture.server.on_write(|write, _| {
        write
            .path
            .contains("/repositories/")
            .then_some(StatusCode::UNPROCESSABLE_ENTITY)
    });
    fixture.reconcile_adopter().await;
    assert_eq!(fixture.prune_writes(), 1);
}

#[tokio::test]
async fn name_collision_is_reported() {
    let fixture = Fixture::new(10);
    fixture.adopter(json!({}));
    let all = listing(1);
    fixture.scanned(&all).await;
    let (path, _) = fixture.server.under(SNAPSHOTS).remove(0);
    // Turn the object into an unrelated Snapshot.
    fixture.server.edit(&path, |s| {
        s["metadata"]["labels"] = json!({});
        s["spec"] = json!({});
        s.as_object_mut().unwrap().remove("status");
    });
    fixture.scanned(&all).await;
    let repository = fixture.server.get(&repository_path()).unwrap();
    let reported = repository["status"]["catalog"]["lastError"].to_string();
    let name = path.rsplit('/').next().unwrap();
    assert!(
        reported.contains(name) && reported.contains("Delete that Snapshot"),
        "{reported}"
    );
    let policy = fixture.get_adopter();
    let adoption = &policy["status"]["adoption"];
    assert!(
        adoption["inProgressSince"].is_null(),
        "retention does not wait for an impossible adoption"
    );
}

const INCOMPLETE: &str = "JournalIncomplete";
const QUEUE_INCOMPLETE: &str = "kopiur.home-operations.com/journal-write-failed-at";

impl Fixture {
    /// Marks the Snapshot CRD as terminating.
    fn delete_crd(&self) {
        self.server.edit(SNAPSHOT_CRD, |d| {
            d["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z")
        });
    }

    /// Rejects writes of Snapshot `a`'s journal entry.
    fn reject_journal_write(&self, code: StatusCode) {
        self.server.on_write(move |write, _| {
            let journal = write.path.starts_with(CONFIG_MAPS) && write.body.to_string().contains("id-a");
            journal.then_some(code)
        });
    }

    fn retained(&self, name: &str) {
        self.snapshot(name, json!({}));
        self.server.edit(&snapshot_path(name), |s| {
            s["spec"]["deletionPolicy"] = json!("Retain");
            s["spec"]["pin"] = json!(true);
            s["status"]["resolved"]["uniqueId"] = json!("id");
        });
    }

    fn journal_maps(&self) -> Vec<Value> {
        let maps = self.server.under(CONFIG_MAPS).into_iter();
        let kept = maps.filter(|(path, _)| path.contains("holdfast-journal-"));
        kept.map(|(_, map)| map).collect()
    }

    /// Recreates the policy with a new UID.
    fn recreate_policy(&self) {
        self.server.remove(&policy_path());
        self.adopter(json!({ "defaultDeletionPolicy": "Delete" }));
        self.server
            .edit(&policy_path(), |p| p["metadata"]["uid"] = json!("another"));
    }

    fn adopted_settings(&self) -> Vec<(Value, Value)> {
        let adopted = self.of_origin("adopted").into_iter();
        adopted
            .map(|s| (s["spec"]["deletionPolicy"].clone(), s["spec"]["pin"].clone()))
            .collect()
    }
}

fn long_ago() -> Timestamp {
    Timestamp::now() - SignedDuration::from_hours(100)
}

#[tokio::test]
async fn settings_survive_repository_recreation_unless_a_user_deleted_the_backup() {
    for is_pruned in [true, false] {
        let fixture = Fixture::new(10);
        fixture.adopter(json!({}));
        fixture.retained("a");
        // The data is kept despite Delete, because the repository object is missing.
        fixture.server.edit(&snapshot_path("a"), |s| {
            s["spec"]["deletionPolicy"] = json!("Delete");
            if is_pruned {
                s["metadata"]["annotations"][holdfast_api::names::PRUNED_BY] = json!("retention");
            }
        });
        let repository = fixture.server.get(&repository_path()).unwrap();
        fixture.server.remove(&repository_path());
        fixture.reconcile_unresolved().await;
        assert!(
            fixture.server.get(&snapshot_path("a")).is_none(),
            "finalizer removed"
        );
        fixture.server.put(&repository_path(), repository);
        fixture.recreate_policy();
        fixture.scanned(&[listed("id-a", long_ago())]).await;

        let adopted = is_pruned.then_some((json!("Delete"), json!(true)));
        assert_eq!(fixture.adopted_settings(), adopted.as_slice());
    }
}

#[tokio::test]
async fn settings_survive_crd_recreation() {
    let fixture = Fixture::new(10);
    fixture.adopter(json!({}));
    fixture.retained("a");
    fixture.delete_crd();
    fixture.reconcile().await;
    assert!(
        fixture.server.get(&snapshot_path("a")).is_none(),
        "finalizer removed"
    );
    fixture.server.edit(SNAPSHOT_CRD, |d| {
        d["metadata"].as_object_mut().unwrap().remove("deletionTimestamp");
    });
    fixture.recreate_policy();
    fixture.scanned(&[listed("id-a", long_ago())]).await;
    assert_eq!(fixture.adopted_settings(), [(json!("Retain"), json!(true))]);
}

#[tokio::test]
async fn unwritable_journal_pauses_adoption_but_not_deletion() {
    let fixture = Fixture::new(10);
    fixture.adopter(json!({}));
    fixture.retained("a");
    fixture.snapshot("b", json!({}));
    fixture.server.on_write(|write, objects| {
        let finalizes = write.method == Method::PATCH && write.path.ends_with("/snapshots/a");
        if finalizes {
            let list = &objects.by_path[&repository_path()]["status"]["conditions"];
            let reported = list.as_array().unwrap().iter().any(|c| c["type"] == INCOMPLETE);
            assert!(reported, "the condition is set before the finalizer is removed");
            let leases = objects
                .by_path
                .iter()
                .filter(|(path, _)| path.contains("/leases/"));
            let mut leases = leases.map(|(_, lease)| &lease["metadata"]["annotations"][QUEUE_INCOMPLETE]);
            assert!(leases.any(Value::is_string), "the Lease is annotated too");
        }
        let maps = write.path.starts_with(CONFIG_MAPS) && write.body.to_string().contains("id-a");
        maps.then_some(StatusCode::FORBIDDEN)
    });
    fixture.reconcile().await;
    assert!(fixture.server.get(&snapshot_path("a")).is_none());
    assert!(fixture.job().is_some(), "the other deletion proceeds");
    let repository = fixture.server.get(&repository_path()).unwrap();
    assert_eq!(fixture.condition(&repository, INCOMPLETE).0, "True");
    assert_eq!(fixture.events_with_reason(INCOMPLETE).len(), 1);

    fixture.server.on_write(|_, _| None);
    fixture.server.remove(&snapshot_path("b"));
    fixture.recreate_policy();
    let found = [listed("id-a", long_ago())];
    for _ in 0..2 {
        fixture.scanned(&found).await;
        assert!(fixture.of_origin("adopted").is_empty());
        assert_eq!(fixture.of_origin("discovered").len(), 1);
    }
    let repository = fixture.server.get(&repository_path()).unwrap();
    assert_eq!(fixture.condition(&repository, INCOMPLETE).0, "True");
    // Only a recent empty listing proves that no unrecorded snapshot remains.
    fixture.scanned_at(long_ago(), &[]).await;
    let repository = fixture.server.get(&repository_path()).unwrap();
    assert_eq!(fixture.condition(&repository, INCOMPLETE).0, "True");
    fixture.scanned(&[]).await;
    fixture.scanned(&[]).await;
    let repository = fixture.server.get(&repository_path()).unwrap();
    assert_eq!(fixture.condition(&repository, INCOMPLETE).0, "False");
    fixture.scanned(&[listed("later", long_ago())]).await;
    assert_eq!(fixture.of_origin("adopted").len(), 1);
}

#[tokio::test]
async fn unrecordable_snapshot_keeps_finalizer_without_blocking_others() {
    let fixture = Fixture::new(10);
    fixture.adopter(json!({}));
    fixture.retained("a");
    fixture.snapshot("b", json!({}));
    fixture.server.on_write(|write, _| {
        let text = write.body.to_string();
        let journal = write.path.starts_with(CONFIG_MAPS) && text.contains("id-a");
        (journal || text.contains(QUEUE_INCOMPLETE)).then_some(StatusCode::FORBIDDEN)
    });
    fixture.reconcile().await;
    let waits = fixture.server.get(&snapshot_path("a")).unwrap();
    fixture.assert_cause(
        &waits,
        "DeletionBlocked",
        "ApiRequestRejected",
        "Cannot remove the finalizer",
    );
    assert!(fixture.job().is_some());
    fixture.server.on_write(|_, _| None);
    fixture.reconcile().await;
    assert!(fixture.server.get(&snapshot_path("a")).is_none());
    assert_eq!(fixture.journal_maps().len(), 1);
}

#[tokio::test]
async fn transient_journal_error_keeps_finalizer() {
    let fixture = Fixture::new(10);
    fixture.adopter(json!({}));
    fixture.retained("a");
    fixture.server.on_write(|write, _| {
        let journal = write.path.starts_with(CONFIG_MAPS);
        journal.then_some(StatusCode::INTERNAL_SERVER_ERROR)
    });
    fixture.reconcile().await;
    let waits = fixture.server.get(&snapshot_path("a")).unwrap();
    fixture.assert_cause(
        &waits,
        "DeletionBlocked",
        "ApiRequestRejected",
        "Cannot remove the finalizer",
    );
    fixture.server.on_write(|_, _| None);
    fixture.reconcile().await;
    assert!(fixture.server.get(&snapshot_path("a")).is_none());
    let repository = fixture.server.get(&repository_path()).unwrap();
    let list = repository["status"]["conditions"]
        .as_array()
        .cloned()
        .unwrap_or_default();
    assert!(list.iter().all(|c| c["type"] != INCOMPLETE), "nothing is missing");
}

#[tokio::test]
async fn stale_listing_does_not_remove_journal_entries() {
    let fixture = Fixture::new(10);
    fixture.adopter(json!({}));
    fixture.retained("a");
    let before = Timestamp::now() - SignedDuration::from_secs(10);
    fixture.reconcile().await;
    fixture.scanned_at(before, &[]).await;
    fixture.recreate_policy();
    fixture.scanned(&[listed("id-a", long_ago())]).await;
    assert_eq!(fixture.adopted_settings(), [(json!("Retain"), json!(true))]);
}

#[tokio::test]
async fn policy_created_after_deletion_adopts_snapshot() {
    for (made, adopted) in [(long_ago(), false), (Timestamp::now(), true)] {
        let fixture = Fixture::new(10);
        fixture.adopter(json!({}));
        fixture.server.edit(&policy_path(), |p| {
            p["metadata"]["creationTimestamp"] = json!(made.to_string());
        });
        // Deleted a minute ago.
        fixture.retained("a");
        fixture.reconcile().await;
        let earlier = Timestamp::now() - SignedDuration::from_hours(1_000);
        fixture.scanned(&[listed("id-a", earlier)]).await;
        assert_eq!(fixture.adopted_settings().len(), usize::from(adopted));
    }
}

#[tokio::test]
async fn journal_entry_is_written_once() {
    let fixture = Fixture::new(10);
    fixture.adopter(json!({}));
    fixture.retained("a");
    fixture.server.on_write(|write, _| {
        let finalizes = write.method == Method::PATCH && write.path.ends_with("/snapshots/a");
        finalizes.then_some(StatusCode::UNPROCESSABLE_ENTITY)
    });
    settle(&fixture, async || fixture.reconcile().await).await;
    assert!(fixture.server.get(&snapshot_path("a")).is_some());
    let writes = [Method::POST, Method::PATCH]
        .iter()
        .flat_map(|method| fixture.server.writes(method, CONFIG_MAPS));
    assert_eq!(writes.filter(|w| w.body.to_string().contains("id-a")).count(), 1);
}

#[tokio::test]
async fn resumed_adoption_uses_stricter_settings() {
    for (first, then, pinned, deletion_policy) in [
        ("Delete", "Retain", false, (json!("Retain"), false)),
        ("Retain", "Delete", false, (json!("Retain"), false)),
        ("Delete", "Delete", true, (json!("Delete"), true)),
    ] {
        let fixture = Fixture::new(10);
        fixture.adopter(json!({ "defaultDeletionPolicy": first }));
        let mut all = listing(1);
        fixture.server.on_write(|write, _| {
            let status = write.path.starts_with(SNAPSHOTS) && write.path.ends_with("/status");
            status.then_some(StatusCode::INTERNAL_SERVER_ERROR)
        });
        fixture.scanned(&all).await;
        assert!(fixture.of_origin("adopted")[0]["status"].is_null());
        fixture.server.on_write(|_, _| None);
        fixture.server.edit(&policy_path(), |p| {
            p["metadata"]["generation"] = json!(2);
            p["spec"]["defaultDeletionPolicy"] = json!(then);
        });
        all[0].pinned = pinned;
        fixture.scanned(&all).await;
        let adopted = fixture.of_origin("adopted");
        assert_eq!(adopted[0]["status"]["phase"], "Succeeded");
        let spec = &adopted[0]["spec"];
        assert_eq!(
            (spec["deletionPolicy"].clone(), spec["pin"] == json!(true)),
            deletion_policy,
            "{first} {then}"
        );
    }
}
