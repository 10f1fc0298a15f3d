//! Runs the Jobs that check whether a SnapshotPolicy's backups are readable (`spec.verification`).
//!
//! A quick run checks every snapshot of the policy's source and reads a sample of the data. A deep run restores the
//! newest snapshot to a temporary volume. Both only read the repository, and a policy has at most one such Job.
//! Each combination of a source and a repository is checked separately.

mod job;
mod known_damage;
mod report;

use super::driver::{self, Activity, PeriodicJob};
use super::timetable;
use crate::cache::Dirty;
use crate::cache::keys::ObjectKey;
use crate::context::{Context, Error};
use crate::jobs::credentials::projection::Consumer;
use crate::jobs::driver::limits;
use crate::jobs::{Inputs, Mover, MoverJob, Owner, StartError, blocked};
use crate::targets::{self, Target};
use holdfast_api::mover::MoverSpec;
use holdfast_api::policy::SnapshotPolicyStatus;
use holdfast_api::shared::PeriodicSchedule;
use holdfast_api::verification::{HandledRequest, Verification, VerificationRun, is_requested};
use holdfast_api::{SnapshotPolicy, names};
use holdfast_core::periodic::{LastRun, Recurrence};
use holdfast_core::reasons::{Reason, Severity};
use holdfast_core::schedule::Timetable;
use holdfast_runtime::queue::Next;
use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;
use std::collections::btree_map::{BTreeMap, Entry};
use std::sync::Arc;

/// Whether a check reads a sample of the data or restores a snapshot.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Quick,
    Deep,
}

impl Mode {
    const ALL: [Self; 2] = [Self::Quick, Self::Deep];

    fn as_str(self) -> &'static str {
        match self {
            Self::Quick => "quick",
            Self::Deep => "deep",
        }
    }
}

/// Reconciles the verification of one SnapshotPolicy.
///
/// # Errors
/// [`Error::Conflict`] if the object has changed, or the error of an API request. Obstacles are reported in conditions.
pub async fn reconcile(ctx: &Context, key: &ObjectKey) -> Result<Next, Error> {
    let object = Dirty::Policy(key.clone());
    let _slot = limits::ReleaseOnDrop(ctx, object.clone());

    let policy = match ctx.cache.policy(key) {
        Some(policy) if ctx.cache.is_synced() && policy.metadata.deletion_timestamp.is_none() => policy,
        _ => {
            ctx.metrics.remove_verification(&key.namespace, &key.name);
            return Ok(Next::AwaitChange);
        }
    };

    let pod_settings = job::pod_settings(&policy);
    let next = driver::reconcile(ctx, &VerificationJob { policy, pod_settings }).await?;
    Ok(if limits::is_queued(ctx, &object) {
        Next::AwaitChange
    } else {
        next
    })
}

/// One check of one source in one repository.
struct Check {
    target: Target,
    mode: Mode,
}

/// What one reconcile observed about a SnapshotPolicy.
struct VerificationJob {
    policy: Arc<SnapshotPolicy>,
    pod_settings: Option<MoverSpec>,
}

impl PeriodicJob for VerificationJob {
    type Object = SnapshotPolicy;
    type Task = Check;

    const OPERATION: &'static str = names::OP_VERIFY;
    const ABBREVIATION: &'static str = "vfy";
    /// Longer than the default, because each reconcile of a policy also evaluates its retention.
    const POLL: SignedDuration = SignedDuration::from_secs(30);

    fn object(&self) -> &SnapshotPolicy {
        &self.policy
    }

    async fn tasks(&self, ctx: &Context) -> Result<Vec<(Self::Task, Recurrence)>, StartError> {
        let policy = &self.policy;
        let modes = modes(policy);
        if modes.is_empty() || (policy.spec.suspend && request(policy).is_none()) {
            return Ok(Vec::new());
        }

        // The targets of one repository share a timetable, which remembers its searches.
        let mut timetables: BTreeMap<_, Option<Timetable>> = BTreeMap::new();
        let mut tasks = Vec::new();
        let since = scheduled_since(ctx, policy);
        for target in targets::active(&ctx.cache, policy) {
            let has_backup = target.has_backup(&ctx.cache);
            for (mode, schedule) in modes.iter().cloned() {
                // An invalid schedule is reported even before the first backup.
                let timetable = match timetables.entry((target.repository_key(), mode.as_str())) {
                    Entry::Occupied(entry) => entry.into_mut(),
                    Entry::Vacant(entry) => entry.insert(parse_schedule(ctx, &target, mode, schedule)?),
                };

                let recurrence = recurrence(&target, mode, timetable.clone(), since);
                if has_backup && (!policy.spec.suspend || recurrence.is_requested()) {
                    let check = Check {
                        target: target.clone(),
                        mode,
                    };
                    tasks.push((check, recurrence));
                }
            }
        }
        Ok(tasks)
    }

    async fn mover(&self, ctx: &Context, check: Check, name: String) -> Result<Mover, StartError> {
        job::mover(ctx, &check.target, check.mode, name).await
    }

    fn inputs(&self, ctx: &Context, job: &MoverJob) -> Inputs<'_> {
        let repository = target_of(ctx, &self.policy, job).and_then(|target| target.repository_key());
        Inputs {
            repository: repository.as_ref().and_then(|key| ctx.cache.repository(key)),
            overrides: self.pod_settings.as_ref(),
            credentials: Some(Consumer {
                owner: Owner::of(self.object()),
                repository,
                unique_id: None,
                setting: self.policy.spec.credential_projection.clone(),
            }),
        }
    }

    fn is_recorded(&self, job_uid: &str) -> bool {
        self.policy.status.as_ref().is_some_and(|status| {
            let whole_policy = status.quick_verification.iter().chain(&status.deep_verification);
            whole_policy
                .chain(status.verifications.values())
                .any(|run| run.job_uid == job_uid)
        })
    }

    async fn record(&self, ctx: &Context, job: &MoverJob) -> Result<(), Error> {
        report::record(ctx, &self.policy, job).await
    }

    async fn report(&self, ctx: &Context, activity: Activity) -> Result<(), Error> {
        let mut status = self.policy.status.clone().unwrap_or_default();
        status.manual_verification =
            manual_verification(&self.policy, &activity).or(status.manual_verification);

        let object = Dirty::Policy(ObjectKey::of(self.object()));
        let obstacle = match activity {
            Activity::Blocked(blocked) if limits::postpone_report(ctx, &object, blocked.reason).is_some() => {
                return Ok(());
            }
            Activity::Blocked(blocked) => Some(blocked),
            Activity::Idle(_) | Activity::Running(..) => None,
        };
        report::write(ctx, &self.policy, status, obstacle).await
    }
}

fn request(policy: &SnapshotPolicy) -> Option<String> {
    policy.annotations().get(names::RUN_REQUESTED).cloned()
}

/// The policy's checks and their schedules. A policy that turns them off still gets a quick check on request.
fn modes(policy: &SnapshotPolicy) -> Vec<(Mode, Option<PeriodicSchedule>)> {
    let spec = policy
        .spec
        .verification
        .clone()
        .unwrap_or_else(Verification::weekly);
    let quick = spec.quick.map(|quick| (Mode::Quick, quick.schedule));
    let deep = spec.deep.map(|deep| (Mode::Deep, deep.schedule));

    let mut modes: Vec<_> = quick.into_iter().chain(deep).collect();
    if modes.is_empty() && request(policy).is_some() {
        modes.push((Mode::Quick, None));
    }
    modes
}

/// The value of `status.manualVerification`. `None` without a request, and while a check is running or queued.
fn manual_verification(policy: &SnapshotPolicy, activity: &Activity) -> Option<HandledRequest> {
    let error = match activity {
        Activity::Idle(_) => None,
        Activity::Blocked(blocked) if blocked.reason.severity() != Severity::Normal => {
            Some(blocked.message.clone())
        }
        Activity::Blocked(_) | Activity::Running(..) => return None,
    };
    request(policy).map(|request| HandledRequest { request, error })
}

/// Parses the schedule of a check, with the defaults of the target's repository.
fn parse_schedule(
    ctx: &Context,
    target: &Target,
    mode: Mode,
    schedule: Option<PeriodicSchedule>,
) -> Result<Option<Timetable>, StartError> {
    let repository = target.repository_key().and_then(|key| ctx.cache.repository(&key));
    let seed = holdfast_api::shared::schedule_seed(&*target.policy);
    schedule
        .map(|schedule| timetable::parse(schedule, repository.as_deref(), &seed, ctx.clock.now()))
        .transpose()
        .map_err(|error| {
            let path = format!("spec.verification.{}.schedule", mode.as_str());
            blocked(Reason::InvalidSchedule, error.at(&path))
        })
}

/// The time from which a policy's first check is scheduled.
///
/// From its creation, the default check of every existing policy would be overdue after an upgrade. From the operator's start
/// alone, it would never be due in a cluster that is off at night.
fn scheduled_since(ctx: &Context, policy: &SnapshotPolicy) -> Timestamp {
    let created = policy.creation_timestamp().map(|time| time.0).unwrap_or_default();
    if policy.spec.verification.is_some() {
        return created;
    }

    let started = *ctx.verifying_since.get_or_init(|| ctx.clock.now());
    let last_backup = policy
        .status
        .as_ref()
        .and_then(|status| status.last_successful_snapshot);
    created.max(started.min(last_backup.unwrap_or(started)))
}

fn recurrence(target: &Target, mode: Mode, timetable: Option<Timetable>, since: Timestamp) -> Recurrence {
    let policy = &*target.policy;
    Recurrence {
        timetable,
        created_at: since,
        request: request(policy)
            .filter(|request| target.pvc.iter().all(|pvc| is_requested(request, &pvc.name))),
        last: last_run(target, mode).map_or_else(LastRun::default, |run| LastRun {
            finished_at: Some(run.finished_at),
            failures: run.failures,
            request: run.request.clone(),
        }),
    }
}

/// The source and repository that a Job checks; `None` if the policy no longer lists them.
fn target_of(ctx: &Context, policy: &Arc<SnapshotPolicy>, job: &MoverJob) -> Option<Target> {
    let id = job.job.annotation(names::VERIFICATION_TARGET);
    targets::of(&ctx.cache, policy)
        .into_iter()
        .find(|target| id.is_none_or(|id| id == target.id()))
}

/// The key in `status.verifications`.
fn run_key(target: &Target, mode: Mode) -> String {
    format!("{}/{}", mode.as_str(), target.id())
}

fn last_run(target: &Target, mode: Mode) -> Option<&VerificationRun> {
    run_in(target.policy.status.as_ref()?, target, mode)
}

fn run_in<'a>(status: &'a SnapshotPolicyStatus, target: &Target, mode: Mode) -> Option<&'a VerificationRun> {
    if !target.is_whole_policy() {
        return status.verifications.get(&run_key(target, mode));
    }

    match mode {
        Mode::Quick => status.quick_verification.as_ref(),
        Mode::Deep => status.deep_verification.as_ref(),
    }
}
