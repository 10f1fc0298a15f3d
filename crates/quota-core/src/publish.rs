//! Computes the backup usage to write into ResourceQuota status, and warnings about misconfigured quota keys.
//!
//! Only backup keys present in `spec.hard` are written to `status.used`, and only when their numeric value
//! changes. Scoped quotas are skipped. Each write carries all keys, because server-side apply removes omitted
//! ones (`docs/design/quota.md#publishing-usage`).

use super::admission::Quota;
use super::amount::{MAX_QUANTITY, bytes, clamp, count_text, same};
use super::ledger::{Consumer, Ledger};
use super::tenancy::{Tenants, inherited};
use super::usage::Usage;
use super::{Dimension, Dimensions, string_enum};
use serde_json::json;
use std::collections::BTreeMap;

/// Number of consumers in the breakdown.
const LARGEST_CONSUMERS: usize = 5;
/// The longest name of a consumer in the breakdown, in characters.
const MAX_CONSUMER_NAME: usize = 75;

/// The usage reported for a namespace.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Published {
    /// Usage of the namespace's own records.
    pub own: Usage,
    /// Usage inherited from deleted child namespaces.
    pub stranded: Usage,
    /// Usage of the child tenants that share this namespace's limits.
    pub children: Usage,
    /// Stored bytes that match no record; reported but not charged. `None` if unknown.
    pub unaccounted: Option<i64>,
    /// The largest consumers, in descending order. Tenants cannot read Artifacts, so this is all that they can see.
    pub consumers: Vec<Consumer>,
    /// Whether the operator enforces limits. Tenants cannot read its Deployment to find out.
    pub enforced: bool,
}

impl Published {
    /// Computes the usage of a namespace.
    #[must_use]
    pub fn of(ledger: &Ledger, tenants: &Tenants, namespace: &str, unaccounted: Option<i64>) -> Self {
        let mut consumers = ledger.consumers(namespace);
        consumers.extend(tenants.members(namespace).map(|member| {
            let usage = ledger.usage(member);
            Consumer {
                name: format!("Namespace/{member}"),
                bytes: usage.used_size(),
                count: usage.used_count(),
            }
        }));

        consumers.retain(|consumer| consumer.bytes > 0 || consumer.count > 0);
        consumers.sort_by_key(|consumer| std::cmp::Reverse((consumer.bytes, consumer.count)));
        consumers.truncate(LARGEST_CONSUMERS);
        for consumer in &mut consumers {
            // Tenants choose these names, and terminals show them.
            consumer.name = consumer.name.escape_debug().take(MAX_CONSUMER_NAME).collect();
        }

        Self {
            own: ledger.usage(namespace),
            stranded: inherited(ledger, &tenants.live, namespace),
            children: tenants.usage_of_members(ledger, namespace),
            unaccounted,
            consumers,
            enforced: false,
        }
    }

    /// The usage that counts against limits.
    #[must_use]
    pub fn charged(&self) -> Usage {
        self.own.plus(self.stranded).plus(self.children)
    }

    /// The usage breakdown as JSON. Contains no timestamps, so unchanged usage causes no write.
    #[must_use]
    pub fn breakdown(&self) -> String {
        let all = self.charged();
        let consumer = |c: &Consumer| json!({ "name": c.name, "bytes": c.bytes, "count": c.count });

        json!({
            "consumers": self.consumers.iter().map(consumer).collect::<Vec<_>>(),
            "attributed": all.attributed(),
            "retained": all.retained(),
            "binned": all.binned(),
            "binnedCount": all.binned_count(),
            "safety": all.safety_backups().bytes,
            "safetyCount": all.safety_backups().count,
            "estimated": all.estimated(),
            "pendingPurge": all.pending_purge(),
            "unreported": all.unreported(),
            "unaccounted": self.unaccounted.map(|bytes| bytes.max(0)),
            "inFlight": all.in_flight(),
            "stranded": self.stranded.used_size(),
            "children": self.children.used_size(),
            "logical": all.logical(),
            "writtenOff": all.written_off(),
            "shared": all.shared(),
            "enforced": self.enforced,
            "clamped": all.used_size() > MAX_QUANTITY,
        })
        .to_string()
    }
}

string_enum! {
    /// Why a quota is written.
    WriteReason {
        /// A backup key is missing from `status.used`.
        Missing => "Missing",
        /// Usage changed.
        Changed => "Changed",
        /// Another client changed the published value.
        Drifted => "Drifted",
        /// Only the breakdown annotation changed.
        Breakdown => "Breakdown",
    }
}

/// A status update for one ResourceQuota.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Write {
    /// Name of the ResourceQuota.
    pub quota: String,
    pub reason: WriteReason,
    /// `status.used` for every backup key in `spec.hard`.
    pub used: BTreeMap<String, String>,
    /// The breakdown annotation.
    pub breakdown: String,
}

/// The status updates that a namespace's quotas need. `before` is the usage this process last published, used
/// to detect changes by other clients.
#[must_use]
pub fn writes(
    dimensions: Dimensions<'_>,
    quotas: &[Quota],
    published: &Published,
    before: Option<&Published>,
) -> Vec<Write> {
    let breakdown = published.breakdown();

    let mut all = Vec::new();
    for quota in quotas {
        let used = values(dimensions, quota, published);
        let before = before.map(|before| values(dimensions, quota, before));
        let reason = used
            .iter()
            .filter_map(|(key, value)| {
                let last_published = before.as_ref().and_then(|before| before.get(key));
                write_reason(value, quota.used.get(key), last_published)
            })
            .max_by_key(|reason| rank(*reason));
        let reason = match reason {
            Some(reason) => reason,
            None if used.is_empty() || quota.breakdown.as_ref() == Some(&breakdown) => continue,
            None => WriteReason::Breakdown,
        };

        all.push(Write {
            quota: quota.name.clone(),
            reason,
            used,
            breakdown: breakdown.clone(),
        });
    }

    all
}

/// Why one key of `status.used` must be written; `None` if it has the wanted value.
fn write_reason(
    wanted: &str,
    current: Option<&String>,
    last_published: Option<&String>,
) -> Option<WriteReason> {
    let Some(current) = current else {
        return Some(WriteReason::Missing);
    };

    if same(current, wanted) {
        None
    } else if last_published.is_none_or(|published| same(published, current)) {
        Some(WriteReason::Changed)
    } else {
        Some(WriteReason::Drifted)
    }
}

/// Priority of a reason when several keys differ.
fn rank(reason: WriteReason) -> u8 {
    match reason {
        WriteReason::Breakdown => 0,
        WriteReason::Changed => 1,
        WriteReason::Missing => 2,
        WriteReason::Drifted => 3,
    }
}

/// The `status.used` entry for each backup limit of a quota.
fn values(dimensions: Dimensions<'_>, quota: &Quota, published: &Published) -> BTreeMap<String, String> {
    let usage = published.charged();
    let value = |dimension| match dimension {
        Dimension::Size => bytes(usage.published_size()),
        Dimension::Count => count_text(clamp(usage.used_count())),
    };

    quota
        .limits(dimensions)
        .map(|limit| (limit.key.to_owned(), value(limit.dimension)))
        .collect()
}

/// A misconfigured ResourceQuota key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Warning {
    /// Name of the ResourceQuota.
    pub quota: String,
    /// The key in `spec.hard`.
    pub key: String,
    /// The kind of misconfiguration.
    pub reason: WarningReason,
    pub message: String,
}

holdfast_core::causes! {
    /// The ways in which a quota key can be misconfigured.
    WarningReason {
        /// With the `requests.` prefix, Kubernetes treats the key as a Pod resource.
        RequestsPrefix => InvalidQuota,
        /// The native object count rejects a Backup after its data has been written.
        NativeBackupCount => InvalidQuota,
        /// The key has the backup prefix but is not a known limit.
        UnknownKey => InvalidQuota,
        /// The key is in a scoped quota.
        ScopedQuota => InvalidQuota,
    }
}

/// Finds misconfigured backup keys in a quota.
#[must_use]
pub fn warnings(dimensions: Dimensions<'_>, quota: &Quota) -> Vec<Warning> {
    quota
        .hard
        .keys()
        .filter_map(|key| check_key(dimensions, quota, key))
        .collect()
}

fn check_key(dimensions: Dimensions<'_>, quota: &Quota, key: &str) -> Option<Warning> {
    let Dimensions { size, count } = dimensions;
    let group = size.split_once('/').map_or(size, |(group, _)| group);
    let warning = |reason, message: &str| Warning {
        quota: quota.name.clone(),
        key: key.to_owned(),
        reason,
        message: format!("quota {}: {key}: {message}", quota.name),
    };

    if let Some(requested) = key.strip_prefix("requests.") {
        // Cozystack's tenant chart renders each limit twice, with `limits.` and with `requests.`.
        if quota.hard.contains_key(&format!("limits.{requested}")) {
            return None;
        }
        if dimensions.of(requested).is_some() {
            let message = format!(
                "Kubernetes treats `requests.` keys as Pod resources, so this key does not limit \
                 backups and can block Pods; use {requested}"
            );
            return Some(warning(WarningReason::RequestsPrefix, &message));
        }
    }

    if key == format!("count/backups.{group}") {
        let message = format!(
            "this key rejects the Backup object after its data has been written, which \
             orphans the data; use {count} instead"
        );
        return Some(warning(WarningReason::NativeBackupCount, &message));
    }

    if dimensions.of(key).is_some() {
        let message = "backup limits are ignored in a ResourceQuota with scopes; move this key to a \
                       ResourceQuota without scopes";
        return quota.scoped.then(|| warning(WarningReason::ScopedQuota, message));
    }

    let (key_group, _) = key.strip_prefix("limits.").unwrap_or(key).split_once('/')?;
    let message = format!("unknown key; the supported backup limits are {count} and {size}");
    let is_misspelt = key_group.contains("backup") && key_group.contains("cozy");
    (key_group == group || is_misspelt).then(|| warning(WarningReason::UnknownKey, &message))
}
