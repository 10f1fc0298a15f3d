//! Counts the downloaded bytes and the processes of a rollback's Jobs after typical changes to a volume, without a cluster.

use std::fs::{self, Permissions};
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use holdfast_protocol::work::EngineKind;

use super::files::{CHANGED_MEBIBYTES, DEEP_LEVELS};
use super::repository::{Client, Operation, Repository, RollbackJob, Setup};
use super::{Limits, files};
use crate::bench::report::{Goal, Report};
use crate::s3_proxy::Proxy;
use crate::sh;

const MEBIBYTE: u64 = 1 << 20;
const LARGE_MEBIBYTES: u32 = 200;
const DIRECTORIES: u32 = 6_000;
const FILES_PER_DIRECTORY: u32 = 5;

/// A source with one backup, behind a proxy that counts the traffic.
struct Volume<'a> {
    repository: Repository<'a>,
    proxy: Proxy,
    /// A copy of the files that were backed up.
    original: PathBuf,
}

impl<'a> Volume<'a> {
    fn back_up(setup: &'a Setup) -> Result<Self> {
        let original = setup.directory.path().join("original");
        sh::run(
            "copy the source",
            sh::cmd("cp", ["-r"]).arg(setup.source()).arg(&original),
        )?;

        let mut repository = Repository::create(setup, Client::Mover)?;
        repository.measure(Operation::Backup)?;

        let proxy = Proxy::default();
        let server = repository.endpoint.context("the benchmark has no S3 server")?;
        repository.endpoint = Some(proxy.listen(Ipv4Addr::LOCALHOST, server)?);
        Ok(Self {
            repository,
            proxy,
            original,
        })
    }

    /// Returns the bytes that the Job downloads. Fails if the files differ from the original after a restore.
    fn run(&mut self, job: RollbackJob) -> Result<f64> {
        self.repository.run_rollback_job(job)?;
        if matches!(job, RollbackJob::Restore) {
            files::compare(&self.original, &self.repository.setup.source())?;
        }
        Ok(self.proxy.take_traffic().downloaded_bytes as f64)
    }
}

/// Rolls back 1 MiB of changes to one large file.
pub(super) fn changed_chunks(setup: &Setup, runs: usize, limits: &Limits) -> Result<Report> {
    let size = u64::from(LARGE_MEBIBYTES) * MEBIBYTE;
    files::write_large(&setup.source(), LARGE_MEBIBYTES)?;
    let mut volume = Volume::back_up(setup)?;

    let mut report = Report::default();
    let limit = match setup.engine {
        EngineKind::Kopia => limits.changed_chunks_download_percent_kopia,
        EngineKind::Restic => limits.changed_chunks_download_percent,
    };
    for run in 1..=runs as u64 {
        // Chunks have random sizes, so each run changes another place.
        let offset = run * size / (runs as u64 + 1);
        files::overwrite(&setup.source().join("large"), offset, MEBIBYTE)?;

        volume.run(RollbackJob::SafetyBackup)?;
        let percent = 100.0 * volume.run(RollbackJob::Restore)? / size as f64;
        report
            .sample("Download / file", "%", percent)
            .goal(Goal::MedianAtMost(limit));
    }
    Ok(report)
}

/// Counts the kopia processes of a whole rollback of a large file in a wide and deep tree.
pub(super) fn kopia_processes(mut setup: Setup, runs: usize, limits: &Limits) -> Result<Report> {
    for number in 0..DIRECTORIES {
        let directory = setup.source().join(format!("{}/{number}", number / 100));
        fs::create_dir_all(&directory)?;
        for file in 0..FILES_PER_DIRECTORY {
            fs::write(directory.join(file.to_string()), format!("{number} {file}"))?;
        }
    }
    let deepest = setup.source().join("deep/".repeat(DEEP_LEVELS));
    files::write_large(&deepest, CHANGED_MEBIBYTES)?;

    let calls = setup.directory.path().join("calls");
    setup.cli = counting_wrapper(&setup.cli, &calls)?;
    let mut volume = Volume::back_up(&setup)?;

    let mut report = Report::default();
    for _ in 0..runs {
        files::write_large(&deepest, CHANGED_MEBIBYTES)?;
        fs::write(&calls, "")?;
        for job in [
            RollbackJob::DryRun,
            RollbackJob::SafetyBackup,
            RollbackJob::Restore,
        ] {
            volume.run(job)?;
        }

        let processes = fs::read_to_string(&calls)?.lines().count();
        report
            .sample("kopia processes", "", processes as f64)
            .goal(Goal::AtMost(limits.rollback_kopia_processes));
    }
    Ok(report)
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
