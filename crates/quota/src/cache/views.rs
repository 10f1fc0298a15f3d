//! Compact copies of Kubernetes objects, holding only the fields that quota decisions need.
//!
//! Namespaces, applications and strategies are shared between objects, so that 100,000 Backups fit in little
//! memory.

use holdfast_api::backups::{BackupClassSpec, JobPhase};
use holdfast_quota_core::StrategyKind;
use holdfast_quota_core::admission::Quota;
use holdfast_quota_core::driver::RunState;
use holdfast_quota_core::record::Application;
use holdfast_quota_core::runs::Phase;
use jiff::Timestamp;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The `spec.driverMetadata` keys that [`holdfast_quota_core::identity`] reads.
pub const LOCATION_KEYS: [&str; 8] = [
    "cnpg.io/destination-path",
    "cnpg.io/server-name",
    "cnpg.io/backup-name",
    "velero.io/backup-namespace",
    "velero.io/backup-name",
    "k8s.mariadb.com/storage-uri",
    "psmdb.percona.com/destination",
    "apps.foundationdb.org/storage-uri",
];

/// A reference to a strategy from a Backup or BackupClass.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StrategyRef {
    /// Group and kind.
    pub kind: StrategyKind,
    pub name: String,
}

/// A Cozystack Backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupView {
    pub uid: Arc<str>,
    pub namespace: Arc<str>,
    pub name: Box<str>,
    /// `metadata.creationTimestamp`.
    pub created_at: Timestamp,
    pub application: Arc<Application>,
    /// The strategy that produced the Backup.
    pub strategy: Arc<StrategyRef>,
    /// `status.artifact.uri`.
    pub uri: Option<Box<str>>,
    /// The `spec.driverMetadata` entries listed in [`LOCATION_KEYS`].
    pub location_metadata: Box<[(&'static str, Box<str>)]>,
    /// `status.artifact.sizeBytes`, unvalidated.
    pub size_bytes: Option<i64>,
}

impl BackupView {
    /// Selects the driver metadata that identifies the storage location.
    #[must_use]
    pub fn location_metadata(all: &BTreeMap<String, String>) -> Box<[(&'static str, Box<str>)]> {
        LOCATION_KEYS
            .iter()
            .filter_map(|key| Some((*key, all.get(*key)?.as_str().into())))
            .collect()
    }

    /// The cached driver metadata as a map.
    #[must_use]
    pub fn driver_metadata(&self) -> BTreeMap<String, String> {
        let owned = |(key, value): &(&'static str, Box<str>)| ((*key).to_owned(), value.to_string());
        self.location_metadata.iter().map(owned).collect()
    }
}

/// Identifies a BackupJob as the labels of a driver's objects do.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct JobName {
    pub namespace: String,
    pub name: String,
}

impl JobName {
    #[must_use]
    pub fn new(namespace: &str, name: &str) -> Self {
        Self {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        }
    }
}

/// A BackupJob.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobView {
    pub uid: Arc<str>,
    pub namespace: Arc<str>,
    pub name: Box<str>,
    /// `metadata.creationTimestamp`.
    pub created_at: Option<Timestamp>,
    pub application: Arc<Application>,
    /// The BackupClass.
    pub class: Arc<str>,
    /// The Plan that created the job.
    pub plan: Option<Box<str>>,
    pub phase: Phase,
    pub started_at: Option<Timestamp>,
    /// `status.backupRef.name`.
    pub backup: Option<Box<str>>,
}

/// Converts the API's job phase to the core type.
#[must_use]
pub fn phase(phase: Option<JobPhase>) -> Phase {
    match phase {
        None => Phase::None,
        Some(JobPhase::Pending) => Phase::Pending,
        Some(JobPhase::Running) => Phase::Running,
        Some(JobPhase::Succeeded) => Phase::Succeeded,
        Some(JobPhase::Failed) => Phase::Failed,
        Some(JobPhase::Unknown) => Phase::Unknown,
    }
}

/// A BackupClass, parameters left out.
#[derive(Debug, Clone, PartialEq)]
pub struct ClassView {
    pub name: String,
    /// The mapping from applications to strategies.
    pub spec: BackupClassSpec,
}

/// The metadata of a backup strategy of any kind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StrategyView {
    /// Group, kind and name.
    pub strategy: StrategyRef,
    /// UID, for events.
    pub uid: String,
    /// `group/version` under which it was read, for events.
    pub api_version: String,
    /// The raw capabilities annotation.
    pub capabilities: Option<String>,
}

/// A Namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamespaceView {
    pub name: String,
    pub uid: String,
    /// Whether the namespace is being deleted.
    pub terminating: bool,
}

/// A ResourceQuota with backup-related keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QuotaView {
    pub namespace: String,
    pub uid: String,
    pub resource_version: String,
    /// The backup-related limits and usage.
    pub quota: Quota,
}

/// A driver's own backup object: a Velero Backup or a CNPG Backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DriverView {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    /// The normalized `status.phase`.
    pub phase: RunState,
    /// The owning BackupJob.
    pub job: Option<JobName>,
}

/// Velero's DeleteBackupRequest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestView {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    /// Name of the Velero Backup to delete.
    pub backup: String,
    /// The error count, or `None` until the request is processed.
    pub processed: Option<usize>,
}

/// Velero's DataUpload, which copies one volume of a Velero Backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UploadView {
    pub namespace: String,
    pub name: String,
    /// Name of the Velero Backup that owns the upload.
    pub backup: String,
    /// Bytes read from the volume, before deduplication. Never negative.
    pub bytes: i64,
}
