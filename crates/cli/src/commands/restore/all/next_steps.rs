//! Tells the user how to back up recovered PVCs again, under the names of their lost policies.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_api::{SnapshotPolicy, names};
use holdfast_core::command::Command;

use crate::client::recovery::{self, Choice};
use crate::client::text::word;
use crate::client::{MANAGER, snapshots};

/// Paragraphs with the commands for the PVCs that none of the existing `policies` backs up.
pub fn describe(choices: &[&Choice<'_>], policies: &[SnapshotPolicy], namespace: &str) -> Vec<String> {
    let protected: BTreeSet<_> = policies
        .iter()
        .flat_map(|policy| policy.reported_pvcs())
        .collect();
    let mut lost = BTreeMap::<&str, Vec<&str>>::new();
    for choice in choices {
        if !protected.contains(choice.pvc) && snapshots::policy(choice.snapshot).is_none() {
            // A policy with the same name continues the same history.
            let (username, _) = recovery::owner(choice.snapshot);
            lost.entry(word(username).unwrap_or(choice.pvc))
                .or_default()
                .push(choice.pvc);
        }
    }
    let mut paragraphs = Vec::new();
    if !lost.is_empty() {
        let commands = lost.iter().map(|(policy, pvcs)| {
            format!(
                "\n    {}",
                protect(policy, pvcs).flag("--yes").namespace(namespace)
            )
        });
        paragraphs.push(format!(
            "No policy backs up these PVCs yet. Start your applications and check their data. Then apply your \
             policies, or create new ones. These have the default schedule, no hooks and no restore test (--test), \
             and their retention (--keep) \
             can prune the earlier backups:{}",
            commands.collect::<String>()
        ));
    }
    let takeovers: BTreeSet<_> = choices
        .iter()
        .filter_map(|choice| takeover(choice, namespace))
        .collect();
    if !takeovers.is_empty() {
        paragraphs.push(format!(
            "Another cluster took these backups. If it is permanently gone, let this cluster prune them and maintain \
             the repository:{}",
            takeovers.into_iter().collect::<String>()
        ));
    }
    paragraphs
}

/// The arguments of `protect` that create the policy again.
fn protect(policy: &str, pvcs: &[&str]) -> Command {
    // The policy of a StatefulSet also covers its future replicas.
    if pvcs.iter().any(|pvc| pvc.ends_with(&format!("-{policy}-0"))) {
        Command::new("protect").arg(format!("statefulset/{policy}"))
    } else if pvcs == [policy] {
        Command::new("protect").arg(policy)
    } else {
        Command::new("protect").args(pvcs).option("--name", policy)
    }
}

fn takeover(choice: &Choice<'_>, namespace: &str) -> Option<String> {
    let cluster = word(snapshots::discovered(choice.snapshot)?.other_cluster.as_deref()?)?;
    let repository = snapshots::view_of(choice.snapshot).ok()?.recorded_repository()?;
    let kind = if repository.namespace().is_some() {
        "kopiarepo"
    } else {
        "kopiacrepo"
    };
    Some(format!(
        "\n    kubectl annotate {kind}/{} -n {namespace} {}={cluster} --field-manager={MANAGER}",
        repository.name(),
        names::REPLACES_CLUSTERS
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_policy_gets_the_name_of_the_lost_one() {
        assert_eq!(targets("photos", &["photos"]), "photos");
        assert_eq!(targets("wiki", &["index", "pages"]), "index pages --name wiki");
        assert_eq!(targets("db", &["data-db-0", "data-db-1"]), "statefulset/db");
    }
}
