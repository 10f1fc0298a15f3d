//! Simulates Kubernetes' controllers for garbage, namespaces, volumes and workloads.
//!
//! The cluster has one node. Volumes bind at once, pods end at once, and a PVC can be deleted while a pod uses it.

use crate::api::objects::Objects;
use crate::api::update::text;
use crate::keys::{self, beside, items, name};
use holdfast_api::names;
use serde_json::{Value, json};
use std::collections::BTreeSet;

pub const NODE: &str = "node-1";
pub const DEFAULT_CLASS: &str = "storageclass.kubernetes.io/is-default-class";

/// Deletes the objects whose owners are gone, and terminating namespaces with their contents.
pub fn collect_garbage(objects: &mut Objects) {
    let uids: BTreeSet<_> = objects
        .by_path
        .values()
        .map(|object| text(&object["metadata"]["uid"]))
        .collect();
    let mut garbage = Vec::new();
    let mut emptied = Vec::new();
    for (path, object) in &objects.by_path {
        let owners = items(&object["metadata"]["ownerReferences"]);
        if !owners.is_empty() && owners.iter().all(|owner| !uids.contains(text(&owner["uid"]))) {
            garbage.push(path.clone());
        }
        if object["kind"] == "Namespace" && object["status"]["phase"] == "Terminating" {
            let part = format!("/namespaces/{}/", name(object));
            let contents: Vec<_> = objects
                .by_path
                .keys()
                .filter(|path| path.contains(&part))
                .collect();
            emptied.extend(contents.is_empty().then(|| path.clone()));
            garbage.extend(contents.into_iter().cloned());
        }
    }
    for path in garbage {
        // An object can be garbage for both reasons.
        let _ = objects.delete(&path, &Value::Null, false);
    }
    for path in emptied {
        objects.remove(&path);
    }
}

/// Provisions and binds volumes, and deletes those whose PVC is gone.
pub fn bind_volumes(objects: &mut Objects) {
    let claims = objects.all("persistentvolumeclaims");
    let volumes = objects.all("persistentvolumes");
    let is_pair =
        |volume: &Value, claim: &Value| volume["spec"]["claimRef"]["uid"] == claim["metadata"]["uid"];
    for claim in claims.iter().filter(|claim| claim["status"]["phase"] != "Bound") {
        let is_requested = |volume: &Value| {
            volume["spec"]["claimRef"]["uid"].is_null() && claim["spec"]["volumeName"] == name(volume)
        };
        let Some(volume) = volumes
            .iter()
            .find(|volume| is_pair(volume, claim) || is_requested(volume))
        else {
            provision(objects, claim);
            continue;
        };
        objects.merge(
            &keys::of(volume),
            &json!({ "spec": { "claimRef": claim_ref(claim) } }),
        );
        let bound = json!({
            "spec": { "volumeName": name(volume) },
            "status": { "phase": "Bound", "capacity": volume["spec"]["capacity"], "accessModes": claim["spec"]["accessModes"] },
        });
        objects.merge(&keys::of(claim), &bound);
    }
    for volume in &volumes {
        if volume["spec"]["persistentVolumeReclaimPolicy"] == "Delete"
            && volume["spec"]["claimRef"]["uid"].is_string()
            && !claims.iter().any(|claim| is_pair(volume, claim))
        {
            objects.delete_key(&keys::of(volume));
        }
    }
}

fn claim_ref(claim: &Value) -> Value {
    let metadata = &claim["metadata"];
    json!({ "namespace": metadata["namespace"], "name": metadata["name"], "uid": metadata["uid"] })
}

fn provision(objects: &mut Objects, claim: &Value) {
    let (metadata, spec) = (&claim["metadata"], &claim["spec"]);
    let classes = objects.all("storageclasses");
    let class = classes
        .iter()
        .find(|class| match spec["storageClassName"].as_str() {
            Some(wanted) => name(class) == wanted,
            None => class["metadata"]["annotations"][DEFAULT_CLASS] == "true",
        });
    let Some(class) = class else {
        return objects.merge(&keys::of(claim), &json!({ "status": { "phase": "Pending" } }));
    };
    let pending = json!({
        "metadata": { "annotations": { names::STORAGE_PROVISIONER: class["provisioner"] } },
        "spec": { "storageClassName": name(class) },
        "status": { "phase": "Pending" },
    });
    objects.merge(&keys::of(claim), &pending);

    // A volume populator provides the volume of a PVC with any other data source.
    let source = spec["dataSourceRef"]["kind"].as_str();
    let is_provisioned = matches!(source, None | Some("PersistentVolumeClaim" | "VolumeSnapshot"));
    if is_provisioned && spec["volumeName"].is_null() {
        let mut volume = json!({
            "metadata": { "annotations": { "pv.kubernetes.io/provisioned-by": class["provisioner"] } },
            "spec": {
                "capacity": spec["resources"]["requests"],
                "storageClassName": name(class),
                "persistentVolumeReclaimPolicy": "Delete",
                "claimRef": claim_ref(claim),
            },
        });
        if let Some(path) = class["parameters"]["fixedDirectory"].as_str() {
            volume["spec"]["hostPath"] = json!({ "path": path });
        }
        objects.merge(
            &format!("persistentvolumes/pvc-{}", text(&metadata["uid"])),
            &volume,
        );
    }
}

/// Gives each Deployment and StatefulSet its pods. Returns the new replica counts of those that were scaled.
pub fn scale_workloads(objects: &mut Objects) -> Vec<u64> {
    let mut scaled = Vec::new();
    for workload in [objects.all("deployments"), objects.all("statefulsets")].concat() {
        let wanted = workload["spec"]["replicas"].as_u64().unwrap_or(1);
        let before = workload["status"]["replicas"].as_u64();
        if workload["spec"]["template"].is_null() {
            continue;
        }
        scaled.extend(before.is_some_and(|count| count != wanted).then_some(wanted));
        let mut ready = 0;
        for index in 0..wanted.max(before.unwrap_or(0)) {
            let pod = format!("{}-{index}", name(&workload));
            if index < wanted {
                ready += u64::from(run_pod(objects, &workload, &pod));
            } else {
                objects.remove(&keys::resolve(&beside(&workload, "pods", &pod)).0);
            }
        }
        let status = json!({ "replicas": wanted, "readyReplicas": ready, "availableReplicas": ready });
        objects.merge(&keys::of(&workload), &json!({ "status": status }));
    }
    scaled
}

/// Creates the pod `name` of a workload or Job, and starts it once its PVCs are bound. Returns whether it has started.
pub fn run_pod(objects: &mut Objects, owner: &Value, name: &str) -> bool {
    let key = beside(owner, "pods", name);
    if objects.find(&key).is_null() {
        if is_rejected(objects, owner, name) {
            return false;
        }
        create_pod(objects, owner, name);
    }
    let pod = objects.find(&key);
    if pod["status"]["phase"] != "Pending" {
        return true;
    }
    let mut claims = items(&pod["spec"]["volumes"])
        .iter()
        .filter_map(|volume| claim_of(pod, volume));
    let can_start = claims.all(|claim| objects.find(&claim)["status"]["phase"] == "Bound");
    if can_start {
        let status = pod_status(
            pod,
            "Running",
            &json!({ "running": { "startedAt": objects.time() } }),
        );
        objects.merge(&key, &json!({ "spec": { "nodeName": NODE }, "status": status }));
    }
    can_start
}

/// Whether the chart's admission policy `holdfast-restore-targets` rejects this pod of `owner`.
fn is_rejected(objects: &Objects, owner: &Value, pod_name: &str) -> bool {
    let pod = &owner["spec"]["template"];
    if pod["metadata"]["labels"][names::OP_LABEL].is_string() {
        return false;
    }

    let named = items(&pod["spec"]["volumes"])
        .iter()
        .filter_map(|volume| volume["persistentVolumeClaim"]["claimName"].as_str());
    let generated = items(&owner["spec"]["volumeClaimTemplates"])
        .iter()
        .map(|template| format!("{}-{pod_name}", name(template)));
    let claims: BTreeSet<_> = named.map(str::to_owned).chain(generated).collect();

    objects
        .of("restores")
        .filter(|restore| restore["metadata"]["namespace"] == owner["metadata"]["namespace"])
        .filter_map(guarded_pvc)
        .any(|pvc| claims.contains(pvc))
}

/// The PVC that no new pod may use because of this Restore.
fn guarded_pvc(restore: &Value) -> Option<&str> {
    let (spec, status) = (&restore["spec"], &restore["status"]);
    let has_begun = status["timing"]["startTime"].is_string()
        || restore["metadata"]["labels"][names::ROLLBACK].is_string();
    if !has_begun || matches!(status["phase"].as_str(), Some("Completed" | "Failed")) {
        return None;
    }

    if status["target"]["inPlace"] == true {
        spec["target"]["pvc"]["name"].as_str()
    } else if spec["selection"].is_null() && spec["dryRun"] != true {
        spec["target"]["pvcRef"]["name"].as_str()
    } else {
        None
    }
}

/// Creates a pending pod from the template of `owner`.
pub fn create_pod(objects: &mut Objects, owner: &Value, pod_name: &str) {
    let mut pod = owner["spec"]["template"].clone();
    pod["metadata"]["ownerReferences"] = owned_by(owner);
    if owner["kind"] == "Job" {
        pod["metadata"]["labels"]["batch.kubernetes.io/job-name"] = json!(name(owner));
        pod["metadata"]["labels"]["batch.kubernetes.io/controller-uid"] = owner["metadata"]["uid"].clone();
    }
    let unschedulable = json!({
        "type": "PodScheduled", "status": "False", "reason": "Unschedulable",
        "message": "pod has unbound immediate PersistentVolumeClaims",
    });
    pod["status"] = json!({ "phase": "Pending", "conditions": [unschedulable] });
    let mut volumes = items(&pod["spec"]["volumes"]).to_vec();
    for template in items(&owner["spec"]["volumeClaimTemplates"]) {
        let claim = format!("{}-{pod_name}", name(template));
        let key = beside(owner, "persistentvolumeclaims", &claim);
        if objects.find(&key).is_null() {
            let labels = &owner["spec"]["selector"]["matchLabels"];
            objects.merge(
                &key,
                &json!({ "metadata": { "labels": labels }, "spec": template["spec"] }),
            );
        }
        volumes.push(json!({ "name": name(template), "persistentVolumeClaim": { "claimName": claim } }));
    }
    pod["spec"]["volumes"] = json!(volumes);
    let key = beside(owner, "pods", pod_name);
    objects.merge(&key, &pod);
    let pod = objects.find(&key).clone();
    for volume in volumes.iter().filter(|volume| volume["ephemeral"].is_object()) {
        let mut claim = volume["ephemeral"]["volumeClaimTemplate"].clone();
        claim["metadata"]["ownerReferences"] = owned_by(&pod);
        objects.merge(&claim_of(&pod, volume).unwrap(), &claim);
    }
}

fn owned_by(owner: &Value) -> Value {
    json!([{
        "apiVersion": owner["apiVersion"], "kind": owner["kind"], "name": name(owner),
        "uid": owner["metadata"]["uid"], "controller": true,
    }])
}

/// The key of the PVC behind one of a pod's volumes.
pub fn claim_of(pod: &Value, volume: &Value) -> Option<String> {
    let claim = match volume.get("ephemeral") {
        Some(_) => &format!("{}-{}", name(pod), text(&volume["name"])),
        None => volume["persistentVolumeClaim"]["claimName"].as_str()?,
    };
    Some(beside(pod, "persistentvolumeclaims", claim))
}

/// The status of a scheduled pod whose containers are all in `state`.
pub fn pod_status(pod: &Value, phase: &str, state: &Value) -> Value {
    let is_ready = phase == "Running";
    let containers = items(&pod["spec"]["containers"]).iter();
    let containers =
        containers.map(|container| json!({ "name": container["name"], "ready": is_ready, "state": state }));
    json!({
        "phase": phase,
        "conditions": [{ "type": "Ready", "status": if is_ready { "True" } else { "False" } }],
        "containerStatuses": containers.collect::<Vec<_>>(),
    })
}
