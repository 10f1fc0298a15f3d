//! Fetches the ResourceQuotas, Artifacts, BackupStores and Namespaces for `kubectl holdfast quota`.
//!
//! Only permission to list ResourceQuotas is required. Any other missing permission produces a note.

use std::collections::BTreeSet;

use anyhow::Result;
use holdfast_api::Snapshot;
use holdfast_api::ledger::{Artifact, BackupStore};
use holdfast_quota_core::Ledger;
use holdfast_quota_core::admission::Quota;
use holdfast_quota_core::convert;
use holdfast_quota_core::tenancy::ancestors;
use k8s_openapi::api::core::v1::{Namespace, ResourceQuota};
use kube::Api;
use kube::core::PartialObjectMeta;

use crate::backups::quota::quota;
use crate::backups::runs;
use crate::backups::selection::Names;
use crate::client::any_object::AnyObject;
use crate::client::connect::{Connection, RequestInfo, list, scoped};

/// The cluster state that the report is built from.
#[derive(Debug, Default)]
pub struct Cluster {
    /// All ledger records; `None` if listing is forbidden.
    pub ledger: Option<Ledger>,
    /// ResourceQuotas with backup-related keys, each with its namespace.
    pub quotas: Vec<(String, Quota)>,
    /// Existing namespaces; `None` if listing is forbidden.
    pub live: Option<BTreeSet<String>>,
    /// All BackupStores; `None` if listing is forbidden.
    pub stores: Option<Vec<BackupStore>>,
    /// The names of the selected namespace's backups.
    pub backups: Names,
    /// The selected namespace's Snapshots, and the repository objects that it can use.
    pub snapshots: Vec<Snapshot>,
    pub repositories: Vec<AnyObject>,
    /// Parent tenants whose ResourceQuotas the user may not list.
    pub hidden_ancestors: Vec<String>,
    /// Messages about data that could not be read.
    pub notes: Vec<String>,
}

/// Fetches the state for one namespace, or for all if `namespace` is `None`.
pub async fn read(connection: &Connection, namespace: Option<&str>) -> Result<Cluster> {
    let mut cluster = Cluster::default();
    cluster.quotas = quotas(connection, namespace, &mut cluster.hidden_ancestors)
        .await?
        .iter()
        .filter_map(quota)
        .collect();

    // List all records, because a namespace is also charged for its deleted children.
    cluster.ledger = cluster
        .records(connection)
        .await?
        .map(|all| Ledger::of(all.iter().map(convert::record)));

    cluster.stores = cluster
        .all(connection, "backupstores", "unaccounted bytes")
        .await?;
    let live: Option<Vec<PartialObjectMeta<Namespace>>> = cluster
        .all(
            connection,
            "namespaces",
            "backups inherited from deleted namespaces",
        )
        .await?;
    cluster.live = live.map(|all| {
        all.into_iter()
            .filter_map(|object| object.metadata.name)
            .collect()
    });
    Ok(cluster)
}

/// The readable ResourceQuotas. Those of related tenants decide which limits a namespace shares.
async fn quotas(
    connection: &Connection,
    namespace: Option<&str>,
    hidden: &mut Vec<String>,
) -> Result<Vec<ResourceQuota>> {
    let request = RequestInfo {
        namespace,
        ..list_request("resourcequotas")
    };
    let tenant = match (list(&scoped(connection, None)).await, namespace) {
        (Err(error), Some(tenant)) if RequestInfo::forbidden(&error) => tenant,
        (all, _) => return all.map_err(|error| request.failed(error)),
    };

    let mut all = Vec::new();
    for name in std::iter::once(tenant).chain(ancestors(tenant)) {
        match list(&scoped::<ResourceQuota>(connection, Some(name))).await {
            Ok(quotas) => all.extend(quotas),
            Err(error) if name != tenant && RequestInfo::forbidden(&error) => hidden.push(name.to_owned()),
            Err(error) => return Err(request.failed(error)),
        }
    }
    Ok(all)
}

impl Cluster {
    /// The namespace's Snapshots, if it is the selected one.
    pub fn snapshots_in(&self, namespace: &str) -> impl Iterator<Item = &Snapshot> {
        let all = self.snapshots.iter();
        all.filter(move |snapshot| snapshot.metadata.namespace.as_deref() == Some(namespace))
    }

    /// One of the namespace's backups that wait for quota.
    pub fn waiting_backup(&self, namespace: &str) -> Option<&Snapshot> {
        self.snapshots_in(namespace)
            .find(|snapshot| runs::needs_quota(*snapshot))
    }

    async fn records(&mut self, connection: &Connection) -> Result<Option<Vec<Artifact>>> {
        match list::<Artifact>(&Api::all(connection.client.clone())).await {
            Ok(all) => Ok(Some(all)),
            Err(error) if RequestInfo::forbidden(&error) => {
                self.notes.push(
                    "showing only the totals from ResourceQuota status; details require permission to list \
                     artifacts (quota records), which the ClusterRole holdfast-accountant grants"
                        .to_owned(),
                );
                Ok(None)
            }
            Err(error) => Err(list_request("artifacts").failed(error)),
        }
    }

    /// Lists a cluster-scoped kind. Returns `None` and adds a note if that is forbidden.
    async fn all<K>(
        &mut self,
        connection: &Connection,
        plural: &'static str,
        subject: &str,
    ) -> Result<Option<Vec<K>>>
    where
        K: kube::Resource<Scope = kube::core::ClusterResourceScope>
            + Clone
            + serde::de::DeserializeOwned
            + std::fmt::Debug,
        K::DynamicType: Default,
    {
        let request = list_request(plural);
        match list::<K>(&Api::all(connection.client.clone())).await {
            Ok(all) => Ok(Some(all)),
            Err(error) if RequestInfo::forbidden(&error) => {
                // Avoid a second note about the same missing role.
                if self.ledger.is_some() {
                    self.notes
                        .push(format!("{subject} are not shown: {:#}", request.failed(error)));
                }
                Ok(None)
            }
            Err(error) => Err(request.failed(error)),
        }
    }
}

/// Describes the request that lists a resource in the whole cluster.
pub fn list_request(plural: &str) -> RequestInfo<'_> {
    RequestInfo {
        verb: "list",
        plural,
        name: None,
        namespace: None,
    }
}
