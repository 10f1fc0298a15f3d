//! Simulates the Job controller and the kubelet. A Job has one pod, which runs for a second and is never retried.

use crate::api::objects::Objects;
use crate::api::update::text;
use crate::controllers::{NODE, claim_of, create_pod, pod_status, run_pod};
use crate::keys::{self, beside, items, name};
use crate::mover::{Fault, Files, Mover, Op, Storage};
use holdfast_protocol::work::MoverJobSpec;
use holdfast_protocol::{JOB_SPEC_ANNOTATION, RESTORE_DIR, SOURCE_DIR};
use holdfast_runtime::results::Results;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use std::collections::BTreeMap;

const RUN_TIME: SignedDuration = SignedDuration::from_secs(1);

/// How the container of a pod has ended.
#[derive(Default)]
pub struct Exit {
    pub succeeded: bool,
    /// The termination message.
    pub message: String,
}

type PodRunner = Box<dyn Fn(&Value) -> Exit + Send>;

/// What Jobs read and write outside the API server.
#[derive(Default)]
pub struct Jobs {
    pub storage: Storage,
    /// The contents of each PersistentVolume, by name.
    pub volumes: BTreeMap<String, Files>,
    /// Each applies to an operation in one namespace or in all. The last match wins.
    pub faults: Vec<(Option<String>, Op, Fault)>,
    /// Where the running operator receives listings.
    pub results: Option<Results>,
    /// See [`crate::Cluster::take_steps`].
    pub steps: Vec<String>,
    /// See [`crate::Cluster::run_pods_with`].
    pub runner: Option<PodRunner>,
    /// When the pod of each Job started, by the Job's UID.
    started: BTreeMap<String, Timestamp>,
}

impl Jobs {
    /// Advances all Jobs, and returns when the next one ends or expires.
    pub fn run(&mut self, objects: &mut Objects) -> Option<Timestamp> {
        let now = objects.clock.now();
        let expired = objects
            .of("jobs")
            .filter(|job| expiry(job).is_some_and(|at| at <= now));
        for key in expired.map(keys::of).collect::<Vec<_>>() {
            objects.delete_key(&key);
        }
        let unfinished = objects.of("jobs").filter(|job| {
            matches!(
                job["status"]["conditions"][0]["type"].as_str(),
                None | Some("Suspended")
            )
        });
        let unfinished: Vec<_> = unfinished.cloned().collect();
        let next_end = unfinished
            .iter()
            .filter_map(|job| self.advance(objects, job, now))
            .min();
        objects.of("jobs").filter_map(expiry).chain(next_end).min()
    }

    fn advance(&mut self, objects: &mut Objects, job: &Value, now: Timestamp) -> Option<Timestamp> {
        let pod_name = format!("{}-0", name(job));
        let pod_key = beside(job, "pods", &pod_name);
        if job["spec"]["suspend"] == true {
            objects.remove(&keys::resolve(&pod_key).0);
            let conditions = json!([{ "type": "Suspended", "status": "True" }]);
            objects.merge(
                &keys::of(job),
                &json!({ "status": { "active": null, "ready": 0, "conditions": conditions } }),
            );
            return None;
        }
        if job["spec"]["parallelism"] == 0 {
            return None;
        }

        let spec = job["spec"]["template"]["metadata"]["annotations"][JOB_SPEC_ANNOTATION].as_str();
        let spec = spec.map(|text| MoverJobSpec::parse(text).unwrap());
        let op = spec.as_ref().map_or(Op::Test, |spec| Op::of(&spec.operation));
        let namespace = text(&job["metadata"]["namespace"]);
        let applies = |(only, of, _): &&(Option<String>, Op, Fault)| {
            *of == op && only.iter().all(|only| only == namespace)
        };
        let fault = self.faults.iter().rfind(applies).map(|(_, _, fault)| fault);
        if let Some(Fault::FailMount(cause)) = fault {
            fail_mount(objects, job, &pod_name, cause);
            return None;
        }
        if let Some(Fault::RequireLabel(label)) = fault
            && job["spec"]["template"]["metadata"]["labels"][*label].is_null()
        {
            reject_pod(objects, job, &pod_name, label);
            return None;
        }

        let is_running = run_pod(objects, job, &pod_name);
        let status = json!({
            "active": 1, "ready": u8::from(is_running), "conditions": null,
            "startTime": job["metadata"]["creationTimestamp"],
        });
        objects.merge(&keys::of(job), &json!({ "status": status }));
        if !is_running {
            return None;
        }
        let pod = objects.find(&pod_key).clone();
        let started = *self
            .started
            .entry(job["metadata"]["uid"].to_string())
            .or_insert_with(|| {
                if [Op::Check, Op::Backup, Op::Restore].contains(&op) {
                    self.steps.push(format!("{op:?}").to_lowercase());
                }
                now
            });
        if now < started + RUN_TIME {
            return Some(started + RUN_TIME);
        }
        if op == Op::Serve || matches!(fault, Some(Fault::Stall)) {
            return None;
        }
        if let Some(run) = &self.runner {
            let exit = run(&pod);
            finish(objects, job, &pod, exit.succeeded, &exit.message);
            return None;
        }
        let Some(spec) = spec else {
            let succeeds = matches!(fault, None | Some(Fault::RequireLabel(_)));
            finish(objects, job, &pod, succeeds, "");
            return None;
        };
        let mover = Mover {
            spec: &spec,
            namespace,
            files: self
                .volumes
                .entry(data_volume(objects, &pod).unwrap_or_default())
                .or_default(),
            results: self.results.as_ref(),
            fault,
            started,
            now,
        };
        let outcome = mover.run(&mut self.storage);
        finish(objects, job, &pod, outcome.error.is_none(), &outcome.encode());
        None
    }
}

/// Gives the Job a pod that stays pending, and the event that says why.
fn fail_mount(objects: &mut Objects, job: &Value, pod_name: &str, cause: &str) {
    let pod_key = beside(job, "pods", pod_name);
    if !objects.find(&pod_key).is_null() {
        return;
    }

    create_pod(objects, job, pod_name);
    let pod = objects.find(&pod_key).clone();
    let status = pod_status(
        &pod,
        "Pending",
        &json!({ "waiting": { "reason": "ContainerCreating" } }),
    );
    objects.merge(
        &pod_key,
        &json!({ "spec": { "nodeName": NODE }, "status": status }),
    );
    objects.merge(&keys::of(job), &json!({ "status": { "active": 1 } }));

    let volume = data_volume(objects, &pod).unwrap_or_default();
    let event = json!({
        "involvedObject": { "uid": pod["metadata"]["uid"] },
        "reason": "FailedMount",
        "message": format!("MountVolume.SetUp failed for volume \"{volume}\" : {cause}"),
    });
    objects.merge(&beside(job, "events", pod_name), &event);
}

/// Reports, as the Job controller does, that an admission rule has rejected a pod without `label`.
fn reject_pod(objects: &mut Objects, job: &Value, pod_name: &str, label: &str) {
    let event = json!({
        "involvedObject": { "uid": job["metadata"]["uid"] },
        "type": "Warning",
        "reason": "FailedCreate",
        "message": format!(
            "Error creating: pods \"{pod_name}\" is forbidden: ValidatingAdmissionPolicy 'labels' with binding 'labels' \
             denied request: the label {label} is required"
        ),
    });
    objects.merge(&beside(job, "events", pod_name), &event);
}

/// When a finished Job is deleted.
fn expiry(job: &Value) -> Option<Timestamp> {
    let ttl = SignedDuration::from_secs(job["spec"]["ttlSecondsAfterFinished"].as_i64()?);
    let end: Timestamp = job["status"]["conditions"][0]["lastTransitionTime"]
        .as_str()?
        .parse()
        .ok()?;
    Some(end + ttl)
}

/// The PersistentVolume that a mover backs up or restores.
fn data_volume(objects: &Objects, pod: &Value) -> Option<String> {
    let container = &pod["spec"]["containers"][0];
    let is_data = |mount: &&Value| {
        [SOURCE_DIR, RESTORE_DIR]
            .iter()
            .any(|path| text(&mount["mountPath"]).starts_with(path))
    };
    let mount = container["volumeDevices"]
        .get(0)
        .or(items(&container["volumeMounts"]).iter().find(is_data))?;
    let volume = items(&pod["spec"]["volumes"])
        .iter()
        .find(|volume| volume["name"] == mount["name"])?;
    Some(text(&objects.find(&claim_of(pod, volume)?)["spec"]["volumeName"]).to_owned())
}

fn finish(objects: &mut Objects, job: &Value, pod: &Value, succeeded: bool, message: &str) {
    let now = objects.time();
    let (phase, condition, reason) = match succeeded {
        true => ("Succeeded", "Complete", "CompletionsReached"),
        false => ("Failed", "Failed", "BackoffLimitExceeded"),
    };
    let started = &pod["status"]["containerStatuses"][0]["state"]["running"]["startedAt"];
    let exit = json!({ "exitCode": u8::from(!succeeded), "message": message, "startedAt": started, "finishedAt": now });
    let status = pod_status(pod, phase, &json!({ "terminated": exit }));
    objects.merge(&keys::of(pod), &json!({ "status": status }));
    let status = json!({
        "active": null, "ready": 0, phase.to_lowercase(): 1, "completionTime": succeeded.then_some(&now),
        "conditions": [{ "type": condition, "status": "True", "reason": reason, "lastTransitionTime": now }],
    });
    objects.merge(&keys::of(job), &json!({ "status": status }));
}
