//! Finds the delete Jobs of a deletion queue, and determines whether they may have started.

use crate::cache::Pending;
use crate::cache::keys::{ObjectKey, QueueKey, RepositoryKey, parse_repository};
use crate::cache::views::JobView;
use crate::context::{Context, Error};
use crate::deletion::member::Member;
use crate::jobs::{self, NoResult};
use crate::repository_state::lease::DeletionLease;
use crate::repository_state::lock;
use holdfast_api::names;
use holdfast_protocol::ids::RepositoryId;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A delete Job that has not been cleaned up yet.
#[derive(Debug, Clone)]
pub struct BatchJob {
    pub job: Arc<JobView>,
    /// The repository object whose settings the Job uses.
    pub repository: RepositoryKey,
    /// UIDs of the Job's members, in the order of its results.
    pub members: Vec<String>,
    /// Unique ID of the repository that the Job deletes from.
    pub unique_id: RepositoryId,
    /// Why no container has started. `None` if one may have.
    pub not_started: Option<NoResult>,
}

impl BatchJob {
    #[must_use]
    pub fn may_have_started(&self) -> bool {
        self.not_started.is_none()
    }
}

/// Returns the queue's delete Jobs, including any that are not in the cache yet.
pub(crate) async fn delete_jobs(
    ctx: &Context,
    queue: &QueueKey,
    lease: Option<&DeletionLease>,
    pending: &[Pending],
) -> Result<Vec<BatchJob>, Error> {
    let mut views = ctx.cache.batch_jobs();
    views.retain(|job| belongs_to(ctx, job, queue));

    let mut expected: BTreeSet<ObjectKey> = match lease {
        Some(lease) => lease.job().into_iter().collect(),
        // The Repository object was deleted or re-created, so only the Snapshots name the Job.
        None => pending
            .iter()
            .filter_map(|pending| assigned_job(ctx, pending))
            .collect(),
    };
    expected.retain(|key| !views.iter().any(|job| job.key() == *key));
    for key in expected {
        let job = lock::get_job(ctx, &key).await?.map(Arc::new);
        views.extend(job.filter(|job| job.label(names::OP_LABEL) == Some(names::OP_DELETE_BATCH)));
    }

    views.sort_by_key(|job| job.key());
    let mut jobs = Vec::new();
    for job in views {
        jobs.extend(inspect(ctx, job).await?);
    }
    Ok(jobs)
}

/// Whether a delete Job names one of the queue's repository objects, or its unique ID.
fn belongs_to(ctx: &Context, job: &JobView, queue: &QueueKey) -> bool {
    let repository = job.annotation(names::JOB_OWNER).and_then(parse_repository);
    let unique_id = job.annotation(names::DELETE_REPOSITORY_ID);

    repository.is_some_and(|repository| ctx.cache.queue_of(&repository) == *queue)
        || matches!(queue, QueueKey::Physical(id) if unique_id == Some(id))
}

/// The delete Job that a Snapshot's status names.
fn assigned_job(ctx: &Context, pending: &Pending) -> Option<ObjectKey> {
    let repository = pending.snapshot.recorded_repository()?;
    let namespace = repository.namespace().unwrap_or(&ctx.settings.namespace);
    let member = Member::from(&pending.snapshot);

    Some(ObjectKey::new(namespace, member.assigned_job()?))
}

async fn inspect(ctx: &Context, job: Arc<JobView>) -> Result<Option<BatchJob>, Error> {
    let Diagnosis { job, not_started } = diagnose(ctx, job).await?;
    let annotation = |name| job.annotation(name).unwrap_or_default();
    let Some(repository) = parse_repository(annotation(names::JOB_OWNER)) else {
        tracing::warn!(job = %job.key(), "ignoring a delete Job that names no repository");
        return Ok(None);
    };

    let uids = annotation(names::DELETE_MEMBERS).split(',');
    Ok(Some(BatchJob {
        members: uids.filter(|uid| !uid.is_empty()).map(str::to_owned).collect(),
        unique_id: annotation(names::DELETE_REPOSITORY_ID).into(),
        repository,
        not_started,
        job,
    }))
}

/// What a Job's pods show about it.
struct Diagnosis {
    /// Marked as finished if only sidecars are left.
    job: Arc<JobView>,
    /// See [`BatchJob::not_started`].
    not_started: Option<NoResult>,
}

impl Diagnosis {
    fn possibly_started(job: Arc<JobView>) -> Self {
        Self {
            job,
            not_started: None,
        }
    }
}

async fn diagnose(ctx: &Context, job: Arc<JobView>) -> Result<Diagnosis, Error> {
    if job.is_terminal() {
        return Ok(Diagnosis::possibly_started(job));
    }

    let pods = lock::pods(&ctx.client, &job).await?;
    let started = lock::may_have_started(&job, &pods);
    if started && pods.is_empty() {
        return Ok(Diagnosis::possibly_started(job));
    }

    let observed = jobs::driver::output::diagnose(ctx, job, pods).await?;
    if started {
        return Ok(Diagnosis::possibly_started(observed.job));
    }

    let not_started = observed.output.outcome().err().cloned();
    Ok(Diagnosis {
        job: observed.job,
        not_started,
    })
}
