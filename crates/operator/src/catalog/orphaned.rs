//! Deletes the discovered Snapshots of a repository object that no longer exists (`docs/design/retention.md#catalog`).

use super::index::Protection;
use crate::cache::keys::QueueKey;
use crate::cache::views::SnapshotView;
use crate::context::{Context, Error};
use crate::repository_state::{scan, status};

/// Deletes a discovered Snapshot whose repository object is gone, unless a user protected it. The data stays.
pub async fn delete_if_orphaned(ctx: &Context, view: &SnapshotView) -> Result<(), Error> {
    let Some((repository, unique_id)) = view.recorded_repository().zip(view.recorded_unique_id()) else {
        return Ok(());
    };
    if !view.is_discovered()
        || Protection::of(view) != Protection::default()
        || ctx.cache.repository(&repository).is_some()
        || status::read(ctx, &repository).await?.is_some()
    {
        return Ok(());
    }
    // Other repository objects for the same storage did not discover the snapshot while this Snapshot recorded it. Ask
    // them to scan again, so that the data keeps an object.
    for other in ctx
        .cache
        .repositories_of(&QueueKey::Physical(unique_id.to_owned()))
    {
        scan::request(ctx, &other, ctx.clock.now()).await?;
    }
    Ok(ctx.writer.delete_unchanged(view).await?)
}
