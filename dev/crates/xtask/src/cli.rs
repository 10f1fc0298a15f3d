//! Parses the command line, and runs the command or passes it on to devtools.

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::process::ExitCode;

use anyhow::{Context as _, Result};
use clap::Parser;

use crate::{
    DEVTOOLS_COMMANDS, cargo, cluster, demo, deploy, dist, exit_code, paths, pictures, record_format, sh,
    test,
};

/// Development commands of Holdfast.
#[derive(Debug, Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask", next_display_order = None)]
#[command(subcommands = DEVTOOLS_COMMANDS.map(|(name, about)| clap::Command::new(name).about(about)))]
enum Command {
    /// Manage local Kubernetes clusters.
    Cluster(cluster::Args),
    /// Back up an application on a real cluster, and recover from several accidents.
    Demo(demo::Args),
    /// Build Holdfast, load or push its images and install the chart.
    Deploy(deploy::Args),
    /// Build the release files: images, chart, plugin and checksums.
    Dist(dist::Args),
    /// Retake the screenshots and the recording of the demo in docs/.
    Pictures(pictures::Args),
    /// Record what a commit stores, for the tests of later versions.
    RecordFormat(record_format::Args),
    /// Run lints and tests.
    Test(test::Args),
}

/// Runs `cargo xtask`.
pub fn run() -> ExitCode {
    let args: Vec<OsString> = std::env::args_os().skip(1).collect();
    if is_for_devtools(&args) {
        return exit_code(exec_devtools(&args));
    }
    exit_code(match Command::parse() {
        Command::Cluster(args) => cluster::run(args),
        Command::Demo(demo) => demo::exec(&demo, &args),
        Command::Deploy(args) => deploy::run(&args),
        Command::Dist(args) => dist::run(&args),
        Command::Pictures(args) => pictures::run(&args),
        Command::RecordFormat(args) => record_format::run(&args),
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
        .envs(sh::user_directories())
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
        let passed_on =
            |line: &str| is_for_devtools(&line.split(' ').map(OsString::from).collect::<Vec<_>>());
        assert!(passed_on("bench --help") && passed_on("help drill soak"));
        assert!(!passed_on("test --only drills demo") && !passed_on("help") && !passed_on("--help"));
    }
}
