//! Holdfast's resource kinds, for commands that handle objects of any kind.

use std::sync::LazyLock;

use anyhow::{Context as _, Result};
use holdfast_api::{Artifact, crd, names};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinitionSpec;
use kube::api::{ApiResource, DynamicObject, GroupVersionKind};
use kube::{Api, Resource};

use crate::client::connect::Connection;
use crate::client::objects;
use crate::client::patch::{MergePatch, RequestMode};

/// A custom resource kind.
#[derive(Debug)]
pub struct Kind {
    /// The kind as in manifests, such as `SnapshotPolicy`.
    pub name: String,
    /// The group, version and plural name.
    pub resource: ApiResource,
    /// Whether its objects are in a namespace.
    pub namespaced: bool,
    /// Lowercase names that the command line accepts.
    aliases: Vec<String>,
}

/// Every kind that has a CRD in the chart, except the quota's Artifact records.
pub static KINDS: LazyLock<Vec<Kind>> = LazyLock::new(|| {
    crd::all()
        .into_iter()
        .map(|crd| Kind::of_crd(crd.spec))
        .filter(|kind| !kind.is::<Artifact>())
        .collect()
});

impl Kind {
    fn of_crd(spec: CustomResourceDefinitionSpec) -> Self {
        let gvk = GroupVersionKind::gvk(&spec.group, names::VERSION, &spec.names.kind);

        let singular = spec.names.kind.to_lowercase();
        let mut aliases = spec.names.short_names.unwrap_or_default();
        // SnapshotPolicy and SnapshotSchedule can also be written as `policy` and `schedule`.
        aliases.extend(singular.strip_prefix("snapshot").map(str::to_owned));
        aliases.extend([singular, spec.names.plural.clone()]);

        Self {
            resource: ApiResource::from_gvk_with_plural(&gvk, &spec.names.plural),
            name: spec.names.kind,
            namespaced: spec.scope == "Namespaced",
            aliases,
        }
    }

    /// Finds a kind by its singular, plural or short name. A group suffix, as in `kubectl get -o name`, is ignored.
    pub fn named(name: &str) -> Result<&'static Self> {
        let name = name.split('.').next().unwrap_or_default().to_lowercase();
        KINDS
            .iter()
            .find(|kind| kind.aliases.contains(&name))
            .with_context(|| {
                let all: Vec<String> = KINDS.iter().map(|kind| kind.name.to_lowercase()).collect();
                format!("unknown kind {name}: use one of {}", all.join(", "))
            })
    }

    /// Gets an object of this kind with all its fields, also those that the plugin does not know.
    pub async fn stored(&self, connection: &Connection, name: &str) -> Result<DynamicObject> {
        let namespace = self.namespaced.then_some(connection.namespace.as_str());
        let found = self.api(connection, namespace).get_opt(name).await;
        found
            .map_err(|error| objects::failed("get", &self.resource.plural, namespace, error))?
            .with_context(|| {
                format!(
                    "there is no {} {name}: check the namespace (-n), or name another kind as KIND/{name}",
                    self.name
                )
            })
    }

    /// Patches an object of this kind. Returns it with all its fields, also those that the plugin does not know.
    pub async fn patch(
        &self,
        connection: &Connection,
        namespace: Option<&str>,
        name: &str,
        patch: &MergePatch,
    ) -> Result<DynamicObject> {
        let patched = patch
            .send(&self.api(connection, namespace), name, RequestMode::Persist)
            .await;
        patched.map_err(|error| objects::failed("patch", &self.resource.plural, namespace, error))
    }

    /// The API in one namespace or (`None`) in all.
    pub fn api(&self, connection: &Connection, namespace: Option<&str>) -> Api<DynamicObject> {
        let client = connection.client.clone();
        match namespace {
            Some(namespace) if self.namespaced => Api::namespaced_with(client, namespace, &self.resource),
            Some(_) | None => Api::all_with(client, &self.resource),
        }
    }

    /// Whether `K` is the Rust type of this kind.
    pub fn is<K: Resource<DynamicType = ()>>(&self) -> bool {
        self.name == K::kind(&())
    }
}
