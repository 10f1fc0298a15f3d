//! Times `kubectl holdfast init` of a Kopia repository on S3 and a restore into a new PVC, on a new cluster with
//! default settings.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Result;

use super::commands::{APP, Cluster};
use super::files;
use crate::bench::harness::Harness;
use crate::bench::report::Report;
use crate::s3_proxy::Proxy;

pub const FILES: u32 = 5_000;
pub const FILE_BYTES: u32 = 20_000;
/// The delay of each S3 request.
pub const LATENCY: Duration = Duration::from_millis(30);

/// Fails if the restored files differ.
pub async fn measure(harness: &Harness, server: SocketAddr) -> Result<Report> {
    let (name, runs) = ("new-pvc", harness.runs);
    let cluster = Cluster::start(harness).await?;
    let init = cluster
        .serve_s3(name, server, &Proxy::with_latency(LATENCY))
        .await?;
    let application = cluster.application(name).await?;
    let fill = files::fill_script(FILES, FILE_BYTES);
    application.protect(&format!("{init}{name}/"), &fill).await?;
    let mut report = Report::default();
    for run in 0..runs {
        let copy = format!("{name}-{run}");
        let init = format!("{init}{copy}/ --name {copy}");
        let restore = format!("kubectl holdfast restore {APP} --to {copy}");
        for (metric, command) in [("`init`", init), ("`restore --to`", restore)] {
            report.sample(
                metric,
                "s",
                application.time(run, runs, application.run(&command)).await?,
            );
        }
        let compare = format!("diff -r /volumes/{APP} /volumes/{copy}");
        application
            .run_job(&copy, &[APP.to_owned(), copy.clone()], &compare)
            .await?;
    }
    Ok(report)
}
