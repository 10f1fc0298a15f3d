//! The storage of a repository. Only this module tells the backends apart: the engines distinguish just a local
//! directory from remote storage. `Debug` and `Display` never print secrets.

pub(crate) mod auth;
mod checksum;
pub(crate) mod client;
mod cloud;
mod identity;
pub(crate) mod listing;
pub(crate) mod lock;
pub(crate) mod object_lock;
mod read_timeout;
mod s3;
mod service;
pub(crate) mod web_dav;

use crate::{EngineError, ErrorClass, Password};
use holdfast_protocol::backend::BackendAccess;
use holdfast_protocol::text::decode;
use jiff::Timestamp;
pub use s3::{Bucket, S3Credentials};
use serde_json::{Value, json};
pub use service::Service;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fmt, fs, io, thread};
use tokio::task::JoinSet;

type Error = Box<dyn std::error::Error>;

/// Where a repository is stored, with the credentials for it.
#[derive(Debug, Clone)]
pub enum Location {
    Directory(PathBuf),
    /// A prefix in an S3 bucket.
    S3(Bucket),
    /// A network service that only the Kopia engine supports.
    Service(Service),
}

/// The modes in a Kopia repository. Movers run as several users, and a file server may ignore the supplemental group of one
/// that reads. The files are encrypted, and Restic's have the same modes.
const FILE_MODE: u32 = 0o664;
const DIRECTORY_MODE: u32 = 0o775;

/// What the kopia CLI needs to reach a location.
#[derive(Default)]
pub(crate) struct KopiaStorage {
    /// The storage type and its flags, for `repository connect`, `create` and `sync-to`. Never secret.
    pub(crate) arguments: Vec<OsString>,
    pub(crate) environment: Vec<(&'static str, String)>,
    /// Environment variables whose values are redacted from kopia's output.
    pub(crate) secrets: Vec<(&'static str, Password)>,
    /// The relay that the arguments name, if any. It ends when this value is dropped.
    _relay: JoinSet<io::Result<()>>,
}

impl Location {
    /// Combines a job spec's backend with the credentials and CA bundle in the directory `mount`.
    ///
    /// # Errors
    /// [`ErrorClass::Unreachable`] if a required file is missing, or a file is empty or not UTF-8. With workload
    /// identity, [`ErrorClass::CredentialsRefused`] if the pod has no token or AWS rejects it, and
    /// [`ErrorClass::Unreachable`] if AWS does not answer.
    pub fn load(access: &BackendAccess, mount: &Path) -> Result<Self, EngineError> {
        let files = |backend| MountedFiles { mount, backend };
        Ok(match access {
            BackendAccess::Filesystem { path } => Self::Directory(path.into()),
            BackendAccess::S3(bucket) => Self::S3(Bucket::load(bucket, &files("s3"))?),
            BackendAccess::Azure {
                account,
                container,
                prefix,
            } => Self::Service(Service::azure(account, container, prefix, &files("azure"))?),
            BackendAccess::Gcs { bucket, prefix } => {
                Self::Service(Service::gcs(bucket, prefix, &files("gcs"))?)
            }
            BackendAccess::Sftp {
                host,
                port,
                username,
                path,
            } => Self::Service(Service::sftp(host, *port, username, path, &files("sftp"))?),
            BackendAccess::WebDav { url } => Self::Service(Service::web_dav(url, &files("webDav"))?),
        })
    }

    /// The local directory; `None` for remote storage.
    #[must_use]
    pub fn directory(&self) -> Option<&Path> {
        match self {
            Self::Directory(path) => Some(path),
            Self::S3(_) | Self::Service(_) => None,
        }
    }

    /// Whether Holdfast has no client of its own for the storage.
    pub(crate) fn is_kopia_only(&self) -> bool {
        matches!(self, Self::Service(Service { cloud: None, .. }))
    }

    fn cloud(&self) -> Option<&cloud::Cloud> {
        match self {
            Self::Directory(_) | Self::S3(_) => None,
            Self::Service(service) => service.cloud.as_ref(),
        }
    }

    /// The text that precedes the name of every remote object.
    pub(crate) fn prefix(&self) -> &str {
        match self {
            Self::Directory(_) => "",
            Self::S3(bucket) => &bucket.access.prefix,
            Self::Service(service) => &service.prefix,
        }
    }

    /// The past time at which the storage is opened, read-only.
    pub(crate) fn point_in_time(&self) -> Option<Timestamp> {
        match self {
            Self::Directory(_) | Self::Service(_) => None,
            Self::S3(bucket) => bucket.access.point_in_time,
        }
    }

    /// The environment variables with which kopia finds the workload identity, if the location uses one.
    pub(crate) fn identity_environment(&self) -> Vec<(&'static str, String)> {
        if matches!(self, Self::S3(Bucket { keys: None, .. })) {
            identity::environment()
        } else {
            Vec::new()
        }
    }

    /// The field `storage` that `kopia repository connect` would write to its config file. It has the credentials. `None` for
    /// storage that only kopia can reach.
    pub(crate) fn kopia_config(&self) -> Option<Value> {
        match self {
            Self::Directory(root) => Some(json!({
                "type": "filesystem",
                "config": { "path": root.to_str()?, "fileMode": FILE_MODE, "dirMode": DIRECTORY_MODE },
            })),
            Self::S3(bucket) => Some(json!({ "type": "s3", "config": bucket.kopia_config() })),
            Self::Service(service) => self.cloud()?.kopia_config(&service.prefix),
        }
    }

    /// Writes the files that kopia's arguments refer to into the private directory `home`.
    pub(crate) fn kopia_storage(&self, home: &Path) -> io::Result<KopiaStorage> {
        match self {
            Self::Directory(root) => Ok(KopiaStorage {
                arguments: vec![
                    "filesystem".into(),
                    path_flag("--path=", root),
                    format!("--file-mode={FILE_MODE:04o}").into(),
                    format!("--dir-mode={DIRECTORY_MODE:04o}").into(),
                ],
                ..KopiaStorage::default()
            }),
            Self::S3(bucket) => bucket.kopia_storage(home),
            Self::Service(service) => service.kopia_storage(home),
        }
    }

    /// Asks an S3 server for the bucket's region, unless one is configured.
    pub(crate) fn with_region(&self) -> Self {
        match self {
            Self::Directory(_) | Self::Service(_) => self.clone(),
            Self::S3(bucket) => Self::S3(bucket.with_region()),
        }
    }

    /// Implements [`crate::outage::probe`].
    pub(crate) fn check_available(&self, context: &str, timeout: Duration) -> Result<(), EngineError> {
        match self {
            Self::Directory(_) | Self::Service(_) => Ok(()),
            Self::S3(bucket) => bucket.check_available(context, timeout),
        }
    }

    /// Reads the first pages of a bucket's listing, which show whether the server repeats them.
    pub(crate) fn list_first_pages(&self) -> Result<(), Error> {
        match self {
            Self::Directory(_) | Self::Service(_) => Ok(()),
            Self::S3(bucket) => bucket.with_region().list_first_pages(),
        }
    }

    /// Writes and deletes a small object in a bucket, and returns the error of the write, if any. `None` for other storage.
    pub(crate) fn test_write(&self, name: &str) -> Option<object_store::Error> {
        match self {
            Self::Directory(_) | Self::Service(_) => None,
            Self::S3(bucket) => bucket.test_write(name),
        }
    }

    /// The client of an S3 location. Sends no request.
    pub(crate) fn s3_client(&self) -> Result<object_store::aws::AmazonS3, Error> {
        match self {
            Self::Directory(_) => Err("a directory is not an object store".into()),
            Self::S3(bucket) => bucket.store(),
            Self::Service(_) => Err("the backend requires engine Kopia".into()),
        }
    }

    /// The name of any object in remote storage. `None` only if the location is known to be empty.
    pub(crate) fn any_object(&self) -> Result<Option<String>, Error> {
        match self {
            Self::Directory(_) => Err("a directory is not an object store".into()),
            Self::S3(bucket) => bucket.with_region().any_key(),
            Self::Service(_) => Err("only kopia can list the backend".into()),
        }
    }
}

impl From<&Path> for Location {
    fn from(directory: &Path) -> Self {
        Self::Directory(directory.to_owned())
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) => path.display().fmt(f),
            Self::S3(bucket) => bucket.fmt(f),
            Self::Service(service) => service.fmt(f),
        }
    }
}

/// A runtime on the calling thread, from which blocking code sends requests to remote storage.
pub(crate) fn request_runtime() -> io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}

/// Sends requests from any thread. `None` if they take longer than `timeout`.
pub(crate) fn finish_within<T: Send>(
    timeout: Duration,
    requests: impl Future<Output = T> + Send,
) -> Option<T> {
    let run = || {
        let runtime = request_runtime().ok()?;
        let result = runtime.block_on(async { tokio::time::timeout(timeout, requests).await });
        // Dropping the runtime would wait for a DNS query that hangs.
        runtime.shutdown_background();
        result.ok()
    };

    // Starting a runtime panics on a thread that already runs one, so this uses a new thread.
    thread::scope(|scope| {
        thread::Builder::new()
            .spawn_scoped(scope, run)
            .ok()?
            .join()
            .ok()?
    })
}

/// Appends a path, which need not be UTF-8, to `flag`.
pub(crate) fn path_flag(flag: &str, path: &Path) -> OsString {
    let mut argument = OsString::from(flag);
    argument.push(path);
    argument
}

/// The keys of a backend's Secret and its CA bundle, one file each.
struct MountedFiles<'a> {
    mount: &'a Path,
    /// The field of `spec.backend`.
    backend: &'static str,
}

impl MountedFiles<'_> {
    fn required(&self, name: &str) -> Result<String, EngineError> {
        self.optional(name)?
            .ok_or_else(|| self.invalid(name, "the key is missing"))
    }

    /// Reads a file without trailing newlines; `None` if it does not exist.
    fn optional(&self, name: &str) -> Result<Option<String>, EngineError> {
        let bytes = match fs::read(self.mount.join(name)) {
            Ok(bytes) => bytes,
            Err(cause) if cause.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(cause) => return Err(self.invalid(name, &cause.kind().to_string())),
        };

        let text = decode(&bytes).map_err(|cause| self.invalid(name, &cause.to_string()))?;
        match text.trim_end_matches(['\n', '\r']) {
            "" => Err(self.invalid(name, "the value is empty")),
            value => Ok(Some(value.to_owned())),
        }
    }

    fn invalid(&self, name: &str, why: &str) -> EngineError {
        let context = "cannot load the backend's credentials or CA bundle";
        let backend = self.backend;
        let advice = format!(
            "Check the repository's spec.backend.{backend} and the Secret and ConfigMap it references"
        );
        EngineError::new(
            ErrorClass::Unreachable,
            context,
            format!("{why} (`{name}`)"),
            &advice,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_protocol::BACKEND_CA;

    #[test]
    fn credentials_are_read_from_mounted_files_and_never_printed() {
        let access = serde_json::json!({ "s3": {
            "name": "backups", "prefix": "a/", "endpoint": "s3.example.org", "privateCa": true,
        } });
        let access = serde_json::from_value(access).expect("a backend");
        let dir = tempfile::tempdir().expect("a directory");
        let write = |name: &str, text: &str| fs::write(dir.path().join(name), text).expect("written");
        let load = || Location::load(&access, dir.path());
        for (name, text) in [
            ("AWS_ACCESS_KEY_ID", "id\n"),
            ("AWS_SECRET_ACCESS_KEY", ""),
            (BACKEND_CA, "PEM"),
        ] {
            let error = load().expect_err(name);
            assert_eq!(error.class(), ErrorClass::Unreachable);
            assert!(error.to_string().contains("spec.backend.s3"), "{error}");
            write(name, text);
        }
        let message = load().expect_err("empty").to_string();
        assert!(
            message.contains("the value is empty (`AWS_SECRET_ACCESS_KEY`)"),
            "{message}"
        );
        write("AWS_SECRET_ACCESS_KEY", "hidden\n");
        let bucket = || {
            let Ok(Location::S3(bucket)) = load() else {
                panic!("not a bucket: {:?}", load());
            };
            (bucket.keys.expect("keys"), bucket.ca_bundle)
        };
        let (keys, ca_bundle) = bucket();
        assert_eq!((keys.id.as_str(), keys.secret.expose()), ("id", "hidden"));
        assert_eq!(ca_bundle.as_deref(), Some("PEM"));
        assert!(keys.session.is_none());
        write("AWS_SESSION_TOKEN", "hidden too");
        assert_eq!(bucket().0.session.expect("a token").expose(), "hidden too");

        let location = load().expect("a location");
        let arguments = location.kopia_storage(dir.path()).expect("arguments").arguments;
        assert!(!format!("{location:?} {arguments:?}").contains("hidden"));
        assert_eq!(
            location.to_string(),
            "s3 bucket backups, prefix a/, on s3.example.org"
        );
    }
}
