//! Tests that a tenant cannot destroy its own backup history without approval.

use super::{User, forbidden, with, with_protection};
use anyhow::{Result, ensure};
use holdfast_api::bin::Cause;
use holdfast_api::conditions::{self, EXPIRY_HELD, SOURCE_SHRANK};
use holdfast_api::{SnapshotPolicy, names};
use holdfast_e2e::scenario::{DATA_PVC, POLICY, REPOSITORY};
use holdfast_e2e::{Poll, Scenario, objects, pods, until};
use kube::ResourceExt;
use serde_json::json;
use std::time::Duration;

/// Waits until retention has processed the policy's spec and counts `active` Snapshots, and until the condition, if
/// given, is true. Returns the condition's message.
async fn policy_reports(scenario: &Scenario, active: i64, condition: Option<&str>) -> Result<String> {
    let api = scenario.lab.api::<SnapshotPolicy>(&scenario.namespace);
    let description = format!("{active} active Snapshots and the condition {condition:?}");
    until(&description, Duration::from_secs(120), || async {
        let policy = api.get(POLICY).await?;
        let status = policy.status.unwrap_or_default();
        ensure!(
            status.observed_generation == policy.metadata.generation
                && status.retention.as_ref().and_then(|r| r.active_snapshot_count) == Some(active)
                && condition.is_none_or(|kind| conditions::is_true(&status.conditions, kind)),
            "{status:?}"
        );
        let found = condition.and_then(|kind| conditions::get(&status.conditions, kind));
        Ok(Poll::Ready(found.map(|c| c.message.clone()).unwrap_or_default()))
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

async fn back_up(scenario: &Scenario, tenant: &User, name: &str) -> Result<()> {
    tenant
        .create(&objects::snapshot(&scenario.namespace, name, POLICY))
        .await?;
    scenario.succeeded(name).await.map(drop)
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn small_retention_edits_add_up_and_the_tenant_cannot_empty_the_bin() -> Result<()> {
    with_protection("edits", json!({ "threshold": 3 }), async |scenario, tenant| {
        let (_, members) = scenario.seeded("nightly", "Retain", 7).await?;
        scenario.backdate(&members).await?;
        for count in [5, 3, 1] {
            keep_latest(tenant, count).await?;
            policy_reports(scenario, count, None).await?;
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

        scenario.binned_where(6, |entry| entry.hold().is_some()).await?;
        stored(scenario, 7).await
    })
    .await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn flood_of_empty_backups_keeps_a_snapshot_with_data() -> Result<()> {
    with("empty", async |scenario, tenant| {
        scenario.seeded("nightly", "Retain", 4).await?;
        keep_latest(tenant, 4).await?;
        pods::run_on_pvc(&scenario.lab, &scenario.namespace, DATA_PVC, "rm -r ./*").await?;
        for n in 0..4 {
            back_up(scenario, tenant, &format!("empty-{n}")).await?;
        }
        let message = policy_reports(scenario, 5, Some(SOURCE_SHRANK)).await?;
        ensure!(message.contains("nightly"), "{message}");
        ensure!(scenario.event_messages(SOURCE_SHRANK).await?.len() == 1);
        stored(scenario, 5).await
    })
    .await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn days_displaced_by_a_flood_of_backups_get_the_whole_window() -> Result<()> {
    with_protection("flood", json!({}), async |scenario, tenant| {
        let (_, members) = scenario.seeded("nightly", "Retain", 4).await?;
        scenario.backdate(&members).await?;
        scenario.set_retention(json!({ "keepLatest": 4 })).await?;
        for n in 0..4 {
            back_up(scenario, tenant, &format!("flood-{n}")).await?;
        }
        for entry in scenario
            .binned_where(4, |entry| entry.spec.cause == Cause::Flood)
            .await?
        {
            let window = entry
                .spec
                .expires_at
                .duration_since(entry.spec.snapshot.deleted_at);
            ensure!(window.as_hours() == 7 * 24, "{entry:?}");
        }
        stored(scenario, 8).await
    })
    .await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn default_deletion_policy_keeps_the_data_of_manual_snapshots() -> Result<()> {
    with("retain", async |scenario, tenant| {
        let spec = json!({ "defaultDeletionPolicy": "Retain", "retention": { "keepLatest": 1 } });
        tenant
            .patch(&format!("snapshotpolicy/{POLICY}"), json!({ "spec": spec }))
            .await?;
        back_up(scenario, tenant, "pruned").await?;
        back_up(scenario, tenant, "deleted").await?;
        scenario.gone("pruned").await?;
        tenant.run("delete kopiasnap deleted --wait=false").await?;
        stored(scenario, 2).await?;
        // Retain cannot help if the repository's volume is deleted with the namespace.
        scenario
            .repository_condition(conditions::STORAGE_AT_RISK, |c| c.status == "True")
            .await?;
        Ok(())
    })
    .await
}
