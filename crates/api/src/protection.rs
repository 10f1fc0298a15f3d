//! The settings of a policy that each backup records, so that a recovery can protect the restored PVCs as before
//! (`docs/design/recovery.md#recorded-protection`).
//!
//! Any client of the repository can forge a record. A setting that has no field here is never applied.

use crate::hooks::Hooks;
use crate::mover::MoverSpec;
use crate::policy::{CopyMethod, Retention};
use crate::shared::{AdoptionMode, DeletionPolicy, LabelSelector};
use crate::source_options::Files;
use k8s_openapi::api::core::v1::PodSpec;
use kube::core::ObjectMeta;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_with::skip_serializing_none;

/// Maximum size of a record in bytes of JSON.
pub const SIZE_LIMIT: usize = holdfast_core::catalog::PROTECTION_LIMIT;
/// Maximum number of recorded schedules.
pub const SCHEDULES_LIMIT: usize = 8;
/// The entry of [`RecordedProtection::unrecorded`] for hooks whose content is unknown.
pub const HOOKS: &str = "hooks";

/// The labels and annotations with which deployment tools mark their objects.
const MANAGER_KEYS: [(&str, Manager); 6] = [
    ("kustomize.toolkit.fluxcd.io/name", Manager::Flux),
    ("helm.toolkit.fluxcd.io/name", Manager::Flux),
    ("argocd.argoproj.io/tracking-id", Manager::ArgoCd),
    ("argocd.argoproj.io/instance", Manager::ArgoCd),
    ("meta.helm.sh/release-name", Manager::Helm),
    ("kro.run/instance-id", Manager::Kro),
];

/// A deployment tool that creates objects from its own manifests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Manager {
    /// A Kustomization or HelmRelease of Flux.
    Flux,
    /// An Application of Argo CD.
    ArgoCd,
    /// A Helm release.
    Helm,
    /// An instance of a kro ResourceGraphDefinition.
    Kro,
    /// A tool that only a newer release knows.
    #[serde(other)]
    Unknown,
}

impl Manager {
    /// The tool that manages the object, if any.
    #[must_use]
    pub fn of(metadata: &ObjectMeta) -> Option<Self> {
        MANAGER_KEYS.into_iter().find_map(|(key, manager)| {
            let mut maps = metadata.labels.iter().chain(&metadata.annotations);
            maps.any(|map| map.contains_key(key)).then_some(manager)
        })
    }

    /// The name of the tool, for messages.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Flux => "Flux",
            Self::ArgoCd => "Argo CD",
            Self::Helm => "Helm",
            Self::Kro => "kro",
            Self::Unknown => "a deployment tool",
        }
    }
}

/// The recorded settings of a SnapshotPolicy, its schedules and its restore test.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RecordedProtection {
    /// Name of the policy.
    pub policy: String,
    /// The tool that managed the policy.
    pub managed_by: Option<Manager>,
    /// The selector that matched the PVC, unless the policy named the PVC.
    pub selector: Option<LabelSelector>,
    /// At most [`SCHEDULES_LIMIT`] schedules that ran the policy, with what they inherited from the repository.
    pub schedules: Vec<RecordedSchedule>,
    /// `spec.retention`.
    pub retention: Option<Retention>,
    /// `spec.defaultDeletionPolicy`, unless it is Delete.
    pub deletion_policy: Option<DeletionPolicy>,
    /// `spec.adoption`.
    pub adoption: Option<AdoptionMode>,
    /// `spec.files`.
    pub files: Option<Files>,
    /// `spec.verification` is empty, which turns the default check off.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unverified: bool,
    /// `spec.copyMethod`.
    pub copy_method: CopyMethod,
    /// The part of `spec.mover` that [`MoverSpec::identity_only`] keeps.
    pub user: Option<MoverSpec>,
    /// `spec.hooks`.
    pub hooks: Option<Hooks>,
    /// The restore test.
    pub test: Option<RecordedTest>,
    /// Paths below `spec`, such as `mover.resources`, that the policy set and that are not recorded.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unrecorded: Vec<String>,
    /// Settings were removed to meet [`SIZE_LIMIT`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub truncated: bool,
}

/// The recorded settings of a SnapshotSchedule.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RecordedSchedule {
    /// `spec.schedule.cron`.
    pub cron: String,
    /// `spec.schedule.timezone`.
    pub timezone: Option<String>,
    /// `spec.schedule.jitter`.
    pub jitter: Option<String>,
    /// `spec.schedule.suspend`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub suspend: bool,
    /// The tool that managed the schedule.
    pub managed_by: Option<Manager>,
}

impl RecordedSchedule {
    /// The schedule's own settings.
    #[must_use]
    pub fn of(schedule: &crate::SnapshotSchedule) -> Self {
        let times = &schedule.spec.schedule;
        Self {
            cron: times.cron.clone(),
            timezone: times.timezone.clone(),
            jitter: times.jitter.clone(),
            suspend: times.suspend,
            managed_by: Manager::of(&schedule.metadata),
        }
    }
}

/// A policy's restore test, which is also the value of the annotation [`crate::names::RESTORE_TEST_SETTINGS`].
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RecordedTest {
    /// The shell script.
    pub script: String,
    /// Name of the application's container that runs the script.
    pub container: String,
    /// The pods of the test, with the application's PVCs instead of their copies. A recovery runs before the
    /// application is deployed, so it has no other source for them. Empty if they do not fit in the record.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub pods: Vec<PodSpec>,
}

impl RecordedProtection {
    /// Returns JSON of at most [`SIZE_LIMIT`] bytes. The settings that can be large are removed until the rest fits.
    #[must_use]
    pub fn encode(mut self) -> String {
        let reductions: [fn(&mut Self); 6] = [
            |record| record.test.iter_mut().for_each(|test| test.pods.clear()),
            |record| record.truncated |= record.test.take().is_some(),
            |record| record.truncated |= record.selector.take().is_some(),
            |record| record.truncated |= record.files.take().is_some(),
            |record| {
                record
                    .unrecorded
                    .extend(record.hooks.take().map(|_| HOOKS.to_owned()))
            },
            |record| record.truncated |= record.user.take().is_some(),
        ];

        let mut text = serde_json::to_string(&self).unwrap_or_default();
        for reduce in reductions {
            if text.len() <= SIZE_LIMIT {
                break;
            }
            reduce(&mut self);
            text = serde_json::to_string(&self).unwrap_or_default();
        }
        text
    }

    /// Reads a record, and adds the settings that have unknown values to [`Self::unrecorded`]. Returns `None` if it is
    /// malformed, exceeds [`SIZE_LIMIT`] or has an invalid policy name.
    #[must_use]
    pub fn decode(text: &str) -> Option<Self> {
        if text.len() > SIZE_LIMIT {
            return None;
        }

        let (mut record, mut lost) = holdfast_core::lenient::read(text, &["policy"], Self::is_valid)?;
        record.user = record.user.map(|user| user.identity_only());

        // Without one of its rules, retention would prune backups that the policy kept.
        let json: Value = serde_json::from_str(text).ok()?;
        let mut rules = json["retention"].as_object().into_iter().flatten();
        let known = Retention::default().counts().map(|(name, _)| name);
        if rules.any(|(name, _)| !known.contains(&name.as_str())) {
            record.retention = None;
            lost.insert("retention".to_owned(), Value::Null);
        }
        if let Some(Value::Array(schedules)) = lost.get("schedules") {
            let known = schedules.iter().flat_map(RecordedSchedule::deserialize);
            record.schedules = known.take(SCHEDULES_LIMIT).collect();
        }
        if lost.contains_key("deletionPolicy") {
            record.deletion_policy = Some(DeletionPolicy::Retain);
        }
        if lost.contains_key("adoption") {
            record.adoption = Some(AdoptionMode::Ignore);
        }
        record.unrecorded.extend(lost.keys().cloned());
        Some(record)
    }

    fn is_valid(&self) -> bool {
        let mut hooks = self
            .hooks
            .iter()
            .flat_map(|all| all.before_snapshot.iter().chain(&all.after_snapshot));

        crate::reference::is_name(&self.policy)
            && self.schedules.len() <= SCHEDULES_LIMIT
            && self.copy_method != CopyMethod::Unknown
            && self.deletion_policy != Some(DeletionPolicy::Unknown)
            && self.adoption != Some(AdoptionMode::Unknown)
            && hooks.all(|hook| hook.workload_exec.is_some())
    }

    /// The hooks that the policy had. Empty if their content was too large to record, or is unreadable.
    #[must_use]
    pub fn intended_hooks(&self) -> Option<Hooks> {
        let is_unrecorded = self.unrecorded.iter().any(|path| path == HOOKS);
        let recorded = self.hooks.clone().filter(|hooks| *hooks != Hooks::default());
        recorded.or(is_unrecorded.then(Hooks::default))
    }

    /// Whether the backups ran as root or with the group 0.
    #[must_use]
    pub fn needs_root(&self) -> bool {
        self.user.as_ref().is_some_and(MoverSpec::needs_consent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn settings_outside_the_list_are_not_read() {
        let forged = json!({
            "policy": "db", "deletion": { "onPolicyDelete": "Delete" },
            "schedules": [{ "cron": "@daily", "runOnCreate": true }],
            "user": { "securityContext": { "runAsUser": 999, "privileged": true }, "podLabels": { "a": "b" } },
        });
        let read = RecordedProtection::decode(&forged.to_string()).unwrap();
        assert_eq!(
            json!(read),
            json!({
                "policy": "db", "schedules": [{ "cron": "@daily" }], "copyMethod": "Snapshot",
                "user": { "securityContext": { "runAsUser": 999 } },
            })
        );
        assert_eq!(RecordedProtection::decode(r#"{"policy":"$(reboot)"}"#), None);
    }

    #[test]
    fn oversized_record_keeps_the_smaller_settings() {
        let large = "x".repeat(SIZE_LIMIT);
        for (test, keeps_test) in [
            (
                json!({ "script": "true", "pods": [{ "containers": [{ "name": large }] }] }),
                true,
            ),
            (json!({ "script": large }), false),
        ] {
            let record =
                json!({ "policy": "db", "retention": { "keepDaily": 30 }, "hooks": {}, "test": test });
            let record: RecordedProtection = serde_json::from_value(record).unwrap();
            let read = RecordedProtection::decode(&record.encode()).unwrap();
            assert_eq!((read.test.is_some(), read.truncated), (keeps_test, !keeps_test));
            assert!(read.retention.is_some() && read.hooks.is_some());
        }
    }
}
