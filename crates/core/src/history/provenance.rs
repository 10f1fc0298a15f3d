//! What a backup or a volume records about the origin of its data (`docs/design/history.md#what-is-recorded`).
//!
//! Tags, annotations and statuses all hold the same text: `key=value` pairs that are separated by commas.

use jiff::Timestamp;
use std::collections::BTreeMap;
use std::fmt;

/// Maximum number of entries in [`Provenance::given_up`].
pub(super) const MAX_GIVEN_UP: usize = 16;
/// Maximum length of a UID.
const MAX_ID_LENGTH: usize = 63;

/// Where a volume's data began. A new, empty volume starts a lineage, and a whole restore passes it on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lineage {
    /// The UID of the first volume, or of its PVC if the volume was not known.
    pub id: String,
    /// The creation of the first PVC.
    pub began_at: Timestamp,
}

impl Lineage {
    /// Stands for the data of the backups that precede every recorded lineage, such as those of another tool.
    pub(super) fn unrecorded() -> Self {
        Self {
            id: "unrecorded".to_owned(),
            began_at: Timestamp::UNIX_EPOCH,
        }
    }
}

/// A completed restore of a whole backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Restored {
    /// The end of the restore.
    pub at: Timestamp,
    /// The start of the backup.
    pub backup_started_at: Timestamp,
    /// The backup's logical size.
    pub bytes: Option<u64>,
}

/// The record of a backup or a volume. Tenants and other clients of a repository can forge it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Provenance {
    /// The UID of the source PVC.
    pub pvc_uid: String,
    /// The UID of its PersistentVolume, unless the PVC was unbound or the PersistentVolume was not read.
    pub volume_uid: Option<String>,
    /// `None` if the data is of unknown origin, because a data source such as a VolumeSnapshot filled the volume.
    pub lineage: Option<Lineage>,
    /// The volume was not provisioned for the PVC, so it may have had data before its lineage began.
    pub is_preexisting: bool,
    /// The last restore into the volume.
    pub restored: Option<Restored>,
    /// By lineage ID: the backups that started before this time were given up.
    pub given_up: BTreeMap<String, Timestamp>,
    /// A user has given up the backups of every lineage that started before this time.
    pub accepted_before: Option<Timestamp>,
    /// For a backup: the number of PVCs that its policy had.
    pub policy_pvcs: Option<usize>,
}

impl Provenance {
    /// Reads the text that `to_string` returns. `None` if it is malformed or exceeds a limit. Unknown keys are ignored.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let id = |value: &str| {
            let is_valid = value.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
            (is_valid && value.len() <= MAX_ID_LENGTH).then(|| value.to_owned())
        };
        let id_and_time = |value: &str| {
            let (name, time) = value.split_once('@')?;
            Some((id(name)?, time.parse::<Timestamp>().ok()?))
        };
        let mut record = Self::default();
        for pair in text.split(',') {
            let (key, value) = pair.split_once('=')?;
            match key {
                "pvc" => record.pvc_uid = id(value)?,
                "volume" => record.volume_uid = Some(id(value)?),
                "lineage" => {
                    let (id, began_at) = id_and_time(value)?;
                    record.lineage = Some(Lineage { id, began_at });
                }
                "preexisting" => record.is_preexisting = value.parse().ok()?,
                "restored" => {
                    let (backup, at) = value.split_once('@')?;
                    record.restored = Some(Restored {
                        at: at.parse().ok()?,
                        backup_started_at: backup.parse().ok()?,
                        bytes: None,
                    });
                }
                "restoredBytes" => record.restored.as_mut()?.bytes = Some(value.parse().ok()?),
                "givenUp" => record.given_up.extend([id_and_time(value)?]),
                "accepted" => record.accepted_before = Some(value.parse().ok()?),
                "policyPvcs" => record.policy_pvcs = Some(value.parse().ok()?),
                _ => {}
            }
        }
        (!record.pvc_uid.is_empty() && record.given_up.len() <= MAX_GIVEN_UP).then_some(record)
    }

    /// The part that a restore needs, which fits in the result of a Job.
    #[must_use]
    pub fn lineage_only(self) -> Self {
        Self {
            pvc_uid: self.pvc_uid,
            lineage: self.lineage,
            ..Self::default()
        }
    }

    /// The UIDs of the PVC and the volume. Two records that share either are of the same volume.
    pub(super) fn uids(&self) -> impl Iterator<Item = &String> {
        [&self.pvc_uid].into_iter().chain(&self.volume_uid)
    }

    /// Whether the lineage began on this volume, as far as the writer of the record knew.
    pub(super) fn starts_lineage(&self) -> bool {
        let is_named_after_volume = |lineage: &Lineage| self.uids().any(|uid| *uid == lineage.id);
        self.restored.is_none() && self.lineage.as_ref().is_some_and(is_named_after_volume)
    }
}

impl fmt::Display for Provenance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "pvc={}", self.pvc_uid)?;
        if let Some(uid) = &self.volume_uid {
            write!(f, ",volume={uid}")?;
        }
        if let Some(Lineage { id, began_at }) = &self.lineage {
            write!(f, ",lineage={id}@{began_at}")?;
        }
        if self.is_preexisting {
            f.write_str(",preexisting=true")?;
        }
        if let Some(restored) = self.restored {
            write!(f, ",restored={}@{}", restored.backup_started_at, restored.at)?;
            if let Some(bytes) = restored.bytes {
                write!(f, ",restoredBytes={bytes}")?;
            }
        }
        for (id, before) in &self.given_up {
            write!(f, ",givenUp={id}@{before}")?;
        }
        if let Some(before) = self.accepted_before {
            write!(f, ",accepted={before}")?;
        }
        if let Some(count) = self.policy_pvcs {
            write!(f, ",policyPvcs={count}")?;
        }
        Ok(())
    }
}
