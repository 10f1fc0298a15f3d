//! Fake external systems for tests: an S3 server and a Cozystack backup driver. Not shipped.

mod bucket;
mod driver;
mod remove;

use clap::{Parser, Subcommand};
use holdfast_testkit::s3;

#[derive(Debug, Parser)]
#[command(
    name = "holdfast-testkit",
    about = "An S3 server and a backup driver, for tests"
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Serves a directory over S3, with one bucket per subdirectory.
    S3(s3::Args),
    /// Runs BackupJobs with the Etcd (reports sizes) and MongoDB (reports no sizes) strategies.
    Driver(driver::Args),
    /// Deletes all objects under a path without updating any Kubernetes object.
    Remove(remove::Args),
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    rustls::crypto::aws_lc_rs::default_provider()
        .install_default()
        .map_err(|_| anyhow::anyhow!("another TLS provider was installed first"))?;
    match Cli::parse().command {
        Command::S3(args) => s3::run(&args).await,
        Command::Driver(args) => driver::run(&args).await,
        Command::Remove(args) => remove::run(&args).await,
    }
}
