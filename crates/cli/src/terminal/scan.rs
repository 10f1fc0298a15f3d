//! Waits until the backups in a repository have their Snapshot objects.
//!
//! A backup has no object before the first scan, and from the deletion of its policy or schedule until the next scan.

use anyhow::{Result, ensure};
use holdfast_api::names;
use holdfast_api::repository::CatalogStatus;
use jiff::Timestamp;
use kube::ResourceExt as _;
use tokio::time::Instant;

use crate::backups::catalog::{catalog, imminent_request};
use crate::backups::runs;
use crate::client::any_object::AnyObject;
use crate::client::clock;
use crate::client::connect::Connection;
use crate::client::failure::is_forbidden;
use crate::client::patch::MergePatch;
use crate::client::text::printable;
use crate::client::wait::Wait;
use crate::terminal::transcript::{self, tell};

/// Waits until the first scan and any imminent one have ended or cannot start. Warns if backups may still lack their
/// objects. Returns whether it had to wait.
///
/// # Errors
/// Fails if `deadline` passes or the repository cannot be read.
pub async fn wait_for(
    connection: &Connection,
    repository: AnyObject,
    deadline: Option<Instant>,
) -> Result<bool> {
    let requested_at = imminent_request(&catalog(&repository), clock::now());
    let has_ended = |_: &AnyObject, catalog: &CatalogStatus| {
        catalog.last_error.is_some() || is_listed(catalog, requested_at, clock::now())
    };
    wait_until(connection, repository, deadline, has_ended).await
}

/// Requests a scan, which starts at once, and waits until it has ended or cannot start. For a user who may not patch
/// the repository, calls [`wait_for`] instead.
///
/// # Errors
/// Fails if `deadline` passes or the repository cannot be read.
pub async fn request(
    connection: &Connection,
    repository: &AnyObject,
    deadline: Option<Instant>,
) -> Result<bool> {
    let kind = repository.kind;
    let patch = MergePatch::annotation(names::SCAN_REQUESTED_AT, clock::now());
    let namespace = repository.namespace();
    let patched = match kind
        .patch(connection, namespace.as_deref(), &repository.name_any(), &patch)
        .await
    {
        Err(error) if is_forbidden(&error) => {
            return wait_for(connection, repository.clone(), deadline).await;
        }
        patched => AnyObject::decode(kind, patched?),
    };

    let failures = catalog(&patched).failures;
    let has_ended = |current: &AnyObject, catalog: &CatalogStatus| {
        // Another command may have replaced the request with a later one.
        let requested = current.annotations().get(names::SCAN_REQUESTED_AT);
        catalog.scan_request_honored.as_ref() == requested || catalog.failures > failures
    };
    wait_until(connection, patched, deadline, has_ended).await
}

/// Polls the repository until the scan `has_ended` or cannot start. Returns whether it had to wait.
async fn wait_until(
    connection: &Connection,
    mut repository: AnyObject,
    deadline: Option<Instant>,
    has_ended: impl Fn(&AnyObject, &CatalogStatus) -> bool,
) -> Result<bool> {
    let connection = &connection.in_namespace(&repository.namespace().unwrap_or_default());
    let kind = repository.kind;
    let name = repository.name_any();
    let wait = Wait::until(deadline);
    let mut has_waited = false;

    loop {
        let catalog = catalog(&repository);
        let obstacle = runs::obstacle(repository.conditions()).map(|ready| &ready.message);
        let cannot_start =
            obstacle.is_some() || repository.is_suspended() || repository.decoding_error().is_some();
        if has_ended(&repository, &catalog) || cannot_start {
            if let Some(cause) = catalog.last_error.as_ref().or(obstacle) {
                transcript::warn(&format!(
                    "the list of backups in {} {name} may be incomplete: {}",
                    kind.name,
                    printable(cause)
                ));
            }
            return Ok(has_waited);
        }

        ensure!(
            !wait.is_over(),
            "timed out waiting for the list of backups in {} {name}: run the command again",
            kind.name
        );
        if !has_waited {
            tell!("{}/{name}: Listing the backups.", kind.name.to_lowercase());
            has_waited = true;
        }

        repository = wait
            .next(async || AnyObject::read(connection, kind, &name).await)
            .await?;
    }
}

/// Whether a scan has completed, and one that was requested at `requested_at` is no longer needed. Later requests do not
/// count, because a shared repository may always have one.
fn is_listed(catalog: &CatalogStatus, requested_at: Option<Timestamp>, now: Timestamp) -> bool {
    let has_scanned_since_request = requested_at.is_none_or(|time| {
        catalog
            .last_scan_started_at
            .is_some_and(|started| started >= time)
    });

    catalog.last_refresh_at.is_some()
        && (imminent_request(catalog, now).is_none() || has_scanned_since_request)
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_api::repository::ScanDue;

    #[test]
    fn only_the_first_scan_and_an_imminent_one_are_awaited() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let catalog = |scanned: i64, due: Option<(i64, i64)>| CatalogStatus {
            last_refresh_at: Some(at(scanned + 1)),
            last_scan_started_at: Some(at(scanned)),
            scan_due: due.map(|(since, due)| ScanDue {
                since: at(since),
                at: at(due),
            }),
            ..CatalogStatus::default()
        };
        let now = at(101);
        assert!(!is_listed(&CatalogStatus::default(), None, now));

        let after_delete_job = catalog(0, Some((100, 700)));
        assert!(is_listed(
            &after_delete_job,
            imminent_request(&after_delete_job, now),
            now
        ));

        let after_policy_deletion = catalog(0, Some((100, 145)));
        let request = imminent_request(&after_policy_deletion, now);
        assert!(!is_listed(&after_policy_deletion, request, now));
        for next in [None, Some((150, 195))] {
            assert!(is_listed(&catalog(145, next), request, at(150)));
        }
        let left_work_for_later = catalog(0, Some((150, 750)));
        assert!(is_listed(&left_work_for_later, request, at(150)));
    }
}
