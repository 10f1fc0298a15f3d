//! Pod settings for movers, the Jobs that access a repository to back up, restore, delete or maintain.
//!
//! A resource's `spec.mover` overrides the repository's `moverDefaults` field by field; lists and maps are
//! replaced whole. Only backups and restores can run as root, and only if the namespace allows it. A mover
//! container is never `privileged` and always has a read-only root filesystem.

use crate::shared::UnsupportedValue;
use k8s_openapi::api::core::v1::{Affinity, Toleration};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Default pod settings for the Jobs that access a repository.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MoverDefaults {
    /// Security context of the container.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub security_context: Option<MoverSecurity>,
    /// Security context of the pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod_security_context: Option<MoverPodSecurity>,
    /// Compute resources of the container.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<MoverResources>,
    /// Node selector of the pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_selector: Option<BTreeMap<String, String>>,
    /// Tolerations of the pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    pub tolerations: Option<Vec<Toleration>>,
    /// Local cache of repository data. Kopia only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cache: Option<MoverCache>,
    /// Not supported yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scratch: Option<UnsupportedValue>,
    /// Affinity of the pod, as in a PodSpec.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub affinity: Option<MoverAffinity>,
    /// Schedules backup pods on the node where the source PVC is in use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source_colocation: Option<SourceColocation>,
    /// Seconds to keep a finished backup or restore Job. A Job is always kept until its result is recorded.
    /// Defaults to 3600.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub ttl_seconds_after_finished: Option<i32>,
    /// Not supported yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub throttle: Option<UnsupportedValue>,
    /// Additional pod labels.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("maxProperties" = 32))]
    pub pod_labels: Option<BTreeMap<String, String>>,
    /// Additional pod annotations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(extend("maxProperties" = 32))]
    pub pod_annotations: Option<BTreeMap<String, String>>,
}

/// Placement of backup pods relative to the source PVC.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct SourceColocation {
    /// Auto (default) colocates for ReadWriteOnce PVCs. Disabled leaves placement to the scheduler.
    #[serde(default)]
    pub mode: ColocationMode,
}

/// Whether a backup pod runs on the node where its PVC is in use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub enum ColocationMode {
    /// Colocate if the volume attaches to one node at a time and a pod is using it.
    #[default]
    Auto,
    /// Leave placement to the scheduler.
    Disabled,
    /// The unsupported `Required`, or a value from a newer release.
    #[serde(other)]
    #[schemars(skip)]
    Unknown,
}

/// A mover's local cache of repository data.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MoverCache {
    /// Size of the cache volume, such as 2Gi. The cache limits are reduced to fit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    pub capacity: Option<String>,
    /// Size of the content cache in MiB. Defaults to 128.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1_048_576))]
    pub content_cache_size_mb: Option<u32>,
    /// Size of the metadata cache in MiB. Defaults to 512.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1_048_576))]
    pub metadata_cache_size_mb: Option<u32>,
    /// Lifetime of the cache. Defaults to Ephemeral.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode: Option<CacheMode>,
    /// StorageClass of an ephemeral cache volume. Defaults to an emptyDir.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub storage_class_name: Option<String>,
}

/// Lifetime of the cache. Only Ephemeral (deleted with the pod) is supported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum CacheMode {
    /// Deleted with the pod.
    Ephemeral,
    /// Not supported yet.
    Persistent,
    /// Written by a newer version.
    #[serde(other)]
    #[schemars(skip)]
    Unknown,
}

/// A pod affinity, kept as raw JSON so that the CRDs need not embed its schema.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct MoverAffinity(pub serde_json::Value);

impl JsonSchema for MoverAffinity {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "MoverAffinity".into()
    }
    fn inline_schema() -> bool {
        true
    }
    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": "object", "x-kubernetes-preserve-unknown-fields": true })
    }
}

impl MoverAffinity {
    /// Describes the first type error or unknown field, if any.
    #[must_use]
    pub fn validation_error(&self) -> Option<String> {
        match serde_json::from_value::<Affinity>(self.0.clone()) {
            Err(error) => Some(error.to_string()),
            Ok(read) => {
                let round_trip = serde_json::to_value(read).unwrap_or_default();
                let path = crate::manifest::first_lost_path(&self.0, &round_trip, "")?;
                Some(format!("unknown field {}", path.trim_start_matches('.')))
            }
        }
    }
}

/// Mover pod settings that override the repository's defaults.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MoverSpec {
    /// Overrides of the repository's `moverDefaults`.
    #[serde(flatten)]
    pub own: MoverDefaults,
    /// Run as root with the capabilities to read or restore any file. The namespace must have the annotation
    /// kopiur.home-operations.com/privileged-movers: "true". Defaults to true if runAsUser is 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub privileged_mode: Option<bool>,
    /// Not supported yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inherit_security_context_from: Option<UnsupportedValue>,
}

/// Security context of a mover's container.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MoverSecurity {
    /// UID of the process. Defaults to 65532. 0 is allowed only in spec.mover and implies privilegedMode.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run_as_user: Option<i64>,
    /// GID of the process. Defaults to 65532. 0 requires spec.mover.privilegedMode.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run_as_group: Option<i64>,
    /// Not supported yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allow_privilege_escalation: Option<UnsupportedValue>,
    /// Not supported yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub app_armor_profile: Option<UnsupportedValue>,
    /// Not supported yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capabilities: Option<UnsupportedValue>,
    /// Not supported yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub privileged: Option<UnsupportedValue>,
    /// Not supported yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proc_mount: Option<UnsupportedValue>,
    /// Not supported yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_only_root_filesystem: Option<UnsupportedValue>,
    /// Not supported yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run_as_non_root: Option<UnsupportedValue>,
    /// Not supported yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub se_linux_options: Option<UnsupportedValue>,
    /// Not supported yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seccomp_profile: Option<UnsupportedValue>,
    /// Not supported yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub windows_options: Option<UnsupportedValue>,
}

/// Security context of a mover's pod.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MoverPodSecurity {
    /// Group that owns the mounted volumes. Defaults to 65532. Must not be 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fs_group: Option<i64>,
    /// When volume ownership is changed. Defaults to OnRootMismatch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fs_group_change_policy: Option<FsGroupChange>,
    /// Additional groups of the process. Must not include 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    pub supplemental_groups: Option<Vec<i64>>,
    /// Not supported yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub app_armor_profile: Option<UnsupportedValue>,
    /// Not supported yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run_as_group: Option<UnsupportedValue>,
    /// Not supported yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run_as_non_root: Option<UnsupportedValue>,
    /// Not supported yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run_as_user: Option<UnsupportedValue>,
    /// Not supported yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub se_linux_change_policy: Option<UnsupportedValue>,
    /// Not supported yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub se_linux_options: Option<UnsupportedValue>,
    /// Not supported yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seccomp_profile: Option<UnsupportedValue>,
    /// Not supported yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub supplemental_groups_policy: Option<UnsupportedValue>,
    /// Not supported yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sysctls: Option<UnsupportedValue>,
    /// Not supported yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub windows_options: Option<UnsupportedValue>,
}

/// When volume ownership is changed to `fsGroup`. Defaults to OnRootMismatch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum FsGroupChange {
    /// Only if the volume's root directory does not match.
    OnRootMismatch,
    /// On every mount.
    Always,
    /// Written by a newer version.
    #[serde(other)]
    #[schemars(skip)]
    Unknown,
}

/// Compute resources of a mover container.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MoverResources {
    /// Maximum compute resources allowed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limits: Option<BTreeMap<String, IntOrString>>,
    /// Minimum compute resources required.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requests: Option<BTreeMap<String, IntOrString>>,
    /// Not supported yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claims: Option<UnsupportedValue>,
}

impl MoverDefaults {
    /// Merges these settings over `defaults`, field by field.
    #[must_use]
    pub fn over(&self, defaults: &Self) -> Self {
        let mut merged = serde_json::to_value(defaults).unwrap_or_default();
        let own = serde_json::to_value(self).unwrap_or_default();
        merge(&mut merged, &own);
        serde_json::from_value(merged).unwrap_or_default()
    }
}

impl MoverSpec {
    /// Whether the mover is to run as root, which the namespace must allow.
    #[must_use]
    pub fn requests_privileges(&self) -> bool {
        let context = self.own.security_context.as_ref();
        let root = context.is_some_and(|context| context.run_as_user == Some(0));
        self.privileged_mode.unwrap_or(root)
    }

    /// Merges these settings over `defaults`. `runAsUser: 0` is dropped, because it requests privileges and
    /// must not change the owner of the repository's files.
    #[must_use]
    pub fn over(&self, defaults: &MoverDefaults) -> MoverDefaults {
        let mut own = self.own.clone();
        if let Some(context) = &mut own.security_context {
            context.run_as_user = context.run_as_user.filter(|user| *user > 0);
        }
        own.over(defaults)
    }
}

/// Fields whose children are merged individually.
const NESTED: [&str; 4] = ["securityContext", "podSecurityContext", "resources", "cache"];

fn merge(base: &mut serde_json::Value, over: &serde_json::Value) {
    for (field, value) in over.as_object().into_iter().flatten() {
        if NESTED.contains(&field.as_str()) && base[field].is_object() {
            for (inner, value) in value.as_object().into_iter().flatten() {
                base[field][inner] = value.clone();
            }
        } else {
            base[field] = value.clone();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn merged(own: Value, defaults: Value) -> Value {
        let read = |value: Value| serde_json::from_value::<MoverDefaults>(value).expect("decodes");
        serde_json::to_value(read(own).over(&read(defaults))).expect("JSON")
    }

    #[test]
    fn overrides_are_merged_field_by_field() {
        let defaults = json!({
            "securityContext": { "runAsUser": 1000, "runAsGroup": 1000 },
            "podSecurityContext": { "fsGroup": 1000, "supplementalGroups": [5, 6] },
            "resources": { "limits": { "memory": "1Gi", "cpu": 1 }, "requests": { "cpu": "100m" } },
            "nodeSelector": { "disk": "fast", "zone": "a" },
            "tolerations": [{ "key": "backup", "operator": "Exists" }],
            "cache": { "capacity": "2Gi", "contentCacheSizeMb": 512 },
            "ttlSecondsAfterFinished": 60,
            "podLabels": { "team": "storage" },
        });
        assert_eq!(merged(json!({}), defaults.clone()), defaults);
        assert_eq!(merged(defaults.clone(), json!({})), defaults);
        let own = json!({
            "securityContext": { "runAsUser": 1050 },
            "podSecurityContext": { "supplementalGroups": [] },
            "resources": { "limits": { "memory": "2Gi" } },
            "nodeSelector": { "zone": "b" },
            "cache": { "contentCacheSizeMb": 64 },
            "podLabels": { "app": "shop" },
        });
        assert_eq!(
            merged(own, defaults),
            json!({
                "securityContext": { "runAsUser": 1050, "runAsGroup": 1000 },
                "podSecurityContext": { "fsGroup": 1000, "supplementalGroups": [] },
                "resources": { "limits": { "memory": "2Gi" }, "requests": { "cpu": "100m" } },
                "nodeSelector": { "zone": "b" },
                "tolerations": [{ "key": "backup", "operator": "Exists" }],
                "cache": { "capacity": "2Gi", "contentCacheSizeMb": 64 },
                "ttlSecondsAfterFinished": 60,
                "podLabels": { "app": "shop" },
            }),
            "lists and maps are replaced whole"
        );
    }

    #[test]
    fn invalid_affinity_names_the_field() {
        let unknown = |value: Value| MoverAffinity(value).validation_error();
        let term = json!({ "matchExpressions": [{ "key": "disk", "operator": "In", "values": ["fast"] }] });
        let needs =
            json!({ "requiredDuringSchedulingIgnoredDuringExecution": { "nodeSelectorTerms": [term] } });
        assert_eq!(unknown(json!({ "nodeAffinity": needs })), None);
        let error = unknown(json!({ "nodeAfinity": needs })).expect("misspelt");
        assert!(error.contains("nodeAfinity"), "{error}");
        assert!(unknown(json!({ "nodeAffinity": [] })).is_some());
    }

    #[test]
    fn requesting_root_keeps_the_repository_user() {
        let read = |value: Value| serde_json::from_value::<MoverSpec>(value).expect("decodes");
        for (spec, privileged) in [
            (json!({}), false),
            (json!({ "securityContext": { "runAsUser": 1000 } }), false),
            (json!({ "securityContext": { "runAsUser": 0 } }), true),
            (json!({ "privilegedMode": true }), true),
            (
                json!({ "privilegedMode": true, "securityContext": { "runAsUser": 1000 } }),
                true,
            ),
            (json!({ "privilegedMode": false }), false),
        ] {
            assert_eq!(read(spec.clone()).requests_privileges(), privileged, "{spec}");
        }
        let defaults: MoverDefaults =
            serde_json::from_value(json!({ "securityContext": { "runAsUser": 1000, "runAsGroup": 1000 } }))
                .expect("decodes");
        for (own, user, group) in [
            (json!({ "runAsUser": 0, "runAsGroup": 0 }), 1000, 0),
            (json!({ "runAsUser": 1050 }), 1050, 1000),
        ] {
            let merged = read(json!({ "securityContext": own })).over(&defaults);
            let context = merged.security_context.expect("a context");
            assert_eq!(
                (context.run_as_user, context.run_as_group),
                (Some(user), Some(group))
            );
        }
    }
}
