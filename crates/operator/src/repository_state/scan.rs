//! Decides when to scan a repository, that is, to list its snapshots and compare them with the Snapshot
//! objects.
//!
//! Deleting Snapshot objects while keeping their data requests a scan. Requests are debounced: the scan runs
//! at least 30 seconds (by default) after the last request and at most 10 minutes after the first. Failed scans are
//! retried with backoff. A scan satisfies only the request that its Job was created for, so clocks are never
//! compared.

use super::status;
use crate::cache::views::RepositoryView;
use crate::context::{Context, Error};
use holdfast_api::catalog::{ALL_NAMESPACES, IncompleteNamespace};
use holdfast_api::repository::{CatalogStatus, RepositoryStatus, ScanDue};
use holdfast_core::deletion::{DeletionVerdict, OrphanReason, RetainReason};
use jiff::{SignedDuration, Timestamp};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum delay after the first request.
const MAX_DELAY: SignedDuration = SignedDuration::from_secs(600);
/// Delay of a scan that no user waits for: after a delete Job, or after a scan that left work unfinished.
const RESCAN_DELAY: SignedDuration = SignedDuration::from_secs(600);
/// The delay after a failed scan. It doubles with each further failure, up to [`MAX_BACKOFF_SECONDS`].
const FIRST_BACKOFF_SECONDS: i64 = 10;
const MAX_BACKOFF_SECONDS: i64 = 600;
/// Maximum backoff of a scan that a user has requested.
const MAX_REQUESTED_BACKOFF: SignedDuration = SignedDuration::from_secs(60);
/// Maximum number of namespaces, and of PVCs in all namespaces, in `status.catalog.incompleteNamespaces`.
const MAX_INCOMPLETE: usize = 500;
/// Maximum length of a namespace's error in bytes.
const MAX_ERROR_BYTES: usize = 400;

/// The request that a scan Job was created for.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ScanRequest {
    /// Value of the annotation with which a user requested the scan.
    pub requested: Option<String>,
    /// The due time that triggered the scan, from `scanDue` or the refresh interval.
    pub due: Option<String>,
}

/// When to scan next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NextScan {
    /// No scan is scheduled.
    None,
    /// Scan at this time.
    At(Timestamp),
    Now(ScanRequest),
}

/// Whether the verdict leaves a snapshot without an object that a scan could find.
#[must_use]
pub fn keeps_data(verdict: DeletionVerdict) -> bool {
    match verdict {
        DeletionVerdict::Retain(reason) => match reason {
            RetainReason::Policy
            | RetainReason::ScheduleDelete
            | RetainReason::PolicyDelete
            | RetainReason::PruneCancelled
            | RetainReason::ReplacedRun => true,
            // Another Snapshot or a bin entry still refers to the data.
            RetainReason::SharedSnapshot | RetainReason::MovedToBin => false,
        },
        DeletionVerdict::Orphan(reason) => match reason {
            OrphanReason::Skip
            | OrphanReason::NamespaceTerminating
            | OrphanReason::JobNamespaceUnavailable
            | OrphanReason::Policy => true,
            OrphanReason::ApiGoingAway | OrphanReason::RepositoryUnknown => false,
        },
        DeletionVerdict::InFlight
        | DeletionVerdict::NoData(_)
        | DeletionVerdict::Wait(_)
        | DeletionVerdict::Held(_)
        | DeletionVerdict::Delete(_) => false,
    }
}

/// Requests a scan. Fails with a conflict if `repository` is stale.
pub async fn request(ctx: &Context, repository: &RepositoryView, now: Timestamp) -> Result<(), Error> {
    status::update(ctx, repository, |status| schedule(ctx, status, now)).await?;
    Ok(())
}

/// Records a scan request in the status.
pub fn schedule(ctx: &Context, status: &mut RepositoryStatus, now: Timestamp) {
    let due = &mut status.catalog.get_or_insert_default().scan_due;
    if let Some(updated) = debounce(due.as_ref(), min_delay(ctx), now) {
        *due = Some(updated);
    }
}

/// Like [`schedule`], and records that the namespace may lack Snapshots until that scan: those of `pvc`, or else of any PVC.
pub fn schedule_for(
    ctx: &Context,
    status: &mut RepositoryStatus,
    namespace: &str,
    pvc: Option<&str>,
    now: Timestamp,
) {
    schedule(ctx, status, now);
    mark_incomplete(status.catalog.get_or_insert_default(), namespace, pvc, None, now);
}

fn mark_incomplete(
    catalog: &mut CatalogStatus,
    namespace: &str,
    pvc: Option<&str>,
    error: Option<&str>,
    now: Timestamp,
) {
    let all = &mut catalog.incomplete_namespaces;
    let fits = all.len() < MAX_INCOMPLETE || all.contains_key(namespace);
    let name = if fits { namespace } else { ALL_NAMESPACES };
    let error = if fits { error } else { None };

    // An entry without PVCs covers all of them, and so must stay empty.
    let has_room = all.values().map(|entry| entry.pvcs.len()).sum::<usize>() < MAX_INCOMPLETE;
    let pvcs = match (pvc, all.remove(name)) {
        (Some(pvc), None) if has_room => [pvc.to_owned()].into(),
        (Some(pvc), Some(mut earlier)) if has_room && !earlier.pvcs.is_empty() => {
            earlier.pvcs.insert(pvc.to_owned());
            earlier.pvcs
        }
        _ => BTreeSet::new(),
    };

    let entry = IncompleteNamespace {
        pvcs,
        // With whole seconds, a burst of deletions needs few updates.
        time: Timestamp::from_second(now.as_second()).unwrap_or(now),
        error: error.map(|text| text[..text.floor_char_boundary(MAX_ERROR_BYTES)].to_owned()),
    };
    all.insert(name.to_owned(), entry);
}

/// Like [`schedule`] for a scan that no user waits for, so that consecutive delete Jobs share one scan.
pub fn schedule_later(ctx: &Context, status: &mut RepositoryStatus, now: Timestamp) {
    let catalog = status.catalog.get_or_insert_default();
    catalog.scan_due.get_or_insert(ScanDue {
        since: now,
        at: now + RESCAN_DELAY,
    });
    if !is_scheduled(status, now) {
        schedule(ctx, status, now);
    }
}

/// Whether a scan will start after `now`.
#[must_use]
pub fn is_scheduled(status: &RepositoryStatus, now: Timestamp) -> bool {
    let due = status
        .catalog
        .as_ref()
        .and_then(|catalog| catalog.scan_due.as_ref());
    due.is_some_and(|due| due.at > now)
}

/// Whether a scan is due no later than one that [`schedule`] would record at `now`.
#[must_use]
pub fn is_imminent(ctx: &Context, catalog: &CatalogStatus, now: Timestamp) -> bool {
    catalog
        .scan_due
        .as_ref()
        .is_some_and(|due| due.at <= now + delay(min_delay(ctx)))
}

fn min_delay(ctx: &Context) -> SignedDuration {
    SignedDuration::from_secs(ctx.settings.scan_delay_seconds.into())
}

/// Longer than the minimum, so that most requests need no status update.
fn delay(min_delay: SignedDuration) -> SignedDuration {
    min_delay * 3 / 2
}

/// Returns the new due time for a request at `now`, or `None` if `recorded` can stay.
#[must_use]
fn debounce(recorded: Option<&ScanDue>, min_delay: SignedDuration, now: Timestamp) -> Option<ScanDue> {
    let delay = delay(min_delay);
    // A past due time may belong to a running scan, which does not cover this request. A distant one is
    // brought forward.
    let Some(due) = recorded.filter(|d| d.at > now && d.at <= now + delay) else {
        return Some(ScanDue {
            since: now,
            at: now + delay,
        });
    };

    let latest = due.since + MAX_DELAY;
    if due.at >= now + min_delay || due.at >= latest {
        return None;
    }
    Some(ScanDue {
        since: due.since,
        at: (now + delay).min(latest),
    })
}

/// Whether a connection used other settings or Secrets than the previous attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConnectionSettings {
    Changed,
    Unchanged,
}

/// Schedules a scan after connecting, if the repository has snapshots and the connection settings have changed.
#[must_use]
pub fn after_connect(
    mut catalog: CatalogStatus,
    snapshots: u64,
    settings: ConnectionSettings,
    now: Timestamp,
) -> CatalogStatus {
    if snapshots == 0 {
        if catalog.last_refresh_at.is_none() {
            catalog.last_refresh_at = Some(now);
            catalog.discovered_backup_count = Some(0);
        }
    } else if settings == ConnectionSettings::Changed {
        let since = catalog.scan_due.as_ref().map_or(now, |d| d.since);
        catalog.scan_due = Some(ScanDue { since, at: now });
    }
    catalog
}

/// Schedules a scan of the repository's new location at once. Commands wait for it, because a copy can lack backups.
pub fn after_move(catalog: &mut CatalogStatus, now: Timestamp) {
    catalog.moved_at = Some(now);
    catalog.failures = 0;
    catalog.scan_due = Some(ScanDue { since: now, at: now });
    mark_incomplete(catalog, ALL_NAMESPACES, None, None, now);
}

/// Decides when to scan. `requested` is the value of the scan annotation and `interval` the refresh interval.
#[must_use]
pub fn next_scan(
    catalog: &CatalogStatus,
    requested: Option<&str>,
    interval: Option<SignedDuration>,
    now: Timestamp,
) -> NextScan {
    let requested = requested.filter(|a| Some(*a) != catalog.scan_request_honored.as_deref());
    let due = catalog.scan_due.as_ref().map(|d| d.at);
    let rescan = catalog
        .last_refresh_at
        .zip(interval)
        .map(|(last, interval)| last + interval);
    let wanted_at = if requested.is_some() || catalog.last_refresh_at.is_none() {
        Some(now)
    } else {
        [due, rescan].into_iter().flatten().min()
    };
    let Some(wanted_at) = wanted_at else {
        return NextScan::None;
    };

    let retry_delay = match catalog.failures {
        0 => SignedDuration::ZERO,
        failures if requested.is_some() => backoff(failures).min(MAX_REQUESTED_BACKOFF),
        failures => backoff(failures),
    };
    let earliest = catalog
        .scan_request_attempt_at
        // Ignore a future attempt time: the clock was set back.
        .filter(|at| *at <= now)
        .map_or(wanted_at, |at| at + retry_delay);
    let at = wanted_at.max(earliest);
    if at > now {
        return NextScan::At(at);
    }

    NextScan::Now(ScanRequest {
        requested: requested.map(str::to_owned),
        // `scanDue` comes first because only a Job created for it clears it.
        due: [due, rescan]
            .into_iter()
            .flatten()
            .find(|at| *at <= now)
            .map(|at| at.to_string()),
    })
}

fn backoff(failures: u32) -> SignedDuration {
    let factor = 2_i64.saturating_pow(failures.saturating_sub(1));
    let seconds = FIRST_BACKOFF_SECONDS.saturating_mul(factor);
    SignedDuration::from_secs(seconds.min(MAX_BACKOFF_SECONDS))
}

/// The result of a scan with a complete listing.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ScanSummary {
    /// Number of discovered Snapshot objects.
    pub discovered: usize,
    /// Number of snapshots without an object because of `spec.catalog.retain`.
    pub not_shown: usize,
    /// Number of snapshots without an object because they have no usable namespace.
    pub without_namespace: usize,
    /// Describes failed writes.
    pub error: Option<String>,
    /// The namespaces in which a snapshot has remained without an object, each with its first error.
    pub incomplete: BTreeMap<String, Option<String>>,
    /// Whether work is left for the next scan.
    pub rescan: bool,
}

impl ScanSummary {
    /// Whether every listed snapshot has a Snapshot object that is not merely discovered.
    #[must_use]
    pub fn is_all_recorded(&self) -> bool {
        self.discovered == 0
            && self.not_shown == 0
            && self.without_namespace == 0
            && self.error.is_none()
            && !self.rescan
    }
}

/// Returns the catalog status after a scan that finished at `now`.
#[must_use]
pub fn after_scan(
    mut catalog: CatalogStatus,
    request: &ScanRequest,
    outcome: &Result<ScanSummary, String>,
    now: Timestamp,
) -> CatalogStatus {
    catalog.progress = None;
    catalog.scan_request_attempt_at = Some(now);

    match outcome {
        Ok(summary) => {
            if request.requested.is_some() {
                catalog.scan_request_honored.clone_from(&request.requested);
            }
            catalog.last_refresh_at = Some(now);
            catalog.discovered_backup_count = i64::try_from(summary.discovered).ok();
            catalog.over_limit_count = i64::try_from(summary.not_shown).ok().filter(|n| *n > 0);
            catalog.without_namespace_count =
                i64::try_from(summary.without_namespace).ok().filter(|n| *n > 0);
            catalog.last_error.clone_from(&summary.error);
            catalog.failures = 0;
            for (namespace, error) in &summary.incomplete {
                mark_incomplete(&mut catalog, namespace, None, error.as_deref(), now);
            }

            // A request made during the scan moved the due time and remains open.
            let at = catalog.scan_due.as_ref().map(|d| d.at.to_string());
            if at == request.due {
                catalog.scan_due = None;
            }
            if summary.rescan || summary.error.is_some() {
                catalog.scan_due.get_or_insert(ScanDue {
                    since: now,
                    at: now + RESCAN_DELAY,
                });
            }
        }
        // The request remains open.
        Err(error) => {
            catalog.last_error = Some(error.clone());
            catalog.failures = catalog.failures.saturating_add(1);
        }
    }

    // An error can quote what a tenant has stored in the repository.
    if let Some(error) = &mut catalog.last_error {
        error.truncate(error.floor_char_boundary(holdfast_api::conditions::MESSAGE_LIMIT));
    }
    catalog
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_core::deletion::{DeleteReason, NoDataReason};

    const MIN_DELAY: SignedDuration = SignedDuration::from_secs(30);

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn due(since: i64, second: i64) -> ScanDue {
        ScanDue {
            since: at(since),
            at: at(second),
        }
    }

    fn listed_once() -> CatalogStatus {
        CatalogStatus {
            last_refresh_at: Some(at(1)),
            ..CatalogStatus::default()
        }
    }

    #[test]
    fn retaining_data_requests_a_scan() {
        for reason in RetainReason::ALL {
            let expected = !matches!(reason, RetainReason::SharedSnapshot | RetainReason::MovedToBin);
            assert_eq!(
                keeps_data(DeletionVerdict::Retain(*reason)),
                expected,
                "{reason:?}"
            );
        }
        assert!(keeps_data(DeletionVerdict::Orphan(OrphanReason::Skip)));
        assert!(!keeps_data(DeletionVerdict::Orphan(OrphanReason::ApiGoingAway)));
        for reason in NoDataReason::ALL {
            assert!(!keeps_data(DeletionVerdict::NoData(*reason)));
        }
        for reason in DeleteReason::ALL {
            assert!(!keeps_data(DeletionVerdict::Delete(*reason)));
        }
    }

    #[test]
    fn burst_of_requests_is_debounced_into_one_scan() {
        let mut recorded = None;
        let mut writes = 0;
        for n in 0..700 {
            if let Some(put) = debounce(recorded.as_ref(), MIN_DELAY, at(1_000 + n * 60 / 700)) {
                recorded = Some(put);
                writes += 1;
            }
        }
        let scan = recorded.unwrap();
        assert_eq!(scan.since, at(1_000));
        assert!(scan.at >= at(1_059 + 30) && scan.at <= at(1_059 + 45));
        assert!(writes <= 5, "{writes} writes");
    }

    #[test]
    fn steady_requests_do_not_postpone_the_scan_forever() {
        let mut recorded = None::<ScanDue>;
        let mut scans = 0;
        for second in (0..3_600).step_by(10) {
            if recorded.as_ref().is_some_and(|d| d.at <= at(second)) {
                scans += 1;
                recorded = None;
            }
            if let Some(put) = debounce(recorded.as_ref(), MIN_DELAY, at(second)) {
                recorded = Some(put);
            }
        }
        assert!((5..=7).contains(&scans), "{scans}");
    }

    #[test]
    fn request_brings_a_distant_scan_forward() {
        assert_eq!(debounce(Some(&due(0, 600)), MIN_DELAY, at(10)), Some(due(10, 55)));
    }

    #[test]
    fn request_during_a_scan_remains_open() {
        let mut catalog = listed_once();
        catalog.scan_due = Some(due(10, 50));
        let NextScan::Now(request) = next_scan(&catalog, None, None, at(60)) else {
            panic!("due")
        };
        let success = Ok(ScanSummary::default());
        assert_eq!(
            after_scan(catalog.clone(), &request, &success, at(70)).scan_due,
            None
        );
        catalog.scan_due = debounce(catalog.scan_due.as_ref(), MIN_DELAY, at(65));
        assert_eq!(
            after_scan(catalog, &request, &success, at(70)).scan_due,
            Some(due(65, 110))
        );
    }

    #[test]
    fn scan_runs_initially_on_request_and_when_due() {
        assert!(
            matches!(next_scan(&CatalogStatus::default(), None, None, at(5)), NextScan::Now(r) if r == ScanRequest::default())
        );
        let mut catalog = listed_once();
        assert_eq!(next_scan(&catalog, None, None, at(5)), NextScan::None);
        let requested = ScanRequest {
            requested: Some("t1".into()),
            due: None,
        };
        catalog.scan_due = Some(due(5, 50));
        assert_eq!(
            next_scan(&catalog, Some("t1"), None, at(5)),
            NextScan::Now(requested.clone())
        );
        let catalog = after_scan(catalog, &requested, &Ok(ScanSummary::default()), at(6));
        assert_eq!(catalog.scan_request_honored.as_deref(), Some("t1"));
        assert_eq!(
            next_scan(&catalog, Some("t1"), None, at(7)),
            NextScan::At(at(50)),
            "still due later"
        );
    }

    #[test]
    fn failed_scan_changes_nothing_and_backs_off() {
        let mut catalog = listed_once();
        catalog.discovered_backup_count = Some(3);
        let request = ScanRequest {
            requested: Some("t1".into()),
            due: None,
        };
        let mut waits = Vec::new();
        for n in 0..9 {
            let now = at(1_000 * (n + 1));
            catalog = after_scan(catalog, &request, &Err("void".into()), now);
            assert_eq!(
                (catalog.discovered_backup_count, catalog.last_refresh_at),
                (Some(3), Some(at(1)))
            );
            assert_eq!(catalog.last_error.as_deref(), Some("void"));
            catalog.scan_due = Some(due(0, 1));
            let NextScan::At(next) = next_scan(&catalog, None, None, now) else {
                panic!("waits")
            };
            waits.push(next.duration_since(now).as_secs());
            let NextScan::At(requested) = next_scan(&catalog, Some("t1"), None, now) else {
                panic!("open")
            };
            assert!(
                requested.duration_since(now).as_secs() <= 60,
                "a user's request waits at most a minute"
            );
        }
        assert_eq!(waits, [10, 20, 40, 80, 160, 320, 600, 600, 600]);
    }

    #[test]
    fn failed_writes_are_reported_and_retried() {
        let summary = ScanSummary {
            discovered: 2,
            error: Some("quota".into()),
            ..ScanSummary::default()
        };
        let catalog = after_scan(listed_once(), &ScanRequest::default(), &Ok(summary), at(100));
        assert_eq!(catalog.last_error.as_deref(), Some("quota"));
        assert_eq!(catalog.failures, 0);
        assert_eq!(next_scan(&catalog, None, None, at(101)), NextScan::At(at(700)));
    }

    #[test]
    fn connecting_triggers_a_scan_unless_the_repository_is_empty() {
        let empty = after_connect(CatalogStatus::default(), 0, ConnectionSettings::Changed, at(5));
        assert_eq!(next_scan(&empty, None, None, at(6)), NextScan::None);
        let full = after_connect(listed_once(), 3, ConnectionSettings::Changed, at(5));
        assert!(matches!(next_scan(&full, None, None, at(6)), NextScan::Now(_)));
        let same = after_connect(listed_once(), 3, ConnectionSettings::Unchanged, at(5));
        assert_eq!(next_scan(&same, None, None, at(6)), NextScan::None);
    }

    #[test]
    fn scan_repeats_after_the_refresh_interval() {
        let hour = Some(SignedDuration::from_hours(1));
        let catalog = listed_once();
        assert_eq!(next_scan(&catalog, None, hour, at(5)), NextScan::At(at(3_601)));
        let NextScan::Now(request) = next_scan(&catalog, None, hour, at(3_601)) else {
            panic!("due")
        };
        let after = after_scan(catalog, &request, &Ok(ScanSummary::default()), at(3_610));
        assert_eq!(next_scan(&after, None, hour, at(3_611)), NextScan::At(at(7_210)));

        // The scan clears a past scanDue but not a future one.
        let mut both = listed_once();
        both.scan_due = Some(due(10, 50));
        let NextScan::Now(request) = next_scan(&both, None, hour, at(4_000)) else {
            panic!("due")
        };
        assert_eq!(
            after_scan(both.clone(), &request, &Ok(ScanSummary::default()), at(4_001)).scan_due,
            None
        );
        both.scan_due = Some(due(10, 9_000));
        let NextScan::Now(request) = next_scan(&both, None, hour, at(4_000)) else {
            panic!("due")
        };
        let after = after_scan(both, &request, &Ok(ScanSummary::default()), at(4_001));
        assert_eq!(after.scan_due, Some(due(10, 9_000)));
    }
}
