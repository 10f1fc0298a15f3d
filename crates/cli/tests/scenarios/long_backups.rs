//! Tests backups that take days, while schedules and maintenance come due. A stalled Job stands for a slow upload.

use std::time::Duration;

use holdfast_api::names::RUN_REQUESTED;
use holdfast_api::{SnapshotPolicy, shared};
use holdfast_protocol::outcome::FailureClass;
use holdfast_protocol::progress::Progress;
use serde_json::{Value, json};

use super::{Fault, Op, TestEnv, quota};
use crate::protection::new_policy::fixed_settings;

const OUTAGE: Fault = Fault::Fail(FailureClass::BackendUnreachable, "connection reset");
const MAINTENANCE: &str = "maintenances/holdfast-nas";
const SCHEDULE: &str = "snapshotschedules/wiki";

/// The Snapshots of namespace `shop` in this phase, oldest first.
fn snapshots(env: &TestEnv, phase: &str) -> Vec<Value> {
    let mut all = env.list("snapshots");
    all.retain(|one| one["metadata"]["namespace"] == "shop" && one["status"]["phase"] == phase);
    all
}

/// The numbers of running, pending, successful and failed Snapshots.
fn phases(env: &TestEnv) -> [usize; 4] {
    ["Running", "Pending", "Succeeded", "Failed"].map(|phase| snapshots(env, phase).len())
}

fn running_name(env: &TestEnv) -> String {
    snapshots(env, "Running")[0]["metadata"]["name"]
        .as_str()
        .unwrap()
        .to_owned()
}

fn ready(object: &Value) -> &Value {
    let conditions = object["status"]["conditions"].as_array().unwrap();
    conditions.iter().find(|one| one["type"] == "Ready").unwrap()
}

/// When the last quick and full maintenance runs ended.
fn maintained(env: &TestEnv) -> [Value; 2] {
    ["quick", "full"].map(|mode| env.list("maintenances")[0]["status"][mode]["lastHandledAt"].take())
}

/// Reports that the running backups have processed this much of 500 GiB.
fn report_progress(env: &TestEnv, mebibytes: u64) {
    let progress = Progress {
        bytes_done: mebibytes << 20,
        bytes_total: 500 << 30,
    };
    let operator = env.operator.borrow();
    let tracker = operator.as_ref().unwrap().0.results.progress();
    for running in snapshots(env, "Running") {
        tracker.record(running["metadata"]["uid"].as_str().unwrap(), "shop", progress);
    }
}

fn set_volume_mode(env: &TestEnv, mode: &str) {
    env.put(
        "persistentvolumeclaims/data",
        json!({ "spec": { "volumeMode": mode } }),
    );
}

/// A cluster whose first backup has run for two hours.
async fn uploading(engine: &str, mode: &str) -> TestEnv {
    let env = TestEnv::new().await;
    env.init(&format!("--engine {engine}")).await;
    env.add_application("shop", "wiki", &["data"]).await;
    set_volume_mode(&env, mode);

    env.set_fault(Op::Backup, Fault::Stall);
    env.ok("protect deployment/wiki --wait=false").await;
    env.settle().await;
    env.advance("2h").await;
    env
}

/// Like [`uploading`], without scheduled backups.
async fn uploading_alone(engine: &str, mode: &str) -> TestEnv {
    let env = uploading(engine, mode).await;
    env.put(SCHEDULE, json!({ "spec": { "schedule": { "suspend": true } } }));
    env.settle().await;
    env
}

/// Fails the running Jobs, but not their successors.
async fn interrupt(env: &TestEnv, fault: Fault) {
    env.set_fault(Op::Backup, fault);
    tokio::time::sleep(Duration::from_millis(500)).await;
    env.set_fault(Op::Backup, Fault::Stall);
    env.settle().await;
}

async fn pass_days(env: &TestEnv, days: u32) {
    for _ in 0..days * 2 {
        env.advance("12h").await;
    }
}

/// Moves the clock to two days before the weekly verification that `protect` gives policy `wiki`.
async fn approach_verification(env: &TestEnv) {
    let mut policy = SnapshotPolicy::new("wiki", fixed_settings());
    policy.metadata.namespace = Some("shop".to_owned());
    let seed = shared::schedule_seed(&policy);
    let schedule = policy.spec.verification.unwrap().quick.unwrap().schedule.unwrap();

    let times = shared::timetable(&schedule.cron, None, None, &seed).unwrap();
    let earliest = env.now() + Duration::from_hours(48);
    let wait = times.next_after(earliest).unwrap().duration_since(earliest);
    tokio::time::advance(wait.unsigned_abs()).await;
}

/// A cluster in which `protect` has started a first backup. Namespace `blog` shares the repository, and prunes a backup
/// every night.
async fn start_first_backup(engine: &str, mode: &str, limit: Option<&str>) -> TestEnv {
    let env = TestEnv::without_reconcilers();
    approach_verification(&env).await;
    if limit.is_some() {
        quota::install(&env);
    }
    env.add_application("blog", "blog", &["data"]).await;
    env.add_application("shop", "wiki", &["data"]).await;
    set_volume_mode(&env, mode);

    env.start_operator().await;
    env.init(&format!("--cluster --engine {engine}")).await;
    if let Some(limit) = limit {
        quota::set_limit(&env, limit).await;
    }
    env.ok("protect deployment/blog -n blog --keep latest=1").await;

    env.set_fault_in("shop", Op::Backup, Fault::Stall);
    let upload = async {
        for second in 1..150 {
            tokio::time::sleep(Duration::from_secs(1)).await;
            report_progress(&env, second * 2);
        }
    };
    let (output, ()) = tokio::join!(env.run("protect deployment/wiki --timeout 150s"), upload);
    output
        .assert_has(" MiB/s, ")
        .assert_has("m left.")
        .assert_has("You can leave");
    env.run(&output.command("status"))
        .await
        .assert_has("of 500.0 GiB");
    env
}

/// Lets two days of the upload pass.
async fn upload_undisturbed(env: &TestEnv) {
    let name = running_name(env);
    for _ in 0..26 {
        // After a longer jump of the clock, the recycle bin postpones its deletions.
        env.advance("110m").await;
        assert!(matches!(phases(env), [1, 0 | 1, 0, 0]), "{:?}", phases(env));
        assert_eq!(running_name(env), name);

        let maintenance = &env.list("maintenances")[0];
        assert_eq!(ready(maintenance)["status"], "True", "{maintenance}");
    }
}

async fn follow_first_backup(engine: &str, mode: &str, limit: Option<&str>) {
    let env = start_first_backup(engine, mode, limit).await;
    env.ok("protect deployment/wiki")
        .await
        .assert_has("still running");
    let [quick, full] = maintained(&env);
    env.advance("61m").await;
    upload_undisturbed(&env).await;

    for op in [
        Op::Backup,
        Op::Connect,
        Op::List,
        Op::Maintain,
        Op::Delete,
        Op::Verify,
    ] {
        env.set_fault(op, OUTAGE);
    }
    for _ in 0..6 {
        env.advance("30m").await;
    }
    env.clear_faults();
    env.set_fault_in("shop", Op::Backup, Fault::Stall);
    env.advance("15m").await;
    upload_undisturbed(&env).await;

    report_progress(&env, 450 << 10);
    let findings = env.findings("-A").await;
    let doctor = env.run("doctor -A").await;
    assert_eq!(findings, ["Error BackupsOverdue"]);
    doctor.assert_has(&format!("{} is running, at 90% of 500.0 GiB", running_name(&env)));
    assert!(!doctor.text.contains("holdfast backup"), "{doctor}");

    let [last_quick, last_full] = maintained(&env);
    assert_eq!(last_quick == quick, engine == "restic");
    assert_eq!(last_full == full, engine == "restic" || mode == "Block");
    let mut stored = 0;
    env.edit_backups(|_| stored += 1);
    assert!(stored <= 3, "the other namespace still has {stored} backups");

    env.clear_faults();
    env.settle().await;
    if mode == "Block" {
        // The device was in use, and the policy has no hooks.
        env.ok("accept pvc/data --inconsistent").await;
        env.settle().await;
    }
    env.ok("doctor -A").await;
    assert_eq!(phases(&env), [0, 0, 2, 0]);
    assert_ne!(maintained(&env)[1], full);
    assert!(env.get("snapshotpolicies/wiki")["status"]["lastVerified"].is_string());
}

#[tokio::test(start_paused = true)]
async fn first_backup_of_four_days_is_neither_duplicated_nor_discarded() {
    follow_first_backup("restic", "Filesystem", None).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn first_backup_of_four_days_finishes_under_a_quota() {
    follow_first_backup("kopia", "Block", Some("1Ti")).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn first_backup_of_four_days_finishes_with_the_other_engines_and_volumes() {
    for (engine, mode, limit) in [
        ("restic", "Filesystem", Some("1Ti")),
        ("kopia", "Filesystem", Some("1Ti")),
        ("kopia", "Filesystem", None),
        ("kopia", "Block", None),
    ] {
        follow_first_backup(engine, mode, limit).await;
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_scheduled_backup_of_the_same_pvc_waits_unless_overlap_is_allowed() {
    for (concurrency, running, pending) in [("Forbid", 2, 1), ("Replace", 2, 1), ("Allow", 3, 0)] {
        let env = TestEnv::unprotected(&["shop"], &["data", "logs"]).await;
        env.ok("protect deployment/wiki").await;
        env.put(
            SCHEDULE,
            json!({ "spec": { "schedule": { "concurrencyPolicy": concurrency } } }),
        );

        env.set_fault(Op::Backup, Fault::Stall);
        let manual = json!({ "spec": { "policyRef": { "name": "wiki" }, "pvc": { "name": "data" } } });
        env.put("snapshots/first", manual.clone());
        env.settle().await;
        env.advance("1d").await;
        assert_eq!(phases(&env), [running, pending, 2, 0], "{concurrency}");

        env.put("snapshots/second", manual);
        env.settle().await;
        assert_eq!(phases(&env), [running + 1, pending, 2, 0], "{concurrency}");
    }
}

#[tokio::test(start_paused = true)]
async fn scheduled_retry_waits_for_a_manual_backup_beyond_its_time_for_retries() {
    let env = TestEnv::protected().await;
    env.set_fault(Op::Backup, Fault::Stall);
    env.advance("1d").await;

    let manual = async {
        tokio::time::sleep(Duration::from_secs(2)).await;
        env.ok("backup wiki --wait=false").await;
    };
    tokio::join!(interrupt(&env, OUTAGE), manual);
    pass_days(&env, 2).await;
    assert_eq!(phases(&env), [1, 1, 1, 0]);

    env.clear_faults();
    env.settle().await;
    assert_eq!(phases(&env), [0, 0, 3, 0]);
}

#[tokio::test(start_paused = true)]
async fn only_short_attempts_use_up_the_retries_of_a_manual_backup() {
    let env = uploading_alone("kopia", "Filesystem").await;
    for time in ["2h", "2h", "2h", "2h", "5m", "5m", "5m"] {
        env.advance(time).await;
        assert_eq!(phases(&env), [1, 0, 0, 0]);
        interrupt(&env, OUTAGE).await;
    }
    assert_eq!(phases(&env), [0, 0, 0, 1]);
}

#[tokio::test(start_paused = true)]
async fn maintenance_waits_for_a_day_after_an_interruption_even_without_the_snapshot() {
    let env = uploading_alone("restic", "Filesystem").await;
    let before = maintained(&env);
    env.delete(&format!("snapshots/{}", running_name(&env)));
    env.settle().await;
    env.stop_operator().await;
    env.start_operator().await;

    env.advance("23h").await;
    assert_eq!(maintained(&env), before);
    env.advance("2h").await;
    assert_ne!(maintained(&env), before);
}

#[tokio::test(start_paused = true)]
async fn maintenance_is_not_postponed_on_request_or_in_a_full_repository() {
    let env = uploading_alone("kopia", "Block").await;
    env.put(
        MAINTENANCE,
        json!({ "metadata": { "annotations": { RUN_REQUESTED: "now" } } }),
    );
    env.settle().await;
    let [_, requested] = maintained(&env);
    assert!(requested.is_string());

    pass_days(&env, 1).await;
    assert_eq!(maintained(&env)[1], requested);
    interrupt(&env, Fault::Fail(FailureClass::RepositoryFull, "no space")).await;
    assert_ne!(maintained(&env)[1], requested);
}

#[tokio::test(start_paused = true)]
async fn only_a_lock_postpones_maintenance_beyond_seven_days() {
    for engine in ["kopia", "restic"] {
        let env = uploading_alone(engine, "Block").await;
        pass_days(&env, 6).await;
        assert!(maintained(&env)[1].is_null(), "{engine}");

        pass_days(&env, 2).await;
        let is_locked = engine == "restic";
        let findings = env.findings("").await;
        assert_eq!(
            findings.contains(&"Warning WaitingForBackup".to_owned()),
            is_locked
        );
        assert_eq!(maintained(&env)[1].is_null(), is_locked);
        assert_eq!(phases(&env), [1, 0, 0, 0]);

        interrupt(&env, OUTAGE).await;
        assert!(maintained(&env)[1].is_string(), "{engine}");
    }
}

#[tokio::test(start_paused = true)]
async fn overlapping_short_backup_does_not_postpone_maintenance_beyond_seven_days() {
    let env = uploading_alone("restic", "Filesystem").await;
    pass_days(&env, 8).await;
    let long = running_name(&env);
    env.ok("backup wiki --wait=false").await;
    env.settle().await;
    assert!(maintained(&env)[1].is_null());

    env.delete(&format!("snapshots/{long}"));
    env.settle().await;
    env.advance("10m").await;

    assert_eq!(snapshots(&env, "Running").len(), 1);
    assert!(maintained(&env)[1].is_string());
}
