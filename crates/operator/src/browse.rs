//! Starts and ends browse sessions: Restores whose Job serves files to the kubectl plugin (`docs/design/browse.md`).
//!
//! A session's Job takes the place of the Job that looks up the snapshot, and so passes the same checks.

use crate::cache::views::RepositoryView;
use crate::context::{Context, Error};
use crate::identity::IdentityOrigin;
use crate::repository_state::access;
use crate::restore::{self, Query, RestoreFacts, RestoreStep, Stage};
use holdfast_api::Restore;
use holdfast_api::restore::{Browse, Resolution};
use holdfast_core::identity::SourceIdentity;
use holdfast_core::restore::RestoreReason;
use holdfast_protocol::browse::{LIFETIME_SECONDS, PORT, Session};
use holdfast_protocol::work::Operation;
use holdfast_runtime::queue::Next;
use jiff::{SignedDuration, Timestamp};
use std::sync::Arc;

const IDLE_SECONDS: u64 = 300;
/// The pod keeps Jobs on other nodes from mounting a ReadWriteOnce volume. It must leave before their startup deadline.
const IDLE_SECONDS_ON_PVC: u64 = 120;
/// The age up to which a failed session stays, so that the plugin can read the cause.
const FAILED_LIFETIME_SECONDS: i64 = 300;

/// Reconciles a Restore whose `spec.target.browse` is `browse`.
///
/// # Errors
/// [`Error::Conflict`] if the object has changed, or the error of an API request. Obstacles are reported in conditions.
pub async fn reconcile(ctx: &Context, restore: Arc<Restore>, browse: &Browse) -> Result<Next, Error> {
    let now = ctx.clock.now();
    let facts = Box::pin(restore::observe(ctx, restore)).await?;
    let repository = facts.repository_key().and_then(|key| ctx.cache.repository(&key));
    let access = match repository {
        Some(view) if access::check_namespace(&ctx.cache, &view, facts.namespace()).is_ok() => {
            RepositoryAccess::Allowed
        }
        Some(_) | None => RepositoryAccess::Denied,
    };

    match decide(&facts, access, now) {
        SessionStep::Restore(RestoreStep::StartLookup(query, repository)) => {
            Box::pin(start(ctx, &facts, browse, *query, &repository, now)).await
        }
        SessionStep::Restore(step) => Box::pin(restore::apply(ctx, &facts, step, now)).await,
        SessionStep::Keep(time) => Ok(time.into()),
        SessionStep::Delete => {
            restore::release_job(ctx, &facts).await?;
            // Garbage collection removes the Job and its pod.
            ctx.writer.delete_unchanged(&*facts.restore).await?;
            Ok(Next::AwaitChange)
        }
    }
}

/// Whether the session's namespace may use its repository.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RepositoryAccess {
    Allowed,
    Denied,
}

enum SessionStep {
    /// Take this step like any other Restore.
    Restore(RestoreStep),
    /// Keep the failed Restore for this long.
    Keep(SignedDuration),
    Delete,
}

fn fail(reason: RestoreReason, message: &str) -> SessionStep {
    SessionStep::Restore(RestoreStep::Fail(reason, message.to_owned()))
}

/// Ends a session that is idle, failed, too old or no longer allowed to use its repository.
fn decide(facts: &RestoreFacts, access: RepositoryAccess, now: Timestamp) -> SessionStep {
    let created = facts.restore.metadata.creation_timestamp.as_ref();
    let age = created.map_or(0, |time| now.duration_since(time.0).as_secs());
    let has_ended = facts.stage() != Stage::Selecting && facts.stage() != Stage::LeavingEmpty;
    if has_ended && age < FAILED_LIFETIME_SECONDS {
        return SessionStep::Keep(SignedDuration::from_secs(FAILED_LIFETIME_SECONDS - age));
    }
    if has_ended || age >= LIFETIME_SECONDS {
        return SessionStep::Delete;
    }

    // A session also serves the recycle bin, which a namespace's consent does not cover.
    if facts.source_namespace() != facts.namespace() {
        let message = "spec.target.browse requires a source in the Restore's own namespace. Create the \
            Restore in the source's namespace.";
        return fail(RestoreReason::InvalidSpec, message);
    }

    match &facts.job {
        // A user is waiting, so a failure is reported instead of retried.
        Some(job) if job.is_finished() => match job.output.outcome().map(|outcome| &outcome.error) {
            Ok(None) => SessionStep::Delete,
            Ok(Some(failure)) => fail(RestoreReason::RestoreFailed, &failure.message),
            Err(cause) => fail(
                RestoreReason::RestoreFailed,
                &format!("The session's Job failed: {cause}."),
            ),
        },
        Some(_) if access == RepositoryAccess::Denied => SessionStep::Delete,
        Some(_) | None => match (restore::decide(facts, now), &facts.repository) {
            (RestoreStep::Select(snapshot), _) if snapshot.resolution == Resolution::Snapshot => {
                let message = "The Snapshot does not record its source, so it cannot be browsed. Name its policy instead.";
                fail(RestoreReason::RestoreFailed, message)
            }
            // A restore waits until someone repairs the repository, which would leave the user's command hanging.
            (RestoreStep::Wait(..), Some(Err(blocked))) => {
                fail(RestoreReason::RestoreFailed, &blocked.message)
            }
            (step, _) => SessionStep::Restore(step),
        },
    }
}

async fn start(
    ctx: &Context,
    facts: &RestoreFacts,
    browse: &Browse,
    Query { wanted, .. }: Query,
    repository: &RepositoryView,
    now: Timestamp,
) -> Result<Next, Error> {
    let named = SourceIdentity {
        username: wanted.username.clone(),
        hostname: wanted.hostname.clone(),
    };
    let on_pvc = repository.storage().pvc_name().is_some();
    let session = Session {
        token_hash: browse.token_hash.clone(),
        port: PORT,
        idle_seconds: if on_pvc { IDLE_SECONDS_ON_PVC } else { IDLE_SECONDS },
        // Only a Restore with `source.identity` can read every snapshot of an identity.
        other_clusters: restore::ownership_error(
            &ctx.cache,
            repository,
            &named,
            facts.namespace(),
            IdentityOrigin::UserSupplied,
        )
        .is_none(),
    };

    let mut mover = restore::mover(ctx, facts, repository, Operation::Browse { wanted, session });
    mover.active_deadline_seconds = Some(LIFETIME_SECONDS);
    mover.run_once();

    let message = format!("Job {} runs the browse session.", mover.key());
    restore::start_lookup_job(ctx, facts, mover, &message, now).await
}
