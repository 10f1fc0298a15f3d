//! Counts the bytes that a small Kopia backup downloads from a repository that several PVCs share, with and without the
//! persistent cache that `protect` gives to frequent backups.

use std::fs;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::rc::Rc;

use anyhow::Result;
use holdfast_protocol::work::BackupOptions;
use serde_json::json;
use tempfile::TempDir;

use super::repository::{Client, Repository, Setup, backup_item};
use super::{Limits, files, process, start_s3};
use crate::bench::report::{Goal, Report};
use crate::progress::ProgressStep;
use crate::s3_proxy::Proxy;

pub const PART: &str = "data-path/shared-kopia";
const PVCS: u32 = 5;
/// The PVC whose backups are measured.
const MEASURED: u32 = 0;

/// Backs up PVCs with `count` files each, runs maintenance, and then measures `runs` rounds of small backups.
pub fn measure(mut setup: Setup, count: u32, runs: usize, limits: &Limits) -> Result<Report> {
    let server = Rc::new(start_s3(setup.directory.path())?);
    let proxy = Proxy::default();
    let endpoint = proxy.listen(Ipv4Addr::LOCALHOST, server.address)?;
    setup.s3 = Some(server);
    let mut shared = Shared {
        repository: Repository::create_at(&setup, Client::Mover, Some(endpoint))?,
        proxy,
        backups: 0,
    };
    let step = ProgressStep::start(format!("backing up {PVCS} PVCs with {count} files each"));
    for pvc in 0..PVCS {
        files::write_many(&shared.directory("source", pvc), 0..count, |_| 16)?;
        shared.back_up(pvc, true)?;
    }
    shared.round()?;
    shared.maintain()?;
    step.done("done");

    let mut report = Report::default();
    report.sample("With the cache, first after maintenance", "MB", shared.round()?);
    for _ in 0..runs {
        let with = shared.round()?;
        let without = shared.back_up(MEASURED, false)?;
        report.sample("With the cache", "MB", with);
        report.sample("Without the cache", "MB", without);
        report
            .sample("With / without the cache", "%", 100.0 * with / without)
            .goal(Goal::AtMost(100.0 * limits.cached_download_ratio));
    }
    Ok(report)
}

struct Shared<'a> {
    repository: Repository<'a>,
    proxy: Proxy,
    backups: u32,
}

impl Shared<'_> {
    fn directory(&self, purpose: &str, pvc: u32) -> PathBuf {
        self.repository
            .setup
            .directory
            .path()
            .join(format!("{purpose}-{pvc}"))
    }

    /// Backs up each PVC with its cache, and returns the megabytes that the measured one, which is last, downloaded.
    fn round(&mut self) -> Result<f64> {
        for pvc in (0..PVCS).filter(|pvc| *pvc != MEASURED) {
            self.back_up(pvc, true)?;
        }
        self.back_up(MEASURED, true)
    }

    /// Changes one file of the PVC, backs it up as a policy of `protect` does, and returns the downloaded megabytes.
    fn back_up(&mut self, pvc: u32, uses_cache: bool) -> Result<f64> {
        let (source, cache) = (self.directory("source", pvc), self.directory("cache", pvc));
        files::write_changing(&source)?;
        fs::create_dir_all(&cache)?;
        self.repository.cache = uses_cache.then_some(cache);
        self.backups += 1;
        let mut item = backup_item(&format!("uid-{}", self.backups), &source);
        item["source"]["path"] = json!(format!("/pvc/{pvc}"));
        item["options"] = json!(BackupOptions {
            compressor: Some("zstd".to_owned()),
            ignore_cache_dirs: Some(false),
            ..BackupOptions::default()
        });
        let home = TempDir::new_in(&self.repository.setup.directory)?;
        self.proxy.take_downloaded();
        self.repository
            .run_mover(home.path(), json!({ "backup": { "items": [item] } }))?;
        Ok(self.proxy.take_downloaded() as f64 / 1e6)
    }

    /// Merges the directory listings of all PVCs into shared packs, as maintenance does once they are a few hours old.
    fn maintain(&self) -> Result<()> {
        let home = TempDir::new_in(&self.repository.setup.directory)?;
        let mut maintain = self.repository.kopia(home.path());
        maintain.args(["maintenance", "run", "--full", "--force", "--safety=none"]);
        process::measure(vec![self.repository.connect_kopia(home.path()), maintain]).map(drop)
    }
}
