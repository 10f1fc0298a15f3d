//! The Maintenance that the operator makes for a repository object (`spec.maintenance` there), and takes away again.
//!
//! **Promises.** Ours carries the label managed-by and is controlled by the repository object, so it goes with it. No other
//! is ever written or removed. Its spec says what the repository says, and nothing that people wrote is written over.
//!
//! **Assumes.** A change of any Maintenance or of a repository's unique id brings the repository back.

use crate::cache::keys::{self, ObjectKey};
use crate::cache::views::RepositoryView;
use crate::context::{Context, Error};
use crate::jobs::job_name;
use crate::runtime::{diff, write};
use holdfast_api::maintenance::{
    CronSpec, FULL_CRON, Maintenance, MaintenanceSchedule, MaintenanceSpec, Ownership, QUICK_CRON,
};
use holdfast_api::repository::Engine;
use holdfast_api::shared::RepositoryRef;
use holdfast_api::{conditions, names};
use holdfast_core::maintenance::managed::{self, Facts, ManagedAction, ManagedState, Reason};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use kube::api::{Api, PostParams, PropagationPolicy};
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;

/// What the repository's condition `MaintenanceConfigured` says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Standing {
    /// Why.
    pub reason: Reason,
    /// The same for people.
    pub message: String,
}

impl Standing {
    fn of(reason: Reason) -> Self {
        let message = reason.meaning().to_owned();
        Self { reason, message }
    }

    /// Whether a Maintenance is of the repository.
    #[must_use]
    pub fn is_configured(&self) -> bool {
        self.reason == Reason::MaintenanceConfigured
    }
}

/// Makes, changes or removes ours, if that is called for, and says how the repository stands.
///
/// # Errors
/// [`Error`].
pub async fn provide(ctx: &Context, view: &RepositoryView, overlaps: bool) -> Result<Standing, Error> {
    let place = view.place(&ctx.settings.namespace);
    let key = ObjectKey::new(place, name(view));
    let own = ctx.cache.maintenance(&key).filter(|m| is_ours(m, view));
    let other = other(ctx, view, own.as_deref());
    let wanted = wanted(view);
    let said = view.spec.maintenance.as_ref();
    let namespace = said.and_then(|s| s.namespace.as_deref());
    let facts = Facts {
        enabled: said.map(|s| s.enabled),
        records_owner: match view.spec.engine {
            Engine::Kopia => true,
            Engine::Restic | Engine::Unknown => false,
        },
        settled: view.unique_id().is_some()
            && !view.spec.suspend
            && view.refusals.is_empty()
            && view.metadata.deletion_timestamp.is_none(),
        in_place: namespace.is_none_or(|namespace| namespace == place),
        overlaps,
        other: other.is_some(),
        own: match own.as_deref() {
            None => ManagedState::Absent,
            Some(own) if own.spec == wanted => ManagedState::UpToDate,
            Some(_) => ManagedState::Differs,
        },
    };
    let (act, reason) = managed::provide(&facts);
    let api: Api<Maintenance> = Api::namespaced(ctx.client.clone(), place);
    let taken = ctx.cache.maintenance(&key).is_some_and(|there| !is_made(&there));
    let done = match (act, &own) {
        (ManagedAction::Create, _) if taken => {
            return Ok(Standing {
                reason: Reason::MaintenanceApplyFailed,
                message: format!(
                    "Maintenance {key} is not of this repository, and has the name of the one that the operator would make. Rename it, or make one for this repository."
                ),
            });
        }
        (ManagedAction::Create, _) => make(ctx, &api, view, &key, wanted).await,
        (ManagedAction::Update, Some(own)) => change(ctx, &api, own, &wanted).await,
        (ManagedAction::Remove, Some(own)) => {
            ctx.leadership.guard()?;
            let uid = own.metadata.uid.as_deref().unwrap_or_default();
            let gone = write::delete(&api, &key.name, uid, None, PropagationPolicy::Background).await;
            tracing::info!(maintenance = %key, reason = reason.as_str(), "the Maintenance made for a repository is taken away");
            gone.map_err(Error::from)
        }
        (ManagedAction::Keep | ManagedAction::Update | ManagedAction::Remove, _) => Ok(()),
    };
    match done {
        Ok(()) => {}
        Err(error) if error.is_refusal() => {
            return Ok(Standing {
                reason: Reason::MaintenanceApplyFailed,
                message: format!("The API server does not take Maintenance {key}: {error}"),
            });
        }
        Err(error) => return Err(error),
    }
    let mut standing = Standing::of(reason);
    if reason == Reason::MaintenanceConfigured {
        let named = other.unwrap_or(key);
        standing.message = format!("Maintenance {named} is of this repository.");
        // One that yields frees nothing: who reads this has to know for whom.
        let there = ctx.cache.maintenance(&named);
        let status = there.as_ref().and_then(|m| m.status.as_ref());
        let owned = status.and_then(|s| conditions::get(&s.conditions, conditions::LEASE_OWNED));
        if let Some(owned) = owned.filter(|owned| owned.status == "False") {
            standing.message = format!("{} It does nothing now: {}", standing.message, owned.message);
        }
    }
    Ok(standing)
}

/// Not the repository's own name, under which people make theirs.
fn name(view: &RepositoryView) -> String {
    let kind = match view.key.namespace() {
        Some(_) => "",
        None => "cluster-",
    };
    job_name(&format!("holdfast-{kind}{}", view.key.name()))
}

/// Whether the operator made it for this object.
fn is_ours(of: &Maintenance, view: &RepositoryView) -> bool {
    let owners = of.metadata.owner_references.as_deref().unwrap_or_default();
    is_made(of)
        && owners
            .iter()
            .any(|o| o.controller == Some(true) && o.uid == view.uid())
}

/// Whether the operator made it, for whichever object.
fn is_made(of: &Maintenance) -> bool {
    let labels = of.metadata.labels.as_ref();
    labels
        .and_then(|l| l.get(names::MANAGED_BY_LABEL))
        .map(String::as_str)
        == Some(names::MANAGED_BY)
}

/// One that is not ours for this object and has its turn at the same physical repository. Of several that the operator made,
/// for objects over one repository, the oldest stays.
fn other(ctx: &Context, view: &RepositoryView, own: Option<&Maintenance>) -> Option<ObjectKey> {
    let age = |of: &Maintenance| {
        let created = of.metadata.creation_timestamp.as_ref().map(|t| t.0);
        (created, ObjectKey::of(of))
    };
    let queue = ctx.cache.queue_of(&view.key);
    let those = ctx.cache.maintenances(|key, theirs| {
        let Some(repository) = keys::resolve(&theirs.spec.repository, &key.namespace) else {
            return false;
        };
        let in_place = repository.namespace().unwrap_or(&ctx.settings.namespace) == key.namespace;
        in_place
            && theirs.metadata.deletion_timestamp.is_none()
            && !is_ours(theirs, view)
            && (repository == view.key || ctx.cache.queue_of(&repository) == queue)
            && own.is_none_or(|own| !is_made(theirs) || age(theirs) < age(own))
    });
    those.iter().map(|m| ObjectKey::of(m.as_ref())).min()
}

/// What ours has to say.
fn wanted(view: &RepositoryView) -> MaintenanceSpec {
    let said = view.spec.maintenance.as_ref();
    let defaults = view.spec.schedule_defaults.clone().unwrap_or_default();
    let schedule = said.and_then(|s| s.schedule.clone()).unwrap_or_default();
    let times = |own: Option<CronSpec>, cron: &str| {
        let own = own.or_else(|| {
            defaults.jitter.as_ref().map(|_| CronSpec {
                cron: cron.to_owned(),
                jitter: None,
                timezone: None,
            })
        })?;
        Some(CronSpec {
            jitter: own.jitter.or_else(|| defaults.jitter.clone()),
            ..own
        })
    };
    let schedule = MaintenanceSchedule {
        quick: times(schedule.quick, QUICK_CRON),
        full: times(schedule.full, FULL_CRON),
        timezone: schedule.timezone.or(defaults.timezone),
    };
    let reference = keys::pin_to(&view.key);
    MaintenanceSpec {
        // It is in the repository's own namespace.
        repository: RepositoryRef {
            namespace: None,
            ..reference
        },
        schedule: (schedule != MaintenanceSchedule::default()).then_some(schedule),
        ownership: said
            .and_then(|s| s.takeover_policy)
            .map(|takeover_policy| Ownership {
                owner: None,
                takeover_policy,
            }),
        failure_policy: said.and_then(|s| s.failure_policy.clone()),
        mover: None,
        credential_projection: None,
    }
}

async fn make(
    ctx: &Context,
    api: &Api<Maintenance>,
    view: &RepositoryView,
    key: &ObjectKey,
    spec: MaintenanceSpec,
) -> Result<(), Error> {
    let object = Maintenance {
        metadata: ObjectMeta {
            name: Some(key.name.clone()),
            namespace: Some(key.namespace.clone()),
            labels: Some(BTreeMap::from([(
                names::MANAGED_BY_LABEL.to_owned(),
                names::MANAGED_BY.to_owned(),
            )])),
            owner_references: Some(vec![OwnerReference {
                api_version: names::API_VERSION.to_owned(),
                kind: view.key.kind().to_owned(),
                name: view.key.name().to_owned(),
                uid: view.uid().to_owned(),
                controller: Some(true),
                block_owner_deletion: Some(false),
            }]),
            ..ObjectMeta::default()
        },
        spec,
        status: None,
    };
    let params = PostParams {
        field_manager: Some(names::FIELD_MANAGER.to_owned()),
        ..PostParams::default()
    };
    ctx.leadership.guard()?;
    match api.create(&params, &object).await {
        Ok(_) => {
            tracing::info!(maintenance = %key, repository = %view.key, "a Maintenance was made for a repository");
            Ok(())
        }
        // Ours, whose event is under way or whose end is; it brings the repository back.
        Err(kube::Error::Api(status)) if status.code == 409 => Ok(()),
        Err(error) => Err(error.into()),
    }
}

async fn change(
    ctx: &Context,
    api: &Api<Maintenance>,
    own: &Arc<Maintenance>,
    wanted: &MaintenanceSpec,
) -> Result<(), Error> {
    let Some(spec) = diff::merge_patch(&own.spec, wanted) else {
        return Ok(());
    };
    ctx.leadership.guard()?;
    let version = own.metadata.resource_version.as_deref().unwrap_or_default();
    let name = own.metadata.name.as_deref().unwrap_or_default();
    write::patch(api, name, version, json!({ "spec": spec })).await?;
    Ok(())
}
