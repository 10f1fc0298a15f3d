//! The bootstrap operation: applies a newly connected repository's parameters and reports its state.

use crate::failure::Failed;
use crate::log::log;
use holdfast_engine::{EngineError, Listing, Maintainer, Repository, SourceId};
use holdfast_protocol::outcome::{Expiring, MaintenanceOwner, OperationResult, REASON_LIMIT, SOURCE_LIMIT};
use holdfast_protocol::work::MoverJobSpec;
use std::collections::BTreeSet;
use std::time::Duration;

pub(crate) fn run(
    repository: &dyn Repository,
    spec: &MoverJobSpec,
    created: bool,
) -> Result<OperationResult, Failed> {
    let timeout = spec
        .repository
        .kopia
        .as_ref()
        .and_then(|kopia| kopia.extend_locks_seconds);
    let fingerprint = repository.fingerprint();
    let applied = log_error(repository.apply_parameters());
    // Existing locks must not lapse because a parameter was rejected.
    let extended = timeout.map_or(Ok(None), |seconds| {
        log_error(repository.extend_locks(Duration::from_secs(seconds.into())))
    });
    let result = applied.and(extended);
    // A repository that this Job has just created has nothing to report, and each read would open it again.
    let (listing, index_blobs, maintainer) = if created {
        (Listing::default(), None, None)
    } else {
        (
            repository.list()?,
            log_error(repository.index_blobs()).ok().flatten(),
            log_error(repository.maintainer()).ok().flatten(),
        )
    };
    let snapshots = (listing.snapshots.len() + listing.unreadable.len()) as u64;
    Ok(OperationResult::Bootstrapped {
        created,
        snapshots,
        expiring: log_error(expiring(repository, &spec.cluster, &listing)).ok(),
        index_blobs,
        maintenance_owner: maintainer.and_then(maintenance_owner),
        // Later probes accept this fingerprint, so it must describe the state that the steps above checked.
        fingerprint: fingerprint
            .filter(|before| result.is_ok() && repository.fingerprint().as_ref() == Some(before)),
        protected_until: result.clone().ok().flatten(),
        parameters_refused: result.err().map(|error| {
            shortened(&if spec.central {
                error.classified()
            } else {
                error.to_string()
            })
        }),
    })
}

/// `None` if no client has claimed the maintenance.
fn maintenance_owner(recorded: Maintainer) -> Option<MaintenanceOwner> {
    (!recorded.name.is_empty() && !recorded.is_default).then(|| MaintenanceOwner {
        name: shortened(&recorded.name),
        last_run: recorded.last_run,
    })
}

fn shortened(why: &str) -> String {
    if why.chars().count() <= REASON_LIMIT {
        return why.to_owned();
    }
    why.chars().take(REASON_LIMIT - 1).chain(['…']).collect()
}

/// Logs the error of an optional step. It must not fail the connection, which every backup waits for.
fn log_error<T>(done: Result<T, EngineError>) -> Result<T, EngineError> {
    done.inspect_err(|error| log(&format!("connected with a warning: {error}")))
}

/// Finds this cluster's sources whose kopia policy expires snapshots.
fn expiring(repository: &dyn Repository, cluster: &str, listing: &Listing) -> Result<Expiring, EngineError> {
    let ours = listing
        .snapshots
        .iter()
        .filter(|s| s.cluster.as_deref() == Some(cluster));
    let distinct: BTreeSet<_> = ours.map(|s| &s.source).collect();
    let sources: Vec<SourceId> = distinct.into_iter().cloned().collect();
    if sources.is_empty() {
        return Ok(Expiring::default());
    }
    let found = repository.expiring(&sources)?;
    let first = found.first().map(ToString::to_string).unwrap_or_default();
    Ok(Expiring {
        sources: found.len() as u64,
        first: first.chars().take(SOURCE_LIMIT).collect(),
    })
}
