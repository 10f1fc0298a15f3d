//! Times the plugin's everyday commands against an empty Job that mounts the volume.

use anyhow::Result;

use super::application::{APP, Application, CHANGE_ONE_FILE, Cluster};
use super::files::{FILE_BYTES, FILES, fill_script};
use super::{ENGINES, Fixtures};
use crate::bench::report::Report;

/// Measures both engines on one cluster. Fails if the restored files differ.
pub(super) async fn measure(fixtures: &Fixtures<'_>) -> Result<Report> {
    let cluster = Cluster::start(fixtures).await?;
    let fill = fill_script(FILES, FILE_BYTES, 1);
    let runs = fixtures.harness.runs;

    let mut report = Report::default();
    for (_, engine) in ENGINES {
        let application = cluster.protect(engine, &fill).await?;
        for run in 0..runs {
            measure_run(&application, run, runs, &mut report).await?;
        }
    }
    Ok(report)
}

/// Backs up one changed file, and restores the volume into a new PVC.
async fn measure_run(
    application: &Application<'_>,
    run: usize,
    runs: usize,
    report: &mut Report,
) -> Result<()> {
    let copy = format!("copy-{run}");
    let job = format!("empty-{run}");
    let pvcs = [APP.to_owned()];
    let empty = application
        .time(run, runs, application.run_job(&job, &pvcs, "true"))
        .await?;
    report.sample("Empty Job", "s", empty);

    application.exec(CHANGE_ONE_FILE).await?;
    for (name, command) in [
        ("backup", format!("kubectl holdfast backup {APP}")),
        ("restore", format!("kubectl holdfast restore {APP} --to {copy}")),
    ] {
        let name = format!("{:?} {name}", application.engine);
        let seconds = application.time(run, runs, application.run(&command)).await?;
        report.sample(&name, "s", seconds);
        report.sample(format!("{name} / empty Job"), "x", seconds / empty);
    }

    let compare = format!("diff -r /volumes/{APP} /volumes/{copy}");
    application
        .run_job(&copy, &[APP.to_owned(), copy.clone()], &compare)
        .await
}
