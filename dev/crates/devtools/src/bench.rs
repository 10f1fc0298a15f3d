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
mod isolation;
pub mod measure;
mod report;
mod requests;

use std::time::Duration;

use anyhow::{Context as _, Result};
use clap::ValueEnum;
use serde::Deserialize;

use self::harness::Harness;
use crate::paths;

const LIMITS: &str = include_str!("../../../bench-limits.json");

/// How long a benchmark waits for one step before it fails.
const TIMEOUT: Duration = Duration::from_secs(600);

/// Arguments of `cargo xtask bench`.
#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    /// The benchmark to run; default: all. All need root.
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

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Name {
    /// Start time, memory and deletion time with up to 100,000 Snapshots, and the recovery of 1,000 PVCs.
    Fleet,
    /// API writes of an approved mass deletion, and its speed compared with one Job per Snapshot.
    Drain,
    /// How long a new schedule waits beside another namespace's most costly objects.
    Isolation,
    /// Memory and API writes of quota accounting with 100,000 Backups. Needs 16 GiB of memory.
    Account,
    /// Memory and log output that unauthenticated requests cause on each of the operator's ports.
    Requests,
    /// Every operation on volumes of several shapes, compared with the restic and kopia CLIs, and the time of the
    /// plugin's commands. Needs 24 GiB each of disk and memory.
    DataPath,
}

/// The file `dev/bench-limits.json`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Limits {
    fleet: fleet::Limits,
    isolation: isolation::Limits,
    drain: drain::Limits,
    account: account::Limits,
    requests: requests::Limits,
    data_path: data_path::Limits,
}

/// Runs `cargo xtask bench`. Fails if a benchmark fails or misses a goal.
pub fn run(args: &Args) -> Result<()> {
    let harness = Harness::new(paths::workspace()?, &args.harness);
    let limits: Limits = serde_json::from_str(LIMITS).context("cannot parse dev/bench-limits.json")?;
    for name in args
        .name
        .as_ref()
        .map_or(Name::value_variants(), std::slice::from_ref)
    {
        harness.defer_error(match name {
            Name::Account => account::run(&harness, &limits.account, &args.account),
            Name::Requests => requests::run(&harness, &limits.requests),
            Name::Fleet => fleet::run(&harness, &limits.fleet, &args.fleet),
            Name::Isolation => isolation::run(&harness, &limits.isolation),
            Name::Drain => drain::run(&harness, &limits.drain, &args.drain),
            Name::DataPath => data_path::run(&harness, &limits.data_path, &args.data_path),
        });
    }
    harness.verdict()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_file_is_valid() {
        serde_json::from_str::<Limits>(LIMITS).expect("limits");
    }
}
