//! Tests that a tenant at its quota limit can help itself despite the recycle bin, and compares its usage with the
//! snapshots and bytes in the repository.

use anyhow::{Context, Result, ensure};
use holdfast_api::{conditions, names};
use holdfast_e2e::cozystack::Tenant;
use holdfast_e2e::scenario::{DATA_PVC, POLICY, REPOSITORY, Scenario, VAULT_PVC, shell};
use holdfast_e2e::wait::eventually;
use holdfast_e2e::{Lab, count, objects, pods};
use holdfast_quota_core::amount;
use serde_json::json;

/// A namespace with a limit of 10Mi and the default recycle bin.
struct Limited {
    scenario: Scenario,
    tenant: Tenant,
}

impl Limited {
    async fn new(name: &str) -> Result<Self> {
        let lab = Lab::for_test().await?;
        let scenario = Scenario::with_protection(&lab, name, json!({})).await?;
        let tenant = Tenant::limit(
            &lab,
            scenario.namespace.clone(),
            json!({ names::QUOTA_SIZE: "10Mi" }),
        )
        .await?;
        Ok(Self { scenario, tenant })
    }

    /// Replaces a file with data that can be neither compressed nor deduplicated.
    async fn write(&self, file: &str, mebibytes: u32) -> Result<()> {
        let Scenario { lab, namespace } = &self.scenario;
        let script = format!("head -c {} /dev/urandom > {file}", mebibytes << 20);
        pods::run_on_pvc(lab, namespace, DATA_PVC, &script)
            .await
            .map(drop)
    }

    /// Runs the plugin, and returns its output and warnings.
    async fn plugin(&self, arguments: &str) -> Result<String> {
        let Scenario { lab, namespace } = &self.scenario;
        let command = format!("kubectl-holdfast {arguments} -n {namespace} 2>&1");
        shell(lab, &command, crate::cli::plugin()?.parent()).await
    }

    /// Checks what the repository contains, and that a scan brings the usage within 10 % of its bytes.
    async fn assert_stored(&self, snapshots: u64, mebibytes: i64) -> Result<()> {
        let Scenario { lab, namespace } = &self.scenario;
        assert_eq!(self.scenario.count().await?, snapshots);
        let size =
            pods::run_on_pvc(lab, namespace, VAULT_PVC, "find . -type f -exec cat {} + | wc -c").await?;
        let stored: i64 = size.trim().parse()?;
        assert_eq!(stored >> 20, mebibytes);
        count::scan(lab, namespace, REPOSITORY).await?;
        eventually("the usage to match the repository", || async {
            let used = self.tenant.used().await?;
            let charged = amount::units(used.get(names::QUOTA_SIZE).context("no usage")?)?;
            ensure!(
                (charged - stored).abs() < stored / 10,
                "{charged} bytes charged, {stored} stored"
            );
            Ok(())
        })
        .await
    }
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn tenant_over_its_limit_gets_a_backup_by_deleting_snapshots() -> Result<()> {
    let limited = Limited::new("self-help").await?;
    let scenario = &limited.scenario;
    let Scenario { lab, namespace } = scenario;
    limited.write("file", 2).await?;
    scenario.back_up("small", POLICY).await?;
    limited.write("mistake", 10).await?;
    scenario.back_up("large", POLICY).await?;
    limited.assert_stored(2, 12).await?;

    limited.write("mistake", 0).await?;
    let output = limited
        .plugin(&format!("backup {POLICY} --name next --wait=false"))
        .await?;
    ensure!(output.contains("of 10.0 MiB of its quota"), "{output}");
    scenario
        .snapshot_condition("next", conditions::READY, |ready| ready.reason == "QuotaExceeded")
        .await?;
    scenario.delete("large").await?;
    scenario.succeeded("next").await?;

    // The bin now holds the source's last backup, which cannot expire before another one succeeds.
    scenario.delete("small").await?;
    scenario.delete("next").await?;
    scenario.binned(3).await?;
    scenario.back_up("after-all", POLICY).await?;

    // The same files under another policy name are stored and charged once.
    lab.create(objects::policy(namespace, "renamed", REPOSITORY, DATA_PVC, None))
        .await?;
    scenario.back_up("renamed", "renamed").await?;
    limited.assert_stored(5, 12).await?;
    limited.scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn policy_whose_retention_fits_is_not_blocked_by_its_binned_prunes() -> Result<()> {
    let limited = Limited::new("binned-prunes").await?;
    let scenario = &limited.scenario;
    scenario.set_retention(json!({ "keepLatest": 2 })).await?;
    for n in 1..=5 {
        limited.write("file", 3).await?;
        scenario.back_up(&format!("backup-{n}"), POLICY).await?;
    }
    scenario.binned(3).await?;
    limited.assert_stored(5, 15).await?;

    scenario
        .lab
        .create(objects::pvc(&scenario.namespace, "more"))
        .await?;
    let output = limited.plugin("protect more --dry-run=server").await?;
    ensure!(output.contains("can add 1.0 GiB"), "{output}");
    limited.scenario.end().await
}
