//! `cargo xtask bench fleet`: measures the operator in a cluster with many Snapshots, and the recovery of many PVCs.

mod recovery;
mod scale;
mod tenants;

use anyhow::Result;
use serde::Deserialize;

use super::harness::Harness;

#[derive(Clone, Debug, clap::Args)]
#[group(id = "fleet")]
pub struct Args {
    /// For `fleet`: the numbers of Snapshots to measure at, in ascending order.
    #[arg(long, value_delimiter = ',', default_values_t = scale::SIZES)]
    snapshots: Vec<usize>,
    /// For `fleet`: number of namespaces, each with a Repository.
    #[arg(long, default_value_t = tenants::TENANTS)]
    tenants: usize,
    /// For `fleet/recovery`: number of namespaces to recover, each with five PVCs.
    #[arg(long, default_value_t = recovery::NAMESPACES)]
    lost_namespaces: usize,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Limits {
    /// Time to delete one Snapshot at the largest size, relative to the smallest size.
    delete_ratio: f64,
    /// Cluster-wide LISTs of Snapshots during a deletion.
    delete_cluster_wide_lists: f64,
    /// Peak resident memory, a relist included.
    peak_mebibytes: f64,
    /// Snapshot requests of an idle operator, except watch renewals.
    idle_snapshot_requests: f64,
}

pub fn run(harness: &Harness, limits: &Limits, args: &Args) -> Result<()> {
    anyhow::ensure!(
        args.snapshots.is_sorted(),
        "--snapshots must be in ascending order"
    );
    anyhow::ensure!(args.tenants >= 2, "--tenants must be at least 2");
    let runtime = tokio::runtime::Runtime::new()?;
    if harness.selected(scale::PART) {
        harness.defer_error(runtime.block_on(Box::pin(scale::run(harness, limits, args))));
    }
    if harness.selected(recovery::PART) {
        harness.defer_error(runtime.block_on(Box::pin(recovery::run(harness, limits, args.lost_namespaces))));
    }
    Ok(())
}
