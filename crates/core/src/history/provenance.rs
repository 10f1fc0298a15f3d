//! What a backup or a volume records about the origin of its data (`docs/design/history.md#what-is-recorded`).
//!
//! Tags, annotations and statuses all hold the same JSON text.

use super::AcceptedDatabases;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use std::collections::BTreeMap;
use std::fmt;

/// Maximum number of entries in [`Provenance::given_up`].
pub(super) const MAX_GIVEN_UP: usize = 16;
/// Maximum length of a UID.
const MAX_ID_LENGTH: usize = 63;
/// Maximum length of a policy's name.
const MAX_NAME_LENGTH: usize = 253;

/// Where a volume's data began. A new, empty volume starts a lineage, and a whole restore passes it on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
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
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Restored {
    /// The end of the restore.
    pub at: Timestamp,
    /// The start of the backup.
    pub backup_started_at: Timestamp,
    /// The backup's logical size.
    pub bytes: Option<u64>,
}

/// The record of a backup or a volume. Tenants and other clients of a repository can forge it.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Provenance {
    /// The UID of the source PVC.
    pub pvc_uid: String,
    /// The UID of its PersistentVolume, unless the PVC was unbound or the PersistentVolume was not read.
    pub volume_uid: Option<String>,
    /// `None` if the data is of unknown origin, because the Restore that fills the volume has recorded no lineage.
    pub lineage: Option<Lineage>,
    /// The volume was not provisioned empty for the PVC, so it may have had data before its lineage began.
    #[serde(rename = "preexisting", default, skip_serializing_if = "std::ops::Not::not")]
    pub is_preexisting: bool,
    /// The last restore into the volume.
    pub restored: Option<Restored>,
    /// By lineage ID: the backups that started before this time were given up.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub given_up: BTreeMap<String, Timestamp>,
    /// A user has given up the backups of every lineage that started before this time.
    pub accepted_before: Option<Timestamp>,
    /// For a backup: the UID of the PVC on which a user has accepted every drop in size.
    pub size_varies_on: Option<String>,
    /// For a backup: the number of PVCs that its policy had.
    pub policy_pvcs: Option<usize>,
    /// For a backup: the name of the policy that took it. Adoption does not change it, and it grants no access.
    pub policy: Option<String>,
    /// For a backup: a digest of the policy's `spec.files`. Backups with the same digest exclude the same files.
    pub files_digest: Option<String>,
    /// For a backup: when the operator requested it, which dates it if the node's clock was ahead.
    pub requested_at: Option<Timestamp>,
    /// For a backup: the UID of the PVC on which a user has accepted every inconsistent database.
    pub inconsistency_accepted_on: Option<String>,
    /// For a backup: the UID of the PVC on which a user has accepted some by name, and their names.
    pub accepted_databases: Option<(String, AcceptedDatabases)>,
}

impl Provenance {
    /// Reads the text that `to_string` returns. `None` if its PVC or lineage is malformed.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        crate::lenient::read(text, &["pvcUid", "lineage"], Self::is_valid).map(|(record, _)| record)
    }

    fn is_valid(&self) -> bool {
        let lineage_ids = self.lineage.iter().map(|lineage| &lineage.id);
        let mut ids = self.uids().chain(lineage_ids).chain(self.given_up.keys());
        ids.all(|id| is_uid(id))
            && self.size_varies_on.as_deref().is_none_or(is_uid)
            && self.given_up.len() <= MAX_GIVEN_UP
            && self.inconsistency_accepted_on.as_deref().is_none_or(is_uid)
            && self
                .accepted_databases
                .iter()
                .all(|(uid, names)| is_uid(uid) && names.fits())
            && self.files_digest.as_deref().is_none_or(is_uid)
            && self.policy.as_deref().is_none_or(is_policy_name)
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

    /// A time at which the volume had its lineage's data: the start of the lineage if it began here, or else the last restore.
    pub(super) fn has_data_since(&self) -> Option<Timestamp> {
        match &self.lineage {
            Some(lineage) if self.uids().any(|uid| *uid == lineage.id) => Some(lineage.began_at),
            Some(_) | None => Some(self.restored?.at),
        }
    }

    /// Whether the lineage began on this volume, as far as the writer of the record knew.
    pub(super) fn starts_lineage(&self) -> bool {
        let Some(lineage) = &self.lineage else {
            return false;
        };
        self.restored.is_none() && self.uids().any(|uid| *uid == lineage.id)
    }
}

/// Whether a record can have `id` as a UID.
#[must_use]
pub fn is_uid(id: &str) -> bool {
    (1..=MAX_ID_LENGTH).contains(&id.len()) && id.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
}

/// Commands print the name, also as an argument of other commands.
fn is_policy_name(name: &str) -> bool {
    name.len() <= MAX_NAME_LENGTH
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '.')
}

impl fmt::Display for Provenance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&serde_json::to_string(self).map_err(|_| fmt::Error)?)
    }
}
