//! Tests how delete Jobs and backups share a repository (`docs/design/deletion.md#repository-lock`).
//!
//! On kopia a delete Job needs exclusive access: it waits for running backups, while pending backups are
//! suspended and new ones deferred. On restic both run concurrently.

use super::with;
use anyhow::{Context, Result, ensure};
use holdfast_api::snapshot::{Snapshot, SnapshotPhase};
use holdfast_api::{conditions, names};
use holdfast_e2e::deletions::uids;
use holdfast_e2e::jobs::Watch;
use holdfast_e2e::movers::{MoverRun, Movers};
use holdfast_e2e::scenario::{DATA_PVC, POLICY, Scenario, suffix};
use holdfast_e2e::{Poll, TIMEOUT, objects, pods, until};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, ListParams};
use std::time::Duration;

/// More CPU than any node has.
const UNSCHEDULABLE_CPU: &str = "100000";
/// Timeout for CPU-throttled containers.
const THROTTLED_TIMEOUT: Duration = Duration::from_secs(420);

/// A CPU limit that lets a container start but makes a backup outlast the batch window.
fn throttled_cpu() -> &'static str {
    if objects::deletes_need_exclusive_access() {
        "50m"
    } else {
        "150m"
    }
}

/// Creates a manual Snapshot and returns its UID.
async fn create_snapshot(scenario: &Scenario, name: &str) -> Result<String> {
    let object = objects::snapshot(&scenario.namespace, name, POLICY);
    let created = scenario.lab.create(object).await?;
    created.metadata.uid.context("it has no UID")
}

/// Waits until a pod of the Snapshot satisfies the predicate.
async fn pod_of(scenario: &Scenario, uid: &str, what: &str, predicate: impl Fn(&Pod) -> bool) -> Result<()> {
    let api: Api<Pod> = scenario.lab.api(&scenario.namespace);
    let selector = ListParams::default().labels(&format!("{}={uid}", names::OWNER_UID_LABEL));
    until(what, TIMEOUT, || async {
        let all = api.list(&selector).await?.items;
        let phases: Vec<_> = all
            .iter()
            .filter_map(|p| p.status.as_ref()?.phase.clone())
            .collect();
        Ok(if all.iter().any(&predicate) {
            Poll::Ready(())
        } else {
            Poll::Pending(format!("{phases:?}"))
        })
    })
    .await
}

fn is_running(pod: &Pod) -> bool {
    pod.status.as_ref().and_then(|s| s.phase.as_deref()) == Some("Running")
}

fn is_unschedulable(pod: &Pod) -> bool {
    let conditions = pod.status.as_ref().and_then(|s| s.conditions.as_deref());
    let mut conditions = conditions.unwrap_or_default().iter();
    conditions.any(|c| c.reason.as_deref() == Some("Unschedulable"))
}

/// The backup Jobs of a Snapshot.
async fn jobs_of(scenario: &Scenario, uid: &str) -> Result<Vec<Job>> {
    let api: Api<Job> = scenario.lab.api(&scenario.namespace);
    let selector = ListParams::default().labels(&format!("{}={uid}", names::OWNER_UID_LABEL));
    Ok(api.list(&selector).await?.items)
}

/// Writes the output of `command` to a file on the source PVC.
async fn more_data(scenario: &Scenario, command: &str) -> Result<()> {
    let ns = &scenario.namespace;
    let image = &scenario.lab.tools_image;
    let script = format!("{command} > /volumes/{DATA_PVC}/more");
    let job = objects::shell_job(
        ns,
        &format!("more-{}", suffix()),
        image,
        &[DATA_PVC.to_owned()],
        &script,
    );
    pods::run(&scenario.lab, job, TIMEOUT).await?;
    Ok(())
}

/// Starts a backup that takes a while, and returns once its container runs.
async fn long_backup(scenario: &Scenario) -> Result<()> {
    scenario.cpu_of_new_containers(Some(throttled_cpu())).await?;
    let long = create_snapshot(scenario, "long").await?;
    pod_of(scenario, &long, "the long backup to run", is_running).await
}

/// Waits until the delete Job has a pod, whose resources are then fixed.
async fn first_batch(watch: &Watch, limit: Duration) -> Result<()> {
    until("the delete Job to have a pod", limit, || async {
        let all = watch.all();
        Ok(if all.iter().any(|batch| batch.started) {
            Poll::Ready(())
        } else {
            Poll::Pending(format!("{} Jobs", all.len()))
        })
    })
    .await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn delete_job_excludes_backups_only_if_the_engine_requires_it() -> Result<()> {
    with("turns", None, async |scenario, watch| {
        let (_, to_delete) = scenario.seeded("nightly", "Retain", 3).await?;
        let movers = Movers::start(&scenario.lab.client, &scenario.namespace).await?;
        if !objects::deletes_need_exclusive_access() {
            return assert_concurrent(scenario, watch, &movers, &to_delete).await;
        }
        // The upload takes about a minute.
        scenario.limit_uploads(800_000).await?;
        more_data(scenario, "head -c 50000000 /dev/urandom").await?;
        scenario.cpu_of_new_containers(Some(UNSCHEDULABLE_CPU)).await?;
        let queued = create_snapshot(scenario, "queued").await?;
        pod_of(scenario, &queued, "the pod to be unschedulable", is_unschedulable).await?;
        long_backup(scenario).await?;

        // The running backup finishes first.
        scenario.delete_each(&to_delete).await?;
        for member in &to_delete {
            scenario
                .snapshot_condition(&member.name, conditions::DELETION_BLOCKED, |c| {
                    c.reason == "RepositoryBusy" && c.message.contains("waiting for running backups")
                })
                .await?;
        }
        ensure!(watch.all().is_empty(), "a delete Job did not wait for the backup");
        first_batch(watch, THROTTLED_TIMEOUT).await?;
        scenario.cpu_of_new_containers(None).await?;
        let long = scenario.snapshot("long").await?.context("not found")?;
        ensure!(
            phase(&long) == Some(SnapshotPhase::Succeeded),
            "a delete Job began while the backup is {:?}",
            phase(&long)
        );

        // Other backups wait and report why.
        let late = create_snapshot(scenario, "late").await?;
        let reported = held_back(scenario, "late").await?;
        assert!(reported.contains("Waiting for backup deletion"), "{reported}");
        let reported = held_back(scenario, "queued").await?;
        assert!(reported.contains("is suspended"), "{reported}");
        let suspended = jobs_of(scenario, &queued).await?;
        let [job] = &suspended[..] else {
            anyhow::bail!("{} Jobs of the Snapshot queued", suspended.len());
        };
        let at = job
            .metadata
            .annotations
            .as_ref()
            .and_then(|a| a.get(names::SUSPENDED_AT));
        assert!(
            job.spec.as_ref().and_then(|s| s.suspend) == Some(true) && at.is_some(),
            "{job:?}"
        );
        let none = jobs_of(scenario, &late).await?;
        let batch = watch.all().remove(0);
        ensure!(
            batch.is_alive(),
            "the delete Job finished too early for this check"
        );
        assert!(
            none.is_empty(),
            "a backup started during the delete Job: {none:?}"
        );

        // The deletions finish and the backups resume.
        for member in &to_delete {
            scenario.gone_within(&member.name, THROTTLED_TIMEOUT).await?;
        }
        for name in ["queued", "late"] {
            scenario.succeeded(name).await?;
        }
        let batches = watch.all();
        let [batch] = &batches[..] else {
            anyhow::bail!("{batches:?}");
        };
        assert!(batch.succeeded && batch.members == uids(&to_delete), "{batch:?}");
        assert_eq!(scenario.count().await?, 3, "long, queued and late");
        let deletions = movers.runs(names::OP_DELETE_BATCH);
        let [deletion] = &deletions[..] else {
            anyhow::bail!("{deletions:?}");
        };
        let backups = movers.runs(names::OP_BACKUP);
        let order: Vec<&str> = backups.iter().map(|b| b.job.as_str()).collect();
        assert_eq!(order.first(), Some(&"long"), "{order:?}");
        assert_eq!(backups.len(), 3, "{backups:?}");
        assert_eq!(movers.backups_overlapping_deletions(), []);
        let after = |ran: &MoverRun| deletion.to.is_some_and(|end| end <= ran.from);
        assert!(backups[1..].iter().all(after), "{deletion:?} {backups:?}");

        let status = scenario.repository_ready().await?.status.unwrap_or_default();
        let catalog = status.catalog.unwrap_or_default();
        ensure!(
            catalog.scan_due.is_some() || catalog.last_scan_started_at >= deletion.to,
            "no scan follows the delete Job"
        );
        Ok(())
    })
    .await
}

fn phase(snapshot: &Snapshot) -> Option<SnapshotPhase> {
    snapshot.status.as_ref().and_then(|s| s.phase)
}

/// Waits until the backup is deferred by a delete Job and returns the message.
async fn held_back(scenario: &Scenario, name: &str) -> Result<String> {
    let reported = scenario
        .snapshot_condition(name, conditions::READY, |c| c.reason == "RepositoryBusy")
        .await?;
    Ok(reported.message)
}

/// Checks that the delete Job finishes while a backup is running.
async fn assert_concurrent(
    scenario: &Scenario,
    watch: &Watch,
    movers: &Movers,
    to_delete: &[holdfast_e2e::seed::Member],
) -> Result<()> {
    // A 1 TiB sparse file keeps the backup running until the file is truncated.
    more_data(scenario, "dd if=/dev/zero bs=1M seek=1048576 count=1").await?;
    long_backup(scenario).await?;
    scenario.cpu_of_new_containers(None).await?;
    scenario.delete_each(to_delete).await?;
    for member in to_delete {
        scenario.gone(&member.name).await?;
    }
    let long = movers.runs(names::OP_BACKUP);
    let [long] = &long[..] else {
        anyhow::bail!("{long:?}");
    };
    ensure!(long.to.is_none(), "the backup finished too early to overlap");
    assert_eq!(watch.all().len(), 1);
    assert_eq!(movers.backups_overlapping_deletions().len(), 1);
    more_data(scenario, "true").await?;
    scenario.succeeded_within("long", THROTTLED_TIMEOUT).await?;
    assert_eq!(scenario.count().await?, 1);
    Ok(())
}
