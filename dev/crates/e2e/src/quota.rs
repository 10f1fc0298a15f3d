//! A tenant that takes real 1Mi backups under a quota of two backups. An end-to-end test runs these steps in
//! order, and each step checks its own result.

use crate::cozystack::Tenant;
use crate::scenario::{DATA_PVC, POLICY, REPOSITORY, SECRET, VAULT_PVC};
use crate::wait::TIMEOUT;
use crate::{Lab, Poll, Scenario, objects, pods, until};
use anyhow::{Context, Result, ensure};
use holdfast_api::ledger::ArtifactState;
use holdfast_api::{SnapshotSchedule, conditions, names};
use holdfast_quota_core::amount;
use kube::ResourceExt;
use serde_json::json;

const SCHEDULE: &str = "nightly";

/// A namespace with a quota, a repository and a policy with `keepLatest: 2`.
pub struct LimitedTenant {
    /// Access to the ResourceQuota and the Artifacts.
    pub tenant: Tenant,
    /// Access to the Snapshots and the repository.
    pub scenario: Scenario,
}

impl LimitedTenant {
    /// Creates the tenant and fills its quota with the backups `first` and `second`.
    pub async fn fill(lab: &Lab, name: &str) -> Result<Self> {
        let tenant = Tenant::new(
            lab,
            name,
            json!({ names::QUOTA_SIZE: "10Mi", names::QUOTA_COUNT: "2" }),
        )
        .await?;
        let ns = &tenant.namespace;
        let scenario = Scenario {
            lab: lab.clone(),
            namespace: ns.clone(),
        };
        for object in [
            objects::pvc(ns, VAULT_PVC),
            objects::pvc(ns, DATA_PVC),
            objects::secret(ns, SECRET, objects::PASSWORD),
            objects::repository(ns, REPOSITORY, VAULT_PVC, SECRET, None),
            objects::policy(ns, POLICY, REPOSITORY, DATA_PVC, Some(2)),
        ] {
            lab.create(object).await?;
        }
        pods::run_on_pvc(lab, ns, DATA_PVC, "head -c 1048576 /dev/urandom > file").await?;
        scenario.back_up("first", POLICY).await?;
        scenario.back_up("second", POLICY).await?;
        let limited = Self { tenant, scenario };
        limited.until_charged_once().await?;
        Ok(limited)
    }

    /// Takes a third backup at the limit, and waits until the prune of `first` has freed its quota.
    pub async fn rotate(&self) -> Result<()> {
        self.scenario.back_up("third", POLICY).await?;
        self.artifact(ArtifactState::Released).await?;
        self.until_charged_once().await
    }

    /// Deletes the Snapshot `second` but keeps its data. Returns the name of the Artifact, which stays charged.
    pub async fn orphan(&self) -> Result<String> {
        self.scenario.skip("second").await?;
        self.scenario.delete("second").await?;
        let artifact = self.artifact(ArtifactState::Retained).await?;
        self.until_charged_once().await?;
        Ok(artifact)
    }

    /// Schedules a backup that does not fit, and waits until the schedule's Ready condition names the limit.
    pub async fn exceed(&self) -> Result<()> {
        let Scenario { lab, namespace } = &self.scenario;
        lab.create(objects::schedule(namespace, SCHEDULE, POLICY, true, None))
            .await?;
        until("the schedule to report QuotaExceeded", TIMEOUT, || async {
            let status = lab
                .api::<SnapshotSchedule>(namespace)
                .get(SCHEDULE)
                .await?
                .status
                .unwrap_or_default();
            Ok(match conditions::get(&status.conditions, conditions::READY) {
                // The reason is from the policy's status, and the limit from the Snapshot's.
                Some(ready)
                    if ready.reason == "QuotaExceeded" && ready.message.contains("allows 2 backups") =>
                {
                    Poll::Ready(())
                }
                other => Poll::Pending(format!("{other:?}")),
            })
        })
        .await?;
        let stored = self.scenario.count().await?;
        ensure!(
            stored == 2,
            "2 snapshots are charged, but the repository has {stored}"
        );
        Ok(())
    }

    /// After the orphaned data was written off, waits until the scheduled backup has succeeded and is charged.
    pub async fn resume(&self) -> Result<()> {
        let snapshots = self.scenario.snapshots().await?;
        let scheduled = snapshots
            .iter()
            .find(|s| s.labels().contains_key(names::SCHEDULE_LABEL));
        self.scenario
            .succeeded(&scheduled.context("the schedule has no Snapshot")?.name_any())
            .await?;
        self.until_charged_once().await
    }

    /// Waits until two snapshots count, and their 1Mi of unchanged data is charged once.
    async fn until_charged_once(&self) -> Result<()> {
        self.until_charged(2, 1).await
    }

    /// Waits until `count` snapshots are charged `mebibytes`, within 10 %.
    pub async fn until_charged(&self, count: i64, mebibytes: i64) -> Result<()> {
        let (what, least) = (
            format!("{count} snapshots to be charged about {mebibytes}Mi"),
            mebibytes << 20,
        );
        until(&what, TIMEOUT, || async {
            let used = self.tenant.used().await?;
            let units = |key: &str| amount::units(used.get(key)?).ok();
            let size_fits =
                units(names::QUOTA_SIZE).is_some_and(|bytes| (least..least * 11 / 10).contains(&bytes));
            Ok(if size_fits && units(names::QUOTA_COUNT) == Some(count) {
                Poll::Ready(())
            } else {
                Poll::Pending(format!("{used:?}"))
            })
        })
        .await
    }

    async fn artifact(&self, state: ArtifactState) -> Result<String> {
        until(&format!("a {state:?} Artifact"), TIMEOUT, || async {
            let all = self.tenant.records().await?;
            let found = all
                .iter()
                .find(|a| a.status.as_ref().is_some_and(|s| s.state == state));
            Ok(found.map_or_else(
                || Poll::Pending(format!("{all:?}")),
                |a| Poll::Ready(a.name_any()),
            ))
        })
        .await
    }
}
