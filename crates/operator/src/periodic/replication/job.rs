//! Describes the Job that copies a repository to the destination of a RepositoryReplication.

use crate::cache::keys::ObjectKey;
use crate::cache::views::RepositoryView;
use crate::context::Context;
use crate::jobs::{self, Mover, Owner, StartError};
use holdfast_api::approval::Approval;
use holdfast_api::replication::SyncOptions;
use holdfast_api::{RepositoryReplication, RepositoryReplicationSpec};
use holdfast_protocol::replication::{DESTINATION_DIR, DeleteExtra, Replication};
use holdfast_protocol::work::Operation;

/// Checks the Secrets and volumes of both sides, and describes the Job.
pub async fn mover(
    ctx: &Context,
    replication: &RepositoryReplication,
    source: &RepositoryView,
    delete_extra: Option<DeleteExtra>,
    name: String,
) -> Result<Mover, StartError> {
    let RepositoryReplicationSpec {
        destination,
        sync,
        mover: settings,
        // Read by `tasks` and `source::resolve`.
        source_ref: _,
        schedule: _,
        suspend: _,
        destination_encryption: _, // Unsupported.
    } = &replication.spec;
    let SyncOptions {
        parallel,
        times,
        must_exist,
        delete_extra: _, // Read by `record_deletions`.
        // Unsupported.
        update: _,
        max_download_speed_bytes_per_second: _,
        max_upload_speed_bytes_per_second: _,
    } = sync.clone().unwrap_or_default();

    let key = ObjectKey::of(replication);
    let storage = destination.storage();
    jobs::check_prerequisites(ctx, source, &key.namespace).await?;
    jobs::check_storage(ctx, storage, &key.namespace).await?;

    let (destination, mount) = jobs::second_storage(storage, "destination", DESTINATION_DIR)?;
    let last_run = replication.status.as_ref().and_then(|s| s.last_run.as_ref());
    let operation = Operation::Replicate(Box::new(Replication {
        destination,
        mount: DESTINATION_DIR.to_owned(),
        parallel: parallel.unwrap_or(1),
        times: times == Some(true),
        must_exist: must_exist == Some(true),
        delete_extra,
        stopped: last_run.is_some_and(|run| run.approval_token.is_some()),
        approved: Approval::DestinationDeletion
            .value(&replication.metadata)
            .map(str::to_owned),
    }));

    let mut mover = Mover::new(ctx, source, Owner::of(replication), name, operation);
    mover.configure(settings.as_ref(), None, None);
    // The operator retries with an up-to-date list of deletions.
    mover.run_once();
    mover.extra_mounts.push(mount);
    if let Some(name) = storage.service_account() {
        mover.service_account = Some(name.to_owned());
    }
    Ok(mover)
}
