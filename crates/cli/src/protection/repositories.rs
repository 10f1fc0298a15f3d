//! Builds the patches that give a SnapshotPolicy another repository.

use holdfast_api::SnapshotPolicySpec;
use holdfast_api::shared::{RepositoryKind, RepositoryRef};

use crate::client::patch::MergePatch;

/// Where a repository goes in a policy's list. Restores and safety backups use the first by default.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Position {
    First,
    Last,
}

/// The patch that backs up to `repository` in addition to the others. `None` for a policy with hooks, which can have only one.
pub fn add(spec: &SnapshotPolicySpec, repository: &RepositoryRef, position: Position) -> Option<MergePatch> {
    if spec.hooks.is_some() {
        return None;
    }

    let mut all: Vec<_> = spec.repository_refs().cloned().collect();
    all.retain(|other| other.kind != repository.kind || other.name != repository.name);
    match position {
        Position::First => all.insert(0, repository.clone()),
        Position::Last => all.push(repository.clone()),
    }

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
