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
    assert!(!only.to_string().contains("secret"), "{only}");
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

#[tokio::test]
async fn bounded_status_counts_every_pvc_of_the_missing_namespaces() {
    let fixture = shared(4);
    let selector = json!({ "matchExpressions": [
        { "key": "kubernetes.io/metadata.name", "operator": "NotIn", "values": ["lost-0"] },
    ] });
    fixture.server.edit(SHARED, |repository| {
        repository["spec"]["allowedNamespaces"] = json!({ "selector": selector });
    });
    let stored =
        || RepositoryView::cluster(serde_json::from_value(fixture.server.get(SHARED).unwrap()).unwrap());
    for (namespaces, omitted, not_allowed) in [(200, 0, 1), (2_010, 10, 0)] {
        let listing = (0..namespaces * 3).map(|n| {
            let mut snapshot = listed(&format!("id{n}"));
            snapshot.source.hostname = format!("lost-{}", n / 3);
            snapshot.metadata.pvc = Some(format!("data-{}", n % 3));
            snapshot.metadata.safety = n % 7 == 0;
            snapshot
        });
        scan(&fixture, stored(), &listing.collect::<Vec<_>>()).await;
        let catalog = stored().status.catalog.unwrap();
        let rest = catalog.unplaced_omitted.unwrap_or_default();
        assert_eq!((rest.namespaces, rest.pvcs), (omitted, omitted * 3));
        let named = || catalog.unplaced_namespaces.iter();
        assert_eq!(
            named().map(|namespace| namespace.pvc_count).sum::<u32>() + rest.pvcs,
            namespaces * 3
        );
        assert_eq!(
            named().filter(|namespace| namespace.not_allowed).count(),
            not_allowed
        );
        assert_eq!(catalog.unplaced.len(), 498, "no namespace has a part of its PVCs");
    }
}
