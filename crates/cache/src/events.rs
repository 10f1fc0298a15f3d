//! Lets the operator publish Kubernetes events on cached objects.

use crate::views::{RepositoryView, SnapshotView};
use holdfast_api::events::{Subject, reference};
use holdfast_api::names;
use k8s_openapi::api::core::v1::ObjectReference;

impl Subject for SnapshotView {
    fn reference(&self) -> ObjectReference {
        reference(names::SNAPSHOT_KIND, &self.metadata)
    }
}

impl Subject for RepositoryView {
    fn reference(&self) -> ObjectReference {
        reference(self.key.kind(), &self.metadata)
    }
}
