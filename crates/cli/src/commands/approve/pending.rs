//! `kubectl holdfast approve KIND/NAME` for the approvals that a single condition describes.

use anyhow::{Result, ensure};
use holdfast_api::approval::Pending;
use holdfast_api::{RepositoryReplication, Restore, SnapshotPolicy};
use holdfast_core::reasons::Reason;
use jiff::SignedDuration;
use kube::ResourceExt as _;
use serde_json::json;

use super::{Args, has_held_deletions};
use crate::backups::runs::{self, Run as _};
use crate::client::any_object::AnyObject;
use crate::client::clock;
use crate::client::connect::Connection;
use crate::client::kinds::Kind;
use crate::client::patch::MergePatch;
use crate::diagnosis::health::wait_for_policy_status;
use crate::terminal::output::note;
use crate::terminal::{prompt, submit};

/// How long the command waits for the lookup of a Restore.
const MAX_LOOKUP: SignedDuration = SignedDuration::from_mins(15);

/// Asks for confirmation and grants the approval that the object waits for.
///
/// Returns `None` for a repository whose deletions the caller must review instead. Fails if the object does not
/// exist, a policy's status stays stale, the user declines, or the user may not approve.
pub async fn run(
    connection: &Connection,
    kind: &'static Kind,
    name: &str,
    args: &Args,
) -> Result<Option<String>> {
    let mut object = AnyObject::read(connection, kind, name).await?;
    // An approval often follows the edit that needs it, before the operator has asked for it.
    if object.get::<SnapshotPolicy>().is_some() {
        wait_for_policy_status(connection, name).await?;
        object = AnyObject::read(connection, kind, name).await?;
    }

    if let Some(restore) = object.get::<Restore>() {
        object = wait_for_question(connection, restore.clone()).await?.try_into()?;
    }

    let title = object.object_name().to_string();
    let last_run = object
        .get::<RepositoryReplication>()
        .and_then(|replication| replication.status.as_ref()?.last_run.as_ref());
    let of_restore = object.get().and_then(Pending::of_restore);
    let pending = of_restore.or_else(|| Pending::of(object.conditions(), last_run, clock::now()));

    if object.is_repository() && (has_held_deletions(object.conditions()) || pending.is_none()) {
        return Ok(None);
    }

    if let Some(Pending {
        approval,
        value,
        message,
    }) = &pending
    {
        note!("{message}");
        if !kind.namespaced {
            prompt::warn_of_shared_change(name);
        }
        prompt::confirm(&format!("Approving {}.", approval.effect()), args.yes)?;

        let patch = MergePatch::annotation(approval.annotation(), value);
        kind.patch(connection, object.namespace().as_deref(), name, &patch)
            .await?;
    }

    let text = if args.output.is_structured() {
        args.output
            .serialize(&json!({ "approved": pending.is_some(), "object": title }))?
    } else if pending.is_some() {
        format!("Approved {title}\n")
    } else {
        format!("{title} has nothing to approve.\n")
    };
    Ok(Some(text))
}

/// Waits until the Restore asks for an approval, or is known to need none. It asks nothing during a lookup, which a
/// waiting Restore repeats.
async fn wait_for_question(connection: &Connection, restore: Restore) -> Result<Restore> {
    let has_decided = |restore: &Restore| {
        let mut status = restore.status.iter();
        restore.outcome().is_some() || status.any(|it| it.approval_token.is_some() || it.resolved.is_some())
    };
    let gives_up = |restore: &Restore| {
        let lacks_pvc = runs::has_reason(restore, &[Reason::WaitingForConsumer]);
        has_decided(restore) || lacks_pvc || runs::obstacle(restore.conditions()).is_some()
    };

    let restore = submit::wait_unless(connection, restore, submit::deadline(MAX_LOOKUP), gives_up).await?;
    ensure!(
        has_decided(&restore),
        "{} has not looked for its backup yet, so nothing was approved: {}",
        runs::title(&restore),
        runs::message(&restore)
    );
    Ok(restore)
}
