//! `cargo xtask bench data-path`: compares the time and memory of the mover, the program in Holdfast's backup and
//! restore Jobs, with the restic and kopia CLIs. Only the parts that time the plugin's commands need a cluster.

mod application;
mod commands;
mod engine_cli;
mod everyday;
mod files;
mod full_size;
mod latency;
mod pack_order;
pub mod process;
mod repository;
mod rollback;
mod rollback_jobs;
mod session;
mod shapes;

use std::cell::RefCell;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use holdfast_devcluster::seaweed::Seaweed;
use holdfast_protocol::work::{EngineKind, KopiaFormat};
use serde::Deserialize;

use super::harness::Harness;
use super::report::{Goal, Metric, Report};
use crate::cluster;
use latency::Data;
use repository::{Client, Operation, PASSWORD, Repository, Setup};
use shapes::Shape;

const FILES: u32 = 100_000;
const LARGE_MEBIBYTES: u32 = 2 * 1024;
const ENGINES: [(&str, EngineKind); 2] = [("restic", EngineKind::Restic), ("kopia", EngineKind::Kopia)];

/// Upper limits of the results.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Limits {
    /// Peak resident memory of the mover and its child processes.
    mover_mebibytes: u32,
    /// The factor by which any cost of an operation may grow with ten times the input.
    tenfold_growth: f64,
    /// The multiple of the CLI's time that a Restic backup, or the restore of a large file through kopia, may take.
    seconds_ratio: f64,
    /// The same multiple for each Kopia backup, and for the geometric mean of the shapes' first backups.
    backup_ratio_kopia: f64,
    first_backups_mean_ratio_kopia: f64,
    /// The same multiple for a Kopia restore or download from S3.
    restore_ratio_kopia: f64,
    /// The same multiple for small files that kopia supplies.
    small_files_restore_ratio_kopia: f64,
    /// The same multiple at 50 ms per request, for a large file or a block volume.
    latency_ratio_restic: f64,
    latency_file_ratio_kopia: f64,
    latency_block_ratio_kopia: f64,
    /// The memory of a restore for each further file.
    restore_kibibytes_per_file: f64,
    /// The download of a restore of small files, relative to their size, after one backup and after many.
    pack_order_download_ratio: f64,
    many_backups_download_ratio: f64,
    /// The S3 requests of those restores.
    requests_per_thousand_files: f64,
    /// The download of a rollback of one file, in percent of the volume's size.
    rollback_download_percent: f64,
    /// The S3 requests of that rollback with each engine. Restic's limit only detects a regression.
    rollback_requests_kopia: f64,
    rollback_requests_restic: f64,
    /// The downtime of a rollback of one small file, relative to a download of the whole volume.
    rollback_downtime_ratio: f64,
    /// The factor by which the downtime of a Kopia rollback of one file may grow with ten times the bytes.
    rollback_tenfold_growth: f64,
    /// The downtime of a Kopia rollback, relative to the same rollback with Restic.
    rollback_kopia_to_restic_ratio: f64,
    /// The download of a Restic restore Job after one change in a large file, in percent of the file's size.
    changed_chunks_download_percent: f64,
    /// The same for Kopia, whose chunks are larger.
    changed_chunks_download_percent_kopia: f64,
    /// The kopia processes of a rollback's dry run, safety backup and restore.
    rollback_kopia_processes: f64,
    /// The kopia processes and the S3 requests of a Kopia backup of one changed file.
    small_backup_kopia_processes: f64,
    small_backup_requests_kopia: f64,
    /// The same for the creation of a repository and its first backup.
    first_backup_kopia_processes: f64,
    first_backup_requests_kopia: f64,
    /// The index files and packs that a backup with a persistent cache downloads although the previous one did.
    repeated_downloads: f64,
}

#[derive(Clone, Debug, clap::Args)]
// The default group id collides with the parent's `Args`.
#[group(id = "data-path")]
pub struct Args {
    /// For `data-path`: number of small files in the parts `pack-order` and `restore-memory`.
    #[arg(long, default_value_t = FILES)]
    files: u32,
    /// For `data-path`: MiB of the large file.
    #[arg(long, default_value_t = LARGE_MEBIBYTES)]
    large: u32,
    /// For `data-path`: directory for the small files and their repositories. Needs 12 GiB.
    #[arg(long, default_value = "/dev/shm")]
    scratch: PathBuf,
}

/// Runs the selected parts.
pub fn run(harness: &Harness, limits: &Limits, args: &Args) -> Result<()> {
    let fixtures = Fixtures {
        harness,
        scratch: std::path::absolute(&args.scratch)?,
    };
    let part = |name: &str, measure: &dyn Fn() -> Result<Report>| {
        let name = format!("data-path/{name}");
        if harness.selected(&name) {
            harness.finish(&name, measure());
        }
    };
    let runs = harness.runs;
    for (name, engine) in ENGINES {
        let reports = RefCell::new(Vec::new());
        for (shape_name, shape) in Shape::ALL {
            part(&format!("shapes-{shape_name}-{name}"), &|| {
                shapes::measure(&fixtures.on_s3(engine)?, shape, runs, limits)
                    .inspect(|report| reports.borrow_mut().push((shape, report.clone())))
            });
        }
        if engine == EngineKind::Kopia
            && let Some(mean) =
                shapes::mean_of_first_backups(&reports.take(), limits.first_backups_mean_ratio_kopia)
        {
            harness.finish("data-path/shapes-mean-kopia", Ok(mean));
        }

        part(&format!("large-{name}"), &|| {
            let setup = fixtures.in_directory(engine, &harness.workspace.join("target"))?;
            large_file(&setup, args.large, runs, limits)
        });
        part(&format!("changed-chunks-{name}"), &|| {
            rollback_jobs::changed_chunks(&fixtures.on_s3(engine)?, runs, limits)
        });
    }
    for case in latency_cases(limits) {
        part(&format!("latency-{}", case.name), &|| {
            let setup = Setup {
                format: case.format.clone(),
                ..fixtures.on_s3(case.engine)?
            };
            latency::measure(&setup, case.data, runs, case.limit)
        });
    }
    pack_order::run(&fixtures, args.files, limits);

    let kopia = EngineKind::Kopia;
    part("restore-memory-kopia", &|| {
        restore_memory(&fixtures.in_scratch(kopia)?, args.files, runs, limits)
    });
    part("everyday-first", &|| {
        everyday::first_backup(fixtures.on_s3(kopia)?, runs, limits)
    });
    part("everyday-backup", &|| {
        everyday::small_backup(fixtures.on_s3(kopia)?, runs, limits)
    });
    part("everyday-rollback", &|| {
        everyday::rollback(fixtures.on_s3(kopia)?, runs, limits)
    });
    part("everyday-shared", &|| {
        everyday::shared_repository(&fixtures.on_s3(kopia)?, runs, limits)
    });

    // Each of these parts has a cluster of its own.
    let runtime = tokio::runtime::Runtime::new()?;
    part("rollback-one-file", &|| {
        runtime.block_on(Box::pin(rollback::one_file(&fixtures, limits)))
    });
    part("rollback-deep-tree", &|| {
        runtime.block_on(Box::pin(rollback::deep_tree(&fixtures, limits)))
    });
    part("rollback-growth", &|| {
        runtime.block_on(Box::pin(rollback::growth(&fixtures, limits)))
    });
    part("downtime", &|| {
        runtime.block_on(Box::pin(rollback::slow_link(&fixtures, limits)))
    });
    part("commands", &|| {
        runtime.block_on(Box::pin(commands::measure(&fixtures)))
    });
    for (name, volume) in full_size::Volume::ALL {
        part(&format!("full-size-{name}"), &|| {
            runtime.block_on(Box::pin(full_size::measure(&fixtures, volume, limits)))
        });
    }
    Ok(())
}

/// With another hash, kopia supplies the data, as it does on the backends that only kopia reaches.
fn through_kopia_format() -> KopiaFormat {
    KopiaFormat {
        hash: Some("BLAKE2B-256".to_owned()),
        ..KopiaFormat::default()
    }
}

/// A restore at 50 ms per request.
struct LatencyCase {
    name: &'static str,
    engine: EngineKind,
    format: Option<KopiaFormat>,
    data: Data,
    limit: f64,
}

fn latency_cases(limits: &Limits) -> [LatencyCase; 6] {
    use EngineKind::{Kopia, Restic};

    let direct = |name, engine, data, limit| LatencyCase {
        name,
        engine,
        format: None,
        data,
        limit,
    };
    let through_kopia = |name, data, limit| LatencyCase {
        format: Some(through_kopia_format()),
        ..direct(name, Kopia, data, limit)
    };

    [
        direct(
            "file-restic",
            Restic,
            Data::LargeFile,
            limits.latency_ratio_restic,
        ),
        direct(
            "block-restic",
            Restic,
            Data::BlockVolume,
            limits.latency_ratio_restic,
        ),
        direct(
            "file-kopia",
            Kopia,
            Data::LargeFile,
            limits.latency_file_ratio_kopia,
        ),
        direct(
            "block-kopia",
            Kopia,
            Data::BlockVolume,
            limits.latency_block_ratio_kopia,
        ),
        through_kopia("file-through-kopia", Data::LargeFile, limits.seconds_ratio),
        through_kopia(
            "small-through-kopia",
            Data::SmallFiles,
            limits.small_files_restore_ratio_kopia,
        ),
    ]
}

/// Provides each part with its programs and storage.
struct Fixtures<'a> {
    harness: &'a Harness,
    scratch: PathBuf,
}

impl Fixtures<'_> {
    /// Each part has its own S3 server, so that the scratch directory holds the data of only one part.
    fn start_s3(&self) -> Result<Seaweed> {
        let weed = cluster::weed()?.context("cannot download SeaweedFS; install micromamba")?;
        std::fs::create_dir_all(&self.scratch)?;
        Seaweed::start_in(&weed, tempfile::tempdir_in(&self.scratch)?, PASSWORD)
    }

    fn on_s3(&self, engine: EngineKind) -> Result<Setup> {
        Ok(Setup {
            s3: Some(self.start_s3()?),
            ..self.in_scratch(engine)?
        })
    }

    fn in_scratch(&self, engine: EngineKind) -> Result<Setup> {
        self.in_directory(engine, &self.scratch)
    }

    /// Keeps the files and their repositories in a new directory in `parent`.
    fn in_directory(&self, engine: EngineKind, parent: &Path) -> Result<Setup> {
        std::fs::create_dir_all(parent)?;
        Ok(Setup {
            engine,
            mover: self.harness.binary("holdfast-mover")?,
            cli: match engine {
                EngineKind::Restic => cluster::tools::find("restic")?,
                EngineKind::Kopia => cluster::tools::kopia()?,
            },
            s3: None,
            format: None,
            directory: tempfile::TempDir::with_prefix_in("bench-data-path-", parent)?,
        })
    }
}

/// Runs a backup and a restore with the mover and then with the CLI, in new repositories for each run.
fn large_file(setup: &Setup, mebibytes: u32, runs: usize, limits: &Limits) -> Result<Report> {
    files::write_large(&setup.source(), mebibytes)?;

    let mut report = Report::default();
    for _ in 0..runs {
        let mut ours = Repository::create(setup, Client::Mover)?;
        let mut baseline = Repository::create(setup, Client::Cli)?;
        let mut peaks = [0.0_f64; 2];
        for (name, operation) in [("Backup", Operation::Backup), ("Restore", Operation::Restore)] {
            let mover = ours.measure(operation)?;
            let cli = baseline.measure(operation)?;
            sample_ratio(&mut report, name, "s", mover.seconds, cli.seconds);
            peaks = [peaks[0].max(mover.mebibytes), peaks[1].max(cli.mebibytes)];
        }
        report
            .sample("Peak memory: mover", "MiB", peaks[0])
            .goal(Goal::AtMost(limits.mover_mebibytes.into()));
        report.sample("Peak memory: CLI", "MiB", peaks[1]);
    }
    Ok(report)
}

/// Records the mover's and the CLI's values, and returns the metric of their ratio.
fn sample_ratio<'a>(report: &'a mut Report, name: &str, unit: &str, mover: f64, cli: f64) -> &'a mut Metric {
    report.sample(format!("{name}: mover"), unit, mover);
    report.sample(format!("{name}: CLI"), unit, cli);
    report.sample(format!("{name}: mover / CLI"), "x", mover / cli)
}

/// Restores `count` files of 16 bytes, and then three times as many, to find the memory that each file needs.
fn restore_memory(setup: &Setup, count: u32, runs: usize, limits: &Limits) -> Result<Report> {
    let mut report = Report::default();
    let mut repository = Repository::create(setup, Client::Mover)?;
    let mut peaks = [0.0_f64; 2];
    for (numbers, peak) in [0..count, count..3 * count].into_iter().zip(&mut peaks) {
        let name = format!("Peak memory with {} files", numbers.end);
        files::write_many(&setup.source(), numbers, |_| 16)?;
        repository.measure(Operation::Backup)?;
        for _ in 0..runs {
            let usage = repository.measure(Operation::Restore)?;
            let [_, median, _] = report.sample(&name, "MiB", usage.mebibytes).spread();
            *peak = median;
        }
    }

    let kibibytes = (peaks[1] - peaks[0]) * 1024.0 / f64::from(2 * count);
    report
        .sample("Memory for each further file", "KiB", kibibytes)
        .goal(Goal::AtMost(limits.restore_kibibytes_per_file));
    Ok(report)
}
