//! Stores a repository's deletion state in a Lease in the operator's namespace, where it survives restarts and the
//! re-creation of the Repository object (`docs/design/deletion.md#latch`, `docs/design/deletion.md#delete-jobs`).
//!
//! Annotations name the current delete Job and record mass deletions that await approval (the latch). Every update
//! carries the resourceVersion, and a new leader rewrites the Lease first, so a former leader's updates fail with a
//! conflict. If the named Job does not exist, no deletion is running.

use crate::cache::keys::{ObjectKey, name_repository, parse_repository};
use crate::context::{Context, Error};
use holdfast_api::names;
use holdfast_core::deletion::QueueLatch;
use holdfast_core::purge::names::queue_lease_name;
use holdfast_protocol::ids::RepositoryId;
use holdfast_runtime::leader::Role;
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::ResourceExt;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The Lease of one repository, created on the first update. Updates fail with a conflict if it was modified elsewhere.
#[derive(Debug, Clone)]
pub struct DeletionLease {
    /// The repository's unique ID.
    pub unique_id: RepositoryId,
    object: Lease,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct StoredLatch {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    latest_held_deletion_at: Option<Timestamp>,
    #[serde(default)]
    thresholds: BTreeMap<String, u32>,
}

impl DeletionLease {
    /// Wraps a listed Lease, unless it is of another kind such as leader election.
    #[must_use]
    pub fn from_object(object: Lease) -> Option<Self> {
        let unique_id = RepositoryId::from(object.annotations().get(names::DELETE_REPOSITORY_ID)?);
        let matches = object.name_any().starts_with(names::QUEUE_LEASE_PREFIX);
        matches.then_some(Self { unique_id, object })
    }

    /// Reads the Lease without taking it over.
    pub async fn read(ctx: &Context, unique_id: &RepositoryId) -> Result<Self, Error> {
        let name = queue_lease_name(unique_id);
        let api = ctx.api::<Lease>(&ctx.settings.namespace);
        let mut object = api.get_opt(&name).await?.unwrap_or_default();
        object.metadata.name = Some(name);
        object.metadata.namespace = Some(ctx.settings.namespace.clone());
        let unique_id = unique_id.to_owned();
        Ok(Self { unique_id, object })
    }

    /// Reads the Lease and takes it over if it was last written in another leadership term.
    pub async fn acquire(ctx: &Context, unique_id: &RepositoryId) -> Result<Self, Error> {
        let identity = identity(ctx)?;
        let mut lease = Self::read(ctx, unique_id).await?;
        let holder = lease
            .object
            .spec
            .as_ref()
            .and_then(|s| s.holder_identity.as_ref());
        if lease.exists() && holder != Some(&identity) {
            lease.update(ctx, []).await?;
        }
        Ok(lease)
    }

    /// The delete Job that is running or about to be created.
    #[must_use]
    pub fn job(&self) -> Option<ObjectKey> {
        let (namespace, name) = self.annotation(names::QUEUE_JOB)?.split_once('/')?;
        Some(ObjectKey::new(namespace, name))
    }

    /// Records the Job that is about to be created, which ends any wait.
    pub async fn set_job(&mut self, ctx: &Context, job: &ObjectKey) -> Result<(), Error> {
        let job = (names::QUEUE_JOB, Some(job.to_string()));
        self.update(ctx, [job, (names::QUEUE_WAITING_SINCE, None)]).await
    }

    /// Clears the Job and, if given, records when it finished.
    pub async fn clear_job(&mut self, ctx: &Context, finished: Option<Timestamp>) -> Result<(), Error> {
        let finished = finished.or(self.job_finished_at()).map(|at| at.to_string());
        let changes = [
            (names::QUEUE_JOB, None),
            (names::QUEUE_BATCH_FINISHED_AT, finished),
        ];
        self.update(ctx, changes).await
    }

    /// When the last delete Job finished. Recorded only if backups had to wait for it.
    #[must_use]
    pub fn job_finished_at(&self) -> Option<Timestamp> {
        self.annotation(names::QUEUE_BATCH_FINISHED_AT)?.parse().ok()
    }

    /// Since when the next delete Job has been waiting for other Jobs.
    #[must_use]
    pub fn waiting_since(&self) -> Option<Timestamp> {
        self.annotation(names::QUEUE_WAITING_SINCE)?.parse().ok()
    }

    /// Starts or ends the wait. An ongoing wait keeps its start time.
    pub async fn set_waiting(&mut self, ctx: &Context, since: Option<Timestamp>) -> Result<(), Error> {
        if since.is_some() == self.waiting_since().is_some() {
            return Ok(());
        }
        let since = since.map(|at| at.to_string());
        self.update(ctx, [(names::QUEUE_WAITING_SINCE, since)]).await
    }

    /// The recorded hold. An unreadable record holds every pending deletion.
    #[must_use]
    pub fn latch(&self) -> Option<QueueLatch> {
        let stored = serde_json::from_str(self.annotation(names::QUEUE_LATCH)?).unwrap_or_else(|error| {
            tracing::warn!(queue = %self.unique_id, %error, "cannot parse the hold in the Lease; holding all pending deletions");
            StoredLatch { latest_held_deletion_at: Some(Timestamp::MAX), thresholds: BTreeMap::new() }
        });

        Some(QueueLatch {
            latest_held_deletion_at: stored.latest_held_deletion_at,
            thresholds: stored
                .thresholds
                .into_iter()
                .filter_map(|(name, threshold)| Some((parse_repository(&name)?, threshold)))
                .collect(),
        })
    }

    /// Records or clears the hold.
    pub async fn set_latch(&mut self, ctx: &Context, latch: Option<&QueueLatch>) -> Result<(), Error> {
        let stored = latch.map(|latch| StoredLatch {
            latest_held_deletion_at: latch.latest_held_deletion_at,
            thresholds: latch
                .thresholds
                .iter()
                .map(|(key, n)| (name_repository(key), *n))
                .collect(),
        });
        let text = stored.as_ref().map(serde_json::to_string).transpose()?;
        self.update(ctx, [(names::QUEUE_LATCH, text)]).await
    }

    /// When a retained snapshot last could not be written to the journal.
    #[must_use]
    pub fn journal_gap(&self) -> Option<Timestamp> {
        self.annotation(names::QUEUE_JOURNAL_WRITE_FAILED_AT)?
            .parse()
            .ok()
    }

    /// Records or clears a gap in the journal.
    pub async fn set_journal_gap(&mut self, ctx: &Context, at: Option<Timestamp>) -> Result<(), Error> {
        let at = at.map(|at| at.to_string());
        self.update(ctx, [(names::QUEUE_JOURNAL_WRITE_FAILED_AT, at)])
            .await
    }

    /// Future-dated acknowledgements that were clamped or rejected.
    #[must_use]
    pub fn used_acknowledgements(&self) -> BTreeSet<Timestamp> {
        let values = self
            .annotation(names::QUEUE_USED_APPROVALS)
            .map_or("", String::as_str);
        values.split(',').filter_map(|value| value.parse().ok()).collect()
    }

    /// Stores the used acknowledgements if they have changed.
    pub async fn set_used_acknowledgements(
        &mut self,
        ctx: &Context,
        used: &BTreeSet<Timestamp>,
    ) -> Result<(), Error> {
        if *used == self.used_acknowledgements() {
            return Ok(());
        }
        let values: Vec<String> = used.iter().map(ToString::to_string).collect();
        self.update(ctx, [(names::QUEUE_USED_APPROVALS, Some(values.join(",")))])
            .await
    }

    /// Whether the Lease has state that must outlive the pending deletions.
    #[must_use]
    pub fn has_durable_state(&self) -> bool {
        self.annotation(names::QUEUE_USED_APPROVALS).is_some()
            || self.annotation(names::QUEUE_LATCH).is_some()
            || self.annotation(names::QUEUE_JOURNAL_WRITE_FAILED_AT).is_some()
    }

    fn exists(&self) -> bool {
        self.object.metadata.resource_version.is_some()
    }

    fn annotation(&self, name: &str) -> Option<&String> {
        self.object.annotations().get(name)
    }

    /// Sets or removes annotations and renews the Lease for this leadership term.
    async fn update<const N: usize>(
        &mut self,
        ctx: &Context,
        changes: [(&str, Option<String>); N],
    ) -> Result<(), Error> {
        let identity = Some(identity(ctx)?);
        let now = Some(MicroTime(ctx.clock.now()));
        let mut lease = self.object.clone();

        let labels = lease.labels_mut();
        labels.insert(names::MANAGED_BY_LABEL.to_owned(), names::MANAGED_BY.to_owned());
        let annotations = lease.annotations_mut();
        annotations.insert(names::DELETE_REPOSITORY_ID.to_owned(), self.unique_id.to_string());
        for (name, value) in changes {
            match value {
                Some(value) => annotations.insert(name.to_owned(), value),
                None => annotations.remove(name),
            };
        }

        let spec = lease.spec.get_or_insert_default();
        if spec.holder_identity != identity {
            spec.holder_identity = identity;
            spec.acquire_time.clone_from(&now);
            spec.lease_transitions = Some(spec.lease_transitions.unwrap_or_default().saturating_add(1));
        }
        spec.renew_time = now;

        let api = ctx.api(&ctx.settings.namespace);
        self.object = if self.exists() {
            ctx.writer.replace(&api, &lease).await?
        } else {
            ctx.writer.create(&api, &lease).await?
        };
        Ok(())
    }
}

fn identity(ctx: &Context) -> Result<String, Error> {
    Ok(format!("{}#{}", ctx.identity, term(ctx)?))
}

/// Returns the number of the current leadership term, or [`Error::NotLeader`].
pub fn term(ctx: &Context) -> Result<u64, Error> {
    match *ctx.leadership.changed().borrow() {
        Role::Leader { term } => Ok(term),
        Role::Standby => Err(Error::NotLeader),
    }
}
