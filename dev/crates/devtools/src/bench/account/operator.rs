//! Runs the operator as a child process for a benchmark, and reads its memory use.

use crate::bench::measure;
use anyhow::{Context as _, Result, bail};
use std::cell::RefCell;
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;
use tokio::process::{Child, Command};

/// The files that the operator needs.
pub struct Launch {
    pub program: PathBuf,
    pub kubeconfig: PathBuf,
    pub log: PathBuf,
}

impl Launch {
    /// Empties the log.
    pub fn new(program: PathBuf, kubeconfig: PathBuf, log: PathBuf) -> Result<Self> {
        std::fs::write(&log, "")?;
        Ok(Self {
            program,
            kubeconfig,
            log,
        })
    }
}

/// The operator's loopback ports.
#[derive(Clone, Copy)]
pub struct Ports {
    pub http: u16,
    pub https: u16,
    pub webhook: u16,
}

/// The operator process, killed on drop.
pub struct Operator {
    child: RefCell<Child>,
    pub pid: u32,
    pub ports: Ports,
}

impl Operator {
    /// Starts the operator with quota enforcement.
    pub fn start(args: &Launch) -> Result<Self> {
        let http = free_port()?;
        let https = free_port()?;
        let webhook = free_port()?;
        let program = &args.program;
        let log = std::fs::File::options()
            .create(true)
            .append(true)
            .open(&args.log)?;
        let child = Command::new(program)
            .env("KUBECONFIG", &args.kubeconfig)
            .env("RUST_LOG", "info")
            .env("KOPIUR_HTTP_ADDR", format!("127.0.0.1:{http}"))
            .env("HOLDFAST_HTTPS_ADDR", format!("127.0.0.1:{https}"))
            .env("HOLDFAST_WEBHOOK_ADDR", format!("127.0.0.1:{webhook}"))
            // A long lease avoids losing leadership under load.
            .env("KOPIUR_LEASE_DURATION_SECONDS", "60")
            .env("KOPIUR_RENEW_DEADLINE_SECONDS", "45")
            .env("HOLDFAST_QUOTA_ACCOUNTING", "true")
            .env("HOLDFAST_QUOTA_ENFORCEMENT", "true")
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .kill_on_drop(true)
            .spawn()
            .with_context(|| format!("{} cannot be started", program.display()))?;
        Ok(Self {
            pid: child.id().context("the operator exited immediately")?,
            child: RefCell::new(child),
            ports: Ports { http, https, webhook },
        })
    }

    /// Fails if the process has exited.
    pub fn is_alive(&self) -> Result<()> {
        match self.child.borrow_mut().try_wait()? {
            None => Ok(()),
            Some(status) => bail!("the operator ended ({status}); its log says why"),
        }
    }

    /// Peak resident memory in MiB.
    pub fn peak_mebibytes(&self) -> Result<f64> {
        self.is_alive()?;
        measure::peak_mebibytes(self.pid)
    }

    /// Sends SIGTERM and waits for a clean exit.
    pub async fn stop(self) -> Result<()> {
        self.is_alive()?;
        let ended = Command::new("kill").arg(self.pid.to_string()).status().await?;
        if !ended.success() {
            bail!("cannot send SIGTERM to the operator");
        }
        let mut child = self.child.into_inner();
        let status = tokio::time::timeout(Duration::from_secs(60), child.wait())
            .await
            .context("the operator did not exit within a minute")??;
        if !status.success() {
            bail!("the operator ended badly: {status}");
        }
        Ok(())
    }
}

fn free_port() -> Result<u16> {
    Ok(TcpListener::bind(("127.0.0.1", 0))?.local_addr()?.port())
}
