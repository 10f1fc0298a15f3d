//! Counts the download of a Kopia restore of small files whose order in the packs differs from that of their names.

use std::fs::{self, File};
use std::io::Read as _;
use std::ops::Range;
use std::path::Path;

use anyhow::Result;
use holdfast_protocol::work::{EngineKind, KopiaFormat};

use super::files::RANDOM;
use super::latency::connect_through;
use super::repository::{Client, Operation, Repository, Setup};
use super::{Fixtures, Limits, through_kopia_format};
use crate::bench::report::{Goal, Report};
use crate::s3_proxy::Proxy;

/// An odd factor, which maps consecutive numbers to distinct names that are far apart.
const SCATTER: u32 = 0x9E37_79B1;

#[derive(Clone, Copy)]
struct Case {
    files: u32,
    file_bytes: u32,
    directories: u32,
    /// Each backup adds an equal share of the files.
    backups: u32,
    /// The limit of the download, relative to the size of the files.
    download_ratio: f64,
}

/// Runs the selected parts. The basic case has this many `files`.
pub(super) fn run(fixtures: &Fixtures<'_>, files: u32, limits: &Limits) {
    let part = |name: &str, case: Case, format: Option<KopiaFormat>| {
        let name = format!("data-path/pack-order-{name}-kopia");
        if fixtures.harness.selected(&name) {
            let setup = fixtures.on_s3(EngineKind::Kopia);
            let report = setup
                .and_then(|setup| measure(&Setup { format, ..setup }, case, fixtures.harness.runs, limits));
            fixtures.harness.finish(&name, report);
        }
    };

    let flat = Case {
        files,
        file_bytes: 1_000,
        directories: 1,
        backups: 1,
        download_ratio: limits.pack_order_download_ratio,
    };
    part("one-directory", flat, None);

    let accumulated = Case {
        files: 48_000,
        file_bytes: 2_000,
        directories: 100,
        backups: 40,
        download_ratio: limits.many_backups_download_ratio,
    };
    part("many-backups", accumulated, None);

    // The files are larger than kopia's cache, which would hide repeated reads.
    let larger = Case {
        files: 30_000,
        file_bytes: 10_000,
        ..flat
    };
    part("through", larger, Some(through_kopia_format()));
}

fn measure(setup: &Setup, case: Case, runs: usize, limits: &Limits) -> Result<Report> {
    let mut repository = Repository::create(setup, Client::Mover)?;
    let added = case.files / case.backups;
    for backup in 0..case.backups {
        write_scattered(&setup.source(), backup * added..(backup + 1) * added, case)?;
        repository.measure(Operation::Backup)?;
    }

    let proxy = Proxy::default();
    connect_through(&mut repository, &proxy)?;

    let mut report = Report::default();
    for _ in 0..runs {
        let usage = repository.measure(Operation::Restore)?;
        let traffic = proxy.take_traffic();

        let files = f64::from(case.files);
        let ratio = traffic.downloaded_bytes as f64 / (files * f64::from(case.file_bytes));
        let requests = f64::from(traffic.requests) * 1_000.0 / files;

        report
            .sample("Download / size of the files", "x", ratio)
            .goal(Goal::AtMost(case.download_ratio));
        report
            .sample("Requests for each 1,000 files", "", requests)
            .goal(Goal::AtMost(limits.requests_per_thousand_files));
        report
            .sample("Peak memory", "MiB", usage.mebibytes)
            .goal(Goal::AtMost(limits.mover_mebibytes.into()));
    }
    Ok(report)
}

/// Writes a random file for each number. ext4 lists files in the order of a hash, and tmpfs in that of their creation. With
/// these names, neither order is that of the names.
fn write_scattered(root: &Path, numbers: Range<u32>, case: Case) -> Result<()> {
    let mut random = File::open(RANDOM)?;
    let mut contents = vec![0; case.file_bytes as usize];

    for number in numbers {
        let directory = root.join(scattered_name(number % case.directories));
        fs::create_dir_all(&directory)?;
        random.read_exact(&mut contents)?;
        fs::write(directory.join(scattered_name(number)), &contents)?;
    }
    Ok(())
}

fn scattered_name(number: u32) -> String {
    format!("{:08x}", number.wrapping_mul(SCATTER))
}
