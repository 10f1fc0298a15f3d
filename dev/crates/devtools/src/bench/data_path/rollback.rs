//! Measures the S3 traffic and the downtime of `kubectl holdfast rollback` after one small file has changed, on a new
//! cluster with default settings.

use anyhow::{Context as _, Result};
use holdfast_protocol::work::EngineKind;

use super::commands::{APP, Application, Cluster};
use super::new_pvc::{FILE_BYTES, FILES, LATENCY};
use super::{Fixtures, Limits, files};
use crate::bench::report::{Goal, Report};
use crate::s3_proxy::Proxy;

const CHANGE_ONE_FILE: &str = "echo changed > 0/0";
/// The volume of the downtime part has this many files of 1 MiB.
const MEBIBYTES: u32 = 2048;
/// 100 Mbit/s.
const BYTES_PER_SECOND: f64 = 12.5e6;

/// Counts the requests and the downloaded bytes of the whole command: its dry run, safety backup and restore.
pub(super) async fn traffic(fixtures: &Fixtures<'_>, engine: EngineKind, limits: &Limits) -> Result<Report> {
    let cluster = Cluster::start(fixtures.harness).await?;
    let proxy = Proxy::with_latency(LATENCY);
    let application = protect(fixtures, &cluster, &proxy, engine, FILES, FILE_BYTES).await?;
    let max_requests = match engine {
        EngineKind::Kopia => limits.rollback_requests_kopia,
        EngineKind::Restic => limits.rollback_requests_restic,
    };
    let mut report = Report::default();
    for _ in 0..fixtures.harness.runs {
        let downtime = roll_back(&application, &proxy, CHANGE_ONE_FILE, "").await?;
        let traffic = proxy.take_traffic();
        let percent = 100.0 * traffic.downloaded_bytes as f64 / f64::from(FILES * FILE_BYTES);
        report
            .sample("Download / volume", "%", percent)
            .goal(Goal::AtMost(limits.rollback_download_percent));
        report
            .sample("Requests", "", traffic.requests.into())
            .goal(Goal::MedianAtMost(max_requests));
        report.sample("Downtime", "s", downtime);
    }
    Ok(report)
}

/// Compares the downtime with that of a full restore, which takes no safety backup, over a slow link.
pub(super) async fn downtime(fixtures: &Fixtures<'_>, engine: EngineKind, limits: &Limits) -> Result<Report> {
    let cluster = Cluster::start(fixtures.harness).await?;
    let proxy = Proxy::with_latency(LATENCY);
    let application = protect(fixtures, &cluster, &proxy, engine, MEBIBYTES, 1 << 20).await?;
    proxy.limit_downloads(BYTES_PER_SECOND);
    let mut report = Report::default();
    // The link determines this time of about three minutes, so one run is enough.
    let full = roll_back(&application, &proxy, "rm -r [0-9]*", "--no-safety-backup").await?;
    report.sample("Downtime: full restore", "s", full);
    for _ in 0..fixtures.harness.runs {
        let one_file = roll_back(&application, &proxy, CHANGE_ONE_FILE, "").await?;
        report.sample("Downtime: one file", "s", one_file);
        report
            .sample("One file / full restore", "x", one_file / full)
            .goal(Goal::MedianAtMost(limits.rollback_downtime_ratio));
    }
    Ok(report)
}

/// Backs up an application with `count` files of `bytes` each, and their checksums, to a new repository behind `proxy`.
async fn protect<'a>(
    fixtures: &Fixtures<'_>,
    cluster: &'a Cluster<'_>,
    proxy: &Proxy,
    engine: EngineKind,
    count: u32,
    bytes: u32,
) -> Result<Application<'a>> {
    let engine = format!("{engine:?}").to_lowercase();
    let name = format!("rollback-{engine}-{count}");
    let init = cluster.serve_s3(&name, fixtures.s3()?.address, proxy).await?;
    let application = cluster.application(&name).await?;
    let fill = format!(
        "{}; md5sum [0-9]*/* > checksums",
        files::fill_script(count, bytes)
    );
    application
        .protect(&format!("{init}{name}/ --engine {engine}"), &fill)
        .await?;
    Ok(application)
}

/// Runs the script `change`, resets the proxy's counters and rolls back. Returns the downtime in seconds. Fails if the
/// restored files differ.
async fn roll_back(application: &Application<'_>, proxy: &Proxy, change: &str, flags: &str) -> Result<f64> {
    application.exec(change).await?;
    application.wait_until_idle().await?;
    proxy.take_traffic();
    let downtime = application
        .downtime(&format!("kubectl holdfast rollback {APP} --yes {flags}"))
        .await?;
    application
        .exec("md5sum -c checksums > /dev/null")
        .await
        .context("the restored files differ")?;
    Ok(downtime)
}
