//! Tests the warning about a database that changed during a backup. In the fake cluster, that happens to a file whose name
//! ends in `.busy`.

mod doubtful;

use holdfast_api::names;
use serde_json::json;

use super::TestEnv;

const GIB: u64 = 1 << 30;
const FILE: &str = "base/16384.busy";
const WARNING: &str = "Warning DatabaseChanged";
const INCONSISTENT: &str = "may be inconsistent";

/// [`TestEnv::protected`] with a second backup, during which a database changed. Also returns that Snapshot's name.
async fn with_busy_database() -> (TestEnv, &'static str) {
    let env = TestEnv::protected().await;
    env.set_files("data", &[(FILE, GIB)]);
    env.ok("backup wiki --name busy")
        .await
        .assert_has(INCONSISTENT)
        .assert_has(FILE);
    env.settle().await;
    (env, "busy")
}

#[tokio::test(start_paused = true)]
async fn changed_database_is_a_warning_until_a_later_backup_has_none() {
    let (env, _) = with_busy_database().await;

    assert_eq!(env.findings("").await, [WARNING]);
    for line in ["status", "doctor"] {
        env.ok(line).await.assert_has(FILE).assert_has("dump");
    }
    env.ok("status").await.assert_has("May be inconsistent");
    env.ok("snapshots").await.assert_has("DatabaseChanged");

    env.set_files("data", &[("dump.sql", GIB)]);
    assert!(!env.ok("backup wiki").await.text.contains(INCONSISTENT));
    assert_eq!(env.findings("").await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn protect_warns_after_its_first_backup_and_the_warning_hides_no_suspension() {
    let env = TestEnv::unprotected(&["shop"], &["data"]).await;
    env.set_files("data", &[(FILE, GIB)]);
    env.ok("protect deployment/wiki").await.assert_has(FILE);

    env.ok("suspend wiki").await;
    env.settle().await;
    env.ok("status").await.assert_has("Suspended").assert_has(FILE);
}

#[tokio::test(start_paused = true)]
async fn every_restore_of_the_backup_names_the_file() {
    let (env, name) = with_busy_database().await;
    env.ok("accept pvc/data --inconsistent").await;

    env.ok("restore wiki --to copy").await.assert_has(FILE);
    assert!(env.files("copy").contains_key(FILE));

    env.set_files("data", &[("damaged", GIB)]);
    env.answer("rollback wiki", &["no"]).await.assert_has(FILE);
    env.ok("rollback wiki --yes").await;
    assert!(env.files("data").contains_key(FILE));

    for (pvc, source) in [
        ("named", json!({ "snapshotRef": { "name": name } })),
        ("newest", json!({ "fromPolicy": { "name": "wiki" } })),
    ] {
        let key = format!("restores/{pvc}");
        let spec = json!({ "source": source, "target": { "pvc": { "name": pvc } } });
        env.put(&key, json!({ "spec": spec }));
        env.settle().await;

        let conditions = env.get(&key)["status"]["conditions"].to_string();
        assert!(conditions.contains(FILE), "{conditions}");
        assert!(env.files(pvc).contains_key(FILE));
    }
}

#[tokio::test(start_paused = true)]
async fn finding_outlasts_the_recycle_bin_the_policy_and_the_cluster() {
    let (env, name) = with_busy_database().await;

    env.delete(&format!("snapshots/{name}"));
    assert_eq!(env.findings("").await, [""; 0]);
    env.ok(&format!("undelete snapshot/{name}")).await;
    assert_eq!(env.findings("").await, [WARNING]);

    let env = env.replace_cluster().await;
    env.init("--existing").await;
    env.settle().await;
    env.ok("snapshots").await.assert_has("DatabaseChanged");
    env.run("restore --all --yes")
        .await
        .assert_has(INCONSISTENT)
        .assert_has("the last good backup");
    let newest = env
        .list("snapshots")
        .into_iter()
        .find(|it| it["status"]["stats"]["changedDatabase"] == FILE);
    let name = newest.unwrap()["metadata"]["name"].take();
    env.ok(&format!("restore snapshot/{} --to data", name.as_str().unwrap()))
        .await
        .assert_has(FILE);
    assert!(env.files("data").contains_key(FILE));
}

#[tokio::test(start_paused = true)]
async fn acceptance_covers_later_backups_and_a_recreated_policy_but_no_restore() {
    let (env, _) = with_busy_database().await;

    env.ok("accept pvc/data").await;
    assert_eq!(env.findings("").await, [""; 0]);

    env.delete("snapshotschedules/wiki");
    env.delete("snapshotpolicies/wiki");
    env.settle().await;
    env.ok("protect deployment/wiki --yes").await;
    assert!(!env.ok("backup wiki").await.text.contains(INCONSISTENT));
    assert_eq!(env.findings("").await, [""; 0]);

    env.ok("restore wiki --to copy").await.assert_has(INCONSISTENT);
}

#[tokio::test(start_paused = true)]
async fn warning_and_loss_are_accepted_separately() {
    const LOSS: &str = "Error SourceShrank";

    for (flag, remaining) in [("--inconsistent", LOSS), ("--loss", WARNING)] {
        let (env, _) = with_busy_database().await;
        env.set_files("data", &[(FILE, 8192)]);
        env.ok("backup wiki").await;
        assert_eq!(env.findings("").await, [LOSS, WARNING]);

        let refused = env.run("accept pvc/data").await;
        assert_ne!(refused.code, 0, "{refused}");
        assert_eq!(env.findings("").await, [LOSS, WARNING]);

        // Repeating the command must not accept the other problem.
        let report = env.run("doctor").await;
        let command = report.command(&format!("accept pvc/data {flag}"));
        for _ in 0..2 {
            env.ok(&command).await;
            assert_eq!(env.findings("").await, [remaining]);
        }
    }
}

/// Sets the label that accepts every database of the PVC.
async fn accept_all(env: &TestEnv) {
    let labels = json!({ names::CONSISTENCY_OPTIONAL_LABEL: "true" });
    env.put(
        "persistentvolumeclaims/data",
        json!({ "metadata": { "labels": labels } }),
    );
    env.settle().await;
}

#[tokio::test(start_paused = true)]
async fn acceptance_covers_only_the_databases_that_it_names() {
    const ACCEPT: &str = "accept pvc/data --inconsistent";
    let env = TestEnv::protected().await;
    env.ok(ACCEPT).await.assert_has("nothing was changed");

    env.set_files("data", &[("cache.busy", GIB)]);
    env.ok("backup wiki")
        .await
        .assert_has("cache.busy never stood still");
    env.ok(ACCEPT).await.assert_has("cache.busy");
    env.ok(ACCEPT).await.assert_has("nothing was changed");
    assert_eq!(env.findings("").await, [""; 0]);

    env.set_files(
        "data",
        &[("cache.busy", GIB), ("orders.busy", 8192), ("users.busy", 8192)],
    );
    const OPEN: &str = "because orders.busy and users.busy never";
    env.ok("backup wiki").await.assert_has(OPEN);
    assert_eq!(env.findings("").await, [WARNING]);
    env.ok(ACCEPT)
        .await
        .assert_has("cache.busy and orders.busy and users.busy");
    assert_eq!(env.findings("").await, [""; 0]);

    let annotations = json!({ names::INCONSISTENCY_ACCEPTED: null });
    env.put(
        "persistentvolumeclaims/data",
        json!({ "metadata": { "annotations": annotations } }),
    );
    env.settle().await;
    env.ok("backup wiki")
        .await
        .assert_has("because cache.busy and orders.busy");
}

#[tokio::test(start_paused = true)]
async fn only_the_label_covers_databases_that_a_backup_does_not_list() {
    let env = TestEnv::protected().await;
    let paths: Vec<_> = (0..300).map(|number| format!("users/{number}.busy")).collect();
    let files: Vec<_> = paths.iter().map(|path| (path.as_str(), GIB)).collect();
    env.set_files("data", &files);
    env.ok("backup wiki").await.assert_has("does not list");

    for _ in 0..2 {
        let output = env.ok("accept pvc/data --inconsistent").await;
        output
            .assert_has("The warning stays")
            .assert_has(names::CONSISTENCY_OPTIONAL_LABEL);
        assert_eq!(env.findings("").await, [WARNING]);
    }
    accept_all(&env).await;
    assert_eq!(env.findings("").await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn name_does_not_cover_a_backup_that_recorded_only_its_largest_database() {
    let (env, name) = with_busy_database().await;
    let stats = json!({ "doubtfulDatabases": null });
    env.put(
        &format!("snapshots/{name}"),
        json!({ "status": { "stats": stats } }),
    );
    env.settle().await;

    env.ok("accept pvc/data --inconsistent").await.assert_has(FILE);
    assert_eq!(env.findings("").await, [WARNING]);
    env.ok("backup wiki").await;
    assert_eq!(env.findings("").await, [""; 0]);
}
