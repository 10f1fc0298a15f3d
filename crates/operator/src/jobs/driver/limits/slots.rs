//! Decides whether a Job fits within the concurrency limits, given the Jobs that already count toward them.

use crate::cache::keys::RepositoryKey;
use crate::cache::views::{JobView, RepositoryView};
use crate::context::Context;
use crate::jobs::operation::Profile;
use crate::jobs::{Blocked, Mover, central};
use crate::repository_state::access;
use holdfast_api::names;
use holdfast_api::repository::Concurrency;
use holdfast_core::reasons::Reason;
use holdfast_protocol::ids::RepositoryId;

/// Identifies a concurrency limit. The limits are independent of each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Class {
    Backup,
    /// Restores and their lookups.
    Restore,
    /// Verifications and the restores of restore tests.
    Verification,
    /// The one Job of a rollback that each namespace may run above the other limits.
    Rollback,
}

/// A concurrency limit that a repository sets.
struct Limit {
    max_jobs: usize,
    /// The name of the field in `spec.concurrency`.
    field: &'static str,
}

impl Class {
    const ALL: [Self; 4] = [Self::Backup, Self::Restore, Self::Verification, Self::Rollback];

    fn as_str(self) -> &'static str {
        match self {
            Self::Backup => "backup",
            Self::Restore => "restore",
            Self::Verification => "verification",
            Self::Rollback => "rollback",
        }
    }

    /// The value of [`names::CONCURRENCY_SLOT`] for a Job under this limit.
    pub fn slot_in(self, repository: &RepositoryView) -> String {
        format!("{}/{}", self.as_str(), repository.unique_id().unwrap_or_default())
    }

    /// `None` if the repository has no limit for this class.
    fn limit(self, repository: &RepositoryView) -> Option<Limit> {
        let Concurrency {
            max_concurrent_jobs,
            max_concurrent_restores,
            max_concurrent_verifications,
            max_concurrent_delete_jobs: _, // The repository lock allows only one.
        } = repository.spec.concurrency.clone().unwrap_or_default();

        let (limit, field) = match self {
            Self::Backup => (max_concurrent_jobs, "maxConcurrentJobs"),
            Self::Restore => (
                max_concurrent_restores.unwrap_or(Concurrency::DEFAULT_RESTORES),
                "maxConcurrentRestores",
            ),
            Self::Verification => (
                max_concurrent_verifications.unwrap_or(Concurrency::DEFAULT_VERIFICATIONS),
                "maxConcurrentVerifications",
            ),
            Self::Rollback => return None,
        };

        (limit > 0).then_some(Limit {
            max_jobs: limit as usize,
            field,
        })
    }
}

/// An unfinished Job or a grant that counts toward a concurrency limit.
#[derive(Clone)]
pub(super) struct Slot {
    pub class: Class,
    /// The namespace of the object that the Job runs for.
    pub namespace: String,
    unique_id: RepositoryId,
    /// The operation label, if the Job is a central one.
    central_operation: Option<&'static str>,
}

impl Slot {
    /// `None` if the Job counts toward no limit.
    pub fn of_job(ctx: &Context, job: &JobView) -> Option<Self> {
        // A tenant can keep its Job suspended or, with a finalizer, terminating. Such a Job gets no further pod.
        let is_deleted = job.metadata.deletion_timestamp.is_some();
        let is_halted = is_deleted || (job.spec.suspend == Some(true) && !job.is_suspended_for_batch());
        // Only a foreground deletion stops the pod of a terminating Job. Otherwise the pod can stay pending for good.
        let mut finalizers = job.metadata.finalizers.iter().flatten();
        let is_pod_stopping = job.status.as_ref().is_some_and(|status| status.active > 0)
            && (!is_deleted || finalizers.any(|finalizer| finalizer == "foregroundDeletion"));
        if job.is_terminal() || (is_halted && !is_pod_stopping) {
            return None;
        }

        let (class, unique_id) = job.annotation(names::CONCURRENCY_SLOT)?.split_once('/')?;
        let tenant = job.tenant(&ctx.settings.namespace);
        Some(Self {
            class: Class::ALL.into_iter().find(|known| known.as_str() == class)?,
            namespace: tenant.map_or_else(|| job.key().namespace, str::to_owned),
            unique_id: unique_id.into(),
            central_operation: tenant.and(Profile::of_job(job)).map(|profile| profile.label),
        })
    }

    /// Whether this counts toward the repository's limit for `class`. A tenant can claim any unique ID.
    pub fn is_in(&self, ctx: &Context, repository: &RepositoryView, class: Class) -> bool {
        self.class == class
            && repository.unique_id() == Some(&self.unique_id)
            && access::check_namespace(&ctx.cache, repository, &self.namespace).is_ok()
    }
}

/// The properties of a Job that decide which limits apply, apart from its namespace.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Request {
    pub repository: RepositoryKey,
    pub class: Class,
    pub operation: &'static str,
    pub is_rollback: bool,
}

impl Request {
    /// `None` if no limit applies to the Job.
    pub fn of(ctx: &Context, mover: &Mover) -> Option<Self> {
        let class = mover.profile.class?;
        let has_limit = class.limit(&mover.repository).is_some()
            || cluster_limit(ctx, class).is_some()
            || mover.central.is_some();
        has_limit.then(|| Self {
            repository: mover.repository.key.clone(),
            class,
            operation: mover.profile.label,
            is_rollback: mover.is_rollback,
        })
    }
}

pub(super) fn cluster_limit(ctx: &Context, class: Class) -> Option<usize> {
    let limit = ctx.settings.max_concurrent_jobs;
    (class == Class::Backup && limit > 0).then_some(limit as usize)
}

/// The room that the occupied `slots` leave for a request.
pub(super) struct Capacity<'a> {
    pub ctx: &'a Context,
    pub repository: &'a RepositoryView,
    pub request: &'a Request,
    pub slots: &'a [Slot],
}

impl Capacity<'_> {
    /// Returns how a Job of `namespace` would be counted, or the limit that it has to wait for.
    pub fn admit(&self, namespace: &str) -> Result<Slot, Blocked> {
        let in_namespace = self.slots.iter().filter(|slot| slot.namespace == namespace);
        let class =
            if self.request.is_rollback && in_namespace.clone().all(|slot| slot.class != Class::Rollback) {
                Class::Rollback
            } else {
                self.check_repository()?;
                self.request.class
            };

        let central_operation = self.repository.central.then_some(self.request.operation);
        if central_operation.is_some() {
            let same = in_namespace
                .clone()
                .filter(|slot| slot.central_operation == central_operation);
            central::check_slots(self.ctx, same.count())?;
        }

        // One namespace may not use the last slot of a ClusterRepository.
        let in_repository = in_namespace.filter(|slot| slot.is_in(self.ctx, self.repository, class));
        if let Some(Limit { max_jobs, field }) = class.limit(self.repository)
            && max_jobs > 1
            && self.repository.key.namespace().is_none()
            && in_repository.count() >= max_jobs - 1
        {
            return Err(self.waiting(&format!(
                "spec.concurrency.{field} of {} is {max_jobs}, of which one namespace may use {}",
                self.repository.key,
                max_jobs - 1
            )));
        }

        Ok(Slot {
            class,
            namespace: namespace.to_owned(),
            unique_id: self.repository.unique_id().unwrap_or_default().to_owned(),
            central_operation,
        })
    }

    /// Whether [`Self::admit`] refuses every namespace.
    pub fn is_exhausted(&self) -> bool {
        !self.request.is_rollback && self.check_repository().is_err()
    }

    /// Checks the limits that all namespaces share.
    fn check_repository(&self) -> Result<(), Blocked> {
        let class = self.request.class;
        let in_repository = self
            .slots
            .iter()
            .filter(|slot| slot.is_in(self.ctx, self.repository, class));
        if let Some(Limit { max_jobs, field }) = class.limit(self.repository)
            && in_repository.count() >= max_jobs
        {
            let repository = &self.repository.key;
            return Err(self.waiting(&format!("spec.concurrency.{field} of {repository} is {max_jobs}")));
        }

        if let Some(limit) = cluster_limit(self.ctx, class)
            && self.slots.iter().filter(|slot| slot.class == class).count() >= limit
        {
            return Err(self.waiting(&format!("the Helm value maxConcurrentJobs is {limit}")));
        }
        Ok(())
    }

    /// The message has no position in the list, because every finished Job would then change every waiting object.
    fn waiting(&self, limit: &str) -> Blocked {
        let other = match self.request.class {
            Class::Verification => "verification or restore test",
            class @ (Class::Backup | Class::Restore | Class::Rollback) => class.as_str(),
        };
        let message = format!("Waiting for another {other} to finish: {limit}.");
        Blocked::new(Reason::ConcurrencyLimitReached, message)
    }
}
