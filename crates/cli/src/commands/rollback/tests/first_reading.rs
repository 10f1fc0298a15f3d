//! Tests the reading of a volume before the application stops.

use super::*;
use crate::terminal::interrupt::INTERRUPTED;

fn safety_backups(env: &TestEnv) -> Vec<String> {
    let mut all = env.names("snapshots");
    all.retain(|name| name.ends_with("-safety"));
    all
}

/// The first reading that the Job of the only safety backup was given.
fn used_reading(env: &TestEnv) -> bool {
    let [name] = &safety_backups(env)[..] else {
        panic!("{:?}", safety_backups(env));
    };
    let job = env.get(&format!("snapshots/{name}"))["status"]["job"]["name"].take();
    let job = env.get(&format!("jobs/{}", job.as_str().unwrap()));
    assert!(!job.is_null());
    job.to_string().contains("notes")
}

/// Starts a rollback, and presses Ctrl-C while it reads the volume of the running application.
async fn interrupt_first_reading(env: &TestEnv) {
    env.set_fault(Op::Read, Fault::Stall);
    let (output, ()) = tokio::join!(env.run("rollback wiki --yes"), async {
        tokio::time::sleep(std::time::Duration::from_mins(2)).await;
        assert_eq!(safety_backups(env).len(), 1);
        INTERRUPTED.with(|interrupted| interrupted.notify_one());
    });
    assert_eq!(output.assert_has("interrupted. Nothing was changed").code, 1);
}

#[tokio::test(start_paused = true)]
async fn safety_backup_gets_the_notes_of_its_first_reading() {
    let env = changed().await;
    let output = expect(&env, ROLLBACK, DONE, ALL_STEPS).await;
    output
        .assert_has("if possible before the stop")
        .assert_has("while the application still runs");
    let text = output.to_string();
    assert!(
        text.matches("The backup of PVC data has started").count() < 2,
        "{text}"
    );
    assert!(used_reading(&env));
}

#[tokio::test(start_paused = true)]
async fn small_volume_is_read_only_once() {
    let env = changed().await;
    env.set_files("data", &[("v2", 1 << 20)]);
    env.set_fault(Op::Read, Fault::Stall);
    expect(&env, ROLLBACK, DONE, ALL_STEPS).await;
    assert!(!used_reading(&env));
}

#[tokio::test(start_paused = true)]
async fn failed_first_reading_does_not_fail_the_rollback() {
    for fault in [
        Fault::Fail(OperationFailed, "no"),
        Fault::FailMount("the volume is in use"),
    ] {
        let env = changed().await;
        env.set_fault(Op::Read, fault);
        expect(&env, ROLLBACK, DONE, ALL_STEPS).await;
        assert!(!used_reading(&env));
        assert_eq!(contents(&env), "v1");
    }
}

#[tokio::test(start_paused = true)]
async fn timeout_during_the_first_reading_stops_nothing_and_cancels_the_safety_backup() {
    let env = changed().await;
    env.set_fault(Op::Read, Fault::Stall);
    expect(
        &env,
        "rollback wiki --timeout 10m",
        "no workload was stopped",
        "check",
    )
    .await;
    env.advance("5m").await;
    assert_eq!(safety_backups(&env), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn ctrl_c_during_the_first_reading_stops_nothing_and_cancels_the_safety_backup() {
    let env = changed().await;
    interrupt_first_reading(&env).await;

    env.advance("5m").await;
    assert_eq!(safety_backups(&env), [""; 0]);
    assert_eq!(env.take_steps(), "check");
    assert_eq!(env.findings("").await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn interrupted_rollback_releases_its_leases() {
    let env = changed().await;
    interrupt_first_reading(&env).await;
    assert!(env.get(LEASE).is_null());
}

#[tokio::test(start_paused = true)]
async fn interrupted_first_reading_casts_no_doubt_on_the_list_of_backups() {
    let env = changed().await;
    let before = env.run("snapshots").await.to_string();
    interrupt_first_reading(&env).await;

    env.set_fault(Op::List, Fault::Stall);
    env.advance("5m").await;
    assert_eq!(env.run("snapshots").await.to_string(), before);
}

#[tokio::test(start_paused = true)]
async fn safety_backup_of_a_dead_rollback_never_reads_the_running_application_and_is_removed() {
    let env = changed().await;
    env.set_fault(Op::Read, Fault::Stall);
    let limit = std::time::Duration::from_mins(2);
    assert!(
        tokio::time::timeout(limit, env.run("rollback wiki --yes"))
            .await
            .is_err()
    );
    env.clear_faults();

    env.advance("1h").await;
    assert_eq!(safety_backups(&env).len(), 1);
    env.run("snapshots").await.assert_has("Pending,SafetyBackup");
    env.advance("6h").await;
    assert_eq!(safety_backups(&env), [""; 0]);
    assert_eq!(env.take_steps(), "check");
}
