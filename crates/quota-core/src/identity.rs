//! Identifies the stored data (the artifact) that a Backup references, so that shared data is charged once.
//!
//! Two Backups share an artifact only if namespace, strategy kind, bucket and key all match. A Backup without
//! a key is its own artifact. Record names are stable across releases. Tenants must not be allowed to write
//! Backups (`docs/design/quota.md#ledger`).

use holdfast_core::hash::hex_digest_of;
use holdfast_core::purge::names::label_part;
use std::collections::BTreeMap;

/// The longest `spec.storage` of an Artifact, in bytes.
const MAX_STORAGE_LENGTH: usize = 2_048;
/// How much of the strategy kind begins a record's name, in characters.
const KIND_PREFIX_CHARS: usize = 40;

/// The API group and kind of a backup strategy, which identify its driver.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StrategyKind {
    pub group: String,
    pub kind: String,
}

/// The storage location of an artifact.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Location {
    /// Scheme and bucket or server, e.g. `s3://shared-archive`.
    pub base_uri: String,
    /// Path within the bucket or server, without leading or trailing slashes.
    pub key: String,
}

impl Location {
    /// Whether this names a Velero backup. Several drivers store their data through Velero.
    #[must_use]
    pub fn is_velero(&self) -> bool {
        self.base_uri.starts_with("velero://")
    }
}

/// How an artifact is identified.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ArtifactId {
    /// By its storage location.
    At(Location),
    /// By the UID of the Backup or BackupJob that produced it.
    BackupUid(String),
}

/// The unique key of a ledger record.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Identity {
    /// The namespace that is charged.
    pub namespace: String,
    /// The driver that wrote the data.
    pub strategy: StrategyKind,
    /// The stored data.
    pub artifact_id: ArtifactId,
}

impl Identity {
    /// Name of the record: `<kind>-<16 hex of SHA-256 of the identity>`
    /// (`docs/design/quota.md#ledger`).
    #[must_use]
    pub fn record_name(&self) -> String {
        let (tag, base_uri, key) = match &self.artifact_id {
            ArtifactId::At(location) => ("at", location.base_uri.as_str(), location.key.as_str()),
            ArtifactId::BackupUid(uid) => ("backup", "", uid.as_str()),
        };

        let StrategyKind { group, kind } = &self.strategy;
        let hash = hex_digest_of([self.namespace.as_str(), group, kind, tag, base_uri, key], 8);
        format!("{}-{hash}", label_part(kind, KIND_PREFIX_CHARS))
    }

    /// The storage location, if known.
    #[must_use]
    pub fn location(&self) -> Option<&Location> {
        match &self.artifact_id {
            ArtifactId::At(location) => Some(location),
            ArtifactId::BackupUid(_) => None,
        }
    }
}

/// Derives a Backup's storage location from its artifact URI, falling back to `spec.driverMetadata`.
///
/// Returns `None` if the driver records no location (Altinity, Job, MariaDB on a PVC).
#[must_use]
pub fn locate(uri: Option<&str>, driver_metadata: &BTreeMap<String, String>) -> Option<Location> {
    if let Some(location) = uri.and_then(parse_uri) {
        return Some(location);
    }

    let metadata = |key: &str| {
        driver_metadata
            .get(key)
            .map(String::as_str)
            .filter(|value| !value.is_empty())
    };

    // CNPG and Velero synthesize their URIs from these keys; the other drivers store a URI directly.
    if let Some(server) = metadata("cnpg.io/server-name")
        && let Some(backup) = metadata("cnpg.io/backup-name")
    {
        return parse_uri(&format!("cnpg://{server}/{backup}"));
    }
    if let Some(namespace) = metadata("velero.io/backup-namespace")
        && let Some(backup) = metadata("velero.io/backup-name")
    {
        return parse_uri(&format!("velero://{namespace}/{backup}"));
    }

    [
        "k8s.mariadb.com/storage-uri",
        "psmdb.percona.com/destination",
        "apps.foundationdb.org/storage-uri",
    ]
    .into_iter()
    .find_map(|key| metadata(key).and_then(parse_uri))
}

/// The directory that holds a backup whose URI names no bucket, with a trailing slash. Only CNPG records one.
#[must_use]
pub fn storage(driver_metadata: &BTreeMap<String, String>) -> Option<String> {
    let destination = driver_metadata.get("cnpg.io/destination-path")?;
    let server = driver_metadata.get("cnpg.io/server-name")?;
    let directory = parse_uri(&format!("{}/{server}", destination.trim_end_matches('/')))?;

    let uri = format!("{}/{}/", directory.base_uri, directory.key);
    (uri.len() <= MAX_STORAGE_LENGTH).then_some(uri)
}

/// Parses `scheme://authority/key`. Any other non-empty string is a key at an unknown location.
fn parse_uri(uri: &str) -> Option<Location> {
    let uri = uri.trim();
    let (base_uri, key) = match uri.split_once("://") {
        Some((scheme, rest)) => {
            let (server, key) = rest.split_once('/').unwrap_or((rest, ""));
            // Credentials may change and are not part of the location.
            let server = server.rsplit_once('@').map_or(server, |(_, server)| server);
            (format!("{}://{server}", scheme.to_ascii_lowercase()), key)
        }
        None => ("unknown://".to_owned(), uri),
    };

    let key = key.trim_matches('/');
    // A bare bucket is not an artifact: it would match every object.
    (!key.is_empty()).then(|| Location {
        base_uri,
        key: key.to_owned(),
    })
}

/// The identity of the artifact that a Backup references.
#[must_use]
pub fn of_backup(
    namespace: &str,
    strategy: &StrategyKind,
    uid: &str,
    uri: Option<&str>,
    driver_metadata: &BTreeMap<String, String>,
) -> Identity {
    Identity {
        namespace: namespace.to_owned(),
        strategy: strategy.clone(),
        artifact_id: match locate(uri, driver_metadata) {
            Some(location) => ArtifactId::At(location),
            None => ArtifactId::BackupUid(uid.to_owned()),
        },
    }
}
