//! The kind, namespace and name of an object, for findings and printed commands.

use std::fmt;

use holdfast_api::shared::{RepositoryKind, RepositoryRef};
use holdfast_api::{ClusterRepository, Repository};
use holdfast_core::command::Operand;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::{Resource, ResourceExt as _};
use serde::Serialize;

use crate::client::text::word;

/// Identifies an object, which need not exist. It is displayed as kubectl arguments: `kind.group/name -n namespace`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct ObjectName {
    /// `None` for a cluster-scoped object.
    pub namespace: Option<String>,
    /// The kind as in manifests, such as `SnapshotPolicy`.
    pub kind: String,
    pub name: String,
    #[serde(skip)]
    group: String,
}

/// The kind of a local manifest file.
const FILE: &str = "File";

impl ObjectName {
    /// Names an object of any kind. A tenant can write anything in a reference, so a placeholder replaces a name that
    /// is not safe to paste into a shell.
    pub fn with_kind(kind: &str, group: &str, namespace: Option<&str>, name: &str) -> Self {
        Self {
            namespace: namespace.map(|name| word(name).unwrap_or("NAMESPACE").to_owned()),
            kind: kind.to_owned(),
            name: word(name).unwrap_or("NAME").to_owned(),
            group: group.to_owned(),
        }
    }

    /// Names an object of the kind `K`.
    pub fn new<K: Resource<DynamicType = ()>>(namespace: Option<&str>, name: &str) -> Self {
        Self::with_kind(&K::kind(&()), &K::group(&()), namespace, name)
    }

    /// Names an existing object.
    pub fn of<K: Resource<DynamicType = ()>>(object: &K) -> Self {
        Self::new::<K>(object.meta().namespace.as_deref(), &object.name_any())
    }

    /// Names the repository that an object in `namespace` refers to.
    pub fn repository(reference: &RepositoryRef, namespace: Option<&str>) -> Self {
        if reference.kind == RepositoryKind::ClusterRepository {
            Self::new::<ClusterRepository>(None, &reference.name)
        } else {
            Self::new::<Repository>(namespace, &reference.name)
        }
    }

    /// Names a manifest file. The result is for display, and not for commands.
    pub fn file(path: &str) -> Self {
        Self {
            name: path.to_owned(),
            ..Self::with_kind(FILE, "", None, "")
        }
    }

    /// Whether the object has the kind `K`.
    pub fn is<K: Resource<DynamicType = ()>>(&self) -> bool {
        self.kind == K::kind(&())
    }
}

impl Operand for ObjectName {
    fn kind_and_name(&self) -> String {
        match self.kind.as_str() {
            FILE => self.name.clone(),
            _ if self.is::<PersistentVolumeClaim>() => format!("pvc/{}", self.name),
            kind => format!("{}/{}", kind.to_lowercase(), self.name),
        }
    }

    fn namespace(&self) -> Option<&str> {
        self.namespace.as_deref()
    }
}

impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Without the group of a custom resource, kubectl may choose another operator's Snapshot or Restore.
        if !self.group.contains('.') {
            return f.write_str(&self.arguments());
        }

        write!(f, "{}.{}/{}", self.kind.to_lowercase(), self.group, self.name)?;
        self.namespace.iter().try_for_each(|name| write!(f, " -n {name}"))
    }
}
