//! The bootstrap operation: applies a newly connected repository's parameters and reports its state.

use crate::run::{Failed, log};
use holdfast_engine::{EngineError, Listing, Maintainer, Repository, SourceId};
use holdfast_protocol::outcome::{Expiring, MaintenanceOwner, OperationResult, REASON_LIMIT, SOURCE_LIMIT};
use holdfast_protocol::work::MoverJobSpec;
use std::cmp::Reverse;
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

/// Maximum sources whose policies are read, to stay within the Job's deadline.
const MAX_SOURCES: usize = 500;

/// This cluster's sources, most recently backed up first.
fn sources(cluster: &str, listing: &Listing) -> Vec<SourceId> {
    let mut ours: Vec<_> = listing
        .snapshots
        .iter()
        .filter(|s| s.cluster.as_deref() == Some(cluster))
        .collect();
    ours.sort_by_key(|s| Reverse(s.start));
    let mut seen = BTreeSet::new();
    let first = ours.into_iter().filter(|s| seen.insert(&s.source));
    first.take(MAX_SOURCES).map(|s| s.source.clone()).collect()
}

/// Finds this cluster's sources whose kopia policy expires snapshots.
fn expiring(repository: &dyn Repository, cluster: &str, listing: &Listing) -> Result<Expiring, EngineError> {
    let sources = sources(cluster, listing);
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

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use holdfast_engine::SnapshotInfo;
    use jiff::Timestamp;

    #[test]
    fn sources_are_distinct_newest_first_and_bounded() {
        let snapshot = |n: usize, cluster: &str| SnapshotInfo {
            id: n.to_string(),
            source: SourceId {
                username: "policy".to_owned(),
                hostname: "namespace".to_owned(),
                path: format!("/{}", n / 2),
            },
            start: Timestamp::from_second(i64::try_from(n).unwrap()).unwrap(),
            end: None,
            cluster: Some(cluster.to_owned()),
            snapshot_uid: None,
            pinned: false,
            pin_is_ours: false,
            root: None,
            tags: std::collections::BTreeMap::new(),
            sizes: None,
        };
        let mut listing = Listing::default();
        listing.snapshots.extend((0..4000).map(|n| snapshot(n, "ours")));
        listing.snapshots.push(snapshot(9000, "another"));
        let paths: Vec<String> = sources("ours", &listing).into_iter().map(|s| s.path).collect();
        assert_eq!(paths.len(), MAX_SOURCES);
        assert_eq!((paths[0].as_str(), paths[499].as_str()), ("/1999", "/1500"));
    }
}
