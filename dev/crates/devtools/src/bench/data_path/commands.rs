//! Times `kubectl holdfast backup` and `restore --path` of a tiny volume against an empty Job that mounts the volume.
//! The chart, `init` and `protect` have their default settings.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use holdfast_devcluster::seaweed::{BUCKET, KEY_ID};
use holdfast_e2e::lab::TOOLS_IMAGE;
use holdfast_e2e::wait::eventually;
use holdfast_e2e::{Lab, objects};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::batch::v1::Job;
use kube::api::ListParams;
use kube::runtime::wait::{await_condition, conditions::is_job_completed};

use super::repository::{PASSWORD, Repository};
use super::{ENGINES, Fixtures, files, history};
use crate::bench::TIMEOUT;
use crate::bench::harness::Harness;
use crate::bench::report::Report;
use crate::cluster::ClusterGuard;
use crate::demo::terminal::Terminal;
use crate::deploy;
use crate::s3_proxy::{self, Proxy};

/// The name of the application's Deployment, PVC and policy.
pub const APP: &str = "app";
/// The delay of each S3 request.
const LATENCY: Duration = Duration::from_millis(50);

/// Runs the selected `commands` parts, on one cluster.
pub(super) async fn run(fixtures: &Fixtures<'_>) -> Result<()> {
    let harness = fixtures.harness;
    let mut parts = Vec::new();
    for storage in ["pvc", "s3"] {
        for (name, engine) in ENGINES {
            let part = format!("data-path/commands-{storage}-{name}");
            if fixtures.should_run(&part, engine) {
                parts.push((part, name, engine, storage == "s3"));
            }
        }
    }
    if parts.is_empty() {
        return Ok(());
    }
    let cluster = Cluster::start(harness).await?;
    for (part, name, engine, is_on_s3) in parts {
        let report = async {
            let setup = is_on_s3.then(|| fixtures.on_s3(engine)).transpose()?;
            let existing = setup.as_ref().map(history::create).transpose()?;
            let application = cluster.protect(name, existing.as_ref()).await?;
            application.measure(harness.runs).await
        };
        harness.finish(&part, report.await);
    }
    Ok(())
}

/// A cluster with Holdfast installed. Dropping it deletes the cluster.
pub struct Cluster<'a> {
    terminal: Terminal,
    /// The address at which the node reaches this machine.
    host: Ipv4Addr,
    _guard: ClusterGuard<'a>,
}

impl<'a> Cluster<'a> {
    /// Installs this checkout.
    pub async fn start(harness: &'a Harness) -> Result<Self> {
        let (plugin, images) = (harness.binary("kubectl-holdfast")?, harness.images()?);
        let (running, _guard) = harness.cluster("bench-commands", false, &[])?;
        deploy::load(&running, &images)?;
        deploy::install(&harness.workspace, &running.kubeconfig(), &images, &[])?;
        let programs = [plugin, running.paths.out.join("kubectl")];
        let terminal = Terminal {
            lab: Lab::open(&running.kubeconfig(), TOOLS_IMAGE).await?,
            path: std::env::join_paths(programs.iter().filter_map(|program| program.parent()))?.into(),
        };
        Ok(Self {
            terminal,
            host: running.gateway()?,
            _guard,
        })
    }

    /// Starts and protects an application in a new namespace. It uses the repository `existing`, or else a new one on a PVC.
    async fn protect(&self, engine: &str, existing: Option<&Repository<'_>>) -> Result<Application<'_>> {
        let namespace = format!("{engine}-{}", if existing.is_some() { "s3" } else { "pvc" });
        let application = self.application(&namespace).await?;
        let init = if let Some(repository) = existing {
            let server = repository.endpoint.context("the repository is not on S3")?;
            let init = self
                .serve_s3(&namespace, server, &Proxy::with_latency(LATENCY))
                .await?;
            format!("{init}{} --existing", repository.prefix())
        } else {
            self.terminal
                .lab
                .create(objects::pvc(&namespace, "backups"))
                .await?;
            "kubectl holdfast init pvc://backups".to_owned()
        };
        // The volume keeps a second file, because a restore into an empty volume skips the check of the backup's data.
        application
            .protect(
                &format!("{init} --engine {engine}"),
                "echo first | tee file other",
            )
            .await?;
        Ok(application)
    }

    /// Starts an application in a new namespace.
    pub async fn application(&self, namespace: &str) -> Result<Application<'_>> {
        for object in [
            objects::namespace(namespace, "bench"),
            objects::pvc(namespace, APP),
            objects::idle_deployment(namespace, APP, TOOLS_IMAGE, APP),
        ] {
            self.terminal.lab.create(object).await?;
        }
        Ok(Application {
            terminal: &self.terminal,
            namespace: namespace.to_owned(),
        })
    }

    /// Creates a Service that leads to an S3 server. Returns the `init` command, to which the caller appends a prefix.
    pub async fn serve_s3(&self, service: &str, server: SocketAddr, proxy: &Proxy) -> Result<String> {
        let address = proxy.listen(self.host, server)?;
        for object in s3_proxy::service(service, address) {
            self.terminal.lab.create(object).await?;
        }
        Ok(format!(
            "echo {PASSWORD} | AWS_ACCESS_KEY_ID={KEY_ID} AWS_SECRET_ACCESS_KEY={PASSWORD} kubectl holdfast init \
             --endpoint http://{service}.default.svc:9000 --password-file /dev/stdin s3://{BUCKET}/"
        ))
    }
}

/// A running application with one volume.
pub struct Application<'a> {
    terminal: &'a Terminal,
    namespace: String,
}

impl Application<'_> {
    /// Runs the command `init`, runs the script `fill` in the volume, and takes the first backup.
    pub async fn protect(&self, init: &str, fill: &str) -> Result<()> {
        // A new Service refuses connections until kube-proxy has added its endpoints.
        eventually("the repository to connect", || self.run(init)).await?;
        self.run(&format!("kubectl rollout status deployment/{APP}"))
            .await?;
        self.exec(fill).await?;
        self.run(&format!("kubectl holdfast protect deployment/{APP}"))
            .await
    }

    /// Changes, backs up, deletes and restores the file `runs` times. Fails if the restored file differs.
    async fn measure(&self, runs: usize) -> Result<Report> {
        let mut report = Report::default();
        let backup = format!("kubectl holdfast backup {APP}");
        let restore = format!("kubectl holdfast restore {APP} --path file --yes");
        for run in 0..runs {
            let (name, pvcs) = (format!("empty-{run}"), [APP.to_owned()]);
            let empty = self.time(run, runs, self.run_job(&name, &pvcs, "true")).await?;
            report.sample("Empty Job", "s", empty);
            for (name, change, command) in [
                ("`backup`", format!("echo {run} > file"), &backup),
                ("`restore --path`", "rm file".to_owned(), &restore),
            ] {
                self.exec(&change).await?;
                let seconds = self.time(run, runs, self.run(command)).await?;
                report.sample(name, "s", seconds);
                report.sample(format!("{name} / empty Job"), "x", seconds / empty);
            }
            self.exec(&format!("grep -x {run} file"))
                .await
                .context("the restored file differs")?;
        }
        Ok(report)
    }

    /// Waits until all Jobs in the cluster have ended, and their writes are on disk.
    pub async fn wait_until_idle(&self) -> Result<()> {
        let jobs = kube::Api::<Job>::all(self.terminal.lab.client.clone());
        eventually("all Jobs to end", || async {
            for job in jobs.list(&ListParams::default()).await? {
                // A Job that failed in an earlier part must not fail this one.
                let conditions = job.status.and_then(|status| status.conditions);
                let mut types = conditions
                    .iter()
                    .flatten()
                    .map(|condition| condition.type_.as_str());
                ensure!(
                    types.any(|name| matches!(name, "Complete" | "Failed")),
                    "Job {} has not ended",
                    job.metadata.name.unwrap_or_default()
                );
            }
            Ok(())
        })
        .await?;
        files::flush()
    }

    /// Returns the seconds that `work` takes in one of several `runs`. It starts after all Jobs in the cluster have ended.
    pub async fn time(&self, run: usize, runs: usize, work: impl Future<Output = Result<()>>) -> Result<f64> {
        self.wait_until_idle().await?;
        // The kubelet inspects containers once per second, so the runs start at different points of that second.
        tokio::time::sleep(Duration::from_secs_f64(run as f64 / runs as f64)).await;
        let started = Instant::now();
        work.await?;
        Ok(started.elapsed().as_secs_f64())
    }

    /// Runs a command that stops and starts the application. Returns the seconds for which no replica was ready.
    pub async fn downtime(&self, command: &str) -> Result<f64> {
        let until_ready = |replicas: i32| {
            let api = self.terminal.lab.api::<Deployment>(&self.namespace);
            let reached = await_condition(api, APP, move |deployment: Option<&Deployment>| {
                deployment
                    .and_then(|deployment| deployment.status.as_ref()?.ready_replicas)
                    .unwrap_or(0)
                    == replicas
            });
            tokio::time::timeout(TIMEOUT, reached)
        };
        let watch = async {
            until_ready(0).await??;
            let stopped = Instant::now();
            until_ready(1).await??;
            anyhow::Ok(stopped.elapsed().as_secs_f64())
        };
        Ok(tokio::try_join!(watch, self.run(command))?.0)
    }

    /// Runs a script in a Job that mounts the PVCs under `/volumes`. Times out unless the script succeeds.
    pub async fn run_job(&self, name: &str, pvcs: &[String], script: &str) -> Result<()> {
        let lab = &self.terminal.lab;
        lab.create(objects::shell_job(
            &self.namespace,
            name,
            TOOLS_IMAGE,
            pvcs,
            script,
        ))
        .await?;
        let completed = await_condition(lab.api::<Job>(&self.namespace), name, is_job_completed());
        tokio::time::timeout(TIMEOUT, completed).await??;
        Ok(())
    }

    /// Runs a kubectl command in the application's namespace.
    pub async fn run(&self, command: &str) -> Result<()> {
        let line = format!("{command} -n {} --timeout {}s", self.namespace, TIMEOUT.as_secs());
        self.terminal.run(&line).await.map(drop)
    }

    /// Runs a script in the application's volume.
    pub async fn exec(&self, script: &str) -> Result<()> {
        let namespace = &self.namespace;
        let line =
            format!("kubectl exec deployment/{APP} -n {namespace} -- sh -c 'cd /volumes/{APP} && {script}'");
        self.terminal.run(&line).await.map(drop)
    }
}
