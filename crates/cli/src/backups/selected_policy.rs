//! Finds the SnapshotPolicy that an argument names: by its own name, or through a workload or PVC that it backs up.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use holdfast_api::SnapshotPolicy;
use holdfast_core::command::Command;
use kube::ResourceExt as _;

use crate::client::connect::Connection;
use crate::client::kinds::Kind;
use crate::client::{arguments, objects};
use crate::workloads::pvc_group;

/// A policy, and the part of it that an argument selects.
#[derive(Debug)]
pub struct SelectedPolicy {
    pub policy: SnapshotPolicy,
    /// The selected PVCs; `None` for all of the policy's.
    pub pvcs: Option<Vec<String>>,
}

impl SelectedPolicy {
    /// Resolves `NAME`, `policy/NAME`, `pvc/NAME` or a workload as `KIND/NAME`. A name alone means a policy if there is
    /// one, and otherwise a PVC.
    ///
    /// # Errors
    /// If no policy or several policies match.
    pub async fn get(connection: &Connection, argument: &str) -> Result<Self> {
        if let Ok(name) = arguments::policy(argument)
            && let Some(policy) = objects::find(connection, &name).await?
        {
            return Ok(Self { policy, pvcs: None });
        }
        if let Some(found) = Self::through_pvcs(connection, argument).await? {
            return Ok(found);
        }

        // This fails with a message that lists the alternatives.
        let policy = objects::get(connection, &arguments::policy(argument)?).await?;
        Ok(Self { policy, pvcs: None })
    }

    /// The policy that backs up a PVC or workload. `None` if the argument has another kind, or is a name alone that no
    /// policy has as a PVC.
    ///
    /// # Errors
    /// If several policies match, or none backs up a PVC or workload that is given with its kind.
    pub async fn through_pvcs(connection: &Connection, argument: &str) -> Result<Option<Self>> {
        Self::only(argument, Self::all_through_pvcs(connection, argument).await?)
    }

    /// Like [`Self::through_pvcs`], but returns every policy that matches. A workload has several if automatic protection
    /// has created one for a later PVC.
    pub async fn all_through_pvcs(connection: &Connection, argument: &str) -> Result<Vec<Self>> {
        let namespace = connection.namespace.as_str();
        let pvcs = match argument.split_once('/') {
            None => vec![argument.to_owned()],
            Some((kind, _)) if Kind::named(kind).is_ok() => return Ok(Vec::new()),
            Some((kind, name)) => {
                let all = objects::list(connection, Some(namespace), None).await?;
                let Some(group) = pvc_group::find_group(connection, kind, name, &all).await? else {
                    return Ok(Vec::new());
                };
                group.pvcs
            }
        };

        let policies = objects::list(connection, Some(namespace), None).await?;
        let found = Self::matching(&pvcs, policies);
        ensure!(
            !found.is_empty() || !argument.contains('/'),
            "no SnapshotPolicy backs up {argument}: create one with `{}`",
            Command::new("protect").arg(argument).namespace(namespace)
        );
        Ok(found)
    }

    /// The only policy among those `found` for the argument. Fails if there are several.
    pub fn only(argument: &str, mut found: Vec<Self>) -> Result<Option<Self>> {
        ensure!(
            found.len() <= 1,
            "several policies back up {argument}: name one of {}",
            Self::names(&found)
        );
        Ok(found.pop())
    }

    /// For example, `policy/wiki, policy/wiki-2`.
    pub fn names(all: &[Self]) -> String {
        let names: Vec<String> = all
            .iter()
            .map(|target| format!("policy/{}", target.policy.name_any()))
            .collect();
        names.join(", ")
    }

    /// The policies that back up any of the `pvcs`. A retired PVC counts only if it is among them.
    fn matching(pvcs: &[String], policies: Vec<SnapshotPolicy>) -> Vec<Self> {
        let is_named = |pvc: &str| pvcs.iter().any(|named| named == pvc);
        let mut found = Vec::new();
        for policy in policies {
            let policy_pvcs: BTreeSet<&str> = policy
                .reported_pvcs()
                .into_iter()
                .filter(|pvc| is_named(pvc) || !policy.is_retired(pvc))
                .collect();
            let selected: Vec<String> = policy_pvcs
                .iter()
                .filter(|pvc| is_named(pvc))
                .map(|pvc| (*pvc).to_owned())
                .collect();

            if !selected.is_empty() {
                let pvcs = (selected.len() < policy_pvcs.len()).then_some(selected);
                found.push(Self { policy, pvcs });
            }
        }
        found
    }

    /// The policy, for a command that changes all its PVCs. Fails if only some of them are selected.
    pub fn whole(self) -> Result<SnapshotPolicy> {
        let name = self.policy.name_any();
        ensure!(
            self.pvcs.is_none(),
            "this affects all PVCs of policy {name} ({}): to do that, name policy/{name}",
            self.policy.reported_pvcs().join(", ")
        );
        Ok(self.policy)
    }

    /// Whether a backup of `pvc` is selected.
    pub fn selects(&self, pvc: Option<&str>) -> bool {
        selects(self.pvcs.as_deref(), pvc)
    }

    /// The PVC, if the argument selects one of several.
    pub fn single_pvc(&self) -> Option<&str> {
        match self.pvcs.as_deref() {
            Some([only]) => Some(only),
            Some(_) | None => None,
        }
    }
}

fn selects(selected: Option<&[String]>, pvc: Option<&str>) -> bool {
    selected.is_none_or(|selected| selected.iter().any(|name| Some(name.as_str()) == pvc))
}

/// Selects existing or deleted backups, whose policy may be gone.
#[derive(Debug)]
pub struct BackupFilter {
    pub policy: String,
    pvcs: Option<Vec<String>>,
}

impl BackupFilter {
    /// Resolves an argument as [`SelectedPolicy::get`] does. `recorded` are the policy names that the backups have, which
    /// take precedence over the names of PVCs.
    pub async fn new<'a>(
        connection: &Connection,
        argument: &str,
        mut recorded: impl Iterator<Item = &'a str>,
    ) -> Result<Self> {
        if !recorded.any(|name| name == argument)
            && let Some(found) = SelectedPolicy::through_pvcs(connection, argument).await?
        {
            return Ok(found.into());
        }

        Ok(Self {
            policy: arguments::policy(argument)?,
            pvcs: None,
        })
    }

    /// Whether a backup of this policy and PVC is selected.
    pub fn matches(&self, policy: Option<&str>, pvc: Option<&str>) -> bool {
        policy == Some(&self.policy) && selects(self.pvcs.as_deref(), pvc)
    }
}

impl From<SelectedPolicy> for BackupFilter {
    fn from(target: SelectedPolicy) -> Self {
        Self {
            policy: target.policy.name_any(),
            pvcs: target.pvcs,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn choose(pvcs: &[&str]) -> Result<Option<SelectedPolicy>> {
        let policies = [
            ("wiki", ["index", "pages"]),
            ("first", ["a", "shared"]),
            ("second", ["b", "shared"]),
        ];
        let policies = policies.map(|(name, pvcs)| {
            let spec = json!({ "sources": pvcs.map(|pvc| json!({ "pvc": { "name": pvc } })) });
            SnapshotPolicy::new(name, serde_json::from_value(spec).unwrap())
        });
        let pvcs: Vec<String> = pvcs.iter().map(|pvc| (*pvc).to_owned()).collect();
        SelectedPolicy::only("x", SelectedPolicy::matching(&pvcs, policies.into()))
    }

    #[test]
    fn workload_selects_its_policy_and_a_pvc_only_itself() {
        let workload = choose(&["pages", "index", "cache"]).unwrap().unwrap();
        assert_eq!(workload.whole().unwrap().name_any(), "wiki");

        let pvc = || choose(&["pages"]).unwrap().unwrap();
        assert_eq!(pvc().single_pvc(), Some("pages"));
        pvc().whole().unwrap_err();
        let filter = BackupFilter::from(pvc());
        assert!(filter.matches(Some("wiki"), Some("pages")) && !filter.matches(Some("wiki"), Some("index")));
        assert!(choose(&["cache"]).unwrap().is_none());
    }

    #[test]
    fn name_that_matches_several_policies_is_refused() {
        for pvcs in [&["shared"][..], &["a", "b"]] {
            let error = choose(pvcs).unwrap_err().to_string();
            assert!(error.ends_with("policy/first, policy/second"), "{error}");
        }
    }
}
