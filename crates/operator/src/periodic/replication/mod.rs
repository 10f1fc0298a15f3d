//! Reconciles RepositoryReplication objects: runs the Jobs that copy a kopia repository to a second location
//! (`docs/design/backups.md#replication`). The Jobs only read the source, so they take no repository lock.

mod delete_extra;
mod job;
mod report;
mod source;

use super::driver::{self, Activity, PeriodicJob};
use super::timetable;
use crate::cache::keys::ObjectKey;
use crate::cache::views::RepositoryView;
use crate::context::{Context, Error};
use crate::jobs::{Blocked, Inputs, Mover, MoverJob, StartError, blocked};
use holdfast_api::{RepositoryReplication, names};
use holdfast_core::periodic::{LastRun, Recurrence};
use holdfast_core::reasons::Reason;
use holdfast_protocol::replication::DeleteExtra;
use holdfast_runtime::queue::Next;
use jiff::SignedDuration;
use kube::ResourceExt;
use std::sync::Arc;

/// Much shorter than the lifetime of the deletion log that [`delete_extra`] reads.
const RESYNC: SignedDuration = SignedDuration::from_mins(10);

/// Reconciles one RepositoryReplication.
///
/// # Errors
/// [`Error::Conflict`] if the object has changed, or the error of an API request. Obstacles are reported in conditions.
pub async fn reconcile(ctx: &Context, key: &ObjectKey) -> Result<Next, Error> {
    if !ctx.cache.is_synced() {
        return Ok(Next::AwaitChange);
    }
    let replication = ctx.cache.replication(key);
    let Some(replication) = replication.filter(|r| r.metadata.deletion_timestamp.is_none()) else {
        ctx.metrics.remove_replication(&key.namespace, &key.name);
        delete_extra::forget(ctx, key).await?;
        return Ok(Next::AwaitChange);
    };

    let source = source::resolve(ctx, &replication);
    let delete_extra = match &source {
        Ok(source) => delete_extra::record_deletions(ctx, &replication, source).await?,
        Err(_) => None,
    };

    let periodic = ReplicationJob {
        replication,
        source,
        delete_extra,
    };
    Ok(driver::reconcile(ctx, &periodic).await?.sooner(RESYNC.into()))
}

/// What one reconcile observed about a RepositoryReplication.
struct ReplicationJob {
    replication: Arc<RepositoryReplication>,
    source: Result<Arc<RepositoryView>, Blocked>,
    /// `None` without `spec.sync.deleteExtra`.
    delete_extra: Option<DeleteExtra>,
}

impl ReplicationJob {
    fn generation(&self) -> String {
        self.replication
            .metadata
            .generation
            .unwrap_or_default()
            .to_string()
    }

    /// Combines the annotations whose change starts a run.
    fn request(&self) -> Option<String> {
        let values: Vec<_> = [names::RUN_REQUESTED, names::ALLOW_DESTINATION_DELETION]
            .into_iter()
            .filter_map(|key| self.replication.annotations().get(key).cloned())
            .collect();
        (!values.is_empty()).then(|| values.join(" "))
    }

    /// Why `deleteExtra` is set but must not be applied now.
    fn deletion_obstacle(&self, ctx: &Context) -> Option<String> {
        self.delete_extra.as_ref()?;
        delete_extra::obstacle(ctx, self.source.as_ref().ok()?)
    }
}

impl PeriodicJob for ReplicationJob {
    type Object = RepositoryReplication;
    type Task = ();

    const OPERATION: &'static str = names::OP_REPLICATE;
    const ABBREVIATION: &'static str = "repl";

    fn object(&self) -> &RepositoryReplication {
        &self.replication
    }

    async fn tasks(&self, ctx: &Context) -> Result<Vec<((), Recurrence)>, StartError> {
        let replication = self.object();
        let source = self.source.clone()?;
        if replication.spec.suspend {
            return Ok(Vec::new());
        }

        let schedule = replication.spec.schedule.clone();
        let seed = holdfast_api::shared::schedule_seed(replication);
        let timetable = timetable::parse(schedule, Some(&source), &seed, ctx.clock.now())
            .map_err(|error| blocked(Reason::InvalidSchedule, error.at("spec.schedule")))?;

        let status = replication.status.clone().unwrap_or_default();
        let run = status.last_run.as_ref();
        let recurrence = Recurrence {
            timetable: Some(timetable),
            created_at: replication.creation_timestamp().map(|t| t.0).unwrap_or_default(),
            request: self.request(),
            last: LastRun {
                // Kopiur records only `lastReplicated`.
                finished_at: run.map(|run| run.finished_at).or(status.last_replicated),
                failures: run.map_or(0, |run| run.failures),
                request: run.map(|run| run.request.clone()),
            },
        };
        Ok(vec![((), recurrence)])
    }

    async fn mover(&self, ctx: &Context, (): (), name: String) -> Result<Mover, StartError> {
        let source = self.source.clone()?;
        source::check_ready(&source)?;

        let obstacle = self.deletion_obstacle(ctx);
        let rules = self.delete_extra.clone().map(|rules| DeleteExtra {
            withheld: obstacle.is_some(),
            ..rules
        });

        let mut mover = job::mover(ctx, &self.replication, &source, rules, name).await?;
        mover.annotate(names::REPLICATION_GENERATION, self.generation());
        if let Some(obstacle) = obstacle {
            mover.annotate(names::DELETE_EXTRA_WITHHELD, obstacle);
        }
        Ok(mover)
    }

    fn inputs(&self, _: &Context, _: &MoverJob) -> Inputs<'_> {
        Inputs {
            repository: self.source.clone().ok(),
            overrides: self.replication.spec.mover.as_ref(),
            credentials: None,
        }
    }

    /// Stopping loses little, because the next Job continues the copy.
    fn must_stop(&self, ctx: &Context, job: &MoverJob) -> bool {
        let is_outdated = job.job.annotation(names::REPLICATION_GENERATION) != Some(&self.generation());
        let deletes_unsafely = job.job.annotation(names::DELETE_EXTRA_WITHHELD).is_none()
            && self.deletion_obstacle(ctx).is_some();
        self.replication.spec.suspend || self.source.is_err() || is_outdated || deletes_unsafely
    }

    fn is_recorded(&self, job_uid: &str) -> bool {
        let last = self.replication.status.as_ref().and_then(|s| s.last_run.as_ref());
        last.is_some_and(|run| run.job_uid == job_uid)
    }

    async fn record(&self, ctx: &Context, job: &MoverJob) -> Result<(), Error> {
        report::record(ctx, &self.replication, job).await
    }

    async fn report(&self, ctx: &Context, activity: Activity) -> Result<(), Error> {
        report::write(ctx, &self.replication, &activity).await
    }
}
