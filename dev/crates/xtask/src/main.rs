//! Holdfast's development commands: `cargo xtask <command>`. Progress goes to standard error, results to
//! standard output.

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::process::ExitCode;

use anyhow::{Context as _, Result};
use clap::Parser;
use holdfast_devcluster::{self as cluster, cargo, paths};
use xtask::{DEVTOOLS_COMMANDS, deploy, dist, exit_code, test};

/// Development commands of Holdfast.
#[derive(Debug, Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask", next_display_order = None)]
#[command(subcommands = DEVTOOLS_COMMANDS.map(|(name, about)| clap::Command::new(name).about(about)))]
enum Command {
    /// Manage local Kubernetes clusters.
    Cluster(cluster::Args),
    /// Build Holdfast, load or push its images and install the chart.
    Deploy(deploy::Args),
    /// Build the release files: images, chart, plugin and checksums.
    Dist(dist::Args),
    /// Run lints and tests.
    Test(test::Args),
}

fn main() -> ExitCode {
    let args: Vec<OsString> = std::env::args_os().skip(1).collect();
    if is_for_devtools(&args) {
        return exit_code(exec_devtools(&args));
    }
    exit_code(match Command::parse() {
        Command::Cluster(args) => cluster::run(args),
        Command::Deploy(args) => deploy::run(&args),
        Command::Dist(args) => dist::run(&args),
        // Print no error after the summary line.
        Command::Test(args) => match test::run(&args) {
            Ok(code) => return code,
            Err(error) => Err(error),
        },
    })
}

/// Whether `args` run a command of devtools or ask for its help.
fn is_for_devtools(args: &[OsString]) -> bool {
    let command = args.iter().find(|arg| *arg != "help");
    command.is_some_and(|command| DEVTOOLS_COMMANDS.iter().any(|(name, _)| command == name))
}

/// Replaces this process with Cargo, which shows the progress of the build and then runs devtools.
fn exec_devtools(args: &[OsString]) -> Result<()> {
    let error = cargo::command()
        .args(["run", "--bin", cargo::DEVTOOLS, "--manifest-path"])
        .arg(paths::workspace()?.join("Cargo.toml"))
        .arg("--")
        .args(args)
        .exec();
    Err(error).context("cannot start cargo")
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory as _;

    /// clap otherwise validates a subcommand's definition only when it is used.
    #[test]
    fn commands_are_valid() {
        Command::command().debug_assert();
    }

    #[test]
    fn only_the_command_name_selects_devtools() {
        let passed_on = |line: &str| is_for_devtools(&Vec::from_iter(line.split(' ').map(OsString::from)));
        assert!(passed_on("demo --help") && passed_on("help drill soak"));
        assert!(!passed_on("test --only drills demo") && !passed_on("help") && !passed_on("--help"));
    }
}
