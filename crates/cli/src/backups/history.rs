//! Asks [`holdfast_core::history`] about the backups that a command would take, and describes the candidates between which
//! a user must choose (`docs/design/plugin.md#choosing-a-backup`). Performs no I/O.

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_api::shared::RepositoryRef;
use holdfast_api::{Snapshot, SnapshotPolicy};
use holdfast_cache::health::PvcState;
use holdfast_core::command::Command;
use holdfast_core::history::{Backup, BackupList, Choice, Facts, History, Loss, LossKind};
use holdfast_core::units;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

use crate::backups::snapshots::{self, argument, describe, started};
use crate::client::clock;

/// The history of one PVC, with the Snapshots that it names.
#[derive(Debug)]
pub struct PvcHistory<'a> {
    pub pvc: &'a str,
    pub history: History,
    by_name: BTreeMap<String, &'a Snapshot>,
    /// The PVC exists, and the backups are those of another namespace, or of a cluster that still ran after its creation.
    pub is_of_other_volume: bool,
}

/// The last backup of data that a PVC has lost.
#[derive(Debug, Clone, Copy)]
pub struct Lost<'a> {
    pub kind: LossKind,
    pub snapshot: &'a Snapshot,
}

impl<'a> PvcHistory<'a> {
    /// Evaluates the PVC named `pvc`. `all`, `pvcs` and `policies` are the objects of its namespace.
    pub fn new(
        pvc: &'a str,
        all: &'a [Snapshot],
        pvcs: &[PersistentVolumeClaim],
        policies: &[SnapshotPolicy],
    ) -> Self {
        let backups = all
            .iter()
            .filter(|snapshot| snapshots::pvc(snapshot) == Some(pvc));
        let views: Vec<_> = backups
            .clone()
            .flat_map(snapshots::view_of)
            .map(Arc::new)
            .collect();

        let evaluate = |existing| holdfast_cache::history::of_pvc(existing, &views, policies, clock::now());
        let existing = pvcs.iter().find(|existing| existing.name_any() == pvc);
        let mut history = evaluate(existing);
        let is_of_other_volume = existing.is_some() && history.last_good().is_none();
        if is_of_other_volume {
            history = evaluate(None);
        }

        Self {
            pvc,
            history,
            by_name: backups.map(|snapshot| (snapshot.name_any(), snapshot)).collect(),
            is_of_other_volume,
        }
    }

    /// Evaluates the existing PVC again, as if nobody had accepted a loss.
    pub fn reopen_accepted_losses(&mut self, pvc: &PvcState) {
        let mut backups = self.history.backups().to_vec();
        for record in backups.iter_mut().flat_map(|backup| &mut backup.provenance) {
            record.accepted_before = None;
        }

        let facts = Facts {
            volume: Some(pvc.volume.clone()),
            backups,
            ..Facts::default()
        };
        self.history = History::new(facts, clock::now());
    }

    fn snapshot(&self, backup: &Backup) -> Option<&'a Snapshot> {
        self.by_name.get(&backup.name).copied()
    }

    fn lost(&self, loss: &Loss) -> Option<Lost<'a>> {
        Some(Lost {
            kind: loss.kind,
            snapshot: self.snapshot(&loss.backup)?,
        })
    }

    /// The open losses, oldest first.
    pub fn losses(&self) -> Vec<Lost<'a>> {
        self.history
            .losses()
            .iter()
            .filter_map(|loss| self.lost(loss))
            .collect()
    }

    /// The newest open loss that a user has not passed over by restoring still earlier data.
    pub fn last_earlier_loss(&self) -> Option<Lost<'a>> {
        let loss = self
            .history
            .losses()
            .iter()
            .rfind(|loss| !self.history.is_passed_over(loss))?;
        self.lost(loss)
    }

    /// The open losses whose data `backup` lacks, oldest first.
    pub fn lost_before(&self, backup: &Snapshot) -> Vec<Lost<'a>> {
        match self.history.choose(started(backup), BackupList::Complete) {
            Choice::Two { .. } => self
                .losses()
                .into_iter()
                .filter(|lost| started(lost.snapshot) < started(backup))
                .collect(),
            Choice::One(_) | Choice::None | Choice::ListIncomplete(_) => Vec::new(),
        }
    }

    /// The backup to take instead of `newest`, if a user has given up its data and has chosen no time.
    pub fn replacement(&self, newest: &Snapshot, at: Option<Timestamp>) -> Option<&'a Snapshot> {
        let candidates = self.history.candidates();
        let given_up = &self.history.backups()[candidates.len()..];
        if at.is_some() || given_up.iter().all(|backup| backup.name != newest.name_any()) {
            return None;
        }

        self.snapshot(candidates.last()?)
    }

    /// The backup that the PVC was restored from in one run with the `replacements` of other PVCs, if no backup followed.
    pub fn restored_with(&self, replacements: &[&Snapshot]) -> Option<&'a Snapshot> {
        let restored = self.snapshot(self.history.restored_backup()?)?;
        replacements
            .iter()
            .any(|other| is_same_run(restored, other))
            .then_some(restored)
    }

    /// If the run that took `lost` has no backup of the PVC `peer`, returns the previous backup, provided that it is of
    /// the same run as `peer_lost`. Both PVCs can then return to that run.
    pub fn before_interrupted_run(
        &self,
        lost: &Snapshot,
        peer: &Self,
        peer_lost: &Snapshot,
    ) -> Option<&'a Snapshot> {
        let backups = self.history.backups();
        let position = backups.iter().position(|backup| backup.name == lost.name_any())?;
        let previous = self.snapshot(backups[..position].last()?)?;

        let is_interrupted = peer.in_run_of(lost).is_none() && self.lost_before(lost).is_empty();
        (is_interrupted && is_same_run(previous, peer_lost)).then_some(previous)
    }

    /// The PVC's backup in the same run as `other`.
    fn in_run_of(&self, other: &Snapshot) -> Option<&'a Snapshot> {
        let mut all = self
            .history
            .backups()
            .iter()
            .filter_map(|backup| self.snapshot(backup));
        all.rfind(|backup| is_same_run(backup, other))
    }

    /// A sentence for a command that reads `backup`, if it lacks earlier data.
    pub fn note(&self, backup: &Snapshot) -> Option<String> {
        let losses = self.lost_before(backup);
        let earlier: Vec<_> = losses.iter().map(|lost| describe(lost.snapshot)).collect();
        Some(format!(
            "{} That data is in {}.",
            self.explain(*losses.first()?),
            earlier.join(" and ")
        ))
    }

    fn explain(&self, lost: Lost<'_>) -> String {
        let pvc = self.pvc;
        match lost.kind {
            LossKind::Recreated | LossKind::Uncertain => {
                format!("PVC {pvc} was re-created, so its newer backups may lack the earlier data.")
            }
            LossKind::Shrunk => {
                format!("The newer backups of PVC {pvc} are much smaller, so they may lack earlier data.")
            }
        }
    }

    /// The advice to compare before a rollback, if the PVC has an open loss.
    /// `central` lists the repositories with central movers, whose backups a tenant cannot browse.
    pub fn comparison(&self, central: &[RepositoryRef]) -> Option<String> {
        let earlier = self.losses().first()?.snapshot;
        if snapshots::repository_ref(earlier).is_some_and(|repository| central.contains(repository)) {
            return None;
        }

        let command = compare(earlier, self.by_name.values().copied());
        Some(format!(
            "The data may be intact, so first compare the files: `{command}`."
        ))
    }

    /// The PVC's backup that goes with `other`, which may be of another PVC: that of the same run, or else the next of
    /// its own candidates, of which `newest` is the last.
    fn counterpart(&self, other: &Snapshot, newest: &'a Snapshot) -> &'a Snapshot {
        let mut earlier = self.lost_before(newest).into_iter().map(|lost| lost.snapshot);
        self.in_run_of(other)
            .or_else(|| earlier.find(|backup| started(backup) >= started(other)))
            .unwrap_or(newest)
    }
}

/// The command with which a user finds out whether a PVC lacks the data of its `earlier` backup. It changes neither the
/// PVC nor its `backups`.
pub fn compare<'a>(earlier: &Snapshot, backups: impl IntoIterator<Item = &'a Snapshot>) -> Command {
    let namespace = earlier.namespace().unwrap_or_default();

    // The backup of a block volume is one file, whose name and size say nothing.
    if snapshots::volume(earlier).is_some_and(|volume| volume.volume_mode.as_deref() == Some("Block")) {
        let copy = format!("{}-restored", snapshots::pvc(earlier).unwrap_or("PVC"));
        return Command::new("restore")
            .arg(argument(earlier))
            .option("--to", copy)
            .namespace(namespace);
    }

    // A browse session serves the backups of one identity in one repository.
    let newer = backups.into_iter().filter(|backup| {
        started(backup) > started(earlier)
            && snapshots::identity(backup) == snapshots::identity(earlier)
            && snapshots::repository(backup) == snapshots::repository(earlier)
            && snapshots::is_usable(backup)
    });
    let command = match newer.max_by_key(|backup| started(backup)) {
        Some(newest) => Command::new("diff").args([earlier, newest].map(argument)),
        None => Command::new("ls").arg(argument(earlier)),
    };
    command.namespace(namespace)
}

fn is_same_run(a: &Snapshot, b: &Snapshot) -> bool {
    snapshots::run(a).is_some()
        && snapshots::run(a) == snapshots::run(b)
        && snapshots::repository(a) == snapshots::repository(b)
}

/// One backup of each PVC that is restored together with the others, by the name of the PVC.
pub type Candidate<'a> = BTreeMap<&'a str, &'a Snapshot>;

/// The data that some PVCs can get while a loss is open.
pub struct Candidates<'a> {
    /// What was lost, in lines of text.
    pub explanation: String,
    /// At least two, oldest first.
    pub all: Vec<Candidate<'a>>,
    /// Whether the last candidate is lost data too, because a PVC was re-created or emptied again.
    is_last_lost: bool,
}

impl<'a> Candidates<'a> {
    /// `proposed` has the backup that a command would take of each PVC. Returns `None` if none lacks earlier data.
    /// `central` lists the repositories with central movers.
    pub fn find(proposed: &[(&PvcHistory<'a>, &'a Snapshot)], central: &[RepositoryRef]) -> Option<Self> {
        let mut lines = Vec::new();
        let mut earlier = Vec::new();
        for (history, newest) in proposed {
            let losses = history.lost_before(newest);
            if let Some(first) = losses.first() {
                lines.push(history.explain(*first));
                lines.extend(history.comparison(central));
            }
            earlier.extend(losses.iter().map(|lost| lost.snapshot));
        }
        earlier.sort_by_key(|snapshot| started(snapshot));

        let mut all: Vec<Candidate<'a>> = Vec::new();
        for lost in earlier {
            let counterparts = proposed
                .iter()
                .map(|(history, newest)| (history.pvc, history.counterpart(lost, newest)));
            all.push(counterparts.collect());
        }
        all.push(
            proposed
                .iter()
                .map(|(history, newest)| (history.pvc, *newest))
                .collect(),
        );
        all.dedup();

        (all.len() > 1).then(|| Self {
            explanation: lines.join("\n"),
            all,
            is_last_lost: proposed
                .iter()
                .any(|(history, newest)| history.losses().len() > history.lost_before(newest).len()),
        })
    }

    /// Whether the answer decides about this PVC.
    pub fn covers(&self, pvc: &str) -> bool {
        self.all.iter().any(|candidate| candidate.contains_key(pvc))
    }

    /// Each candidate with its name.
    pub fn labelled(&self) -> impl Iterator<Item = (&'static str, &Candidate<'a>)> {
        let last = if self.is_last_lost {
            "the data before the last loss"
        } else {
            "the newer data"
        };
        let labels = std::iter::repeat_n("the earlier data", self.all.len() - 1).chain([last]);
        labels.zip(&self.all)
    }

    /// The explanation, and the `commands` that restore each candidate: one for all backups, or one for each. The earlier
    /// data comes first, because users paste the first command.
    pub fn offer(&self, commands: impl Fn(&[&Snapshot]) -> Vec<Command>) -> String {
        let mut text = format!("{}\nChoose the data to restore:", self.explanation);
        for (label, candidate) in self.labelled() {
            let backups: Vec<_> = candidate.values().copied().collect();
            let commands = commands(&backups);
            let comments: Vec<_> = match commands.len() {
                1 => vec![format!("{label}, {}", summary(&backups))],
                _ => candidate
                    .iter()
                    .map(|(pvc, backup)| format!("{label} of PVC {pvc}, {}", summary(&[*backup])))
                    .collect(),
            };

            for (command, comment) in commands.into_iter().zip(comments) {
                text += &format!("\n    {}", command.comment(comment));
            }
        }
        text
    }
}

/// The total size and the first start of some backups, as in `2 GiB of 2026-03-01T12:00:00Z`.
pub fn summary(backups: &[&Snapshot]) -> String {
    let bytes = backups
        .iter()
        .copied()
        .filter_map(snapshots::size)
        .reduce(i64::saturating_add);
    let start = backups
        .iter()
        .copied()
        .filter_map(started)
        .min()
        .unwrap_or_default();

    format!(
        "{} of {start:.0}",
        bytes.map_or_else(|| "backup".to_owned(), units::bytes)
    )
}
