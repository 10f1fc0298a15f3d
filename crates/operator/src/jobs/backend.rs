//! Maps a repository's storage to the connection parameters and the volume that a Job needs. Credentials are mounted
//! as files and never passed in environment variables.

use super::BuildError;
use crate::cache::views::RepositoryView;
use holdfast_api::backend::{Location, S3Backend, Storage};
use holdfast_api::repository::Engine;
use holdfast_protocol::backend::{BackendAccess, BucketAccess};
use holdfast_protocol::work::{EngineKind, RepositoryAccess, Throttle};
use holdfast_protocol::{BACKEND_CA, BACKEND_DIR, REPOSITORY_DIR};
use serde_json::{Value, json};

/// Returns the pod volume with the data or the credentials, and its mount. `secret` replaces the Secret's name.
pub fn volume(storage: Storage<'_>, secret: Option<&str>) -> Result<(Value, Value), BuildError> {
    let volume = match storage.location().ok_or(BuildError::InvalidBackend)? {
        Location::Pvc(name) => {
            json!({ "name": "repository", "persistentVolumeClaim": { "claimName": name } })
        }
        Location::Nfs(nfs) => json!({ "name": "repository", "nfs": nfs }),
        Location::Remote(_) => return Ok(credentials(storage, secret)),
    };
    Ok((
        volume,
        json!({ "name": "repository", "mountPath": REPOSITORY_DIR }),
    ))
}

fn credentials(storage: Storage<'_>, name: Option<&str>) -> (Value, Value) {
    let items = |keys: &[&str]| Value::from_iter(keys.iter().map(|k| json!({ "key": k, "path": k })));
    let mut sources = Vec::new();
    if let Some(secret) = storage.secret() {
        let name = name.unwrap_or(&secret.reference.name);
        sources.push(json!({ "secret": { "name": name, "items": items(secret.required_keys) } }));
        for key in secret.optional_keys {
            sources.push(json!({ "secret": { "name": name, "items": items(&[key]), "optional": true } }));
        }
    }
    if let Some(ca) = storage.ca_bundle() {
        let items = json!([{ "key": ca.key, "path": BACKEND_CA }]);
        sources.push(json!({ "configMap": { "name": ca.config_map_name, "items": items } }));
    }
    (
        json!({ "name": "backend", "projected": { "defaultMode": 0o440, "sources": sources } }),
        json!({ "name": "backend", "mountPath": BACKEND_DIR, "readOnly": true }),
    )
}

/// Describes the storage to a mover that has its volume, if any, mounted at `mount`.
#[must_use]
pub fn backend_access(storage: Storage<'_>, mount: &str) -> BackendAccess {
    let directory = |path: &str| BackendAccess::Filesystem {
        path: match path.trim_matches('/') {
            "" => mount.to_owned(),
            relative => format!("{mount}/{relative}"),
        },
    };
    match storage {
        Storage::Filesystem(filesystem) => directory(&filesystem.path),
        Storage::S3(s3) => BackendAccess::S3(bucket(s3)),
        // No mover reads this, because `volume` fails.
        Storage::Invalid => directory(""),
    }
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
        unique_id: view.unique_id().map(str::to_owned),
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
    let tls = s3.tls.clone().unwrap_or_default();
    BucketAccess {
        name: s3.bucket.clone(),
        prefix: s3.prefix.clone(),
        endpoint: s3.endpoint.clone(),
        region: s3.region.clone(),
        disable_tls: tls.disable_tls,
        insecure_skip_verify: tls.insecure_skip_verify,
        private_ca: tls.ca_bundle_ref.is_some(),
        point_in_time: s3.point_in_time,
    }
}
