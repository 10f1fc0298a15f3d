//! Tests deleting a Snapshot while its backup Job runs: the Job is stopped, and any snapshot it wrote is
//! either deleted or discovered by a catalog scan.

use super::with;
use anyhow::{Context, Result};
use holdfast_api::names;
use holdfast_api::repository::Engine;
use holdfast_e2e::scenario::{DATA_PVC, POLICY, Scenario, suffix};
use holdfast_e2e::{Poll, TIMEOUT, objects, pods, until, until_every};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, ListParams};
use std::time::Duration;

/// The backup Job of a Snapshot once a container of it runs.
async fn wait_running(scenario: &Scenario, uid: &str) -> Result<Job> {
    let jobs: Api<Job> = scenario.lab.api(&scenario.namespace);
    let pods: Api<Pod> = scenario.lab.api(&scenario.namespace);
    let selector = ListParams::default().labels(&format!("{}={uid}", names::OWNER_UID_LABEL));
    until("the mover to run", TIMEOUT, || async {
        let found = jobs.list(&selector).await?.items.into_iter().next();
        let phases: Vec<String> = pods
            .list(&selector)
            .await?
            .items
            .into_iter()
            .filter_map(|p| p.status?.phase)
            .collect();
        Ok(match found {
            Some(job) if phases.iter().any(|p| p == "Running") => Poll::Ready(job),
            Some(_) | None => Poll::Pending(format!("{phases:?}")),
        })
    })
    .await
}

/// Runs a script with the source PVC mounted.
async fn in_data(scenario: &Scenario, script: &str) -> Result<()> {
    let ns = &scenario.namespace;
    let image = &scenario.lab.tools_image;
    let job = objects::shell_job(
        ns,
        &format!("data-{}", suffix()),
        image,
        &[DATA_PVC.to_owned()],
        script,
    );
    pods::run(&scenario.lab, job, TIMEOUT).await?;
    Ok(())
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn deletion_stops_a_running_backup() -> Result<()> {
    with("stops-a-run", None, async |scenario, watch| {
        let ns = &scenario.namespace;
        // The backup must not finish. Restic reads the 1 TiB hole, and Kopia needs 25 minutes to upload the random data.
        if objects::engine() == Engine::Kopia {
            scenario.limit_uploads(1 << 15).await?;
        }
        let large_file = format!("/volumes/{DATA_PVC}/much");
        in_data(
            scenario,
            &format!(
                "head -c 50000000 /dev/urandom > {large_file} && \
                 dd if=/dev/zero of={large_file} bs=1M seek=1048576 count=1"
            ),
        )
        .await?;
        scenario.lab.create(objects::snapshot(ns, "long", POLICY)).await?;
        let created = scenario.snapshot("long").await?.context("not found")?;
        let job = wait_running(scenario, &created.metadata.uid.unwrap_or_default()).await?;
        scenario.delete("long").await?;
        scenario.gone("long").await?;
        let pods: Api<Pod> = scenario.lab.api(ns);
        let name = job.metadata.name.unwrap_or_default();
        let job_selector = ListParams::default().labels(&format!("batch.kubernetes.io/job-name={name}"));
        let running = pods
            .list(&job_selector)
            .await?
            .items
            .into_iter()
            .any(|p| p.status.and_then(|s| s.phase).as_deref() == Some("Running"));
        assert!(!running, "the Snapshot was removed while its mover was running");
        assert!(watch.all().is_empty(), "there was nothing to delete");
        assert_eq!(scenario.count().await?, 0);
        // The repository is still usable.
        in_data(scenario, &format!("rm {large_file}")).await?;
        scenario.back_up("next", POLICY).await?;
        assert_eq!(scenario.count().await?, 1);
        Ok(())
    })
    .await
}

/// The operator reads the Job's result before deciding, so the data is deleted too.
#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn deletion_right_after_backup_deletes_the_data() -> Result<()> {
    with("ends-a-run", None, async |scenario, watch| {
        let ns = &scenario.namespace;
        scenario
            .lab
            .create(objects::snapshot(ns, "short", POLICY))
            .await?;
        let created = scenario.snapshot("short").await?.context("not found")?;
        let uid = created.metadata.uid.unwrap_or_default();
        let api: Api<Pod> = scenario.lab.api(ns);
        let selector = ListParams::default().labels(&format!("{}={uid}", names::OWNER_UID_LABEL));
        let interval = Duration::from_millis(20);
        until_every(interval, "the mover's end", TIMEOUT, || async {
            let all = api.list(&selector).await?.items;
            let ended = all.iter().any(|p| !pods::message(p).is_empty());
            Ok(if ended {
                Poll::Ready(())
            } else {
                Poll::Pending(format!("{} pods", all.len()))
            })
        })
        .await?;
        scenario.delete("short").await?;
        scenario.gone("short").await?;
        assert_eq!(scenario.count().await?, 0);
        let jobs = watch.all();
        assert_eq!(jobs.len(), 1, "recorded, so it had to be deleted");
        assert!(jobs[0].members.contains(&uid));
        Ok(())
    })
    .await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn deletion_at_any_time_leaves_no_untracked_snapshot() -> Result<()> {
    with("stops-runs", None, async |scenario, _| {
        for (n, pause) in [0, 500, 1000, 1500, 2000, 3000].into_iter().enumerate() {
            let name = format!("run-{n}");
            scenario
                .lab
                .create(objects::snapshot(&scenario.namespace, &name, POLICY))
                .await?;
            tokio::time::sleep(Duration::from_millis(pause)).await;
            scenario.delete(&name).await?;
        }
        scenario.left(&[]).await?;
        // Snapshots committed by a stopped mover must be discovered.
        let stayed = scenario.count().await?;
        until("the remaining snapshots to be discovered", TIMEOUT, || async {
            let entries = scenario.snapshots().await?.len() as u64;
            Ok(if entries == stayed {
                Poll::Ready(())
            } else {
                Poll::Pending(format!("{entries} of {stayed}"))
            })
        })
        .await
    })
    .await
}
