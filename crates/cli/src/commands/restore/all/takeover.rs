//! Plans how this cluster takes over the backups of the cluster that it replaces (`docs/design/retention.md#other-clusters`).

use std::collections::BTreeSet;

use holdfast_api::catalog::replaced_clusters;
use holdfast_api::maintenance::RepositoryMaintenance;
use holdfast_api::repository::Engine;
use holdfast_api::{Snapshot, names};
use holdfast_core::history::Origin;
use kube::{Resource as _, ResourceExt as _};

use super::context::Recovery;
use super::read::is_in;
use crate::backups::snapshots;
use crate::client::any_object::AnyObject;
use crate::client::patch::MergePatch;
use crate::client::text::word;
use crate::recovery::plan::Plan;
use crate::recovery::protection::count_pruned;

/// A change of a repository that is right only once the original is gone.
pub struct Takeover<'a> {
    pub repository: &'a AnyObject,
    pub patch: MergePatch,
    /// Completes the sentence "This cluster can ...".
    pub effect: String,
    /// Whether the answer that the original is gone is enough.
    pub follows_from_answer: bool,
}

/// What the answer that the original is gone changes in the repositories, as sentences that each start with a space.
pub fn describe(recovery: &Recovery<'_>, plans: &[Plan<'_>]) -> String {
    let automatic = plan(recovery, plans)
        .into_iter()
        .filter(|takeover| takeover.follows_from_answer);
    let effects: BTreeSet<_> = automatic
        .map(|takeover| format!(" If it is gone, this cluster will {}.", takeover.effect))
        .collect();
    effects.into_iter().collect()
}

/// The changes that the repositories of the restored PVCs need.
pub fn plan<'a>(recovery: &'a Recovery<'_>, plans: &[Plan<'_>]) -> Vec<Takeover<'a>> {
    let mut takeovers = Vec::new();
    for repository in &recovery.backups.repositories {
        let backups = restored_from(repository, plans);
        takeovers.extend(plan_pruning(recovery, repository, &backups, plans));
        takeovers.extend(plan_maintenance(recovery, repository, &backups));
    }
    takeovers
}

/// The answer about one namespace does not apply to the others that share a ClusterRepository.
fn answer_covers(recovery: &Recovery<'_>, repository: &AnyObject) -> bool {
    recovery.args.namespaces.all_namespaces || repository.kind.namespaced
}

/// Lets this cluster manage the backups of the clusters that took the restored `backups`.
fn plan_pruning<'a>(
    recovery: &Recovery<'_>,
    repository: &'a AnyObject,
    backups: &[&Snapshot],
    plans: &[Plan<'_>],
) -> Option<Takeover<'a>> {
    let replaced = replaced_clusters(repository.meta());
    let writers: BTreeSet<_> = backups
        .iter()
        .filter_map(|backup| word(snapshots::cluster(backup)?))
        .collect();
    let mut clusters: Vec<_> = writers.into_iter().map(str::to_owned).collect();
    clusters.retain(|id| !Origin::is_replaced(id, &replaced));
    if clusters.is_empty() {
        return None;
    }

    let name = repository.name_any();
    Some(Takeover {
        repository,
        effect: format!(
            "manage and prune the backups of cluster {} in repository {name}",
            clusters.join(", ")
        ),
        follows_from_answer: answer_covers(recovery, repository)
            && clusters.len() == 1
            && !would_prune(&name, plans),
        patch: MergePatch::annotation(names::REPLACES_CLUSTERS, [replaced, clusters].concat().join(",")),
    })
}

/// A Restic repository records no owner, so `init --existing` leaves maintenance to whoever created it. Recorded
/// settings show that this was Holdfast, and not a tool that still runs.
fn plan_maintenance<'a>(
    recovery: &Recovery<'_>,
    repository: &'a AnyObject,
    backups: &[&Snapshot],
) -> Option<Takeover<'a>> {
    let spec = repository.repository_spec()?;
    let is_from_holdfast = backups.iter().any(|backup| {
        snapshots::discovered(backup).is_some_and(|discovered| discovered.protection.is_some())
    });
    if !is_from_holdfast || spec.engine != Engine::Restic || spec.maintenance.is_some() {
        return None;
    }

    let maintenance = RepositoryMaintenance {
        enabled: true,
        ..RepositoryMaintenance::default()
    };
    Some(Takeover {
        repository,
        effect: format!("run the maintenance of repository {}", repository.name_any()),
        follows_from_answer: answer_covers(recovery, repository),
        patch: MergePatch::of_spec(spec, |spec| spec.maintenance = Some(maintenance)),
    })
}

/// The chosen backups of the restored PVCs that are in the repository.
pub fn restored_from<'a>(repository: &AnyObject, plans: &[Plan<'a>]) -> Vec<&'a Snapshot> {
    let namespace = repository.namespace();
    let users = plans
        .iter()
        .filter(|plan| namespace.iter().all(|name| name == plan.name()));
    let backups = users.flat_map(Plan::restored).map(|choice| choice.snapshot);
    backups.filter(|backup| is_in(backup, repository)).collect()
}

/// Whether a policy that a user has created would start to prune backups in the repository.
fn would_prune(repository: &str, plans: &[Plan<'_>]) -> bool {
    plans.iter().any(|Plan { objects, .. }| {
        objects.policies.iter().any(|policy| {
            let pvcs = policy.reported_pvcs();
            let backups = objects.snapshots.iter().filter(|s| {
                snapshots::repository(s) == Some(repository)
                    && snapshots::pvc(s).is_some_and(|pvc| pvcs.contains(&pvc))
            });
            !policy.annotations().contains_key(names::RECOVERED)
                && count_pruned(policy.spec.retention.as_ref(), backups, &objects.pvcs) > 0
        })
    })
}
