//! Times `kubectl holdfast init` of a Kopia repository on S3 and a restore into a new PVC, and compares them with an
//! earlier build. Each build gets a new cluster with default settings.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;

use super::Limits;
use super::commands::{APP, Cluster};
use crate::bench::harness::Harness;
use crate::bench::report::{Goal, Report};

const FILES: u32 = 5_000;
const FILE_BYTES: usize = 20_000;
/// The delay of each S3 request.
const LATENCY: Duration = Duration::from_millis(30);
const COMMANDS: [&str; 2] = ["`init`", "`restore --to`"];

/// Measures this checkout, and the build in the directory `earlier`, if any.
pub async fn measure(
    harness: &Harness,
    earlier: Option<&Path>,
    server: SocketAddr,
    limits: &Limits,
) -> Result<Report> {
    let time = async |build, name| {
        let cluster = Cluster::start(harness, build).await?;
        time_commands(&cluster, server, name, harness.runs).await
    };
    let current = time(None, "current").await?;
    let earlier = match earlier {
        Some(build) => time(Some(build), "earlier").await.unwrap_or_else(|error| {
            // The times of this checkout are still reported.
            harness.defer_error(Err(error.context("cannot measure the earlier build")));
            Vec::new()
        }),
        None => Vec::new(),
    };
    let mut report = Report::default();
    for (run, seconds) in current.iter().enumerate() {
        for (index, name) in COMMANDS.into_iter().enumerate() {
            report.sample(name, "s", seconds[index]);
            if let Some(earlier) = earlier.get(run) {
                report.sample(format!("{name}: earlier build"), "s", earlier[index]);
                report
                    .sample(
                        format!("{name} / earlier build"),
                        "x",
                        seconds[index] / earlier[index],
                    )
                    .goal(Goal::MedianAtMost(limits.earlier_build_ratio));
            }
        }
    }
    Ok(report)
}

/// Returns the seconds of the [`COMMANDS`] in each run. Fails if the restored files differ.
async fn time_commands(
    cluster: &Cluster<'_>,
    server: SocketAddr,
    name: &str,
    runs: usize,
) -> Result<Vec<[f64; 2]>> {
    let init = cluster.serve_s3(name, server, LATENCY).await?;
    let application = cluster.application(name).await?;
    let fill = format!(
        "for d in $(seq {}); do mkdir $d; for f in $(seq 100); do head -c {FILE_BYTES} /dev/urandom > $d/$f; done; done",
        FILES / 100
    );
    application.protect(&format!("{init}{name}/"), &fill).await?;
    let mut seconds = Vec::new();
    for run in 0..runs {
        let copy = format!("{name}-{run}");
        let init = format!("{init}{copy}/ --name {copy}");
        let restore = format!("kubectl holdfast restore {APP} --to {copy}");
        seconds.push([
            application.time(run, runs, application.run(&init)).await?,
            application.time(run, runs, application.run(&restore)).await?,
        ]);
        let compare = format!("diff -r /volumes/{APP} /volumes/{copy}");
        application
            .run_job(&copy, &[APP.to_owned(), copy.clone()], &compare)
            .await?;
    }
    Ok(seconds)
}
