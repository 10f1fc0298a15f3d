//! The development commands that need kube or Holdfast's crates. `cargo xtask` builds this program and passes
//! these commands on to it, so that xtask itself compiles quickly.

mod addons;
mod bench;
mod chart;
mod compare_kopiur;
mod demo;
mod docs;
mod drill;
#[cfg(test)]
mod examples;
mod generate;
mod s3_proxy;

use std::process::ExitCode;

use clap::Parser;
use holdfast_devcluster::{self as cluster, image, paths, progress, sh};
use xtask::deploy;

/// Development commands of Holdfast.
#[derive(Debug, Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask")]
enum Command {
    /// Run benchmarks and check them against dev/bench-limits.json.
    Bench(bench::Args),
    /// Compare the schemas with a directory of Kopiur's CRDs.
    CompareKopiur(compare_kopiur::Args),
    /// Build the documentation site.
    Docs,
    /// Rehearse disaster recovery, a migration, an upgrade, faults, or backups on file servers.
    #[command(subcommand)]
    Drill(drill::Drill),
    /// Generate the CRDs, the chart's README and snapshots, and the reference pages.
    Generate(generate::Args),
    /// Run the demo (started by xtask after its checks).
    #[command(hide = true)]
    Demo(xtask::demo::Args),
    /// Run the cluster's add-ons (started by `cluster up`).
    #[command(hide = true)]
    Addons(cluster::addons::Args),
}

fn main() -> ExitCode {
    xtask::exit_code(match Command::parse() {
        Command::Bench(args) => bench::run(&args),
        Command::CompareKopiur(args) => compare_kopiur::run(&args),
        Command::Demo(args) => demo::run(&args),
        Command::Docs => paths::workspace().and_then(|workspace| docs::run(&workspace)),
        Command::Drill(drill) => drill::run(&drill),
        Command::Generate(args) => generate::run(&args),
        Command::Addons(args) => addons::run(&args),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory as _;

    /// clap otherwise validates a subcommand's definition only when it is used.
    #[test]
    fn commands_are_valid_and_match_those_that_xtask_passes_on() {
        let command = Command::command();
        command.clone().debug_assert();
        let visible = command.get_subcommands().filter(|command| !command.is_hide_set());
        let summary = |command: &clap::Command| {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            format!("{}: {about}", command.get_name())
        };
        let listed = xtask::DEVTOOLS_COMMANDS.map(|(name, about)| format!("{name}: {about}"));
        assert_eq!(visible.map(summary).collect::<Vec<_>>(), listed);
    }
}
