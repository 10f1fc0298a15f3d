//! Carries out one step for a repository: starts the Jobs that connect to it or list its snapshots, and records
//! their results before deleting them.

use super::decide::{CONNECTED, Connection, RepositoryStep, failed_reason, last_message, reason_of};
use super::observe::{RepositoryFacts, job_name};
use super::reason::RepositoryReason;
use super::{health, object_lock, report};
use crate::cache::Term;
use crate::cache::views::RepositoryView;
use crate::catalog;
use crate::context::{Context, Error};
use crate::jobs::{self, Mover, MoverJob, Owner, StartError, UNEXPECTED_RESULT, short_hash};
use crate::repository_state::scan::{self, ConnectionSettings, ScanRequest};
use crate::repository_state::storage::Address;
use crate::repository_state::{access, binned, lock, status};
use holdfast_api::format::{Ecc, Epoch, Parameters};
use holdfast_api::names;
use holdfast_api::repository::{ConnectionStatus, Create, MaintenanceOwner, StorageStats, StoredSize};
use holdfast_core::repository::health as core_health;
use holdfast_protocol::ids::RepositoryId;
use holdfast_protocol::outcome::OperationResult;
use holdfast_protocol::work::{KopiaFormat, Operation};
use holdfast_runtime::condition_set::ConditionSet;
use holdfast_runtime::queue::Next;
use jiff::Timestamp;
use kube::api::PropagationPolicy;
use std::time::Duration;

/// Must be shorter than the time for which the results server keeps a posted listing.
const LIST_DEADLINE_SECONDS: i64 = 1_500;
const POLL: Next = Next::After(Duration::from_secs(10));
/// The delay of a scan while the address of the results server is unknown.
const AWAIT_ENDPOINT: Next = Next::After(Duration::from_secs(2));
/// The delay of a scan while the results server accepts no further listing.
const AWAIT_CAPACITY: Next = Next::After(Duration::from_secs(30));

/// Carries out `step`, and returns when to reconcile again.
pub async fn apply(
    ctx: &Context,
    facts: &RepositoryFacts,
    step: RepositoryStep,
    now: Timestamp,
) -> Result<Next, Error> {
    match step {
        RepositoryStep::Report(reason, message, delay) => {
            report::write(ctx, facts, reason, &message, now, |_| {}).await?;
            Ok(delay.map_or(Next::AwaitChange, Next::from))
        }
        RepositoryStep::Connect { create } => connect(ctx, facts, Operation::Bootstrap { create }, now).await,
        RepositoryStep::Probe => connect(ctx, facts, Operation::Probe, now).await,
        RepositoryStep::Probed { unchanged } => {
            if unchanged {
                record_probe(ctx, &facts.view, now).await?;
            } else {
                require_full_connection(ctx, &facts.view).await?;
            }
            delete_bootstrap_job(ctx, facts).await?;
            Ok(Next::AwaitChange)
        }
        RepositoryStep::DeleteJob(job) => {
            let propagation = match facts.view.unique_id() {
                // Its pod may be creating the repository, and must stop before the next pod does the same.
                None => PropagationPolicy::Foreground,
                Some(_) => PropagationPolicy::Background,
            };
            jobs::delete(ctx, &job.job, propagation).await?;
            Ok(Next::AwaitChange)
        }
        RepositoryStep::Record(connection) => {
            record_connection(ctx, facts, connection, now).await?;
            delete_bootstrap_job(ctx, facts).await?;
            Ok(Next::AwaitChange)
        }
        RepositoryStep::Failed(reason, message, retry_at) => {
            record_failure(ctx, facts, reason, &message, retry_at, now).await?;
            delete_bootstrap_job(ctx, facts).await?;
            Ok(POLL)
        }
        RepositoryStep::List(request) => start_scan(ctx, facts, &request).await,
        RepositoryStep::Listed(job) => finish_scan(ctx, facts, &job).await,
    }
}

async fn delete_bootstrap_job(ctx: &Context, facts: &RepositoryFacts) -> Result<(), Error> {
    if let Some(job) = &facts.bootstrap {
        jobs::delete(ctx, &job.job, PropagationPolicy::Background).await?;
    }
    Ok(())
}

fn mover(ctx: &Context, view: &RepositoryView, op: &str, operation: Operation) -> Mover {
    let owner = Owner::repository(ctx, view);
    Mover::new(ctx, view, owner, job_name(view, op), operation)
}

async fn connect(
    ctx: &Context,
    facts: &RepositoryFacts,
    operation: Operation,
    now: Timestamp,
) -> Result<Next, Error> {
    let view = &facts.view;
    let mut mover = mover(ctx, view, names::OP_BOOTSTRAP, operation);
    let bootstrap = view.spec.bootstrap.as_ref();
    mover.backoff_limit = bootstrap
        .and_then(|b| b.failure_policy.as_ref()?.backoff_limit)
        .unwrap_or(0);
    mover.annotate(names::CONNECTION_SETTINGS_HASH, &facts.settings_hash);
    mover.document.repository.kopia = kopia_format(view);

    // Extending the locks can take long, so only a probe does it. Backups wait for a first connection, but not for a
    // probe.
    if facts.is_probe() && object_lock::is_due(view, now) {
        let kopia = mover.document.repository.kopia.get_or_insert_default();
        kopia.extend_locks_seconds = Some(object_lock::EXTENSION_SECONDS);
        let extension = i64::from(object_lock::EXTENSION_SECONDS);
        mover.active_deadline_seconds = mover.active_deadline_seconds.map(|seconds| seconds + extension);
    }

    let connecting = format!("Job {} is connecting to the repository.", mover.key());
    let (mut reason, mut message) = match jobs::start(ctx, mover).await {
        Ok(_) if facts.is_probe() || facts.repeats_failure() => return Ok(POLL),
        Ok(_) => (RepositoryReason::Connecting, connecting),
        Err(StartError::Blocked(blocked)) => (blocked.reason.into(), blocked.message),
        Err(StartError::Failed(error)) => return Err(error),
    };

    if let Some(earlier) = unresolved_error(view, reason) {
        reason = earlier;
        message.insert_str(
            0,
            "The last connection to the backup repository was rejected (see the condition's reason), and \
             the Job that retries it cannot start until this error is fixed: ",
        );
    }
    report::write(ctx, facts, reason, &message, now, |_| {}).await?;
    Ok(POLL)
}

/// The format settings of a kopia repository, if the spec sets any.
fn kopia_format(view: &RepositoryView) -> Option<KopiaFormat> {
    let Create {
        enabled: _, // Decides whether to create the repository, not how.
        encryption,
        splitter,
        hash,
        ecc,
    } = view.spec.create.clone().unwrap_or_default();
    let parameters = view.spec.parameters.as_ref();
    let min_duration = parameters.and_then(Parameters::epoch_min_duration);
    let Epoch {
        min_duration: _,      // Parsed above.
        refresh_frequency: _, // Unsupported.
        advance_on_count,
        advance_on_size_mib,
        checkpoint_frequency,
        delete_parallelism,
    } = parameters.and_then(|p| p.epoch.clone()).unwrap_or_default();

    let format = KopiaFormat {
        encryption,
        splitter,
        hash,
        blob_retention: object_lock::retention(view),
        extend_locks_seconds: None,
        ecc: ecc.map(
            |Ecc {
                 algorithm,
                 overhead_percent,
             }| (algorithm, overhead_percent),
        ),
        epoch_min_seconds: min_duration.and_then(|duration| u64::try_from(duration.as_secs()).ok()),
        advance_on_count,
        advance_on_size_mib,
        checkpoint_frequency,
        delete_parallelism,
    };
    (format != KopiaFormat::default()).then_some(format)
}

/// Whether the repository had another location than `storage`. For an object that was created again, only its Snapshots know.
fn was_elsewhere(ctx: &Context, view: &RepositoryView, id: &RepositoryId, storage: &str) -> bool {
    if let Some(earlier) = &view.status.storage {
        return earlier != storage;
    }
    let mut snapshots = ctx.cache.iter_snapshots([Term::UniqueId(Some(id))].into());
    snapshots.any(|snapshot| {
        Address::of(&snapshot).is_some_and(|at| {
            at.repository == view.key && at.storage.is_some_and(|earlier| earlier != storage)
        })
    })
}

async fn record_connection(
    ctx: &Context,
    facts: &RepositoryFacts,
    connection: Connection,
    now: Timestamp,
) -> Result<(), Error> {
    let view = &facts.view;
    let snapshots = connection.snapshots;
    let settings = if facts.settings_unchanged() {
        ConnectionSettings::Unchanged
    } else {
        ConnectionSettings::Changed
    };
    let message = if connection.created {
        "The repository was created."
    } else {
        CONNECTED
    };

    let storage = binned::configured_storage_id(view);
    let has_moved = was_elsewhere(ctx, view, &connection.unique_id, &storage);

    report::write(ctx, facts, RepositoryReason::Connected, message, now, |status| {
        let catalog = status.catalog.take().unwrap_or_default();
        let catalog = status
            .catalog
            .insert(scan::after_connect(catalog, snapshots, settings, now));
        if has_moved {
            scan::after_move(catalog, now);
        }
        object_lock::record(status, view, &connection);
        status.unique_id = Some(connection.unique_id);
        status.storage = Some(storage);
        status.connection = Some(ConnectionStatus {
            failures: 0,
            next_attempt_at: None,
            // A slow repository keeps its extended deadline.
            deadline_seconds: status.connection.as_ref().and_then(|c| c.deadline_seconds),
            settings_hash: Some(facts.settings_hash.clone()),
            connected_at: Some(health::whole_seconds(now)),
            fingerprint: connection.fingerprint,
        });

        health::record_success(status, view, now);
        if connection.parameters_error.is_none() && (!facts.is_probe() || !object_lock::is_due(view, now)) {
            object_lock::request_first_extension(status, view);
        }

        let mut conditions = ConditionSet::new(&mut status.conditions, &facts.view.metadata, now);
        report::set_kopia_retention(&mut conditions, connection.expiring.as_ref());
        report::set_parameters_rejected(&mut conditions, connection.parameters_error.as_deref());

        status.maintenance_owner = connection.maintenance_owner.map(|owner| MaintenanceOwner {
            name: owner.name,
            last_run_at: owner.last_run,
            observed_at: health::whole_seconds(now),
        });

        if connection.created {
            status.stored_size = Some(StoredSize {
                bytes: 0,
                measured_at: Some(now),
            });
        }
        status.storage_stats = Some(StorageStats {
            index_blob_count: connection.index_blobs,
            snapshot_count: i64::try_from(snapshots).ok(),
            last_observed_at: Some(now),
            total_size: status.storage_stats.as_ref().and_then(|s| s.total_size),
        });
    })
    .await?;

    health::report_success(ctx, view).await;
    Ok(())
}

/// Records a probe that read the expected fingerprint.
async fn record_probe(ctx: &Context, view: &RepositoryView, now: Timestamp) -> Result<(), Error> {
    status::update(ctx, view, |status| {
        status.health.get_or_insert_default().last_probe_at = Some(health::whole_seconds(now));
    })
    .await?;

    ctx.metrics.probe_succeeded(&view.key);
    Ok(())
}

/// Makes a full connection due at once, which finds out why the fingerprint has changed.
async fn require_full_connection(ctx: &Context, view: &RepositoryView) -> Result<(), Error> {
    status::update(ctx, view, |status| {
        status.connection.get_or_insert_default().connected_at = None;
    })
    .await?;
    Ok(())
}

/// An earlier definite error, such as a wrong password, that a connectivity failure must not hide.
fn unresolved_error(view: &RepositoryView, reason: RepositoryReason) -> Option<RepositoryReason> {
    let earlier = failed_reason(view);
    (view.unique_id().is_some() && reason.is_unreachable() && !earlier.is_unreachable()).then_some(earlier)
}

async fn record_failure(
    ctx: &Context,
    facts: &RepositoryFacts,
    reason: RepositoryReason,
    message: &str,
    retry_at: Timestamp,
    now: Timestamp,
) -> Result<(), Error> {
    let view = &facts.view;
    let failures = view.status.connection.as_ref().map_or(0, |c| c.failures) + 1;
    let tolerated = reason.is_unreachable() && core_health::is_usable(access::probe(view), failures);
    let (reported, text) = match unresolved_error(view, reason) {
        Some(earlier) => (earlier, last_message(view)),
        None if facts.is_probe() && tolerated => (RepositoryReason::Connected, CONNECTED.to_owned()),
        None => (reason, message.to_owned()),
    };

    let mut deadline = access::deadline(view);
    if let RepositoryReason::BootstrapDeadlineExceeded | RepositoryReason::ProbeDeadlineExceeded = reason {
        deadline = core_health::extended_deadline(deadline);
    }

    report::write(ctx, facts, reported, &text, now, |status| {
        status.connection = Some(ConnectionStatus {
            failures,
            next_attempt_at: Some(retry_at),
            deadline_seconds: (deadline > access::initial_deadline(view)).then_some(deadline),
            settings_hash: Some(facts.settings_hash.clone()),
            connected_at: None,
            fingerprint: None,
        });
        health::record_failure(status, view, reason, message, now);
    })
    .await?;

    health::report_failure(ctx, view, reason, failures, reported);
    Ok(())
}

/// The ID under which the mover posts its listing. It differs for each request.
fn scan_id(facts: &RepositoryFacts, request: &ScanRequest) -> String {
    format!("{}-{}", facts.view.uid(), short_hash(&format!("{request:?}")))
}

async fn start_scan(ctx: &Context, facts: &RepositoryFacts, request: &ScanRequest) -> Result<Next, Error> {
    let measure = crate::repository_state::usage::measure_by(ctx, &facts.view);
    // The plugin adds each later backup to the measured size, and only the removed Snapshots knew what theirs had added.
    let status = &facts.view.status;
    let has_lost_snapshots = status
        .catalog
        .iter()
        .any(|catalog| !catalog.incomplete_namespaces.is_empty());
    let size = status.stored_size.is_none() || has_lost_snapshots;
    let mut mover = mover(
        ctx,
        &facts.view,
        names::OP_LIST,
        Operation::List { measure, size },
    );
    mover.active_deadline_seconds = Some(LIST_DEADLINE_SECONDS);
    for (key, value) in [
        (names::SCAN_REQUEST, &request.requested),
        (names::SCAN_DUE, &request.due),
    ] {
        if let Some(value) = value {
            mover.annotate(key, value);
        }
    }

    let id = scan_id(facts, request);
    if !mover.report_to_operator(ctx, &id) {
        return Ok(AWAIT_ENDPOINT);
    }
    // The results server must know the ID before the mover can post to it.
    if ctx.results.expect(&id, &facts.namespace).is_err() {
        return Ok(AWAIT_CAPACITY);
    }

    match jobs::start(ctx, mover).await {
        Ok(_) => {}
        Err(StartError::Blocked(blocked)) => {
            tracing::warn!(repository = %facts.view.key, "cannot scan the repository: {}", blocked.message);
            // A scan waits for no lock or concurrency limit, so the obstacle is one that a user must remove.
            catalog::record_failure(ctx, &facts.view, request, &blocked.message).await?;
        }
        Err(StartError::Failed(error @ (Error::Conflict | Error::NotLeader))) => return Err(error),
        Err(StartError::Failed(error)) => {
            catalog::record_failure(
                ctx,
                &facts.view,
                request,
                &format!("cannot create the Job: {error}"),
            )
            .await?;
            return Err(error);
        }
    }
    Ok(POLL)
}

/// Records the result of a list Job, and deletes the Job. The listing is discarded last, because any step may be retried.
async fn finish_scan(ctx: &Context, facts: &RepositoryFacts, job: &MoverJob) -> Result<Next, Error> {
    // The cache may still show a Job whose listing was applied and discarded, which is no failure.
    let latest = lock::get_job(ctx, &job.job.key()).await?;
    if latest
        .is_none_or(|latest| latest.uid() != job.job.uid() || latest.metadata.deletion_timestamp.is_some())
    {
        return Ok(Next::AwaitChange);
    }

    let request = ScanRequest {
        requested: job.job.annotation(names::SCAN_REQUEST).map(str::to_owned),
        due: job.job.annotation(names::SCAN_DUE).map(str::to_owned),
    };

    let id = scan_id(facts, &request);
    let listing = match job.output.outcome().map(|o| (&o.error, &o.result)) {
        Ok((
            None,
            OperationResult::Listed {
                snapshots,
                chunks,
                digest,
                stored_bytes: _, // Read by `record_stored_size`.
            },
        )) => ctx
            .results
            .finish(&id, *chunks, *snapshots, digest)
            .map_err(|error| error.to_string()),
        Ok((None, _)) => Err(UNEXPECTED_RESULT.to_owned()),
        Ok((Some(failure), _)) => {
            // Only a connection changes the conditions, so the repository would otherwise stay Ready.
            if reason_of(failure.class).is_stalled() {
                access::request_probe(ctx, &facts.view.key, ctx.clock.now()).await?;
            }
            Err(failure.message.clone())
        }
        Err(cause) => Err(cause.to_string()),
    };

    // Without a creation time the scan counts as older than every Snapshot, so it removes nothing.
    let created = job.job.metadata.creation_timestamp.as_ref();
    let started = created.map_or(Timestamp::UNIX_EPOCH, |t| t.0);
    match listing {
        Ok(snapshots) => catalog::apply_listing(ctx, &facts.view, started, &request, &snapshots).await?,
        Err(cause) => catalog::record_failure(ctx, &facts.view, &request, &cause).await?,
    }

    record_stored_size(ctx, facts, job).await?;
    jobs::delete(ctx, &job.job, PropagationPolicy::Background).await?;
    ctx.results.forget(&id);
    Ok(Next::AwaitChange)
}

/// Records the size of the repository's storage, if the list Job has measured it.
async fn record_stored_size(ctx: &Context, facts: &RepositoryFacts, job: &MoverJob) -> Result<(), Error> {
    if let Ok(outcome) = job.output.outcome()
        && let OperationResult::Listed { stored_bytes, .. } = outcome.result
        && let Some(bytes) = stored_bytes.and_then(|bytes| i64::try_from(bytes).ok())
    {
        let size = StoredSize {
            bytes,
            measured_at: Some(ctx.clock.now()),
        };
        status::update_latest(ctx, &facts.view, |status| status.stored_size = Some(size)).await?;
    }
    Ok(())
}
