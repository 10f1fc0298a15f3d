//! Cozystack's RestoreJob resource, which restores a Backup. Storage quota never blocks a restore.

use super::{FreeForm, JobPhase, NameRef, TypedRef, empty_is_absent};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

/// RestoreJob requests the restore of a Backup.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, CustomResource, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "backups.cozystack.io",
    version = "v1alpha1",
    kind = "RestoreJob",
    plural = "restorejobs",
    namespaced,
    status = "RestoreJobStatus",
    derive = "PartialEq",
    printcolumn = r#"{"name":"Phase","type":"string","jsonPath":".status.phase"}"#
)]
#[serde(rename_all = "camelCase")]
pub struct RestoreJobSpec {
    /// Backup to restore.
    pub backup_ref: NameRef,
    /// Application to restore into. Defaults to the original application.
    pub target_application_ref: Option<TypedRef>,
    /// Driver-specific options.
    pub options: Option<FreeForm>,
}

/// Observed state of a RestoreJob.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RestoreJobStatus {
    /// Pending, Running, Succeeded or Failed. Empty until a controller picks up the RestoreJob.
    #[serde(
        default,
        deserialize_with = "empty_is_absent",
        skip_serializing_if = "Option::is_none"
    )]
    #[schemars(with = "Option<String>")]
    pub phase: Option<JobPhase>,
    /// Time the restore started.
    pub started_at: Option<Timestamp>,
    /// Time the restore finished.
    pub completed_at: Option<Timestamp>,
    /// Human-readable cause of a failure.
    pub message: Option<String>,
    /// Latest observations of the object's state.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
}
