//! Tests what the plugin reports about a backup that reaches its time limit, and about a frozen mover.

use super::User;
use anyhow::{Context as _, Result};
use holdfast_e2e::scenario::{DATA_PVC, POLICY, Scenario};
use holdfast_e2e::{Lab, Poll, eventually, kill, pods, until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use std::time::Duration;

/// A policy whose backup takes more than a minute on any machine.
async fn slow_backups(name: &str) -> Result<Scenario> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_repository(&lab, name, None).await?;
    scenario.limit_uploads(1 << 18).await?;
    let fill = "head -c 33554432 /dev/urandom > large";
    pods::run_on_pvc(&lab, &scenario.namespace, DATA_PVC, fill).await?;
    Ok(scenario)
}

#[tokio::test]
#[ignore = "slow, needs cluster, kopia"]
async fn time_limit_of_a_policy_is_obeyed_and_named() -> Result<()> {
    let scenario = slow_backups("deadline").await?;
    let patch = json!({ "spec": { "failurePolicy": { "activeDeadlineSeconds": 20 } } });
    scenario
        .kubectl(&format!("patch kopiasp {POLICY} --type=merge -p '{patch}'"))
        .await?;
    let user = User::new(&scenario)?;
    user.expect("backup data --timeout 5m", 1, "activeDeadlineSeconds of 20 s")
        .await?;
    user.expect("doctor", 6, "# raise spec.failurePolicy.activeDeadlineSeconds")
        .await?;
    scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster, local-cluster, kopia"]
async fn frozen_mover_is_reported_and_finishes_once_it_continues() -> Result<()> {
    let scenario = slow_backups("frozen").await?;
    let user = User::new(&scenario)?;
    user.expect("backup data --wait=false", 0, "").await?;
    let mover = eventually("the mover to pass its readiness probe", || async {
        let ready = "{.items[*].status.containerStatuses[?(@.ready==true)].containerID}";
        let container = scenario
            .kubectl(&format!("get pods -o jsonpath='{ready}'"))
            .await?;
        let id = container.trim().rsplit('/').next().unwrap_or_default();
        let process = kill::process_of(id, "holdfast-mover").and_then(Pid::from_raw);
        process.context("no mover is ready")
    })
    .await?;
    kill_process(mover, Signal::STOP)?;
    let reported = until("the mover to be reported", Duration::from_secs(420), || async {
        let status = scenario
            .kubectl("get kopiasnap -o jsonpath='{.items[*].status}'")
            .await?;
        Ok(if status.contains("JobNotResponding") {
            Poll::Ready(())
        } else {
            Poll::Pending(status)
        })
    })
    .await;
    let diagnosed = user.expect("doctor", 6, "JobNotResponding").await;
    kill_process(mover, Signal::CONT)?;
    reported.and(diagnosed)?;
    scenario
        .kubectl("wait kopiasnap --all --for=condition=Ready --timeout=5m")
        .await?;
    scenario.end().await
}
