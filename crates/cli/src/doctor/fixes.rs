//! Chooses the commands that `kubectl holdfast doctor` suggests for a problem.
//!
//! An administrator may paste these commands into a shell. They therefore never contain unchecked spec fields,
//! and are never copied from a message that can quote a Job's output.

use holdfast_api::{conditions as c, names};
use kube::ResourceExt as _;
use kube::api::DynamicObject;
use serde_json::Value;

use super::Finding;
use crate::kinds::Kind;
use crate::waves::{command_in, without_commands};

/// Adds at least one command to a finding about `object`.
pub fn add(mut finding: Finding, kind: &Kind, object: &DynamicObject) -> Finding {
    finding.commands = commands(&finding, kind, object)
        .unwrap_or_else(|| vec![format!("kubectl describe {}", finding.object)]);
    if [c::MASS_DELETION_HELD, c::DELETION_HELD, c::STORAGE_AT_RISK].contains(&finding.reason.as_str()) {
        finding.message = without_commands(&finding.message).to_owned();
    }
    finding
}

fn commands(finding: &Finding, kind: &Kind, object: &DynamicObject) -> Option<Vec<String>> {
    let (this, message, spec) = (&finding.object, &finding.message, &object.data["spec"]);
    let namespace = object
        .namespace()
        .unwrap_or_else(|| names::OPERATOR_NAMESPACE.to_owned());
    let policy = name(&spec["policyRef"]["name"]).map(|name| format!("{name} -n {namespace}"));
    let secret = |reference: &Value| {
        Some(format!(
            "{} -n {}",
            name(&reference["name"])?,
            name(&reference["namespace"]).unwrap_or(&namespace)
        ))
    };
    let (password, keys) = (
        &spec["encryption"]["passwordSecretRef"],
        &spec["backend"]["s3"]["auth"]["secretRef"],
    );
    let failed = object.data["status"]["phase"] == "Failed";
    let command = match finding.reason.as_str() {
        c::MASS_DELETION_HELD => {
            return Some(vec![
                format!("kubectl holdfast reject {this}   # keeps the data"),
                format!("kubectl holdfast release {this}  # or deletes the data"),
            ]);
        }
        c::DELETION_HELD | c::DELETION_BLOCKED | c::STATUS_LOST => format!("kubectl holdfast why {this}"),
        c::STORAGE_AT_RISK => message[message.rfind("kubectl patch pv ")?..].to_owned(),
        // A second command can only come from a name or path that a tenant chose.
        c::MASS_PRUNE_HELD | c::IDENTITY_CHANGE_HELD | c::KEPT_MEMORY_INCOMPLETE
            if message.matches("kubectl ").count() == 1 =>
        {
            command_in(message)?
        }
        "Suspended" => format!("kubectl holdfast resume {this}"),
        "PolicySuspended" => format!("kubectl holdfast resume {}", policy?),
        "PrivilegedMoverNotPermitted" => format!(
            "kubectl annotate namespace {namespace} {}=true  # allows Jobs to run as root",
            names::PRIVILEGED_MOVERS
        ),
        "CopyMethodUnsupported" => format!(
            r#"kubectl patch snapshotpolicy {} --type=merge -p '{{"spec":{{"copyMethod":"Direct"}}}}'  # reads the live volume"#,
            policy?
        ),
        "MissingCredentialsSecret" => {
            let missing = [password, keys]
                .into_iter()
                .find(|r| name(&r["name"]).is_some_and(|name| message.contains(&format!("/{name} "))))?;
            format!(
                "kubectl create secret generic {} --from-env-file=FILE",
                secret(missing)?
            )
        }
        "InvalidPassword" => format!("kubectl edit secret {}", secret(password)?),
        "CredentialsRefused" => format!("kubectl edit secret {}", secret(keys)?),
        "SnapshotsDamaged" | "VerificationFailed" => {
            return Some(vec![
                format!("kubectl holdfast logs {this}"),
                format!(
                    "kubectl annotate {this} {}=$(date -u +%FT%TZ) --overwrite  # verifies again",
                    names::RUN_REQUESTED
                ),
            ]);
        }
        "ReplicationFailed" | "MaintenanceFailed" | "SourceDamaged" => {
            format!("kubectl holdfast logs {this}")
        }
        "MaintenanceDisabled" | "MaintenanceNotConfigured" => format!(
            r#"kubectl patch {this} --type=merge -p '{{"spec":{{"maintenance":{{"enabled":true}}}}}}'"#
        ),
        "ReleaseWaits" => format!("kubectl holdfast quota approve {}", object.name_any()),
        reason if reason.contains("Quota") => format!("kubectl holdfast quota -n {namespace}"),
        _ if failed && kind.name == "Snapshot" => {
            return Some(vec![
                format!("kubectl holdfast logs {this}"),
                format!("kubectl holdfast backup {}  # after fixing the cause", policy?),
            ]);
        }
        _ if failed && kind.name == "Restore" => {
            return Some(vec![
                format!("kubectl holdfast logs {this}"),
                format!("kubectl delete {this}  # keeps the PVC"),
            ]);
        }
        "BackupFailed" | "BackupsOverdue" | c::VANISHED => format!("kubectl holdfast backup {}", policy?),
        "PolicyInvalid" | "SourcePvcMissing" | "SourcePodNotFound" | "StagedClassMismatch" => {
            format!("kubectl edit snapshotpolicy {}", policy?)
        }
        "InvalidSpec"
        | "InvalidSchedule"
        | "IdentityInvalid"
        | "IdentityTaken"
        | "RepositoryNotFound"
        | "RepositoryNotInitialized"
        | c::PARAMETERS_REFUSED
        | c::ADOPTION_CONTESTED
        | c::FANOUT_CAPPED
        | c::TIMEZONE_DEFAULT_AMBIGUOUS => format!("kubectl edit {this}"),
        _ => return None,
    };
    Some(vec![command])
}

/// A spec field that is safe to use as an object name in a command.
fn name(field: &Value) -> Option<&str> {
    field.as_str().filter(|text| {
        !text.starts_with('-')
            && text
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "-.".contains(c))
    })
}
