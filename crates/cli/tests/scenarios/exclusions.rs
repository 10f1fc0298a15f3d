//! Tests what the commands say about the files that backups exclude, and about policies with several repositories.

use serde_json::{Value, json};

use super::{Fault, Op, Output, TestEnv};

const GIB: u64 = 1 << 30;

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

#[tokio::test(start_paused = true)]
async fn confirmation_says_that_it_could_not_inspect_the_volume() {
    let env = TestEnv::protected().await;
    env.put(
        "persistentvolumeclaims/data",
        json!({ "spec": { "accessModes": ["ReadWriteOncePod"] } }),
    );

    let output = env.ok("rollback wiki --yes").await;
    output.assert_has("could not inspect the volume");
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
async fn protect_offers_to_add_a_repository_or_to_move_there() {
    let env = TestEnv::protected().await;
    add_restic_repository(&env).await;

    let output = env.run("protect deployment/wiki --repository restic").await;
    let [both, only] = patches(&output).try_into().unwrap();
    assert_eq!(both["spec"]["repositories"][0]["name"], "nas");
    assert_eq!(both["spec"]["repositories"][1]["name"], "restic");

    env.put("snapshotpolicies/wiki", only);
    env.ok(&output.command("backup")).await;
    env.ok("rollback wiki --yes").await;
    let restore = env.list("restores").remove(0);
    assert_eq!(restore["status"]["resolved"]["repository"]["name"], "restic");
}

#[tokio::test(start_paused = true)]
async fn doctor_names_the_ignore_files_that_the_newest_backup_did_not_apply() {
    let env = TestEnv::protected().await;
    let report = |taken| Fault::Report(json!({ "result": { "backedUp": { "first": taken } } }));

    env.set_fault(
        Op::Backup,
        report(json!({ "unappliedIgnoreFiles": "users/bob/.kopiaignore" })),
    );
    env.ok("backup wiki").await;
    assert_eq!(env.findings("").await, ["Warning IgnoreFileNotApplied"]);
    env.run("doctor").await.assert_has("users/bob/.kopiaignore");

    env.set_fault(Op::Backup, report(json!({})));
    env.ok("backup wiki").await;
    assert_eq!(env.findings("").await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn rollback_to_a_backup_with_omissions_names_them_and_says_how_to_get_the_files_back() {
    let env = TestEnv::protected().await;
    let omitted = "contents of cache directories (1, such as .venv)";
    let taken = json!({ "omitted": omitted, "resolved": { "omitted": omitted } });
    env.set_fault(
        Op::Backup,
        Fault::Report(json!({ "result": { "backedUp": { "first": taken } } })),
    );
    env.ok("backup wiki --name older").await;
    env.clear_faults();
    env.set_files("data", &[("v1", GIB), (".venv/python", 1)]);

    let output = env.ok("rollback snapshot/older --yes").await;
    let command = output
        .assert_has(omitted)
        .command("restore snapshot/data-rollback");
    env.ok(&format!("{} --yes", command.replace("PATH", ".venv")))
        .await;
    assert!(env.files("data").contains_key(".venv/python"));
}
