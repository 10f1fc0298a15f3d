//! Test helpers that create Restores and inspect the files on a PVC.

use crate::lab::Lab;
use crate::scenario::{describe_condition, remove_namespace};
use crate::wait::{Poll, TIMEOUT, until};
use crate::{objects, pods};
use anyhow::{Context, Result, bail};
use holdfast_api::restore::{RestorePhase, RestoreStatus};
use holdfast_api::{Restore, conditions, names};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::api::{Api, Patch, PatchParams};
use serde_json::{Value, json};
use std::path::PathBuf;

pub fn restore(namespace: &str, name: &str, source: Value, target: Value) -> Value {
    json!({
        "apiVersion": names::API_VERSION, "kind": "Restore",
        "metadata": { "name": name, "namespace": namespace },
        "spec": { "source": source, "target": target },
    })
}

/// A PVC whose `dataSourceRef` is a Restore.
pub fn populated_pvc(namespace: &str, name: &str, restore: &str) -> Value {
    let mut claim = objects::pvc(namespace, name);
    claim["spec"]["dataSourceRef"] = json!({ "apiGroup": names::GROUP, "kind": "Restore", "name": restore });
    claim
}

/// Waits until a Restore completes or fails.
pub async fn ended(lab: &Lab, namespace: &str, name: &str) -> Result<RestoreStatus> {
    let api: Api<Restore> = lab.api(namespace);
    until(&format!("Restore {name} to end"), TIMEOUT, || async {
        let status = api.get(name).await?.status.unwrap_or_default();
        match status.phase {
            Some(RestorePhase::Completed | RestorePhase::Failed) => Ok(Poll::Ready(status)),
            Some(
                RestorePhase::Pending
                | RestorePhase::Resolving
                | RestorePhase::Restoring
                | RestorePhase::Unknown,
            )
            | None => Ok(Poll::Pending(format!(
                "{:?}, {}",
                status.phase,
                describe_condition(&status.conditions, conditions::READY)
            ))),
        }
    })
    .await
}

/// Waits until a Restore completes; a failed Restore is an error.
pub async fn completed(lab: &Lab, namespace: &str, name: &str) -> Result<RestoreStatus> {
    let status = ended(lab, namespace, name).await?;
    if status.phase != Some(RestorePhase::Completed) {
        bail!(
            "Restore {name}: {}",
            describe_condition(&status.conditions, conditions::READY)
        );
    }
    Ok(status)
}

/// Waits until a Restore's Ready condition has this reason.
pub async fn wait_for_reason(lab: &Lab, namespace: &str, name: &str, reason: &str) -> Result<RestoreStatus> {
    let api: Api<Restore> = lab.api(namespace);
    until(&format!("Restore {name} to report {reason}"), TIMEOUT, || async {
        let status = api.get(name).await?.status.unwrap_or_default();
        let ready = conditions::get(&status.conditions, conditions::READY);
        if ready.is_some_and(|c| c.reason == reason) {
            return Ok(Poll::Ready(status));
        }
        Ok(Poll::Pending(describe_condition(
            &status.conditions,
            conditions::READY,
        )))
    })
    .await
}

/// Lists the files on a PVC with their metadata and checksums.
pub async fn content(lab: &Lab, namespace: &str, claim: &str) -> Result<Content> {
    let script = r#"find . -mindepth 1 | grep -v -x ./lost+found | sort | while read -r f; do
  what=-
  if [ -L "$f" ]; then what=$(readlink "$f"); mode=link
  else mode=$(stat -c %a "$f"); fi
  if [ -f "$f" ] && [ ! -L "$f" ]; then what=$(sha256sum < "$f" | cut -c1-64); size=$(stat -c %s "$f"); else size=-; fi
  links=$(stat -c %h "$f"); [ -d "$f" ] && [ ! -L "$f" ] && links=-
  time=$(stat -c %Y "$f"); [ -L "$f" ] && time=-
  echo "ENTRY $(stat -c %F "$f" | tr ' ' _) $mode $size $links $time $what $f"
  echo "OWNER $(stat -c %u:%g "$f") $f"
  echo "BLOCKS $(stat -c %b "$f") $f"
done"#;
    let output = pods::run_on_pvc(lab, namespace, claim, script).await?;
    let lines_with = |prefix: &str| -> Vec<String> {
        let lines = output.lines().filter_map(|line| line.strip_prefix(prefix));
        lines.map(str::to_owned).collect()
    };
    Ok(Content {
        entries: lines_with("ENTRY "),
        owners: lines_with("OWNER "),
        blocks: lines_with("BLOCKS "),
    })
}

/// The files on a PVC.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Content {
    /// Kind, mode, length, links, time and content of each entry, in the order of their paths.
    pub entries: Vec<String>,
    /// The owner of each entry.
    pub owners: Vec<String>,
    /// The disk blocks of each entry.
    pub blocks: Vec<String>,
}

impl Content {
    /// Blocks of one file.
    pub fn blocks_of(&self, path: &str) -> Result<u64> {
        let end = format!(" ./{path}");
        let line = self.blocks.iter().find(|line| line.ends_with(&end));
        let line = line.with_context(|| format!("no {path}"))?;
        Ok(line.split(' ').next().unwrap_or_default().parse()?)
    }
}

/// Lets a Job's pod run as root, in a namespace that admits it.
pub fn as_root(job: &mut Value) {
    let pod = &mut job["spec"]["template"]["spec"];
    pod["securityContext"] = json!({ "runAsUser": 0, "runAsGroup": 0 });
    pod["containers"][0]["securityContext"] = json!({});
}

/// Sets a namespace's enforced Pod Security level.
pub async fn admit(lab: &Lab, namespace: &str, level: &str) -> Result<()> {
    let api: Api<k8s_openapi::api::core::v1::Namespace> = Api::all(lab.client.clone());
    let patch = json!({ "metadata": { "labels": { "pod-security.kubernetes.io/enforce": level } } });
    api.patch(namespace, &PatchParams::default(), &Patch::Merge(patch))
        .await?;
    Ok(())
}

/// Waits until a PVC is bound.
pub async fn claim(lab: &Lab, namespace: &str, name: &str) -> Result<PersistentVolumeClaim> {
    let api: Api<PersistentVolumeClaim> = lab.api(namespace);
    until(&format!("PVC {name} to be bound"), TIMEOUT, || async {
        let claim = api.get(name).await?;
        let phase = claim
            .status
            .as_ref()
            .and_then(|s| s.phase.clone())
            .unwrap_or_default();
        Ok(if phase == "Bound" {
            Poll::Ready(claim)
        } else {
            Poll::Pending(phase)
        })
    })
    .await
}

/// Deletes the namespace `from` and rebinds the PVC's volume in the new namespace `to`.
pub async fn move_pvc(lab: &Lab, from: &str, to: &str, name: &str) -> Result<()> {
    let volumes: Api<PersistentVolume> = Api::all(lab.client.clone());
    let bound = claim(lab, from, name).await?;
    let volume = bound.spec.and_then(|s| s.volume_name).context("a volume")?;
    let keep = json!({ "spec": { "persistentVolumeReclaimPolicy": "Retain" } });
    volumes
        .patch(&volume, &PatchParams::default(), &Patch::Merge(keep))
        .await?;
    remove_namespace(lab, from).await?;
    // Without a reservation, a PVC of another scenario could bind the volume first.
    let reserve =
        json!({ "spec": { "claimRef": { "namespace": to, "uid": null, "resourceVersion": null } } });
    volumes
        .patch(&volume, &PatchParams::default(), &Patch::Merge(reserve))
        .await?;
    lab.create(objects::namespace(to, "e2e")).await?;
    let mut rebound = objects::pvc(to, name);
    rebound["spec"]["volumeName"] = json!(volume);
    lab.create(rebound).await?;
    claim(lab, to, name).await?;
    let reclaim = json!({ "spec": { "persistentVolumeReclaimPolicy": "Delete" } });
    volumes
        .patch(&volume, &PatchParams::default(), &Patch::Merge(reclaim))
        .await?;
    Ok(())
}

/// The host directory of a PVC, if the cluster is local.
pub async fn directory(lab: &Lab, namespace: &str, name: &str) -> Result<Option<PathBuf>> {
    let bound = claim(lab, namespace, name).await?;
    let volumes: Api<PersistentVolume> = Api::all(lab.client.clone());
    let volume = bound.spec.and_then(|s| s.volume_name).context("a volume")?;
    let spec = volumes.get(&volume).await?.spec.unwrap_or_default();
    let path = spec.host_path.map(|place| PathBuf::from(place.path));
    Ok(path.filter(|path| path.is_dir()))
}

/// Sets an extended attribute on a file of a PVC. Fails if the cluster is not local.
pub async fn set_attribute(
    lab: &Lab,
    (namespace, claim): (&str, &str),
    file: &str,
    name: &str,
    value: &[u8],
) -> Result<()> {
    let directory = directory(lab, namespace, claim)
        .await?
        .context("the cluster's volumes are not on this machine")?;
    let path = directory.join(file);
    xattr::set(&path, name, value).with_context(|| format!("{name} of {} cannot be set", path.display()))
}

/// The extended attributes on a PVC as sorted `file name value` lines; empty if the cluster is not local.
pub async fn attributes(lab: &Lab, namespace: &str, claim: &str) -> Result<Vec<String>> {
    let Some(directory) = directory(lab, namespace, claim).await? else {
        return Ok(Vec::new());
    };
    let mut found = Vec::new();
    let mut todo = vec![directory.clone()];
    while let Some(next) = todo.pop() {
        for entry in std::fs::read_dir(&next)? {
            let path = entry?.path();
            for name in xattr::list(&path)? {
                let value = xattr::get(&path, &name)?.unwrap_or_default();
                let shown = path.strip_prefix(&directory)?.display();
                found.push(format!("{shown} {} {value:?}", name.to_string_lossy()));
            }
            if path.is_dir() && !path.is_symlink() {
                todo.push(path);
            }
        }
    }
    found.sort();
    Ok(found)
}
