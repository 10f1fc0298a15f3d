//! Finds the repository that a RepositoryReplication copies, and checks that the destination is separate storage.

use crate::cache::keys;
use crate::cache::views::RepositoryView;
use crate::context::Context;
use crate::jobs::Blocked;
use crate::repository_state::access;
use holdfast_api::backend::Storage;
use holdfast_api::repository::{Engine, RepositoryPhase};
use holdfast_api::{RepositoryReplication, validate};
use holdfast_core::reasons::Reason;
use std::sync::Arc;

/// Returns the source repository. Blocks if it is missing, not allowed, or cannot be copied to the destination.
pub fn resolve(ctx: &Context, replication: &RepositoryReplication) -> Result<Arc<RepositoryView>, Blocked> {
    let spec = &replication.spec;
    let namespace = replication.metadata.namespace.as_deref().unwrap_or_default();
    if let Some(error) = validate::replication(spec, Some(namespace)).first() {
        return Err(Blocked::new(Reason::InvalidSpec, error.to_string()));
    }

    let source = access::find(&ctx.cache, keys::resolve(&spec.source_ref, namespace).as_ref())?;
    if namespace != source.job_namespace(&ctx.settings.namespace) {
        access::check_namespace(&ctx.cache, &source, namespace)?;
    }

    let problem = if source.spec.engine != Engine::Kopia {
        "spec.sourceRef: RepositoryReplication requires engine Kopia. Use spec.repositories in the \
         SnapshotPolicy for a second Restic repository."
    } else if source.storage().point_in_time().is_some() {
        "spec.sourceRef: a repository with pointInTime cannot be replicated. Name the live repository."
    } else if source.storage().overlaps(spec.destination.storage()) {
        "spec.destination overlaps with the source. Use another volume, bucket or prefix."
    } else if identities_conflict(source.storage(), spec.destination.storage()) {
        "spec.destination.s3.auth: the source uses workloadIdentity, so the destination must use it too, with the \
         same serviceAccountName."
    } else {
        return Ok(source);
    };
    Err(Blocked::new(Reason::InvalidSpec, problem))
}

/// A pod has one ServiceAccount, and kopia would prefer the destination's S3 keys to the source's identity.
fn identities_conflict(source: Storage<'_>, destination: Storage<'_>) -> bool {
    let account = source.service_account();
    account.is_some() && destination.s3().is_some() && account != destination.service_account()
}

/// Blocks while the source is suspended or not ready.
pub fn check_ready(source: &RepositoryView) -> Result<(), Blocked> {
    if source.spec.suspend {
        let message = format!("Replication is paused because {} is suspended.", source.key);
        return Err(Blocked::new(Reason::Suspended, message));
    }

    let is_ready = source.status.phase == Some(RepositoryPhase::Ready);
    if is_ready && access::is_initialized(source) {
        return Ok(());
    }
    Err(Blocked::new(
        Reason::RepositoryNotReady,
        format!("Waiting for {} to become Ready.", source.key),
    ))
}
