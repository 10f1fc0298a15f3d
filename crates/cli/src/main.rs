//! The `kubectl holdfast` plugin: takes, lists and restores backups, diagnoses problems, undeletes backups or
//! approves their deletion, and reports backup quota.
//!
//! The plugin uses only the user's kubeconfig credentials, and asks before any write that can destroy data.
//!
//! Each layer imports only those before it: [`client`], [`workloads`], [`backups`], [`rollbacks`], [`protection`],
//! [`recovery`], [`diagnosis`], [`terminal`], [`commands`], [`console`].
#![cfg_attr(test, allow(clippy::unwrap_used))]

// First, because its macros apply to the modules after it.
#[cfg(test)]
#[macro_use]
#[path = "../tests/scenarios/mod.rs"]
mod testing;

mod backups;
mod client;
mod commands;
mod console;
mod diagnosis;
#[cfg(test)]
mod fixtures;
#[cfg(test)]
mod printed_commands;
mod protection;
mod recovery;
mod rollbacks;
mod terminal;
mod workloads;

use std::process::ExitCode;

use anyhow::{Context as _, Result};
use clap::{ArgMatches, CommandFactory as _, FromArgMatches as _, Parser, Subcommand};

use crate::backups::selection;
use crate::client::{connect, failure};
use crate::commands::{
    accept, approve, backup, browse, completion, deletions, doctor, forecast, init, logs, notify, protect,
    purge, quota, restore, rollback, snapshots, status, suspend, undelete, verify, version,
};
use crate::terminal::style::Style;
use crate::terminal::{help, output, spinner, transcript};

/// Back up and restore PVCs, review mass deletions and check backup quota. Start with `init` and `protect`.
#[derive(Debug, Parser)]
#[command(name = "kubectl holdfast", bin_name = "kubectl holdfast", version, after_help = failure::CODES)]
struct Cli {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    connection: connect::Args,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Create a repository for this namespace's backups, or connect to an existing one.
    Init(init::Args),
    /// Back up a PVC or a workload now and on a schedule.
    Protect(protect::Args),
    /// Show repositories, the last good backup of each PVC, and quota.
    Status(status::Args),
    /// Serve a web console on this computer.
    Ui(console::Args),
    /// Back up now and wait for the result.
    Backup(backup::Args),
    /// Check a policy's backups now, run its restore test, and wait for the results.
    Verify(verify::Args),
    /// List backups, oldest first.
    Snapshots(snapshots::Args),
    /// List the files in a backup.
    Ls(browse::LsArgs),
    /// Print a file from a backup.
    Cat(browse::CatArgs),
    /// Copy a file or directory from a backup to this computer.
    Download(browse::DownloadArgs),
    /// List every version of a file, in all backups and the recycle bin.
    Find(browse::FindArgs),
    /// List the files that differ between two backups.
    Diff(browse::DiffArgs),
    /// Restore a volume, single paths or every missing PVC, and wait for the result.
    Restore(restore::Args),
    /// Stop a workload, return its volumes to a backup, and start it again.
    Rollback(rollback::Args),
    /// Accept a PVC's loss, its lack of backups, or an inconsistent database. Deletes nothing.
    Accept(accept::Args),
    /// Print the log of an object's most recent Job.
    Logs(logs::Args),
    /// Suspend a policy, schedule or repository. Restores still run.
    Suspend(suspend::Args),
    /// Resume a suspended policy, schedule or repository.
    Resume(suspend::Args),
    /// List problems with the commands that address them, or check manifests offline.
    Doctor(doctor::Args),
    /// Send doctor's new errors to a webhook, and ping a heartbeat URL. The chart's CronJob runs this command.
    #[command(hide = true)]
    Notify(notify::Args),
    /// List held deletions, and the backups in the recycle bin.
    Deletions(deletions::Args),
    /// Get held or recently deleted backups back.
    Undelete(undelete::Args),
    /// Preview the effect of retention without changing anything.
    #[command(subcommand)]
    Forecast(forecast::Command),
    /// Approve what an object waits for, such as permanently deleting held backups.
    Approve(approve::Args),
    /// Permanently delete backups that are in the recycle bin or unmanaged.
    Purge(purge::Args),
    /// Show backup storage usage, quota limits and ways to free space.
    Quota(quota::Args),
    /// Print the script that adds this plugin to kubectl's shell completion.
    Completion(completion::Args),
    /// Print the versions of the plugin and the operator.
    Version(version::Args),
}

fn main() -> Result<ExitCode> {
    let matches = match help::with_groups(Cli::command()).try_get_matches() {
        Ok(matches) => matches,
        Err(error) => return help::print(&error),
    };

    if is_structured(&matches) {
        output::set_structured();
    }
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    explain_dates(&matches);

    client::set_warning_handler(transcript::warn);
    client::tls::install_provider();

    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the async runtime")?;
    Ok(runtime.block_on(run(&cli)).into())
}

/// Whether the command line asks for JSON or YAML.
fn is_structured(matches: &ArgMatches) -> bool {
    let format = matches.try_get_one::<output::Output>("output").ok().flatten();
    format.is_some_and(|format| format.is_structured())
        || matches
            .subcommand()
            .is_some_and(|(_, inner)| is_structured(inner))
}

/// Says which instant a date stands for, as the value of `--at` or as the other backup of `diff`.
fn explain_dates(matches: &ArgMatches) {
    let Some((_, command)) = matches.subcommand() else {
        return;
    };

    for id in ["at", "other"] {
        let values = command.try_get_raw(id).ok().flatten().into_iter().flatten();
        for explanation in values.filter_map(|value| selection::explain_date(value.to_str()?)) {
            transcript::tell!("{explanation}");
        }
    }
}

/// Runs a command, prints its output or error, and returns the exit code.
async fn run(cli: &Cli) -> u8 {
    let result = spinner::during(terminal::interrupt::during(Box::pin(dispatch(cli)))).await;

    match result.and_then(|text| output::print(&text)) {
        Ok(()) => 0,
        Err(error) => {
            let style = Style::of(&std::io::stderr());
            output::note!("{} {error:#}", style.bad("error:"));
            failure::code_of(&error)
        }
    }
}

async fn dispatch(cli: &Cli) -> Result<String> {
    let style = Style::of(&std::io::stdout());
    let connect = || cli.connection.connect();

    match &cli.command {
        Command::Init(args) if init::offline::applies(&cli.connection, args) => {
            init::offline::preview(&cli.connection, args)
        }
        Command::Init(args) => init::run(&connect()?, args).await,
        Command::Protect(args) => protect::run(&connect()?, args).await,
        Command::Status(args) => status::run(&connect()?, args, style).await,
        Command::Ui(args) => Box::pin(console::run(&cli.connection, args)).await,
        Command::Backup(args) => backup::run(&connect()?, args).await,
        Command::Verify(args) => verify::run(&connect()?, args).await,
        Command::Snapshots(args) => snapshots::run(&connect()?, args).await,
        Command::Ls(args) => browse::ls(&connect()?, args).await,
        Command::Cat(args) => browse::cat(&connect()?, args).await,
        Command::Download(args) => browse::download(&connect()?, args).await,
        Command::Find(args) => browse::find(&connect()?, args).await,
        Command::Diff(args) => browse::diff(&connect()?, args).await,
        Command::Restore(args) => restore::run(&connect()?, args).await,
        Command::Rollback(args) => rollback::run(&connect()?, args).await,
        Command::Accept(args) => accept::run(&connect()?, args).await,
        Command::Logs(args) => logs::run(&connect()?, args).await,
        Command::Suspend(args) => suspend::run(&connect()?, args, suspend::Action::Suspend).await,
        Command::Deletions(args) => deletions::run(&connect()?, args, style).await,
        Command::Forecast(command) => forecast::run(&connect()?, command).await,
        Command::Approve(args) => approve::run(&connect()?, args, style).await,
        Command::Undelete(args) => {
            let namespace_choice = match cli.connection.namespace {
                Some(_) => undelete::NamespaceChoice::Explicit,
                None => undelete::NamespaceChoice::Default,
            };
            undelete::run(&connect()?, args, namespace_choice).await
        }
        Command::Purge(args) => purge::run(&connect()?, args).await,
        Command::Quota(args) => quota::run(&connect()?, args, style).await,
        Command::Resume(args) => suspend::run(&connect()?, args, suspend::Action::Resume).await,
        Command::Doctor(args) => doctor::run(&cli.connection, args, style).await,
        Command::Version(args) => version::run(&cli.connection, args).await,
        Command::Notify(args) => notify::run(&connect()?, args).await,
        Command::Completion(args) => Ok(completion::run(Cli::command(), args).await),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cli_definition_is_valid() {
        Cli::command().debug_assert();
    }

    #[test]
    fn json_and_yaml_are_recognized_so_that_they_are_not_wrapped() {
        for (line, expected) in [
            ("protect data --dry-run -o yaml", true),
            ("forecast retention wiki -o json", true),
            ("status -o wide", false),
            ("logs wiki", false),
        ] {
            let matches = Cli::command().try_get_matches_from(format!("kubectl-holdfast {line}").split(' '));
            assert_eq!(is_structured(&matches.unwrap()), expected, "{line}");
        }
    }

    #[test]
    fn global_flags_work_before_and_after_subcommand() {
        for line in [
            ["kubectl-holdfast", "-n", "a", "deletions"],
            ["kubectl-holdfast", "deletions", "-n", "a"],
        ] {
            let cli = Cli::try_parse_from(line).unwrap();
            assert_eq!(cli.connection.namespace.as_deref(), Some("a"));
        }
    }

    #[test]
    fn restore_takes_either_a_source_or_all() {
        for (line, is_valid) in [
            ("--all --at 2d", true),
            ("wiki", true),
            ("wiki --all", false),
            ("--yes", false),
        ] {
            let parsed = Cli::try_parse_from(format!("kubectl-holdfast restore {line}").split(' '));
            assert_eq!(parsed.is_ok(), is_valid, "{line}: {parsed:?}");
        }
    }

    #[test]
    fn restore_names_the_flag_for_a_path_after_its_source() {
        let error = Cli::try_parse_from(["kubectl-holdfast", "restore", "wiki", "home.md"]).unwrap_err();
        assert!(error.to_string().contains("--path home.md"), "{error}");
    }

    #[test]
    fn only_all_can_cover_every_namespace() {
        for command in ["protect", "restore"] {
            for (line, is_valid) in [
                ("--all -A", true),
                ("wiki -A", false),
                ("wiki --system-namespaces", false),
            ] {
                let parsed = Cli::try_parse_from(format!("kubectl-holdfast {command} {line}").split(' '));
                assert_eq!(parsed.is_ok(), is_valid, "{command} {line}");
            }
        }
    }

    #[test]
    fn all_namespaces_is_accepted_with_a_namespace() {
        for command in ["deletions", "quota", "status", "snapshots", "doctor"] {
            let parsed = Cli::try_parse_from(["kubectl-holdfast", command, "-n", "a", "-A"]);
            assert!(parsed.is_ok(), "{command}");
        }
    }
}
