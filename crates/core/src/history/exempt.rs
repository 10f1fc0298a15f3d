//! Decides which backups retention keeps in addition to those of the policy's rules (`docs/design/history.md#retention`).
//!
//! A loss of data is *expected* if the PVC has `accept --always`, if the operator accepts it automatically, or if the PVC
//! shrank and a restore discarded the missing data. The earlier backups are then kept for a limited time, which starts when
//! retention first treats the loss as expected. A loss that a user has already accepted never becomes expected.

use super::lineages::{LineageBackups, sized};
use super::{Backup, History, Sizes};
use crate::ids::SnapshotId;
use crate::retention::KeepReason;
use crate::retention::shrink::{self, EXPECTED_LOSS, RECOVERY, Term};
use jiff::Timestamp;
use std::collections::{BTreeMap, BTreeSet};

/// The result of [`History::exemptions`].
#[derive(Debug, Default)]
pub struct Exemptions {
    /// Can include backups that the history lacks.
    pub reasons: BTreeMap<SnapshotId, KeepReason>,
    /// What retention must store, and pass to the next evaluation.
    pub sizes: Sizes,
}

impl History {
    /// The backups from before each loss, and those of a recent restore.
    #[must_use]
    pub fn exemptions(&self) -> Exemptions {
        let ids: BTreeSet<_> = self.backups.iter().map(|backup| &backup.id).collect();
        let mut all = Exemptions::default();
        for lineage in &self.lineages {
            let id = &lineage.lineage.id;
            let is_current = *id == self.current.id;
            let open = self.losses.iter().filter(|loss| loss.lineage_id == *id);
            let mut lost: Vec<_> = open.clone().map(|loss| stored(&loss.backup)).collect();
            if !is_current && self.replaced_at(id).is_none() {
                lost.extend(lineage.last_with_data().map(stored));
            }

            let mut sizes = lineage.sizes.clone();
            sizes.update(lineage.backups.iter().filter_map(sized).collect(), self.now);
            sizes.settle(
                &lost,
                |id| ids.contains(id),
                |old| self.term(lineage, old),
                self.now,
            );

            for exemption in &sizes.exempt {
                let id = &exemption.backup.id;
                let reason = match exemption.term {
                    Term::Accepted if open.clone().all(|loss| loss.backup.id != *id) => {
                        KeepReason::AcceptedLoss
                    }
                    Term::Accepted | Term::Open => KeepReason::EarlierData,
                    Term::Until(_) => KeepReason::ExpectedLoss,
                };
                all.reasons.insert(id.clone(), reason);
            }
            if is_current || !sizes.exempt.is_empty() || sizes.expired_through.is_some() {
                all.sizes.insert(id.clone(), sizes);
            }
        }

        // Until the next backup, the policy's rules keep the data that a restore replaced instead of the restored data.
        let restored = self
            .newest_wanted()
            .filter(|backup| self.newest() != Some(*backup));
        let replaced = self
            .lineages
            .iter()
            .flat_map(|lineage| self.kept_after_restore(lineage));
        for backup in restored.into_iter().chain(replaced.flatten()) {
            all.reasons
                .entry(backup.id.clone())
                .or_insert(KeepReason::EarlierData);
        }
        all
    }

    /// What the acceptances say about the exemption of `old`, which is of `lineage`.
    fn term(&self, lineage: &LineageBackups, old: &shrink::Backup) -> Term {
        let last_seen = Some(lineage.last_seen(&lineage.listed_or_pruned(old, "")));
        let is_accepted = last_seen < self.given_up.accepted_before;
        let is_expected = if is_accepted {
            lineage.backups.last().is_some_and(|last| last.is_loss_expected)
        } else {
            // A restore has replaced the data, or the drop was found to be harmless.
            last_seen < lineage.given_up_before
        };

        if is_expected || self.size_varies().is_some() {
            Term::Until(self.now.checked_add(EXPECTED_LOSS).unwrap_or(Timestamp::MAX))
        } else if is_accepted {
            Term::Accepted
        } else {
            Term::Open
        }
    }

    /// For a week after a restore has replaced the lineage, the restored and the replaced backup.
    fn kept_after_restore<'a>(&'a self, lineage: &'a LineageBackups) -> [Option<&'a Backup>; 2] {
        match self.replaced_at(&lineage.lineage.id) {
            Some(time) if self.now.duration_since(time) < RECOVERY => {
                let mut current = self
                    .lineage(&self.current.id)
                    .into_iter()
                    .flat_map(|current| &current.backups);
                [
                    current.rfind(|backup| backup.started_at < time),
                    lineage.last_with_data(),
                ]
            }
            Some(_) | None => [None, None],
        }
    }
}

/// A backup of unknown size can be exempt too.
fn stored(backup: &Backup) -> shrink::Backup {
    sized(backup).unwrap_or_else(|| shrink::Backup {
        id: backup.id.clone(),
        ended_at: backup.ended_at,
        bytes: 0,
    })
}
