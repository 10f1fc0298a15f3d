//! Reads the schedules and last runs of a SnapshotPolicy's backup checks from the cache.

use super::{Mode, last_run};
use crate::cache::targets::{self, Target};
use crate::context::Context;
use holdfast_api::verification::VerificationSchedule;
use holdfast_api::{SnapshotPolicy, names, shared};
use holdfast_core::periodic::verification::{Check, describe};
use holdfast_core::schedule::Timetable;
use kube::ResourceExt;
use std::sync::Arc;

/// The configured checks; none if the policy is suspended.
pub(super) fn checks(ctx: &Context, policy: &Arc<SnapshotPolicy>) -> Vec<((Target, Mode), Check)> {
    let Some(spec) = policy.spec.verification.as_ref().filter(|_| !policy.spec.suspend) else {
        return Vec::new();
    };
    let quick = spec.quick.as_ref().map(|quick| (Mode::Quick, &quick.schedule));
    let deep = spec.deep.as_ref().map(|deep| (Mode::Deep, &deep.schedule));
    let request = policy.annotations().get(names::RUN_REQUESTED);
    let created = policy.creation_timestamp().map(|t| t.0).unwrap_or_default();
    let mut checks = Vec::new();
    for target in targets::of(&ctx.cache, policy) {
        let has_backup = target.last_success(&ctx.cache).is_some();
        for (mode, schedule) in quick.into_iter().chain(deep) {
            let last = last_run(&target, mode);
            let check = Check {
                has_backup,
                requested: request.is_some() && request != last.and_then(|run| run.request.as_ref()),
                since: last.map_or(created, |run| run.finished_at),
                timetable: schedule.clone().map(|schedule| timetable(ctx, &target, schedule)),
            };
            checks.push(((target.clone(), mode), check));
        }
    }
    checks
}

fn timetable(ctx: &Context, target: &Target, schedule: VerificationSchedule) -> Result<Timetable, String> {
    let repository = target.repository_key().and_then(|key| ctx.cache.repository(&key));
    let defaults = repository
        .and_then(|r| r.spec.schedule_defaults.clone())
        .unwrap_or_default();
    let VerificationSchedule {
        cron,
        jitter,
        timezone,
    } = schedule;
    let jitter = jitter.or(defaults.jitter);
    let timezone = timezone.or(defaults.timezone);
    let uid = target.policy.uid().unwrap_or_default();
    shared::timetable(&cron, timezone.as_deref(), jitter.as_deref(), &uid).map_err(describe)
}
