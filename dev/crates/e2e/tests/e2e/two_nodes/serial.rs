//! Drains the second node or powers it off while backups and restores are transferring data.

use super::{APP, App, FIRST, LOCAL, NETWORK, POWER, SECOND, kubectl};
use anyhow::Result;
use holdfast_api::conditions::READY;
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_e2e::scenario::{describe_condition, shell};
use holdfast_e2e::{Lab, eventually, objects, restores};
use serde_json::{Value, json};

const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service=nodeshutdown:NoExecute";

/// Starts an application and stalls its Snapshot `one`.
async fn during_backup(lab: &Lab, name: &str, class: &str, method: &str) -> Result<App> {
    let app = App::start(lab, name, class).await?;
    let policy = app.policy(method, Value::Null).await?;
    let snapshot = objects::snapshot(&app.s.namespace, "one", &policy);
    app.storage.stall(lab.create(snapshot)).await?;
    Ok(app)
}

/// Starts an application, empties its volume, stops it, and stalls the Restore `one` on the second node.
async fn during_restore(lab: &Lab, name: &str, options: Value) -> Result<App> {
    let app = App::start(lab, name, NETWORK).await?;
    let policy = app.policy("Direct", Value::Null).await?;
    app.s.back_up("one", &policy).await?;
    app.exec(APP, SECOND, "rm blob").await?;
    kubectl(
        lab,
        &format!("scale -n {} deployment/{APP} --replicas=0", app.s.namespace),
    )
    .await?;
    let mut restore = app.restore("one", json!({ "pvcRef": { "name": APP } }));
    restore["spec"]["mover"] = json!({ "affinity": super::prefer_second_node() });
    restore["spec"]["options"] = options;
    app.storage.stall(lab.create(restore)).await?;
    Ok(app)
}

async fn power(lab: &Lab, state: &str) -> Result<()> {
    let command = std::env::var(POWER)?;
    shell(lab, &format!("{command} {state}"), None).await.map(drop)
}

/// Returns the second node to service, also after a failed test.
async fn repair(lab: &Lab) -> Result<()> {
    // This fails if the node does not have the taint.
    let _ = kubectl(lab, &format!("taint node {SECOND} {OUT_OF_SERVICE}-")).await;
    power(lab, "on").await?;
    kubectl(lab, &format!("uncordon {SECOND}")).await?;
    eventually("the second node to accept pods", || async {
        let taints = kubectl(
            lab,
            &format!("get node {SECOND} -o jsonpath='{{.spec.taints[*].key}}'"),
        )
        .await?;
        anyhow::ensure!(taints == "dedicated", "it has the taints {taints}");
        Ok(())
    })
    .await
}

#[tokio::test]
#[ignore = "needs cluster, two-nodes"]
async fn backups_and_restores_continue_after_their_node_is_drained() -> Result<()> {
    let lab = Lab::for_test().await?;
    repair(&lab).await?;
    let (backup, local, restore, overwrite) = tokio::try_join!(
        Box::pin(during_backup(&lab, "drain-backup", NETWORK, "Direct")),
        Box::pin(during_backup(&lab, "drain-local", LOCAL, "Snapshot")),
        Box::pin(during_restore(&lab, "drain-restore", Value::Null)),
        Box::pin(during_restore(
            &lab,
            "drain-overwrite",
            json!({ "overwriteFiles": true })
        )),
    )?;
    kubectl(
        &lab,
        &format!("drain {SECOND} --delete-emptydir-data --timeout=240s"),
    )
    .await?;
    for app in [&backup, &local, &restore, &overwrite] {
        app.storage.resume();
    }

    tokio::try_join!(
        backup.verify("one"),
        restore.verify_restore("one", APP, FIRST),
        overwrite.verify_restore("one", APP, FIRST)
    )?;

    // A node-local volume cannot move, so its backup waits for the node.
    local
        .s
        .snapshot_condition("one", READY, |c| c.message.contains("Unschedulable"))
        .await?;
    repair(&lab).await?;
    local.verify("one").await?;
    tokio::try_join!(backup.end(), local.end(), restore.end(), overwrite.end()).map(drop)
}

#[tokio::test]
#[ignore = "needs cluster, two-nodes"]
async fn lost_node_fails_a_backup_and_holds_a_restore_until_it_is_out_of_service() -> Result<()> {
    let lab = Lab::for_test().await?;
    repair(&lab).await?;
    let (backup, restore) = tokio::try_join!(
        Box::pin(during_backup(&lab, "lost-backup", NETWORK, "Direct")),
        Box::pin(during_restore(&lab, "lost-restore", Value::Null)),
    )?;
    power(&lab, "off").await?;
    backup.storage.resume();
    restore.storage.resume();

    let failed = eventually("the backup to fail", || async {
        let snapshot = backup.s.snapshot("one").await?;
        let status = snapshot.and_then(|snapshot| snapshot.status).unwrap_or_default();
        let ready = describe_condition(&status.conditions, READY);
        anyhow::ensure!(status.phase == Some(SnapshotPhase::Failed), "{ready}");
        Ok(ready)
    })
    .await?;
    assert!(
        failed.contains(&format!("node {SECOND} does not respond")),
        "{failed}"
    );
    backup.s.back_up("two", "direct").await?;

    let status = restores::wait_for_reason(&lab, &restore.s.namespace, "one", "PodNotStarted").await?;
    let ready = describe_condition(&status.conditions, READY);
    let advice = format!("taint node {SECOND} {OUT_OF_SERVICE}");
    assert!(ready.contains(&advice), "{ready}");
    kubectl(&lab, &advice).await?;
    tokio::try_join!(backup.verify("two"), restore.verify_restore("one", APP, FIRST))?;
    repair(&lab).await?;
    tokio::try_join!(backup.end(), restore.end()).map(drop)
}
