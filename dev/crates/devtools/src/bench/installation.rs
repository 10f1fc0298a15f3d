//! A disposable cluster with the Helm chart installed, in which a benchmark can stop and start the operator and
//! record its API requests. The audit log and the log of a running operator remain in `target/<cluster name>/`.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use holdfast_api::names::OPERATOR_NAMESPACE;
use holdfast_api::repository::Engine;
use holdfast_e2e::lab::{DEPLOYMENT, TOOLS_IMAGE};
use holdfast_e2e::{Lab, Poll, kill, none_left, objects, until_every};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::api::LogParams;

use super::audit::{self, Recording};
use super::harness::Harness;
use super::{TIMEOUT, measure};
use crate::cluster::{ClusterGuard, Running};
use crate::{deploy, sh};

/// The highest CPU use of an idle operator, as a percentage of one core.
const IDLE_CPU_PERCENT: u64 = 10;

/// A cluster with one operator replica. Dropping it deletes the cluster.
pub struct Installation<'a> {
    pub lab: Lab,
    pub running: Running,
    logs: PathBuf,
    _guard: ClusterGuard<'a>,
}

/// An operator that has filled its cache.
pub struct Operator {
    pub pid: u32,
    /// Seconds from its first API request until its cache was synced.
    pub start_seconds: f64,
}

impl<'a> Installation<'a> {
    /// Starts the cluster `name` and installs the chart with additional `values`.
    pub async fn start(
        harness: &'a Harness,
        name: &'a str,
        api_server_flags: &[&str],
        values: &[String],
    ) -> Result<Self> {
        objects::set_engine(Engine::Restic);
        let images = harness.images()?;
        let logs = harness.workspace.join("target").join(name);
        let mut flags = audit::flags(&logs)?;
        flags.extend(api_server_flags.iter().map(ToString::to_string));
        let (running, _guard) = harness.cluster(name, false, &flags)?;
        deploy::load(&running, &images)?;
        // A missed memory goal must be measured rather than end in an OOM kill.
        let common = ["replicaCount=1", "resources.limits.memory=8Gi"].map(str::to_owned);
        deploy::install(
            &harness.workspace,
            &running.kubeconfig(),
            &images,
            &[&common, values].concat(),
        )?;
        let lab = Lab::open(&running.kubeconfig(), TOOLS_IMAGE).await?;
        Ok(Self {
            lab,
            running,
            logs,
            _guard,
        })
    }

    /// Starts recording the operator's requests.
    pub fn record(&self) -> Result<Recording> {
        Recording::start(&self.logs)
    }

    pub async fn stop_operator(&self) -> Result<()> {
        self.kubectl(&["scale", "deployment", DEPLOYMENT, "--replicas=0"])?;
        none_left(
            &self.lab.api::<Pod>(OPERATOR_NAMESPACE),
            "the operator to stop",
            TIMEOUT,
            |name| name.starts_with(DEPLOYMENT),
        )
        .await
    }

    /// Starts the stopped operator and waits until it is idle. Fails if it cached fewer than `snapshots` Snapshots.
    pub async fn start_operator(&self, snapshots: usize) -> Result<Operator> {
        let mut recording = self.record()?;
        self.kubectl(&["scale", "deployment", DEPLOYMENT, "--replicas=1"])?;
        let leader = kill::Leaders::start(&self.lab).other_than(None).await?;
        let pods = self.lab.api::<Pod>(OPERATOR_NAMESPACE);
        let line = until_every(
            Duration::from_secs(1),
            "the operator's cache to sync",
            TIMEOUT,
            || async {
                let log = pods.logs(&leader.pod, &LogParams::default()).await?;
                let line = log.lines().find(|line| line.contains("the cache is synced"));
                Ok(Poll::Ready(line.context("not logged yet")?.to_owned()))
            },
        )
        .await?;
        let synced: Timestamp = line.split(' ').next().unwrap_or_default().parse()?;
        let cached: usize = line.rsplit("snapshots=").next().unwrap_or_default().parse()?;
        ensure!(
            cached >= snapshots,
            "the operator cached {cached} of {snapshots} Snapshots"
        );
        let pid = leader
            .process
            .context("cannot find the operator's process")?
            .try_into()?;
        // After the sync, the operator reconciles every object and can go for seconds without a request.
        until_every(Duration::ZERO, "the first reconciles to end", TIMEOUT, || async {
            Ok(match measure::cpu_percent(pid).await? {
                ..=IDLE_CPU_PERCENT => Poll::Ready(()),
                percent => Poll::Pending(format!("the operator uses {percent}% of a core")),
            })
        })
        .await?;
        recording.until_quiet().await?;
        let log = pods.logs(&leader.pod, &LogParams::default()).await?;
        ensure!(
            !log.contains("lost leadership"),
            "the operator lost its Lease during the first reconciles"
        );
        let first = recording
            .requests()?
            .first()
            .context("the audit log has no request of the operator")?;
        Ok(Operator {
            pid,
            start_seconds: synced
                .duration_since(first.request_received_timestamp)
                .as_secs_f64(),
        })
    }

    /// Runs kubectl in the operator's namespace.
    pub fn kubectl(&self, args: &[&str]) -> Result<String> {
        sh::run(
            "run kubectl",
            self.running
                .kubectl(["--namespace", OPERATOR_NAMESPACE])
                .args(args),
        )
    }
}

impl Drop for Installation<'_> {
    fn drop(&mut self) {
        if let Ok(log) = self.kubectl(&[
            "logs",
            "--pod-running-timeout=1s",
            &format!("deployment/{DEPLOYMENT}"),
        ]) {
            let _ = std::fs::write(self.logs.join("operator.log"), log);
        }
    }
}
