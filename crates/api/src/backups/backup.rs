//! Cozystack's Backup resource, which records a completed backup. Quota accounting reads its location and
//! size (`docs/design/quota.md#ledger`).

use super::{FreeForm, NameRef, TypedRef, empty_is_absent};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use std::collections::BTreeMap;

/// Backup records the result of a BackupJob. It has no status subresource, so any user who can write a Backup
/// can also set its status.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, CustomResource, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "backups.cozystack.io",
    version = "v1alpha1",
    kind = "Backup",
    plural = "backups",
    namespaced,
    status = "BackupStatus",
    derive = "PartialEq"
)]
#[serde(rename_all = "camelCase")]
pub struct BackupSpec {
    /// Application that was backed up.
    pub application_ref: TypedRef,
    /// Plan that scheduled the backup.
    pub plan_ref: Option<NameRef>,
    /// Strategy that produced the backup.
    pub strategy_ref: TypedRef,
    /// Time the backup was taken.
    pub taken_at: Option<Timestamp>,
    /// Driver-specific data needed for restores.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub driver_metadata: BTreeMap<String, String>,
}

/// Status of a Backup, written by its creator.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BackupStatus {
    /// Pending, Ready or Failed. A Backup can occupy storage in any phase.
    #[serde(
        default,
        deserialize_with = "empty_is_absent",
        skip_serializing_if = "Option::is_none"
    )]
    #[schemars(with = "Option<String>")]
    pub phase: Option<BackupPhase>,
    /// Stored data, as reported by the driver.
    pub artifact: Option<BackupArtifact>,
    /// Driver-specific description of the resources to restore.
    pub underlying_resources: Option<FreeForm>,
    /// Latest observations of the object's state.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
}

/// Stored data, as reported by the driver.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BackupArtifact {
    /// Location of the data. Some drivers report a synthetic URI.
    pub uri: String,
    /// Reported size in bytes, which is not verified. Zero or unset means unknown.
    pub size_bytes: Option<i64>,
    /// Checksum of the data.
    pub checksum: Option<String>,
}

/// Phase of a Backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub enum BackupPhase {
    /// Not finished.
    Pending,
    /// Usable.
    Ready,
    /// Not usable.
    Failed,
    /// An unrecognized phase.
    #[serde(other)]
    Unknown,
}
