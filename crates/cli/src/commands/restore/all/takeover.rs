//! Lets this cluster manage the backups of the cluster that it replaces (`docs/design/retention.md#other-clusters`).

use std::collections::BTreeSet;

use holdfast_api::{Snapshot, names};
use holdfast_core::command::quote;
use kube::ResourceExt as _;

use super::namespace::NamespaceRecovery;
use crate::backups::choice;
use crate::backups::snapshots;
use crate::client::MANAGER;
use crate::client::any_object::AnyObject;
use crate::client::connect::Connection;
use crate::client::patch::MergePatch;
use crate::client::text::word;
use crate::recovery::protection::{NamespaceObjects, count_pruned};
use crate::terminal::transcript;

/// The clusters that took the restored backups in one repository, and that it does not list as replaced.
pub struct Takeover<'a> {
    repository: &'a AnyObject,
    clusters: BTreeSet<&'a str>,
}

/// The takeovers that the recoveries call for.
pub fn plan<'a>(recoveries: &[NamespaceRecovery<'a>], repositories: &'a [AnyObject]) -> Vec<Takeover<'a>> {
    let restored = recoveries.iter().flat_map(NamespaceRecovery::restored);
    let backups: Vec<&'a Snapshot> = restored.map(|choice| choice.snapshot).collect();
    let takeovers = repositories.iter().map(|repository| {
        let own = backups.iter().copied().filter(|backup| is_in(backup, repository));
        let mut clusters: BTreeSet<_> = own.filter_map(|backup| word(choice::cluster(backup)?)).collect();
        clusters.retain(|id| !replaced(repository).contains(id));
        Takeover { repository, clusters }
    });
    takeovers
        .filter(|takeover| !takeover.clusters.is_empty())
        .collect()
}

fn is_in(snapshot: &Snapshot, repository: &AnyObject) -> bool {
    let key = snapshots::view_of(snapshot)
        .ok()
        .and_then(|view| view.recorded_repository());
    key.is_some_and(|key| {
        key.name() == repository.name_any() && key.namespace() == repository.namespace().as_deref()
    })
}

fn replaced(repository: &AnyObject) -> Vec<&str> {
    let list = repository.annotations().get(names::REPLACES_CLUSTERS);
    let ids = list.into_iter().flat_map(|list| list.split(',')).map(str::trim);
    ids.filter(|id| !id.is_empty()).collect()
}

impl Takeover<'_> {
    /// Whether the answer that the original is gone is enough. It is not if the backups are of several clusters, if the
    /// command covers only one of the repository's namespaces, or if a user's policy would start to prune.
    pub fn follows_from_answer(&self, covers_cluster: bool, namespaces: &[NamespaceObjects]) -> bool {
        let would_prune = namespaces.iter().any(|objects| {
            let mut others = objects.policies.iter();
            others.any(|policy| {
                let pvcs = policy.reported_pvcs();
                let backups = objects.snapshots.iter().filter(|s| {
                    snapshots::repository(s) == Some(self.repository.name_any().as_str())
                        && snapshots::pvc(s).is_some_and(|pvc| pvcs.contains(&pvc))
                });
                !policy.annotations().contains_key(names::RECOVERED)
                    && count_pruned(policy.spec.retention.as_ref(), backups) > 0
            })
        });
        self.clusters.len() == 1 && (covers_cluster || self.repository.kind.namespaced) && !would_prune
    }

    /// Annotates the repository. Returns false and warns if that fails, for example because the user is no approver.
    pub async fn apply(&self, connection: &Connection) -> bool {
        let repository = self.repository;
        let patch = MergePatch::annotation(names::REPLACES_CLUSTERS, self.value());
        let namespace = repository.namespace();
        let name = repository.name_any();
        let patched = repository
            .kind
            .patch(connection, namespace.as_deref(), &name, &patch)
            .await;
        patched
            .inspect_err(|error| transcript::warn(&format!("{error:#}")))
            .is_ok()
    }

    /// The command that has the effect of [`Self::apply`].
    pub fn command(&self) -> String {
        format!(
            "kubectl annotate {} {}={} --overwrite --field-manager={MANAGER}",
            self.repository.argument(),
            names::REPLACES_CLUSTERS,
            quote(&self.value())
        )
    }

    fn value(&self) -> String {
        let mut ids = replaced(self.repository);
        ids.extend(&self.clusters);
        ids.join(",")
    }
}
