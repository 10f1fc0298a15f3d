//! Runs Holdfast on a cluster that has no node: the operator as a local process, and its Jobs through the runner in
//! `devtools addons`.
//!
//! The cluster shares the host's network, so every server listens on loopback, and all but the operator's probes
//! require a credential from the cluster's private directory.

use std::fs;
use std::io::Write as _;
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::certs::Pki;
use crate::paths::ClusterPaths;
use crate::sh::run;
use crate::{Running, processes, tools, up};

/// What does not work without a node.
pub const LEFT_OUT: &str =
    "containers, and therefore hooks, restore tests, file browsing, `kubectl exec` and `kubectl logs`";
/// The image name by which the runner recognizes a mover. No such image exists.
pub const MOVER_IMAGE: &str = "localhost/holdfast-mover:rootless";
/// The image name in the operator's Deployment. No such image exists.
pub const OPERATOR_IMAGE: &str = "localhost/holdfast-operator:rootless";
/// The file name of the mover in [`ClusterPaths::programs`].
pub const MOVER: &str = "holdfast-mover";
/// The file name of kopia in [`ClusterPaths::programs`].
pub const KOPIA: &str = "kopia";
/// The name of the operator's program, component, Deployment and ServiceAccount.
pub(crate) const OPERATOR: &str = "holdfast-operator";
const WEBHOOKS: &str = "validatingwebhookconfiguration/holdfast-quota";

/// The TCP ports of a cluster's servers.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Ports {
    pub etcd: u16,
    pub etcd_peer: u16,
    pub api_server: u16,
    pub operator_http: u16,
    pub operator_https: u16,
    pub operator_webhook: u16,
}

impl Ports {
    /// The ports in a network namespace of the cluster's own.
    pub const STANDARD: Self = Self {
        etcd: 2379,
        etcd_peer: 2380,
        api_server: 6443,
        operator_http: 8081,
        operator_https: 8443,
        operator_webhook: 9443,
    };

    /// Finds unused loopback ports, starting at an offset derived from the cluster's ID.
    ///
    /// The ports are below the ephemeral range, where any outgoing connection could take one before its server binds it.
    pub fn find(paths: &ClusterPaths) -> Result<Self> {
        const FIRST: u16 = 22_000;
        const BLOCKS: u16 = 1_000;
        let start = u16::from_str_radix(&paths.id[..3], 16)?;
        let is_free = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
        let first = (start..start + BLOCKS)
            .map(|block| FIRST + block % BLOCKS * 6)
            .find(|first| (*first..first + 6).all(is_free))
            .context("no loopback ports are free")?;
        Ok(Self {
            etcd: first,
            etcd_peer: first + 1,
            api_server: first + 2,
            operator_http: first + 3,
            operator_https: first + 4,
            operator_webhook: first + 5,
        })
    }
}

/// Deletes the quota webhooks, because Helm cannot merge the chart's Service with the URL that [`start`] has set.
pub fn prepare_upgrade(running: &Running) -> Result<()> {
    let mut delete = running.kubectl(["delete", WEBHOOKS, "--ignore-not-found"]);
    run("delete the quota webhooks", &mut delete).map(drop)
}

/// Gives the runner the `mover` binary, and starts or replaces the `operator` of the chart in `namespace`. Waits until
/// the operator is ready.
pub fn start(running: &mut Running, namespace: &str, operator: &Path, mover: &Path) -> Result<()> {
    let _lock = up::lock(&running.paths)?;
    let step = running.step("operator");
    let all = std::mem::take(&mut running.state.processes);
    let (previous, others): (Vec<_>, _) = all.into_iter().partition(|process| process.name == OPERATOR);
    running.state.processes = others;
    let left = processes::end(&previous, Duration::from_secs(30));
    ensure!(left.is_empty(), "cannot kill {left:?}");

    install(&running.paths, mover, MOVER)?;
    if let Ok(kopia) = tools::try_kopia()? {
        install(&running.paths, &kopia, KOPIA)?;
    }
    route_webhooks(running)?;
    let mut args = vec!["-i".to_owned()];
    args.extend(environment(running, namespace)?);
    args.push(install(&running.paths, operator, OPERATOR)?.display().to_string());
    running.start_in_net(OPERATOR, Path::new("env"), args)?;

    let needed: Vec<_> = running.state.processes.iter().collect();
    let port = running.state.ports().operator_http;
    processes::wait_until(
        &running.paths,
        "the operator",
        Duration::from_secs(180),
        &needed,
        || readiness(port).is_ok_and(|response| response.starts_with("HTTP/1.1 200")),
    )?;
    step.done("runs as a local process");
    Ok(())
}

/// Copies a program to the cluster's directory, which outlasts `target/`. An earlier copy may still be running.
fn install(paths: &ClusterPaths, program: &Path, name: &str) -> Result<PathBuf> {
    let destination = paths.programs().join(name);
    let temporary = destination.with_extension("new");
    fs::create_dir_all(paths.programs())
        .and_then(|()| fs::copy(program, &temporary))
        .and_then(|_| fs::rename(&temporary, &destination))
        .with_context(|| format!("cannot copy {} to {}", program.display(), destination.display()))?;
    Ok(destination)
}

/// The environment of the operator's Deployment, with local addresses and its ServiceAccount's token, as `NAME=value`.
fn environment(running: &Running, namespace: &str) -> Result<Vec<String>> {
    #[derive(Deserialize)]
    struct Variable {
        name: String,
        value: Option<String>,
    }
    let kubectl = |action, args: &[&str]| run(action, running.kubectl(args).args(["--namespace", namespace]));
    let output = "--output=jsonpath={.spec.template.spec.containers[0].env}";
    let variables = kubectl(
        "read the operator's settings",
        &["get", "deployment", OPERATOR, output],
    )?;
    let variables: Vec<Variable> = serde_json::from_str(&variables)?;
    let token = kubectl(
        "create the operator's token",
        &["create", "token", OPERATOR, "--duration=8760h"],
    )?;
    let pki = Pki::open(&running.paths);
    let kubeconfig = pki.write_token_kubeconfig(OPERATOR, token.trim(), running.state.api_server())?;
    let ports = running.state.ports();
    let mut environment: Vec<String> = variables
        .into_iter()
        .filter_map(|variable| Some(format!("{}={}", variable.name, variable.value?)))
        .collect();
    environment.extend([
        format!("KUBECONFIG={}", kubeconfig.display()),
        format!("HOLDFAST_NAMESPACE={namespace}"),
        format!("HOLDFAST_TLS_DIR={}", pki.operator_directory().display()),
        format!("KOPIUR_HTTP_ADDR=127.0.0.1:{}", ports.operator_http),
        format!("HOLDFAST_HTTPS_ADDR=127.0.0.1:{}", ports.operator_https),
        format!("HOLDFAST_WEBHOOK_ADDR=127.0.0.1:{}", ports.operator_webhook),
    ]);
    Ok(environment)
}

/// Replaces the Service in the quota webhooks, if there are any, with the operator's URL.
fn route_webhooks(running: &Running) -> Result<()> {
    let output = "--output=jsonpath={.webhooks[*].clientConfig.service.path}";
    let mut get = running.kubectl(["get", WEBHOOKS, "--ignore-not-found", output]);
    let paths = run("read the quota webhooks", &mut get)?;
    let port = running.state.ports().operator_webhook;
    let replace = |(index, path)| {
        json!({
            "op": "replace",
            "path": format!("/webhooks/{index}/clientConfig"),
            "value": { "url": format!("https://127.0.0.1:{port}{path}") },
        })
    };
    let patch: Vec<Value> = paths.split_whitespace().enumerate().map(replace).collect();
    if !patch.is_empty() {
        let mut command = running.kubectl(["patch", WEBHOOKS, "--type=json", "--patch"]);
        run(
            "route the quota webhooks",
            command.arg(serde_json::to_string(&patch)?),
        )?;
    }
    Ok(())
}

fn readiness(port: u16) -> std::io::Result<String> {
    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
    stream.set_read_timeout(Some(Duration::from_secs(5)))?;
    stream.write_all(b"GET /readyz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")?;
    std::io::read_to_string(stream)
}
