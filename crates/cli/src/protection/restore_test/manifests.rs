//! Builds and writes the CronJob, Restore and NetworkPolicy of a restore test.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use holdfast_api::restore::OnMissingSnapshot;
use holdfast_api::{Restore, SnapshotPolicy, names};
use holdfast_core::jobs::short_hash;
use holdfast_core::schedule::cron;
use k8s_openapi::api::batch::v1::{
    CronJob, CronJobSpec, JobSpec, JobTemplateSpec, PodFailurePolicy, PodFailurePolicyOnExitCodesRequirement,
    PodFailurePolicyOnPodConditionsPattern, PodFailurePolicyRule,
};
use k8s_openapi::api::core::v1::{Container, PodSpec, PodTemplateSpec, Volume};
use k8s_openapi::api::networking::v1::{NetworkPolicy, NetworkPolicySpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use kube::api::{Patch, PatchParams};
use kube::{Resource as _, ResourceExt as _};
use serde::Serialize;

use super::RestoreTest;
use super::pod::describe_command;
use crate::client::MANAGER;
use crate::client::connect::{Connection, scoped};
use crate::client::manifest::Manifest;
use crate::client::objects::{self, Object};
use crate::client::patch::RequestMode;
use crate::client::text::printable;
use crate::protection::new_policy;

/// The default schedule of a restore test: weekly, after the default times of the backup and the verification.
/// Each test gets its own day and minute.
const SCHEDULE: &str = "H 6 * * H";
/// The time limit of the command. It is set on the pod, which starts only after the restores, because they have no limit.
const DEADLINE_SECONDS: i64 = 23 * 3600;
/// How often a run starts again after its pod was evicted. The test itself may cause the node pressure.
const MAX_EVICTIONS: i32 = 2;
/// How long a finished Job stays if the operator does not delete it.
const TTL_SECONDS: i32 = 24 * 3600;
/// The longest policy name that leaves room for the suffixes within a CronJob's 52 characters.
const MAX_POLICY_NAME: usize = 35;

/// The objects of one restore test.
pub struct PlannedTest {
    /// The name of the SnapshotPolicy.
    pub policy: String,
    pub network_policy: NetworkPolicy,
    pub restore: Restore,
    pub cron_job: CronJob,
    /// What the test runs, and on which volumes.
    pub summary: String,
}

/// The name of a policy's test. `index` counts the policy's tests from 0.
pub fn name(policy: &str, index: usize) -> String {
    let mut stem = policy.to_owned();
    if stem.len() > MAX_POLICY_NAME {
        let hash = short_hash(policy);
        stem = policy.chars().take(MAX_POLICY_NAME - hash.len()).collect();
        stem.push_str(&hash);
    }

    match index {
        0 => format!("{stem}-restore-test"),
        _ => format!("{stem}-restore-test-{index}"),
    }
}

impl PlannedTest {
    /// Plans the test that runs `pod`. It keeps the schedule of the `current` test, which a user may have edited.
    pub fn new(
        policy: &SnapshotPolicy,
        name: &str,
        pod: &PodSpec,
        pod_labels: &BTreeMap<String, String>,
        current: Option<&RestoreTest>,
    ) -> Result<Self> {
        let namespace = policy.namespace().unwrap_or_default();
        let labels = BTreeMap::from([(names::RESTORE_TEST_LABEL.to_owned(), name.to_owned())]);
        let metadata = ObjectMeta {
            labels: Some(labels.clone()),
            ..objects::metadata(&namespace, name)
        };

        let mut restore = new_policy::populator(policy)?;
        restore.metadata = metadata.clone();
        restore.spec.policy.get_or_insert_default().on_missing_snapshot = Some(OnMissingSnapshot::Fail);

        let current = current.and_then(|test| test.cron_job.as_ref()?.spec.as_ref());
        // A CronJob without a time zone uses that of the kube-controller-manager, which the plugin cannot read.
        let zone = current
            .and_then(|spec| spec.time_zone.as_deref())
            .unwrap_or("UTC");
        let schedule = match current {
            Some(spec) => spec.schedule.clone(),
            None => cron::substitute(SCHEDULE, &format!("{namespace}/{name}"))?,
        };

        Ok(Self {
            policy: policy.name_any(),
            network_policy: NetworkPolicy {
                metadata: metadata.clone(),
                spec: Some(deny_all_traffic(&labels)),
            },
            restore,
            summary: summary(name, &schedule, zone, pod) + &describe_labels(pod_labels),
            cron_job: CronJob {
                metadata,
                spec: Some(CronJobSpec {
                    schedule,
                    time_zone: Some(zone.to_owned()),
                    concurrency_policy: Some("Forbid".to_owned()),
                    job_template: job_template(&labels, pod_labels, pod),
                    ..CronJobSpec::default()
                }),
                status: None,
            },
        })
    }

    /// Creates or updates the objects. They are deleted with their `owner`.
    pub async fn write(
        &self,
        connection: &Connection,
        owner: Option<&SnapshotPolicy>,
        mode: RequestMode,
    ) -> Result<()> {
        apply(connection, &self.network_policy, owner, mode).await?;
        apply(connection, &self.restore, owner, mode).await?;
        apply(connection, &self.cron_job, owner, mode).await
    }
}

/// Applies a restore test's CronJob, Restore or NetworkPolicy server-side. Fails if an unrelated object has its name.
async fn apply<K: Object + Serialize>(
    connection: &Connection,
    object: &K,
    owner: Option<&SnapshotPolicy>,
    mode: RequestMode,
) -> Result<()> {
    let name = &object.name_any();
    let current = objects::find::<K>(connection, name).await?;
    ensure!(
        current.is_none_or(|current| current.labels().contains_key(names::RESTORE_TEST_LABEL)),
        "{} {name} exists and does not belong to a restore test: rename or delete it",
        K::kind(&())
    );

    let mut owned = object.clone();
    owned.meta_mut().owner_references = Some(
        owner
            .and_then(|policy| policy.owner_ref(&()))
            .into_iter()
            .collect(),
    );

    let params = PatchParams {
        dry_run: mode.is_dry_run(),
        ..PatchParams::apply(MANAGER).force()
    };
    let namespace = Some(connection.namespace.as_str());
    let applied = scoped::<K>(connection, namespace)
        .patch(name, &params, &Patch::Apply(Manifest::of(&owned)?))
        .await;
    applied
        .map(drop)
        .map_err(|error| objects::failed("patch", &K::plural(&()), namespace, error))
}

fn deny_all_traffic(labels: &BTreeMap<String, String>) -> NetworkPolicySpec {
    NetworkPolicySpec {
        pod_selector: Some(LabelSelector {
            match_labels: Some(labels.clone()),
            ..LabelSelector::default()
        }),
        policy_types: Some(vec!["Ingress".to_owned(), "Egress".to_owned()]),
        ..NetworkPolicySpec::default()
    }
}

/// The test's `own` labels take precedence over the repository's.
fn job_template(
    own: &BTreeMap<String, String>,
    of_repository: &BTreeMap<String, String>,
    pod: &PodSpec,
) -> JobTemplateSpec {
    // Admission rules may also demand the labels on the Job and the copies, which a GitOps tool must not prune.
    let mut labels = of_repository.clone();
    labels.retain(|key, _| !names::is_pruned_by(key));
    labels.extend(own.clone());

    let mut pod = pod.clone();
    let volumes = pod.volumes.iter_mut().flatten();
    for copy in volumes.filter_map(|volume| volume.ephemeral.as_mut()?.volume_claim_template.as_mut()) {
        copy.metadata.get_or_insert_default().labels = Some(labels.clone());
    }

    let metadata = ObjectMeta {
        labels: Some(labels),
        ..ObjectMeta::default()
    };

    // The proxy of a service mesh would bring a token, and could not start without the network.
    let mut pod_metadata = metadata.clone();
    let pod_labels = pod_metadata.labels.insert(of_repository.clone());
    pod_labels.extend(own.clone());
    pod_labels.insert("sidecar.istio.io/inject".to_owned(), "false".to_owned());
    pod_metadata.annotations = Some([("linkerd.io/inject".to_owned(), "disabled".to_owned())].into());

    JobTemplateSpec {
        metadata: Some(metadata),
        spec: Some(JobSpec {
            backoff_limit: Some(MAX_EVICTIONS),
            pod_failure_policy: Some(retry_only_evictions()),
            ttl_seconds_after_finished: Some(TTL_SECONDS),
            template: PodTemplateSpec {
                metadata: Some(pod_metadata),
                spec: Some(PodSpec {
                    active_deadline_seconds: Some(DEADLINE_SECONDS),
                    ..pod
                }),
            },
            ..JobSpec::default()
        }),
    }
}

fn retry_only_evictions() -> PodFailurePolicy {
    let evicted = PodFailurePolicyRule {
        action: "Count".to_owned(),
        on_pod_conditions: Some(vec![PodFailurePolicyOnPodConditionsPattern {
            type_: "DisruptionTarget".to_owned(),
            status: "True".to_owned(),
        }]),
        on_exit_codes: None,
    };

    let failed = PodFailurePolicyRule {
        action: "FailJob".to_owned(),
        on_pod_conditions: None,
        on_exit_codes: Some(PodFailurePolicyOnExitCodesRequirement {
            container_name: None,
            operator: "NotIn".to_owned(),
            values: vec![0],
        }),
    };

    PodFailurePolicy {
        rules: vec![evicted, failed],
    }
}

/// Describes a schedule that came from [`SCHEDULE`] in words. `None` for any other.
fn describe_schedule(cron: &str) -> Option<String> {
    let (minute, day) = cron.split_once(SCHEDULE.trim_matches('H'))?;
    let day = jiff::civil::Weekday::from_sunday_zero_offset(day.parse().ok()?).ok()?;
    Some(format!("{day:?}s at 06:{:02}", minute.parse::<u8>().ok()?))
}

/// Lists the paths at which the container has the wanted volumes.
fn describe_paths(pod: &PodSpec, container: &Container, is_wanted: fn(&Volume) -> bool) -> String {
    let volumes = pod.volumes.iter().flatten().filter(|volume| is_wanted(volume));
    let wanted: Vec<_> = volumes.map(|volume| &volume.name).collect();

    let mounts = container
        .volume_mounts
        .iter()
        .flatten()
        .filter(|mount| wanted.contains(&&mount.name))
        .map(|mount| mount.mount_path.as_str());
    let devices = container
        .volume_devices
        .iter()
        .flatten()
        .filter(|device| wanted.contains(&&device.name))
        .map(|device| device.device_path.as_str());

    let paths: Vec<_> = mounts.chain(devices).collect();
    if paths.is_empty() {
        "none".to_owned()
    } else {
        paths.join(", ")
    }
}

/// The summary's line about the repository's `podLabels`. Empty if there are none.
fn describe_labels(labels: &BTreeMap<String, String>) -> String {
    if labels.is_empty() {
        return String::new();
    }

    let pairs: Vec<_> = labels
        .iter()
        .map(|(key, value)| format!("{key}={value}"))
        .collect();
    format!(
        "  Labels from the repository: {}. A NetworkPolicy that selects them opens the test's network\n",
        printable(&pairs.join(", "))
    )
}

fn summary(name: &str, schedule: &str, zone: &str, pod: &PodSpec) -> String {
    let container = pod.containers.first().cloned().unwrap_or_default();
    format!(
        "Restore test {name} runs in the image {} of container {}.\n  Command: {}\n  Schedule: {} ({zone})\n  Restored \
         volumes: {}\n  Empty volumes: {}\n  Network: denied, if the cluster enforces NetworkPolicies and no other one \
         allows the traffic\n",
        container.image.as_deref().unwrap_or_default(),
        container.name,
        describe_command(container.command.as_deref().unwrap_or_default()),
        describe_schedule(schedule).unwrap_or_else(|| schedule.to_owned()),
        describe_paths(pod, &container, |volume| volume.ephemeral.is_some()),
        describe_paths(pod, &container, |volume| volume.empty_dir.is_some()),
    )
}
