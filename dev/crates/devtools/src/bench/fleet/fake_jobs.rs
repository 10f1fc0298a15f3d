//! Completes Jobs in place of the Job controller and the kubelet, so that hundreds of backups measure the operator
//! rather than container starts. The controller manager must be paused.

use anyhow::{Context, Result};
use holdfast_api::names;
use holdfast_e2e::Lab;
use holdfast_protocol::outcome::{OperationResult, Outcome, TakenSnapshot};
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Patch, PatchParams};
use kube::{Resource as _, ResourceExt as _};
use serde_json::json;

/// Gives the Job a pod that reports a successful backup, and marks the Job as complete.
pub async fn complete(lab: &Lab, job: &Job) -> Result<()> {
    let namespace = job.namespace().unwrap_or_default();
    let name = job.name_any();
    let now = Timestamp::now();
    let mut pod = serde_json::to_value(&job.spec.as_ref().context("the Job has no spec")?.template)?;
    pod["metadata"]["name"] = json!(name);
    pod["metadata"]["ownerReferences"] = json!([job.controller_owner_ref(&())]);
    pod["spec"]["schedulerName"] = json!("none");
    let pods = lab.api::<Pod>(&namespace);
    pods.create(&Default::default(), &serde_json::from_value(pod)?)
        .await?;

    let status = json!({ "status": { "phase": "Succeeded", "containerStatuses": [{
        "name": "mover",
        "state": { "terminated": { "exitCode": 0, "message": outcome(job, now).encode() } },
    }] } });
    pods.patch_status(&name, &PatchParams::default(), &Patch::Merge(status))
        .await?;

    let conditions = ["SuccessCriteriaMet", "Complete"]
        .map(|kind| json!({ "type": kind, "status": "True", "lastTransitionTime": now }));
    let status = json!({ "status": {
        "startTime": job.creation_timestamp(), "completionTime": now, "succeeded": 1, "conditions": conditions,
    } });
    lab.api::<Job>(&namespace)
        .patch_status(&name, &PatchParams::default(), &Patch::Merge(status))
        .await?;
    Ok(())
}

fn outcome(job: &Job, now: Timestamp) -> Outcome {
    let uid = job
        .labels()
        .get(names::OWNER_UID_LABEL)
        .cloned()
        .unwrap_or_default();
    let taken = TakenSnapshot {
        snapshot_id: uid.replace('-', "").repeat(2),
        uid,
        start_time: now,
        end_time: now,
        size_bytes: 1 << 20,
        bytes_new: Some(1 << 10),
        first_of_source: false,
        files_new: 1,
        files_modified: 0,
        files_unchanged: 5,
        files_failed: 0,
        omitted: None,
    };
    Outcome {
        version: holdfast_protocol::VERSION,
        unique_id: job.annotations().get(names::BACKUP_REPOSITORY_ID).cloned(),
        error: None,
        result: OperationResult::BackedUp {
            taken: 1,
            first: Some(taken),
            vanished: Vec::new(),
        },
    }
}
