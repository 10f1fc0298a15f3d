//! Demo steps 1, 4 and 5: protects an application, undoes the deletion of its backups, and restores a file.
//!
//! The steps return the text to print, because they run at the same time as other steps.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use holdfast_api::{DeletedSnapshot, Snapshot};
use holdfast_e2e::wait::eventually;
use holdfast_e2e::{Lab, objects, restores};
use kube::api::ListParams;
use serde_json::{Value, json};

use super::terminal::Terminal;

/// The file that is lost and restored.
const FILE: &str = "home.md";
/// The file's contents in the newest backup.
const TEXT: &str = "Welcome to the wiki";

/// Step 1: starts the application and takes two backups.
pub async fn protect(terminal: &Terminal, ns: &str) -> Result<String> {
    let lab = &terminal.lab;
    for object in [
        objects::namespace(ns, "demo"),
        objects::pvc(ns, "wiki"),
        objects::pvc(ns, "backups"),
        deployment(ns, &lab.tools_image),
    ] {
        lab.create(object).await?;
    }
    terminal
        .run(&format!(
            "kubectl -n {ns} rollout status deployment/wiki --timeout=5m"
        ))
        .await?;
    let in_volume = in_volume(lab, ns).await?;
    let write = |text: &str| format!("{in_volume} sh -c 'echo {text} > {FILE}'");
    terminal.run(&write("First draft")).await?;
    let engine = format!("{:?}", objects::engine()).to_lowercase();
    let mut lines = vec!["\n1. Protect an application with two commands.".to_owned()];
    for command in [
        format!("kubectl holdfast init pvc://backups --engine {engine} --timeout 5m -n {ns}"),
        format!("kubectl holdfast protect deployment/wiki --timeout 5m -n {ns}"),
        write(TEXT),
        format!("kubectl holdfast backup wiki --timeout 5m -n {ns}"),
    ] {
        lines.push(terminal.show(&command).await?);
    }
    Ok(lines.join("\n"))
}

/// Step 4: deletes every Snapshot, and gets the same backups back from the recycle bin.
pub async fn undo_deletion(terminal: &Terminal, ns: &str) -> Result<String> {
    let lab = &terminal.lab;
    let before = backup_ids(lab, ns).await?;
    ensure!(before.len() >= 2, "expected two backups, but found {before:?}");
    let delete = format!("kubectl -n {ns} delete kopiasnap --all --timeout=5m");
    let deleted = terminal.show(&delete).await?;
    let entries = lab
        .api::<DeletedSnapshot>(ns)
        .list(&ListParams::default())
        .await?;
    let binned: BTreeSet<_> = entries
        .items
        .into_iter()
        .map(|entry| entry.spec.snapshot.id)
        .collect();
    ensure!(
        binned == before,
        "the recycle bin has {binned:?} instead of {before:?}"
    );
    let listed = terminal
        .show(&format!("kubectl holdfast deletions -n {ns}"))
        .await?;
    let undeleted = terminal
        .show(&format!("kubectl holdfast undelete wiki -n {ns}"))
        .await?;
    eventually("the backups to be back", || async {
        let after = backup_ids(lab, ns).await?;
        ensure!(after == before, "found {after:?} instead of {before:?}");
        Ok(())
    })
    .await?;
    Ok(format!(
        "\n4. Someone deletes all of the wiki's backups by accident. They are still in the recycle bin.\n\
         {deleted}\n{listed}\n{undeleted}"
    ))
}

/// Step 5: deletes a file, and restores it while the application runs.
pub async fn restore_file(terminal: &Terminal, ns: &str) -> Result<String> {
    let mut lines =
        vec!["\n5. A file is lost. Restore it from an undeleted backup while the wiki runs.".to_owned()];
    let in_volume = in_volume(&terminal.lab, ns).await?;
    let mut commands = vec![format!("{in_volume} rm {FILE}")];
    // Browsing needs port forwarding, which needs a node.
    if !terminal.lab.is_rootless() {
        commands.push(format!("kubectl holdfast find wiki {FILE} -n {ns}"));
    }
    commands.push(format!(
        "kubectl holdfast restore wiki --path {FILE} --yes --timeout 5m -n {ns}"
    ));
    for command in commands {
        lines.push(terminal.show(&command).await?);
    }
    let read = terminal.show(&format!("{in_volume} cat {FILE}")).await?;
    ensure!(
        read.ends_with(TEXT),
        "the restored file should contain {TEXT:?}:\n{read}"
    );
    lines.push(read);
    Ok(lines.join("\n"))
}

/// The prefix of a shell command that runs in the application's volume.
async fn in_volume(lab: &Lab, ns: &str) -> Result<String> {
    if !lab.is_rootless() {
        return Ok(format!("kubectl -n {ns} exec deployment/wiki --"));
    }
    let directory = restores::directory(lab, ns, "wiki").await?;
    let directory = directory.context("the wiki's volume is not on this machine")?;
    Ok(format!("cd '{}' &&", directory.display()))
}

/// The repository's IDs of the backups that have a Snapshot object.
async fn backup_ids(lab: &Lab, ns: &str) -> Result<BTreeSet<String>> {
    let all = lab.api::<Snapshot>(ns).list(&ListParams::default()).await?.items;
    Ok(all
        .into_iter()
        .filter_map(|snapshot| Some(snapshot.status?.snapshot?.kopia_snapshot_id))
        .collect())
}

/// An application that runs as its own user.
fn deployment(ns: &str, image: &str) -> Value {
    let labels = json!({ "app": "wiki" });
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment",
        "metadata": { "name": "wiki", "namespace": ns },
        "spec": { "selector": { "matchLabels": labels }, "template": {
            "metadata": { "labels": labels },
            "spec": {
                "terminationGracePeriodSeconds": 1,
                "securityContext": objects::pod_security(objects::APPLICATION),
                "containers": [{
                    "name": "wiki",
                    "image": image,
                    "imagePullPolicy": "IfNotPresent",
                    "command": ["sleep", "2147483647"],
                    "workingDir": "/data",
                    "securityContext": objects::container_security(),
                    "volumeMounts": [{ "name": "data", "mountPath": "/data" }],
                }],
                "volumes": [{ "name": "data", "persistentVolumeClaim": { "claimName": "wiki" } }],
            },
        } },
    })
}
