//! Registers the Prometheus metrics of the backup storage quota.

use super::inventory::metrics::StoreMetrics;
use super::metrics::QuotaMetrics;
use holdfast_runtime::metrics::Metrics;
use std::sync::Arc;

/// All metrics that the quota controllers update.
pub struct Exporter {
    /// The registry and the metrics common to all controllers.
    pub runtime: Arc<Metrics>,
    /// Usage and admission metrics.
    pub quota: QuotaMetrics,
    /// Object store inventory metrics.
    pub stores: StoreMetrics,
}

impl Exporter {
    /// Registers the quota's metrics in the registry of `runtime`.
    #[must_use]
    pub fn new(runtime: Arc<Metrics>) -> Arc<Self> {
        let quota = QuotaMetrics::default();
        let stores = StoreMetrics::default();
        quota.register(&mut runtime.registry());
        stores.register(&mut runtime.registry());

        Arc::new(Self {
            runtime,
            quota,
            stores,
        })
    }
}
