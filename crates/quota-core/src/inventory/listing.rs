//! Assigns each object of a bucket listing to the backup that names it, or else to its tenant's directory.
//!
//! Memory use grows with the number of backups and directories, not with the number of objects.

use super::scope::{OtherBackups, Owner, Scope};
use crate::snapshots::RepositoryPrefixes;
use crate::{Ledger, Record, SizeSource, State};
use jiff::{SignedDuration, Timestamp};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

/// Bounds the unknown namespaces tracked per bucket listing, because any bucket writer can invent keys.
const MAX_NAMESPACES: usize = 10_000;
/// Bounds the charged directories of a namespace, for the same reason.
const MAX_DIRECTORIES: usize = 1_000;
/// Bounds the path of a charged directory, in characters, so that the API server accepts its Artifact.
const MAX_PATH: usize = 2_048;
/// Bounds an application's or an unknown namespace's name in the same way.
const MAX_NAME: usize = 253;
/// How long before its Backup was created an object may have been written.
const UPLOAD_WINDOW: SignedDuration = SignedDuration::from_hours(12);
/// How far the S3 server's clock may be ahead of the API server's.
const CLOCK_SKEW: SignedDuration = SignedDuration::from_mins(15);

/// An object count and total size.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Sum {
    pub objects: i64,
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

/// An Artifact that claims an object or a directory.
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

/// What the bucket listing has found, and still expects, in a namespace that can be charged.
#[derive(Debug, Clone)]
struct Tenant {
    /// Directories by path, with a trailing slash.
    directories: BTreeMap<String, Directory>,
    /// The backup times and names of the Artifacts without a known key that no object has matched yet, by application.
    keyless: HashMap<String, BTreeSet<(Timestamp, String)>>,
    /// Objects written from this time on count as recent.
    recent_from: Timestamp,
    /// Objects with a later timestamp are not recent, or they would never be charged.
    recent_until: Timestamp,
}

/// A bucket listing in progress.
#[derive(Debug, Clone)]
pub struct ListingAccumulator {
    keys: HashMap<String, Vec<KeyOwner>>,
    tenants: HashMap<String, Tenant>,
    repositories: RepositoryPrefixes,
    result: CompletedListing,
}

impl ListingAccumulator {
    /// Starts a bucket listing, which looks for the data of the Artifacts that `scope` covers.
    #[must_use]
    pub fn begin(ledger: &Ledger, scope: Scope, started_at: Timestamp) -> Self {
        let mut keys: HashMap<String, Vec<KeyOwner>> = HashMap::new();
        let mut tenants: HashMap<String, Tenant> = scope
            .namespaces
            .iter()
            .map(|name| (name.clone(), Tenant::new(ledger, &scope, name, started_at)))
            .collect();
        let mut covered = HashSet::new();

        for namespace in ledger.namespaces() {
            let stored_here: BTreeSet<_> = ledger
                .of_namespace(namespace)
                .filter(|record| scope.holds(record))
                .map(|record| (&record.application, record.subject.strategy()))
                .collect();

            for record in ledger.of_namespace(namespace) {
                let others = if stored_here.contains(&(&record.application, record.subject.strategy())) {
                    OtherBackups::InStore
                } else {
                    OtherBackups::Unknown
                };
                let Some(search) = scope.search(record, others) else {
                    continue;
                };

                covered.insert(record.name.clone());
                for key in search.keys {
                    keys.entry(key).or_default().push(KeyOwner {
                        record: record.name.clone(),
                        namespace: namespace.to_owned(),
                        released: record.state == State::Released,
                        derived: record.location().is_none_or(|at| !scope.contains(at)),
                        from_backup: record.location().is_some(),
                    });
                }
                if let Some(tenant) = tenants.get_mut(namespace) {
                    tenant.expect_backup(record, search.applications, &scope);
                }
            }
        }

        // A released backup has no claim on a name that another backup has since reused.
        for owners in keys.values_mut() {
            if owners.iter().any(|owner| !owner.released) {
                owners.retain(|owner| !(owner.derived && owner.released));
            }
            // The strongest claim comes first: Backups before runs, and then charged before released records.
            owners.sort_by_key(|owner| (!owner.from_backup, owner.released));
        }

        let result = CompletedListing {
            scope,
            started_at,
            completed_at: started_at,
            recent_from: BTreeMap::new(),
            found: BTreeMap::new(),
            found_by_time: BTreeSet::new(),
            covered,
            shared: BTreeSet::new(),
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

    /// Adds one object, given its full key, size in bytes and modification time. Folder markers are ignored.
    pub fn object(&mut self, key: &str, bytes: i64, modified: Timestamp) {
        if bytes == 0 && key.ends_with('/') {
            return;
        }

        let charged = self.add_to_backups(key, bytes) || self.repositories.contains(key);
        let result = &mut self.result;
        result.all.add(bytes);

        let relative_key = key.strip_prefix(&result.scope.prefix).unwrap_or(key);
        let owner = result.scope.layout.owner(relative_key);
        let uncharged_bytes = if charged { 0 } else { bytes };
        if let Some(owner) = &owner
            && let Some(tenant) = self.tenants.get_mut(owner.namespace)
            && tenant.add(key, owner, uncharged_bytes, modified)
        {
            if !charged {
                tenant.match_by_time(owner.application, modified, &mut result.found_by_time);
            }
        } else if !charged {
            let namespace = owner
                .map_or("", |owner| truncated(owner.namespace, MAX_NAME))
                .to_owned();
            result.add_unaccounted(namespace, bytes);
        }
    }

    /// Marks the backups that name the object or a parent directory as found, and charges the most specific
    /// match in each namespace that claims it. Returns whether the bytes were charged.
    fn add_to_backups(&mut self, key: &str, bytes: i64) -> bool {
        let mut charged = false;
        let parents = key.rmatch_indices('/').map(|(slash, _)| &key[..slash]);
        for path in std::iter::once(key).chain(parents) {
            let by_pattern = || self.keys.get(&self.result.scope.velero_pattern(path)?);
            let Some(owners) = self.keys.get(path).or_else(by_pattern) else {
                continue;
            };

            // A run yields to a Backup, so that a failed job of the same name is not charged for the backup.
            let claimants =
                &owners[..owners.partition_point(|owner| owner.from_backup == owners[0].from_backup)];
            let shared = claimants
                .iter()
                .any(|owner| owner.namespace != claimants[0].namespace);

            for (index, owner) in owners.iter().enumerate() {
                let is_first_in_namespace = claimants
                    .iter()
                    .position(|other| other.namespace == owner.namespace)
                    == Some(index);
                let pays = is_first_in_namespace && !charged;
                if pays && shared {
                    self.result.shared.insert(owner.record.clone());
                }
                self.result
                    .found
                    .entry(owner.record.clone())
                    .or_default()
                    .add(if pays { bytes } else { 0 });
            }
            charged = true;
        }

        charged
    }

    /// Objects and bytes so far.
    #[must_use]
    pub fn progress(&self) -> Sum {
        self.result.all
    }

    /// Completes the bucket listing. Call only after the last page.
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
            recent_until: started_at.checked_add(UPLOAD_WINDOW).unwrap_or(started_at),
        };

        for record in ledger
            .of_namespace(namespace)
            .filter(|record| record.state != State::Released)
        {
            if record.is_prefix() {
                if let Some(at) = record.location().filter(|at| at.base_uri == scope.base_uri) {
                    tenant.directories.insert(at.key.clone(), Directory::default());
                }
            } else if record.state == State::InFlight && record.times.started_at.is_some() {
                // The run's Backup may report the size of the objects that it is writing.
                tenant.recent_from = tenant
                    .recent_from
                    .min(record.times.admitted_at.unwrap_or(started_at));
            }
        }

        tenant
    }

    /// Prepares to match a backup by time in these application directories.
    fn expect_backup(&mut self, record: &Record, applications: Vec<String>, scope: &Scope) {
        // A backup that this store has released must not take the objects of a later one.
        let released_here = record.state == State::Released
            && record
                .listing
                .as_ref()
                .is_none_or(|entry| entry.store == scope.store);
        if record.size.source == SizeSource::Measured || released_here {
            return;
        }
        let Some(time) = record.backup_time() else {
            return;
        };

        // A run without a Backup can be recorded a day after it started, so it also matches the window that opens at
        // its start.
        let first_window = record
            .times
            .started_at
            .and_then(|at| at.checked_add(UPLOAD_WINDOW - CLOCK_SKEW).ok())
            .filter(|at| *at < time);

        for application in applications {
            let times = std::iter::once(time).chain(first_window);
            self.keyless
                .entry(application)
                .or_default()
                .extend(times.map(|at| (at, record.name.clone())));
        }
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

        let owner_path = key.strip_suffix(owner.rest).filter(|path| !path.is_empty());
        let path = truncated(known.or(owner_path).unwrap_or("/"), MAX_PATH);
        let directory = self
            .directories
            .entry(path.to_owned())
            .or_insert_with(|| Directory {
                application: truncated(owner.application, MAX_NAME).to_owned(),
                ..Directory::default()
            });

        directory.sum.add(bytes);
        if (self.recent_from..self.recent_until).contains(&modified) {
            directory.recent_bytes = directory.recent_bytes.saturating_add(bytes.max(0));
        }

        true
    }

    /// Adds the backup that most likely wrote an object to `found`. A run is expected at up to two times, so backups
    /// that were already found are skipped.
    fn match_by_time(&mut self, application: &str, modified: Timestamp, found: &mut BTreeSet<String>) {
        while let Some(name) = self.take_backup(application, modified) {
            if found.insert(name) {
                break;
            }
        }
    }

    /// Removes and returns the backup that most likely wrote an object: the first one after it, or else the last one
    /// before it. One object thus keeps at most one backup counted.
    fn take_backup(&mut self, application: &str, modified: Timestamp) -> Option<String> {
        let backups = self.keyless.get_mut(application)?;
        let split = (modified, String::new());
        let after = backups
            .range(&split..)
            .next()
            .filter(|(at, _)| at.duration_since(modified) <= UPLOAD_WINDOW);
        let before = || {
            backups
                .range(..&split)
                .next_back()
                .filter(|(at, _)| modified.duration_since(*at) <= CLOCK_SKEW)
        };

        let backup = after.or_else(before)?.clone();
        backups.take(&backup).map(|(_, name)| name)
    }
}

fn truncated(text: &str, characters: usize) -> &str {
    text.char_indices()
        .nth(characters)
        .map_or(text, |(end, _)| &text[..end])
}

/// The result of a complete bucket listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CompletedListing {
    /// The part of the bucket that was listed.
    pub scope: Scope,
    pub started_at: Timestamp,
    pub completed_at: Timestamp,
    /// By namespace, the time from which unnamed objects are left for the next bucket listing to charge.
    pub recent_from: BTreeMap<String, Timestamp>,
    /// Totals of the objects that each Artifact names.
    pub found: BTreeMap<String, Sum>,
    /// The Artifacts whose application directory has an unnamed object from the time of their backup.
    pub found_by_time: BTreeSet<String>,
    /// The Artifacts that are charged for an object for which another namespace is charged too.
    pub shared: BTreeSet<String>,
    /// The backups and runs that the store covered when the bucket listing started.
    pub covered: HashSet<String>,
    /// Tenant directories by namespace and path. The bucket's root is `/`.
    pub directories: BTreeMap<String, BTreeMap<String, Directory>>,
    /// Objects without an owner, by namespace. Keys that do not match the layout are under the empty string.
    pub unaccounted: BTreeMap<String, Sum>,
    /// Objects without an owner in namespaces beyond the tracking limit.
    pub unaccounted_other: Sum,
    /// Totals of all listed objects.
    pub all: Sum,
}

impl CompletedListing {
    /// Counts an object that no namespace is charged for.
    fn add_unaccounted(&mut self, namespace: String, bytes: i64) {
        if self.unaccounted.len() < MAX_NAMESPACES || self.unaccounted.contains_key(&namespace) {
            self.unaccounted.entry(namespace).or_default().add(bytes);
        } else {
            self.unaccounted_other.add(bytes);
        }
    }
}
