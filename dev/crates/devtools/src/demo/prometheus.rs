//! Runs a real Prometheus during the demo, to check the chart's alerts and dashboards against live metrics.

use std::fs::{self, File};
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use holdfast_e2e::{Poll, until_every};
use jiff::Timestamp;
use serde_json::{Value, json};

use super::picture::{self, Series};
use crate::generate::monitoring::DASHBOARDS;
use crate::progress::print_line;
use crate::sh::{self, cmd};
use crate::{cluster, deploy};

const HELD_ALERT: &str = r#"ALERTS{alertname="SnapshotDeletionsHeld",alertstate="firing"}"#;

/// A dashboard query that contains one of these strings shows a feature or fault that the demo does not use.
const NOT_IN_DEMO: &[&str] = &[
    // Faults.
    "result=\"failed\"",
    "_failures",
    "_errors_total",
    "_breaker_open",
    "_refusals_total",
    "_invalid_keys",
    "_unreported_artifacts",
    "_stranded_bytes",
    // Features.
    "kopiur_maintenance_",
    "kopiur_bin_",
    "_policy_cascade_",
    "_verif",
    "_replication",
    "_protected_until_",
    "_lock_period_",
    "_unaccounted_bytes",
    "_records_removed_total",
    "cozystack_backup_store_",
];

/// A child process that is killed when dropped.
struct Process(Child);

impl Process {
    fn spawn(command: &mut Command, log: &Path) -> Result<Self> {
        let log = File::create(log)?;
        Ok(Self(command.stdout(log.try_clone()?).stderr(log).spawn()?))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A Prometheus server on loopback that scrapes every operator replica through `kubectl proxy`.
pub struct Prometheus {
    workspace: PathBuf,
    promtool: PathBuf,
    address: SocketAddr,
    started: Timestamp,
    _processes: [Process; 2],
}

impl Prometheus {
    /// Starts the server, with its configuration, data and logs in `target/prometheus/`.
    pub fn start(workspace: &Path, kubectl: &Path, kubeconfig: &Path) -> Result<Self> {
        let binaries = cluster::prometheus()?;
        let directory = workspace.join("target/prometheus");
        if directory.exists() {
            fs::remove_dir_all(&directory)?;
        }
        fs::create_dir_all(&directory)?;
        let kubectl = || cmd(kubectl, [format!("--kubeconfig={}", kubeconfig.display())]);
        let pods = sh::run(
            "list the operator's pods",
            kubectl().args([
                "get",
                "endpointslices",
                "--namespace",
                deploy::NAMESPACE,
                "--selector=kubernetes.io/service-name=holdfast-metrics",
                "--output=jsonpath={.items[*].endpoints[*].targetRef.name}",
            ]),
        )?;
        let proxy = free_address()?;
        let address = free_address()?;
        configure(workspace, &directory, proxy, &pods)?;
        let proxy = Process::spawn(
            kubectl()
                .args(["proxy", "--accept-paths=/proxy/metrics$"])
                .arg(format!("--port={}", proxy.port())),
            &directory.join("proxy.log"),
        )?;
        let server = Process::spawn(
            cmd(
                binaries.join("prometheus"),
                ["--config.file=config.json", "--storage.tsdb.path=data"],
            )
            .arg(format!("--web.listen-address={address}"))
            .current_dir(&directory),
            &directory.join("prometheus.log"),
        )?;
        print_line(format!("Prometheus runs at http://{address}"));
        Ok(Self {
            workspace: workspace.to_path_buf(),
            promtool: binaries.join("promtool"),
            address,
            started: Timestamp::now(),
            _processes: [proxy, server],
        })
    }

    /// Waits until the alert for held deletions is firing, or has cleared.
    pub async fn await_held_alert(&self, firing: bool) -> Result<()> {
        let state = if firing { "firing" } else { "resolved" };
        let goal = format!("alert SnapshotDeletionsHeld to be {state}");
        until_every(
            Duration::from_secs(2),
            &goal,
            Duration::from_secs(120),
            || async {
                Ok(if self.query(&["instant"], HELD_ALERT)?.is_empty() == firing {
                    Poll::Pending(format!("not {state}"))
                } else {
                    Poll::Ready(())
                })
            },
        )
        .await?;
        print_line(format!("   Prometheus: alert SnapshotDeletionsHeld is {state}."));
        Ok(())
    }

    /// Checks that every dashboard query is valid, and returned data during the demo if its feature was used.
    pub fn check_dashboards(&self) -> Result<()> {
        let mut answered = 0;
        let mut empty = Vec::new();
        for entry in fs::read_dir(self.workspace.join(DASHBOARDS))? {
            let dashboard: Value = serde_json::from_slice(&fs::read(entry?.path())?)?;
            let targets = items(&dashboard["panels"]).flat_map(|panel| items(&panel["targets"]));
            for query in targets.filter_map(|target| target["expr"].as_str()) {
                if !self
                    .series(&query.replace("$namespace", ".*"), self.started)?
                    .is_empty()
                {
                    answered += 1;
                } else if !NOT_IN_DEMO.iter().any(|unused| query.contains(unused)) {
                    empty.push(query.to_owned());
                }
            }
        }
        ensure!(
            empty.is_empty(),
            "dashboard queries returned no data:\n{}",
            empty.join("\n")
        );
        print_line(format!("Prometheus: {answered} dashboard queries returned data."));
        Ok(())
    }

    /// Plots the mass deletion that began at `since` to `target/prometheus/held-wave.svg`.
    pub fn draw_wave(&self, since: Timestamp, approved: Timestamp, jobs: usize) -> Result<()> {
        let total = |metric: &str| self.series(&format!("sum({metric}) or vector(0)"), since);
        let svg = picture::render(&picture::Wave {
            held: total("kopiur_snapshot_deletions_held")?,
            deleted: total(r#"kopiur_snapshot_deletions_total{outcome="deleted"}"#)?,
            alert: self
                .series(HELD_ALERT, since)?
                .first()
                .context("the alert never fired")?
                .0,
            approved: approved.duration_since(since).as_secs_f64(),
            jobs,
        });
        Ok(fs::write(
            self.workspace.join("target/prometheus/held-wave.svg"),
            svg,
        )?)
    }

    /// The first series of a range query, or no samples. Times are seconds after `since`.
    fn series(&self, query: &str, since: Timestamp) -> Result<Series> {
        let result = self.query(&["range", "--step=1s", &format!("--start={since}")], query)?;
        let samples = result.iter().take(1).flat_map(|series| items(&series["values"]));
        let start = since.as_duration().as_secs_f64();
        samples
            .map(|sample| Some((sample[0].as_f64()? - start, sample[1].as_str()?.parse().ok()?)))
            .collect::<Option<_>>()
            .context("Prometheus returned a malformed sample")
    }

    fn query(&self, args: &[&str], query: &str) -> Result<Vec<Value>> {
        let mut command = cmd(&self.promtool, ["query", "--format=json"]);
        command
            .args(args)
            .arg(format!("http://{}", self.address))
            .arg(query);
        Ok(serde_json::from_str(&sh::run(
            &format!("query {query}"),
            &mut command,
        )?)?)
    }
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

fn free_address() -> Result<SocketAddr> {
    Ok(TcpListener::bind("127.0.0.1:0")?.local_addr()?)
}

/// Writes the chart's alerting rules and a scrape configuration that matches its ServiceMonitor.
fn configure(workspace: &Path, directory: &Path, proxy: SocketAddr, pods: &str) -> Result<()> {
    let mut rules = "groups:\n".to_owned();
    for entry in fs::read_dir(workspace.join("charts/holdfast/alerts"))? {
        rules += &fs::read_to_string(entry?.path())?;
    }
    fs::write(directory.join("rules.yaml"), rules)?;
    let target = |pod: &str| {
        let path = format!(
            "/api/v1/namespaces/{}/pods/{pod}:8081/proxy/metrics",
            deploy::NAMESPACE
        );
        json!({ "targets": [proxy], "labels": { "instance": pod, "__metrics_path__": path } })
    };
    let config = json!({
        "global": { "scrape_interval": "2s", "evaluation_interval": "2s" },
        "rule_files": ["rules.yaml"],
        "scrape_configs": [{
            "job_name": "holdfast-metrics",
            "honor_labels": true,
            "static_configs": pods.split_whitespace().map(target).collect::<Vec<_>>(),
        }],
    });
    Ok(fs::write(directory.join("config.json"), config.to_string())?)
}
