//! Injects one fault into a local cluster, and fails unless there is evidence that the fault took effect.
//!
//! Each fault starts while the S3 proxy stalls the running Jobs, and lets the Jobs continue once the fault is active.

use std::collections::BTreeSet;
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use holdfast_api::names;
use rustix::process::Signal;
use serde_json::Value;

use super::Environment;
use super::restores::Interruption;
use super::workload::Workload;
use crate::bench::audit::Recording;
use crate::bench::etcd::Etcd;
use crate::cluster::{self, Process};
use crate::drill::{eventually, name, text};
use crate::progress::print_line;
use crate::s3_proxy::Mode;
use crate::{deploy, sh};

/// Longer than the retries of the Restic engine's S3 client, so that its Jobs have to wait for the storage.
const OUTAGE: Duration = Duration::from_secs(20);

/// A fault that the drill can inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Fault {
    /// The API server is down for two minutes.
    ApiServerDown,
    /// etcd discards history that the operator's watches have not received.
    EtcdCompaction,
    /// The leader is paused until another replica has its Lease.
    LeaderPaused,
    /// The kubelet is killed and started again.
    KubeletRestart,
    /// The kernel's OOM killer ends every running Job's container.
    MoverOom,
    /// S3 executes requests but drops the connections.
    S3Drops,
    /// S3 answers 503.
    S3Unavailable,
    /// S3 rejects uploads for lack of space.
    RepositoryFull,
    /// S3 rejects uploads and deletions.
    RepositoryReadOnly,
    /// S3 answers 503 until rollbacks and restores into new PVCs have given up their attempts.
    RestoreOutage,
    /// The pods of rollbacks and of restores into new PVCs are evicted.
    RestoreEviction,
}

/// What a fault disturbs.
pub(super) enum Injection {
    /// The function injects the fault while the workload's Jobs are stalled.
    Workload(fn(&Workload<'_>) -> Result<()>),
    Restores(Interruption),
}

impl Fault {
    /// Whether a backup may end as Failed, with a message, instead of being retried.
    pub fn may_fail_backups(self) -> bool {
        matches!(self, Self::RepositoryFull | Self::RepositoryReadOnly)
    }

    pub(super) fn injection(self) -> Injection {
        Injection::Workload(match self {
            Self::ApiServerDown => |workload| stop_api_server(workload.env),
            Self::EtcdCompaction => |workload| compact_etcd(workload.env),
            Self::LeaderPaused => |workload| pause_leader(workload.env),
            Self::KubeletRestart => restart_kubelet,
            Self::MoverOom => exhaust_memory,
            Self::S3Drops => |workload| break_storage(workload.env, Mode::Dropping, 2),
            Self::S3Unavailable => |workload| break_storage(workload.env, Mode::Unavailable, 2),
            // Restic deletes snapshots without uploading anything.
            Self::RepositoryFull => |workload| break_storage(workload.env, Mode::Full, 1),
            Self::RepositoryReadOnly => |workload| break_storage(workload.env, Mode::ReadOnly, 2),
            Self::RestoreOutage => return Injection::Restores(Interruption::Outage),
            Self::RestoreEviction => return Injection::Restores(Interruption::Eviction),
        })
    }
}

/// A process that is stopped until this value is dropped.
struct Paused(Process);

impl Paused {
    fn new(process: Process) -> Self {
        process.signal(Signal::STOP);
        Self(process)
    }
}

impl Drop for Paused {
    fn drop(&mut self) {
        self.0.signal(Signal::CONT);
    }
}

/// The pod that holds the leader Lease.
pub(super) fn leader(env: &Environment<'_>) -> Result<Value> {
    let lease = env
        .site
        .get(deploy::NAMESPACE, &format!("lease/{}", names::LEADER_LEASE))?;
    let holder = text(&lease["spec"]["holderIdentity"]);
    let pod = env
        .operator_pods()?
        .into_iter()
        .find(|pod| holder.starts_with(name(pod)));
    pod.with_context(|| format!("no pod matches the Lease holder {holder:?}"))
}

fn stop_api_server(env: &Environment<'_>) -> Result<()> {
    let ready = || {
        env.site
            .kubectl("default", &["get", "--raw=/readyz", "--request-timeout=5s"])
    };
    env.site.running.restart("kube-apiserver", || {
        env.proxy.set(Mode::Healthy);
        sleep(Duration::from_secs(120));
        ensure!(ready().is_err(), "the API server still answers");
        Ok(())
    })?;
    eventually("the API server is back after two minutes", ready).map(drop)
}

fn compact_etcd(env: &Environment<'_>) -> Result<()> {
    let paused = Paused::new(env.process(&leader(env)?)?);
    let mut close = sh::cmd("nsenter", [format!("--net=/proc/{}/ns/net", paused.0.pid)]);
    sh::run(
        "close the leader's watches",
        close.args(["ss", "--kill", "--tcp", "dport = :443"]),
    )?;
    env.proxy.set(Mode::Healthy);
    sleep(Duration::from_secs(3));
    // The compaction discards the first change, which the leader has missed.
    for _ in 0..2 {
        env.site
            .request("default", "namespace/default", "holdfast.test/changed-at")?;
    }
    let revision =
        text(&env.site.get("default", "namespace/default")?["metadata"]["resourceVersion"]).parse()?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async { Etcd::connect(&env.site.running).await?.compact(revision).await })?;
    let mut recording = Recording::start(&env.audit)?;
    drop(paused);
    eventually("the operator lists all Snapshots again", || {
        ensure!(
            recording.requests()?.iter().any(|r| r.lists_all_snapshots()),
            "the audit log has no such request"
        );
        Ok(())
    })
}

fn pause_leader(env: &Environment<'_>) -> Result<()> {
    let old = leader(env)?;
    let paused = Paused::new(env.process(&old)?);
    env.proxy.set(Mode::Healthy);
    eventually("the standby takes over", || {
        ensure!(
            name(&leader(env)?) != name(&old),
            "the paused replica still holds the Lease"
        );
        Ok(())
    })?;
    ensure!(
        paused.0.alive(),
        "the old leader was killed before it could resume"
    );
    Ok(())
}

fn restart_kubelet(workload: &Workload<'_>) -> Result<()> {
    let env = workload.env;
    let path = format!("--raw=/api/v1/nodes/{}/proxy/healthz", cluster::NODE);
    let healthy = || env.site.kubectl("default", &["get", &path]);
    env.site.running.restart("kubelet", || {
        env.proxy.set(Mode::Healthy);
        sleep(OUTAGE);
        ensure!(healthy().is_err(), "the kubelet still answers");
        Ok(())
    })?;
    eventually("the kubelet is back", healthy).map(drop)
}

fn exhaust_memory(workload: &Workload<'_>) -> Result<()> {
    let movers = workload.movers()?;
    for pod in &movers {
        // Paused, so that the container cannot exit by itself if kopia is killed first.
        let paused = Paused::new(workload.env.process(pod)?);
        fill_cgroup(&paused.0)?;
        eventually(&format!("pod {} is killed", name(pod)), || {
            ensure!(!paused.0.alive(), "the process is alive");
            Ok(())
        })?;
    }
    eventually("the kubelet reports OOMKilled", || {
        let is_killed = |pod: &Value| {
            movers.iter().any(|mover| name(mover) == name(pod))
                && pod["status"]["containerStatuses"][0]["state"]["terminated"]["reason"] == "OOMKilled"
        };
        ensure!(
            workload.list("pods")?.iter().any(is_killed),
            "no pod has that reason"
        );
        Ok(())
    })
}

/// Limits a container's memory and allocates more than the limit in its cgroup. Lowering the limit is not enough,
/// because cgroup v1 rejects a limit below the current usage.
fn fill_cgroup(container: &Process) -> Result<()> {
    let (hierarchy, usage, limit) = if Path::new("/sys/fs/cgroup/memory").exists() {
        (
            "/sys/fs/cgroup/memory",
            "memory.usage_in_bytes",
            "memory.limit_in_bytes",
        )
    } else {
        ("/sys/fs/cgroup", "memory.current", "memory.max")
    };
    let script = format!(
        "bytes=$(($(cat {usage}) + 16777216)); echo $bytes > {limit}
         for pid in $(cat cgroup.procs); do echo 1000 > /proc/$pid/oom_score_adj || true; done
         sh -ec \"echo 0 > cgroup.procs; exec dd if=/dev/zero of=/dev/null count=1 bs=$((2 * bytes))\" || true"
    );
    let cgroup = format!("{hierarchy}/k8s.io/{}", container.name);
    sh::run(
        "exhaust a container's memory",
        sh::cmd("sh", ["-ec", &script]).current_dir(cgroup),
    )
    .map(drop)
}

fn break_storage(env: &Environment<'_>, mode: Mode, repositories: usize) -> Result<()> {
    env.proxy.set(mode);
    eventually("S3 requests fail", || {
        let buckets: BTreeSet<_> = env
            .proxy
            .affected()
            .into_iter()
            .map(|request| request.bucket)
            .collect();
        ensure!(
            buckets.len() >= repositories,
            "requests failed only in {buckets:?}"
        );
        Ok(())
    })?;
    sleep(OUTAGE);
    print_line(format!("{} distinct requests failed", env.proxy.affected().len()));
    Ok(())
}
