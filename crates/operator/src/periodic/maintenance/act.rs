//! Carries out one step for a Maintenance: records the next run times, and starts or monitors the Job.

use super::decide::Step;
use super::observe::{Observed, observed_schedule};
use super::{record, report};
use crate::cache::views::RepositoryView;
use crate::context::{Context, Error};
use crate::jobs::{self, Inputs, Mover, Owner, Progress, job_name};
use holdfast_api::maintenance::{MaintenanceSpec, ManualRun, TakeoverPolicy};
use holdfast_api::{Maintenance, names};
use holdfast_core::deletion::names::repository_label;
use holdfast_core::periodic::maintenance::lease::{cluster_owner, kopiur_owner};
use holdfast_core::periodic::maintenance::{Choice, Effort, MaintenanceReason, Plan};
use holdfast_core::reasons::Reason;
use holdfast_protocol::work::{self, Operation, Ownership};
use holdfast_runtime::queue::Next;
use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;

const BLOCKED_POLL: SignedDuration = SignedDuration::from_secs(10);
const RUNNING_POLL: SignedDuration = SignedDuration::from_secs(30);
/// Default Job deadlines, which also limit how long a delete Job waits for maintenance.
const QUICK_SECONDS: i64 = 3_600;
const FULL_SECONDS: i64 = 6 * 3_600;

pub async fn apply(
    ctx: &Context,
    observed: &Observed,
    step: Step<'_>,
    now: Timestamp,
) -> Result<Next, Error> {
    match step {
        Step::Drive(job) => {
            let inputs = Inputs {
                repository: observed.repository.clone(),
                overrides: observed.view.spec.mover.as_ref(),
                credentials: None,
            };
            let reason = match jobs::drive(ctx, job, inputs, record::record(ctx, observed, job, now)).await? {
                Progress::Finished => return Ok(Next::Settled),
                Progress::Running | Progress::Replaced => MaintenanceReason::MaintenanceRunning,
                Progress::Blocked(blocked) => blocked.reason.into(),
            };
            report::write(ctx, observed, reason, &job.progress_message(), now, |_| {}).await?;
            return Ok(RUNNING_POLL.into());
        }
        Step::Invalid(reason, message) => {
            report::write(ctx, observed, reason, &message, now, |_| {}).await?;
        }
        Step::RejectRequest(value, error) => return reject_request(ctx, observed, value, error, now).await,
        Step::Schedule(plan) => return schedule(ctx, observed, &plan, now).await,
    }
    Ok(Next::Settled)
}

/// Marks an invalid manual run request as handled, so that it is reported only once.
async fn reject_request(
    ctx: &Context,
    observed: &Observed,
    value: &str,
    error: &str,
    now: Timestamp,
) -> Result<Next, Error> {
    let note = format!("Ignoring the run-requested annotation {value:?}: {error}.");
    let run = ManualRun {
        requested_at: value.to_owned(),
        mode: String::new(),
        succeeded: false,
        message: note.clone(),
    };
    let (reason, message) = report::idle(observed, None);
    if report::write(ctx, observed, reason, &message, now, |s| s.manual_run = Some(run)).await? {
        ctx.events
            .warn(
                &observed.view,
                Reason::InvalidRunRequest,
                &note,
                "CorrectAnnotation",
            )
            .await;
    }
    Ok(BLOCKED_POLL.into())
}

async fn schedule(ctx: &Context, observed: &Observed, plan: &Plan, now: Timestamp) -> Result<Next, Error> {
    let (reason, message) = report::idle(observed, plan.wait);
    let changed = report::write(ctx, observed, reason, &message, now, |status| {
        for (effort, at) in [(Effort::Quick, plan.quick), (Effort::Full, plan.full)] {
            let run = record::run_mut(status, effort);
            run.next_scheduled_at = Some(at);
            run.observed_schedule = Some(observed_schedule(&observed.view, effort));
        }
    })
    .await?;
    let (Some(choice), Some(repository)) = (plan.run, &observed.repository) else {
        let wake = plan.wake_at.map(|at| at.duration_since(now));
        let delay = wake.into_iter().chain(plan.wait.map(|_| BLOCKED_POLL)).min();
        return Ok(delay.map_or(Next::Settled, Next::from));
    };
    // Start only from a status that already holds the run times.
    if changed {
        return Ok(SignedDuration::ZERO.into());
    }
    let mover = mover(ctx, &observed.view, repository, choice);
    let running = format!("Job {} is running.", mover.key());
    let (reason, message, delay) = match jobs::start(ctx, mover).await? {
        Ok(_) => (MaintenanceReason::MaintenanceRunning, running, RUNNING_POLL),
        Err(blocked) => (blocked.reason.into(), blocked.message, BLOCKED_POLL),
    };
    report::write(ctx, observed, reason, &message, now, |_| {}).await?;
    Ok(delay.into())
}

fn mover(ctx: &Context, maintenance: &Maintenance, repository: &RepositoryView, choice: Choice) -> Mover {
    let (mode, effort, deadline) = match choice.effort {
        Effort::Quick => ('q', work::Effort::Quick, QUICK_SECONDS),
        Effort::Full => ('f', work::Effort::Full, FULL_SECONDS),
    };
    let slot = choice.slot.strftime("%Y%m%d%H%M%S");
    let name = job_name(&format!("{}-{mode}-{slot}", maintenance.name_any()));
    let MaintenanceSpec {
        ownership,
        failure_policy,
        mover: settings,
        repository: _,            // Read by `observe`.
        schedule: _,              // Read by `observe`.
        credential_projection: _, // Unsupported.
    } = &maintenance.spec;
    let holdfast_api::maintenance::Ownership {
        owner,
        owner_aliases,
        takeover_policy,
    } = ownership.clone().unwrap_or_default();
    let aliases = owner.iter().cloned().chain(owner_aliases).collect();
    let ownership = Ownership {
        owner: owner.unwrap_or_else(|| cluster_owner(&ctx.cluster)),
        predecessors: predecessors(aliases, repository),
        take_over: takeover_policy == TakeoverPolicy::Force,
    };
    let operation = Operation::Maintain {
        effort,
        ownership,
        abandoned: jobs::backup::abandoned(ctx, repository),
    };
    let mut mover = Mover::new(ctx, repository, Owner::of(maintenance), name, operation);
    mover.configure(settings.as_ref(), failure_policy.as_ref(), deadline);
    mover.cache_owner = Some(Owner::of(maintenance));
    let label = repository_label(&repository.key);
    mover.labels.insert(names::MAINTENANCE_REPO_LABEL.into(), label);
    mover.annotate(
        names::MAINTENANCE_REPOSITORY_ID,
        repository.unique_id().unwrap_or_default(),
    );
    mover.annotate(names::MAINTENANCE_SLOT, choice.slot);
    mover.annotate(names::MAINTENANCE_MODE, choice.effort.as_str());
    let request = maintenance.annotations().get(names::RUN_REQUESTED);
    if let Some(value) = request.filter(|_| choice.requested) {
        mover.annotate(names::MAINTENANCE_REQUEST, value);
    }
    mover
}

/// The owners that need no forced takeover: replaced clusters, aliases, and the names under which Kopiur maintained
/// this repository object. Holdfast starts no maintenance while Kopiur is running in this cluster.
fn predecessors(aliases: Vec<String>, repository: &RepositoryView) -> Vec<String> {
    let defaults = repository.spec.identity_defaults.as_ref();
    let mut generated = vec!["kopiur"];
    generated.extend(defaults.and_then(|defaults| defaults.cluster.as_deref()));
    generated.extend([
        repository.key.namespace().unwrap_or("clusterrepository"),
        repository.key.name(),
    ]);
    let known = [generated.join("/")].into_iter().chain(aliases);
    let mut owners: Vec<String> = known.flat_map(|name| [kopiur_owner(&name), name]).collect();
    owners.extend(repository.replaced_clusters().iter().map(|id| cluster_owner(id)));
    owners
}
