//! Deserializes watched objects for the quota cache, reading only the fields that quota decisions need.
//!
//! Unknown fields are ignored. An object that fails to deserialize becomes [`super::Observed::Unreadable`]
//! and is never mistaken for a deleted object.

use super::Observed;
use super::views::{
    BackupView, ClassView, DriverView, JobName, JobView, NamespaceView, QuotaView, RequestView, StrategyRef,
    StrategyView, UploadView, phase,
};
use holdfast_api::backups::{BackupClass, BackupJobStatus, NameRef, TypedRef};
use holdfast_api::{Backup, BackupJob, names};
use holdfast_quota_core::StrategyKind;
use holdfast_quota_core::admission::Quota;
use holdfast_quota_core::driver::RunState;
use holdfast_quota_core::record::Application;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Namespace, ResourceQuota, ScopeSelector};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::core::{Object, PartialObjectMeta};
use kube::{Resource, ResourceExt};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The kind of the Velero object that owns a DataUpload.
const VELERO_BACKUP_KIND: &str = "Backup";

/// A Backup on the wire.
#[derive(Debug, Clone, Resource, Serialize, Deserialize)]
#[resource(inherit = Backup)]
pub struct WireBackup {
    metadata: ObjectMeta,
    #[serde(default)]
    spec: WireBackupSpec,
    #[serde(default)]
    status: Option<WireBackupStatus>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct WireBackupSpec {
    application_ref: TypedRef,
    strategy_ref: TypedRef,
    driver_metadata: BTreeMap<String, String>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct WireBackupStatus {
    artifact: Option<WireArtifact>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct WireArtifact {
    uri: Option<String>,
    size_bytes: Option<i64>,
}

fn created(meta: &ObjectMeta) -> Option<Timestamp> {
    meta.creation_timestamp.as_ref().map(|time| time.0)
}

fn shared(text: Option<String>) -> Arc<str> {
    text.unwrap_or_default().into()
}

fn application(reference: TypedRef) -> Arc<Application> {
    Arc::new(Application::from(&reference))
}

/// Converts a `strategyRef`.
#[must_use]
pub fn strategy(reference: &TypedRef) -> StrategyRef {
    StrategyRef {
        kind: StrategyKind {
            group: reference.api_group.clone().unwrap_or_default(),
            kind: reference.kind.clone(),
        },
        name: reference.name.clone(),
    }
}

/// Converts a Backup to its cached form.
#[must_use]
pub fn backup(wire: WireBackup) -> Observed {
    let artifact = wire.status.and_then(|status| status.artifact).unwrap_or_default();
    let created_at = created(&wire.metadata).unwrap_or(Timestamp::UNIX_EPOCH);

    Observed::Backup(Box::new(BackupView {
        uid: shared(wire.metadata.uid),
        namespace: shared(wire.metadata.namespace),
        name: wire.metadata.name.unwrap_or_default().into(),
        created_at,
        application: application(wire.spec.application_ref),
        strategy: Arc::new(strategy(&wire.spec.strategy_ref)),
        uri: artifact.uri.filter(|uri| !uri.is_empty()).map(Into::into),
        location_metadata: BackupView::location_metadata(&wire.spec.driver_metadata),
        size_bytes: artifact.size_bytes,
    }))
}

/// A BackupJob on the wire.
#[derive(Debug, Clone, Resource, Serialize, Deserialize)]
#[resource(inherit = BackupJob)]
pub struct WireJob {
    metadata: ObjectMeta,
    #[serde(default)]
    spec: WireJobSpec,
    #[serde(default)]
    status: Option<BackupJobStatus>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct WireJobSpec {
    plan_ref: Option<NameRef>,
    application_ref: TypedRef,
    backup_class_name: String,
}

/// Converts a BackupJob to its cached form.
#[must_use]
pub fn job(wire: WireJob) -> Observed {
    let status = wire.status.unwrap_or_default();

    Observed::Job(Box::new(JobView {
        created_at: created(&wire.metadata),
        uid: shared(wire.metadata.uid),
        namespace: shared(wire.metadata.namespace),
        name: wire.metadata.name.unwrap_or_default().into(),
        application: application(wire.spec.application_ref),
        class: wire.spec.backup_class_name.into(),
        plan: name_of(wire.spec.plan_ref),
        phase: phase(status.phase),
        started_at: status.started_at,
        backup: name_of(status.backup_ref),
    }))
}

/// The name in a reference. An empty name counts as no reference.
fn name_of(reference: Option<NameRef>) -> Option<Box<str>> {
    let name = reference?.name;
    (!name.is_empty()).then(|| name.into())
}

/// Converts a BackupClass to its cached form.
#[must_use]
pub fn class(mut class: BackupClass) -> Observed {
    for entry in &mut class.spec.strategies {
        entry.parameters.clear();
    }

    Observed::Class(Box::new(ClassView {
        name: class.metadata.name.unwrap_or_default(),
        spec: class.spec,
    }))
}

/// A ResourceQuota on the wire.
#[derive(Debug, Clone, Resource, Serialize, Deserialize)]
#[resource(inherit = ResourceQuota)]
pub struct WireQuota {
    metadata: ObjectMeta,
    #[serde(default)]
    spec: WireQuotaSpec,
    #[serde(default)]
    status: WireQuotaStatus,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct WireQuotaSpec {
    hard: BTreeMap<String, Quantity>,
    scopes: Vec<String>,
    scope_selector: Option<ScopeSelector>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct WireQuotaStatus {
    used: BTreeMap<String, Quantity>,
}

fn backup_keys(amounts: BTreeMap<String, Quantity>) -> BTreeMap<String, String> {
    amounts
        .into_iter()
        .filter(|(key, _)| key.contains(names::BACKUPS_GROUP))
        .map(|(key, Quantity(amount))| (key, amount))
        .collect()
}

/// Converts a ResourceQuota to its cached form, keeping only backup-related keys.
#[must_use]
pub fn quota(wire: WireQuota) -> Observed {
    let breakdown = wire.annotations().get(names::BREAKDOWN).cloned();

    Observed::Quota(Box::new(QuotaView {
        namespace: wire.metadata.namespace.unwrap_or_default(),
        uid: wire.metadata.uid.unwrap_or_default(),
        resource_version: wire.metadata.resource_version.unwrap_or_default(),
        quota: Quota {
            breakdown,
            name: wire.metadata.name.unwrap_or_default(),
            scoped: !wire.spec.scopes.is_empty() || wire.spec.scope_selector.is_some(),
            hard: backup_keys(wire.spec.hard),
            used: backup_keys(wire.status.used),
        },
    }))
}

/// Converts a Namespace to its cached form.
#[must_use]
pub fn namespace(wire: PartialObjectMeta<Namespace>) -> Observed {
    Observed::Namespace(Box::new(NamespaceView {
        name: wire.metadata.name.unwrap_or_default(),
        uid: wire.metadata.uid.unwrap_or_default(),
        terminating: wire.metadata.deletion_timestamp.is_some(),
    }))
}

/// Converts a strategy of the given group, version and kind to its cached form.
#[must_use]
pub fn strategy_object<K: Resource>(
    group: &str,
    version: &str,
    kind: &str,
    wire: &PartialObjectMeta<K>,
) -> Observed {
    Observed::Strategy(Box::new(StrategyView {
        strategy: StrategyRef {
            kind: StrategyKind {
                group: group.to_owned(),
                kind: kind.to_owned(),
            },
            name: wire.metadata.name.clone().unwrap_or_default(),
        },
        uid: wire.metadata.uid.clone().unwrap_or_default(),
        api_version: format!("{group}/{version}"),
        capabilities: wire
            .metadata
            .annotations
            .as_ref()
            .and_then(|all| all.get(names::CAPABILITIES).cloned()),
    }))
}

/// The status of a Velero or CNPG Backup.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct WirePhase {
    phase: String,
}

/// A spec whose fields are all ignored.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct IgnoredSpec {}

/// A driver's own backup object on the wire.
pub type WireDriver = Object<IgnoredSpec, WirePhase>;

/// Maps Velero's phases. A partially failed backup has data in the bucket.
fn velero_phase(raw_phase: &str) -> RunState {
    match raw_phase {
        "Completed" | "PartiallyFailed" => RunState::Completed,
        "Failed" | "FailedValidation" => RunState::Failed,
        _ => RunState::Running,
    }
}

fn cnpg_phase(raw_phase: &str) -> RunState {
    match raw_phase {
        "completed" => RunState::Completed,
        "failed" => RunState::Failed,
        _ => RunState::Running,
    }
}

/// The BackupJob that a driver object's labels name. Its namespace defaults to that of the object.
fn owning_job(metadata: &ObjectMeta) -> Option<JobName> {
    let labels = metadata.labels.as_ref()?;
    let name = labels.get(names::OWNED_BY_JOB)?;
    let namespace = labels
        .get(names::OWNED_BY_JOB_NAMESPACE)
        .or(metadata.namespace.as_ref())?;

    Some(JobName::new(namespace, name))
}

fn driver(wire: WireDriver, parse_phase: fn(&str) -> RunState) -> DriverView {
    let phase = wire
        .status
        .as_ref()
        .map(|status| status.phase.clone())
        .unwrap_or_default();

    DriverView {
        namespace: wire.metadata.namespace.clone().unwrap_or_default(),
        name: wire.name_any(),
        uid: wire.metadata.uid.clone().unwrap_or_default(),
        phase: parse_phase(&phase),
        job: owning_job(&wire.metadata),
    }
}

/// Converts a Velero Backup to its cached form.
#[must_use]
pub fn velero_backup(wire: WireDriver) -> Observed {
    Observed::VeleroBackup(Box::new(driver(wire, velero_phase)))
}

/// Converts a CNPG Backup to its cached form.
#[must_use]
pub fn cnpg_backup(wire: WireDriver) -> Observed {
    Observed::CnpgBackup(Box::new(driver(wire, cnpg_phase)))
}

/// A DeleteBackupRequest on the wire.
pub type WireRequest = Object<WireRequestSpec, WireRequestStatus>;

/// The spec of a DeleteBackupRequest.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct WireRequestSpec {
    backup_name: String,
}

/// The status of a DeleteBackupRequest.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct WireRequestStatus {
    phase: String,
    errors: Vec<String>,
}

/// Converts a DeleteBackupRequest to its cached form.
#[must_use]
pub fn velero_request(wire: WireRequest) -> Observed {
    let status = wire.status.unwrap_or_default();
    Observed::VeleroRequest(Box::new(RequestView {
        namespace: wire.metadata.namespace.unwrap_or_default(),
        name: wire.metadata.name.unwrap_or_default(),
        uid: wire.metadata.uid.unwrap_or_default(),
        backup: wire.spec.backup_name,
        processed: (status.phase == "Processed").then_some(status.errors.len()),
    }))
}

/// The status of a DataUpload.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct WireUploadStatus {
    progress: WireProgress,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct WireProgress {
    bytes_done: i64,
}

/// Converts a DataUpload to its cached form.
#[must_use]
pub fn velero_upload(wire: Object<IgnoredSpec, WireUploadStatus>) -> Observed {
    // The label `velero.io/backup-name` truncates long names.
    let owner = wire
        .owner_references()
        .iter()
        .find(|owner| owner.kind == VELERO_BACKUP_KIND);

    Observed::VeleroUpload(Box::new(UploadView {
        backup: owner.map(|owner| owner.name.clone()).unwrap_or_default(),
        namespace: wire.metadata.namespace.unwrap_or_default(),
        name: wire.metadata.name.unwrap_or_default(),
        bytes: wire.status.unwrap_or_default().progress.bytes_done.max(0),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn seen(observe: fn(WireDriver) -> Observed, api_version: &str, status: Value) -> DriverView {
        let object = json!({
            "apiVersion": api_version, "kind": "Backup",
            "metadata": { "name": "db-29790000", "namespace": "tenant-acme", "uid": "u-1", "labels": {
                names::OWNED_BY_JOB: "db-29790000", names::OWNED_BY_JOB_NAMESPACE: "tenant-acme",
            } },
            "spec": { "anything": ["that", { "is": "not read" }] },
            "status": status,
        });
        let seen = observe(serde_json::from_value(object).expect("a valid object"));
        let (Observed::CnpgBackup(view) | Observed::VeleroBackup(view)) = seen else {
            panic!("{seen:?}");
        };
        *view
    }

    #[test]
    fn cnpg_phases_map_to_driver_phases() {
        let cnpg = |status| seen(cnpg_backup, "postgresql.cnpg.io/v1", status);
        for (raw_phase, phase) in [
            ("completed", RunState::Completed),
            ("failed", RunState::Failed),
            ("pending", RunState::Running),
            ("started", RunState::Running),
            ("running", RunState::Running),
            ("finalizing", RunState::Running),
            ("walArchivingFailing", RunState::Running),
            ("futurePhase", RunState::Running),
        ] {
            let status = json!({ "phase": raw_phase, "backupName": "b", "destinationPath": "s3://b", "stoppedAt": null });
            assert_eq!(cnpg(status).phase, phase, "{raw_phase}");
        }
        let view = cnpg(Value::Null);
        assert_eq!(view.phase, RunState::Running, "no status yet");
        let owner = JobName::new("tenant-acme", "db-29790000");
        assert_eq!((view.job, view.uid.as_str()), (Some(owner), "u-1"));
    }

    #[test]
    fn velero_phases_map_to_driver_phases() {
        for (raw_phase, phase) in [
            ("Completed", RunState::Completed),
            ("PartiallyFailed", RunState::Completed),
            ("Failed", RunState::Failed),
            ("FailedValidation", RunState::Failed),
            ("New", RunState::Running),
            ("InProgress", RunState::Running),
            ("WaitingForPluginOperationsPartiallyFailed", RunState::Running),
            ("FinalizingPartiallyFailed", RunState::Running),
            ("Deleting", RunState::Running),
        ] {
            let view = seen(
                velero_backup,
                "velero.io/v1",
                json!({ "phase": raw_phase, "errors": 1 }),
            );
            assert_eq!(view.phase, phase, "{raw_phase}");
        }
    }
}
