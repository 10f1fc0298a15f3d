//! Settings and status of the checks that a SnapshotPolicy's backups are readable.

use crate::shared::{PeriodicSchedule, UnsupportedValue};
use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

/// Scheduled checks of backups.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Verification {
    /// Checks all backups of the source and reads a sample of their data.
    pub quick: Option<QuickVerification>,
    /// Restores the newest backup to a temporary volume, which defaults to `moverDefaults.scratch`.
    pub deep: Option<DeepVerification>,
    /// Percentage of the stored chunks that a run reads. Unless it is 0, a run also reads up to 16 MiB of the newest
    /// backup. Defaults to 1.
    #[schemars(range(min = 0, max = 100))]
    pub verify_files_percent: Option<u8>,
    /// CEL expression over `stats`, `snapshot`, `restored` and `tier` that must be true for a run to pass, such
    /// as `stats.files > 0`.
    #[schemars(length(min = 1, max = 1024))]
    pub success_expr: Option<String>,
}

impl Verification {
    /// The default: a weekly quick check, after the default time of the backup. Each policy gets its own day and minute.
    #[must_use]
    pub fn weekly() -> Self {
        let quick = QuickVerification {
            schedule: Some(PeriodicSchedule {
                cron: "H 5 * * H".to_owned(),
                ..PeriodicSchedule::default()
            }),
            ..QuickVerification::default()
        };
        Self {
            quick: Some(quick),
            ..Self::default()
        }
    }
}

/// A check with sampled reads.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct QuickVerification {
    /// When to run. If unset, only `kubectl holdfast verify` starts a run.
    pub schedule: Option<PeriodicSchedule>,
    /// Not supported yet.
    pub cron: Option<UnsupportedValue>,
    /// Not supported yet.
    pub jitter: Option<UnsupportedValue>,
    /// Number of directories checked at the same time. Kopia only.
    #[schemars(range(min = 1, max = 1024))]
    pub parallel: Option<u32>,
    /// Number of files that kopia checks or reads at the same time. Kopia only.
    #[schemars(range(min = 1, max = 1024))]
    pub file_parallelism: Option<u32>,
    /// Number of files that may wait to be checked. Kopia only.
    #[schemars(range(min = 1, max = 10000000))]
    pub file_queue_length: Option<u32>,
    /// Number of errors after which kopia stops reading directories. 0 selects the default of 10000. Kopia only.
    #[schemars(range(min = 0, max = 1000000))]
    pub max_errors: Option<u32>,
}

/// A test restore.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DeepVerification {
    /// When to run. If unset, only `kubectl holdfast verify` starts a run.
    pub schedule: Option<PeriodicSchedule>,
    /// Size of the temporary PVC, such as 20Gi. Without a size, an emptyDir is used.
    #[schemars(length(min = 1, max = 32))]
    pub capacity: Option<String>,
    /// StorageClass of the temporary PVC. Requires a capacity.
    #[schemars(length(min = 1, max = 253))]
    pub storage_class_name: Option<String>,
    /// Number of files restored at the same time. Kopia only.
    #[schemars(range(min = 1, max = 1024))]
    pub parallel: Option<u32>,
}

/// The volume for test restores.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Scratch {
    /// Size of the temporary PVC, such as 20Gi. Without a size, an emptyDir is used.
    #[schemars(length(min = 1, max = 32))]
    pub capacity: Option<String>,
    /// StorageClass of the temporary PVC. Requires a capacity.
    #[schemars(length(min = 1, max = 253))]
    pub storage_class_name: Option<String>,
}

/// The last verification of one mode.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct VerificationRun {
    /// Time the result was recorded.
    pub finished_at: Timestamp,
    /// Time of the last successful run, which may be an earlier run.
    pub last_success_at: Option<Timestamp>,
    /// UID of the Job.
    pub job_uid: String,
    /// Value of the `run-requested` annotation when the run started.
    pub request: Option<String>,
    /// Consecutive runs that could not complete, including this run. Such a run is retried with backoff.
    #[serde(default)]
    pub failures: u32,
    /// Damaged backups found by the last complete run.
    pub damage: Option<String>,
    /// The first 16 characters of the IDs of those backups, newest first. At most 20 are listed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub damaged_ids: Vec<String>,
    /// Why the run could not complete or did not satisfy `successExpr`.
    pub error: Option<String>,
}

/// A request for verification whose checks have all finished or cannot start.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct HandledRequest {
    /// Value of the `run-requested` annotation. The results of the checks have the same `request`.
    pub request: String,
    /// Why a check cannot start.
    pub error: Option<String>,
}

/// Separates a request's opaque value from the comma-separated names of the PVCs to verify.
const ONLY_PVCS: &str = " pvcs=";

/// A value for a policy's `run-requested` annotation that verifies `pvcs`, or all PVCs if that is `None`.
#[must_use]
pub fn request(now: Timestamp, pvcs: Option<&[String]>) -> String {
    match pvcs {
        Some(pvcs) => format!("{now}{ONLY_PVCS}{}", pvcs.join(",")),
        None => now.to_string(),
    }
}

/// Whether a value of a policy's `run-requested` annotation applies to `pvc`.
#[must_use]
pub fn is_requested(request: &str, pvc: &str) -> bool {
    let only = request.split_once(ONLY_PVCS);
    only.is_none_or(|(_, pvcs)| pvcs.split(',').any(|name| name == pvc))
}
