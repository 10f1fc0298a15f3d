//! Times `kubectl holdfast backup` and `restore --path` of a tiny volume against an empty Job that mounts the volume.
//! The chart, `init` and `protect` have their default settings.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use holdfast_devcluster::seaweed::{BUCKET, KEY_ID};
use holdfast_e2e::lab::TOOLS_IMAGE;
use holdfast_e2e::wait::eventually;
use holdfast_e2e::{Lab, objects};
use k8s_openapi::api::batch::v1::Job;
use kube::api::ListParams;
use kube::runtime::wait::{await_condition, conditions::is_job_completed};

use super::repository::{PASSWORD, Repository};
use super::{LATENCY, Limits};
use crate::bench::TIMEOUT;
use crate::bench::harness::Harness;
use crate::bench::report::{Goal, Report};
use crate::cluster::ClusterGuard;
use crate::demo::terminal::Terminal;
use crate::deploy;
use crate::s3_proxy::{self, Proxy};

/// The name of the application's Deployment, PVC and policy.
const APP: &str = "app";

/// A cluster with Holdfast installed. Dropping it deletes the cluster.
pub struct Cluster<'a> {
    terminal: Terminal,
    /// The address at which the node reaches this machine.
    host: Ipv4Addr,
    _guard: ClusterGuard<'a>,
}

impl<'a> Cluster<'a> {
    pub async fn start(harness: &'a Harness) -> Result<Self> {
        let plugin = harness.binary("kubectl-holdfast")?;
        let images = harness.images()?;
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
    pub async fn protect(&self, engine: &str, existing: Option<&Repository<'_>>) -> Result<Application<'_>> {
        let lab = &self.terminal.lab;
        let namespace = format!("{engine}-{}", if existing.is_some() { "s3" } else { "pvc" });
        for object in [
            objects::namespace(&namespace, "bench"),
            objects::pvc(&namespace, APP),
            objects::pvc(&namespace, "backups"),
            objects::idle_deployment(&namespace, APP, TOOLS_IMAGE, APP),
        ] {
            lab.create(object).await?;
        }
        let init = match existing {
            Some(repository) => self.init_existing(&namespace, repository).await?,
            None => "kubectl holdfast init pvc://backups".to_owned(),
        };
        let application = Application {
            terminal: &self.terminal,
            namespace,
        };
        let init = format!("{init} --engine {engine}");
        // A new Service refuses connections until kube-proxy has added its endpoints.
        eventually("the repository to connect", || application.run(&init)).await?;
        application
            .run(&format!("kubectl rollout status deployment/{APP}"))
            .await?;
        application.exec("echo first > file").await?;
        application
            .run(&format!("kubectl holdfast protect deployment/{APP}"))
            .await?;
        Ok(application)
    }

    /// Creates a Service that leads to the repository, with latency, and returns the command that connects to it.
    async fn init_existing(&self, service: &str, repository: &Repository<'_>) -> Result<String> {
        let server = repository.endpoint.context("the repository is not on S3")?;
        let proxy = Proxy::with_latency(LATENCY).listen(self.host, server)?;
        for object in s3_proxy::service(service, proxy) {
            self.terminal.lab.create(object).await?;
        }
        Ok(format!(
            "echo {PASSWORD} | AWS_ACCESS_KEY_ID={KEY_ID} AWS_SECRET_ACCESS_KEY={PASSWORD} kubectl holdfast init \
             s3://{BUCKET}/{} --endpoint http://{service}.default.svc:9000 --existing --password-file /dev/stdin",
            repository.prefix()
        ))
    }
}

/// A running application whose volume has one file and a backup.
pub struct Application<'a> {
    terminal: &'a Terminal,
    namespace: String,
}

impl Application<'_> {
    /// Changes, backs up, deletes and restores the file `runs` times. Fails if the restored file differs.
    pub async fn measure(&self, runs: usize, limits: &Limits) -> Result<Report> {
        let mut report = Report::default();
        let backup = format!("kubectl holdfast backup {APP}");
        let restore = format!("kubectl holdfast restore {APP} --path file --yes");
        for run in 0..runs {
            // The kubelet inspects containers once per second, so the runs start at different points of that second.
            let offset = Duration::from_secs_f64(run as f64 / runs as f64);
            let empty = self.time(offset, self.run_empty_job(run)).await?;
            report.sample("Empty Job", "s", empty);
            for (name, change, command) in [
                ("`backup`", format!("echo {run} > file"), &backup),
                ("`restore --path`", "rm file".to_owned(), &restore),
            ] {
                self.exec(&change).await?;
                let seconds = self.time(offset, self.run(command)).await?;
                report.sample(name, "s", seconds);
                report
                    .sample(format!("{name} / empty Job"), "x", seconds / empty)
                    .goal(Goal::MedianAtMost(limits.command_ratio));
            }
            self.exec(&format!("grep -x {run} file"))
                .await
                .context("the restored file differs")?;
        }
        Ok(report)
    }

    /// Returns the seconds that `work` takes. It starts `offset` after all Jobs in the cluster have completed.
    async fn time(&self, offset: Duration, work: impl Future<Output = Result<()>>) -> Result<f64> {
        let jobs = kube::Api::<Job>::all(self.terminal.lab.client.clone());
        eventually("all Jobs to complete", || async {
            for job in jobs.list(&ListParams::default()).await? {
                let completed = job.status.and_then(|status| status.completion_time);
                ensure!(
                    completed.is_some(),
                    "Job {} has not completed",
                    job.metadata.name.unwrap_or_default()
                );
            }
            Ok(())
        })
        .await?;
        tokio::time::sleep(offset).await;
        let started = Instant::now();
        work.await?;
        Ok(started.elapsed().as_secs_f64())
    }

    async fn run_empty_job(&self, run: usize) -> Result<()> {
        let lab = &self.terminal.lab;
        let name = format!("empty-{run}");
        lab.create(objects::shell_job(
            &self.namespace,
            &name,
            TOOLS_IMAGE,
            &[APP.to_owned()],
            "true",
        ))
        .await?;
        let completed = await_condition(lab.api::<Job>(&self.namespace), &name, is_job_completed());
        tokio::time::timeout(TIMEOUT, completed).await??;
        Ok(())
    }

    /// Runs a kubectl command in the application's namespace.
    async fn run(&self, command: &str) -> Result<()> {
        let line = format!("{command} -n {} --timeout {}s", self.namespace, TIMEOUT.as_secs());
        self.terminal.run(&line).await.map(drop)
    }

    /// Runs a script in the application's volume.
    async fn exec(&self, script: &str) -> Result<()> {
        let namespace = &self.namespace;
        let line =
            format!("kubectl exec deployment/{APP} -n {namespace} -- sh -c 'cd /volumes/{APP} && {script}'");
        self.terminal.run(&line).await.map(drop)
    }
}
