//! Measures how the operator handles 500 SnapshotSchedules that are due in the same minute: the concurrency
//! limit, fairness across namespaces, the delay of a restore and the API requests per backup.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_api::{Snapshot, SnapshotSchedule, names};
use holdfast_e2e::scenario::suffix;
use holdfast_e2e::{Lab, Poll, Scenario, objects, restores, until_every};
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use kube::api::{ListParams, Patch};
use kube::runtime::{WatchStreamExt as _, watcher};
use kube::{Api, ResourceExt as _};
use serde_json::json;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::tenants::{Application, TENANTS, Tenants};
use super::{Args, Limits, fake_jobs};
use crate::bench::TIMEOUT;
use crate::bench::audit::Request;
use crate::bench::harness::Harness;
use crate::bench::installation::Installation;
use crate::bench::report::{Goal, Report};
use crate::progress::Step;

pub const PART: &str = "fleet/schedules";
/// The default number of schedules.
pub const SCHEDULES: usize = 500;
const CLUSTER: &str = "bench-schedules";
const MAX_CONCURRENT_JOBS: usize = 10;
const JOB_DURATION: Duration = Duration::from_millis(500);
const RESTORE_PVC: &str = "restored";

const METHOD: &str = "\
500 SnapshotSchedules have the same cron time and no jitter, and `maxConcurrentJobs` is 10. One namespace has half of \
the schedules, and 19 namespaces share the rest. The operator and the API server are real. **The Job controller and \
the kubelet are simulated**: no container runs, and a backup Job succeeds after half a second.

The first 10 Jobs keep running until every schedule has fired and a Restore, created while they occupy all slots, has \
its Job. **Fairness** is Jain's index of the next 200 Jobs per namespace: 1 for equal shares, and about 0.2 for \
shares in proportion to the number of schedules. Requests are the operator's, from the audit log.";

struct Benchmark<'a> {
    installation: Installation<'a>,
    tenants: Tenants,
    applications: Vec<Application>,
}

/// The backup Jobs of one run, as seen by a watch.
#[derive(Default)]
struct Jobs {
    /// The namespace of each Job, in order of creation.
    started: Vec<String>,
    /// The most Jobs that were unfinished at the same time.
    peak: usize,
}

pub async fn run(harness: &Harness, limits: &Limits, args: &Args) -> Result<()> {
    ensure!(
        args.schedules >= 2 * MAX_CONCURRENT_JOBS,
        "--schedules must be at least {}",
        2 * MAX_CONCURRENT_JOBS
    );
    let values = [format!("maxConcurrentJobs={MAX_CONCURRENT_JOBS}")];
    let installation = Installation::start(harness, CLUSTER, &[], &values).await?;
    let tenants = Tenants::create(&installation, args.tenants).await?;
    installation
        .lab
        .create(objects::pvc(&tenants.get(0).namespace, RESTORE_PVC))
        .await?;
    let tenant = |number| {
        if number < args.schedules / 2 {
            0
        } else {
            1 + number % (args.tenants - 1)
        }
    };
    let applications: Vec<_> = (0..args.schedules)
        .map(|number| Application {
            number,
            tenant: tenant(number),
        })
        .collect();
    installation.stop_operator().await?;
    tenants.add_applications(&applications).await?;
    tenants.add_snapshots(&applications, 1, 0..args.schedules).await?;
    installation.start_operator(args.schedules).await?;
    installation.running.pause("kube-controller-manager")?;

    let mut report = installation.report("Schedules that are due together", METHOD)?;
    let benchmark = Benchmark {
        installation,
        tenants,
        applications,
    };
    for _ in 0..harness.runs {
        let step = Step::start(format!("running {} schedules", args.schedules));
        // Remove the previous run's Jobs, as their TTL would.
        for tenant in 0..args.tenants {
            for plural in ["jobs", "pods"] {
                let namespace = &benchmark.tenants.get(tenant).namespace;
                benchmark
                    .tenants
                    .etcd
                    .delete_all(&format!("/registry/{plural}/{namespace}"))
                    .await?;
            }
        }
        let measure = Box::pin(benchmark.measure(limits, args, &mut report, &step));
        tokio::time::timeout(3 * TIMEOUT, measure)
            .await
            .context("the scheduled backups did not finish")??;
        step.done("done");
    }
    harness.finish(
        PART,
        report,
        args.schedules == SCHEDULES && args.tenants == TENANTS,
    )
}

impl Benchmark<'_> {
    async fn measure(&self, limits: &Limits, args: &Args, report: &mut Report, step: &Step) -> Result<()> {
        let lab = &self.installation.lab;
        let count = args.schedules;
        let due = self.schedule_all().await?;
        step.note(format!("due at {due}"));
        let wait = Duration::try_from(due.duration_since(Timestamp::now())).unwrap_or_default();
        tokio::time::sleep(wait.saturating_sub(Duration::from_secs(1))).await;

        let mut recording = self.installation.record()?;
        let (release, released) = watch::channel(false);
        let restore = async {
            let created =
                |requests: &[Request], resource| requests.iter().filter(|r| r.is("create", resource)).count();
            recording
                .until("all slots to be taken", |requests| {
                    created(requests, "jobs") >= MAX_CONCURRENT_JOBS
                })
                .await?;
            let seconds = self.start_restore().await?;
            recording
                .until("every schedule to fire", |requests| {
                    created(requests, "snapshots") >= count
                })
                .await?;
            release.send(true)?;
            anyhow::Ok(seconds)
        };
        let (jobs, restore_seconds) = tokio::try_join!(run_jobs(lab, count, released, step), restore)?;
        let seconds = Timestamp::now().duration_since(due).as_secs_f64();
        recording.until_quiet().await?;

        let snapshots = Api::<Snapshot>::all(lab.client.clone())
            .list(&ListParams::default())
            .await?;
        let new = snapshots
            .iter()
            .filter(|snapshot| snapshot.creation_timestamp().is_some_and(|at| at.0 >= due));
        let succeeded = new
            .filter(|snapshot| {
                snapshot
                    .status
                    .as_ref()
                    .is_some_and(|s| s.phase == Some(SnapshotPhase::Succeeded))
            })
            .count();
        ensure!(
            succeeded == count,
            "{succeeded} backups succeeded for {count} schedules"
        );
        // With equal shares, every namespace still has waiting backups at the end of this range.
        let contended = &jobs.started[MAX_CONCURRENT_JOBS..][..count * 2 / 5];

        report.sample("Backups that succeeded", "", succeeded as f64);
        report.sample("Time until all succeeded", "s", seconds);
        report
            .sample("Most concurrent backup Jobs", "", jobs.peak as f64)
            .goal(Goal::AtMost(MAX_CONCURRENT_JOBS as f64));
        report
            .sample(
                "Fairness across namespaces",
                "",
                fairness(contended, args.tenants),
            )
            .goal(Goal::MedianAtLeast(limits.fairness_index));
        report
            .sample("Time until a Restore has its Job", "s", restore_seconds)
            .goal(Goal::MedianAtMost(limits.restore_start_seconds));
        report.sample(
            "API requests per backup",
            "",
            recording.count(|_| true)? / count as f64,
        );
        report.sample(
            "API writes per backup, except Events",
            "",
            recording.count(Request::is_write)? / count as f64,
        );
        Ok(())
    }

    /// Sets every schedule to a minute that leaves the operator time to observe the change, and returns that minute.
    async fn schedule_all(&self) -> Result<Timestamp> {
        let lead_seconds = 5 + self.applications.len() as i64 / 12;
        let due = Timestamp::from_second((Timestamp::now().as_second() + lead_seconds) / 60 * 60 + 60)?;
        let cron = due.strftime("%-M %-H * * *").to_string();
        let patch = &Patch::Merge(json!({ "spec": { "schedule": { "cron": cron } } }));
        stream::iter(&self.applications)
            .map(|application| async move {
                let Scenario { lab, namespace } = self.tenants.get(application.tenant);
                let api = lab.api::<SnapshotSchedule>(namespace);
                api.patch_metadata(&application.name(), &Default::default(), patch)
                    .await
                    .map(drop)
            })
            .buffer_unordered(8)
            .try_collect::<()>()
            .await?;
        self.installation.record()?.until_quiet().await?;
        ensure!(
            Timestamp::now() < due,
            "the schedules were not updated before they were due: use an idle machine"
        );
        Ok(due)
    }

    /// Creates a Restore in the busiest namespace and returns the seconds until its first Job exists.
    async fn start_restore(&self) -> Result<f64> {
        let Scenario { lab, namespace } = self.tenants.get(0);
        let source = json!({ "snapshotRef": { "name": self.tenants.original } });
        let target = json!({ "pvcRef": { "name": RESTORE_PVC } });
        let selector = ListParams::default().labels(&format!("{}={}", names::OP_LABEL, names::OP_RESOLVE));
        let started = Instant::now();
        lab.create(restores::restore(
            namespace,
            &format!("restore-{}", suffix()),
            source,
            target,
        ))
        .await?;
        let job = until_every(
            Duration::from_millis(100),
            "the restore Job",
            TIMEOUT / 5,
            || async {
                let mut jobs = lab.api::<Job>(namespace).list(&selector).await?.items;
                Ok(Poll::Ready(jobs.pop().context("no Job")?))
            },
        )
        .await?;
        let seconds = started.elapsed().as_secs_f64();
        // Frees the Job's slot. Only the start of the Restore is measured, so its result does not matter.
        fake_jobs::complete(lab, &job).await?;
        Ok(seconds)
    }
}

/// Completes backup Jobs once `released` is true, until the operator has recorded `count` results.
async fn run_jobs(lab: &Lab, count: usize, released: watch::Receiver<bool>, step: &Step) -> Result<Jobs> {
    let config = watcher::Config::default().labels(&format!("{}={}", names::OP_LABEL, names::OP_BACKUP));
    let mut events = watcher(Api::<Job>::all(lab.client.clone()), config)
        .applied_objects()
        .boxed();
    let mut jobs = Jobs::default();
    let mut tasks = JoinSet::<Result<()>>::new();
    let mut running = BTreeSet::new();
    let mut recorded = BTreeSet::new();
    while recorded.len() < count {
        let job = tokio::select! {
            job = events.try_next() => job?.context("the watch of Jobs ended")?,
            Some(completed) = tasks.join_next() => {
                completed??;
                continue;
            }
        };
        // The operator sets the TTL after it has recorded the result.
        if job
            .spec
            .as_ref()
            .is_some_and(|spec| spec.ttl_seconds_after_finished.is_some())
        {
            recorded.insert(job.uid());
        }
        if job
            .status
            .as_ref()
            .is_some_and(|status| status.completion_time.is_some())
        {
            running.remove(&job.uid());
        } else if running.insert(job.uid()) {
            jobs.started.push(job.namespace().unwrap_or_default());
            jobs.peak = jobs.peak.max(running.len());
            let lab = lab.clone();
            let mut released = released.clone();
            tasks.spawn(async move {
                tokio::time::sleep(JOB_DURATION).await;
                released.wait_for(|released| *released).await?;
                Box::pin(fake_jobs::complete(&lab, &job)).await
            });
        }
        step.note(format!("{} running, {} finished", running.len(), recorded.len()));
    }
    Ok(jobs)
}

/// Jain's fairness index of how often each of the `namespaces` occurs in `started`: from 1 / `namespaces` to 1.
fn fairness(started: &[String], namespaces: usize) -> f64 {
    let mut counts = BTreeMap::<_, usize>::new();
    for namespace in started {
        *counts.entry(namespace).or_default() += 1;
    }
    let squares: usize = counts.values().map(|count| count * count).sum();
    started.len().pow(2) as f64 / (namespaces * squares) as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn starved_namespaces_lower_the_fairness_index() {
        let started = ["a", "b", "a", "b"].map(str::to_owned);
        assert_eq!(fairness(&started, 2), 1.0);
        assert_eq!(fairness(&started, 4), 0.5);
    }
}
