//! Finds the Snapshots among which [`holdfast_core::restore::choose`] chooses a run of a policy.

use anyhow::Result;
use holdfast_api::policy::PolicyResolved;
use holdfast_api::shared::RepositoryRef;
use holdfast_api::{Snapshot, SnapshotPolicy};
use holdfast_core::restore::Backup;
use kube::ResourceExt as _;

use crate::backups::snapshots;
use crate::client::connect::Connection;
use crate::client::objects;

/// The Snapshots that may be chosen without being named: no safety backups and no inconsistent ones. They must be of
/// one namespace.
pub fn candidates<'a>(all: impl IntoIterator<Item = &'a Snapshot>) -> Vec<Backup<'a, &'a Snapshot>> {
    let backups = all.into_iter().filter_map(|snapshot| {
        let view = snapshots::view_of(snapshot)
            .ok()
            .filter(|view| view.is_usable())?;
        Some(Backup {
            item: snapshot,
            id: snapshot.metadata.name.as_deref()?,
            volume: snapshots::pvc(snapshot)?,
            repository: snapshots::repository(snapshot),
            run: snapshots::run(snapshot),
            start: snapshots::started(snapshot)?,
            policy_pvcs: view.provenance().and_then(|record| record.policy_pvcs),
        })
    });
    backups.collect()
}

/// The Snapshot's repository, if the policy no longer uses it.
pub fn former_repository<'a>(snapshot: &'a Snapshot, policy: &SnapshotPolicy) -> Option<&'a RepositoryRef> {
    snapshots::repository_ref(snapshot).filter(|recorded| {
        policy
            .spec
            .repository_refs()
            .all(|used| (used.kind, &used.name) != (recorded.kind, &recorded.name))
    })
}

/// The Snapshots among which a backup of the policy is chosen: those in its first repository and in its former
/// ones, or in the one that `--repository` names. A discovered Snapshot in a current repository is included, because it
/// may be a newer backup of the policy, unless another namespace took it.
pub async fn history(
    connection: &Connection,
    policy: &SnapshotPolicy,
    pvc: Option<&str>,
    repository_name: Option<&str>,
) -> Result<Vec<Snapshot>> {
    let name = policy.name_any();
    let first_repository = policy.spec.repository_refs().next().map(|first| &first.name);
    let selected_repository = repository_name.or(first_repository.map(String::as_str));

    let mut all = objects::list::<Snapshot>(connection, Some(&connection.namespace), None).await?;
    all.retain(|snapshot| {
        if snapshots::other_hostname(snapshot).is_some_and(|hostname| !has_hostname(policy, hostname)) {
            return false;
        }

        let owner = snapshots::policy(snapshot);
        if former_repository(snapshot, policy).is_none() {
            return snapshots::repository(snapshot) == selected_repository
                && owner.is_none_or(|owner| owner == name);
        }

        // In a former repository, only the username relates a discovered Snapshot to the policy.
        let owner = owner.or_else(|| Some(&snapshots::identity(snapshot)?.username));
        owner == Some(&name) && snapshots::is_of(snapshot, pvc, repository_name)
    });
    Ok(all)
}

/// Whether the policy uses this hostname in one of its repositories.
fn has_hostname(policy: &SnapshotPolicy, hostname: &str) -> bool {
    resolved(policy)
        .filter_map(|resolved| resolved.identity.as_ref())
        .any(|identity| identity.hostname == hostname)
}

/// The policy's identity in each of its repositories.
pub fn resolved(policy: &SnapshotPolicy) -> impl Iterator<Item = &PolicyResolved> {
    let statuses = policy.status.iter();
    statuses.flat_map(|status| {
        status
            .resolved
            .iter()
            .chain(&status.resolved_in_other_repositories)
    })
}
