//! Tests how a repository scan creates and deletes the Snapshot objects with `origin: discovered` (the
//! catalog).

use crate::fixture::{Fixture, JOBS, repository_path, snapshot_path};
use axum::http::{Method, StatusCode};
use holdfast_api::Repository;
use holdfast_operator::cache::views::RepositoryView;
use holdfast_operator::cache::{Change, Dirty, Observed};
use holdfast_operator::catalog::{apply_listing, record_failure};
use holdfast_operator::repository_state::scan::ScanRequest;
use holdfast_protocol::chunks::ListedSnapshot;
use holdfast_protocol::work::SourceId;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

const SNAPSHOTS: &str = "/apis/kopiur.home-operations.com/v1alpha1/namespaces/backup/snapshots";

fn listing(count: usize) -> Vec<ListedSnapshot> {
    (0..count)
        .map(|n| ListedSnapshot {
            snapshot_id: format!("{n:064x}").into(),
            source: SourceId {
                username: "p".into(),
                hostname: "backup".into(),
                path: "/pvc/data".into(),
            },
            start_time: Timestamp::UNIX_EPOCH,
            end_time: None,
            size_bytes: Some(1),
            stored_bytes: None,
            cluster: Some("cluster".into()),
            snapshot_uid: Some(format!("u-{n}")),
            pinned: false,
            pin_is_ours: false,
            partial: false,
            metadata: Default::default(),
        })
        .collect()
}

fn view(fixture: &Fixture) -> RepositoryView {
    let object: Repository = serde_json::from_value(fixture.server.get(&repository_path()).unwrap()).unwrap();
    RepositoryView::namespaced(object)
}

fn scan_request() -> ScanRequest {
    ScanRequest {
        requested: Some("t".into()),
        due: None,
    }
}

async fn scan(fixture: &Fixture, listing: &[ListedSnapshot]) {
    // Start in the future so that all existing objects predate the scan.
    let began = Timestamp::now() + SignedDuration::from_secs(1);
    apply_listing(&fixture.ctx, &view(fixture), began, &scan_request(), listing)
        .await
        .unwrap();
}

fn catalog(fixture: &Fixture) -> Value {
    fixture.server.get(&repository_path()).unwrap()["status"]["catalog"].clone()
}

#[tokio::test]
#[ignore = "slow"]
async fn ten_thousand_discovered_snapshots_are_created_once() {
    let fixture = Fixture::new(10);
    let all = listing(10_000);
    scan(&fixture, &all).await;
    let rows = fixture.server.under(SNAPSHOTS);
    assert_eq!(rows.len(), 10_000);
    for (path, row) in &rows {
        assert_eq!(row["status"]["phase"], "Discovered", "{path}");
        assert_eq!(row["spec"]["deletionPolicy"], "Retain");
        assert!(row["metadata"]["finalizers"].is_null());
    }
    let status_writes = fixture.server.writes(&Method::PATCH, "repositories/nas/status");
    let progress: Vec<&Value> = status_writes
        .iter()
        .map(|w| &w.body["status"]["catalog"]["progress"])
        .filter(|p| p["done"].is_number())
        .collect();
    assert_eq!(progress.len(), 20, "progress is reported");
    assert_eq!(catalog(&fixture)["discoveredBackupCount"], 10_000);
    assert_eq!(catalog(&fixture)["scanRequestHonored"], "t");
    assert!(catalog(&fixture)["progress"].is_null());
    let writes = fixture.server.writes(&Method::POST, "/snapshots").len();
    scan(&fixture, &all).await;
    assert_eq!(
        fixture.server.writes(&Method::POST, "/snapshots").len(),
        writes,
        "nothing to do"
    );
    assert_eq!(catalog(&fixture)["discoveredBackupCount"], 10_000);
}

#[tokio::test]
async fn discovered_snapshots_follow_complete_listings_only() {
    let fixture = Fixture::new(10);
    scan(&fixture, &listing(3)).await;
    record_failure(
        &fixture.ctx,
        &view(&fixture),
        &scan_request(),
        "chunk 0 never arrived",
    )
    .await
    .unwrap();
    assert_eq!(fixture.server.under(SNAPSHOTS).len(), 3);
    assert_eq!(catalog(&fixture)["lastError"], "chunk 0 never arrived");
    scan(&fixture, &listing(2)).await;
    assert_eq!(fixture.server.under(SNAPSHOTS).len(), 2);
    assert_eq!(catalog(&fixture)["discoveredBackupCount"], 2);
    assert!(catalog(&fixture)["lastError"].is_null());
    // A deleted discovered Snapshot is recreated.
    let (path, _) = fixture.server.under(SNAPSHOTS).remove(0);
    fixture.server.remove(&path);
    scan(&fixture, &listing(2)).await;
    assert!(fixture.server.get(&path).is_some());
}

#[tokio::test]
async fn rejected_create_does_not_block_other_discovered_snapshots() {
    let fixture = Fixture::new(10);
    let mut rejected = 0;
    fixture.server.on_write(move |write, _| {
        let first = write.method == Method::POST && write.path == SNAPSHOTS && rejected == 0;
        rejected += usize::from(first);
        first.then_some(StatusCode::FORBIDDEN)
    });
    scan(&fixture, &listing(5)).await;
    assert_eq!(fixture.server.under(SNAPSHOTS).len(), 4);
    let catalog = catalog(&fixture);
    assert!(
        catalog["lastError"]
            .as_str()
            .unwrap()
            .starts_with("1 objects could not be written")
    );
    assert!(catalog["scanDue"]["at"].is_string(), "it is tried again");
}

#[tokio::test]
async fn missing_status_is_written_by_next_scan() {
    let fixture = Fixture::new(10);
    let mut rejected = 0;
    fixture.server.on_write(move |write, _| {
        let first = write.path.starts_with(SNAPSHOTS) && write.path.ends_with("/status") && rejected == 0;
        rejected += usize::from(first);
        first.then_some(StatusCode::INTERNAL_SERVER_ERROR)
    });
    scan(&fixture, &listing(1)).await;
    assert!(fixture.server.under(SNAPSHOTS)[0].1["status"].is_null());
    scan(&fixture, &listing(1)).await;
    let rows = fixture.server.under(SNAPSHOTS);
    assert_eq!(rows.len(), 1);
    assert_eq!(rows[0].1["status"]["phase"], "Discovered");
}

#[tokio::test]
async fn scan_is_scheduled_before_retained_snapshot_is_removed() {
    let fixture = Fixture::new(10);
    for name in ["a", "b"] {
        fixture.snapshot(name, json!({}));
        fixture.server.edit(&snapshot_path(name), |s| {
            s["spec"]["deletionPolicy"] = json!("Retain")
        });
    }
    fixture.server.on_write(|write, objects| {
        if write.method == Method::PATCH
            && write.path.contains("/snapshots/")
            && !write.path.ends_with("/status")
        {
            let repository = &objects.by_path[&repository_path()];
            assert!(repository["status"]["catalog"]["scanDue"]["at"].is_string());
        }
        None
    });
    fixture.reconcile().await;
    assert!(fixture.server.under(SNAPSHOTS).is_empty(), "both are released");
    let due: Timestamp = catalog(&fixture)["scanDue"]["at"]
        .as_str()
        .unwrap()
        .parse()
        .unwrap();
    assert!(due >= Timestamp::now() + SignedDuration::from_secs(30));
    let status_writes = fixture.server.writes(&Method::PATCH, "repositories/nas/status");
    let due = status_writes
        .iter()
        .filter(|w| w.body["status"]["catalog"]["scanDue"].is_object());
    assert_eq!(due.count(), 1, "one record for both");
}

#[tokio::test]
async fn deleting_discovered_snapshot_never_deletes_data() {
    let fixture = Fixture::new(1);
    scan(&fixture, &listing(1)).await;
    let (path, mut row) = fixture.server.under(SNAPSHOTS).remove(0);
    // A user adds the finalizer and sets Delete, but the origin is still discovered.
    row["metadata"]["finalizers"] = json!(["kopiur.home-operations.com/snapshot-cleanup"]);
    row["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
    row["spec"]["deletionPolicy"] = json!("Delete");
    fixture.server.put(&path, row);
    fixture.reconcile().await;
    assert!(fixture.server.get(&path).is_none(), "released");
    assert!(
        fixture.server.under(JOBS).is_empty(),
        "without a delete Job, and not held"
    );
    assert!(catalog(&fixture)["scanDue"].is_object(), "and found again");
}

#[tokio::test]
async fn catalog_limits_are_applied_and_omissions_counted() {
    let fixture = Fixture::new(1);
    fixture.server.edit(&repository_path(), |r| {
        r["spec"]["catalog"] = json!({ "retain": { "perIdentity": 2 } });
    });
    scan(&fixture, &listing(5)).await;
    assert_eq!(fixture.server.under(SNAPSHOTS).len(), 2);
    assert_eq!(catalog(&fixture)["overLimitCount"], 3);
    let fixture = Fixture::new(1);
    fixture.server.edit(&repository_path(), |r| {
        r["spec"]["catalog"] = json!({ "retain": { "maxAgeDays": 30 } });
    });
    scan(&fixture, &listing(5)).await;
    assert_eq!(
        fixture.server.under(SNAPSHOTS).len(),
        1,
        "all snapshots date from 1970, but the PVC keeps its newest"
    );
}

#[tokio::test]
async fn look_alike_in_another_namespace_does_not_receive_a_snapshot() {
    let fixture = Fixture::new(10);
    scan(&fixture, &listing(1)).await;
    let (path, mut forged) = fixture.server.under(SNAPSHOTS).remove(0);
    fixture.server.remove(&path);
    forged["metadata"]["namespace"] = json!("outsider");
    forged.as_object_mut().unwrap().remove("status");
    let forged_path = path.replace("/backup/", "/outsider/");
    fixture.server.put(&forged_path, forged);
    scan(&fixture, &listing(1)).await;
    assert!(fixture.server.get(&forged_path).unwrap()["status"].is_null());
    assert_eq!(
        fixture.server.get(&path).unwrap()["status"]["phase"],
        "Discovered"
    );
}

#[tokio::test]
async fn discovered_snapshots_are_deleted_with_their_repository_unless_pinned() {
    let fixture = Fixture::new(10);
    scan(&fixture, &listing(3)).await;
    let paths = || {
        fixture
            .server
            .under(SNAPSHOTS)
            .into_iter()
            .map(|(path, _)| path)
            .collect::<Vec<_>>()
    };
    let pinned = paths().remove(0);
    fixture.server.edit(&pinned, |s| s["spec"]["pin"] = json!(true));
    let renamed_path = repository_path().replace("/nas", "/renamed");
    let mut renamed = fixture.server.get(&repository_path()).unwrap();
    renamed["metadata"] = json!({ "name": "renamed", "namespace": "backup", "uid": "renamed" });
    fixture.server.put(&renamed_path, renamed);

    let gone = Change::Gone(Observed::Repository(Box::new(view(&fixture))));
    let requeued = fixture.ctx.cache.apply(gone, Timestamp::now());
    let reconcile = async || {
        for dirty in &requeued {
            if let Dirty::Snapshot(key) = dirty {
                fixture.reconcile_snapshot(&key.name).await;
            }
        }
    };
    reconcile().await;
    assert_eq!(paths().len(), 3, "only the cache lacks the Repository");
    fixture.server.remove(&repository_path());
    reconcile().await;
    assert_eq!(paths(), [pinned]);
    assert!(fixture.server.get(&renamed_path).unwrap()["status"]["catalog"]["scanDue"].is_object());
}
