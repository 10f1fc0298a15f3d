//! Checks that RBAC and admission allow every request that a rollback sends once the workloads are stopped.

use anyhow::Result;
use holdfast_api::names;
use k8s_openapi::api::authorization::v1::ResourceAttributes;

use super::Options;
use super::plan::VolumePlan;
use crate::backups::runs;
use crate::client::connect::Connection;
use crate::client::patch::RequestMode;
use crate::rollbacks::rollback_state::RollbackState;
use crate::rollbacks::workload::Workload;

/// The verbs that a rollback needs on one resource.
struct Rule {
    group: &'static str,
    plural: &'static str,
    verbs: &'static [&'static str],
}

const RESTORES: Rule = Rule {
    group: names::GROUP,
    plural: "restores",
    verbs: &["create", "get", "delete"],
};
const LEASES: Rule = Rule {
    group: "coordination.k8s.io",
    plural: "leases",
    verbs: &["create", "get", "update"],
};
const SNAPSHOTS: Rule = Rule {
    group: names::GROUP,
    plural: "snapshots",
    verbs: &["create", "get"],
};

/// Fails with the first permission on Holdfast's kinds or on Leases that the user lacks.
pub async fn check_rbac(connection: &Connection, options: &Options<'_>) -> Result<()> {
    let mut needed = vec![RESTORES, LEASES];
    if !options.no_safety_backup {
        needed.push(SNAPSHOTS);
    }
    require(connection, needed).await
}

/// Whether the user may resume and cancel a safety backup that has begun before the stop.
pub async fn allow_first_reading(connection: &Connection) -> bool {
    let verbs = &["patch", "delete"];
    require(connection, vec![Rule { verbs, ..SNAPSHOTS }])
        .await
        .is_ok()
}

async fn require(connection: &Connection, needed: Vec<Rule>) -> Result<()> {
    let namespace = &connection.namespace;
    let mut permissions = Vec::new();
    for Rule { group, plural, verbs } in needed {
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
    for plan in plans {
        if let Some(snapshot) = &plan.safety_backup {
            runs::create(connection, snapshot, RequestMode::DryRun).await?;
        }
        runs::create(connection, &plan.restore, RequestMode::DryRun).await?;
    }

    for workload in workloads {
        workload
            .stop(connection, &RollbackState::default(), RequestMode::DryRun)
            .await?;
    }
    Ok(())
}
