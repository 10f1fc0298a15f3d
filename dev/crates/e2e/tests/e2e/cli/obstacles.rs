//! Tests backups in a namespace whose ResourceQuota keeps their pods from starting, and the report of a failed hook.

use std::time::Duration;

use anyhow::Result;
use holdfast_e2e::scenario::Scenario;
use holdfast_e2e::{Lab, Poll, objects, until};
use kube::ResourceExt as _;
use serde_json::json;

use super::User;

fn init() -> String {
    format!("init pvc://vault --engine {:?} --timeout 5m", objects::engine())
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn remedy_for_a_quota_on_limits_works_when_pasted() -> Result<()> {
    let scenario = Scenario::bare(&Lab::for_test().await?, "limits").await?;
    let hard = "requests.cpu=1,requests.memory=1Gi,limits.cpu=1,limits.memory=1536Mi";
    scenario
        .kubectl(&format!("create quota compute --hard={hard}"))
        .await?;
    let user = User::new(&scenario)?;
    user.follow_remedy(&scenario, &init(), "moverDefaults.resources")
        .await?;
    user.expect(&init(), 0, "is ready").await?;
    user.expect("protect data --schedule @yearly --timeout 5m", 0, "succeeded")
        .await?;
    scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn scheduled_backup_runs_once_its_pod_has_room() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::bare(&lab, "room").await?;
    let ns = &scenario.namespace;
    let user = User::new(&scenario)?;
    user.expect(&init(), 0, "is ready").await?;
    scenario.kubectl("create quota full --hard=pods=0").await?;
    lab.create(objects::policy(ns, "data", "backups", "data", None))
        .await?;
    lab.create(objects::schedule(ns, "data", "data", true, None))
        .await?;
    let name = until("the first attempt to fail", Duration::from_secs(420), || async {
        let all = scenario.snapshots().await?;
        let retried = all
            .iter()
            .find(|snapshot| snapshot.status.iter().any(|status| status.interrupted.is_some()));
        Ok(retried.map_or(Poll::Pending("no retry yet".into()), |snapshot| {
            Poll::Ready(snapshot.name_any())
        }))
    })
    .await?;
    user.expect("doctor", 6, "(PodNotStarted)").await?;
    scenario.kubectl("delete quota full").await?;
    scenario.succeeded(&name).await?;
    assert_eq!(scenario.snapshots().await?.len(), 1);
    scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn failed_hook_is_one_error_with_its_output() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::bare(&lab, "hook").await?;
    let ns = &scenario.namespace;
    lab.create(objects::idle_deployment(ns, "db", &lab.tools_image, "data"))
        .await?;
    let user = User::new(&scenario)?;
    user.expect(&init(), 0, "is ready").await?;
    scenario
        .kubectl("rollout status deployment/db --timeout=5m")
        .await?;
    let mut policy = objects::policy(ns, "db", "backups", "data", None);
    let hook = json!({ "podSelector": {}, "command": ["sh", "-c", "seq 99999; echo locked; exit 3"] });
    policy["spec"]["hooks"] = json!({ "beforeSnapshot": [{ "workloadExec": hook }] });
    lab.create(policy).await?;
    user.expect("backup db --timeout 5m", 1, "locked").await?;
    user.expect("logs db", 0, "locked").await?;
    let report = user.expect("doctor", 6, "HookFailed").await?;
    assert_eq!(report.matches("locked").count(), 1, "{report}");
    scenario.end().await
}
