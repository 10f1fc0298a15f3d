//! The Helm values `autoProtect`, with which a CronJob protects new PVCs (`docs/design/plugin.md#automatic-protection`).

use std::collections::BTreeMap;
use std::str::FromStr;

use holdfast_api::policy::Retention;
use holdfast_api::shared::LabelSelector;
use jiff::SignedDuration;
use k8s_openapi::api::batch::v1::CronJob;
use serde::Deserialize;

use crate::workloads::namespaces::is_system;
use crate::workloads::pods::pod_of_cron_job;

/// The values, which the chart passes as JSON in the flag `--unattended`.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AutoProtect {
    /// The name of a ClusterRepository.
    pub repository: String,
    namespace_selector: LabelSelector,
    /// A cron expression.
    pub schedule: Option<String>,
    #[serde(default)]
    pub retention: Retention,
    /// The age at which a PVC is protected.
    pub grace_period: SignedDuration,
}

impl FromStr for AutoProtect {
    type Err = serde_json::Error;

    fn from_str(json: &str) -> Result<Self, Self::Err> {
        serde_json::from_str(json)
    }
}

impl AutoProtect {
    /// The values in the CronJob's command line. `None` if they are invalid, which also fails its Jobs.
    pub fn of(cron_job: &CronJob) -> Option<Self> {
        let pod = pod_of_cron_job(cron_job)?;
        let mut words = pod.containers.first()?.command.iter().flatten();
        words
            .find_map(|word| word.strip_prefix("--unattended="))?
            .parse()
            .ok()
    }

    /// Whether the namespace is selected. As with `protect --all -A`, "every namespace" leaves out those of the system:
    /// only a selector that requires a label includes them.
    pub fn selects(&self, namespace: &str, labels: &BTreeMap<String, String>) -> bool {
        let requires_label = !self.namespace_selector.selects(&BTreeMap::new());
        self.namespace_selector.selects(labels) && (requires_label || !is_system(namespace))
    }

    /// The value of `protect --repository`.
    pub fn repository_argument(&self) -> String {
        format!("clusterrepository/{}", self.repository)
    }
}
