//! An object of any of Holdfast's kinds, decoded into its Rust type, and the fields that several kinds share.
//!
//! An object that does not match its type keeps its metadata and conditions, so that it can still be reported.

use std::borrow::Cow;

use holdfast_api::repository::{ExecutionMode, RepositoryPhase, RepositoryStatus};
use holdfast_api::restore::RestorePhase;
use holdfast_api::shared::RepositoryRef;
use holdfast_api::snapshot::{JobStatus, RunFailure, SnapshotPhase, Timing};
use holdfast_api::unsupported::{self, Unsupported};
use holdfast_api::{
    BackupStore, ClusterRepository, DeletedSnapshot, Maintenance, Repository, RepositoryReplication,
    RepositorySpec, Restore, Snapshot, SnapshotPolicy, SnapshotSchedule, decode,
};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::api::{ApiResource, DynamicObject, ObjectMeta};
use kube::core::DynamicResourceScope;
use kube::{Resource, ResourceExt as _};
use serde::{Deserialize, Serialize};

use crate::client::connect::Connection;
use crate::client::kinds::Kind;
use crate::client::object_name::ObjectName;

/// One of Holdfast's objects.
#[derive(Debug, Clone, Serialize)]
#[serde(transparent)]
pub struct AnyObject {
    #[serde(skip)]
    pub kind: &'static Kind,
    /// The fields that are set, but that the operator ignores.
    #[serde(skip)]
    pub ignored: Vec<&'static Unsupported>,
    content: Content,
}

/// The Rust type of one of Holdfast's kinds.
pub trait Typed: Clone {
    /// The object, if it has this kind and was decoded.
    fn of(object: &AnyObject) -> Option<&Self>;
}

/// Defines [`Content`] with a variant for each type, and the functions that treat all types alike.
macro_rules! content {
    ($($kind:ident),+ $(,)?) => {
        #[derive(Debug, Clone, Serialize)]
        #[serde(untagged)]
        enum Content {
            $($kind(Box<$kind>),)+
            Undecodable(Box<Undecodable>),
        }

        impl Content {
            fn decode(kind: &Kind, object: &DynamicObject) -> Result<Self, String> {
                $(if kind.is::<$kind>() {
                    return decode::from_value(&serde_json::json!(object)).map(Self::$kind);
                })+
                Err("the plugin has no type for this kind".to_owned())
            }

            fn metadata(&self) -> &ObjectMeta {
                match self {
                    $(Self::$kind(object) => &object.metadata,)+
                    Self::Undecodable(object) => &object.metadata,
                }
            }

            fn metadata_mut(&mut self) -> &mut ObjectMeta {
                match self {
                    $(Self::$kind(object) => &mut object.metadata,)+
                    Self::Undecodable(object) => &mut object.metadata,
                }
            }
        }

        $(impl Typed for $kind {
            fn of(object: &AnyObject) -> Option<&Self> {
                if let Content::$kind(typed) = &object.content { Some(typed) } else { None }
            }
        })+

        $(impl TryFrom<$kind> for AnyObject {
            type Error = anyhow::Error;

            fn try_from(object: $kind) -> anyhow::Result<Self> {
                let kind = Kind::named(&$kind::kind(&()))?;
                Ok(Self { kind, ignored: Vec::new(), content: Content::$kind(Box::new(object)) })
            }
        })+
    };
}

content!(
    BackupStore,
    ClusterRepository,
    DeletedSnapshot,
    Maintenance,
    Repository,
    RepositoryReplication,
    Restore,
    Snapshot,
    SnapshotPolicy,
    SnapshotSchedule,
);

/// What can be read of an object that does not match its type.
#[derive(Debug, Clone, Serialize)]
struct Undecodable {
    metadata: ObjectMeta,
    status: Option<CommonStatus>,
    error: String,
}

/// The part of the status that follows the Kubernetes API conventions.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct CommonStatus {
    #[serde(default)]
    conditions: Vec<Condition>,
}

impl AnyObject {
    /// Gets the object `KIND/NAME`. A name alone means a SnapshotPolicy.
    pub async fn named(connection: &Connection, argument: &str) -> anyhow::Result<Self> {
        let (kind, name) = argument.split_once('/').unwrap_or(("policy", argument));
        Self::read(connection, Kind::named(kind)?, name).await
    }

    /// Gets an object. Fails if it does not exist.
    pub async fn read(connection: &Connection, kind: &'static Kind, name: &str) -> anyhow::Result<Self> {
        Ok(Self::decode(kind, kind.stored(connection, name).await?))
    }

    /// Decodes an object of `kind`. If that fails, [`Self::decoding_error`] says why.
    pub fn decode(kind: &'static Kind, object: DynamicObject) -> Self {
        let is_set = |field: &&Unsupported| {
            !field
                .path()
                .split('.')
                .fold(&object.data, |node, name| &node[name])
                .is_null()
        };
        let ignored = unsupported::ignored(&kind.name).iter().filter(is_set).collect();
        let content = Content::decode(kind, &object).unwrap_or_else(|error| {
            let status = object.data.get("status").filter(|status| !status.is_null());
            Content::Undecodable(Box::new(Undecodable {
                status: status.map(|status| CommonStatus::deserialize(status).unwrap_or_default()),
                metadata: object.metadata,
                error,
            }))
        });
        Self {
            kind,
            ignored,
            content,
        }
    }

    /// The object, if it is a `K` and was decoded.
    pub fn get<K: Typed>(&self) -> Option<&K> {
        K::of(self)
    }

    /// Why the object does not match its type. The operator skips such an object, so its conditions may be stale.
    pub fn decoding_error(&self) -> Option<&str> {
        let Content::Undecodable(object) = &self.content else {
            return None;
        };
        Some(&object.error)
    }

    /// The object's kind, namespace and name.
    pub fn object_name(&self) -> ObjectName {
        let namespace = self.meta().namespace.as_deref();
        ObjectName::with_kind(
            &self.kind.name,
            &self.kind.resource.group,
            namespace,
            &self.name_any(),
        )
    }

    /// The conditions in the status.
    pub fn conditions(&self) -> &[Condition] {
        self.status_conditions().unwrap_or_default()
    }

    /// Whether the operator should have written a status, and has not.
    pub fn lacks_status(&self) -> bool {
        // An entry of the recycle bin has no status until it is held or expires.
        self.status_conditions().is_none() && !self.kind.is::<DeletedSnapshot>()
    }

    fn status_conditions(&self) -> Option<&[Condition]> {
        Some(match &self.content {
            Content::BackupStore(object) => &object.status.as_ref()?.conditions,
            Content::ClusterRepository(object) => &object.status.as_ref()?.conditions,
            Content::DeletedSnapshot(_) => return None,
            Content::Maintenance(object) => &object.status.as_ref()?.conditions,
            Content::Repository(object) => &object.status.as_ref()?.conditions,
            Content::RepositoryReplication(object) => &object.status.as_ref()?.conditions,
            Content::Restore(object) => &object.status.as_ref()?.conditions,
            Content::Snapshot(object) => &object.status.as_ref()?.conditions,
            Content::SnapshotPolicy(object) => &object.status.as_ref()?.conditions,
            Content::SnapshotSchedule(object) => &object.status.as_ref()?.conditions,
            Content::Undecodable(object) => &object.status.as_ref()?.conditions,
        })
    }

    /// Whether the object's own spec suspends it.
    pub fn is_suspended(&self) -> bool {
        match &self.content {
            Content::BackupStore(object) => object.spec.suspend,
            Content::ClusterRepository(object) => object.spec.repository.suspend,
            Content::Repository(object) => object.spec.suspend,
            Content::RepositoryReplication(object) => object.spec.suspend,
            Content::SnapshotPolicy(object) => object.spec.suspend,
            Content::SnapshotSchedule(object) => object.spec.schedule.suspend,
            Content::DeletedSnapshot(_)
            | Content::Maintenance(_)
            | Content::Restore(_)
            | Content::Snapshot(_)
            | Content::Undecodable(_) => false,
        }
    }

    /// Whether the object's phase is `Failed`.
    pub fn has_failed(&self) -> bool {
        let replication = self.get::<RepositoryReplication>();
        self.snapshot_phase() == Some(SnapshotPhase::Failed)
            || self.restore_phase() == Some(RestorePhase::Failed)
            || self.repository_status().and_then(|status| status.phase) == Some(RepositoryPhase::Failed)
            || replication.and_then(|object| object.status.as_ref()?.phase.as_deref()) == Some("Failed")
    }

    /// The phase of a Snapshot.
    pub fn snapshot_phase(&self) -> Option<SnapshotPhase> {
        self.get::<Snapshot>()?.status.as_ref()?.phase
    }

    /// The phase of a Restore.
    pub fn restore_phase(&self) -> Option<RestorePhase> {
        self.get::<Restore>()?.status.as_ref()?.phase
    }

    /// The start of a backup or restore, or else the creation of the object.
    pub fn started(&self) -> Option<Timestamp> {
        let recorded = self.timing().and_then(|timing| timing.start_time);
        recorded.or(self.creation_timestamp().map(|time| time.0))
    }

    fn timing(&self) -> Option<&Timing> {
        match self.get::<Snapshot>() {
            Some(snapshot) => snapshot.status.as_ref()?.timing.as_ref(),
            None => self.get::<Restore>()?.status.as_ref()?.timing.as_ref(),
        }
    }

    /// The Job of a backup or restore.
    pub fn job(&self) -> Option<&JobStatus> {
        match self.get::<Snapshot>() {
            Some(snapshot) => snapshot.status.as_ref()?.job.as_ref(),
            None => self.get::<Restore>()?.status.as_ref()?.job.as_ref(),
        }
    }

    /// Why the Job of a backup or restore failed, also while it is being retried.
    pub fn failure(&self) -> Option<&RunFailure> {
        if let Some(snapshot) = self.get::<Snapshot>() {
            return snapshot.status.as_ref()?.reported_failure();
        }

        let status = self.get::<Restore>()?.status.as_ref()?;
        status.failure.as_ref().or(status.retried_failure.as_ref())
    }

    /// The name of the SnapshotPolicy that a Snapshot or a SnapshotSchedule belongs to.
    pub fn policy_name(&self) -> Option<&str> {
        let reference = match self.get::<Snapshot>() {
            Some(snapshot) => snapshot.spec.policy_ref.as_ref(),
            None => self.get::<SnapshotSchedule>()?.spec.policy_ref.as_ref(),
        };
        Some(&reference?.name)
    }

    /// The one repository that the object's status or else its spec names.
    pub fn repository_ref(&self) -> Option<&RepositoryRef> {
        match &self.content {
            Content::DeletedSnapshot(object) => Some(object.repository()),
            Content::Maintenance(object) => Some(&object.spec.repository),
            Content::RepositoryReplication(object) => Some(&object.spec.source_ref),
            Content::Restore(object) => {
                let resolved = object
                    .status
                    .as_ref()
                    .and_then(|status| status.resolved.as_ref()?.repository.as_ref());
                resolved.or(object.spec.repository.as_ref())
            }
            Content::Snapshot(object) => {
                let resolved = object
                    .status
                    .as_ref()
                    .and_then(|status| status.resolved.as_ref()?.repository.as_ref());
                resolved.or(object.spec.repository.as_ref())
            }
            Content::SnapshotPolicy(object) => object.spec.repository.as_ref(),
            Content::BackupStore(_)
            | Content::ClusterRepository(_)
            | Content::Repository(_)
            | Content::SnapshotSchedule(_)
            | Content::Undecodable(_) => None,
        }
    }

    /// Whether the object is a Repository or a ClusterRepository.
    pub fn is_repository(&self) -> bool {
        self.kind.is::<Repository>() || self.kind.is::<ClusterRepository>()
    }

    /// The spec of a Repository, or the same fields of a ClusterRepository.
    pub fn repository_spec(&self) -> Option<&RepositorySpec> {
        let namespaced = self.get::<Repository>().map(|object| &object.spec);
        namespaced.or_else(|| Some(&self.get::<ClusterRepository>()?.spec.repository))
    }

    /// The status of a Repository or ClusterRepository.
    pub fn repository_status(&self) -> Option<&RepositoryStatus> {
        match self.get::<Repository>() {
            Some(repository) => repository.status.as_ref(),
            None => self.get::<ClusterRepository>()?.status.as_ref(),
        }
    }

    /// Whether the object is a repository that has connected at least once.
    pub fn has_connected(&self) -> bool {
        self.repository_status()
            .is_some_and(|status| status.unique_id.is_some())
    }

    /// Whether the object is a ClusterRepository whose Secrets may be copied to the namespaces that use it.
    pub fn allows_projection(&self) -> bool {
        let grant = self
            .get::<ClusterRepository>()
            .and_then(|object| object.spec.credential_projection.as_ref());
        grant.is_some_and(|grant| grant.allowed)
    }

    /// Whether the object is a ClusterRepository whose Jobs run in the operator's namespace.
    pub fn has_central_movers(&self) -> bool {
        let mode = self
            .get::<ClusterRepository>()
            .and_then(|object| object.spec.execution.as_ref()?.mode);
        mode == Some(ExecutionMode::Central)
    }
}

/// As for [`DynamicObject`], the kind is a value and not part of the type.
impl Resource for AnyObject {
    type DynamicType = ApiResource;
    type Scope = DynamicResourceScope;

    fn kind(resource: &ApiResource) -> Cow<'_, str> {
        DynamicObject::kind(resource)
    }

    fn group(resource: &ApiResource) -> Cow<'_, str> {
        DynamicObject::group(resource)
    }

    fn version(resource: &ApiResource) -> Cow<'_, str> {
        DynamicObject::version(resource)
    }

    fn plural(resource: &ApiResource) -> Cow<'_, str> {
        DynamicObject::plural(resource)
    }

    fn meta(&self) -> &ObjectMeta {
        self.content.metadata()
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        self.content.metadata_mut()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::kinds::KINDS;
    use serde_json::{Value, json};

    impl AnyObject {
        /// Changes the object's JSON, and decodes it again.
        pub fn edit(&mut self, change: impl FnOnce(&mut Value)) {
            let mut object = json!(self);
            change(&mut object);
            *self = Self::decode(self.kind, serde_json::from_value(object).unwrap());
        }
    }

    #[test]
    fn every_kind_has_a_type() {
        for kind in KINDS.iter() {
            let object = AnyObject::decode(kind, DynamicObject::new("x", &kind.resource).data(json!({})));
            assert_eq!(
                object.decoding_error(),
                Some("missing field `spec`"),
                "{}",
                kind.name
            );
        }
    }
}
