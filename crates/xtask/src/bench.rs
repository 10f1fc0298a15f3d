//! `cargo xtask bench`: benchmarks release builds and fails if a result exceeds its limit in
//! `dev/bench-limits.json`. Run it on an idle machine.

mod account;
mod data_path;
mod wave;

use anyhow::{Context, Result};
use clap::ValueEnum;
use serde::Deserialize;

use crate::paths;

/// Arguments of `cargo xtask bench`.
#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    /// The benchmark to run; default: wave.
    #[arg(value_enum)]
    name: Option<Name>,
    /// For `account`: number of Backups, a multiple of 100 (100 per namespace).
    #[arg(long, value_parser = account::backups)]
    backups: Option<usize>,
    #[command(flatten)]
    data_path: data_path::Args,
}

impl Args {
    /// Selects the benchmarks that need no cluster.
    pub fn everything() -> Self {
        Self {
            name: None,
            backups: None,
            data_path: data_path::Args::default(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Name {
    /// A wave of 700 deletions among 10,000 and among 100,000 Snapshots.
    Wave,
    /// Quota accounting with 100,000 Backups: startup time, memory, API writes and webhook latency. Needs
    /// root; takes 15 minutes or more.
    Account,
    /// Backup and restore of 100,000 small files and a 5 GiB file within 512 MiB, compared with the engine's
    /// CLI. Needs root and 30 GiB of disk; takes 10 minutes or more.
    DataPath,
}

/// The file `dev/bench-limits.json`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Limits {
    wave: wave::Limits,
    account: account::Limits,
    data_path: data_path::Limits,
}

/// Runs `cargo xtask bench`.
pub fn run(args: &Args) -> Result<()> {
    let workspace = paths::workspace()?;
    let file = workspace.join("dev/bench-limits.json");
    let text = std::fs::read(&file).with_context(|| format!("{} cannot be read", file.display()))?;
    let limits: Limits =
        serde_json::from_slice(&text).with_context(|| format!("cannot parse {}", file.display()))?;
    match args.name {
        None | Some(Name::Wave) => wave::run(&workspace, &limits.wave),
        Some(Name::Account) => {
            let backups = args.backups.unwrap_or(account::MANY);
            account::run(&workspace, &limits.account, backups)
        }
        Some(Name::DataPath) => data_path::run(&workspace, &limits.data_path, &args.data_path),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    #[test]
    fn limits_file_is_valid() {
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../dev/bench-limits.json");
        let limits: Limits = serde_json::from_slice(&std::fs::read(file).expect("the file")).expect("limits");
        assert!(limits.wave.decision_median_millis <= 10.0);
        assert!(limits.account.admission_p99_millis <= 1.0);
        assert_eq!(limits.account.conflicts, 0);
        assert!(limits.data_path.mover_mebibytes <= 512);
    }
}
