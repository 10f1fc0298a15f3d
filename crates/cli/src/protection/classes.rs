//! Reads the cluster's StorageClasses and VolumeSnapshotClasses, as far as the user may. A user who may not list
//! StorageClasses gets the summary that the operator publishes in the namespace.

use anyhow::{Result, ensure};
use holdfast_api::class_summary::{ClassSummary, summarize};
use holdfast_api::names::STORAGE_CLASSES_KEY;
use http::StatusCode;
use k8s_openapi::api::core::v1::PersistentVolume;
use k8s_openapi::api::storage::v1::StorageClass;
use kube::Api;
use kube::api::{ApiResource, DynamicObject, GroupVersionKind};

use crate::backups::catalog;
use crate::client::connect::{self, Connection, RequestInfo};
use crate::client::objects;

/// Each list is `None` if the user may not read it.
#[derive(Debug, Default)]
pub struct Classes {
    pub storage: Option<Vec<ClassSummary>>,
    pub snapshot: Option<Vec<DynamicObject>>,
}

impl Classes {
    pub async fn read(connection: &Connection) -> Result<Self> {
        let storage = storage_classes(connection).await?;

        let kind = GroupVersionKind::gvk("snapshot.storage.k8s.io", "v1", "VolumeSnapshotClass");
        let resource = ApiResource::from_gvk_with_plural(&kind, "volumesnapshotclasses");
        let api = Api::<DynamicObject>::all_with(connection.client.clone(), &resource);
        let snapshot = match connect::list(&api).await {
            Ok(classes) => Some(classes),
            // The CRD is not installed.
            Err(kube::Error::Api(status)) if status.code == StatusCode::NOT_FOUND => Some(Vec::new()),
            Err(error) if RequestInfo::forbidden(&error) => None,
            Err(error) => return Err(objects::failed("list", &resource.plural, None, error)),
        };
        Ok(Self { storage, snapshot })
    }

    /// The class of a new PVC with this `storageClassName`.
    pub fn get(&self, name: Option<&str>) -> Option<&ClassSummary> {
        let mut all = self.storage.iter().flatten();
        all.find(|class| name.map_or(class.is_default, |name| class.name == name))
    }

    /// Whether the class is known not to exist.
    pub fn lacks(&self, name: &str) -> bool {
        self.storage.is_some() && self.get(Some(name)).is_none()
    }

    /// Why Holdfast must create no PVC with this `storageClassName`. The operator also enforces this for users who
    /// cannot see it.
    pub fn shared_directory(&self, name: Option<&str>) -> Option<String> {
        self.get(name)?.shared_directory.clone()
    }
}

/// Fails if a PVC with this `storageClassName` would never get a volume. A statically provisioned PersistentVolume
/// can have a class name without a StorageClass, so a user who may not list PersistentVolumes only gets a warning.
pub async fn ensure_storage_class(connection: &Connection, name: &str) -> Result<()> {
    let Some(classes) = storage_classes(connection).await? else {
        return Ok(());
    };
    let names: Vec<_> = classes.into_iter().map(|class| class.name).collect();
    if name.is_empty() || names.iter().any(|other| other == name) {
        return Ok(());
    }

    let message = format!(
        "there is no StorageClass {name}: choose one of [{}]",
        names.join(", ")
    );
    match connect::list(&Api::<PersistentVolume>::all(connection.client.clone())).await {
        Ok(volumes) => {
            let mut specs = volumes.iter().flat_map(|volume| &volume.spec);
            ensure!(
                specs.any(|spec| spec.storage_class_name.as_deref() == Some(name)),
                message
            );
        }
        Err(_) => crate::client::warn(&message),
    }
    Ok(())
}

/// [`Classes::storage`].
pub async fn storage_classes(connection: &Connection) -> Result<Option<Vec<ClassSummary>>> {
    match connect::list(&Api::<StorageClass>::all(connection.client.clone())).await {
        Ok(classes) => Ok(Some(summarize(&classes))),
        Err(error) if RequestInfo::forbidden(&error) => {
            catalog::published(connection, STORAGE_CLASSES_KEY).await
        }
        Err(error) => Err(objects::failed("list", "storageclasses", None, error)),
    }
}
