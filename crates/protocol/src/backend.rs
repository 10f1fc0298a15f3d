//! The part of a job spec that says where a repository is stored.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

/// The storage of a repository. The credentials of a network service are files in [`crate::BACKEND_DIR`], named after
/// the Secret's keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub enum BackendAccess {
    /// A directory on a mounted volume.
    Filesystem {
        /// The directory in the container, normally below [`crate::REPOSITORY_DIR`].
        path: String,
    },
    /// A prefix in an S3 bucket.
    S3(BucketAccess),
    /// A container in Azure Blob Storage.
    Azure {
        /// Storage account name.
        account: String,
        /// Container name.
        container: String,
        /// Blob name prefix.
        prefix: String,
    },
    /// A bucket in Google Cloud Storage.
    Gcs {
        /// Bucket name.
        bucket: String,
        /// Object name prefix.
        prefix: String,
    },
    /// A directory on an SFTP server.
    Sftp {
        /// Hostname or IP address.
        host: String,
        /// TCP port.
        port: u16,
        /// User to log in as.
        username: String,
        /// The directory on the server.
        path: String,
    },
    /// A collection on a WebDAV server.
    WebDav {
        /// URL of the collection.
        url: String,
    },
}

impl BackendAccess {
    /// The directory, prefix or URL.
    #[must_use]
    pub fn path(&self) -> &str {
        match self {
            Self::Filesystem { path } | Self::Sftp { path, .. } | Self::WebDav { url: path } => path,
            Self::Azure { prefix, .. } | Self::Gcs { prefix, .. } => prefix,
            Self::S3(bucket) => &bucket.prefix,
        }
    }
}

/// An S3 bucket.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct BucketAccess {
    /// Bucket name.
    pub name: String,
    /// Object key prefix. Kopia prepends it verbatim; Restic treats it as a directory.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub prefix: String,
    /// `host` or `host:port`; absent for AWS.
    pub endpoint: Option<String>,
    /// Region.
    pub region: Option<String>,
    /// Use plain HTTP.
    #[serde(default)]
    pub disable_tls: bool,
    /// Do not check the server's certificate.
    #[serde(default)]
    pub insecure_skip_verify: bool,
    /// Trust the CA bundle in [`crate::BACKEND_CA`].
    #[serde(default)]
    pub private_ca: bool,
    /// Open the bucket read-only, as it was at this time. Kopia only.
    pub point_in_time: Option<Timestamp>,
    /// Obtain credentials with the pod's identity instead of reading them from files.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub workload_identity: bool,
}
