//! `kubectl holdfast version`: prints the versions of the plugin and the operator.

use anyhow::{Context as _, Result};
use k8s_openapi::api::apps::v1::Deployment;
use kube::ResourceExt as _;

use crate::client::operator::DEPLOYMENT;
use crate::client::{connect, objects};
use crate::diagnosis::operator::OperatorArgs;
use crate::terminal::output::{cell, print};

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Print only the version of the plugin, which needs no cluster.
    #[arg(long)]
    client: bool,
    #[command(flatten)]
    operator: OperatorArgs,
}

/// As in kubectl, fails after the first line if the cluster does not show its version.
pub async fn run(connection: &connect::Args, args: &Args) -> Result<String> {
    print(&format!("Client Version: {}\n", env!("CARGO_PKG_VERSION")))?;
    if args.client {
        return Ok(String::new());
    }

    let connection = connection
        .connect()?
        .in_namespace(&args.operator.operator_namespace);
    let operator = objects::find::<Deployment>(&connection, DEPLOYMENT).await?;
    let operator = operator.with_context(|| {
        format!(
            "namespace {} has no operator: install Holdfast, or set --operator-namespace",
            connection.namespace
        )
    })?;
    Ok(format!(
        "Operator Version: {}\n",
        cell(operator.labels().get("app.kubernetes.io/version"))
    ))
}
