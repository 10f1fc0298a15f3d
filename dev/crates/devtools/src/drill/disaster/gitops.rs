//! Rehearses `docs/gitops.md`: destroys a cluster whose application has two PVCs, and applies the same manifests to a new
//! cluster. The lost cluster's backups must then be usable without any manual step.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use holdfast_e2e::objects;
use jiff::Timestamp;
use serde_json::{Value, json};

use super::execute;
use crate::drill::s3::S3;
use crate::drill::site::Site;
use crate::drill::{Context, condition, eventually, items, parse};
use crate::{deploy, image};

const NAMESPACE: &str = "shop";
const WIKI: &str = "deployment/wiki";
const PVCS: [&str; 2] = ["pages", "uploads"];

pub fn run(context: &Context, plugin: &Path, storage: &S3) -> Result<()> {
    storage.bucket("gitops")?;
    let start = |name| -> Result<Cluster<'_>> {
        crate::cluster::down(&context.workspace, name)?;
        let site = Site::open(context, name, &[], false)?;
        site.install(deploy::NAMESPACE, &[])?;
        storage.expose(&site)?;
        Ok(Cluster { site, plugin })
    };

    let original = start("drill-original")?;
    let git = original.protect(storage)?;
    original.back_up("first")?;
    let after_first_run = Timestamp::now();
    original.back_up("second")?;
    drop(original);

    let rebuilt = start("drill-rebuilt")?;
    rebuilt.apply(&git)?;
    rebuilt.check_files("second")?;
    rebuilt.check_history()?;

    rebuilt.holdfast(&format!("rollback wiki --at {after_first_run} --yes"))?;
    rebuilt.check_files("first")
}

/// The namespace, the PVCs and the Deployment, before they are protected.
fn application() -> Vec<Value> {
    let image = image::tools_reference("localhost");
    let mut deployment = objects::idle_deployment(NAMESPACE, "wiki", &image, PVCS[0]);
    let pod = &mut deployment["spec"]["template"]["spec"];
    pod["volumes"] =
        json!(PVCS.map(|pvc| json!({ "name": pvc, "persistentVolumeClaim": { "claimName": pvc } })));
    pod["containers"][0]["volumeMounts"] =
        json!(PVCS.map(|pvc| json!({ "name": pvc, "mountPath": format!("/volumes/{pvc}") })));

    let mut all = vec![objects::namespace(NAMESPACE, "drill"), deployment];
    all.extend(PVCS.map(|pvc| objects::pvc(NAMESPACE, pvc)));
    all
}

/// Makes the PVCs name the volume populator, as the comment in the output of `protect` advises.
fn name_populator(application: &mut [Value], manifests: &str) -> Result<()> {
    let comment: Vec<_> = manifests
        .lines()
        .filter_map(|line| line.strip_prefix("#     "))
        .collect();
    let edit: Value = serde_saphyr::from_str(&comment.join("\n"))?;
    let fields = edit["spec"].as_object().context("protect advises no edit")?;

    for object in application {
        if object["kind"] == "PersistentVolumeClaim" {
            for (field, value) in fields {
                object["spec"][field] = value.clone();
            }
        }
    }
    Ok(())
}

struct Cluster<'a> {
    site: Site<'a>,
    plugin: &'a Path,
}

impl Cluster<'_> {
    /// Runs a command of the plugin that must succeed, and returns its standard output.
    fn holdfast(&self, line: &str) -> Result<String> {
        let [output, _] = execute(self.plugin, &self.site, line, &["-n", NAMESPACE], 0)?;
        Ok(output)
    }

    fn apply(&self, objects: &[Value]) -> Result<()> {
        self.site.apply_with(objects, &["--namespace", NAMESPACE])
    }

    /// Deploys and protects the application, and returns the objects that Git then has.
    fn protect(&self, storage: &S3) -> Result<Vec<Value>> {
        let mut git = application();
        self.apply(&git)?;
        eventually("the wiki runs", || self.site.exec(NAMESPACE, WIKI, "true"))?;

        let endpoint = storage.endpoint();
        let repository = self.holdfast(&format!(
            "init s3://gitops/shop --endpoint http://{endpoint} --dry-run -o yaml"
        ))?;
        let backups = self.holdfast(&format!(
            "protect {WIKI} --repository backups --schedule @yearly --dry-run -o yaml"
        ))?;
        let mut printed = [parse(&repository)?, parse(&backups)?].concat();
        printed.retain(Value::is_object);
        self.apply(&printed)?;
        for object in ["kopiarepo/backups", "kopiasp/wiki"] {
            self.site.wait(NAMESPACE, object, "is ready", |status| {
                condition(status, "Ready")["status"] == "True"
            })?;
        }

        // An existing PVC rejects the new fields, so only the new cluster gets them.
        name_populator(&mut git, &backups)?;
        git.extend(printed);
        Ok(git)
    }

    /// Leaves each PVC with one file, which is named after the PVC and the `run`, and backs up both.
    fn back_up(&self, run: &str) -> Result<()> {
        for pvc in PVCS {
            let script = format!("cd /volumes/{pvc}; rm -f *; echo {run} > {pvc}-{run}");
            self.site.exec(NAMESPACE, WIKI, &script)?;
        }
        self.holdfast("backup wiki").map(drop)
    }

    /// Waits for the application, and checks that both PVCs have the files of this run.
    fn check_files(&self, run: &str) -> Result<()> {
        for pvc in PVCS {
            let script = format!("cd /volumes/{pvc}; ls; cat *");
            let files = eventually("the wiki runs", || self.site.exec(NAMESPACE, WIKI, &script))?;
            ensure!(
                files == format!("{pvc}-{run}\n{run}"),
                "PVC {pvc} has {files:?} instead of the {run} run"
            );
        }
        Ok(())
    }

    /// Checks that both runs of the lost cluster are listed and can be compared.
    fn check_history(&self) -> Result<()> {
        self.holdfast("snapshots wiki")?;
        let list: Value = serde_json::from_str(&self.holdfast("snapshots wiki -o json")?)?;
        let count = items(&list["items"]).len();
        ensure!(count == 2 * PVCS.len(), "snapshots lists {count} backups");

        let changes = self.holdfast("diff pvc/pages")?;
        ensure!(
            changes.contains("pages-first") && changes.contains("pages-second"),
            "diff does not show both files"
        );
        Ok(())
    }
}
