//! Cozystack's BackupJob resource, which requests one backup. The quota admission webhook admits or rejects
//! it (`docs/design/quota.md#admission-webhook`).

use super::{NameRef, TypedRef, empty_is_absent};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

/// BackupJob requests one backup of an application.
#[derive(Debug, Clone, PartialEq, Default, CustomResource, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "backups.cozystack.io",
    version = "v1alpha1",
    kind = "BackupJob",
    plural = "backupjobs",
    namespaced,
    status = "BackupJobStatus",
    derive = "PartialEq",
    selectable = ".spec.applicationRef.apiGroup",
    selectable = ".spec.applicationRef.kind",
    selectable = ".spec.applicationRef.name",
    printcolumn = r#"{"name":"Phase","type":"string","jsonPath":".status.phase"}"#
)]
#[serde(rename_all = "camelCase")]
pub struct BackupJobSpec {
    /// Plan that created this BackupJob.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan_ref: Option<NameRef>,
    /// Application to back up. Changing it is subject to quota admission.
    pub application_ref: TypedRef,
    /// BackupClass that selects the strategy. Immutable.
    #[schemars(length(min = 1))]
    pub backup_class_name: String,
}

/// Observed state of a BackupJob.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BackupJobStatus {
    /// Pending, Running, Succeeded or Failed. Empty until a controller picks up the BackupJob.
    #[serde(
        default,
        deserialize_with = "empty_is_absent",
        skip_serializing_if = "Option::is_none"
    )]
    #[schemars(with = "Option<String>")]
    pub phase: Option<JobPhase>,
    /// Backup that records the result.
    pub backup_ref: Option<NameRef>,
    /// Time the backup started.
    pub started_at: Option<Timestamp>,
    /// Time the backup finished.
    pub completed_at: Option<Timestamp>,
    /// Human-readable cause of a failure.
    pub message: Option<String>,
    /// `Ready`, with reasons such as `BackupClassNotFound`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
}

/// Phase of a BackupJob.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub enum JobPhase {
    /// Picked up by a controller but not started.
    Pending,
    /// In progress.
    Running,
    /// A Backup records the result.
    Succeeded,
    /// Failed. The driver's own operation may still be running.
    Failed,
    /// An unrecognized phase, treated as running.
    #[serde(other)]
    Unknown,
}

impl JobPhase {
    /// Whether the phase is final.
    #[must_use]
    pub fn is_over(self) -> bool {
        match self {
            Self::Succeeded | Self::Failed => true,
            Self::Pending | Self::Running | Self::Unknown => false,
        }
    }
}
