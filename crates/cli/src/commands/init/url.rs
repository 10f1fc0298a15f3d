//! Turns a storage URL into the `spec.backend` of a Repository.
//!
//! Each scheme follows its usual client. A bucket's prefix is literal, as for the AWS CLI and gsutil. The URL of a file
//! server follows RFC 3986, with percent-encoding. `s3:ENDPOINT/BUCKET/PREFIX` is restic's syntax.

use anyhow::{Context as _, Result, bail, ensure};
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};
use url::Url;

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
pub fn backend(url: &str, flags: &S3Flags, secret: &str) -> Result<Value> {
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
    let auth = json!({ "secretRef": { "name": secret } });
    // Kopia uses a prefix exactly as written.
    let prefix = |path: &str| match path.trim_matches('/') {
        "" => String::new(),
        path => format!("{path}/"),
    };
    let directory = format!("/{}", path.trim_matches('/'));
    Ok(match scheme {
        "s3" => {
            let has_port = host
                .rsplit_once(':')
                .is_some_and(|(_, port)| port.parse::<u16>().is_ok());
            ensure!(
                !has_port && !host.ends_with(".amazonaws.com"),
                "{host} is a server, not a bucket: use s3://BUCKET/PREFIX, and name the server with --endpoint"
            );
            let mut s3 = json!({ "bucket": host, "prefix": prefix(path), "auth": auth });
            for (field, value) in [("endpoint", &flags.endpoint), ("region", &flags.region)] {
                if let Some(value) = value.as_ref().filter(|value| !value.is_empty()) {
                    s3[field] = json!(value);
                }
            }
            json!({ "s3": s3 })
        }
        "gs" => json!({ "gcs": { "bucket": host, "prefix": prefix(path), "auth": auth } }),
        "azure" => {
            let (container, path) = path.split_once('/').unwrap_or((path, ""));
            ensure!(
                !container.is_empty(),
                "the URL names no container: use azure://ACCOUNT/CONTAINER/PREFIX"
            );
            json!({ "azure": { "storageAccount": host, "container": container, "prefix": prefix(path), "auth": auth } })
        }
        "sftp" => {
            ensure!(
                !user.is_empty() && !path.is_empty(),
                "the URL is incomplete: use sftp://USER@HOST/PATH"
            );
            let (parsed, path) = file_server(url)?;
            ensure!(
                !path.starts_with("/~"),
                "the path must not be relative to a home directory: use the absolute path, such as /home/USER/backups"
            );
            let port = parsed.port().unwrap_or(22);
            let user = decode(user)?;
            json!({ "sftp": { "host": parsed.host_str(), "port": port, "username": user, "path": path, "auth": auth } })
        }
        "webdav" => json!({ "webDav": { "url": format!("https://{address}"), "auth": auth } }),
        "webdav+http" => json!({ "webDav": { "url": format!("http://{address}"), "auth": auth } }),
        "nfs" => {
            let (parsed, path) = file_server(url)?;
            ensure!(
                parsed.port().is_none_or(|port| port == 2049),
                "a pod's NFS volume cannot set a port: create a PersistentVolume with mountOptions, and use pvc://NAME"
            );
            let export = json!({ "server": parsed.host_str(), "path": path });
            json!({ "filesystem": { "path": "/", "volume": { "nfs": export } } })
        }
        "pvc" => {
            // kopia cannot create a repository next to an unreadable `lost+found`.
            let path = if address.contains('/') {
                directory.as_str()
            } else {
                "/repository"
            };
            json!({ "filesystem": { "path": path, "volume": { "pvc": { "name": host } } } })
        }
        "http" | "https" => bail!(
            "the URL does not say what kind of server that is: for S3, use s3://BUCKET/PREFIX --endpoint {scheme}://{host}"
        ),
        _ => bail!("the URL must start with s3://, gs://, azure://, sftp://, webdav://, nfs:// or pvc://"),
    })
}

/// The endpoint in the URL replaces `--endpoint`, which may come from the environment.
fn restic_s3(address: &str, flags: &S3Flags, secret: &str) -> Result<Value> {
    let (scheme, address) = address.split_once("://").unwrap_or(("https", address));
    let (host, path) = address.split_once('/').unwrap_or((address, ""));
    ensure!(!host.contains('@'), HAS_CREDENTIALS);
    let flags = S3Flags {
        endpoint: Some(format!("{scheme}://{host}")),
        region: flags.region.clone(),
    };
    backend(&format!("s3://{path}"), &flags, secret)
}

/// Parses the URL of a file server. Also returns its absolute, decoded path.
fn file_server(url: &str) -> Result<(Url, String)> {
    let parsed = Url::parse(url).context("the URL is invalid")?;
    let path = format!("/{}", decode(parsed.path())?.trim_matches('/'));
    Ok((parsed, path))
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
    use holdfast_api::backend::Backend;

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
            let parsed: Backend =
                serde_json::from_value(backend(url, &S3Flags::default(), "keys").unwrap()).unwrap();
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
            assert_eq!(parsed.pointer(field), Some(&json!(value)), "{url}");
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
