//! The controller that maintains the quota ledger: one Artifact object per stored or running backup.
//!
//! Each reconcile reads the cache, decides with [`holdfast_quota_core`] and writes the changes in order. A
//! write conflict causes a new decision. Nothing is reconciled until the cache has synced and
//! [`resync()`] has caught up on missed events.

pub mod backlog;
pub mod cache;
pub(super) mod import;
mod jobs;
mod resync;
mod write;

use super::QuotaContext;
use super::cache::Kind;
use super::cache::views::{BackupView, StrategyRef};
use holdfast_api::{Backup, names};
use holdfast_core::reasons::Reason;
use holdfast_quota_core::transitions::{self, BackupFact};
use holdfast_quota_core::{Change, Ledger, Location, Record, RemoveReason, State};
use holdfast_quota_core::{driver, identity, runs};
use holdfast_runtime::Error;
use holdfast_runtime::events::reference_of_kind;
use holdfast_runtime::queue::Next;
use k8s_openapi::api::core::v1::ObjectReference;
use kube::runtime::events::EventType;
pub use resync::{Startup, missing_backups, resync};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
pub(super) use write::persist;

/// The requeue delay while the cache is syncing.
pub(super) const SYNC_REQUEUE: Duration = Duration::from_secs(1);

/// A work queue key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Item {
    /// A Backup, by UID.
    Backup(Arc<str>),
    /// A BackupJob, by UID.
    Job(Arc<str>),
    /// A record by name, queued for a timeout, a driver event or an external deletion.
    Record(Arc<str>),
    Namespace(String),
    /// Holdfast's own Snapshots in a namespace.
    Snapshots(String),
    /// A strategy's capabilities annotation.
    Strategy(StrategyRef),
}

impl fmt::Display for Item {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Backup(uid) => write!(f, "Backup {uid}"),
            Self::Job(uid) => write!(f, "BackupJob {uid}"),
            Self::Record(name) => write!(f, "Artifact {name}"),
            Self::Namespace(name) => write!(f, "namespace {name}"),
            Self::Snapshots(namespace) => write!(f, "Snapshots in {namespace}"),
            Self::Strategy(strategy) => write!(f, "{} {}", strategy.kind.kind, strategy.name),
        }
    }
}

/// Makes the Artifacts of one work item match the cache, then removes the item from the backlog.
///
/// Idempotent. A charge is written before the record that it replaces is removed, so an interruption frees no quota.
///
/// # Errors
///
/// [`Error::Conflict`] if an Artifact changed after the decision, or the error of a failed API request. The item then
/// stays in the backlog, which eventually makes its namespace's usage unknown to admission.
pub async fn reconcile(ctx: &QuotaContext, item: &Item) -> Result<Next, Error> {
    if !ctx.cache.is_complete() || !ctx.backlog.has_resynced() {
        return Ok(Next::After(SYNC_REQUEUE));
    }

    let started = std::time::Instant::now();
    let next = match item {
        Item::Backup(uid) => backup(ctx, uid).await?,
        Item::Job(uid) => jobs::job(ctx, uid).await?,
        Item::Record(name) => record(ctx, name).await?,
        Item::Namespace(name) => namespace(ctx, name).await?,
        Item::Snapshots(namespace) => Box::pin(super::snapshots::reconcile(ctx, namespace)).await?,
        Item::Strategy(strategy) => {
            validate_capabilities(ctx, strategy).await;
            Next::AwaitChange
        }
    };

    if next == Next::AwaitChange
        && let Some(synced) = ctx.backlog.complete(item, started)
    {
        ctx.queue_publish_after_sync(synced);
    }
    Ok(next)
}

/// Builds the decision input for a cached Backup.
fn backup_fact(ctx: &QuotaContext, view: &BackupView) -> BackupFact {
    let driver_metadata = view.driver_metadata();
    let uploaded =
        identity::locate(view.uri.as_deref(), &driver_metadata).and_then(|at| ctx.cache.uploaded_bytes(&at));

    BackupFact {
        uid: view.uid.to_string(),
        name: view.name.to_string(),
        namespace: view.namespace.to_string(),
        namespace_uid: ctx
            .cache
            .namespace(&view.namespace)
            .map(|namespace| namespace.uid),
        created_at: view.created_at,
        strategy: view.strategy.kind.clone(),
        capabilities: ctx.cache.effective(&view.strategy).capabilities,
        application: (*view.application).clone(),
        uri: view.uri.as_deref().map(str::to_owned),
        driver_metadata,
        size_bytes: view.size_bytes.max(uploaded),
    }
}

/// Charges a Backup, or records its deletion.
async fn backup(ctx: &QuotaContext, uid: &str) -> Result<Next, Error> {
    let now = ctx.clock.now();
    let writes = match ctx.cache.backup(uid) {
        Some(view) => {
            let fact = backup_fact(ctx, &view);
            if fact.has_negative_size() {
                let note = "status.artifact.sizeBytes is negative, so the backup quota treats the size as \
                            unknown; check the backup driver";
                warn_backup(ctx, &view, Reason::InvalidBackupSize, note).await;
            }
            ctx.ledger
                .decide(|ledger| transitions::backup_seen(ledger, &fact, now))
        }
        // A Backup that cannot be decoded still exists.
        None if ctx.cache.has_backup(uid) => return Ok(Next::AwaitChange),
        // Absence from an unsynced cache does not prove deletion.
        None if !ctx.cache.is_synced(&Kind::Backup) => return Ok(Next::After(SYNC_REQUEUE)),
        None => ctx
            .ledger
            .decide(|ledger| transitions::backup_deleted(ledger, uid, now)),
    };

    let changed: Vec<String> = writes
        .iter()
        .map(|write| write.change.name().to_owned())
        .collect();
    write::persist(ctx, writes).await?;

    // The driver may have reported a deletion result before the Backup's delete event arrived.
    for name in changed {
        ctx.items.add(Item::Record(name.into()));
    }
    Ok(Next::AwaitChange)
}

/// Recreates a lost Artifact, or applies the timeouts and the driver's reports to its record.
async fn record(ctx: &QuotaContext, name: &str) -> Result<Next, Error> {
    if let Some(lost) = ctx.ledger.lost(name) {
        write::restore(ctx, lost).await?;
        return Ok(Next::AwaitChange);
    }

    let now = ctx.clock.now();
    let Some(record) = ctx.ledger.read(|ledger| ledger.get(name).cloned()) else {
        return Ok(Next::AwaitChange);
    };

    // The DataUpload watch may lag behind the Backup watch.
    let uploaded = record.location().and_then(|at| ctx.cache.uploaded_bytes(at));
    for (uid, backup) in record.backups.iter() {
        if backup.reported < uploaded {
            ctx.items.add(Item::Backup(uid.as_str().into()));
        }
    }

    let work_is_gone = runs::is_abandoned(&record, now) && jobs::has_no_driver_object(ctx, &record).await?;
    let writes = ctx.ledger.decide(|ledger| match ledger.get(name) {
        Some(run) if work_is_gone => runs::end_unobserved(ledger, run, RemoveReason::RunFailed, now),
        Some(record) => due_changes(ctx, ledger, record, now),
        None => Vec::new(),
    });

    if record.state == State::InFlight {
        jobs::persist_run(ctx, writes).await?;
    } else {
        write::persist(ctx, writes).await?;
    }
    Ok(Next::AwaitChange)
}

/// Names of records that have timed out or whose deletion the driver has reported. Also includes the runs of deleted
/// BackupJobs, because most driver objects are not watched.
#[must_use]
pub fn due(ctx: &QuotaContext) -> Vec<Arc<str>> {
    let now = ctx.clock.now();
    ctx.ledger.read(|ledger| {
        let due = ledger.timed().filter(|record| {
            runs::is_abandoned(record, now) || !due_changes(ctx, ledger, record, now).is_empty()
        });
        due.map(|record| record.name.as_str().into()).collect()
    })
}

fn due_changes(ctx: &QuotaContext, ledger: &Ledger, record: &Record, now: jiff::Timestamp) -> Vec<Change> {
    let facts = record.location().and_then(|at| ctx.cache.driver_facts(at));
    match facts.and_then(|facts| driver::deletion_reported(record, facts, now)) {
        Some(change) => vec![change],
        None => transitions::overdue(ledger, record, now),
    }
}

/// Names of the records at a location.
#[must_use]
pub fn at_location(ledger: &Ledger, at: &Location) -> Vec<Arc<str>> {
    ledger
        .all_at(at)
        .map(|record| record.name.as_str().into())
        .collect()
}

/// Stores a namespace's UID in its records.
async fn namespace(ctx: &QuotaContext, name: &str) -> Result<Next, Error> {
    let Some(view) = ctx.cache.namespace(name) else {
        return Ok(Next::AwaitChange);
    };

    let writes = ctx
        .ledger
        .decide(|ledger| transitions::namespace_seen(ledger, name, &view.uid));
    write::persist(ctx, writes).await?;
    Ok(Next::AwaitChange)
}

/// Emits a Warning event if a strategy's capabilities annotation is invalid.
async fn validate_capabilities(ctx: &QuotaContext, strategy: &StrategyRef) {
    let Some(error) = ctx.cache.effective(strategy).error else {
        return;
    };
    let Some(view) = ctx.cache.strategy(strategy) else {
        return;
    };

    let regarding = ObjectReference {
        api_version: Some(view.api_version),
        kind: Some(strategy.kind.kind.clone()),
        name: Some(strategy.name.clone()),
        uid: Some(view.uid),
        ..ObjectReference::default()
    };
    let note = format!(
        "Ignoring invalid annotation {}: {error}. The driver's default capabilities apply.",
        names::CAPABILITIES
    );

    ctx.events
        .publish(
            &regarding,
            EventType::Warning,
            Reason::InvalidCapabilities,
            &note,
            "ReadCapabilities",
        )
        .await;
}

async fn warn_backup(ctx: &QuotaContext, view: &BackupView, reason: Reason, note: &str) {
    let regarding = ObjectReference {
        name: Some(view.name.to_string()),
        namespace: Some(view.namespace.to_string()),
        uid: Some(view.uid.to_string()),
        ..reference_of_kind::<Backup>()
    };

    ctx.events
        .publish(&regarding, EventType::Warning, reason, note, "Account")
        .await;
}
