//! Finds the policies that have a backup's identity, and the Snapshots that may become managed or unmanaged after a
//! watch event (`docs/design/retention.md#unmanaged-backups`).

use super::State;
use crate::health::newest_and_accepting;
use crate::history::resolved;
use crate::keys::{self, ObjectKey};
use crate::views::{RepositoryView, SnapshotView};
use crate::{Cache, Dirty, Term};
use holdfast_api::SnapshotPolicy;
use kube::ResourceExt as _;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A username and a hostname.
pub(super) type UserAndHost = (String, String);

/// The identities that a policy uses, and those that its spec requests. A request counts before the operator has resolved
/// it or a user has approved it, because the policy may then adopt that identity's backups. The operator
/// leaves out the requests that a repository refuses.
pub(super) fn identities(policy: &SnapshotPolicy) -> BTreeSet<UserAndHost> {
    let used = resolved(policy).filter_map(|resolved| resolved.identity.clone());
    let mut all: BTreeSet<_> = used.map(|used| (used.username, used.hostname)).collect();
    if all.is_empty() {
        all.insert((policy.name_any(), policy.namespace().unwrap_or_default()));
    }

    let requested = policy.spec.identity.clone().unwrap_or_default();
    for (username, hostname) in all.clone() {
        all.insert((
            requested.username.clone().unwrap_or(username),
            requested.hostname.clone().unwrap_or(hostname),
        ));
    }
    all
}

impl State {
    pub(super) fn requeue_snapshots(&self, term: &Term<'_>, dirty: &mut BTreeSet<Dirty>) {
        let snapshots = self.snapshots.candidates(term);
        dirty.extend(snapshots.map(|(key, _)| Dirty::Snapshot(key.clone())));
    }

    /// Requeues the policy's Snapshots, and those with its identity in each namespace that lists its storage.
    pub(super) fn requeue_backups_of(&self, policy: &SnapshotPolicy, dirty: &mut BTreeSet<Dirty>) {
        // Everything is reconciled once the initial lists are complete.
        if self.synced.len() < super::Kind::ALL.len() {
            return;
        }

        let key = ObjectKey::of(policy);
        let ids = keys::repositories(policy).filter_map(|key| self.repositories.get(&key)?.unique_id());
        let repositories = ids.filter_map(|id| self.by_unique_id.get(id)).flatten();
        let mut namespaces: BTreeSet<_> = repositories.filter_map(|key| key.namespace()).collect();
        namespaces.insert(&key.namespace);

        let pvcs = policy.reported_pvcs().into_iter();
        let paths: Vec<_> = pvcs
            .filter_map(|pvc| policy.spec.path_of(&key.namespace, pvc))
            .collect();
        for (username, hostname) in &identities(policy) {
            for namespace in &namespaces {
                for path in &paths {
                    self.requeue_snapshots(&Term::Source([namespace, username, hostname, path]), dirty);
                }
            }
        }
        self.requeue_snapshots(&Term::Policy(key.clone()), dirty);

        // A selector reports no missing PVC, but the backups of one keep their policy.
        if policy.spec.has_selector() {
            self.requeue_snapshots(&Term::Namespace(&key.namespace), dirty);
        }
    }

    /// Drops the result of [`Cache::newest_and_accepting`] if this old or new version of a Snapshot belongs in it.
    pub(super) fn invalidate_newest(&mut self, view: &Arc<SnapshotView>) {
        let pvc = ObjectKey::new(view.key().namespace, view.pvc().unwrap_or_default());
        let results = self.newest_by_pvc.get_mut();
        let Some(known) = results.get(&pvc) else {
            return;
        };

        let updated = newest_and_accepting(known.iter().chain([view]).cloned());
        let mut members = known.iter().chain(&updated);
        if members.any(|member| member.metadata.name == view.metadata.name) {
            results.remove(&pvc);
        }
    }

    /// Requeues the Snapshots of each PVC for which the repository has stored a new acceptance.
    pub(super) fn acceptances_changed(
        &self,
        old: Option<&RepositoryView>,
        new: Option<&RepositoryView>,
        dirty: &mut BTreeSet<Dirty>,
    ) {
        let before = old.and_then(|view| view.status.pvc_health.as_ref());
        let after = new.and_then(|view| view.status.pvc_health.as_ref());

        for (pvc, time) in after.into_iter().flat_map(|health| &health.accepted_losses) {
            if before.and_then(|health| health.accepted_losses.get(pvc)) != Some(time)
                && let Some((namespace, name)) = pvc.split_once('/')
            {
                self.requeue_snapshots(&Term::Pvc(namespace, name), dirty);
            }
        }
    }
}

impl Cache {
    /// Applies [`newest_and_accepting`] to a PVC's Snapshots. The result is kept, because each Snapshot of a retired PVC
    /// needs it.
    #[must_use]
    pub fn newest_and_accepting(&self, pvc: &ObjectKey) -> Vec<Arc<SnapshotView>> {
        let state = self.read();
        let mut results = state.newest_by_pvc.lock();
        let result = results.entry(pvc.clone()).or_insert_with(|| {
            newest_and_accepting(self.iter_snapshots([Term::Pvc(&pvc.namespace, &pvc.name)].into()))
        });
        result.clone()
    }

    /// The policies in any namespace that use or request this username and hostname in one of their repositories.
    #[must_use]
    pub fn policies_with_identity(&self, username: &str, hostname: &str) -> Vec<Arc<SnapshotPolicy>> {
        let state = self.read();
        let identity = (username.to_owned(), hostname.to_owned());
        let keys = state.policies_by_identity.get(&identity).into_iter().flatten();
        self.count_reads(keys.filter_map(|key| state.policies.get(key).cloned()).collect())
    }
}
