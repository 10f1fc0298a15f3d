//! The location of a repository: a local directory or an S3 bucket. `Debug` and `Display` never print
//! secrets.

pub(crate) mod auth;
pub(crate) mod lock;
pub(crate) mod object_lock;

use crate::Password;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::{Certificate, ClientOptions, RetryConfig};
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Where a repository is stored.
#[derive(Debug, Clone)]
pub enum Location {
    /// A directory.
    Directory(PathBuf),
    /// A prefix in an S3 bucket.
    Bucket(Bucket),
}

/// Connection settings for an S3 bucket.
#[derive(Debug, Clone)]
pub struct Bucket {
    /// Name of the bucket.
    pub name: String,
    /// Object key prefix, possibly empty. Kopia prepends it verbatim; Restic treats it as a directory.
    pub prefix: String,
    /// `host` or `host:port`; `None` for AWS.
    pub endpoint: Option<String>,
    /// `None` uses the server's default region.
    pub region: Option<String>,
    /// Use plain HTTP.
    pub disable_tls: bool,
    /// Do not check the server's certificate.
    pub insecure_skip_verify: bool,
    /// PEM CA bundle to trust instead of the system's.
    pub ca_bundle: Option<String>,
    /// Credentials for the bucket.
    pub keys: S3Credentials,
}

/// S3 credentials.
#[derive(Debug, Clone)]
pub struct S3Credentials {
    /// `AWS_ACCESS_KEY_ID`.
    pub id: String,
    /// `AWS_SECRET_ACCESS_KEY`.
    pub secret: Password,
    /// `AWS_SESSION_TOKEN`.
    pub session: Option<Password>,
}

/// Per request, long enough for a pack over a slow link.
const TIMEOUT: Duration = Duration::from_secs(300);

impl Bucket {
    /// The region to sign requests for. Self-hosted servers accept any.
    pub(crate) fn signing_region(&self) -> &str {
        self.region.as_deref().unwrap_or("us-east-1")
    }

    pub(crate) fn url(&self) -> String {
        let scheme = if self.disable_tls { "http" } else { "https" };
        match &self.endpoint {
            Some(endpoint) => format!("{scheme}://{endpoint}"),
            None => format!("https://s3.{}.amazonaws.com", self.signing_region()),
        }
    }

    pub(crate) fn store(&self) -> Result<AmazonS3, String> {
        let options = self.client_options()?;
        let mut builder = AmazonS3Builder::new()
            .with_bucket_name(&self.name)
            .with_region(self.signing_region())
            .with_endpoint(self.url())
            .with_access_key_id(&self.keys.id)
            .with_secret_access_key(self.keys.secret.expose())
            .with_virtual_hosted_style_request(false)
            .with_client_options(options)
            .with_retry(RetryConfig {
                max_retries: 5,
                retry_timeout: Duration::from_secs(120),
                ..RetryConfig::default()
            });
        if let Some(session) = &self.keys.session {
            builder = builder.with_token(session.expose());
        }
        builder.build().map_err(|cause| cause.to_string())
    }

    /// The key of any object under the exact prefix, other than the prefix's own directory marker.
    pub(crate) fn any_key(&self) -> Result<Option<String>, Box<dyn std::error::Error>> {
        let (store, mut page_token) = (self.store()?, None);
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        loop {
            let options = PaginatedListOptions {
                page_token,
                ..PaginatedListOptions::default()
            };
            let page = runtime.block_on(store.list_paginated(Some(&self.prefix), options))?;
            let mut objects = page.result.objects.into_iter();
            let found =
                objects.find(|o| o.size > 0 || o.location.as_ref() != self.prefix.trim_end_matches('/'));
            page_token = page.page_token;
            if found.is_some() || page_token.is_none() {
                return Ok(found.map(|object| object.location.to_string()));
            }
        }
    }

    pub(crate) fn client_options(&self) -> Result<ClientOptions, String> {
        let options = ClientOptions::new()
            .with_allow_http(self.disable_tls)
            .with_allow_invalid_certificates(self.insecure_skip_verify)
            .with_timeout(TIMEOUT)
            .with_connect_timeout(Duration::from_secs(15));
        let Some(pem) = &self.ca_bundle else {
            return Ok(options);
        };
        let certificates = Certificate::from_pem_bundle(pem.as_bytes())
            .map_err(|cause| format!("cannot parse the CA bundle: {cause}"))?;
        if certificates.is_empty() {
            return Err("the CA bundle contains no certificate".to_owned());
        }
        Ok(certificates.into_iter().fold(
            options.with_no_system_certificates(true),
            ClientOptions::with_root_certificate,
        ))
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
            Self::Bucket(bucket) => bucket.fmt(f),
        }
    }
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "s3 bucket {}", self.name)?;
        if !self.prefix.is_empty() {
            write!(f, ", prefix {}", self.prefix)?;
        }
        match &self.endpoint {
            Some(endpoint) => write!(f, ", on {endpoint}"),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_never_printed() {
        let bucket = Bucket {
            name: "backups".to_owned(),
            prefix: "a/".to_owned(),
            endpoint: Some("s3.example.org".to_owned()),
            region: None,
            disable_tls: false,
            insecure_skip_verify: false,
            ca_bundle: None,
            keys: S3Credentials {
                id: "id".to_owned(),
                secret: Password::new("hidden"),
                session: Some(Password::new("hidden too")),
            },
        };
        let location = Location::Bucket(bucket);
        assert!(!format!("{location:?}").contains("hidden"));
        assert_eq!(
            location.to_string(),
            "s3 bucket backups, prefix a/, on s3.example.org"
        );
    }
}
