//! Starts the Job that pins or unpins a snapshot in its repository. Retention never deletes a pinned snapshot.

use crate::cache::keys::ObjectKey;
use crate::cache::views::{RepositoryView, SnapshotView};
use crate::context::{Context, Error};
use crate::jobs::{self, Mover, Owner, StartError, backup, blocked, job_name, short_hash};
use crate::repository_state::access;
use crate::repository_state::snapshot_status::{pin_status, update};
use holdfast_api::names;
use holdfast_api::repository::RepositoryPhase;
use holdfast_core::reasons::Reason;
use holdfast_protocol::work::{Operation, PinItem};
use holdfast_runtime::read::find;
use std::sync::Arc;

/// Short, because a delete Job may be waiting.
const DEADLINE_SECONDS: i64 = 600;

/// Records the Job's name in one reconcile and creates the Job in the next. `on` is the desired value of the pin.
pub async fn start(ctx: &Context, view: &SnapshotView, on: bool) -> Result<(), StartError> {
    let repository = usable_repository(ctx, view)?;
    let setting = backup::credential_consumer(ctx, view).setting;
    let project_credentials =
        jobs::check_with_projection(ctx, &repository, &view.key().namespace, setting.as_ref()).await?;

    let name = name(ctx, view);
    if pin_status(view).and_then(|pin| pin.job.as_ref()) != Some(&name) {
        return Ok(update(ctx, view, |s| s.pin.get_or_insert_default().job = Some(name)).await?);
    }
    let Some((id, source)) = view.snapshot_id().zip(view.source()) else {
        return Ok(());
    };

    let item = PinItem {
        uid: view.uid().to_owned(),
        snapshot_id: id.to_owned(),
        source,
        start_time: view.status.as_ref().and_then(|s| s.timing.as_ref()?.start_time),
        on,
    };
    let mut mover = Mover::new(ctx, &repository, Owner::of(view), name, Operation::Pin { item });
    mover.active_deadline_seconds = Some(DEADLINE_SECONDS);
    mover.project_credentials = project_credentials;
    mover.annotate(names::PIN_TARGET, on);
    mover.annotate(
        names::PIN_REPOSITORY_ID,
        repository.unique_id().unwrap_or_default(),
    );

    jobs::start_if(ctx, mover, is_unchanged(ctx, view, on)).await?;
    Ok(())
}

fn usable_repository(ctx: &Context, view: &SnapshotView) -> Result<Arc<RepositoryView>, StartError> {
    let Some(repository) = view
        .recorded_repository()
        .and_then(|key| ctx.cache.repository(&key))
    else {
        let message = "Cannot change the pin: the Snapshot's repository object was deleted. Re-create it.";
        return Err(blocked(Reason::RepositoryNotFound, message));
    };

    access::check_namespace(&ctx.cache, &repository, &view.key().namespace)?;
    repository
        .check_writable()
        .map_err(|error| blocked(Reason::RepositoryReadOnly, error.to_string()))?;
    let key = &repository.key;
    if repository.spec.suspend {
        let message = format!("Cannot change the pin while {key} is suspended.");
        return Err(blocked(Reason::Suspended, message));
    }

    let ready = repository.status.phase == Some(RepositoryPhase::Ready);
    if !ready || repository.unique_id() != view.recorded_unique_id() {
        let message = format!(
            "Cannot change the pin: {key} is not ready or now points to another repository. Check \
             its conditions."
        );
        return Err(blocked(Reason::RepositoryNotReady, message));
    }
    Ok(repository)
}

/// `<snapshot>-pin`, with a hash appended if another Job has that name or another Snapshot's backup needs it.
fn name(ctx: &Context, view: &SnapshotView) -> String {
    let key = view.key();
    let owner = Owner::of(view);
    let plain = ObjectKey::new(&key.namespace, job_name(&format!("{}-pin", key.name)));
    if ctx.cache.snapshot(&plain).is_none() && ctx.cache.job(&plain).is_none_or(|job| owner.owns(&job)) {
        return plain.name;
    }
    job_name(&format!("{}-pin-{}", key.name, short_hash(view.uid())))
}

/// Re-reads the Snapshot uncached, because a delete Job may take it as soon as it is terminating.
async fn is_unchanged(ctx: &Context, view: &SnapshotView, on: bool) -> Result<bool, Error> {
    let key = view.key();
    let latest = find(&ctx.api::<SnapshotView>(&key.namespace), &key.name).await?;
    Ok(latest.is_some_and(|latest| {
        latest.uid() == view.uid()
            && latest.metadata.deletion_timestamp.is_none()
            && latest.spec.pin == on
            && latest.snapshot_id() == view.snapshot_id()
    }))
}
