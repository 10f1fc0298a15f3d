//! Tests that a tenant cannot destroy its own backup history without approval.

use super::{User, forbidden, with};
use anyhow::{Context, Result, ensure};
use holdfast_api::conditions::{self, MASS_PRUNE_HELD, SOURCE_SHRANK};
use holdfast_api::{SnapshotPolicy, names};
use holdfast_e2e::scenario::{DATA_PVC, POLICY, REPOSITORY};
use holdfast_e2e::seed::Member;
use holdfast_e2e::{Poll, Scenario, objects, pods, until};
use jiff::{SignedDuration, Timestamp};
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

async fn delete(tenant: &User, members: &[Member]) -> Result<String> {
    let names: Vec<_> = members.iter().map(|member| member.name.as_str()).collect();
    tenant
        .run(&format!("delete kopiasnap --wait=false {}", names.join(" ")))
        .await
}

/// Dates each Snapshot on a different past day.
async fn backdate(scenario: &Scenario, members: &[Member]) -> Result<()> {
    let admin = User::admin(&scenario.lab, &scenario.namespace);
    for (member, days) in members.iter().zip(2..) {
        let ended = Timestamp::now() - SignedDuration::from_hours(24 * days);
        let target = format!("kopiasnap/{} --subresource=status", member.name);
        admin
            .patch(&target, json!({ "status": { "timing": { "endTime": ended } } }))
            .await?;
    }
    Ok(())
}

#[tokio::test]
async fn small_edits_relabelling_and_recreating_the_policy_are_held() -> Result<()> {
    with("edits", async |scenario, tenant| {
        scenario.seeded("nightly", "Retain", 7).await?;
        policy_reports(scenario, 7, None).await?;
        for count in [5, 3, 1] {
            keep_latest(tenant, count).await?;
            policy_reports(scenario, 5, (count < 5).then_some(MASS_PRUNE_HELD)).await?;
        }
        stored(scenario, 5).await?;

        let label = format!("label kopiasnap --all --overwrite {}", names::ORIGIN_LABEL);
        tenant.run(&format!("{label}=discovered")).await?;
        policy_reports(scenario, 0, None).await?;
        // The hidden Snapshots outlive the policy, and its status is lost.
        tenant
            .run(&format!("delete snapshotpolicy/{POLICY} --timeout=2m"))
            .await?;
        tenant
            .create(&objects::policy(
                &scenario.namespace,
                POLICY,
                REPOSITORY,
                DATA_PVC,
                Some(1),
            ))
            .await?;
        tenant.run(&format!("{label}-")).await?;
        policy_reports(scenario, 5, Some(MASS_PRUNE_HELD)).await?;
        back_up(scenario, tenant, "during-hold").await?;
        let message = policy_reports(scenario, 6, Some(MASS_PRUNE_HELD)).await?;
        stored(scenario, 6).await?;

        let command = message
            .split_once("kubectl ")
            .and_then(|(_, rest)| rest.split_once(" --overwrite"));
        let (approve, _) = command.context("the condition has no command")?;
        forbidden(tenant.run(approve).await)?;
        let approver = User::with_role(&scenario.lab, &scenario.namespace, "holdfast-approver").await?;
        approver.run(approve).await?;
        scenario.left(&["during-hold"]).await?;
        stored(scenario, 1).await
    })
    .await
}

#[tokio::test]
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
async fn flood_of_backups_cannot_displace_past_days() -> Result<()> {
    with("flood", async |scenario, tenant| {
        let (_, members) = scenario.seeded("nightly", "Retain", 4).await?;
        backdate(scenario, &members).await?;
        keep_latest(tenant, 4).await?;
        for (n, active) in [4, 4, 5].into_iter().enumerate() {
            back_up(scenario, tenant, &format!("flood-{n}")).await?;
            policy_reports(scenario, active, (active > 4).then_some(MASS_PRUNE_HELD)).await?;
        }
        stored(scenario, 5).await
    })
    .await
}

#[tokio::test]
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

#[tokio::test]
async fn minimum_age_and_sliding_window_stop_a_trickle() -> Result<()> {
    with("trickle", async |scenario, tenant| {
        let (_, members) = scenario.seeded("nightly", "Retain", 7).await?;
        let (old, young) = members.split_at(4);
        backdate(scenario, old).await?;
        let approver = User::with_role(&scenario.lab, &scenario.namespace, "holdfast-approver").await?;
        let protection =
            json!({ "minimumAge": "24h", "slidingWindow": { "duration": "24h", "threshold": 3 } });
        let repository = format!("kopiarepo/{REPOSITORY}");
        approver
            .patch(
                &repository,
                json!({ "spec": { "deletionProtection": protection } }),
            )
            .await?;
        forbidden(
            tenant
                .patch(&repository, json!({ "spec": { "deletionProtection": null } }))
                .await,
        )?;

        delete(tenant, young).await?;
        delete(tenant, &old[..2]).await?;
        scenario.gone(&old[1].name).await?;
        delete(tenant, &old[2..]).await?;
        scenario.held(&old[2..]).await?;
        ensure!(scenario.count().await? == 5);

        let approve = format!(
            "annotate {repository} {}=2999-01-01T00:00:00Z",
            names::ALLOW_MASS_DELETION
        );
        forbidden(tenant.run(&approve).await)?;
        approver.run(&approve).await?;
        let names: Vec<_> = young.iter().map(|member| member.name.as_str()).collect();
        scenario.left(&names).await?;
        scenario
            .snapshot_condition(names[0], conditions::DELETION_BLOCKED, |c| {
                c.reason == "MinimumAge"
            })
            .await?;
        ensure!(scenario.count().await? == 3);
        Ok(())
    })
    .await
}
