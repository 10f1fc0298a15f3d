//! Checks that RBAC, admission and quota allow every request that a rollback sends once the workloads are stopped.

use anyhow::{Result, ensure};
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_api::{Snapshot, names};
use holdfast_core::command::Command;
use k8s_openapi::api::authorization::v1::ResourceAttributes;

use super::plan::VolumePlan;
use crate::backups::{quota, runs};
use crate::client::connect::Connection;
use crate::client::objects;
use crate::rollbacks::rollback_state::RollbackState;
use crate::rollbacks::workload::Workload;

/// Fails with the first permission on Holdfast's kinds or on Leases that the user lacks.
pub async fn check_rbac(connection: &Connection, takes_safety_backup: bool) -> Result<()> {
    let namespace = &connection.namespace;
    let mut needed = vec![
        (names::GROUP, "restores", &["create", "get", "delete"][..]),
        ("coordination.k8s.io", "leases", &["create", "get", "update"]),
    ];
    if takes_safety_backup {
        needed.push((names::GROUP, "snapshots", &["create", "get"]));
    }
    let mut permissions = Vec::new();
    for (group, plural, verbs) in needed {
        for &verb in verbs {
            let attributes = ResourceAttributes {
                group: Some(group.to_owned()),
                resource: Some(plural.to_owned()),
                namespace: Some(namespace.clone()),
                verb: Some(verb.to_owned()),
                ..ResourceAttributes::default()
            };
            let message = format!(
                "you may not {verb} {plural} in namespace {namespace}. Nothing was changed: ask an administrator for \
                 the ClusterRole edit"
            );
            permissions.push((attributes, message));
        }
    }
    connection.require_permissions(permissions).await
}

/// Sends the rollback's writes as dry runs.
pub async fn check_admission(
    connection: &Connection,
    workloads: &[Workload],
    plans: &[VolumePlan],
) -> Result<()> {
    let safety_backups = plans.iter().flat_map(|plan| &plan.safety_backup).count();
    if safety_backups > 0 {
        check_quota(connection, safety_backups).await?;
    }
    for plan in plans {
        if let Some(snapshot) = &plan.safety_backup {
            runs::create(connection, snapshot, true).await?;
        }
        runs::create(connection, &plan.restore, true).await?;
    }
    for workload in workloads {
        workload.stop(connection, &RollbackState::default(), true).await?;
    }
    Ok(())
}

async fn check_quota(connection: &Connection, safety_backups: usize) -> Result<()> {
    let namespace = Some(connection.namespace.as_str());
    let limits = quota::limits(connection, namespace).await?;
    if limits.is_empty() {
        return Ok(());
    }
    let snapshots: Vec<Snapshot> = objects::list(connection, namespace, None).await?;
    let phases = snapshots
        .iter()
        .filter_map(|snapshot| snapshot.status.as_ref()?.phase);
    let running = phases.filter(|phase| *phase == SnapshotPhase::Running).count();
    for limit in limits {
        ensure!(
            limit.admits_safety_backup(running + safety_backups - 1),
            "ResourceQuota {} has no room for the safety backup: {} is at {}, and safety backups can take it only \
             to twice the limit. Nothing was changed: see `{}`, or add --no-safety-backup",
            limit.name,
            limit.resource,
            limit.usage(),
            Command::new("quota").namespace(&connection.namespace)
        );
    }
    Ok(())
}
