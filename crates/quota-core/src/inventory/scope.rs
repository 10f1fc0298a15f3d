//! Describes the part of an S3 bucket that a BackupStore lists, and maps object keys to their owners.

use crate::capability::{self, FOUNDATIONDB, MARIADB, VELERO, known};
use crate::{Location, Reason, Record, State};
use std::collections::BTreeSet;

/// Holds the metadata of each Velero backup in Cozystack's shared bucket.
const VELERO_BACKUPS: &str = "velero/backups/";
/// The length of the random suffix that the API server appends to a `generateName`.
const GENERATED_SUFFIX_LENGTH: usize = 5;

/// The drivers that Cozystack's default strategies point at its shared bucket. Altinity is not one of them:
/// ClickHouse has its own bucket by default, and its Backups do not name a bucket.
pub const COZYSTACK_DRIVERS: [&str; 9] = [
    "CNPG",
    "Etcd",
    FOUNDATIONDB,
    "Kafka",
    "Kubernetes",
    MARIADB,
    "Rabbitmq",
    "Redis",
    VELERO,
];

/// A path template that maps object keys, relative to the prefix, to namespaces.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Layout {
    segments: Vec<Segment>,
    namespace: Option<String>,
    cozystack: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Segment {
    Literal(String),
    Namespace,
    Application,
    Any,
}

/// Why a layout is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LayoutError {
    /// The path does not end with `{artifact...}`.
    #[error("spec.layout.path must end with {{artifact...}}, which matches the rest of the object key")]
    MissingArtifact,
    /// A segment is empty or an unknown placeholder.
    #[error(
        "spec.layout.path has the invalid segment {0:?}: use literal text, {{namespace}}, \
         {{application}} or {{any}}, separated by '/'"
    )]
    BadSegment(String),
    /// The namespace is named twice, or not at all.
    #[error(
        "spec.layout must specify the namespace exactly once: use either {{namespace}} in path or the \
         namespace field"
    )]
    Namespace,
    /// A listing without the preset's patterns would miss data, and release its charges.
    #[error("spec.layout.preset is from a newer version of Holdfast: upgrade Holdfast, or remove the field")]
    UnknownPreset,
}

impl Layout {
    /// Parses `spec.layout` of a BackupStore.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as the CRD's validation, which [`LayoutError`] lists.
    ///
    /// # Examples
    ///
    /// ```
    /// use holdfast_quota_core::inventory::Layout;
    ///
    /// let layout = Layout::parse("dumps/{namespace}/{artifact...}", None)?;
    /// assert_eq!(layout.namespace_of("dumps/tenant-a/db/monday.gz"), Some("tenant-a"));
    /// assert_eq!(layout.namespace_of("logs/monday.gz"), None);
    /// # Ok::<(), holdfast_quota_core::inventory::LayoutError>(())
    /// ```
    pub fn parse(path: &str, namespace: Option<&str>) -> Result<Self, LayoutError> {
        let before = path
            .strip_suffix("{artifact...}")
            .ok_or(LayoutError::MissingArtifact)?;

        let mut segments = Vec::new();
        for text in before.split_terminator('/') {
            segments.push(match text {
                "{namespace}" => Segment::Namespace,
                "{application}" => Segment::Application,
                "{any}" => Segment::Any,
                literal if !literal.is_empty() && !literal.contains(['{', '}']) => {
                    Segment::Literal(literal.to_owned())
                }
                _ => return Err(LayoutError::BadSegment(text.to_owned())),
            });
        }
        if !before.is_empty() && !before.ends_with('/') {
            return Err(LayoutError::BadSegment(before.to_owned()));
        }

        let named = segments.iter().filter(|s| **s == Segment::Namespace).count();
        if named + usize::from(namespace.is_some()) != 1 {
            return Err(LayoutError::Namespace);
        }

        Ok(Self {
            segments,
            namespace: namespace.map(str::to_owned),
            cozystack: false,
        })
    }

    /// Adds the directories that Velero and FoundationDB use in Cozystack's shared bucket.
    #[must_use]
    pub fn with_cozystack_preset(self) -> Self {
        Self {
            cozystack: true,
            ..self
        }
    }

    /// The namespace of a key relative to the prefix, or `None` if the key does not match.
    #[must_use]
    pub fn namespace_of<'a>(&'a self, key: &'a str) -> Option<&'a str> {
        self.owner(key).map(|owner| owner.namespace)
    }

    pub(super) fn owner<'a>(&'a self, key: &'a str) -> Option<Owner<'a>> {
        if self.cozystack && matches!(key.split_once('/'), Some(("velero" | "data" | "backups", _))) {
            let repository = key
                .strip_prefix("velero/kopia/")
                .or_else(|| key.strip_prefix("velero/restic/"))?;
            let (namespace, rest) = repository.split_once('/')?;
            return Some(Owner {
                namespace,
                application: "",
                rest,
            });
        }

        let mut owner = Owner {
            namespace: self.namespace.as_deref().unwrap_or_default(),
            application: "",
            rest: key,
        };
        for segment in &self.segments {
            let (part, after) = owner.rest.split_once('/')?;
            match segment {
                Segment::Literal(literal) if literal != part => return None,
                Segment::Literal(_) | Segment::Any => {}
                Segment::Namespace => owner.namespace = part,
                Segment::Application => owner.application = part,
            }
            owner.rest = after;
        }

        Some(owner)
    }
}

/// The owner of an object according to its key.
pub(super) struct Owner<'a> {
    pub namespace: &'a str,
    /// Empty if the key names no application.
    pub application: &'a str,
    /// The part of the key below the owner's directory.
    pub rest: &'a str,
}

/// The part of a bucket that a listing covers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Scope {
    /// Name of the BackupStore.
    pub store: String,
    /// Scheme and bucket, such as `s3://shared-archive`.
    pub base_uri: String,
    /// Common prefix of the listed keys.
    pub prefix: String,
    /// How keys map to namespaces.
    pub layout: Layout,
    /// The strategy kinds that an administrator declared to write here, besides those of the preset.
    pub strategy_kinds: BTreeSet<String>,
    /// The namespaces that can be charged for their directories. Data under other names is unaccounted.
    pub namespaces: BTreeSet<String>,
    /// Names of all BackupStores. This store takes over the records of stores that no longer exist.
    pub all_stores: BTreeSet<String>,
}

/// How to recognize a backup's data in a listing.
#[derive(Debug, Default)]
pub(super) struct Search {
    /// The objects or directories that belong to the backup.
    pub keys: Vec<String>,
    /// For a backup that does not name its objects, the `{application}` directories that may hold them.
    pub applications: Vec<String>,
}

impl Search {
    fn by_keys(keys: Vec<String>) -> Self {
        Self {
            keys,
            ..Self::default()
        }
    }
}

/// Where the other backups of a record's application and strategy are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OtherBackups {
    /// At least one names a location in the store.
    InStore,
    Unknown,
}

impl Scope {
    /// Whether this record's data, if it exists, appears in the listing: its URI lies in the store, or an administrator
    /// declared that its strategy writes there.
    #[must_use]
    pub fn covers(&self, record: &Record) -> bool {
        if record.is_prefix() {
            return record.location().is_some_and(|at| self.contains(at));
        }
        self.search(record, OtherBackups::Unknown).is_some()
    }

    /// How to find the record's data, or `None` if the store does not cover it. A run without a Backup has no URI, so
    /// it is also covered if the store holds other backups of its application and strategy.
    pub(super) fn search(&self, record: &Record, others: OtherBackups) -> Option<Search> {
        let kind = &record.subject.identity()?.strategy.kind;
        if record.is_prefix() || record.is_snapshot() {
            return None;
        }

        let preset = self.layout.cozystack;
        let declared = self.declares(record.namespace(), kind);
        if let Some(at) = record.location() {
            if self.contains(at) {
                let mut search = Search::by_keys(vec![at.key.clone()]);
                if kind == MARIADB {
                    // MariaDB's URI has the right directory, but not the name of the file.
                    search.applications = self.search_directory(record, &at.key)?.applications;
                }
                return Some(search);
            }

            match at.base_uri.split_once("://") {
                Some(("velero", _)) if declared || self.declares(record.namespace(), VELERO) => {
                    return self.search_velero(record.namespace(), &at.key);
                }
                Some(("blobstore", host)) if preset => return self.search_foundationdb(host, &at.key),
                // The data is in another bucket or cannot be recognized, whatever is declared.
                Some(("s3" | "gs" | "velero" | "blobstore", _)) => return None,
                Some(_) | None => {}
            }
        }

        if record.storage.is_some() {
            return self.search_directory(record, self.storage_key(record)?);
        }

        let was_covered = record
            .listing
            .as_ref()
            .is_some_and(|entry| entry.store == self.store);
        let is_run_in_store = record.job.is_some() && (others == OtherBackups::InStore || was_covered);
        if !declared && !is_run_in_store {
            return None;
        }

        Some(Search {
            keys: self.run_keys(record).unwrap_or_default(),
            applications: self.application_directories(record),
        })
    }

    /// The `{application}` directories that may hold a backup without a location.
    fn application_directories(&self, record: &Record) -> Vec<String> {
        if record.reason == Reason::FailedRun {
            // The leftovers of a failed run are not a backup. They are charged through their directory.
            Vec::new()
        } else if self.layout.segments.contains(&Segment::Application) {
            record.application.directory_names().into()
        } else {
            vec![String::new()]
        }
    }

    /// Searches for the metadata of a Velero backup.
    fn search_velero(&self, namespace: &str, backup: &str) -> Option<Search> {
        let key = if self.layout.cozystack {
            format!("{}{VELERO_BACKUPS}{backup}", self.prefix)
        } else if self.charges_velero_repository(namespace) {
            format!("{VELERO_BACKUPS}{backup}")
        } else {
            return None;
        };

        Some(Search::by_keys(vec![key]))
    }

    /// Searches for a backup at `blobstore://BUCKET/NAME` or `blobstore://HOST/NAME?bucket=BUCKET`.
    fn search_foundationdb(&self, host: &str, key: &str) -> Option<Search> {
        let (name, query) = key.split_once('?').unwrap_or((key, ""));
        let bucket = query.split('&').find_map(|pair| pair.strip_prefix("bucket="));
        if self.base_uri.strip_prefix("s3://") != Some(bucket.unwrap_or(host)) {
            return None;
        }

        Some(Search::by_keys(self.foundationdb_keys(name)))
    }

    /// Searches the directory of `key`, provided that the layout assigns it to the record's namespace.
    fn search_directory(&self, record: &Record, key: &str) -> Option<Search> {
        let owner = self.layout.owner(key.strip_prefix(&self.prefix)?)?;
        (owner.namespace == record.namespace()).then(|| Search {
            applications: vec![owner.application.to_owned()],
            ..Search::default()
        })
    }

    fn storage_key<'a>(&self, record: &'a Record) -> Option<&'a str> {
        let key = record
            .storage
            .as_deref()?
            .strip_prefix(&self.base_uri)?
            .strip_prefix('/')?;
        key.starts_with(&self.prefix).then_some(key)
    }

    /// Whether the record itself names a location in the store.
    pub(super) fn holds(&self, record: &Record) -> bool {
        record.location().is_some_and(|at| self.contains(at)) || self.storage_key(record).is_some()
    }

    /// Whether the spec or its preset says that a namespace's backups of a strategy kind are in the store.
    fn declares(&self, namespace: &str, kind: &str) -> bool {
        let serves_namespace = self
            .layout
            .namespace
            .as_deref()
            .is_none_or(|only| only == namespace);
        let in_preset = self.layout.cozystack && COZYSTACK_DRIVERS.contains(&kind);

        serves_namespace && (in_preset || self.strategy_kinds.contains(kind))
    }

    pub(super) fn contains(&self, at: &Location) -> bool {
        at.base_uri == self.base_uri && at.key.starts_with(&self.prefix)
    }

    /// The keys that Cozystack derives from the name of a BackupJob, for a run that produced no Backup.
    fn run_keys(&self, record: &Record) -> Option<Vec<String>> {
        let job = &record.job.as_ref()?.name;
        if !self.layout.cozystack || record.state == State::Released {
            return None;
        }

        let driver = known(record.subject.strategy()?)?;
        match driver.kind {
            FOUNDATIONDB => Some(self.foundationdb_keys(job)),
            _ if driver.resource == capability::VELERO_BACKUPS => {
                // The API server keeps 58 characters of a `generateName`.
                let base = format!("{}.{job}-", record.namespace());
                Some(vec![format!("{}{VELERO_BACKUPS}{base:.58}*", self.prefix)])
            }
            _ => None,
        }
    }

    fn foundationdb_keys(&self, name: &str) -> Vec<String> {
        ["data", "backups"]
            .map(|directory| format!("{}{directory}/{name}", self.prefix))
            .into()
    }

    /// The directory of a Velero backup with `*` for the random suffix of its name, or `None` for other paths.
    pub(super) fn velero_pattern(&self, path: &str) -> Option<String> {
        let name = path.strip_prefix(&self.prefix)?.strip_prefix(VELERO_BACKUPS)?;
        let base = name.get(..name.len().checked_sub(GENERATED_SUFFIX_LENGTH)?)?;
        Some(format!("{}{VELERO_BACKUPS}{base}*", self.prefix))
    }

    /// Whether the store charges a namespace for its Velero repository and also lists Velero's metadata, which
    /// shows the backups that the repository holds. A bucket with a single owner does not qualify, because the
    /// tenant could forge the metadata.
    fn charges_velero_repository(&self, namespace: &str) -> bool {
        let blob = format!("velero/kopia/{namespace}/blob");
        let owner = blob
            .strip_prefix(&self.prefix)
            .and_then(|key| self.layout.namespace_of(key));

        owner == Some(namespace)
            && self.layout.namespace.is_none()
            && VELERO_BACKUPS.starts_with(&self.prefix)
    }
}
