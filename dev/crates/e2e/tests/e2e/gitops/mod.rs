//! Tests an application that real Flux deploys with the manifests that `init` and `protect` print.

mod argo_cd;
mod flux;
mod kro;
mod local_path;
mod required_label;

use std::fs;

use anyhow::{Result, ensure};
use holdfast_api::{conditions, names};
use holdfast_e2e::scenario::{Scenario, approve_command};
use holdfast_e2e::{Lab, eventually, objects};
use serde_json::{Value, json};

use crate::cli::User;
use flux::Flux;

const RESOURCES: [&str; 4] = ["pvc.yaml", "deployment.yaml", "init.yaml", "protect.yaml"];
const HOLDFAST_OBJECTS: &str = "kopiarepo/vault kopiasp/wiki snapshotschedule/wiki kopiarestore/wiki";

/// The Deployment `wiki`, with one backup of its PVC `pages`.
struct Application {
    flux: Flux,
    user: User,
}

impl Application {
    async fn deploy() -> Result<Self> {
        let lab = Lab::for_test().await?;
        let scenario = Scenario::bare(&lab, "gitops").await?;
        let ns = &scenario.namespace;
        let this = Self {
            flux: Flux::start(&scenario).await?,
            user: User::new(&scenario)?,
        };
        let mut pvc = objects::pvc(ns, "pages");
        pvc["spec"]["storageClassName"] = json!(objects::csi_class());
        fs::write(this.flux.file("pvc.yaml"), pvc.to_string())?;
        let deployment = objects::idle_deployment(ns, "wiki", &lab.tools_image, "pages");
        fs::write(this.flux.file("deployment.yaml"), deployment.to_string())?;
        let init = format!(
            "init pvc://vault --name vault --engine {:?} --dry-run -o yaml",
            objects::engine()
        );
        fs::write(this.flux.file("init.yaml"), this.user.expect(&init, 0, "").await?)?;
        this.commit(&RESOURCES[..3], &[])?;
        this.flux.sync().await?;
        this.exec(
            "echo original >page; mkdir .venv; echo module >.venv/module; \
             echo Signature: 8a477f597d28d172789f06886806bc55 >.venv/CACHEDIR.TAG; sync -f .",
        )
        .await?;
        let protect = "protect deployment/wiki --schedule @yearly --dry-run -o yaml";
        fs::write(
            this.flux.file("protect.yaml"),
            this.user.expect(protect, 0, "").await?,
        )?;
        // No PVC names the populator yet.
        this.sync(&[]).await?;
        this.user
            .expect("backup wiki --timeout 5m", 0, "succeeded")
            .await?;
        Ok(this)
    }

    /// Writes the kustomization. Each patch is merged into the object of its kind.
    fn commit(&self, resources: &[&str], patches: &[(&str, Value)]) -> Result<()> {
        let strict = (
            "Repository",
            json!({ "spec": { "deletionProtection": { "threshold": 2 } } }),
        );
        let patches: Vec<_> = patches
            .iter()
            .cloned()
            .chain([strict])
            .map(|(kind, mut patch)| {
                patch["kind"] = json!(kind);
                patch["metadata"]["name"] = json!("any");
                json!({ "target": { "kind": kind }, "patch": patch.to_string() })
            })
            .collect();
        let kustomization = json!({ "resources": resources, "patches": patches });
        Ok(fs::write(
            self.flux.file("kustomization.yaml"),
            kustomization.to_string(),
        )?)
    }

    /// Deploys everything, and requires that both Flux and the Argo CD health check find it healthy.
    async fn sync(&self, patches: &[(&str, Value)]) -> Result<()> {
        self.commit(&RESOURCES, patches)?;
        self.flux.sync().await?;
        for name in HOLDFAST_OBJECTS.split(' ') {
            eventually("the Argo CD health check to pass", || async {
                let object = self.get(name).await?;
                ensure!(argo_cd::health(&object)? == "Healthy", "{object}");
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    async fn kubectl(&self, arguments: &str) -> Result<String> {
        self.flux.scenario.kubectl(arguments).await
    }

    async fn get(&self, object: &str) -> Result<Value> {
        Ok(serde_json::from_str(
            &self.kubectl(&format!("get {object} -o json")).await?,
        )?)
    }

    async fn exec(&self, script: &str) -> Result<String> {
        self.kubectl("rollout status deployment/wiki --timeout=5m")
            .await?;
        self.kubectl(&format!(
            "exec deployment/wiki -- sh -ec 'cd /volumes/pages; {script}'"
        ))
        .await
    }

    async fn assert_has_original_files(&self) -> Result<()> {
        assert_eq!(self.exec("cat page .venv/module").await?, "original\nmodule\n");
        Ok(())
    }

    /// Removes everything from Git. Flux may not delete the Repository, so an administrator does.
    async fn prune(&self) -> Result<()> {
        self.commit(&[], &[])?;
        self.flux.push().await?;
        eventually("admission to reject the Repository's deletion", || async {
            let conditions = self.flux.status().await?["conditions"].to_string();
            ensure!(conditions.contains("acknowledge"), "{conditions}");
            Ok(())
        })
        .await?;
        self.kubectl("wait --for=delete --timeout=5m pvc/pages kopiasp/wiki kopiarestore/wiki")
            .await?;
        self.kubectl("delete kopiarepo/vault --timeout=5m").await?;
        self.flux.sync().await?;
        self.get("secret/vault-password").await.map(drop)
    }

    /// The controller runs until the namespace is gone, because the Kustomization has a finalizer.
    async fn end(self) -> Result<()> {
        self.flux.scenario.clone().end().await
    }
}

/// The fields that a comment in the manifests of `protect` tells the user to add to the PVC.
fn advised_pvc_edit(manifests: &str) -> Result<Value> {
    let comment: Vec<_> = manifests
        .lines()
        .filter_map(|line| line.strip_prefix("#     "))
        .collect();
    Ok(serde_saphyr::from_str(&comment.join("\n"))?)
}

#[tokio::test]
#[ignore = "slow, needs cluster, csi, flux, lua"]
async fn pruned_application_gets_its_data_back() -> Result<()> {
    let app = Application::deploy().await?;

    // The user overlooks the comment in the manifests.
    app.prune().await?;
    app.sync(&[]).await?;
    eventually("the empty PVC to be reported", || {
        app.user.expect("status", 0, "Re-created")
    })
    .await?;

    let manifests = fs::read_to_string(app.flux.file("protect.yaml"))?;
    let patches = [("PersistentVolumeClaim", advised_pvc_edit(&manifests)?)];
    app.sync(&patches).await?;
    app.prune().await?;
    app.sync(&patches).await?;
    app.assert_has_original_files().await?;
    app.user
        .expect("backup wiki --timeout 5m", 0, "succeeded")
        .await?;
    app.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster, csi, flux, lua"]
async fn flux_and_the_plugin_do_not_undo_each_other() -> Result<()> {
    let app = Application::deploy().await?;
    nothing_drifts(&app).await?;
    suspended_objects_are_healthy(&app).await?;
    approvals_survive(&app).await?;
    rollback_waits_for_flux_to_be_suspended(&app).await?;
    app.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster, csi, flux, lua"]
async fn change_is_deployed_while_backups_fail() -> Result<()> {
    let app = Application::deploy().await?;
    app.exec("echo secret >unreadable; chmod 0 unreadable; sync -f .")
        .await?;
    // In a copy of the volume, an fsGroup could make the file readable.
    let direct = ("SnapshotPolicy", json!({ "spec": { "copyMethod": "Direct" } }));
    app.sync(std::slice::from_ref(&direct)).await?;

    app.user.expect("backup wiki --timeout 5m", 1, "").await?;
    eventually("the schedule to show the failure", || async {
        let table = app.kubectl("get snapshotschedule/wiki").await?;
        ensure!(table.contains("BackupFailed"), "{table}");
        Ok(())
    })
    .await?;

    let release = (
        "Deployment",
        json!({ "metadata": { "labels": { "release": "two" } } }),
    );
    app.sync(&[direct, release]).await?;
    assert_eq!(
        app.get("deployment/wiki").await?["metadata"]["labels"]["release"],
        "two"
    );
    app.user.expect("status", 0, "Failing").await?;
    app.end().await
}

async fn nothing_drifts(app: &Application) -> Result<()> {
    app.user
        .expect("protect pages --keep daily=1", 1, "Flux manages")
        .await?;
    app.sync(&[]).await?;
    let generations = app
        .kubectl(&format!(
            "get {HOLDFAST_OBJECTS} -o jsonpath='{{.items[*].metadata.generation}}'"
        ))
        .await?;
    assert_eq!(generations, "1 1 1 1");
    let events = app.kubectl("events --for kustomization/apps").await?;
    assert!(
        events.contains("/wiki created") && !events.contains(" configured"),
        "{events}"
    );
    Ok(())
}

async fn suspended_objects_are_healthy(app: &Application) -> Result<()> {
    app.user.expect("suspend wiki", 0, "Suspended").await?;
    app.sync(&[]).await?;
    assert_eq!(app.get("kopiasp/wiki").await?["spec"]["suspend"], true);
    app.user.expect("doctor", 0, "kubectl holdfast resume").await?;

    // A schedule notices that its policy is suspended when a run is due.
    let every_minute = (
        "SnapshotSchedule",
        json!({ "spec": { "schedule": { "cron": "* * * * *" } } }),
    );
    app.sync(&[every_minute]).await?;
    let ready = r#"jsonpath='{.status.conditions[?(@.type=="Ready")].reason}'"#;
    app.kubectl(&format!(
        "wait snapshotschedule/wiki --timeout=5m --for={ready}=Suspended"
    ))
    .await?;
    assert_eq!(
        argo_cd::health(&app.get("snapshotschedule/wiki").await?)?,
        "Healthy"
    );

    let suspend = json!({ "suspend": true });
    app.sync(&[
        ("Repository", json!({ "spec": suspend })),
        ("SnapshotPolicy", json!({ "spec": suspend })),
        ("SnapshotSchedule", json!({ "spec": { "schedule": suspend } })),
    ])
    .await?;
    app.sync(&[]).await?;
    app.user.expect("resume wiki", 0, "Resumed").await.map(drop)
}

/// Approves once with the condition's command and once with the plugin.
async fn approvals_survive(app: &Application) -> Result<()> {
    let scenario = &app.flux.scenario;
    for with_plugin in [false, true] {
        let snapshots = ["one", "two"].map(|name| format!("{name}-{with_plugin}"));
        for name in &snapshots {
            scenario.back_up(name, "wiki").await?;
        }
        let both = format!("kopiasnap {}", snapshots.join(" "));
        app.kubectl(&format!("delete {both} --wait=false")).await?;
        let held = scenario
            .repository_condition(conditions::MASS_DELETION_HELD, |c| {
                c.status == "True" && c.message.contains("2 held")
            })
            .await?;
        if with_plugin {
            app.user.expect("approve repository/vault --yes", 0, "").await?;
        } else {
            scenario.shell(&approve_command(&held.message)?).await?;
        }
        app.kubectl("annotate kopiarepo/vault plain=kubectl").await?;
        app.sync(&[]).await?;
        let annotations = app.get("kopiarepo/vault").await?["metadata"]["annotations"].take();
        assert!(
            annotations["plain"].is_null() && annotations[names::ALLOW_MASS_DELETION].is_string(),
            "{annotations}"
        );
        app.kubectl(&format!("wait --for=delete --timeout=5m {both}"))
            .await?;
    }
    Ok(())
}

async fn rollback_waits_for_flux_to_be_suspended(app: &Application) -> Result<()> {
    const ROLLBACK: &str = "rollback wiki --yes --timeout 10m";
    app.exec("echo damaged >page").await?;
    app.user
        .follow_remedy(&app.flux.scenario, ROLLBACK, "Flux")
        .await?;
    assert_eq!(app.exec("cat page").await?, "damaged\n");
    let reconcile_while_stopped = async {
        app.kubectl("wait deployment/wiki --timeout=5m --for=jsonpath={.spec.replicas}=0")
            .await?;
        app.flux.sync().await?;
        let deployment = app.get("deployment/wiki").await?;
        // Only the rollback, which also empties its annotation, may have started the application.
        let is_finished = deployment["metadata"]["annotations"][names::ROLLBACK] == "";
        ensure!(deployment["spec"]["replicas"] == 0 || is_finished, "{deployment}");
        Ok(())
    };
    tokio::try_join!(app.user.expect(ROLLBACK, 0, ""), reconcile_while_stopped)?;
    app.assert_has_original_files().await
}
