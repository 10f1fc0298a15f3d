//! The results of a restore test, which runs a user's command on restored copies of an application's PVCs
//! (`docs/design/restores.md#restore-tests`).

use crate::{Restore, names};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolumeClaimTemplate, PodSpec};
use kube::ResourceExt as _;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use std::collections::BTreeMap;

/// Results of a restore test.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TestStatus {
    /// Most recent run that has ended.
    pub last_run: Option<TestResult>,
    /// Most recent run that passed.
    pub last_passed: Option<TestResult>,
    /// Time since which the current run has neither restored data nor run its command.
    pub waiting_since: Option<Timestamp>,
    /// What the current run is doing or waiting for.
    pub message: Option<String>,
}

/// Result of one run of a restore test.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TestResult {
    /// UID of the run's Job, which the operator deletes afterwards.
    pub job_uid: String,
    /// Time at which the run ended.
    pub end_time: Timestamp,
    /// Seconds that the restore and the command took together.
    pub duration_seconds: i64,
    /// Cause of the failure. Unset if the run passed.
    pub failure: Option<String>,
    /// End of the output of a failed command.
    pub output: Option<String>,
}

impl Restore {
    /// Whether the Restore is the volume populator of a restore test.
    #[must_use]
    pub fn is_test(&self) -> bool {
        self.spec.target.populator.is_some() && self.labels().contains_key(names::RESTORE_TEST_LABEL)
    }

    /// The value of `status.test`, which is empty before the first run.
    #[must_use]
    pub fn test_status(&self) -> TestStatus {
        let test = self.status.as_ref().and_then(|status| status.test.as_deref());
        test.cloned().unwrap_or_default()
    }
}

/// The templates of the restored copies in a test's pod, by the name of the application's PVC.
#[must_use]
pub fn copies(pod: &PodSpec) -> BTreeMap<&str, &PersistentVolumeClaimTemplate> {
    let copies = pod.volumes.iter().flatten().filter_map(|volume| {
        let template = volume.ephemeral.as_ref()?.volume_claim_template.as_ref()?;
        let annotations = template.metadata.as_ref()?.annotations.as_ref()?;
        Some((annotations.get(names::SOURCE_PVC)?.as_str(), template))
    });
    copies.collect()
}
