//! Tests the options and the expiry of safety backups, and rollbacks whose backup or PVC is not the usual one.

use holdfast_protocol::outcome::FailureClass;
use serde_json::{Value, json};

use super::history::{files, has_snapshot_with, protected};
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
    // A small volume gets no first reading.
    env.set_files("data", &[("v2", 1 << 20)]);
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

/// Policy `wiki` has a backup of the PVCs `one` and `two`. The application `blog` and its PVC `other` have no policy.
async fn with_other_application() -> TestEnv {
    let env = protected(&["one", "two"]).await;
    env.add_application("shop", "blog", &["other"]).await;
    env.set_files("other", &[("posts", 1 << 30)]);
    env
}

#[tokio::test(start_paused = true)]
async fn safety_backup_of_a_pvc_without_a_policy_expires_after_a_week_unless_it_is_pinned() {
    for is_pinned in [false, true] {
        let env = with_other_application().await;
        let undo = env.ok("rollback wiki --pvc two --to other --yes").await;
        let (_, undo) = undo.text.split_once("within a week: ").unwrap();
        let name = undo.split([' ', '/']).nth(4).unwrap();
        env.put(
            &format!("snapshots/{name}"),
            json!({ "spec": { "pin": is_pinned } }),
        );

        env.advance("6d").await;
        assert!(has_snapshot_with(&env, "posts"));
        assert_eq!(env.run("doctor").await.text.contains("unmanaged"), is_pinned);
        env.advance("25h").await;
        assert_eq!(has_snapshot_with(&env, "posts"), is_pinned);

        // A jump of the clock pauses the recycle bin for a day.
        env.advance("8d").await;
        for _ in 0..30 {
            env.advance("1h").await;
        }
        let mut is_stored = false;
        env.edit_backups(|backup| is_stored |= backup.files.contains_key("posts"));
        assert_eq!(is_stored, is_pinned);
    }
}

#[tokio::test(start_paused = true)]
async fn rollback_keeps_its_backup_if_the_snapshot_is_deleted_after_the_confirmation() {
    for deletion_policy in ["Delete", "Retain"] {
        let env = TestEnv::protected().await;
        let chosen = format!("snapshots/{}", env.names("snapshots")[0]);
        env.put(&chosen, json!({ "spec": { "deletionPolicy": deletion_policy } }));
        env.set_files("data", &[("broken", 1 << 30)]);

        tokio::join!(env.ok("rollback wiki --yes"), async {
            env.reached("scale 0").await;
            env.delete(&chosen);
        });
        assert_eq!(files(&env, "data"), "v1");
    }
}

#[tokio::test(start_paused = true)]
async fn plan_names_the_pvc_whose_data_goes_into_another() {
    let env = with_other_application().await;
    for command in ["rollback wiki", "restore wiki --path v1"] {
        let plan = env.run(&format!("{command} --pvc two --to other")).await;
        assert_eq!(plan.assert_has("data of PVC two").code, 4, "{plan}");
        assert!(
            !plan.text.contains("current data of") && !plan.text.contains("other PVCs"),
            "{plan}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn mistakes_in_the_target_of_a_rollback_get_advice_that_applies() {
    let env = with_other_application().await;
    for (arguments, advice) in [
        ("--pvc two --to othr", "there is no PVC othr"),
        ("--pvc two --to blog/other", "in this namespace"),
        ("--to other", "--pvc"),
    ] {
        let output = env.run(&format!("rollback wiki {arguments} --yes")).await;
        assert_eq!(output.assert_has(advice).code, 1, "{output}");
        assert!(!output.text.contains("accept"), "{output}");
    }

    env.ok("rollback wiki --pvc two --to pvc/other --yes").await;
    assert_eq!(files(&env, "other"), "v1");
}
