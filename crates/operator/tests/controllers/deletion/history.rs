//! Tests that neither a tenant nor a faulty controller can delete a source's backup history without approval.

use crate::fixture::{Fixture, repository_path, snapshot_path};
use holdfast_api::names;
use holdfast_operator::cache::keys::RepositoryKey;
use holdfast_operator::purge::gc::collect_garbage;
use holdfast_operator::repository;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

const FUTURE: &str = "2999-01-01T00:00:00Z";

fn policy_path() -> String {
    snapshot_path("p").replace("/snapshots/", "/snapshotpolicies/")
}

fn set_age(fixture: &Fixture, name: &str, minutes: i64) {
    let ended = Timestamp::now() - SignedDuration::from_mins(minutes);
    fixture.server.edit(&snapshot_path(name), |s| {
        s["status"]["timing"] = json!({ "startTime": ended, "endTime": ended })
    });
}

fn backup(fixture: &Fixture, name: &str, minutes_old: i64, bytes: u64) {
    fixture.kept(name);
    set_age(fixture, name, minutes_old);
    fixture.server.edit(&snapshot_path(name), |s| {
        s["status"]["stats"] = json!({ "sizeBytes": bytes })
    });
}

/// Threshold 3 and a policy that keeps all of its `count` backups, `interval` minutes apart.
async fn with_backups(count: u32, interval: i64) -> Fixture {
    let fixture = Fixture::new(3);
    for n in 0..count {
        backup(&fixture, &format!("s{n}"), i64::from(count - n) * interval, 1000);
    }
    keep_latest(&fixture, count).await;
    fixture
}

/// Re-creates the policy, without a status, and reconciles it.
async fn keep_latest(fixture: &Fixture, count: u32) {
    if fixture.server.get(&policy_path()).is_some() {
        fixture.server.remove(&policy_path());
    }
    fixture.policy(count, 1);
    fixture.retention().await;
}

fn is_true(fixture: &Fixture, path: &str, kind: &str) -> bool {
    crate::sweep::setup::is_true(&fixture.server.get(path).unwrap(), kind)
}

async fn acknowledge(fixture: &Fixture, value: Option<&str>) {
    let annotations = value.map_or(json!({}), |value| json!({ names::ALLOW_MASS_DELETION: value }));
    fixture.server.edit(&repository_path(), |r| {
        r["metadata"]["annotations"] = annotations.clone()
    });
    fixture.reconcile().await;
    fixture.reconcile().await;
}

fn submitted(fixture: &Fixture) -> Value {
    fixture.job().unwrap().1["metadata"]["annotations"][names::DELETE_MEMBERS].clone()
}

#[tokio::test]
async fn empty_backups_do_not_displace_the_last_snapshot_with_data() {
    let fixture = with_backups(1, 60).await;
    for n in 0..13 {
        backup(&fixture, &format!("empty{n}"), 20 - n, 0);
        fixture.retention().await;
    }
    assert_eq!(fixture.pruned_count(), 12);
    let kept = fixture.server.get(&snapshot_path("s0")).unwrap();
    assert!(kept["metadata"]["deletionTimestamp"].is_null());
    assert!(is_true(&fixture, &policy_path(), "SourceShrank"));
    assert_eq!(fixture.events_with_reason("SourceShrank").len(), 1);
    fixture.server.remove(&snapshot_path("s0"));
    fixture.retention().await;
    assert!(!is_true(&fixture, &policy_path(), "SourceShrank"));
}

#[tokio::test]
async fn last_backup_of_a_recreated_pvc_is_kept_unless_the_pvc_was_restored() {
    let restored = json!({ names::CREATED_BY_RESTORE: "uid" });
    // A volume that is named after its PVC did not come from a Restore.
    for (annotations, is_own_volume, pruned) in
        [(&json!({}), true, 0), (&restored, true, 0), (&restored, false, 1)]
    {
        let fixture = with_backups(1, 60).await;
        let created = Timestamp::now() - SignedDuration::from_mins(30);
        let metadata = json!({ "name": "data", "namespace": "backup", "annotations": annotations });
        let path = "/api/v1/namespaces/backup/persistentvolumeclaims/data";
        let pvc = json!({ "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata });
        fixture.server.put(path, pvc);
        fixture.server.edit(path, |pvc| {
            pvc["metadata"]["creationTimestamp"] = json!(format!("{created:.0}"));
            if is_own_volume {
                pvc["spec"]["volumeName"] =
                    json!(format!("pvc-{}", pvc["metadata"]["uid"].as_str().unwrap()));
            }
        });
        backup(&fixture, "initialized", 10, 600);
        for name in ["s0", "initialized"] {
            fixture.server.edit(&snapshot_path(name), |s| {
                s["status"]["resolved"]["sources"] = json!([{ "pvc": "data" }])
            });
        }
        fixture.retention().await;
        assert_eq!(fixture.pruned_count(), pruned);
    }
}

#[tokio::test]
async fn default_deletion_policy_applies_to_new_and_existing_manual_snapshots() {
    let retain = |p: &mut Value| p["spec"]["defaultDeletionPolicy"] = json!("Retain");
    let policy_of = |fixture: &Fixture, name| {
        fixture.server.get(&snapshot_path(name)).unwrap()["spec"]["deletionPolicy"].clone()
    };
    let fixture = Fixture::new(3);
    fixture.run("manual");
    fixture.server.edit(&policy_path(), retain);
    fixture.reconcile_snapshot("manual").await;
    assert_eq!(policy_of(&fixture, "manual"), "Retain");

    let fixture = with_backups(2, 1).await;
    fixture.server.edit(&snapshot_path("s1"), |s| {
        s["spec"]["deletionPolicy"] = json!("Delete")
    });
    fixture.policy(1, 2);
    fixture.server.edit(&policy_path(), retain);
    fixture.retention().await;
    fixture.retention().await;
    assert_eq!(
        [policy_of(&fixture, "s0"), policy_of(&fixture, "s1")],
        ["Retain", "Delete"]
    );
    fixture.reconcile().await;
    assert!(fixture.job().is_none() && fixture.server.get(&snapshot_path("s0")).is_none());
}

#[tokio::test]
async fn future_acknowledgement_approves_one_wave_only() {
    let fixture = Fixture::new(1);
    fixture.snapshot("a", json!({}));
    acknowledge(&fixture, Some(FUTURE)).await;
    assert_eq!(submitted(&fixture), "u-a");
    fixture.finish(&fixture.job().unwrap().0, Some("D"), None);
    acknowledge(&fixture, None).await;
    let later = Timestamp::now() + SignedDuration::from_hours(25);
    collect_garbage(&fixture.ctx, later).await.unwrap();

    let fixture = fixture.restarted();
    fixture.snapshot("b", json!({}));
    acknowledge(&fixture, Some(FUTURE)).await;
    assert!(fixture.job().is_none());
    assert_eq!(fixture.events_with_reason("InvalidMassDeletionAck").len(), 1);
}

#[tokio::test]
async fn future_acknowledgement_in_a_new_repository_approves_nothing() {
    let fixture = Fixture::new(1);
    fixture.snapshot("a", json!({}));
    fixture.server.edit(&repository_path(), |r| {
        r["metadata"]["annotations"] = json!({ names::ALLOW_MASS_DELETION: FUTURE });
        r["status"] = json!({});
    });
    let key = RepositoryKey::Repository {
        namespace: "backup".into(),
        name: "nas".into(),
    };
    repository::reconcile(&fixture.ctx, &key).await.unwrap();
    fixture.server.edit(&repository_path(), |r| {
        r["status"]["phase"] = json!("Ready");
        r["status"]["uniqueId"] = json!("id");
    });
    for value in [Some(FUTURE), None, Some(FUTURE)] {
        acknowledge(&fixture, value).await;
        assert!(fixture.job().is_none(), "{value:?}");
    }
}
