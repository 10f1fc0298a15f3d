//! Collects the facts about how a policy backs up, verifies and tests one PVC.

use super::clocks;
use crate::cache::Cache;
use crate::cache::keys::ObjectKey;
use crate::cache::retention::ended_at;
use crate::cache::views::{RepositoryView, SnapshotView};
use crate::targets::Target;
use holdfast_api::conditions::{self, HasConditions as _, READY, SOURCES_READY, VANISHED, VERIFIED};
use holdfast_api::health::PvcHealth;
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_api::{SnapshotPolicy, SnapshotSchedule};
use holdfast_core::health::{Evidence, Facts, Protection, Schedule, Success};
use holdfast_core::history::Place;
use holdfast_core::reasons::Reason;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::ResourceExt as _;
use std::sync::Arc;

/// The facts about one target of a policy, except its schedules and clocks. `attempts` are the target's Snapshots
/// without safety backups.
pub fn observe(
    cache: &Cache,
    target: &Target,
    repository: Option<&RepositoryView>,
    attempts: &[Arc<SnapshotView>],
    now: Timestamp,
) -> Protection {
    let policy = &*target.policy;

    let mut protection = Protection {
        since: covered_since(cache, target, attempts, now),
        is_suspended: policy.spec.suspend || repository.is_some_and(|view| view.spec.suspend),
        damage: damage(target, repository).or_else(|| attempts.iter().find_map(|view| vanished(view))),
        failed_test: failed_test(cache, policy),
        missing_hooks: (policy.missing_hooks().and(policy.creation_timestamp()))
            .map(|created| Evidence::since(created.0)),
        ..Protection::default()
    };
    let pvc = ObjectKey::new(policy.namespace().unwrap_or_default(), target.pvc_name());
    let state = cache.pvc(&pvc);
    for view in attempts
        .iter()
        .filter(|view| view.standing(state.as_deref()).flaw.is_none())
    {
        add_attempt(&mut protection, view, now);
    }

    // With several targets, these conditions describe only the first that has a problem.
    let obstacles = [READY, SOURCES_READY]
        .into_iter()
        .filter_map(|kind| obstacle(policy.conditions(), kind));
    protection
        .waits
        .extend(obstacles.filter(|wait| target.is_whole_policy() || wait.cause == Some(Reason::InvalidSpec)));
    // The cache knows sooner than the conditions whether the PVC exists.
    protection.waits.retain(|wait| {
        !matches!(
            wait.cause,
            Some(Reason::SourcePvcMissing | Reason::PvcTerminating)
        )
    });

    protection
}

/// Since when the policy has covered the target's PVC.
fn covered_since(
    cache: &Cache,
    target: &Target,
    attempts: &[Arc<SnapshotView>],
    now: Timestamp,
) -> Timestamp {
    let policy = &*target.policy;
    let created_at = policy.creation_timestamp().map(|time| time.0).unwrap_or_default();
    if target.is_whole_policy() {
        return created_at;
    }

    // The PVC may have been added later, and no backup was due before the first run that included it.
    if let Some(first) = attempts.iter().filter_map(|view| view.creation_timestamp()).min() {
        return first.0;
    }

    let pvc = ObjectKey::new(policy.namespace().unwrap_or_default(), target.pvc_name());
    let awaits_first_run = !cache.schedules_of(policy).is_empty() && cache.pvc(&pvc).is_some();
    if awaits_first_run { now } else { created_at }
}

fn add_attempt(protection: &mut Protection, view: &SnapshotView, now: Timestamp) {
    let snapshot = view.metadata.name.clone();
    let started = view.started_at();
    let ready = obstacle(view.conditions(), READY);

    if view.is_failing() {
        let retried = view.interrupted().and_then(|retry| retry.failure.as_ref());
        let cause = match retried {
            Some(failure) if view.phase() != Some(SnapshotPhase::Failed) => Reason::parse(&failure.class),
            Some(_) | None => ready.as_ref().and_then(|ready| ready.cause),
        };
        protection.failures.push(Evidence {
            cause,
            snapshot: snapshot.clone(),
            ..Evidence::since(started)
        });
    } else if view.snapshot_id().is_some()
        || matches!(
            view.phase(),
            Some(SnapshotPhase::Succeeded | SnapshotPhase::Unchanged)
        )
    {
        let success = Success {
            started_at: started,
            ended_at: ended_at(view, now).unwrap_or(started),
        };
        protection.last_success = protection.last_success.max(Some(success));
    }

    if view.metadata.deletion_timestamp.is_none()
        && matches!(
            view.phase(),
            Some(SnapshotPhase::Pending | SnapshotPhase::Running)
        )
        // Between attempts, the condition repeats the failure.
        && view.interrupted().is_none_or(|retry| retry.failure.is_none())
    {
        protection
            .waits
            .extend(ready.map(|wait| Evidence { snapshot, ..wait }));
    }
}

/// Adds the successes and the failure whose Snapshots the policy no longer has. Deleting a Snapshot repairs nothing.
pub fn add_earlier_results(
    protection: &mut Protection,
    facts: &Facts,
    attempts: &[Arc<SnapshotView>],
    previous: Option<&PvcHealth>,
) {
    let discovered = facts
        .backups
        .iter()
        .rfind(|it| it.is_local() && it.standing.is_good());
    let success = discovered.map(|backup| Success {
        started_at: backup.started_at,
        ended_at: backup.ended_at,
    });
    protection.last_success = protection.last_success.max(success);

    let Some(previous) = previous else {
        return;
    };
    if protection.last_success.is_none() && facts.backups.is_empty() {
        protection.last_success = published_success(previous);
    }

    if let Some(failed) = previous.problem(Reason::BackupFailed)
        && !attempts.iter().any(|view| {
            view.metadata.name == failed.snapshot && view.phase() == Some(SnapshotPhase::Succeeded)
        })
        && protection
            .failures
            .iter()
            .all(|failure| failure.since < failed.since)
    {
        protection.failures.push(Evidence {
            cause: failed.cause.as_deref().and_then(Reason::parse),
            snapshot: failed.snapshot.clone(),
            ..Evidence::since(failed.since)
        });
    }
}

/// The success that an earlier result proves, by naming a good backup or by reporting that the backups were deleted.
fn published_success(previous: &PvcHealth) -> Option<Success> {
    let good_backup = previous.last_good_backup.as_ref().map(|backup| backup.start_time);
    let deletion = previous
        .problem(Reason::NoBackup)
        .or(previous.problem(Reason::SnapshotDeletionHeld));

    Some(Success {
        // The start is unknown, so this success supersedes no failure.
        started_at: Timestamp::MIN,
        ended_at: good_backup.or(deletion.map(|problem| problem.since))?,
    })
}

/// The reason of a condition that is False.
fn obstacle(list: &[Condition], kind: &conditions::Type) -> Option<Evidence> {
    let condition = conditions::get(list, kind).filter(|condition| condition.status == "False")?;
    Some(Evidence {
        cause: Reason::parse(&condition.reason),
        ..Evidence::since(condition.last_transition_time.0)
    })
}

/// The schedules that run the policy.
pub fn schedules(cache: &Cache, policy: &SnapshotPolicy) -> Vec<Schedule> {
    let all = cache.schedules_of(policy);
    all.iter().filter_map(|view| schedule(view, policy)).collect()
}

/// The status has the time zone and jitter that the schedule inherits from its repository.
fn schedule(schedule: &SnapshotSchedule, policy: &SnapshotPolicy) -> Option<Schedule> {
    let times = &schedule.spec.schedule;
    if schedule.stop_cause().is_some() {
        return None;
    }

    let status = schedule.status.as_ref()?;
    let next = status.next_schedule.as_ref()?;
    let cron = next.cron.as_ref().unwrap_or(&times.cron);
    // After an edit, `activeSince` belongs to the earlier times until the schedule has been reconciled.
    let is_current = *cron == times.cron
        && (times.timezone.is_none() || times.timezone == next.timezone)
        && (times.jitter.is_none() || times.jitter == next.jitter);
    if !is_current {
        return None;
    }

    let created = schedule.creation_timestamp().max(policy.creation_timestamp());
    Some(Schedule {
        times: clocks::times_of(schedule),
        created_at: created.map(|time| time.0).unwrap_or_default(),
        timetable: holdfast_api::shared::timetable(
            cron,
            next.timezone.as_deref(),
            next.jitter.as_deref(),
            &holdfast_api::shared::schedule_seed(schedule),
        )
        .ok()?,
        active_since: status.active_since?,
    })
}

fn damage(target: &Target, repository: Option<&RepositoryView>) -> Option<Evidence> {
    // No backup can be restored from a repository that cannot be listed.
    let unlistable = repository.and_then(|view| obstacle(&view.status.conditions, READY));
    if let Some(found) = unlistable.filter(is_damage) {
        return Some(found);
    }

    let status = target.policy.status.as_ref()?;
    let found = obstacle(&status.conditions, VERIFIED).filter(is_damage)?;

    let suffix = format!("/{}", target.id());
    let mut runs = status.verifications.iter();
    let concerns_target =
        target.is_whole_policy() || runs.any(|(key, run)| key.ends_with(&suffix) && run.damage.is_some());
    concerns_target.then_some(found)
}

/// The evidence that the repository lacks the Snapshot's backup, until a user deletes the Snapshot.
fn vanished(view: &SnapshotView) -> Option<Evidence> {
    let condition = conditions::get(view.conditions(), VANISHED)?;
    (view.place() == Place::Vanished && view.metadata.deletion_timestamp.is_none()).then(|| Evidence {
        cause: Some(Reason::SnapshotVanished),
        snapshot: view.metadata.name.clone(),
        ..Evidence::since(condition.last_transition_time.0)
    })
}

fn is_damage(evidence: &Evidence) -> bool {
    evidence.cause == Some(Reason::SnapshotsDamaged)
}

/// A test runs the application on all its PVCs, so a failure counts for each PVC of the policy.
fn failed_test(cache: &Cache, policy: &SnapshotPolicy) -> Option<Evidence> {
    let key = ObjectKey::of(policy);
    cache.restore_tests_of(&key).iter().find_map(|restore| {
        let run = restore
            .test_status()
            .last_run
            .filter(|run| run.failure.is_some())?;
        Some(Evidence {
            restore: restore.metadata.name.clone(),
            ..Evidence::since(run.end_time)
        })
    })
}
