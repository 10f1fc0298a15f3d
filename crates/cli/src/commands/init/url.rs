//! Turns a storage URL into the `spec.backend` of a Repository.
//!
//! Each scheme follows its usual client. A bucket's prefix is literal, as for the AWS CLI and gsutil. The URL of a file
//! server follows RFC 3986, with percent-encoding. `s3:ENDPOINT/BUCKET/PREFIX` is restic's syntax.

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_api::RepositorySpec;
use holdfast_api::backend::{
    AzureBackend, Backend, CloudAuth, FilesystemBackend, GcsBackend, NfsVolume, RepositoryVolume, S3Auth,
    S3Backend, SecretAuth, SecretRef, SftpBackend, WebDavBackend,
};
use holdfast_api::shared::LocalRef;
use percent_encoding::percent_decode_str;
use url::Url;

const SSH_PORT: u16 = 22;
const NFS_PORT: u16 = 2049;
/// Kopia cannot create a repository next to an unreadable `lost+found`, so the default on a PVC is a subdirectory.
const PVC_PATH: &str = "/repository";

const HAS_CREDENTIALS: &str =
    "the URL must not contain credentials: set the environment variables that --help lists";

/// The S3 settings that are not part of the URL.
#[derive(Debug, Default, clap::Args)]
pub struct S3Flags {
    /// S3 server, such as http://minio.minio:9000, as the cluster reaches it. Defaults to AWS.
    #[arg(long, value_name = "URL", env = "AWS_ENDPOINT_URL")]
    pub endpoint: Option<String>,
    /// S3 region.
    #[arg(long, env = "AWS_REGION")]
    pub region: Option<String>,
}

/// Builds the backend for `url`, with its credentials in the Secret `secret`.
///
/// # Errors
/// If the scheme is unknown, or the URL lacks a part, contains a password or has a part that the backend cannot use.
pub fn backend(url: &str, flags: &S3Flags, secret: &str) -> Result<Backend> {
    if let Some(address) = url.strip_prefix("s3:").filter(|rest| !rest.starts_with("//")) {
        return restic_s3(address, flags, secret);
    }

    let (scheme, address) = url.split_once("://").unwrap_or(("", url));
    let scheme = &*scheme.to_ascii_lowercase();
    let (host, path) = address.split_once('/').unwrap_or((address, ""));
    let (user, host) = host.rsplit_once('@').unwrap_or(("", host));

    ensure!(
        user.is_empty() || (scheme == "sftp" && !user.contains(':')),
        HAS_CREDENTIALS
    );
    ensure!(
        !host.is_empty(),
        "the URL names no bucket, server or PVC: see --help for examples"
    );
    ensure!(
        !address.contains(['?', '#']),
        "the URL must not have a query: use --endpoint and --region"
    );

    let secret_ref = SecretRef {
        name: secret.to_owned(),
        namespace: None,
    };
    let mut backend = Backend::default();
    match scheme {
        "s3" => backend.s3 = Some(s3(host, path, flags, secret_ref)?),
        "gs" => {
            backend.gcs = Some(GcsBackend {
                bucket: host.to_owned(),
                prefix: prefix(path),
                auth: cloud_auth(secret_ref),
            });
        }
        "azure" => backend.azure = Some(azure(host, path, secret_ref)?),
        "sftp" => {
            ensure!(
                !user.is_empty() && !path.is_empty(),
                "the URL is incomplete: use sftp://USER@HOST/PATH"
            );
            backend.sftp = Some(sftp(url, user, secret_ref)?);
        }
        "webdav" | "webdav+http" => {
            let protocol = if scheme == "webdav" { "https" } else { "http" };
            backend.web_dav = Some(WebDavBackend {
                url: format!("{protocol}://{address}"),
                auth: SecretAuth { secret_ref },
            });
        }
        "nfs" => backend.filesystem = Some(nfs(url)?),
        "pvc" => backend.filesystem = Some(pvc(host, path)),
        "http" | "https" => bail!(
            "the URL does not say what kind of server that is: for S3, use s3://BUCKET/PREFIX --endpoint {scheme}://{host}"
        ),
        _ => bail!("the URL must start with s3://, gs://, azure://, sftp://, webdav://, nfs:// or pvc://"),
    }
    Ok(backend)
}

/// Kopia uses a prefix exactly as written, so a directory must end with a slash.
fn prefix(path: &str) -> String {
    match path.trim_matches('/') {
        "" => String::new(),
        path => format!("{path}/"),
    }
}

/// The other place that users write with the same URL: a prefix without its last slash, or the root of a PVC.
pub fn other_spelling(spec: &RepositorySpec) -> Option<RepositorySpec> {
    let mut other = spec.clone();
    let at = &mut other.backend;
    if let Some(directory) = &mut at.filesystem {
        directory.path = (directory.path == PVC_PATH).then(|| "/".to_owned())?;
    } else {
        let s3 = at.s3.as_mut().map(|at| &mut at.prefix);
        let gcs = at.gcs.as_mut().map(|at| &mut at.prefix);
        s3.or(gcs).or(at.azure.as_mut().map(|at| &mut at.prefix))?.pop()?;
    }
    Some(other)
}

fn cloud_auth(secret_ref: SecretRef) -> CloudAuth {
    CloudAuth {
        secret_ref: Some(secret_ref),
        workload_identity: None,
    }
}

fn s3(bucket: &str, path: &str, flags: &S3Flags, secret_ref: SecretRef) -> Result<S3Backend> {
    let has_port = bucket
        .rsplit_once(':')
        .is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    ensure!(
        !has_port && !bucket.ends_with(".amazonaws.com"),
        "{bucket} is a server, not a bucket: use s3://BUCKET/PREFIX, and name the server with --endpoint"
    );

    Ok(S3Backend {
        bucket: bucket.to_owned(),
        prefix: prefix(path),
        endpoint: flags.endpoint.clone().filter(|value| !value.is_empty()),
        region: flags.region.clone().filter(|value| !value.is_empty()),
        tls: None,
        auth: S3Auth {
            secret_ref: Some(secret_ref),
            workload_identity: None,
        },
        point_in_time: None,
    })
}

fn azure(account: &str, path: &str, secret_ref: SecretRef) -> Result<AzureBackend> {
    let (container, path) = path.split_once('/').unwrap_or((path, ""));
    ensure!(
        !container.is_empty(),
        "the URL names no container: use azure://ACCOUNT/CONTAINER/PREFIX"
    );

    Ok(AzureBackend {
        storage_account: account.to_owned(),
        container: container.to_owned(),
        prefix: prefix(path),
        auth: cloud_auth(secret_ref),
    })
}

fn sftp(url: &str, user: &str, secret_ref: SecretRef) -> Result<SftpBackend> {
    let FileServer { host, port, path } = FileServer::parse(url)?;
    ensure!(
        !path.starts_with("/~"),
        "the path must not be relative to a home directory: use the absolute path, such as /home/USER/backups"
    );

    Ok(SftpBackend {
        host,
        port: port.unwrap_or(SSH_PORT),
        username: decode(user)?,
        path,
        auth: SecretAuth { secret_ref },
    })
}

fn nfs(url: &str) -> Result<FilesystemBackend> {
    let FileServer { host, port, path } = FileServer::parse(url)?;
    ensure!(
        port.is_none_or(|port| port == NFS_PORT),
        "a pod's NFS volume cannot set a port: create a PersistentVolume with mountOptions, and use pvc://NAME"
    );

    Ok(FilesystemBackend {
        path: "/".to_owned(),
        volume: RepositoryVolume {
            pvc: None,
            nfs: Some(NfsVolume { server: host, path }),
        },
    })
}

fn pvc(name: &str, path: &str) -> FilesystemBackend {
    let path = if path.is_empty() { PVC_PATH } else { path };
    FilesystemBackend {
        path: format!("/{}", path.trim_matches('/')),
        volume: RepositoryVolume {
            pvc: Some(LocalRef {
                name: name.to_owned(),
            }),
            nfs: None,
        },
    }
}

/// The endpoint in the URL replaces `--endpoint`, which may come from the environment.
fn restic_s3(address: &str, flags: &S3Flags, secret: &str) -> Result<Backend> {
    let (scheme, address) = address.split_once("://").unwrap_or(("https", address));
    let (host, path) = address.split_once('/').unwrap_or((address, ""));
    ensure!(!host.contains('@'), HAS_CREDENTIALS);

    let flags = S3Flags {
        endpoint: Some(format!("{scheme}://{host}")),
        region: flags.region.clone(),
    };
    backend(&format!("s3://{path}"), &flags, secret)
}

/// The parts of an SFTP or NFS URL.
struct FileServer {
    host: String,
    port: Option<u16>,
    /// The absolute, decoded path.
    path: String,
}

impl FileServer {
    fn parse(url: &str) -> Result<Self> {
        let parsed = Url::parse(url).context("the URL is invalid")?;
        Ok(Self {
            host: parsed.host_str().unwrap_or_default().to_owned(),
            port: parsed.port(),
            path: format!("/{}", decode(parsed.path())?.trim_matches('/')),
        })
    }
}

fn decode(part: &str) -> Result<String> {
    let text = percent_decode_str(part).decode_utf8();
    Ok(text
        .context("the URL has percent-encoded text that is not UTF-8")?
        .into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn each_scheme_gives_its_backend() {
        for (url, location) in [
            ("s3://bucket/team/shop", "s3://bucket/team/shop/"),
            ("s3://bucket", "s3://bucket/"),
            ("gs://bucket/shop/", "gs://bucket/shop/"),
            ("azure://account/container/shop", "azure://container/shop/"),
            ("sftp://backup@nas:2222/tank/shop", "sftp://nas:2222/tank/shop"),
            ("sftp://backup@[::1]/tank", "sftp://[::1]:22/tank"),
            ("webdav://nas/shop", "webdav://nas/shop"),
            ("nfs://nas:/tank/shop", "nfs://nas/tank/shop"),
            ("pvc://vault", "pvc://vault"),
        ] {
            let parsed = backend(url, &S3Flags::default(), "keys").unwrap();
            assert_eq!(parsed.storage().location().unwrap().to_string(), location);
        }
    }

    #[test]
    fn urls_mean_what_they_mean_to_other_clients() {
        for (url, field, value) in [
            ("S3://bucket/a%20b", "/s3/prefix", "a%20b/"),
            ("s3:http://minio:9000/b/shop", "/s3/endpoint", "http://minio:9000"),
            (
                "s3:s3.example.org/b/shop",
                "/s3/endpoint",
                "https://s3.example.org",
            ),
            ("s3:s3.example.org/b/shop", "/s3/bucket", "b"),
            ("sftp://me%40corp@nas/tank", "/sftp/username", "me@corp"),
            ("sftp://me@nas//My%20Backups", "/sftp/path", "/My Backups"),
            ("webdav://nas/a%20b", "/webDav/url", "https://nas/a%20b"),
            ("nfs://nas:2049/a%20b", "/filesystem/volume/nfs/server", "nas"),
            ("nfs://nas:2049/a%20b", "/filesystem/volume/nfs/path", "/a b"),
        ] {
            let parsed = backend(url, &S3Flags::default(), "keys").unwrap();
            assert_eq!(json!(parsed).pointer(field), Some(&json!(value)), "{url}");
        }
    }

    #[test]
    fn mistakes_are_explained_without_repeating_a_password() {
        for (url, advice) in [
            ("http://minio:9000/bucket", "--endpoint http://minio:9000"),
            ("bucket/shop", "must start with s3://"),
            ("s3://key:hunter2@bucket", "must not contain credentials"),
            ("sftp://backup:hunter2@nas/tank", "must not contain credentials"),
            ("sftp://nas/tank", "USER@HOST"),
            ("azure://account", "CONTAINER"),
            ("s3://", "no bucket"),
            ("s3://minio:9000/bucket", "--endpoint"),
            (
                "s3:https://key:hunter2@minio/bucket",
                "must not contain credentials",
            ),
            ("sftp://backup@nas/~/shop", "absolute path"),
            ("nfs://nas:2050/tank", "mountOptions"),
        ] {
            let error = backend(url, &S3Flags::default(), "keys").unwrap_err().to_string();
            assert!(
                error.contains(advice) && !error.contains("hunter2"),
                "{url}: {error}"
            );
        }
    }
}
