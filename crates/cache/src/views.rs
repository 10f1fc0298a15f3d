//! Reduced versions of the Snapshot, SnapshotSchedule, repository and Job types, with only the fields that
//! controllers need. Omitting the large fields lets a small process cache 100,000 Snapshots.

use super::keys::{self, ObjectKey, RepositoryKey};
use holdfast_api::backend::Storage;
use holdfast_api::conditions::{self, HasConditions};
use holdfast_api::mover::{MoverCache, MoverDefaults};
use holdfast_api::policy::{CopyMethod, SnapshotPolicySpec};
use holdfast_api::repository::{
    AllowedNamespaces, ClusterRepository, ClusterRepositorySpec, DeletionProtectionStatus, Engine, Execution,
    ExecutionMode, ProjectionGrant, Repository, RepositorySpec, RepositoryStatus,
};
use holdfast_api::schedule::ScheduleDeletion;
use holdfast_api::shared::{
    CascadePolicy, DeletionPolicy, Identity, LocalRef, Origin, PolicyRef, RepositoryRef,
};
use holdfast_api::snapshot::{
    DeletionStatus, Interrupted, JobStatus, PinStatus, RecordedSnapshot, Resolved, RunFailure, Snapshot,
    SnapshotPhase, SnapshotStatus, Stats, Timing, UnmanagedCause,
};
use holdfast_api::source_options;
use holdfast_api::{SnapshotSchedule, names};
use holdfast_core::catalog::{adopted_suffix, discovered_name};
use holdfast_core::deletion::{Policy, guard};
use holdfast_core::identity::pattern::Pattern;
use holdfast_core::identity::pvc_of_path;
use holdfast_core::reasons::Reason;
use holdfast_protocol::ids::{RepositoryId, SnapshotId};
use holdfast_protocol::work::{CacheSizes, SourceId};
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, ObjectMeta, OwnerReference};
use kube::Resource;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The cached fields of a Snapshot.
#[derive(Debug, Clone, Resource, Serialize, Deserialize)]
#[resource(inherit = Snapshot)]
pub struct SnapshotView {
    pub metadata: ObjectMeta,
    /// The part of the spec that decisions read.
    #[serde(default)]
    pub spec: SnapshotSpecView,
    /// The cached part of the status, if the object has a status.
    pub status: Option<SnapshotStatusView>,
}

/// The part of a Snapshot's spec that decisions read.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SnapshotSpecView {
    pub policy_ref: Option<PolicyRef>,
    /// Whether deleting the object deletes its data.
    pub deletion_policy: Option<DeletionPolicy>,
    /// Whether deleting the owning schedule deletes the data.
    pub on_schedule_delete: Option<CascadePolicy>,
    /// Exempts the Snapshot from retention.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub pin: bool,
    /// Selects one of the policy's sources.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pvc: Option<LocalRef>,
    /// Selects one of the policy's repositories.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repository: Option<Box<RepositoryRef>>,
}

/// The part of a Snapshot's status that decisions read.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SnapshotStatusView {
    pub phase: Option<SnapshotPhase>,
    pub origin: Option<Origin>,
    /// The snapshot in the repository.
    pub snapshot: Option<RecordedSnapshot>,
    /// What the backup recorded about its source. Write-only: not cached.
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    pub source: Option<Box<holdfast_api::restore::RecordedSource>>,
    /// What the repository records about a discovered or adopted snapshot.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub discovered: Option<Box<DiscoveredView>>,
    /// Why no retention rule will ever remove the backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unmanaged: Option<UnmanagedCause>,
    /// Which data the backup holds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub provenance: Option<String>,
    /// When the backup's VolumeSnapshot was taken.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data_time: Option<jiff::Timestamp>,
    /// Start and end of the backup.
    pub timing: Option<Timing>,
    /// Sizes and file counts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stats: Option<Stats>,
    /// Progress of the running backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<Box<holdfast_api::snapshot::BackupProgress>>,
    /// Why the backup failed. Write-only: not cached.
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    pub failure: Option<RunFailure>,
    /// The backup Job.
    pub job: Option<JobStatus>,
    /// Set while the backup is being retried.
    pub interrupted: Option<Box<Interrupted>>,
    /// The repository and identity resolved when the backup started.
    pub resolved: Option<Resolved>,
    /// Set while a temporary copy of the source may exist.
    pub staged: Option<holdfast_api::snapshot::Staged>,
    /// Progress of the policy's hooks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hooks: Option<Box<holdfast_api::hooks::HooksStatus>>,
    /// Whether the snapshot is pinned in the repository.
    pub pinned: Option<bool>,
    /// Progress of pinning or unpinning.
    pub pin: Option<PinStatus>,
    /// Progress of the deletion.
    pub deletion: Option<DeletionStatus>,
    /// All conditions, because a merge patch replaces the whole list.
    pub conditions: Vec<Condition>,
}

/// The small fields of [`holdfast_api::snapshot::Discovered`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DiscoveredView {
    pub other_cluster: Option<String>,
    pub cluster_replaced: bool,
    pub inconsistent: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub deleted: bool,
    pub scheduled: bool,
    pub retained: bool,
    pub declined_by: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub pin_saved: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sizes: Option<Box<holdfast_api::policy::SourceSizes>>,
}

/// The fields of a SnapshotSchedule that affect the deletion of its Snapshots.
#[derive(Debug, Clone, Resource, Serialize, Deserialize)]
#[resource(inherit = SnapshotSchedule)]
pub struct ScheduleView {
    pub metadata: ObjectMeta,
    /// The part of the spec that decisions read.
    #[serde(default)]
    pub spec: ScheduleSpecView,
}

/// The part of a schedule's spec that decisions read.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ScheduleSpecView {
    /// Whether deleting the schedule retains or deletes the data of its Snapshots.
    pub deletion: Option<ScheduleDeletion>,
}

impl ScheduleView {
    /// `spec.deletion.onScheduleDelete`, which defaults to `Retain`.
    #[must_use]
    pub fn cascade(&self) -> CascadePolicy {
        let deletion = self.spec.deletion.as_ref();
        deletion
            .map(|&ScheduleDeletion { on_schedule_delete }| on_schedule_delete)
            .unwrap_or_default()
    }
}

impl From<&SnapshotSchedule> for ScheduleView {
    fn from(schedule: &SnapshotSchedule) -> Self {
        Self {
            metadata: schedule.metadata.clone(),
            spec: ScheduleSpecView {
                deletion: schedule.spec.deletion.clone(),
            },
        }
    }
}

impl From<&Snapshot> for SnapshotView {
    fn from(snapshot: &Snapshot) -> Self {
        let Snapshot {
            metadata,
            spec,
            status,
        } = snapshot.clone();
        Self {
            metadata,
            spec: SnapshotSpecView {
                policy_ref: spec.policy_ref,
                deletion_policy: spec.deletion_policy,
                on_schedule_delete: spec.on_schedule_delete,
                pin: spec.pin,
                pvc: spec.pvc,
                repository: spec.repository.map(Box::new),
            },
            status: status.map(SnapshotStatusView::from),
        }
    }
}

impl From<SnapshotStatus> for SnapshotStatusView {
    fn from(status: SnapshotStatus) -> Self {
        let discovered = status.discovered.map(|found| DiscoveredView {
            other_cluster: found.other_cluster,
            cluster_replaced: found.cluster_replaced,
            inconsistent: found.inconsistent,
            deleted: found.deleted,
            scheduled: found.scheduled,
            retained: found.retained,
            declined_by: found.declined_by,
            pin_saved: found.pin_saved,
            sizes: found.sizes,
        });
        Self {
            phase: status.phase,
            origin: status.origin,
            snapshot: status.snapshot,
            source: status.source,
            discovered: discovered.map(Box::new),
            unmanaged: status.unmanaged,
            provenance: status.provenance,
            data_time: status.data_time,
            timing: status.timing,
            stats: status.stats,
            progress: status.progress.map(Box::new),
            failure: status.failure,
            job: status.job,
            interrupted: status.interrupted.map(Box::new),
            resolved: status.resolved,
            staged: status.staged,
            hooks: status.hooks.map(Box::new),
            pinned: status.pinned,
            pin: status.pin,
            deletion: status.deletion,
            conditions: status.conditions,
        }
    }
}

impl HasConditions for SnapshotView {
    fn conditions(&self) -> &[Condition] {
        self.status.as_ref().map_or(&[], |status| &status.conditions)
    }
}

/// The size of a mover's cache PVC, as a Kubernetes quantity: the configured capacity, or else room for the cache limits.
#[must_use]
pub fn cache_pvc_size(cache: &MoverCache) -> String {
    cache
        .capacity
        .clone()
        .unwrap_or_else(|| CacheSizes::volume_size(cache.content_mib(), cache.metadata_mib()))
}

impl SnapshotView {
    /// Whether a scan gives `name` to this backup when it discovers or adopts it. Deleting or applying a policy replaces
    /// one name with the other, but Restores and printed commands may still have the former one.
    #[must_use]
    pub fn was_listed_as(&self, name: &str) -> bool {
        let (Some(repository), Some(uid), Some(id)) = (
            self.recorded_repository(),
            self.label(names::REPOSITORY_UID_LABEL),
            self.snapshot_id(),
        ) else {
            return false;
        };
        name == discovered_name(repository.name(), uid, id) || name.ends_with(&adopted_suffix(uid, id))
    }

    #[must_use]
    pub fn key(&self) -> ObjectKey {
        ObjectKey::of(self)
    }

    #[must_use]
    pub fn uid(&self) -> &str {
        self.metadata.uid.as_deref().unwrap_or_default()
    }

    pub(crate) fn identity(&self) -> Option<&Identity> {
        self.status.as_ref()?.snapshot.as_ref()?.identity.as_ref()
    }

    /// The username, hostname and path of the recorded snapshot.
    #[must_use]
    pub fn source(&self) -> Option<SourceId> {
        let identity = self.identity()?;
        Some(SourceId {
            username: identity.username.clone(),
            hostname: identity.hostname.clone(),
            path: identity.source_path.clone(),
        })
    }

    /// Whether the Snapshot is terminating and still has Holdfast's finalizer.
    #[must_use]
    pub fn is_pending_deletion(&self) -> bool {
        self.metadata.deletion_timestamp.is_some() && self.has_finalizer()
    }

    /// Whether the Snapshot has Holdfast's finalizer.
    #[must_use]
    pub fn has_finalizer(&self) -> bool {
        self.metadata
            .finalizers
            .as_deref()
            .unwrap_or_default()
            .iter()
            .any(|f| f == names::FINALIZER)
    }

    /// The value of an annotation.
    #[must_use]
    pub fn annotation(&self, key: &str) -> Option<&str> {
        self.metadata.annotations.as_ref()?.get(key).map(String::as_str)
    }

    /// The value of a label.
    #[must_use]
    pub fn label(&self, key: &str) -> Option<&str> {
        self.metadata.labels.as_ref()?.get(key).map(String::as_str)
    }

    /// The ID of the run that the Snapshot belongs to. See [`names::RUN_LABEL`].
    #[must_use]
    pub fn run(&self) -> &str {
        self.label(names::RUN_LABEL).unwrap_or(self.uid())
    }

    /// The repository recorded in the status when the backup started.
    #[must_use]
    pub fn recorded_repository(&self) -> Option<RepositoryKey> {
        let resolved = self.status.as_ref()?.resolved.as_ref()?;
        keys::resolve(resolved.repository.as_ref()?, self.metadata.namespace.as_deref()?)
    }

    /// Whether the status records a repository, even one of an unknown kind.
    #[must_use]
    pub fn has_recorded_repository(&self) -> bool {
        let resolved = self.status.as_ref().and_then(|s| s.resolved.as_ref());
        resolved.is_some_and(|r| r.repository.is_some())
    }

    /// The name of the PVC recorded when the backup started, without any namespace prefix.
    #[must_use]
    pub fn recorded_pvc(&self) -> Option<&str> {
        let resolved = self.status.as_ref()?.resolved.as_ref()?;
        resolved.sources.first()?.pvc.rsplit('/').next()
    }

    /// The PVC that was backed up. For a snapshot that another tool took, the name comes from the recorded path.
    #[must_use]
    pub fn pvc(&self) -> Option<&str> {
        self.recorded_pvc()
            .or_else(|| pvc_of_path(&self.identity()?.source_path))
            .filter(|name| holdfast_api::reference::is_name(name))
    }

    /// The start of the backup, or else the creation of the object.
    #[must_use]
    pub fn started_at(&self) -> jiff::Timestamp {
        let recorded = self
            .status
            .as_ref()
            .and_then(|status| status.timing.as_ref()?.start_time);
        let created = self.metadata.creation_timestamp.as_ref().map(|time| time.0);
        recorded.or(created).unwrap_or_default()
    }

    /// See [`holdfast_core::history::Backup::data_time()`].
    #[must_use]
    pub fn data_time(&self) -> jiff::Timestamp {
        let recorded = self.status.as_ref().and_then(|status| status.data_time);
        recorded.unwrap_or(self.started_at())
    }

    /// The value of `status.stats`.
    #[must_use]
    pub fn stats(&self) -> Option<&Stats> {
        self.status.as_ref()?.stats.as_ref()
    }

    /// The value of `status.discovered`.
    #[must_use]
    pub fn discovered(&self) -> Option<&DiscoveredView> {
        self.status.as_ref()?.discovered.as_deref()
    }

    /// The value of `status.unmanaged`.
    #[must_use]
    pub fn unmanaged(&self) -> Option<UnmanagedCause> {
        self.status.as_ref()?.unmanaged
    }

    /// Whether the Snapshot has the finalizer that keeps it until its `afterSnapshot` hooks have run.
    #[must_use]
    pub fn has_hooks_finalizer(&self) -> bool {
        self.metadata
            .finalizers
            .iter()
            .flatten()
            .any(|f| f == names::HOOKS_FINALIZER)
    }

    /// Key of its policy.
    #[must_use]
    pub fn policy(&self) -> Option<ObjectKey> {
        let policy = self.spec.policy_ref.as_ref()?;
        let namespace = self.metadata.namespace.as_deref()?;
        // A cross-namespace reference is invalid and must not match a local policy of the same name.
        let named = policy.namespace.as_deref().unwrap_or(namespace);
        (named == namespace).then(|| ObjectKey::new(namespace, &policy.name))
    }

    /// The SnapshotSchedule that owns the Snapshot. Owners of other kinds are ignored.
    #[must_use]
    pub fn schedule_owner(&self) -> Option<&OwnerReference> {
        let owners = self.metadata.owner_references.as_ref()?;
        owners.iter().find(|owner| {
            // Ignore the API version, so that cascade protection survives a version change.
            let group = owner.api_version.split_once('/').map(|(group, _)| group);
            owner.kind == SnapshotSchedule::kind(&()) && group == Some(names::GROUP)
        })
    }

    /// The recorded snapshot id.
    #[must_use]
    pub fn snapshot_id(&self) -> Option<&SnapshotId> {
        let recorded = self.status.as_ref()?.snapshot.as_ref()?;
        Some(&recorded.kopia_snapshot_id)
    }

    /// The phase, when the object has a status with one.
    #[must_use]
    pub fn phase(&self) -> Option<SnapshotPhase> {
        self.status.as_ref()?.phase
    }

    /// The retry state, if an attempt was interrupted.
    #[must_use]
    pub fn interrupted(&self) -> Option<&Interrupted> {
        self.status.as_ref()?.interrupted.as_deref()
    }

    /// Whether the backup has failed, or counts as failed while it is retried. See [`Interrupted::reported_failure`].
    #[must_use]
    pub fn is_failing(&self) -> bool {
        match self.phase() {
            Some(SnapshotPhase::Pending | SnapshotPhase::Running) => self
                .interrupted()
                .and_then(Interrupted::reported_failure)
                .is_some(),
            phase => phase == Some(SnapshotPhase::Failed),
        }
    }

    /// When the retries end, if this is a scheduled backup that is between two attempts. They do not end while
    /// the backup waits for another one, which can take days.
    #[must_use]
    pub fn awaits_retry_until(&self) -> Option<jiff::Timestamp> {
        let ready = conditions::get(self.conditions(), conditions::READY);
        let awaits_backup = ready.is_some_and(|ready| ready.reason == Reason::WaitingForBackup);

        if self.phase()? == SnapshotPhase::Pending && !awaits_backup {
            self.interrupted()?.retry_until
        } else {
            None
        }
    }

    /// Unique ID of the repository that the backup was written to.
    #[must_use]
    pub fn recorded_unique_id(&self) -> Option<&RepositoryId> {
        self.status.as_ref()?.resolved.as_ref()?.unique_id.as_ref()
    }

    /// Whether a repository scan created this object. Label and status must agree, because tenants can edit
    /// the label.
    #[must_use]
    pub fn is_discovered(&self) -> bool {
        let recorded = self.status.as_ref().and_then(|s| s.origin);
        self.label(names::ORIGIN_LABEL) == Some(Origin::Discovered.as_str())
            && recorded == Some(Origin::Discovered)
    }

    /// Whether the snapshot is pinned, either by `spec.pin` or directly in the repository.
    #[must_use]
    pub fn is_kept_by_pin(&self) -> bool {
        self.spec.pin || self.status.as_ref().is_some_and(|s| s.pinned == Some(true))
    }

    /// Whether the backup was taken before a rollback, of data that the user wanted to discard.
    #[must_use]
    pub fn is_safety_backup(&self) -> bool {
        self.annotation(names::SAFETY_BACKUP).is_some()
    }

    /// When the backup came back from the recycle bin, in whole seconds.
    #[must_use]
    pub fn undeleted_at(&self) -> Option<Timestamp> {
        self.annotation(names::UNDELETED_FROM)?;
        Some(self.metadata.creation_timestamp.as_ref()?.0)
    }

    /// The pod that restarted between the hooks, so that the backup may be inconsistent.
    #[must_use]
    pub fn restarted_pod(&self) -> Option<&str> {
        self.status.as_ref()?.hooks.as_ref()?.restarted_pod.as_deref()
    }

    /// The deletion policy that applies, which the origin can force to Retain.
    #[must_use]
    pub fn effective_policy(&self) -> Policy {
        let spec = self.spec.deletion_policy.map(|p| match p {
            DeletionPolicy::Delete => Policy::Delete,
            DeletionPolicy::Retain => Policy::Retain,
            DeletionPolicy::Orphan => Policy::Orphan,
            DeletionPolicy::Unknown => Policy::Unknown,
        });
        let status = self.status.as_ref().and_then(|s| s.origin).map(Origin::as_str);
        guard::effective_policy(
            spec,
            guard::Origin::parse(self.label(names::ORIGIN_LABEL)),
            guard::Origin::parse(status),
        )
    }

    /// Whether the Snapshot's effective deletion policy may delete its data.
    #[must_use]
    pub fn deletes_data(&self) -> bool {
        !matches!(self.effective_policy(), Policy::Retain | Policy::Orphan)
    }
}

/// A Repository or ClusterRepository.
#[derive(Debug, Clone)]
pub struct RepositoryView {
    /// Kind, namespace and name.
    pub key: RepositoryKey,
    pub metadata: ObjectMeta,
    /// The spec fields common to both kinds.
    pub spec: RepositorySpec,
    /// The namespaces that may use a ClusterRepository. `None` for a Repository.
    pub allowed: Option<AllowedNamespaces>,
    /// Whether the repository's Secrets may be copied to the namespaces where its Jobs run.
    pub allows_projection: bool,
    /// Whether all Jobs run in the operator's namespace (`docs/design/central-movers.md`).
    pub central: bool,
    /// Set if a ClusterRepository assigns identities whose hostname is not simply the namespace.
    pub identity_pattern: Option<Pattern>,
    /// Validation errors of the spec.
    pub spec_errors: Vec<String>,
    /// The status, or its default.
    pub status: RepositoryStatus,
}

/// A write through a read-only repository object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadOnlyError(RepositoryKey);

impl std::fmt::Display for ReadOnlyError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "Cannot write to {}: it is read-only. Use a repository with spec.mode: ReadWrite and no pointInTime.",
            self.0
        )
    }
}

impl std::error::Error for ReadOnlyError {}

impl RepositoryView {
    /// The view of a Repository.
    #[must_use]
    pub fn namespaced(object: Repository) -> Self {
        let spec_errors = holdfast_api::validate::repository(&object.spec)
            .iter()
            .map(ToString::to_string)
            .collect();

        Self {
            key: RepositoryKey::Repository {
                namespace: object.metadata.namespace.clone().unwrap_or_default(),
                name: object.metadata.name.clone().unwrap_or_default(),
            },
            metadata: object.metadata,
            spec: object.spec,
            allowed: None,
            allows_projection: false,
            central: false,
            identity_pattern: None,
            spec_errors,
            status: object.status.unwrap_or_default(),
        }
    }

    /// The view of a ClusterRepository.
    #[must_use]
    pub fn cluster(object: ClusterRepository) -> Self {
        let spec_errors = holdfast_api::validate::cluster_repository(&object.spec)
            .iter()
            .map(ToString::to_string)
            .collect();
        let ClusterRepositorySpec {
            repository,
            allowed_namespaces,
            credential_projection,
            execution,
        } = object.spec;

        Self {
            key: RepositoryKey::ClusterRepository {
                name: object.metadata.name.clone().unwrap_or_default(),
            },
            metadata: object.metadata,
            identity_pattern: repository.identity_defaults.as_ref().and_then(|defaults| {
                Pattern::new(
                    defaults.username_expr.as_deref(),
                    defaults.hostname_expr.as_deref()?,
                    defaults.cluster.as_deref(),
                )
            }),
            spec: repository,
            allowed: Some(allowed_namespaces),
            // A mode from a newer version must not put the keys into a tenant's namespace either.
            central: execution.is_some_and(|Execution { mode }| {
                mode.is_some_and(|mode| mode != ExecutionMode::InNamespace)
            }),
            allows_projection: credential_projection.is_some_and(|ProjectionGrant { allowed }| allowed),
            spec_errors,
            status: object.status.unwrap_or_default(),
        }
    }

    /// IDs of the clusters that an approver has declared replaced by this one.
    #[must_use]
    pub fn replaced_clusters(&self) -> Vec<String> {
        holdfast_api::catalog::replaced_clusters(&self.metadata)
    }

    /// Whether an approver has declared the other `cluster` replaced by this one.
    #[must_use]
    pub fn replaces(&self, cluster: &str) -> bool {
        holdfast_core::history::Origin::is_replaced(cluster, &self.replaced_clusters())
    }

    /// The namespace of the repository's Maintenance and its Jobs.
    #[must_use]
    pub fn maintenance_namespace<'a>(&'a self, operator_namespace: &'a str) -> &'a str {
        let configured = self
            .spec
            .maintenance
            .as_ref()
            .and_then(|m| m.namespace.as_deref());
        self.key.namespace().or(configured).unwrap_or(operator_namespace)
    }

    #[must_use]
    pub fn uid(&self) -> &str {
        self.metadata.uid.as_deref().unwrap_or_default()
    }

    /// The unique ID recorded when the repository was first connected.
    #[must_use]
    pub fn unique_id(&self) -> Option<&RepositoryId> {
        self.status.unique_id.as_ref()
    }

    /// The value of an annotation.
    #[must_use]
    pub fn annotation(&self, key: &str) -> Option<&str> {
        self.metadata.annotations.as_ref()?.get(key).map(String::as_str)
    }

    /// The persisted state of mass-deletion protection.
    #[must_use]
    pub fn protection(&self) -> DeletionProtectionStatus {
        self.status.deletion_protection.clone().unwrap_or_default()
    }

    /// The namespace for repository-wide Jobs: the Repository's own, or the operator's for a
    /// ClusterRepository (`docs/design/deletion.md#delete-jobs`).
    #[must_use]
    pub fn job_namespace<'a>(&'a self, operator_namespace: &'a str) -> &'a str {
        self.key.namespace().unwrap_or(operator_namespace)
    }

    /// The storage that `spec.backend` selects.
    #[must_use]
    pub fn storage(&self) -> Storage<'_> {
        self.spec.backend.storage()
    }

    /// `spec.moverDefaults`, or its default.
    #[must_use]
    pub fn mover_defaults(&self) -> MoverDefaults {
        self.spec.mover_defaults.clone().unwrap_or_default()
    }

    /// See [`RepositorySpec::is_read_only`].
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.spec.is_read_only()
    }

    /// Whether the storage answered, but had no repository or a different one. An outage does not count.
    #[must_use]
    pub fn has_lost_storage(&self) -> bool {
        conditions::get(&self.status.conditions, conditions::BOOTSTRAPPED).is_some_and(|condition| {
            condition.reason == Reason::RepositoryNotInitialized
                || condition.reason == Reason::RepositoryReplaced
        })
    }

    /// Whether a mass deletion awaits approval.
    #[must_use]
    pub fn holds_mass_deletion(&self) -> bool {
        self.protection().latest_held_deletion_at.is_some()
            || conditions::is_true(&self.status.conditions, conditions::MASS_DELETION_HELD)
    }

    /// Checks that Jobs may write through this object.
    ///
    /// # Errors
    /// If the repository is read-only.
    pub fn check_writable(&self) -> Result<(), ReadOnlyError> {
        if self.is_read_only() {
            return Err(ReadOnlyError(self.key.clone()));
        }
        Ok(())
    }

    /// One message for each policy option that the repository's engine or execution mode does not support.
    #[must_use]
    pub fn unsupported_options(&self, policy: &SnapshotPolicySpec) -> Vec<&'static str> {
        let mut messages = match self.spec.engine {
            Engine::Kopia => Vec::new(),
            // An unknown engine already fails the repository's own validation.
            Engine::Restic | Engine::Unknown => source_options::restic_violations(policy),
        };

        if self.central {
            if policy.copy_method != CopyMethod::Snapshot {
                messages.push(
                    "spec.copyMethod Direct and Clone are not available with central movers: use copyMethod: \
                     Snapshot, or a Repository in this namespace",
                );
            }
            messages.extend(policy.mover.as_ref().and_then(|mover| mover.central_violation()));
        }

        messages
    }
}

/// The cached fields of a Job managed by Holdfast.
#[derive(Debug, Clone, Resource, Serialize, Deserialize)]
#[resource(inherit = Job)]
pub struct JobView {
    pub metadata: ObjectMeta,
    /// The part of the spec that decisions read.
    #[serde(default)]
    pub spec: JobSpecView,
    /// Counters and conditions.
    pub status: Option<JobStatusView>,
}

/// The part of a Job's spec that decisions read.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct JobSpecView {
    /// Tells the Job controller to stop the pods.
    pub suspend: Option<bool>,
    /// 0 while a backup Job waits for the first mount of its temporary copy.
    pub parallelism: Option<i32>,
    /// The Job's time limit, if it has one.
    pub active_deadline_seconds: Option<i64>,
    /// Set when a backup Job's result has been recorded.
    pub ttl_seconds_after_finished: Option<i32>,
}

/// The part of a Job's status that decisions read.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct JobStatusView {
    /// Pending and running pods.
    pub active: i32,
    /// Ready pods.
    pub ready: i32,
    /// Succeeded pods.
    pub succeeded: i32,
    /// Failed pods.
    pub failed: i32,
    /// Terminating pods.
    pub terminating: i32,
    /// Complete, Failed, …
    pub conditions: Vec<k8s_openapi::api::batch::v1::JobCondition>,
}

impl JobStatusView {
    fn has(&self, kind: &str) -> bool {
        self.conditions
            .iter()
            .any(|c| c.type_ == kind && c.status == "True")
    }
}

/// The progress of a Job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobState {
    /// No pod was seen yet.
    Waiting,
    /// A pod exists, so a container may have started.
    Active,
    /// Complete.
    Succeeded,
    /// Failed, with no retries left.
    Failed,
}

impl JobView {
    #[must_use]
    pub fn key(&self) -> ObjectKey {
        ObjectKey::of(self)
    }

    /// The value of a label.
    #[must_use]
    pub fn label(&self, key: &str) -> Option<&str> {
        self.metadata.labels.as_ref()?.get(key).map(String::as_str)
    }

    /// The namespace of the object that the Job runs for, if the Job is a central one. The label counts only in
    /// `central_namespace`, where tenants cannot create Jobs.
    #[must_use]
    pub fn tenant(&self, central_namespace: &str) -> Option<&str> {
        if self.metadata.namespace.as_deref() != Some(central_namespace) {
            return None;
        }
        self.label(names::TENANT_LABEL)
    }

    /// Whether the Job has this name, or the name that a central Job gets in its place.
    #[must_use]
    pub fn is_named(&self, name: &str) -> bool {
        let job_name = self.metadata.name.as_deref().unwrap_or_default();
        let owner = self
            .label(names::TENANT_LABEL)
            .zip(self.label(names::OWNER_UID_LABEL));
        job_name == name
            || owner.is_some_and(|(tenant, uid)| {
                job_name == holdfast_core::jobs::central_job_name(tenant, name, uid)
            })
    }

    /// Whether this Holdfast object is the Job's controller owner. Labels are not trusted, because a tenant
    /// in any namespace can set them.
    #[must_use]
    pub fn is_of(&self, kind: &str, object: &ObjectKey, uid: &str) -> bool {
        let owners = self.metadata.owner_references.as_deref().unwrap_or_default();
        self.key().namespace == object.namespace
            && owners.iter().any(|owner| {
                owner.api_version == names::API_VERSION
                    && owner.kind == kind
                    && owner.name == object.name
                    && owner.uid == uid
                    && owner.controller == Some(true)
            })
    }

    /// The value of an annotation.
    #[must_use]
    pub fn annotation(&self, key: &str) -> Option<&str> {
        self.metadata.annotations.as_ref()?.get(key).map(String::as_str)
    }

    /// The Job's progress.
    #[must_use]
    pub fn state(&self) -> JobState {
        let Some(status) = &self.status else {
            return JobState::Waiting;
        };

        if status.has("Complete") {
            JobState::Succeeded
        } else if status.has("Failed") {
            JobState::Failed
        } else if status.active > 0 || status.failed > 0 || status.succeeded > 0 {
            JobState::Active
        } else {
            JobState::Waiting
        }
    }

    /// The UID of the repository object, if this is a backup Job whose mover is running.
    #[must_use]
    pub fn uploads_to(&self) -> Option<&str> {
        let is_running = self.status.as_ref()?.ready > 0 && !self.is_terminal();
        let repository = self.label(names::REPOSITORY_UID_LABEL)?;
        (is_running && self.label(names::OP_LABEL)? == names::OP_BACKUP).then_some(repository)
    }

    /// Whether the Job has a pod but no container has started yet.
    #[must_use]
    pub fn is_pod_pending(&self) -> bool {
        let status = self.status.as_ref();
        status.is_some_and(|s| s.active > 0 && s.ready == 0 && s.failed == 0 && s.succeeded == 0)
    }

    /// Whether the Job exceeded `activeDeadlineSeconds`.
    #[must_use]
    pub fn exceeded_deadline(&self) -> bool {
        let conditions = self.status.iter().flat_map(|s| &s.conditions);
        conditions
            .filter(|c| c.type_ == "Failed" && c.status == "True")
            .any(|c| c.reason.as_deref() == Some("DeadlineExceeded"))
    }

    #[must_use]
    pub fn uid(&self) -> &str {
        self.metadata.uid.as_deref().unwrap_or_default()
    }

    /// Whether the Job is suspended and has no pods left. Requires the `Suspended` condition: until the Job
    /// controller has seen the suspension, it may still create a pod.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.spec.suspend == Some(true)
            && self
                .status
                .as_ref()
                .is_some_and(|s| s.active == 0 && s.terminating == 0 && s.has("Suspended"))
    }

    /// Whether the Job is temporarily suspended so that a delete Job can run.
    #[must_use]
    pub fn is_suspended_for_batch(&self) -> bool {
        self.spec.suspend == Some(true) && self.annotation(names::SUSPENDED_AT).is_some()
    }

    /// Whether the Job succeeded or failed.
    #[must_use]
    pub fn is_terminal(&self) -> bool {
        matches!(self.state(), JobState::Succeeded | JobState::Failed)
    }
}

/// Whether `spec.allowedNamespaces` matches a namespace. Matches nothing unless exactly one field is set.
#[must_use]
pub fn allows(allowed: &AllowedNamespaces, name: &str, labels: &BTreeMap<String, String>) -> bool {
    let AllowedNamespaces { list, selector, all } = allowed;
    match (list, selector, *all) {
        (Some(list), None, None) => list.iter().any(|n| n == name),
        (None, Some(selector), None) => selector.selects(labels),
        (None, None, Some(all)) => all,
        _ => false,
    }
}
