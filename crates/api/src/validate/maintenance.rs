//! A Maintenance, and what a repository says of its own.

use super::mover::mover_into;
use super::{Refusal, Refusals, failure_policy_into};
use crate::maintenance::{
    CronSpec, MaintenanceSchedule, MaintenanceSpec, Ownership, RepositoryMaintenance, TakeoverPolicy,
};
use crate::mover::MoverSpec;
use crate::repository::Engine;
use crate::shared::{RepositoryKind, RepositoryRef, duration};
use crate::unsupported::{self, Unsupported};
use jiff::SignedDuration;

/// What a repository says of its maintenance.
pub(super) fn repository_maintenance_into(
    no: &mut Refusals,
    engine: Engine,
    maintenance: &RepositoryMaintenance,
) {
    let RepositoryMaintenance {
        enabled: _,
        schedule,
        failure_policy,
        takeover_policy,
        namespace: _,
        mover,
    } = maintenance;
    let table = unsupported::REPOSITORY;
    no.not_yet(table, "spec.maintenance.mover", mover.as_ref());
    if let Some(schedule) = schedule {
        maintenance_schedule_into(no, table, "spec.maintenance.schedule", schedule);
    }
    if let Some(policy) = takeover_policy {
        takeover_into(no, "spec.maintenance.takeoverPolicy", *policy);
        if engine != Engine::Kopia {
            no.say(crate::crd::rules::TAKEOVER_IS_KOPIAS);
        }
    }
    failure_policy_into(
        no,
        table,
        "spec.maintenance.failurePolicy",
        failure_policy.as_ref(),
    );
}

fn takeover_into(no: &mut Refusals, at: &str, policy: TakeoverPolicy) {
    match policy {
        TakeoverPolicy::Never | TakeoverPolicy::PromptCondition | TakeoverPolicy::Force => {}
        TakeoverPolicy::Unknown => {
            no.say(format!("{at} has a value of a newer release: update Holdfast"));
        }
    }
}

fn maintenance_schedule_into(
    no: &mut Refusals,
    table: &[Unsupported],
    at: &str,
    schedule: &MaintenanceSchedule,
) {
    let MaintenanceSchedule {
        quick,
        full,
        timezone: _,
    } = schedule;
    for (name, times) in [("quick", quick), ("full", full)] {
        let Some(CronSpec {
            cron,
            jitter,
            timezone,
        }) = times
        else {
            continue;
        };
        no.not_yet(table, &format!("{at}.{name}.timezone"), timezone.as_ref());
        if cron.split_whitespace().count() != 5 {
            no.say(format!(
                "{at}.{name}.cron needs five fields: minute hour day month weekday"
            ));
        }
        let jitter = jitter.as_deref().map(duration);
        if jitter.is_some_and(|j| j.is_none_or(|d| d > SignedDuration::from_hours(24))) {
            no.say(format!(
                "{at}.{name}.jitter is a duration such as 90s, 5m or 1h30m, at most 24h"
            ));
        }
    }
}

/// Refusals of a Maintenance's spec.
#[must_use]
pub fn maintenance(spec: &MaintenanceSpec) -> Vec<Refusal> {
    let mut no = Refusals::default();
    let MaintenanceSpec {
        repository: RepositoryRef {
            kind,
            name: _,
            namespace,
        },
        schedule,
        ownership,
        failure_policy,
        mover,
        credential_projection,
    } = spec;
    let table = unsupported::MAINTENANCE;
    if let Some(MoverSpec {
        own: mover,
        privileged_mode,
        inherit_security_context_from,
    }) = mover
    {
        mover_into(&mut no, table, "spec.mover", mover);
        let context = mover.security_context.clone().unwrap_or_default();
        let ids = [context.run_as_user, context.run_as_group];
        if ids.into_iter().flatten().any(|id| id <= 0) {
            no.say(crate::crd::rules::MAINTENANCE_IS_NOT_ROOTS);
        }
        for (field, is_set) in [
            (
                "ttlSecondsAfterFinished",
                mover.ttl_seconds_after_finished.is_some(),
            ),
            ("sourceColocation", mover.source_colocation.is_some()),
            ("privilegedMode", privileged_mode.is_some()),
            (
                "inheritSecurityContextFrom",
                inherit_security_context_from.is_some(),
            ),
        ] {
            if is_set {
                no.not_supported(table, &format!("spec.mover.{field}"));
            }
        }
    }
    no.not_yet(table, "spec.credentialProjection", credential_projection.as_ref());
    match kind {
        RepositoryKind::Repository => {}
        RepositoryKind::ClusterRepository => {
            if namespace.is_some() {
                no.say("spec.repository.namespace is not allowed with kind ClusterRepository: remove it");
            }
        }
        RepositoryKind::Unknown => {
            no.say("spec.repository.kind has a value of a newer release: update Holdfast");
        }
    }
    if let Some(schedule) = schedule {
        maintenance_schedule_into(&mut no, table, "spec.schedule", schedule);
    }
    if let Some(Ownership {
        owner,
        takeover_policy,
    }) = ownership
    {
        takeover_into(&mut no, "spec.ownership.takeoverPolicy", *takeover_policy);
        let of_a_name = |c: char| c.is_ascii_alphanumeric() || "._@/:-".contains(c);
        if owner
            .as_ref()
            .is_some_and(|name| name.is_empty() || name == "me" || !name.chars().all(of_a_name))
        {
            no.say("spec.ownership.owner is a name of letters, digits and . _ @ / : - and not 'me', which Kopia takes for whoever asks");
        }
    }
    failure_policy_into(&mut no, table, "spec.failurePolicy", failure_policy.as_ref());
    no.0
}
