//! Runs a protected application on a new cluster. The chart, `init` and `protect` have their default settings.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use holdfast_devcluster::seaweed::{BUCKET, KEY_ID, Seaweed};
use holdfast_e2e::lab::TOOLS_IMAGE;
use holdfast_e2e::wait::eventually;
use holdfast_e2e::{Lab, objects};
use holdfast_protocol::work::EngineKind;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::batch::v1::Job;
use kube::api::ListParams;
use kube::runtime::wait::{await_condition, conditions::is_job_completed};

use super::repository::PASSWORD;
use super::{Fixtures, files};
use crate::bench::TIMEOUT;
use crate::cluster::ClusterGuard;
use crate::demo::terminal::Terminal;
use crate::deploy;
use crate::s3_proxy::{self, Proxy};

/// The name of the application's Deployment, PVC and policy.
pub const APP: &str = "app";
/// The delay of each S3 request.
const LATENCY: Duration = Duration::from_millis(30);
/// Gives the first file of [`files::fill_script`] contents that no backup has.
pub const CHANGE_ONE_FILE: &str = "head -c 100 /dev/urandom > 0/0";

/// Records and checks the contents of the files of [`files::fill_script`].
pub const CHECKSUMS: &str = "find [0-9]* -type f | xargs md5sum > checksums";
pub const VERIFY_CHECKSUMS: &str = "md5sum -c checksums > /dev/null";

/// A cluster with Holdfast installed, and an S3 server. Dropping it deletes both.
pub struct Cluster<'a> {
    terminal: Terminal,
    /// The address at which the node reaches this machine.
    host: Ipv4Addr,
    _guard: ClusterGuard<'a>,
    pub s3: Seaweed,
}

impl<'a> Cluster<'a> {
    /// Installs this checkout.
    pub(super) async fn start(fixtures: &Fixtures<'a>) -> Result<Self> {
        let harness = fixtures.harness;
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
            s3: fixtures.start_s3()?,
        })
    }

    /// Starts an application, runs the script `fill` in its volume, and backs it up to a new repository. Its namespace and its
    /// repository's prefix are named after the engine.
    pub async fn protect(&self, engine: EngineKind, fill: &str) -> Result<Application<'_>> {
        let name = format!("{engine:?}").to_lowercase();
        let application = self.prepare(&name, engine, &format!("{name}/"), fill).await?;
        application
            .run(&format!("kubectl holdfast protect deployment/{APP}"))
            .await?;
        Ok(application)
    }

    /// Like [`Self::protect`] up to the backup, in the namespace `name` and with the repository at `prefix`.
    pub async fn prepare(
        &self,
        name: &str,
        engine: EngineKind,
        prefix: &str,
        fill: &str,
    ) -> Result<Application<'_>> {
        let application = Application {
            terminal: &self.terminal,
            namespace: name.to_owned(),
            engine,
            proxy: Proxy::with_latency(LATENCY),
        };

        let address = application.proxy.listen(self.host, self.s3.address)?;
        let mut pvc = objects::pvc(name, APP);
        pvc["spec"]["resources"]["requests"]["storage"] = "12Gi".into();
        let workload = [
            objects::namespace(name, "bench"),
            pvc,
            objects::idle_deployment(name, APP, TOOLS_IMAGE, APP),
        ];
        for object in s3_proxy::service(name, address).into_iter().chain(workload) {
            self.terminal.lab.create(object).await?;
        }
        application
            .run(&format!("kubectl rollout status deployment/{APP}"))
            .await?;
        application.exec(fill).await?;

        let engine = format!("{engine:?}").to_lowercase();
        let init = format!(
            "echo {PASSWORD} | AWS_ACCESS_KEY_ID={KEY_ID} AWS_SECRET_ACCESS_KEY={PASSWORD} kubectl holdfast init \
             --endpoint http://{name}.default.svc:9000 --password-file /dev/stdin s3://{BUCKET}/{prefix} --engine {engine}"
        );
        // A new Service refuses connections until kube-proxy has added its endpoints.
        eventually("the repository to connect", || application.run(&init)).await?;
        Ok(application)
    }
}

/// A running application with one volume.
pub struct Application<'a> {
    terminal: &'a Terminal,
    namespace: String,
    pub engine: EngineKind,
    /// Delays and counts the requests to the application's repository.
    pub proxy: Proxy,
}

impl Application<'_> {
    /// Waits until all Jobs in the cluster have ended, and their writes are on disk.
    pub async fn wait_until_idle(&self) -> Result<()> {
        let jobs = kube::Api::<Job>::all(self.terminal.lab.client.clone());
        eventually("all Jobs to end", || async {
            for job in jobs.list(&ListParams::default()).await? {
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
