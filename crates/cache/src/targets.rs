//! Splits a SnapshotPolicy into backup targets: one for each combination of a source PVC and a repository.
//!
//! Each target has its own Snapshots, identity, retention and verification, so a failing target does not stop the
//! others.

use crate::Cache;
use crate::keys::{self, ObjectKey, RepositoryKey};
use crate::retention;
use crate::views::SnapshotView;
use holdfast_api::SnapshotPolicy;
use holdfast_api::policy::PolicySource;
use holdfast_api::shared::{LocalRef, RepositoryKind, RepositoryRef};
use jiff::Timestamp;
use std::sync::Arc;

/// One source in one repository.
#[derive(Debug, Clone)]
pub struct Target {
    /// The whole policy.
    pub policy: Arc<SnapshotPolicy>,
    source_index: usize,
    repository_index: usize,
    /// `spec.pvc` of the target's Snapshots. Set only if the policy has several sources.
    pub pvc: Option<LocalRef>,
    /// `spec.repository` of the target's Snapshots. Set only if the policy has `spec.repositories`.
    pub repository: Option<RepositoryRef>,
}

/// Returns the targets in the order of the spec, grouped by repository.
#[must_use]
pub fn of(policy: &Arc<SnapshotPolicy>) -> Vec<Target> {
    let spec = &policy.spec;
    let mut targets = Vec::new();
    for repository_index in 0..spec.repositories.len().max(1) {
        for (source_index, source) in spec.sources.iter().enumerate() {
            targets.push(Target {
                policy: Arc::clone(policy),
                source_index,
                repository_index,
                pvc: source.pvc.clone().filter(|_| spec.sources.len() > 1),
                repository: spec.repositories.get(repository_index).cloned(),
            });
        }
    }
    targets
}

/// The repositories that a policy references.
pub fn repositories(policy: &SnapshotPolicy) -> impl Iterator<Item = RepositoryKey> {
    let namespace = policy.metadata.namespace.as_deref().unwrap_or_default();
    policy
        .spec
        .repository_refs()
        .filter_map(move |reference| keys::resolve(reference, namespace))
}

/// The targets that match a Snapshot's `spec.pvc` and `spec.repository`. An unset field matches every target.
#[must_use]
pub fn requested(policy: &Arc<SnapshotPolicy>, view: &SnapshotView) -> Vec<Target> {
    let mut targets = of(policy);
    targets.retain(|target| target.is_requested_by(view));
    targets
}

impl Target {
    /// A copy of the policy with only this source and repository. Do not keep a copy for every target: a tenant can
    /// make a policy larger than a megabyte. Validate the original instead of the copy.
    #[must_use]
    pub fn reduced(&self) -> Arc<SnapshotPolicy> {
        if self.is_whole_policy() {
            return Arc::clone(&self.policy);
        }
        let mut copy = SnapshotPolicy::clone(&self.policy);
        copy.spec.sources = vec![self.source().clone()];
        copy.spec.repository = self.reference().cloned();
        copy.spec.repositories.clear();
        if self
            .reference()
            .is_some_and(|r| r.kind != RepositoryKind::ClusterRepository)
        {
            copy.spec.credential_projection = None;
        }
        Arc::new(copy)
    }

    /// The entry of `spec.sources`.
    #[must_use]
    pub fn source(&self) -> &PolicySource {
        &self.policy.spec.sources[self.source_index]
    }

    fn reference(&self) -> Option<&RepositoryRef> {
        self.policy.spec.repository_refs().nth(self.repository_index)
    }

    /// Whether the policy has just one source and `spec.repository`.
    #[must_use]
    pub fn is_whole_policy(&self) -> bool {
        self.pvc.is_none() && self.repository.is_none()
    }

    /// The name of the source PVC; empty if the policy is invalid.
    #[must_use]
    pub fn pvc_name(&self) -> &str {
        self.source().pvc.as_ref().map_or("", |pvc| &pvc.name)
    }

    /// The repository; `None` if the policy is invalid.
    #[must_use]
    pub fn repository_key(&self) -> Option<RepositoryKey> {
        keys::resolve(
            self.reference()?,
            self.policy.metadata.namespace.as_deref().unwrap_or_default(),
        )
    }

    /// `<kind>/<repository>/<PVC>`, which is unique within a valid policy.
    #[must_use]
    pub fn id(&self) -> String {
        let key = self.repository_key();
        key.map(|key| format!("{}/{}/{}", key.kind(), key.name(), self.pvc_name()))
            .unwrap_or_default()
    }

    /// `-pvc-<name>-repo-<name>` for object names, without the parts that all targets share.
    #[must_use]
    pub fn name_suffix(&self) -> String {
        let pvc = self.pvc.iter().map(|pvc| format!("-pvc-{}", pvc.name));
        pvc.chain(self.repository.iter().map(|r| format!("-repo-{}", r.name)))
            .collect()
    }

    fn is_requested_by(&self, view: &SnapshotView) -> bool {
        let namespace = view.metadata.namespace.as_deref().unwrap_or_default();
        view.spec
            .pvc
            .as_ref()
            .is_none_or(|pvc| pvc.name == self.pvc_name())
            && view
                .spec
                .repository
                .as_deref()
                .is_none_or(|r| keys::resolve(r, namespace) == self.repository_key())
    }

    /// Whether a Snapshot of the policy belongs to this target: by its status once it has started, else by its spec.
    #[must_use]
    pub fn covers(&self, view: &SnapshotView) -> bool {
        if self.is_whole_policy() {
            return true;
        }
        match view.recorded_pvc() {
            Some(pvc) => pvc == self.pvc_name() && view.recorded_repository() == self.repository_key(),
            None => self.is_requested_by(view),
        }
    }

    /// The end of the target's last successful backup.
    #[must_use]
    pub fn last_success(&self, cache: &Cache) -> Option<Timestamp> {
        if self.is_whole_policy() {
            return self.policy.status.as_ref()?.last_successful_snapshot;
        }
        let snapshots = cache.snapshots_of_policy(&ObjectKey::of(&*self.policy));
        let own = snapshots
            .iter()
            .filter(|view| retention::counts(view) && self.covers(view));
        own.filter_map(|view| view.status.as_ref()?.timing.as_ref()?.end_time)
            .max()
    }
}

/// The policy's name, followed by the PVC and repository if the policy has several.
impl std::fmt::Display for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.policy.metadata.name.as_deref().unwrap_or_default())?;
        match self.repository_key().filter(|_| !self.is_whole_policy()) {
            Some(repository) => write!(f, " (PVC {}, {repository})", self.pvc_name()),
            None => Ok(()),
        }
    }
}
