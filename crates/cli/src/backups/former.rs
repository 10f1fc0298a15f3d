//! Finds the backups of deleted policies, and of the identities, paths and repositories that a policy has left
//! (`docs/design/retention.md`).

use std::cmp::Reverse;
use std::collections::BTreeMap;

use anyhow::Result;
use holdfast_api::policy::ResolvedIdentity;
use holdfast_api::{Snapshot, SnapshotPolicy};
use kube::ResourceExt as _;

use crate::backups::snapshots::{cluster, has_own_hostname, owner, started};
use crate::backups::{catalog, snapshots};
use crate::client::any_object::AnyObject;
use crate::client::connect::Connection;
use crate::client::object_name::ObjectName;
use crate::client::objects;
use crate::client::text::printable;

/// A backup whose policy no longer takes such backups.
#[derive(Debug)]
pub struct FormerBackup {
    pub snapshot: Snapshot,
    /// The name of the policy that took the backup. Any client of the repository can forge it.
    pub policy: String,
    /// That policy in words, such as `the deleted policy wiki`.
    pub origin: String,
    /// Another tool or namespace took the backup, or a cluster that this one is not known to replace.
    pub is_foreign: bool,
}

/// The policies that exist, and their repositories.
#[derive(Debug)]
pub struct CurrentPolicies {
    pub policies: Vec<SnapshotPolicy>,
    pub repositories: Vec<AnyObject>,
}

impl CurrentPolicies {
    /// Reads those of one namespace, or (`None`) of all. Fails if the policies cannot be listed.
    pub async fn read(connection: &Connection, namespace: Option<&str>) -> Result<Self> {
        // Without the repositories, no cluster counts as replaced.
        let visible = catalog::repositories_of(connection, namespace).await;
        Ok(Self {
            policies: objects::list(connection, namespace, None).await?,
            repositories: visible.map(|visible| visible.repositories).unwrap_or_default(),
        })
    }

    /// The policies in the namespace of the backup.
    pub fn beside<'a>(&'a self, backup: &'a Snapshot) -> impl Iterator<Item = &'a SnapshotPolicy> {
        let all = self.policies.iter();
        all.filter(|policy| policy.metadata.namespace == backup.metadata.namespace)
    }

    /// The former backups among `all`, newest first.
    pub fn former<'a>(&self, all: impl IntoIterator<Item = &'a Snapshot>) -> Vec<FormerBackup> {
        let mut all: Vec<_> = all.into_iter().filter(|s| snapshots::id(s).is_some()).collect();
        all.sort_by_key(|backup| Reverse(started(backup)));

        // A backup that does not show its policy has that of the next newer backup of its source.
        let mut names = BTreeMap::new();
        let mut former = Vec::new();
        for backup in all {
            // Policies can share an identity if they write to different repositories.
            let source = (
                &backup.metadata.namespace,
                snapshots::unique_id(backup),
                snapshots::identity(backup),
            );
            // The policy that adopted a backup need not be the one that took it.
            let is_unknown = snapshots::discovered(backup).is_some_and(|found| found.protection.is_none());
            if !is_unknown || !names.contains_key(&source) {
                names.extend(policy_name(backup).map(|name| (source, name)));
            }
            let name = names.get(&source).map_or(owner(backup).username, String::as_str);

            former.extend(self.origin(backup, name).map(|origin| FormerBackup {
                snapshot: backup.clone(),
                policy: name.to_owned(),
                origin: printable(&origin),
                is_foreign: self.is_foreign(backup),
            }));
        }
        former
    }

    /// Describes the policy `name`, which took the backup. `None` unless the backup is a former one.
    fn origin(&self, backup: &Snapshot, name: &str) -> Option<String> {
        let Some(policy) = self.beside(backup).find(|policy| policy.name_any() == name) else {
            return Some(format!("the deleted policy {name}"));
        };

        // What a policy writes is unknown until its repository has connected.
        holdfast_cache::history::resolved(policy).find(|resolved| resolved.unique_id.is_some())?;
        let is_written = self.beside(backup).any(|policy| writes(policy, backup));
        (!is_written).then(|| format!("a former identity, path or repository of policy {name}"))
    }

    /// See [`FormerBackup::is_foreign`].
    pub fn is_foreign(&self, backup: &Snapshot) -> bool {
        // Only Holdfast records the name of the PVC.
        let is_of_holdfast = snapshots::view_of(backup).is_ok_and(|view| view.recorded_pvc().is_some());
        !(is_of_holdfast && has_own_hostname(backup) && self.is_of_this_cluster(backup))
    }

    /// Whether this cluster took the backup, or one that it replaces.
    pub fn is_of_this_cluster(&self, backup: &Snapshot) -> bool {
        let Some(id) = cluster(backup) else { return true };
        let namespace = backup.metadata.namespace.as_deref();
        let name = snapshots::repository_ref(backup).map(|found| ObjectName::repository(found, namespace));

        let mut all = self.repositories.iter();
        all.any(|object| {
            Some(object.object_name()) == name && catalog::replaced_clusters(object).contains(&id)
        })
    }
}

/// The name of the policy that took the backup, if its Snapshot shows that.
pub fn policy_name(backup: &Snapshot) -> Option<String> {
    let recorded = snapshots::protection(backup).map(|record| record.policy);
    recorded.or(snapshots::policy(backup).map(str::to_owned))
}

/// The identity with which the policy writes to the repository and the path of the backup, if it does.
pub fn identity_at<'a>(policy: &'a SnapshotPolicy, backup: &Snapshot) -> Option<&'a ResolvedIdentity> {
    policy
        .spec
        .pvc_at(&policy.namespace()?, snapshots::path(backup)?)?;

    let id = snapshots::unique_id(backup);
    let resolved = holdfast_cache::history::resolved(policy)
        .find(|entry| id.is_none() || entry.unique_id.as_ref() == id)?;
    resolved.identity.as_ref()
}

/// Whether the policy's next backup has the repository, the identity and the path of this one.
pub fn writes(policy: &SnapshotPolicy, backup: &Snapshot) -> bool {
    let owner = owner(backup);
    identity_at(policy, backup)
        .is_some_and(|used| used.username == owner.username && used.hostname == owner.hostname)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::fixtures::snapshot;

    #[test]
    fn older_backup_has_the_policy_that_its_own_repository_records() {
        let backups = [
            (5, "remote", Some("offsite"), false),
            (4, "nas", Some("local"), false),
            (3, "remote", None, true),
            (2, "remote", None, false),
            (1, "nas", None, false),
        ];
        let all = backups.map(|(day, repository, recorded, is_adopted)| {
            let record = recorded.map(|name| json!({ "policy": name }).to_string());
            snapshot(&format!("day-{day}"), |s| {
                s["status"]["timing"]["startTime"] = json!(format!("2026-01-0{day}T00:00:00Z"));
                s["status"]["resolved"]["uniqueId"] = json!(repository);
                s["status"]["discovered"] = json!({ "protection": record });
                if !is_adopted {
                    s["spec"] = json!({});
                }
            })
        });
        let current = CurrentPolicies {
            policies: Vec::new(),
            repositories: Vec::new(),
        };

        let names: Vec<_> = current
            .former(&all)
            .into_iter()
            .map(|backup| backup.policy)
            .collect();
        assert_eq!(names, ["offsite", "local", "offsite", "offsite", "local"]);
    }
}
