//! Warns when a PVC's losses have left many backups that retention never prunes (`docs/design/history.md#retention`).

use holdfast_cache::retention::sizes_of;
use holdfast_core::command::Command;
use holdfast_core::reasons::Reason;
use holdfast_core::retention::KeepReason::{AcceptedLoss, EarlierData};
use jiff::Timestamp;

use crate::backups::{retention, snapshots};
use crate::diagnosis::health::Volume;
use crate::diagnosis::index::Index;
use crate::diagnosis::remedies::kubectl;
use crate::diagnosis::{Finding, Severity, Step};

/// The most backups that a first loss exempts.
const OF_ONE_LOSS: usize = 3;

pub fn finding(index: &Index<'_>, volume: &Volume<'_>, now: Timestamp) -> Option<Finding> {
    let (pvc, policy) = (volume.pvc(), volume.policy?);
    // Evaluating retention for every PVC would slow down `doctor -A`.
    sizes_of(policy)
        .flat_map(|sizes| &sizes.exempt)
        .nth(OF_ONE_LOSS)?;

    let backups = index.backups_of(&pvc).iter().copied();
    let backups = backups.filter(|backup| snapshots::repository(backup) == Some(&volume.health.repository));
    let mut exempt = retention::preview(policy, backups, &index.inventory.pvcs, now);
    exempt.retain(|backup| {
        [[EarlierData], [AcceptedLoss]]
            .iter()
            .any(|only| backup.kept_by.iter().eq(only))
    });
    if exempt.len() <= OF_ONE_LOSS {
        return None;
    }

    let message = format!(
        "Retention keeps {} backups of PVC {} only because it has repeatedly shrunk or been re-created.",
        exempt.len(),
        pvc.name
    );
    let always = Command::new("accept").object(&pvc).flag("--always");
    let always = Step::new(
        always,
        "if that is normal: keeps the backups of open and later losses for only 30 days",
    );

    exempt.retain(|backup| backup.kept_by.contains(&AcceptedLoss));
    let names: Vec<_> = exempt.iter().map(|backup| backup.snapshot.as_str()).collect();
    let objects = format!("kopiasnap {} -n {}", names.join(" "), volume.health.namespace);
    let delete = (!names.is_empty())
        .then(|| kubectl::delete(objects, "if you no longer need the data whose loss you accepted"));
    Some(
        Finding::new(Severity::Warning, &pvc, Reason::ExemptionsAccumulate, &message)
            .with([always])
            .with(delete),
    )
}
