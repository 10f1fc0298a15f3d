//! Maps a repository's storage backend (PVC, NFS or S3) to the connection parameters, volume, Secret keys and CA
//! bundle that a Job needs. Credentials are mounted as files and never passed in environment variables.

use crate::cache::views::RepositoryView;
use holdfast_api::repository::{Engine, NfsVolume, S3Backend};
use holdfast_protocol::work::{BucketAccess, EngineKind, RepositoryAccess, Throttle};
use holdfast_protocol::{BACKEND_CA, BACKEND_DIR, REPOSITORY_DIR};
use serde_json::{Value, json};

/// The Kubernetes resources that give a pod access to a backend.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Backend {
    /// A directory on the PVC with this name.
    Pvc(String),
    /// An NFS export. The `restricted` Pod Security level rejects this volume type.
    Nfs(NfsVolume),
    /// A network service.
    Remote(Remote),
}

/// The files that authenticate a connection to a network service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Remote {
    pub secret: String,
    pub required_keys: &'static [&'static str],
    pub optional_keys: &'static [&'static str],
    /// ConfigMap name and key.
    pub ca_bundle: Option<(String, String)>,
}

impl Backend {
    pub fn of(view: &RepositoryView) -> Self {
        if let Some(s3) = view.s3() {
            let ca = s3.tls.as_ref().and_then(|tls| tls.ca_bundle_ref.as_ref());
            return Self::Remote(Remote {
                secret: s3.auth.secret_name().to_owned(),
                required_keys: &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"],
                optional_keys: &["AWS_SESSION_TOKEN"],
                ca_bundle: ca.map(|ca| (ca.config_map_name.clone(), ca.key.clone())),
            });
        }
        match view.filesystem().and_then(|f| f.volume.nfs.as_ref()) {
            Some(nfs) => Self::Nfs(nfs.clone()),
            None => Self::Pvc(view.pvc_name().unwrap_or_default().to_owned()),
        }
    }

    /// Returns the pod volume and its mount.
    pub fn volume(&self) -> (Value, Value) {
        let volume = match self {
            Self::Pvc(name) => {
                json!({ "name": "repository", "persistentVolumeClaim": { "claimName": name } })
            }
            Self::Nfs(nfs) => json!({ "name": "repository", "nfs": nfs }),
            Self::Remote(remote) => return remote.volume(),
        };
        (
            volume,
            json!({ "name": "repository", "mountPath": REPOSITORY_DIR }),
        )
    }
}

impl Remote {
    fn volume(&self) -> (Value, Value) {
        let items = |keys: &[&str]| Value::from_iter(keys.iter().map(|k| json!({ "key": k, "path": k })));
        let name = &self.secret;
        let mut sources = vec![json!({ "secret": { "name": name, "items": items(self.required_keys) } })];
        for key in self.optional_keys {
            sources.push(json!({ "secret": { "name": name, "items": items(&[key]), "optional": true } }));
        }
        if let Some((name, key)) = &self.ca_bundle {
            let items = json!([{ "key": key, "path": BACKEND_CA }]);
            sources.push(json!({ "configMap": { "name": name, "items": items } }));
        }
        (
            json!({ "name": "backend", "projected": { "defaultMode": 0o440, "sources": sources } }),
            json!({ "name": "backend", "mountPath": BACKEND_DIR, "readOnly": true }),
        )
    }
}

fn repository_path(path: &str) -> String {
    match path.trim_matches('/') {
        "" => REPOSITORY_DIR.to_owned(),
        relative => format!("{REPOSITORY_DIR}/{relative}"),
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
        path: match view.s3() {
            None => repository_path(view.filesystem().map_or("/", |f| f.path.as_str())),
            Some(_) => String::new(),
        },
        bucket: view.s3().map(bucket),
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
