//! Recovers many lost namespaces from one repository with `restore --all -A`, on a rootless cluster.
//!
//! The repository, its scans, the control plane, the operator and the plugin are real. Of the lookups and restores, only
//! the first ones run the mover, and the others repeat their results.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use holdfast_api::repository::Concurrency;
use holdfast_api::{ClusterRepository, SnapshotSchedule, names};
use holdfast_e2e::jobs::Watch;
use holdfast_e2e::lab::{DEPLOYMENT, TOOLS_IMAGE};
use holdfast_e2e::{Lab, Poll, objects, restores, until};
use holdfast_protocol::JOB_SPEC_ANNOTATION;
use holdfast_protocol::backend::BackendAccess;
use holdfast_protocol::work::{MoverJobSpec, Operation};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::api::{ListParams, Patch, PatchParams};
use kube::{Api, ResourceExt as _};
use serde_json::json;

use crate::bench::data_path::process;
use crate::bench::harness::Harness;
use crate::bench::report::{Goal, Report};
use crate::bench::{TIMEOUT, measure};
use crate::cluster::{Mode, Running};
use crate::drill::s3::{CREDENTIALS, S3};
use crate::progress::ProgressStep;
use crate::{deploy, sh};

pub const PART: &str = "fleet/recovery";
/// The default number of lost namespaces.
pub const NAMESPACES: usize = 200;
/// The PVCs of each namespace.
const PVCS: [&str; 5] = ["data-0", "data-1", "data-2", "data-3", "data-4"];
/// The namespace whose backups are repeated for the lost ones.
const ORIGINAL: &str = "original";
const REPOSITORY: &str = "shared";

/// Wraps the mover. A lookup or restore repeats the result of an earlier one for a PVC of the same name.
const REPLAYING_MOVER: &str = r#"#!/bin/sh
read -r work <"$HOLDFAST_WORK_PATH"
case $work in
*'"dryRun":true'*) exec "@MOVER@" ;;
*'"operation":{"resolve"'*) operation=resolve ;;
*'"operation":{"restore"'*) operation=restore ;;
*) exec "@MOVER@" ;;
esac
pvc=${work##*/data-}
result="@RESULTS@/$operation-${pvc%%\"*}"
[ -e "$result" ] && exec cp "$result" "$HOLDFAST_TERMINATION_PATH"
"@MOVER@" && cp "$HOLDFAST_TERMINATION_PATH" "$result.$$" && mv "$result.$$" "$result"
"#;

struct Benchmark<'a> {
    lab: Lab,
    plugin: PathBuf,
    mover: PathBuf,
    scratch: &'a Path,
    /// The lost namespaces.
    namespaces: Vec<String>,
}

pub async fn run(harness: &Harness, limits: &super::Limits, namespaces: usize) -> Result<()> {
    let scratch = tempfile::tempdir()?;
    let scratch = scratch.path();
    let mover = harness.binary("holdfast-mover")?;
    let script = REPLAYING_MOVER
        .replace("@MOVER@", &mover.to_string_lossy())
        .replace("@RESULTS@", &scratch.to_string_lossy());
    let wrapper = scratch.join("mover");
    fs::write(&wrapper, script)?;
    fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755))?;
    let storage = S3::start_in(scratch, &harness.testkit()?, false)?;
    storage.bucket("backups")?;

    let (mut running, _guard) = harness.cluster_in(Mode::Rootless, "bench-recovery", false, &[])?;
    let values = ["features.credentialProjection.enabled=true".to_owned()];
    deploy::install_rootless(&mut running, &harness.binary(DEPLOYMENT)?, &wrapper, &values)?;
    let benchmark = Benchmark {
        lab: Lab::open(&running.kubeconfig(), TOOLS_IMAGE).await?,
        plugin: harness.binary("kubectl-holdfast")?,
        mover,
        scratch,
        namespaces: (0..namespaces).map(|n| format!("lost-{n}")).collect(),
    };
    let step = ProgressStep::start(format!("backing up {} PVCs", namespaces * PVCS.len()));
    benchmark.protect_original(&storage).await?;
    benchmark.repeat_backups(&storage).await?;
    benchmark.scan().await?;
    step.done("done");
    let mut report = Report::default();
    let result = benchmark.recover(&running, limits, &mut report).await;
    harness.finish(PART, Ok(report));
    // The cluster's logs are deleted with it.
    let log = harness.output(PART, "log")?;
    fs::copy(running.paths.logs().join(format!("{DEPLOYMENT}.log")), &log)?;
    result.with_context(|| format!("the recovery failed; the operator's log is {}", log.display()))
}

impl Benchmark<'_> {
    fn holdfast(&self, line: &str) -> Command {
        let mut command = sh::cmd(&self.plugin, line.split(' '));
        command
            .arg("--timeout=2h")
            .env("KUBECONFIG", &self.lab.kubeconfig)
            .envs(CREDENTIALS);
        command
    }

    async fn protect_original(&self, storage: &S3) -> Result<()> {
        fs::write(self.scratch.join(objects::PASSWORD_KEY), objects::PASSWORD)?;
        let address = storage.address;
        let mut init = self.holdfast(&format!(
            "init s3://backups/all --cluster --engine restic --endpoint http://{address}"
        ));
        init.arg("--password-file")
            .arg(self.scratch.join(objects::PASSWORD_KEY));
        sh::run("create the repository", &mut init)?;
        self.lab.create(objects::namespace(ORIGINAL, "benchmark")).await?;
        for pvc in PVCS {
            self.lab.create(objects::pvc(ORIGINAL, pvc)).await?;
            fs::write(self.volume(pvc).await?.join("file"), "data")?;
        }
        // No scheduled backup falls into the measurement.
        let protect = format!(
            "protect {} -n {ORIGINAL} --name app --schedule @yearly --yes",
            PVCS.join(" ")
        );
        sh::run("protect the PVCs", &mut self.holdfast(&protect)).map(drop)
    }

    async fn volume(&self, pvc: &str) -> Result<PathBuf> {
        let directory = restores::directory(&self.lab, ORIGINAL, pvc).await?;
        directory.with_context(|| format!("PVC {pvc} has no local directory"))
    }

    /// Runs the mover with the input of each original backup, for every lost namespace of another cluster.
    async fn repeat_backups(&self, storage: &S3) -> Result<()> {
        let backups = ListParams::default().labels(&format!("{}={}", names::OP_LABEL, names::OP_BACKUP));
        let source = self.volume(PVCS[0]).await?;
        for pod in self.lab.api::<Pod>(ORIGINAL).list(&backups).await? {
            let mut spec = MoverJobSpec::parse(&pod.annotations()[JOB_SPEC_ANNOTATION])?;
            (spec.cluster, spec.results) = ("lost".to_owned(), None);
            // Writing to the server's directory saves several requests for each backup.
            let path = storage.directory.join("backups/all").display().to_string();
            spec.repository.backend = BackendAccess::Filesystem { path };
            if let Operation::Backup { items } = &mut spec.operation {
                let original = items.pop().context("the backup has no source")?;
                items.extend(self.namespaces.iter().map(|namespace| {
                    let mut item = original.clone();
                    item.uid = format!("{namespace}-{}", item.uid);
                    item.source.hostname.clone_from(namespace);
                    item.read_from = source.display().to_string();
                    item
                }));
            }
            let work = self.scratch.join("work");
            fs::write(&work, serde_json::to_vec(&spec)?)?;
            let mut mover = Command::new(&self.mover);
            mover
                .env_clear()
                .env("HOLDFAST_WORK_PATH", work)
                .env("HOLDFAST_TERMINATION_PATH", self.scratch.join("outcome"))
                .envs(["HOLDFAST_SECRET_DIR", "TMPDIR"].map(|name| (name, self.scratch)));
            sh::run("back up the lost namespaces", &mut mover)?;
        }
        Ok(())
    }

    async fn scan(&self) -> Result<()> {
        let api = Api::<ClusterRepository>::all(self.lab.client.clone());
        let request =
            json!({ "metadata": { "annotations": { names::SCAN_REQUESTED_AT: jiff::Timestamp::now() } } });
        api.patch(REPOSITORY, &PatchParams::default(), &Patch::Merge(request))
            .await?;
        until("the scan", TIMEOUT, || async {
            let status = api.get(REPOSITORY).await?.status.unwrap_or_default();
            let found = status.catalog.and_then(|catalog| catalog.without_namespace_count);
            ensure!(
                found == i64::try_from(self.namespaces.len() * PVCS.len()).ok(),
                "found {found:?} backups"
            );
            Ok(Poll::Ready(()))
        })
        .await
    }

    /// Fills the report also if the command fails.
    async fn recover(&self, running: &Running, limits: &super::Limits, report: &mut Report) -> Result<()> {
        let client = || self.lab.client.clone();
        let jobs = Watch::restores(Api::all(client())).await?;
        let step = ProgressStep::start(format!("recovering {} namespaces", self.namespaces.len()));
        let mut restore = self.holdfast("restore --all -A --yes --original-gone");
        // The files belong to the user who runs the benchmark, which may be root.
        restore.args(self.namespaces.iter().map(|name| format!("--allow-root={name}")));
        let usage = process::measure(vec![restore]);
        step.done("ended");

        let lost = ListParams::default().fields(&format!("metadata.namespace!={ORIGINAL}"));
        let pvcs = Api::<PersistentVolumeClaim>::all(client()).list(&lost).await?;
        let restored = pvcs.iter().filter(|pvc| {
            let phase = pvc.status.as_ref().and_then(|status| status.phase.as_deref());
            phase == Some("Bound") && PVCS.contains(&pvc.name_any().as_str())
        });
        let missed = self.namespaces.len() * PVCS.len() - restored.count();
        let schedules = Api::<SnapshotSchedule>::all(client()).list(&lost).await?;
        let unprotected = self.namespaces.iter().filter(|name| {
            schedules
                .iter()
                .all(|schedule| schedule.metadata.namespace.as_ref() != Some(*name))
        });
        let jobs_per_pvc = jobs.all().len() as f64 / (self.namespaces.len() * PVCS.len()) as f64;
        report
            .sample("Lookup and restore Jobs for each PVC", "", jobs_per_pvc)
            .goal(Goal::AtMost(1.0));
        for (name, value, limit) in [
            (
                "Most of those Jobs at once",
                jobs.peak(),
                Concurrency::DEFAULT_RESTORES,
            ),
            ("PVCs missed", missed, 0),
            ("Namespaces without a schedule", unprotected.count(), 0),
        ] {
            report
                .sample(name, "", value as f64)
                .goal(Goal::AtMost(limit.into()));
        }
        let operator = running
            .pid_of(DEPLOYMENT)
            .context("the operator has no process")?;
        report
            .sample(
                "Peak memory of the operator",
                "MiB",
                measure::peak_mebibytes(operator.try_into()?)?,
            )
            .goal(Goal::AtMost(limits.peak_mebibytes));
        let usage = usage?;
        report.sample("Peak memory of the plugin", "MiB", usage.mebibytes);
        report.sample("Time", "s", usage.seconds);
        Ok(())
    }
}
