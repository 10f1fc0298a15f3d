//! Reconciles one BackupStore: lists its bucket when due, updates the Artifact objects and writes its status.
//!
//! The task works only while this replica is the leader and its caches are synced. Only a complete listing
//! changes usage. An interrupted listing resumes after the last full page, unless the spec has changed.

use super::bucket::Bucket;
use super::listing::{Listing, PageOutcome};
use super::reason::ListingError;
use super::{Stores, secrets, status};
use crate::QuotaContext;
use crate::ledger::persist;
use futures::StreamExt as _;
use holdfast_api::ledger::{BackupStore, BackupStoreStatus};
use holdfast_api::names;
use holdfast_api::shared::duration;
use holdfast_core::reasons::Reason;
use holdfast_quota_core::inventory::{self, CompletedListing, Scope};
use holdfast_quota_core::listing_schedule;
use holdfast_quota_core::scope::scope;
use holdfast_quota_core::unaccounted::StoreReport;
use holdfast_runtime::{Error, worker};
use jiff::{SignedDuration, Timestamp};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::Instrument as _;

/// The polling interval for leadership.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The delay after a failed reconcile.
const RETRY_INTERVAL: Duration = Duration::from_secs(15);
/// Prevents a busy loop.
const MIN_SLEEP: Duration = Duration::from_millis(100);
/// Bounds each sleep, because the wall clock may jump.
const MAX_SLEEP: Duration = Duration::from_secs(600);
/// The interval between progress updates.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(15);
/// An older listing restarts, because its continuation token may have expired.
const MAX_RESUME_AGE: SignedDuration = SignedDuration::from_hours(6);
/// Maximum concurrent Artifact writes.
const WRITE_CONCURRENCY: usize = 8;
/// Maximum attempts when Artifact writes conflict.
const MAX_ATTEMPTS: u32 = 20;
/// The delay after the first conflict, which grows linearly.
const CONFLICT_DELAY: Duration = Duration::from_millis(100);
/// The time between listings if `spec.interval` is invalid.
const DEFAULT_INTERVAL: SignedDuration = SignedDuration::from_hours(6);
/// A listing restarts after this many failures, in case the continuation token is the cause.
const FAILURES_PER_RESTART: u32 = 3;

/// An interrupted listing that can be resumed.
struct Interrupted {
    generation: Option<i64>,
    listing: Listing,
}

impl Interrupted {
    fn can_resume(&self, store: &BackupStore, now: Timestamp) -> bool {
        let failures = store.status.as_ref().map_or(0, |status| status.failures);

        self.generation == store.metadata.generation
            && now.duration_since(self.listing.started_at) < MAX_RESUME_AGE
            && !failures.is_multiple_of(FAILURES_PER_RESTART)
    }
}

/// Reconciles one store until it is deleted or the task is cancelled.
pub async fn follow(
    ctx: Arc<QuotaContext>,
    stores: Arc<Stores>,
    mut object: watch::Receiver<BackupStore>,
    end: CancellationToken,
) {
    let mut interrupted = None;
    // The result of the last status write, used until the watch catches up.
    let mut written: Option<BackupStore> = None;

    loop {
        let wait = if ctx.may_write() {
            let cached = object.borrow_and_update().clone();
            let store = newer(cached, written.as_ref());
            let span = worker::span("BackupStore", &store.metadata.name.as_deref().unwrap_or_default());
            let run = worker::catch_panic(reconcile(&ctx, &stores, &store, &mut interrupted, &end));

            match run.instrument(span.clone()).await {
                Ok(Ok(Reconciled { updated, wait })) => {
                    written = updated.or(written);
                    wait
                }
                Ok(Err(error)) => {
                    tracing::warn!(parent: &span, %error, "cannot update the inventory of the BackupStore; retrying");
                    RETRY_INTERVAL
                }
                Err(error) => {
                    tracing::error!(parent: &span, %error, "reconcile panicked; retrying. Please report this bug");
                    // A half-updated listing could free quota for data that exists.
                    interrupted = None;
                    MAX_SLEEP
                }
            }
        } else {
            interrupted = None;
            written = None;
            let name = object.borrow().metadata.name.clone();
            ctx.metrics.stores.forget(name.as_deref().unwrap_or_default());
            POLL_INTERVAL
        };

        tokio::select! {
            biased;
            () = end.cancelled() => return,
            changed = object.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(wait.clamp(MIN_SLEEP, MAX_SLEEP)) => {}
        }
    }
}

/// The newer of the cached store and the result of the last write.
fn newer(cached: BackupStore, written: Option<&BackupStore>) -> BackupStore {
    let version = |object: &BackupStore| -> u64 {
        let version = object.metadata.resource_version.as_deref().unwrap_or_default();
        version.parse().unwrap_or(0)
    };

    match written {
        Some(written)
            if written.metadata.uid == cached.metadata.uid && version(written) > version(&cached) =>
        {
            written.clone()
        }
        Some(_) | None => cached,
    }
}

/// The result of one reconcile.
struct Reconciled {
    /// The store after its status was written.
    updated: Option<BackupStore>,
    /// The time until the next reconcile.
    wait: Duration,
}

impl Reconciled {
    fn unchanged(wait: Duration) -> Self {
        Self { updated: None, wait }
    }

    fn updated(store: BackupStore, wait: Duration) -> Self {
        Self {
            updated: Some(store),
            wait,
        }
    }
}

async fn reconcile(
    ctx: &QuotaContext,
    stores: &Stores,
    store: &BackupStore,
    interrupted: &mut Option<Interrupted>,
    end: &CancellationToken,
) -> Result<Reconciled, Error> {
    let now = ctx.clock.now();
    let name = store.metadata.name.as_deref().unwrap_or_default();
    let reported = store.status.clone().unwrap_or_default();
    stores.load_status(ctx, name, &reported);

    if store.spec.suspend {
        *interrupted = None;
        let up_to_date = reported.conditions.iter().any(|c| c.reason == Reason::Suspended)
            && reported.observed_generation == store.metadata.generation;
        if up_to_date {
            return Ok(Reconciled::unchanged(MAX_SLEEP));
        }

        let written = status::update(ctx, name, |status, generation| {
            status::suspended(status, generation, now);
        })
        .await?;
        return Ok(Reconciled::updated(written, MAX_SLEEP));
    }

    let scope = match scope(store) {
        Ok(scope) => Scope {
            all_stores: stores.names.lock().clone(),
            ..scope
        },
        Err(error) if reported.observed_generation == store.metadata.generation && reported.failures > 0 => {
            tracing::debug!(store = name, %error, "spec.layout of the BackupStore is still invalid");
            return Ok(Reconciled::unchanged(MAX_SLEEP));
        }
        Err(error) => {
            let failure = ListingError::new(Reason::InvalidSpec, error.to_string());
            let written = record_failure(ctx, store, &failure).await?;
            return Ok(Reconciled::updated(written, MAX_SLEEP));
        }
    };

    let due = next_listing(store, &reported, now);
    if due > now {
        let wait = Duration::try_from(due.duration_since(now)).unwrap_or(POLL_INTERVAL);
        return Ok(Reconciled::unchanged(wait));
    }

    let written = match list(ctx, name, store, scope, interrupted, end).await {
        Ok(Some(complete)) => record_success(ctx, stores, store, &complete).await?,
        // Cancelled, or leadership was lost.
        Ok(None) => return Ok(Reconciled::unchanged(POLL_INTERVAL)),
        Err(failure) => record_failure(ctx, store, &failure).await?,
    };
    Ok(Reconciled::updated(written, POLL_INTERVAL))
}

fn annotation<'a>(store: &'a BackupStore, key: &str) -> Option<&'a String> {
    store.metadata.annotations.as_ref()?.get(key)
}

fn interval(store: &BackupStore) -> SignedDuration {
    duration(&store.spec.interval).unwrap_or(DEFAULT_INTERVAL)
}

/// When the bucket is listed next. The task waits until then, and reports the time in `status.nextListingAt`.
fn next_listing(store: &BackupStore, status: &BackupStoreStatus, now: Timestamp) -> Timestamp {
    // A spec change bypasses the interval and the backoff.
    if status.observed_generation != store.metadata.generation {
        return now;
    }

    let history = listing_schedule::ListingHistory {
        last_complete_start: status.last_complete_listing.as_ref().map(|last| last.started_at),
        attempted: status.last_attempt_at,
        failures: status.failures,
        requested: annotation(store, names::LIST_REQUESTED_AT).and_then(|text| text.parse().ok()),
    };
    listing_schedule::next(&history, interval(store), now)
}

/// Applies a complete listing to the ledger, the store's status and the metrics.
async fn record_success(
    ctx: &QuotaContext,
    stores: &Stores,
    store: &BackupStore,
    complete: &CompletedListing,
) -> Result<BackupStore, Error> {
    let name = store.metadata.name.as_deref().unwrap_or_default();
    let versioned = versioned(ctx, store).await;
    apply_listing(ctx, complete).await?;

    let unaccounted = complete.unaccounted.iter();
    let reported = StoreReport {
        by_namespace: unaccounted
            .map(|(namespace, sum)| (namespace.clone(), sum.bytes))
            .collect(),
        is_complete: complete.unaccounted_other.objects == 0,
    };
    stores.set_report(ctx, name, reported);

    let now = ctx.clock.now();
    // Report the generation that was listed, even if the spec has changed since.
    let generation = store.metadata.generation;
    let written = status::update(ctx, name, |status, _| {
        status::complete(status, complete, versioned, generation, now);
        status.next_listing_at = Some(next_listing(store, status, now));
    })
    .await?;

    ctx.metrics.stores.attempted(name, Reason::Succeeded);
    tracing::info!(
        store = name,
        objects = complete.all.objects,
        bytes = complete.all.bytes,
        "bucket listing completed"
    );
    Ok(written)
}

async fn record_failure(
    ctx: &QuotaContext,
    store: &BackupStore,
    failure: &ListingError,
) -> Result<BackupStore, Error> {
    let name = store.metadata.name.as_deref().unwrap_or_default();
    let generation = store.metadata.generation;
    tracing::warn!(store = name, reason = %failure.reason, error = %failure, "bucket listing failed");
    ctx.metrics.stores.attempted(name, failure.reason);

    let now = ctx.clock.now();
    status::update(ctx, name, |status, _| {
        status::failed(status, failure, generation, now);
        status.next_listing_at = Some(next_listing(store, status, now));
    })
    .await
}

async fn open(ctx: &QuotaContext, store: &BackupStore) -> Result<Bucket, ListingError> {
    let keys = secrets::credentials(ctx, &store.spec).await?;
    let certificates = secrets::ca_bundle(ctx, &store.spec).await?;
    Bucket::open(&store.spec, keys, certificates.as_deref())
}

/// Whether the bucket keeps old versions. The answer is informational, so a failure only makes it unknown.
async fn versioned(ctx: &QuotaContext, store: &BackupStore) -> Option<bool> {
    open(ctx, store).await.ok()?.is_versioned().await
}

fn begin_listing(ctx: &QuotaContext, scope: Scope, now: Timestamp) -> Listing {
    let mut namespaces = (*ctx.cache.namespaces()).clone();
    ctx.ledger.read(|ledger| {
        // A deleted namespace stays chargeable while it has records.
        namespaces.extend(ledger.namespaces().map(str::to_owned));
        Listing::begin(ledger, Scope { namespaces, ..scope }, now)
    })
}

/// Lists all remaining pages. Returns `None` on cancellation or loss of leadership.
async fn list(
    ctx: &QuotaContext,
    name: &str,
    store: &BackupStore,
    scope: Scope,
    interrupted: &mut Option<Interrupted>,
    end: &CancellationToken,
) -> Result<Option<CompletedListing>, ListingError> {
    let bucket = open(ctx, store).await?;

    let now = ctx.clock.now();
    let generation = store.metadata.generation;
    let mut listing = match interrupted.take() {
        Some(earlier) if earlier.can_resume(store, now) => earlier.listing,
        Some(_) | None => begin_listing(ctx, scope, now),
    };

    let mut last_report = Instant::now();
    loop {
        if end.is_cancelled() || !ctx.may_write() {
            return Ok(None);
        }

        match listing.read_page(&bucket).await {
            Ok(PageOutcome::End) => return Ok(Some(listing.finish(ctx.clock.now()))),
            Ok(PageOutcome::More) => {}
            Err(failure) => {
                *interrupted = Some(Interrupted { generation, listing });
                return Err(failure);
            }
        }

        if last_report.elapsed() >= PROGRESS_INTERVAL {
            last_report = Instant::now();
            let reported = status::update(ctx, name, |status, _| {
                status::in_progress(
                    status,
                    listing.started_at,
                    listing.last_key.as_deref(),
                    listing.progress(),
                );
            });
            // Progress is informational, so a failed update does not stop the listing.
            if let Err(error) = reported.await {
                tracing::debug!(store = name, %error, "cannot update the listing progress in the BackupStore status");
            }
        }
    }
}

/// Evaluates a complete listing and persists the ledger changes, retrying on conflicts.
async fn apply_listing(ctx: &QuotaContext, complete: &CompletedListing) -> Result<(), Error> {
    for round in 1..=MAX_ATTEMPTS {
        let now = ctx.clock.now();
        let writes = ctx
            .ledger
            .decide(|ledger| inventory::evaluate(ledger, complete, now));
        match write_all(ctx, writes).await {
            Err(Error::Conflict) => tokio::time::sleep(CONFLICT_DELAY * round).await,
            done => return done,
        }
    }

    Err(Error::Conflict)
}

/// Persists independent changes concurrently. An error is returned only after all were attempted, so
/// that one tenant's Artifact cannot hold up the others.
async fn write_all(ctx: &QuotaContext, writes: Vec<crate::ledger::cache::LedgerWrite>) -> Result<(), Error> {
    let mut done = futures::stream::iter(writes)
        .map(|write| persist(ctx, vec![write]))
        .buffer_unordered(WRITE_CONCURRENCY);

    let mut outcome = Ok(());
    while let Some(result) = done.next().await {
        // Any other error takes precedence over a conflict, which the caller would retry.
        if result.is_err() && matches!(outcome, Ok(()) | Err(Error::Conflict)) {
            outcome = result;
        }
    }

    outcome
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;
    use kube::Resource as _;
    use serde_json::json;

    #[tokio::test]
    async fn reported_retry_is_capped_at_the_interval() {
        for minutes in [5, 360] {
            let object = json!({
                "apiVersion": BackupStore::api_version(&()),
                "kind": "BackupStore",
                "metadata": { "name": "shared" },
                "spec": {
                    "bucket": "backups",
                    "endpoint": "https://s3.example.org",
                    "credentials": { "name": "s3" },
                    "interval": format!("{minutes}m"),
                    "layout": {},
                },
                "status": { "failures": 20 },
            });
            let store: BackupStore = serde_json::from_value(object.clone()).expect("a BackupStore");
            let server = testing::api_server();
            server.put(&format!("{}/shared", BackupStore::url_path(&(), None)), object);
            let ctx = testing::context(server.client());

            let failure = ListingError::new(Reason::InvalidSpec, "invalid endpoint".to_owned());
            let written = record_failure(&ctx, &store, &failure).await.expect("a write");

            let status = written.status.expect("a status");
            let attempted = status.last_attempt_at.expect("an attempt");
            assert_eq!(
                status.next_listing_at,
                Some(attempted + SignedDuration::from_mins(minutes))
            );
        }
    }
}
