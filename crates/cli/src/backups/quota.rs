//! Reads backup limits and their published usage from ResourceQuotas.

use std::collections::BTreeMap;

use anyhow::Result;
use holdfast_api::{Snapshot, SnapshotPolicy, SnapshotSchedule, names};
use holdfast_cache::retention::{backup_interval, counts, is_recent_safety_backup};
use holdfast_cache::views::SnapshotView;
use holdfast_quota_core::admission::Quota;
use holdfast_quota_core::snapshots::LimitUsage;
use holdfast_quota_core::snapshots::verdict::{Backup, Source};
use holdfast_quota_core::{Dimensions, amount};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ResourceQuota;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::ResourceExt as _;
use serde::Serialize;
use serde_json::Value;

use crate::backups::snapshots;
use crate::client::connect::Connection;
use crate::client::objects;

/// The ResourceQuota keys of the two backup limits.
pub const DIMENSIONS: Dimensions<'static> = Dimensions {
    size: names::QUOTA_SIZE,
    count: names::QUOTA_COUNT,
};

/// Extracts a ResourceQuota's namespace and limits; `None` if it does not affect backups.
pub fn quota(object: &ResourceQuota) -> Option<(String, Quota)> {
    let spec = object.spec.as_ref()?;
    let hard = as_strings(spec.hard.as_ref());
    // Also finds a misspelt group.
    if !hard.keys().any(|key| key.contains("cozy")) {
        return None;
    }

    let scoped =
        spec.scopes.as_ref().is_some_and(|scopes| !scopes.is_empty()) || spec.scope_selector.is_some();
    let annotations = object.metadata.annotations.as_ref();
    let quota = Quota {
        name: object.metadata.name.clone().unwrap_or_default(),
        scoped,
        hard,
        used: object
            .status
            .as_ref()
            .map(|status| as_strings(status.used.as_ref()))
            .unwrap_or_default(),
        breakdown: annotations.and_then(|all| all.get(names::BREAKDOWN)).cloned(),
    };
    Some((object.metadata.namespace.clone().unwrap_or_default(), quota))
}

fn as_strings(quantities: Option<&BTreeMap<String, Quantity>>) -> BTreeMap<String, String> {
    let entries = quantities.into_iter().flatten();
    entries
        .map(|(key, value)| (key.clone(), value.0.clone()))
        .collect()
}

/// The backup limits of one namespace, or of all.
pub async fn limits(connection: &Connection, namespace: Option<&str>) -> Result<Vec<Limit>> {
    let quotas: Vec<ResourceQuota> = objects::list(connection, namespace, None).await?;
    Ok(quotas.iter().flat_map(Limit::all_of).collect())
}

/// One backup limit of a ResourceQuota, in bytes or as a count.
#[derive(Debug, Serialize)]
pub struct Limit {
    pub namespace: String,
    pub name: String,
    pub resource: &'static str,
    /// `None` until the operator publishes the usage.
    pub used: Option<i64>,
    /// The part of `used` that is in the recycle bin.
    pub binned: i64,
    /// The part of `used` that recent safety backups have.
    pub safety: i64,
    pub hard: i64,
}

impl Limit {
    /// The size and count limits that the ResourceQuota sets.
    pub fn all_of(quota: &ResourceQuota) -> Vec<Self> {
        let breakdown = quota.annotations().get(names::BREAKDOWN);
        let breakdown: Value = breakdown.and_then(|text| text.parse().ok()).unwrap_or_default();

        let size = Self::of(
            quota,
            names::QUOTA_SIZE,
            &breakdown["binned"],
            &breakdown["safety"],
        );
        let count = Self::of(
            quota,
            names::QUOTA_COUNT,
            &breakdown["binnedCount"],
            &breakdown["safetyCount"],
        );
        size.into_iter().chain(count).collect()
    }

    /// The limit on `resource`, if it is set and valid. `binned` and `safety` are fields of the published breakdown.
    fn of(quota: &ResourceQuota, resource: &'static str, binned: &Value, safety: &Value) -> Option<Self> {
        let limits = quota.spec.as_ref()?.hard.as_ref()?;
        // Cozystack's tenant chart adds the prefix.
        let (key, hard) = limits
            .iter()
            .find(|(key, _)| key.trim_start_matches("limits.") == resource)?;
        let used = quota
            .status
            .as_ref()
            .and_then(|status| status.used.as_ref()?.get(key));

        Some(Self {
            namespace: quota.namespace().unwrap_or_default(),
            name: quota.name_any(),
            resource,
            used: used.and_then(|used| amount::units(&used.0).ok()),
            binned: binned.as_i64().unwrap_or(0).max(0),
            safety: safety.as_i64().unwrap_or(0).max(0),
            hard: amount::limit(&hard.0).ok()?,
        })
    }

    /// The input of admission's rule. `None` until the operator publishes the usage.
    fn enforced_usage(&self) -> Option<LimitUsage> {
        Some(LimitUsage {
            limit: self.hard,
            used: self.used?,
            binned: self.binned,
            safety: self.safety,
        })
    }

    /// Whether a backup that replaces no other has to wait (`docs/quota.md#at-the-limit`).
    pub fn is_reached(&self) -> bool {
        self.enforced_usage().is_some_and(LimitUsage::is_reached)
    }

    /// Whether the backups outside the recycle bin can exceed the limit once backups of these logical sizes leave it.
    pub fn is_exceeded_by_undeleting(&self, sizes: &[i64]) -> bool {
        let returned = if self.resource == names::QUOTA_SIZE {
            sizes
                .iter()
                .copied()
                .fold(0, i64::saturating_add)
                .min(self.binned)
        } else {
            i64::try_from(sizes.len()).unwrap_or(0)
        };

        returned > 0
            && self
                .used
                .is_some_and(|used| used - self.binned + returned > self.hard)
    }

    /// Whether the limit is reached, or `added` more bytes or backups exceed it.
    pub fn is_exceeded_by(&self, added: i64) -> bool {
        self.is_reached()
            || self
                .enforced_usage()
                .is_some_and(|usage| usage.checked().saturating_add(added) > self.hard)
    }

    /// A warning if this is a count limit below the number of backups that the namespace will have. Each of its `policies`
    /// comes with its PVCs and its schedules.
    pub fn retention_warning<'a>(
        &self,
        policies: impl IntoIterator<Item = (&'a SnapshotPolicy, Vec<&'a str>, Vec<&'a SnapshotSchedule>)>,
        snapshots: impl IntoIterator<Item = &'a Snapshot>,
        now: Timestamp,
    ) -> Option<String> {
        if self.resource != names::QUOTA_COUNT {
            return None;
        }

        let mut by_source = BTreeMap::<_, Vec<_>>::new();
        let snapshots: Vec<_> = snapshots.into_iter().collect();
        for &snapshot in &snapshots {
            if snapshot.metadata.namespace.as_ref() == Some(&self.namespace)
                && let view = SnapshotView::from(snapshot)
                && (counts(&view) && !is_recent_safety_backup(&view, now) || view.unmanaged().is_some())
            {
                let policy = view
                    .policy()
                    .map(|key| key.name)
                    .or_else(|| snapshots::taken_by(snapshot));
                let source = (policy, snapshots::pvc(snapshot), snapshots::repository(snapshot));
                by_source.entry(source).or_default().push(view);
            }
        }

        let mut sources = Vec::new();
        for (policy, pvcs, schedules) in policies {
            let interval = backup_interval(schedules);
            let (input, _) = super::retention::input(policy, snapshots.iter().copied(), &[], now);
            for repository in policy.spec.repository_refs() {
                for pvc in &pvcs {
                    let views =
                        by_source.remove(&(Some(policy.name_any()), Some(pvc), Some(&repository.name)));
                    let backups = views.iter().flatten().filter_map(|view| input.charged(view));
                    let backups = backups.map(|completed| Backup {
                        completed,
                        ..Backup::default()
                    });
                    sources.push(Source {
                        backups: backups.collect(),
                        keep: input.keep,
                        interval: (!policy.spec.suspend).then_some(interval),
                        ..Source::default()
                    });
                }
            }
        }

        // No new backup replaces the remaining ones.
        let remaining = i64::try_from(by_source.values().flatten().count()).ok()?;
        let kept = sources.iter().map(|source| source.most_backups(now));
        let total: Option<i64> = kept.chain([Some(remaining)]).sum();

        let kept = match total {
            Some(total) if total <= self.hard || sources.is_empty() => return None,
            Some(total) => format!("up to {total} backups"),
            None => "every backup of a policy without retention rules".to_owned(),
        };
        Some(format!(
            "Namespace {} will keep {kept}, but its quota {} allows {}. Backups will stop at that limit, unless you keep \
             fewer or an administrator raises the limit.",
            self.namespace, self.resource, self.hard
        ))
    }

    /// Formats a number of bytes or backups.
    pub fn show(&self, amount: i64) -> String {
        if self.resource == names::QUOTA_SIZE {
            holdfast_core::units::bytes(amount)
        } else {
            amount.to_string()
        }
    }

    /// For example, `1.5 GiB of 10.0 GiB`.
    pub fn usage(&self) -> String {
        format!(
            "{} of {}",
            self.used
                .map_or_else(|| "unknown".to_owned(), |used| self.show(used)),
            self.show(self.hard)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn recycle_bin_blocks_a_backup_only_above_the_limit_or_once_it_is_undeleted() {
        let key = format!("limits.{}", names::QUOTA_SIZE);
        for (used, binned, reached, overfilled) in
            [(9, 5, false, false), (12, 5, false, true), (20, 19, true, false)]
        {
            let quota = json!({
                "metadata": { "namespace": "a", "annotations": { names::BREAKDOWN: json!({ "binned": binned }).to_string() } },
                "spec": { "hard": { &key: "10" } }, "status": { "used": { &key: used.to_string() } },
            });
            let limit = Limit::all_of(&serde_json::from_value(quota).unwrap()).remove(0);
            assert_eq!(
                (limit.is_reached(), limit.is_exceeded_by_undeleting(&[8])),
                (reached, overfilled),
                "{used}"
            );
        }
    }
}
