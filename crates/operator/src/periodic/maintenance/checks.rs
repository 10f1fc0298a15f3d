//! Finds the obstacles that keep a Maintenance from running.

use crate::cache::keys::ObjectKey;
use crate::cache::views::RepositoryView;
use crate::context::Context;
use crate::jobs::{self, Blocked, StartError, blocked};
use crate::repository_state::{access, lock};
use holdfast_api::repository::Engine;
use holdfast_api::{Maintenance, conditions, validate};
use holdfast_core::periodic::maintenance::{DeletedData, Effort, RepositoryActivity, wait};
use holdfast_core::reasons::Reason;
use jiff::Timestamp;
use kube::ResourceExt;

/// Blocks if the spec is invalid, or sets a field that the repository's engine does not support.
pub fn check_spec(maintenance: &Maintenance, repository: Option<&RepositoryView>) -> Result<(), Blocked> {
    let mut errors: Vec<String> = validate::maintenance(&maintenance.spec)
        .iter()
        .map(ToString::to_string)
        .collect();
    if maintenance.spec.ownership.is_some() && repository.is_some_and(|r| r.spec.engine == Engine::Restic) {
        errors.push(
            "spec.ownership requires engine Kopia, because restic repositories do not record a \
             maintenance owner. Remove the field and make sure that only one client runs maintenance"
                .to_owned(),
        );
    }

    if errors.is_empty() {
        return Ok(());
    }
    Err(Blocked::new(Reason::InvalidSpec, errors.join("; ")))
}

/// Checks that a Job can run on the repository, and that no older Maintenance targets the same physical repository.
pub async fn check_repository(
    ctx: &Context,
    maintenance: &Maintenance,
    view: &RepositoryView,
) -> Result<(), StartError> {
    let namespace = view.maintenance_namespace(&ctx.settings.namespace);
    if !access::may_maintain(ctx, view, &ObjectKey::of(maintenance).namespace) {
        let message = format!(
            "Maintenance of {} runs in namespace {namespace}, which must be allowed to use the repository. \
             Create the Maintenance in that namespace.",
            view.key
        );
        return Err(blocked(Reason::NamespaceNotAllowed, message));
    }

    if view.is_read_only() {
        return Err(Blocked::because(Reason::RepositoryReadOnly).into());
    }
    if view.spec.suspend {
        let message = "The repository has spec.suspend set. Unset it to resume maintenance.";
        return Err(blocked(Reason::Suspended, message));
    }
    if !access::is_initialized(view) || view.metadata.deletion_timestamp.is_some() {
        return Err(Blocked::because(Reason::RepositoryNotReady).into());
    }

    // A slow repository is still maintained, because maintenance may speed it up.
    let reached = conditions::get(&view.status.conditions, conditions::BACKEND_REACHABLE);
    if reached.is_some_and(|c| c.status == "False" && c.reason == Reason::BackendUnreachable) {
        return Err(Blocked::because(Reason::BackendUnreachable).into());
    }
    jobs::check_prerequisites(ctx, view, namespace).await?;

    let others = access::maintenances(ctx, &view.key);
    if others
        .iter()
        .any(|other| creation_order(other) < creation_order(maintenance))
    {
        return Err(Blocked::because(Reason::DuplicateMaintenance).into());
    }
    Ok(())
}

fn creation_order(maintenance: &Maintenance) -> (Timestamp, ObjectKey) {
    let created = maintenance.creation_timestamp().map_or(Timestamp::MAX, |t| t.0);
    (created, ObjectKey::of(maintenance))
}

/// Applies [`wait`] to the deletions of all objects that share the physical repository.
pub async fn check_deletions(
    ctx: &Context,
    repository: &RepositoryView,
    effort: Effort,
) -> Result<(), StartError> {
    let deleting = lock::is_deleting(ctx, repository.unique_id().unwrap_or_default()).await?;
    let objects = ctx.cache.repositories_of(&ctx.cache.queue_of(&repository.key));
    let activity = RepositoryActivity {
        deletions_paused: ctx.settings.deletions_paused,
        mass_deletion_held: objects.iter().any(|view| view.holds_mass_deletion()),
        deleting,
    };

    let deleted_data = match repository.spec.engine {
        Engine::Kopia if effort == Effort::Quick => DeletedData::Kept,
        Engine::Kopia | Engine::Restic | Engine::Unknown => DeletedData::Removed,
    };
    match wait(activity, deleted_data) {
        Some(cause) => Err(blocked(cause.reason(), cause.message())),
        None => Ok(()),
    }
}
