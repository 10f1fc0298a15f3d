//! Builds a PVC's [`PvcHistory`] from its Snapshots and DeletedSnapshots (`docs/design/history.md#terms`).

use crate::health::PvcState;
use crate::keys::{self, RepositoryKey};
use crate::views::{RepositoryView, SnapshotView};
use holdfast_api::conditions::{self, HasConditions as _};
use holdfast_api::policy::PolicyResolved;
use holdfast_api::shared::Identity;
use holdfast_api::{DeletedSnapshot, SnapshotPolicy, names};
use holdfast_core::history::{Entry, Origin, PvcHistory};
use holdfast_core::identity::pvc_of_path;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The policies and repository objects that exist, which decide whose a backup is.
#[derive(Debug, Default)]
pub struct LiveObjects {
    /// By namespace.
    policies: BTreeMap<String, Vec<Arc<SnapshotPolicy>>>,
    repositories: BTreeMap<RepositoryKey, Arc<RepositoryView>>,
}

impl LiveObjects {
    /// The objects can be of several namespaces. Without its repository, no cluster counts as named.
    #[must_use]
    pub fn new(
        policies: impl IntoIterator<Item = Arc<SnapshotPolicy>>,
        repositories: impl IntoIterator<Item = Arc<RepositoryView>>,
    ) -> Self {
        let mut live = Self::default();
        for policy in policies {
            let namespace = policy.namespace().unwrap_or_default();
            live.policies.entry(namespace).or_default().push(policy);
        }
        for repository in repositories {
            live.repositories.insert(repository.key.clone(), repository);
        }
        live
    }

    /// The policies of one namespace.
    pub fn policies(&self, namespace: &str) -> impl Iterator<Item = &SnapshotPolicy> + use<'_> {
        self.policies
            .get(namespace)
            .into_iter()
            .flatten()
            .map(Arc::as_ref)
    }

    /// Who took the backup.
    #[must_use]
    pub fn origin(&self, view: &SnapshotView) -> Origin {
        let repository = view
            .recorded_repository()
            .and_then(|key| self.repositories.get(&key));
        let suffix = view
            .identity()
            .and_then(|identity| identity.hostname.split_once('.'));
        let has_other_suffix = repository.zip(suffix).is_some_and(|(repository, (_, suffix))| {
            let defaults = repository.spec.identity_defaults.as_ref();
            // A ClusterRepository gives a namespace only the Snapshots that have this cluster's name.
            repository.key.namespace().is_some()
                && defaults.and_then(|defaults| defaults.cluster.as_deref()) != Some(suffix)
        });

        if self.writer_of(view).is_some() {
            view.origin_in_any_namespace()
        } else if has_other_suffix && view.backup_origin() == Origin::OtherCluster {
            Origin::NamedCluster
        } else {
            view.backup_origin()
        }
    }

    /// The policy that has the backup's username and hostname, and backs up its PVC. Policies can share an identity if
    /// they write to different repositories, so the one that took the backup comes first.
    fn writer_of(&self, view: &SnapshotView) -> Option<&SnapshotPolicy> {
        let identity = view.identity()?;
        let pvc = view.pvc()?;
        let recorded = view.provenance().and_then(|record| record.policy);

        self.policies(view.metadata.namespace.as_deref()?)
            .filter(|policy| has_identity(policy, identity) && policy.reported_pvcs().contains(&pvc))
            .min_by_key(|policy| policy.metadata.name != recorded)
    }

    /// See [`Entry::policy`]. Another tool's backup has its username in place of a policy.
    #[must_use]
    pub fn policy_of(&self, view: &SnapshotView) -> Option<String> {
        view.policy()
            .map(|key| key.name)
            .or_else(|| Some(self.writer_of(view)?.name_any()))
            .or_else(|| view.provenance()?.policy)
            .or_else(|| Some(view.identity()?.username.clone()))
    }

    /// The history of the PVC `name`, which is `existing` or missing. `snapshots` and `deleted` are the backups in
    /// `namespace` that have this PVC.
    #[must_use]
    pub fn history(
        &self,
        namespace: &str,
        name: &str,
        existing: Option<&PersistentVolumeClaim>,
        snapshots: &[Arc<SnapshotView>],
        deleted: &[&DeletedSnapshot],
        now: Timestamp,
    ) -> PvcHistory {
        let state = existing.map(PvcState::of);
        let listed = snapshots
            .iter()
            .filter_map(|view| self.entry(view, state.as_ref(), now));
        let binned = deleted
            .iter()
            .filter_map(|deleted| deleted_entry(deleted, state.as_ref(), now));
        let mut entries: Vec<_> = listed.chain(binned).collect();
        entries.retain(|entry| entry.backup.standing.is_in_history());
        entries.sort_by(|a, b| (a.started_at(), &a.backup.id).cmp(&(b.started_at(), &b.backup.id)));

        let mut snapshots = snapshots.to_vec();
        if entries.iter().any(|entry| entry.origin().is_in_history()) {
            entries.retain(|entry| entry.origin().is_in_history());
            snapshots.retain(|view| self.origin(view).is_in_history());
        }

        let evaluate = |pvc| super::of_pvc(pvc, &snapshots, deleted, self.policies(namespace), now);
        let data = evaluate(existing);
        let is_of_other_volume = existing.is_some() && data.last_good().is_none();
        let policies = self.policies(namespace).filter(|policy| {
            policy.metadata.deletion_timestamp.is_none() && policy.reported_pvcs().contains(&name)
        });

        PvcHistory {
            pvc: name.to_owned(),
            entries,
            policies: policies.map(|policy| policy.name_any()).collect(),
            data: if is_of_other_volume { evaluate(None) } else { data },
            is_of_other_volume,
        }
    }

    fn entry(&self, view: &SnapshotView, pvc: Option<&PvcState>, now: Timestamp) -> Option<Entry> {
        let status = view.status.as_ref()?;
        let unreachable = conditions::get(view.conditions(), conditions::UNREACHABLE);
        let mut backup = super::backup(view, pvc, now)?;
        backup.origin = self.origin(view);
        let repository = view.recorded_repository();
        let policy = self.policy_of(view).unwrap_or_default();
        let is_in_first_repository = self
            .policies(view.metadata.namespace.as_deref()?)
            .any(|live| live.name_any() == policy && keys::repositories(live).next() == repository);

        Some(Entry {
            pvc: view.pvc()?.to_owned(),
            reconnection: unreachable.map(|it| it.message.clone()).unwrap_or_default(),
            policy,
            identity: view.identity().map(user_at_host).unwrap_or_default(),
            cluster: view.other_cluster().map(str::to_owned),
            run: view
                .label(names::RUN_LABEL)
                .unwrap_or(backup.id.as_str())
                .to_owned(),
            repository: repository.map(|key| key.name().to_owned()).unwrap_or_default(),
            is_in_first_repository,
            has_omissions: status.source.iter().any(|source| source.omitted.is_some()),
            backup,
        })
    }
}

fn deleted_entry(deleted: &DeletedSnapshot, pvc: Option<&PvcState>, now: Timestamp) -> Option<Entry> {
    let binned = &deleted.spec.snapshot;

    Some(Entry {
        backup: super::deleted_backup(deleted, pvc, now),
        pvc: pvc_of_deleted(deleted)?.to_owned(),
        policy: binned
            .policy
            .as_ref()
            .unwrap_or(&binned.identity.username)
            .clone(),
        identity: user_at_host(&binned.identity),
        run: binned.run.clone().unwrap_or_else(|| binned.id.to_string()),
        repository: deleted.repository().name.clone(),
        ..Entry::default()
    })
}

fn user_at_host(identity: &Identity) -> String {
    format!("{}@{}", identity.username, identity.hostname)
}

/// Like [`SnapshotView::pvc`], for a backup in the recycle bin.
#[must_use]
pub fn pvc_of_deleted(deleted: &DeletedSnapshot) -> Option<&str> {
    let binned = &deleted.spec.snapshot;
    // Kopiur records `namespace/name`.
    let recorded = binned.pvc.as_deref().and_then(|pvc| pvc.rsplit('/').next());
    recorded
        .or_else(|| pvc_of_path(&binned.identity.source_path))
        .filter(|name| holdfast_api::reference::is_name(name))
}

/// The policy's identity in each of its repositories.
pub fn resolved(policy: &SnapshotPolicy) -> impl Iterator<Item = &PolicyResolved> {
    let statuses = policy.status.iter();
    statuses.flat_map(|status| {
        status
            .resolved
            .iter()
            .chain(&status.resolved_in_other_repositories)
    })
}

/// Whether the policy has this username and hostname in one of its repositories.
#[must_use]
pub fn has_identity(policy: &SnapshotPolicy, identity: &Identity) -> bool {
    resolved(policy)
        .filter_map(|resolved| resolved.identity.as_ref())
        .any(|used| used.username == identity.username && used.hostname == identity.hostname)
}
