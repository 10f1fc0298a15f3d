//! Provides the volumes of a mover pod as local directories.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Component, Path, PathBuf};

use anyhow::{Context, Result, bail};
use k8s_openapi::api::authentication::v1::{TokenRequest, TokenRequestSpec};
use k8s_openapi::api::core::v1::{
    ConfigMap, KeyToPath, PersistentVolume, PersistentVolumeClaim, Pod, Secret, ServiceAccount,
    ServiceAccountTokenProjection, Volume, VolumeProjection,
};
use kube::api::{Api, PostParams};
use kube::{Client, ResourceExt as _};

/// Each mount path of a pod's container, with its local directory.
pub struct Mounts(pub(super) Vec<(PathBuf, PathBuf)>);

impl Mounts {
    /// Finds the directories of the pod's PVCs, and writes its other volumes under `directory`.
    ///
    /// # Errors
    /// If a volume has an unsupported type, or an object that it refers to is missing or unbound.
    pub async fn create(client: &Client, pod: &Pod, directory: &Path) -> Result<Self> {
        let spec = pod.spec.as_ref().context("the pod has no spec")?;
        let sources = Sources { client, pod };
        let mut mounts = Vec::new();
        let containers = spec.containers.iter();
        for mount in containers.flat_map(|container| container.volume_mounts.iter().flatten()) {
            let volume = spec
                .volumes
                .iter()
                .flatten()
                .find(|volume| volume.name == mount.name);
            let local = sources
                .provide(
                    volume.context("a mount has no volume")?,
                    &directory.join("volumes"),
                )
                .await
                .with_context(|| format!("cannot mount the volume {}", mount.name))?;
            let local = local.join(mount.sub_path.as_deref().unwrap_or_default());
            fs::create_dir_all(&local)?;
            mounts.push((PathBuf::from(&mount.mount_path), local));
        }
        Ok(Self(mounts))
    }

    /// The local path of a container path. `None` if it is not in a volume.
    pub fn resolve(&self, path: &str) -> Option<PathBuf> {
        let containing = self.0.iter();
        let (local, rest) = containing
            .filter_map(|(mount, local)| Some((local, Path::new(path).strip_prefix(mount).ok()?)))
            .min_by_key(|(_, rest)| rest.components().count())?;
        let stays_inside = rest.components().all(|part| matches!(part, Component::Normal(_)));
        stays_inside.then(|| local.components().chain(rest.components()).collect())
    }
}

/// Reads the objects that a pod's volumes refer to.
struct Sources<'a> {
    client: &'a Client,
    pod: &'a Pod,
}

impl Sources<'_> {
    fn api<K>(&self) -> Api<K>
    where
        K: kube::Resource<Scope = k8s_openapi::NamespaceResourceScope, DynamicType = ()>,
    {
        Api::namespaced(self.client.clone(), &self.pod.namespace().unwrap_or_default())
    }

    async fn provide(&self, volume: &Volume, parent: &Path) -> Result<PathBuf> {
        if let Some(source) = &volume.persistent_volume_claim {
            return self.pvc_directory(&source.claim_name).await;
        }
        let directory = parent.join(&volume.name);
        if let Some(source) = &volume.secret {
            let name = source.secret_name.as_deref().unwrap_or_default();
            write(
                &directory,
                self.secret(name).await?,
                source.items.as_deref(),
                source.optional,
            )?;
        } else if let Some(projected) = &volume.projected {
            for source in projected.sources.iter().flatten() {
                self.project(source, &directory).await?;
            }
        // The only downward API volume has the job spec, which the runner writes itself.
        } else if volume.empty_dir.is_none() && volume.ephemeral.is_none() && volume.downward_api.is_none() {
            bail!("a rootless cluster does not support this type of volume");
        }
        Ok(directory)
    }

    async fn pvc_directory(&self, name: &str) -> Result<PathBuf> {
        let pvc = self.api::<PersistentVolumeClaim>().get(name).await?;
        let volume = pvc.spec.and_then(|spec| spec.volume_name);
        let volume = volume.with_context(|| format!("PVC {name} is not bound"))?;
        let volume = Api::<PersistentVolume>::all(self.client.clone())
            .get(&volume)
            .await?;
        let source = volume.spec.and_then(|spec| spec.host_path);
        Ok(source
            .context("a rootless cluster supports only hostPath PersistentVolumes")?
            .path
            .into())
    }

    async fn project(&self, source: &VolumeProjection, directory: &Path) -> Result<()> {
        if let Some(source) = &source.secret {
            write(
                directory,
                self.secret(&source.name).await?,
                source.items.as_deref(),
                source.optional,
            )
        } else if let Some(source) = &source.config_map {
            let config_map = self.api::<ConfigMap>().get_opt(&source.name).await?;
            let data = config_map.map(|config_map| {
                let entries = config_map.data.into_iter().flatten();
                entries.map(|(key, value)| (key, value.into_bytes())).collect()
            });
            write(directory, data, source.items.as_deref(), source.optional)
        } else if let Some(source) = &source.service_account_token {
            let data = Data::from([(source.path.clone(), self.token(source).await?.into_bytes())]);
            write(directory, Some(data), None, None)
        } else {
            bail!("a rootless cluster does not support this type of projection")
        }
    }

    async fn secret(&self, name: &str) -> Result<Option<Data>> {
        let secret = self.api::<Secret>().get_opt(name).await?;
        Ok(secret.map(|secret| {
            let entries = secret.data.into_iter().flatten();
            entries.map(|(key, value)| (key, value.0)).collect()
        }))
    }

    async fn token(&self, source: &ServiceAccountTokenProjection) -> Result<String> {
        let account = self
            .pod
            .spec
            .as_ref()
            .and_then(|spec| spec.service_account_name.as_deref());
        let request = TokenRequest {
            spec: TokenRequestSpec {
                audiences: source.audience.iter().cloned().collect(),
                expiration_seconds: source.expiration_seconds,
                bound_object_ref: None,
            },
            ..TokenRequest::default()
        };
        let response = self
            .api::<ServiceAccount>()
            .create_token_request(account.unwrap_or("default"), &PostParams::default(), &request)
            .await?;
        Ok(response.status.context("the API server returned no token")?.token)
    }
}

/// The contents of a Secret or ConfigMap by key.
type Data = BTreeMap<String, Vec<u8>>;

/// Writes the `items` of an object, or else all of its keys, as files. `data` is `None` if the object does not exist.
fn write(
    directory: &Path,
    data: Option<Data>,
    items: Option<&[KeyToPath]>,
    optional: Option<bool>,
) -> Result<()> {
    let is_required = optional != Some(true);
    if data.is_none() && is_required {
        bail!("its Secret or ConfigMap does not exist");
    }
    let data = data.unwrap_or_default();
    let files: Vec<(&String, &String)> = match items {
        Some(items) => items.iter().map(|item| (&item.key, &item.path)).collect(),
        None => data.keys().map(|key| (key, key)).collect(),
    };
    for (key, path) in files {
        let file = directory.join(path);
        match data.get(key) {
            Some(contents) => {
                fs::create_dir_all(file.with_file_name(""))?;
                fs::write(file, contents)?;
            }
            None if is_required => bail!("its Secret or ConfigMap has no key {key}"),
            None => {}
        }
    }
    Ok(())
}
