//! Decides which backup has a PVC's data, and which data the PVC has lost (`docs/design/history.md`).
//!
//! Health, retention's exemption, Restores and the plugin all ask a [`History`]. It depends only on what the backups and
//! the volume record, so a backup that is listed late corrects the answer. A [`PvcHistory`] adds who took each backup and
//! whether it can be read, and [`choice::choose`] picks from it.

pub mod choice;
mod databases;
mod exempt;
mod grade;
mod lineages;
mod origin;
mod provenance;
mod pvc;
mod record;
mod runs;

pub use databases::{AcceptedDatabases, open_doubts};
pub use exempt::Exemptions;
pub use grade::{Flaw, Grade, Place, Standing, is_future};
pub use origin::Origin;
pub use provenance::{Lineage, Provenance, Restored, is_uid};
pub use pvc::{Entry, PvcHistory, Request};

use crate::ids::SnapshotId;
use crate::retention::shrink::SizeHistory;
use jiff::{SignedDuration, Timestamp};
use lineages::{GivenUp, Grouped, LineageBackups};
use std::collections::BTreeMap;

/// A backup, as the history, health and the recycle bin see it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Backup {
    /// The name of the Snapshot.
    pub name: String,
    /// The ID in the repository.
    pub id: SnapshotId,
    /// Only backups of one series have comparable sizes, because another policy may exclude other files.
    pub series: String,
    pub started_at: Timestamp,
    pub ended_at: Timestamp,
    /// When its VolumeSnapshot was taken, if it read one.
    pub data_time: Option<Timestamp>,
    /// The logical size.
    pub bytes: Option<u64>,
    pub origin: Origin,
    /// `None` if another tool took the backup.
    pub provenance: Option<Provenance>,
    /// The operator has accepted by itself that the PVC's data is lost after this backup, as after a scale-in.
    pub is_loss_expected: bool,
    /// How good the backup is, and where it is. If it is [misdated](Flaw::Misdated), the times above are not the ones
    /// that it records, but the time at which Holdfast first saw it.
    pub standing: Standing,
}

impl Backup {
    /// The time that users see and select the backup by (`docs/design/history.md#the-time-of-a-backup`).
    #[must_use]
    pub fn data_time(&self) -> Timestamp {
        self.data_time.unwrap_or(self.started_at)
    }

    /// The lineage that the backup records.
    #[must_use]
    pub fn lineage(&self) -> Option<&Lineage> {
        self.provenance.as_ref()?.lineage.as_ref()
    }

    /// Whether this cluster took the backup in the PVC's namespace, or a policy there has adopted it.
    #[must_use]
    pub fn is_local(&self) -> bool {
        self.origin == Origin::ThisCluster
    }
}

/// A PVC that exists.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Volume {
    /// The PVC's creation.
    pub created_at: Timestamp,
    /// Whether a user has accepted every drop in size. `None` if the PVC has no such label.
    pub size_varies: Option<bool>,
    /// Likewise, whether a user has accepted every inconsistent database.
    pub accepts_inconsistency: Option<bool>,
    /// The databases that a user has accepted by name. `None` if the PVC has no such annotation.
    pub accepted_databases: Option<AcceptedDatabases>,
    pub provenance: Provenance,
}

impl Volume {
    /// Whether a backup that started at `started_at` is of another volume, while this one was created empty and never
    /// restored. A recovery asks this about the backups that are not in the PVC's [`History`]: those of another
    /// namespace, and of a cluster that still ran when the PVC was created.
    #[must_use]
    pub fn lacks_backup(&self, started_at: Timestamp, is_of_other_cluster: bool) -> bool {
        (is_of_other_cluster || started_at < self.created_at) && self.provenance.starts_lineage()
    }
}

/// What retention has stored about the sizes of a PVC's backups, by lineage ID. It includes pruned backups.
pub type Sizes = BTreeMap<String, SizeHistory>;

/// The inputs of a [`History`].
#[derive(Debug, Clone, Default)]
pub struct Facts {
    /// `None` if the PVC does not exist, is being deleted or is unknown.
    pub volume: Option<Volume>,
    /// The available backups, in any order.
    pub backups: Vec<Backup>,
    /// The backups that a user has deleted, and that are still stored. They count only if that reveals a loss.
    pub deleted: Vec<Backup>,
    pub sizes: Sizes,
    /// A user has accepted that the PVC lacks the data of the backups that started before this time.
    pub accepted_before: Option<Timestamp>,
}

/// Data that the PVC lacks, and that nobody has given up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Loss {
    pub kind: LossKind,
    /// The last backup that has the data.
    pub backup: Backup,
    /// When the PVC was first known to lack the data.
    pub since: Timestamp,
    lineage_id: String,
}

/// How data was lost. The most urgent kind sorts first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LossKind {
    /// The PVC has another lineage than the backup.
    Recreated,
    /// The PVC was re-created, but may still have the data: it has an existing volume or a data source, or the backup
    /// records no lineage.
    Uncertain,
    /// A later backup of the same lineage is less than a tenth of the size.
    Shrunk,
}

/// The backups of one PVC, and its open losses.
///
/// # Examples
///
/// After a volume was emptied, its newest backup is not the last good one:
///
/// ```
/// use holdfast_core::history::{Backup, History, LossKind};
///
/// let backup = |name: &str, time, bytes| Backup {
///     name: name.into(),
///     id: name.into(),
///     started_at: time,
///     ended_at: time,
///     bytes: Some(bytes),
///     ..Backup::default()
/// };
/// let full = backup("full", "2026-01-01T03:00:00Z".parse()?, 10 << 30);
/// let emptied = backup("emptied", "2026-01-02T03:00:00Z".parse()?, 4096);
///
/// let history = History::of_listing(vec![full.clone(), emptied]);
/// assert_eq!(history.losses()[0].kind, LossKind::Shrunk);
/// assert_eq!(history.last_good(), Some(&full));
/// # Ok::<(), jiff::Error>(())
/// ```
#[derive(Debug, Clone)]
pub struct History {
    volume: Option<Volume>,
    /// Oldest first.
    backups: Vec<Backup>,
    /// In the order of their newest backups.
    lineages: Vec<LineageBackups>,
    /// The lineage of the volume or, without one, of the newest backup.
    current: Lineage,
    given_up: GivenUp,
    /// Oldest first.
    losses: Vec<Loss>,
    now: Timestamp,
}

impl History {
    /// Evaluates the facts at `now`.
    #[must_use]
    pub fn new(mut facts: Facts, now: Timestamp) -> Self {
        let with_deleted = (!facts.deleted.is_empty()).then(|| Self::of_all(facts.clone(), now));
        facts.deleted.clear();
        let available = Self::of_all(facts, now);

        let is_known = |loss: &Loss| available.losses.iter().any(|it| it.backup.id == loss.backup.id);
        with_deleted
            .filter(|all| !all.losses.iter().all(is_known))
            .unwrap_or(available)
    }

    /// Evaluates the facts as if the deleted backups were available.
    fn of_all(facts: Facts, now: Timestamp) -> Self {
        let Facts {
            volume,
            mut backups,
            deleted,
            sizes,
            accepted_before,
        } = facts;

        backups.extend(deleted);
        backups.sort_by(|a, b| (a.started_at, &a.id).cmp(&(b.started_at, &b.id)));
        let related = separate_foreign(&mut backups, volume.as_ref());
        let mut given_up = GivenUp::collect(&related, volume.as_ref(), accepted_before);
        let Grouped { lineages, current } = lineages::group(related, volume.as_ref(), &mut given_up, sizes);

        let mut history = Self {
            volume,
            backups,
            lineages,
            current,
            given_up,
            losses: Vec::new(),
            now,
        };

        history.losses = history
            .lineages
            .iter()
            .flat_map(|lineage| history.losses_of(lineage))
            .collect();
        history.losses.sort_by_key(|loss| loss.backup.started_at);

        history
    }

    /// The history that a repository's listing shows on its own, at the time of its newest backup.
    #[must_use]
    pub fn of_listing(backups: Vec<Backup>) -> Self {
        let now = backups
            .iter()
            .map(|backup| backup.ended_at)
            .max()
            .unwrap_or_default();
        Self::new(
            Facts {
                backups,
                ..Facts::default()
            },
            now,
        )
    }

    /// The history of `volume` as if nobody had accepted a loss.
    #[must_use]
    pub fn without_acceptance(&self, volume: Volume) -> Self {
        let mut backups = self.backups.clone();
        for record in backups.iter_mut().flat_map(|backup| &mut backup.provenance) {
            record.accepted_before = None;
        }

        let facts = Facts {
            volume: Some(volume),
            backups,
            ..Facts::default()
        };
        Self::new(facts, self.now)
    }

    /// The backups that a time can select, oldest first.
    #[must_use]
    pub fn backups(&self) -> &[Backup] {
        &self.backups
    }

    /// The [backups](Self::backups), without the newest ones if a restore of lost data has replaced their contents.
    #[must_use]
    pub fn candidates(&self) -> &[Backup] {
        let lost = self
            .losses
            .iter()
            .rfind(|loss| !self.is_passed_over(loss))
            .map(|loss| &loss.backup);
        let wanted = self.newest_wanted().into_iter().chain(lost);
        let end = wanted
            .map(|backup| backup.started_at)
            .max()
            .unwrap_or(Timestamp::MAX);

        &self.backups[..self.backups.partition_point(|backup| backup.started_at <= end)]
    }

    /// Whether a restore has replaced the data of `backup`, which need not be among the [backups](Self::backups).
    #[must_use]
    pub fn is_replaced(&self, backup: &Backup) -> bool {
        let replaced_at = backup.lineage().and_then(|lineage| self.replaced_at(&lineage.id));
        let after_candidates = &self.backups[self.candidates().len()..];

        replaced_at.is_some_and(|time| backup.started_at < time)
            || after_candidates.iter().any(|other| other.id == backup.id)
    }

    /// The open losses, oldest first. The absence of the PVC is not among them.
    #[must_use]
    pub fn losses(&self) -> &[Loss] {
        &self.losses
    }

    /// The backup that the PVC was last restored from, unless a backup has followed that restore.
    #[must_use]
    pub fn restored_backup(&self) -> Option<&Backup> {
        let newest = self.newest()?;
        let restored = self.volume.as_ref()?.provenance.restored?;
        if restored.at <= newest.started_at {
            return None;
        }

        self.backups
            .iter()
            .rfind(|backup| backup.started_at == restored.backup_started_at)
    }

    /// Whether a user has agreed that the PVC may lack the data of `backup`: by accepting a loss or every drop in size,
    /// or by restoring over that data. `backup` need not be among the [backups](Self::backups).
    #[must_use]
    pub fn is_given_up(&self, backup: &Backup) -> bool {
        let replaced_at = backup
            .lineage()
            .and_then(|it| self.given_up.by_lineage.get(&it.id).copied());
        self.size_varies().is_some()
            || Some(backup.started_at) < self.given_up.accepted_before.max(replaced_at)
    }

    /// Whether the PVC has returned to data that began before the lost data did.
    #[must_use]
    pub fn is_passed_over(&self, loss: &Loss) -> bool {
        let lineages = self.lineage(&self.current.id).zip(self.lineage(&loss.lineage_id));
        lineages.is_some_and(|(current, lost)| current.lineage.began_at < lost.lineage.began_at)
    }

    /// The last backup before the oldest open loss, or else the newest one that has the PVC's data. `None` if the PVC has
    /// no backups, or all are of a volume in another cluster.
    #[must_use]
    pub fn last_good(&self) -> Option<&Backup> {
        self.losses
            .first()
            .map(|loss| &loss.backup)
            .or_else(|| self.newest_wanted())
    }

    /// The newest backup of the PVC, whatever data it has.
    #[must_use]
    pub fn newest(&self) -> Option<&Backup> {
        self.lineages.last()?.backups.last()
    }

    /// Whether the PVC is missing, and [retired](is_retired).
    #[must_use]
    pub fn is_retired(&self) -> bool {
        let newest = self.newest().map(|backup| backup.started_at);
        self.volume.is_none() && is_retired(newest, self.given_up.accepted_before)
    }

    /// The value of [`Facts::accepted_before`] that ends the open losses, and covers no later backup.
    #[must_use]
    pub fn acceptance(&self) -> Timestamp {
        let newest = self
            .newest()
            .map_or(Timestamp::UNIX_EPOCH, |backup| backup.started_at);
        let lost = self
            .losses
            .iter()
            .filter_map(|loss| Some(self.lineage(&loss.lineage_id)?.last_seen(&loss.backup)));

        lost.filter(|time| *time >= newest).max().map_or(newest, covering)
    }

    fn lineage(&self, id: &str) -> Option<&LineageBackups> {
        self.lineages.iter().find(|backups| backups.lineage.id == id)
    }

    /// The newest backup of the data that the PVC has, or last had.
    fn newest_wanted(&self) -> Option<&Backup> {
        let lineage = self.lineage(&self.current.id).or(self.lineages.last())?;
        let newest = lineage.backups.last()?;
        if lineage.lineage.id != self.current.id || lineage.is_given_up(newest) {
            // Accepting that all data is gone does not make an empty backup good.
            return lineage.last_with_data().or(Some(newest));
        }

        let mut drops = self.drops_of(lineage).into_iter();
        drops
            .find(|backup| self.was_refilled(lineage, backup))
            .or(Some(newest))
    }

    /// The drops in size that no restore has undone, and the last data of a lineage that the PVC no longer has.
    fn losses_of(&self, lineage: &LineageBackups) -> Vec<Loss> {
        let is_current = lineage.lineage.id == self.current.id;
        let mut lost = self.drops_of(lineage);
        lost.retain(|backup| !self.was_refilled(lineage, backup));
        if !is_current {
            lost.extend(
                lineage
                    .last_with_data()
                    .filter(|backup| !lineage.is_given_up(backup)),
            );
        }
        lost.dedup();

        lost.into_iter()
            .map(|backup| self.loss(lineage, backup))
            .collect()
    }

    /// Describes how and when the data of `backup` was lost.
    fn loss(&self, lineage: &LineageBackups, backup: &Backup) -> Loss {
        let kind = if lineage.lineage.id == self.current.id {
            LossKind::Shrunk
        } else if backup.provenance.is_none() || self.began_on_existing_volume() {
            LossKind::Uncertain
        } else {
            LossKind::Recreated
        };

        let since = match kind {
            LossKind::Shrunk => {
                let next = lineage
                    .backups
                    .iter()
                    .find(|next| next.started_at > backup.started_at);
                next.unwrap_or(backup).started_at
            }
            LossKind::Recreated | LossKind::Uncertain => self.current.began_at.max(backup.started_at),
        };

        Loss {
            kind,
            backup: backup.clone(),
            since,
            lineage_id: lineage.lineage.id.clone(),
        }
    }

    /// The UID of the PVC on which a user has accepted every drop in size.
    #[must_use]
    pub fn size_varies(&self) -> Option<&String> {
        self.labelled(|volume| volume.size_varies, |record| &record.size_varies_on)
    }

    /// The UID of the PVC that has a label. A later PVC of the same name inherits the label through the newest backup.
    fn labelled(
        &self,
        label: fn(&Volume) -> Option<bool>,
        recorded: fn(&Provenance) -> &Option<String>,
    ) -> Option<&String> {
        let own = self.volume.as_ref().map(|volume| &volume.provenance.pvc_uid);
        match self.volume.as_ref().and_then(label) {
            Some(true) => own,
            Some(false) => None,
            // If this PVC had the label, a user has removed it.
            None => recorded(self.newest()?.provenance.as_ref()?)
                .as_ref()
                .filter(|uid| Some(*uid) != own),
        }
    }

    fn drops_of<'a>(&self, lineage: &'a LineageBackups) -> Vec<&'a Backup> {
        if self.size_varies().is_some() {
            return Vec::new();
        }
        lineage.before_drops(self.now)
    }

    /// Whether the volume got the data of `lost` back after the newest backup of its lineage.
    fn was_refilled(&self, lineage: &LineageBackups, lost: &Backup) -> bool {
        let Some((volume, newest)) = self.volume.as_ref().zip(lineage.backups.last()) else {
            return false;
        };

        let is_filled = match volume.provenance.restored {
            // A restore of a backup that already shows the loss brings nothing back.
            Some(restored) => {
                restored.at > newest.started_at
                    && (restored.backup_started_at <= lost.started_at
                        || lineages::is_as_large(restored.bytes, lost.bytes))
            }
            None => volume.provenance.lineage.is_none() && volume.created_at > newest.started_at,
        };

        is_filled && lineage.lineage.id == self.current.id
    }

    /// Whether the current lineage began on a volume that may already have had data.
    fn began_on_existing_volume(&self) -> bool {
        let backups = self
            .lineage(&self.current.id)
            .into_iter()
            .flat_map(|lineage| &lineage.backups);
        let of_volume = self.volume.iter().map(|volume| &volume.provenance);
        let first = backups
            .flat_map(|backup| &backup.provenance)
            .chain(of_volume)
            .next();

        first.is_some_and(|record| record.is_preexisting && record.restored.is_none())
    }
}

/// Removes the foreign backups that [do not count](origin::drop_later_foreign), and returns the backups that can be lost.
/// If foreign backups continued after the PVC appeared here, their volume still exists, so none of them is lost.
fn separate_foreign(backups: &mut Vec<Backup>, volume: Option<&Volume>) -> Vec<Backup> {
    let created_at = volume.map_or(Timestamp::MAX, |volume| volume.created_at);
    let has_newer_foreign = backups
        .iter()
        .any(|backup| !backup.origin.is_own() && backup.started_at >= created_at);

    let count = backups.len();
    origin::drop_later_foreign(backups, |backup| backup);
    let has_continued = has_newer_foreign || backups.len() < count;

    let related = backups
        .iter()
        .filter(|backup| backup.origin.is_own() || !has_continued);
    related.cloned().collect()
}

/// Whether a missing PVC is retired: a user's acceptance covers its newest backup, which started at `newest`. An
/// acceptance that covers only older backups was about an earlier loss. Use [`History::is_retired`] if the backups are known.
#[must_use]
pub fn is_retired(newest: Option<Timestamp>, accepted_before: Option<Timestamp>) -> bool {
    newest < accepted_before
}

/// The acceptance that covers a backup which started at `started_at`. The margin allows for the precision of listings.
#[must_use]
pub fn covering(started_at: Timestamp) -> Timestamp {
    started_at
        .checked_add(SignedDuration::from_secs(1))
        .unwrap_or(Timestamp::MAX)
}
