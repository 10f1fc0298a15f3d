//! Builds the application pods and PVCs that a Kopiur setup backs up and restores.

use holdfast_api::names;
use holdfast_e2e::objects;
use serde_json::{Value, json};

use super::environment::CLASS;
use super::setup::{Setup, namespace};
use crate::drill::name;
use crate::image::BUSYBOX;

fn pvc_and_pod(namespace: &str, name: &str, security: &Value) -> [Value; 2] {
    let mut pvc = objects::pvc(namespace, name);
    pvc["spec"]["storageClassName"] = json!(CLASS);
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name, "namespace": namespace },
        "spec": {
            "securityContext": security, "terminationGracePeriodSeconds": 0,
            "containers": [{
                "name": "app", "image": BUSYBOX, "command": ["sleep", "86400"],
                "volumeMounts": [{ "name": "data", "mountPath": "/data" }],
            }],
            "volumes": [{ "name": "data", "persistentVolumeClaim": { "claimName": name } }],
        },
    });
    [pvc, pod]
}

/// An application that runs as the user that the policy expects, and that the policy's hooks select.
pub fn source(setup: &Setup, policy: &Value, name: &str) -> [Value; 2] {
    let mover = &policy["spec"]["mover"];
    let layers = [mover].into_iter().chain(
        setup
            .objects
            .iter()
            .map(|object| &object["spec"]["moverDefaults"]),
    );
    let mut contexts = layers.flat_map(|layer| [&layer["securityContext"], &layer["podSecurityContext"]]);
    let configured = contexts.find_map(|context| context["runAsUser"].as_i64());
    // A mover that inherits its user must not get by with the default.
    let user = if mover["inheritSecurityContextFrom"].is_object() {
        4242
    } else {
        configured.unwrap_or(objects::USER)
    };
    let [pvc, mut pod] = pvc_and_pod(
        namespace(policy),
        name,
        &json!({ "runAsUser": user, "runAsGroup": user, "fsGroup": user }),
    );
    if let Some(hook) = policy.pointer("/spec/hooks/beforeSnapshot/0/workloadExec") {
        pod["metadata"]["labels"] = hook["podSelector"]["matchLabels"].clone();
        pod["spec"]["containers"][0]["name"] = json!(hook["container"].as_str().unwrap_or("app"));
    }
    [pvc, pod]
}

/// A PVC that the Restore populates, and a pod that can read all of it.
pub fn restored(restore: &Value, pvc_name: &str) -> [Value; 2] {
    let [mut pvc, pod] = pvc_and_pod(namespace(restore), pvc_name, &json!({ "runAsUser": 0 }));
    pvc["spec"]["dataSourceRef"] =
        json!({ "apiGroup": names::GROUP, "kind": "Restore", "name": name(restore) });
    [pvc, pod]
}

/// A volume populator for a policy that has no Restore in its setup.
pub fn default_restore(policy: &Value) -> Value {
    let spec = &policy["spec"];
    json!({
        "apiVersion": names::API_VERSION, "kind": "Restore",
        "metadata": { "name": format!("{}-drill", name(policy)), "namespace": namespace(policy) },
        "spec": {
            "source": { "fromPolicy": { "name": name(policy) } }, "target": { "populator": {} },
            "repository": spec.get("repository").unwrap_or(&spec["repositories"][0]),
            "credentialProjection": { "enabled": spec["credentialProjection"]["enabled"] == true },
        },
    })
}
