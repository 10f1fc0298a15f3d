//! `cargo xtask bench account`: measures the memory and the API writes of quota accounting with many Backups, on a
//! dedicated control plane.

pub(super) mod cluster;
mod load;
pub(super) mod operator;
mod seed;

use anyhow::{Context, Result};
use serde::Deserialize;

use super::TIMEOUT;
use super::etcd::Etcd;
use super::harness::Harness;
use super::report::{Goal, Report};
use crate::progress::print_line;
use cluster::{Cluster, SIZE, wait_for};
use operator::{Launch, Operator};

/// The default number of Backups.
const MANY: usize = 100_000;
/// Backups of each namespace.
const PER_NAMESPACE: usize = 100;
/// Name of the control plane.
const CLUSTER: &str = "bench-account";

const PART: &str = "account";

/// Options of the `account` benchmark.
#[derive(Clone, Debug, Default, clap::Args)]
#[group(id = "account")]
pub struct Args {
    /// For `account`: number of Backups, a multiple of 100 (100 per namespace).
    #[arg(long, default_value_t = MANY)]
    backups: usize,
}

/// Upper limits of the results.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Limits {
    /// Peak memory of the operator.
    memory_mebibytes: f64,
    /// API writes per changed Backup in distinct namespaces: one Artifact and one ResourceQuota.
    writes_per_change: f64,
    /// API writes per changed Backup in one namespace, where ResourceQuota writes are debounced.
    writes_per_change_in_one_namespace: f64,
}

pub fn run(harness: &Harness, limits: &Limits, args: &Args) -> Result<()> {
    if !harness.selected(PART) {
        return Ok(());
    }
    let program = harness.binary("holdfast-operator")?;
    let (running, _guard) = harness.cluster(CLUSTER, true, &[])?;
    let launch = &Launch::new(program, running.kubeconfig(), harness.output(PART, "log")?)?;
    let benchmark = Box::pin(async {
        let cluster = Cluster::open(&launch.kubeconfig, args.backups / PER_NAMESPACE, args.backups).await?;
        let etcd = Etcd::connect(&running).await?;
        populate(&cluster, &etcd, launch).await?;
        let report = measure(&cluster, launch, limits, harness.runs as i64).await?;
        harness.finish(PART, Ok(report));
        anyhow::Ok(())
    });
    let result = tokio::runtime::Runtime::new()?.block_on(benchmark);
    result.with_context(|| format!("the operator's log is {}", launch.log.display()))
}

/// Stores the Backups, lets the operator write one Artifact, and copies that Artifact for every Backup.
async fn populate(cluster: &Cluster, etcd: &Etcd, launch: &Launch) -> Result<()> {
    cluster.install().await?;
    print_line(format!("creating {} Backups", cluster.backups));
    cluster.create_tenants().await?;
    seed::backups(cluster, etcd).await?;
    let operator = Operator::start(launch)?;
    wait_for("an Artifact", TIMEOUT, async || {
        Ok(cluster.first_artifact().await?.is_some())
    })
    .await?;
    operator.stop().await?;
    print_line("copying the Artifacts");
    let model = cluster
        .first_artifact()
        .await?
        .context("the operator wrote no Artifact")?;
    seed::artifacts(cluster, etcd, model).await
}

/// Starts the operator, changes Backups and reads the operator's peak memory.
async fn measure(cluster: &Cluster, launch: &Launch, limits: &Limits, runs: i64) -> Result<Report> {
    let mut report = Report::default();
    cluster.clear_usage().await?;
    let operator = Operator::start(launch)?;
    cluster
        .until_usage(cluster.namespaces, cluster.each() as i64 * SIZE)
        .await?;
    for run in 1..=runs {
        let writes = load::change_one_in_each(cluster, run).await?;
        report
            .sample("Writes per changed Backup, one per namespace", "", writes)
            .goal(Goal::AtMost(limits.writes_per_change));
    }
    for run in 1..=runs {
        let writes = load::change_many_in_one(cluster, runs + run).await?;
        report
            .sample("Writes per changed Backup, all in one namespace", "", writes)
            .goal(Goal::AtMost(limits.writes_per_change_in_one_namespace));
    }
    report
        .sample("Peak operator memory", "MiB", operator.peak_mebibytes()?)
        .goal(Goal::AtMost(limits.memory_mebibytes));
    operator.stop().await?;
    Ok(report)
}

/// Sums the Prometheus samples of `name` that have all `labels`.
fn sum(text: &str, name: &str, labels: &[&str]) -> Result<f64> {
    let mut total = 0.0;
    for line in text.lines() {
        let Some(rest) = line.strip_prefix(name) else {
            continue;
        };
        if !rest.starts_with(['{', ' ']) || !labels.iter().all(|label| rest.contains(label)) {
            continue;
        }
        let value = rest.rsplit_once('}').map_or(rest, |(_, value)| value);
        let number = value.split_ascii_whitespace().next().unwrap_or_default();
        total += number
            .parse::<f64>()
            .with_context(|| format!("{line:?} has no number"))?;
    }
    Ok(total)
}
