//! Builds the Kubernetes manifests used by the end-to-end tests, as JSON.

use holdfast_api::names;
use holdfast_api::repository::Engine;
use serde_json::{Value, json};
use std::sync::{Mutex, PoisonError};

/// The Secret key of the repository password.
pub const PASSWORD_KEY: &str = names::PASSWORD_KEY;
/// The default user and group of movers, which own the repositories' files.
pub const USER: i64 = 65_532;
/// The user and group of the applications, which own the test data.
pub const APPLICATION: i64 = 1000;
/// A cron expression that does not fire during a test.
pub const ONCE_A_YEAR: &str = "0 3 29 2 *";

/// A namespace that admits restricted pods only.
pub fn namespace(name: &str, label: &str) -> Value {
    json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": name, "labels": {
        "pod-security.kubernetes.io/enforce": "restricted",
        "holdfast.test/part": label,
    } } })
}

/// The Secret of a repository.
pub fn secret(namespace: &str, name: &str, password: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Secret",
        "metadata": { "name": name, "namespace": namespace },
        "stringData": { PASSWORD_KEY: password },
    })
}

/// The password of every test repository.
pub const PASSWORD: &str = "correct horse battery staple";

static CHOSEN: Mutex<Option<Engine>> = Mutex::new(None);

/// Overrides `HOLDFAST_E2E_ENGINE` for this process.
pub fn set_engine(engine: Engine) {
    *CHOSEN.lock().unwrap_or_else(PoisonError::into_inner) = Some(engine);
}

/// The engine of test repositories: the override, else `HOLDFAST_E2E_ENGINE`, else Restic. Panics on an
/// unknown name.
pub fn engine() -> Engine {
    let chosen = *CHOSEN.lock().unwrap_or_else(PoisonError::into_inner);
    chosen.unwrap_or_else(|| match std::env::var("HOLDFAST_E2E_ENGINE").as_deref() {
        Ok("Kopia") => Engine::Kopia,
        Ok("" | "Restic") | Err(_) => Engine::Restic,
        Ok(other) => panic!("HOLDFAST_E2E_ENGINE is `{other}`; set it to Kopia or Restic"),
    })
}

/// Whether the engine needs exclusive repository access to delete snapshots
/// (`docs/design/deletion.md#repository-lock`).
pub fn deletes_need_exclusive_access() -> bool {
    match engine() {
        Engine::Kopia => true,
        Engine::Restic | Engine::Unknown => false,
    }
}

/// The StorageClass in `HOLDFAST_E2E_CSI_CLASS`, if that variable is set.
pub fn selected_csi_class() -> Option<&'static str> {
    static CLASS: std::sync::OnceLock<Option<String>> = std::sync::OnceLock::new();
    CLASS
        .get_or_init(|| std::env::var("HOLDFAST_E2E_CSI_CLASS").ok())
        .as_deref()
}

/// The StorageClass of the scenarios that need CSI volumes.
pub fn csi_class() -> &'static str {
    selected_csi_class().unwrap_or("holdfast-csi")
}

/// A PVC of the default StorageClass.
pub fn pvc(namespace: &str, name: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": { "name": name, "namespace": namespace },
        "spec": { "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Gi" } } },
    })
}

/// A Repository on a PVC without a recycle bin, so that deletions reach the repository at once. `None` keeps the
/// default threshold.
pub fn repository(namespace: &str, name: &str, pvc: &str, secret: &str, threshold: Option<u32>) -> Value {
    let mut protection = json!({ "recoveryWindow": 0 });
    if let Some(threshold) = threshold {
        protection["threshold"] = json!(threshold);
    }
    json!({
        "apiVersion": names::API_VERSION, "kind": "Repository",
        "metadata": { "name": name, "namespace": namespace },
        "spec": {
            "engine": engine(),
            "backend": { "filesystem": { "path": "/", "volume": { "pvc": { "name": pvc } } } },
            "encryption": { "passwordSecretRef": { "name": secret } },
            "create": { "enabled": true },
            "deletionProtection": protection,
            // Avoid Jobs that the test did not request.
            "maintenance": { "enabled": false },
        },
    })
}

/// A repository in a bucket, without TLS; the Secret holds keys and password.
pub fn repository_in_bucket(
    namespace: &str,
    name: &str,
    endpoint: &str,
    prefix: &str,
    secret: &str,
) -> Value {
    let mut object = repository(namespace, name, "", secret, None);
    object["spec"]["backend"] = json!({ "s3": {
        "bucket": crate::testkit::BUCKET,
        "prefix": prefix,
        "endpoint": endpoint,
        "tls": { "disableTls": true },
        "auth": { "secretRef": { "name": secret } },
    } });
    object
}

/// Converts a Repository to a ClusterRepository whose Secrets are in the operator's namespace.
pub fn shared(mut repository: Value, allowed: Value) -> Value {
    let location = json!(names::OPERATOR_NAMESPACE);
    repository["kind"] = json!("ClusterRepository");
    repository["metadata"] = json!({ "name": repository["metadata"]["name"] });
    repository["spec"]["allowedNamespaces"] = allowed;
    if let Some(bucket) = repository["spec"]["backend"].get_mut("s3") {
        bucket["auth"]["secretRef"]["namespace"] = location.clone();
    }
    repository["spec"]["encryption"]["passwordSecretRef"]["namespace"] = location;
    repository
}

/// The length of a snapshot id.
pub fn id_length() -> usize {
    match engine() {
        Engine::Kopia => 32,
        Engine::Restic | Engine::Unknown => 64,
    }
}

/// A SnapshotPolicy for one PVC.
pub fn policy(namespace: &str, name: &str, repository: &str, pvc: &str, keep: Option<u32>) -> Value {
    let mut spec = json!({
        "repository": { "name": repository },
        "copyMethod": "Direct", "sources": [{ "pvc": { "name": pvc } }],
    });
    if let Some(keep) = keep {
        spec["retention"] = json!({ "keepLatest": keep });
    }
    json!({
        "apiVersion": names::API_VERSION, "kind": "SnapshotPolicy",
        "metadata": { "name": name, "namespace": namespace },
        "spec": spec,
    })
}

/// A SnapshotSchedule that does not fire during a test; `now` sets `runOnCreate`.
pub fn schedule(namespace: &str, name: &str, policy: &str, now: bool, on_delete: Option<&str>) -> Value {
    let mut spec = json!({
        "policyRef": { "name": policy },
        "schedule": { "cron": ONCE_A_YEAR, "runOnCreate": now },
    });
    if let Some(on_delete) = on_delete {
        spec["deletion"] = json!({ "onScheduleDelete": on_delete });
    }
    json!({
        "apiVersion": names::API_VERSION, "kind": "SnapshotSchedule",
        "metadata": { "name": name, "namespace": namespace },
        "spec": spec,
    })
}

/// A RepositoryReplication, named like its source Repository, that runs only on request.
pub fn replication(namespace: &str, source: &str, destination: Value) -> Value {
    json!({
        "apiVersion": names::API_VERSION, "kind": "RepositoryReplication",
        "metadata": { "name": source, "namespace": namespace },
        "spec": {
            "sourceRef": { "name": source },
            "destination": destination,
            "schedule": { "cron": ONCE_A_YEAR },
            "sync": { "deleteExtra": true, "parallel": 4 },
        },
    })
}

/// A manual Snapshot.
pub fn snapshot(namespace: &str, name: &str, policy: &str) -> Value {
    json!({
        "apiVersion": names::API_VERSION, "kind": "Snapshot",
        "metadata": { "name": name, "namespace": namespace },
        "spec": { "policyRef": { "name": policy } },
    })
}

/// The user that works on these PVCs. The name of a repository's PVC starts with `vault`.
pub fn user_of(pvcs: &[String]) -> i64 {
    if pvcs.is_empty() || pvcs.iter().any(|pvc| pvc.starts_with("vault")) {
        USER
    } else {
        APPLICATION
    }
}

/// A Job that runs `script` as [`user_of`] the PVCs, which are mounted under `/volumes`.
pub fn shell_job(namespace: &str, name: &str, image: &str, pvcs: &[String], script: &str) -> Value {
    let volumes: Vec<Value> = pvcs
        .iter()
        .enumerate()
        .map(|(n, pvc)| json!({ "name": format!("v{n}"), "persistentVolumeClaim": { "claimName": pvc } }))
        .collect();
    let mounts: Vec<Value> = pvcs
        .iter()
        .enumerate()
        .map(|(n, pvc)| json!({ "name": format!("v{n}"), "mountPath": format!("/volumes/{pvc}") }))
        .collect();
    json!({
        "apiVersion": "batch/v1", "kind": "Job",
        "metadata": { "name": name, "namespace": namespace },
        "spec": { "backoffLimit": 2, "template": { "spec": {
            "restartPolicy": "Never",
            "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            "securityContext": pod_security(user_of(pvcs)),
            "containers": [{
                "name": "main",
                "image": image,
                "imagePullPolicy": "IfNotPresent",
                "command": ["sh", "-c", script],
                "securityContext": container_security(),
                "volumeMounts": mounts,
            }],
            "volumes": volumes,
        } } },
    })
}

/// A Deployment whose idle pod is like that of [`shell_job`].
pub fn idle_deployment(namespace: &str, name: &str, image: &str, pvc: &str) -> Value {
    let mut job = shell_job(namespace, name, image, &[pvc.to_owned()], "sleep 3600");
    let mut pod = job["spec"]["template"]["spec"].take();
    pod["restartPolicy"] = json!("Always");
    pod["terminationGracePeriodSeconds"] = json!(1);
    let labels = json!({ "app": name });
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": job["metadata"],
        "spec": {
            "replicas": 1,
            "selector": { "matchLabels": labels },
            "template": { "metadata": { "labels": labels }, "spec": pod },
        },
    })
}

/// A pod security context for the restricted Pod Security Standard.
pub fn pod_security(user: i64) -> Value {
    json!({
        "runAsNonRoot": true,
        "runAsUser": user,
        "runAsGroup": user,
        "fsGroup": user,
        "fsGroupChangePolicy": "OnRootMismatch",
        "seccompProfile": { "type": "RuntimeDefault" },
    })
}

/// A container security context for the restricted Pod Security Standard.
pub fn container_security() -> Value {
    json!({
        "allowPrivilegeEscalation": false,
        "readOnlyRootFilesystem": true,
        "capabilities": { "drop": ["ALL"] },
    })
}
