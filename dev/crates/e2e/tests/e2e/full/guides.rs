//! Follows the guides that change the password, restore without Holdfast and stop protecting a PVC.

use crate::reader::{Reader, commands};
use anyhow::{Context as _, Result, ensure};
use holdfast_e2e::deletions::is_discovered;
use holdfast_e2e::scenario::remove_namespace;
use holdfast_e2e::wait::eventually;
use holdfast_e2e::{Lab, Scenario, count, objects, testkit};
use kube::ResourceExt as _;
use serde_json::json;

/// The guides' example: the policy `wiki` has one backup in `s3://my-bucket/shop`.
async fn example(name: &str) -> Result<Reader> {
    let lab = Lab::for_test().await?;
    let mut reader = Reader::new(Scenario::bare(&lab, name).await?)?;
    let store = store_namespace(&reader);
    let endpoint = testkit::s3(&lab, &store).await?;
    let local = reader.forward(&store, "archive", 9000).await?;
    reader.replace(
        "--endpoint s3.amazonaws.com",
        &format!("--endpoint {local} --disable-tls"),
    );
    reader.replace("s3:s3.amazonaws.com", &format!("s3:http://{local}"));
    let engine = objects::engine();
    let script = format!(
        "echo 'the old password' > password.txt; echo 'the new password' > new-password.txt
        kubectl holdfast init s3://my-bucket/shop --endpoint http://{endpoint} --engine {engine:?} --password-file password.txt -n shop
        kubectl holdfast protect data --name wiki --schedule @yearly --privileged=false -n shop"
    );
    reader.run(&script).await?;
    Ok(reader)
}

fn store_namespace(reader: &Reader) -> String {
    format!("{}-s3", reader.scenario.namespace)
}

async fn end(reader: Reader) -> Result<()> {
    reader.scenario.clone().end().await?;
    remove_namespace(&reader.scenario.lab, &store_namespace(&reader)).await
}

/// Requests a run of the RepositoryReplication, and waits until its status has `expected`.
async fn replicate(reader: &Reader, field: &str, expected: impl Fn(&str) -> bool) -> Result<String> {
    reader.run("kubectl annotate kopiarepl copy -n shop --overwrite kopiur.home-operations.com/run-requested=$(date -u +%FT%TZ)").await?;
    let get = format!("sleep 3; kubectl get kopiarepl copy -n shop -o jsonpath={{.status.{field}}}");
    eventually("the replication to end", || async {
        let found = reader.run(&get).await?;
        ensure!(expected(&found), "{found}");
        Ok(found)
    })
    .await
}

#[tokio::test]
#[ignore = "slow, needs cluster, kopia"]
async fn replication_continues_after_a_password_change_and_kopia_restores_the_copy() -> Result<()> {
    let mut reader = example("kopia-guides").await?;
    let backend = reader
        .run("kubectl get kopiarepo backups -n shop -o jsonpath={.spec.backend}")
        .await?;
    let mut destination: serde_json::Value = serde_json::from_str(&backend)?;
    destination["s3"]["prefix"] = json!("copy/");
    let replication = json!({
        "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "RepositoryReplication",
        "metadata": { "name": "copy", "namespace": reader.scenario.namespace },
        "spec": {
            "sourceRef": { "kind": "Repository", "name": "backups" }, "destination": destination,
            "schedule": { "cron": "0 4 1 1 *" }, "sync": { "deleteExtra": true },
        },
    });
    reader.scenario.lab.create(replication).await?;
    replicate(&reader, "lastReplicated", |time| !time.is_empty()).await?;

    // The pod of the browse session keeps the old password in the kubelet's cache.
    reader.run("kubectl holdfast ls wiki -n shop").await?;
    reader.follow("change-password", "Kopia").await?;
    reader.follow("change-password", "Replace the Secret").await?;
    replicate(&reader, "conditions", |text| {
        text.contains("kopia repository change-password")
    })
    .await?;
    let before = reader
        .run("kubectl get kopiarepl copy -n shop -o jsonpath={.status.lastReplicated}")
        .await?;
    reader.replace("--prefix shop/", "--prefix copy/");
    reader.follow("change-password", "Kopia").await?;
    replicate(&reader, "lastReplicated", |time| time != before).await?;

    reader.run("mv new-password.txt password.txt").await?;
    reader.replace(
        "BACKUP_ID",
        "$(kopia snapshot list --all | grep -oE 'k[0-9a-f]{32}' | tail -1)",
    );
    let output = reader.follow("restore-without-holdfast", "Kopia").await?;
    assert!(
        output.contains(&format!("wiki@{}:/pvc/data", reader.scenario.namespace)),
        "{output}"
    );
    reader.run("seq 2 400 | cmp - restored/notes/2.txt").await?;
    end(reader).await
}

#[tokio::test]
#[ignore = "slow, needs cluster, restic"]
async fn doctor_completes_a_password_change_and_restic_restores() -> Result<()> {
    let mut reader = example("restic-guides").await?;
    reader.follow("change-password", "Restic").await?;
    reader
        .run("! kubectl holdfast backup wiki -n shop --timeout 2m")
        .await?;
    let advice = reader.run("! kubectl holdfast doctor -n shop").await?;
    let command = advice
        .split_once("kubectl create secret")
        .and_then(|(_, rest)| rest.lines().next());
    let arguments = command
        .context("doctor does not replace the Secret")?
        .replace("FILE", "new-password.txt");
    reader
        .run(&format!(
            "kubectl create secret{arguments}\nkubectl holdfast backup wiki -n shop"
        ))
        .await?;
    let immutable = reader
        .run("kubectl get secret backups-password -n shop -o jsonpath={.immutable}")
        .await?;
    assert_eq!(immutable, "true");

    reader.run("mv new-password.txt password.txt").await?;
    reader.replace("BACKUP_ID", "latest");
    reader.follow("restore-without-holdfast", "Restic").await?;
    reader
        .run("seq 2 400 | cmp - restored/pvc/data/notes/2.txt")
        .await?;
    end(reader).await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn backups_of_an_unprotected_pvc_stay_until_they_are_purged() -> Result<()> {
    let reader = example("stop-protecting").await?;
    let scenario = &reader.scenario;
    reader.follow("stop-protecting", "Stop the backups").await?;
    let name = eventually("the backup to be discovered", || async {
        let found = scenario.snapshots().await?.into_iter().find(is_discovered);
        Ok(found.context("no discovered Snapshot")?.name_any())
    })
    .await?;
    let purge = commands("stop-protecting", "Delete the backups")?;
    reader
        .run(&purge.replace("SNAPSHOT...", &format!("{name} --yes")))
        .await?;
    eventually("the backup to be deleted", || async {
        ensure!(count::scan(&scenario.lab, &scenario.namespace, "backups").await? == 0);
        Ok(())
    })
    .await?;
    end(reader).await
}
