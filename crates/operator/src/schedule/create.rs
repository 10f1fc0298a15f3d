//! Creates the Snapshot object for one scheduled run.
//!
//! The name is derived from the scheduled time, so a retry finds the existing object instead of creating a
//! duplicate.

use super::act;
use super::observe::ObservedSchedule;
use crate::cache::keys::ObjectKey;
use crate::context::{Context, Error};
use crate::jobs::short_hash;
use crate::targets::Target;
use holdfast_api::shared::{Origin, PolicyRef};
use holdfast_api::snapshot::{Snapshot, SnapshotPhase, SnapshotSpec};
use holdfast_api::{SnapshotSchedule, names};
use holdfast_core::jobs::job_name as label_value;
use holdfast_runtime::read;
use holdfast_runtime::write::WriteError;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::{Resource, ResourceExt};
use serde_json::json;
use std::collections::BTreeMap;

/// Creates the Snapshot and writes its initial status, skipping any step that is already done.
pub async fn snapshot(
    ctx: &Context,
    key: &ObjectKey,
    observed: &ObservedSchedule,
    target: &Target,
    name: &str,
    slot: Timestamp,
) -> Result<(), Error> {
    let schedule = &observed.schedule;
    let policy = &target.policy;
    let uid = schedule.metadata.uid.clone().unwrap_or_default();
    let policy_name = policy.metadata.name.clone().unwrap_or_default();
    let spec = SnapshotSpec {
        policy_ref: Some(PolicyRef {
            name: policy_name.clone(),
            namespace: None,
        }),
        deletion_policy: Some(policy.spec.default_deletion_policy),
        on_schedule_delete: Some(act::cascade(schedule)),
        pvc: target.pvc.clone(),
        repository: target.repository.clone(),
        ..SnapshotSpec::default()
    };

    let run = format!(
        "{}-{}",
        slot.as_second(),
        short_hash(&format!("{uid}/{policy_name}"))
    );
    let mut snapshot = Snapshot::new(name, spec);
    snapshot.metadata.namespace = Some(key.namespace.clone());
    snapshot.metadata.finalizers = Some(vec![names::FINALIZER.to_owned()]);
    snapshot.metadata.labels = Some(BTreeMap::from([
        (
            names::ORIGIN_LABEL.to_owned(),
            Origin::Scheduled.as_str().to_owned(),
        ),
        (names::SCHEDULE_LABEL.to_owned(), label_value(&key.name)),
        (names::CONFIG_LABEL.to_owned(), label_value(&policy_name)),
        (names::RUN_LABEL.to_owned(), run),
        (names::MANAGED_BY_LABEL.to_owned(), names::MANAGED_BY.to_owned()),
    ]));
    snapshot.metadata.owner_references = Some(vec![OwnerReference {
        api_version: names::API_VERSION.to_owned(),
        kind: SnapshotSchedule::kind(&()).into_owned(),
        name: key.name.clone(),
        uid: uid.clone(),
        controller: Some(true),
        block_owner_deletion: Some(false),
    }]);

    let api = ctx.api(&key.namespace);
    let created = match ctx.writer.create(&api, &snapshot).await {
        Ok(created) => created,
        Err(WriteError::Conflict) => read::find(&api, name).await?.ok_or(Error::Conflict)?,
        Err(error) => return Err(error.into()),
    };

    let owned = created.owner_references().iter().any(|o| o.uid == uid);
    let has_status = created.status.as_ref().is_some_and(|s| s.phase.is_some());
    if !owned || has_status || created.metadata.deletion_timestamp.is_some() {
        return Ok(());
    }
    let status = json!({ "origin": Origin::Scheduled, "phase": SnapshotPhase::Pending });
    ctx.writer.update_status(&created, status).await?;
    Ok(())
}
