//! Times the plugin's commands with Kopia on volumes as large as those of users, and on a tenth of each.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use holdfast_protocol::work::EngineKind;

use super::application::{APP, Application, CHANGE_ONE_FILE, CHECKSUMS, Cluster, VERIFY_CHECKSUMS};
use super::files::{self, FILE_BYTES, FILES, fill_script};
use super::repository::{Client, Operation, Repository};
use super::{Fixtures, Limits, process};
use crate::bench::report::{Goal, Report, number};
use crate::progress::print_line;

/// A rollback waits for files that are newer than this. The benchmark waits first, so that it does not measure that delay.
const SETTLING_TIME: Duration = Duration::from_secs(60);
const COPY: &str = "copy";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Volume {
    /// 40 files of random data.
    Large,
    /// Files of 1 kB, 100 in each directory.
    Many,
    /// A small volume, whose repository has had the backups of another one since its maintenance.
    History,
}

impl Volume {
    pub(super) const ALL: [(&str, Self); 3] = [
        ("large", Self::Large),
        ("many", Self::Many),
        ("history", Self::History),
    ];

    /// The larger size, and its unit.
    fn size(self) -> (u32, &'static str) {
        match self {
            Self::Large => (10_240, "MiB"),
            Self::Many => (1_000_000, "files"),
            Self::History => (200, "backups"),
        }
    }

    /// The file that changes is small in each volume.
    fn fill_script(self, size: u32) -> String {
        match self {
            Self::Large => format!(
                "{}; mv 0/0 0/40; {CHANGE_ONE_FILE}",
                fill_script(40, (size << 10) / 40 * 1024, 1)
            ),
            Self::Many => files::many_files_script(size),
            Self::History => fill_script(FILES, FILE_BYTES, 1),
        }
    }
}

/// What a command has needed.
struct Cost {
    operation: &'static str,
    seconds: f64,
    /// The peak of its movers and their kopia processes.
    mebibytes: f64,
    requests: f64,
}

pub(super) async fn measure(fixtures: &Fixtures<'_>, volume: Volume, limits: &Limits) -> Result<Report> {
    let (size, unit) = volume.size();
    let mut report = Report {
        details: format!("| Operation | Size ({unit}) | s | MiB | Requests |\n|---|--:|--:|--:|--:|\n"),
        ..Report::default()
    };

    for _ in 0..fixtures.harness.runs {
        // A cluster keeps its volumes and repositories, and those of several runs would fill the disk and the memory.
        let cluster = Cluster::start(fixtures).await?;
        let smaller = run_all(fixtures, &cluster, "small", volume, size / 10).await?;
        let larger = run_all(fixtures, &cluster, "full", volume, size).await?;

        for (small, large) in smaller.iter().zip(&larger) {
            let name = large.operation;
            for (size, cost) in [(size / 10, small), (size, large)] {
                let cells = [cost.seconds, cost.mebibytes, cost.requests].map(number);
                writeln!(report.details, "| {name} | {size} | {} |", cells.join(" | "))?;
            }
            let growth = (large.seconds / small.seconds).max(large.mebibytes / small.mebibytes);
            report
                .sample(format!("{name}: largest growth"), "x", growth)
                .goal(Goal::MedianAtMost(limits.tenfold_growth));
        }
    }
    Ok(report)
}

/// Runs every command in the new namespace `name`. Fails if a restore or a rollback gives other files.
async fn run_all(
    fixtures: &Fixtures<'_>,
    cluster: &Cluster<'_>,
    name: &str,
    volume: Volume,
    size: u32,
) -> Result<Vec<Cost>> {
    let setup = fixtures.in_scratch(EngineKind::Kopia)?;
    let mut neighbour = Repository::create_at(&setup, Client::Mover, Some(cluster.s3.address))?;
    let fill = format!("{}; touch changed; {CHECKSUMS}", volume.fill_script(size));
    let application = cluster
        .prepare(name, EngineKind::Kopia, &neighbour.prefix(), &fill)
        .await?;
    let filled = Instant::now();

    if volume == Volume::History {
        files::write_small(&setup.source(), 100)?;
        for _ in 0..size {
            files::write_small(&setup.source(), 10)?;
            neighbour.measure(Operation::Backup)?;
        }
    }

    let mut costs = Vec::new();
    let command = async |operation, arguments: &str| {
        let line = format!("kubectl holdfast {arguments}");
        cost(
            &application,
            operation,
            application.time(0, 1, application.run(&line)),
        )
        .await
    };
    costs.push(command("First backup", &format!("protect deployment/{APP}")).await?);
    application.exec("head -c 100 /dev/urandom > changed").await?;
    costs.push(command("Backup of one changed file", &format!("backup {APP}")).await?);
    costs.push(command("Verification", &format!("verify {APP}")).await?);

    costs.push(command("Restore", &format!("restore {APP} --to {COPY}")).await?);
    let check = format!("cd /volumes/{COPY} && {VERIFY_CHECKSUMS}");
    application.run_job(COPY, &[COPY.to_owned()], &check).await?;

    tokio::time::sleep(SETTLING_TIME.saturating_sub(filled.elapsed())).await;
    application.exec(CHANGE_ONE_FILE).await?;
    let (line, mut downtime) = (format!("kubectl holdfast rollback {APP} --yes"), 0.0);
    let roll_back = async {
        downtime = application.downtime(&line).await?;
        Ok(())
    };
    let rollback = cost(&application, "Rollback", application.time(0, 1, roll_back)).await?;
    application
        .exec(VERIFY_CHECKSUMS)
        .await
        .context("the restored files differ")?;
    let downtime = Cost {
        operation: "Downtime of that rollback",
        seconds: downtime,
        ..rollback
    };
    costs.extend([rollback, downtime]);
    Ok(costs)
}

/// `work` returns its seconds.
async fn cost(
    application: &Application<'_>,
    operation: &'static str,
    work: impl Future<Output = Result<f64>>,
) -> Result<Cost> {
    application.wait_until_idle().await?;
    application.proxy.take_traffic();
    let (seconds, mebibytes) = process::with_peak_of("holdfast-mover", work).await;
    let cost = Cost {
        operation,
        seconds: seconds?,
        mebibytes,
        requests: application.proxy.take_traffic().requests.into(),
    };
    print_line(format!(
        "  {} {operation}: {:.1} s, {mebibytes:.0} MiB, {} requests",
        jiff::Timestamp::now().strftime("%T"),
        cost.seconds,
        cost.requests
    ));
    Ok(cost)
}
