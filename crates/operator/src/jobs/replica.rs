//! Describes the Job that copies a repository to the destination of a RepositoryReplication.

use super::backend;
use super::prerequisites::{check_volume, require_secret};
use super::{Mover, Owner, StartError, check_prerequisites, job_name, short_hash};
use crate::cache::views::RepositoryView;
use crate::context::Context;
use holdfast_api::{RepositoryReplication, names};
use holdfast_protocol::replication::{DESTINATION_DIR, DeleteExtra, Replication};
use holdfast_protocol::work::Operation;
use serde_json::json;

/// A first copy that takes longer continues in the next Job.
const DEADLINE_SECONDS: i64 = 48 * 3600;

/// Checks the Secrets and volumes of both sides, and describes the Job.
pub async fn mover(
    ctx: &Context,
    replication: &RepositoryReplication,
    source: &RepositoryView,
    delete_extra: Option<DeleteExtra>,
) -> Result<Mover, StartError> {
    let (owner, spec) = (Owner::of(replication), &replication.spec);
    let (storage, namespace) = (spec.destination.storage(), &owner.key.namespace);
    let (mut volume, mut mount) = backend::volume(storage, None)?;
    check_prerequisites(ctx, source, namespace, false).await??;
    if let Some(secret) = storage.secret() {
        require_secret(ctx, namespace, &secret.reference.name, secret.required_keys).await?;
    }
    check_volume(ctx, storage, namespace, String::new()).await?;

    let operation = Operation::Replicate(Box::new(Replication {
        destination: backend::backend_access(storage, DESTINATION_DIR),
        mount: DESTINATION_DIR.to_owned(),
        parallel: spec.sync.as_ref().and_then(|sync| sync.parallel).unwrap_or(1),
        times: spec.sync.iter().any(|sync| sync.times == Some(true)),
        must_exist: spec.sync.iter().any(|sync| sync.must_exist == Some(true)),
        delete_extra,
    }));
    let name = job_name(&format!("{}-repl-{}", owner.key.name, short_hash(&owner.uid)));
    let mut mover = Mover::new(ctx, source, owner, name, operation);
    mover.configure(spec.mover.as_ref(), None, DEADLINE_SECONDS);
    // The operator retries with an up-to-date list of deletions.
    mover.run_once();
    mover.startup_seconds = Some(super::stuck::DEFAULT_STARTUP_SECONDS);
    mover.settings.cache = None;
    mover.annotate(names::READS_FROM, source.unique_id().unwrap_or_default());
    volume["name"] = json!("destination");
    mount["name"] = json!("destination");
    mount["mountPath"] = json!(DESTINATION_DIR);
    mover.extra_volumes.push((volume, mount));
    Ok(mover)
}
