//! Finds an unfinished rollback, and decides whether a command continues or replaces it.

use anyhow::{Result, ensure};
use holdfast_api::{Restore, Snapshot, names};
use serde_json::{Value, json};

use crate::client::connect::Connection;
use crate::client::objects;
use crate::client::rollback_plan::{Request, RollbackPlan, name_of};
use crate::client::runs::Run;
use crate::client::workload::Workload;

/// The plan of an unfinished rollback, if none of the workloads that it stopped has been started since.
pub fn stopped_by(workloads: &[Workload]) -> Option<&RollbackPlan> {
    let mut marked = workloads.iter().filter(|workload| workload.stopped.is_some());
    let plan = &marked.clone().next()?.stopped.as_ref()?.plan;
    marked.all(|workload| workload.replicas == 0).then_some(plan)
}

/// Like [`stopped_by`], for a rollback of `pvcs`.
///
/// # Errors
/// If the plan has another PVC, which may be partly restored, or writes anywhere else. Anyone who can edit the workload
/// can write the annotation, but this user's permissions apply.
pub fn earlier_plan<'a>(
    connection: &Connection,
    workloads: &'a [Workload],
    pvcs: &[&str],
) -> Result<Option<&'a RollbackPlan>> {
    let Some(plan) = stopped_by(workloads) else {
        return Ok(None);
    };
    ensure!(
        plan.pvcs().iter().all(|pvc| pvcs.contains(pvc)),
        "the workload is stopped for a rollback of other PVCs. Nothing was changed. Finish that rollback first:\n    {}",
        plan.request.command(&connection.namespace)
    );
    let mut manifests = plan.safety_backups().chain(plan.restores());
    let mut volumes = plan.volumes.iter();
    ensure!(
        manifests.all(|manifest| manifest["metadata"]["namespace"] == connection.namespace)
            && volumes.all(|one| one.restore["spec"]["target"] == json!({ "pvcRef": { "name": one.pvc } })),
        "the workload's annotation {} names other targets than its rollback: remove it",
        names::ROLLBACK
    );
    Ok(Some(plan))
}

/// Whether `request` resumes the plan. A rollback that failed, or that was given other arguments, is replaced.
///
/// # Errors
/// If the plan has to be replaced while one of its Restores is unfinished.
pub async fn continues(connection: &Connection, plan: &RollbackPlan, request: &Request) -> Result<bool> {
    let mut resumes = plan.request.is_repeated_by(request);
    for manifest in plan.safety_backups() {
        resumes &= outcome::<Snapshot>(connection, manifest).await? != Some(false);
    }
    let mut unfinished = Vec::new();
    for name in plan.restores().map(name_of) {
        if let Some(restore) = objects::find::<Restore>(connection, name).await? {
            resumes &= restore.outcome() != Some(false);
            unfinished.extend(
                restore
                    .metadata
                    .name
                    .clone()
                    .filter(|_| restore.outcome().is_none()),
            );
        }
    }
    ensure!(
        resumes || unfinished.is_empty(),
        "an interrupted rollback is still restoring. Nothing was changed. Wait for it, or cancel it:\n    \
         kubectl delete kopiarestore {} -n {}",
        unfinished.join(" "),
        connection.namespace
    );
    Ok(resumes)
}

/// Whether the object of a manifest succeeded; `None` if it is missing or unfinished.
pub async fn outcome<K: Run>(connection: &Connection, manifest: &Value) -> Result<Option<bool>> {
    let object = objects::find::<K>(connection, name_of(manifest)).await?;
    Ok(object.and_then(|run| run.outcome()))
}
