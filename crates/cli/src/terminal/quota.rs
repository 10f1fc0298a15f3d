//! Warns before a command takes backups that can exceed their namespace's backup quota.

use std::collections::BTreeSet;

use anyhow::Result;
use holdfast_api::{Snapshot, SnapshotPolicy, SnapshotSchedule, names};
use holdfast_core::command::Command;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

use crate::backups::quota::{self, Limit};
use crate::backups::snapshots;
use crate::client::connect::Connection;
use crate::client::{clock, objects};
use crate::protection::schedule::schedules;
use crate::terminal::transcript;
use crate::workloads::pvc_group::{backs_up, requested_bytes};

/// Prints a warning for each limit that backups of these policies can exceed. The policies need not exist yet. Only the
/// operator enforces the quota, so a namespace that the user cannot read is skipped.
pub async fn warn_before_backups(connection: &Connection, policies: &[SnapshotPolicy]) {
    let namespaces: BTreeSet<_> = policies.iter().filter_map(SnapshotPolicy::namespace).collect();
    for namespace in namespaces {
        for warning in warnings(connection, &namespace, policies)
            .await
            .unwrap_or_default()
        {
            transcript::warn(&warning);
        }
    }
}

/// Like [`warn_before_backups`] for the policies of one namespace that `protect` is about to write, with their
/// `planned` schedules. Also warns if a count limit is lower than what the namespace's retention rules will keep.
pub async fn warn_before_protecting(
    connection: &Connection,
    policies: &[SnapshotPolicy],
    planned: &[&SnapshotSchedule],
) {
    warn_before_backups(connection, policies).await;
    if let Ok(Some(warning)) = retention_warning(connection, policies, planned).await {
        transcript::warn(&warning);
    }
}

async fn retention_warning(
    connection: &Connection,
    policies: &[SnapshotPolicy],
    planned: &[&SnapshotSchedule],
) -> Result<Option<String>> {
    let Some(namespace) = policies
        .first()
        .and_then(|policy| policy.metadata.namespace.as_deref())
    else {
        return Ok(None);
    };
    let limits = quota::limits(connection, Some(namespace)).await?;
    let counts = limits.iter().filter(|limit| limit.resource == names::QUOTA_COUNT);
    let Some(limit) = counts.min_by_key(|limit| limit.hard) else {
        return Ok(None);
    };

    let pvcs: Vec<PersistentVolumeClaim> = objects::list(connection, Some(namespace), None).await?;
    let mut stored: Vec<SnapshotSchedule> = objects::list(connection, Some(namespace), None).await?;
    stored.retain(|schedule| {
        planned
            .iter()
            .all(|new| new.metadata.name != schedule.metadata.name)
    });
    let mut others: Vec<SnapshotPolicy> = objects::list(connection, Some(namespace), None).await?;
    others.retain(|policy| {
        policies
            .iter()
            .all(|new| new.metadata.name != policy.metadata.name)
    });

    let backups: Vec<Snapshot> = objects::list(connection, Some(namespace), None).await?;
    let described = policies.iter().chain(&others).map(|policy| {
        let sources = pvcs.iter().filter(|pvc| backs_up(&policy.spec, pvc));
        let all = planned.iter().copied().chain(&stored);
        (
            policy,
            sources.filter_map(|pvc| pvc.metadata.name.as_deref()).collect(),
            all.filter(|schedule| schedules(schedule, policy)).collect(),
        )
    });
    Ok(limit.retention_warning(described, &backups, clock::now()))
}

async fn warnings(
    connection: &Connection,
    namespace: &str,
    policies: &[SnapshotPolicy],
) -> Result<Vec<String>> {
    let namespace = Some(namespace);
    let limits = quota::limits(connection, namespace).await?;
    if limits.is_empty() {
        return Ok(Vec::new());
    }

    let pvcs: Vec<PersistentVolumeClaim> = objects::list(connection, namespace, None).await?;
    let earlier: Vec<Snapshot> = objects::list(connection, namespace, None).await?;
    let mut growth = Growth::default();
    for policy in policies
        .iter()
        .filter(|policy| policy.metadata.namespace.as_deref() == namespace)
    {
        for pvc in pvcs.iter().filter(|pvc| backs_up(&policy.spec, pvc)) {
            growth.add(policy, pvc, &earlier);
        }
    }

    Ok(limits.iter().filter_map(|limit| growth.warning(limit)).collect())
}

/// An estimate of the usage that new backups add.
#[derive(Debug, Default)]
struct Growth {
    bytes: i64,
    count: i64,
}

impl Growth {
    /// A backup adds as much as the previous one did. A first backup can be as large as its PVC.
    fn add(&mut self, policy: &SnapshotPolicy, pvc: &PersistentVolumeClaim, earlier: &[Snapshot]) {
        let previous = earlier
            .iter()
            .filter(|backup| {
                snapshots::is_available(backup) && snapshots::pvc(backup) == pvc.metadata.name.as_deref()
            })
            .max_by_key(|backup| snapshots::started(backup));

        let bytes = previous
            .map_or_else(|| requested_bytes(pvc), changed_bytes)
            .unwrap_or(0);

        for _ in policy.spec.repository_refs() {
            self.bytes = self.bytes.saturating_add(bytes);
            self.count += 1;
        }
    }

    fn warning(&self, limit: &Limit) -> Option<String> {
        let added = if limit.resource == names::QUOTA_SIZE {
            self.bytes
        } else {
            self.count
        };
        if !limit.is_exceeded_by(added) {
            return None;
        }

        let estimate = if limit.is_reached() {
            String::new()
        } else {
            format!(", and backing up these PVCs can add {}", limit.show(added))
        };
        let Limit {
            namespace, resource, ..
        } = limit;
        Some(format!(
            "namespace {namespace} uses {} of its quota {resource}{estimate}. At the limit, a backup waits unless \
             retention removes an older one in exchange. See `{}`",
            limit.usage(),
            Command::new("quota").namespace(namespace)
        ))
    }
}

/// `None` for a source's first backup, which does not show how fast the data changes.
fn changed_bytes(snapshot: &Snapshot) -> Option<i64> {
    let stats = snapshot.status.as_ref()?.stats.as_ref()?;
    if stats.first_of_source {
        None
    } else {
        stats.bytes_new
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{policy, snapshot};
    use names::{QUOTA_COUNT, QUOTA_SIZE};
    use serde_json::json;

    #[test]
    fn warning_appears_only_if_the_estimate_does_not_fit() {
        let policy = policy();
        let earlier = [snapshot("a", |s| {
            s["status"]["stats"] = json!({ "sizeBytes": 40, "bytesNew": 5 })
        })];
        let pvc = serde_json::from_value(json!({
            "metadata": { "name": snapshots::pvc(&earlier[0]) },
            "spec": { "resources": { "requests": { "storage": "50" } } },
        }))
        .unwrap();
        for (resource, history, largest_quiet_usage) in [
            (QUOTA_SIZE, &earlier[..0], 50),
            (QUOTA_SIZE, &earlier[..], 95),
            (QUOTA_COUNT, &earlier[..0], 99),
            (QUOTA_COUNT, &earlier[..], 99),
        ] {
            let mut growth = Growth::default();
            growth.add(&policy, &pvc, history);
            let warning = |outside_bin: i64| {
                growth.warning(&Limit {
                    namespace: "a".into(),
                    name: "quota".into(),
                    resource,
                    used: Some(outside_bin + 30),
                    binned: 20,
                    safety: 10,
                    hard: 100,
                })
            };
            assert_eq!(warning(largest_quiet_usage), None);
            assert!(
                warning(largest_quiet_usage + 1).is_some(),
                "{resource}: {growth:?}"
            );
        }
    }
}
