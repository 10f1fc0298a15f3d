//! Reads the objects of a namespace from which `protect` derives a policy's settings.

use std::collections::BTreeSet;

use anyhow::{Result, bail, ensure};
use holdfast_api::{Snapshot, names};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::api::{ApiResource, DynamicObject, GroupVersionKind};
use kube::{Api, ResourceExt as _};
use serde_json::{Value, json};

use crate::client::connect::{self, Connection, RequestInfo};
use crate::client::inventory::Inventory;
use crate::client::kinds::Kind;
use crate::client::objects::{self, Scope};
use crate::client::restore_user::allows_root;
use crate::client::snapshots;

/// The objects that `protect` reads to choose a policy's settings.
#[derive(Default)]
pub struct NamespaceState {
    pub namespace: String,
    pub inventory: Inventory,
    /// Without Holdfast's own.
    pub pods: Vec<Pod>,
    /// The VolumeSnapshotClasses; `None` if the user may not list them.
    pub classes: Option<Vec<DynamicObject>>,
    pub allows_root: bool,
}

impl NamespaceState {
    pub async fn read(connection: &Connection) -> Result<Self> {
        let namespace = connection.namespace.as_str();
        let scope = Scope {
            all_namespaces: false,
            selector: None,
        };
        let mut inventory = Inventory::read(connection, &scope).await?;
        if inventory.pvcs.is_empty() {
            // The inventory hides a missing permission.
            inventory.pvcs = objects::list(connection, Some(namespace), None).await?;
        }
        let kind = GroupVersionKind::gvk("snapshot.storage.k8s.io", "v1", "VolumeSnapshotClass");
        let resource = ApiResource::from_gvk_with_plural(&kind, "volumesnapshotclasses");
        let api = Api::<DynamicObject>::all_with(connection.client.clone(), &resource);
        let classes = match connect::list(&api).await {
            Ok(classes) => Some(classes),
            Err(kube::Error::Api(status)) if status.code == 404 => Some(Vec::new()),
            Err(error) if RequestInfo::forbidden(&error) => None,
            Err(error) => return Err(objects::failed("list", &resource.plural, None, error)),
        };
        let applications = format!("!{},!{}", names::OP_LABEL, names::RESTORE_TEST_LABEL);
        Ok(Self {
            namespace: namespace.to_owned(),
            inventory,
            pods: objects::list(connection, Some(namespace), Some(&applications)).await?,
            classes,
            allows_root: allows_root(connection).await,
        })
    }

    pub fn unprotected(&self) -> BTreeSet<String> {
        let all = self.inventory.uncovered_pvcs();
        all.iter()
            .filter_map(|pvc| Some(pvc.split_once('/')?.1.to_owned()))
            .collect()
    }

    /// The number of restore points of the PVCs that no policy manages.
    pub fn earlier_backups(&self, pvcs: &[String]) -> usize {
        let paths = BTreeSet::from_iter(pvcs.iter().map(|pvc| format!("/pvc/{pvc}")));
        let all = self.inventory.typed::<Snapshot>();
        all.iter()
            .filter(|s| snapshots::policy(s).is_none() && snapshots::is_restore_point(s))
            .filter(|s| snapshots::path(s).is_some_and(|path| paths.contains(path)))
            .count()
    }

    /// Whether the policy has a restore point.
    pub fn has_backups(&self, policy: &str) -> bool {
        let all = self.inventory.typed::<Snapshot>();
        all.iter()
            .any(|s| snapshots::policy(s) == Some(policy) && snapshots::is_restore_point(s))
    }

    pub fn pvc(&self, name: &str) -> Option<&PersistentVolumeClaim> {
        self.inventory.pvcs.iter().find(|pvc| pvc.name_any() == name)
    }

    /// Returns the Holdfast object with this kind and name, if it exists.
    pub fn object(&self, kind: &str, name: &str) -> Option<&DynamicObject> {
        let of_kind = self.inventory.objects.iter().filter(|(own, _)| own.name == kind);
        of_kind
            .map(|(_, object)| object)
            .find(|object| object.name_any() == name)
    }

    /// The reference to the repository, and its spec. The spec is null if the user may not read it.
    pub fn repository(&self, argument: Option<&str>) -> Result<(Value, Value)> {
        let namespace = &self.namespace;
        let of_kind = |kind: &str| {
            let all = self.inventory.objects.iter().filter(|(own, _)| own.name == kind);
            let unused = self
                .inventory
                .unused_repositories
                .iter()
                .filter(|_| kind == "ClusterRepository");
            Vec::from_iter(all.map(|(_, object)| object).chain(unused))
        };
        let (kind, name) = match argument {
            Some(text) => {
                let (kind, name) = text.split_once('/').unwrap_or(("repository", text));
                let kind = Kind::named(kind)?.name.as_str();
                ensure!(
                    kind.ends_with("Repository"),
                    "--repository must be NAME or clusterrepository/NAME"
                );
                (kind, name.to_owned())
            }
            None => {
                let kind = if of_kind("Repository").is_empty() {
                    "ClusterRepository"
                } else {
                    "Repository"
                };
                let all = Vec::from_iter(of_kind(kind).iter().map(|object| object.name_any()));
                match all.as_slice() {
                    [only] => (kind, only.clone()),
                    [] => bail!(
                        "namespace {namespace} has no repository. Add --repository NAME for one that you will apply later \
                         (init names it backups), or --repository clusterrepository/NAME, or create one:\n    kubectl holdfast init s3://BUCKET/PREFIX -n {namespace}"
                    ),
                    _ => bail!(
                        "there are several repositories: add --repository {}/NAME with one of {}",
                        kind.to_lowercase(),
                        all.join(", ")
                    ),
                }
            }
        };
        let found = of_kind(kind).into_iter().find(|object| object.name_any() == name);
        let spec = found.map_or(Value::Null, |object| object.data["spec"].clone());
        Ok((json!({ "kind": kind, "name": name }), spec))
    }
}
