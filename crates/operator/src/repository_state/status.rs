//! Reads a Repository or ClusterRepository from the API server and updates its status.

use crate::cache::keys::RepositoryKey;
use crate::cache::views::RepositoryView;
use crate::context::{Context, Error};
use holdfast_api::conditions::{self, ConditionStatus, STATUS_REJECTED};
use holdfast_api::diff;
use holdfast_api::repository::RepositoryStatus;
use holdfast_core::reasons::Reason;
use holdfast_runtime::condition_set::ConditionSet;
use holdfast_runtime::log;
use holdfast_runtime::read::find;
use jiff::{SignedDuration, Timestamp};
use kube::api::Api;
use std::sync::Arc;

/// How often a read-modify-write is attempted before its conflict is returned.
pub(super) const CONFLICT_ATTEMPTS: usize = 10;

/// How long the condition `StatusRejected` outlasts a rejection. Several controllers write the status, so the success of
/// one proves nothing, but each retries within this time.
const REJECTION_LIFETIME: SignedDuration = SignedDuration::from_mins(10);
/// How often a repeated rejection renews the condition. Each renewal requeues the rejected controller at once.
const RENEWAL_INTERVAL: SignedDuration = SignedDuration::from_mins(1);

/// Reads the object, bypassing the cache.
pub async fn read(ctx: &Context, key: &RepositoryKey) -> Result<Option<RepositoryView>, Error> {
    let name = key.name();
    Ok(match key.namespace() {
        Some(namespace) => find(&ctx.api(namespace), name)
            .await?
            .map(RepositoryView::namespaced),
        None => find(&Api::all(ctx.client.clone()), name)
            .await?
            .map(RepositoryView::cluster),
    })
}

/// Writes the status if `change` modifies it, and returns the updated object. Fails with a conflict if `view` is stale.
/// If the API server rejects the new status, this also sets the condition `StatusRejected`.
pub async fn update(
    ctx: &Context,
    view: &RepositoryView,
    change: impl FnOnce(&mut RepositoryStatus),
) -> Result<Arc<RepositoryView>, Error> {
    let result = write(ctx, view, change).await;
    if result.as_ref().is_err_and(is_content_rejected) {
        Box::pin(report_rejection(ctx, view)).await;
    }
    result
}

fn is_content_rejected(error: &Error) -> bool {
    let Error::Api(cause) = error else {
        return false;
    };
    // etcd's refusal of a large object arrives as an internal error: "request is too large" or "larger than max".
    error.is_rejection()
        || matches!(&**cause, kube::Error::Api(status) if status.code == 500 && status.message.contains("large"))
}

async fn report_rejection(ctx: &Context, view: &RepositoryView) {
    let now = ctx.clock.now();
    if rejected_at(&view.status).is_some_and(|time| now.duration_since(time) < RENEWAL_INTERVAL) {
        return;
    }

    let reported = write(ctx, view, |status| {
        let mut list = ConditionSet::new(&mut status.conditions, &view.metadata, now);
        // The API server's message can quote a tenant's value, so only the log has it.
        let reason = Reason::StatusRejected;
        list.clear(STATUS_REJECTED);
        list.set(STATUS_REJECTED, ConditionStatus::True, reason, &reason.message());
    });
    if let Err(error) = reported.await {
        tracing::debug!(%error, "cannot report the rejected status");
    }
}

fn rejected_at(status: &RepositoryStatus) -> Option<Timestamp> {
    conditions::get(&status.conditions, STATUS_REJECTED).map(|condition| condition.last_transition_time.0)
}

/// When to remove the condition `StatusRejected`. `None` if the status does not have it.
#[must_use]
pub fn rejection_expiry(status: &RepositoryStatus) -> Option<Timestamp> {
    rejected_at(status)?.checked_add(REJECTION_LIFETIME).ok()
}

/// The number of bytes that a value takes in a status.
#[must_use]
pub fn size_of_json(value: &impl serde::Serialize) -> usize {
    serde_json::to_vec(value).map_or(0, |json| json.len())
}

async fn write(
    ctx: &Context,
    view: &RepositoryView,
    change: impl FnOnce(&mut RepositoryStatus),
) -> Result<Arc<RepositoryView>, Error> {
    let mut status = view.status.clone();
    change(&mut status);
    let Some(patch) = diff::merge_patch(&view.status, &status) else {
        return Ok(Arc::new(view.clone()));
    };

    let name = view.key.name();
    let version = view.metadata.resource_version.as_deref().unwrap_or_default();
    let updated = if let Some(namespace) = view.key.namespace() {
        let api = ctx.api(namespace);
        let updated = ctx.writer.patch_status(&api, name, version, patch).await?;
        log::Object::new(&api, name).conditions(&view.status.conditions, &status.conditions);
        RepositoryView::namespaced(updated)
    } else {
        let api = Api::all(ctx.client.clone());
        let updated = ctx.writer.patch_status(&api, name, version, patch).await?;
        log::Object::new(&api, name).conditions(&view.status.conditions, &status.conditions);
        RepositoryView::cluster(updated)
    };
    Ok(Arc::new(updated))
}

/// Applies `change` to the latest status, retrying on conflicts. Does nothing if the object was deleted or re-created.
pub async fn update_latest(
    ctx: &Context,
    view: &RepositoryView,
    change: impl Fn(&mut RepositoryStatus),
) -> Result<(), Error> {
    for _ in 0..CONFLICT_ATTEMPTS {
        let latest = read(ctx, &view.key).await?;
        let Some(latest) = latest.filter(|latest| latest.uid() == view.uid()) else {
            return Ok(());
        };
        match update(ctx, &latest, &change).await {
            Err(Error::Conflict) => {}
            result => return result.map(drop),
        }
    }
    Err(Error::Conflict)
}
