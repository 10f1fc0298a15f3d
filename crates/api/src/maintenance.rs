//! The Maintenance resource, which schedules compaction and garbage collection of a repository.

use crate::mover::MoverSpec;
use crate::shared::{RepositoryRef, UnsupportedValue};
use crate::snapshot::FailurePolicy;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

/// Default for `spec.schedule.quick`.
pub const QUICK_CRON: &str = "H */6 * * *";
/// Default for `spec.schedule.full`. Restic backups wait for maintenance, so the run starts after nightly backups and
/// verification, and its six-hour deadline ends before the next night.
pub const FULL_CRON: &str = "H H(7-11) * * *";

/// Maintenance periodically compacts a repository and frees the storage that no backup references.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, CustomResource, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "kopiur.home-operations.com",
    version = "v1alpha1",
    kind = "Maintenance",
    plural = "maintenances",
    shortname = "kopiamaint",
    namespaced,
    status = "MaintenanceStatus",
    derive = "PartialEq",
    printcolumn = r#"{"name":"Repository","type":"string","jsonPath":".spec.repository.name"}"#,
    printcolumn = r#"{"name":"Owner","type":"string","jsonPath":".status.ownership.owner"}"#,
    printcolumn = r#"{"name":"Ready","type":"string","jsonPath":".status.conditions[?(@.type=='Ready')].status"}"#,
    printcolumn = r#"{"name":"Last-Full","type":"date","jsonPath":".status.full.lastRunAt"}"#,
    printcolumn = r#"{"name":"Freed","type":"integer","priority":1,"jsonPath":".status.full.lastContentReclaimedBytes"}"#,
    printcolumn = r#"{"name":"Age","type":"date","jsonPath":".metadata.creationTimestamp"}"#
)]
#[serde(rename_all = "camelCase")]
pub struct MaintenanceSpec {
    /// Repository to maintain. Immutable.
    pub repository: RepositoryRef,
    /// Maintenance schedule. Defaults to a quick run every six hours and a full run daily.
    pub schedule: Option<MaintenanceSchedule>,
    /// Maintenance owner to record in the repository. Kopia only.
    pub ownership: Option<Ownership>,
    /// Retry limit and deadline of the Job.
    pub failure_policy: Option<FailurePolicy>,
    /// Pod settings for maintenance Jobs. Each field overrides the repository's `moverDefaults`.
    pub mover: Option<MoverSpec>,
    /// Not supported yet.
    pub credential_projection: Option<UnsupportedValue>,
}

/// Settings of the Maintenance that the operator creates for a repository that has none.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RepositoryMaintenance {
    /// Create a Maintenance unless one exists. If false, the operator deletes the one it created.
    #[serde(default = "crate::shared::default_true")]
    pub enabled: bool,
    /// Maintenance schedule. Defaults to a quick run every six hours and a full run daily.
    pub schedule: Option<MaintenanceSchedule>,
    /// Retry limit and deadline of the Job.
    pub failure_policy: Option<FailurePolicy>,
    /// Action if the repository has another maintenance owner. Kopia only. Defaults to Never.
    pub takeover_policy: Option<TakeoverPolicy>,
    /// Namespace of the Maintenance and its Jobs. For a ClusterRepository, an allowed namespace that has the
    /// repository's Secrets; defaults to the operator's namespace. For a Repository, its own namespace.
    #[schemars(length(min = 1, max = 63))]
    pub namespace: Option<String>,
    /// Pod settings for maintenance Jobs. Each field overrides `moverDefaults`.
    pub mover: Option<MoverSpec>,
}

impl Default for RepositoryMaintenance {
    /// The defaults of the CRD.
    fn default() -> Self {
        Self {
            enabled: true,
            schedule: None,
            failure_policy: None,
            takeover_policy: None,
            namespace: None,
            mover: None,
        }
    }
}

impl Maintenance {
    /// Whether the operator created the object from a repository's `spec.maintenance`, and reverts changes to its spec.
    #[must_use]
    pub fn is_managed(&self) -> bool {
        let labels = self.metadata.labels.as_ref();
        let manager = labels.and_then(|labels| labels.get(crate::names::MANAGED_BY_LABEL));
        manager.is_some_and(|manager| manager == crate::names::MANAGED_BY)
    }
}

/// When a repository is maintained.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MaintenanceSchedule {
    /// Schedule of quick maintenance. Defaults to `H */6 * * *`.
    pub quick: Option<CronSpec>,
    /// Schedule of full maintenance. Defaults to `H H(7-11) * * *`.
    pub full: Option<CronSpec>,
    /// IANA time zone of both schedules. Defaults to UTC.
    #[schemars(length(min = 1, max = 64))]
    pub timezone: Option<String>,
}

/// A cron schedule.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CronSpec {
    /// Five-field cron expression, or a macro such as `@daily`. `H` is a stable value derived from the namespace and name.
    #[schemars(length(min = 1, max = 128))]
    pub cron: String,
    /// Maximum delay added to each run, such as `5m`. At most 24h.
    #[schemars(length(max = 32))]
    pub jitter: Option<String>,
    /// Not supported yet.
    pub timezone: Option<UnsupportedValue>,
}

/// Maintenance ownership of a kopia repository.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Ownership {
    /// Owner name. The default includes the cluster's UID, so only one cluster maintains a shared repository.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 128))]
    pub owner: Option<String>,
    /// Earlier values of `owner`. Ownership recorded under one of these names is taken over.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16), inner(length(min = 1, max = 253)))]
    pub owner_aliases: Vec<String>,
    /// Action if another owner is recorded. Never skips maintenance, PromptCondition also asks for a decision
    /// in a condition, and Force takes over.
    #[serde(default)]
    pub takeover_policy: TakeoverPolicy,
}

/// Action if the repository has another maintenance owner. Never (default) skips maintenance, PromptCondition
/// also asks for a decision in a condition, and Force takes over.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub enum TakeoverPolicy {
    /// Skip maintenance.
    #[default]
    Never,
    /// Skip maintenance and ask the user to decide.
    PromptCondition,
    /// Take over ownership.
    Force,
    /// A value from a newer release. Never takes over.
    #[serde(other)]
    #[schemars(skip)]
    Unknown,
}

/// Observed state of a Maintenance.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MaintenanceStatus {
    /// Maintenance owner recorded in the repository. Kopia only.
    pub ownership: Option<OwnershipStatus>,
    /// Status of quick maintenance.
    pub quick: Option<RunStatus>,
    /// Status of full maintenance.
    pub full: Option<RunStatus>,
    /// Last run requested with the `run-requested` annotation.
    pub manual_run: Option<ManualRun>,
    /// UID of the Job whose result was recorded last, so that none is counted twice.
    pub last_recorded_job_uid: Option<String>,
    /// Generation most recently observed by the operator.
    pub observed_generation: Option<i64>,
    /// Latest observations of the object's state, including Ready, Reconciling and Stalled.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
}

/// Maintenance owner of a repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct OwnershipStatus {
    /// Owner name recorded in the repository.
    #[serde(default)]
    pub owner: String,
    /// Time this Maintenance became the owner. Unset if it is not the owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claimed_at: Option<Timestamp>,
}

/// Status of quick or full maintenance.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RunStatus {
    /// Time the last successful run finished.
    pub last_run_at: Option<Timestamp>,
    /// Time of the next scheduled run or retry. In the past while the run waits.
    pub next_scheduled_at: Option<Timestamp>,
    /// Time the last run ended, even if it failed or was skipped. A full run that does not fail also counts as a
    /// quick run.
    pub last_handled_at: Option<Timestamp>,
    /// Consecutive failed runs.
    #[serde(default)]
    pub consecutive_failures: u32,
    /// Error of the last run, if it failed.
    pub last_error: Option<String>,
    /// Bytes of storage that the last run freed.
    pub last_content_reclaimed_bytes: Option<i64>,
    /// Unreferenced bytes that a later run will free after the engine's safety period.
    pub pending_reclaim_bytes: Option<i64>,
}

/// A run requested by a user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ManualRun {
    /// Exact value of the `run-requested` annotation.
    #[serde(default)]
    pub requested_at: String,
    /// `quick` or `full`.
    #[serde(default)]
    pub mode: String,
    /// Whether the run succeeded.
    #[serde(default)]
    pub succeeded: bool,
    /// Human-readable result.
    #[serde(default)]
    pub message: String,
}
