//! An application in a namespace of its own, which the test operates with the commands that a user would type.

use super::layouts::{APP, CHECKSUMS, Layout};
use anyhow::{Context as _, Result, ensure};
use holdfast_api::names::PRIVILEGED_MOVERS;
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_e2e::scenario::{Scenario, remove_namespace, shell, suffix};
use holdfast_e2e::{Lab, eventually, objects, restores, testkit};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

pub struct Application {
    pub scenario: Scenario,
    pub layout: Layout,
    pub allows_root: bool,
    /// `host:port` of an S3 server that outlives the namespace.
    endpoint: String,
}

impl Application {
    /// Installs the application, writes its first files and protects it.
    pub async fn install(layout: Layout, allows_root: bool) -> Result<Self> {
        let lab = Lab::for_test().await?;
        let namespace = format!("table-{layout:?}-{}", suffix()).to_lowercase();
        let endpoint = testkit::s3(&lab, &format!("{namespace}-s3")).await?;
        let app = Self {
            scenario: Scenario { lab, namespace },
            layout,
            allows_root,
            endpoint,
        };
        app.create_namespace().await?;
        app.scenario
            .lab
            .create(layout.pvc(&app.scenario.namespace))
            .await?;
        app.deploy().await?;
        app.init("").await?;
        app.wait_until_running().await?;
        app.exec(&format!("{} && echo dump > dump.sql", layout.install_script()))
            .await?;
        app.write("first").await?;
        app.sync().await?;
        app.protect(&app.plugin("protect deployment/app")).await?;
        Ok(app)
    }

    pub async fn create_namespace(&self) -> Result<()> {
        let Scenario { lab, namespace } = &self.scenario;
        lab.create(objects::namespace(namespace, "e2e")).await?;
        if self.allows_root || self.layout != Layout::OwnUser {
            restores::admit(lab, namespace, "baseline").await?;
        }
        self.reset_consent().await
    }

    /// Also withdraws the consent to root movers that a remedy has given.
    pub async fn reset_consent(&self) -> Result<()> {
        let namespace = &self.scenario.namespace;
        let value = if self.allows_root { "=true" } else { "-" };
        self.kubectl(&format!(
            "annotate namespace {namespace} {PRIVILEGED_MOVERS}{value}"
        ))
        .await
        .map(drop)
    }

    pub async fn deploy(&self) -> Result<()> {
        let Scenario { lab, namespace } = &self.scenario;
        lab.create(self.layout.deployment(namespace, &lab.tools_image))
            .await?;
        Ok(())
    }

    pub async fn init(&self, flags: &str) -> Result<()> {
        let (id, key) = testkit::KEYS;
        let init = self.plugin(&format!(
            "init s3://{}/app --endpoint http://{} --engine {:?} --password-file - {flags}",
            testkit::BUCKET,
            self.endpoint,
            objects::engine()
        ));
        let password = objects::PASSWORD;
        self.run(&format!(
            "echo {password} | AWS_ACCESS_KEY_ID={id} AWS_SECRET_ACCESS_KEY={key} {init}"
        ))
        .await
        .map(drop)
    }

    /// Runs a `protect` command line, and declines if it asks for root in a namespace that does not allow it.
    pub async fn protect(&self, line: &str) -> Result<()> {
        match self.run(line).await {
            Err(question) if !self.allows_root && question.to_string().contains("--privileged=false") => {
                self.run(&format!("{line} --privileged=false")).await.map(drop)
            }
            result => result.map(drop),
        }
    }

    /// Makes the files part of the next VolumeSnapshot. [`Layout::Root`] is on storage that has none.
    async fn sync(&self) -> Result<()> {
        if self.layout != Layout::Root {
            self.exec("sync -f .").await?;
        }
        Ok(())
    }

    /// Takes a backup, and checks that it is of the application's PVC.
    pub async fn back_up(&self, name: &str) -> Result<()> {
        self.sync().await?;
        self.run(&self.plugin(&format!("backup {APP} --name {name}")))
            .await?;
        let snapshot = self.scenario.snapshot(name).await?;
        let status = snapshot
            .and_then(|snapshot| snapshot.status)
            .context("no Snapshot")?;
        let mut sources = status.resolved.iter().flat_map(|resolved| &resolved.sources);
        ensure!(
            status.phase == Some(SnapshotPhase::Succeeded) && sources.any(|source| source.pvc == APP),
            "{status:?}"
        );
        Ok(())
    }

    /// Has each of the application's users read, change, create and delete files.
    pub async fn write(&self, text: &str) -> Result<()> {
        let can_back_up_private_files = self.allows_root || self.layout.has_one_non_root_writer();
        let mode = if can_back_up_private_files { 600 } else { 644 };
        for (container, _) in self.layout.containers() {
            let script = format!(
                "cd {container} && mkdir -p pages && echo {text} >> key && chmod {mode} key && rm -f pages/* && \
                 cat key > pages/{text} && chmod 444 pages/{text}"
            );
            let shell = self.layout.shell();
            self.kubectl(&format!(
                "exec deployment/app -c {container} -- {shell} -c '{script}'"
            ))
            .await?;
        }
        Ok(())
    }

    /// The checksums of the files, and the `stat` fields in `format` of every entry.
    pub async fn files(&self, format: &str) -> Result<String> {
        let entries = "find . -name lost+found -prune -o -print | sort";
        self.exec(&format!(
            "{CHECKSUMS} && {entries} | xargs stat -c \"{format} %n\""
        ))
        .await
    }

    /// What a refusal must not change: the PVC, its files and the pod that uses them. Empty if the PVC is missing.
    pub async fn state(&self) -> Result<String> {
        let Scenario { lab, namespace } = &self.scenario;
        let pvcs = lab.api::<PersistentVolumeClaim>(namespace);
        let Some(pvc) = pvcs.get_opt(APP).await? else {
            return Ok(String::new());
        };
        Ok(format!(
            "{:?} {}{}",
            pvc.uid(),
            self.exec("hostname").await?,
            self.files("%u:%g %a %Z").await?
        ))
    }

    pub async fn wait_until_running(&self) -> Result<()> {
        self.kubectl("rollout status deployment/app --timeout=10m")
            .await?;
        eventually("the pod to accept commands", || self.exec("true"))
            .await
            .map(drop)
    }

    /// Runs a script in the volume's root, as the user that the container `main` starts with.
    pub async fn exec(&self, script: &str) -> Result<String> {
        self.kubectl(&format!("exec deployment/app -c main -- sh -c '{script}'"))
            .await
    }

    pub async fn kubectl(&self, arguments: &str) -> Result<String> {
        self.run(&format!("kubectl -n {} {arguments}", self.scenario.namespace))
            .await
    }

    /// The command line that runs the plugin with these arguments.
    pub fn plugin(&self, arguments: &str) -> String {
        format!(
            "kubectl holdfast {arguments} -n {} --timeout 10m",
            self.scenario.namespace
        )
    }

    /// Runs a command line without a terminal, and returns its standard output. An error contains all its output.
    pub async fn run(&self, line: &str) -> Result<String> {
        let lab = &self.scenario.lab;
        let directory = crate::cli::plugin()?.with_file_name("");
        let script = format!("exec </dev/null; PATH='{}':$PATH; {line}", directory.display());
        shell(lab, &script, lab.kubeconfig.parent()).await
    }

    pub async fn end(self) -> Result<()> {
        let Scenario { lab, namespace } = &self.scenario;
        remove_namespace(lab, namespace).await?;
        remove_namespace(lab, &format!("{namespace}-s3")).await
    }
}
