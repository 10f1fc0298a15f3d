//! Counts the S3 requests of a health probe, and compares a backup of one changed file with the engine's CLI.

use std::net::Ipv4Addr;

use anyhow::{Context as _, Result, ensure};
use holdfast_protocol::work::EngineKind;

use super::repository::{Client, Operation, Repository};
use super::{LATENCY, Limits, files, history, sample_times};
use crate::bench::report::{Goal, Report};
use crate::s3_proxy::Proxy;

/// Measures the mover and the CLI in turn, both on `repository`.
pub fn measure(repository: &mut Repository<'_>, runs: usize, limits: &Limits) -> Result<Report> {
    // Each client needs an earlier backup of the same files.
    for client in [Client::Mover, Client::Cli] {
        back_up(repository, client)?;
    }
    let proxy = Proxy::with_latency(LATENCY);
    let server = repository.endpoint.context("the repository is not on S3")?;
    repository.endpoint = Some(proxy.listen(Ipv4Addr::LOCALHOST, server)?);
    let mut report = Report::default();
    for _ in 0..runs {
        repository.probe()?;
        report
            .sample("Health probe: requests", "", proxy.take_count().into())
            .goal(Goal::AtMost(limits.probe_requests));
        sample_backups(&mut report, repository, &proxy, limits)?;
    }
    repository.endpoint = Some(server);
    Ok(report)
}

fn sample_backups(
    report: &mut Report,
    repository: &mut Repository<'_>,
    proxy: &Proxy,
    limits: &Limits,
) -> Result<()> {
    let mover_seconds = back_up(repository, Client::Mover)?;
    let mover_requests = f64::from(proxy.take_count());
    let cli_seconds = back_up(repository, Client::Cli)?;
    let cli_requests = f64::from(proxy.take_count());
    ensure!(
        cli_requests > history::SNAPSHOTS as f64,
        "the CLI made only {cli_requests} requests, so the repository lacks an index for each snapshot"
    );
    let (request_ratio, time_ratio) = match repository.setup.engine {
        EngineKind::Restic => (
            limits.restic_request_ratio,
            Some(limits.restic_small_backup_ratio),
        ),
        EngineKind::Kopia => (limits.kopia_request_ratio, None),
    };
    report.sample("Backup requests: mover", "", mover_requests);
    report.sample("Backup requests: CLI", "", cli_requests);
    report
        .sample("Backup requests: mover / CLI", "x", mover_requests / cli_requests)
        .goal(Goal::AtMost(request_ratio));
    sample_times(report, "Backup", mover_seconds, cli_seconds);
    report
        .sample("Backup: mover / CLI", "x", mover_seconds / cli_seconds)
        .goal = time_ratio.map(Goal::MedianAtMost);
    Ok(())
}

/// Changes one file and returns the seconds of its backup.
fn back_up(repository: &mut Repository<'_>, client: Client) -> Result<f64> {
    files::write_changing(&repository.setup.source())?;
    repository.client = client;
    Ok(repository.measure(Operation::Backup)?.seconds)
}
