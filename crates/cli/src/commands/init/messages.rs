//! Writes what `init` says about the state of a repository. Performs no I/O.

use std::path::{Path, PathBuf};

use holdfast_api::backend::Storage;
use holdfast_api::{Repository, conditions, names};
use holdfast_core::command::Command;
use holdfast_core::reasons::Reason;
use holdfast_core::units;
use k8s_openapi::api::core::v1::{ResourceQuota, Secret};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::ResourceExt as _;

use super::{address, is_absent, target};
use crate::backups::runs::{self, Outcome, Run as _};
use crate::client::object_name::ObjectName;
use crate::client::text::printable;
use crate::protection::mover_resources;
use crate::{diagnosis, recovery};

/// These servers answer as if the credentials were wrong.
const UNSUPPORTED_SERVERS: &str = "\nHoldfast does not support a server that accepts only virtual-hosted requests, or a \
    bucket that demands an encryption header. In those cases, use other storage, or the bucket's default encryption.";

/// Says why the repository has not connected, and what to correct.
pub fn failure(repository: &Repository, password_file: Option<&Path>, quotas: &[ResourceQuota]) -> String {
    let name = repository.name_any();
    let reason = runs::obstacle(repository.conditions()).and_then(|ready| Reason::parse(&ready.reason));
    let at = address(&repository.spec);
    if reason == Some(Reason::InvalidPassword) {
        let source = match password_file {
            Some(file) => format!("--password-file {}", file.display()),
            None => format!("Secret {}", repository.spec.encryption.password_secret_ref.name),
        };
        return format!(
            "{at} holds a repository that the password in {source} does not open. To use its backups, run init \
             again with --existing --password-file FILE, where FILE has that repository's password. For a new \
             repository, choose another URL."
        );
    }

    if is_absent(repository) {
        return format!(
            "there is no repository at {at}. Check the URL and --engine. A new repository needs an empty location and no --existing."
        );
    }

    let kind = target::kind(repository);
    let message = runs::message(repository);
    let quotas: Vec<_> = quotas.iter().collect();
    if let Some(patch) = mover_resources::quota_remedy(&message, Some(&repository.spec), &quotas) {
        let namespace = repository.namespace();
        let object = ObjectName::with_kind(kind, names::GROUP, namespace.as_deref(), &name);
        return format!(
            "{kind} {name} at {at} is not ready: {}.\nSet spec.moverDefaults.resources as the ResourceQuota \
             requires, and run init again:\n    kubectl patch {object} --type=merge -p '{patch}'",
            message.trim_end_matches('.')
        );
    }

    // The reason covers both wrong credentials and valid ones that lack a permission.
    let fix = if reason == Some(Reason::CredentialsRefused) {
        "If the credentials are wrong, correct them in your environment or in the Secret of --credentials-secret. \
         Otherwise, grant them access on the storage server. Then run init again."
    } else {
        "Fix that, and run init again."
    };
    let mut text = format!(
        "{kind} {name} at {at} is not ready: {}.\n{fix}",
        message.trim_end_matches('.')
    );

    if let Storage::S3(s3) = repository.spec.backend.storage() {
        if s3.endpoint.is_none() {
            text.push_str(" If the bucket is not on AWS, add --endpoint URL.");
        }
        if reason == Some(Reason::CredentialsRefused) {
            text.push_str(UNSUPPORTED_SERVERS);
        }
    }
    text
}

/// The command to run next. `missing` are the PVCs that have backups but do not exist.
pub fn next_step(repository: &Repository, missing: &[String]) -> String {
    let namespace = repository.namespace().unwrap_or_default();
    let stats = repository
        .status
        .as_ref()
        .and_then(|status| status.storage_stats.as_ref());
    match stats.and_then(|stats| stats.snapshot_count).unwrap_or(0) {
        0 => format!(
            "To back up a PVC, or the PVCs of a workload:\n    {}\n    {}",
            Command::new("protect PVC").namespace(&namespace),
            Command::new("protect deployment/NAME").namespace(&namespace)
        ),
        count if !missing.is_empty() => format!(
            "The repository has {}. {} To restore every missing PVC:\n    {}",
            units::count(count, "backup"),
            recovery::missing::describe(missing),
            Command::new("restore --all").namespace(&namespace)
        ),
        count => format!(
            "The repository has {}. To list the backups:\n    {}",
            units::count(count, "backup"),
            Command::new("snapshots").namespace(&namespace)
        ),
    }
}

pub fn summary(repository: &Repository) -> String {
    let name = repository.name_any();
    let state = if repository.outcome() == Some(Outcome::Succeeded) {
        "is ready"
    } else {
        "is connecting"
    };
    format!(
        "{} {name} {state}: {}.\n",
        target::kind(repository),
        address(&repository.spec)
    )
}

/// Names the environment variables whose values the Secret gets. A shell often has an administrator's key.
pub fn copied_key(secret: &Secret) -> String {
    let variables: Vec<_> = secret
        .string_data
        .iter()
        .flatten()
        .map(|(name, _)| name.as_str())
        .collect();
    format!(
        "Secret {} gets a copy of {} from your environment. Anyone with the role edit in namespace {} can read it, so \
         use a key that can access only these backups.\n",
        secret.name_any(),
        variables.join(" and "),
        secret.namespace().unwrap_or_default()
    )
}

pub fn saved_password(saved: anyhow::Result<PathBuf>) -> String {
    match saved {
        Ok(path) => format!(
            "The password is saved on this computer:\n    {}\n",
            path.display()
        ),
        Err(error) => format!("Warning: cannot save the password, so only its Secret has it: {error:#}\n"),
    }
}

/// Says how to save the password, whose Secret is in `namespace`.
pub fn password_advice(repository: &Repository, namespace: &str) -> String {
    let password = &repository.spec.encryption.password_secret_ref;
    format!(
        "Store the password outside this cluster. Without it, no backup can be \
         restored. To show it:\n    kubectl get secret {} -n {namespace} -o go-template='{{{{index .data \"{}\" | base64decode}}}}'\n",
        password.name, password.key,
    )
}

/// Names the other client that owns the maintenance of `repository`.
pub fn foreign_owner(all: &[Condition], repository: &ObjectName) -> Option<String> {
    let found = conditions::get(all, conditions::MAINTENANCE_CONFIGURED)?;
    if found.reason != Reason::MaintainedElsewhere && found.reason != Reason::TakeoverRequired {
        return None;
    }

    let list = Command::new("snapshots")
        .option("-o", "wide")
        .scope(repository.namespace.as_deref());
    Some(format!(
        "{}\nTo see whether that client still takes backups:\n    {list}\nTo take over:\n    {}\n",
        printable(&found.message),
        diagnosis::take_over(repository)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::diagnosis::inventory::tests::condition;

    #[test]
    fn other_client_is_inspected_before_its_maintenance_is_taken_over() {
        let repository = ObjectName::new::<Repository>(Some("shop"), "backups");

        for reason in ["MaintainedElsewhere", "TakeoverRequired"] {
            let found = condition("MaintenanceConfigured", "False", reason, "");
            let found: Condition = serde_json::from_value(found).unwrap();
            let advice = foreign_owner(&[found], &repository).unwrap();

            let commands: Vec<_> = advice
                .lines()
                .filter_map(|line| line.strip_prefix("    "))
                .collect();
            assert_eq!(commands[0], "kubectl holdfast snapshots -o wide -n shop");
            assert!(commands[1].starts_with("kubectl patch "), "{advice}");
        }
    }
}
