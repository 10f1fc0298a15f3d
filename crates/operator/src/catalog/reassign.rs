//! Keeps a Snapshot's repository reference and its `Unreachable` condition current when repository objects come and go
//! (`docs/design/history.md#storage`).

use super::index::Protection;
use super::vanished::ran_during_move;
use crate::cache::views::{RepositoryView, SnapshotView};
use crate::cache::{CachedNamespace, keys};
use crate::context::{Context, Error};
use crate::repository_state::storage::Address;
use crate::repository_state::{scan, snapshot_status, status};
use holdfast_api::conditions::{self, HasConditions as _, UNREACHABLE};
use holdfast_core::reasons::Reason;
use holdfast_runtime::condition_set::ConditionSet;

/// Points a finished Snapshot at the owner of its backup. Deletes a discovered Snapshot whose repository object is gone
/// without a successor, unless a user protected it; the data stays. Returns whether the Snapshot was changed.
pub async fn follow_storage(ctx: &Context, view: &SnapshotView) -> Result<bool, Error> {
    let Some(address) = Address::of(view) else {
        return Ok(false);
    };
    let is_gone = ctx.cache.repository(&address.repository).is_none();
    if ctx.cache.namespace(address.namespace) == CachedNamespace::Terminating
        // The cache also lacks an object that it cannot decode.
        || (is_gone && status::read(ctx, &address.repository).await?.is_some())
    {
        return Ok(false);
    }

    let owner = address.owner(&ctx.cache);
    let reader = address.reader(&ctx.cache);
    if is_gone && owner.is_none() && view.is_discovered() && Protection::of(view) == Protection::default() {
        // No other object for the same storage discovered the snapshot while this Snapshot recorded it.
        request_scan(ctx, reader.as_deref()).await?;
        ctx.writer.delete_unchanged(view).await?;
        return Ok(true);
    }

    let condition = match &reader {
        Some(reader) if owner.as_ref().is_some_and(|owner| owner.key == reader.key) => None,
        Some(reader) => {
            let message = format!(
                "Restores read this backup through {}, which never deletes it.",
                reader.key
            );
            Some((Reason::AsExpected, message))
        }
        None => Some(address.explain_unreachable(&ctx.cache)),
    };

    let published = conditions::get(view.conditions(), UNREACHABLE).map(|condition| &condition.message);
    let is_published = published == condition.as_ref().map(|(_, message)| message);
    let moved = owner.filter(|owner| has_moved(&address, owner));
    if is_published && moved.is_none() {
        return Ok(false);
    }

    if condition.is_some() || moved.as_ref().is_some_and(|owner| ran_during_move(view, owner)) {
        // A replica may lack the backup.
        request_scan(ctx, reader.as_deref()).await?;
    }

    snapshot_status::update(ctx, view, |status| {
        if let Some(owner) = moved {
            let resolved = status.resolved.get_or_insert_default();
            resolved.repository = Some(keys::reference_to(&owner.key));
            resolved.storage.clone_from(&owner.status.storage);
        }
        let mut list = ConditionSet::new(&mut status.conditions, &view.metadata, ctx.clock.now());
        match condition {
            Some((reason, message)) => list.set(UNREACHABLE, reader.is_none().into(), reason, &message),
            None => list.clear(UNREACHABLE),
        }
    })
    .await?;
    Ok(true)
}

/// Whether the backup's owner is another object, or has another location, than the Snapshot records.
fn has_moved(address: &Address<'_>, owner: &RepositoryView) -> bool {
    let locations = owner.status.storage.as_deref().zip(address.storage);
    owner.key != address.repository || locations.is_some_and(|(current, recorded)| current != recorded)
}

async fn request_scan(ctx: &Context, repository: Option<&RepositoryView>) -> Result<(), Error> {
    match repository {
        Some(repository) => scan::request(ctx, repository, ctx.clock.now()).await,
        None => Ok(()),
    }
}
