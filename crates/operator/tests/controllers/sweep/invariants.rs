//! Safety invariants, checked after every request from stored objects and independently of the code under
//! test.
//!
//! 1. A Job is created only for Snapshots whose data may be deleted at that time.
//! 2. A Snapshot that was held is submitted only after an acknowledgement, or with threshold 0.
//! 3. A physical repository never has two active batches, counting both Jobs and pods.
//! 4. A finalizer is removed only if a mover confirmed the deletion, a rule retains the data, or it is in the bin.
//! 5. With a recovery window, a Job is created only for approved deletions and for entries that have expired.
//! 6. With a recovery window, an object records every stored snapshot, and no live Snapshot lacks its data.

use super::model::Model;
use super::setup::{
    ALLOW, FINALIZER, GROUP, KEPT_SNAPSHOT_IDS, MEMBERS, OP, ORIGIN, PRUNED_AT, PRUNED_BY, SKIP, UNDELETE,
    UNIQUE_ID, is_true, repository_path, schedule_path,
};
use crate::fake_api::objects::Objects;
use crate::fake_api::path::ApiPath;
use jiff::{SignedDuration, Timestamp};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub struct Invariants {
    pub violations: Vec<String>,
    held: BTreeSet<String>,
    /// Repository unique ID by UID of each Job already checked.
    jobs: BTreeMap<String, String>,
    /// Snapshots as of the previous check.
    snapshots: BTreeMap<String, Value>,
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn time(value: &Value) -> Option<Timestamp> {
    value.as_str()?.parse().ok()
}

fn of<'a>(objects: &'a Objects, plural: &'a str) -> impl Iterator<Item = (&'a String, &'a Value)> {
    objects
        .by_path
        .iter()
        .filter(move |(path, _)| ApiPath::parse(path).is_some_and(|p| p.plural == plural))
}

fn deleting(object: &Value) -> bool {
    !object["metadata"]["deletionTimestamp"].is_null()
}

fn id(snapshot: &Value) -> &str {
    text(&snapshot["status"]["snapshot"]["kopiaSnapshotID"])
}

fn repository<'a>(objects: &'a Objects, snapshot: &Value) -> Option<&'a Value> {
    let name = text(&snapshot["status"]["resolved"]["repository"]["name"]);
    // Fall back to the policy's repository.
    let name = if name.is_empty() { "nas" } else { name };
    objects.by_path.get(&repository_path(name))
}

fn annotated<'a>(object: &'a Value, key: &str) -> &'a Value {
    &object["metadata"]["annotations"][key]
}

fn is_discovered(snapshot: &Value) -> bool {
    snapshot["metadata"]["labels"][ORIGIN] == "discovered" && snapshot["status"]["origin"] == "discovered"
}

fn keeps_by_policy(snapshot: &Value) -> bool {
    ["Retain", "Orphan"].contains(&text(&snapshot["spec"]["deletionPolicy"])) || is_discovered(snapshot)
}

/// Returns whether the object's namespace is terminating.
fn torn_down(objects: &Objects, snapshot: &Value) -> bool {
    let namespace = text(&snapshot["metadata"]["namespace"]);
    let found = objects.by_path.get(&format!("/api/v1/namespaces/{namespace}"));
    found.is_some_and(deleting)
}

fn orphaned_by_teardown(objects: &Objects, snapshot: &Value) -> bool {
    torn_down(objects, snapshot)
        && repository(objects, snapshot).is_none_or(|r| r["spec"]["onNamespaceDelete"] != "Delete")
}

/// Returns whether the namespace of the delete Job is terminating.
fn job_namespace_terminating(objects: &Objects, snapshot: &Value) -> bool {
    repository(objects, snapshot).is_some_and(|r| torn_down(objects, r))
}

fn is_fresh_prune(snapshot: &Value) -> bool {
    let is_prune = ["retention", "failed-history"].contains(&text(annotated(snapshot, PRUNED_BY)));
    let (Some(pruned), Some(deleted)) = (
        time(annotated(snapshot, PRUNED_AT)),
        time(&snapshot["metadata"]["deletionTimestamp"]),
    ) else {
        return false;
    };
    is_prune && deleted.duration_since(pruned).abs() <= SignedDuration::from_secs(60)
}

fn kept_by_cascade(objects: &Objects, snapshot: &Value) -> bool {
    let owner = &snapshot["metadata"]["ownerReferences"][0];
    if owner.is_null() || snapshot["spec"]["onScheduleDelete"] == "Delete" || torn_down(objects, snapshot) {
        return false;
    }
    let schedule = objects.by_path.get(&schedule_path(text(&owner["name"])));
    !schedule.is_some_and(|s| s["metadata"]["uid"] == owner["uid"] && !deleting(s))
}

fn shared_with_live(objects: &Objects, snapshot: &Value) -> bool {
    of(objects, "snapshots").any(|(_, other)| {
        other["metadata"]["uid"] != snapshot["metadata"]["uid"]
            && !deleting(other)
            && !is_discovered(other)
            && id(other) == id(snapshot)
    })
}

/// Returns the reason the data must be retained, regardless of the breaker.
fn kept(objects: &Objects, snapshot: &Value) -> Option<&'static str> {
    let crd = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/snapshots.kopiur.home-operations.com";
    let fresh = is_fresh_prune(snapshot);
    let reasons = [
        (!annotated(snapshot, SKIP).is_null(), "skip"),
        (
            objects.by_path.get(crd).is_some_and(deleting),
            "CRD is terminating",
        ),
        (id(snapshot).is_empty(), "no id"),
        (orphaned_by_teardown(objects, snapshot), "teardown"),
        (
            job_namespace_terminating(objects, snapshot),
            "Job namespace is terminating",
        ),
        (!fresh && kept_by_cascade(objects, snapshot), "cascade"),
        (keeps_by_policy(snapshot), "policy"),
        (
            fresh && annotated(snapshot, KEPT_SNAPSHOT_IDS).is_null(),
            "prune without kept snapshots",
        ),
        (shared_with_live(objects, snapshot), "shared"),
        (repository(objects, snapshot).is_none(), "no repository"),
    ];
    reasons.iter().find(|(is, _)| *is).map(|(_, why)| *why)
}

fn is_covered(objects: &Objects, snapshot: &Value) -> bool {
    let Some(repository) = repository(objects, snapshot) else {
        return false;
    };
    let record = &repository["status"]["deletionProtection"]["acknowledgement"];
    let effective = time(&record["maxDeletionTimestamp"]);
    *annotated(repository, ALLOW) == record["value"]
        && effective.is_some_and(|e| time(&snapshot["metadata"]["deletionTimestamp"]).is_some_and(|d| d <= e))
}

fn has_bin(objects: &Objects) -> bool {
    of(objects, "repositories").any(|(_, r)| !r["spec"]["deletionProtection"]["recoveryWindow"].is_null())
}

fn is_binned(objects: &Objects, id: &str) -> bool {
    of(objects, "deletedsnapshots").any(|(_, entry)| entry["spec"]["snapshot"]["id"] == id)
}

/// Checks that a bin entry in a new delete Job has expired, is neither held nor undeleted, and has no Snapshot.
fn check_entry(objects: &Objects, entry: &Value) -> Result<(), String> {
    let recorded = of(objects, "snapshots").any(|(_, s)| entry["spec"]["snapshot"]["id"] == id(s));
    let undeleted = !annotated(entry, UNDELETE).is_null() || entry["spec"]["snapshot"]["undelete"] == true;
    let obstacles = [
        (
            time(&entry["spec"]["expiresAt"]).is_some_and(|expiry| expiry > objects.clock.now()),
            "it has not expired",
        ),
        (!entry["status"]["hold"].is_null(), "it is held"),
        (undeleted, "it was undeleted"),
        (recorded, "a Snapshot records its data"),
    ];
    let found = obstacles.iter().find(|(is, _)| *is);
    found.map_or(Ok(()), |(_, why)| Err((*why).to_owned()))
}

impl Invariants {
    /// Returns the lowest nonzero threshold among the objects for a repository.
    fn threshold(objects: &Objects, unique_id: &str) -> Option<u64> {
        of(objects, "repositories")
            .filter(|(_, r)| r["status"]["uniqueId"] == unique_id)
            .map(|(_, r)| {
                r["spec"]["deletionProtection"]["threshold"]
                    .as_u64()
                    .unwrap_or(10)
            })
            .filter(|threshold| *threshold > 0)
            .min()
    }

    fn report(&mut self, what: String) {
        self.violations.push(what);
    }

    /// Checks all invariants. Call this after every change.
    pub fn check(&mut self, objects: &Objects, model: &Model, by_operator: bool) {
        for (_, snapshot) in of(objects, "snapshots") {
            if is_true(snapshot, "DeletionHeld") {
                self.held.insert(text(&snapshot["metadata"]["uid"]).to_owned());
            }
        }
        self.new_jobs(objects);
        self.one_live_batch(objects);
        if has_bin(objects) {
            self.objects_match_data(objects, model);
        }
        let now: BTreeMap<String, Value> = of(objects, "snapshots")
            .map(|(path, object)| (path.clone(), object.clone()))
            .collect();
        let before = std::mem::replace(&mut self.snapshots, now);
        for (path, snapshot) in before {
            let has_finalizer = |s: &Value| {
                s["metadata"]["finalizers"]
                    .as_array()
                    .is_some_and(|l| l.contains(&FINALIZER.into()))
            };
            let released = has_finalizer(&snapshot) && !self.snapshots.get(&path).is_some_and(has_finalizer);
            if released && by_operator {
                self.released(objects, model, &path, &snapshot);
            }
        }
    }

    fn objects_match_data(&mut self, objects: &Objects, model: &Model) {
        for stored in model.stores.values().flatten() {
            if !is_binned(objects, stored) && !of(objects, "snapshots").any(|(_, s)| id(s) == stored) {
                self.report(format!("no object records {stored}"));
            }
        }
        for (path, snapshot) in of(objects, "snapshots") {
            if !deleting(snapshot) && !id(snapshot).is_empty() && !model.has(id(snapshot)) {
                self.report(format!("{path} has no data"));
            }
        }
    }

    fn released(&mut self, objects: &Objects, model: &Model, path: &str, snapshot: &Value) {
        let id = id(snapshot);
        let kept = kept(objects, snapshot);
        let uid = text(&snapshot["metadata"]["uid"]);
        let in_flight = of(objects, "jobs").any(|(_, job)| {
            let running = job["status"]["active"].as_i64().is_some_and(|pods| pods > 0);
            running && text(annotated(job, MEMBERS)).split(',').any(|m| m == uid)
        });
        if in_flight {
            self.report(format!("{path} was released while a Job deletes its data"));
        }
        if model.has(id) && kept.is_none() && !is_binned(objects, id) {
            self.report(format!(
                "{path} was released although its data exists and no rule retains it"
            ));
        }
        if !model.has(id) && !model.confirmed.contains(id) && kept.is_none() {
            self.report(format!("{path} was released before its deletion was confirmed"));
        }
    }

    fn one_live_batch(&mut self, objects: &Objects) {
        let mut live: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for (_, job) in
            of(objects, "jobs").filter(|(_, j)| j["metadata"]["labels"][OP] == "snapshot-delete-batch")
        {
            if !is_true(job, "Complete") && !is_true(job, "Failed") {
                let queue = text(annotated(job, UNIQUE_ID));
                live.entry(queue)
                    .or_default()
                    .insert(text(&job["metadata"]["uid"]));
            }
        }
        for (_, pod) in of(objects, "pods") {
            let job = text(&pod["metadata"]["labels"]["batch.kubernetes.io/controller-uid"]);
            let ended = ["Succeeded", "Failed"].contains(&text(&pod["status"]["phase"]));
            if let (false, Some(queue)) = (ended, self.jobs.get(job)) {
                live.entry(queue).or_default().insert(job);
            }
        }
        for (queue, jobs) in live {
            if jobs.len() > 1 {
                self.violations
                    .push(format!("multiple active batches for {queue}: {jobs:?}"));
            }
        }
    }

    fn new_jobs(&mut self, objects: &Objects) {
        for (path, job) in
            of(objects, "jobs").filter(|(_, j)| j["metadata"]["labels"][OP] == "snapshot-delete-batch")
        {
            let uid = text(&job["metadata"]["uid"]).to_owned();
            if self.jobs.contains_key(&uid) {
                continue;
            }
            let queue = text(annotated(job, UNIQUE_ID)).to_owned();
            self.jobs.insert(uid, queue.clone());
            let members: Vec<&str> = text(annotated(job, MEMBERS)).split(',').collect();
            for member in &members {
                if let Err(why) = self.check_member(objects, &queue, member) {
                    self.report(format!("{path} was created with {member}: {why}"));
                }
            }
        }
    }

    /// Checks invariants 1 and 2 at Job creation (`docs/design.md#invariants`).
    fn check_member(&self, objects: &Objects, queue: &str, uid: &str) -> Result<(), String> {
        if let Some((_, entry)) = of(objects, "deletedsnapshots").find(|(_, e)| e["metadata"]["uid"] == uid) {
            return check_entry(objects, entry);
        }
        let found = of(objects, "snapshots").find(|(_, s)| s["metadata"]["uid"] == uid);
        let (_, snapshot) = found.ok_or("Snapshot not found")?;
        if !deleting(snapshot) {
            return Err("it is not being deleted".to_owned());
        }
        if let Some(why) = kept(objects, snapshot) {
            return Err(format!("its data must be retained: {why}"));
        }
        if has_bin(objects) && !is_covered(objects, snapshot) {
            return Err("it did not pass through the bin".to_owned());
        }
        let Some(threshold) = Self::threshold(objects, queue) else {
            return Ok(());
        };
        if is_covered(objects, snapshot) {
            return Ok(());
        }
        if self.held.contains(uid) {
            return Err("it was held, and no acknowledgement covers it".to_owned());
        }
        if is_fresh_prune(snapshot) {
            return Ok(());
        }
        let wave = of(objects, "snapshots")
            .filter(|(path, s)| path.starts_with(GROUP) && deleting(s) && !is_fresh_prune(s))
            .filter(|(_, s)| kept(objects, s).is_none() && !is_covered(objects, s))
            .filter(|(_, s)| repository(objects, s).is_some_and(|r| r["status"]["uniqueId"] == queue))
            .count();
        if u64::try_from(wave).unwrap_or(u64::MAX) >= threshold {
            return Err(format!("a wave of {wave} at a threshold of {threshold}"));
        }
        Ok(())
    }
}
