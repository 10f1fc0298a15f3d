//! Counts the kopia processes and the S3 requests of everyday Kopia Jobs, without a cluster.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};

use super::files::{FILE_BYTES, FILES};
use super::latency::connect_through;
use super::repository::{Client, Operation, Repository, RollbackJob, Setup};
use super::rollback_jobs::Volume;
use super::{Limits, files};
use crate::bench::report::{Goal, Report};
use crate::s3_proxy::Proxy;

/// The sources of the shared repository, and the files of each.
const SOURCES: usize = 30;
const FILES_PER_SOURCE: u32 = 300;

/// Creates a repository, and takes its first backup.
pub(super) fn first_backup(mut setup: Setup, runs: usize, limits: &Limits) -> Result<Report> {
    let goals = Goals {
        processes: limits.first_backup_kopia_processes,
        requests: limits.first_backup_requests_kopia,
    };
    let calls = prepare(&mut setup)?;
    let proxy = Proxy::default();
    let server = setup.s3.as_ref().context("the benchmark has no S3 server")?;
    let endpoint = proxy.listen(Ipv4Addr::LOCALHOST, server.address)?;

    count(&calls, runs, goals, || {
        Repository::create_at(&setup, Client::Mover, Some(endpoint))?.measure(Operation::Backup)?;
        Ok(proxy.take_traffic().requests)
    })
}

/// Backs up one changed file. A nightly backup to a namespace's own repository has no persistent cache.
pub(super) fn small_backup(setup: Setup, runs: usize, limits: &Limits) -> Result<Report> {
    let goals = Goals {
        processes: limits.small_backup_kopia_processes,
        requests: limits.small_backup_requests_kopia,
    };
    after_one_change(setup, runs, goals, |volume| {
        volume.repository.measure(Operation::Backup)?;
        Ok(volume.proxy.take_traffic().requests)
    })
}

/// Rolls back one changed file.
pub(super) fn rollback(setup: Setup, runs: usize, limits: &Limits) -> Result<Report> {
    let goals = Goals {
        processes: limits.rollback_kopia_processes,
        requests: limits.rollback_requests_kopia,
    };
    let jobs = [
        RollbackJob::DryRun,
        RollbackJob::SafetyBackup,
        RollbackJob::Restore,
    ];
    after_one_change(setup, runs, goals, |volume| {
        jobs.into_iter().map(|job| Ok(volume.run(job)?.requests)).sum()
    })
}

#[derive(Clone, Copy)]
struct Goals {
    processes: f64,
    requests: f64,
}

/// Backs up a small volume. Each run then changes one file and calls `work`, which returns its number of requests.
fn after_one_change(
    mut setup: Setup,
    runs: usize,
    goals: Goals,
    work: impl Fn(&mut Volume<'_>) -> Result<u32>,
) -> Result<Report> {
    let calls = prepare(&mut setup)?;
    let mut volume = Volume::back_up(&setup)?;
    count(&calls, runs, goals, || {
        change_one_file(&setup.source())?;
        work(&mut volume)
    })
}

/// Writes a small volume. Returns the file that gets a line for each kopia process.
fn prepare(setup: &mut Setup) -> Result<PathBuf> {
    files::write_many(&setup.source(), 0..FILES, |_| FILE_BYTES as usize)?;
    let calls = setup.directory.path().join("calls");
    setup.cli = counting_wrapper(&setup.cli, &calls)?;
    Ok(calls)
}

/// Records the `calls` of each run of `work`, and the number of requests that it returns.
fn count(calls: &Path, runs: usize, goals: Goals, mut work: impl FnMut() -> Result<u32>) -> Result<Report> {
    let mut report = Report::default();
    for _ in 0..runs {
        fs::write(calls, "")?;
        let requests = work()?;

        let processes = fs::read_to_string(calls)?.lines().count();
        report
            .sample("kopia processes", "", processes as f64)
            .goal(Goal::AtMost(goals.processes));
        report
            .sample("Requests", "", requests.into())
            .goal(Goal::MedianAtMost(goals.requests));
    }
    Ok(report)
}

/// Backs up every source of one repository, each with its persistent cache. Each run then repeats the backup of one of the
/// last sources, whose first backups had the most to download.
pub(super) fn shared_repository(setup: &Setup, runs: usize, limits: &Limits) -> Result<Report> {
    let mut repository = Repository::create(setup, Client::Mover)?;
    let proxy = Proxy::default();
    connect_through(&mut repository, &proxy)?;

    let mut sources = Vec::new();
    for number in 0..SOURCES {
        let mut source = repository.shared_with(format!("namespace-{number}"))?;
        files::write_small(&source.source, FILES_PER_SOURCE)?;
        let downloads = downloads_of_backup(&mut source, &proxy)?;
        sources.push((source, downloads));
    }

    let mut report = Report::default();
    for (source, first) in sources.iter_mut().rev().take(runs) {
        ensure!(!first.is_empty(), "the proxy saw no download of an index file");
        change_one_file(&source.source)?;
        let second = downloads_of_backup(source, &proxy)?;

        let repeated = second.intersection(first).count();
        report.sample("Index files and packs: first backup", "", first.len() as f64);
        report.sample("Index files and packs: second backup", "", second.len() as f64);
        report
            .sample("Downloaded again", "", repeated as f64)
            .goal(Goal::AtMost(limits.repeated_downloads));
    }
    Ok(report)
}

/// Takes a backup, and returns the keys of the index files and packs that it has read.
fn downloads_of_backup(source: &mut Repository<'_>, proxy: &Proxy) -> Result<BTreeSet<String>> {
    source.measure(Operation::Backup)?;

    // kopia's names start with `x` for the index, with `q` for packs of metadata, and with `p` for those of files.
    let mut keys = proxy.take_downloads();
    keys.retain(|key| {
        key.split_once('/')
            .is_some_and(|(_, name)| name.starts_with(['x', 'q', 'p']))
    });
    Ok(keys)
}

/// Gives the first file of [`files::write_many`] contents that no backup has.
fn change_one_file(root: &Path) -> Result<()> {
    files::write_many(root, 0..1, |_| 100)
}

/// Writes a script that appends a line to `calls` and then runs `program`.
fn counting_wrapper(program: &Path, calls: &Path) -> Result<PathBuf> {
    let script = calls.with_extension("sh");
    fs::write(
        &script,
        format!(
            "#!/bin/sh\necho >> '{}'\nexec '{}' \"$@\"\n",
            calls.display(),
            program.display()
        ),
    )?;
    fs::set_permissions(&script, Permissions::from_mode(0o755))?;
    Ok(script)
}
