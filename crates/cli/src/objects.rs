//! Gets and lists namespaced Kubernetes objects, with kubectl's `-A` and `-l` flags.

use std::fmt::Debug;

use anyhow::{Context as _, Result};
use kube::Resource;
use kube::api::ListParams;
use kube::core::NamespaceResourceScope;
use serde::de::DeserializeOwned;

use crate::connect::{Connection, RequestInfo, list_matching, scoped};

/// A namespaced kind with a Rust type.
pub trait Object:
    Resource<Scope = NamespaceResourceScope, DynamicType = ()> + Clone + Debug + DeserializeOwned
{
}

impl<K> Object for K where
    K: Resource<Scope = NamespaceResourceScope, DynamicType = ()> + Clone + Debug + DeserializeOwned
{
}

/// Flags that select objects.
#[derive(Debug, clap::Args)]
pub struct Scope {
    /// Include all namespaces.
    #[arg(short = 'A', long)]
    pub all_namespaces: bool,
    /// Label selector, such as app=shop.
    #[arg(short = 'l', long)]
    pub selector: Option<String>,
}

impl Scope {
    /// The selected namespace; `None` for all.
    pub fn namespace<'a>(&self, connection: &'a Connection) -> Option<&'a str> {
        (!self.all_namespaces).then_some(connection.namespace.as_str())
    }

    /// The selection as the end of a sentence, such as "in namespace shop".
    pub fn describe(&self, connection: &Connection) -> String {
        let labels: String = self
            .selector
            .as_ref()
            .map(|s| format!("with labels {s} "))
            .unwrap_or_default();
        match self.namespace(connection) {
            Some(namespace) => format!("{labels}in namespace {namespace}"),
            None => format!("{labels}in any namespace"),
        }
    }

    /// Like [`Self::describe`], for an empty result. Suggests `-A`, because the namespace may be wrong.
    pub fn describe_empty(&self, connection: &Connection) -> String {
        let hint = if self.all_namespaces {
            ""
        } else {
            " (use -A for all namespaces)"
        };
        format!("{}{hint}", self.describe(connection))
    }

    /// Lists the selected objects.
    pub async fn list<K: Object>(&self, connection: &Connection) -> Result<Vec<K>> {
        list(connection, self.namespace(connection), self.selector.as_deref()).await
    }
}

/// Lists the objects that match a label selector, in one namespace or (`None`) in all.
pub async fn list<K: Object>(
    connection: &Connection,
    namespace: Option<&str>,
    labels: Option<&str>,
) -> Result<Vec<K>> {
    let params = ListParams::default().labels(labels.unwrap_or_default());
    list_matching(&scoped::<K>(connection, namespace), params)
        .await
        .map_err(|error| failed("list", &K::plural(&()), namespace, error))
}

/// Gets an object in the selected namespace, if it exists.
pub async fn find<K: Object>(connection: &Connection, name: &str) -> Result<Option<K>> {
    let namespace = Some(connection.namespace.as_str());
    scoped::<K>(connection, namespace)
        .get_opt(name)
        .await
        .map_err(|error| failed("get", &K::plural(&()), namespace, error))
}

/// Like [`find`], but a missing object is an error.
pub async fn get<K: Object>(connection: &Connection, name: &str) -> Result<K> {
    find(connection, name).await?.with_context(|| {
        format!(
            "there is no {} {name} in namespace {}: list them with `kubectl get {} -A`",
            K::kind(&()),
            connection.namespace,
            format!("{}.{}", K::plural(&()), K::group(&())).trim_end_matches('.')
        )
    })
}

/// Converts the error of an API request into a message with a suggested fix.
pub fn failed(verb: &str, plural: &str, namespace: Option<&str>, error: kube::Error) -> anyhow::Error {
    RequestInfo {
        verb,
        plural,
        name: None,
        namespace,
    }
    .failed(error)
}
