//! Restores one backup with the mover and with the engine's CLI, from S3 storage that delays each request.

use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result};
use holdfast_protocol::metadata::{BackupMetadata, BackupUser, SourceVolume};
use serde_json::json;
use tempfile::TempDir;

use super::files::{FILE_BYTES, FILES};
use super::repository::{Client, Operation, Repository, Setup, backup_item};
use super::{files, sample_ratio};
use crate::bench::report::{Goal, Report};
use crate::s3_proxy::Proxy;

const LATENCY: Duration = Duration::from_millis(50);
const LARGE_MEBIBYTES: u32 = 512;

/// What the backup holds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Data {
    SmallFiles,
    LargeFile,
    /// The mover writes it to an image file that stands in for a device, and the CLI to a new file.
    BlockVolume,
}

/// The mover's time may be `limit` times that of the CLI.
pub(super) fn measure(setup: &Setup, data: Data, runs: usize, limit: f64) -> Result<Report> {
    let mut repository = back_up(setup, data)?;
    let proxy = Proxy::with_latency(LATENCY);
    connect_through(&mut repository, &proxy)?;

    let mut report = Report::default();
    for _ in 0..runs {
        let mover = restore(&mut repository, Client::Mover, data)?;
        report.sample("Requests: mover", "", proxy.take_traffic().requests.into());
        let cli = restore(&mut repository, Client::Cli, data)?;
        report.sample("Requests: CLI", "", proxy.take_traffic().requests.into());

        sample_ratio(&mut report, "Restore", "s", mover, cli).goal(Goal::MedianAtMost(limit));
    }
    Ok(report)
}

pub(super) fn connect_through(repository: &mut Repository<'_>, proxy: &Proxy) -> Result<()> {
    let server = repository.endpoint.context("the benchmark has no S3 server")?;
    repository.endpoint = Some(proxy.listen(Ipv4Addr::LOCALHOST, server)?);
    Ok(())
}

fn back_up(setup: &Setup, data: Data) -> Result<Repository<'_>> {
    let source = setup.source();
    match data {
        Data::SmallFiles => files::write_many(&source, 0..FILES, |_| FILE_BYTES as usize)?,
        Data::LargeFile | Data::BlockVolume => files::write_large(&source, LARGE_MEBIBYTES)?,
    }

    let mut item = backup_item("backup", &source);
    if data == Data::BlockVolume {
        let mut metadata = BackupMetadata::new("data", BackupUser::default());
        metadata.volume = Some(SourceVolume {
            volume_mode: Some("Block".to_owned()),
            ..SourceVolume::default()
        });
        item["tags"] = [metadata.tag()].into_iter().collect();
        item["readFrom"] = json!(only_file(&source)?);
    }

    let mut repository = Repository::create(setup, Client::Mover)?;
    let home = TempDir::new_in(&setup.directory)?;
    repository.run_mover(home.path(), json!({ "backup": { "items": [item] } }))?;
    Ok(repository)
}

/// Returns the seconds of a restore. Fails if the restored data differs from the source.
fn restore(repository: &mut Repository<'_>, client: Client, data: Data) -> Result<f64> {
    repository.client = client;
    if data == Data::SmallFiles {
        return Ok(repository.measure(Operation::Restore)?.seconds);
    }

    let home = TempDir::new_in(&repository.setup.directory)?;
    let target = home.path().join("target");
    if data == Data::BlockVolume && matches!(client, Client::Mover) {
        File::create(&target)?.set_len(u64::from(LARGE_MEBIBYTES) << 20)?;
    } else {
        fs::create_dir(&target)?;
    }

    let usage = repository.run(home.path(), Operation::Restore, &target)?;
    files::compare(&only_file(&repository.setup.source())?, &only_file(&target)?)?;
    Ok(usage.seconds)
}

/// The one file at or under `path`.
fn only_file(path: &Path) -> Result<PathBuf> {
    if !path.is_dir() {
        return Ok(path.to_owned());
    }
    let entry = fs::read_dir(path)?.next().context("nothing was restored")?;
    only_file(&entry?.path())
}
