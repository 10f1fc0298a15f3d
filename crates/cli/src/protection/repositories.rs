//! Builds the patches that give a SnapshotPolicy another repository.

use holdfast_api::SnapshotPolicySpec;
use holdfast_api::shared::{RepositoryKind, RepositoryRef};

use crate::client::patch::MergePatch;

/// The patch that backs up to `repository` in addition to the others. `None` for a policy with hooks, which can have only one.
pub fn add(spec: &SnapshotPolicySpec, repository: &RepositoryRef) -> Option<MergePatch> {
    if spec.hooks.is_some() {
        return None;
    }

    let all = spec.repository_refs().chain([repository]).cloned().collect();
    Some(MergePatch::of_spec(spec, |spec| {
        spec.repository = None;
        spec.repositories = all;
    }))
}

/// The patch that backs up only to `repository`. The earlier backups stay where they are.
pub fn move_to(spec: &SnapshotPolicySpec, repository: &RepositoryRef) -> MergePatch {
    MergePatch::of_spec(spec, |spec| {
        spec.repository = Some(repository.clone());
        spec.repositories.clear();
        if repository.kind != RepositoryKind::ClusterRepository {
            spec.credential_projection = None;
        }
    })
}
