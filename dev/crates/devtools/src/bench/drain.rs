//! `cargo xtask bench drain`: measures how fast the operator completes a mass deletion of Snapshots (a wave) once a
//! user has approved it, and compares that with running one Job per Snapshot.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use holdfast_api::{Snapshot, names};
use holdfast_e2e::seed::Member;
use holdfast_e2e::{Poll, Scenario, until_every};
use holdfast_protocol::JOB_SPEC_ANNOTATION;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::PodTemplateSpec;
use kube::ResourceExt as _;
use kube::api::{ListParams, Patch};
use kube::runtime::wait::{await_condition, conditions};
use kube::runtime::{WatchStreamExt as _, watcher};
use serde::Deserialize;
use serde_json::{Value, json};

use super::TIMEOUT;
use super::audit::Request;
use super::harness::Harness;
use super::installation::Installation;
use super::report::{Goal, Report};
use crate::progress::ProgressStep;

const WRITES_PART: &str = "drain/writes";
const SPEEDUP_PART: &str = "drain/speedup";
const LARGE: usize = 700;
const COMPARED: usize = 120;
/// The operator's default batching window.
const WINDOW: Duration = Duration::from_secs(10);
/// Concurrent Jobs of the baseline: enough to keep a small node busy, and below the kubelet's pod limit.
const BASELINE_JOBS: usize = 30;

#[derive(Clone, Debug, clap::Args)]
#[group(id = "drain")]
pub struct Args {
    /// For `drain`: Snapshots per mass deletion, instead of 700 and 120.
    #[arg(long, value_parser = clap::value_parser!(u16).range(10..))]
    deletions: Option<u16>,
}

/// The goals of both parts.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Limits {
    /// The operator's API writes after the approval, except Events.
    writes_per_snapshot: f64,
    /// Minimum ratio of the time with one Job per Snapshot to the operator's time.
    speedup: f64,
}

pub fn run(harness: &Harness, limits: &Limits, args: &Args) -> Result<()> {
    if !harness.selected(WRITES_PART) && !harness.selected(SPEEDUP_PART) {
        return Ok(());
    }
    tokio::runtime::Runtime::new()?.block_on(Box::pin(async {
        let installation = Installation::start(harness, "bench-drain", &[], &[]).await?;
        if harness.selected(WRITES_PART) {
            let size = args.deletions.map_or(LARGE, usize::from);
            let report = Box::pin(writes(&installation, limits, size, harness.runs)).await;
            harness.finish(WRITES_PART, report);
        }
        if harness.selected(SPEEDUP_PART) {
            let size = args.deletions.map_or(COMPARED, usize::from);
            let report = Box::pin(speedup(&installation, limits, size, harness.runs)).await;
            harness.finish(SPEEDUP_PART, report);
        }
        Ok(())
    }))
}

async fn writes(
    installation: &Installation<'_>,
    limits: &Limits,
    size: usize,
    runs: usize,
) -> Result<Report> {
    let mut report = Report::default();
    for _ in 0..runs {
        let scenario = Scenario::with_repository(&installation.lab, "drain", None).await?;
        let drained = Box::pin(drain(installation, &scenario, size)).await?;
        report.sample(format!("Time to delete {size} Snapshots"), "s", drained.seconds);
        report.sample("Jobs", "", drained.jobs);
        report
            .sample("API writes per Snapshot", "", drained.writes / size as f64)
            .goal(Goal::AtMost(limits.writes_per_snapshot));
    }
    Ok(report)
}

async fn speedup(
    installation: &Installation<'_>,
    limits: &Limits,
    size: usize,
    runs: usize,
) -> Result<Report> {
    let mut report = Report::default();
    for _ in 0..runs {
        let scenario = Scenario::with_repository(&installation.lab, "drain", None).await?;
        let drained = Box::pin(drain(installation, &scenario, size)).await?;
        installation.stop_operator().await?;
        let (baseline, failed_pods) = Box::pin(one_job_each(&scenario, &drained.template, size)).await?;
        installation.start_operator(0).await?;
        report.sample("Holdfast", "s", drained.seconds);
        report.sample("One Job per Snapshot", "s", baseline);
        report.sample(
            "Pods of the baseline that failed and were retried",
            "",
            failed_pods.into(),
        );
        report
            .sample("One Job per Snapshot / Holdfast", "x", baseline / drained.seconds)
            .goal(Goal::MedianAtLeast(limits.speedup));
    }
    Ok(report)
}

/// The cost of one approved mass deletion.
struct Drained {
    seconds: f64,
    jobs: f64,
    writes: f64,
    /// The pod template of the first delete Job.
    template: PodTemplateSpec,
}

async fn drain(installation: &Installation<'_>, scenario: &Scenario, size: usize) -> Result<Drained> {
    let step = ProgressStep::start(format!("deleting {size} Snapshots"));
    let members = terminating(scenario, "batched", size).await?;
    tokio::time::sleep(WINDOW).await;
    installation.record()?.until_quiet().await?;
    scenario.held(&members).await?;
    ensure!(
        scenario.count().await? == size as u64,
        "data was deleted before the approval"
    );

    let config =
        watcher::Config::default().labels(&format!("{}={}", names::OP_LABEL, names::OP_DELETE_BATCH));
    let mut jobs = watcher(scenario.lab.api::<Job>(&scenario.namespace), config)
        .applied_objects()
        .boxed();
    let mut recording = installation.record()?;
    let started = Instant::now();
    scenario.approve().await?;
    let job = tokio::time::timeout(TIMEOUT, jobs.try_next())
        .await
        .context("no delete Job was created")??;
    let seconds = seconds_until_empty(scenario, started).await?;
    recording.until_quiet().await?;
    step.done("deleted");
    Ok(Drained {
        seconds,
        jobs: recording.count(|request| request.is("create", "jobs"))?,
        writes: recording.count(Request::is_write)?,
        template: job
            .and_then(|job| job.spec)
            .context("the delete Job has no spec")?
            .template,
    })
}

/// Creates Snapshots with real data and requests their deletion.
async fn terminating(scenario: &Scenario, schedule: &str, size: usize) -> Result<Vec<Member>> {
    let (_, members) = scenario.seeded(schedule, "Retain", size).await?;
    stream::iter(&members)
        .map(|member| scenario.delete(&member.name))
        .buffer_unordered(8)
        .try_collect::<()>()
        .await?;
    Ok(members)
}

/// Waits until no Snapshot is left and returns the seconds since `started`. Fails if data remains.
async fn seconds_until_empty(scenario: &Scenario, started: Instant) -> Result<f64> {
    let api = scenario.lab.api::<Snapshot>(&scenario.namespace);
    until_every(
        Duration::from_millis(100),
        "all Snapshots to be deleted",
        TIMEOUT,
        || async {
            let left = api.list_metadata(&ListParams::default().limit(1)).await?.items;
            Ok(left
                .first()
                .map_or(Poll::Ready(()), |snapshot| Poll::Pending(snapshot.name_any())))
        },
    )
    .await?;
    let seconds = started.elapsed().as_secs_f64();
    let left = scenario.count().await?;
    ensure!(left == 0, "{left} snapshots remain in the repository");
    Ok(seconds)
}

/// Runs the baseline and returns its seconds and its number of failed pods. The operator must be stopped.
async fn one_job_each(scenario: &Scenario, template: &PodTemplateSpec, size: usize) -> Result<(f64, i32)> {
    let step = ProgressStep::start(format!("running {size} delete Jobs"));
    terminating(scenario, "single", size).await?;
    let snapshots = scenario.snapshots().await?;
    let jobs: Vec<Job> = snapshots
        .iter()
        .map(|snapshot| single_job(template, snapshot))
        .collect::<Result<_>>()?;
    let Scenario { lab, namespace } = scenario;
    let started = Instant::now();
    let all = stream::iter(jobs).map(|job| async move {
        let api = lab.api::<Job>(namespace);
        let name = job.name_any();
        api.create(&Default::default(), &job).await?;
        await_condition(api, &name, conditions::is_job_completed()).await?;
        let patch = Patch::Merge(json!({ "metadata": { "finalizers": null } }));
        lab.api::<Snapshot>(namespace)
            .patch_metadata(&name, &Default::default(), &patch)
            .await?;
        anyhow::Ok(())
    });
    tokio::time::timeout(TIMEOUT, all.buffer_unordered(BASELINE_JOBS).try_collect::<()>())
        .await
        .context("the baseline's Jobs did not complete")??;
    let seconds = seconds_until_empty(scenario, started).await?;
    let finished = lab.api::<Job>(namespace).list(&ListParams::default()).await?;
    let failed_pods = finished
        .iter()
        .filter_map(|job| job.status.as_ref()?.failed)
        .sum();
    step.done("complete");
    Ok((seconds, failed_pods))
}

/// A copy of the operator's delete Job for a single Snapshot of the same source.
fn single_job(template: &PodTemplateSpec, snapshot: &Snapshot) -> Result<Job> {
    let annotation = template
        .metadata
        .as_ref()
        .and_then(|metadata| metadata.annotations.as_ref()?.get(JOB_SPEC_ANNOTATION));
    let mut work: Value = serde_json::from_str(annotation.context("the delete Job has no job spec")?)?;
    let status = serde_json::to_value(&snapshot.status)?;
    let mut member = work["operation"]["deleteBatch"]["members"][0].take();
    member["uid"] = json!(snapshot.uid());
    member["snapshotId"] = status["snapshot"]["kopiaSnapshotID"].clone();
    member["startTime"] = status["timing"]["startTime"].clone();
    work["operation"]["deleteBatch"] = json!({ "members": [member] });
    Ok(serde_json::from_value(json!({
        "metadata": { "name": snapshot.name_any() },
        "spec": { "template": {
            "metadata": { "annotations": { JOB_SPEC_ANNOTATION: work.to_string() } },
            "spec": template.spec,
        } },
    }))?)
}
