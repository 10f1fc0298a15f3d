//! The quota benchmark's workloads: Backup updates, admission requests, and unrelated creates that could
//! conflict with ResourceQuota updates.

use super::cluster::{BUSY, Cluster, SIZE, run_all, run_limited, wait};
use super::operator::Operator;
use super::sum;
use super::usage::Usage;
use anyhow::{Context as _, Result, ensure};
use futures::future::join_all;
use http::Request;
use k8s_openapi::api::core::v1::{Pod, Secret};
use kube::api::{Api, PostParams};
use kube::{Client, Resource};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// The webhook's path.
const PATH: &str = "/v1/admission/backupjobs";
/// Bucket bounds of the webhook's latency histogram, in seconds.
const BOUNDS: [f64; 8] = [0.000_05, 0.000_1, 0.000_25, 0.000_5, 0.001, 0.0025, 0.01, 0.1];
/// Concurrent admission requests; more would measure CPU contention.
const CONCURRENT_REVIEWS: usize = 8;
/// One in this many requests is not a dry run.
const RESERVED: usize = 20;
/// Ordinary objects created at once.
const CREATES: usize = 50;
/// Time allowed for trailing writes such as events.
const AFTER: Duration = Duration::from_secs(3);

/// Sets one Backup per namespace to `SIZE + growth` bytes and returns the API writes per change.
pub async fn change_one_in_each(cluster: &Cluster, usage: &Usage, growth: i64) -> Result<f64> {
    let before = cluster.writes().await?;
    let work = (0..cluster.namespaces)
        .map(|n| async move { cluster.resize(&Cluster::namespace(n), n, SIZE + growth).await });
    run_all(work, "Backups changed", cluster.namespaces).await?;
    usage
        .until_sizes(cluster, cluster.each() as i64 * SIZE + growth)
        .await?;
    tokio::time::sleep(AFTER).await;
    Ok((cluster.writes().await? - before) / cluster.namespaces as f64)
}

/// Sets every Backup of one namespace to `SIZE + growth` bytes and returns the API writes per change.
pub async fn change_many_in_one(cluster: &Cluster, usage: &Usage, growth: i64) -> Result<f64> {
    let before = cluster.writes().await?;
    let namespace = Cluster::namespace(0);
    let each = cluster.each();
    let work = (0..each).map(|n| cluster.resize(&namespace, n * cluster.namespaces, SIZE + growth));
    run_all(work, "Backups changed", each).await?;
    let size = each as i64 * (SIZE + growth);
    wait("the updated usage", async || Ok(usage.shows(&namespace, size))).await?;
    tokio::time::sleep(AFTER).await;
    Ok((cluster.writes().await? - before) / each as f64)
}

/// Webhook latency inside the operator, in milliseconds.
pub struct Latency {
    pub mean: f64,
    /// The upper bound of the histogram bucket.
    pub p99: f64,
}

/// A size above all earlier ones, because the operator ignores a reported size that shrinks.
fn larger_size() -> i64 {
    static NEXT: AtomicI64 = AtomicI64::new(2 * SIZE);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

/// Waits until the webhook admits a BackupJob, in a dry run.
pub async fn until_admitting(cluster: &Cluster, operator: &Operator) -> Result<()> {
    let admission = operator.admission(&cluster.client).await?;
    wait("the webhook to admit a BackupJob", async || {
        let answer = send_review(&admission, cluster, 1).await;
        Ok(answer
            .inspect_err(|error| eprintln!("the webhook is not answering yet: {error:#}"))
            .unwrap_or(false))
    })
    .await
}

/// Measures webhook latency while Backups change.
pub async fn measure_admission(cluster: &Cluster, operator: &Operator, requests: usize) -> Result<Latency> {
    let admission = operator.admission(&cluster.client).await?;
    let before = operator.metrics().await?;
    let end = AtomicBool::new(false);
    let asking = async {
        let work = (0..requests).map(|n| {
            let admission = admission.clone();
            async move {
                let allowed = send_review(&admission, cluster, n).await?;
                ensure!(allowed, "a BackupJob within its quota was rejected");
                Ok(())
            }
        });
        let answered = run_limited(CONCURRENT_REVIEWS, work, "admission requests", requests).await;
        end.store(true, Ordering::Relaxed);
        answered
    };
    let busy = async {
        let mut n = 0;
        while !end.load(Ordering::Relaxed) {
            n += 1;
            cluster
                .resize(
                    &Cluster::namespace(n % cluster.namespaces),
                    n % cluster.namespaces,
                    larger_size(),
                )
                .await?;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        anyhow::Ok(())
    };
    let (answered, changed) = tokio::join!(asking, busy);
    answered?;
    changed?;
    let after = operator.metrics().await?;
    let name = "cozystack_backup_quota_admission_seconds";
    let grown = |what: &str| -> Result<f64> {
        let metric = format!("{name}_{what}");
        Ok(sum(&after, &metric, &[])? - sum(&before, &metric, &[])?)
    };
    let count = grown("count")?;
    ensure!(
        count as usize >= requests,
        "{count} answers were counted, {requests} were given"
    );
    let within = |bound| Ok::<_, anyhow::Error>(bucket(&after, name, bound)? - bucket(&before, name, bound)?);
    let mut p99 = f64::INFINITY;
    for bound in BOUNDS {
        if within(bound)? >= count * 0.99 {
            p99 = bound;
            break;
        }
    }
    ensure!(
        p99.is_finite(),
        "the webhook's p99 latency is above the largest histogram bucket"
    );
    Ok(Latency {
        mean: grown("sum")? / count * 1e3,
        p99: p99 * 1e3,
    })
}

/// The number of requests that took at most `bound` seconds.
fn bucket(text: &str, name: &str, bound: f64) -> Result<f64> {
    let lines = text
        .lines()
        .filter_map(|line| line.strip_prefix(name)?.strip_prefix("_bucket{le=\""));
    for line in lines {
        let (limit, rest) = line.split_once('"').context("a bucket without a bound")?;
        if limit.parse::<f64>().is_ok_and(|limit| limit == bound) {
            let number = rest.trim_start_matches('}').split_ascii_whitespace().next();
            return Ok(number.context("a bucket without a number")?.parse()?);
        }
    }
    anyhow::bail!("{name} has no bucket for {bound} s")
}

async fn send_review(admission: &Client, cluster: &Cluster, n: usize) -> Result<bool> {
    let job = json!({
        "apiVersion": "backups.cozystack.io/v1alpha1", "kind": "BackupJob",
        "metadata": { "name": format!("job-{n}"), "namespace": Cluster::namespace(n % cluster.namespaces), "uid": format!("job-{n}") },
        "spec": {
            "applicationRef": { "apiGroup": "apps.cozystack.io", "kind": "Etcd", "name": "app-1" },
            "backupClassName": "standard",
        },
    });
    let version =
        |key: &str, what: &str| json!({ "group": "backups.cozystack.io", "version": "v1alpha1", key: what });
    let review = json!({
        "apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview",
        "request": {
            "uid": format!("call-{n}"),
            "kind": version("kind", "BackupJob"), "resource": version("resource", "backupjobs"),
            "name": job["metadata"]["name"], "namespace": job["metadata"]["namespace"],
            "operation": "CREATE", "userInfo": {}, "object": job,
            // Real requests reserve quota; keep their number realistic.
            "dryRun": !n.is_multiple_of(RESERVED),
        },
    });
    let request = Request::post(PATH)
        .header("content-type", "application/json")
        .body(serde_json::to_vec(&review)?)?;
    let answer: Value = admission.request(request).await?;
    answer["response"]["allowed"]
        .as_bool()
        .with_context(|| format!("no answer: {answer}"))
}

/// Creates Secrets and Pods in a namespace whose usage changes every second, and returns the number of conflicts.
pub async fn measure_conflicts(
    cluster: &Cluster,
    usage: &Usage,
    time: Duration,
    run: usize,
) -> Result<usize> {
    let end = AtomicBool::new(false);
    let conflicts = AtomicUsize::new(0);
    let other = AtomicUsize::new(0);
    let created = AtomicUsize::new(0);
    let seen = |answer: Result<(), kube::Error>| match answer {
        Ok(()) => _ = created.fetch_add(1, Ordering::Relaxed),
        Err(kube::Error::Api(status)) if status.code == 409 => _ = conflicts.fetch_add(1, Ordering::Relaxed),
        Err(error) => {
            other.fetch_add(1, Ordering::Relaxed);
            eprintln!("a create failed: {error}");
        }
    };
    let changes_before = usage.changes(BUSY);
    let began = Instant::now();
    let creating = async {
        let mut round = 0;
        while began.elapsed() < time {
            let secrets = (0..CREATES / 2)
                .map(|n| create::<Secret>(cluster, format!("secret-{run}-{round}-{n}"), json!({})));
            let pod = json!({ "spec": { "containers": [{ "name": "main", "image": "localhost/none:1" }] } });
            let pods = (0..CREATES / 2)
                .map(|n| create::<Pod>(cluster, format!("pod-{run}-{round}-{n}"), pod.clone()));
            let (secrets, pods) = tokio::join!(join_all(secrets), join_all(pods));
            secrets.into_iter().chain(pods).for_each(&seen);
            round += 1;
        }
        end.store(true, Ordering::Relaxed);
    };
    let busy = async {
        while !end.load(Ordering::Relaxed) {
            cluster.resize(BUSY, 0, larger_size()).await?;
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        anyhow::Ok(())
    };
    let ((), changed) = tokio::join!(creating, busy);
    changed?;
    let seconds = began.elapsed().as_secs_f64();
    let [conflicts, other, created] = [conflicts, other, created].map(AtomicUsize::into_inner);
    ensure!(
        other == 0,
        "{other} creates failed for another reason than a conflict"
    );
    eprintln!("{created} Secrets and Pods created");
    ensure_busy(usage.changes(BUSY) - changes_before, seconds)?;
    Ok(conflicts)
}

/// Without usage updates there could be no conflicts.
pub fn ensure_busy(changes: usize, seconds: f64) -> Result<()> {
    ensure!(
        changes as f64 >= seconds / 2.0,
        "usage changed only {changes} times in {seconds:.0} s, too rarely to measure conflicts"
    );
    Ok(())
}

async fn create<K>(cluster: &Cluster, name: String, mut object: Value) -> Result<(), kube::Error>
where
    K: Resource<Scope = k8s_openapi::NamespaceResourceScope, DynamicType = ()>
        + Clone
        + std::fmt::Debug
        + Serialize
        + DeserializeOwned,
{
    object["metadata"] = json!({ "name": name });
    let object: K = serde_json::from_value(object).map_err(kube::Error::SerdeError)?;
    let api: Api<K> = Api::namespaced(cluster.client.clone(), BUSY);
    api.create(&PostParams::default(), &object).await.map(drop)
}
