//! Tests that each view of a deletion says who caused it (`docs/design/deletion.md#who-deleted`).

use holdfast_api::names;
use holdfast_operator::audit::Change;
use http::Method;
use serde_json::{Value, json};

use super::TestEnv;
use super::other_controllers::with_scheduled_backups;
use crate::fixtures::lines;

/// Asserts that the commands with which a user decides have each of the parts.
async fn assert_explained(env: &TestEnv, parts: &[&str]) {
    env.settle().await;
    for command in ["deletions", "doctor", "approve"] {
        let output = env.run(command).await;
        output.assert_has("Only an approval deletes the backups, at once and permanently.");
        for part in parts {
            output.assert_has(part);
        }
    }
}

fn snapshots(env: &TestEnv) -> Vec<String> {
    let names = env.names("snapshots").into_iter();
    names.map(|name| format!("snapshots/{name}")).collect()
}

fn condition(object: &Value, kind: &str) -> String {
    let mut all = object["status"]["conditions"].as_array().unwrap().iter();
    all.find(|condition| condition["type"] == kind).unwrap()["message"].to_string()
}

fn events(env: &TestEnv, reason: &str) -> Vec<String> {
    let all = env.server.writes(&Method::POST, "/events").into_iter();
    all.filter(|event| event.body["reason"] == reason)
        .map(|event| event.body["note"].as_str().unwrap().to_owned())
        .collect()
}

#[tokio::test(start_paused = true)]
async fn cascade_names_who_deleted_the_schedule_also_after_a_restart() {
    let env = with_scheduled_backups().await;
    let spec = env.get("snapshotschedules/wiki")["spec"].take();
    let cause = "kro deleted schedule wiki at 2026-01-04 12:";

    env.delete_as("kro", "snapshotschedules/wiki");
    assert_explained(&env, &[cause, "The schedule has `onScheduleDelete: Delete`."]).await;
    assert!(condition(&env.get("repositories/nas"), "MassDeletionHeld").contains(cause));
    let held = events(&env, "SnapshotDeletionHeld");
    assert!(
        held.len() == 3 && held.iter().all(|note| note.starts_with(cause)),
        "{held:?}"
    );

    // The deletion of a successor is not the cause.
    env.put("snapshotschedules/wiki", json!({ "spec": spec }));
    env.stop_operator().await;
    env.start_operator().await;
    assert_explained(&env, &[cause, "The schedule now exists again."]).await;
    env.delete_as("bob", "snapshotschedules/wiki");
    assert_explained(&env, &[cause]).await;
    assert!(!env.ok("deletions").await.stdout.contains("bob"));
}

#[tokio::test(start_paused = true)]
async fn cascade_names_who_deleted_the_policy() {
    let env = with_scheduled_backups().await;
    env.put(
        "snapshotpolicies/wiki",
        json!({ "spec": { "deletion": { "onPolicyDelete": "Delete" } } }),
    );
    env.settle().await;

    env.delete_as("alice", "snapshotpolicies/wiki");
    assert_explained(&env, &["alice deleted policy wiki at"]).await;
}

#[tokio::test(start_paused = true)]
async fn cascade_without_a_review_names_only_the_owner() {
    let env = with_scheduled_backups().await;
    env.delete("snapshotschedules/wiki");
    assert_explained(
        &env,
        &[
            "An unknown user deleted schedule wiki at",
            "while the Helm value deletions.audit was false.",
        ],
    )
    .await;
}

#[tokio::test(start_paused = true)]
async fn event_of_a_retained_backup_names_who_deleted_the_schedule() {
    let env = TestEnv::protected().await;
    env.advance("1d").await;
    env.delete_as("kro", "snapshotschedules/wiki");
    env.settle().await;

    let retained = events(&env, "SnapshotRetainedOnScheduleDelete");
    assert!(
        retained[0].starts_with("kro deleted schedule wiki at"),
        "{retained:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn wave_is_summarized_by_user_and_does_not_blame_a_later_deletion() {
    let env = with_scheduled_backups().await;
    let [first, second, third, fourth] = &snapshots(&env)[..] else {
        panic!()
    };
    env.delete_as("alice", first);
    env.delete_as("alice", second);
    env.delete_as("John Q. Public", third);
    env.review("rejected", fourth, Change::Delete);
    env.delete_as("alice", fourth);
    env.settle().await;
    env.delete_as("bob", "snapshotschedules/wiki");

    assert_explained(
        &env,
        &[
            "alice deleted",
            "John Q. Public deleted",
            "An unknown user deleted",
            "when several users asked for that within a minute.",
        ],
    )
    .await;
    let output = env.ok("deletions").await;
    output.assert_has("alice deleted 2 Snapshots at");
    assert!(
        !output.stdout.contains("bob") && !output.stdout.contains("rejected"),
        "{output}"
    );
}

#[tokio::test(start_paused = true)]
async fn rejected_request_is_not_blamed_for_a_cascade() {
    let env = with_scheduled_backups().await;
    for key in snapshots(&env) {
        env.review("rejected", &key, Change::Delete);
    }
    env.delete_as("kro", "snapshotschedules/wiki");
    assert_explained(&env, &["An unknown user deleted"]).await;
}

#[tokio::test(start_paused = true)]
async fn bin_names_the_user_despite_a_restart_in_the_quiet_window() {
    let env = with_scheduled_backups().await;
    env.delete_as("alice", &snapshots(&env)[0]);
    tokio::time::sleep(std::time::Duration::from_secs(2)).await;
    assert!(env.list("deletedsnapshots").is_empty());
    env.stop_operator().await;
    env.start_operator().await;
    env.advance("1m").await;

    env.ok("deletions")
        .await
        .assert_has("External: alice deleted 1 Snapshot at");
    let table = lines(&env.ok("deletions wiki").await.stdout).join("\n");
    assert!(table.contains("External alice Recoverable"), "{table}");
    assert!(events(&env, "MovedToBin")[0].starts_with("alice deleted 1 Snapshot at"));

    let entry = format!("deletedsnapshots/{}", env.names("deletedsnapshots")[0]);
    env.review("bob", &entry, Change::Annotate(names::UNDELETE, None));
    env.ok("undelete wiki").await;
    assert!(events(&env, "Undeleted")[0].ends_with("Requested by bob."));
}

#[tokio::test(start_paused = true)]
async fn prune_names_its_policy() {
    let env = with_scheduled_backups().await;
    for key in snapshots(&env) {
        env.review("rejected", &key, Change::Delete);
    }
    let retention = json!({ "keepLatest": 1, "keepDaily": null, "keepWeekly": null, "keepMonthly": null });
    env.put(
        "snapshotpolicies/wiki",
        json!({ "spec": { "retention": retention } }),
    );
    env.advance("5m").await;

    let table = lines(&env.ok("deletions -o wide").await.stdout).join("\n");
    assert!(
        table.contains("RetentionChange policy wiki") && !table.contains("rejected"),
        "{table}"
    );
}

#[tokio::test(start_paused = true)]
async fn webhook_that_stays_slow_postpones_a_deletion_for_a_limited_time() {
    let env = with_scheduled_backups().await;
    let audit = env.operator.borrow().as_ref().unwrap().0.audit.clone();
    env.delete(&snapshots(&env)[0]);
    for (minutes, entries) in [(4, 0), (2, 1)] {
        for _ in 0..minutes * 12 {
            audit.was_slow(env.now());
            tokio::time::sleep(std::time::Duration::from_secs(5)).await;
        }
        assert_eq!(env.list("deletedsnapshots").len(), entries);
    }
}

#[tokio::test(start_paused = true)]
async fn doctor_reports_why_the_webhook_is_disabled() {
    let env = TestEnv::protected().await;
    let problem = json!({ "metadata": { "annotations": { names::AUDIT_PROBLEM: "Allow port 9443." } } });
    env.put("validatingwebhookconfigurations/holdfast-audit", problem);
    env.ok("doctor").await.assert_has("Allow port 9443.");
}
