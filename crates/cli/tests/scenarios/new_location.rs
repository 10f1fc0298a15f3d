//! Points a repository object at a copy of its storage (`docs/move-repository.md`).

use holdfast_api::names;
use holdfast_protocol::outcome::FailureClass;
use serde_json::json;

use super::storage::{NAS, NEW, back_up, bucket, connect, keep_only_latest, point_policy_at, stored};
use super::{Fault, Op, TestEnv};

const COPY: &str = "backups-replica";

/// The fake storage makes the copy when it is first used.
async fn copy_repository(env: &TestEnv) {
    connect(env, NEW, bucket(COPY)).await;
    env.delete(NEW);
    env.settle().await;
}

fn switch_to(env: &TestEnv, name: &str) {
    env.put(
        NAS,
        json!({ "spec": { "backend": { "s3": { "bucket": name } } } }),
    );
}

async fn vanished(env: &TestEnv) -> usize {
    env.settle().await;
    env.ok("snapshots").await.text.matches("Vanished").count()
}

#[tokio::test(start_paused = true)]
async fn backup_that_the_copy_lacks_is_found_at_once_and_returns_with_the_original() {
    let env = TestEnv::protected().await;
    copy_repository(&env).await;
    let lacking = back_up(&env, "v2").await;

    switch_to(&env, COPY);
    let verified = env.run("verify wiki").await;

    verified.assert_has(&format!("lacks 1 backup, such as snapshot/{lacking}"));
    assert!(!verified.text.contains("passed"), "{verified}");
    assert_eq!(verified.code, 1);
    let status = env.run("status").await;
    assert!(
        !status.assert_has("Backups vanished").text.contains("Healthy"),
        "{status}"
    );
    env.run("doctor")
        .await
        .assert_has("Vanished")
        .assert_has("\n1 error, ");
    env.ok("restore wiki --to copy").await;
    assert!(env.files("copy").contains_key("v1"));

    switch_to(&env, "backups");
    env.ok("verify wiki").await;
    env.ok("status").await.assert_has("Healthy");
}

#[tokio::test(start_paused = true)]
async fn deleting_the_snapshot_of_a_lacking_backup_makes_the_pvc_healthy() {
    let env = TestEnv::protected().await;
    copy_repository(&env).await;
    let lacking = back_up(&env, "v2").await;
    switch_to(&env, COPY);
    assert_eq!(vanished(&env).await, 1);

    env.delete(&format!("snapshots/{lacking}"));
    env.settle().await;

    env.ok("status").await.assert_has("Healthy");
    env.ok("verify wiki").await;
}

#[tokio::test(start_paused = true)]
async fn pvc_is_not_healthy_before_the_new_location_is_listed() {
    let env = TestEnv::protected().await;
    env.set_fault(Op::List, Fault::Stall);
    switch_to(&env, COPY);
    tokio::time::sleep(std::time::Duration::from_secs(20)).await;

    let status = env.run("status").await;
    assert!(!status.text.contains("Healthy"), "{status}");

    env.clear_faults();
    env.settle().await;
    env.ok("status").await.assert_has("Healthy");
}

#[tokio::test(start_paused = true)]
async fn new_location_that_cannot_be_scanned_is_neither_healthy_nor_verified() {
    let env = TestEnv::protected().await;
    env.set_fault(Op::List, Fault::Fail(FailureClass::OperationFailed, "unreadable"));
    switch_to(&env, COPY);

    let verified = env.run("verify wiki").await;

    assert_eq!(verified.assert_has("new location cannot be scanned").code, 1);
    let status = env.run("status").await;
    assert!(!status.text.contains("Healthy"), "{status}");

    env.clear_faults();
    env.advance("11m").await;
    env.ok("verify wiki").await;
}

#[tokio::test(start_paused = true)]
async fn repository_that_is_created_again_for_the_copy_has_moved_too() {
    let env = TestEnv::protected().await;
    copy_repository(&env).await;
    back_up(&env, "v2").await;
    let mut spec = env.get(NAS)["spec"].take();
    spec["backend"]["s3"]["bucket"] = json!(COPY);

    env.delete(NAS);
    env.advance("5s").await;
    env.put(NAS, json!({ "spec": spec }));

    assert_eq!(vanished(&env).await, 1);
}

#[tokio::test(start_paused = true)]
async fn copy_without_any_backup_is_listed_too() {
    let env = TestEnv::new().await;
    env.init("").await;
    copy_repository(&env).await;
    env.add_application("shop", "wiki", &["data"]).await;
    env.ok("protect deployment/wiki").await;

    switch_to(&env, COPY);

    assert_eq!(vanished(&env).await, 1);
}

#[tokio::test(start_paused = true)]
async fn backup_that_ends_after_the_move_is_looked_for() {
    let env = TestEnv::protected().await;
    copy_repository(&env).await;
    env.set_fault(Op::Backup, Fault::Stall);
    env.put(
        "snapshots/late",
        json!({ "spec": { "policyRef": { "name": "wiki" } } }),
    );
    env.advance("20s").await;
    switch_to(&env, COPY);
    env.advance("20s").await;

    env.clear_faults();
    env.advance("20s").await;
    env.advance("1m").await;

    assert_eq!(vanished(&env).await, 1);
}

#[tokio::test(start_paused = true)]
async fn backup_in_the_new_location_keeps_its_margin() {
    let env = TestEnv::protected().await;
    switch_to(&env, COPY);
    env.advance("20s").await;
    back_up(&env, "v2").await;
    env.advance("20s").await;

    env.set_fault(Op::List, Fault::EmptyListing);
    let request = json!({ "metadata": { "annotations": { names::SCAN_REQUESTED_AT: env.now() } } });
    env.put(NAS, request);

    assert_eq!(vanished(&env).await, 1, "only the earlier backup");
}

#[tokio::test(start_paused = true)]
async fn backups_of_the_recycle_bin_stay_until_they_are_purged() {
    let env = TestEnv::protected().await;
    keep_only_latest(&env).await;
    back_up(&env, "v2").await;
    assert_eq!(env.names("deletedsnapshots").len(), 1);
    switch_to(&env, COPY);
    env.ok("verify wiki").await;
    env.settle().await;
    assert!(env.names("deletedsnapshots").is_empty());
    assert_eq!(stored(&env, "v1"), 2);

    env.ok("purge policy/wiki --yes").await;
    env.settle().await;

    assert_eq!([stored(&env, "v1"), stored(&env, "v2")], [1, 2]);
}

#[tokio::test(start_paused = true)]
async fn doctor_offers_no_purge_while_a_second_repository_is_empty() {
    let env = TestEnv::protected().await;
    connect(&env, NEW, bucket("other")).await;
    point_policy_at(&env, NEW).await;
    env.advance("2m").await;

    let report = env.run("doctor").await;

    report.assert_has("They may be the only copy");
    assert!(!report.text.contains("holdfast purge"), "{report}");
}

#[tokio::test(start_paused = true)]
async fn lacking_backup_stays_vanished_in_the_bin_and_after_an_undelete() {
    let env = TestEnv::protected().await;
    copy_repository(&env).await;
    let lacking = back_up(&env, "v2").await;
    switch_to(&env, COPY);
    env.settle().await;
    env.delete(&format!("snapshots/{lacking}"));
    env.settle().await;

    let listed = env.ok("deletions").await;
    assert!(
        !listed.assert_has("Vanished").text.contains("Recoverable"),
        "{listed}"
    );
    env.ok("restore wiki --to first").await;

    env.ok(&format!("undelete snapshot/{lacking}")).await;

    assert_eq!(vanished(&env).await, 1);
    let restored = env.ok("restore wiki --to second").await;
    restored.assert_has(&format!("snapshot/{lacking} is missing from its repository"));
    switch_to(&env, "backups");
    env.ok("verify wiki").await;
}

#[tokio::test(start_paused = true)]
async fn mistyped_location_ends_no_entry_of_the_recycle_bin() {
    for is_deleted_meanwhile in [false, true] {
        let env = TestEnv::protected().await;
        let bad = format!("snapshots/{}", back_up(&env, "bad").await);
        if !is_deleted_meanwhile {
            env.delete(&bad);
            env.settle().await;
        }

        switch_to(&env, "backpus");
        env.advance("1m").await;
        if is_deleted_meanwhile {
            env.delete(&bad);
            env.settle().await;
        }
        switch_to(&env, "backups");
        env.advance("2m").await;

        assert_eq!(env.names("deletedsnapshots").len(), 1);
        let rollback = env.run("rollback wiki --yes").await;
        assert_eq!(rollback.assert_has("undelete").code, 4);
    }
}

#[tokio::test(start_paused = true)]
async fn no_entry_expires_until_a_location_has_connected() {
    let env = TestEnv::protected().await;
    env.delete("snapshotschedules/wiki");
    let protection = json!({ "deletionProtection": { "recoveryWindow": "1h" } });
    env.put(NAS, json!({ "spec": protection }));
    env.advance("2m").await;
    let bad = back_up(&env, "bad").await;
    back_up(&env, "v2").await;
    env.delete(&format!("snapshots/{bad}"));
    env.settle().await;

    env.set_fault(Op::Connect, Fault::Stall);
    switch_to(&env, "backpus");
    for _ in 0..3 {
        env.advance("1h").await;
    }
    assert_eq!((env.names("deletedsnapshots").len(), stored(&env, "bad")), (1, 1));

    switch_to(&env, "backups");
    env.clear_faults();
    for _ in 0..3 {
        env.advance("1h").await;
    }
    assert_eq!((env.names("deletedsnapshots").len(), stored(&env, "bad")), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn deleted_backup_is_a_question_in_the_new_location() {
    let env = TestEnv::protected().await;
    let bad = back_up(&env, "bad").await;
    env.delete(&format!("snapshots/{bad}"));
    env.settle().await;

    switch_to(&env, COPY);
    env.advance("2m").await;

    assert!(env.names("deletedsnapshots").is_empty());
    let rollback = env.run("rollback wiki --yes").await;
    assert_eq!(rollback.assert_has("a user deleted it").code, 4);
}
