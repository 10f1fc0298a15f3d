//! Warns a tenant when prunes in the recycle bin take most of the period that a PVC's backups cover. Other users see the
//! repository's condition `HistoryAtRisk`, but a tenant may not read a ClusterRepository.

use holdfast_api::ClusterRepository;
use holdfast_api::shared::RepositoryKind;
use holdfast_core::command::Command;
use holdfast_core::reasons::Reason;
use holdfast_core::recycle_bin::Loss;

use crate::client::object_name::ObjectName;
use crate::diagnosis::index::Index;
use crate::diagnosis::{Finding, Severity, Step};

/// A warning for each such PVC, unless the user can read ClusterRepositories.
pub fn findings(index: &Index<'_>) -> Vec<Finding> {
    if index.inventory.iter::<ClusterRepository>().next().is_some() {
        return Vec::new();
    }
    index
        .binned
        .keys()
        .filter_map(|pvc| finding(index, pvc))
        .collect()
}

fn finding(index: &Index<'_>, pvc: &ObjectName) -> Option<Finding> {
    let prunes = index.binned[pvc].iter().filter(|entry| {
        entry.is_unusual_prune() && entry.repository().kind == RepositoryKind::ClusterRepository
    });
    let pruned: Vec<_> = prunes.map(|entry| entry.ended_at()).collect();
    let kept = index.backups_of(pvc).iter();
    let kept: Vec<_> = kept
        .filter_map(|snapshot| snapshot.status.as_ref()?.timing.as_ref()?.end_time)
        .collect();

    let loss = Loss::of_period(&pruned, &kept);
    let message = format!(
        "PVC {} loses {} of its {} days of history when its pruned backups expire.",
        pvc.name,
        loss.days(),
        loss.days() + loss.remaining_days
    );
    let list = Step::new(
        Command::new("deletions").scope(pvc.namespace.as_deref()),
        "lists the backups",
    );
    let advice = "If retention pruned them by mistake, correct the policy, and they return.";
    let finding = Finding::new(Severity::Warning, pvc, Reason::HistoryAtRisk, &message);
    loss.is_most().then(|| finding.explain([advice]).with([list]))
}
