//! Tests the options of safety backups, and the expiry of those that are in the repository but have no Snapshot object.

use holdfast_protocol::outcome::FailureClass;
use serde_json::{Value, json};

use super::history::has_snapshot_with;
use super::{Fault, Op, TestEnv};

#[tokio::test(start_paused = true)]
async fn unrecorded_safety_backup_expires_unless_a_user_retained_it() {
    let env = TestEnv::protected().await;
    env.put("snapshotpolicies/wiki", json!({ "spec": { "retention": null } }));
    env.put(
        "snapshotpolicies/wiki",
        json!({ "spec": { "retention": { "keepLatest": 1 } } }),
    );

    env.set_files("data", &[("retained", 1 << 30)]);
    env.ok("rollback wiki --yes").await;
    let retained = format!("snapshots/{}", env.names("snapshots").pop().unwrap());
    env.put(&retained, json!({ "spec": { "deletionPolicy": "Retain" } }));
    env.delete(&retained);
    env.settle().await;

    // The Job ends between saving its snapshot and reporting it.
    env.set_files("data", &[("abandoned", 1 << 30)]);
    let error = json!({ "class": FailureClass::SourceUnreadable, "message": "stopped" });
    env.set_fault(
        Op::Backup,
        Fault::Report(json!({ "error": error, "result": "none" })),
    );
    env.run("rollback wiki --yes")
        .await
        .assert_has("Nothing was changed");
    env.clear_faults();
    env.set_files("data", &[("later", 1 << 30)]);
    env.advance("1h").await;
    assert!(has_snapshot_with(&env, "abandoned"));

    env.advance("8d").await;
    env.ok("backup wiki").await;
    env.settle().await;
    assert!(!has_snapshot_with(&env, "abandoned"));
    assert!(has_snapshot_with(&env, "retained"));
}

/// Different options would make the mover rewrite kopia's policy during the downtime, and again in the next backup.
#[tokio::test(start_paused = true)]
async fn safety_backup_has_the_same_options_as_the_other_backups_of_protect() {
    let env = TestEnv::protected().await;
    env.ok("rollback wiki --yes").await;

    let mut options = Vec::new();
    for request in env.server.writes(&http::Method::POST, "") {
        let annotations = &request.body["spec"]["template"]["metadata"]["annotations"];
        let Some(spec) = annotations[holdfast_protocol::JOB_SPEC_ANNOTATION].as_str() else {
            continue;
        };
        let spec: Value = serde_json::from_str(spec).unwrap();
        options.extend(spec.pointer("/operation/backup/items/0/options").cloned());
    }

    let [routine, safety] = options.as_slice() else {
        panic!("expected two backups: {options:?}");
    };
    assert_eq!(routine, safety);
    assert_eq!(safety["ignore"].as_array().unwrap().len(), 6);
}
