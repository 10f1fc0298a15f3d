//! Builds the Snapshots and Restores of a new rollback, and has the operator check the Restores.

use std::time::Instant;

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_api::restore::PvcRef;
use holdfast_api::shared::RepositoryRef;
use holdfast_api::{Restore, Snapshot, names};
use jiff::Timestamp;
use kube::ResourceExt as _;
use serde_json::{Value, json};

use super::select::{Volume, check_shrinkage};
use super::{Args, resume};
use crate::client::connect::Connection;
use crate::client::kinds::Kind;
use crate::client::manifest::Manifest;
use crate::client::objects;
use crate::client::rollback_plan::{RollbackPlan, VolumePlan, name_of};
use crate::terminal::restore_check;
use crate::terminal::transcript::{self, tell};

/// Plans each volume, and warns about what its backup does not bring back. `earlier` is the rollback that this one
/// replaces.
///
/// # Errors
/// If a restore would not work, or a safety backup cannot be taken.
pub async fn volumes(
    connection: &Connection,
    args: &Args,
    volumes: &[Volume],
    earlier: Option<&RollbackPlan>,
    deadline: Option<Instant>,
) -> Result<Vec<VolumePlan>> {
    let id = format!("rollback-{}", Timestamp::now().strftime("%y%m%d-%H%M%S%3f"));
    let mut restores = Vec::new();
    for (index, Volume { pvc, source, .. }) in volumes.iter().enumerate() {
        tell!(
            "Checking that {} can be restored into PVC {pvc}.",
            source.description
        );
        let mut spec = source.spec.clone();
        args.user.apply(&mut spec);
        spec.target.pvc_ref = Some(PvcRef {
            name: pvc.clone(),
            namespace: None,
        });
        spec.options.get_or_insert_default().enable_file_deletion = true;
        // The index distinguishes PVCs whose names differ only at the end.
        let base = String::from_iter(pvc.chars().take(22));
        let name = format!("{}-{id}-{index}", base.trim_end_matches(['-', '.']));
        restores.push(Restore {
            metadata: objects::metadata(&connection.namespace, &name),
            spec,
            status: None,
        });
    }
    let checks = restore_check::dry_run(connection, &restores, deadline).await?;
    // New safety backups join the run of those that are reused, so that one undo restores them all.
    let reused = earlier.and_then(|plan| plan.safety_backups().next());
    let run = reused.and_then(|manifest| manifest["metadata"]["labels"][names::RUN_LABEL].as_str());
    let mut plans = Vec::new();
    for ((volume, restore), check) in volumes.iter().zip(restores).zip(checks) {
        let mut plan = checked_volume(volume, json!(Manifest::of(&restore)?), check)?;
        plan.safety_backup = reusable_safety_backup(connection, args, earlier, &volume.pvc).await?;
        if plan.safety_backup.is_none() && !args.no_safety_backup {
            let name = format!("{}-safety", name_of(&plan.restore));
            plan.safety_backup = Some(safety_backup(connection, volume, &name, run.unwrap_or(&id)).await?);
        }
        plans.push(plan);
    }
    Ok(plans)
}

fn manifest(connection: &Connection, kind: &str, name: &str, spec: Value) -> Value {
    let metadata = json!({ "name": name, "namespace": connection.namespace });
    json!({ "apiVersion": names::API_VERSION, "kind": kind, "metadata": metadata, "spec": spec })
}

/// The plan, without a safety backup, that restores the snapshot of the dry run `check`.
fn checked_volume(volume: &Volume, mut restore: Value, check: Restore) -> Result<VolumePlan> {
    let pvc = &volume.pvc;
    if let Some(refusal) = restore_check::refusal(&check, pvc) {
        bail!("{refusal}\nNothing was changed, and no workload was stopped.");
    }
    if !volume.is_block {
        for sentence in restore_check::differences(&check, &volume.source) {
            transcript::warn(&format!("PVC {pvc}: {sentence}"));
        }
    }
    let resolved = check.status.and_then(|status| status.resolved);
    let resolved = resolved.context("the Restore selected no backup")?;
    check_shrinkage(pvc, resolved.size_bytes == Some(0), resolved.larger_snapshot_time)?;
    if restore["spec"]["source"]["snapshotRef"].is_null() {
        // The policy could select another backup later.
        let mut identity = json!(resolved.identity);
        identity["snapshotID"] = json!(resolved.kopia_snapshot_id);
        restore["spec"]["source"] = json!({ "identity": identity });
        restore["spec"]["repository"] = json!(resolved.repository);
    }
    Ok(VolumePlan {
        pvc: pvc.clone(),
        backup_time: resolved.start_time.context("the backup has no start time")?,
        safety_backup: None,
        restore,
    })
}

/// After a failed rollback, only its safety backup has the original files.
async fn reusable_safety_backup(
    connection: &Connection,
    args: &Args,
    earlier: Option<&RollbackPlan>,
    pvc: &str,
) -> Result<Option<Value>> {
    let volume = earlier.and_then(|plan| plan.volumes.iter().find(|volume| volume.pvc == pvc));
    let Some(manifest) = volume.and_then(|volume| volume.safety_backup.as_ref()) else {
        return Ok(None);
    };
    let outcome = resume::outcome::<Snapshot>(connection, manifest).await?;
    Ok(outcome
        .unwrap_or(!args.no_safety_backup)
        .then(|| manifest.clone()))
}

async fn safety_backup(connection: &Connection, volume: &Volume, name: &str, run: &str) -> Result<Value> {
    let Volume { pvc, source, .. } = volume;
    let policy = source
        .policy
        .as_ref()
        .filter(|policy| policy.reported_pvcs().contains(&pvc.as_str()));
    let policy = policy.with_context(|| {
        format!(
            "the safety backup needs the backup's SnapshotPolicy, which is gone or no longer has PVC {pvc}. Nothing \
             was changed: add --no-safety-backup"
        )
    })?;
    ensure!(
        !policy.spec.suspend,
        "a suspended SnapshotPolicy takes no safety backup. Nothing was changed. Use --no-safety-backup, or run:\n    \
         kubectl holdfast resume {} -n {}",
        policy.name_any(),
        connection.namespace
    );
    let mut repositories = policy.spec.repository_refs();
    let repository = repositories
        .next()
        .context("the SnapshotPolicy has no repository")?;
    check_writable(connection, repository).await?;
    let mut spec = json!({ "policyRef": { "name": policy.name_any() }, "description": "Safety backup before a rollback" });
    // The workload is down meanwhile, and is started again after a failure.
    spec["failurePolicy"] = json!({ "backoffLimit": 0 });
    // Otherwise the operator adds a Snapshot for each other source and repository.
    if policy.spec.has_several_sources() {
        spec["pvc"] = json!({ "name": pvc });
    }
    if repositories.next().is_some() {
        spec["repository"] = json!(repository);
    }
    let mut snapshot = manifest(connection, "Snapshot", name, spec);
    snapshot["metadata"]["annotations"] = json!({ names::SAFETY_BACKUP: "true" });
    snapshot["metadata"]["labels"] = json!({ names::RUN_LABEL: run });
    Ok(snapshot)
}

/// Fails if the repository serves restores but takes no backups. Tenants may not read a ClusterRepository.
async fn check_writable(connection: &Connection, reference: &RepositoryRef) -> Result<()> {
    let api = Kind::named(reference.kind.as_str())?.api(connection, Some(&connection.namespace));
    if let Ok(repository) = api.get(&reference.name).await {
        let spec = &repository.data["spec"];
        ensure!(
            spec["suspend"] != true && spec["mode"] != "ReadOnly",
            "repository {} is suspended or read-only, so it takes no safety backup. Nothing was changed: change its \
             spec.suspend or spec.mode, or add --no-safety-backup",
            reference.name
        );
    }
    Ok(())
}
