//! Gets, lists, patches and deletes namespaced Kubernetes objects, with kubectl's `-A` and `-l` flags.

use std::fmt::Debug;

use anyhow::{Result, bail};
use kube::Resource;
use kube::api::{DeleteParams, ListParams, ObjectMeta};
use kube::core::{NamespaceResourceScope, request};
use serde::de::DeserializeOwned;

use crate::client::connect::{Connection, RequestInfo, list_matching, scoped};
use crate::client::patch::{MergePatch, RequestMode};

/// The most names that an error offers instead of a missing one.
const MAX_ALTERNATIVES: u32 = 8;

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
            None => format!("{labels}in the cluster"),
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
    match scoped::<K>(connection, namespace).get_opt(name).await {
        // No object has such a name, for example one with a slash.
        Err(kube::Error::BuildRequest(request::Error::Validation(_))) => Ok(None),
        found => found.map_err(|error| failed("get", &K::plural(&()), namespace, error)),
    }
}

/// Like [`find`], but a missing object is an error.
pub async fn get<K: Object>(connection: &Connection, name: &str) -> Result<K> {
    match find(connection, name).await? {
        Some(object) => Ok(object),
        None => bail!(
            "there is no {} {name} in namespace {}: {}",
            K::kind(&()),
            connection.namespace,
            alternatives::<K>(connection, name).await
        ),
    }
}

/// Patches an object in the selected namespace.
pub async fn patch<K: Object>(
    connection: &Connection,
    name: &str,
    patch: &MergePatch,
    mode: RequestMode,
) -> Result<K> {
    let namespace = Some(connection.namespace.as_str());
    patch
        .send(&scoped::<K>(connection, namespace), name, mode)
        .await
        .map_err(|error| failed("patch", &K::plural(&()), namespace, error))
}

/// The metadata of a new object.
pub fn metadata(namespace: &str, name: &str) -> ObjectMeta {
    ObjectMeta {
        name: Some(name.to_owned()),
        namespace: Some(namespace.to_owned()),
        ..ObjectMeta::default()
    }
}

/// Deletes an object in the selected namespace, if it exists. Its Jobs are deleted in the background.
pub async fn delete<K: Object>(connection: &Connection, name: &str) -> Result<()> {
    let namespace = Some(connection.namespace.as_str());
    let api = scoped::<K>(connection, namespace);
    match api.delete(name, &DeleteParams::background()).await {
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
        result => result
            .map(drop)
            .map_err(|error| failed("delete", &K::plural(&()), namespace, error)),
    }
}

/// Advice for a name that does not exist, which is usually a typo or a forgotten `-n`. Failed requests are ignored.
pub async fn alternatives<K: Object>(connection: &Connection, name: &str) -> String {
    let by_name = ListParams::default().fields(&format!("metadata.name={name}"));
    let elsewhere: Vec<_> = first_matches::<K>(connection, None, by_name)
        .await
        .into_iter()
        .filter(|meta| meta.name.as_deref() == Some(name))
        .filter_map(|meta| meta.namespace)
        .collect();

    let namespace = connection.namespace.as_str();
    let in_namespace = first_matches::<K>(connection, Some(namespace), ListParams::default()).await;
    let names: Vec<_> = in_namespace.into_iter().filter_map(|meta| meta.name).collect();

    let resource = format!("{}.{}", K::plural(&()), K::group(&()));
    advise(&names, &elsewhere, resource.trim_end_matches('.'), namespace)
}

/// The metadata of the first few matching objects, or none if they cannot be listed.
async fn first_matches<K: Object>(
    connection: &Connection,
    namespace: Option<&str>,
    params: ListParams,
) -> Vec<ObjectMeta> {
    let api = scoped::<K>(connection, namespace);
    let params = params.limit(MAX_ALTERNATIVES + 1);
    match api.list(&params).await {
        Ok(list) => list.items.iter().map(|object| object.meta().clone()).collect(),
        Err(_) => Vec::new(),
    }
}

/// `names` exist in the namespace, and the missing name exists in the namespaces `elsewhere`.
fn advise(names: &[String], elsewhere: &[String], resource: &str, namespace: &str) -> String {
    match (names, elsewhere) {
        (_, [other]) => format!("namespace {other} has one, so add -n {other}"),
        ([], _) => format!("list those of all namespaces with `kubectl get {resource} -A`"),
        _ if names.len() <= MAX_ALTERNATIVES as usize => format!("the namespace has {}", names.join(", ")),
        _ => format!("list them with `kubectl get {resource} -n {namespace}`"),
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn typo_and_forgotten_namespace_get_different_advice() {
        let wiki = ["wiki".to_owned()];
        let shop = ["shop".to_owned()];
        assert_eq!(advise(&wiki, &[], "pods", "shop"), "the namespace has wiki");
        assert!(advise(&[], &shop, "pods", "default").ends_with("add -n shop"));
        assert!(advise(&[], &[], "pods", "default").ends_with("`kubectl get pods -A`"));
    }
}
