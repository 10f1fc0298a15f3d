//! Tests that backups continue or become overdue while a controller keeps re-creating Holdfast's objects.

use std::time::Duration;

use holdfast_api::names;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{Fault, Op, TestEnv};

const SCHEDULE: &str = "snapshotschedules/wiki";
const POLICY: &str = "snapshotpolicies/wiki";
const REPOSITORY: &str = "repositories/nas";
const PVC: &str = "persistentvolumeclaims/data";
const ALL: &[&str] = &[SCHEDULE, POLICY, REPOSITORY];
const EVERY_TWO_MINUTES: &str = "*/2 * * * *";

fn minutes(count: i64) -> SignedDuration {
    SignedDuration::from_mins(count)
}

async fn set_cron(env: &TestEnv, cron: &str) {
    env.put(SCHEDULE, json!({ "spec": { "schedule": { "cron": cron } } }));
    sleep(Duration::from_secs(5)).await;
}

/// Deletes the objects, and returns their manifests once they are gone.
async fn delete(env: &TestEnv, objects: &[&'static str]) -> Vec<(&'static str, Value)> {
    let mut manifests = Vec::new();
    for &key in objects {
        manifests.push((key, json!({ "spec": env.get(key)["spec"] })));
        env.delete(key);
    }

    let deadline = env.now() + minutes(5);
    while objects.iter().any(|key| !env.get(key).is_null()) {
        assert!(env.now() < deadline, "{objects:?} are not deleted");
        sleep(Duration::from_secs(1)).await;
    }
    sleep(Duration::from_secs(3)).await;
    manifests
}

async fn create(env: &TestEnv, manifests: Vec<(&str, Value)>) {
    for (key, manifest) in manifests {
        env.put(key, manifest);
        sleep(Duration::from_secs(3)).await;
    }
}

async fn recreate(env: &TestEnv, objects: &[&'static str]) {
    create(env, delete(env, objects).await).await;
}

/// Moves the clock, and gives the operator a few seconds.
async fn jump_to(env: &TestEnv, time: Timestamp) {
    tokio::time::advance(time.duration_since(env.now()).try_into().unwrap()).await;
    sleep(Duration::from_secs(10)).await;
}

fn next_run(env: &TestEnv) -> Timestamp {
    serde_json::from_value(env.get(SCHEDULE)["status"]["nextSchedule"]["at"].take()).unwrap()
}

fn stored_backups(env: &TestEnv) -> usize {
    let mut count = 0;
    env.edit_backups(|_| count += 1);
    count
}

/// Whether the gauge reports overdue backups. Checks that `doctor` agrees.
async fn is_overdue(env: &TestEnv) -> bool {
    let report = env.run("doctor -o json").await;
    let is_exported = env.metrics().contains(r#"reason="BackupsOverdue",level="error""#);
    assert_eq!(report.stdout.contains("BackupsOverdue"), is_exported, "{report}");
    is_exported
}

/// Re-creates the objects and restarts the operator before each nightly run, and cancels the runs of three nights.
async fn simulate_week(objects: &[&'static str]) {
    let env = TestEnv::protected().await;
    let defaults = json!({ "timezone": "Europe/Berlin", "jitter": "10m" });
    env.put(REPOSITORY, json!({ "spec": { "scheduleDefaults": defaults } }));
    set_cron(&env, "H 2 * * *").await;

    let mut missed = 0;
    for (night, is_cancelled) in [false, false, true, true, true, false, false]
        .into_iter()
        .enumerate()
    {
        let context = format!("{objects:?}, night {night}");
        let run = next_run(&env);
        jump_to(&env, run - minutes(20)).await;
        let manifests = delete(&env, objects).await;
        env.stop_operator().await;
        env.start_operator().await;
        create(&env, manifests).await;
        assert_eq!(is_overdue(&env).await, missed >= 2, "{context}");
        env.settle().await;
        assert_eq!(next_run(&env), run, "{context}");

        let stored = stored_backups(&env);
        env.take_steps();
        env.set_fault(Op::Backup, Fault::Stall);
        jump_to(&env, run).await;
        env.reached("backup").await;
        if is_cancelled {
            // Deleting only the repository object cancels nothing.
            recreate(&env, if objects == [REPOSITORY] { ALL } else { objects }).await;
            env.settle().await;
        }
        env.clear_faults();
        env.settle().await;
        assert_eq!(
            stored_backups(&env),
            stored + usize::from(!is_cancelled),
            "{context}"
        );

        missed = if is_cancelled { missed + 1 } else { 0 };
        jump_to(&env, run + minutes(14)).await;
        assert_eq!(is_overdue(&env).await, missed > 2, "{context}");
        jump_to(&env, run + minutes(15)).await;
        assert_eq!(is_overdue(&env).await, missed >= 2, "{context}");
    }
}

#[tokio::test(start_paused = true)]
async fn week_of_recreating_all_objects_has_backups_or_an_alarm() {
    simulate_week(ALL).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn week_of_recreating_one_object_has_backups_or_an_alarm() {
    for object in ALL {
        simulate_week(&[object]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn schedule_that_is_recreated_during_every_backup_is_overdue_at_the_usual_time() {
    let env = TestEnv::protected().await;
    set_cron(&env, EVERY_TWO_MINUTES).await;
    // The Snapshot of this backup disappears with the first schedule.
    jump_to(&env, next_run(&env)).await;
    env.set_fault(Op::Backup, Fault::Stall);
    let deadline = next_run(&env) + minutes(17);

    while env.now() < deadline {
        assert!(!is_overdue(&env).await);
        jump_to(&env, next_run(&env)).await;
        recreate(&env, &[SCHEDULE]).await;
    }
    assert!(is_overdue(&env).await);
    env.run("doctor").await.assert_has("re-created");
    env.run("status").await.assert_has("Late");

    for objects in [&[SCHEDULE], ALL] {
        let manifests = delete(&env, objects).await;
        assert!(is_overdue(&env).await, "without {objects:?}");
        create(&env, manifests).await;
    }
}

#[tokio::test(start_paused = true)]
async fn pvc_that_never_gets_its_first_backup_becomes_overdue() {
    let env = TestEnv::unprotected(&["shop"], &["data", "index"]).await;
    env.set_fault(Op::Backup, Fault::Stall);
    env.ok("protect deployment/wiki --schedule @daily --wait=false")
        .await;
    env.settle().await;

    for expected in [false, true] {
        jump_to(&env, next_run(&env) + minutes(15)).await;
        recreate(&env, &[SCHEDULE, POLICY]).await;
        assert_eq!(is_overdue(&env).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn run_that_is_due_before_the_operator_sees_the_new_schedule_starts_late() {
    let env = TestEnv::protected().await;
    let run = next_run(&env);
    let manifests = delete(&env, &[SCHEDULE]).await;
    env.stop_operator().await;
    create(&env, manifests).await;

    jump_to(&env, run).await;
    env.start_operator().await;
    env.settle().await;
    assert_eq!(stored_backups(&env), 2);
}

#[tokio::test(start_paused = true)]
async fn recreating_a_policy_does_not_hide_that_its_schedule_is_gone() {
    let env = TestEnv::protected().await;
    delete(&env, &[SCHEDULE]).await;
    for _ in 0..2 {
        env.advance("8m").await;
        recreate(&env, &[POLICY]).await;
    }

    assert!(env.metrics().contains(r#"reason="BackupsStopped",level="error""#));
}

#[tokio::test(start_paused = true)]
async fn changed_timetable_and_accepted_stop_have_a_grace_period() {
    let env = TestEnv::protected().await;
    env.set_fault(Op::Backup, Fault::Stall);
    set_cron(&env, EVERY_TWO_MINUTES).await;

    set_cron(&env, "@yearly").await;
    env.advance("1h").await;
    set_cron(&env, EVERY_TWO_MINUTES).await;
    assert!(!is_overdue(&env).await);

    for (objects, accept) in [
        (&[SCHEDULE][..], "accept policy/wiki"),
        (&[SCHEDULE, POLICY], "accept pvc/data"),
    ] {
        env.advance("20m").await;
        assert!(is_overdue(&env).await);

        let manifests = delete(&env, objects).await;
        env.advance("2m").await;
        env.ok(accept).await;
        env.settle().await;
        assert!(!is_overdue(&env).await, "{accept}");
        create(&env, manifests).await;
        assert!(!is_overdue(&env).await, "{accept}");
    }
}

#[tokio::test(start_paused = true)]
async fn protect_neither_leaves_behind_nor_prunes_backups_that_await_adoption() {
    for is_scanned in [false, true] {
        let env = TestEnv::protected().await;
        env.ok("init s3://other/shop --name other --credentials-secret keys")
            .await;
        let manifests = delete(&env, &[POLICY]).await;
        env.advance("2h").await;
        env.stop_operator().await;
        create(&env, manifests).await;

        // Either a discovered Snapshot or the PVC's record is enough.
        if is_scanned {
            let annotations = json!({ names::SCHEDULED_BACKUPS: null });
            env.put(PVC, json!({ "metadata": { "annotations": annotations } }));
        } else {
            for name in env.names("snapshots") {
                env.delete(&format!("snapshots/{name}"));
            }
        }
        env.scale_operator(1);

        env.run("protect deployment/wiki --repository other --timeout 1m")
            .await
            .assert_has("To back up there too");
        env.run("protect deployment/wiki --keep daily=1 --timeout 1m")
            .await
            .assert_has("are pruned");
    }
}

#[tokio::test(start_paused = true)]
async fn pvc_gets_both_its_records_back_in_one_patch() {
    let env = TestEnv::protected().await;
    let patches = || env.server.writes(&http::Method::PATCH, PVC).len();
    let before = patches();

    let annotations = json!({ names::SCHEDULED_BACKUPS: null, names::OVERDUE_CLOCKS: null });
    env.put(PVC, json!({ "metadata": { "annotations": annotations } }));
    env.settle().await;

    assert_eq!(patches(), before + 1);
    for name in [names::SCHEDULED_BACKUPS, names::OVERDUE_CLOCKS] {
        assert!(
            env.get(PVC)["metadata"]["annotations"][name].is_string(),
            "{name}"
        );
    }
}
