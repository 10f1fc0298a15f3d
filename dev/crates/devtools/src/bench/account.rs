//! `cargo xtask bench account`: benchmarks quota accounting with many Backups on a dedicated control plane,
//! and checks the results against their limits.

mod cluster;
mod load;
mod operator;
mod seed;
mod usage;

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use holdfast_api::{Artifact, Backup};
use kube::Resource as _;
use serde::Deserialize;

use super::etcd::Etcd;
use super::harness::Harness;
use super::measure::raw_list;
use super::report::{Goal, Report, number};
use crate::progress::print_line;
use cluster::{BUSY, Cluster, SIZE, wait, wait_for};
use operator::{Launch, Operator};
use usage::Usage;

/// The default number of Backups.
const MANY: usize = 100_000;
/// Backups of each namespace.
const PER_NAMESPACE: usize = 100;
/// Name of the control plane.
const CLUSTER: &str = "bench-account";
/// Admission requests in each run.
const REQUESTS: usize = 7_000;
/// Duration of the conflict measurement in each run.
const CONFLICT_TIME: Duration = Duration::from_secs(7);

const FIRST_START: &str = "account/first-start";
const RESTART: &str = "account/restart";
const LOAD: &str = "account/load";

/// Options of the `account` benchmark.
#[derive(Clone, Debug, Default, clap::Args)]
#[group(id = "account")]
pub struct Args {
    /// For `account`: number of Backups, a multiple of 100 (100 per namespace).
    #[arg(long, value_parser = backups)]
    backups: Option<usize>,
    /// For `account`: let the last first start create every Artifact, instead of copying them into etcd.
    #[arg(long)]
    write_all_artifacts: bool,
}

/// Upper limits of the results.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Limits {
    /// Time until all usage is published and the webhook admits, relative to a raw LIST.
    start_ratio: f64,
    /// Peak memory of the operator.
    memory_mebibytes: f64,
    /// API writes per changed Backup in distinct namespaces: one Artifact and one ResourceQuota.
    writes_per_change: f64,
    /// API writes per changed Backup in one namespace, where ResourceQuota writes are debounced.
    writes_per_change_in_one_namespace: f64,
    /// Webhook latency inside the operator.
    pub admission_p99_millis: f64,
    /// Conflicts of unrelated creates while usage changes every second.
    pub conflicts: u64,
}

/// A number of Backups that can be spread evenly.
fn backups(text: &str) -> Result<usize, String> {
    match text.parse() {
        Ok(number) if number > 0 && usize::is_multiple_of(number, PER_NAMESPACE) => Ok(number),
        Ok(_) | Err(_) => Err(format!("has to be a multiple of {PER_NAMESPACE}")),
    }
}

/// Runs the selected parts of the benchmark.
pub fn run(harness: &Harness, limits: &Limits, args: &Args) -> Result<()> {
    if ![FIRST_START, RESTART, LOAD]
        .iter()
        .any(|part| harness.selected(part))
    {
        return Ok(());
    }
    let program = harness.binary("holdfast-operator")?;
    let (running, _guard) = harness.cluster(CLUSTER, true, &[])?;
    let log = harness.workspace.join("target/bench-account.log");
    std::fs::create_dir_all(harness.workspace.join("target"))?;
    std::fs::write(&log, "")?;
    let launch = &Launch {
        program,
        kubeconfig: running.kubeconfig(),
        log,
    };
    let measure = Box::pin(async {
        let backups = args.backups.unwrap_or(MANY);
        let cluster = Cluster::open(&launch.kubeconfig, backups / PER_NAMESPACE, backups).await?;
        let etcd = Etcd::connect(&running).await?;
        cluster.install().await?;
        print_line(format!("creating {backups} Backups"));
        cluster.create_tenants().await?;
        seed::backups(&cluster, &etcd).await?;
        let usage = Usage::watch(&cluster.client);
        Bench {
            harness,
            limits,
            args,
            launch,
            cluster,
            etcd,
            usage,
        }
        .run()
        .await
    });
    let result = tokio::runtime::Runtime::new()?.block_on(measure);
    result.with_context(|| format!("the operator's log is {}", launch.log.display()))
}

/// A control plane that holds the Backups.
struct Bench<'a> {
    harness: &'a Harness,
    limits: &'a Limits,
    args: &'a Args,
    launch: &'a Launch,
    cluster: Cluster,
    etcd: Etcd,
    usage: Usage,
}

impl Bench<'_> {
    async fn run(&self) -> Result<()> {
        self.first_starts().await?;
        if !self.harness.selected(RESTART) && !self.harness.selected(LOAD) {
            return Ok(());
        }
        if !self.args.write_all_artifacts {
            print_line("copying the Artifacts");
            let model = self
                .cluster
                .first_artifact()
                .await?
                .context("the operator wrote no Artifact")?;
            seed::artifacts(&self.cluster, &self.etcd, model).await?;
        }
        let operator = self.restarts().await?;
        if self.harness.selected(LOAD) {
            self.load(&operator).await?;
        }
        operator.stop().await
    }

    /// A part that is not selected runs once, to prepare the next part.
    fn runs(&self, part: &str) -> usize {
        if self.harness.selected(part) {
            self.harness.runs
        } else {
            1
        }
    }

    fn report(&self, title: &str, method: &str) -> Report {
        let [backups, namespaces] =
            [self.cluster.backups, self.cluster.namespaces].map(|count| number(count as f64));
        Report::new(
            format!("Quota: {title}"),
            format!("{backups} Backups in {namespaces} namespaces, each with a ResourceQuota. {method}"),
        )
    }

    async fn finish(&self, part: &str, mut report: Report) -> Result<()> {
        if !self.harness.selected(part) {
            return Ok(());
        }
        report.version(
            "Kubernetes",
            &self.cluster.client.apiserver_version().await?.git_version,
        );
        self.harness.finish(part, report, self.cluster.backups == MANY)
    }

    fn sample_memory(&self, report: &mut Report, operator: &Operator) -> Result<()> {
        report
            .sample("Peak operator memory", "MiB", operator.peak_mebibytes()?)
            .goal(Goal::AtMost(self.limits.memory_mebibytes));
        Ok(())
    }

    /// Times a raw LIST of the Backups and Artifacts, then a start of the operator.
    async fn start(&self, report: &mut Report) -> Result<Operator> {
        let Self { cluster, usage, .. } = self;
        let clearing = Instant::now();
        cluster.clear_usage().await?;
        usage.until_cleared(cluster).await?;
        report.sample(
            "Raw update of every ResourceQuota",
            "s",
            clearing.elapsed().as_secs_f64(),
        );
        let paths = [Backup::url_path(&(), None), Artifact::url_path(&(), None)];
        let lists = try_join_all(paths.iter().map(|path| raw_list(&cluster.client, path))).await?;
        let list = lists.iter().map(|list| list.seconds).fold(0.0, f64::max);
        report.sample("Raw LIST", "s", list);
        let started = Instant::now();
        let operator = Operator::start(self.launch)?;
        usage.until_published(cluster, "the usage").await?;
        load::until_admitting(cluster, &operator).await?;
        let seconds = started.elapsed().as_secs_f64();
        report.sample("Start", "s", seconds);
        report
            .sample("Start / raw LIST", "x", seconds / list)
            .goal(Goal::MedianAtMost(self.limits.start_ratio));
        Ok(operator)
    }

    async fn first_starts(&self) -> Result<()> {
        let mut report = self.report(
            "first start",
            "No Artifact exists. A start lasts until every ResourceQuota shows the correct usage and the \
             webhook admits a BackupJob. The operator then creates the Artifacts in the background. \
             By default, memory is measured only until the first Artifact exists.",
        );
        for remaining in (0..self.runs(FIRST_START)).rev() {
            seed::delete_ledger(&self.cluster, &self.etcd).await?;
            let operator = self.start(&mut report).await?;
            wait("an Artifact", async || {
                Ok(self.cluster.first_artifact().await?.is_some())
            })
            .await?;
            if remaining == 0 && self.args.write_all_artifacts {
                let started = Instant::now();
                wait_for("all Artifacts", Duration::from_secs(1_800), async || {
                    tokio::time::sleep(Duration::from_secs(2)).await;
                    Ok(self.cluster.ensure_one_per_backup::<Artifact>().await.is_ok())
                })
                .await?;
                report.sample("Creating all Artifacts", "s", started.elapsed().as_secs_f64());
            }
            self.sample_memory(&mut report, &operator)?;
            operator.stop().await?;
        }
        self.finish(FIRST_START, report).await
    }

    /// Returns the operator of the last run.
    async fn restarts(&self) -> Result<Operator> {
        let mut report = self.report(
            "restart",
            "Every Backup has an Artifact, by default a copy of one that the operator wrote. The raw LIST reads \
             both kinds concurrently. Usage is cleared before each start, so the operator must publish it again.",
        );
        let artifact_writes = || self.cluster.writes_to(|resource| resource == "artifacts");
        let before = artifact_writes().await?;
        let mut operator = self.start(&mut report).await?;
        for _ in 1..self.runs(RESTART) {
            self.sample_memory(&mut report, &operator)?;
            operator.stop().await?;
            operator = self.start(&mut report).await?;
        }
        self.sample_memory(&mut report, &operator)?;
        let written = artifact_writes().await? - before;
        ensure!(
            written == 0.0,
            "the restarts sent {written} Artifact writes, although nothing had changed"
        );
        self.finish(RESTART, report).await?;
        Ok(operator)
    }

    async fn load(&self, operator: &Operator) -> Result<()> {
        let Self {
            cluster,
            usage,
            limits,
            ..
        } = self;
        let mut report = self.report(
            "steady state",
            "Writes are counted by the API server. Webhook latency is measured inside the operator while Backups \
             change, and again with real-time priority, so that the load generator cannot preempt the operator. \
             A p99 is the upper bound of a histogram bucket. Conflicts are 409 responses to creating Pods and \
             Secrets while usage changes every second.",
        );
        let runs = self.harness.runs as i64;
        for run in 1..=runs {
            let writes = load::change_one_in_each(cluster, usage, run).await?;
            report
                .sample("Writes per changed Backup, one per namespace", "", writes)
                .goal(Goal::AtMost(limits.writes_per_change));
        }
        for run in 1..=runs {
            let writes = load::change_many_in_one(cluster, usage, runs + run).await?;
            report
                .sample("Writes per changed Backup, all in one namespace", "", writes)
                .goal(Goal::AtMost(limits.writes_per_change_in_one_namespace));
        }
        cluster.create_busy().await?;
        wait("the initial usage", async || Ok(usage.shows(BUSY, SIZE))).await?;
        for run in 0..self.harness.runs {
            let latency = load::measure_admission(cluster, operator, REQUESTS).await?;
            report.sample("Webhook latency, mean", "ms", latency.mean);
            report
                .sample("Webhook latency, p99", "ms", latency.p99)
                .goal(Goal::AtMost(limits.admission_p99_millis));
            let measurement = load::measure_admission(cluster, operator, REQUESTS);
            let latency = operator.without_preemption(measurement).await?;
            report
                .sample("Webhook latency without preemption, p99", "ms", latency.p99)
                .goal(Goal::AtMost(limits.admission_p99_millis));
            let conflicts = load::measure_conflicts(cluster, usage, CONFLICT_TIME, run).await?;
            report
                .sample("Conflicts", "", conflicts as f64)
                .goal(Goal::AtMost(limits.conflicts as f64));
            self.sample_memory(&mut report, operator)?;
        }
        self.finish(LOAD, report).await
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conflict_result_requires_usage_updates() {
        assert!(load::ensure_busy(20, 20.0).is_ok());
        assert!(load::ensure_busy(5, 20.0).is_err());
    }

    #[test]
    fn backup_count_must_divide_evenly() {
        assert_eq!(backups("5000"), Ok(5_000));
        for wrong in ["0", "150", "x", ""] {
            assert!(backups(wrong).is_err(), "{wrong}");
        }
    }
}
