//! Decides which backups retention keeps in addition to those of the policy's rules (`docs/design/history.md#retention`).

use super::lineages::{LineageBackups, sized};
use super::{Backup, History, Sizes};
use crate::ids::SnapshotId;
use crate::retention::shrink::{RECOVERY, SizeHistory};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of lineages with exempt backups, so that neither repeated losses nor forged lineages disable retention.
/// The size rule limits the exemptions within a lineage.
const MAX_LINEAGES: usize = 3;

/// The result of [`History::exemptions`].
#[derive(Debug)]
pub struct Exemptions<'a> {
    /// Backups of at most three lineages.
    pub backups: Vec<&'a Backup>,
    /// What retention must store, and pass to the next evaluation.
    pub sizes: Sizes,
}

impl History {
    /// The backups from before each loss, in the lineages of the oldest, the largest and the newest open loss. Lineages
    /// whose losses have ended get the remaining places.
    #[must_use]
    pub fn exemptions(&self) -> Exemptions<'_> {
        let mut ranked = self.ranked_by_open_loss();

        let mut to_store = Sizes::new();
        for lineage in self.lineages.iter().rev() {
            let mut sizes = lineage.sizes.clone();
            sizes.update(lineage.backups.iter().filter_map(sized).collect(), self.now);
            ranked.extend(self.kept_after_loss(lineage, &sizes));
            to_store.insert(lineage.lineage.id.clone(), sizes);
        }

        let mut backups = Vec::new();
        let mut kept_lineages = BTreeSet::new();
        let lineage_ids = self.lineage_ids();
        for backup in ranked {
            let lineage_id = lineage_ids[&backup.id];
            if kept_lineages.len() < MAX_LINEAGES {
                kept_lineages.insert(lineage_id);
            }
            if kept_lineages.contains(lineage_id) && !backups.contains(&backup) {
                backups.push(backup);
            }
        }

        to_store.retain(|id, sizes| {
            let is_needed = *id == self.current.id || kept_lineages.contains(id);
            is_needed && !sizes.recent.is_empty()
        });

        Exemptions {
            sizes: to_store,
            backups,
        }
    }

    /// The ID of each backup's lineage.
    fn lineage_ids(&self) -> BTreeMap<&SnapshotId, &String> {
        let mut ids = BTreeMap::new();
        for lineage in &self.lineages {
            ids.extend(
                lineage
                    .backups
                    .iter()
                    .map(|backup| (&backup.id, &lineage.lineage.id)),
            );
        }
        ids
    }

    /// The backups of the open losses and of a recent restore, most important first. A backup can occur repeatedly.
    fn ranked_by_open_loss(&self) -> Vec<&Backup> {
        let lost: Vec<_> = self.losses.iter().map(|loss| &loss.backup).collect();
        let oldest = lost.first().copied();
        let largest = lost.iter().copied().max_by_key(|backup| backup.bytes);
        let newest = lost.last().copied();

        // Until the next backup, the policy's rules keep the data that a restore replaced instead of the restored data.
        let restored = self
            .newest_wanted()
            .filter(|backup| self.newest() != Some(*backup));

        [oldest, largest, newest, restored]
            .into_iter()
            .flatten()
            .chain(lost)
            .collect()
    }

    /// The backups of a lineage that stay exempt after its loss has ended. Those of an accepted loss stay indefinitely.
    /// After a restore, the restored and the replaced backup stay for a week.
    fn kept_after_loss<'a>(&'a self, lineage: &'a LineageBackups, sizes: &SizeHistory) -> Vec<&'a Backup> {
        let id = &lineage.lineage.id;
        let before_drops = lineage
            .backups
            .iter()
            .filter(|backup| sizes.is_exempt(&backup.id));

        match self.replaced_at(id) {
            None if *id == self.current.id => before_drops.collect(),
            None => before_drops.chain(lineage.last_with_data()).collect(),
            Some(time) if self.now.duration_since(time) < RECOVERY => {
                let mut current = self
                    .lineage(&self.current.id)
                    .into_iter()
                    .flat_map(|current| &current.backups);
                let restored = current.rfind(|backup| backup.started_at < time);
                restored.into_iter().chain(lineage.last_with_data()).collect()
            }
            Some(_) => Vec::new(),
        }
    }
}
