//! Cozystack's Plan resource, which creates BackupJobs on a schedule.

use super::TypedRef;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Plan creates BackupJobs for an application on a schedule.
#[derive(Debug, Clone, PartialEq, Default, CustomResource, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "backups.cozystack.io",
    version = "v1alpha1",
    kind = "Plan",
    plural = "plans",
    namespaced,
    status = "PlanStatus",
    derive = "PartialEq",
    selectable = ".spec.applicationRef.apiGroup",
    selectable = ".spec.applicationRef.kind",
    selectable = ".spec.applicationRef.name"
)]
#[serde(rename_all = "camelCase")]
pub struct PlanSpec {
    /// Application to back up.
    pub application_ref: TypedRef,
    /// BackupClass that selects the strategy. If empty, the resulting BackupJobs are rejected.
    pub backup_class_name: String,
    /// Schedule on which BackupJobs are created.
    pub schedule: PlanSchedule,
}

/// When a Plan is due.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PlanSchedule {
    /// Schedule type: `cron` or empty.
    #[serde(rename = "type", default, skip_serializing_if = "Option::is_none")]
    pub type_: Option<String>,
    /// Five-field cron expression, or a macro such as `@daily`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cron: Option<String>,
}

/// Observed state of a Plan.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PlanStatus {
    /// Conditions of the Plan. Cozystack sets `Error`, and Holdfast sets `BackupRejected`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
}
