//! Tests that backups record the settings of their policy, and that scans report them for a recovery.

use crate::catalog::reappeared::listed;
use crate::deletion::cluster_repository::{SHARED, shared};
use crate::fixture::{Fixture, repository_path};
use crate::jobs::pod_fields::work;
use holdfast_operator::cache::views::RepositoryView;
use holdfast_operator::catalog::apply_listing;
use holdfast_operator::repository_state::scan::ScanRequest;
use holdfast_protocol::chunks::ListedSnapshot;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

const BASE: &str = "/apis/kopiur.home-operations.com/v1alpha1/namespaces/backup";

#[tokio::test]
async fn backup_records_only_the_listed_settings() {
    let fixture = Fixture::new(10);
    for (name, policy) in [("hourly", "p"), ("unrelated", "q")] {
        let schedule = json!({
            "apiVersion": holdfast_api::names::API_VERSION, "kind": "SnapshotSchedule",
            "metadata": { "namespace": "backup", "name": name, "labels": { "kustomize.toolkit.fluxcd.io/name": "apps" } },
            "spec": { "policyRef": { "name": policy }, "schedule": { "cron": "@hourly", "runOnCreate": true } },
        });
        fixture
            .server
            .put(&format!("{BASE}/snapshotschedules/{name}"), schedule);
    }
    fixture.server.edit(&repository_path(), |r| {
        r["spec"]["scheduleDefaults"] = json!({ "timezone": "Europe/Berlin" });
    });
    let policy = json!({
        "copyMethod": "Direct", "retention": { "keepDaily": 30 }, "files": { "ignoreRules": ["/cache"] },
        "mover": { "securityContext": { "runAsUser": 999 }, "podLabels": { "a": "b" } },
    });
    let job = work(&fixture.backup_job(policy, json!({})).await);
    let tag = job["operation"]["backup"]["items"][0]["tags"]["kopiur-protection"].as_str();
    assert_eq!(
        serde_json::from_str::<Value>(tag.unwrap()).unwrap(),
        json!({
            "policy": "p", "schedules": [{ "cron": "@hourly", "timezone": "Europe/Berlin", "managedBy": "Flux" }],
            "copyMethod": "Direct", "retention": { "keepDaily": 30 }, "files": { "ignoreRules": ["/cache"] },
            "user": { "securityContext": { "runAsUser": 999 } },
        })
    );
}

async fn scan(fixture: &Fixture, view: RepositoryView, listing: &[ListedSnapshot]) {
    let began = Timestamp::now() + SignedDuration::from_secs(1);
    apply_listing(&fixture.ctx, &view, began, &ScanRequest::default(), listing)
        .await
        .unwrap();
}

#[tokio::test]
async fn scan_reports_missing_namespaces_without_the_commands_of_hooks() {
    let fixture = shared(4);
    let hook = json!({ "workloadExec": { "podSelector": {}, "command": ["secret"] } });
    let record =
        json!({ "policy": "db", "hooks": { "beforeSnapshot": [hook] }, "user": { "privilegedMode": true } });
    let listing = ["backup", "lost", "Not a name"].map(|hostname| {
        let mut snapshot = listed(&hostname.replace(' ', ""));
        snapshot.source.hostname = hostname.into();
        snapshot.metadata.pvc = Some("data".into());
        snapshot.metadata.protection = Some(record.to_string());
        snapshot
    });
    let view = RepositoryView::cluster(serde_json::from_value(fixture.server.get(SHARED).unwrap()).unwrap());
    scan(&fixture, view, &listing).await;
    let unplaced = fixture.server.get(SHARED).unwrap()["status"]["catalog"]["unplaced"].take();
    let [only] = unplaced.as_array().unwrap().as_slice() else {
        panic!("{unplaced}")
    };
    assert_eq!(
        json!([only["namespace"], only["pvc"], only["needsRoot"]]),
        json!(["lost", "data", true])
    );
    let shown = only["protection"].as_str().unwrap();
    assert!(shown.contains("hooks") && !shown.contains("secret"), "{shown}");
    let (_, discovered) = fixture.server.under(&format!("{BASE}/snapshots")).remove(0);
    assert_eq!(
        discovered["status"]["discovered"]["protection"],
        record.to_string()
    );
}

#[tokio::test]
async fn second_repository_names_the_namespace_that_has_the_snapshots() {
    let fixture = Fixture::new(10);
    fixture.snapshot_in("first", "a");
    let path = format!("{}/snapshots/a", BASE.replace("/backup", "/first"));
    fixture.server.edit(&path, |s| {
        s["metadata"]["deletionTimestamp"] = Value::Null;
        s["status"]["resolved"]["uniqueId"] = json!("id");
        s["status"]["resolved"]["repository"]["namespace"] = json!("first");
    });
    let stored = || fixture.server.get(&repository_path()).unwrap();
    let view = RepositoryView::namespaced(serde_json::from_value(stored()).unwrap());
    scan(&fixture, view, &[listed("a")]).await;
    let owner = stored()["status"]["catalog"]["unplaced"][0].take();
    assert_eq!(
        json!([owner["namespace"], owner["policy"], owner["pvc"]]),
        json!(["first", "p", "data"])
    );
}
