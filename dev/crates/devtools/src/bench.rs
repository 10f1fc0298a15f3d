//! `cargo xtask bench`: benchmarks release builds and fails if a result exceeds its limit in
//! `dev/bench-limits.json`. Run it on an idle machine.

mod account;
pub mod audit;
mod data_path;
mod drain;
pub mod etcd;
mod fleet;
mod harness;
mod installation;
pub mod measure;
pub mod page;
mod report;
mod wave;

use std::time::Duration;

use anyhow::Result;
use clap::{Parser, ValueEnum};
use serde::Deserialize;

use self::harness::Harness;
use crate::paths;

/// How long a benchmark waits for one step before it fails.
const TIMEOUT: Duration = Duration::from_secs(600);

/// Arguments of `cargo xtask bench`.
#[derive(Clone, Debug, Parser)]
pub struct Args {
    /// The benchmark to run; default: all. All but `wave` need root.
    #[arg(value_enum)]
    name: Option<Name>,
    #[command(flatten)]
    harness: harness::Args,
    #[command(flatten)]
    fleet: fleet::Args,
    #[command(flatten)]
    drain: drain::Args,
    #[command(flatten)]
    account: account::Args,
    #[command(flatten)]
    data_path: data_path::Args,
}

impl Args {
    /// Selects the benchmarks whose name, such as `fleet/scale`, contains one of `filters`, or every benchmark if
    /// `filters` is empty. `options` are further command-line arguments. The recorded results do not change.
    pub fn unrecorded(filters: &[String], options: &[&str]) -> Self {
        let parts = filters.iter().flat_map(|filter| ["--part", filter]);
        Self::parse_from(
            ["bench", "--no-record"]
                .iter()
                .chain(options)
                .copied()
                .chain(parts),
        )
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Name {
    /// A wave of 700 deletions among 10,000 and among 100,000 Snapshots.
    Wave,
    /// Start time, memory and deletion time with up to 100,000 Snapshots, and 500 schedules that are due together.
    Fleet,
    /// API writes of an approved mass deletion, and its speed compared with one Job per Snapshot.
    Drain,
    /// Quota accounting with 100,000 Backups: startup time, memory, API writes and webhook latency. Needs
    /// 16 GiB of memory; takes about 20 minutes.
    Account,
    /// Backup and restore of 100,000 small files and of a 5 GiB file, compared with the restic and kopia CLIs. Needs
    /// 21 GiB of disk, and `KOPIA_BIN` for the Kopia parts; takes 30 to 80 minutes.
    DataPath,
}

/// The file `dev/bench-limits.json`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Limits {
    wave: wave::Limits,
    fleet: fleet::Limits,
    drain: drain::Limits,
    account: account::Limits,
    data_path: data_path::Limits,
}

/// Runs `cargo xtask bench`. Fails if a benchmark fails or misses any goal.
pub fn run(args: &Args) -> Result<()> {
    let documented = check_for_regressions(args)?;
    anyhow::ensure!(
        documented.is_empty(),
        "{}\ndocs/benchmarks.md explains these results.",
        documented.join("\n")
    );
    Ok(())
}

/// Like [`run`], but returns the missed goals that `docs/benchmarks.md` explains and that have not become worse.
pub fn check_for_regressions(args: &Args) -> Result<Vec<String>> {
    let harness = Harness::new(paths::workspace()?, &args.harness);
    let limits: Limits = report::read(&harness.workspace, "dev/bench-limits.json")?;
    for name in args
        .name
        .as_ref()
        .map_or(Name::value_variants(), std::slice::from_ref)
    {
        harness.defer_error(match name {
            Name::Wave => wave::run(&harness, &limits.wave),
            Name::Account => account::run(&harness, &limits.account, &args.account),
            Name::Fleet => fleet::run(&harness, &limits.fleet, &args.fleet),
            Name::Drain => drain::run(&harness, &limits.drain, &args.drain),
            Name::DataPath => data_path::run(&harness, &limits.data_path, &args.data_path),
        });
    }
    harness.verdict()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    #[test]
    fn limits_file_is_valid() {
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../bench-limits.json");
        let limits: Limits = serde_json::from_slice(&std::fs::read(file).expect("the file")).expect("limits");
        assert!(limits.wave.decision_median_millis <= 10.0);
        assert!(limits.account.admission_p99_millis <= 1.0);
        assert_eq!(limits.account.conflicts, 0);
        assert!(limits.data_path.mover_mebibytes <= 512);
    }
}
