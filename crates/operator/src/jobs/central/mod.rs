//! Runs the Jobs of a tenant's Snapshots, Restores and SnapshotPolicies in the operator's namespace, so that the tenant
//! never has the repository's keys (`docs/design/central-movers.md`).
//!
//! A central Job has the same lifecycle as any other. It differs in its namespace, its name and its limits, and it has
//! a label in place of an owner reference.

pub mod gc;
pub mod source;

use super::operation::Access;
use super::{Blocked, Mover, Owner};
use crate::cache::views::{JobState, JobView, RepositoryView};
use crate::context::{Context, Error};
use holdfast_api::backend::Location;
use holdfast_api::names;
use holdfast_api::snapshot::JobStatus;
use holdfast_core::reasons::Reason;
use holdfast_protocol::work::Operation;
use holdfast_runtime::read;
use kube::api::ListParams;

/// A finished Job keeps its temporary volume, which no ResourceQuota of the tenant covers.
pub(super) const MAX_TTL_SECONDS: i32 = 60;
/// Upper bound of a tenant's `spec.failurePolicy.backoffLimit`.
const MAX_RETRIES: i32 = 6;

/// Accepts or refuses `spec.execution.mode: Central`. A refused repository gets no Job in any namespace.
pub(super) fn check_enabled(ctx: &Context, repository: &RepositoryView) -> Result<(), Blocked> {
    if !repository.central || ctx.settings.central_movers {
        return Ok(());
    }

    let message = format!(
        "{} sets spec.execution.mode: Central, which this installation does not allow. Set the Helm value \
         features.centralMovers.enabled: true.",
        repository.key
    );
    Err(Blocked::new(Reason::FeatureDisabled, message))
}

/// The namespace of all Jobs of the repository, if it uses central movers.
#[must_use]
pub fn namespace<'a>(ctx: &'a Context, repository: &RepositoryView) -> Option<&'a str> {
    repository.central.then_some(ctx.settings.namespace.as_str())
}

/// Whether tenants request the operation. The other operations belong to objects in the operator's namespace.
pub(super) fn applies_to(operation: &Operation) -> bool {
    matches!(
        operation,
        Operation::Backup { .. }
            | Operation::Pin { .. }
            | Operation::Verify { .. }
            | Operation::Resolve { .. }
            | Operation::Browse { .. }
            | Operation::Restore { .. }
    )
}

/// The value of `status.job` for the owner's Job `name`.
#[must_use]
pub fn job_status(ctx: &Context, repository: &RepositoryView, owner: &Owner, name: String) -> JobStatus {
    let namespace = namespace(ctx, repository).map(str::to_owned);
    let name = match namespace {
        Some(_) => owner.central_job_name(&name),
        None => name,
    };
    JobStatus { name, namespace }
}

/// Whether the Job runs in the operator's namespace for a tenant's object.
#[must_use]
pub fn is_central(ctx: &Context, job: &JobView) -> bool {
    job.tenant(&ctx.settings.namespace).is_some()
}

/// Whether a tenant's Job predates the repository's switch to central movers. The tenant can falsify its result.
pub(super) fn is_untrusted(ctx: &Context, repository: Option<&RepositoryView>, job: &JobView) -> bool {
    repository.is_some_and(|repository| repository.central) && !is_central(ctx, job)
}

/// Blocks every pod that would open a central repository outside the operator's namespace.
pub(super) fn check_placement(ctx: &Context, mover: &Mover) -> Result<(), Blocked> {
    check_enabled(ctx, &mover.repository)?;

    let actual = mover.key().namespace;
    let Some(required) = namespace(ctx, &mover.repository).filter(|required| *required != actual) else {
        return Ok(());
    };

    let message = format!(
        "{} uses central movers, so no pod in namespace {actual} may open it. Run its maintenance, replication and \
         web UI in namespace {required}.",
        mover.repository.key
    );
    Err(Blocked::new(Reason::NamespaceNotAllowed, message))
}

/// Checks the Job's placement, and removes from a central Job what the tenant must not decide. [`Mover::configure`]
/// has already ignored most of `spec.mover`.
pub(super) fn confine(ctx: &Context, mover: &mut Mover) -> Result<(), Blocked> {
    check_placement(ctx, mover)?;
    if mover.central.is_none() {
        return Ok(());
    }

    // The controllers reject this earlier, but a tenant can replace its PVC in between.
    if mover.block {
        return Err(Blocked::new(
            Reason::StagingFailed,
            "Central movers do not support block volumes.",
        ));
    }

    // A persistent cache would be a volume that outlives the Job without an owner.
    mover.cache_owner = None;
    mover.project_credentials = None;
    mover.backoff_limit = mover.backoff_limit.min(MAX_RETRIES);
    use_repository_group(mover);

    // Other steps copy tolerations from the tenant's pods.
    mover.settings.tolerations = mover.repository.mover_defaults().tolerations;
    Ok(())
}

/// Makes the tenant's group a supplemental one, because other tenants' Jobs could not read repository files that have it.
fn use_repository_group(mover: &mut Mover) {
    let writes_files = mover.profile.mount == Access::ReadWrite
        && matches!(
            mover.repository.storage().location(),
            Some(Location::Pvc(_) | Location::Nfs(_))
        );
    let repository_group = mover
        .repository
        .mover_defaults()
        .group()
        .unwrap_or(super::MOVER_UID);

    if writes_files
        && let Some(group) = mover.settings.group()
        && group != repository_group
    {
        mover
            .settings
            .security_context
            .get_or_insert_default()
            .run_as_group = Some(repository_group);
        let pod = mover.settings.pod_security_context.get_or_insert_default();
        pod.supplemental_groups.get_or_insert_default().push(group);
    }
}

/// Counts the other Jobs of the same tenant and operation, uncached. A Job keeps its slot until it is gone, unless it
/// has succeeded and its result is recorded, so that failures cannot pile up temporary volumes.
pub(super) async fn occupied_slots(ctx: &Context, mover: &Mover) -> Result<usize, Error> {
    let selector = format!(
        "{}={},{}={}",
        names::TENANT_LABEL,
        mover.owner.key.namespace,
        names::OP_LABEL,
        mover.profile.label
    );
    let key = mover.key();
    let params = ListParams::default().labels(&selector);
    let jobs: Vec<JobView> = read::list(&ctx.api(&key.namespace), &params).await?;

    let others = jobs.iter().filter(|job| job.key() != key);
    Ok(others.filter(|job| competes_with(ctx, job, mover)).count())
}

fn competes_with(ctx: &Context, job: &JobView, mover: &Mover) -> bool {
    let is_done = job.state() == JobState::Succeeded && job.spec.ttl_seconds_after_finished.is_some();
    // The first Job of an interrupted restore stays, because it owns the volume on which the next one continues.
    let is_same_restore = mover.profile.label == names::OP_RESTORE && mover.owner.owns_central(ctx, job);

    !is_done && !is_same_restore
}

/// Blocks if a tenant that occupies this many slots may not start another Job.
pub(super) fn check_slots(ctx: &Context, occupied: usize) -> Result<(), Blocked> {
    let limit = ctx.settings.central_jobs_per_namespace;
    if occupied < limit as usize {
        return Ok(());
    }

    let message = format!(
        "Waiting for another Job of this namespace to finish: the Helm value \
         features.centralMovers.maxJobsPerNamespace is {limit}."
    );
    Err(Blocked::new(Reason::ConcurrencyLimitReached, message))
}
