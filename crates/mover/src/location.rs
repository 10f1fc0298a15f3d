//! Where the repository of a work document is.
//!
//! **Promises.** Keys are read from the mounted files and are in no text. A path that holds nothing does not hide a Kopia
//! repository at the top of the volume.

use crate::run::failure;
use holdfast_engine::{Bucket, Keys, Location, Password, kopia};
use holdfast_protocol::outcome::{Failure, FailureClass};
use holdfast_protocol::work::{BucketAccess, EngineKind, RepositoryAccess};
use holdfast_protocol::{BACKEND_CA, REPOSITORY_DIR};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// The location, with the keys below `backend`.
///
/// # Errors
/// A failed connection: keys or certificates that are not there or not text.
pub(crate) fn of(access: &RepositoryAccess, backend: &Path) -> Result<Location, Failure> {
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
    } = bucket;
    let needed = |name: &str| read(backend, name)?.ok_or_else(|| refused(name, "it is not there"));
    Ok(Location::Bucket(Bucket {
        name: name.clone(),
        prefix: prefix.clone(),
        endpoint: endpoint.clone(),
        region: region.clone(),
        plain: *disable_tls,
        unverified: *insecure_skip_verify,
        authorities: if *private_ca {
            Some(needed(BACKEND_CA)?)
        } else {
            None
        },
        keys: Keys {
            id: needed("AWS_ACCESS_KEY_ID")?,
            secret: Password::new(needed("AWS_SECRET_ACCESS_KEY")?),
            session: read(backend, "AWS_SESSION_TOKEN")?.map(Password::new),
        },
    }))
}

/// Manifests of other operators may mean by the path where the volume is mounted, with the repository at its top. A new one
/// inside of that would hide all its snapshots, and restores would find nothing (`docs/backends.md`).
fn directory(access: &RepositoryAccess, volume: &Path) -> PathBuf {
    let named = Path::new(&access.path);
    let is_at_the_top = match access.engine {
        EngineKind::Kopia => {
            let holds_nothing = match std::fs::read_dir(named) {
                Ok(mut entries) => entries.next().is_none(),
                Err(cause) => cause.kind() == ErrorKind::NotFound,
            };
            holds_nothing && volume.join(kopia::FORMAT).exists()
        }
        EngineKind::Restic => false,
    };
    if is_at_the_top { volume } else { named }.to_owned()
}

fn refused(name: &str, why: &str) -> Failure {
    failure(
        FailureClass::BackendUnreachable,
        format!(
            "the object store cannot be asked: {why} (`{name}`). Check spec.backend.s3 of the repository, and the Secret and the ConfigMap that it names"
        ),
    )
}

/// The file's text without the line end that Secrets made from files have; none: no such file.
fn read(directory: &Path, name: &str) -> Result<Option<String>, Failure> {
    let bytes = match std::fs::read(directory.join(name)) {
        Ok(bytes) => bytes,
        Err(cause) if cause.kind() == ErrorKind::NotFound => return Ok(None),
        Err(cause) => return Err(refused(name, &cause.kind().to_string())),
    };
    let text = String::from_utf8(bytes).map_err(|_| refused(name, "it is not UTF-8 text"))?;
    let text = text.trim_end_matches(['\n', '\r']);
    if text.is_empty() {
        return Err(refused(name, "it is empty"));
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
            }),
            password_key: "KOPIA_PASSWORD".to_owned(),
            unique_id: None,
            user: None,
            cache: None,
            kopia: None,
        }
    }

    #[test]
    fn a_repository_at_the_top_of_the_volume_is_meant_unless_the_path_holds_anything() {
        let volume = tempfile::tempdir().expect("a directory");
        let (top, named) = (volume.path(), volume.path().join("repo"));
        let of = |engine| {
            let path = named.display().to_string();
            directory(
                &RepositoryAccess {
                    engine,
                    path,
                    bucket: None,
                    ..access()
                },
                top,
            )
        };
        assert_eq!(of(EngineKind::Kopia), named);
        std::fs::write(top.join(kopia::FORMAT), "").expect("written");
        assert_eq!(of(EngineKind::Kopia), top);
        assert_eq!(of(EngineKind::Restic), named);
        std::fs::create_dir(&named).expect("made");
        assert_eq!(of(EngineKind::Kopia), top);
        std::fs::write(named.join("q"), "").expect("written");
        assert_eq!(of(EngineKind::Kopia), named);
    }

    #[test]
    fn keys_and_authorities_are_read_from_the_mounted_files() {
        let dir = tempfile::tempdir().expect("a directory");
        let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).expect("written");
        for (name, text) in [
            ("AWS_ACCESS_KEY_ID", "id\n"),
            ("AWS_SECRET_ACCESS_KEY", ""),
            (BACKEND_CA, "PEM"),
        ] {
            let said = of(&access(), dir.path()).expect_err(name).message;
            assert!(said.contains("spec.backend.s3"), "{said}");
            write(name, text);
        }
        let said = of(&access(), dir.path()).expect_err("empty").message;
        assert!(said.contains("it is empty (`AWS_SECRET_ACCESS_KEY`)"), "{said}");
        write("AWS_SECRET_ACCESS_KEY", "hidden\n");
        let Location::Bucket(bucket) = of(&access(), dir.path()).expect("a location") else {
            panic!("no bucket");
        };
        assert_eq!(
            (bucket.keys.id.as_str(), bucket.keys.secret.expose()),
            ("id", "hidden")
        );
        assert_eq!(bucket.authorities.as_deref(), Some("PEM"));
        assert!(bucket.keys.session.is_none() && bucket.plain);
        write("AWS_SESSION_TOKEN", "token");
        let Location::Bucket(bucket) = of(&access(), dir.path()).expect("a location") else {
            panic!("no bucket");
        };
        assert_eq!(bucket.keys.session.expect("a token").expose(), "token");
    }
}
