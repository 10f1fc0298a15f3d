//! Cozystack's backup resources (`backups.cozystack.io/v1alpha1`), which Holdfast reads to enforce storage
//! quota.
//!
//! Every stored object must deserialize, even with no status, an empty phase or unknown fields. Missing
//! values become `None` rather than a default. Cozystack owns the CRDs; [`crate::crd::cozystack`] builds
//! copies for clusters without it.

mod backup;
mod backup_class;
mod backup_job;
mod plan;
mod restore_job;

pub use backup::{Backup, BackupArtifact, BackupPhase, BackupSpec, BackupStatus};
pub use backup_class::{
    ApplicationSelector, BackupClass, BackupClassSpec, BackupClassStatus, BackupClassStrategy,
};
pub use backup_job::{BackupJob, BackupJobSpec, BackupJobStatus, JobPhase};
pub use plan::{Plan, PlanSchedule, PlanSpec, PlanStatus};
pub use restore_job::{RestoreJob, RestoreJobSpec, RestoreJobStatus};

use crate::names;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize};

/// Reference to an object by API group, kind and name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TypedRef {
    /// API group of the referent. For applications, defaults to `apps.cozystack.io`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api_group: Option<String>,
    /// Kind of the referent.
    pub kind: String,
    /// Name of the referent.
    pub name: String,
}

impl TypedRef {
    /// The application's API group. Unset or empty means `apps.cozystack.io`.
    #[must_use]
    pub fn application_group(&self) -> &str {
        match self.api_group.as_deref() {
            None | Some("") => names::APPLICATION_GROUP,
            Some(group) => group,
        }
    }
}

/// Reference to an object in the same namespace.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct NameRef {
    /// Name of the referent. May be empty.
    #[serde(default)]
    pub name: String,
}

/// An arbitrary JSON object that Holdfast preserves without interpreting.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct FreeForm(pub serde_json::Value);

impl JsonSchema for FreeForm {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "FreeForm".into()
    }

    fn inline_schema() -> bool {
        true
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": "object", "x-kubernetes-preserve-unknown-fields": true })
    }
}

/// Deserializes `""` as `None`, because Cozystack's statuses start with an empty phase.
pub(crate) fn empty_is_absent<'de, D, T>(deserializer: D) -> Result<Option<T>, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de>,
{
    let text: Option<String> = Option::deserialize(deserializer)?;
    match text.as_deref() {
        None | Some("") => Ok(None),
        Some(value) => T::deserialize(serde::de::value::StrDeserializer::<D::Error>::new(value)).map(Some),
    }
}
