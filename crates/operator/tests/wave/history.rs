//! Tests that neither a tenant nor a faulty controller can delete a source's backup history without approval.

use crate::fixture::{Fixture, repository_path, snapshot_path};
use axum::http::StatusCode;
use holdfast_api::names;
use holdfast_operator::cache::keys::{ObjectKey, RepositoryKey};
use holdfast_operator::controllers::deletion::gc::collect_garbage;
use holdfast_operator::controllers::{policy, repository};
use holdfast_runtime::clock::Clock;
use holdfast_runtime::queue::Next;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

const FUTURE: &str = "2999-01-01T00:00:00Z";

fn policy_path() -> String {
    snapshot_path("p").replace("/snapshots/", "/snapshotpolicies/")
}

fn set_age(fixture: &Fixture, name: &str, minutes: i64) {
    let ended = Timestamp::now() - SignedDuration::from_mins(minutes);
    fixture.server.edit(&snapshot_path(name), |s| {
        s["status"]["timing"] = json!({ "endTime": ended })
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

fn edit_all(fixture: &Fixture, count: u32, edit: impl Fn(&mut Value)) {
    (0..count).for_each(|n| fixture.server.edit(&snapshot_path(&format!("s{n}")), &edit));
}

fn is_true(fixture: &Fixture, path: &str, kind: &str) -> bool {
    crate::sweep::setup::is_true(&fixture.server.get(path).unwrap(), kind)
}

fn advance(fixture: &mut Fixture, hours: i64) {
    fixture.ctx.clock = Clock::new(move || Timestamp::now() + SignedDuration::from_hours(hours));
}

fn set_minimum_age(fixture: &Fixture) {
    fixture.server.edit(&repository_path(), |r| {
        r["spec"]["deletionProtection"]["minimumAge"] = json!("48h")
    });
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
async fn stepwise_edits_are_held_across_restarts_and_recreated_policies() {
    let mut fixture = with_backups(7, 1).await;
    for count in [5, 3, 1] {
        fixture = fixture.restarted();
        keep_latest(&fixture, count).await;
        assert_eq!(fixture.pruned_count(), 2, "keepLatest: {count}");
    }
    assert!(is_true(&fixture, &policy_path(), "MassPruneHeld"));
    fixture.retention().await;
    let series = r#"kopiur_policy_prune_held{namespace="backup",policy="p"} 1"#;
    assert!(fixture.ctx.metrics.runtime.text().contains(series));
    fixture.reconcile().await;
    assert!(!is_true(&fixture, &snapshot_path("s0"), "DeletionHeld"));
}

#[tokio::test]
async fn hiding_snapshots_does_not_end_a_hold() {
    let fixture = with_backups(6, 1).await;
    keep_latest(&fixture, 1).await;
    edit_all(&fixture, 6, |s| {
        s["metadata"]["labels"] = json!({ names::ORIGIN_LABEL: "discovered" })
    });
    fixture.retention().await;
    for visible in 1..=6 {
        edit_all(&fixture, visible, |s| s["metadata"]["labels"] = json!({}));
        fixture.retention().await;
    }
    assert_eq!(fixture.pruned_count(), 0);
    assert!(is_true(&fixture, &policy_path(), "MassPruneHeld"));
}

#[tokio::test]
async fn flood_of_backups_is_held_before_it_displaces_past_days() {
    let fixture = with_backups(6, 2 * 24 * 60).await;
    for n in 0..6 {
        backup(&fixture, &format!("flood{n}"), 0, 1000);
        fixture.retention().await;
    }
    assert_eq!(fixture.pruned_count(), 2);
    assert_eq!(fixture.events_with_reason("MassPruneHeld").len(), 1);
}

#[tokio::test]
async fn flood_of_backups_is_held_before_it_displaces_past_hours() {
    let mut fixture = Fixture::new(3);
    let now: Timestamp = "2026-01-01T20:30:00Z".parse().unwrap();
    fixture.ctx.clock = Clock::new(move || now);
    let backup = |name: String, hours_old: i64| {
        fixture.kept(&name);
        let ended = now - SignedDuration::from_hours(hours_old);
        fixture.server.edit(&snapshot_path(&name), |s| {
            s["status"]["timing"] = json!({ "endTime": ended })
        });
    };
    (0..12).for_each(|n| backup(format!("s{n}"), n));
    keep_latest(&fixture, 12).await;
    for n in 0..12 {
        backup(format!("flood{n}"), 0);
        fixture.retention().await;
    }
    assert_eq!(fixture.pruned_count(), 2);
    assert!(is_true(&fixture, &policy_path(), "MassPruneHeld"));
}

#[tokio::test]
async fn retained_prunes_are_not_counted_and_cannot_be_turned_into_deletions() {
    let fixture = with_backups(6, 1).await;
    edit_all(&fixture, 6, |s| s["spec"]["deletionPolicy"] = json!("Retain"));
    keep_latest(&fixture, 1).await;
    assert_eq!(fixture.pruned_count(), 5);
    fixture.retention().await;
    edit_all(&fixture, 6, |s| s["spec"]["deletionPolicy"] = json!("Delete"));
    fixture.retention().await;
    fixture.reconcile().await;
    assert!(fixture.job().is_none());
    assert!(is_true(&fixture, &repository_path(), "MassDeletionHeld"));
}

#[tokio::test]
async fn nothing_is_pruned_until_the_loss_is_stored() {
    let fixture = with_backups(3, 1).await;
    fixture.server.on_write(|write, _| {
        write
            .path
            .contains("/configmaps")
            .then_some(StatusCode::FORBIDDEN)
    });
    keep_latest(&fixture, 2).await;
    assert_eq!(fixture.pruned_count(), 0);
    assert_eq!(fixture.events_with_reason("ApiRequestRejected").len(), 1);
    fixture.server.on_write(|_, _| None);
    fixture.retention().await;
    assert_eq!(fixture.pruned_count(), 1);
}

#[tokio::test]
async fn state_is_deleted_only_without_snapshots() {
    let fixture = with_backups(1, 1).await;
    let later = Timestamp::now() + SignedDuration::from_hours(25);
    collect_garbage(&fixture.ctx, later).await.unwrap();
    fixture.server.remove(&snapshot_path("s0"));
    collect_garbage(&fixture.ctx, Timestamp::now()).await.unwrap();
    assert_eq!(fixture.journals().len(), 1);
    collect_garbage(&fixture.ctx, later).await.unwrap();
    assert!(fixture.journals().is_empty());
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
async fn minimum_age_postpones_prunes_without_causing_a_hold() {
    let mut fixture = with_backups(1, 60).await;
    set_minimum_age(&fixture);
    for n in 0..5 {
        backup(&fixture, &format!("new{n}"), 10 - n, 1000);
        let next = policy::reconcile(&fixture.ctx, &ObjectKey::new("backup", "p")).await;
        assert!(matches!(next, Ok(Next::After(_))));
    }
    assert_eq!(fixture.pruned_count(), 0);
    advance(&mut fixture, 49);
    fixture.retention().await;
    assert_eq!(fixture.pruned_count(), 5);
}

#[tokio::test]
async fn young_deletions_wait_without_holding_others_and_count_together_later() {
    let mut fixture = Fixture::new(3);
    set_minimum_age(&fixture);
    for (name, hours) in [("a", 47), ("b", 20), ("c", 1), ("old", 49)] {
        fixture.snapshot(name, json!({}));
        set_age(&fixture, name, hours * 60);
    }
    fixture.reconcile().await;
    assert_eq!(submitted(&fixture), "u-old");
    assert!(!is_true(&fixture, &repository_path(), "MassDeletionHeld"));
    let young = fixture.server.get(&snapshot_path("a")).unwrap();
    assert_eq!(fixture.condition(&young, "DeletionBlocked").1, "MinimumAge");
    fixture.finish(&fixture.job().unwrap().0, Some("D"), None);
    fixture.reconcile().await;

    advance(&mut fixture, 2);
    fixture.reconcile().await;
    assert!(is_true(&fixture, &snapshot_path("a"), "DeletionHeld"));
    acknowledge(&fixture, Some(&Timestamp::now().to_string())).await;
    assert_eq!(submitted(&fixture), "u-a");
    fixture.finish(&fixture.job().unwrap().0, Some("D"), None);
    fixture.reconcile().await;
    fixture.reconcile().await;
    let status = fixture.server.get(&repository_path()).unwrap()["status"].clone();
    assert!(
        status["deletionProtection"]["heldThrough"].is_null(),
        "would pause maintenance"
    );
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

#[tokio::test]
async fn hold_reports_the_young_deletions_that_its_approval_would_cover() {
    let fixture = Fixture::new(2);
    set_minimum_age(&fixture);
    for n in 0..17 {
        fixture.snapshot(&format!("s{n}"), json!({}));
        set_age(&fixture, &format!("s{n}"), if n < 2 { 49 * 60 } else { 1 });
    }
    fixture.reconcile().await;
    let repository = fixture.server.get(&repository_path()).unwrap();
    let (_, _, message) = fixture.condition(&repository, "MassDeletionHeld");
    assert!(message.contains("17 "), "{message}");
}

#[tokio::test]
async fn each_history_uses_the_threshold_of_its_own_repository() {
    let fixture = with_backups(9, 1).await;
    let mut other = fixture.server.get(&repository_path()).unwrap();
    other["metadata"]["name"] = json!("other");
    other["spec"]["deletionProtection"]["threshold"] = json!(0);
    other["status"]["uniqueId"] = json!("other");
    fixture
        .server
        .put(&repository_path().replace("/nas", "/other"), other);
    edit_all(&fixture, 5, |s| {
        s["status"]["resolved"]["repository"]["name"] = json!("other");
        s["status"]["resolved"]["uniqueId"] = json!("other");
    });
    fixture.retention().await;
    keep_latest(&fixture, 1).await;
    assert_eq!(fixture.pruned_count(), 4);
    assert!(is_true(&fixture, &policy_path(), "MassPruneHeld"));
}

#[tokio::test]
async fn snapshots_of_another_source_or_marked_as_pruned_do_not_hide_lost_days() {
    for other_source in [true, false] {
        let fixture = with_backups(6, 2 * 24 * 60).await;
        for n in 0..6 {
            let original = fixture.server.get(&snapshot_path(&format!("s{n}"))).unwrap();
            let name = format!("decoy{n}");
            fixture.kept(&name);
            fixture.server.edit(&snapshot_path(&name), |s| {
                s["spec"]["pin"] = json!(true);
                s["status"]["timing"] = original["status"]["timing"].clone();
                if other_source {
                    s["status"]["snapshot"]["identity"]["username"] = json!("other");
                } else {
                    s["metadata"]["annotations"] =
                        json!({ names::PRUNED_BY: "retention", names::PRUNED_AT: Timestamp::now() });
                }
            });
            backup(&fixture, &format!("flood{n}"), 0, 1000);
        }
        let before = fixture.pruned_count();
        fixture.retention().await;
        assert_eq!(fixture.pruned_count(), before, "{other_source}");
        assert!(is_true(&fixture, &policy_path(), "MassPruneHeld"));
    }
}

/// Each approval resets the day's losses, so replaying one would lift the limit.
#[tokio::test]
async fn mass_prune_approval_ends_only_one_hold() {
    let fixture = with_backups(6, 1).await;
    set_minimum_age(&fixture);
    keep_latest(&fixture, 1).await;
    for _ in 0..3 {
        let policy = fixture.server.get(&policy_path()).unwrap();
        let (_, _, message) = fixture.condition(&policy, "MassPruneHeld");
        for (count, held) in [(1, false), (1, false), (6, false), (1, true)] {
            fixture.server.edit(&policy_path(), |p| {
                p["metadata"]["annotations"][names::ALLOW_MASS_PRUNE] = json!(message.split('"').nth(1));
                p["spec"]["retention"]["keepLatest"] = json!(count);
            });
            fixture.retention().await;
            assert_eq!(
                is_true(&fixture, &policy_path(), "MassPruneHeld"),
                held,
                "{count}"
            );
        }
    }
}
