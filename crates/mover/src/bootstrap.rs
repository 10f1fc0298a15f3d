//! The bootstrap operation: applies a newly connected repository's parameters and reports its state.

use crate::failure::Failed;
use crate::log::log;
use holdfast_engine::{EngineError, Listing, Maintainer, Repository, SourceId};
use holdfast_protocol::outcome::{Expiring, MaintenanceOwner, OperationResult, REASON_LIMIT, SOURCE_LIMIT};
use holdfast_protocol::work::MoverJobSpec;
use jiff::Timestamp;
use std::collections::BTreeSet;
use std::time::Duration;

/// Whether this Job has created the repository.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    Created,
    Existing,
}

/// What a bootstrap reads from the repository.
#[derive(Default)]
struct State {
    listing: Listing,
    index_blobs: Option<u64>,
    maintainer: Option<Maintainer>,
}

impl State {
    fn read(repository: &dyn Repository) -> Result<Self, EngineError> {
        Ok(Self {
            listing: repository.list()?,
            index_blobs: log_error(repository.index_blobs()).unwrap_or_default(),
            maintainer: log_error(repository.maintainer()).unwrap_or_default(),
        })
    }
}

/// Fails only if the snapshots cannot be listed.
pub(crate) fn run(
    repository: &dyn Repository,
    spec: &MoverJobSpec,
    origin: Origin,
) -> Result<OperationResult, Failed> {
    let fingerprint = repository.fingerprint();
    let applied = log_error(repository.apply_parameters());
    // Existing locks must not lapse because a parameter was rejected.
    let extended = log_error(extend_locks(repository, spec));
    let stored = match origin {
        Origin::Created => Ok(None),
        Origin::Existing => log_error(repository.stored_locks()),
    };
    let blob_retention = stored.as_ref().ok().cloned().flatten();
    let configured = applied.and(stored).and(extended);

    let State {
        listing,
        index_blobs,
        maintainer,
    } = match origin {
        // A new repository has nothing to report, and each read would open it again.
        Origin::Created => State::default(),
        Origin::Existing => State::read(repository)?,
    };

    Ok(OperationResult::Bootstrapped {
        created: origin == Origin::Created,
        snapshots: (listing.snapshots.len() + listing.unreadable.len()) as u64,
        expiring: log_error(expiring(repository, &spec.cluster, &listing)).ok(),
        index_blobs,
        maintenance_owner: maintainer.and_then(maintenance_owner),
        // Later probes accept this fingerprint, so it must describe the state that the steps above checked.
        fingerprint: fingerprint
            .filter(|before| configured.is_ok() && repository.fingerprint().as_ref() == Some(before)),
        parameters_refused: configured.as_ref().err().map(|error| refusal(error, spec)),
        blob_retention,
        protected_until: configured.unwrap_or_default(),
    })
}

/// Extends the object locks if the job spec asks for it, and returns the time until which all data is then locked.
fn extend_locks(repository: &dyn Repository, spec: &MoverJobSpec) -> Result<Option<Timestamp>, EngineError> {
    let format = spec.repository.kopia.as_ref();
    match format.and_then(|format| format.extend_locks_seconds) {
        Some(timeout) => repository.extend_locks(Duration::from_secs(timeout.into())),
        None => Ok(None),
    }
}

/// Explains a rejected parameter. The tenants of central movers must not read the engine's own words.
fn refusal(error: &EngineError, spec: &MoverJobSpec) -> String {
    let why = if spec.central {
        error.classified()
    } else {
        error.to_string()
    };
    shortened(&why)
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
