//! Describes the part of an S3 bucket that a BackupStore lists, and maps object keys to their owners.

use crate::{Location, Reason, Record, State};
use std::collections::BTreeSet;

/// Holds the metadata of each Velero backup in Cozystack's shared bucket.
const VELERO_BACKUPS: &str = "velero/backups/";

/// The drivers that Cozystack's default strategies point at its shared bucket. Altinity is not one of them:
/// ClickHouse has its own bucket by default, and its Backups do not name a bucket.
pub const COZYSTACK_DRIVERS: [&str; 8] = [
    "CNPG",
    "Etcd",
    "FoundationDB",
    "Kafka",
    "MariaDB",
    "Rabbitmq",
    "Redis",
    "Velero",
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
}

impl Layout {
    /// Parses `spec.layout` of a BackupStore. Fails in the same cases as the CRD's validation.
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

impl Scope {
    /// Whether this record's data, if it exists, appears in the listing: its URI lies in the store, or an administrator
    /// declared that its strategy writes there.
    #[must_use]
    pub fn covers(&self, record: &Record) -> bool {
        if record.is_prefix() {
            return record.location().is_some_and(|at| self.contains(at));
        }
        self.search(record, false).is_some()
    }

    /// How to find the record's data, or `None` if the store does not cover it. A run without a Backup has no URI, so
    /// it is also covered if `beside_backups`: the store holds other backups of its application and strategy.
    pub(super) fn search(&self, record: &Record, beside_backups: bool) -> Option<Search> {
        let kind = &record.subject.identity()?.strategy.kind;
        if record.is_prefix() || record.is_snapshot() {
            return None;
        }
        let by_key = |keys| {
            Some(Search {
                keys,
                ..Search::default()
            })
        };
        let preset = self.layout.cozystack;
        let declared = self.declares(record.namespace(), kind);
        if let Some(at) = record.location() {
            match at.base_uri.split_once("://") {
                // MariaDB's URI has the right directory, but not the name of the file.
                _ if self.contains(at) && kind == "MariaDB" => {
                    let search = self.search_directory(record, &at.key)?;
                    return Some(Search {
                        keys: vec![at.key.clone()],
                        ..search
                    });
                }
                _ if self.contains(at) => return by_key(vec![at.key.clone()]),
                Some(("velero", _)) if preset && declared => {
                    return by_key(vec![format!("{}{VELERO_BACKUPS}{}", self.prefix, at.key)]);
                }
                Some(("velero", _)) if declared && self.charges_velero_repository(record.namespace()) => {
                    return by_key(vec![format!("{VELERO_BACKUPS}{}", at.key)]);
                }
                // FoundationDB: `blobstore://BUCKET/NAME` or `blobstore://HOST/NAME?bucket=BUCKET`.
                Some(("blobstore", host)) if preset => {
                    let (name, query) = at.key.split_once('?').unwrap_or((&at.key, ""));
                    let bucket = query.split('&').find_map(|pair| pair.strip_prefix("bucket="));
                    if self.base_uri.strip_prefix("s3://") != Some(bucket.unwrap_or(host)) {
                        return None;
                    }
                    return by_key(self.foundationdb_keys(name));
                }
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
        if !(declared || (record.job.is_some() && (beside_backups || was_covered))) {
            return None;
        }
        Some(Search {
            keys: self.run_keys(record).unwrap_or_default(),
            // The leftovers of a failed run are not a backup. They are charged through their directory.
            applications: if record.reason == Reason::FailedRun {
                Vec::new()
            } else if self.layout.segments.contains(&Segment::Application) {
                record.application.directory_names().into()
            } else {
                vec![String::new()]
            },
        })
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

    fn declares(&self, namespace: &str, kind: &str) -> bool {
        self.layout
            .namespace
            .as_deref()
            .is_none_or(|only| only == namespace)
            && (self.strategy_kinds.contains(kind)
                || (self.layout.cozystack && COZYSTACK_DRIVERS.contains(&kind)))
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
        match record.subject.identity()?.strategy.kind.as_str() {
            "FoundationDB" => Some(self.foundationdb_keys(job)),
            "Velero" => {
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
        let base = name.get(..name.len().checked_sub(5)?)?;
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
