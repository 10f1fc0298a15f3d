//! Decides which backups retention keeps in addition to those of the policy's rules (`docs/design/history.md#retention`).

use super::lineages::{LineageBackups, sized};
use super::{Backup, History, Sizes};
use crate::retention::shrink::{Exemption, RECOVERY, SizeHistory};

/// Maximum number of exempt backups, so that neither repeated losses nor forged lineages disable retention.
const MAX_EXEMPT: usize = 3;

/// The result of [`History::exemptions`].
#[derive(Debug)]
pub struct Exemptions<'a> {
    /// At most three backups.
    pub backups: Vec<&'a Backup>,
    /// What retention must store, and pass to the next evaluation.
    pub sizes: Sizes,
}

impl History {
    /// The backups of the oldest, the largest and the newest open loss. Losses that have ended get the remaining places.
    #[must_use]
    pub fn exemptions(&self) -> Exemptions<'_> {
        let mut ranked = self.ranked_by_open_loss();

        let mut updated = Vec::new();
        for lineage in self.lineages.iter().rev() {
            let mut sizes = lineage.sizes.clone();
            sizes.update(lineage.backups.iter().filter_map(sized).collect(), self.now);
            ranked.extend(self.kept_after_loss(lineage, &sizes));
            updated.push((lineage, sizes));
        }

        let mut backups = Vec::new();
        for backup in ranked {
            if backups.len() < MAX_EXEMPT && !backups.contains(&backup) {
                backups.push(backup);
            }
        }

        let mut to_store = Sizes::new();
        for (lineage, mut sizes) in updated {
            let kept: Vec<_> = lineage
                .backups
                .iter()
                .filter(|backup| backups.contains(backup))
                .collect();
            limit_to(&mut sizes, &kept, &lineage.backups);

            let id = &lineage.lineage.id;
            let is_needed = *id == self.current.id || !kept.is_empty();
            if is_needed && !sizes.recent.is_empty() {
                to_store.insert(id.clone(), sizes);
            }
        }

        Exemptions {
            sizes: to_store,
            backups,
        }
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

/// Moves each size exemption that exceeds [`MAX_EXEMPT`] to the next backup that is `kept`, so that its loss stays open.
/// The exemption of a backup that is not among the `existing` ones takes no place, and stays as it is.
fn limit_to(sizes: &mut SizeHistory, kept: &[&Backup], existing: &[Backup]) {
    let moved = sizes.exempt.drain(..).filter_map(|exemption| {
        if existing.iter().all(|backup| backup.id != exemption.backup.id) {
            return Some(exemption);
        }

        let next = kept
            .iter()
            .find(|backup| backup.ended_at >= exemption.backup.ended_at)?;
        Some(Exemption {
            backup: sized(next)?,
            ..exemption
        })
    });

    sizes.exempt = moved.collect();
    sizes.exempt.dedup_by(|a, b| a.backup == b.backup);
}
