//! What the plugin needs to know about StorageClasses. Their parameters and mount options can hold passwords, so tenants
//! get only this summary (`docs/design/plugin.md#setup-commands`).

use crate::drivers;
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt as _;
use serde::{Deserialize, Serialize};

/// The facts about one StorageClass. They include no value of a parameter.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ClassSummary {
    /// The name of the class.
    pub name: String,
    /// The name of its driver.
    pub provisioner: String,
    /// Whether it is the [`drivers::default_class`].
    pub is_default: bool,
    /// See [`drivers::shared_directory`].
    pub shared_directory: Option<String>,
    /// See [`drivers::unusable_copy`].
    pub unusable_copy: Option<String>,
}

/// Summarizes `all` the classes of a cluster.
#[must_use]
pub fn summarize(all: &[StorageClass]) -> Vec<ClassSummary> {
    let default = drivers::default_class(all);
    let summaries = all.iter().map(|class| ClassSummary {
        name: class.name_any(),
        provisioner: class.provisioner.clone(),
        is_default: default == Some(class),
        shared_directory: drivers::shared_directory(class),
        unusable_copy: drivers::unusable_copy(class),
    });
    summaries.collect()
}
