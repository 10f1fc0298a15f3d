//! Changes Backups during the quota benchmark, and counts the operator's writes.

use super::cluster::{Cluster, SIZE, run_all};
use anyhow::Result;
use std::time::Duration;

/// Time allowed for trailing writes such as events.
const AFTER: Duration = Duration::from_secs(3);

/// Sets one Backup per namespace to `SIZE + growth` bytes and returns the API writes per change.
pub async fn change_one_in_each(cluster: &Cluster, growth: i64) -> Result<f64> {
    let before = cluster.writes().await?;
    let work = (0..cluster.namespaces)
        .map(|n| async move { cluster.resize(&Cluster::namespace(n), n, SIZE + growth).await });
    run_all(work, "Backups changed", cluster.namespaces).await?;
    cluster
        .until_usage(cluster.namespaces, cluster.each() as i64 * SIZE + growth)
        .await?;
    tokio::time::sleep(AFTER).await;
    Ok((cluster.writes().await? - before) / cluster.namespaces as f64)
}

/// Sets every Backup of one namespace to `SIZE + growth` bytes and returns the API writes per change.
pub async fn change_many_in_one(cluster: &Cluster, growth: i64) -> Result<f64> {
    let before = cluster.writes().await?;
    let namespace = Cluster::namespace(0);
    let each = cluster.each();
    let work = (0..each).map(|n| cluster.resize(&namespace, n * cluster.namespaces, SIZE + growth));
    run_all(work, "Backups changed", each).await?;
    let size = each as i64 * (SIZE + growth);
    cluster.until_usage(1, size).await?;
    tokio::time::sleep(AFTER).await;
    Ok((cluster.writes().await? - before) / each as f64)
}
