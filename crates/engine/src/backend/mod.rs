//! The location of a repository: a local directory or an S3 bucket. `Debug` and `Display` never print
//! secrets.

pub(crate) mod auth;
pub(crate) mod lock;

use crate::Password;
use std::fmt;
use std::path::{Path, PathBuf};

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
