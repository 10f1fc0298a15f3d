//! Commands that a SnapshotPolicy runs in application pods before and after a backup, and their progress.

use crate::shared::{LabelSelector, UnsupportedValue};
use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use std::collections::BTreeMap;

/// Commands to run around each backup.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Hooks {
    /// Run in order before the source is copied or read. A failure fails the backup.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    pub before_snapshot: Vec<Hook>,
    /// Run in order once the VolumeSnapshot is taken, or else when the backup ends, also after a failure.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    pub after_snapshot: Vec<Hook>,
}

/// One hook.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Hook {
    /// Runs a command in a pod of the policy's namespace. Required.
    pub workload_exec: Option<WorkloadExec>,
    /// Not supported yet.
    pub run_job: Option<UnsupportedValue>,
    /// Not supported yet.
    pub http_request: Option<UnsupportedValue>,
}

/// A command to run in an existing container.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct WorkloadExec {
    /// Selects one running pod. A pod that mounts the source PVC is preferred, and a replica with a PVC of its own
    /// is never used for the PVC of another.
    pub pod_selector: LabelSelector,
    /// Container name. Defaults to the container that `kubectl exec` would use.
    #[schemars(length(min = 1, max = 63))]
    pub container: Option<String>,
    /// Program and arguments. No shell is involved.
    #[schemars(length(min = 1, max = 64), inner(length(max = 16384)))]
    pub command: Vec<String>,
    /// Time after which the hook counts as failed. The command is not killed. Defaults to 5m; at most 6h.
    #[schemars(
        length(max = 16),
        regex(pattern = r"^[1-9][0-9]{0,4}(s|m|h)([0-9]{1,2}(s|m))*$")
    )]
    pub timeout: Option<String>,
    /// Continue the backup if this `beforeSnapshot` hook fails.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub continue_on_failure: bool,
}

/// Progress of a backup's hooks.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct HooksStatus {
    /// Time since which the backup has been ready to share its hooks with other Snapshots of its run.
    pub waiting_since: Option<Timestamp>,
    /// Names of the other Snapshots for which this one runs the hooks. Each value says whether that Snapshot's
    /// VolumeSnapshot was taken before the `afterSnapshot` hooks started.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = 100))]
    pub members: BTreeMap<String, bool>,
    /// Number of times that the `beforeSnapshot` hooks were started.
    #[serde(default)]
    pub pre_attempts: u32,
    /// Time the `beforeSnapshot` hooks completed.
    pub pre_completed_at: Option<Timestamp>,
    /// Number of times that the `afterSnapshot` hooks were started since then.
    #[serde(default)]
    pub post_attempts: u32,
    /// Time the `afterSnapshot` hooks completed.
    pub post_completed_at: Option<Timestamp>,
    /// Whether the VolumeSnapshot was taken before the `afterSnapshot` hooks started.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub volume_snapshot_taken: bool,
    /// Pods chosen for the `beforeSnapshot` hooks, which the `afterSnapshot` hooks prefer. Each value is a hash that
    /// changes when the pod is replaced or one of its containers restarts.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub pods: BTreeMap<String, String>,
    /// One of `pods` that restarted or stopped while the source was being read or copied.
    pub restarted_pod: Option<String>,
    /// Hooks that still have to run, even if the policy is changed or deleted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pending_after_snapshot: Vec<WorkloadExec>,
}
