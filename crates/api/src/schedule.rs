//! The SnapshotSchedule resource, which creates Snapshots on a cron schedule.

use crate::conditions::{self, HasConditions as _, STALLED};
use crate::shared::{CascadePolicy, LabelSelector, LocalRef, PolicyRef};
use holdfast_core::health::stopped::Cause;
use holdfast_core::reasons::Reason;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

/// SnapshotSchedule creates Snapshots for one or more SnapshotPolicies on a cron schedule.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, CustomResource, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "kopiur.home-operations.com",
    version = "v1alpha1",
    kind = "SnapshotSchedule",
    plural = "snapshotschedules",
    shortname = "kopiasched",
    namespaced,
    status = "SnapshotScheduleStatus",
    derive = "PartialEq",
    printcolumn = r#"{"name":"Config","type":"string","jsonPath":".spec.policyRef.name"}"#,
    printcolumn = r#"{"name":"Schedule","type":"string","jsonPath":".spec.schedule.cron"}"#,
    printcolumn = r#"{"name":"Ready","type":"string","jsonPath":".status.conditions[?(@.type=='Ready')].status"}"#,
    printcolumn = r#"{"name":"Status","type":"string","jsonPath":".status.conditions[?(@.type=='Ready')].reason"}"#,
    printcolumn = r#"{"name":"Next","type":"string","jsonPath":".status.nextSchedule.at"}"#,
    printcolumn = r#"{"name":"Suspended","type":"boolean","jsonPath":".spec.schedule.suspend"}"#,
    printcolumn = r#"{"name":"Age","type":"date","jsonPath":".metadata.creationTimestamp"}"#
)]
#[serde(rename_all = "camelCase")]
pub struct SnapshotScheduleSpec {
    /// SnapshotPolicy to run. Set exactly one of `policyRef` and `policySelector`.
    pub policy_ref: Option<PolicyRef>,
    /// Selects up to 100 SnapshotPolicies in this namespace by label. Suspended policies are skipped.
    pub policy_selector: Option<LabelSelector>,
    /// When backups run.
    pub schedule: ScheduleTimes,
    /// Number of failed Snapshots to keep. Defaults to 10.
    #[schemars(range(min = 0))]
    pub failed_jobs_history_limit: Option<u32>,
    /// Behaviour when this SnapshotSchedule is deleted.
    pub deletion: Option<ScheduleDeletion>,
}

/// When backups are taken.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ScheduleTimes {
    /// Five-field cron expression, or a macro such as `@daily`. `H` is a stable value derived from the namespace and name.
    #[schemars(length(min = 1, max = 128))]
    pub cron: String,
    /// Maximum delay added to each run, such as `5m`. At most 24h. Defaults to the repository's
    /// `scheduleDefaults.jitter`.
    #[schemars(length(max = 32))]
    pub jitter: Option<String>,
    /// IANA time zone. Defaults to the repository's `scheduleDefaults.timezone`, then UTC.
    #[schemars(length(max = 64))]
    pub timezone: Option<String>,
    /// Run once as soon as the schedule is created.
    #[serde(default)]
    pub run_on_create: bool,
    /// Suspends future runs.
    #[serde(default)]
    pub suspend: bool,
    /// Action if the previous backup is still running. Forbid (default) waits, Allow runs concurrently, and
    /// Replace cancels the previous backup.
    #[serde(default)]
    pub concurrency_policy: ConcurrencyPolicy,
    /// Skip a run that is more than this many seconds late. By default, one missed run is started late.
    #[schemars(range(min = 0, max = 2_147_483_647))]
    pub starting_deadline_seconds: Option<i64>,
}

/// Action if the previous backup is still running.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub enum ConcurrencyPolicy {
    /// Wait for the previous backup.
    #[default]
    Forbid,
    /// Run concurrently.
    Allow,
    /// Cancel the previous backup. Data it has already written is kept.
    Replace,
    /// Written by a newer version: wait.
    #[serde(other)]
    #[schemars(skip)]
    Unknown,
}

/// Behaviour when a SnapshotSchedule is deleted.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ScheduleDeletion {
    /// Retain (default) keeps the data of the schedule's Snapshots. Delete allows deleting it, subject to the
    /// repository's deletion protection.
    #[serde(default)]
    pub on_schedule_delete: CascadePolicy,
}

/// Observed state of a schedule.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SnapshotScheduleStatus {
    /// Most recent run.
    pub last_schedule: Option<Slot>,
    /// Next run.
    pub next_schedule: Option<Slot>,
    /// Most recent successful run.
    pub last_successful_schedule: Option<Slot>,
    /// Since when runs have been expected at the current times. Unset while they are suspended.
    pub active_since: Option<Timestamp>,
    /// Consecutive failed runs.
    #[serde(default)]
    pub consecutive_failures: u32,
    /// Generation most recently observed by the operator.
    pub observed_generation: Option<i64>,
    /// Latest observations of the object's state, including Ready, Reconciling and Stalled.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
}

/// A scheduled run.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Slot {
    /// Scheduled time, including jitter.
    // Kopiur also accepts this name.
    #[serde(alias = "scheduledAt")]
    pub at: Timestamp,
    /// Cron pattern that was used.
    pub cron: Option<String>,
    /// Time zone that was used.
    pub timezone: Option<String>,
    /// Jitter window that was used.
    pub jitter: Option<String>,
    /// Snapshot created for this run.
    pub snapshot_ref: Option<LocalRef>,
}

impl SnapshotSchedule {
    /// Why the schedule starts no backups, or `None` if it runs (`docs/design/health.md#stopped-backups`).
    #[must_use]
    pub fn stop_cause(&self) -> Option<Cause> {
        if self.spec.schedule.suspend {
            return Some(Cause::Suspended);
        }

        let stalled = conditions::get(self.conditions(), STALLED)?;
        (stalled.reason == Reason::InvalidSchedule).then_some(Cause::InvalidSchedule)
    }
}
