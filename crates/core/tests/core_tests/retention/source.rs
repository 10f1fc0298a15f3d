//! Simulates the backups, the recycle bin and the retention of one PVC, without Kubernetes.

use holdfast_core::history::{Backup, Facts, History, Lineage, Provenance, Sizes, Volume};
use holdfast_core::retention::{Completed, Keep, KeepReason, retain};
use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeSet;

/// How long a routine prune stays in the bin.
const IN_BIN: SignedDuration = SignedDuration::from_hours(24);

/// Replaces the PVC with an empty one of the same name.
pub fn recreate(volume: &mut Volume, now: Timestamp) {
    let id = format!("pvc-{}", now.as_second());
    volume.created_at = now;
    volume.provenance = Provenance {
        pvc_uid: id.clone(),
        lineage: Some(Lineage { id, began_at: now }),
        ..Provenance::default()
    };
}

#[derive(Debug, Default)]
pub struct Source {
    pub now: Timestamp,
    pub keep: Keep,
    pub volume: Volume,
    pub accepted_before: Option<Timestamp>,
    pub managed: Vec<Backup>,
    /// Each prune with its expiry.
    pub bin: Vec<(Backup, Timestamp)>,
    pub pinned: BTreeSet<String>,
    pub sizes: Sizes,
}

impl Source {
    fn facts(&self) -> Facts {
        Facts {
            volume: Some(self.volume.clone()),
            backups: self.managed.clone(),
            deleted: Vec::new(),
            sizes: self.sizes.clone(),
            accepted_before: self.accepted_before,
        }
    }

    pub fn history(&self) -> History {
        History::new(self.facts(), self.now)
    }

    pub fn recreate(&mut self) {
        recreate(&mut self.volume, self.now);
    }

    pub fn back_up(&mut self, name: &str, bytes: u64) {
        self.managed.push(Backup {
            name: name.to_owned(),
            id: name.into(),
            started_at: self.now,
            ended_at: self.now,
            bytes: Some(bytes),
            provenance: self.history().record_backup(),
            ..Backup::default()
        });
    }

    /// Prunes, and undeletes the prunes that retention keeps.
    pub fn run_retention(&mut self) {
        self.bin.retain(|(_, expiry)| self.now < *expiry);
        let mut all: Vec<_> = self
            .managed
            .iter()
            .chain(self.bin.iter().map(|(backup, _)| backup))
            .cloned()
            .collect();
        all.sort_by_key(|backup| backup.started_at);

        // As in the operator, a prune does not count if a later backup is gone.
        let known = self
            .sizes
            .values()
            .flat_map(|sizes| sizes.recent.iter().chain(sizes.exempt.iter().map(|e| &e.backup)));
        let gone = known.filter(|known| all.iter().all(|backup| backup.id != known.id));
        let last_gone = gone.map(|known| known.ended_at).max();
        let mut facts = self.facts();
        let pruned = self.bin.iter().map(|(backup, _)| backup.clone());
        facts
            .backups
            .extend(pruned.filter(|backup| Some(backup.ended_at) > last_gone));

        let history = History::new(facts, self.now);
        let exemptions = history.exemptions();
        let completed = all.iter().map(|backup| {
            let pin = self.pinned.contains(&backup.name).then_some(KeepReason::Pinned);
            Completed {
                uid: backup.name.clone(),
                id: backup.id.clone(),
                ended_at: backup.ended_at,
                kept_for: exemptions
                    .reasons
                    .get(&backup.id)
                    .copied()
                    .into_iter()
                    .chain(pin)
                    .collect(),
                ..Completed::default()
            }
        });
        let kept = retain(&completed.collect::<Vec<_>>(), Some(&self.keep)).why;

        self.sizes.extend(exemptions.sizes);
        self.bin.retain(|(backup, _)| !kept.contains_key(&backup.name));
        let prunes = self
            .managed
            .iter()
            .filter(|backup| !kept.contains_key(&backup.name));
        self.bin
            .extend(prunes.map(|backup| (backup.clone(), self.now + IN_BIN)));
        all.retain(|backup| kept.contains_key(&backup.name));
        self.managed = all;
    }

    pub fn names(&self) -> BTreeSet<String> {
        self.managed.iter().map(|backup| backup.name.clone()).collect()
    }
}
