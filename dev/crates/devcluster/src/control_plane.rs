//! Starts the local cluster's etcd, API server, controller manager and, unless the cluster is rootless, scheduler.
//!
//! For speed, etcd does not fsync, quotas resync every ten seconds and leader election is off. The garbage
//! collector keeps its default rate limits, because Holdfast is tested against its timing.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;

use super::certs::Pki;
use super::{Mode, Running, processes};
use crate::sh::succeeds;

/// Starts the control plane and waits until it is ready.
pub fn start(running: &mut Running, pki: &Pki, etcd: &Path, api_server_flags: &[String]) -> Result<()> {
    let step = running.step("control plane");
    step.note("etcd");
    start_etcd(running, pki, etcd)?;
    step.note("kube-apiserver");
    api_server(running, pki, api_server_flags)?;
    controllers(running, pki)?;
    wait(running)?;
    step.done(format!("Kubernetes {} is ready", running.state.kubernetes));
    Ok(())
}

/// The URL of an etcd port. Other users can connect to a rootless cluster's, so it requires a client certificate.
fn etcd_url(running: &Running, port: u16) -> String {
    match running.paths.mode {
        Mode::Privileged => format!("http://127.0.0.1:{port}"),
        Mode::Rootless => format!("https://127.0.0.1:{port}"),
    }
}

fn start_etcd(running: &mut Running, pki: &Pki, etcd: &Path) -> Result<()> {
    let ports = running.state.ports();
    let (client, peer) = (etcd_url(running, ports.etcd), etcd_url(running, ports.etcd_peer));
    let mut args = vec![
        "--name=holdfast".into(),
        format!("--data-dir={}", running.paths.data.join("etcd").display()),
        format!("--listen-client-urls={client}"),
        format!("--advertise-client-urls={client}"),
        format!("--listen-peer-urls={peer}"),
        format!("--initial-advertise-peer-urls={peer}"),
        format!("--initial-cluster=holdfast={peer}"),
        "--quota-backend-bytes=4294967296".into(),
        "--logger=zap".into(),
        "--unsafe-no-fsync".into(),
    ];
    if running.paths.mode == Mode::Rootless {
        for prefix in ["--", "--peer-"] {
            args.extend([
                format!("{prefix}client-cert-auth"),
                format!("{prefix}trusted-ca-file={}", pki.file("ca.crt").display()),
                format!("{prefix}cert-file={}", pki.file("etcd.crt").display()),
                format!("{prefix}key-file={}", pki.file("etcd.key").display()),
            ]);
        }
    }
    running.start_in_net("etcd", etcd, args)
}

fn api_server(running: &mut Running, pki: &Pki, flags: &[String]) -> Result<()> {
    let file = |flag: &str, name: &str| format!("--{flag}={}", pki.file(name).display());
    let address = running.state.node_address();
    let ports = running.state.ports();
    let mut args = vec![
        format!("--etcd-servers={}", etcd_url(running, ports.etcd)),
        format!("--secure-port={}", ports.api_server),
        format!("--advertise-address={address}"),
        format!(
            "--service-cluster-ip-range={}",
            running.state.ip_family.service_range()
        ),
        "--allow-privileged=true".into(),
        "--authorization-mode=Node,RBAC".into(),
        "--enable-admission-plugins=NodeRestriction".into(),
        "--service-account-issuer=https://kubernetes.default.svc.cluster.local".into(),
        "--kubelet-preferred-address-types=InternalIP".into(),
        file("client-ca-file", "ca.crt"),
        file("tls-cert-file", "apiserver.crt"),
        file("tls-private-key-file", "apiserver.key"),
        file("service-account-key-file", "service-accounts.pub"),
        file("service-account-signing-key-file", "service-accounts.key"),
        file("kubelet-client-certificate", "apiserver-kubelet.crt"),
        file("kubelet-client-key", "apiserver-kubelet.key"),
    ];
    match running.paths.mode {
        Mode::Privileged => args.push("--bind-address=0.0.0.0".into()),
        Mode::Rootless => args.extend([
            "--bind-address=127.0.0.1".into(),
            "--anonymous-auth=false".into(),
            // A loopback address is not a valid endpoint of the `kubernetes` Service.
            "--endpoint-reconciler-type=none".into(),
            file("etcd-cafile", "ca.crt"),
            file("etcd-certfile", "etcd.crt"),
            file("etcd-keyfile", "etcd.key"),
        ]),
    }
    let program = running.kubernetes("kube-apiserver");
    running.start_in_net("kube-apiserver", &program, [&args, flags].concat())
}

fn controllers(running: &mut Running, pki: &Pki) -> Result<()> {
    let config = |flag: &str, name: &str| format!("--{flag}={}", pki.kubeconfig(name).display());
    let file = |flag: &str, name: &str| format!("--{flag}={}", pki.file(name).display());
    let common = |name: &str| {
        vec![
            config("kubeconfig", name),
            config("authentication-kubeconfig", name),
            config("authorization-kubeconfig", name),
            "--bind-address=127.0.0.1".into(),
            "--leader-elect=false".into(),
        ]
    };
    let mut manager = common("kube-controller-manager");
    manager.extend([
        file("service-account-private-key-file", "service-accounts.key"),
        file("root-ca-file", "ca.crt"),
        "--use-service-account-credentials=true".into(),
        "--resource-quota-sync-period=10s".into(),
    ]);
    // The controller manager and scheduler exit if the API server is not ready.
    let needed: Vec<_> = running.state.processes.iter().collect();
    processes::wait_until(
        &running.paths,
        "the API server",
        Duration::from_secs(120),
        &needed,
        || succeeds(&mut running.kubectl(["get", "--raw=/readyz", "--request-timeout=5s"])),
    )?;
    let program = running.kubernetes("kube-controller-manager");
    if running.paths.mode == Mode::Rootless {
        manager.push("--secure-port=0".into());
        return running.start_in_net("kube-controller-manager", &program, manager);
    }
    running.start_in_net("kube-controller-manager", &program, manager)?;
    let program = running.kubernetes("kube-scheduler");
    running.start_in_net("kube-scheduler", &program, common("kube-scheduler"))
}

/// Waits for objects that the controller manager creates.
fn wait(running: &Running) -> Result<()> {
    let needed: Vec<_> = running.state.processes.iter().collect();
    processes::wait_until(
        &running.paths,
        "the default ServiceAccount",
        Duration::from_secs(120),
        &needed,
        || {
            succeeds(&mut running.kubectl([
                "-n",
                "default",
                "get",
                "serviceaccount/default",
                "configmap/kube-root-ca.crt",
            ]))
        },
    )
}
