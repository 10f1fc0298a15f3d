//! Tests an application whose objects real kro creates, deletes and corrects.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};
use holdfast_api::Snapshot;
use holdfast_e2e::jobs::Watch;
use holdfast_e2e::scenario::Scenario;
use holdfast_e2e::{Lab, TIMEOUT, eventually, objects, tier};
use kube::ResourceExt as _;
use kube::config::Kubeconfig;
use serde_json::{Value, json};
use tokio::process::{Child, Command};

use crate::cli::User;

const GRAPH: &str = include_str!("kro.yaml");
const INSTANCE: &str = "backedupapp.kro.run/wiki";
const PVCS: &str = "pvc/wiki-pages pvc/wiki-uploads";
/// The user as which the chart of kro runs it.
const KRO_USER: &str = "system:serviceaccount:kro-system:kro";
const SCHEDULE: &str = "snapshotschedule/wiki";

/// The instance `wiki` of the graph in `kro.yaml`.
struct Application {
    scenario: Scenario,
    user: User,
    /// The IDs of the backups that were seen so far.
    backups: BTreeSet<String>,
    _controller: Child,
    _kubeconfig: tempfile::NamedTempFile,
}

impl Application {
    /// Starts kro with its default settings, and installs the graph.
    async fn install() -> Result<Self> {
        let lab = Lab::for_test().await?;
        let scenario = Scenario::with_protection(&lab, "kro", json!({ "threshold": 2 })).await?;

        let binary = scenario.shell("command -v kro").await?;
        let crds = Path::new(binary.trim())
            .canonicalize()?
            .with_file_name("crds.yaml");
        for command in ["apply --server-side", "wait --for=condition=Established"] {
            scenario
                .kubectl(&format!("{command} -f '{}'", crds.display()))
                .await?;
        }

        let mut config = Kubeconfig::read_from(&lab.kubeconfig)?;
        for user in config
            .auth_infos
            .iter_mut()
            .filter_map(|named| named.auth_info.as_mut())
        {
            user.impersonate = Some(KRO_USER.to_owned());
            user.impersonate_groups = Some(vec!["system:masters".to_owned()]);
        }
        let kubeconfig = tempfile::NamedTempFile::new()?;
        serde_json::to_writer(&kubeconfig, &config)?;

        let controller = Command::new("kro")
            .args([
                "--metrics-bind-address=0",
                "--health-probe-bind-address=0",
                "--zap-log-level=error",
            ])
            .env("KUBECONFIG", kubeconfig.path())
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .context("cannot start kro")?;

        let graph = tempfile::NamedTempFile::new()?;
        std::fs::write(&graph, GRAPH)?;
        scenario
            .kubectl(&format!("apply -f '{}'", graph.path().display()))
            .await?;

        let this = Self {
            user: User::new(&scenario)?,
            scenario,
            backups: BTreeSet::new(),
            _controller: controller,
            _kubeconfig: kubeconfig,
        };
        this.wait_until_ready("resourcegraphdefinition/backed-up-app")
            .await?;
        Ok(this)
    }

    async fn wait_until_ready(&self, object: &str) -> Result<()> {
        eventually(&format!("{object} to be Ready"), || async {
            let text = self
                .scenario
                .kubectl(&format!("get {object} -o jsonpath={{.status.conditions}}"))
                .await?;
            let conditions: Vec<Value> = serde_json::from_str(&text)?;
            ensure!(
                conditions
                    .iter()
                    .any(|c| c["type"] == "Ready" && c["status"] == "True"),
                "{text}"
            );
            Ok(())
        })
        .await
    }

    async fn create(&self) -> Result<()> {
        let lab = &self.scenario.lab;
        lab.create(json!({
            "apiVersion": "kro.run/v1alpha1", "kind": "BackedUpApp",
            "metadata": { "name": "wiki", "namespace": self.scenario.namespace },
            "spec": { "image": lab.tools_image, "storageClass": objects::csi_class(), "volumes": ["pages", "uploads"] },
        }))
        .await?;
        self.wait_until_ready(INSTANCE).await
    }

    async fn delete(&self) -> Result<()> {
        self.scenario
            .kubectl(&format!("delete {INSTANCE} --timeout=5m"))
            .await?;
        self.scenario
            .kubectl(&format!("wait --for=delete --timeout=5m {PVCS} kopiasp/wiki"))
            .await
            .map(drop)
    }

    /// Changes the instance, and waits until kro has created or deleted the schedule.
    async fn configure(&self, spec: Value) -> Result<()> {
        let state = if spec["scheduled"] == true {
            "create"
        } else {
            "delete"
        };
        let patch = json!({ "spec": spec });
        self.scenario
            .kubectl(&format!("patch {INSTANCE} --type=merge -p '{patch}'"))
            .await?;
        self.scenario
            .kubectl(&format!("wait --for={state} --timeout=5m {SCHEDULE}"))
            .await
            .map(drop)
    }

    /// Runs the script in the root of each volume.
    async fn exec(&self, script: &str) -> Result<String> {
        self.scenario
            .kubectl("rollout status deployment/wiki --timeout=5m")
            .await?;
        let command = format!("for volume in pages uploads; do cd /volumes/wiki-$volume; {script}; done");
        self.scenario
            .kubectl(&format!("exec deployment/wiki -- sh -ec '{command}'"))
            .await
    }

    async fn write(&self, version: &str) -> Result<()> {
        self.exec(&format!("echo $volume {version} >file; sync -f ."))
            .await
            .map(drop)
    }

    async fn assert_has(&self, version: &str) -> Result<()> {
        assert_eq!(
            self.exec("cat file").await?,
            format!("pages {version}\nuploads {version}\n")
        );
        Ok(())
    }

    async fn back_up(&mut self, version: &str) -> Result<()> {
        self.write(version).await?;
        self.user.expect("backup wiki --timeout 5m", 0, "").await?;
        self.backups.extend(self.stored(|_| true).await?);
        Ok(())
    }

    /// The IDs of the `wanted` Snapshots that have a backup and are not being deleted.
    async fn stored(&self, wanted: impl Fn(&Snapshot) -> bool) -> Result<BTreeSet<String>> {
        let mut snapshots = self.scenario.snapshots().await?;
        snapshots.retain(|snapshot| snapshot.metadata.deletion_timestamp.is_none() && wanted(snapshot));
        let stored = snapshots
            .into_iter()
            .filter_map(|snapshot| snapshot.status?.snapshot);
        Ok(stored
            .map(|backup| backup.kopia_snapshot_id.to_string())
            .collect())
    }

    /// Creates the schedule, and deletes it once it owns a backup of each PVC.
    async fn run_and_delete_schedule(&mut self, on_delete: &str) -> Result<()> {
        self.configure(json!({ "scheduled": true, "cron": "* * * * *", "onScheduleDelete": on_delete }))
            .await?;
        let uid = self
            .scenario
            .kubectl(&format!("get {SCHEDULE} -o jsonpath={{.metadata.uid}}"))
            .await?;

        let is_owned = |snapshot: &Snapshot| snapshot.owner_references().iter().any(|owner| owner.uid == uid);
        let owned = eventually("a scheduled backup of both PVCs", || async {
            let owned = self.stored(is_owned).await?;
            ensure!(owned.len() >= 2, "{owned:?}");
            Ok(owned)
        })
        .await?;

        self.backups.extend(owned);
        self.configure(json!({ "scheduled": false })).await
    }

    async fn assert_no_backup_is_lost(&self) -> Result<()> {
        eventually("every backup to have a Snapshot", || async {
            let stored = self.stored(|_| true).await?;
            ensure!(
                stored.is_superset(&self.backups),
                "{:?}",
                self.backups.difference(&stored)
            );
            Ok(())
        })
        .await
    }
}

#[tokio::test]
#[ignore = "slow, needs cluster, csi, kro"]
async fn application_keeps_its_backups_and_gets_its_data_back() -> Result<()> {
    let mut app = Application::install().await?;
    let delete_jobs = Watch::start(&app.scenario.lab.client, &app.scenario.namespace).await?;
    app.create().await?;
    app.back_up("first").await?;

    schedule_flaps(&mut app).await?;
    deletion_with_the_schedule_is_held_and_explained(&mut app).await?;
    recreated_instance_gets_its_data(&mut app).await?;
    rollback_waits_for_the_instance_to_be_suspended(&mut app).await?;
    instance_takes_over_a_recovery(&mut app).await?;

    app.assert_no_backup_is_lost().await?;
    assert_eq!(delete_jobs.all().len(), 0);

    // The controller runs until the namespace is gone, because the instance has a finalizer.
    app.scenario.clone().end().await
}

async fn schedule_flaps(app: &mut Application) -> Result<()> {
    app.configure(json!({ "scheduled": false })).await?;
    for _ in 0..tier::size(1, 3) {
        app.run_and_delete_schedule("Retain").await?;
        for scheduled in [true, false].repeat(4) {
            app.configure(json!({ "scheduled": scheduled })).await?;
        }
    }
    app.assert_no_backup_is_lost().await
}

async fn deletion_with_the_schedule_is_held_and_explained(app: &mut Application) -> Result<()> {
    let cause = format!("{KRO_USER} deleted schedule wiki at");
    app.scenario.lab.records_users(TIMEOUT).await?;
    app.run_and_delete_schedule("Delete").await?;
    eventually("the hold", || app.user.expect("deletions", 0, &cause)).await?;

    app.configure(json!({ "scheduled": true, "cron": "@yearly", "onScheduleDelete": "Retain" }))
        .await?;
    app.user
        .expect("deletions", 0, "The schedule now exists again.")
        .await?;
    app.user
        .expect("undelete repository/vault", 0, "Undeleted")
        .await?;
    app.assert_no_backup_is_lost().await
}

async fn recreated_instance_gets_its_data(app: &mut Application) -> Result<()> {
    for round in 0..tier::size(2, 4) {
        let version = format!("round-{round}");
        app.back_up(&version).await?;
        app.delete().await?;
        app.create().await?;
        app.assert_has(&version).await?;
    }
    Ok(())
}

async fn rollback_waits_for_the_instance_to_be_suspended(app: &mut Application) -> Result<()> {
    const ROLLBACK: &str = "rollback wiki --yes --timeout 10m";
    app.back_up("good").await?;
    app.write("damaged").await?;

    app.user
        .follow_remedy(&app.scenario, ROLLBACK, "kro would start")
        .await?;
    app.assert_has("damaged").await?;
    app.user.expect(ROLLBACK, 0, "").await?;

    app.scenario
        .kubectl(&format!("annotate {INSTANCE} kro.run/reconcile-"))
        .await?;
    app.wait_until_ready(INSTANCE).await?;
    app.assert_has("good").await
}

async fn instance_takes_over_a_recovery(app: &mut Application) -> Result<()> {
    app.back_up("last").await?;
    app.delete().await?;
    app.assert_no_backup_is_lost().await?;
    eventually("doctor to advise the manifests", || {
        app.user
            .expect("doctor", 6, "Applying the application's manifests")
    })
    .await?;

    app.user
        .expect(
            "restore --all --yes --timeout 10m",
            0,
            "you can still apply them later",
        )
        .await?;
    let get_volumes = format!("get {PVCS} -o jsonpath='{{.items[*].spec.volumeName}}'");
    let restored = app.scenario.kubectl(&get_volumes).await?;

    app.create().await?;
    app.assert_has("last").await?;
    assert_eq!(app.scenario.kubectl(&get_volumes).await?, restored);
    app.back_up("afterwards").await
}
