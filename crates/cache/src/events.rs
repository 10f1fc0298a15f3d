//! Lets the operator publish Kubernetes events on cached objects.

use crate::views::{RepositoryView, SnapshotView};
use holdfast_api::events::{Subject, reference};
use k8s_openapi::api::core::v1::ObjectReference;

impl Subject for SnapshotView {
    fn reference(&self) -> ObjectReference {
        match &self.spec.bin_entry {
            None => reference("Snapshot", &self.metadata),
            Some(entry) => ObjectReference {
                namespace: Some(entry.namespace.clone()),
                ..reference("DeletedSnapshot", &self.metadata)
            },
        }
    }
}

impl Subject for RepositoryView {
    fn reference(&self) -> ObjectReference {
        reference(self.key.kind(), &self.metadata)
    }
}
