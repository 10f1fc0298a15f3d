//! Reads the health of PVCs from the statuses of policies and repositories
//! (`docs/design/health.md#where-health-is-published`).

use holdfast_api::SnapshotPolicy;
use holdfast_api::health::{MissingNamespace, PolicyHealth, PvcHealth, RepositoryHealth};
use kube::ResourceExt as _;

use super::Volume;
use crate::client::any_object::AnyObject;
use crate::client::object_name::ObjectName;
use crate::diagnosis::inventory::Inventory;

/// One volume for each PVC and repository of each policy, even if the operator has not evaluated it yet.
pub fn by_policies(inventory: &Inventory) -> Vec<Volume<'_>> {
    inventory.iter().flat_map(by_policy).collect()
}

/// Whether the policy's health describes its current spec.
pub(super) fn is_current(policy: &SnapshotPolicy) -> bool {
    of_policy(policy).is_some_and(|health| health.observed_generation == policy.metadata.generation)
}

fn by_policy(policy: &SnapshotPolicy) -> Vec<Volume<'_>> {
    let entries = of_policy(policy).map_or(&[][..], |health| &health.pvcs);

    let reported = entries.iter().map(|entry| Volume {
        is_evaluated: is_current(policy),
        ..unevaluated(policy, entry.clone())
    });

    // A PVC without an entry must not disappear from the report.
    let unreported = missing_entries(policy, entries)
        .into_iter()
        .map(|entry| unevaluated(policy, entry));

    reported.chain(unreported).collect()
}

/// An empty entry for each PVC and repository of the policy that `entries` lacks.
fn missing_entries(policy: &SnapshotPolicy, entries: &[PvcHealth]) -> Vec<PvcHealth> {
    let mut missing = Vec::new();

    for pvc in policy.reported_pvcs() {
        for repository in policy.spec.repository_refs() {
            let has_entry = entries
                .iter()
                .any(|entry| entry.pvc == pvc && entry.repository == repository.name);
            if !has_entry {
                missing.push(PvcHealth {
                    namespace: policy.namespace().unwrap_or_default(),
                    pvc: pvc.to_owned(),
                    repository: repository.name.clone(),
                    ..PvcHealth::default()
                });
            }
        }
    }

    missing
}

fn unevaluated(policy: &SnapshotPolicy, health: PvcHealth) -> Volume<'_> {
    let repository = policy
        .spec
        .repository_refs()
        .find(|reference| reference.name == health.repository)
        .map(|reference| ObjectName::repository(reference, policy.metadata.namespace.as_deref()));

    Volume {
        health,
        policy: Some(policy),
        repository,
        is_evaluated: false,
    }
}

/// The selected PVCs that have a problem, and backups that no policy manages.
pub fn by_repositories(inventory: &Inventory) -> Vec<Volume<'_>> {
    let mut volumes = Vec::new();

    for (repository, health) in of_repositories(inventory) {
        for entry in &health.pvcs {
            if inventory.includes(&entry.namespace) {
                volumes.push(Volume::without_policy(
                    entry.clone(),
                    Some(repository.object_name()),
                ));
            }
        }
    }

    volumes
}

/// The deleted namespaces that are selected, each with a ClusterRepository that has its backups.
pub fn missing_namespaces(inventory: &Inventory) -> impl Iterator<Item = (&AnyObject, &MissingNamespace)> {
    of_repositories(inventory)
        .flat_map(|(repository, health)| {
            health
                .missing_namespaces
                .iter()
                .map(move |missing| (repository, missing))
        })
        .filter(|(_, missing)| inventory.includes(&missing.name))
}

/// The repositories that have published their health.
pub fn of_repositories(inventory: &Inventory) -> impl Iterator<Item = (&AnyObject, &RepositoryHealth)> {
    let all = inventory.objects.iter().chain(&inventory.unused_repositories);
    all.filter_map(|object| Some((object, of_repository(object)?)))
}

/// The health in a repository's status. `None` until the operator publishes it, and for any other kind.
pub fn of_repository(object: &AnyObject) -> Option<&RepositoryHealth> {
    object.repository_status()?.pvc_health.as_ref()
}

/// The health in a policy's status. `None` until the operator publishes it.
pub fn of_policy(policy: &SnapshotPolicy) -> Option<&PolicyHealth> {
    policy.status.as_ref()?.health.as_ref()
}
