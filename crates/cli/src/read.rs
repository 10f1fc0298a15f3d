//! Loads the objects needed to preview deletions, within the user's RBAC permissions.
//!
//! Each list is tried cluster-wide, then in the selected namespace. Forbidden objects are treated as unknown,
//! never as absent, and a note names the missing permission. Listing Snapshots in the selected namespace is
//! required.

use std::collections::BTreeSet;

use anyhow::Result;
use holdfast_api::{ClusterRepository, Repository, Snapshot, SnapshotPolicy, SnapshotSchedule, names};
use holdfast_cache::keys::{ObjectKey, resolve};
use holdfast_cache::views::{JobView, RepositoryView};
use holdfast_core::deletion::RepositoryKey;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Namespace;
use kube::api::{ListParams, PartialObjectMeta};
use kube::core::NamespaceResourceScope;
use kube::{Api, Resource};
use serde::de::DeserializeOwned;

use crate::cluster::{Cluster, view_of};
use crate::connect::{Connection, RequestInfo, list, list_matching, scoped};

/// Name of the operator's Deployment as the chart installs it.
pub const DEPLOYMENT: &str = "holdfast-operator";

/// Reads all namespaces, falling back to `namespace` if that is forbidden.
pub async fn cluster(connection: &Connection, namespace: &str, operator_namespace: &str) -> Result<Cluster> {
    let mut read = Reader {
        connection,
        namespace,
        state: Cluster {
            operator_namespace: operator_namespace.to_owned(),
            ..Cluster::default()
        },
    };
    let snapshots = read.list_visible::<Snapshot>("snapshots").await?;
    read.state.snapshots = snapshots.found.unwrap_or_default();
    read.state.only = (!snapshots.cluster_wide).then(|| BTreeSet::from([namespace.to_owned()]));
    if let Some(note) = snapshots.note {
        read.state.notes.push(format!(
            "Only Snapshots in namespace {namespace} are included: {note}."
        ));
    }
    read.policies_and_schedules().await?;
    read.repositories().await?;
    read.namespaces().await?;
    read.jobs().await?;
    read.operator().await?;
    Ok(read.state)
}

/// Gets a repository object of either kind, if it exists.
pub async fn repository(
    connection: &Connection,
    key: &RepositoryKey,
) -> Result<Option<RepositoryView>, kube::Error> {
    let client = connection.client.clone();
    Ok(match key {
        RepositoryKey::Repository { namespace, name } => {
            let api: Api<Repository> = Api::namespaced(client, namespace);
            api.get_opt(name).await?.map(RepositoryView::namespaced)
        }
        RepositoryKey::ClusterRepository { name } => {
            let api: Api<ClusterRepository> = Api::all(client);
            api.get_opt(name).await?.map(RepositoryView::cluster)
        }
    })
}

struct Reader<'a> {
    connection: &'a Connection,
    namespace: &'a str,
    state: Cluster,
}

/// The result of a list with fallback.
struct Listing<K> {
    /// `None` if listing is forbidden.
    found: Option<Vec<K>>,
    /// The list covers all namespaces.
    cluster_wide: bool,
    /// The permission that is missing for a complete list.
    note: Option<String>,
}

impl Reader<'_> {
    /// Lists cluster-wide, or else in the namespace. Fails if Snapshots cannot be listed at all.
    async fn list_visible<K>(&self, plural: &'static str) -> Result<Listing<K>>
    where
        K: Resource<Scope = NamespaceResourceScope> + Clone + DeserializeOwned + std::fmt::Debug,
        K::DynamicType: Default,
    {
        let request = |namespace| RequestInfo {
            verb: "list",
            plural,
            name: None,
            namespace,
        };
        let cluster_wide = match list::<K>(&scoped(self.connection, None)).await {
            Ok(found) => {
                return Ok(Listing {
                    found: Some(found),
                    cluster_wide: true,
                    note: None,
                });
            }
            Err(error) if RequestInfo::forbidden(&error) => request(None).failed(error),
            Err(error) => return Err(request(None).failed(error)),
        };
        let here = Some(self.namespace);
        match list::<K>(&scoped(self.connection, here)).await {
            Ok(found) => Ok(Listing {
                found: Some(found),
                cluster_wide: false,
                note: Some(cluster_wide.to_string()),
            }),
            Err(error) if RequestInfo::forbidden(&error) && plural != "snapshots" => Ok(Listing {
                found: None,
                cluster_wide: false,
                note: Some(request(here).failed(error).to_string()),
            }),
            Err(error) => Err(request(here).failed(error)),
        }
    }

    async fn policies_and_schedules(&mut self) -> Result<()> {
        let policies = self.list_visible::<SnapshotPolicy>("snapshotpolicies").await?;
        let schedules = self.list_visible::<SnapshotSchedule>("snapshotschedules").await?;
        for snapshot in &self.state.snapshots {
            let view = view_of(snapshot)?;
            let here = view.key().namespace;
            let unread =
                |cluster_wide: bool, found: bool| !cluster_wide && (!found || here != self.namespace);
            if let Some(policy) = view.policy()
                && unread(policies.cluster_wide, policies.found.is_some())
            {
                self.state.unread.policies.insert(policy);
            }
            if let Some((_, name)) = view.schedule_owner()
                && unread(schedules.cluster_wide, schedules.found.is_some())
            {
                let key = ObjectKey::new(&here, name);
                self.state.unread.schedules.insert(key);
            }
        }
        let missing = [
            (policies.note, policies.found.is_none(), "SnapshotPolicies"),
            (schedules.note, schedules.found.is_none(), "SnapshotSchedules"),
        ];
        for (note, unread, kind) in missing {
            if let (Some(note), true) = (note, unread) {
                self.state.notes.push(format!("Cannot read {kind}: {note}."));
            }
        }
        self.state.policies = policies.found.unwrap_or_default();
        self.state.schedules = schedules.found.unwrap_or_default();
        Ok(())
    }

    /// Lists repositories where permitted, then gets the remaining referenced ones by name.
    async fn repositories(&mut self) -> Result<()> {
        let own = self.list_visible::<Repository>("repositories").await?;
        let views = own.found.unwrap_or_default();
        self.state
            .repositories
            .extend(views.into_iter().map(RepositoryView::namespaced));
        let cluster = RequestInfo {
            verb: "list",
            plural: "clusterrepositories",
            name: None,
            namespace: None,
        };
        let api: Api<ClusterRepository> = Api::all(self.connection.client.clone());
        let all = match list(&api).await {
            Ok(found) => {
                let views = found.into_iter().map(RepositoryView::cluster);
                self.state.repositories.extend(views);
                true
            }
            Err(error) if RequestInfo::forbidden(&error) => false,
            Err(error) => return Err(cluster.failed(error)),
        };
        for key in self.referenced_repositories()? {
            let listed = match &key {
                RepositoryKey::Repository { .. } => own.cluster_wide,
                RepositoryKey::ClusterRepository { .. } => all,
            };
            if listed || self.state.repositories.iter().any(|view| view.key == key) {
                continue;
            }
            match repository(self.connection, &key).await {
                Ok(Some(view)) => self.state.repositories.push(view),
                Ok(None) => {}
                Err(error) if RequestInfo::forbidden(&error) => {
                    let cause = RequestInfo::get_repository(&key).failed(error);
                    self.state.notes.push(format!("Cannot read {key}: {cause}."));
                    self.state.unread.repositories.insert(key);
                }
                Err(error) => return Err(RequestInfo::get_repository(&key).failed(error)),
            }
        }
        Ok(())
    }

    fn referenced_repositories(&self) -> Result<BTreeSet<RepositoryKey>> {
        let mut keys = BTreeSet::new();
        for snapshot in &self.state.snapshots {
            keys.extend(view_of(snapshot)?.recorded_repository());
        }
        for policy in &self.state.policies {
            let namespace = policy.metadata.namespace.as_deref().unwrap_or_default();
            keys.extend(
                policy
                    .spec
                    .repository_refs()
                    .filter_map(|reference| resolve(reference, namespace)),
            );
        }
        Ok(keys)
    }

    async fn namespaces(&mut self) -> Result<()> {
        let api: Api<PartialObjectMeta<Namespace>> = Api::all(self.connection.client.clone());
        let terminating = |found: &PartialObjectMeta<Namespace>| found.metadata.deletion_timestamp.is_some();
        let request = RequestInfo {
            verb: "list",
            plural: "namespaces",
            name: None,
            namespace: None,
        };
        match list(&api).await {
            Ok(all) => {
                let named = all.iter().filter_map(|found| {
                    let name = found.metadata.name.clone()?;
                    Some((name, terminating(found)))
                });
                self.state.namespaces.extend(named);
                return Ok(());
            }
            Err(error) if RequestInfo::forbidden(&error) => {}
            Err(error) => return Err(request.failed(error)),
        }
        let job_namespaces = self.state.repositories.iter().filter_map(|r| r.key.namespace());
        let own = self
            .state
            .snapshots
            .iter()
            .filter_map(|s| s.metadata.namespace.as_deref());
        let wanted: BTreeSet<String> = job_namespaces
            .chain(own)
            .chain([self.namespace, self.state.operator_namespace.as_str()])
            .map(str::to_owned)
            .collect();
        for name in wanted {
            match api.get_opt(&name).await {
                Ok(Some(found)) => {
                    self.state.namespaces.insert(name, terminating(&found));
                }
                Ok(None) => {}
                // Few users can read the operator's namespace, and it exists as long as Holdfast is
                // installed.
                Err(error) if RequestInfo::forbidden(&error) && name == self.state.operator_namespace => {
                    self.state.namespaces.insert(name, false);
                    self.state.operator_namespace_assumed = true;
                }
                Err(error) if RequestInfo::forbidden(&error) => self.state.notes.push(format!(
                    "Cannot determine whether namespace {name} is terminating: you may not get \
                     namespaces {name}."
                )),
                Err(error) => return Err(request.failed(error)),
            }
        }
        Ok(())
    }

    /// Jobs are needed only for Snapshots without a snapshot ID, whose backup may be running.
    async fn jobs(&mut self) -> Result<()> {
        let unfinished = |snapshot: &Snapshot| {
            let status = snapshot.status.as_ref();
            status.is_some_and(|s| s.snapshot.is_none() && s.job.is_some())
        };
        if !self.state.snapshots.iter().any(unfinished) {
            return Ok(());
        }
        let namespace = self.state.only.as_ref().map(|_| self.namespace);
        let api: Api<JobView> = scoped(self.connection, namespace);
        let params =
            ListParams::default().labels(&format!("{}={}", names::MANAGED_BY_LABEL, names::MANAGED_BY));
        let request = RequestInfo {
            verb: "list",
            plural: "jobs",
            name: None,
            namespace,
        };
        match list_matching(&api, params).await {
            Ok(found) => self.state.jobs = found,
            Err(error) if RequestInfo::forbidden(&error) => {
                let cause = request.failed(error);
                self.state
                    .notes
                    .push(format!("Cannot determine whether a backup is running: {cause}."));
                self.state.unread.jobs = true;
            }
            Err(error) => return Err(request.failed(error)),
        }
        Ok(())
    }

    /// Reads `deletions.paused` from the operator's Deployment.
    async fn operator(&mut self) -> Result<()> {
        let api: Api<Deployment> =
            Api::namespaced(self.connection.client.clone(), &self.state.operator_namespace);
        let request = RequestInfo {
            verb: "get",
            plural: "deployments",
            name: Some(DEPLOYMENT),
            namespace: Some(&self.state.operator_namespace),
        };
        self.state.paused = match api.get_opt(DEPLOYMENT).await {
            Ok(found) => found.map(|deployment| is_paused(&deployment)),
            Err(error) if RequestInfo::forbidden(&error) => None,
            Err(error) => return Err(request.failed(error)),
        };
        if self.state.paused.is_none() {
            self.state.notes.push(format!(
                "Cannot determine whether deletions are paused (deletions.paused): Deployment \
                 {DEPLOYMENT} in namespace {} is missing or not readable.",
                self.state.operator_namespace
            ));
        }
        Ok(())
    }
}

/// Whether the operator's Deployment has the Helm value `deletions.paused`.
pub fn is_paused(deployment: &Deployment) -> bool {
    is_enabled(deployment, "HOLDFAST_DELETIONS_PAUSED")
}

/// Whether the operator's Deployment has the Helm value `quota.enforcement`.
pub fn enforces_quota(deployment: &Deployment) -> bool {
    is_enabled(deployment, "HOLDFAST_QUOTA_ENFORCEMENT")
}

fn is_enabled(deployment: &Deployment, name: &str) -> bool {
    let pod = deployment.spec.as_ref().and_then(|s| s.template.spec.as_ref());
    pod.into_iter()
        .flat_map(|pod| &pod.containers)
        .flat_map(|container| container.env.iter().flatten())
        .any(|variable| variable.name == name && variable.value.as_deref() == Some("true"))
}
