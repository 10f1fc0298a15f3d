//! Benchmarks quota accounting with a real operator process, a real API server and many Backups.
//!
//! Run by `cargo xtask bench account` on a disposable control plane. Prints one line of JSON.

mod cluster;
mod load;
mod operator;
mod usage;

use anyhow::{Context as _, Result, ensure};
use clap::Parser;
use cluster::Cluster;
use operator::Operator;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::time::{Duration, Instant};
use usage::Usage;

/// Benchmark parameters.
#[derive(Debug, Parser)]
struct Args {
    /// Kubeconfig of an administrator.
    #[arg(long)]
    kubeconfig: PathBuf,
    /// The operator's log file.
    #[arg(long)]
    log: PathBuf,
    /// Number of Backups.
    #[arg(long)]
    backups: usize,
    /// Number of namespaces.
    #[arg(long)]
    namespaces: usize,
}

/// Admission requests to send.
const REQUESTS: usize = 20_000;
/// Duration of the conflict measurement.
const BUSY: Duration = Duration::from_secs(20);

#[tokio::main]
async fn main() -> Result<()> {
    let args = Args::parse();
    rustls::crypto::aws_lc_rs::default_provider()
        .install_default()
        .map_err(|_| anyhow::anyhow!("another TLS provider was installed before ours"))?;
    let cluster = Cluster::open(&args.kubeconfig, args.namespaces, args.backups).await?;
    println!("{}", measure(&args, &cluster).await?);
    Ok(())
}

async fn measure(args: &Args, cluster: &Cluster) -> Result<Value> {
    cluster.install().await?;
    let filling = Instant::now();
    cluster.fill().await?;
    let counted = cluster.count_backups().await?;
    ensure!(
        counted == args.backups,
        "a LIST shows {counted} Backups instead of {}",
        args.backups
    );
    eprintln!(
        "{counted} Backups created and listed in {:.0} s",
        filling.elapsed().as_secs_f64()
    );
    let usage = Usage::watch(&cluster.client);

    eprintln!("starting the operator, no record is written yet");
    let operator = Operator::start(args)?;
    let first_start = usage.until_right(cluster, "the initial usage").await?;
    let records = cluster.count_records().await?;
    ensure!(
        records == args.backups,
        "{records} records of {} Backups",
        args.backups
    );
    settle().await;
    let first_memory = operator.memory()?;
    operator.stop().await?;

    cluster.clear_usage().await?;
    usage.until_wiped(cluster).await?;
    eprintln!("starting the operator again, every record is there");
    let operator = Operator::start(args)?;
    let start = usage.until_right(cluster, "the usage").await?;
    settle().await;
    let memory = operator.memory()?;

    let spread = load::change_one_in_each(cluster, &usage).await?;
    let burst = load::change_many_in_one(cluster, &usage).await?;
    operator.is_alive()?;
    let admission = load::measure_admission(cluster, &operator, REQUESTS).await?;
    let conflicts = load::measure_conflicts(cluster, &usage, BUSY).await?;
    let last_memory = operator.memory()?;
    operator.stop().await?;
    Ok(json!({
        "backups": args.backups,
        "namespaces": args.namespaces,
        "firstStartSeconds": first_start.as_secs_f64(),
        "startSeconds": start.as_secs_f64(),
        "firstMemory": first_memory,
        "memory": memory,
        "lastMemory": last_memory,
        "writesPerChange": { "spread": spread, "burst": burst },
        "admission": admission,
        "conflicts": conflicts,
    }))
}

/// Lets the allocator release memory used during startup.
async fn settle() {
    tokio::time::sleep(Duration::from_secs(5)).await;
}

/// Sums the Prometheus samples of `name` that have all `labels`.
fn sum(text: &str, name: &str, labels: &[&str]) -> Result<f64> {
    let mut total = 0.0;
    for line in text.lines() {
        let Some(rest) = line.strip_prefix(name) else {
            continue;
        };
        if !rest.starts_with(['{', ' ']) || !labels.iter().all(|label| rest.contains(label)) {
            continue;
        }
        let value = rest.rsplit_once('}').map_or(rest, |(_, value)| value);
        let number = value.split_ascii_whitespace().next().unwrap_or_default();
        total += number
            .parse::<f64>()
            .with_context(|| format!("{line:?} has no number"))?;
    }
    Ok(total)
}
