//! References to the objects that Kubernetes events are about.

use crate::{
    DeletedSnapshot, Maintenance, RepositoryReplication, Restore, Snapshot, SnapshotPolicy, SnapshotSchedule,
};
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use std::sync::Arc;

/// An object that events can be published on.
pub trait Subject {
    /// The event's `regarding` field.
    fn reference(&self) -> ObjectReference;
}

impl Subject for ObjectReference {
    fn reference(&self) -> ObjectReference {
        self.clone()
    }
}

impl<T: Subject> Subject for Arc<T> {
    fn reference(&self) -> ObjectReference {
        T::reference(self)
    }
}

macro_rules! subjects {
    ($($kind:ident),+) => {$(
        impl Subject for $kind {
            fn reference(&self) -> ObjectReference {
                reference(stringify!($kind), &self.metadata)
            }
        }
    )+};
}
subjects!(
    DeletedSnapshot,
    Maintenance,
    RepositoryReplication,
    Restore,
    Snapshot,
    SnapshotPolicy,
    SnapshotSchedule
);

/// Returns a reference to an object in Holdfast's API group.
#[must_use]
pub fn reference(kind: &str, metadata: &ObjectMeta) -> ObjectReference {
    ObjectReference {
        api_version: Some(crate::names::API_VERSION.to_owned()),
        kind: Some(kind.to_owned()),
        name: metadata.name.clone(),
        namespace: metadata.namespace.clone(),
        uid: metadata.uid.clone(),
        resource_version: metadata.resource_version.clone(),
        field_path: None,
    }
}
