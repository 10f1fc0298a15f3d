//! Builds the CronJob, Restore and NetworkPolicy of a restore test.

use anyhow::Result;
use holdfast_api::names;
use holdfast_core::jobs::short_hash;
use holdfast_core::schedule::cron;
use k8s_openapi::api::core::v1::{PodSpec, Volume};
use serde_json::{Value, json};

use super::pod::describe_command;
use crate::client::restore_test::RestoreTest;
use crate::commands::protect::manifests::populator;
use crate::commands::protect::plan::PolicyPlan;
use crate::commands::protect::state::NamespaceState;

/// The default schedule of a restore test: weekly, after the default times of the backup and the verification.
const SCHEDULE: &str = "H 6 * * 0";
/// The time limit of a run, including its restores. A run thus fails before `doctor` reports it as overdue.
const DEADLINE_SECONDS: i64 = 23 * 3600;
/// How often a run starts again after its pod was evicted. The test itself may cause the node pressure.
const MAX_EVICTIONS: i32 = 2;
/// How long a finished Job stays if the operator does not delete it.
const TTL_SECONDS: i64 = 24 * 3600;
/// The longest policy name that leaves room for the suffixes within a CronJob's 52 characters.
const MAX_POLICY_NAME: usize = 35;

/// The objects of one restore test.
pub struct PlannedTest {
    /// The name of the SnapshotPolicy.
    pub policy: String,
    pub network_policy: Value,
    pub restore: Value,
    pub cron_job: Value,
    /// What the test runs, and on which volumes.
    pub summary: String,
}

/// The name of a policy's test. `index` counts the policy's tests from 0.
pub fn name(policy: &str, index: usize) -> String {
    let mut stem = policy.to_owned();
    if stem.len() > MAX_POLICY_NAME {
        let hash = short_hash(policy);
        stem = String::from_iter(policy.chars().take(MAX_POLICY_NAME - hash.len())) + &hash;
    }
    match index {
        0 => format!("{stem}-restore-test"),
        _ => format!("{stem}-restore-test-{index}"),
    }
}

impl PlannedTest {
    /// Plans the test that runs `pod`. It keeps the schedule of the `current` test, which a user may have edited.
    pub fn new(
        state: &NamespaceState,
        plan: &PolicyPlan,
        name: &str,
        pod: &PodSpec,
        current: Option<&RestoreTest>,
    ) -> Result<Self> {
        let labels = json!({ names::RESTORE_TEST_LABEL: name });
        let metadata = json!({ "name": name, "namespace": state.namespace, "labels": labels });
        let mut restore = populator(state, plan)?;
        restore["metadata"] = metadata.clone();
        restore["spec"]["policy"] = json!({ "onMissingSnapshot": "Fail" });
        let schedule = match current.and_then(|test| test.cron_job.as_ref()?.spec.as_ref()) {
            Some(spec) => spec.schedule.clone(),
            None => cron::substitute(SCHEDULE, &format!("{}/{name}", state.namespace))?,
        };
        // The proxy of a service mesh would bring a token, and could not start without the network.
        let pod_metadata = json!({
            "labels": { names::RESTORE_TEST_LABEL: name, "sidecar.istio.io/inject": "false" },
            "annotations": { "linkerd.io/inject": "disabled" },
        });
        let job = json!({
            "backoffLimit": MAX_EVICTIONS,
            "podFailurePolicy": { "rules": [
                { "action": "Count", "onPodConditions": [{ "type": "DisruptionTarget", "status": "True" }] },
                { "action": "FailJob", "onExitCodes": { "operator": "NotIn", "values": [0] } },
            ] },
            "activeDeadlineSeconds": DEADLINE_SECONDS,
            "ttlSecondsAfterFinished": TTL_SECONDS,
            "template": { "metadata": pod_metadata, "spec": pod },
        });
        Ok(Self {
            policy: plan.name().to_owned(),
            network_policy: json!({
                "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": metadata,
                "spec": { "podSelector": { "matchLabels": labels }, "policyTypes": ["Ingress", "Egress"] },
            }),
            restore,
            cron_job: json!({
                "apiVersion": "batch/v1", "kind": "CronJob", "metadata": metadata,
                "spec": {
                    "schedule": schedule,
                    "concurrencyPolicy": "Forbid",
                    "jobTemplate": { "metadata": { "labels": labels }, "spec": job },
                },
            }),
            summary: summary(name, &schedule, pod),
        })
    }
}

/// Describes a schedule that came from [`SCHEDULE`] in words, and returns any other as it is written.
fn describe_schedule(cron: &str) -> String {
    let minute = cron.strip_suffix(SCHEDULE.trim_start_matches('H'));
    match minute.and_then(|minute| minute.parse::<u8>().ok()) {
        Some(minute) => format!("Sundays at 06:{minute:02}"),
        None => cron.to_owned(),
    }
}

fn summary(name: &str, schedule: &str, pod: &PodSpec) -> String {
    let container = pod.containers.first().cloned().unwrap_or_default();
    let paths = |is_wanted: fn(&Volume) -> bool| {
        let mounts = container
            .volume_mounts
            .iter()
            .flatten()
            .map(|one| (&one.name, one.mount_path.as_str()));
        let devices = container
            .volume_devices
            .iter()
            .flatten()
            .map(|one| (&one.name, one.device_path.as_str()));
        let wanted = mounts.chain(devices).filter(|(name, _)| {
            pod.volumes
                .iter()
                .flatten()
                .any(|volume| volume.name == **name && is_wanted(volume))
        });
        let paths = Vec::from_iter(wanted.map(|(_, path)| path));
        if paths.is_empty() {
            "none".to_owned()
        } else {
            paths.join(", ")
        }
    };
    format!(
        "Restore test {name} runs in the image {} of container {}.\n  Command: {}\n  Schedule: {}\n  Restored \
         volumes: {}\n  Empty volumes: {}\n  Network: denied, if the cluster enforces NetworkPolicies and no other one \
         allows the traffic\n",
        container.image.as_deref().unwrap_or_default(),
        container.name,
        describe_command(container.command.as_deref().unwrap_or_default()),
        describe_schedule(schedule),
        paths(|volume| volume.ephemeral.is_some()),
        paths(|volume| volume.empty_dir.is_some()),
    )
}
