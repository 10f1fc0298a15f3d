//! Tests SnapshotPolicies that select their PVCs by label.

use crate::backup::csi::put;
use crate::backup::targets::backups;
use crate::fixture::{Fixture, JOBS, settle, snapshot_path};
use crate::jobs::pod_fields::{merge, policy_path, work};
use holdfast_api::names;
use holdfast_operator::cache::keys::ObjectKey;
use holdfast_operator::cache::{Change, Dirty, Observed};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use std::collections::BTreeSet;

const PVCS: &str = "/api/v1/namespaces/backup/persistentvolumeclaims";

fn path(plural: &str, name: &str) -> String {
    snapshot_path(name).replace("/snapshots/", &format!("/{plural}/"))
}

fn edit(fixture: &Fixture, path: &str, patch: Value) {
    fixture.server.edit(path, |object| merge(object, &patch));
}

/// Creates a PVC with the label `app: db`, and merges `fields` into it.
fn add_pvc(fixture: &Fixture, name: &str, fields: Value) {
    let mut pvc = json!({ "metadata": { "namespace": "backup", "labels": { "app": "db" } }, "spec": {} });
    merge(&mut pvc, &fields);
    put(fixture, PVCS, name, pvc);
}

/// Policy `p`, which selects these PVCs, and its pending manual Snapshot `a`. The PVC `data` has no labels.
fn selecting(pvcs: &[&str]) -> Fixture {
    let fixture = Fixture::new(10);
    fixture.run("a");
    let selector = json!({ "labelSelector": { "matchLabels": { "app": "db" } } });
    let spec = json!({ "groupBy": "None", "sources": [{ "pvcSelector": selector }] });
    edit(
        &fixture,
        &policy_path(),
        json!({ "metadata": { "finalizers": [names::POLICY_FINALIZER] }, "spec": spec }),
    );
    for name in pvcs {
        add_pvc(&fixture, name, json!({}));
    }
    fixture
}

fn edit_source(fixture: &Fixture, patch: Value) {
    fixture
        .server
        .edit(&policy_path(), |p| merge(&mut p["spec"]["sources"][0], &patch));
}

/// Reconciles all Snapshots and returns `<mounted PVC> <recorded path>` of every Job.
async fn start_all(fixture: &Fixture) -> Vec<String> {
    settle(fixture, async || {
        for child in fixture.children() {
            fixture.runs(child["metadata"]["name"].as_str().unwrap()).await;
        }
    })
    .await;
    let mut found = Vec::new();
    for (_, job) in fixture.server.under(JOBS) {
        let volumes = job["spec"]["template"]["spec"]["volumes"].as_array().unwrap();
        let volume = volumes.iter().find(|v| v["name"] == "source-0").unwrap();
        let pvc = volume["persistentVolumeClaim"]["claimName"].as_str().unwrap();
        let source = work(&job)["operation"]["backup"]["items"][0]["source"].take();
        found.push(format!("{pvc} {}", source["path"].as_str().unwrap()));
    }
    found.sort();
    found
}

fn ready(fixture: &Fixture, path: &str) -> (String, String, String) {
    fixture.condition(&fixture.server.get(path).unwrap(), "Ready")
}

#[tokio::test]
async fn manual_snapshot_backs_up_each_matching_pvc_of_the_namespace() {
    for (strategy, prefix) in [("PvcName", "/pvc"), ("PvcNamespacedName", "/pvc/backup")] {
        let fixture = selecting(&["db-0", "db-1", "store"]);
        edit_source(&fixture, json!({ "sourcePathStrategy": strategy }));
        let owner = json!([{ "apiVersion": "v1", "kind": "Pod", "name": "x", "uid": "x" }]);
        add_pvc(
            &fixture,
            "ephemeral",
            json!({ "metadata": { "ownerReferences": owner } }),
        );
        add_pvc(
            &fixture,
            "deleted",
            json!({ "metadata": { "deletionTimestamp": "2026-01-01T00:00:00Z" } }),
        );
        let foreign = json!({ "metadata": { "labels": { "app": "db" } } });
        put(&fixture, &PVCS.replace("/backup/", "/other/"), "db-2", foreign);
        let expected = ["db-0", "db-1"].map(|pvc| format!("{pvc} {prefix}/{pvc}"));
        assert_eq!(start_all(&fixture).await, expected, "{:?}", fixture.children());
    }
}

#[tokio::test]
async fn schedule_picks_up_a_new_pvc_without_reporting_it_overdue() {
    let fixture = selecting(&["db-0"]);
    let schedule = path("snapshotschedules", "nightly");
    fixture.server.remove(&snapshot_path("a"));
    fixture.due_schedule(
        json!({ "policyRef": { "name": "p" }, "schedule": { "cron": *crate::schedule::EVERY_TEN_MINUTES } }),
    );
    for old in [policy_path(), schedule.clone()] {
        fixture
            .server
            .set_created(&old, Timestamp::now() - SignedDuration::from_hours(48));
    }
    fixture.schedule_now().await;
    add_pvc(&fixture, "db-1", json!({}));
    fixture.schedule_now().await;
    let (status, _, message) = ready(&fixture, &schedule);
    assert_eq!(
        (status.as_str(), fixture.children().len()),
        ("True", 1),
        "{message}"
    );
    edit(
        &fixture,
        &schedule,
        json!({ "status": { "nextSchedule": { "at": Timestamp::now() } } }),
    );
    fixture.schedule_now().await;
    assert_eq!(start_all(&fixture).await, ["db-0 /pvc/db-0", "db-1 /pvc/db-1"]);
}

#[tokio::test]
async fn pvc_without_a_backup_is_stale_until_it_is_removed() {
    let fixture = selecting(&["db-0", "db-1"]);
    let schedule = path("snapshotschedules", "nightly");
    fixture.server.remove(&snapshot_path("a"));
    fixture.due_schedule(
        json!({ "policyRef": { "name": "p" }, "schedule": { "cron": *crate::schedule::EVERY_TEN_MINUTES } }),
    );
    fixture.schedule_now().await;
    let children = fixture.children().into_iter();
    let children = children.map(|child| snapshot_path(child["metadata"]["name"].as_str().unwrap()));
    let active_since = Timestamp::now() - SignedDuration::from_hours(48);
    edit(
        &fixture,
        &schedule,
        json!({ "status": { "activeSince": active_since } }),
    );
    for old in children.chain([policy_path(), format!("{PVCS}/db-1")]) {
        fixture
            .server
            .set_created(&old, Timestamp::now() - SignedDuration::from_hours(48));
    }
    backups(&fixture, "nas", "db-0", 1);
    let overdue = async || {
        fixture.retention().await;
        fixture.schedule_now().await;
        fixture.server.get(&policy_path()).unwrap()["status"]["health"]["pvcs"][1]["problems"][0]["reason"]
            .clone()
    };
    let has_backup = |pvc: &str| {
        let text = fixture.ctx.metrics.runtime.text();
        let (_, value) = text.split_once(&format!(r#"pvc="{pvc}"}} "#))?;
        Some(!value.starts_with('0'))
    };
    assert_eq!(overdue().await, "BackupsOverdue");
    assert_eq!(["db-0", "db-1"].map(has_backup), [Some(true), Some(false)]);
    fixture.server.remove(&format!("{PVCS}/db-1"));
    assert_eq!(overdue().await, Value::Null);
    assert_eq!(["db-0", "db-1"].map(has_backup), [Some(true), None]);
}

#[tokio::test]
async fn pvc_that_disappears_keeps_its_history() {
    let fixture = selecting(&["db-0", "db-1"]);
    edit(
        &fixture,
        &policy_path(),
        json!({ "spec": { "retention": { "keepLatest": 2 } } }),
    );
    backups(&fixture, "nas", "db-1", 2);
    fixture.server.remove(&format!("{PVCS}/db-1"));
    backups(&fixture, "nas", "db-0", 3);
    let pruned = || {
        let mut all = fixture.children();
        all.retain(|s| s["metadata"]["deletionTimestamp"].is_string());
        all.iter()
            .map(|s| s["metadata"]["name"].clone())
            .collect::<Vec<_>>()
    };
    fixture.retention().await;
    assert_eq!(pruned(), ["nas-db-0-2"]);
    let policy = fixture.server.get(&policy_path()).unwrap();
    assert_eq!(policy["status"]["selectedPvcs"], json!(["db-0"]), "{policy}");
    assert_eq!(ready(&fixture, &policy_path()).0, "True");

    fixture.server.remove(&format!("{PVCS}/db-0"));
    fixture.retention().await;
    assert_eq!(pruned(), ["nas-db-0-2"]);
    let policy = fixture.server.get(&policy_path()).unwrap();
    fixture.assert_cause(&policy, "SourcesReady", "SourcePvcMissing", "matches no PVC");
    assert_eq!(ready(&fixture, &policy_path()).0, "True", "{policy}");
}

#[tokio::test]
async fn policy_without_usable_selection_starts_no_backup_and_says_why() {
    let elsewhere = json!({ "pvcSelector": { "namespaceSelector": { "matchNames": ["other"] } } });
    for (count, source, reason, text) in [
        (0, json!({}), "SourcePvcMissing", "matches no PVC"),
        (101, json!({}), "FanoutTooLarge", "more than 100 PVCs"),
        (1, elsewhere, "InvalidSpec", "own namespace"),
    ] {
        let fixture = selecting(&[]);
        edit_source(&fixture, source);
        for n in 0..count {
            add_pvc(&fixture, &format!("db-{n}"), json!({}));
        }
        fixture.retention().await;
        fixture.assert_cause(
            &fixture.server.get(&policy_path()).unwrap(),
            if count == 0 { "SourcesReady" } else { "Ready" },
            reason,
            text,
        );
        assert!(start_all(&fixture).await.is_empty());
        let (_, _, message) = ready(&fixture, &snapshot_path("a"));
        assert!(message.contains(text), "{message}");
    }
}

#[tokio::test]
async fn snapshot_of_an_unselected_pvc_waits_briefly_and_then_fails() {
    let fixture = selecting(&["db-0"]);
    edit(
        &fixture,
        &snapshot_path("a"),
        json!({ "spec": { "pvc": { "name": "data" } } }),
    );
    assert!(start_all(&fixture).await.is_empty());
    assert_eq!(ready(&fixture, &snapshot_path("a")).1, "SourcePvcMissing");
    fixture.server.set_created(
        &snapshot_path("a"),
        Timestamp::now() - SignedDuration::from_mins(2),
    );
    assert!(start_all(&fixture).await.is_empty());
    let status = fixture.server.get(&snapshot_path("a")).unwrap()["status"].take();
    assert_eq!(
        status["failure"]["kopiaErrorClass"], "SourceNotInPolicy",
        "{status}"
    );
}

#[tokio::test]
async fn restore_reads_the_history_of_its_own_pvc_and_never_guesses() {
    let populator = json!({ "pvcRef": null, "populator": {} });
    let new = |name: &str| json!({ "pvcRef": null, "pvc": { "name": name } });
    for (target, source_path, expected) in [
        (populator, None, Some("/pvc/db-1")),
        (new("gone"), None, Some("/pvc/gone")),
        (new("scratch"), Some("/pvc/db-0"), Some("/pvc/db-0")),
        (new("scratch"), None, None),
    ] {
        let fixture = selecting(&["db-0"]);
        backups(&fixture, "nas", "gone", 1);
        let restore = json!({ "apiGroup": names::GROUP, "kind": "Restore", "name": "back" });
        add_pvc(&fixture, "db-1", json!({ "spec": { "dataSourceRef": restore } }));
        fixture.restore_of(json!({
            "source": { "identity": null, "fromPolicy": { "name": "p", "sourcePath": source_path } },
            "target": target,
        }));
        fixture.reconcile_restore().await;
        let (_, _, message) = ready(&fixture, &path("restores", "back"));
        let job = fixture.server.under(JOBS).pop();
        let wanted = job.map(|(_, job)| work(&job)["operation"]["resolve"]["wanted"]["path"].take());
        assert_eq!(wanted.as_ref().and_then(Value::as_str), expected, "{message}");
        assert!(
            expected.is_some() || message.contains("/pvc/<PVC name>"),
            "{message}"
        );
    }
}

#[tokio::test]
async fn pvc_event_requeues_a_policy_only_if_its_selection_changes() {
    let fixture = selecting(&[]);
    let set = |namespace: &str, app: &str| {
        let labels = [("app".to_owned(), app.to_owned())].into();
        let mut pvc = k8s_openapi::api::core::v1::PersistentVolumeClaim::default();
        pvc.metadata.labels = Some(labels);
        let pvc = Observed::pvc(ObjectKey::new(namespace, "db-0"), &pvc);
        fixture.ctx.cache.apply(Change::Set(pvc), Timestamp::now())
    };
    let policy = Dirty::Policy(ObjectKey::new("backup", "p"));
    assert!(!set("other", "db").contains(&policy));
    assert!(!set("backup", "web").contains(&policy));
    assert!(set("backup", "db").contains(&policy));
    assert_eq!(set("backup", "db"), BTreeSet::new());
    assert!(set("backup", "web").contains(&policy));
}

#[tokio::test]
async fn unusable_source_is_reported_without_blocking_a_rollout() {
    let fixture = crate::backup::csi::csi(json!({}));
    edit(
        &fixture,
        &policy_path(),
        json!({ "metadata": { "finalizers": [names::POLICY_FINALIZER] } }),
    );
    let expect = async |reason: &str, text: &str| {
        fixture.retention().await;
        let policy = fixture.server.get(&policy_path()).unwrap();
        fixture.assert_cause(&policy, "SourcesReady", reason, text);
        // kstatus reads these three.
        let states = ["Ready", "Reconciling", "Stalled"].map(|kind| fixture.condition(&policy, kind).0);
        assert_eq!(states, ["True", "False", "False"], "{policy}");
    };
    expect("AsExpected", "").await;
    fixture.server.remove(crate::backup::csi::SOURCE);
    expect("SourcePvcMissing", "PVC data does not exist").await;

    let created = Observed::pvc(ObjectKey::new("backup", "data"), &Default::default());
    let dirty = fixture
        .ctx
        .cache
        .apply(Change::Set(created.clone()), Timestamp::now());
    assert!(dirty.contains(&Dirty::Policy(ObjectKey::new("backup", "p"))));
    assert!(
        fixture
            .ctx
            .cache
            .apply(Change::Set(created), Timestamp::now())
            .is_empty()
    );

    add_pvc(&fixture, "data", json!({}));
    expect("WaitingForVolume", "bound").await;
    put(
        &fixture,
        "/api/v1/persistentvolumes",
        "local",
        json!({ "spec": { "hostPath": { "path": "/v" } } }),
    );
    edit(
        &fixture,
        crate::backup::csi::SOURCE,
        json!({ "spec": { "volumeName": "local" } }),
    );
    expect("StagingFailed", "copyMethod: Direct").await;
    edit(
        &fixture,
        &policy_path(),
        json!({ "spec": { "copyMethod": "Direct" } }),
    );
    expect("AsExpected", "").await;
}
