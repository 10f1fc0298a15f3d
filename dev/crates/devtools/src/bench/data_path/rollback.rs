//! Measures the downtime and the S3 traffic of `kubectl holdfast rollback` with both engines.

use anyhow::{Context as _, Result};
use holdfast_protocol::work::EngineKind;

use super::application::{APP, Application, CHANGE_ONE_FILE, CHECKSUMS, Cluster, VERIFY_CHECKSUMS};
use super::files::{CHANGED_MEBIBYTES, DEEP_LEVELS, FILE_BYTES, FILES, RANDOM, fill_script};
use super::{ENGINES, Fixtures, Limits};
use crate::bench::report::{Goal, Report};

/// The volume behind the slow link has this many files of 1 MiB.
const MEBIBYTES: u32 = 2048;
/// 100 Mbit/s.
const BYTES_PER_SECOND: f64 = 12.5e6;

/// Rolls back one changed file. The traffic is that of the whole command: its dry run, safety backup and restore.
pub(super) async fn one_file(fixtures: &Fixtures<'_>, limits: &Limits) -> Result<Report> {
    let cluster = Cluster::start(fixtures).await?;
    let both = BothEngines::protect(&cluster, &fill_script(FILES, FILE_BYTES, 1)).await?;

    let mut report = Report::default();
    for _ in 0..fixtures.harness.runs {
        both.compare_downtime(CHANGE_ONE_FILE, limits, &mut report)
            .await?;

        for (application, max_requests) in [
            (&both.kopia, limits.rollback_requests_kopia),
            (&both.restic, limits.rollback_requests_restic),
        ] {
            let engine = application.engine;
            let traffic = application.proxy.take_traffic();
            let percent = 100.0 * traffic.downloaded_bytes as f64 / f64::from(FILES * FILE_BYTES);
            report
                .sample(format!("Download / volume: {engine:?}"), "%", percent)
                .goal(Goal::AtMost(limits.rollback_download_percent));
            report
                .sample(format!("Requests: {engine:?}"), "", traffic.requests.into())
                .goal(Goal::MedianAtMost(max_requests));
        }
    }
    Ok(report)
}

/// Rolls back a large file at the bottom of a deep tree, after all of its contents have changed.
pub(super) async fn deep_tree(fixtures: &Fixtures<'_>, limits: &Limits) -> Result<Report> {
    let change = format!(
        "dd if={RANDOM} of={}large bs=1M count={CHANGED_MEBIBYTES}",
        "0/".repeat(DEEP_LEVELS)
    );
    let fill = format!("{}; {change}", fill_script(FILES, FILE_BYTES, DEEP_LEVELS));
    let cluster = Cluster::start(fixtures).await?;
    let both = BothEngines::protect(&cluster, &fill).await?;

    let mut report = Report::default();
    for _ in 0..fixtures.harness.runs {
        both.compare_downtime(&change, limits, &mut report).await?;
    }
    Ok(report)
}

/// Compares the downtime for one changed file with the time that the link needs for the whole volume, which no full
/// restore can beat.
pub(super) async fn slow_link(fixtures: &Fixtures<'_>, limits: &Limits) -> Result<Report> {
    let cluster = Cluster::start(fixtures).await?;
    let full = f64::from(MEBIBYTES << 20) / BYTES_PER_SECOND;

    let mut report = Report::default();
    for (_, engine) in ENGINES {
        let application = protect(&cluster, engine, &fill_script(MEBIBYTES, 1 << 20, 1)).await?;
        application.proxy.limit_downloads(BYTES_PER_SECOND);

        for _ in 0..fixtures.harness.runs {
            let one_file = roll_back(&application, CHANGE_ONE_FILE).await?;
            report.sample(format!("One file: {engine:?}"), "s", one_file);
            report
                .sample(
                    format!("One file / full download: {engine:?}"),
                    "x",
                    one_file / full,
                )
                .goal(Goal::MedianAtMost(limits.rollback_downtime_ratio));
        }
    }
    Ok(report)
}

/// Rolls back one changed file of 40 with Kopia, at 200 MiB and at ten times that.
pub(super) async fn growth(fixtures: &Fixtures<'_>, limits: &Limits) -> Result<Report> {
    // What the kubelet does for `fsGroup` when a pod starts. It does not apply that to the local cluster's volumes.
    const FS_GROUP: &str = "chgrp -R $(id -g) * && chmod -R g+rw *";
    let cluster = Cluster::start(fixtures).await?;
    let application = protect(&cluster, EngineKind::Kopia, &fill_script(1, 1, 1)).await?;

    let mut report = Report::default();
    let mut smaller = Vec::new();
    for mebibytes in [5, 50] {
        let fill = fill_script(40, mebibytes << 20, 1);
        application
            .exec(&format!("{fill}; {CHECKSUMS}; {FS_GROUP}"))
            .await?;
        application.run(&format!("kubectl holdfast backup {APP}")).await?;

        let restart = format!("{CHANGE_ONE_FILE}; {FS_GROUP}");
        let changes = [("one file", CHANGE_ONE_FILE), ("after fsGroup", &restart)];
        let runs = changes.iter().cycle().take(changes.len() * fixtures.harness.runs);
        for (number, (name, change)) in runs.enumerate() {
            let seconds = roll_back(&application, change).await?;
            report.sample(
                format!("Downtime at {} MiB: {name}", 40 * mebibytes),
                "s",
                seconds,
            );
            match smaller.get(number) {
                None => smaller.push(seconds),
                Some(baseline) => {
                    report
                        .sample(format!("Growth: {name}"), "x", seconds / baseline)
                        .goal(Goal::MedianAtMost(limits.rollback_tenfold_growth));
                }
            }
        }
    }
    Ok(report)
}

/// Two applications that differ only in their engine.
struct BothEngines<'a> {
    kopia: Application<'a>,
    restic: Application<'a>,
}

impl<'a> BothEngines<'a> {
    async fn protect(cluster: &'a Cluster<'_>, fill: &str) -> Result<Self> {
        Ok(Self {
            kopia: protect(cluster, EngineKind::Kopia, fill).await?,
            restic: protect(cluster, EngineKind::Restic, fill).await?,
        })
    }

    /// Rolls back the script `change` with one engine right after the other, so that both see the same machine speed.
    async fn compare_downtime(&self, change: &str, limits: &Limits, report: &mut Report) -> Result<()> {
        let kopia = roll_back(&self.kopia, change).await?;
        let restic = roll_back(&self.restic, change).await?;

        report.sample("Downtime: Kopia", "s", kopia);
        report.sample("Downtime: Restic", "s", restic);
        report
            .sample("Downtime: Kopia / Restic", "x", kopia / restic)
            .goal(Goal::MedianAtMost(limits.rollback_kopia_to_restic_ratio));
        Ok(())
    }
}

/// Backs up an application with the files of the script `fill`, and their checksums.
async fn protect<'a>(cluster: &'a Cluster<'_>, engine: EngineKind, fill: &str) -> Result<Application<'a>> {
    cluster.protect(engine, &format!("{fill}; {CHECKSUMS}")).await
}

/// Runs the script `change`, resets the proxy's counters and rolls back. Returns the downtime in seconds. Fails if the
/// restored files differ.
async fn roll_back(application: &Application<'_>, change: &str) -> Result<f64> {
    application.exec(change).await?;
    application.wait_until_idle().await?;
    application.proxy.take_traffic();

    let downtime = application
        .downtime(&format!("kubectl holdfast rollback {APP} --yes"))
        .await?;
    application
        .exec(VERIFY_CHECKSUMS)
        .await
        .context("the restored files differ")?;
    Ok(downtime)
}
