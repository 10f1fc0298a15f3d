//! Creates, updates and deletes the Maintenance object that a repository's `spec.maintenance` describes.
//!
//! The managed Maintenance has the `managed-by` label and is controlled by the repository. Maintenance
//! objects created by users are never modified. The Maintenance that Kopiur generated for the repository is taken over.

use crate::cache::keys::{self, ObjectKey};
use crate::cache::views::RepositoryView;
use crate::context::{Context, Error};
use crate::jobs::{Owner, job_name, managed_metadata};
use crate::repository_state::{access, ownership};
use holdfast_api::diff;
use holdfast_api::maintenance::{
    CronSpec, FULL_CRON, Maintenance, MaintenanceSchedule, MaintenanceSpec, Ownership, QUICK_CRON,
    RepositoryMaintenance,
};
use holdfast_api::names;
use holdfast_api::repository::{Engine, MaintenanceOwner, ScheduleDefaults};
use holdfast_api::shared::RepositoryRef;
use holdfast_core::reasons::Reason;
use holdfast_core::repository::managed_maintenance::{
    self, ManagedAction, ManagedDecision, ManagedMaintenanceFacts, ManagedState,
};
use holdfast_protocol::work;
use holdfast_runtime::write::WriteError;
use jiff::SignedDuration;
use kube::api::PropagationPolicy;
use serde_json::json;

/// How long another client may leave out full maintenance. kopia runs it daily by default.
const MAX_IDLE: SignedDuration = SignedDuration::from_hours(14 * 24);

/// The state of a repository's Maintenance object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MaintenanceCondition {
    pub reason: Reason,
    pub message: String,
    /// The ownership settings of the Maintenance that exists or is about to be created.
    pub ownership: Option<work::Ownership>,
}

/// The content of the `MaintenanceConfigured` condition.
pub struct MaintenanceReport {
    pub is_configured: bool,
    pub reason: Reason,
    pub message: String,
}

impl MaintenanceCondition {
    /// Whether Holdfast leaves maintenance to the owner that the repository records.
    fn yields_to(&self, recorded: &MaintenanceOwner) -> bool {
        self.ownership.as_ref().is_some_and(|ownership| {
            !ownership.take_over
                && ownership.owner != recorded.name
                && !ownership.predecessors.contains(&recorded.name)
        })
    }

    /// The condition to report, given the owner that the repository records.
    #[must_use]
    pub fn with_owner(&self, recorded: Option<&MaintenanceOwner>) -> MaintenanceReport {
        let Some(owner) = recorded.filter(|owner| self.yields_to(owner)) else {
            return MaintenanceReport {
                is_configured: self.reason == Reason::MaintenanceConfigured,
                reason: self.reason,
                message: self.message.clone(),
            };
        };

        let last_run = owner.last_run_at.map_or_else(
            || "has never run full maintenance".to_owned(),
            |at| format!("last ran full maintenance on {}", at.strftime("%F")),
        );
        let facts = format!(
            "Holdfast leaves maintenance to its owner {}, which {last_run}.",
            owner.name
        );

        if owner
            .last_run_at
            .is_some_and(|at| owner.observed_at.duration_since(at) <= MAX_IDLE)
        {
            return MaintenanceReport {
                is_configured: true,
                reason: Reason::MaintainedElsewhere,
                message: facts,
            };
        }
        let message = format!(
            "Nobody maintains the repository, so deleted backups free no space and backups get slower. {facts}"
        );
        MaintenanceReport {
            is_configured: false,
            reason: Reason::TakeoverRequired,
            message,
        }
    }
}

/// Brings the managed Maintenance in line with the repository's spec.
pub async fn reconcile(
    ctx: &Context,
    view: &RepositoryView,
    overlaps: &[String],
) -> Result<MaintenanceCondition, Error> {
    let key = select_and_delete_duplicates(ctx, view).await?;
    let existing = ctx.cache.maintenance(&key);
    let managed = existing.as_deref().filter(|m| is_managed_for(m, view));
    let other = find_other(ctx, view, managed);

    let spec = view.spec.maintenance.as_ref();
    let namespace = spec.and_then(|s| s.namespace.as_deref());
    let ManagedDecision { action, mut reason } = managed_maintenance::decide(&ManagedMaintenanceFacts {
        enabled: if view.is_read_only() {
            Some(false)
        } else {
            spec.map(|s| s.enabled)
        },
        records_owner: view.spec.engine == Engine::Kopia,
        repository_ready: view.unique_id().is_some()
            && !view.spec.suspend
            && view.spec_errors.is_empty()
            && view.metadata.deletion_timestamp.is_none(),
        in_place: namespace.is_none_or(|namespace| access::may_maintain(ctx, view, namespace)),
        overlaps: !overlaps.is_empty(),
        other: other.is_some(),
        own: match managed {
            None => ManagedState::Absent,
            Some(managed) if managed.spec == desired_spec(view) => ManagedState::UpToDate,
            Some(_) => ManagedState::Differs,
        },
    });

    let failure = if action == ManagedAction::Create && existing.as_deref().is_some_and(|m| !m.is_managed()) {
        Some(
            "a Maintenance for another repository has that name. Rename it, or create a Maintenance for \
             this repository yourself."
                .to_owned(),
        )
    } else {
        match apply(ctx, view, &key, action, managed).await {
            Ok(()) => None,
            Err(error) if error.is_rejection() => Some(error.to_string()),
            Err(error) => return Err(error),
        }
    };

    let in_effect = other.as_ref().and_then(|other| ctx.cache.maintenance(other));
    let settings = in_effect.map_or_else(
        || desired_spec(view).ownership,
        |other| other.spec.ownership.clone(),
    );
    let runs =
        failure.is_none() && matches!(reason, Reason::MaintenanceConfigured | Reason::MaintenancePending);
    let ownership = runs.then(|| ownership::of(ctx, settings.as_ref(), view));

    let message = if let Some(cause) = failure {
        reason = Reason::MaintenanceApplyFailed;
        format!("Cannot apply Maintenance {key}: {cause}")
    } else if reason == Reason::MaintenanceConfigured {
        format!(
            "Maintenance {} is configured for this repository.",
            other.unwrap_or(key)
        )
    } else {
        reason.message()
    };
    Ok(MaintenanceCondition {
        reason,
        message,
        ownership,
    })
}

/// Returns the key of the managed Maintenance. Deletes any other that was generated for this repository object, such
/// as one in a previous `spec.maintenance.namespace`.
async fn select_and_delete_duplicates(ctx: &Context, view: &RepositoryView) -> Result<ObjectKey, Error> {
    let namespace = view.maintenance_namespace(&ctx.settings.namespace);
    let managed = ctx
        .cache
        .maintenances(|_, m| is_managed_for(m, view) && m.metadata.deletion_timestamp.is_none());

    let existing = managed
        .iter()
        .map(|m| ObjectKey::of(&**m))
        .filter(|key| key.namespace == namespace)
        .min();
    let selected = existing.unwrap_or_else(|| ObjectKey::new(namespace, name(view)));

    for maintenance in &managed {
        let key = ObjectKey::of(&**maintenance);
        if key != selected
            && let Err(error) = apply(ctx, view, &key, ManagedAction::Remove, Some(maintenance)).await
            && !error.is_rejection()
        {
            return Err(error);
        }
    }
    Ok(selected)
}

async fn apply(
    ctx: &Context,
    view: &RepositoryView,
    key: &ObjectKey,
    action: ManagedAction,
    managed: Option<&Maintenance>,
) -> Result<(), Error> {
    let api = ctx.api::<Maintenance>(&key.namespace);
    match (action, managed) {
        (ManagedAction::Create, _) => {
            let mut object = Maintenance::new(&key.name, desired_spec(view));
            object.metadata = managed_metadata(&key.namespace, &key.name);
            object.metadata.owner_references = Some(vec![Owner::repository(ctx, view).reference()]);
            match ctx.writer.create(&api, &object).await {
                // On a conflict the cache is behind, and the watch event requeues the repository.
                Ok(_) | Err(WriteError::Conflict) => {}
                Err(error) => return Err(error.into()),
            }
        }
        (ManagedAction::Update, Some(managed)) => {
            if let Some(spec) = diff::merge_patch(&managed.spec, &desired_spec(view)) {
                let metadata = json!({ "labels": { names::MANAGED_BY_LABEL: names::MANAGED_BY } });
                ctx.writer
                    .update(managed, json!({ "metadata": metadata, "spec": spec }))
                    .await?;
            }
        }
        (ManagedAction::Remove, Some(managed)) => {
            let uid = managed.metadata.uid.as_deref().unwrap_or_default();
            ctx.writer
                .delete(&api, &key.name, uid, None, PropagationPolicy::Background)
                .await?;
        }
        (ManagedAction::Keep | ManagedAction::Update | ManagedAction::Remove, _) => {}
    }
    Ok(())
}

/// The prefix avoids the repository's own name, which users tend to pick.
fn name(view: &RepositoryView) -> String {
    let kind = match view.key.namespace() {
        Some(_) => "",
        None => "cluster-",
    };
    job_name(&format!("holdfast-{kind}{}", view.key.name()))
}

/// Whether the operator created the Maintenance for this repository object.
fn is_managed_for(maintenance: &Maintenance, view: &RepositoryView) -> bool {
    let owners = maintenance
        .metadata
        .owner_references
        .as_deref()
        .unwrap_or_default();
    // Kopiur names its Maintenance after the repository.
    (maintenance.is_managed() || maintenance.metadata.name == view.metadata.name)
        && owners
            .iter()
            .any(|o| o.controller == Some(true) && o.uid == view.uid())
}

/// Finds another Maintenance for the same physical repository. Among managed ones, the oldest wins.
fn find_other(ctx: &Context, view: &RepositoryView, managed: Option<&Maintenance>) -> Option<ObjectKey> {
    let mut candidates = access::maintenances(ctx, &view.key);
    candidates.retain(|candidate| {
        !is_managed_for(candidate, view)
            && managed.is_none_or(|managed| !candidate.is_managed() || is_older(candidate, managed))
    });
    candidates.iter().map(|m| ObjectKey::of(m.as_ref())).min()
}

/// Compares creation times, and breaks a tie by name.
fn is_older(first: &Maintenance, second: &Maintenance) -> bool {
    let by_time = first
        .metadata
        .creation_timestamp
        .cmp(&second.metadata.creation_timestamp);
    by_time
        .then_with(|| ObjectKey::of(first).cmp(&ObjectKey::of(second)))
        .is_lt()
}

/// Applies the repository's default `jitter`. An unset schedule gets `default_cron`, so that it can carry the jitter.
fn with_jitter(configured: Option<CronSpec>, default_cron: &str, jitter: Option<&str>) -> Option<CronSpec> {
    let Some(jitter) = jitter else {
        return configured;
    };

    let mut spec = configured.unwrap_or_else(|| CronSpec {
        cron: default_cron.to_owned(),
        jitter: None,
        timezone: None,
    });
    spec.jitter.get_or_insert_with(|| jitter.to_owned());
    Some(spec)
}

fn desired_spec(view: &RepositoryView) -> MaintenanceSpec {
    let (schedule, takeover_policy, failure_policy, mover) = match view.spec.maintenance.clone() {
        Some(RepositoryMaintenance {
            schedule,
            takeover_policy,
            failure_policy,
            mover,
            // These decide whether and where the object exists.
            enabled: _,
            namespace: _,
        }) => (
            schedule.unwrap_or_default(),
            takeover_policy,
            failure_policy,
            mover,
        ),
        None => Default::default(),
    };

    let ScheduleDefaults { timezone, jitter } = view.spec.schedule_defaults.clone().unwrap_or_default();
    let schedule = MaintenanceSchedule {
        quick: with_jitter(schedule.quick, QUICK_CRON, jitter.as_deref()),
        full: with_jitter(schedule.full, FULL_CRON, jitter.as_deref()),
        timezone: schedule.timezone.or(timezone),
    };

    let reference = keys::reference_to(&view.key);
    MaintenanceSpec {
        repository: RepositoryRef {
            namespace: None,
            ..reference
        },
        schedule: (schedule != MaintenanceSchedule::default()).then_some(schedule),
        ownership: takeover_policy.map(|takeover_policy| Ownership {
            owner: None,
            owner_aliases: Vec::new(),
            takeover_policy,
        }),
        failure_policy,
        mover,
        credential_projection: None,
    }
}
