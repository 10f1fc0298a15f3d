//! `kubectl holdfast forecast`: previews the effect of deleting an object or applying retention, without
//! changing the cluster.
//!
//! The operator's own code makes the decisions. The preview assumes background cascading deletion and no
//! concurrent changes. Unreadable objects are reported as unknown.

mod outcome;
mod render;
mod retention;
mod simulate;
mod summary;

use anyhow::Result;
use jiff::Timestamp;

pub use outcome::{DecisionSummary, Outcome, to_approve};
pub use summary::{Forecast, after, forecast};

use crate::connect::Connection;
use crate::output::Output;
use crate::read;
use crate::style::Style;
use crate::target::Target;

/// Arguments of `forecast`.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Preview which backups would be deleted, binned, kept or held for approval if an object were deleted now.
    Delete(Delete),
    /// Preview which Snapshots a policy's retention would prune, with its current or different settings.
    Retention(retention::Args),
}

#[derive(Debug, clap::Args)]
struct Delete {
    /// A snapshot, snapshotschedule, snapshotpolicy, repository, clusterrepository or namespace.
    #[arg(value_name = "KIND/NAME")]
    object: String,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
    /// Namespace of the operator.
    #[arg(long, value_name = "NAMESPACE", default_value = holdfast_api::names::OPERATOR_NAMESPACE)]
    operator_namespace: String,
}

/// Runs `forecast`.
pub async fn run(connection: &Connection, args: &Args, style: Style) -> Result<String> {
    let args = match &args.command {
        Command::Delete(args) => args,
        Command::Retention(args) => return retention::run(connection, args, style).await,
    };
    let target = Target::parse(&args.object, &connection.namespace)?;
    let namespace = target.namespace().unwrap_or(&connection.namespace);
    let cluster = read::cluster(connection, namespace, &args.operator_namespace).await?;
    let found = forecast(cluster, &target, Timestamp::now())?;
    match args.output {
        Output::Table | Output::Wide => Ok(crate::output::wrap(&render::table(&found, style))),
        Output::Json | Output::Yaml => args.output.serialize(&found),
    }
}

#[cfg(test)]
pub mod tests;
