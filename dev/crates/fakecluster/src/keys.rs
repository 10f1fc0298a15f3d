//! The short names by which tests refer to objects: `PLURAL/NAME` or `PLURAL/NAMESPACE/NAME`.

use crate::api::objects::Objects;
use crate::api::update::text;
use holdfast_api::names::API_VERSION;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::LazyLock;

/// The namespace of a key that names none.
pub const NAMESPACE: &str = "shop";

/// API versions with their kinds.
const NAMESPACED: &[(&str, &str)] = &[
    (
        API_VERSION,
        "Repository SnapshotPolicy SnapshotSchedule Snapshot DeletedSnapshot",
    ),
    (API_VERSION, "Restore Maintenance RepositoryReplication"),
    (
        "v1",
        "Pod PersistentVolumeClaim Secret ConfigMap Service ServiceAccount ResourceQuota LimitRange Event",
    ),
    ("apps/v1", "Deployment StatefulSet DaemonSet ReplicaSet"),
    ("batch/v1", "Job CronJob"),
    ("autoscaling/v2", "HorizontalPodAutoscaler"),
    ("coordination.k8s.io/v1", "Lease"),
    ("argoproj.io/v1alpha1", "Application"),
    ("helm.toolkit.fluxcd.io/v2", "HelmRelease"),
    ("kustomize.toolkit.fluxcd.io/v1", "Kustomization"),
    ("kro.run/v1alpha1", "BackedUpApp"),
];
const CLUSTER_SCOPED: &[(&str, &str)] = &[
    (API_VERSION, "ClusterRepository"),
    ("v1", "Namespace Node PersistentVolume"),
    ("storage.k8s.io/v1", "StorageClass CSIDriver"),
    ("snapshot.storage.k8s.io/v1", "VolumeSnapshotClass"),
    (
        "admissionregistration.k8s.io/v1",
        "ValidatingWebhookConfiguration",
    ),
    ("apiextensions.k8s.io/v1", "CustomResourceDefinition"),
];

/// The API version and the kind of each plural, and whether it is namespaced.
static RESOURCES: LazyLock<BTreeMap<String, (&str, &str, bool)>> = LazyLock::new(|| {
    let mut resources = BTreeMap::new();
    for (table, is_namespaced) in [(NAMESPACED, true), (CLUSTER_SCOPED, false)] {
        for &(version, kinds) in table {
            resources.extend(
                kinds
                    .split(' ')
                    .map(|kind| (plural_of(kind), (version, kind, is_namespaced))),
            );
        }
    }
    resources
});

fn plural_of(kind: &str) -> String {
    let kind = kind.to_lowercase();
    match kind.strip_suffix('y') {
        Some(stem) => format!("{stem}ies"),
        None if kind.ends_with('s') => kind + "es",
        None => kind + "s",
    }
}

/// Returns the object's API path, and an object that has only its type and name. Panics if the plural is unknown.
pub fn resolve(key: &str) -> (String, Value) {
    let (plural, rest) = key.split_once('/').expect("a key is PLURAL/[NAMESPACE/]NAME");
    let (namespace, name) = rest.split_once('/').unwrap_or((NAMESPACE, rest));
    let Some(&(version, kind, is_namespaced)) = RESOURCES.get(plural) else {
        panic!("unknown resource {plural}: add its kind to {}", file!())
    };
    let mut object = json!({ "apiVersion": version, "kind": kind, "metadata": { "name": name } });
    let mut path = format!("/{}/{version}", if version == "v1" { "api" } else { "apis" });
    if is_namespaced {
        object["metadata"]["namespace"] = json!(namespace);
        path += &format!("/namespaces/{namespace}");
    }
    (format!("{path}/{plural}/{name}"), object)
}

/// The key of an object that has a `kind`.
pub fn of(object: &Value) -> String {
    beside(object, &plural_of(text(&object["kind"])), name(object))
}

/// The key of another object in the namespace of `object`.
pub fn beside(object: &Value, plural: &str, name: &str) -> String {
    format!("{plural}/{}/{name}", text(&object["metadata"]["namespace"]))
}

pub fn name(object: &Value) -> &str {
    text(&object["metadata"]["name"])
}

/// The elements of an array, or none if it is absent.
pub fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

impl Objects {
    /// The object with this key, or `Null`.
    pub(crate) fn find(&self, key: &str) -> &Value {
        self.by_path.get(&resolve(key).0).unwrap_or(&Value::Null)
    }

    /// The objects of one resource, by namespace and name.
    pub(crate) fn of(&self, plural: &str) -> impl Iterator<Item = &Value> {
        let kind = RESOURCES[plural].1;
        self.by_path.values().filter(move |object| object["kind"] == kind)
    }

    /// Copies of the objects that [`Self::of`] returns.
    pub(crate) fn all(&self, plural: &str) -> Vec<Value> {
        self.of(plural).cloned().collect()
    }

    /// Creates the object or applies a merge patch to it, including its status.
    pub(crate) fn merge(&mut self, key: &str, patch: &Value) {
        let (path, empty) = resolve(key);
        let old = self.by_path.get(&path);
        let mut new = old.cloned().unwrap_or(empty);
        json_patch::merge(&mut new, patch);
        if old == Some(&new) {
            return;
        }
        if old.is_none_or(|old| old["spec"] != new["spec"]) {
            let generation = old.and_then(|old| old["metadata"]["generation"].as_i64());
            new["metadata"]["generation"] = json!(generation.unwrap_or(0) + 1);
        }
        self.put(&path, new);
    }

    /// Requests the deletion of the object, which must exist.
    pub(crate) fn delete_key(&mut self, key: &str) {
        self.delete(&resolve(key).0, &Value::Null, false).unwrap();
    }
}
