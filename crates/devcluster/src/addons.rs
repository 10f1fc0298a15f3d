//! Runs the local cluster's add-ons: a hostPath volume provisioner and a DNS server for Services.
//!
//! Both run in one detached process in the cluster's network namespace, and each restarts independently.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Client, Config};

use super::{Running, dns, provisioner};

/// Arguments of the add-on process.
#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    /// The administrator's kubeconfig.
    #[arg(long)]
    kubeconfig: PathBuf,
    /// Directory that holds the volumes.
    #[arg(long)]
    volumes: PathBuf,
    /// Listen address of the DNS server.
    #[arg(long)]
    dns: SocketAddr,
}

/// Creates the StorageClasses and starts the process.
pub fn start(running: &mut Running) -> Result<()> {
    running.apply("create the StorageClasses", &provisioner::classes())?;
    let data = running.paths.data.clone();
    let volumes = data.join("volumes");
    fs::create_dir_all(&volumes)?;
    // Use nothing under `target/`: it may be rebuilt or removed while the cluster runs.
    let program = data.join("xtask");
    fs::copy("/proc/self/exe", &program).context("cannot copy the xtask binary")?;
    let args = vec![
        "cluster".to_owned(),
        "addons".to_owned(),
        format!("--kubeconfig={}", data.join("pki/admin.kubeconfig").display()),
        format!("--volumes={}", volumes.display()),
        format!("--dns={}:53", running.state.address),
    ];
    running.start_in_net("addons", &program, args)
}

/// Serves until the process is killed.
pub fn run(args: &Args) -> Result<()> {
    // Another provider may be installed already; either will do.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let client = client(&args.kubeconfig).await?;
        tokio::join!(
            restart_on_error("volumes", || provisioner::serve(client.clone(), &args.volumes)),
            restart_on_error("names", || dns::serve(client.clone(), args.dns)),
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
