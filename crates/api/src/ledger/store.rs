//! The BackupStore resource: an S3 bucket that the operator lists to measure backup sizes and detect deleted
//! backups (`docs/design/quota.md#inventory`).

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

/// BackupStore describes an S3 bucket that the operator lists periodically to measure backup storage per
/// namespace.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, CustomResource, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "ledger.backups.cozystack.io",
    version = "v1alpha1",
    kind = "BackupStore",
    plural = "backupstores",
    status = "BackupStoreStatus",
    derive = "PartialEq",
    printcolumn = r#"{"name":"Bucket","type":"string","jsonPath":".spec.bucket"}"#,
    printcolumn = r#"{"name":"Prefix","type":"string","priority":1,"jsonPath":".spec.prefix"}"#,
    printcolumn = r#"{"name":"Ready","type":"string","jsonPath":".status.conditions[?(@.type=='Ready')].status"}"#,
    printcolumn = r#"{"name":"Listed","type":"date","jsonPath":".status.lastCompleteListing.completedAt"}"#,
    printcolumn = r#"{"name":"Objects","type":"integer","jsonPath":".status.lastCompleteListing.objects"}"#,
    printcolumn = r#"{"name":"Age","type":"date","jsonPath":".metadata.creationTimestamp"}"#
)]
#[serde(rename_all = "camelCase")]
pub struct BackupStoreSpec {
    /// Name of the bucket.
    #[schemars(length(min = 3, max = 63))]
    pub bucket: String,
    /// Key prefix to list, ending with `/`. Defaults to the whole bucket.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schemars(length(max = 1024))]
    pub prefix: String,
    /// URL of the S3 server, e.g. `https://s3.example.org`.
    #[schemars(length(min = 1, max = 2048))]
    pub endpoint: String,
    /// S3 region. By default, the operator asks the server.
    #[schemars(length(max = 63))]
    pub region: Option<String>,
    /// Use path-style addressing, which most self-hosted servers require. Defaults to true.
    #[serde(default = "crate::shared::default_true")]
    pub force_path_style: bool,
    /// CA certificates to trust in addition to the system's.
    pub ca_bundle: Option<StoreCaBundle>,
    /// S3 credentials. List permission is sufficient.
    pub credentials: StoreCredentials,
    /// Time between listings, from `1m` to `168h`. Defaults to `6h`.
    #[serde(default = "six_hours")]
    #[schemars(length(max = 32))]
    pub interval: String,
    /// How keys map to namespaces and artifacts.
    pub layout: StoreLayout,
    /// Suspends listings.
    #[serde(default)]
    pub suspend: bool,
}

/// The keys of a Secret that hold S3 credentials.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CredentialKeys<'a> {
    /// The key of the access key ID.
    pub id: &'a str,
    /// The key of the secret access key.
    pub secret: &'a str,
}

impl BackupStoreSpec {
    /// The keys to read from the credentials Secret. `exists` tells whether the Secret has a key.
    pub fn credential_keys(&self, exists: impl Fn(&str) -> bool) -> CredentialKeys<'_> {
        let id = self.credentials.access_key_id_key.as_str();
        if self.layout.preset == Some(LayoutPreset::Cozystack) && id == access_key() && !exists(id) {
            CredentialKeys {
                id: "accessKey",
                secret: "secretKey",
            }
        } else {
            CredentialKeys {
                id,
                secret: &self.credentials.secret_access_key_key,
            }
        }
    }
}

/// Built-in key patterns for a known bucket layout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum LayoutPreset {
    /// Cozystack's shared backup bucket.
    Cozystack,
    /// A value from a newer release. The bucket is not listed.
    #[serde(other)]
    #[schemars(skip)]
    Unknown,
}

fn default_path() -> String {
    "{namespace}/{application}/{artifact...}".to_owned()
}

fn six_hours() -> String {
    "6h".to_owned()
}

/// How keys, below the prefix, map to namespaces and artifacts.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct StoreLayout {
    /// Key pattern below the prefix. Each segment is a literal, `{namespace}`, `{application}` or `{any}`;
    /// the last must be `{artifact...}`, which matches the rest of the key. Defaults to
    /// `{namespace}/{application}/{artifact...}`.
    #[schemars(length(min = 1, max = 512))]
    #[serde(default = "default_path")]
    pub path: String,
    /// `Cozystack` also recognizes the Velero and FoundationDB directories of Cozystack's shared bucket, and
    /// the keys `accessKey` and `secretKey` in the credentials Secret. It declares that Cozystack's default
    /// strategies write to this bucket.
    pub preset: Option<LayoutPreset>,
    /// Namespace that owns all objects. Required if `path` has no `{namespace}`.
    #[schemars(length(max = 63))]
    pub namespace: Option<String>,
    /// Strategy kinds that write to this bucket and prefix, in addition to those of the preset. Listings free their
    /// backups even if the Backup's URI names no bucket. A Backup whose URI lies in the store needs no entry.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), inner(length(min = 1, max = 63)))]
    pub strategy_kinds: Vec<String>,
}

/// Certificates in a Secret.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct StoreCaBundle {
    /// The Secret's name.
    #[schemars(length(min = 1, max = 253))]
    pub name: String,
    /// Namespace of the Secret. Defaults to the operator's namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub namespace: Option<String>,
    /// Key that holds the PEM certificates.
    #[serde(default = "crate::shared::ca_key")]
    #[schemars(length(min = 1, max = 253))]
    pub key: String,
}

/// Credentials in a Secret.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct StoreCredentials {
    /// The Secret's name.
    #[schemars(length(min = 1, max = 253))]
    pub name: String,
    /// Namespace of the Secret. Defaults to the operator's namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub namespace: Option<String>,
    /// The key that holds the access key id.
    #[serde(default = "access_key")]
    #[schemars(length(min = 1, max = 253))]
    pub access_key_id_key: String,
    /// The key that holds the secret access key.
    #[serde(default = "secret_key")]
    #[schemars(length(min = 1, max = 253))]
    pub secret_access_key_key: String,
}

fn access_key() -> String {
    "AWS_ACCESS_KEY_ID".to_owned()
}

fn secret_key() -> String {
    "AWS_SECRET_ACCESS_KEY".to_owned()
}

/// Results of listing the bucket.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BackupStoreStatus {
    /// Ready, Reconciling, Stalled and Versioned conditions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
    /// Generation most recently observed by the operator.
    pub observed_generation: Option<i64>,
    /// Last complete listing.
    pub last_complete_listing: Option<CompleteListing>,
    /// Time the last listing ended, successfully or not.
    pub last_attempt_at: Option<Timestamp>,
    /// Consecutive failed listings.
    #[serde(default)]
    pub failures: u32,
    /// Error of the last listing.
    pub last_error: Option<String>,
    /// Time the next listing is due.
    pub next_listing_at: Option<Timestamp>,
    /// Progress of the running listing.
    pub progress: Option<ListingProgress>,
    /// Storage that belongs to no Artifact, for the 100 namespaces with the most.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 100))]
    pub unaccounted: Vec<UnaccountedBytes>,
    /// Total for the namespaces omitted from `unaccounted`.
    pub unaccounted_other: Option<UnaccountedOther>,
    /// Whether the bucket keeps old object versions, which are not measured. Unset if unknown.
    pub versioned: Option<bool>,
}

/// Total unaccounted storage of the namespaces not listed individually.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct UnaccountedOther {
    /// Number of objects.
    #[schemars(range(min = 0))]
    pub objects: i64,
    /// Total size in bytes.
    #[schemars(range(min = 0))]
    pub bytes: i64,
}

/// Summary of a complete listing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CompleteListing {
    /// Time the listing started. It can release only Artifacts older than this.
    pub started_at: Timestamp,
    /// Time the listing finished.
    pub completed_at: Timestamp,
    /// Number of objects.
    #[schemars(range(min = 0))]
    pub objects: i64,
    /// Total size in bytes.
    #[schemars(range(min = 0))]
    pub bytes: i64,
}

/// Progress of a listing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ListingProgress {
    /// Time the listing started.
    pub started_at: Timestamp,
    /// Key after which the listing resumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_key: Option<String>,
    /// Objects listed so far.
    #[serde(default)]
    #[schemars(range(min = 0))]
    pub objects: i64,
    /// Bytes listed so far.
    #[serde(default)]
    #[schemars(range(min = 0))]
    pub bytes: i64,
}

/// Storage that belongs to no Artifact.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct UnaccountedBytes {
    /// Namespace derived from the keys. Empty for keys that do not match the layout.
    pub namespace: String,
    /// Number of objects.
    #[schemars(range(min = 0))]
    pub objects: i64,
    /// Total size in bytes.
    #[schemars(range(min = 0))]
    pub bytes: i64,
}
