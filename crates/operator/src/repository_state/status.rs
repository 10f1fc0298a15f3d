//! Reads a Repository or ClusterRepository from the API server and updates its status.

use crate::cache::keys::RepositoryKey;
use crate::cache::views::RepositoryView;
use crate::context::{Context, Error};
use holdfast_api::diff;
use holdfast_api::repository::RepositoryStatus;
use holdfast_runtime::log;
use holdfast_runtime::read::find;
use kube::api::Api;
use std::sync::Arc;

/// How often a read-modify-write is attempted before its conflict is returned.
pub(super) const CONFLICT_ATTEMPTS: usize = 10;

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
pub async fn update(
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
    let log_conditions =
        |object: log::Object<'_>| object.conditions(&view.status.conditions, &status.conditions);
    Ok(Arc::new(if let Some(namespace) = view.key.namespace() {
        let api = ctx.api(namespace);
        let updated = ctx.writer.patch_status(&api, name, version, patch).await?;
        log_conditions(log::Object::new(&api, name));
        RepositoryView::namespaced(updated)
    } else {
        let api = Api::all(ctx.client.clone());
        let updated = ctx.writer.patch_status(&api, name, version, patch).await?;
        log_conditions(log::Object::new(&api, name));
        RepositoryView::cluster(updated)
    }))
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
