//! Creates a repository on S3 as 500 small backups leave it without maintenance: each has its own packs and index.
//!
//! One process takes many backups, because deriving the repository's key costs more than a backup does.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use holdfast_devcluster::seaweed::Seaweed;
use holdfast_protocol::work::EngineKind;
use serde_json::json;
use tempfile::TempDir;

use super::repository::{Client, Operation, Repository, Setup, backup_item};
use super::{files, process};
use crate::progress::ProgressStep;

/// The number of snapshots in the repository.
const SNAPSHOTS: usize = 500;
/// The Restic backups of one mover process.
const BATCH: usize = 50;

/// Creates the repository on the setup's S3 server, and a source of ten small files.
pub fn create(setup: &Setup) -> Result<Repository<'_>> {
    let step = ProgressStep::start(format!("taking {SNAPSHOTS} {:?} backups", setup.engine));
    files::write_small(&setup.source(), 10)?;
    let home = TempDir::new_in(&setup.directory)?;
    let versions: Vec<_> = (0..SNAPSHOTS)
        .map(|number| home.path().join(number.to_string()))
        .collect();
    for version in &versions {
        files::write_changing(version)?;
    }
    let repository = match setup.engine {
        EngineKind::Kopia => with_kopia(setup, home.path(), &versions),
        EngineKind::Restic => with_restic(setup, home.path(), &versions),
    }?;
    step.done("done");
    Ok(repository)
}

fn with_kopia<'a>(setup: &'a Setup, home: &Path, versions: &[PathBuf]) -> Result<Repository<'a>> {
    let mut repository = Repository::create(setup, Client::Mover)?;
    // The mover's first backup turns off kopia's retention for the source.
    repository.measure(Operation::Backup)?;
    let mut create = repository.kopia(home);
    create
        .args([
            "snapshot",
            "create",
            "--flush-per-source",
            "--override-source=policy@namespace:/data",
        ])
        .args(&versions[1..]);
    process::measure(vec![repository.connect_kopia(home), create])?;
    Ok(repository)
}

/// Creates the Restic repository. Every backup loads all indexes, so each batch is written to an empty local repository and
/// then uploaded.
fn with_restic<'a>(setup: &'a Setup, home: &Path, versions: &[PathBuf]) -> Result<Repository<'a>> {
    let server = setup.s3.as_deref().context("the benchmark has no S3 server")?;
    let mut repository = Repository::create_at(setup, Client::Mover, None)?;
    for batch in versions.chunks(BATCH) {
        let item = |version: &PathBuf| {
            backup_item(
                &version.file_name().unwrap_or_default().to_string_lossy(),
                version,
            )
        };
        repository.run_mover(
            home,
            json!({ "backup": { "items": batch.iter().map(item).collect::<Vec<_>>() } }),
        )?;
        for name in ["data", "index", "snapshots"] {
            move_files(
                &repository.path().join(name),
                server,
                &format!("{}{name}/", repository.prefix()),
            )?;
        }
    }
    move_files(repository.path(), server, &repository.prefix())?;
    repository.endpoint = Some(server.address);
    Ok(repository)
}

/// Uploads the files under `directory` to `prefix`, and deletes them.
pub fn move_files(directory: &Path, server: &Seaweed, prefix: &str) -> Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let key = format!("{prefix}{}", entry.file_name().display());
        if entry.file_type()?.is_dir() {
            move_files(&entry.path(), server, &format!("{key}/"))?;
        } else {
            server.put(&key, &fs::read(entry.path())?)?;
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}
