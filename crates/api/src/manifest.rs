//! Validates a manifest without a cluster, reporting the errors of [`crate::validate`] and any unknown spec
//! field.

use crate::validate::{self, Violation};
use crate::{
    ClusterRepository, Maintenance, Repository, RepositoryReplication, Restore, Snapshot, SnapshotPolicy,
    SnapshotSchedule, names,
};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Why a manifest cannot be validated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ManifestError {
    /// The `apiVersion` is not that of the backup resources.
    OtherApiVersion,
    /// This release does not have the kind.
    NoSuchKind(String),
    /// A field is missing or has the wrong type.
    Malformed(String),
}

impl std::fmt::Display for ManifestError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::OtherApiVersion => write!(f, "apiVersion is not {}", names::API_VERSION),
            Self::NoSuchKind(kind) if kind == "SnapshotReplication" => write!(
                f,
                "this release has no kind {kind}: use a RepositoryReplication, or a policy's spec.repositories"
            ),
            Self::NoSuchKind(kind) => write!(f, "this release has no kind {kind}"),
            Self::Malformed(message) => f.write_str(message),
        }
    }
}

impl std::error::Error for ManifestError {}

/// Whether the manifest has the `apiVersion` of the backup resources.
#[must_use]
pub fn is_backup_resource(object: &Value) -> bool {
    object["apiVersion"] == names::API_VERSION
}

/// Returns the validation errors of `object`.
///
/// # Errors
/// If `object` is not a known backup resource or cannot be deserialized.
pub fn violations(object: &Value) -> Result<Vec<Violation>, ManifestError> {
    if !is_backup_resource(object) {
        return Err(ManifestError::OtherApiVersion);
    }

    let namespace = object["metadata"]["namespace"].as_str();
    match object["kind"].as_str().unwrap_or_default() {
        "Repository" => read::<Repository>(object, |o| validate::repository(&o.spec)),
        "ClusterRepository" => read::<ClusterRepository>(object, |o| validate::cluster_repository(&o.spec)),
        "SnapshotPolicy" => read::<SnapshotPolicy>(object, |o| {
            let mut violations = validate::policy(&o.spec);
            violations
                .extend(namespace.and_then(|namespace| validate::selected_namespaces(&o.spec, namespace)));
            violations.dedup();
            violations
        }),
        "SnapshotSchedule" => read::<SnapshotSchedule>(object, |o| validate::schedule(&o.spec, namespace)),
        "Snapshot" => read::<Snapshot>(object, |o| validate::snapshot(&o.spec, namespace)),
        "Maintenance" => read::<Maintenance>(object, |o| validate::maintenance(&o.spec)),
        "RepositoryReplication" => {
            read::<RepositoryReplication>(object, |o| validate::replication(&o.spec, namespace))
        }
        "Restore" => read::<Restore>(object, |o| validate::restore(&o.spec, namespace)),
        other => Err(ManifestError::NoSuchKind(other.to_owned())),
    }
}

/// Validates `object` as a `K`, and reports the spec fields that its schema does not have.
fn read<K: DeserializeOwned + kube::CustomResourceExt>(
    object: &Value,
    validate: impl Fn(&K) -> Vec<Violation>,
) -> Result<Vec<Violation>, ManifestError> {
    // Generating a CRD costs far more than the check, and the plugin checks every object of a plan.
    static SCHEMAS: Mutex<BTreeMap<&str, Value>> = Mutex::new(BTreeMap::new());

    let typed: K = serde_json::from_value(object.clone())
        .map_err(|error| ManifestError::Malformed(error.to_string()))?;
    let mut violations = validate(&typed);
    check_schedules(object, &mut violations);

    let mut schemas = SCHEMAS.lock();
    let schema = schemas
        .entry(K::crd_name())
        .or_insert_with(|| json!(K::crd().spec.versions[0].schema));
    for path in unknown_fields(
        &object["spec"],
        &schema["openAPIV3Schema"]["properties"]["spec"],
        "spec",
    ) {
        let kind = object["kind"].as_str().unwrap_or_default();
        violations.push(Violation(format!("{path} is not a field of {kind}")));
    }

    Ok(violations)
}

/// Parses each cron expression and time zone, which the CRDs cannot do. Skips a schedule that already has a violation.
fn check_schedules(object: &Value, violations: &mut Vec<Violation>) {
    for path in [
        "spec.schedule",
        "spec.schedule.quick",
        "spec.schedule.full",
        "spec.scheduleDefaults",
        "spec.maintenance.schedule",
        "spec.maintenance.schedule.quick",
        "spec.maintenance.schedule.full",
        "spec.verification.quick.schedule",
        "spec.verification.deep.schedule",
    ] {
        let schedule = path.split('.').fold(object, |value, field| &value[field]);
        if schedule.is_null() || violations.iter().any(|violation| violation.0.starts_with(path)) {
            continue;
        }

        let cron = schedule["cron"].as_str().unwrap_or("@daily");
        let timezone = schedule["timezone"].as_str();
        let jitter = schedule["jitter"].as_str();
        let first_run = crate::shared::timetable(cron, timezone, jitter, "")
            .and_then(|timetable| timetable.next_after(jiff::Timestamp::UNIX_EPOCH));
        if let Err(error) = first_run {
            violations.push(Violation(error.at(path)));
        }
    }
}

fn unknown_fields(value: &Value, schema: &Value, path: &str) -> Vec<String> {
    let mut unknown = Vec::new();
    if let Some(fields) = value.as_object()
        && let Some(known) = schema["properties"].as_object()
    {
        for (name, field) in fields {
            let path = format!("{path}.{name}");
            match known.get(name) {
                Some(schema) => unknown.extend(unknown_fields(field, schema, &path)),
                None => unknown.push(path),
            }
        }
    }

    for (n, item) in value.as_array().into_iter().flatten().enumerate() {
        unknown.extend(unknown_fields(item, &schema["items"], &format!("{path}[{n}]")));
    }
    unknown
}

/// The first path in `original` that is missing or different in `round_trip`.
pub(crate) fn first_lost_path(original: &Value, round_trip: &Value, path: &str) -> Option<String> {
    match original {
        Value::Object(fields) => fields.iter().find_map(|(key, value)| {
            let path = format!("{path}.{key}");
            match round_trip.get(key) {
                Some(child) => first_lost_path(value, child, &path),
                None => Some(path),
            }
        }),
        Value::Array(items) => items
            .iter()
            .enumerate()
            .find_map(|(n, value)| first_lost_path(value, &round_trip[n], &format!("{path}[{n}]"))),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {
            (original != round_trip).then(|| path.to_owned())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy(spec: Value) -> Vec<String> {
        let object = json!({ "apiVersion": names::API_VERSION, "kind": "SnapshotPolicy",
            "metadata": { "name": "x" }, "spec": spec });
        let violations = violations(&object).unwrap();
        violations.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn unsupported_and_unknown_fields_are_named() {
        let good = json!({ "repository": { "name": "r" }, "sources": [{ "pvc": { "name": "p" } }] });
        assert_eq!(policy(good.clone()), [""; 0]);
        let mut bad = good.clone();
        bad["preflight"] = json!([]);
        assert!(policy(bad)[0].contains("spec.preflight is not supported"));
        let mut bad = good;
        bad["sources"][0]["pvx"] = json!({});
        assert_eq!(
            policy(bad),
            ["spec.sources[0].pvx is not a field of SnapshotPolicy"]
        );
    }

    #[test]
    fn undecodable_manifest_is_an_error() {
        let check = |api: &str, kind: &str, spec: Value| {
            violations(&json!({ "apiVersion": api, "kind": kind, "metadata": { "name": "x" }, "spec": spec }))
        };
        assert_eq!(check("v1", "Pod", json!({})), Err(ManifestError::OtherApiVersion));
        assert_eq!(
            check(names::API_VERSION, "Replication", json!({})),
            Err(ManifestError::NoSuchKind("Replication".into()))
        );
        let result = check(names::API_VERSION, "SnapshotPolicy", json!({ "sources": 3 }));
        assert!(matches!(result, Err(ManifestError::Malformed(_))), "{result:?}");
    }
}
