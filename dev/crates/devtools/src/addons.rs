//! Runs the local cluster's add-ons: a hostPath volume provisioner, and either a DNS server for Services or, in a
//! rootless cluster, the runner of mover pods.
//!
//! Both run in one detached process in the cluster's network, and each restarts independently.

mod dns;
mod provisioner;
mod runner;

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Client, Config};

use crate::cluster::addons::{Addon, Args};

/// Serves until the process is killed.
pub fn run(args: &Args) -> Result<()> {
    // Another provider may be installed already; either will do.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let client = client(&args.kubeconfig).await?;
        let serve = || async {
            match &args.addon {
                Addon::Dns { address } => dns::serve(client.clone(), *address).await,
                Addon::Runner(runner) => runner::serve(client.clone(), runner).await,
            }
        };
        tokio::join!(
            restart_on_error("volumes", || provisioner::serve(client.clone(), &args.volumes)),
            restart_on_error("add-on", serve),
        );
        Ok(())
    })
}

async fn client(kubeconfig: &Path) -> Result<Client> {
    let config = Kubeconfig::read_from(kubeconfig)?;
    let config = Config::from_custom_kubeconfig(config, &KubeConfigOptions::default()).await?;
    Ok(Client::try_from(config)?)
}

async fn restart_on_error<F: Future<Output = Result<()>>>(name: &str, serve: impl Fn() -> F) {
    loop {
        if let Err(error) = serve().await {
            eprintln!("{name}: {error:#}; trying again");
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}
