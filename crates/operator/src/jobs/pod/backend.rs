//! Maps a repository's storage to the connection parameters and the volume that a Job needs. Credentials are mounted
//! as files and never passed in environment variables.

use crate::cache::views::RepositoryView;
use crate::jobs::{BuildError, Mount, pod};
use holdfast_api::backend::{
    AzureBackend, GcsBackend, Host, Location, NfsVolume, S3Backend, S3Tls, SftpBackend, Storage,
    WebDavBackend,
};
use holdfast_api::repository::Engine;
use holdfast_protocol::backend::{BackendAccess, BucketAccess};
use holdfast_protocol::work::{EngineKind, RepositoryAccess, Throttle};
use holdfast_protocol::{BACKEND_CA, BACKEND_DIR, REPOSITORY_DIR};
use k8s_openapi::api::core::v1::{
    ConfigMapProjection, NFSVolumeSource, SecretProjection, Volume, VolumeProjection,
};

/// Returns the volume with the data or the credentials. `secret` replaces the name of the backend's Secret.
pub fn mount(storage: Storage<'_>, secret: Option<&str>) -> Result<Mount, BuildError> {
    let volume = match storage.location().ok_or(BuildError::InvalidBackend)? {
        Location::Pvc(name) => pod::pvc(name),
        Location::Nfs(NfsVolume { server, path }) => Volume {
            nfs: Some(NFSVolumeSource {
                server: server.clone(),
                path: path.clone(),
                read_only: None,
            }),
            ..Volume::default()
        },
        Location::Remote(_) => {
            return Ok(Mount::projected(
                "backend",
                BACKEND_DIR,
                credentials(storage, secret),
            ));
        }
    };

    Ok(Mount::new("repository", REPOSITORY_DIR, volume))
}

fn credentials(storage: Storage<'_>, name: Option<&str>) -> Vec<VolumeProjection> {
    let mut sources = Vec::new();
    if let Some(secret) = storage.secret() {
        let name = name.unwrap_or(&secret.reference.name);

        // A projection without items would expose every key.
        if !secret.required_keys.is_empty() {
            sources.push(project_secret(secret_keys(name, secret.required_keys)));
        }
        for key in secret.optional_keys {
            sources.push(project_secret(SecretProjection {
                optional: Some(true),
                ..secret_keys(name, &[*key])
            }));
        }
    }

    sources.extend(storage.ca_bundle().map(|ca| VolumeProjection {
        config_map: Some(ConfigMapProjection {
            name: ca.config_map_name.clone(),
            items: Some(vec![pod::key_to_path(&ca.key, BACKEND_CA)]),
            optional: None,
        }),
        ..VolumeProjection::default()
    }));
    sources
}

fn secret_keys(name: &str, keys: &[&str]) -> SecretProjection {
    SecretProjection {
        name: name.to_owned(),
        items: Some(keys.iter().map(|key| pod::key_to_path(key, key)).collect()),
        optional: None,
    }
}

fn project_secret(secret: SecretProjection) -> VolumeProjection {
    VolumeProjection {
        secret: Some(secret),
        ..VolumeProjection::default()
    }
}

/// Returns the parameters and the volume of a second storage, which is mounted at `path` under `name`.
pub fn second_storage(
    storage: Storage<'_>,
    name: &str,
    path: &str,
) -> Result<(BackendAccess, Mount), BuildError> {
    let original = mount(storage, None)?;
    let mut moved = Mount::new(name, path, original.volume);
    moved.mount.read_only = original.mount.read_only;
    Ok((backend_access(storage, path), moved))
}

/// Describes the storage to a mover that has its volume, if any, mounted at `mount`.
fn backend_access(storage: Storage<'_>, mount: &str) -> BackendAccess {
    match storage {
        Storage::Filesystem(filesystem) => directory(mount, &filesystem.path),
        Storage::S3(s3) => BackendAccess::S3(bucket(s3)),
        // `credentials` reads the field `auth` of each of the following.
        Storage::Azure(AzureBackend {
            storage_account,
            container,
            prefix,
            auth: _,
        }) => BackendAccess::Azure {
            account: storage_account.clone(),
            container: container.clone(),
            prefix: prefix.clone(),
        },
        Storage::Gcs(GcsBackend {
            bucket,
            prefix,
            auth: _,
        }) => BackendAccess::Gcs {
            bucket: bucket.clone(),
            prefix: prefix.clone(),
        },
        Storage::Sftp(SftpBackend {
            host,
            port,
            username,
            path,
            auth: _,
        }) => BackendAccess::Sftp {
            // kopia appends the port without adding brackets.
            host: Host::parse(host).to_string(),
            port: *port,
            username: username.clone(),
            path: path.clone(),
        },
        Storage::WebDav(WebDavBackend { url, auth: _ }) => BackendAccess::WebDav { url: url.clone() },
        // No mover reads this, because `mount` fails.
        Storage::Invalid => directory(mount, ""),
    }
}

/// The directory `path` of the volume that is mounted at `mount`.
fn directory(mount: &str, path: &str) -> BackendAccess {
    let path = match path.trim_matches('/') {
        "" => mount.to_owned(),
        relative => format!("{mount}/{relative}"),
    };
    BackendAccess::Filesystem { path }
}

/// Returns the connection parameters that are passed to a mover.
#[must_use]
pub fn access(view: &RepositoryView) -> RepositoryAccess {
    RepositoryAccess {
        engine: match view.spec.engine {
            Engine::Kopia => EngineKind::Kopia,
            // Validation rejects unknown engines before a Job is created.
            Engine::Restic | Engine::Unknown => EngineKind::Restic,
        },
        backend: backend_access(view.storage(), REPOSITORY_DIR),
        password_key: view.spec.encryption.password_secret_ref.key.clone(),
        unique_id: view.unique_id().cloned(),
        user: None,
        cache: None,
        kopia: None,
        throttle: view.mover_defaults().throttle.map(|limits| Throttle {
            upload: limits.upload_bytes_per_second.and_then(|n| n.try_into().ok()),
            download: limits.download_bytes_per_second.and_then(|n| n.try_into().ok()),
        }),
    }
}

fn bucket(s3: &S3Backend) -> BucketAccess {
    let S3Backend {
        bucket,
        prefix,
        endpoint: _, // Read by `host` and `is_plain_http`.
        region,
        tls,
        point_in_time,
        auth,
    } = s3.clone();
    let S3Tls {
        disable_tls: _, // Read by `is_plain_http`.
        insecure_skip_verify,
        ca_bundle_ref,
    } = tls.unwrap_or_default();

    BucketAccess {
        name: bucket,
        prefix,
        endpoint: s3.host().map(str::to_owned),
        region,
        disable_tls: s3.is_plain_http(),
        insecure_skip_verify,
        private_ca: ca_bundle_ref.is_some(),
        point_in_time,
        workload_identity: auth.workload_identity.is_some(),
    }
}
