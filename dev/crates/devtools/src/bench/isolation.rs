//! `cargo xtask bench isolation`: measures how long a new schedule waits for its status beside another namespace's
//! costly objects, on a dedicated control plane.

mod objects;

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use holdfast_api::SnapshotSchedule;
use kube::api::{Api, ApiResource, DynamicObject, GroupVersionKind, Patch, PatchParams, PostParams};
use kube::{Client, ResourceExt as _};
use serde::Deserialize;
use serde_json::{Value, json};

use super::TIMEOUT;
use super::account::cluster::{Cluster, wait_for};
use super::account::operator::{Launch, Operator};
use super::harness::Harness;
use super::report::{Goal, Report};
use objects::Values;

const PART: &str = "isolation";
const TENANT: &str = "tenant";
const NEIGHBOUR: &str = "neighbour";
/// A sample is the longest wait of this many consecutive schedules, because the operator delays its reaction to an edit.
const PROBES: usize = 3;

/// Upper limits of the wait, relative to that beside ordinary objects. The more generous one applies.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Limits {
    ratio: f64,
    extra_seconds: f64,
}

pub fn run(harness: &Harness, limits: &Limits) -> Result<()> {
    if !harness.selected(PART) {
        return Ok(());
    }

    let program = harness.binary("holdfast-operator")?;
    let (running, _guard) = harness.cluster("bench-isolation", true, &[])?;
    let launch = Launch::new(program, running.kubeconfig(), harness.output(PART, "log")?)?;

    let benchmark = Box::pin(measure(&launch, limits, harness.runs));
    harness.finish(PART, tokio::runtime::Runtime::new()?.block_on(benchmark));
    Ok(())
}

async fn measure(launch: &Launch, limits: &Limits, runs: usize) -> Result<Report> {
    let cluster = Cluster::open(&launch.kubeconfig, 1, 0).await?;
    let client = &cluster.client;
    cluster.install().await?;
    cluster.create_namespace(TENANT).await?;
    cluster.create_namespace(NEIGHBOUR).await?;
    apply(client, objects::configuration(Values::Ordinary, 0)).await?;
    apply(client, objects::pvcs_and_runs()).await?;
    apply(client, vec![objects::snapshot_quota()]).await?;

    // The operator's start must not count toward the baseline.
    let operator = Operator::start(launch)?;
    longest_wait(client, &operator).await?;

    let mut report = Report::default();
    let mut baseline = f64::NAN;
    for values in Values::ALL {
        for run in 1..=runs {
            apply(client, objects::configuration(values, run)).await?;
            let seconds = longest_wait(client, &operator).await?.as_secs_f64();

            let [_, median, _] = report.sample(format!("{values:?}: wait"), "s", seconds).spread();
            if values == Values::Ordinary {
                baseline = median;
                continue;
            }

            let limit = limits.ratio.max(1.0 + limits.extra_seconds / baseline);
            report
                .sample(
                    format!("{values:?}: relative to Ordinary"),
                    "x",
                    seconds / baseline,
                )
                .goal(Goal::MedianAtMost(limit));
        }
    }

    report.sample("Peak memory of the operator", "MiB", operator.peak_mebibytes()?);
    Ok(report)
}

/// Creates or updates the objects in the tenant's namespace.
async fn apply(client: &Client, objects: Vec<Value>) -> Result<()> {
    for object in objects {
        let object: DynamicObject = serde_json::from_value(object)?;
        let kind = GroupVersionKind::try_from(object.types.as_ref().context("an object has no kind")?)?;
        let name = object.name_any();

        Api::<DynamicObject>::namespaced_with(client.clone(), TENANT, &ApiResource::from_gvk(&kind))
            .patch(&name, &PatchParams::apply(TENANT).force(), &Patch::Apply(&object))
            .await
            .with_context(|| format!("cannot apply {} {name}", kind.kind))?;
    }
    Ok(())
}

/// Creates schedules in the neighbour's namespace, each once the previous one has a status.
async fn longest_wait(client: &Client, operator: &Operator) -> Result<Duration> {
    let api = Api::<SnapshotSchedule>::namespaced(client.clone(), NEIGHBOUR);
    let spec = json!({ "policyRef": { "name": "web" }, "schedule": { "cron": "H 3 * * *" } });
    let schedule = serde_json::from_value(json!({ "metadata": { "generateName": "probe-" }, "spec": spec }))?;

    let mut longest = Duration::ZERO;
    for _ in 0..PROBES {
        let name = api.create(&PostParams::default(), &schedule).await?.name_any();
        let began = Instant::now();
        wait_for("the status of a new schedule", TIMEOUT, async || {
            operator.is_alive()?;
            Ok(api.get(&name).await?.status.is_some())
        })
        .await?;
        longest = longest.max(began.elapsed());
    }
    Ok(longest)
}
