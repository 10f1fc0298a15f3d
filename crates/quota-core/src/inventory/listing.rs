//! Assigns each object of a bucket listing to the backup that names it, or else to its tenant's directory.
//!
//! Memory use grows with the number of backups and directories, not with the number of objects.

use super::scope::{Owner, Scope};
use crate::capability::SizeReport;
use crate::snapshots::RepositoryPrefixes;
use crate::{Ledger, Record, SizeSource, State};
use jiff::{SignedDuration, Timestamp};
use std::collections::{BTreeMap, HashMap};

/// Bounds the unknown namespaces tracked per listing, because any bucket writer can invent keys.
const MAX_NAMESPACES: usize = 10_000;
/// Bounds the charged directories of a namespace, for the same reason.
const MAX_DIRECTORIES: usize = 1_000;
/// How long before its Backup was created an object may have been written.
const UPLOAD_WINDOW: SignedDuration = SignedDuration::from_hours(12);
/// How far the S3 server's clock may be ahead of the API server's.
const CLOCK_SKEW: SignedDuration = SignedDuration::from_mins(15);

/// An object count and total size.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Sum {
    /// Number of objects.
    pub objects: i64,
    /// Total size in bytes.
    pub bytes: i64,
}

impl Sum {
    fn add(&mut self, bytes: i64) {
        self.objects = self.objects.saturating_add(1);
        self.bytes = self.bytes.saturating_add(bytes.max(0));
    }
}

/// The contents of a tenant's directory.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Directory {
    /// The `{application}` segment of the path; empty if there is none.
    pub application: String,
    /// The number of all objects, and the bytes of those that no backup names.
    pub sum: Sum,
    /// The part of `sum.bytes` that is so new that a Backup may still report it.
    pub recent_bytes: i64,
}

#[derive(Debug, Clone)]
struct KeyOwner {
    record: String,
    namespace: String,
    /// The key was derived from a name that tenants choose, so it can collide across namespaces.
    derived: bool,
    /// The key comes from a Backup, not from the name of a BackupJob.
    from_backup: bool,
    released: bool,
}

#[derive(Debug, Clone)]
struct Tenant {
    /// Directories by path, with a trailing slash.
    directories: BTreeMap<String, Directory>,
    /// Records without a known key, by application directory and backup time.
    keyless: HashMap<String, BTreeMap<Timestamp, Vec<String>>>,
    /// Objects written from this time on count as recent.
    recent_from: Timestamp,
}

/// A listing in progress.
#[derive(Debug, Clone)]
pub struct ListingAccumulator {
    keys: HashMap<String, Vec<KeyOwner>>,
    tenants: HashMap<String, Tenant>,
    repositories: RepositoryPrefixes,
    result: CompletedListing,
}

impl ListingAccumulator {
    /// Starts a listing.
    #[must_use]
    pub fn begin(ledger: &Ledger, scope: Scope, started_at: Timestamp) -> Self {
        let mut keys: HashMap<String, Vec<KeyOwner>> = HashMap::new();
        // Include all strategy kinds: data of an out-of-scope record is not unaccounted.
        for record in ledger.records().filter(|record| !record.is_prefix()) {
            for key in scope.keys(record) {
                keys.entry(key).or_default().push(KeyOwner {
                    record: record.name.clone(),
                    namespace: record.namespace().to_owned(),
                    released: record.state == State::Released,
                    derived: record.location().is_none_or(|at| !scope.contains(at)),
                    from_backup: record.location().is_some(),
                });
            }
        }
        // A released backup has no claim on a name that another backup has since reused.
        for owners in keys.values_mut() {
            if owners.iter().any(|owner| !owner.released) {
                owners.retain(|owner| !(owner.derived && owner.released));
            }
            owners.sort_by_key(|owner| (!owner.from_backup, owner.released));
        }
        let tenants = scope
            .namespaces
            .iter()
            .map(|name| (name.clone(), Tenant::new(ledger, &scope, name, started_at)))
            .collect();
        let result = CompletedListing {
            scope,
            started_at,
            completed_at: started_at,
            recent_from: BTreeMap::new(),
            found: BTreeMap::new(),
            found_by_time: BTreeMap::new(),
            directories: BTreeMap::new(),
            unaccounted: BTreeMap::new(),
            unaccounted_other: Sum::default(),
            all: Sum::default(),
        };
        Self {
            keys,
            tenants,
            repositories: RepositoryPrefixes::of(ledger, &result.scope.base_uri),
            result,
        }
    }

    /// Adds one object, given its full key, size in bytes and modification time.
    pub fn object(&mut self, key: &str, bytes: i64, modified: Timestamp) {
        let charged = self.add_to_backups(key, bytes) || self.repositories.contains(key);
        let result = &mut self.result;
        result.all.add(bytes);
        let below = key.strip_prefix(&result.scope.prefix).unwrap_or(key);
        let owner = result.scope.layout.owner(below);
        if let Some(owner) = &owner
            && let Some(tenant) = self.tenants.get_mut(owner.namespace)
            && tenant.add(key, owner, if charged { 0 } else { bytes }, modified)
        {
            if !charged {
                for name in tenant.backups_around(owner.application, modified) {
                    result.found_by_time.entry(name.clone()).or_default().add(bytes);
                }
            }
        } else if !charged {
            let namespace = owner.map_or("", |owner| owner.namespace);
            if result.unaccounted.len() < MAX_NAMESPACES || result.unaccounted.contains_key(namespace) {
                result
                    .unaccounted
                    .entry(namespace.to_owned())
                    .or_default()
                    .add(bytes);
            } else {
                result.unaccounted_other.add(bytes);
            }
        }
    }

    /// Marks the backups that name the object or a parent directory as found, and charges the most specific
    /// match. Returns whether the bytes were charged.
    fn add_to_backups(&mut self, key: &str, bytes: i64) -> bool {
        let mut charged = false;
        let parents = key.rmatch_indices('/').map(|(slash, _)| &key[..slash]);
        for path in std::iter::once(key).chain(parents) {
            let by_pattern = || self.keys.get(&self.result.scope.velero_pattern(path)?);
            let Some(owners) = self.keys.get(path).or_else(by_pattern) else {
                continue;
            };
            // A run yields to a Backup, so that a failed job of the same name cannot make a backup ambiguous.
            let rivals =
                &owners[..owners.partition_point(|owner| owner.from_backup == owners[0].from_backup)];
            let ambiguous = rivals.iter().any(|owner| owner.derived)
                && rivals.iter().any(|owner| owner.namespace != rivals[0].namespace);
            for (index, owner) in owners.iter().enumerate() {
                let is_first_in_namespace =
                    rivals.iter().position(|rival| rival.namespace == owner.namespace) == Some(index);
                let pays = is_first_in_namespace && !charged && !ambiguous;
                self.result
                    .found
                    .entry(owner.record.clone())
                    .or_default()
                    .add(if pays { bytes } else { 0 });
            }
            charged |= !ambiguous;
        }
        charged
    }

    /// Objects and bytes so far.
    #[must_use]
    pub fn progress(&self) -> Sum {
        self.result.all
    }

    /// Completes the listing. Call only after the last page.
    #[must_use]
    pub fn finish(self, completed_at: Timestamp) -> CompletedListing {
        let recent_from = self
            .tenants
            .iter()
            .map(|(namespace, tenant)| (namespace.clone(), tenant.recent_from))
            .collect();
        let directories = self
            .tenants
            .into_iter()
            .map(|(namespace, tenant)| (namespace, tenant.directories))
            .collect();
        CompletedListing {
            completed_at,
            recent_from,
            directories,
            ..self.result
        }
    }
}

impl Tenant {
    fn new(ledger: &Ledger, scope: &Scope, namespace: &str, started_at: Timestamp) -> Self {
        let mut tenant = Self {
            directories: BTreeMap::new(),
            keyless: HashMap::new(),
            recent_from: started_at,
        };
        for record in ledger
            .of_namespace(namespace)
            .filter(|record| record.state != State::Released)
        {
            if record.is_prefix() {
                if let Some(at) = record.location().filter(|at| at.base_uri == scope.base_uri) {
                    tenant.directories.insert(at.key.clone(), Directory::default());
                }
            } else if record.state == State::InFlight {
                if record.effective.capabilities.size == SizeReport::Driver {
                    tenant.recent_from = tenant
                        .recent_from
                        .min(record.times.admitted_at.unwrap_or(started_at));
                }
            } else if let Some(time) = record.backup_time().filter(|_| may_match_by_time(record, scope)) {
                // A run without a Backup can be recorded a day after it started, so it also matches the window
                // that opens at its start.
                let first_window = record
                    .times
                    .started_at
                    .and_then(|at| at.checked_add(UPLOAD_WINDOW - CLOCK_SKEW).ok())
                    .filter(|at| *at < time);
                for name in record.application.directory_names() {
                    let backups = tenant.keyless.entry(name).or_default();
                    for at in std::iter::once(time).chain(first_window) {
                        backups.entry(at).or_default().push(record.name.clone());
                    }
                }
            }
        }
        tenant
    }

    /// Adds an object to its directory. Returns `false` if the namespace has too many directories.
    fn add(&mut self, key: &str, owner: &Owner<'_>, bytes: i64, modified: Timestamp) -> bool {
        // A directory that is already charged wins, so overlapping stores and layout changes count bytes once.
        let parents = key.rmatch_indices('/').map(|(slash, _)| &key[..=slash]);
        let known = parents
            .chain(["/"])
            .find(|path| self.directories.contains_key(*path));
        if known.is_none() && self.directories.len() >= MAX_DIRECTORIES {
            return false;
        }
        let own = key.strip_suffix(owner.rest).filter(|path| !path.is_empty());
        let path = known.or(own).unwrap_or("/");
        let directory = self
            .directories
            .entry(path.to_owned())
            .or_insert_with(|| Directory {
                application: owner.application.to_owned(),
                ..Directory::default()
            });
        directory.sum.add(bytes);
        if modified >= self.recent_from {
            directory.recent_bytes = directory.recent_bytes.saturating_add(bytes.max(0));
        }
        true
    }

    /// The backups of an application that could have written an object at this time.
    fn backups_around(&self, application: &str, modified: Timestamp) -> impl Iterator<Item = &String> {
        let from = modified.checked_sub(CLOCK_SKEW).unwrap_or(modified);
        let to = modified.checked_add(UPLOAD_WINDOW).unwrap_or(modified);
        self.keyless
            .get(application)
            .into_iter()
            .flat_map(move |backups| backups.range(from..=to))
            .flat_map(|(_, names)| names)
    }
}

/// Whether a backup's data may be in its application's directory under a key that the backup does not name.
fn may_match_by_time(record: &Record, scope: &Scope) -> bool {
    record.size.source != SizeSource::Measured
        && scope.includes_kind(record)
        && record
            .location()
            .is_none_or(|at| scope.contains(at) || at.base_uri.starts_with("cnpg://"))
}

/// The result of a complete listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CompletedListing {
    /// The part of the bucket that was listed.
    pub scope: Scope,
    /// When the listing started.
    pub started_at: Timestamp,
    /// When the listing completed.
    pub completed_at: Timestamp,
    /// By namespace, the time from which unnamed objects are left for the next listing to charge.
    pub recent_from: BTreeMap<String, Timestamp>,
    /// Totals of the objects that each record names.
    pub found: BTreeMap<String, Sum>,
    /// Totals of the unnamed objects written to each record's application directory around its backup time.
    pub found_by_time: BTreeMap<String, Sum>,
    /// Tenant directories by namespace and path. The bucket's root is `/`.
    pub directories: BTreeMap<String, BTreeMap<String, Directory>>,
    /// Objects without an owner, by namespace. Keys that do not match the layout are under the empty string.
    pub unaccounted: BTreeMap<String, Sum>,
    /// Objects without an owner in namespaces beyond the tracking limit.
    pub unaccounted_other: Sum,
    /// Totals of all listed objects.
    pub all: Sum,
}
