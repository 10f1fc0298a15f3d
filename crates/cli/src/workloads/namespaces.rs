//! Lists the namespaces, and tells those of the system from those of applications.

use std::collections::BTreeMap;

use anyhow::Result;
use k8s_openapi::api::core::v1::Namespace;
use kube::{Api, ResourceExt as _};

use crate::client::connect::{self, Connection};
use crate::client::objects;

/// Name prefixes that Kubernetes, OpenShift, Rancher and Cozystack reserve.
const SYSTEM_PREFIXES: [&str; 4] = ["kube-", "openshift-", "cattle-", "cozy-"];

/// Whether the namespace belongs to Kubernetes, the distribution or an add-on, judged by its name.
pub fn is_system(namespace: &str) -> bool {
    namespace == "openshift"
        || namespace.ends_with("-system")
        || SYSTEM_PREFIXES.iter().any(|prefix| namespace.starts_with(prefix))
}

/// The labels of each namespace, by its name.
pub async fn labels(connection: &Connection) -> Result<BTreeMap<String, BTreeMap<String, String>>> {
    let listed = connect::list(&Api::<Namespace>::all(connection.client.clone())).await;
    let all = listed.map_err(|error| objects::failed("list", "namespaces", None, error))?;
    Ok(all
        .iter()
        .map(|namespace| (namespace.name_any(), namespace.labels().clone()))
        .collect())
}
