//! The quota ledger's record of one stored or running backup, persisted as an Artifact object
//! (`docs/design/quota.md#ledger`).
//!
//! Sizes reported in a Backup's status are untrusted: they are bounded and can only raise the charge. Only a
//! measurement of the storage can lower a size.

use super::amount::MAX_QUANTITY;
use super::capability::Capabilities;
use super::identity::{ArtifactId, Identity, Location, StrategyKind};
use super::references::References;
use super::string_enum;
pub use holdfast_api::ledger::{
    ArtifactJob as JobEntry, ArtifactListing as ListingEntry, ArtifactSnapshot as SnapshotEntry,
    ArtifactTimes as Times, SizeSource,
};
use holdfast_api::names;
use jiff::Timestamp;
use std::sync::Arc;

/// The strategy kind, in the ledger's API group, that marks a prefix record.
const PREFIX_KIND: &str = "Prefix";

string_enum! {
    /// The lifecycle state of a record.
    State {
        /// The backup is running. Admission counts it in addition to usage.
        InFlight => "InFlight",
        /// A Backup references the data. Charged.
        Attributed => "Attributed",
        /// All Backups were deleted and deletion of the data was requested. Charged.
        PendingPurge => "PendingPurge",
        /// No Backup references the data, but it may still exist. Charged.
        Retained => "Retained",
        /// The data is confirmed deleted. Not charged.
        Released => "Released",
        /// An administrator cancelled the charge.
        WrittenOff => "WrittenOff",
        /// Written by a newer Holdfast version. Charged and never modified.
        Unknown => "Unknown",
    }
}

impl State {
    /// Whether the record counts towards usage.
    #[must_use]
    pub fn is_charged(self) -> bool {
        match self {
            Self::Attributed | Self::PendingPurge | Self::Retained | Self::Unknown => true,
            Self::InFlight | Self::Released | Self::WrittenOff => false,
        }
    }
}

string_enum! {
    /// Why a record is in its state.
    Reason {
        /// InFlight: the BackupJob was admitted and has no Backup yet.
        Admitted => "Admitted",
        /// InFlight: the BackupJob was deleted but the driver may still be running.
        JobDeleted => "JobDeleted",
        /// Attributed: a Backup references the data.
        ReferencedByBackup => "ReferencedByBackup",
        /// Attributed: a Holdfast Snapshot owns the data.
        ReferencedBySnapshot => "ReferencedBySnapshot",
        /// Attributed: the Snapshot is a recent safety backup, which shares the recycle bin's allowance.
        SafetyBackup => "SafetyBackup",
        /// Retained: the snapshot is still in its repository, but no Snapshot object owns it.
        SnapshotRetained => "SnapshotRetained",
        /// Retained: the snapshot is in the recycle bin.
        SnapshotBinned => "SnapshotBinned",
        /// Retained: the snapshot is in the recycle bin after a routine prune, and uses no count.
        SnapshotPruned => "SnapshotPruned",
        /// Released: another record charges the same snapshot.
        ChargedToOtherArtifact => "ChargedToOtherArtifact",
        /// PendingPurge: the driver was asked to delete the data.
        DeletionRequested => "DeletionRequested",
        /// Retained: the driver is not known to delete data when a Backup is deleted.
        RetainedByDriver => "RetainedByDriver",
        /// Retained: the driver failed to delete the data.
        PurgeFailed => "PurgeFailed",
        /// Retained: the driver reported no deletion result within 24 hours.
        PurgeUnconfirmed => "PurgeUnconfirmed",
        /// Retained: the last Backup now references another location.
        BackupMoved => "BackupMoved",
        /// Retained: a run may have written data but has no Backup.
        NoBackupRecorded => "NoBackupRecorded",
        /// Retained: a started run failed or timed out, and may have left data.
        FailedRun => "FailedRun",
        /// Retained: the bytes in a tenant's directory that no backup names.
        UnreferencedBucketData => "UnreferencedBucketData",
        /// Released: a run that had timed out produced a Backup.
        Superseded => "Superseded",
        /// Attributed or Retained: a listing found previously released data.
        Reappeared => "Reappeared",
        /// Released: the driver confirmed the deletion, or the data was a local snapshot that its Backup owned.
        PurgeConfirmed => "PurgeConfirmed",
        /// Released: a delete Job or a scan confirmed that a snapshot is absent.
        SnapshotDeleted => "SnapshotDeleted",
        /// Released: the data was missing from two consecutive complete listings.
        NoLongerListed => "NoLongerListed",
        /// WrittenOff: an administrator cancelled the charge.
        WrittenOff => "WrittenOff",
        /// Unknown: written by a newer version.
        WrittenByNewerVersion => "WrittenByNewerVersion",
    }
}

impl Reason {
    /// The text for the Artifact's `status.message`.
    #[must_use]
    pub fn message(self) -> &'static str {
        match self {
            Self::Admitted => "the BackupJob was admitted and has not produced a Backup yet",
            Self::JobDeleted => "the BackupJob was deleted, but the backup driver may still be writing data",
            Self::ReferencedByBackup => "the data is referenced by a Backup and counts against the quota",
            Self::ReferencedBySnapshot => "the data belongs to a Snapshot and counts against the quota",
            Self::SafetyBackup => {
                "the safety backup of a rollback counts against the quota, for a week like a backup in the recycle bin"
            }
            Self::SnapshotPruned => {
                "retention pruned the backup, and its size counts until it expires from the recycle bin"
            }
            Self::SnapshotRetained => {
                "no Snapshot owns the data, and it counts against the quota until it is deleted"
            }
            Self::SnapshotBinned => {
                "the backup is in the recycle bin, and counts against the quota until it expires"
            }
            Self::ChargedToOtherArtifact => {
                "another quota record (Artifact) counts this backup against the quota, usually because \
                 pinning changed its ID"
            }
            Self::DeletionRequested => {
                "the last Backup was deleted; the data counts against the quota until the backup driver or \
                 two bucket listings confirm its deletion"
            }
            Self::RetainedByDriver => {
                "the last Backup was deleted, but this backup driver is not known to delete the data, so it \
                 still counts against the quota"
            }
            Self::PurgeFailed => {
                "the backup driver failed to delete the data; check the driver, delete the data, then \
                 free the quota with `kubectl holdfast quota write-off ARTIFACT`"
            }
            Self::PurgeUnconfirmed => {
                "the deletion was not confirmed within 24 hours; if no BackupStore covers the data, verify \
                 that it is deleted, then free the quota with `kubectl holdfast quota write-off ARTIFACT`"
            }
            Self::BackupMoved => {
                "the last Backup now references another location; the data at this location still counts \
                 against the quota"
            }
            Self::NoBackupRecorded => {
                "a BackupJob may have written data, but no Backup references it; delete any leftover data, \
                 and if no BackupStore covers it, free the quota with `kubectl holdfast quota write-off ARTIFACT`"
            }
            Self::FailedRun => {
                "the BackupJob failed or timed out after it started and may have left data; it counts as \
                 one backup until a BackupStore that covers it has been listed twice; then only the bytes \
                 found count"
            }
            Self::UnreferencedBucketData => {
                "this bucket directory holds data that no Backup names by key, such as WAL; it counts \
                 against the quota's size limit and may be needed by current backups"
            }
            Self::Superseded => {
                "the BackupJob produced a Backup after its deadline, and that Backup has its own Artifact"
            }
            Self::Reappeared => {
                "a bucket listing found data that was considered deleted, so it counts against the quota \
                 again"
            }
            Self::PurgeConfirmed => "the backup driver has deleted the data",
            Self::SnapshotDeleted => "the backup is no longer in its repository",
            Self::NoLongerListed => {
                "the data was missing from two consecutive bucket listings and no longer counts against \
                 the quota"
            }
            Self::WrittenOff => "an administrator excluded this data from the quota",
            Self::WrittenByNewerVersion => {
                "this quota record was written by a newer version of Holdfast; it counts against the quota \
                 and is not modified"
            }
        }
    }
}

holdfast_core::causes! {
    /// Why a record is deleted.
    RemoveReason {
        /// The run's Backup is recorded.
        Recorded => Succeeded,
        /// The run failed.
        RunFailed => BackupFailed,
        /// The driver's object reports that the run failed.
        DriverReportedFailure => BackupFailed,
        /// The BackupJob was deleted before it started.
        NeverStarted => BackupJobNotStarted,
        /// The driver's deadline, or a day, has passed.
        DeadlinePassed => Expired,
        /// No controller started the BackupJob within 24 hours.
        BackupJobNotStarted => BackupJobNotStarted,
        /// The run produced no Backup, and another record covers its data.
        Replaced => Succeeded,
        /// The record was released a week ago and no Backup references it.
        Expired => Expired,
    }
}

/// The size of an artifact.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Size {
    /// Charged bytes; `None` means unknown, not zero.
    pub bytes: Option<i64>,
    /// The origin of the value.
    pub source: SizeSource,
}

impl Size {
    pub const UNKNOWN: Self = Self {
        bytes: None,
        source: SizeSource::Unknown,
    };

    /// The size of a backup whose bytes are charged through its directory.
    pub const IN_PREFIX: Self = Self {
        bytes: None,
        source: SizeSource::Prefix,
    };

    /// Sanitizes a Backup's `sizeBytes`: absent, zero and negative mean unknown, and large values are
    /// clamped.
    #[must_use]
    pub fn reported(raw: Option<i64>) -> Option<i64> {
        raw.filter(|bytes| *bytes > 0)
            .map(|bytes| bytes.min(MAX_QUANTITY))
    }

    /// Applies a newly reported size, which can only increase the charge.
    #[must_use]
    pub fn with_reported(self, reported: i64) -> Self {
        if self.bytes.is_some_and(|bytes| reported <= bytes) {
            return self;
        }
        Self {
            bytes: Some(reported),
            source: SizeSource::Reported,
        }
    }

    /// A measured size, which can increase or decrease the charge.
    #[must_use]
    pub fn measured(bytes: i64) -> Self {
        Self {
            bytes: Some(bytes.clamp(0, MAX_QUANTITY)),
            source: SizeSource::Measured,
        }
    }
}

/// The run or artifact that a record tracks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Subject {
    /// A run that was admitted.
    Run {
        namespace: String,
        /// The run's strategy, if the BackupClass could be resolved.
        strategy: Option<StrategyKind>,
    },
    /// Stored backup data.
    Artifact(Identity),
}

impl Subject {
    /// The namespace that is charged.
    #[must_use]
    pub fn namespace(&self) -> &str {
        match self {
            Self::Run { namespace, .. } => namespace,
            Self::Artifact(identity) => &identity.namespace,
        }
    }

    /// The strategy, if it is known.
    #[must_use]
    pub fn strategy(&self) -> Option<&StrategyKind> {
        match self {
            Self::Run { strategy, .. } => strategy.as_ref(),
            Self::Artifact(identity) => Some(&identity.strategy),
        }
    }

    /// The artifact's identity; `None` for a run.
    #[must_use]
    pub fn identity(&self) -> Option<&Identity> {
        match self {
            Self::Run { .. } => None,
            Self::Artifact(identity) => Some(identity),
        }
    }
}

/// The object that a backup protects, in the backup's namespace.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Application {
    /// API group, with Cozystack's default applied.
    pub group: String,
    pub kind: String,
    pub name: String,
}

impl Application {
    /// The names that drivers give this application's directory: its own name, or its Helm release name.
    #[must_use]
    pub fn directory_names(&self) -> [String; 2] {
        [
            self.name.clone(),
            format!("{}-{}", self.kind.to_lowercase(), self.name),
        ]
    }
}

/// A Backup that refers to a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupEntry {
    pub name: String,
    /// `metadata.creationTimestamp`.
    pub created_at: Option<Timestamp>,
    /// The largest size this Backup has reported, in bytes. Only a larger report raises the charge, so an old
    /// report cannot undo a measurement.
    pub reported: Option<i64>,
}

/// A record of the ledger. The operator holds one per Backup, so optional parts are boxed and the application is shared.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// Name of the Artifact object.
    pub name: String,
    /// The tracked run or artifact.
    pub subject: Subject,
    pub state: State,
    pub reason: Reason,
    /// The charged size.
    pub size: Size,
    /// The source and logical size of a Holdfast snapshot.
    pub snapshot: Option<Box<SnapshotEntry>>,
    /// The driver's capabilities when the newest Backup was observed.
    pub capabilities: Option<Capabilities>,
    /// The Backups that reference the artifact, by UID.
    pub backups: References,
    pub application: Arc<Application>,
    /// The BackupJob, for records that originate from a run.
    pub job: Option<Box<JobEntry>>,
    /// UID of the namespace when it was last seen.
    pub namespace_uid: Option<String>,
    /// The directory that holds the data if the location is not an object key, such as `s3://BUCKET/PREFIX`.
    pub storage: Option<String>,
    /// Whether another namespace has a record for the same location.
    pub shared_across_namespaces: bool,
    /// The user who wrote the record off.
    pub written_off_by: Option<String>,
    pub times: Times,
    /// The listing history.
    pub listing: Option<Box<ListingEntry>>,
}

impl Record {
    /// A record of unknown size without Backups. `name` is the identity's record name, or the UID of a run's BackupJob.
    #[must_use]
    pub fn new(
        name: String,
        subject: Subject,
        application: Application,
        state: State,
        reason: Reason,
        now: Timestamp,
    ) -> Self {
        Self {
            name,
            subject,
            state,
            reason,
            size: Size::UNKNOWN,
            snapshot: None,
            capabilities: None,
            backups: References::default(),
            application: Arc::new(application),
            job: None,
            namespace_uid: None,
            storage: None,
            shared_across_namespaces: false,
            written_off_by: None,
            times: Times {
                recorded_at: Some(now),
                ..Times::default()
            },
            listing: None,
        }
    }

    /// A new prefix record, which charges the bytes in a directory that no backup names.
    pub(super) fn prefix(namespace: &str, at: Location, application: &str, now: Timestamp) -> Self {
        let group = names::LEDGER_GROUP.to_owned();
        let kind = PREFIX_KIND.to_owned();
        let identity = Identity {
            namespace: namespace.to_owned(),
            strategy: StrategyKind {
                group: group.clone(),
                kind: kind.clone(),
            },
            artifact_id: ArtifactId::At(at),
        };
        let application = Application {
            group,
            kind,
            name: application.to_owned(),
        };

        Self::new(
            identity.record_name(),
            Subject::Artifact(identity),
            application,
            State::Retained,
            Reason::UnreferencedBucketData,
            now,
        )
    }

    /// Whether the driver was asked to delete the data, and the deletion is not confirmed.
    #[must_use]
    pub fn is_deletion_requested(&self) -> bool {
        matches!(
            self.reason,
            Reason::DeletionRequested | Reason::PurgeFailed | Reason::PurgeUnconfirmed
        )
    }

    /// Whether the record charges a directory rather than a backup. Such a record adds to size only.
    #[must_use]
    pub fn is_prefix(&self) -> bool {
        self.subject
            .strategy()
            .is_some_and(|strategy| strategy.group == names::LEDGER_GROUP && strategy.kind == PREFIX_KIND)
    }

    /// Whether the record is exempt from the count limit: a routine prune, a directory, or the measured leftovers of a failed run.
    #[must_use]
    pub fn is_size_only(&self) -> bool {
        if self.reason == Reason::SnapshotPruned {
            return true;
        }
        self.is_prefix() || (self.reason == Reason::FailedRun && self.size.source == SizeSource::Measured)
    }

    /// Whether the record charges a snapshot in the recycle bin.
    #[must_use]
    pub fn is_binned(&self) -> bool {
        matches!(self.reason, Reason::SnapshotBinned | Reason::SnapshotPruned)
    }

    /// Whether the record charges a snapshot that no policy manages, and that is not in the recycle bin.
    #[must_use]
    pub fn is_unmanaged(&self) -> bool {
        self.state == State::Retained && self.is_snapshot() && !self.is_binned()
    }

    /// The unique ID of the repository, if the record charges one of Holdfast's own snapshots.
    #[must_use]
    pub fn repository(&self) -> Option<&str> {
        let id = self.location()?.base_uri.strip_prefix("repository://")?;
        self.is_snapshot().then_some(id)
    }

    /// Whether the record charges one of Holdfast's own snapshots. Its `backups` are then Snapshot objects.
    #[must_use]
    pub fn is_snapshot(&self) -> bool {
        self.subject
            .strategy()
            .is_some_and(|strategy| strategy.group == names::GROUP && strategy.kind == names::SNAPSHOT_KIND)
    }

    /// Whether the charge may count shared data again, and awaits a measurement.
    #[must_use]
    pub fn is_estimated(&self) -> bool {
        self.state.is_charged() && self.size.source == SizeSource::Estimated
    }

    /// The bytes that another backup like this one is expected to add.
    #[must_use]
    pub fn expected_bytes(&self) -> Option<i64> {
        self.snapshot
            .as_ref()
            .and_then(|snapshot| snapshot.added_bytes)
            .or(self.size.bytes)
    }

    /// The storage location, if known.
    #[must_use]
    pub fn location(&self) -> Option<&Location> {
        self.subject.identity()?.location()
    }

    /// Whether Velero stores the data.
    #[must_use]
    pub fn is_in_velero(&self) -> bool {
        self.location().is_some_and(Location::is_velero)
    }

    /// When the newest Backup was created. For a run without a Backup, when the run was last known to be active.
    #[must_use]
    pub fn backup_time(&self) -> Option<Timestamp> {
        let created = self.backups.values().filter_map(|backup| backup.created_at).max();
        created.or(self.times.last_backup_at).or(self.times.recorded_at)
    }

    /// The namespace that is charged.
    #[must_use]
    pub fn namespace(&self) -> &str {
        self.subject.namespace()
    }

    /// The same record in another state.
    #[must_use]
    pub fn moved(&self, state: State, reason: Reason) -> Self {
        Self {
            state,
            reason,
            ..self.clone()
        }
    }
}
