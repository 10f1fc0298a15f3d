//! `cargo xtask bench data-path`: compares the time and memory of the mover, the program in Holdfast's backup and
//! restore Jobs, with the restic and kopia CLIs. Only the parts that time the plugin's commands need a cluster.

mod browse;
mod commands;
mod files;
mod fixed_costs;
mod history;
mod many_snapshots;
mod new_pvc;
pub mod process;
mod repository;
mod requests;
mod restore;
mod shared;

use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result};
use holdfast_devcluster::seaweed::Seaweed;
use holdfast_protocol::work::EngineKind;
use serde::Deserialize;

use super::harness::Harness;
use super::report::{Goal, Report};
use crate::cluster;
use crate::progress::print_line;
use repository::{Client, Operation, PASSWORD, Repository, Setup};

const FIRST_BACKUP: &str = "First backup";
const FILES: u32 = 100_000;
const LARGE_MEBIBYTES: u32 = 5 * 1024;
const ENGINES: [(&str, EngineKind); 2] = [("restic", EngineKind::Restic), ("kopia", EngineKind::Kopia)];
/// The delay of each S3 request in the parts `requests` and `commands`.
const LATENCY: Duration = Duration::from_millis(50);

/// Upper limits of the results.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Limits {
    /// Peak resident memory of the mover and its child processes.
    mover_mebibytes: u32,
    /// The mover may take this multiple of the CLI's time, plus `seconds_floor`.
    seconds_ratio: f64,
    seconds_floor: f64,
    /// The multiple of the CLI's time that a Kopia restore from S3 may take.
    prefetched_restore_ratio: f64,
    /// S3 requests of a restore of 5,000 files.
    restore_requests: f64,
    /// S3 requests of a periodic health probe.
    probe_requests: f64,
    /// S3 requests of a small Restic backup, relative to the CLI.
    restic_request_ratio: f64,
    /// S3 requests of a small Kopia backup, relative to the CLI.
    kopia_request_ratio: f64,
    /// Bytes that a small Kopia backup downloads with a persistent cache, relative to one without.
    cached_download_ratio: f64,
    /// Time of a small Restic backup, relative to the CLI.
    restic_small_backup_ratio: f64,
    /// Time of `backup` or `restore --path` of a tiny volume, relative to an empty Job.
    command_ratio: f64,
    /// CPU time and memory of a one-file Kopia backup beside 30,000 snapshots, relative to the CLI.
    many_snapshots_ratio: f64,
    /// Time of `init` and of a restore into a new PVC, relative to the build of `--earlier`.
    earlier_build_ratio: f64,
}

#[derive(Clone, Debug, clap::Args)]
// The default group id collides with the parent's `Args`.
#[group(id = "data-path")]
pub struct Args {
    /// For `data-path`: number of small files.
    #[arg(long, default_value_t = FILES)]
    files: u32,
    /// For `data-path`: MiB of the large file.
    #[arg(long, default_value_t = LARGE_MEBIBYTES)]
    large: u32,
    /// For `data-path`: directory for the small files and their repositories. Needs 5 GiB.
    #[arg(long, default_value = "/dev/shm")]
    scratch: PathBuf,
    /// For `data-path/new-pvc`: directory with the three binaries and `charts/holdfast` of a build to compare with.
    #[arg(long)]
    earlier: Option<PathBuf>,
}

/// Runs the selected parts. The Kopia parts need kopia.
pub fn run(harness: &Harness, limits: &Limits, args: &Args) -> Result<()> {
    for (name, engine) in ENGINES {
        let parts = [
            (
                format!("data-path/small-{name}-filesystem"),
                Workload::SmallFiles { s3: false },
            ),
            (
                format!("data-path/small-{name}-s3"),
                Workload::SmallFiles { s3: true },
            ),
            (format!("data-path/large-{name}"), Workload::LargeFile),
            (
                format!("data-path/restore-requests-{name}"),
                Workload::RestoreRequests,
            ),
            (
                format!("data-path/restore-memory-{name}"),
                Workload::RestoreMemory,
            ),
        ];
        for (part, workload) in parts.into_iter().filter(|(part, _)| harness.selected(part)) {
            let parent = match workload {
                Workload::SmallFiles { .. } | Workload::RestoreRequests | Workload::RestoreMemory => {
                    std::path::absolute(&args.scratch)?
                }
                Workload::LargeFile => harness.workspace.join("target"),
            };
            let Some(setup) = set_up(harness, engine, &parent)? else {
                continue;
            };
            let report = match workload {
                Workload::SmallFiles { s3 } => small_files(setup, s3, args.files, harness.runs, limits),
                Workload::LargeFile => large_file(&setup, args.large, harness.runs, limits),
                Workload::RestoreRequests => restore::requests(setup, harness.runs, limits),
                Workload::RestoreMemory => restore::memory(&setup, args.files, harness.runs),
            };
            harness.defer_error(report.map(|report| harness.finish(&part, &report)).context(part));
        }
    }
    let scratch = std::path::absolute(&args.scratch)?;
    let kopia_part = |part: &'static str, measure: &dyn Fn(Setup) -> Result<Report>| {
        if harness.selected(part)
            && let Some(setup) = set_up(harness, EngineKind::Kopia, &scratch).transpose()
        {
            let report = setup.and_then(measure).context(part);
            harness.defer_error(report.map(|report| harness.finish(part, &report)));
        }
    };
    kopia_part(shared::PART, &|setup| {
        shared::measure(setup, args.files, harness.runs, limits)
    });
    kopia_part(many_snapshots::PART, &|setup| {
        many_snapshots::measure(&setup, harness.runs, limits)
    });
    kopia_part(new_pvc::PART, &|setup| {
        let earlier = args.earlier.as_ref().map(std::path::absolute).transpose()?;
        let report = new_pvc::measure(harness, earlier.as_deref(), setup.directory.path(), limits);
        tokio::runtime::Runtime::new()?.block_on(Box::pin(report))
    });
    fixed_costs::run(harness, limits, &scratch)
}

#[derive(Clone, Copy)]
enum Workload {
    SmallFiles { s3: bool },
    LargeFile,
    RestoreRequests,
    RestoreMemory,
}

/// Finds the programs and creates a directory in `parent`. Returns `None` if the engine is Kopia and kopia is missing.
fn set_up(harness: &Harness, engine: EngineKind, parent: &Path) -> Result<Option<Setup>> {
    let cli = match engine {
        EngineKind::Restic => Some(cluster::tools::find("restic")?),
        EngineKind::Kopia => cluster::tools::kopia().ok(),
    };
    let Some(cli) = cli else {
        print_line("a Kopia part is skipped: kopia is not in PATH");
        return Ok(None);
    };
    std::fs::create_dir_all(parent)?;
    Ok(Some(Setup {
        engine,
        mover: harness.binary("holdfast-mover")?,
        cli,
        s3: None,
        directory: tempfile::TempDir::with_prefix_in("bench-data-path-", parent)?,
    }))
}

fn start_s3(parent: &Path) -> Result<Seaweed> {
    let weed = cluster::weed()?.context("cannot download SeaweedFS; install micromamba")?;
    Seaweed::start_in(&weed, parent, PASSWORD)
}

fn small_files(mut setup: Setup, s3: bool, count: u32, runs: usize, limits: &Limits) -> Result<Report> {
    let mut report = Report::default();
    if s3 {
        setup.s3 = Some(Rc::new(start_s3(setup.directory.path())?));
    }
    files::write_small(&setup.source(), count)?;
    for _ in 0..runs {
        let mut ours = Repository::create(&setup, Client::Mover)?;
        let mut baseline = Repository::create(&setup, Client::Cli)?;
        let mut peaks = [0.0_f64; 2];
        for (name, operation) in [
            (FIRST_BACKUP, Operation::Backup),
            ("Unchanged backup", Operation::Backup),
            ("Restore", Operation::Restore),
        ] {
            let mover = ours.measure(operation)?;
            let cli = baseline.measure(operation)?;
            sample_times(&mut report, name, mover.seconds, cli.seconds);
            // rustic_core's cost for each new file dominates a first backup, so that has no goal.
            if setup.engine != EngineKind::Restic || name != FIRST_BACKUP {
                sample_overhead(&mut report, name, mover.seconds, cli.seconds, limits);
            }
            if s3 && setup.engine == EngineKind::Kopia && operation == Operation::Restore {
                report
                    .sample("Restore: mover / CLI", "x", mover.seconds / cli.seconds)
                    .goal(Goal::MedianAtMost(limits.prefetched_restore_ratio));
            }
            peaks = [peaks[0].max(mover.mebibytes), peaks[1].max(cli.mebibytes)];
        }
        report
            .sample("Peak memory: mover", "MiB", peaks[0])
            .goal(Goal::AtMost(limits.mover_mebibytes.into()));
        report.sample("Peak memory: CLI", "MiB", peaks[1]);
    }
    browse::sample(&mut report, &setup, count, runs)?;
    Ok(report)
}

fn sample_times(report: &mut Report, operation: &str, mover: f64, cli: f64) {
    report.sample(format!("{operation}: mover"), "s", mover);
    report.sample(format!("{operation}: CLI"), "s", cli);
}

fn sample_overhead(report: &mut Report, operation: &str, mover: f64, cli: f64, limits: &Limits) {
    let floor = limits.seconds_floor;
    report
        .sample(
            format!("{operation}: (mover − {floor} s) / CLI"),
            "x",
            (mover - floor) / cli,
        )
        .goal(Goal::MedianAtMost(limits.seconds_ratio));
}

fn large_file(setup: &Setup, mebibytes: u32, runs: usize, limits: &Limits) -> Result<Report> {
    let mut report = Report::default();
    files::write_large(&setup.source(), mebibytes)?;
    for _ in 0..runs {
        let mut ours = Repository::create(setup, Client::Mover)?;
        let mut baseline = Repository::create(setup, Client::Cli)?;
        for operation in [Operation::Backup, Operation::Restore] {
            let mover = ours.measure(operation)?;
            let cli = baseline.measure(operation)?;
            sample_times(&mut report, &format!("{operation:?}"), mover.seconds, cli.seconds);
            report.sample(
                format!("{operation:?}: mover / CLI"),
                "x",
                mover.seconds / cli.seconds,
            );
            report
                .sample(format!("{operation:?}: peak memory"), "MiB", mover.mebibytes)
                .goal(Goal::AtMost(limits.mover_mebibytes.into()));
        }
    }
    Ok(report)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_mover_misses_the_goal() {
        let limits = Limits {
            mover_mebibytes: 512,
            seconds_ratio: 1.2,
            seconds_floor: 1.0,
            prefetched_restore_ratio: 0.33,
            ..Limits::default()
        };
        for (mover, missed) in [(12.9, false), (13.1, true)] {
            let mut report = Report::default();
            sample_overhead(&mut report, "Restore", mover, 10.0, &limits);
            assert_eq!(report.metrics.iter().any(|metric| metric.missed()), missed);
        }
    }
}
