//! Holdfast's development commands: `cargo xtask <command>`. Progress goes to standard error, results to
//! standard output.

mod bench;
mod checks;
mod demo;
mod deploy;
mod dist;
mod docs;
mod drill;
mod generate;
mod mutants;
mod test;

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use holdfast_devcluster::{self as cluster, image, paths, progress, sh};

/// Development commands of Holdfast.
#[derive(Debug, Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask")]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run benchmarks and check them against dev/bench-limits.json.
    Bench(bench::Args),
    /// Manage local single-node Kubernetes clusters.
    Cluster(cluster::Args),
    /// Build Holdfast, load or push its images and install the chart.
    Deploy(deploy::Args),
    /// Test `deploy` on a new cluster that pulls from a local registry.
    DeploySelftest,
    /// Build the release files: images, chart, plugin and checksums.
    Dist(dist::Args),
    /// Build the documentation site.
    Docs,
    /// Demonstrate mass-deletion protection and backup quota on a real cluster.
    Demo(demo::Args),
    /// Rehearse disaster recovery, a migration or faults on clusters of its own.
    #[command(subcommand)]
    Drill(drill::Drill),
    /// Generate the CRDs, the chart's README and the reference pages.
    Generate(generate::Args),
    /// Run mutation testing on the deletion rules (about an hour).
    Mutants(mutants::Args),
    /// Run lints and tests.
    Test(test::Args),
}

fn main() -> ExitCode {
    let outcome = match Cli::parse().command {
        Command::Bench(args) => bench::run(&args),
        Command::Cluster(args) => cluster::run(args),
        Command::Deploy(args) => deploy::run(&args),
        Command::DeploySelftest => paths::workspace().and_then(|workspace| deploy::selftest::run(&workspace)),
        Command::Dist(args) => dist::run(&args),
        Command::Docs => paths::workspace().and_then(|workspace| docs::run(&workspace)),
        Command::Demo(args) => demo::run(&args),
        Command::Drill(drill) => drill::run(&drill),
        Command::Generate(args) => generate::run(&args),
        Command::Mutants(args) => mutants::run(&args),
        // Print no error after the summary line.
        Command::Test(args) => match test::run(&args) {
            Ok(code) => return code,
            Err(error) => Err(error),
        },
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            progress::print_line(format!("error: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory as _;

    /// clap otherwise validates a subcommand's definition only when it is used.
    #[test]
    fn every_command_can_be_parsed_and_has_help() {
        let mut command = Cli::command();
        command.build();
        command.clone().debug_assert();
        for name in [
            "bench", "cluster", "demo", "deploy", "drill", "generate", "mutants", "test",
        ] {
            let asked = Cli::try_parse_from(["xtask", name, "--help"]).expect_err("help");
            assert_eq!(asked.kind(), clap::error::ErrorKind::DisplayHelp, "{name}");
        }
    }
}
