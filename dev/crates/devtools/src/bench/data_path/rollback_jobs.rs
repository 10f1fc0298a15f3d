//! Counts the downloaded bytes of a rollback's Jobs after typical changes to a volume, without a cluster.

use std::net::Ipv4Addr;
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use holdfast_protocol::work::EngineKind;

use super::repository::{Client, Operation, Repository, RollbackJob, Setup};
use super::{Limits, files};
use crate::bench::report::{Goal, Report};
use crate::s3_proxy::{Proxy, Traffic};
use crate::sh;

const MEBIBYTE: u64 = 1 << 20;
const LARGE_MEBIBYTES: u32 = 200;

/// A source with one backup, behind a proxy that counts the traffic.
pub(super) struct Volume<'a> {
    pub(super) repository: Repository<'a>,
    pub(super) proxy: Proxy,
    /// A copy of the files that were backed up.
    original: PathBuf,
}

impl<'a> Volume<'a> {
    pub(super) fn back_up(setup: &'a Setup) -> Result<Self> {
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

    /// Returns the Job's traffic. Fails if the files differ from the original after a restore.
    pub(super) fn run(&mut self, job: RollbackJob) -> Result<Traffic> {
        self.repository.run_rollback_job(job)?;
        if matches!(job, RollbackJob::Restore) {
            files::compare(&self.original, &self.repository.setup.source())?;
        }
        Ok(self.proxy.take_traffic())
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
        let percent = 100.0 * volume.run(RollbackJob::Restore)?.downloaded_bytes as f64 / size as f64;
        report
            .sample("Download / file", "%", percent)
            .goal(Goal::MedianAtMost(limit));
    }
    Ok(report)
}
