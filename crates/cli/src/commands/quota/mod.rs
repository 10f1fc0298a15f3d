//! `kubectl holdfast quota`: shows backup storage usage and limits, and lets administrators free quota.
//!
//! Usage is computed from Artifact objects. Users who cannot list them see the totals published in their
//! namespace's ResourceQuotas. Unreadable data is reported as unknown, never as zero.

mod advice;
mod capabilities;
mod permissions;
mod read;
mod render;
mod report;
mod write_off;

use std::collections::BTreeSet;

use anyhow::Result;
use clap::Subcommand;
use k8s_openapi::api::core::v1::ResourceQuota;

use self::report::Report;
use crate::backups::{catalog, selection};
use crate::client::clock;
use crate::client::connect::Connection;
use crate::client::objects;
use crate::terminal::output::{Format, Output};
use crate::terminal::style::Style;

const OUTPUT_HELP: &str =
    "Output format. `wide` adds the breakdown of the usage and the largest quota records";

/// Arguments of `quota`.
#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true, mut_arg("output", |arg| arg.help(OUTPUT_HELP)))]
pub struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    /// Show usage in all namespaces.
    #[arg(short = 'A', long)]
    all_namespaces: bool,
    /// Show only namespaces with a ResourceQuota that matches this label selector.
    #[arg(short = 'l', long)]
    selector: Option<String>,
    #[command(flatten)]
    format: Format,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Show how each installed backup strategy deletes and prunes its data.
    Capabilities(capabilities::Args),
    /// Stop counting the data of deleted Backups or Snapshots against quota. Deletes no data. Requires the
    /// write-off RBAC verb.
    WriteOff(write_off::Args),
}

/// Runs `quota` or one of its subcommands.
pub async fn run(connection: &Connection, args: &Args, style: Style) -> Result<String> {
    match &args.command {
        Some(Command::Capabilities(args)) => capabilities::run(connection, args, style).await,
        Some(Command::WriteOff(args)) => write_off::run(connection, args, style).await,
        None => show_usage(connection, args, style).await,
    }
}

/// Reads the usage of the connection's `namespace`, or of all for `None`. `is_wide` adds what only `-o wide` shows.
pub async fn usage(connection: &Connection, namespace: Option<&str>, is_wide: bool) -> Result<Report> {
    let mut cluster = read::read(connection, namespace).await?;
    // The chart can install the quota alone, and an accountant may not list Snapshots.
    if namespace.is_some()
        && let Ok(snapshots) = objects::list(connection, namespace, None).await
    {
        cluster.snapshots = snapshots;
        let visible = catalog::repositories_of(connection, namespace).await;
        cluster.repositories = visible.map(|visible| visible.repositories).unwrap_or_default();
        if is_wide {
            cluster.backups = selection::names(connection).await.unwrap_or_default();
        }
    }
    // The ResourceQuotas have everything but the Artifacts that `-o wide` lists.
    if namespace.is_some() && cluster.ledger.is_none() && !is_wide {
        cluster.notes.clear();
    }
    Ok(report::report(&cluster, namespace))
}

async fn show_usage(connection: &Connection, args: &Args, style: Style) -> Result<String> {
    let format = args.format;
    let namespace = (!args.all_namespaces).then_some(connection.namespace.as_str());
    let mut report = usage(connection, namespace, format.is_wide()).await?;

    if let Some(selector) = &args.selector {
        let quotas = objects::list::<ResourceQuota>(connection, namespace, Some(selector)).await?;
        let selected: BTreeSet<String> = quotas.into_iter().filter_map(|q| q.metadata.namespace).collect();
        report.namespaces.retain(|row| selected.contains(&row.namespace));
    }

    match format.output {
        Output::Table | Output::Wide if format.no_headers => Ok(render::overview(&report.namespaces, format)),
        Output::Table | Output::Wide => Ok(render::text(
            &report,
            namespace,
            format.output,
            clock::now(),
            style,
        )),
        Output::Json | Output::Yaml | Output::Name => format.output.serialize(&report),
    }
}

#[cfg(test)]
mod tests;
