//! Pod settings for movers, the Jobs that access a repository to back up, restore, delete or maintain.
//!
//! A resource's `spec.mover` overrides the repository's `moverDefaults` field by field; lists and maps are
//! replaced whole. Only backups and restores can run with elevated privileges, and only if the namespace allows it.

use crate::cache_size::CacheSize;
use crate::shared::{LabelSelector, UnsupportedValue};
use k8s_openapi::api::core::v1::{Affinity, PodSecurityContext, SecurityContext, Toleration};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use serde_with::skip_serializing_none;
use std::collections::BTreeMap;

/// Default pod settings for the Jobs that access a repository.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MoverDefaults {
    /// Container security context, as in a Pod. Defaults to UID and GID 65532 without privileges; backups and
    /// restores prefer the application's user. Root and other elevated settings are allowed only for backups and restores,
    /// in namespaces that allow privileged movers.
    pub security_context: Option<SecurityContext>,
    /// Pod security context, as in a Pod, with the same restrictions. `fsGroup` defaults to 65532. On a PVC
    /// that has data, a restore sets only the `fsGroup` in its own `spec.mover`.
    pub pod_security_context: Option<PodSecurityContext>,
    /// Compute resources of the container.
    pub resources: Option<MoverResources>,
    /// Node selector of the pod.
    pub node_selector: Option<BTreeMap<String, String>>,
    /// Tolerations of the pod.
    #[schemars(length(max = 32))]
    pub tolerations: Option<Vec<Toleration>>,
    /// PriorityClass of the pod, so that it can evict other pods from a full node. Not for restore tests, or if
    /// `spec.mover` sets resources or placement.
    pub priority_class_name: Option<String>,
    /// Local cache of repository data. Kopia only.
    pub cache: Option<MoverCache>,
    /// Volume for deep verification. Only in a repository's `moverDefaults`.
    pub scratch: Option<crate::verification::Scratch>,
    /// Affinity of the pod, as in a PodSpec.
    pub affinity: Option<MoverAffinity>,
    /// Schedules backup pods on the node where the source PVC is in use.
    pub source_colocation: Option<SourceColocation>,
    /// Seconds to keep a finished backup or restore Job. A Job is always kept until its result is recorded.
    /// Defaults to 3600.
    #[schemars(range(min = 0))]
    pub ttl_seconds_after_finished: Option<i32>,
    /// Bandwidth limits of each Job. Kopia only, and only in a repository's `moverDefaults`.
    pub throttle: Option<Throttle>,
    /// Additional labels of the pod, and of the Job and its temporary PVCs, VolumeSnapshots and Secrets. Labels by which
    /// GitOps tools prune go only on the pod.
    #[schemars(extend("maxProperties" = 32))]
    pub pod_labels: Option<BTreeMap<String, String>>,
    /// Additional pod annotations.
    #[schemars(extend("maxProperties" = 32))]
    pub pod_annotations: Option<BTreeMap<String, String>>,
}

/// Limits on the traffic between a Job and the repository.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Throttle {
    /// Average upload limit in bytes per second. Unlimited by default.
    #[schemars(range(min = 1))]
    pub upload_bytes_per_second: Option<i64>,
    /// Average download limit in bytes per second. Unlimited by default.
    #[schemars(range(min = 1))]
    pub download_bytes_per_second: Option<i64>,
    /// Not supported yet.
    pub read_ops_per_second: Option<UnsupportedValue>,
    /// Not supported yet.
    pub write_ops_per_second: Option<UnsupportedValue>,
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
    /// Not supported.
    Required,
    /// A value from a newer release.
    #[serde(other)]
    #[schemars(skip)]
    Unknown,
}

/// A mover's local cache of repository data.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MoverCache {
    /// Size of the cache volume, such as 2Gi. The cache limits are reduced to fit.
    #[schemars(length(max = 32))]
    pub capacity: Option<String>,
    /// Size of the content cache in MiB. Defaults to 128.
    #[schemars(range(min = 1, max = 1_048_576))]
    pub content_cache_size_mb: Option<u32>,
    /// Size of the metadata cache in MiB. Defaults to 512.
    #[schemars(range(min = 1, max = 1_048_576))]
    pub metadata_cache_size_mb: Option<u32>,
    /// `contentCacheSizeMb` as 1Gi, `{size: 1Gi}` or `{percent: 20}`.
    pub content_cache_size: Option<CacheSize>,
    /// `metadataCacheSizeMb` as 1Gi, `{size: 1Gi}` or `{percent: 20}`.
    pub metadata_cache_size: Option<CacheSize>,
    /// Lifetime of the cache. Defaults to Ephemeral.
    pub mode: Option<CacheMode>,
    /// StorageClass of the cache volume. Defaults to an emptyDir, or to the default class if Persistent.
    #[schemars(length(min = 1, max = 253))]
    pub storage_class_name: Option<String>,
}

impl MoverCache {
    /// The configured size of the content cache in MiB.
    #[must_use]
    pub fn content_mib(&self) -> Option<u32> {
        self.content_cache_size_mb.or_else(|| {
            self.content_cache_size
                .as_ref()?
                .mebibytes(self.capacity.as_deref())
        })
    }

    /// The configured size of the metadata cache in MiB.
    #[must_use]
    pub fn metadata_mib(&self) -> Option<u32> {
        self.metadata_cache_size_mb.or_else(|| {
            self.metadata_cache_size
                .as_ref()?
                .mebibytes(self.capacity.as_deref())
        })
    }
}

/// Lifetime of the cache. Ephemeral (default) is deleted with the pod. Persistent keeps the cache of backups
/// and maintenance on a PVC that the SnapshotPolicy or Maintenance owns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum CacheMode {
    /// Deleted with the pod.
    Ephemeral,
    /// Kept on a PVC between runs.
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
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MoverSpec {
    /// Overrides of the repository's `moverDefaults`.
    #[serde(flatten)]
    pub own: MoverDefaults,
    /// Run as root with the capabilities to read or restore any file. The namespace must have the annotation
    /// kopiur.home-operations.com/privileged-movers: "true". Defaults to true if runAsUser is 0.
    pub privileged_mode: Option<bool>,
    /// Run with a workload's UID, GID, fsGroup and supplemental groups. Explicit settings here take precedence.
    pub inherit_security_context_from: Option<InheritSecurityContext>,
}

/// The origin of the user and groups that a backup or restore runs with. Set exactly one field.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct InheritSecurityContext {
    /// Inherit from a pod that mounts the source PVC. Backups only.
    pub pvc_consumer: Option<PvcConsumer>,
    /// Inherit from a pod in the same namespace, selected by label.
    pub workload_selector: Option<WorkloadSelector>,
    /// Inherit from the Job that took the backup. Restores only.
    pub snapshot: Option<SnapshotUser>,
}

/// Selects the pod that mounts the source PVC.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PvcConsumer {
    /// Name of the container. Defaults to the first container that mounts the PVC.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub container: Option<String>,
}

/// Selects a container by the labels of its pod. Running pods are preferred.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct WorkloadSelector {
    /// Labels of the pod.
    pub pod_selector: LabelSelector,
    /// Name of the container. Defaults to the first container.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub container: Option<String>,
}

/// Selects the user and groups recorded with the backup.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SnapshotUser {}

/// Compute resources of a mover container.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MoverResources {
    /// Maximum compute resources allowed.
    pub limits: Option<BTreeMap<String, IntOrString>>,
    /// Minimum compute resources required.
    pub requests: Option<BTreeMap<String, IntOrString>>,
    /// Not supported yet.
    pub claims: Option<UnsupportedValue>,
}

impl MoverDefaults {
    /// The configured UID. As in a pod, the container's setting takes precedence.
    #[must_use]
    pub fn user(&self) -> Option<i64> {
        let container = self.security_context.as_ref().and_then(|c| c.run_as_user);
        container.or_else(|| self.pod_security_context.as_ref()?.run_as_user)
    }

    /// The configured GID. As in a pod, the container's setting takes precedence.
    #[must_use]
    pub fn group(&self) -> Option<i64> {
        let container = self.security_context.as_ref().and_then(|c| c.run_as_group);
        container.or_else(|| self.pod_security_context.as_ref()?.run_as_group)
    }

    /// The path of the first security context field that grants more than the hardened defaults.
    #[must_use]
    pub fn elevated_field(&self) -> Option<String> {
        let contexts = [
            ("securityContext", json!(self.security_context)),
            ("podSecurityContext", json!(self.pod_security_context)),
        ];

        contexts.iter().find_map(|(context, fields)| {
            let (field, _) = fields
                .as_object()?
                .iter()
                .find(|(field, value)| !is_unprivileged(field, value))?;
            Some(format!("{context}.{field}"))
        })
    }

    /// Merges these settings over `defaults`, field by field.
    #[must_use]
    pub fn over(&self, defaults: &Self) -> Self {
        let mut defaults = defaults.clone();
        // A cache size overrides the default in any notation.
        if let Some((own, default)) = self.cache.as_ref().zip(defaults.cache.as_mut()) {
            if own.content_cache_size.is_some() {
                (default.content_cache_size, default.content_cache_size_mb) = (None, None);
            }
            if own.metadata_cache_size.is_some() {
                (default.metadata_cache_size, default.metadata_cache_size_mb) = (None, None);
            }
        }

        let mut merged = serde_json::to_value(defaults).unwrap_or_default();
        let overrides = serde_json::to_value(self).unwrap_or_default();
        merge(&mut merged, &overrides);
        serde_json::from_value(merged).unwrap_or_default()
    }
}

impl MoverSpec {
    /// Whether the mover is to run as root, which the namespace must allow.
    #[must_use]
    pub fn requests_privileges(&self) -> bool {
        self.privileged_mode.unwrap_or(self.own.user() == Some(0))
    }

    /// Whether the namespace must allow privileged movers: for root, or for any other elevated setting.
    #[must_use]
    pub fn needs_consent(&self) -> bool {
        self.requests_privileges() || self.own.elevated_field().is_some()
    }

    /// Whether the spec chooses the pod's size or its nodes, and thus which pods a priority would let it evict.
    #[must_use]
    pub fn sets_resources_or_placement(&self) -> bool {
        let own = &self.own;
        own.resources.is_some()
            || own.node_selector.is_some()
            || own.tolerations.is_some()
            || own.affinity.is_some()
    }

    /// Only the user, the groups and `privilegedMode`, which is all that a tenant decides in a central pod.
    #[must_use]
    pub fn identity_only(&self) -> Self {
        let container = self.own.security_context.as_ref().map(|context| SecurityContext {
            run_as_user: context.run_as_user,
            run_as_group: context.run_as_group,
            ..SecurityContext::default()
        });
        let pod = self
            .own
            .pod_security_context
            .as_ref()
            .map(|context| PodSecurityContext {
                run_as_user: context.run_as_user,
                run_as_group: context.run_as_group,
                fs_group: context.fs_group,
                supplemental_groups: context.supplemental_groups.clone(),
                ..PodSecurityContext::default()
            });

        Self {
            own: MoverDefaults {
                security_context: container,
                pod_security_context: pod,
                ..MoverDefaults::default()
            },
            ..self.clone()
        }
    }

    /// An error message if a security context grants privileges other than through the user and groups.
    #[must_use]
    pub fn central_violation(&self) -> Option<&'static str> {
        let contexts = [
            json!(self.own.security_context),
            json!(self.own.pod_security_context),
        ];
        let mut fields = contexts.iter().filter_map(Value::as_object).flatten();
        let is_elevated = fields
            .any(|(field, value)| !ID_FIELDS.contains(&field.as_str()) && !is_unprivileged(field, value));

        is_elevated.then_some(
            "spec.mover.securityContext and podSecurityContext cannot grant privileges with central movers: set only \
             the user and groups, or use spec.mover.privilegedMode",
        )
    }

    /// Merges these settings over `defaults`. `runAsUser: 0` is dropped, because it requests privileges and
    /// must not change the owner of the repository's files.
    #[must_use]
    pub fn over(&self, defaults: &MoverDefaults) -> MoverDefaults {
        let mut settings = self.own.clone();
        if let Some(context) = &mut settings.security_context {
            context.run_as_user = context.run_as_user.filter(|user| *user > 0);
        }
        if let Some(context) = &mut settings.pod_security_context {
            context.run_as_user = context.run_as_user.filter(|user| *user > 0);
        }
        settings.over(defaults)
    }
}

/// The security context fields that set the user and groups.
const ID_FIELDS: [&str; 4] = ["runAsUser", "runAsGroup", "fsGroup", "supplementalGroups"];

/// Whether a security context field is harmless. Fields that Kubernetes adds later count as elevated.
fn is_unprivileged(field: &str, value: &Value) -> bool {
    match field {
        "runAsUser" | "runAsGroup" | "fsGroup" => value.as_i64() != Some(0),
        "supplementalGroups" => value.as_array().is_none_or(|groups| !groups.contains(&json!(0))),
        "privileged" | "allowPrivilegeEscalation" => value.as_bool() == Some(false),
        "readOnlyRootFilesystem" => value.as_bool() == Some(true),
        "capabilities" => value["add"].as_array().is_none_or(Vec::is_empty),
        "sysctls" => value.as_array().is_none_or(Vec::is_empty),
        "procMount" => value.as_str() == Some("Default"),
        "seccompProfile" | "appArmorProfile" => value["type"] == "RuntimeDefault",
        // The operator derives `runAsNonRoot` from the UID.
        "runAsNonRoot" | "fsGroupChangePolicy" | "supplementalGroupsPolicy" | "seLinuxChangePolicy" => true,
        _ => false,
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

    fn merged(overrides: Value, defaults: Value) -> Value {
        let read = |value: Value| serde_json::from_value::<MoverDefaults>(value).expect("decodes");
        serde_json::to_value(read(overrides).over(&read(defaults))).expect("JSON")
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
        let overrides = json!({
            "securityContext": { "runAsUser": 1050 },
            "podSecurityContext": { "supplementalGroups": [] },
            "resources": { "limits": { "memory": "2Gi" } },
            "nodeSelector": { "zone": "b" },
            "cache": { "contentCacheSizeMb": 64 },
            "podLabels": { "app": "shop" },
        });
        assert_eq!(
            merged(overrides, defaults),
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
        for (overrides, user, group) in [
            (json!({ "runAsUser": 0, "runAsGroup": 0 }), 1000, 0),
            (json!({ "runAsUser": 1050 }), 1050, 1000),
        ] {
            let merged = read(json!({ "securityContext": overrides })).over(&defaults);
            let context = merged.security_context.expect("a context");
            assert_eq!(
                (context.run_as_user, context.run_as_group),
                (Some(user), Some(group))
            );
        }
    }
}
