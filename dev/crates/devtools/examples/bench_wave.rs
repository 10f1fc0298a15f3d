//! Benchmarks a wave (mass deletion) of 700 Snapshots in a large cache: the cost per watch event and of
//! planning the deletions.
//!
//! Run by `cargo xtask bench wave`. Needs no API server; prints one line of JSON per cache size.

use anyhow::{Context as _, Result, ensure};
use clap::Parser as _;
use holdfast_api::{Repository, SnapshotPolicy, SnapshotSchedule, names};
use holdfast_operator::cache::keys::QueueKey;
use holdfast_operator::cache::views::{RepositoryView, SnapshotView};
use holdfast_operator::cache::{Cache, Change, Kind, NamespaceView, Observed};
use holdfast_operator::context::Context;
use holdfast_operator::deletion;
use holdfast_operator::settings::Settings;
use holdfast_runtime::foreign::Foreign;
use holdfast_runtime::leader::Leadership;
use jiff::Timestamp;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Deletions of the wave.
const WAVE: usize = 700;
/// Number of policies and schedules. The wave deletes the Snapshots of one schedule.
const SCHEDULES: usize = 10;
/// Repetitions of the wave.
const WAVES: usize = 15;
/// How often each wave is decided.
const DECISIONS: usize = 20;
const NAMESPACE: &str = "bench";
const UNIQUE_ID: &str = "unique";

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    rustls::crypto::aws_lc_rs::default_provider()
        .install_default()
        .map_err(|_| anyhow::anyhow!("another TLS provider was installed before ours"))?;
    let sizes: Vec<usize> = std::env::args()
        .skip(1)
        .map(|a| a.parse().context(a))
        .collect::<Result<_>>()?;
    for size in sizes {
        println!("{}", measure(size)?);
    }
    Ok(())
}

fn measure(size: usize) -> Result<Value> {
    let ctx = context()?;
    fill(&ctx.cache, size)?;
    ensure!(
        ctx.cache.snapshot_count() == size,
        "the cache has {} Snapshots",
        ctx.cache.snapshot_count()
    );
    let queue = QueueKey::Physical(UNIQUE_ID.to_owned());
    let (live, deleting): (Vec<_>, Vec<_>) = (0..WAVE)
        .map(|n| Ok((snapshot(n * SCHEDULES, false)?, snapshot(n * SCHEDULES, true)?)))
        .collect::<Result<Vec<_>>>()?
        .into_iter()
        .unzip();
    let mut events = Vec::new();
    let mut decisions = Vec::new();
    for _ in 0..WAVES {
        for view in &deleting {
            let change = Change::Set(Observed::Snapshot(Box::new(view.clone())));
            let started = Instant::now();
            let dirty = ctx.cache.apply(change, Timestamp::now());
            events.push(started.elapsed());
            ensure!(!dirty.is_empty(), "a deletion queued no reconcile");
        }
        for _ in 0..DECISIONS {
            let started = Instant::now();
            let plan = deletion::preview(&ctx, &queue, Timestamp::now());
            decisions.push(started.elapsed());
            let held = plan.decisions.iter().filter(|d| d.verdict.is_held()).count();
            ensure!(held == WAVE, "{held} of {WAVE} are held");
        }
        for view in &live {
            ctx.cache.apply(
                Change::Set(Observed::Snapshot(Box::new(view.clone()))),
                Timestamp::now(),
            );
        }
    }
    Ok(json!({
        "snapshots": size,
        "wave": WAVE,
        "eventMicros": stats(&mut events, 1e6),
        "decisionMillis": stats(&mut decisions, 1e3),
    }))
}

fn stats(times: &mut [Duration], unit: f64) -> Value {
    times.sort();
    let at = |n: usize| times.get(n).copied().unwrap_or_default().as_secs_f64() * unit;
    json!({
        "count": times.len(),
        "min": at(0),
        "median": at(times.len() / 2),
        "p99": at(times.len() * 99 / 100),
        "max": at(times.len().saturating_sub(1)),
    })
}

/// A context whose client is never used.
fn context() -> Result<Arc<Context>> {
    let client = kube::Client::try_from(kube::Config::new("http://127.0.0.1:9".parse()?))?;
    let leadership = Leadership::always();

    Ok(Arc::new(Context {
        foreign: Foreign::none(),
        ..Context::new(
            client,
            Settings::parse_from(["bench", "--recovery-window=0"]),
            leadership,
            "bench",
        )
    }))
}

/// Fills the cache with one repository and `size` Snapshots.
fn fill(cache: &Cache, size: usize) -> Result<()> {
    let now = Timestamp::now();
    for kind in Kind::ALL {
        cache.apply(Change::ListBegins(kind), now);
        match kind {
            Kind::Repository => set(cache, repository()?),
            Kind::Policy => {
                for n in 0..SCHEDULES {
                    set(cache, policy(n)?);
                }
            }
            Kind::Schedule => {
                for n in 0..SCHEDULES {
                    set(cache, schedule(n)?);
                }
            }
            Kind::Snapshot => {
                for n in 0..size {
                    set(cache, Observed::Snapshot(Box::new(snapshot(n, false)?)));
                }
            }
            Kind::Namespace => {
                let view = NamespaceView {
                    terminating: false,
                    labels: BTreeMap::new(),
                };
                set(cache, Observed::Namespace(NAMESPACE.to_owned(), view));
            }
            Kind::ClusterRepository
            | Kind::DeletedSnapshot
            | Kind::Restore
            | Kind::Maintenance
            | Kind::Replication
            | Kind::Pvc
            | Kind::Job => {}
        }
        cache.apply(Change::ListEnds(kind), now);
    }
    ensure!(cache.is_synced(), "the cache is not synced");
    Ok(())
}

fn set(cache: &Cache, object: Observed) {
    cache.apply(Change::Set(object), Timestamp::now());
}

fn repository() -> Result<Observed> {
    let object: Repository = serde_json::from_value(json!({
        "apiVersion": names::API_VERSION, "kind": "Repository",
        "metadata": { "name": "vault", "namespace": NAMESPACE, "uid": "vault" },
        "spec": {
            "engine": "Restic",
            "backend": { "filesystem": { "volume": { "pvc": { "name": "vault" } } } },
            "encryption": { "passwordSecretRef": { "name": "secret" } },
        },
        "status": { "uniqueId": UNIQUE_ID, "phase": "Ready" },
    }))?;
    Ok(Observed::Repository(Box::new(RepositoryView::namespaced(object))))
}

fn policy(n: usize) -> Result<Observed> {
    let object: SnapshotPolicy = serde_json::from_value(json!({
        "apiVersion": names::API_VERSION, "kind": "SnapshotPolicy",
        "metadata": { "name": format!("policy-{n}"), "namespace": NAMESPACE },
        "spec": { "repository": { "name": "vault" }, "sources": [{ "pvc": { "name": "data" } }] },
    }))?;
    Ok(Observed::Policy(Box::new(object)))
}

fn schedule(n: usize) -> Result<Observed> {
    let object: SnapshotSchedule = serde_json::from_value(json!({
        "apiVersion": names::API_VERSION, "kind": "SnapshotSchedule",
        "metadata": { "name": format!("schedule-{n}"), "namespace": NAMESPACE, "uid": format!("schedule-{n}") },
        "spec": { "policyRef": { "name": format!("policy-{n}") }, "schedule": { "cron": "0 * * * *" } },
    }))?;
    Ok(Observed::Schedule(Box::new(object)))
}

/// The n-th Snapshot, of schedule n modulo [`SCHEDULES`].
fn snapshot(n: usize, deleting: bool) -> Result<SnapshotView> {
    let schedule = n % SCHEDULES;
    let mut object = json!({
        "metadata": {
            "name": format!("snapshot-{n:07}"), "namespace": NAMESPACE, "uid": format!("uid-{n:07}"),
            "resourceVersion": format!("{n}"),
            "finalizers": [names::FINALIZER],
            "labels": { names::ORIGIN_LABEL: "scheduled", names::SCHEDULE_LABEL: format!("schedule-{schedule}") },
            "ownerReferences": [{
                "apiVersion": names::API_VERSION, "kind": "SnapshotSchedule",
                "name": format!("schedule-{schedule}"), "uid": format!("schedule-{schedule}"),
            }],
        },
        "spec": { "policyRef": { "name": format!("policy-{schedule}") }, "deletionPolicy": "Delete", "onScheduleDelete": "Delete" },
        "status": {
            "phase": "Succeeded", "origin": "scheduled",
            "snapshot": { "kopiaSnapshotID": format!("{n:064x}"), "identity": {
                "username": format!("policy-{schedule}"), "hostname": NAMESPACE, "sourcePath": "/pvc/data",
            } },
            "timing": { "startTime": "2026-01-01T00:00:00Z", "endTime": "2026-01-01T00:00:01Z" },
            "resolved": { "repository": { "kind": "Repository", "name": "vault", "namespace": NAMESPACE }, "uniqueId": UNIQUE_ID },
        },
    });
    if deleting {
        object["metadata"]["deletionTimestamp"] = json!("2026-01-02T00:00:00Z");
    }
    Ok(serde_json::from_value(object)?)
}
