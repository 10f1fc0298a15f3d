//! Checks that RBAC, admission and quota allow every request that a rollback sends once the workloads are stopped.

use anyhow::{Result, ensure};
use holdfast_api::{Restore, Snapshot, names};
use k8s_openapi::api::authorization::v1::ResourceAttributes;

use crate::client::connect::Connection;
use crate::client::rollback_plan::{RollbackPlan, name_of};
use crate::client::workload::Workload;
use crate::client::{objects, quota, runs};

/// Fails with the first permission on Holdfast's kinds that the user lacks.
pub async fn check_rbac(connection: &Connection, takes_safety_backup: bool) -> Result<()> {
    let namespace = &connection.namespace;
    let mut needed = vec![
        ("create", "restores"),
        ("get", "restores"),
        ("delete", "restores"),
    ];
    if takes_safety_backup {
        needed.extend([("create", "snapshots"), ("get", "snapshots")]);
    }
    let permissions = needed.into_iter().map(|(verb, plural)| {
        let attributes = ResourceAttributes {
            group: Some(names::GROUP.to_owned()),
            resource: Some(plural.to_owned()),
            namespace: Some(namespace.clone()),
            verb: Some(verb.to_owned()),
            ..ResourceAttributes::default()
        };
        let message = format!(
            "you may not {verb} {plural} in namespace {namespace}. Nothing was changed: ask an administrator for the \
             ClusterRole edit"
        );
        (attributes, message)
    });
    connection.require_permissions(permissions).await
}

/// Sends the plan's remaining writes as dry runs.
pub async fn check_admission(
    connection: &Connection,
    workloads: &[Workload],
    plan: &RollbackPlan,
) -> Result<()> {
    let mut backups = Vec::new();
    for manifest in plan.safety_backups() {
        if objects::find::<Snapshot>(connection, name_of(manifest))
            .await?
            .is_none()
        {
            backups.push(manifest);
        }
    }
    if !backups.is_empty() {
        check_quota(connection).await?;
    }
    for manifest in backups {
        runs::create::<Snapshot>(connection, &serde_json::from_value(manifest.clone())?, true).await?;
    }
    for manifest in plan.restores() {
        if objects::find::<Restore>(connection, name_of(manifest))
            .await?
            .is_none()
        {
            runs::create::<Restore>(connection, &serde_json::from_value(manifest.clone())?, true).await?;
        }
    }
    for workload in workloads {
        workload.stop(connection, plan, true).await?;
    }
    Ok(())
}

async fn check_quota(connection: &Connection) -> Result<()> {
    for limit in quota::limits(connection, Some(&connection.namespace)).await? {
        ensure!(
            !limit.is_reached(),
            "ResourceQuota {} has no {} left for the safety backup. Nothing was changed: see \
             `kubectl holdfast quota`, or add --no-safety-backup",
            limit.name,
            limit.resource
        );
    }
    Ok(())
}
