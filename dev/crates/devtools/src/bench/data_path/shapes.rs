//! Measures every operation on volumes of several shapes, each at two sizes that differ tenfold.

use std::fmt::Write as _;
use std::fs::{self, File};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use holdfast_protocol::work::EngineKind;
use tempfile::TempDir;

use super::latency::connect_through;
use super::process::Usage;
use super::repository::{Client, Operation, Repository, RollbackJob, Setup};
use super::session::Query;
use super::{Limits, files};
use crate::bench::report::{Goal, Report, number};
use crate::s3_proxy::Proxy;

/// The file that changes between backups, in the root directory of every shape.
pub(super) const CHANGING_FILE: &str = "changing";

/// A backup reads files again that were written just before the previous one.
const SETTLING_TIME: Duration = Duration::from_secs(3);

/// A later backup is short enough for noise to decide its ratio, so the median of a few counts. None starts after this time.
const REPETITIONS: usize = 3;
const REPETITION_TIME: Duration = Duration::from_secs(15);

const RANDOM_FILES: u32 = 4;
const FIRST_BACKUP: &str = "Backup";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Shape {
    /// Small files in one directory.
    Flat,
    /// One chain of directories, with ten small files at each level.
    Deep,
    /// Small files, 100 in each directory, that each have a second name, an ACL and an attribute.
    Links,
    /// One file with 1 MiB of data.
    Sparse,
    /// A few large files that cannot be compressed.
    Random,
    /// A few files with many earlier backups.
    History,
}

impl Shape {
    pub(super) const ALL: [(&str, Self); 6] = [
        ("flat", Self::Flat),
        ("deep", Self::Deep),
        ("links", Self::Links),
        ("sparse", Self::Sparse),
        ("random", Self::Random),
        ("history", Self::History),
    ];

    /// The larger size, and its unit.
    fn size(self) -> (u32, &'static str) {
        match self {
            Self::Flat => (50_000, "files"),
            Self::Deep => (1_000, "levels"),
            Self::Links => (10_000, "files"),
            Self::Sparse => (4_000, "MiB"),
            Self::Random => (1_000, "MiB"),
            Self::History => (50, "backups"),
        }
    }

    fn write(self, root: &Path, size: u32) -> Result<()> {
        match self {
            Self::Flat => files::write_flat(&root.join("flat"), size),
            Self::Deep => {
                let mut directory = root.to_owned();
                (0..size).try_for_each(|_| {
                    directory.push("d");
                    files::write_flat(&directory, 10)
                })
            }
            Self::Links => files::write_small(root, size).and_then(|()| files::add_metadata(root, size)),
            Self::Sparse => {
                fs::create_dir_all(root)?;
                let path = root.join("sparse");
                let bytes = u64::from(size) << 20;
                File::create(&path)?.set_len(bytes)?;
                files::overwrite(&path, bytes / 3, 1 << 20)
            }
            Self::Random => (0..RANDOM_FILES).try_for_each(|number| {
                files::write_large(&root.join(number.to_string()), size / RANDOM_FILES)
            }),
            Self::History => files::write_small(root, 1_000),
        }
    }
}

/// What one client needed for an operation.
#[derive(Clone, Copy)]
struct Cost {
    usage: Usage,
    requests: u32,
}

impl Cost {
    fn values(self) -> [f64; 4] {
        let Self { usage, requests } = self;
        [usage.seconds, usage.cpu_seconds, usage.mebibytes, requests.into()]
    }

    fn cells(self) -> String {
        self.values().map(number).join(" | ")
    }
}

struct Row {
    operation: &'static str,
    ours: Cost,
    /// `None` if the CLI lacks the operation.
    cli: Option<Cost>,
    /// The multiple of the CLI's time that Holdfast may take.
    limit: Option<f64>,
}

/// Compares Holdfast with the CLI at the larger size, and with itself at a tenth of that size.
pub(super) fn measure(setup: &Setup, shape: Shape, runs: usize, limits: &Limits) -> Result<Report> {
    let (size, unit) = shape.size();
    let mut report = Report {
        details: format!(
            "| Operation | Size ({unit}) | s | CPU s | MiB | Requests | CLI: s | CPU s | MiB | Requests |\n|---{}|\n",
            "|--:".repeat(9)
        ),
        ..Report::default()
    };

    for _ in 0..runs {
        let smaller = run_all(setup, shape, size / 10, limits)?;
        let larger = run_all(setup, shape, size, limits)?;

        for (small, large) in smaller.iter().zip(&larger) {
            let name = large.operation;
            for (size, row) in [(size / 10, small), (size, large)] {
                let cli = row.cli.map_or_else(|| " | | |".to_owned(), Cost::cells);
                writeln!(
                    report.details,
                    "| {name} | {size} | {} | {cli} |",
                    row.ours.cells()
                )?;
            }

            if let Some(cli) = large.cli {
                let ratio = large.ours.usage.seconds / cli.usage.seconds;
                report.sample(ratio_name(name), "x", ratio).goal = large.limit.map(Goal::MedianAtMost);
            }
            let pairs = large.ours.values().into_iter().zip(small.ours.values());
            let growth = pairs.map(|(large, small)| large / small).fold(0.0, f64::max);
            report
                .sample(format!("{name}: largest growth"), "x", growth)
                .goal(Goal::MedianAtMost(limits.tenfold_growth));
        }

        let peak = larger.iter().map(|row| row.ours.usage.mebibytes);
        report
            .sample("Peak memory: mover", "MiB", peak.fold(0.0, f64::max))
            .goal(Goal::AtMost(limits.mover_mebibytes.into()));
    }
    Ok(report)
}

fn ratio_name(operation: &str) -> String {
    format!("{operation}: mover / CLI")
}

/// The geometric mean of the first backups' ratios. `None` unless each shape that has a first backup is among the `reports`.
pub(super) fn mean_of_first_backups(reports: &[(Shape, Report)], limit: f64) -> Option<Report> {
    let logarithm = |shape: Shape| {
        let (_, report) = reports.iter().find(|(measured, _)| *measured == shape)?;
        let [_, median, _] = report.metric(&ratio_name(FIRST_BACKUP))?.spread();
        Some(median.ln())
    };
    let shapes = Shape::ALL
        .into_iter()
        .filter(|(_, shape)| *shape != Shape::History);
    let logarithms: Vec<_> = shapes.map(|(_, shape)| logarithm(shape)).collect::<Option<_>>()?;
    let mean = (logarithms.iter().sum::<f64>() / logarithms.len() as f64).exp();

    let mut report = Report::default();
    report
        .sample(ratio_name("First backups, geometric mean"), "x", mean)
        .goal(Goal::MedianAtMost(limit));
    Some(report)
}

/// Writes the volume, and runs every operation on it. Fails if a restore, a rollback or a download gives other files.
fn run_all(setup: &Setup, shape: Shape, size: u32, limits: &Limits) -> Result<Vec<Row>> {
    let volume = TempDir::new_in(&setup.directory)?;
    let source = volume.path().join("source");
    let change = || fs::write(source.join(CHANGING_FILE), jiff::Timestamp::now().to_string());
    shape.write(&source, size)?;
    change()?;
    std::thread::sleep(SETTLING_TIME);

    let proxy = Proxy::default();
    let create = |client| {
        let mut repository = Repository::create(setup, client)?;
        repository.source.clone_from(&source);
        connect_through(&mut repository, &proxy).map(|()| repository)
    };
    let mut ours = create(Client::Mover)?;
    let mut baseline = create(Client::Cli)?;
    let cost = |usage: Result<Usage>| {
        let requests = proxy.take_traffic().requests;
        usage.map(|usage| Cost { usage, requests })
    };

    let earlier_backups = if shape == Shape::History { size } else { 0 };
    for _ in 0..earlier_backups {
        std::thread::scope(|scope| {
            let other = scope.spawn(|| baseline.measure(Operation::Backup));
            ours.measure(Operation::Backup)?;
            other.join().map_err(|_| anyhow!("the CLI's backup panicked"))?
        })?;
        change()?;
    }
    proxy.take_traffic();

    let mut rows = Vec::new();
    let mut add = |operation, ours, cli, limit| {
        rows.push(Row {
            operation,
            ours,
            cli,
            limit,
        });
    };
    let mut both =
        |operation| -> Result<_> { Ok((cost(ours.measure(operation))?, cost(baseline.measure(operation))?)) };

    let (backup_limit, restore_limit) = match setup.engine {
        EngineKind::Kopia => (limits.backup_ratio_kopia, Some(limits.restore_ratio_kopia)),
        EngineKind::Restic => (limits.seconds_ratio, None),
    };
    let (mover, cli) = both(Operation::Backup)?;
    add(FIRST_BACKUP, mover, Some(cli), Some(backup_limit));
    for (name, changes_file) in [("Unchanged backup", false), ("Changed backup", true)] {
        let started = Instant::now();
        let mut pairs = Vec::new();
        while pairs.len() < REPETITIONS && started.elapsed() < REPETITION_TIME {
            if changes_file {
                change()?;
            }
            pairs.push(both(Operation::Backup)?);
        }

        let ratio = |(mover, cli): &(Cost, Cost)| mover.usage.seconds / cli.usage.seconds;
        pairs.sort_by(|a, b| ratio(a).total_cmp(&ratio(b)));
        let (mover, cli) = pairs[pairs.len() / 2];
        add(name, mover, Some(cli), Some(backup_limit));
    }
    let (mover, cli_restore) = both(Operation::Restore)?;
    add("Restore", mover, Some(cli_restore), restore_limit);

    add(
        "Verification",
        cost(ours.verify())?,
        Some(cost(ours.verify_with_cli())?),
        None,
    );
    for (name, query) in [("ls", Query::List), ("find", Query::Find), ("diff", Query::Diff)] {
        let mover = cost(ours.browse(query))?;
        let cli = ours.browse_with_cli(query).map(cost).transpose()?;
        add(name, mover, cli, None);
    }
    // A CLI downloads with its `restore`.
    add(
        "download",
        cost(ours.browse(Query::Download))?,
        Some(cli_restore),
        restore_limit,
    );

    ours.roll_back_to_latest();
    let expected = fs::read(source.join(CHANGING_FILE))?;
    change()?;
    let mover = cost(ours.run_rollback_job(RollbackJob::DryRun))?;
    let cli = baseline.dry_run_with_cli().map(cost).transpose()?;
    add("Dry run", mover, cli, None);

    let jobs = [RollbackJob::SafetyBackup, RollbackJob::Restore];
    let rollback = jobs.into_iter().map(|job| ours.run_rollback_job(job)).sum();
    add("Rollback", cost(rollback)?, None, None);
    ensure!(
        fs::read(source.join(CHANGING_FILE))? == expected,
        "the rollback has left the changed file"
    );
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mean_needs_every_first_backup_and_no_later_one() {
        let ratios = [1.0, 0.25, 0.5, 0.125, 2.0, 9.0];
        let measured = |((_, shape), ratio)| {
            let mut report = Report::default();
            report.sample(ratio_name(FIRST_BACKUP), "x", ratio);
            (shape, report)
        };
        let reports: Vec<_> = Shape::ALL.into_iter().zip(ratios).map(measured).collect();
        let missed =
            |reports, limit| mean_of_first_backups(reports, limit).map(|mean| mean.metrics[0].missed());

        assert_eq!(missed(&reports, 0.51), Some(false));
        assert_eq!(missed(&reports, 0.49), Some(true));
        assert_eq!(missed(&reports[1..], 0.51), None);
    }
}
