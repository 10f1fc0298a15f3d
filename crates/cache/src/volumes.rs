//! Indexes PersistentVolumes by where they store their files, to find those that share a directory
//! (`docs/design/movers.md#shared-directories`).

use crate::Cache;
use crate::keys::ObjectKey;
use holdfast_api::names;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeSpec};
use kube::ResourceExt as _;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

/// The cached fields of a PersistentVolume.
#[derive(Debug, Clone)]
pub struct VolumeView {
    pub name: String,
    /// The PVC that has or had the volume. Its name is empty if there was none.
    pub claim: ObjectKey,
    pub class: String,
    /// Whether the PVC is gone.
    pub is_released: bool,
    /// Whether the volume has the annotation [`names::SHARED_DIRECTORY`].
    pub is_kept: bool,
    /// Whether `location` is a directory, and not only an ID behind which any directory can be.
    pub shows_directory: bool,
    location: Option<String>,
    /// The nodes on whose disks `location` is. Empty if it is the same directory on all nodes.
    nodes: BTreeSet<String>,
}

impl VolumeView {
    #[must_use]
    pub fn of(volume: &PersistentVolume) -> Self {
        let spec = volume.spec.clone().unwrap_or_default();
        let (location, shows_directory) = location(&spec).unzip();
        let claim = spec.claim_ref.unwrap_or_default();

        let is_local = spec.host_path.is_some() || spec.local.is_some();
        let affinity = spec.node_affinity.and_then(|affinity| affinity.required);
        let terms = affinity.into_iter().flat_map(|all| all.node_selector_terms);
        let rules = terms.flat_map(|term| {
            term.match_expressions
                .into_iter()
                .chain(term.match_fields)
                .flatten()
        });
        let nodes = rules.flat_map(|rule| rule.values.unwrap_or_default());

        Self {
            name: volume.name_any(),
            claim: ObjectKey::new(
                claim.namespace.unwrap_or_default(),
                claim.name.unwrap_or_default(),
            ),
            class: spec.storage_class_name.unwrap_or_default(),
            is_released: volume
                .status
                .iter()
                .any(|status| status.phase.as_deref() == Some("Released")),
            is_kept: volume.annotations().contains_key(names::SHARED_DIRECTORY),
            shows_directory: shows_directory == Some(true),
            location,
            nodes: if is_local {
                nodes.collect()
            } else {
                BTreeSet::new()
            },
        }
    }
}

/// Where a volume stores its files, as a path that ends with a slash and starts with the kind of storage. Also returns
/// [`VolumeView::shows_directory`].
fn location(spec: &PersistentVolumeSpec) -> Option<(String, bool)> {
    let on_node = spec.host_path.as_ref().map(|source| &source.path);
    let path = if let Some(path) = on_node.or(spec.local.as_ref().map(|source| &source.path)) {
        format!("node/{path}")
    } else if let Some(nfs) = &spec.nfs {
        format!("server/{}/{}", nfs.server, nfs.path)
    } else {
        let csi = spec.csi.as_ref()?;
        let attribute = |name: &str| {
            let mut all = csi.volume_attributes.iter().flatten();
            all.find_map(|(key, value)| key.eq_ignore_ascii_case(name).then_some(value.as_str()))
        };
        // synology-csi gives each volume a whole share.
        let is_share = attribute("dsm").is_some() && attribute("source").is_some_and(|it| !it.is_empty());
        // The handles of csi-driver-nfs and csi-driver-smb differ even if the directory is the same. Without `subdir`, the
        // other attributes may only repeat the class's parameters, which all its volumes share.
        match attribute("subdir").or(is_share.then_some("")) {
            Some(directory) => {
                let share = ["server", "source", "share"].map(|name| attribute(name).unwrap_or_default());
                format!("server/{}/{directory}", share.join("/"))
            }
            None if csi.volume_handle.contains('/') => format!("csi/{}/{}", csi.driver, csi.volume_handle),
            None => return Some((format!("csi/{}/{}/", csi.driver, csi.volume_handle), false)),
        }
    };

    let parts = path.split('/').filter(|part| !["", "."].contains(part));
    Some((parts.flat_map(|part| [part, "/"]).collect(), true))
}

#[derive(Default)]
pub(crate) struct Index {
    pub(crate) by_name: HashMap<String, Arc<VolumeView>>,
    /// Pairs of a location and a name. The volumes inside a directory directly follow it.
    by_location: BTreeSet<(String, String)>,
}

impl Index {
    pub(crate) fn insert(&mut self, volume: VolumeView) {
        self.remove(&volume.name);
        self.by_location
            .extend(volume.location.clone().zip(Some(volume.name.clone())));
        self.by_name.insert(volume.name.clone(), Arc::new(volume));
    }

    pub(crate) fn remove(&mut self, name: &str) {
        if let Some(location) = self.by_name.remove(name).and_then(|old| old.location.clone()) {
            self.by_location.remove(&(location, name.to_owned()));
        }
    }

    pub(crate) fn within(&self, volume: &VolumeView) -> Vec<Arc<VolumeView>> {
        let Some(location) = &volume.location else {
            return Vec::new();
        };
        let following = self.by_location.range((location.clone(), String::new())..);
        let inside = following.take_while(|(other, _)| other.starts_with(location));

        let others = inside.map(|(_, name)| &self.by_name[name]).filter(|other| {
            let is_everywhere = volume.nodes.is_empty() || other.nodes.is_empty();
            // A directory that is named after its PVC can outlive it, together with the earlier PersistentVolume.
            other.name != volume.name
                && other.claim != volume.claim
                && (is_everywhere || !volume.nodes.is_disjoint(&other.nodes))
        });
        others.cloned().collect()
    }
}

impl Cache {
    /// The PersistentVolumes that match a predicate.
    #[must_use]
    pub fn volumes(&self, wanted: impl Fn(&VolumeView) -> bool) -> Vec<Arc<VolumeView>> {
        let state = self.read();
        let all = state.volumes.by_name.values();
        all.filter(|volume| wanted(volume)).cloned().collect()
    }

    /// The volumes of other PVCs whose directory is that of `volume`, or is inside it.
    #[must_use]
    pub fn volumes_within(&self, volume: &VolumeView) -> Vec<Arc<VolumeView>> {
        self.read().volumes.within(volume)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, from_value, json};

    fn view(name: &str, mut spec: Value) -> VolumeView {
        spec["claimRef"] = json!({ "namespace": "shop", "name": name.trim_end_matches("-earlier") });
        VolumeView::of(
            &from_value::<PersistentVolume>(json!({ "metadata": { "name": name }, "spec": spec })).unwrap(),
        )
    }

    fn on_node(path: &str, node: &str) -> Value {
        let rule = json!({ "key": "kubernetes.io/hostname", "operator": "In", "values": [node] });
        json!({ "hostPath": { "path": path }, "nodeAffinity": { "required": { "nodeSelectorTerms": [{ "matchExpressions": [rule] }] } } })
    }

    fn csi(handle: &str, attributes: Value) -> Value {
        json!({ "csi": { "driver": "d", "volumeHandle": handle, "volumeAttributes": attributes } })
    }

    #[test]
    fn volume_shares_only_an_equal_or_inner_directory_of_another_pvc() {
        let nfs = |server: &str, path: &str| json!({ "nfs": { "server": server, "path": path } });
        let subdir = |handle, directory: &str| {
            csi(
                handle,
                json!({ "server": "nas", "share": "/k8s", "subDir": directory }),
            )
        };
        let smb = |handle, source: &str| csi(handle, json!({ "source": source, "subdir": "shop" }));
        let share = json!({ "server": "nas", "share": "/k8s" });

        for (own, other, is_shared) in [
            (on_node("/v/shop", "a"), on_node("/v/shop/", "a"), true),
            (on_node("/v//shop/.", "a"), on_node("/v/shop/wiki", "a"), true),
            (
                on_node("/v/shop", "a"),
                json!({ "local": { "path": "/v/shop" } }),
                true,
            ),
            (on_node("/v/shop", "a"), on_node("/v/shop", "b"), false),
            (on_node("/v/shop", "a"), on_node("/v/shop-2", "a"), false),
            (on_node("/v/shop", "a"), on_node("/", "a"), false),
            (nfs("nas", "/k8s/shop"), nfs("nas", "/k8s/shop/wiki"), true),
            (nfs("nas", "/k8s/shop"), nfs("other", "/k8s/shop"), false),
            (subdir("1", "shop/"), subdir("2", "shop/wiki"), true),
            (subdir("1", "shop"), nfs("nas", "/k8s/shop"), true),
            (subdir("1", "pvc-1"), subdir("2", "pvc-2"), false),
            (smb("1", "//nas/a"), smb("2", "//nas/a"), true),
            (smb("1", "//nas/a"), smb("2", "//nas/b"), false),
            (csi("fs:/shop", json!({})), csi("fs:/shop/wiki", json!({})), true),
            (csi("1", share.clone()), csi("2", share.clone()), false),
            (json!({}), json!({}), false),
        ] {
            let mut index = Index::default();
            let volume = view("own", own.clone());
            index.insert(volume.clone());
            index.insert(view("own-earlier", own.clone()));
            index.insert(view("other", other.clone()));
            assert_eq!(
                index.within(&volume).len(),
                usize::from(is_shared),
                "{own} {other}"
            );

            index.remove("other");
            assert!(index.within(&volume).is_empty());
        }
    }
}
