//! Counts the downloaded bytes and the processes of a rollback's Jobs after typical changes to a volume, without a cluster.

use std::fs::{self, Permissions};
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use holdfast_protocol::work::EngineKind;

use super::new_pvc::{FILE_BYTES, FILES};
use super::repository::{Client, Operation, Repository, RollbackJob, Setup};
use super::{Limits, files};
use crate::bench::report::{Goal, Report};
use crate::s3_proxy::Proxy;
use crate::sh;

const MEBIBYTE: u64 = 1 << 20;
const LARGE_MEBIBYTES: u32 = 200;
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

/// Rolls back one changed file, after all files have become writable for the group as with `fsGroup`.
pub(super) fn fs_group(setup: &Setup, runs: usize, limits: &Limits) -> Result<Report> {
    let chmod = |mode: &str| {
        sh::run(
            "change the modes",
            sh::cmd("chmod", ["-R", mode]).arg(setup.source()),
        )
    };
    files::write_many(&setup.source(), 0..FILES, |_| FILE_BYTES as usize)?;
    chmod("g-w")?;
    let mut volume = Volume::back_up(setup)?;

    let mut report = Report::default();
    for _ in 0..runs {
        chmod("g+w")?;
        files::write_many(&setup.source(), 0..1, |_| FILE_BYTES as usize)?;

        let mut bytes = 0.0;
        for job in [
            RollbackJob::DryRun,
            RollbackJob::SafetyBackup,
            RollbackJob::Restore,
        ] {
            bytes += volume.run(job)?;
        }
        report
            .sample(
                "Download / volume",
                "%",
                100.0 * bytes / f64::from(FILES * FILE_BYTES),
            )
            .goal(Goal::AtMost(limits.rollback_download_percent));
    }
    Ok(report)
}

/// Rolls back 1 MiB of changes to one large file.
pub(super) fn changed_chunks(setup: &Setup, runs: usize, limits: &Limits) -> Result<Report> {
    let size = u64::from(LARGE_MEBIBYTES) * MEBIBYTE;
    files::write_large(&setup.source(), LARGE_MEBIBYTES)?;
    let mut volume = Volume::back_up(setup)?;

    let mut report = Report::default();
    let mut measure = |name: &str, offsets: &[u64], goal: Option<Goal>| -> Result<()> {
        for &offset in offsets {
            files::overwrite(
                &setup.source().join("large"),
                offset,
                MEBIBYTE / offsets.len() as u64,
            )?;
        }
        volume.run(RollbackJob::SafetyBackup)?;
        let percent = 100.0 * volume.run(RollbackJob::Restore)? / size as f64;
        report
            .sample(format!("{name}: download / file"), "%", percent)
            .goal = goal;
        Ok(())
    };

    // Chunks have random sizes, so each run changes another place.
    let goal = Some(Goal::MedianAtMost(match setup.engine {
        EngineKind::Kopia => limits.changed_chunks_download_percent_kopia,
        EngineKind::Restic => limits.changed_chunks_download_percent,
    }));
    let scattered: Vec<_> = (0..16).map(|place| place * size / 16).collect();
    for run in 1..=runs as u64 {
        measure("Appended", &[size], goal)?;
        measure("In one place", &[run * size / (runs as u64 + 1)], goal)?;
        measure("In 16 places", &scattered, None)?;
    }
    Ok(report)
}

/// Rolls back one changed file among `count` directories, and measures the Jobs that run while the application is stopped.
pub(super) fn directories(mut setup: Setup, count: u32, runs: usize, limits: &Limits) -> Result<Report> {
    for number in 0..count {
        let directory = setup.source().join(format!("{}/{number}", number / 100));
        fs::create_dir_all(&directory)?;
        for file in 0..FILES_PER_DIRECTORY {
            fs::write(directory.join(file.to_string()), format!("{number} {file}"))?;
        }
    }
    let calls = setup.directory.path().join("calls");
    setup.cli = counting_wrapper(&setup.cli, &calls)?;
    let mut volume = Volume::back_up(&setup)?;

    let mut report = Report::default();
    for _ in 0..runs {
        files::overwrite(&setup.source().join("0/0/0"), 0, 100)?;
        fs::write(&calls, "")?;

        let bytes = volume.run(RollbackJob::SafetyBackup)? + volume.run(RollbackJob::Restore)?;
        report.sample("Download", "MiB", bytes / MEBIBYTE as f64);
        if setup.engine == EngineKind::Kopia {
            report
                .sample(
                    "kopia processes",
                    "",
                    fs::read_to_string(&calls)?.lines().count() as f64,
                )
                .goal(Goal::AtMost(limits.rollback_kopia_processes));
        }
    }
    Ok(report)
}

/// Rolls back one changed file of a volume whose directory listings exceed the 32 MiB that Restic's tree cache keeps in
/// memory. The result is about the number of times that the restore Job downloads them.
pub(super) fn large_listings(setup: &Setup, runs: usize, limits: &Limits) -> Result<Report> {
    // Restic stores a symlink's target in the listing, so few entries make 49 MiB that cannot be compressed.
    const SYMLINKS: u32 = 32_000;
    const TARGET_BYTES: u32 = 1_600;

    files::write_symlinks(&setup.source(), SYMLINKS, TARGET_BYTES)?;
    files::write_changing(&setup.source())?;
    let mut volume = Volume::back_up(setup)?;

    let mut report = Report::default();
    for _ in 0..runs {
        files::write_changing(&setup.source())?;
        volume.run(RollbackJob::SafetyBackup)?;

        let bytes = volume.run(RollbackJob::Restore)?;
        report
            .sample(
                "Download / listings",
                "x",
                bytes / f64::from(SYMLINKS * TARGET_BYTES),
            )
            .goal(Goal::AtMost(limits.listings_download_ratio));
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
