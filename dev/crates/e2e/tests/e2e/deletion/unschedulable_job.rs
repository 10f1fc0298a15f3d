//! Tests that an unschedulable delete Job is replaced after the start timeout, and blocks backups no longer
//! than that. On restic, backups are not blocked at all.

use super::with;
use anyhow::{Context, Result};
use holdfast_api::{conditions, names};
use holdfast_e2e::jobs::Watch;
use holdfast_e2e::movers::Movers;
use holdfast_e2e::scenario::POLICY;
use holdfast_e2e::{Poll, Scenario, TIMEOUT, objects, until};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, ListParams};
use std::time::Duration;

/// More CPU than any node has.
const UNSCHEDULABLE_CPU: &str = "100000";

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn unschedulable_delete_job_is_replaced() -> Result<()> {
    with("unschedulable", None, async |scenario, watch| {
        let ns = &scenario.namespace;
        let timeout = scenario.lab.timers.delete_start_timeout;
        let movers = Movers::start(&scenario.lab.client, ns).await?;
        scenario.back_up("doomed", POLICY).await?;
        scenario.cpu_of_new_containers(Some(UNSCHEDULABLE_CPU)).await?;
        scenario.delete("doomed").await?;
        let pods: Api<Pod> = scenario.lab.api(ns);
        until("the delete Job's pod to be unschedulable", TIMEOUT, || async {
            let all = pods.list(&ListParams::default()).await?.items;
            let unschedulable = all.iter().any(|pod| {
                let conditions = pod.status.as_ref().and_then(|s| s.conditions.as_deref());
                let mut conditions = conditions.unwrap_or_default().iter();
                conditions.any(|c| c.reason.as_deref() == Some("Unschedulable"))
            });
            let jobs = watch.all().len();
            Ok(if unschedulable && jobs == 1 {
                Poll::Ready(())
            } else {
                Poll::Pending(format!("{jobs} Jobs, {} pods", all.len()))
            })
        })
        .await?;
        let stuck = watch.all()[0].created.context("creationTimestamp")?;
        scenario.cpu_of_new_containers(None).await?;

        if objects::deletes_need_exclusive_access() {
            backup_is_deferred(scenario, stuck).await?;
        } else {
            backup_runs_concurrently(scenario, watch).await?;
        }

        scenario.gone_within("doomed", timeout + TIMEOUT).await?;
        watch.wait_idle().await?;
        let jobs = watch.all();
        assert_eq!(jobs.len(), 2, "{jobs:?}");
        assert!(!jobs[0].succeeded && jobs[1].succeeded);
        let replaced = jobs[1].created.context("creationTimestamp")?;
        assert!(replaced.duration_since(stuck) >= SignedDuration::try_from(timeout)?);
        assert_eq!(watch.peak(), 1, "two delete Jobs overlapped");
        if objects::deletes_need_exclusive_access() {
            let deletions = movers.runs(names::OP_DELETE_BATCH);
            let backups = movers.runs(names::OP_BACKUP);
            let (Some(meanwhile), [second]) = (backups.iter().find(|b| b.job == "meanwhile"), &deletions[..])
            else {
                anyhow::bail!("{backups:?} and {deletions:?}");
            };
            assert!(
                meanwhile.to.is_some_and(|end| end <= second.from),
                "the next delete Job did not wait for the backup: {meanwhile:?} {second:?}"
            );
        }
        let events = scenario.event_messages(conditions::DELETION_JOBS_FAILING).await?;
        let [note] = &events[..] else {
            anyhow::bail!("{events:?}");
        };
        assert!(
            note.contains("the delete Job did not start in time") && note.contains("Unschedulable"),
            "{note}"
        );
        scenario
            .repository_condition(conditions::DELETION_JOBS_FAILING, |c| c.status == "False")
            .await?;
        assert_eq!(scenario.count().await?, 1);
        Ok(())
    })
    .await
}

/// The backup runs while the delete Job is pending.
async fn backup_runs_concurrently(scenario: &Scenario, watch: &Watch) -> Result<()> {
    scenario.back_up("meanwhile", POLICY).await?;
    assert!(
        watch.all()[0].is_alive(),
        "the delete Job ended before the backup"
    );
    Ok(())
}

/// The backup is deferred until the delete Job is withdrawn.
async fn backup_is_deferred(scenario: &Scenario, stuck: Timestamp) -> Result<()> {
    let ns = &scenario.namespace;
    let timeout = scenario.lab.timers.delete_start_timeout;
    scenario
        .lab
        .create(objects::snapshot(ns, "meanwhile", POLICY))
        .await?;
    let reported = scenario
        .snapshot_condition("meanwhile", conditions::READY, |c| c.reason == "RepositoryBusy")
        .await?;
    assert!(
        reported.message.contains("Waiting for backup deletion"),
        "{}",
        reported.message
    );
    scenario
        .succeeded_within("meanwhile", timeout + Duration::from_secs(420))
        .await?;
    let jobs: Api<Job> = scenario.lab.api(ns);
    let began = jobs.get("meanwhile").await?.metadata.creation_timestamp;
    let waited = began.context("creationTimestamp")?.0.duration_since(stuck);
    let promised = SignedDuration::try_from(timeout)?;
    // Timestamps are whole seconds, and deleting the Job takes time.
    let about = promised - SignedDuration::from_secs(2)..promised + SignedDuration::from_secs(90);
    assert!(about.contains(&waited), "the backup waited {waited:#}");
    Ok(())
}
