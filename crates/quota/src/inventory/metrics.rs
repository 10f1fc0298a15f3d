//! Prometheus metrics for BackupStore bucket listings.

use holdfast_api::ledger::BackupStoreStatus;
use holdfast_core::reasons::Reason;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// The results of a listing attempt. Alerts need their series to start at zero.
const OUTCOMES: [Reason; 6] = [
    Reason::Succeeded,
    Reason::InvalidSpec,
    Reason::MissingCredentialsSecret,
    Reason::MissingCredentialsKey,
    Reason::SecretAccessDenied,
    Reason::OperationFailed,
];

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByStore {
    store: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByOutcome {
    store: String,
    reason: &'static str,
}

impl ByOutcome {
    fn new(store: &str, reason: Reason) -> Self {
        Self {
            store: store.to_owned(),
            reason: reason.as_str(),
        }
    }
}

/// The `cozystack_backup_store_*` metrics.
#[derive(Debug, Default)]
pub struct StoreMetrics {
    listings: Family<ByOutcome, Counter>,
    listed_at: Family<ByStore, Gauge>,
    objects: Family<ByStore, Gauge>,
    bytes: Family<ByStore, Gauge>,
    unaccounted: Family<ByStore, Gauge>,
}

impl StoreMetrics {
    /// Adds the metrics to the registry.
    pub fn register(&self, registry: &mut Registry) {
        registry.register(
            "cozystack_backup_store_listings",
            "Bucket listing attempts, by outcome",
            self.listings.clone(),
        );

        for (name, help, family) in [
            (
                "listed_timestamp_seconds",
                "Unix time at which the last complete bucket listing finished",
                &self.listed_at,
            ),
            (
                "objects",
                "Number of objects in the last complete bucket listing",
                &self.objects,
            ),
            (
                "bytes",
                "Total bytes in the last complete bucket listing",
                &self.bytes,
            ),
            (
                "unaccounted_bytes",
                "Bytes in the bucket that cannot be assigned to a namespace",
                &self.unaccounted,
            ),
        ] {
            registry.register(format!("cozystack_backup_store_{name}"), help, family.clone());
        }
    }

    /// Counts a listing attempt.
    pub fn attempted(&self, store: &str, reason: Reason) {
        self.listings.get_or_create(&ByOutcome::new(store, reason)).inc();
    }

    /// Sets the gauges from a BackupStore's status, and initializes the listing counters to 0.
    pub fn set_from_status(&self, store: &str, status: &BackupStoreStatus) {
        for reason in OUTCOMES {
            self.listings
                .get_or_create(&ByOutcome::new(store, reason))
                .inc_by(0);
        }

        let labels = ByStore {
            store: store.to_owned(),
        };
        if let Some(last) = &status.last_complete_listing {
            self.listed_at
                .get_or_create(&labels)
                .set(last.completed_at.as_second());
            self.objects.get_or_create(&labels).set(last.objects);
            self.bytes.get_or_create(&labels).set(last.bytes);

            let elsewhere = status.unaccounted_other.iter().map(|rest| rest.bytes);
            let unaccounted = status.unaccounted.iter().map(|part| part.bytes).chain(elsewhere);
            self.unaccounted
                .get_or_create(&labels)
                .set(unaccounted.fold(0, i64::saturating_add));
        }
    }

    /// Removes a store's series after its deletion or the loss of leadership.
    pub fn forget(&self, store: &str) {
        for reason in OUTCOMES {
            self.listings.remove(&ByOutcome::new(store, reason));
        }

        let labels = ByStore {
            store: store.to_owned(),
        };
        for family in [&self.listed_at, &self.objects, &self.bytes, &self.unaccounted] {
            family.remove(&labels);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listing_counters_start_at_zero_and_are_removed_with_the_store() {
        let metrics = holdfast_runtime::metrics::Metrics::new();
        let stores = StoreMetrics::default();
        stores.register(&mut metrics.registry());
        stores.set_from_status("a", &BackupStoreStatus::default());
        let series = r#"listings_total{store="a",reason="OperationFailed"} 0"#;
        assert!(metrics.text().contains(series));
        stores.forget("a");
        assert!(!metrics.text().contains(r#"store="a""#));
    }
}
