//! Turns a storage URL into the `spec.backend` of a Repository.

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::{Value, json};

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
/// If the scheme is unknown, or the URL lacks a part or contains a password.
pub fn backend(url: &str, flags: &S3Flags, secret: &str) -> Result<Value> {
    let (scheme, address) = url.split_once("://").unwrap_or(("", url));
    let (host, path) = address.split_once('/').unwrap_or((address, ""));
    let (user, host) = host.rsplit_once('@').unwrap_or(("", host));
    ensure!(
        user.is_empty() || (scheme == "sftp" && !user.contains(':')),
        "the URL must not contain credentials: set the environment variables that --help lists"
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
            let with_port = host.rsplit_once(':').filter(|_| !host.ends_with(']'));
            let (host, port) = with_port.unwrap_or((host, "22"));
            let port: u16 = port.parse().ok().context("the URL has an invalid port")?;
            json!({ "sftp": { "host": host, "port": port, "username": user, "path": directory, "auth": auth } })
        }
        "webdav" => json!({ "webDav": { "url": format!("https://{address}"), "auth": auth } }),
        "webdav+http" => json!({ "webDav": { "url": format!("http://{address}"), "auth": auth } }),
        "nfs" => {
            let export = json!({ "server": host.trim_end_matches(':'), "path": directory });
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
    fn mistakes_are_explained_without_repeating_a_password() {
        for (url, advice) in [
            ("http://minio:9000/bucket", "--endpoint http://minio:9000"),
            ("bucket/shop", "must start with s3://"),
            ("s3://key:hunter2@bucket", "must not contain credentials"),
            ("sftp://backup:hunter2@nas/tank", "must not contain credentials"),
            ("sftp://nas/tank", "USER@HOST"),
            ("azure://account", "CONTAINER"),
            ("s3://", "no bucket"),
        ] {
            let error = backend(url, &S3Flags::default(), "keys").unwrap_err().to_string();
            assert!(
                error.contains(advice) && !error.contains("hunter2"),
                "{url}: {error}"
            );
        }
    }
}
