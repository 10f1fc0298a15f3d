//! Ends the retries of a scheduled backup once a later backup of the same source takes its place
//! (`docs/design/backups.md#retries`).

use super::observe::ScheduledPolicy;
use crate::context::{Context, Error};
use crate::jobs::backup;
use jiff::Timestamp;
use kube::ResourceExt as _;

/// Fails the target's Snapshots that are waiting for a retry, except the one named `successor`. Returns a conflict if one
/// has changed, for example by starting its retry.
pub async fn end(
    ctx: &Context,
    member: &ScheduledPolicy,
    successor: &str,
    now: Timestamp,
) -> Result<(), Error> {
    for child in &member.children {
        let is_waiting = child.awaits_retry_until().is_some() && child.metadata.deletion_timestamp.is_none();
        if is_waiting && child.name_any() != successor {
            match backup::give_up(ctx, child, "the next backup is due", now).await {
                Err(error) if error.is_rejection() => {
                    tracing::warn!(snapshot = %child.key(), %error, "cannot end the retries of a Snapshot");
                }
                result => result?,
            }
        }
    }
    Ok(())
}

/// Ends the retries of the Snapshots that were still running when a later one was created (`concurrencyPolicy: Allow`).
pub async fn end_overtaken(ctx: &Context, member: &ScheduledPolicy, now: Timestamp) -> Result<(), Error> {
    let all = member.children.iter();
    match all.max_by_key(|&child| (&child.metadata.creation_timestamp, &child.metadata.name)) {
        Some(newest) => end(ctx, member, &newest.name_any(), now).await,
        None => Ok(()),
    }
}
