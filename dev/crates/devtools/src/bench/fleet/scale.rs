//! Measures the operator's start time, memory and time to delete one Snapshot while the cluster grows from 5 to
//! 100,000 Snapshots.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use holdfast_api::{Repository, Snapshot, names};
use holdfast_e2e::scenario::REPOSITORY;
use holdfast_e2e::seed::Member;
use kube::api::Patch;
use kube::runtime::wait::delete::delete_and_finalize;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use super::tenants::{Application, Tenants};
use super::{Args, Limits};
use crate::bench::audit::Request;
use crate::bench::harness::Harness;
use crate::bench::installation::Installation;
use crate::bench::report::{Goal, Report, number};
use crate::bench::{TIMEOUT, measure};
use crate::progress::ProgressStep;
use crate::sh;

pub const PART: &str = "fleet/scale";
/// The default numbers of Snapshots.
pub const SIZES: [usize; 3] = [5, 10_000, 100_000];
const DELETE: &str = "Delete one Snapshot";
const START: &str = "Operator start";
const MEMORY: &str = "Peak memory";
const RELIST_MEMORY: &str = "Peak memory including a relist";

const SNAPSHOTS_PER_POLICY: usize = 200;
/// Snapshots stored at a time, few enough for etcd's watch buffer.
const CHUNK: usize = 10_000;
/// The minimum number of deletions to time at each fleet size. A single sample varies by about 10%, which is the goal's
/// whole margin, so the benchmark compares medians.
const MIN_DELETIONS: usize = 3;
const IDLE: Duration = Duration::from_secs(20);

/// The name of the metric `series` at one size.
fn metric(series: &str, size: usize) -> String {
    format!("{series} at {}", number(size as f64))
}

struct Benchmark<'a> {
    installation: Installation<'a>,
    tenants: Tenants,
    limits: &'a Limits,
    sizes: &'a [usize],
    report: Report,
}

pub async fn run(harness: &Harness, limits: &Limits, args: &Args) -> Result<()> {
    // Without the watch cache, a periodic compaction would cause unplanned relists.
    let flags = ["--watch-cache=false", "--etcd-compaction-interval=0"];
    let installation = Installation::start(
        harness,
        "bench-fleet",
        &flags,
        &["deletions.recoveryWindow=0".to_owned()],
    )
    .await?;
    let mut benchmark = Benchmark {
        report: Report::default(),
        tenants: Tenants::create(&installation, args.tenants).await?,
        installation,
        limits,
        sizes: &args.snapshots,
    };
    let result = Box::pin(benchmark.measure_sizes(args.tenants, harness.runs.max(MIN_DELETIONS))).await;
    harness.finish(PART, Ok(benchmark.report));
    result
}

impl Benchmark<'_> {
    /// Starts the operator only once at each size, because that takes minutes at the largest.
    async fn measure_sizes(&mut self, tenants: usize, deletions: usize) -> Result<()> {
        self.stop_operator().await?;
        let mut stored = 0;
        for &size in self.sizes {
            self.grow(stored, size, tenants).await?;
            stored = size;
            let (_, members) = self
                .tenants
                .get(0)
                .seeded(&format!("at-{size}"), "Retain", deletions)
                .await?;
            let step = ProgressStep::start(format!("measuring at {size} Snapshots"));
            Box::pin(self.measure(size, &members)).await?;
            self.stop_operator().await?;
            step.done("done");
            let left = self.tenants.get(0).count().await?;
            ensure!(
                left == 1,
                "the repository has {left} snapshots, but only the first backup should remain"
            );
        }
        Ok(())
    }

    async fn grow(&self, from: usize, to: usize, tenants: usize) -> Result<()> {
        let step = ProgressStep::start(format!("growing to {to} Snapshots"));
        let applications: Vec<_> = (0..to.div_ceil(SNAPSHOTS_PER_POLICY))
            .map(|number| Application {
                number,
                tenant: number % tenants,
            })
            .collect();
        self.tenants
            .add_applications(&applications[from.div_ceil(SNAPSHOTS_PER_POLICY)..])
            .await?;
        for start in (from..to).step_by(CHUNK) {
            step.note(start.to_string());
            self.tenants
                .add_snapshots(&applications, SNAPSHOTS_PER_POLICY, start..to.min(start + CHUNK))
                .await?;
            self.tenants.wait_for_garbage_collector().await?;
        }
        step.done("stored");
        Ok(())
    }

    /// Stops the operator and cancels the pending scan, which would mark the copied Snapshots as vanished.
    async fn stop_operator(&self) -> Result<()> {
        self.installation.stop_operator().await?;
        let repositories = self
            .installation
            .lab
            .api::<Repository>(&self.tenants.get(0).namespace);
        let patch = Patch::Merge(json!({ "status": { "catalog": { "scanDue": null } } }));
        repositories
            .patch_status(REPOSITORY, &Default::default(), &patch)
            .await?;
        self.installation
            .kubectl(&[
                "delete",
                "configmaps",
                "--selector",
                &format!("{}=batch", names::RECORD_KIND_LABEL),
            ])
            .map(drop)
    }

    /// Measures one size. The goals apply to the largest size.
    async fn measure(&mut self, size: usize, members: &[Member]) -> Result<()> {
        let operator = self.installation.start_operator(size).await?;
        self.sample(START, size, "s", operator.start_seconds);
        let mut recording = self.installation.record()?;
        let mut times = Vec::new();
        for member in members {
            let seconds = self.delete(member).await?;
            self.sample(DELETE, size, "s", seconds);
            times.push(seconds);
        }
        self.sample(MEMORY, size, "MiB", measure::peak_mebibytes(operator.pid)?);
        recording.until_quiet().await?;
        if self.sizes.last() != Some(&size) {
            return Ok(());
        }

        let limits = self.limits;
        let smallest = self.sizes[0];
        let [_, baseline, _] = self
            .report
            .metric(&metric(DELETE, smallest))
            .context("no baseline")?
            .spread();
        for seconds in times {
            self.report
                .sample(
                    format!("{} / median at {smallest}", metric("Delete", size)),
                    "x",
                    seconds / baseline,
                )
                .goal(Goal::MedianAtMost(limits.delete_ratio));
        }
        let lists = recording.count(Request::lists_all_snapshots)?;
        self.report
            .sample("Cluster-wide Snapshot LISTs per deletion", "", lists)
            .goal(Goal::AtMost(limits.delete_cluster_wide_lists));

        let mut recording = self.installation.record()?;
        tokio::time::sleep(IDLE).await;
        let requests =
            recording.count(|request| request.resource() == "snapshots" && request.verb != "watch")?;
        self.report
            .sample("Snapshot requests while idle, except the watch", "", requests)
            .goal(Goal::AtMost(limits.idle_snapshot_requests));

        let pages = self.relist(operator.pid).await?;
        self.report.sample("Pages read by the relist", "", pages);
        let peak = measure::peak_mebibytes(operator.pid)?;
        self.report
            .sample(metric(RELIST_MEMORY, size), "MiB", peak)
            .goal(Goal::AtMost(limits.peak_mebibytes));
        Ok(())
    }

    fn sample(&mut self, series: &str, size: usize, unit: &str, value: f64) {
        self.report.sample(metric(series, size), unit, value);
    }

    /// Deletes a Snapshot and returns the seconds until it is gone.
    async fn delete(&self, member: &Member) -> Result<f64> {
        let api = self
            .installation
            .lab
            .api::<Snapshot>(&self.tenants.get(0).namespace);
        // A deletionTimestamp has whole seconds. Starting on a second gives every run the same batching window.
        let fraction = jiff::Timestamp::now().subsec_nanosecond().unsigned_abs();
        tokio::time::sleep(Duration::from_secs(1) - Duration::new(0, fraction)).await;
        let started = Instant::now();
        tokio::time::timeout(
            TIMEOUT,
            delete_and_finalize(api, &member.name, &Default::default()),
        )
        .await
        .context("the Snapshot was not deleted")??;
        Ok(started.elapsed().as_secs_f64())
    }

    /// Makes the operator's watches expire, waits for the relist of Snapshots and returns its number of pages.
    async fn relist(&self, pid: u32) -> Result<f64> {
        let process = Pid::from_raw(pid.try_into()?).context("the operator has no PID")?;
        let mut recording = self.installation.record()?;
        kill_process(process, Signal::STOP)?;
        let mut close = sh::cmd("nsenter", [format!("--net=/proc/{pid}/ns/net")]);
        let closed = sh::run(
            "close the operator's connections",
            close.args(["ss", "--kill", "--tcp", "--no-header", "dport = :443"]),
        )?;
        ensure!(
            !closed.is_empty(),
            "`ss --kill` closed no connection: the kernel needs CONFIG_INET_DIAG_DESTROY"
        );
        // The compaction discards the first change, which the operator has missed.
        self.tenants.touch().await?;
        self.tenants.etcd.compact(self.tenants.touch().await?).await?;
        kill_process(process, Signal::CONT)?;
        recording
            .until("a relist followed by a new watch", |requests| {
                requests
                    .iter()
                    .skip_while(|request| !request.lists_all_snapshots())
                    .any(|request| request.is("watch", "snapshots"))
            })
            .await?;
        recording.until_quiet().await?;
        recording.count(Request::lists_all_snapshots)
    }
}
