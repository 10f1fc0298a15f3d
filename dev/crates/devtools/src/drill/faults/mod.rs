//! Injects faults into a real cluster while backups, restores and a mass deletion are running, and checks that
//! Holdfast recovers without losing data. `dev/README.md` lists the faults and the checks.

mod inject;
mod invariants;
mod repository;
mod restores;
pub(super) mod soak;
pub(super) mod upgrade;
mod workload;

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum as _;
use holdfast_api::names;
use holdfast_e2e::objects;
use serde_json::{Value, json};

pub use self::inject::Fault;
use self::inject::Injection;
use self::repository::KOPIA;
use self::restores::{Applications, Interruption};
use self::workload::{APP, Workload};
use super::s3::S3;
use super::site::Site;
use super::{Context, items, name, text};
use crate::bench::audit;
use crate::cluster::Process;
use crate::deploy;
use crate::progress::{ProgressStep, print_line};
use crate::s3_proxy::{Mode, Proxy};

const CLUSTER: &str = "drill-faults";

/// Runs the faults in order, or all faults if none is named.
pub(super) fn run(context: &Context, named: &[Fault], keep: bool) -> Result<()> {
    let faults = if named.is_empty() {
        Fault::value_variants()
    } else {
        named
    };
    let env = Environment::start(context, keep)?;
    let mut run = Run::start(&env)?;
    for &fault in faults {
        run.round(fault);
    }
    run.finish()
}

/// A cluster with two operator replicas, whose Jobs reach S3 through a proxy.
struct Environment<'a> {
    context: &'a Context,
    site: Site<'a>,
    storage: S3,
    proxy: Proxy,
    plugin: PathBuf,
    /// The directory of the API server's audit log.
    audit: PathBuf,
}

impl<'a> Environment<'a> {
    /// Installs the chart in the drill's cluster, which is reused if it is running.
    fn start(context: &'a Context, keep: bool) -> Result<Self> {
        let env = Self::open(context, CLUSTER, keep)?;
        let values = [super::site::NO_BIN.to_owned()];
        deploy::install(
            &context.workspace,
            &env.site.running.kubeconfig(),
            &context.images,
            &values,
        )?;
        env.site.kubectl(
            "default",
            &[
                "delete",
                "namespace",
                "--selector=holdfast.test/part=faults",
                "--timeout=5m",
            ],
        )?;
        Ok(env)
    }

    /// Starts the cluster and the storage, without installing Holdfast.
    fn open(context: &'a Context, cluster: &'a str, keep: bool) -> Result<Self> {
        let audit = context.workspace.join(format!("target/{cluster}-audit"));
        let mut flags = audit::flags(&audit)?;
        // The watch cache would hide a compaction from the operator.
        flags.extend(["--watch-cache=false", "--etcd-compaction-interval=0"].map(str::to_owned));
        let step = ProgressStep::start("building the plugin");
        let plugin = deploy::build_binaries(&context.workspace, &step, &["kubectl-holdfast"], &[])?.remove(0);
        step.done("built");
        let env = Self {
            plugin,
            context,
            site: Site::open(context, cluster, &flags, keep)?,
            storage: S3::start(context, false)?,
            proxy: Proxy::default(),
            audit,
        };
        env.storage.expose_through(
            &env.site,
            env.proxy.listen(Ipv4Addr::LOCALHOST, env.storage.address)?,
        )?;
        Ok(env)
    }

    /// Creates a bucket, and returns a Repository in it. Only the Repository named [`KOPIA`] uses that engine.
    fn repository(&self, namespace: &str, name: &str, bucket: &str) -> Result<Value> {
        self.storage.bucket(bucket)?;
        let mut repository = objects::repository(namespace, name, "", APP, None);
        repository["spec"]["engine"] = json!(if name == KOPIA { "Kopia" } else { "Restic" });
        repository["spec"]["backend"] = json!({ "s3": {
            "bucket": bucket, "endpoint": self.storage.endpoint(), "tls": { "disableTls": true },
            "auth": { "secretRef": { "name": APP } },
        } });
        Ok(repository)
    }

    /// The running pods of backup, restore and delete Jobs.
    fn movers(&self, namespace: &str) -> Result<Vec<Value>> {
        let mut pods = items(&self.site.get(namespace, "pods")?["items"]).to_vec();
        pods.retain(|pod| {
            let operation = text(&pod["metadata"]["labels"][names::OP_LABEL]);
            pod["status"]["containerStatuses"][0]["state"]["running"].is_object()
                && [names::OP_BACKUP, names::OP_RESTORE, names::OP_DELETE_BATCH].contains(&operation)
        });
        Ok(pods)
    }

    /// The host directory of a bound PVC.
    fn volume(&self, namespace: &str, pvc: &str) -> Result<PathBuf> {
        let pvc = self.site.get(namespace, &format!("pvc/{pvc}"))?;
        let volume = self
            .site
            .get(namespace, &format!("pv/{}", text(&pvc["spec"]["volumeName"])))?;
        let path = volume["spec"]["hostPath"]["path"].as_str();
        Ok(path.context("the volume has no hostPath")?.into())
    }

    fn operator_pods(&self) -> Result<Vec<Value>> {
        let mut pods = items(&self.site.get(deploy::NAMESPACE, "pods")?["items"]).to_vec();
        pods.retain(|pod| name(pod).starts_with("holdfast-operator-"));
        Ok(pods)
    }

    fn operators(&self) -> Result<Vec<Process>> {
        self.operator_pods()?
            .iter()
            .map(|pod| self.process(pod))
            .collect()
    }

    /// The main process of a pod's only container.
    fn process(&self, pod: &Value) -> Result<Process> {
        self.site
            .running
            .container(text(&pod["status"]["containerStatuses"][0]["containerID"]))
    }
}

/// A sequence of faults and its results. A failure does not end the sequence.
struct Run<'a> {
    workload: Workload<'a>,
    /// Created for the first fault that interrupts restores.
    applications: Option<Applications<'a>>,
    operators: Vec<Process>,
    failures: Vec<String>,
}

impl<'a> Run<'a> {
    fn start(env: &'a Environment<'a>) -> Result<Self> {
        Ok(Self {
            workload: Workload::create(env)?,
            applications: None,
            operators: env.operators()?,
            failures: Vec::new(),
        })
    }

    fn round(&mut self, fault: Fault) {
        print_line(format!("== {fault:?}"));
        let started = Instant::now();
        let recovered = match fault.injection() {
            Injection::Workload(inject) => self.disturb_workload(inject, fault.may_fail_backups()),
            Injection::Restores(interruption) => self.interrupt_restores(interruption),
        };
        self.record(
            &format!("{fault:?}: recovery ({} s)", started.elapsed().as_secs()),
            recovered,
        );
        let checked = invariants::check(&mut self.workload);
        self.record(&format!("{fault:?}: invariants"), checked);
    }

    fn disturb_workload(
        &mut self,
        inject: fn(&Workload<'_>) -> Result<()>,
        may_fail_backups: bool,
    ) -> Result<()> {
        let workload = &mut self.workload;
        let injected = workload.start_round().map(|round| (round, inject(workload)));
        workload.env.proxy.set(Mode::Healthy);
        let (round, effect) = injected?;
        effect.and(workload.finish_round(&round, may_fail_backups))
    }

    fn interrupt_restores(&mut self, interruption: Interruption) -> Result<()> {
        let applications = match &mut self.applications {
            Some(applications) => applications,
            none => none.insert(Applications::create(self.workload.env)?),
        };
        applications.interrupt_restores(interruption)
    }

    fn record(&mut self, check: &str, result: Result<()>) {
        let Err(error) = result else {
            return print_line(format!("PASSED {check}"));
        };
        print_line(format!("FAILED {check}: {error:#}"));
        self.failures.push(format!("{check}: {error:#}"));
        let Workload { env, namespace, .. } = &self.workload;
        let mut outputs = Vec::new();
        for namespace in self
            .applications
            .iter()
            .map(|apps| &apps.namespace)
            .chain([namespace])
        {
            outputs.push(
                env.site
                    .kubectl(namespace, &["get", "kopiarepo,kopiasnap,kopiarestore,jobs,pods"]),
            );
            outputs.push(env.site.kubectl(namespace, &["events", "--types=Warning"]));
        }
        outputs.push(env.site.kubectl(
            deploy::NAMESPACE,
            &["logs", "deployment/holdfast-operator", "--all-pods", "--tail=30"],
        ));
        for output in outputs {
            print_line(output.unwrap_or_else(|error| format!("{error:#}")));
        }
    }

    fn finish(mut self) -> Result<()> {
        self.record(
            "every Snapshot restores",
            invariants::everything_restores(&self.workload),
        );
        self.record("quiet minute", invariants::quiet_minute(self.workload.env));
        if !self.operators.iter().all(Process::alive) {
            self.failures.push("an operator replica restarted".to_owned());
        }
        ensure!(self.failures.is_empty(), "{}", self.failures.join("\n"));
        Ok(())
    }
}
