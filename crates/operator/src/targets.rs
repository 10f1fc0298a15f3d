//! Splits a SnapshotPolicy into backup targets: one for each combination of a source PVC and a repository.
//!
//! Each target has its own Snapshots, identity, retention and verification, so a failing target does not stop the
//! others. A `pvcSelector` contributes one source for each PVC that it matches (`docs/design/backups.md#targets`).
//!
//! A selector stays within its namespace, because the policy's author may have no access to others. A policy with too
//! many targets runs no backups, because backing up only some would report a false success.

use crate::cache::keys::{self, ObjectKey, RepositoryKey};
use crate::cache::retention;
use crate::cache::views::SnapshotView;
use crate::cache::{Cache, SelectedPvc, Term};
use holdfast_api::policy::PolicySource;
use holdfast_api::shared::{LocalRef, RepositoryKind, RepositoryRef};
use holdfast_api::{SnapshotPolicy, SnapshotSchedule, validate};
use holdfast_core::reasons::Reason;
use holdfast_core::schedule::{selected_name, snapshot_name, target_name};
use jiff::Timestamp;
use std::sync::Arc;

/// The most targets that selectors may give a policy. The CRD has the same limit for named PVCs.
const MAX_TARGETS: usize = 100;

/// One source in one repository.
#[derive(Debug, Clone)]
pub struct Target {
    /// The whole policy.
    pub policy: Arc<SnapshotPolicy>,
    source_index: usize,
    repository_index: usize,
    /// `spec.pvc` of the target's Snapshots. Set only if the policy can have several PVCs.
    pub pvc: Option<LocalRef>,
    /// `spec.repository` of the target's Snapshots. Set only if the policy has `spec.repositories`.
    pub repository: Option<RepositoryRef>,
}

/// Returns the targets, grouped by repository: named PVCs in the order of the spec, then selected ones by name. Empty
/// if there is a [`selection_problem`].
#[must_use]
pub fn of(cache: &Cache, policy: &Arc<SnapshotPolicy>) -> Vec<Target> {
    sources(cache, policy).map_or_else(|_| Vec::new(), |sources| combine(policy, &sources))
}

/// The targets that are backed up and verified: those of [`of`] whose PVC is not retired.
#[must_use]
pub fn active(cache: &Cache, policy: &Arc<SnapshotPolicy>) -> Vec<Target> {
    let mut targets = of(cache, policy);
    targets.retain(|target| !target.is_retired(cache));
    targets
}

/// The reason and message if the policy's selectors leave it without targets.
#[must_use]
pub fn selection_problem(cache: &Cache, policy: &SnapshotPolicy) -> Option<(Reason, String)> {
    sources(cache, policy).err()
}

/// The targets that a PVC has or would have if a selector matched it. Its history outlives the match.
#[must_use]
pub fn of_pvc(policy: &Arc<SnapshotPolicy>, pvc: &str) -> Vec<Target> {
    let index = policy.spec.source_index_of(pvc);
    let source = index.map(|index| Source {
        index,
        pvc: Some(pvc.to_owned()),
    });
    combine(policy, source.as_slice())
}

/// One target without a PVC for each repository, so that retention continues while nothing is selected.
pub(crate) fn placeholders(policy: &Arc<SnapshotPolicy>) -> Vec<Target> {
    let index = policy
        .spec
        .sources
        .iter()
        .position(|source| source.pvc_selector.is_some());
    combine(policy, index.map(|index| Source { index, pvc: None }).as_slice())
}

/// Whether the policy names the PVC, selects it, or has Snapshots of it.
#[must_use]
pub fn knows_pvc(cache: &Cache, policy: &SnapshotPolicy, pvc: &str) -> bool {
    is_named(policy, pvc)
        || cache.is_selected(policy, pvc)
        || (policy.spec.has_selector() && has_snapshots_of(cache, policy, pvc))
}

fn has_snapshots_of(cache: &Cache, policy: &SnapshotPolicy, pvc: &str) -> bool {
    let snapshots = cache.snapshots_of_policy(&ObjectKey::of(policy));
    snapshots.iter().any(|view| view.recorded_pvc() == Some(pvc))
}

fn is_named(policy: &SnapshotPolicy, pvc: &str) -> bool {
    let mut named = policy
        .spec
        .sources
        .iter()
        .filter_map(|source| source.pvc.as_ref());
    named.any(|source| source.name == pvc)
}

/// A PVC that a policy names or selects.
struct Source {
    /// The index into `spec.sources`.
    index: usize,
    /// `None` for a placeholder or an invalid source.
    pvc: Option<String>,
}

fn sources(cache: &Cache, policy: &SnapshotPolicy) -> Result<Vec<Source>, (Reason, String)> {
    let spec = &policy.spec;
    let key = ObjectKey::of(policy);
    let named = spec
        .sources
        .iter()
        .enumerate()
        .filter(|(_, source)| source.pvc_selector.is_none());
    let mut all: Vec<Source> = named
        .map(|(index, source)| Source {
            index,
            pvc: source.pvc.as_ref().map(|pvc| pvc.name.clone()),
        })
        .collect();
    if !spec.has_selector() {
        return Ok(all);
    }
    if let Some(violation) = validate::selected_namespaces(spec, &key.namespace) {
        return Err((Reason::InvalidSpec, violation.0));
    }

    let repositories: Vec<_> = keys::repositories(policy)
        .filter_map(|key| cache.repository(&key))
        .collect();
    let limit = MAX_TARGETS / spec.repositories.len().max(1);
    // Ask for more PVCs than the limit, because the loop skips named PVCs and repository volumes and must still notice
    // when too many remain.
    let selected = cache.selected_pvcs(policy, limit + all.len() + repositories.len() + 1);
    for SelectedPvc {
        name: pvc,
        source_index: index,
    } in selected
    {
        let stores_repository = repositories
            .iter()
            .any(|view| view.storage().pvc_name() == Some(pvc.as_str()));
        if is_named(policy, &pvc) || stores_repository {
            continue;
        }

        all.push(Source {
            index,
            pvc: Some(pvc),
        });
        if all.len() > limit {
            let message = format!(
                "No backups run, because spec.sources matches more than {limit} PVCs. Narrow pvcSelector, and \
                 use several policies."
            );
            return Err((Reason::FanoutTooLarge, message));
        }
    }

    if all.is_empty() {
        let message =
            "spec.sources[].pvcSelector matches no PVC. Create or label a PVC, or correct the selector.";
        return Err((Reason::SourcePvcMissing, message.to_owned()));
    }
    Ok(all)
}

fn combine(policy: &Arc<SnapshotPolicy>, sources: &[Source]) -> Vec<Target> {
    let spec = &policy.spec;
    let mut targets = Vec::new();
    let has_several = spec.has_several_sources();
    for repository_index in 0..spec.repositories.len().max(1) {
        for Source { index, pvc } in sources {
            targets.push(Target {
                policy: Arc::clone(policy),
                source_index: *index,
                repository_index,
                pvc: match pvc {
                    Some(name) if has_several => Some(LocalRef { name: name.clone() }),
                    _ => None,
                },
                repository: spec.repositories.get(repository_index).cloned(),
            });
        }
    }
    targets
}

/// The targets that match a Snapshot's `spec.pvc` and `spec.repository`. An unset field matches every target.
/// A retired PVC is included only if no other matches, so that the Snapshot can report it.
#[must_use]
pub fn requested(cache: &Cache, policy: &Arc<SnapshotPolicy>, view: &SnapshotView) -> Vec<Target> {
    let mut targets = of(cache, policy);
    targets.retain(|target| target.is_requested_by(view));
    if !targets.iter().all(|target| target.is_retired(cache)) {
        targets.retain(|target| !target.is_retired(cache));
    }
    targets
}

impl Target {
    /// A copy of the policy with only this source and repository. Do not keep a copy for every target: a tenant can
    /// make a policy larger than a megabyte. Validate the original instead of the copy.
    #[must_use]
    pub fn reduced(&self) -> Arc<SnapshotPolicy> {
        if self.is_whole_policy() && self.policy.spec.sources.len() == 1 {
            return Arc::clone(&self.policy);
        }

        let mut copy = SnapshotPolicy::clone(&self.policy);
        copy.spec.sources = vec![match &self.pvc {
            Some(pvc) => self.source().for_pvc(self.namespace(), &pvc.name),
            None => self.source().clone(),
        }];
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

    /// The source path that the target's backups record; `None` without a PVC.
    #[must_use]
    pub fn path(&self) -> Option<String> {
        match &self.pvc {
            Some(pvc) => self.source().for_pvc(self.namespace(), &pvc.name).path(),
            None => self.source().path(),
        }
    }

    fn source(&self) -> &PolicySource {
        &self.policy.spec.sources[self.source_index]
    }

    fn namespace(&self) -> &str {
        self.policy.metadata.namespace.as_deref().unwrap_or_default()
    }

    /// Whether the PVC is missing and its loss is accepted. The status lags behind a PVC that has come back.
    #[must_use]
    pub fn is_retired(&self, cache: &Cache) -> bool {
        self.policy.is_retired(self.pvc_name())
            && !cache.has_pvc(&ObjectKey::new(self.namespace(), self.pvc_name()))
    }

    /// Whether a `pvcSelector` contributed the PVC.
    #[must_use]
    pub fn is_selected(&self) -> bool {
        self.pvc.is_some() && self.source().pvc_selector.is_some()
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
        self.pvc
            .as_ref()
            .or(self.source().pvc.as_ref())
            .map_or("", |pvc| &pvc.name)
    }

    /// The repository; `None` if the policy is invalid.
    #[must_use]
    pub fn repository_key(&self) -> Option<RepositoryKey> {
        keys::resolve(self.reference()?, self.namespace())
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
        let pvc = view.spec.pvc.as_ref();
        let repository = view.spec.repository.as_deref();

        pvc.is_none_or(|pvc| pvc.name == self.pvc_name())
            && repository.is_none_or(|named| keys::resolve(named, namespace) == self.repository_key())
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

    /// Whether the target has a backup in its current repository, other than a safety backup.
    #[must_use]
    pub fn has_backup(&self, cache: &Cache) -> bool {
        let policy = ObjectKey::of(&*self.policy);
        let term = match &self.pvc {
            Some(pvc) => Term::Pvc(self.namespace(), &pvc.name),
            None => Term::Policy(policy.clone()),
        };
        let mut backups = cache
            .iter_snapshots([term].into())
            .filter(|view| view.policy().as_ref() == Some(&policy))
            .filter(|view| retention::counts(view) && self.covers(view) && !view.is_safety_backup())
            .peekable();

        // The data can outlast its Snapshots, as after the deletion of a schedule.
        if backups.peek().is_none() && self.is_whole_policy() {
            let status = self.policy.status.as_ref();
            return status.is_some_and(|status| status.last_successful_snapshot.is_some());
        }

        let repository = self.repository_key().and_then(|key| cache.repository(&key));
        let current = repository.as_ref().and_then(|view| view.unique_id());
        backups.any(|view| {
            let ids = view.recorded_unique_id().zip(current);
            ids.is_none_or(|(recorded, current)| recorded == current)
        })
    }
}

/// The policy's name, followed by the PVC and repository if the policy has several.
impl std::fmt::Display for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.policy.metadata.name.as_deref().unwrap_or_default())?;
        if !self.is_whole_policy()
            && let Some(repository) = self.repository_key()
        {
            write!(f, " (PVC {}, {repository})", self.pvc_name())?;
        }
        Ok(())
    }
}

/// The name of the Snapshot scheduled for `slot`. Includes the policy name if the schedule uses a selector.
#[must_use]
pub fn child_name(schedule: &SnapshotSchedule, policy: &str, slot: Timestamp) -> String {
    let name = schedule.metadata.name.as_deref().unwrap_or_default();
    match schedule.spec.policy_selector {
        None => snapshot_name(name, slot),
        Some(_) => selected_name(name, policy, slot),
    }
}

/// Like [`child_name`], but also distinguishes the sources and repositories of a policy.
#[must_use]
pub fn scheduled_name(schedule: &SnapshotSchedule, target: &Target, slot: Timestamp) -> String {
    let policy = target.policy.metadata.name.as_deref().unwrap_or_default();
    if target.is_whole_policy() {
        return child_name(schedule, policy, slot);
    }

    let name = schedule.metadata.name.as_deref().unwrap_or_default();
    let id = format!("{name}/{policy}/{}", target.id());
    target_name(&format!("{name}{}", target.name_suffix()), &id, slot)
}
