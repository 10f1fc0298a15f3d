//! The storage of a repository or of a replication destination.
//!
//! [`Backend`] has one optional field for each kind of storage, as Kubernetes APIs do. Code reads it only through
//! [`Backend::storage`], so that the compiler finds every place that a new kind affects.

use crate::shared::UnsupportedValue;
use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use std::fmt;
use std::net::Ipv6Addr;
use std::path::Path;

/// Storage location of a repository. Exactly one field must be set.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Backend {
    /// A directory on a volume.
    pub filesystem: Option<FilesystemBackend>,
    /// A bucket on an S3 server.
    pub s3: Option<S3Backend>,
    /// A container in Azure Blob Storage. Kopia only.
    pub azure: Option<AzureBackend>,
    /// A bucket in Google Cloud Storage. Kopia only.
    pub gcs: Option<GcsBackend>,
    /// Not supported yet.
    pub b2: Option<UnsupportedValue>,
    /// A directory on an SFTP server. Kopia only.
    pub sftp: Option<SftpBackend>,
    /// A collection on a WebDAV server. Kopia only.
    pub web_dav: Option<WebDavBackend>,
    /// Not supported yet.
    pub rclone: Option<UnsupportedValue>,
    /// Not supported yet.
    pub gdrive: Option<UnsupportedValue>,
    /// Not supported yet.
    pub kopia_server: Option<UnsupportedValue>,
}

/// A bucket on an S3 server.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct S3Backend {
    /// Name of an existing bucket.
    #[schemars(length(min = 1, max = 255))]
    pub bucket: String,
    /// Object key prefix. Kopia uses it exactly as written, so end it with `/`. Defaults to the bucket root.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schemars(length(max = 512))]
    pub prefix: String,
    /// `host`, `host:port` or a URL without a path. `http://` turns TLS off. Defaults to AWS S3.
    #[schemars(length(min = 1, max = 512))]
    pub endpoint: Option<String>,
    /// Region of the bucket.
    #[schemars(length(min = 1, max = 64))]
    pub region: Option<String>,
    /// TLS options. Set at most one.
    pub tls: Option<S3Tls>,
    /// S3 credentials.
    pub auth: S3Auth,
    /// Opens a versioned bucket read-only, as it was at this time. Kopia only. Use a new object for each time.
    pub point_in_time: Option<Timestamp>,
}

impl S3Backend {
    /// `endpoint` as `host` or `host:port`.
    #[must_use]
    pub fn host(&self) -> Option<&str> {
        let endpoint = self.endpoint.as_deref()?;
        let host = endpoint.split_once("://").map_or(endpoint, |(_, host)| host);
        Some(host.trim_end_matches('/'))
    }

    /// Whether `endpoint` or `tls.disableTls` selects plain HTTP.
    #[must_use]
    pub fn is_plain_http(&self) -> bool {
        self.endpoint
            .as_ref()
            .is_some_and(|url| url.starts_with("http://"))
            || self.tls.as_ref().is_some_and(|tls| tls.disable_tls)
    }
}

/// TLS options of an S3 backend. At most one may be set.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct S3Tls {
    /// Use plain HTTP.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub disable_tls: bool,
    /// Do not check the server's certificate.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub insecure_skip_verify: bool,
    /// ConfigMap in the Job's namespace with CA certificates that replace the public CAs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_bundle_ref: Option<ConfigMapKeyRef>,
}

/// Reference to one key of a ConfigMap in the namespace where the mover runs or, for a ClusterRepository, in the
/// operator's namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ConfigMapKeyRef {
    /// The ConfigMap's name.
    #[schemars(length(min = 1, max = 253))]
    pub config_map_name: String,
    /// The key that holds PEM certificates.
    #[serde(default = "crate::shared::ca_key")]
    #[schemars(length(min = 1, max = 253))]
    pub key: String,
}

/// Credentials of an S3 backend. Exactly one field must be set.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct S3Auth {
    /// The Secret with `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY` and, with temporary keys, `AWS_SESSION_TOKEN`.
    pub secret_ref: Option<SecretRef>,
    /// Uses the IAM role of a ServiceAccount instead of stored keys.
    pub workload_identity: Option<WorkloadIdentity>,
}

/// A ServiceAccount that IAM roles for service accounts (IRSA) or EKS Pod Identity binds to a role.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct WorkloadIdentity {
    /// ServiceAccount in the Job's namespace. The Helm value `features.workloadIdentity.serviceAccountNames` must list it.
    #[schemars(length(min = 1, max = 253))]
    pub service_account_name: String,
}

/// Credentials for Azure Blob Storage or Google Cloud Storage.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CloudAuth {
    /// The Secret with the credentials.
    pub secret_ref: Option<SecretRef>,
    /// Not supported yet.
    pub workload_identity: Option<UnsupportedValue>,
}

/// A container in Azure Blob Storage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct AzureBackend {
    /// Name of the storage account.
    #[schemars(length(min = 1, max = 63))]
    pub storage_account: String,
    /// Name of an existing container.
    #[schemars(length(min = 1, max = 63))]
    pub container: String,
    /// Object name prefix. It is used exactly as written, so end it with `/`. Defaults to the root.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schemars(length(max = 512))]
    pub prefix: String,
    /// The Secret needs `AZURE_STORAGE_KEY` or `AZURE_STORAGE_SAS_TOKEN`. The token is used if it has both.
    pub auth: CloudAuth,
}

/// A bucket in Google Cloud Storage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GcsBackend {
    /// Name of an existing bucket.
    #[schemars(length(min = 1, max = 255))]
    pub bucket: String,
    /// Object name prefix. It is used exactly as written, so end it with `/`. Defaults to the root.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schemars(length(max = 512))]
    pub prefix: String,
    /// The Secret needs `KOPIA_GCS_CREDENTIALS`, the JSON key of a service account.
    pub auth: CloudAuth,
}

/// A directory on an SFTP server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SftpBackend {
    /// Hostname or IP address.
    #[schemars(length(min = 1, max = 253))]
    pub host: String,
    /// TCP port.
    #[serde(default = "ssh_port")]
    #[schemars(range(min = 1, max = 65535))]
    pub port: u16,
    /// User to log in as.
    #[schemars(length(min = 1, max = 253))]
    pub username: String,
    /// Directory of the repository. It is created if it is missing.
    #[schemars(length(min = 1, max = 1024))]
    pub path: String,
    /// The Secret needs `KOPIA_SFTP_KEY_DATA`, a private key without a passphrase, and `KOPIA_SFTP_KNOWN_HOSTS`.
    pub auth: SecretAuth,
}

fn ssh_port() -> u16 {
    22
}

/// Credentials of a file server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SecretAuth {
    /// The Secret with the credentials.
    pub secret_ref: SecretRef,
}

/// A collection on a WebDAV server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct WebDavBackend {
    /// HTTP or HTTPS URL of an existing collection.
    #[schemars(length(min = 1, max = 1024))]
    pub url: String,
    /// The Secret needs `KOPIA_WEBDAV_USERNAME` and `KOPIA_WEBDAV_PASSWORD`.
    pub auth: SecretAuth,
}

/// Reference to a whole Secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SecretRef {
    /// Name of the Secret.
    #[schemars(length(min = 1, max = 253))]
    pub name: String,
    /// Namespace of the Secret. ClusterRepository only. Defaults to the password Secret's namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub namespace: Option<String>,
}

/// A directory on a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FilesystemBackend {
    /// Absolute path of the repository on the volume.
    #[serde(default = "root")]
    #[schemars(length(min = 1, max = 1024), regex(pattern = r"^/"))]
    pub path: String,
    /// Volume that holds the repository. Set exactly one of `pvc` and `nfs`.
    pub volume: RepositoryVolume,
}

fn root() -> String {
    "/".to_owned()
}

/// A volume that holds a repository. Exactly one key.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RepositoryVolume {
    /// PVC in the namespace where the Job runs.
    pub pvc: Option<crate::shared::LocalRef>,
    /// NFS export, mounted by the node.
    pub nfs: Option<NfsVolume>,
}

/// A directory that an NFS server exports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NfsVolume {
    /// Hostname or IP address of the NFS server.
    #[schemars(length(min = 1, max = 253))]
    pub server: String,
    /// Absolute path of the export.
    #[schemars(length(min = 1, max = 1024), regex(pattern = r"^/"))]
    pub path: String,
}

/// The one kind of storage that a [`Backend`] selects.
#[derive(Debug, Clone, Copy)]
pub enum Storage<'a> {
    /// A directory on a volume.
    Filesystem(&'a FilesystemBackend),
    /// A prefix in an S3 bucket.
    S3(&'a S3Backend),
    /// A container in Azure Blob Storage.
    Azure(&'a AzureBackend),
    /// A bucket in Google Cloud Storage.
    Gcs(&'a GcsBackend),
    /// A directory on an SFTP server.
    Sftp(&'a SftpBackend),
    /// A collection on a WebDAV server.
    WebDav(&'a WebDavBackend),
    /// The spec sets no supported backend, or several. Validation reports it, and no Job is created.
    Invalid,
}

impl Backend {
    /// The selected storage.
    #[must_use]
    pub fn storage(&self) -> Storage<'_> {
        let Self {
            filesystem,
            s3,
            azure,
            gcs,
            b2,
            sftp,
            web_dav,
            rclone,
            gdrive,
            kopia_server,
        } = self;
        // A field that gets its own type no longer compiles here, and moves to the list below.
        let _: [&Option<UnsupportedValue>; _] = [b2, rclone, gdrive, kopia_server];

        let all = [
            filesystem.as_ref().map(Storage::Filesystem),
            s3.as_ref().map(Storage::S3),
            azure.as_ref().map(Storage::Azure),
            gcs.as_ref().map(Storage::Gcs),
            sftp.as_ref().map(Storage::Sftp),
            web_dav.as_ref().map(Storage::WebDav),
        ];

        let mut selected = all.into_iter().flatten();
        match (selected.next(), selected.next()) {
            (Some(storage), None) => storage,
            (None, _) | (_, Some(_)) => Storage::Invalid,
        }
    }
}

/// The Secret with a backend's credentials.
#[derive(Debug, Clone, Copy)]
pub struct BackendSecret<'a> {
    /// The value of `auth.secretRef`.
    pub reference: &'a SecretRef,
    /// Keys that must have a value. If there are none, one of the optional keys must.
    pub required_keys: &'static [&'static str],
    /// Keys that are used if they exist.
    pub optional_keys: &'static [&'static str],
}

impl<'a> Storage<'a> {
    /// The name of the field in [`Backend`].
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Filesystem(_) => "filesystem",
            Self::S3(_) => "s3",
            Self::Azure(_) => "azure",
            Self::Gcs(_) => "gcs",
            Self::Sftp(_) => "sftp",
            Self::WebDav(_) => "webDav",
            Self::Invalid => "unknown",
        }
    }

    /// Where the data is. `None` if the spec is invalid.
    #[must_use]
    pub fn location(self) -> Option<Location<'a>> {
        match self {
            Self::Filesystem(FilesystemBackend { volume, path: _ }) => match (&volume.pvc, &volume.nfs) {
                (Some(pvc), None) if !pvc.name.is_empty() => Some(Location::Pvc(&pvc.name)),
                (None, Some(nfs)) => Some(Location::Nfs(nfs)),
                (Some(_), _) | (None, None) => None,
            },
            Self::S3(s3) => Remote::bucket("s3", s3.host(), &s3.bucket, &s3.prefix).located(),
            Self::Azure(at) => {
                Remote::bucket("azure", Some(&at.storage_account), &at.container, &at.prefix).located()
            }
            Self::Gcs(at) => Remote::bucket("gs", None, &at.bucket, &at.prefix).located(),
            Self::Sftp(at) => {
                Remote::directory("sftp", Some(&at.username), &at.host, Some(at.port), &at.path).located()
            }
            Self::WebDav(at) => {
                let (_, address) = at.url.split_once("://")?;
                let (host, path) = address.split_at(address.find('/').unwrap_or(address.len()));
                Remote::directory("webdav", None, host, None, path).located()
            }
            Self::Invalid => None,
        }
    }

    /// The Secret that a Job needs besides the repository password.
    #[must_use]
    pub fn secret(self) -> Option<BackendSecret<'a>> {
        match self {
            Self::S3(s3) => Some(BackendSecret {
                reference: s3.auth.secret_ref.as_ref()?,
                required_keys: &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"],
                optional_keys: &["AWS_SESSION_TOKEN"],
            }),
            Self::Azure(azure) => Some(BackendSecret {
                reference: azure.auth.secret_ref.as_ref()?,
                required_keys: &[],
                optional_keys: &["AZURE_STORAGE_KEY", "AZURE_STORAGE_SAS_TOKEN"],
            }),
            Self::Gcs(gcs) => Some(BackendSecret {
                reference: gcs.auth.secret_ref.as_ref()?,
                required_keys: &["KOPIA_GCS_CREDENTIALS"],
                optional_keys: &[],
            }),
            Self::Sftp(sftp) => Some(BackendSecret {
                reference: &sftp.auth.secret_ref,
                required_keys: &["KOPIA_SFTP_KEY_DATA", "KOPIA_SFTP_KNOWN_HOSTS"],
                optional_keys: &[],
            }),
            Self::WebDav(web_dav) => Some(BackendSecret {
                reference: &web_dav.auth.secret_ref,
                required_keys: &["KOPIA_WEBDAV_USERNAME", "KOPIA_WEBDAV_PASSWORD"],
                optional_keys: &[],
            }),
            Self::Filesystem(_) | Self::Invalid => None,
        }
    }

    /// The ServiceAccount whose cloud identity a Job uses instead of a Secret.
    #[must_use]
    pub fn service_account(self) -> Option<&'a str> {
        Some(&self.s3()?.auth.workload_identity.as_ref()?.service_account_name)
    }

    /// The settings of S3, which is the only storage with TLS options, versions and workload identity.
    #[must_use]
    pub fn s3(self) -> Option<&'a S3Backend> {
        let Self::S3(s3) = self else { return None };
        Some(s3)
    }

    /// The CA certificates that replace the public CAs.
    #[must_use]
    pub fn ca_bundle(self) -> Option<&'a ConfigMapKeyRef> {
        self.s3()?.tls.as_ref()?.ca_bundle_ref.as_ref()
    }

    /// The past time at which the storage is opened, read-only.
    #[must_use]
    pub fn point_in_time(self) -> Option<Timestamp> {
        self.s3()?.point_in_time
    }

    /// The name of the PVC that holds the data.
    #[must_use]
    pub fn pvc_name(self) -> Option<&'a str> {
        match self.location()? {
            Location::Pvc(name) => Some(name),
            Location::Nfs(_) | Location::Remote(_) => None,
        }
    }

    /// The address of storage that is not a volume.
    #[must_use]
    pub fn remote(self) -> Option<Remote<'a>> {
        match self.location()? {
            Location::Remote(remote) => Some(remote),
            Location::Pvc(_) | Location::Nfs(_) => None,
        }
    }

    /// The `host` or `host:port` of an S3, SFTP or WebDAV server. `None` for a cloud's own service.
    #[must_use]
    pub fn server(self) -> Option<String> {
        match self.remote()? {
            remote if remote.is_directory => Some(remote.bucket.to_string()),
            _ => self.s3()?.host().map(str::to_owned),
        }
    }

    /// The parts of the address that [`Self::location`] does not display: the endpoint, or the path on the volume.
    #[must_use]
    pub fn address_details(self) -> Option<&'a str> {
        if let Self::Filesystem(filesystem) = self {
            return Some(&filesystem.path);
        }
        self.remote()?.endpoint
    }

    /// Whether the repository is a directory on a PVC or an NFS export, where file permissions apply.
    #[must_use]
    pub fn is_on_volume(self) -> bool {
        matches!(self.location(), Some(Location::Pvc(_) | Location::Nfs(_)))
    }

    /// Whether both use the same PVC, or one's NFS export or key prefix contains the other's. PVC names are assumed
    /// to be in the same namespace.
    #[must_use]
    pub fn overlaps(self, other: Self) -> bool {
        let both = self.location().zip(other.location());
        both.is_some_and(|(a, b)| a.contains(b) || b.contains(a))
    }
}

/// The volume or network address that holds a repository. Displays as a URL without the endpoint.
#[derive(Debug, Clone, Copy)]
pub enum Location<'a> {
    /// The PVC with this name.
    Pvc(&'a str),
    /// An NFS export. The `restricted` Pod Security level rejects this volume type.
    Nfs(&'a NfsVolume),
    /// A network service that the Job connects to.
    Remote(Remote<'a>),
}

impl Location<'_> {
    fn contains(self, other: Self) -> bool {
        match (self, other) {
            (Self::Pvc(a), Self::Pvc(b)) => a == b,
            (Self::Nfs(a), Self::Nfs(b)) => {
                Host::parse(&a.server) == Host::parse(&b.server) && Path::new(&b.path).starts_with(&a.path)
            }
            (Self::Remote(a), Self::Remote(b)) => a.relative_prefix(b).is_some(),
            (Self::Pvc(_) | Self::Nfs(_) | Self::Remote(_), _) => false,
        }
    }
}

impl fmt::Display for Location<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Pvc(name) => write!(f, "pvc://{name}"),
            Self::Nfs(nfs) => write!(f, "nfs://{}{}", Host::parse(&nfs.server), nfs.path),
            Self::Remote(at) => {
                let port = at.port.map(|port| format!(":{port}")).unwrap_or_default();
                write!(
                    f,
                    "{}://{}{port}/{}",
                    at.scheme,
                    at.bucket,
                    at.prefix.trim_start_matches('/')
                )
            }
        }
    }
}

/// A server without a port. Displays as in a URL, and all spellings of an IPv6 address are equal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Host<'a> {
    /// A name or an IPv4 address.
    Name(&'a str),
    /// An IPv6 address, which a URL has in brackets.
    Ipv6(Ipv6Addr),
}

impl<'a> Host<'a> {
    /// Accepts an IPv6 address with or without brackets. Any other text is a name.
    #[must_use]
    pub fn parse(text: &'a str) -> Self {
        text.trim_matches(['[', ']'])
            .parse()
            .map_or(Self::Name(text), Self::Ipv6)
    }
}

impl fmt::Display for Host<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name(name) => f.write_str(name),
            Self::Ipv6(address) => write!(f, "[{address}]"),
        }
    }
}

/// A key prefix in a bucket, or their equivalents in another network service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Remote<'a> {
    scheme: &'static str,
    endpoint: Option<&'a str>,
    /// The bucket, or the host of a file server.
    bucket: Host<'a>,
    prefix: &'a str,
    port: Option<u16>,
    /// Whether the prefix is a path, which contains other paths only at a slash.
    is_directory: bool,
}

impl<'a> Remote<'a> {
    fn bucket(scheme: &'static str, endpoint: Option<&'a str>, bucket: &'a str, prefix: &'a str) -> Self {
        Self {
            scheme,
            endpoint,
            bucket: Host::parse(bucket),
            prefix,
            port: None,
            is_directory: false,
        }
    }

    /// A directory on a file server. Each user may see another tree.
    fn directory(
        scheme: &'static str,
        user: Option<&'a str>,
        host: &'a str,
        port: Option<u16>,
        path: &'a str,
    ) -> Self {
        Self {
            port,
            is_directory: true,
            ..Self::bucket(scheme, user, host, path.trim_end_matches('/'))
        }
    }

    fn located(self) -> Option<Location<'a>> {
        Some(Location::Remote(self))
    }

    /// The rest of `inner`'s prefix, if it is in the same bucket and starts with this prefix.
    #[must_use]
    pub fn relative_prefix(self, inner: Self) -> Option<&'a str> {
        let is_same_bucket = self.scheme == inner.scheme
            && self.endpoint == inner.endpoint
            && self.bucket == inner.bucket
            && self.port == inner.port;
        if !is_same_bucket {
            return None;
        }

        inner
            .prefix
            .strip_prefix(self.prefix)
            .filter(|rest| !self.is_directory || rest.is_empty() || rest.starts_with('/'))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spellings_of_an_ipv6_server_are_one_location() {
        let [bare, bracketed] = ["fd00::1", "[FD00:0::1]"].map(|server| NfsVolume {
            server: server.to_owned(),
            path: "/tank".to_owned(),
        });

        assert_eq!(Location::Nfs(&bare).to_string(), "nfs://[fd00::1]/tank");
        assert!(Location::Nfs(&bare).contains(Location::Nfs(&bracketed)));
    }
}
