//! Builds the repository location from the job spec and the mounted S3 credentials.

use crate::run::failure;
use holdfast_engine::{Bucket, Location, Password, S3Credentials, kopia};
use holdfast_protocol::outcome::{Failure, FailureClass};
use holdfast_protocol::work::{BucketAccess, EngineKind, RepositoryAccess};
use holdfast_protocol::{BACKEND_CA, REPOSITORY_DIR};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// Fails if a required credential or CA file in `backend` is missing, empty or not UTF-8.
pub(crate) fn resolve(access: &RepositoryAccess, backend: &Path) -> Result<Location, Failure> {
    let Some(bucket) = &access.bucket else {
        return Ok(Location::Directory(directory(access, Path::new(REPOSITORY_DIR))));
    };
    let BucketAccess {
        name,
        prefix,
        endpoint,
        region,
        disable_tls,
        insecure_skip_verify,
        private_ca,
        point_in_time: _,
    } = bucket;
    let required = |name: &str| read(backend, name)?.ok_or_else(|| invalid(name, "the key is missing"));
    Ok(Location::Bucket(Bucket {
        name: name.clone(),
        prefix: prefix.clone(),
        endpoint: endpoint.clone(),
        region: region.clone(),
        disable_tls: *disable_tls,
        insecure_skip_verify: *insecure_skip_verify,
        ca_bundle: if *private_ca {
            Some(required(BACKEND_CA)?)
        } else {
            None
        },
        keys: S3Credentials {
            id: required("AWS_ACCESS_KEY_ID")?,
            secret: Password::new(required("AWS_SECRET_ACCESS_KEY")?),
            session: read(backend, "AWS_SESSION_TOKEN")?.map(Password::new),
        },
    }))
}

/// Falls back to a Kopia repository at the volume root if the path is empty. Other operators use `path` as
/// the mount point, and a new nested repository would hide their snapshots (`docs/backends.md`).
pub(crate) fn directory(access: &RepositoryAccess, volume: &Path) -> PathBuf {
    let configured = Path::new(&access.path);
    let use_root = match access.engine {
        EngineKind::Kopia => {
            let is_empty = match std::fs::read_dir(configured) {
                Ok(mut entries) => entries.next().is_none(),
                Err(cause) => cause.kind() == ErrorKind::NotFound,
            };
            is_empty && volume.join(kopia::FORMAT).exists()
        }
        EngineKind::Restic => false,
    };
    if use_root { volume } else { configured }.to_owned()
}

fn invalid(name: &str, why: &str) -> Failure {
    failure(
        FailureClass::BackendUnreachable,
        format!(
            "cannot load the S3 credentials or CA bundle: {why} (`{name}`). Check the repository's \
             spec.backend.s3 and the Secret and ConfigMap it references"
        ),
    )
}

/// Reads a file without trailing newlines; `None` if it does not exist.
fn read(directory: &Path, name: &str) -> Result<Option<String>, Failure> {
    let bytes = match std::fs::read(directory.join(name)) {
        Ok(bytes) => bytes,
        Err(cause) if cause.kind() == ErrorKind::NotFound => return Ok(None),
        Err(cause) => return Err(invalid(name, &cause.kind().to_string())),
    };
    let text = String::from_utf8(bytes).map_err(|_| invalid(name, "the value is not UTF-8"))?;
    let text = text.trim_end_matches(['\n', '\r']);
    if text.is_empty() {
        return Err(invalid(name, "the value is empty"));
    }
    Ok(Some(text.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn access() -> RepositoryAccess {
        RepositoryAccess {
            engine: EngineKind::Restic,
            path: String::new(),
            bucket: Some(BucketAccess {
                name: "backups".to_owned(),
                prefix: "a/".to_owned(),
                endpoint: Some("s3:9000".to_owned()),
                region: None,
                disable_tls: true,
                insecure_skip_verify: false,
                private_ca: true,
                point_in_time: None,
            }),
            password_key: "KOPIA_PASSWORD".to_owned(),
            unique_id: None,
            user: None,
            cache: None,
            kopia: None,
            throttle: None,
        }
    }

    #[test]
    fn empty_path_falls_back_to_repository_at_volume_root() {
        let volume = tempfile::tempdir().expect("a directory");
        let (root, configured) = (volume.path(), volume.path().join("repo"));
        let resolve = |engine| {
            let path = configured.display().to_string();
            directory(
                &RepositoryAccess {
                    engine,
                    path,
                    bucket: None,
                    ..access()
                },
                root,
            )
        };
        assert_eq!(resolve(EngineKind::Kopia), configured);
        std::fs::write(root.join(kopia::FORMAT), "").expect("written");
        assert_eq!(resolve(EngineKind::Kopia), root);
        assert_eq!(resolve(EngineKind::Restic), configured);
        std::fs::create_dir(&configured).expect("made");
        assert_eq!(resolve(EngineKind::Kopia), root);
        std::fs::write(configured.join("q"), "").expect("written");
        assert_eq!(resolve(EngineKind::Kopia), configured);
    }

    #[test]
    fn reads_credentials_and_ca_from_mounted_files() {
        let dir = tempfile::tempdir().expect("a directory");
        let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).expect("written");
        for (name, text) in [
            ("AWS_ACCESS_KEY_ID", "id\n"),
            ("AWS_SECRET_ACCESS_KEY", ""),
            (BACKEND_CA, "PEM"),
        ] {
            let message = resolve(&access(), dir.path()).expect_err(name).message;
            assert!(message.contains("spec.backend.s3"), "{message}");
            write(name, text);
        }
        let message = resolve(&access(), dir.path()).expect_err("empty").message;
        assert!(
            message.contains("the value is empty (`AWS_SECRET_ACCESS_KEY`)"),
            "{message}"
        );
        write("AWS_SECRET_ACCESS_KEY", "hidden\n");
        let Location::Bucket(bucket) = resolve(&access(), dir.path()).expect("a location") else {
            panic!("no bucket");
        };
        assert_eq!(
            (bucket.keys.id.as_str(), bucket.keys.secret.expose()),
            ("id", "hidden")
        );
        assert_eq!(bucket.ca_bundle.as_deref(), Some("PEM"));
        assert!(bucket.keys.session.is_none() && bucket.disable_tls);
        write("AWS_SESSION_TOKEN", "token");
        let Location::Bucket(bucket) = resolve(&access(), dir.path()).expect("a location") else {
            panic!("no bucket");
        };
        assert_eq!(bucket.keys.session.expect("a token").expose(), "token");
    }
}
