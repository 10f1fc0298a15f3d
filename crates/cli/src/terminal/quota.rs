//! Warns before a command takes backups that can exceed their namespace's backup quota.

use std::collections::BTreeSet;

use anyhow::Result;
use holdfast_api::{Snapshot, SnapshotPolicy, names};
use holdfast_core::command::Command;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

use crate::backups::quota::{self, Limit};
use crate::backups::snapshots;
use crate::client::connect::Connection;
use crate::client::objects;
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
    /// A backup adds as much as the previous one did. A first backup can be as large as its PVC, and starts a history
    /// that is at least as long as the largest retention rule.
    fn add(&mut self, policy: &SnapshotPolicy, pvc: &PersistentVolumeClaim, earlier: &[Snapshot]) {
        let previous = earlier
            .iter()
            .filter(|backup| {
                snapshots::is_restore_point(backup) && snapshots::pvc(backup) == pvc.metadata.name.as_deref()
            })
            .max_by_key(|backup| snapshots::started(backup));

        let rules = policy
            .spec
            .retention
            .iter()
            .flat_map(|retention| retention.counts());
        let kept = rules.filter_map(|(_, count)| count).max();
        // A PVC without a backup will gain as many as retention keeps.
        let count = if previous.is_none() {
            kept.map_or(1, i64::from)
        } else {
            1
        };
        let bytes = previous
            .map_or_else(|| requested_bytes(pvc), changed_bytes)
            .unwrap_or(0);

        for _ in policy.spec.repository_refs() {
            self.bytes = self.bytes.saturating_add(bytes);
            self.count += count;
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
        let mut policy = policy();
        policy.spec.retention = serde_json::from_value(json!({ "keepLatest": 3, "keepDaily": 14 })).unwrap();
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
            (QUOTA_COUNT, &earlier[..0], 86),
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
