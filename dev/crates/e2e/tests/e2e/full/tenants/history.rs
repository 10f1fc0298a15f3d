//! Tests that a tenant cannot destroy its own backup history without approval.

use super::{User, forbidden, with_protection};
use anyhow::{Result, ensure};
use holdfast_api::conditions::EXPIRY_HELD;
use holdfast_api::{DeletedSnapshot, SnapshotPolicy, names};
use holdfast_e2e::scenario::{POLICY, REPOSITORY};
use holdfast_e2e::{Scenario, eventually};
use kube::ResourceExt;
use serde_json::json;

/// Waits until retention has processed the policy's spec and counts `active` Snapshots.
async fn policy_reports(scenario: &Scenario, active: i64) -> Result<()> {
    let api = scenario.lab.api::<SnapshotPolicy>(&scenario.namespace);
    eventually(&format!("{active} active Snapshots"), || async {
        let policy = api.get(POLICY).await?;
        let status = policy.status.unwrap_or_default();
        ensure!(
            status.observed_generation == policy.metadata.generation
                && status.retention.as_ref().and_then(|r| r.active_snapshot_count) == Some(active),
            "{status:?}"
        );
        Ok(())
    })
    .await
}

/// Checks the number of snapshots in storage, once no deletion is pending.
async fn stored(scenario: &Scenario, count: u64) -> Result<()> {
    for snapshot in scenario.recorded().await? {
        if snapshot.metadata.deletion_timestamp.is_some() {
            scenario.gone(&snapshot.metadata.name.unwrap_or_default()).await?;
        }
    }
    ensure!(scenario.count().await? == count);
    Ok(())
}

async fn keep_latest(tenant: &User, count: i64) -> Result<String> {
    let patch = json!({ "spec": { "retention": { "keepLatest": count } } });
    tenant.patch(&format!("snapshotpolicy/{POLICY}"), patch).await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn small_retention_edits_add_up_and_the_tenant_cannot_empty_the_bin() -> Result<()> {
    with_protection("edits", json!({ "threshold": 3 }), async |scenario, tenant| {
        let (_, members) = scenario.seeded("nightly", "Retain", 7).await?;
        scenario.backdate(&members).await?;
        for count in [5, 3, 1] {
            keep_latest(tenant, count).await?;
            policy_reports(scenario, count).await?;
        }
        let entries = scenario.binned_where(6, |entry| entry.hold().is_some()).await?;
        scenario
            .repository_condition(EXPIRY_HELD, |c| c.status == "True")
            .await?;

        let entry = format!("delsnap/{}", entries[0].name_any());
        let repository = format!("kopiarepo/{REPOSITORY}");
        for command in [
            format!(
                "annotate {repository} {}=2999-01-01T00:00:00Z",
                names::ALLOW_MASS_DELETION
            ),
            format!("annotate {entry} {}=true", names::DELETE_NOW),
            format!(
                "annotate {entry} {}={}",
                names::UNDELETE,
                names::UNDELETE_BY_RETENTION
            ),
            format!("label {entry} a=b"),
            format!("delete {entry}"),
        ] {
            forbidden(tenant.run(&command).await)?;
        }
        let unheld = json!({ "status": { "hold": null } });
        forbidden(
            tenant
                .patch(&format!("{entry} --subresource=status"), unheld)
                .await,
        )?;
        let sooner = json!({ "spec": { "expiresAt": "2020-01-01T00:00:00Z" } });
        ensure!(
            tenant.patch(&entry, sooner).await.is_err(),
            "the tenant changed the expiry"
        );
        let outsider = User::outsider(&scenario.lab).await?;
        ensure!(outsider.run("get delsnap -o name").await?.is_empty());
        forbidden(outsider.run("get delsnap -A").await)?;
        outsider.end().await?;

        // Four backups come back pinned. The other two stay held after a flap, although they are below the threshold.
        let mut oldest_first = entries;
        oldest_first.sort_by_key(DeletedSnapshot::ended_at);
        for entry in &oldest_first[..4] {
            let command = format!("annotate delsnap/{} {}=true", entry.name_any(), names::UNDELETE);
            tenant.run(&command).await?;
        }
        scenario.binned(2).await?;
        keep_latest(tenant, 7).await?;
        scenario.binned(0).await?;
        keep_latest(tenant, 1).await?;

        scenario.binned_where(2, |entry| entry.hold().is_some()).await?;
        stored(scenario, 7).await
    })
    .await
}
