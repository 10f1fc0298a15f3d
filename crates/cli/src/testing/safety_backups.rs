//! Tests the expiry of safety backups that are in the repository but have no Snapshot object.

use holdfast_protocol::outcome::FailureClass;
use serde_json::json;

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
