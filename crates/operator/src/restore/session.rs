//! Starts and ends browse sessions: Restores whose Job serves files to the kubectl plugin (`docs/design/browse.md`).
//!
//! A session's Job takes the place of the Job that selects the snapshot, and so passes the same checks.

use super::observe::RestoreFacts;
use super::{act, finish, source};
use crate::cache::keys::ObjectKey;
use crate::cache::views::RepositoryView;
use crate::context::{Context, Error};
use crate::repository_state::access;
use holdfast_api::Restore;
use holdfast_core::identity::SourceIdentity;
use holdfast_core::restore::RestoreReason;
use holdfast_protocol::browse::{LIFETIME_SECONDS, PORT, Session};
use holdfast_protocol::restore::SnapshotQuery;
use holdfast_protocol::work::Operation;
use holdfast_runtime::queue::Next;
use jiff::{SignedDuration, Timestamp};

const IDLE_SECONDS: u64 = 300;
/// The pod keeps Jobs on other nodes from mounting a ReadWriteOnce volume. It must leave before their startup deadline.
const IDLE_SECONDS_ON_PVC: u64 = 120;
/// The age up to which a failed session stays, so that the plugin can read the cause.
const FAILED_LIFETIME_SECONDS: i64 = 300;

/// The operation of a Restore's first Job.
#[must_use]
pub fn operation(
    ctx: &Context,
    restore: &Restore,
    view: &RepositoryView,
    mut wanted: SnapshotQuery,
) -> Operation {
    let Some(browse) = &restore.spec.target.browse else {
        wanted.selection = match &restore.spec.selection {
            Some(selection) => selection.paths.clone(),
            None => vec!["/".to_owned()],
        };
        return Operation::Resolve { wanted };
    };
    let named = SourceIdentity {
        username: wanted.username.clone(),
        hostname: wanted.hostname.clone(),
    };
    let namespace = ObjectKey::of(restore).namespace;
    let on_pvc = view.storage().pvc_name().is_some();
    let session = Session {
        token_hash: browse.token_hash.clone(),
        port: PORT,
        idle_seconds: if on_pvc { IDLE_SECONDS_ON_PVC } else { IDLE_SECONDS },
        // Only a Restore with `source.identity` can read every snapshot of an identity.
        other_clusters: source::ownership_error(&ctx.cache, view, &named, &namespace, false).is_none(),
    };
    Operation::Browse { wanted, session }
}

#[derive(Debug)]
enum Verdict {
    /// Reconcile like any other Restore.
    Continue,
    Fail(String),
    /// Keep the failed Restore for this long.
    Keep(SignedDuration),
    Delete,
}

/// `allowed` is whether the namespace may still use the repository.
fn decide(facts: &RestoreFacts, allowed: bool, now: Timestamp) -> Verdict {
    let created = facts.view.metadata.creation_timestamp.as_ref();
    let age = created.map_or(0, |time| now.duration_since(time.0).as_secs());
    if facts.has_ended() && age < FAILED_LIFETIME_SECONDS {
        return Verdict::Keep(SignedDuration::from_secs(FAILED_LIFETIME_SECONDS - age));
    }
    if facts.has_ended() || age >= LIFETIME_SECONDS {
        return Verdict::Delete;
    }
    match &facts.job {
        // A user is waiting, so a failure is reported instead of retried.
        Some(job) if job.is_finished() => match job.output.outcome().map(|outcome| &outcome.error) {
            Ok(None) => Verdict::Delete,
            Ok(Some(failure)) => Verdict::Fail(failure.message.clone()),
            Err(cause) => Verdict::Fail(format!("The session's Job failed: {cause}.")),
        },
        Some(_) if !allowed => Verdict::Delete,
        Some(_) | None => Verdict::Continue,
    }
}

/// Ends a session that is idle, failed, too old or no longer allowed. `None` if the reconcile should continue.
pub async fn supervise(ctx: &Context, facts: &RestoreFacts, now: Timestamp) -> Result<Option<Next>, Error> {
    if !facts.browses() {
        return Ok(None);
    }
    let namespace = ObjectKey::of(&*facts.view).namespace;
    let repository = facts.repository_key().and_then(|key| ctx.cache.repository(&key));
    let allowed =
        repository.is_some_and(|view| access::check_namespace(&ctx.cache, &view, &namespace).is_ok());
    Ok(match decide(facts, allowed, now) {
        Verdict::Continue => None,
        Verdict::Fail(message) => Some(
            Box::pin(finish::end(
                ctx,
                facts,
                RestoreReason::RestoreFailed,
                &message,
                now,
            ))
            .await?,
        ),
        Verdict::Keep(time) => Some(time.into()),
        Verdict::Delete => {
            act::cleanup(ctx, facts).await?;
            // Garbage collection removes the Job and its pod.
            ctx.writer.delete_unchanged(&*facts.view).await?;
            Some(Next::Settled)
        }
    })
}
