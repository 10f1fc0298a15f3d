//! Predicts how a restored PVC differs from the original on the storage that the cluster has today.

use std::collections::BTreeSet;

use anyhow::Result;
use holdfast_api::names;
use holdfast_api::policy::CopyMethod;
use holdfast_api::restore::{NewPvc, RecordedVolume};
use holdfast_core::units;
use holdfast_quota_core::amount;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, ResourceQuota};
use kube::ResourceExt as _;

use crate::client::connect::Connection;
use crate::client::objects;
use crate::protection::classes::Classes;
use crate::protection::copy_method;
use crate::workloads::volumes::{APPLY_MANIFESTS, ReleasedVolumes};

/// The flags that choose the storage of a new PVC.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct StorageFlags {
    /// StorageClass of a new PVC. Defaults to the class of the original PVC, or else to the cluster's default.
    #[arg(long, value_name = "NAME")]
    pub storage_class: Option<String>,
    /// With --all, keep the access modes of PVCs that get another StorageClass, instead of using ReadWriteOnce.
    #[arg(long, requires = "all", conflicts_with = "source")]
    pub keep_access_modes: bool,
}

impl StorageFlags {
    /// `spec.target.pvc` of the Restore that brings back the PVC `name`.
    pub fn request(&self, name: &str, recorded: Option<&RecordedVolume>) -> NewPvc {
        NewPvc {
            name: name.to_owned(),
            storage_class_name: self.storage_class.clone(),
            capacity: None,
            access_modes: match recorded {
                Some(recorded) if self.keep_access_modes => recorded.access_modes.clone(),
                Some(_) | None => Vec::new(),
            },
        }
    }
}

/// The cluster's storage.
pub struct Storage {
    flags: StorageFlags,
    pub classes: Classes,
    /// The namespaces in which a ResourceQuota limits PVCs.
    limited_namespaces: BTreeSet<String>,
    pub released: ReleasedVolumes,
}

impl Storage {
    /// Lists the StorageClasses, VolumeSnapshotClasses, quotas and released volumes. A missing permission is not an error.
    pub async fn read(connection: &Connection, flags: StorageFlags) -> Result<Self> {
        let mut quotas = objects::list::<ResourceQuota>(connection, None, None).await;
        if quotas.is_err() {
            quotas = objects::list(connection, Some(&connection.namespace), None).await;
        }
        let limiting = quotas.iter().flatten().filter(|quota| limits_pvcs(quota));

        Ok(Self {
            limited_namespaces: limiting.filter_map(|quota| quota.namespace()).collect(),
            flags,
            classes: Classes::read(connection).await?,
            released: ReleasedVolumes::read(connection).await,
        })
    }

    fn provisioner(&self, class: Option<&str>) -> Option<&str> {
        Some(&self.classes.get(Some(class?))?.provisioner)
    }

    /// The PVC that a Restore creates for a backup of `bytes`. If the classes are unknown, the recorded one is assumed.
    pub fn predict(&self, recorded: Option<&RecordedVolume>, bytes: Option<i64>) -> NewPvc {
        // The PVC's name does not affect its storage.
        let request = self.flags.request("", recorded);
        let recorded = recorded.cloned().unwrap_or_default();
        let assumed = (self.classes.storage.is_none() && recorded.provisioned).then_some("");
        let provisioner = self
            .provisioner(recorded.storage_class_name.as_deref())
            .or(assumed);
        let mut new = request.with_defaults(&recorded, provisioner, bytes.unwrap_or(0), |size| {
            amount::units(size).ok()
        });

        new.storage_class_name = new
            .storage_class_name
            .or_else(|| Some(self.classes.get(None)?.name.clone()));
        new
    }

    /// Says how the StorageClass of the `new` PVC differs from the original's, or why it is in doubt.
    fn class_difference(&self, recorded: Option<&RecordedVolume>, new: &NewPvc) -> Option<String> {
        if self.classes.storage.is_none() && self.flags.storage_class.is_none() {
            return Some(
                "You may not list StorageClasses. If the original class is gone, the default class is used"
                    .to_owned(),
            );
        }

        let old_class = recorded
            .and_then(|volume| volume.storage_class_name.as_deref())
            .filter(|name| !name.is_empty());
        let class = new.storage_class_name.as_deref();

        match class {
            None => Some(
                "The original StorageClass is unavailable, and the cluster has no default class".to_owned(),
            ),
            Some(name) if self.classes.lacks(name) => Some(format!("StorageClass {name} does not exist")),
            Some(name) => (recorded.is_some() && class != old_class).then(|| {
                format!(
                    "The StorageClass changes from {} to {name}",
                    old_class.unwrap_or("none")
                )
            }),
        }
    }

    /// A sentence for each way in which the `new` PVC differs from the original, with the way to override it,
    /// and what that means for its manifest.
    pub fn differences(
        &self,
        namespace: &str,
        recorded: Option<&RecordedVolume>,
        new: &NewPvc,
    ) -> Vec<String> {
        let mut sentences = Vec::new();
        if let Some(difference) = self.class_difference(recorded, new) {
            sentences.push(format!("{difference}. To choose one, use --storage-class."));
        }
        if let Some(cause) = self.classes.shared_directory(new.storage_class_name.as_deref()) {
            sentences.push(format!(
                "{cause}. Choose another class with --storage-class, or deploy the application first and repeat this command."
            ));
        }
        let Some(recorded) = recorded else {
            return sentences;
        };

        if !recorded.access_modes.is_empty() && recorded.access_modes != new.access_modes {
            sentences.push(format!(
                "The access mode changes from {} to {}. If the class supports the original, add --keep-access-modes.",
                recorded.access_modes.join(", "),
                new.access_modes.join(", ")
            ));
        }

        if recorded.capacity != new.capacity
            && let Some(old) = &recorded.capacity
            && let Some(new) = capacity(new)
        {
            sentences.push(format!(
                "The capacity changes from {old} to {new}, because the volume was static or its data does not fit. A \
                 manifest that requests {old} no longer applies. To keep that size, first restore the PVC on its own with \
                 --size {old}."
            ));
        }

        if recorded.populator.is_some() {
            sentences.push(format!(
                "{APPLY_MANIFESTS} {}",
                self.later_apply(namespace, recorded, new)
            ));
        }
        sentences
    }

    /// Says whether the original PVC's manifest can be applied to the `new` PVC, whose spec is immutable.
    fn later_apply(&self, namespace: &str, recorded: &RecordedVolume, new: &NewPvc) -> &'static str {
        let is_same = recorded.storage_class_name == new.storage_class_name
            && recorded.access_modes == new.access_modes
            && recorded.capacity == new.capacity;

        if !is_same {
            "If you restore now, a manifest with the original class, size and access modes cannot be applied later."
        } else if self.limited_namespaces.contains(namespace) {
            "If you restore now and the ResourceQuota has no room for a second, temporary PVC, they cannot be applied later."
        } else {
            "If you restore now, you can still apply them later."
        }
    }

    /// A stand-in for the `new` PVC, for [`Self::copy_method`]. Returns `None` if its provisioner is unknown.
    pub fn planned_pvc(&self, new: &NewPvc) -> Option<PersistentVolumeClaim> {
        let provisioner = self.provisioner(new.storage_class_name.as_deref())?.to_owned();
        let mut pvc = PersistentVolumeClaim::default();
        pvc.annotations_mut()
            .insert(names::STORAGE_PROVISIONER.to_owned(), provisioner);
        pvc.spec
            .get_or_insert_default()
            .storage_class_name
            .clone_from(&new.storage_class_name);
        Some(pvc)
    }

    /// The recorded copy method, or `Direct` if the storage of the PVCs is known not to support it.
    pub fn copy_method(&self, recorded: CopyMethod, pvcs: &[&PersistentVolumeClaim]) -> CopyMethod {
        let is_possible = copy_method::may_work(recorded, pvcs, &self.classes);
        if is_possible { recorded } else { CopyMethod::Direct }
    }
}

fn limits_pvcs(quota: &ResourceQuota) -> bool {
    let mut limits = quota.spec.iter().flat_map(|spec| spec.hard.iter().flatten());
    limits.any(|(key, _)| key.ends_with("persistentvolumeclaims") || key.ends_with("requests.storage"))
}

/// The capacity of a PVC, for display. A computed capacity is a number of bytes.
pub fn capacity(new: &NewPvc) -> Option<String> {
    let text = new.capacity.clone()?;
    Some(text.parse::<i64>().map_or(text, units::bytes))
}
