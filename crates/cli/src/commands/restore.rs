//! `kubectl holdfast restore`: creates a Restore for a new or existing PVC and waits for it.
//!
//! Writing to an existing PVC always needs confirmation. If the PVC appears after the check, the Restore fails.

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use holdfast_api::shared::{RepositoryKind, RepositoryRef};
use holdfast_api::workload::is_block;
use holdfast_api::{Repository, Restore, SnapshotPolicy};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use serde_json::{Value, json};

use crate::client::connect::Connection;
use crate::client::pods::pods_using;
use crate::client::source::Selection;
use crate::client::{objects, runs};
use crate::terminal::prompt;
use crate::terminal::submit::{self, Flags, TimedOut};
use crate::terminal::transcript::tell;

const EXAMPLES: &str = "Examples:
  kubectl holdfast restore photos --to photos-copy       # the newest backup, into a new PVC
  kubectl holdfast restore photos --path 2025/cat.jpg    # one file, back into the original PVC
  kubectl holdfast restore photos --at 2026-03-01 --to old # the last backup by the end of that day
  kubectl holdfast restore snapshot/photos-x7k2p --to photos-copy --dry-run -o yaml";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    backup: Selection,
    /// The PVC to write to, which is created if it does not exist. Defaults to the PVC that was backed up.
    /// Another namespace needs the consent of the backup's namespace, and its own access to the repository.
    #[arg(long, value_name = "[NAMESPACE/]PVC")]
    to: Option<String>,
    /// Restore only this file or directory, relative to the volume's root, as `ls` shows it. No wildcards.
    /// Can be repeated.
    #[arg(long)]
    path: Vec<String>,
    /// Keep existing files instead of overwriting them.
    #[arg(long, conflicts_with = "delete_extra")]
    skip_existing: bool,
    /// Also delete files that are not in the backup. With --path, only inside those directories.
    #[arg(long)]
    delete_extra: bool,
    /// Size of a new PVC, such as 10Gi. Defaults to the size of the original PVC.
    #[arg(long)]
    size: Option<String>,
    /// StorageClass of a new PVC. Defaults to the class of the original PVC.
    #[arg(long, value_name = "NAME")]
    storage_class: Option<String>,
    /// Run as root, to restore files of several owners. The namespace must allow privileged backup and restore Jobs.
    #[arg(long)]
    privileged: bool,
    /// Restore a whole volume although a pod is using the PVC.
    #[arg(long)]
    force: bool,
    /// Write to an existing PVC without asking.
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    flags: Flags,
}

/// Resolves the backup and the target, asks before writing to an existing PVC, creates the Restore and waits for it.
///
/// # Errors
/// Creates nothing if the source does not exist, the target is unsuitable or in use, or the user declines. Fails later
/// if the Restore fails or `--timeout` expires, which does not cancel the Restore.
pub async fn run(connection: &Connection, args: &Args) -> Result<String> {
    let source = args.backup.resolve(connection).await?;
    let target = args
        .to
        .as_ref()
        .or(source.pvc.as_ref())
        .context("the Snapshot does not record its PVC: choose a target with --to")?;
    let mut spec = source.spec;
    let (namespace, target) = target.split_once('/').unwrap_or((&connection.namespace, target));
    let mut original = source.pvc.as_deref();
    if namespace != connection.namespace {
        ensure!(
            spec["source"]["identity"].is_null(),
            "a backup in the recycle bin cannot be restored into another namespace: run `kubectl holdfast undelete` first"
        );
        for reference in spec["source"]
            .as_object_mut()
            .into_iter()
            .flat_map(|source| source.values_mut())
        {
            reference["namespace"] = json!(connection.namespace);
        }
        if let Some(name) = namespaced_repository(&spec, source.policy.as_ref()) {
            ensure!(
                spec["source"]["fromPolicy"].is_object(),
                "the Snapshot is in Repository {name}, which serves only its own namespace: name its policy, with --at"
            );
            spec["repository"] = json!({ "name": same_repository(connection, &name, namespace).await? });
        }
        original = None;
    }
    let connection = &Connection {
        client: connection.client.clone(),
        namespace: namespace.to_owned(),
    };
    if !args.path.is_empty() {
        spec["selection"] = json!({ "paths": args.path });
    }
    if args.privileged {
        spec["mover"]["privilegedMode"] = json!(true);
    }
    if let Some(pvc) = objects::find::<PersistentVolumeClaim>(connection, target).await? {
        ensure!(
            pvc.metadata.deletion_timestamp.is_none(),
            "PVC {target} is being deleted: wait until it is gone, or choose another name with --to"
        );
        ensure!(
            args.size.is_none() && args.storage_class.is_none(),
            "--size and --storage-class apply to a new PVC, but {target} exists: choose another name with --to"
        );
        let block = is_block(&pvc);
        let (option, effect) = args.write_mode(block);
        spec["target"] = json!({ "pvcRef": { "name": target } });
        spec["options"] = json!({ option: true });
        let part = if !args.path.is_empty() {
            args.path.join(", ")
        } else if block {
            "the disk image".to_owned()
        } else {
            "all files".to_owned()
        };
        tell!(
            "This restores {part} from {} into the existing PVC {}/{target}.\n  {effect} To leave the PVC \
             unchanged, use --to NEW-NAME.",
            source.description,
            connection.namespace
        );
        let may_be_in_use = args.force || !args.path.is_empty() || args.flags.dry_run.is_some();
        check_unused(connection, target, may_be_in_use).await?;
        prompt::confirm(
            &format!("Write to PVC {target}?"),
            args.yes || args.flags.dry_run.is_some(),
        )?;
    } else {
        spec["target"] = json!({ "pvc": new_pvc(connection, args, target, original).await? });
    }
    let manifest = args
        .flags
        .manifest("Restore", &connection.namespace, target, spec);
    if args.flags.dry_run.is_some() {
        return args.flags.preview::<Restore>(connection, &[manifest]).await;
    }
    let mut restore: Restore = runs::create(connection, &manifest, false).await?;
    if args.flags.wait {
        let name = restore.name_any();
        let waited = submit::wait(connection, restore, args.flags.deadline(), true).await;
        // A blocked Restore can start long afterwards and overwrite files, so the user must know that it remains.
        restore = waited.map_err(|error| match error.downcast::<TimedOut>() {
            Ok(timeout) => anyhow!(
                "{timeout}\nThe timeout does not cancel the Restore. To cancel it:\n    \
                 kubectl delete kopiarestore/{name} -n {}",
                connection.namespace
            ),
            Err(other) => other,
        })?;
    }
    let taken = restore
        .status
        .as_ref()
        .and_then(|status| status.resolved.as_ref()?.start_time);
    let mut text = args.flags.report(&[restore])?;
    if let Some(taken) = taken.filter(|_| !args.flags.output.is_structured()) {
        text.push_str(&format!(
            "The data in PVC {target} was restored from the backup of {taken:.0}.\n"
        ));
    }
    Ok(text)
}

/// The name of the repository that the Restore would read, unless that is a ClusterRepository or unknown.
fn namespaced_repository(spec: &Value, policy: Option<&SnapshotPolicy>) -> Option<String> {
    let chosen: Option<RepositoryRef> = serde_json::from_value(spec["repository"].clone()).ok();
    let reference = chosen.or_else(|| policy?.spec.repository_refs().next().cloned());
    reference
        .filter(|reference| reference.kind == RepositoryKind::Repository)
        .map(|reference| reference.name)
}

/// The name of the Repository in namespace `to` that is connected to the same storage as Repository `name`.
async fn same_repository(connection: &Connection, name: &str, to: &str) -> Result<String> {
    let id = |repository: &Repository| repository.status.as_ref()?.unique_id.clone();
    let wanted = id(&objects::get::<Repository>(connection, name).await?);
    let all = objects::list::<Repository>(connection, Some(to), None).await?;
    let found = all.iter().find(|other| wanted.is_some() && id(other) == wanted);
    if let (None, Some(pending)) = (found, all.iter().find(|other| id(other).is_none())) {
        let pending = pending.name_any();
        bail!(
            "Repository {pending} in namespace {to} has not connected yet, so nothing was created. Wait for it, and try \
             again:\n    kubectl wait kopiarepo/{pending} -n {to} --for=condition=Ready --timeout=5m"
        );
    }
    found.map(|other| other.name_any()).with_context(|| {
        format!(
            "Repository {name} serves only its own namespace, and {to} has no Repository that is connected to the \
             same storage. Nothing was created. Print one with `kubectl holdfast init URL --existing --password-file \
             FILE --dry-run -o yaml -n {to}`, add `mode: ReadOnly` to its spec, and apply it. To share a \
             repository between namespaces, use a ClusterRepository instead"
        )
    })
}

impl Args {
    /// The field of `spec.options` for an existing PVC, and its effect.
    fn write_mode(&self, block: bool) -> (&'static str, &'static str) {
        let (option, effect) = if self.delete_extra {
            (
                "enableFileDeletion",
                "Existing files are OVERWRITTEN, and files that are not in the backup are DELETED.",
            )
        } else if self.skip_existing {
            ("skipExisting", "Only missing files are written.")
        } else {
            (
                "overwriteFiles",
                "Existing files with the same names are OVERWRITTEN.",
            )
        };
        if block && !self.skip_existing {
            return (option, "The whole block volume is OVERWRITTEN.");
        }
        (option, effect)
    }
}

async fn new_pvc(connection: &Connection, args: &Args, name: &str, original: Option<&str>) -> Result<Value> {
    let original = match original {
        Some(name) => objects::find::<PersistentVolumeClaim>(connection, name).await?,
        None => None,
    };
    // Other tools' snapshots do not record the class. An empty class disables dynamic provisioning.
    let inherited = original
        .and_then(|pvc| pvc.spec?.storage_class_name)
        .filter(|class| !class.is_empty());
    let mut pvc = json!({ "name": name });
    if let Some(class) = args.storage_class.clone().or(inherited) {
        pvc["storageClassName"] = json!(class);
    }
    if let Some(size) = &args.size {
        pvc["capacity"] = json!(size);
    }
    Ok(pvc)
}

/// Fails if a pod may have the PVC's files open, or only warns if that is `allowed`.
async fn check_unused(connection: &Connection, pvc: &str, allowed: bool) -> Result<()> {
    let problem = match pods_using(connection, pvc).await {
        Ok(pods) => match pods
            .iter()
            .find(|pod| pod.spec.iter().any(|spec| spec.node_name.is_some()))
        {
            Some(pod) => format!("Pod {} is using PVC {pvc}", pod.name_any()),
            None => return Ok(()),
        },
        Err(error) => format!("PVC {pvc} may be in use ({error})"),
    };
    ensure!(
        allowed,
        "{problem}, and replacing files under a running application can corrupt its data. Nothing was changed: use \
         `kubectl holdfast rollback`, which stops the workload, or restore into a new PVC with --to, or add --force"
    );
    tell!("  {problem}. Stop the application first if it has these files open.");
    Ok(())
}
