//! Builds the per-namespace report of backup storage usage and limits for `kubectl holdfast quota`.
//!
//! Totals use the same code as the operator (`holdfast_quota_core`), so the two always agree.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_api::ledger::BackupStore;
use holdfast_protocol::ids::SnapshotId;
use holdfast_quota_core::admission::{Quota, lowest_limit};
use holdfast_quota_core::publish::{Published, warnings};
use holdfast_quota_core::snapshots::LimitUsage;
use holdfast_quota_core::tenancy::{Tenants, nearest_existing_ancestor};
use holdfast_quota_core::unaccounted::{StoreReport, Unaccounted};
use holdfast_quota_core::{Dimension, Ledger, Record, amount};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_with::skip_serializing_none;

use super::advice::Line;
use super::read::Cluster;
use crate::backups::quota::DIMENSIONS;

/// Number of largest artifacts shown.
const LARGEST_SHOWN: usize = 5;

/// The output of the command.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    /// Namespaces, sorted by name.
    pub namespaces: Vec<Namespace>,
    pub stores: Vec<Store>,
    /// Whether the operator enforces the limits; null until it has published the usage of a ResourceQuota.
    pub enforced: Option<bool>,
    /// Messages about data that could not be read.
    pub notes: Vec<String>,
}

/// The source of the reported usage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum UsageSource {
    /// Computed from Artifact objects.
    Ledger,
    /// Read from the breakdown annotation on a ResourceQuota.
    Breakdown,
    Unknown,
}

/// The usage and limits of one namespace.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Namespace {
    pub namespace: String,
    /// Whether the namespace exists; absent if unknown.
    pub exists: Option<bool>,
    pub source: UsageSource,
    /// Bytes charged.
    pub used_bytes: i64,
    /// Number of charged artifacts.
    pub used_count: i64,
    /// The lowest size limit, in bytes.
    pub hard_bytes: Option<i64>,
    /// The lowest count limit.
    pub hard_count: Option<i64>,
    /// Whether one of these limits makes a backup wait that replaces no other, provided that limits are enforced.
    pub limit_reached: bool,
    /// The ancestor tenants whose limits also apply.
    pub shares_limits_of: Vec<String>,
    /// The ancestor tenants whose limits the user may not read.
    pub hidden_ancestors: Vec<String>,
    /// The usage breakdown.
    #[serde(flatten)]
    pub parts: Components,
    /// The backup keys of each ResourceQuota.
    pub quotas: Vec<Limit>,
    /// The largest applications, directories and child tenants.
    pub consumers: Vec<Consumer>,
    /// The largest artifacts that are charged.
    pub largest: Vec<Item>,
    /// Warnings about misconfigured quotas.
    pub warnings: Vec<String>,
    /// How to free quota.
    pub advice: Vec<Line>,
}

/// An application, directory or child tenant that uses backup storage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Consumer {
    /// `KIND/NAME`.
    pub name: String,
    /// Bytes charged.
    pub bytes: i64,
    /// Number of charged artifacts.
    pub count: i64,
}

/// A breakdown of usage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Components {
    /// Bytes referenced by existing Backups.
    pub attributed: i64,
    /// Charged bytes that no Backup references, including pending deletions.
    pub retained: i64,
    /// The retained bytes that are in the recycle bin.
    pub binned: i64,
    /// Number of charged backups that are in the recycle bin.
    pub binned_count: i64,
    /// The attributed bytes of recent safety backups.
    pub safety: i64,
    /// Number of recent safety backups.
    pub safety_count: i64,
    /// The charged bytes that may count shared data again, and await a measurement.
    pub estimated: i64,
    /// Bytes whose deletion was requested.
    pub pending_purge: i64,
    /// Number of artifacts of unknown size.
    pub unreported: i64,
    /// Stored bytes that match no record and are not charged; null if unknown.
    pub unaccounted: Option<i64>,
    /// Bytes inherited from deleted namespaces, included in `attributed` and `retained`.
    pub stranded: i64,
    /// Bytes of the child tenants that share the limits, included in `attributed` and `retained`.
    pub children: i64,
    /// The size of the files in Holdfast snapshots, before deduplication and compression.
    pub logical: i64,
    /// Number of running backups.
    pub in_flight: i64,
    /// Bytes written off; not charged.
    pub written_off: i64,
}

/// The backup limits of one ResourceQuota.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Limit {
    pub quota: String,
    /// Usage and limit per key.
    pub keys: Vec<Key>,
}

/// One key of a quota.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Key {
    /// The key in `spec.hard`.
    pub key: String,
    /// The value in `status.used`, if published.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub used: Option<String>,
    /// The value in `spec.hard`.
    pub hard: String,
}

/// One artifact.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Item {
    pub name: String,
    /// The Snapshot or DeletedSnapshot that has the data, as `KIND/NAME`.
    pub backup: Option<String>,
    /// The namespace of the Backup that produced the artifact.
    pub namespace: String,
    /// Size in bytes; absent if unknown.
    pub bytes: Option<i64>,
    pub state: &'static str,
    pub reason: &'static str,
    /// The application that was backed up.
    pub application: String,
    /// The storage location, if known.
    pub location: Option<String>,
}

/// The listing status of one BackupStore.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Store {
    pub name: String,
    /// When its last complete listing ended.
    pub listed_at: Option<Timestamp>,
    /// Why the last attempt failed.
    pub last_error: Option<String>,
    /// Stored bytes that match no record, in all namespaces.
    pub unaccounted: i64,
}

/// Builds the report for the namespace `only`, or for all namespaces.
pub fn report(cluster: &Cluster, only: Option<&str>) -> Report {
    let unaccounted = unaccounted(cluster.stores.iter().flatten());
    let empty = Ledger::default();
    let ledger = cluster.ledger.as_ref().unwrap_or(&empty);
    let mut names: BTreeSet<&str> = ledger
        .namespaces()
        .chain(cluster.quotas.iter().map(|(namespace, _)| namespace.as_str()))
        .chain(unaccounted.namespaces())
        .collect();

    let mut limits: BTreeMap<String, BTreeSet<Dimension>> = BTreeMap::new();
    for (namespace, quota) in &cluster.quotas {
        for limit in quota.limits(DIMENSIONS) {
            limits
                .entry(namespace.clone())
                .or_default()
                .insert(limit.dimension);
        }
    }

    // Without the namespace list, assume that none was deleted.
    let live = match &cluster.live {
        Some(live) => live.clone(),
        None => names.iter().map(|name| (*name).to_owned()).collect(),
    };
    let tenants = Tenants {
        live: live.into(),
        limits: limits.into(),
    };
    if let Some(only) = only {
        names = tenants.shared_limits(only).into_iter().chain([only]).collect();
    }

    let mut namespaces: Vec<_> = names
        .into_iter()
        .map(|name| namespace(cluster, &tenants, name, unaccounted.of_namespace(name)))
        .collect();

    let near_limit = namespaces.iter().filter(|row| row.is_near_limit());
    let near_limit: BTreeSet<_> = near_limit.map(|row| row.namespace.clone()).collect();
    for row in &mut namespaces {
        if row.is_near_limit() || row.shares_limits_of.iter().any(|name| near_limit.contains(name)) {
            row.advice = super::advice::of(row, cluster);
        }
    }

    Report {
        enforced: cluster.quotas.iter().find_map(|(_, quota)| is_enforced(quota)),
        namespaces,
        stores: cluster.stores.iter().flatten().map(store).collect(),
        notes: cluster.notes.clone(),
    }
}

fn namespace(cluster: &Cluster, tenants: &Tenants, name: &str, unaccounted: Option<i64>) -> Namespace {
    let quotas: Vec<&Quota> = cluster
        .quotas
        .iter()
        .filter(|(namespace, _)| namespace == name)
        .map(|(_, quota)| quota)
        .collect();

    let mut report = Namespace {
        namespace: name.to_owned(),
        exists: cluster.live.as_ref().map(|live| live.contains(name)),
        source: UsageSource::Unknown,
        used_bytes: 0,
        used_count: 0,
        hard_bytes: lowest_limit(DIMENSIONS, quotas.iter().copied(), Dimension::Size),
        hard_count: lowest_limit(DIMENSIONS, quotas.iter().copied(), Dimension::Count),
        limit_reached: false,
        shares_limits_of: tenants
            .shared_limits(name)
            .into_iter()
            .map(str::to_owned)
            .collect(),
        hidden_ancestors: cluster.hidden_ancestors.clone(),
        parts: Components::default(),
        quotas: quotas.iter().map(|quota| limit(quota)).collect(),
        consumers: Vec::new(),
        largest: Vec::new(),
        advice: Vec::new(),
        warnings: quotas
            .iter()
            .flat_map(|quota| warnings(DIMENSIONS, quota))
            .map(|warning| warning.message)
            .collect(),
    };

    match &cluster.ledger {
        Some(ledger) => {
            report.fill_from_ledger(ledger, tenants, unaccounted);
            report.fill_largest(ledger, cluster);
        }
        None => report.fill_from_quotas(&quotas),
    }

    // Admission also counts the running backups, so a backup can wait before the usage shows why.
    report.limit_reached =
        cluster.waiting_backup(name).is_some() || report.limits().into_iter().any(LimitUsage::is_reached);
    report
}

/// What the operator last published on the quota. The annotation of a quota without backup limits is not kept current.
fn is_enforced(quota: &Quota) -> Option<bool> {
    quota.limits(DIMENSIONS).next()?;
    quota.breakdown.as_ref()?.parse::<Value>().ok()?["enforced"].as_bool()
}

impl Namespace {
    /// The usage under the size limit and under the count limit. A limit that is not set is `i64::MAX`.
    pub fn limits(&self) -> [LimitUsage; 2] {
        let size = LimitUsage {
            limit: self.hard_bytes.unwrap_or(i64::MAX),
            used: self.used_bytes,
            binned: self.parts.binned,
            safety: self.parts.safety,
        };
        let count = LimitUsage {
            limit: self.hard_count.unwrap_or(i64::MAX),
            used: self.used_count,
            binned: self.parts.binned_count,
            safety: self.parts.safety_count,
        };
        [size, count]
    }

    /// Whether a backup has to wait, or the usage is at 80% of a limit, at which the alert `BackupStorageNearLimit` fires.
    fn is_near_limit(&self) -> bool {
        self.limit_reached
            || self
                .limits()
                .iter()
                .any(|usage| usage.used >= usage.limit - usage.limit / 5)
    }

    fn fill_from_ledger(&mut self, ledger: &Ledger, tenants: &Tenants, unaccounted: Option<i64>) {
        let published = Published::of(ledger, tenants, &self.namespace, unaccounted);
        let all = published.charged();
        self.used_bytes = all.used_size();
        self.used_count = all.used_count();
        self.read_breakdown(&published.breakdown(), UsageSource::Ledger);
    }

    /// Takes the components and consumers from a breakdown annotation, unless it is malformed.
    fn read_breakdown(&mut self, text: &str, source: UsageSource) {
        let breakdown: Value = serde_json::from_str(text).unwrap_or_default();
        if let Ok(parts) = Components::deserialize(&breakdown) {
            self.source = source;
            self.parts = parts;
            self.consumers = Vec::deserialize(&breakdown["consumers"]).unwrap_or_default();
        }
    }

    fn fill_largest(&mut self, ledger: &Ledger, cluster: &Cluster) {
        let mut charged_namespaces = BTreeSet::from([self.namespace.as_str()]);
        if let Some(live) = &cluster.live {
            let deleted = ledger.namespaces().filter(|name| !live.contains(*name));
            let inherited =
                deleted.filter(|name| nearest_existing_ancestor(name, live) == Some(self.namespace.as_str()));
            charged_namespaces.extend(inherited);
        }

        let mut records: Vec<&Record> = charged_namespaces
            .iter()
            .flat_map(|namespace| ledger.of_namespace(namespace))
            .filter(|record| record.state.is_charged())
            .collect();
        largest_first(&mut records);

        self.largest = records
            .iter()
            .take(LARGEST_SHOWN)
            .map(|record| Item {
                backup: record
                    .location()
                    .and_then(|at| cluster.backups.get(&SnapshotId::from(at.key.as_str())).cloned()),
                ..item(record)
            })
            .collect();
    }

    /// Fills in usage from ResourceQuota status, for users who cannot list Artifacts.
    fn fill_from_quotas(&mut self, quotas: &[&Quota]) {
        let unscoped: Vec<&Quota> = quotas.iter().copied().filter(|quota| !quota.scoped).collect();
        if let Some(text) = unscoped.iter().find_map(|quota| quota.breakdown.as_deref()) {
            self.read_breakdown(text, UsageSource::Breakdown);
        }

        self.used_count = published_usage(&unscoped, Dimension::Count).unwrap_or(0);
        let size = published_usage(&unscoped, Dimension::Size);
        // A quota that limits only the count has the size in its breakdown.
        self.used_bytes = size.unwrap_or(self.parts.attributed.saturating_add(self.parts.retained));
    }
}

/// The highest value that the quotas have in `status.used` for the dimension.
fn published_usage(quotas: &[&Quota], dimension: Dimension) -> Option<i64> {
    quotas
        .iter()
        .flat_map(|quota| &quota.used)
        .filter(|(key, _)| DIMENSIONS.of(key) == Some(dimension))
        .filter_map(|(_, value)| amount::units(value).ok())
        .max()
}

/// Sorts by descending size with unknown sizes last, then by name.
fn largest_first(records: &mut [&Record]) {
    records.sort_by(|a, b| b.size.bytes.cmp(&a.size.bytes).then_with(|| a.name.cmp(&b.name)));
}

fn limit(quota: &Quota) -> Limit {
    Limit {
        quota: quota.name.clone(),
        keys: quota
            .limits(DIMENSIONS)
            .map(|limit| Key {
                key: limit.key.to_owned(),
                used: quota.used.get(limit.key).cloned(),
                hard: limit.value.to_owned(),
            })
            .collect(),
    }
}

pub fn item(record: &Record) -> Item {
    let identity = record.subject.identity();
    Item {
        name: record.name.clone(),
        backup: None,
        namespace: record.namespace().to_owned(),
        bytes: record.size.bytes,
        state: record.state.as_str(),
        reason: record.reason.as_str(),
        application: format!("{}/{}", record.application.kind, record.application.name),
        location: identity
            .and_then(|identity| identity.location())
            .map(|at| format!("{}/{}", at.base_uri, at.key)),
    }
}

/// Sums the unaccounted bytes of all stores.
fn unaccounted<'a>(stores: impl Iterator<Item = &'a BackupStore>) -> Unaccounted {
    let report: Vec<StoreReport> = stores
        .filter_map(|store| store.status.as_ref())
        .filter(|status| status.last_complete_listing.is_some())
        .map(|status| StoreReport {
            by_namespace: status
                .unaccounted
                .iter()
                .map(|part| (part.namespace.clone(), part.bytes))
                .collect(),
            is_complete: status.unaccounted_other.is_none(),
        })
        .collect();
    Unaccounted::of(&report)
}

fn store(store: &BackupStore) -> Store {
    let status = store.status.clone().unwrap_or_default();
    Store {
        name: store.metadata.name.clone().unwrap_or_default(),
        listed_at: status
            .last_complete_listing
            .as_ref()
            .map(|last| last.completed_at),
        last_error: status.last_error.clone(),
        unaccounted: status
            .unaccounted
            .iter()
            .map(|part| part.bytes)
            .chain(status.unaccounted_other.iter().map(|rest| rest.bytes))
            .fold(0, i64::saturating_add),
    }
}
