//! Tests that a tenant's Leases, field managers, Jobs and Snapshots do not affect a repository in another namespace.

use super::{User, forbidden, with};
use anyhow::{Context, Result, ensure};
use holdfast_api::{Snapshot, conditions, names};
use holdfast_e2e::jobs::Watch;
use holdfast_e2e::objects;
use holdfast_e2e::scenario::{DATA_PVC, POLICY, REPOSITORY};
use serde_json::json;

/// Creates a Snapshot that cannot start, and a Job that reports a successful backup for it.
async fn forge_backup(outsider: &User, name: &str, snapshot_id: &str) -> Result<()> {
    let namespace = &outsider.namespace;
    let now = jiff::Timestamp::now();
    let uid = outsider
        .create(&objects::snapshot(namespace, name, POLICY))
        .await?;
    let taken = json!({
        "uid": uid, "snapshotId": snapshot_id, "startTime": now, "endTime": now,
        "sizeBytes": 1, "filesNew": 1, "filesModified": 0, "filesUnchanged": 0,
    });
    let result = json!({ "version": 1, "result": { "backedUp": { "taken": 1, "first": taken } } });
    let script = format!("echo '{result}' > /dev/termination-log");
    let mut job = objects::shell_job(namespace, name, &outsider.lab.tools_image, &[], &script);
    job["metadata"] = json!({
        "name": name,
        "labels": { names::MANAGED_BY_LABEL: names::MANAGED_BY, names::OWNER_UID_LABEL: uid },
        "annotations": { names::JOB_OWNER: name },
        "ownerReferences": [{
            "apiVersion": names::API_VERSION, "kind": "Snapshot", "name": name, "uid": uid, "controller": true,
        }],
    });
    let mut labelled = job.clone();
    labelled["metadata"]["labels"][names::OP_LABEL] = json!(names::OP_BACKUP);
    forbidden(outsider.create(&labelled).await)?;
    outsider.create(&job).await.map(drop)
}

/// Creates objects that pose as the Kopiur operator and as running maintenance and delete Jobs.
async fn forge_blockers(outsider: &User, victim: &str, unique_id: &str) -> Result<()> {
    let lease = json!({
        "apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": { "name": "kopiur-leader" },
        "spec": { "holderIdentity": "x", "leaseDurationSeconds": 2_000_000_000 },
    });
    outsider.create(&lease).await?;
    outsider
        .run(&format!(
            "annotate snapshotpolicy/{POLICY} a=b --field-manager=kopiur-x"
        ))
        .await?;
    let delete_job = format!("{victim}-first-delete");
    for (name, manager) in [
        ("maintenance", names::MANAGED_BY),
        (delete_job.as_str(), names::FOREIGN_MANAGED_BY),
    ] {
        let mut job = objects::shell_job(&outsider.namespace, name, &outsider.lab.tools_image, &[], "true");
        job["spec"]["suspend"] = json!(true);
        job["metadata"]["labels"] = json!({ names::MANAGED_BY_LABEL: manager });
        job["metadata"]["annotations"] =
            json!({ names::MAINTENANCE_REPOSITORY_ID: unique_id, names::BACKUP_REPOSITORY_ID: unique_id });
        outsider.create(&job).await?;
        forbidden(
            outsider
                .run(&format!(
                    "label job/{name} {}={}",
                    names::OP_LABEL,
                    names::OP_MAINTENANCE
                ))
                .await,
        )?;
    }
    Ok(())
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn forged_objects_neither_stop_hold_nor_mislead_another_repository() -> Result<()> {
    with("victim", async |victim, _| {
        let outsider = User::outsider(&victim.lab).await?;
        let watch = Watch::start(&victim.lab.client, &victim.namespace).await?;
        let first = victim.back_up("first", POLICY).await?.status.unwrap_or_default();
        let snapshot_id = first.snapshot.context("no snapshot")?.kopia_snapshot_id;
        let unique_id = first.resolved.and_then(|r| r.unique_id).context("no unique ID")?;

        let mut policy = objects::policy(&outsider.namespace, POLICY, REPOSITORY, DATA_PVC, None);
        policy["spec"]["repository"]["namespace"] = json!(victim.namespace);
        outsider.create(&policy).await?;
        forge_blockers(&outsider, &victim.namespace, &unique_id).await?;
        for name in ["a", "b", "c", "kept"] {
            forge_backup(&outsider, name, &snapshot_id).await?;
        }
        outsider
            .run("wait job a b c kept --for=condition=Complete --timeout=2m")
            .await?;
        // The operator polls for Leases every 10 seconds.
        tokio::time::sleep(std::time::Duration::from_secs(12)).await;
        victim.back_up("second", POLICY).await?;
        for forged in victim
            .lab
            .api::<Snapshot>(&outsider.namespace)
            .list(&Default::default())
            .await?
        {
            let status = forged.status.context("not reconciled")?;
            ensure!(status.snapshot.is_none(), "{status:?}");
        }

        outsider.run("delete kopiasnap a b c --wait=false").await?;
        victim.delete("first").await?;
        victim.left(&["second"]).await?;
        ensure!(victim.count().await? == 1);
        ensure!(watch.all().iter().map(|batch| batch.members.len()).sum::<usize>() == 1);
        let status = victim.repository_ready().await?.status.unwrap_or_default();
        ensure!(!conditions::is_true(
            &status.conditions,
            conditions::MASS_DELETION_HELD
        ));
        outsider.end().await
    })
    .await
}
