//! Runs the operator as a child process for the quota benchmark, and reads its memory use and metrics.

use crate::bench::measure;
use crate::sh;
use anyhow::{Context as _, Result, bail};
use holdfast_api::names;
use http::Request;
use k8s_openapi::api::core::v1::Secret;
use kube::config::KubeConfigOptions;
use kube::{Api, Client, Config};
use serde_json::json;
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

/// The operator process, killed on drop.
pub struct Operator {
    child: RefCell<Child>,
    pid: u32,
    plain: Client,
    https_port: u16,
}

impl Operator {
    /// Starts the operator with quota enforcement.
    pub fn start(args: &Launch) -> Result<Self> {
        let http = free_port()?;
        let https = free_port()?;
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
            plain: Client::try_from(Config::new(format!("http://127.0.0.1:{http}").parse()?))?,
            https_port: https,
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

    /// Runs `work` while the operator has real-time priority, so that no ordinary process preempts the operator.
    /// Fails if `chrt` is not installed or the benchmark lacks CAP_SYS_NICE.
    pub async fn without_preemption<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        self.set_scheduling("--rr", "1")?;
        let result = work.await;
        self.set_scheduling("--other", "0")?;
        result
    }

    fn set_scheduling(&self, policy: &str, priority: &str) -> Result<()> {
        let arguments = ["--all-tasks", policy, "--pid", priority, &self.pid.to_string()];
        sh::run(
            "set the operator's scheduling policy",
            &mut sh::cmd("chrt", arguments),
        )
        .map(drop)
    }

    /// Scrapes the metrics.
    pub async fn metrics(&self) -> Result<String> {
        Ok(self
            .plain
            .request_text(Request::get("/metrics").body(Vec::new())?)
            .await?)
    }

    /// A client of its HTTPS server.
    pub async fn admission(&self, cluster: &Client) -> Result<Client> {
        let secrets: Api<Secret> = Api::namespaced(cluster.clone(), names::OPERATOR_NAMESPACE);
        let secret = secrets.get("holdfast-tls").await?;
        let bundle = secret
            .data
            .unwrap_or_default()
            .remove("ca.crt")
            .context("the Secret has no ca.crt")?;
        let kubeconfig = serde_json::from_value(json!({
            "current-context": "webhook",
            "contexts": [{ "name": "webhook", "context": { "cluster": "webhook" } }],
            "clusters": [{ "name": "webhook", "cluster": {
                "server": format!("https://127.0.0.1:{}", self.https_port),
                "certificate-authority-data": bundle,
                "tls-server-name": "localhost",
            } }],
        }))?;
        let config = Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default()).await?;
        Ok(Client::try_from(config)?)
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
