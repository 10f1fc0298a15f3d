//! The `kubectl holdfast` plugin: inspects, previews, approves or rejects snapshot deletions, and reports
//! backup quota.
//!
//! The plugin uses only the user's kubeconfig credentials, and asks for confirmation before every write.
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod cluster;
mod connect;
mod failure;
mod forecast;
mod prompt;
mod quota;
mod read;
mod reject;
mod release;
mod select;
mod style;
mod target;
mod waves;
mod why;

use std::io::{ErrorKind, Write as _};
use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::{Parser, Subcommand};

use crate::style::Style;

/// Field manager for the plugin's writes.
const MANAGER: &str = "kubectl-holdfast";

/// Inspect, preview, approve or reject snapshot deletions, and report backup storage quota.
#[derive(Debug, Parser)]
#[command(name = "kubectl holdfast", bin_name = "kubectl holdfast", version, after_help = failure::CODES)]
struct Cli {
    #[command(flatten)]
    connection: connect::Args,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List mass deletions (waves) that are held for approval, with the commands to approve or reject them.
    Waves(waves::Args),
    /// Explain the state of a Snapshot's deletion, or what would happen if it were deleted.
    Why(why::Args),
    /// Preview the effect of a deletion or of retention without changing anything.
    Forecast(forecast::Args),
    /// Approve held deletions and permanently delete their backup data. Requires the RBAC verb acknowledge.
    Release(release::Args),
    /// Reject held deletions: remove the Snapshot objects but keep their backup data.
    Reject(reject::Args),
    /// Show backup storage usage, quota limits and ways to free space.
    Quota(quota::Args),
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    match run(&cli) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let style = Style::of(&std::io::stderr());
            eprintln!("{} {error:#}", style.bad("error:"));
            ExitCode::from(failure::code_of(&error))
        }
    }
}

fn run(cli: &Cli) -> Result<()> {
    // Fails only if a provider is already installed.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the async runtime")?;
    let style = Style::of(&std::io::stdout());
    let text = runtime.block_on(async {
        let connection = cli.connection.connect().await?;
        match &cli.command {
            Command::Waves(args) => waves::run(&connection, args, style).await,
            Command::Why(args) => why::run(&connection, args, style).await,
            Command::Forecast(args) => forecast::run(&connection, args, style).await,
            Command::Release(args) => release::run(&connection, args, style).await,
            Command::Reject(args) => reject::run(&connection, args, style).await,
            Command::Quota(args) => quota::run(&connection, args, style).await,
        }
    })?;
    print(&text)
}

/// Writes to standard output.
fn print(text: &str) -> Result<()> {
    match std::io::stdout().write_all(text.as_bytes()) {
        // A closed pipe, as with `head`, is not an error.
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        other => other.context("cannot write to stdout"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory as _;

    #[test]
    fn cli_definition_is_valid() {
        Cli::command().debug_assert();
    }

    #[test]
    fn global_flags_work_before_and_after_subcommand() {
        for line in [
            ["kubectl-holdfast", "-n", "a", "waves"],
            ["kubectl-holdfast", "waves", "-n", "a"],
        ] {
            let cli = Cli::try_parse_from(line).unwrap();
            assert_eq!(cli.connection.namespace.as_deref(), Some("a"));
        }
        assert!(Cli::try_parse_from(["kubectl-holdfast", "waves", "-n", "a", "-A"]).is_err());
    }
}
