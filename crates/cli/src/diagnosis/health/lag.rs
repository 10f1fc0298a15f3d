//! Detects a stale health status, and waits for the operator to update it.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use holdfast_api::{Restore, SnapshotPolicy};
use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt as _;

use super::{Volume, published};
use crate::client::any_object::AnyObject;
use crate::client::connect::Connection;
use crate::client::object_name::ObjectName;
use crate::client::objects;
use crate::client::wait::Wait;
use crate::diagnosis::inventory::Inventory;

/// The time within which the operator normally publishes the effect of a change.
pub const PUBLISHING_DELAY: SignedDuration = SignedDuration::from_secs(3);
const MAX_STATUS_WAIT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Waits until the policy's status describes its current spec, and returns the policy.
///
/// # Errors
/// If the policy cannot be read, or its status is still stale after 30 seconds.
pub async fn wait_for_policy_status(connection: &Connection, name: &str) -> Result<SnapshotPolicy> {
    let wait = Wait::at_most(MAX_STATUS_WAIT, None).every(POLL_INTERVAL);
    let read = async || objects::get::<SnapshotPolicy>(connection, name).await;
    let mut policy = read().await?;
    while !has_current_status(&policy) {
        ensure!(
            !wait.is_over(),
            "the operator has not updated the status of policy {name}: check that it is running, and repeat this command"
        );
        policy = wait.next(&read).await?;
    }
    Ok(policy)
}

/// The operator writes the selected PVCs and the health separately, each with the generation that it has observed.
fn has_current_status(policy: &SnapshotPolicy) -> bool {
    let generation = policy.metadata.generation;
    let status = policy.status.as_ref();

    status.is_some_and(|status| status.observed_generation == generation) && published::is_current(policy)
}

/// Whether the objects show a change that may be too recent for the published health.
pub fn may_lag(inventory: &Inventory, now: Timestamp) -> bool {
    if change_times(inventory).any(|time| now.duration_since(time).abs() < PUBLISHING_DELAY) {
        return true;
    }

    let volumes = published::by_policies(inventory);
    volumes.iter().any(|volume| !volume.is_evaluated) || has_unnoticed_deletion(inventory, &volumes)
}

/// When each condition last changed, each restore test last ended, and each PVC was created or deleted.
fn change_times(inventory: &Inventory) -> impl Iterator<Item = Timestamp> {
    let conditions = inventory.objects.iter().flat_map(AnyObject::conditions);
    let transitions = conditions.map(|condition| condition.last_transition_time.0);

    let restores = inventory.iter::<Restore>();
    let test_ends = restores.filter_map(|test| Some(test.test_status().last_run?.end_time));

    let pvcs = inventory.pvcs.iter();
    let pvc_changes = pvcs.filter_map(|pvc| {
        let deleted = pvc.metadata.deletion_timestamp.clone();
        Some(deleted.or(pvc.creation_timestamp())?.0)
    });

    transitions.chain(test_ends).chain(pvc_changes)
}

/// Whether a PVC is gone, and its health does not say so. A deletion leaves no time behind.
fn has_unnoticed_deletion(inventory: &Inventory, volumes: &[Volume<'_>]) -> bool {
    if !inventory.has_all_pvcs {
        return false;
    }

    let existing: BTreeSet<_> = inventory.pvcs.iter().map(ObjectName::of).collect();
    volumes.iter().any(|volume| {
        !existing.contains(&volume.pvc()) && (!volume.is_absent() || volume.health.is_terminating())
    })
}
