//! Keeps a future-dated `allow-mass-deletion` annotation, for example in a GitOps manifest, from approving more than
//! one mass deletion (`docs/design/deletion.md#approval`).

use super::lease::DeletionLease;
use super::status;
use crate::cache::views::RepositoryView;
use crate::context::{Context, Error};
use holdfast_api::names;
use holdfast_core::deletion::messages::AnnotationKeys;
use holdfast_core::deletion::{RepositoryFacts, ack, messages};
use holdfast_core::reasons::Reason;
use std::sync::Arc;

/// Limits the size of the Lease. The earliest timestamps are forgotten first.
const MAX_USED: usize = 1000;

/// The annotation names quoted in deletion messages.
pub const ANNOTATION_KEYS: AnnotationKeys<'static> = AnnotationKeys {
    allow_mass_deletion: names::ALLOW_MASS_DELETION,
    skip_snapshot_cleanup: names::SKIP_SNAPSHOT_CLEANUP,
};

/// The acknowledgement of an object that has no status yet, if it is dated after the object's creation.
#[must_use]
pub fn initial_future_acknowledgement(view: &RepositoryView) -> Option<String> {
    let value = view.annotation(names::ALLOW_MASS_DELETION)?;
    let created = view.metadata.creation_timestamp.as_ref().map(|t| t.0);
    let is_new = view.status.phase.is_none() && view.unique_id().is_none();
    (is_new && ack::parse(value) > created).then(|| value.to_owned())
}

/// Rejects a future-dated value that the object was created with. Must precede the object's first status.
pub async fn reject_initial(ctx: &Context, view: Arc<RepositoryView>) -> Result<Arc<RepositoryView>, Error> {
    let value = initial_future_acknowledgement(&view);
    let Some(value) = value.filter(|v| view.protection().invalid_acknowledgement.as_ref() != Some(v)) else {
        return Ok(view);
    };

    let note = messages::invalid_acknowledgement(ANNOTATION_KEYS, &value);
    let view = status::update(ctx, &view, |status| {
        status
            .deletion_protection
            .get_or_insert_default()
            .invalid_acknowledgement = Some(value);
    })
    .await?;
    ctx.events
        .warn(&view, Reason::InvalidMassDeletionAck, &note, "CorrectAnnotation")
        .await;
    Ok(view)
}

/// Copies clamped and rejected values from the statuses to the Lease, and marks annotations that repeat one as rejected.
/// A value takes effect one reconcile after it is recorded in the status, so it always reaches the Lease first.
pub async fn reject_reused(
    ctx: &Context,
    lease: &mut DeletionLease,
    repositories: &mut [RepositoryFacts],
) -> Result<(), Error> {
    let mut used = lease.used_acknowledgements();
    used.extend(repositories.iter().flat_map(ack::used_values));

    for repository in repositories {
        let value = repository.acknowledgement.as_deref().and_then(ack::parse);
        if value.is_some_and(|value| used.contains(&value)) {
            repository
                .rejected_acknowledgement
                .clone_from(&repository.acknowledgement);
        }
    }

    let used = used.into_iter().rev().take(MAX_USED).collect();
    lease.set_used_acknowledgements(ctx, &used).await
}
