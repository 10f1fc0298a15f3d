//! Builds the names of Jobs and scheduled Snapshots, and the annotation value that links a Job to its repository.

use crate::keys::RepositoryKey;
use crate::targets::Target;
use holdfast_api::SnapshotSchedule;
use holdfast_core::schedule::{selected_name, snapshot_name, target_name};
use jiff::Timestamp;

/// Formats a repository as `kind/namespace/name` for the `job-owner` annotation.
#[must_use]
pub fn name_repository(key: &RepositoryKey) -> String {
    format!(
        "{}/{}/{}",
        key.kind(),
        key.namespace().unwrap_or_default(),
        key.name()
    )
}

/// Parses the output of [`name_repository`].
#[must_use]
pub fn parse_repository(text: &str) -> Option<RepositoryKey> {
    let mut parts = text.splitn(3, '/');
    let kind = parts.next()?;
    let namespace = parts.next()?;
    let name = parts.next()?;
    match kind {
        "Repository" => Some(RepositoryKey::Repository {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        }),
        "ClusterRepository" => Some(RepositoryKey::ClusterRepository {
            name: name.to_owned(),
        }),
        _ => None,
    }
}

/// Shortens a name to 63 characters, the limit for Job names and label values, by replacing its end with a hash.
#[must_use]
pub fn job_name(name: &str) -> String {
    if name.len() <= 63 {
        return name.to_owned();
    }
    let hash = short_hash(name);
    format!("{}-{hash}", name[..54].trim_end_matches(['-', '.']))
}

/// The name in the operator's namespace of the Job that would otherwise be `namespace/name`. The hash covers the
/// owner's UID, so that a tenant cannot take the name of another tenant's Job.
#[must_use]
pub fn central_job_name(namespace: &str, name: &str, owner_uid: &str) -> String {
    let readable: String = format!("{namespace}-{name}").chars().take(46).collect();
    let hash = holdfast_core::hash::hex_digest_of([owner_uid, name], 8);
    format!("{}-{hash}", readable.trim_end_matches(['-', '.']))
}

/// Eight hex digits of SHA-256.
#[must_use]
pub fn short_hash(text: &str) -> String {
    holdfast_core::hash::hex_digest(text, 4)
}

/// The name of the Snapshot scheduled for `slot`. Includes the policy name if the schedule uses a selector.
#[must_use]
pub fn child_name(schedule: &SnapshotSchedule, policy: &str, slot: Timestamp) -> String {
    let name = schedule.metadata.name.as_deref().unwrap_or_default();
    match schedule.spec.policy_selector {
        None => snapshot_name(name, slot),
        Some(_) => selected_name(name, policy, slot),
    }
}

/// Like [`child_name`], but also distinguishes the sources and repositories of a policy.
#[must_use]
pub fn scheduled_name(schedule: &SnapshotSchedule, target: &Target, slot: Timestamp) -> String {
    let policy = target.policy.metadata.name.as_deref().unwrap_or_default();
    if target.is_whole_policy() {
        return child_name(schedule, policy, slot);
    }
    let name = schedule.metadata.name.as_deref().unwrap_or_default();
    let id = format!("{name}/{policy}/{}", target.id());
    target_name(&format!("{name}{}", target.name_suffix()), &id, slot)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repository_names_round_trip() {
        let keys = [
            RepositoryKey::Repository {
                namespace: "a".into(),
                name: "nas".into(),
            },
            RepositoryKey::ClusterRepository { name: "nas".into() },
        ];
        for key in keys {
            assert_eq!(parse_repository(&name_repository(&key)), Some(key));
        }
    }

    #[test]
    fn a_job_name_is_stable_and_at_most_63_long() {
        let long = "a".repeat(200);
        assert!(job_name(&long).len() <= 63);
        assert_ne!(job_name(&long), job_name(&"a".repeat(201)));
        assert_eq!(job_name("short"), "short");
    }
}
