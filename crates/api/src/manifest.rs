//! Validates a manifest without a cluster, reporting what its CRD rejects and the errors of [`crate::validate`].

use crate::validate::{self, SpecSchema, Violation};
use crate::{crd, names, unsupported};
use holdfast_core::schedule::{ScheduleError, zone_name};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use serde::Deserialize;
use serde_json::Value;
use std::sync::{LazyLock, OnceLock};

/// Generating and compiling a CRD costs far more than a check, and the plugin checks every object of a plan.
static SCHEMAS: LazyLock<Vec<(CustomResourceDefinition, OnceLock<SpecSchema>)>> =
    LazyLock::new(|| crd::all().into_iter().map(|crd| (crd, OnceLock::new())).collect());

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
            Self::NoSuchKind(kind) => match unsupported::KINDS.iter().find(|(name, _)| name == kind) {
                Some((_, instead)) => write!(f, "this release has no kind {kind}: {instead}"),
                None => write!(f, "this release has no kind {kind}"),
            },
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
    let kind = object["kind"].as_str().unwrap_or_default();
    let is_of = |crd: &CustomResourceDefinition| {
        let version = format!("{}/{}", crd.spec.group, crd.spec.versions[0].name);
        crd.spec.names.kind == kind && object["apiVersion"] == version
    };
    let (crd, schema) = match SCHEMAS.iter().find(|(crd, _)| is_of(crd)) {
        Some(found) => found,
        None if is_backup_resource(object) => return Err(ManifestError::NoSuchKind(kind.to_owned())),
        None => return Err(ManifestError::OtherApiVersion),
    };

    let mut object = object.clone();
    let schema = schema.get_or_init(|| SpecSchema::compile(crd));
    let mut violations = schema.check_manifest(kind, &mut object);
    match check_as_operator(kind, &object) {
        Ok(mut further) => {
            further.retain(|violation| !violations.contains(violation));
            violations.extend(further);
        }
        Err(error) if violations.is_empty() => return Err(ManifestError::Malformed(error.to_string())),
        Err(_) => {}
    }
    check_schedules(&object, &mut violations);
    Ok(violations)
}

fn check_as_operator(kind: &str, object: &Value) -> serde_json::Result<Vec<Violation>> {
    let (spec, namespace) = (&object["spec"], object["metadata"]["namespace"].as_str());
    Ok(match kind {
        "Repository" => validate::repository(&Deserialize::deserialize(spec)?),
        "ClusterRepository" => validate::cluster_repository(&Deserialize::deserialize(spec)?),
        "SnapshotPolicy" => {
            let spec = Deserialize::deserialize(spec)?;
            let mut violations = validate::policy(&spec);
            violations
                .extend(namespace.and_then(|namespace| validate::selected_namespaces(&spec, namespace)));
            violations
        }
        "SnapshotSchedule" => validate::schedule(&Deserialize::deserialize(spec)?, namespace),
        "Snapshot" => validate::snapshot(&Deserialize::deserialize(spec)?, namespace),
        "Maintenance" => validate::maintenance(&Deserialize::deserialize(spec)?),
        "RepositoryReplication" => validate::replication(&Deserialize::deserialize(spec)?, namespace),
        "Restore" => validate::restore(&Deserialize::deserialize(spec)?, namespace),
        _ => Vec::new(),
    })
}

/// Parses each cron expression and time zone. Skips a schedule that already has a violation.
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
        } else if let Some(name) = timezone.filter(|name| zone_name(name).as_deref() != Some(name)) {
            violations.push(Violation(ScheduleError::TimeZone(name.to_owned()).at(path)));
        }
    }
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
    use serde_json::json;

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
        bad["preflight"] = json!({});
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
        let result = check(names::API_VERSION, "SnapshotPolicy", json!({ "sources": 3 })).unwrap();
        assert_eq!(result[0].0, "spec.sources must be of type array, not integer");
    }
}
