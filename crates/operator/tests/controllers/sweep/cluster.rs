//! Simulates the Job controller, the kubelet, garbage collection and user actions.
//!
//! A pod starts after a delay and runs for two seconds, and its Job finishes a second later. A running pod
//! completes its work even if its Job is deleted. User actions are triggered by object state instead of time,
//! so a crash does not reorder them.

use super::invariants::Invariants;
use super::model::{Model, MoverExit, MoverFault};
use super::setup::{OP, at};
use crate::fake_api::objects::Objects;
use crate::fake_api::path::ApiPath;
use serde_json::{Value, json};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use tokio::time::Instant;

/// A user action and the condition that triggers it.
pub struct ScenarioStep {
    pub when: Box<dyn Fn(&Objects) -> bool + Send>,
    pub then: Box<dyn Fn(&mut Objects) + Send>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    New,
    Waiting,
    Running,
    Worked,
    Ended,
}

struct Run {
    job: String,
    body: Value,
    pod: String,
    stage: Stage,
    due: Instant,
    mover_fault: Option<MoverFault>,
    /// The Job is deleted or terminating, so its pod must be garbage collected.
    orphan: bool,
}

#[derive(Default)]
pub struct Cluster {
    pub model: Model,
    pub invariants: Invariants,
    pub steps: VecDeque<ScenarioStep>,
    runs: BTreeMap<String, Run>,
    /// The last processed resource version.
    seen: u64,
    /// Number of Snapshot status writes for which to inject a conflict.
    pub conflicts: usize,
    /// Container start delay.
    pub starts_after: Duration,
}

fn pods(job: &str) -> String {
    let api_path = ApiPath::parse(job).unwrap();
    format!("/api/v1/namespaces/{}/pods", api_path.namespace.unwrap())
}

fn second() -> Instant {
    Instant::now() + Duration::from_secs(1)
}

impl Cluster {
    /// Processes all changes and due timers. Returns the time of the next timer.
    pub fn act(&mut self, objects: &mut Objects, by_operator: bool) -> Option<Instant> {
        let mut by_operator = by_operator;
        loop {
            if objects.version != self.seen {
                self.seen = objects.version;
                self.invariants.check(objects, &self.model, by_operator);
                by_operator = false;
                while self.steps.front().is_some_and(|step| (step.when)(objects)) {
                    let step = self.steps.pop_front().unwrap();
                    (step.then)(objects);
                    self.invariants.check(objects, &self.model, false);
                }
                self.track_jobs(objects);
                continue;
            }
            let now = Instant::now();
            let due = self.runs.iter().find(|(_, run)| run.due <= now);
            let Some(uid) = due.map(|(uid, _)| uid.clone()) else {
                break;
            };
            if let Some(mut run) = self.runs.remove(&uid)
                && self.advance(objects, &uid, &mut run)
            {
                self.runs.insert(uid, run);
            }
        }
        self.runs.values().map(|run| run.due).min()
    }

    /// Tracks new Jobs and detects deleted ones.
    fn track_jobs(&mut self, objects: &Objects) {
        for (path, job) in &objects.by_path {
            let batch = ApiPath::parse(path).is_some_and(|p| p.plural == "jobs")
                && job["metadata"]["labels"][OP] == "snapshot-delete-batch";
            let uid = job["metadata"]["uid"].as_str().unwrap_or_default();
            if batch && !self.runs.contains_key(uid) && job["status"]["conditions"].is_null() {
                let run = Run {
                    job: path.clone(),
                    body: job.clone(),
                    pod: format!("{}/{uid}", pods(path)),
                    stage: Stage::New,
                    due: second(),
                    mover_fault: None,
                    orphan: false,
                };
                self.runs.insert(uid.to_owned(), run);
            }
        }
        for (uid, run) in &mut self.runs {
            let job = objects
                .by_path
                .get(&run.job)
                .filter(|j| j["metadata"]["uid"] == *uid);
            let deleted = job.is_none_or(|j| !j["metadata"]["deletionTimestamp"].is_null());
            if deleted && !run.orphan {
                run.orphan = true;
                // A running container gets its grace period. Other containers never start.
                if run.stage != Stage::Running {
                    run.due = second();
                }
            }
        }
    }

    /// Advances a Job by one stage. Returns false once it has been removed.
    fn advance(&mut self, objects: &mut Objects, uid: &str, run: &mut Run) -> bool {
        run.due = second();
        match (run.stage, run.orphan) {
            (Stage::Running, _) => {
                let exit = self.model.work(&run.body, run.mover_fault);
                end_pod(objects, run, &exit);
                run.stage = Stage::Worked;
                true
            }
            (Stage::New | Stage::Waiting | Stage::Worked | Stage::Ended, true) => {
                objects.remove(&run.pod);
                let job = objects.by_path.get(&run.job);
                if job.is_some_and(|j| j["metadata"]["uid"] == *uid) {
                    objects.remove(&run.job);
                }
                false
            }
            (Stage::New, false) => {
                run.mover_fault = self.model.begin();
                run.due = Instant::now() + self.starts_after;
                objects.put(&run.pod.clone(), pod(uid, run));
                objects.edit(&run.job, |job| job["status"]["active"] = json!(1));
                if run.mover_fault == Some(MoverFault::NeverStarts) {
                    run.due = Instant::now() + Duration::from_secs(3_600);
                }
                run.stage = Stage::Waiting;
                true
            }
            (Stage::Waiting, false) => {
                objects.edit(&run.pod, |pod| {
                    pod["status"] = json!({ "phase": "Running", "containerStatuses": [container(json!({ "running": {} }))] });
                });
                run.stage = Stage::Running;
                run.due = Instant::now() + Duration::from_secs(2);
                true
            }
            (Stage::Worked, false) => {
                let succeeded = objects.by_path[&run.pod]["status"]["phase"] == "Succeeded";
                let ended = if succeeded { "Complete" } else { "Failed" };
                objects.edit(&run.job, |job| {
                    job["status"] = json!({ "conditions": [{ "type": ended, "status": "True" }] });
                });
                run.stage = Stage::Ended;
                run.due = Instant::now() + Duration::from_secs(3_600);
                true
            }
            (Stage::Ended, false) => {
                run.due = Instant::now() + Duration::from_secs(3_600);
                true
            }
        }
    }

    /// Modifies a Snapshot just before the operator writes its status.
    pub fn inject_conflict(&mut self, objects: &mut Objects, path: &str) {
        if self.conflicts > 0
            && let Some(snapshot_path) = path.strip_suffix("/status").filter(|p| p.contains("/snapshots/"))
            && objects.by_path.contains_key(snapshot_path)
        {
            self.conflicts -= 1;
            let count = self.conflicts.to_string();
            objects.edit(snapshot_path, |s| {
                s["metadata"]["labels"]["meddled"] = json!(count)
            });
        }
    }
}

fn container(state: Value) -> Value {
    json!({ "name": "mover", "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": state })
}

fn pod(uid: &str, run: &Run) -> Value {
    let api_path = ApiPath::parse(&run.job).unwrap();
    let mut labels = run.body["spec"]["template"]["metadata"]["labels"].clone();
    labels["batch.kubernetes.io/job-name"] = run.body["metadata"]["name"].clone();
    labels["batch.kubernetes.io/controller-uid"] = json!(uid);
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {
            "name": uid, "namespace": api_path.namespace, "labels": labels, "creationTimestamp": at(0),
            "ownerReferences": [{ "apiVersion": "batch/v1", "kind": "Job", "name": run.body["metadata"]["name"], "uid": uid, "controller": true }],
        },
        "status": { "phase": "Pending", "containerStatuses": [container(json!({ "waiting": { "reason": "ContainerCreating" } }))] },
    })
}

fn end_pod(objects: &mut Objects, run: &Run, exit: &MoverExit) {
    let code = i32::from(!exit.succeeded);
    let state = json!({ "terminated": { "exitCode": code, "message": exit.message } });
    objects.edit(&run.pod, |pod| {
        pod["status"] = json!({
            "phase": if exit.succeeded { "Succeeded" } else { "Failed" },
            "containerStatuses": [container(state)],
        });
    });
}
