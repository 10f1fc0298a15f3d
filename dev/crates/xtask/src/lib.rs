//! The test runner and the deployment commands of `cargo xtask`.
//!
//! Every command waits for this crate to compile, so it depends neither on kube nor on Holdfast's crates. Commands
//! that do are in `holdfast-devtools`.
#![cfg(target_os = "linux")]

mod checks;
pub mod cli;
pub mod commit;
pub mod demo;
pub mod deploy;
pub mod dist;
mod pictures;
mod record_format;
pub mod test;

use std::process::ExitCode;

use holdfast_devcluster::{self as cluster, cargo, image, paths, progress, sh};

/// Name and summary of the commands that xtask passes on to devtools without parsing them.
pub const DEVTOOLS_COMMANDS: [(&str, &str); 5] = [
    (
        "bench",
        "Run benchmarks and check them against dev/bench-limits.json",
    ),
    (
        "compare-kopiur",
        "Compare the schemas with a directory of Kopiur's CRDs",
    ),
    ("docs", "Build the documentation site"),
    (
        "drill",
        "Rehearse disaster recovery, a migration, an upgrade, faults, or backups on file servers",
    ),
    (
        "generate",
        "Generate the CRDs, the chart's README and snapshots, and the reference pages",
    ),
];

/// Prints the error of a command, if any, and returns its exit code.
pub fn exit_code(outcome: anyhow::Result<()>) -> ExitCode {
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            progress::print_line(format!("error: {error:#}"));
            ExitCode::FAILURE
        }
    }
}
