//! Tests what the commands say and ask about data that an undo cannot bring back. In the fake cluster, a file whose name
//! ends in `.xattr` has an extended attribute.

use serde_json::{Value, json};

use super::{Fault, Op, Output, TestEnv};

const GIB: u64 = 1 << 30;
const ALL_STEPS: &str = "check, scale 0, backup, restore, scale 2";
const WARNING: &str = "Warning MetadataNotBackedUp";

fn add_attribute(env: &TestEnv, pvc: &str, size: u64) {
    env.set_files(pvc, &[("v1", GIB), ("object.xattr", size)]);
}

async fn add_restic_repository(env: &TestEnv) {
    env.ok("init s3://other/shop --engine restic --name restic --credentials-secret keys")
        .await;
    env.settle().await;
}

/// The patches of the `kubectl patch` commands in the output.
fn patches(output: &Output) -> Vec<Value> {
    let quoted = output.text.split(" -p '").skip(1);
    quoted
        .map(|rest| serde_json::from_str(rest.split('\'').next().unwrap()).unwrap())
        .collect()
}

/// Asserts that the rollback and its undo ask nothing, and read from the Restic repository.
async fn assert_rolls_back_with_restic(env: &TestEnv, arguments: &str) {
    add_attribute(env, "data", 99);
    let output = env.ok(&format!("rollback {arguments} --yes")).await;
    env.ok(&format!("{} --yes", output.command("rollback"))).await;

    for restore in env.list("restores") {
        assert_eq!(
            restore["status"]["resolved"]["repository"]["name"], "restic",
            "{arguments}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn yes_is_no_consent_to_losing_attributes_that_are_newer_than_the_backup() {
    let env = TestEnv::protected().await;
    add_attribute(&env, "data", 1);

    let refused = env.run("rollback wiki --yes").await;
    refused.assert_has("1 file with extended attributes or ACLs, such as object.xattr");
    assert_eq!(refused.code, 4);
    assert_eq!(env.answer("rollback wiki", &["no"]).await.code, 4);
    assert_eq!(env.take_steps(), "check, check");

    env.ok(&format!("{} --yes", refused.command("rollback"))).await;
    assert_eq!(env.take_steps(), ALL_STEPS);

    add_attribute(&env, "data", 1);
    env.answer("rollback wiki", &["yes", "yes"])
        .await
        .assert_has("was rolled back");

    for line in [
        "rollback wiki --no-safety-backup --yes",
        "restore wiki --path v1 --yes",
    ] {
        add_attribute(&env, "data", 1);
        env.ok(line).await;
    }
}

#[tokio::test(start_paused = true)]
async fn attribute_that_appears_after_the_confirmation_changes_no_pvc_and_starts_the_application() {
    for (pvcs, steps) in [
        (&["data"][..], ALL_STEPS),
        (
            &["cache", "data"][..],
            "check, check, scale 0, backup, backup, check, scale 2",
        ),
    ] {
        let env = TestEnv::unprotected(&["shop"], pvcs).await;
        env.ok("protect deployment/wiki").await;
        env.settle().await;
        env.take_steps();

        let (output, ()) = tokio::join!(env.run("rollback wiki --yes"), async {
            env.reached("scale 0").await;
            add_attribute(&env, "data", 1);
        });
        output
            .assert_has("--allow-attribute-loss")
            .assert_has("the workload was started again");
        assert_eq!(env.take_steps(), steps);
        assert!(env.files("data").contains_key("object.xattr"));

        env.ok("backup wiki").await;
        env.ok("rollback wiki --yes").await;
    }
}

#[tokio::test(start_paused = true)]
async fn confirmation_says_that_it_could_not_inspect_the_volume() {
    let env = TestEnv::protected().await;
    env.put(
        "persistentvolumeclaims/data",
        json!({ "spec": { "accessModes": ["ReadWriteOncePod"] } }),
    );
    add_attribute(&env, "data", 1);

    let output = env.run("rollback wiki --yes").await;
    output
        .assert_has("could not inspect the volume")
        .assert_has("the workload was started again");
}

#[tokio::test(start_paused = true)]
async fn confirmation_counts_excluded_files_and_the_result_says_how_to_get_them_back() {
    let env = TestEnv::protected().await;
    env.put(
        "snapshotpolicies/wiki",
        json!({ "spec": { "files": { "ignoreRules": ["/media"] } } }),
    );
    env.set_files("data", &[("v1", GIB), ("media/film", 14 * GIB)]);

    let output = env.ok("rollback wiki --yes").await;
    output
        .assert_has("DELETES 1 file (14.0 GiB)")
        .assert_has("The PVC has 15.0 GiB now");

    let command = output
        .command("restore snapshot/data-rollback")
        .replace("PATH", "media");
    env.ok(&format!("{command} --yes")).await;
    assert!(env.files("data").contains_key("media/film"));

    env.ok("suspend wiki").await;
    env.run("rollback wiki --yes")
        .await
        .assert_has("files that backups exclude, is then lost for good");
}

#[tokio::test(start_paused = true)]
async fn remedy_for_omitted_attributes_protects_a_plain_rollback_and_its_undo() {
    let env = TestEnv::new().await;
    env.init("").await;
    env.add_application("shop", "wiki", &["data"]).await;
    add_attribute(&env, "data", 1);

    let output = env.ok("protect deployment/wiki").await;
    output.assert_has("init URL --engine restic --name restic");
    assert_eq!(env.findings("").await, [WARNING]);

    add_restic_repository(&env).await;
    env.put("snapshotpolicies/wiki", patches(&output).remove(0));
    env.settle().await;
    assert!(env.findings("").await.iter().any(|finding| finding == WARNING));
    let report = env.run("doctor").await;
    assert!(patches(&report).is_empty(), "{report}");

    env.ok(&report.command("backup")).await;
    assert_eq!(env.findings("").await, [""; 0]);
    assert_eq!(
        env.get("snapshotpolicies/wiki")["spec"]["repositories"][1]["name"],
        "nas"
    );

    for arguments in ["wiki", "pvc/data"] {
        assert_rolls_back_with_restic(&env, arguments).await;
    }
    // The safety backup still goes to the Restic repository.
    env.ok("rollback wiki --repository nas --yes").await;
}

#[tokio::test(start_paused = true)]
async fn rollback_uses_the_second_repository_while_only_that_has_a_backup() {
    let env = TestEnv::protected().await;
    add_restic_repository(&env).await;
    let both = json!({ "repository": null, "repositories": [{ "name": "restic" }, { "name": "nas" }] });
    env.put("snapshotpolicies/wiki", json!({ "spec": both }));
    env.settle().await;

    env.set_files("data", &[("damaged", 1 << 30)]);
    env.ok("rollback wiki --yes").await;
    assert!(env.files("data").contains_key("v1"));
}

#[tokio::test(start_paused = true)]
async fn rollback_from_a_second_restic_repository_sends_its_safety_backup_there() {
    let env = TestEnv::protected().await;
    add_restic_repository(&env).await;
    let both = json!({ "repository": null, "repositories": [{ "name": "nas" }, { "name": "restic" }] });
    env.put("snapshotpolicies/wiki", json!({ "spec": both }));
    env.ok("backup wiki").await;

    assert_rolls_back_with_restic(&env, "wiki --repository restic").await;
}

#[tokio::test(start_paused = true)]
async fn protect_offers_to_put_a_restic_repository_first_or_to_move_there() {
    let env = TestEnv::protected().await;
    add_restic_repository(&env).await;

    let output = env.run("protect deployment/wiki --repository restic").await;
    let [both, only] = patches(&output).try_into().unwrap();
    assert_eq!(both["spec"]["repositories"][0]["name"], "restic");
    assert_eq!(both["spec"]["repositories"][1]["name"], "nas");

    env.put("snapshotpolicies/wiki", only);
    env.ok(&output.command("backup")).await;
    assert_rolls_back_with_restic(&env, "wiki").await;
}

#[tokio::test(start_paused = true)]
async fn warning_about_hard_links_that_would_not_fit_can_be_accepted() {
    let env = TestEnv::protected().await;
    let taken = json!({ "expandedBytes": 12 * GIB });
    env.set_fault(
        Op::Backup,
        Fault::Report(json!({ "result": { "backedUp": { "first": taken } } })),
    );
    env.ok("backup wiki").await;
    assert_eq!(env.findings("").await, [WARNING]);

    let report = env.run("doctor").await;
    env.ok(&report.assert_has("size fails").command("accept")).await;
    assert_eq!(env.findings("").await, [""; 0]);
}
