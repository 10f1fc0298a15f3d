//! Adds the problem `BackupsStopped` to the health of a PVC whose schedule or policy is gone, suspended or invalid
//! (`docs/design/health.md#stopped-backups`).

use super::clocks;
use super::observe::Pvc;
use crate::cache::Cache;
use crate::cache::keys::{self, ObjectKey};
use crate::cache::stopped::{is_reportable, was_scheduled};
use crate::context::Context;
use holdfast_api::application::Application;
use holdfast_api::health::{PolicyHealth, Problem, PvcHealth, RecordedMount};
use holdfast_api::protection::{RecordedSchedule, SCHEDULES_LIMIT};
use holdfast_api::workload::uses_pvc;
use holdfast_api::{SnapshotPolicy, names};
use holdfast_core::health::stopped::{Cause, Stop, Usage};
use holdfast_core::reasons::Reason;
use holdfast_runtime::read;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::apps::v1::{Deployment, StatefulSet};
use k8s_openapi::api::core::v1::{Pod, PodSpec};
use kube::ResourceExt as _;
use kube::api::ListParams;
use std::sync::Arc;

/// How often the workloads of a stopped or unprotected PVC are listed. The operator does not watch them.
pub const POLL_INTERVAL: SignedDuration = SignedDuration::from_mins(10);
/// How long other PVCs of the namespace reuse such a listing.
const LISTING_LIFETIME: SignedDuration = SignedDuration::from_secs(30);

/// The value of the policy's `status.health.schedules`. `pvcs` is the new health of its PVCs.
pub fn schedules(cache: &Cache, policy: &SnapshotPolicy, pvcs: &[PvcHealth]) -> Vec<RecordedSchedule> {
    let existing = cache.schedules_of(policy);
    let current: Vec<_> = existing
        .iter()
        .take(SCHEDULES_LIMIT)
        .map(|schedule| RecordedSchedule::of(schedule))
        .collect();
    let Some(previous) = published(policy) else {
        return current;
    };

    // Several schedules are deleted one at a time. Only a later backup shows that the others were meant to remain.
    let is_being_deleted = current
        .iter()
        .all(|schedule| previous.schedules.contains(schedule))
        && last_backup(pvcs) <= last_backup(&previous.pvcs);
    if current.is_empty() || is_being_deleted {
        previous.schedules.clone()
    } else {
        current
    }
}

fn last_backup(pvcs: &[PvcHealth]) -> Timestamp {
    let backups = pvcs.iter().filter_map(|entry| entry.best_backup());
    backups.map(|backup| backup.start_time).max().unwrap_or_default()
}

/// When the policy's stop in this repository began, according to its status. The PVCs of a policy share the time, so
/// that an acceptance also covers a PVC that is added later.
fn published_stop(policy: &SnapshotPolicy, repository: &str) -> Option<Timestamp> {
    let entries = published(policy)?.pvcs.iter();
    entries
        .filter(|entry| {
            // Renaming the repository does not start a new stop.
            let is_former = policy
                .spec
                .repository_refs()
                .all(|named| named.name != entry.repository);
            entry.repository == repository || is_former
        })
        .find_map(|entry| entry.stopped_since)
}

fn published(policy: &SnapshotPolicy) -> Option<&PolicyHealth> {
    policy.status.as_ref()?.health.as_ref()
}

/// Whether the policy has or has had a schedule.
pub fn had_schedule(policy: &SnapshotPolicy) -> bool {
    published(policy).is_some_and(|health| !health.schedules.is_empty())
}

fn runs_on_schedule(cache: &Cache, policy: &SnapshotPolicy) -> bool {
    !policy.spec.suspend
        && cache
            .schedules_of(policy)
            .iter()
            .any(|schedule| schedule.stop_cause().is_none())
}

/// Why the policy takes no scheduled backups of the entry's PVC. `None` if it does, or has only ever run on request.
fn cause(cache: &Cache, policy: &SnapshotPolicy, key: &ObjectKey, entry: &PvcHealth) -> Option<Cause> {
    let is_suspended = keys::repositories(policy)
        .filter(|repository| {
            repository.name() == entry.repository && !cache.excludes(repository, &key.namespace)
        })
        .any(|repository| {
            cache
                .repository(&repository)
                .is_some_and(|view| view.spec.suspend)
        });
    let schedules = cache.schedules_of(policy);
    if !schedules.is_empty() {
        if is_suspended || policy.spec.suspend {
            return Some(Cause::Suspended);
        }
        // A schedule that runs sorts first, and an invalid one before a suspended one.
        return schedules.iter().map(|schedule| schedule.stop_cause()).min()?;
    }

    let had_scheduled_backups = entry.best_backup().is_some()
        && (had_schedule(policy)
            || Pvc::read(cache, key.clone())
                .snapshots
                .iter()
                .any(|view| was_scheduled(view)));
    // A re-created policy has no Snapshots until the next scan, but the PVC's records show the same.
    let awaits_schedule = !had_schedule(policy)
        && !entry.overdue_clocks.is_empty()
        && cache.pvc(key).is_some_and(|pvc| pvc.scheduled_backups.is_some());
    (had_scheduled_backups || awaits_schedule).then_some(Cause::NoSchedule)
}

/// A listing of a namespace's workloads, which consecutive checks share.
pub struct WorkloadListing {
    namespace: String,
    time: Timestamp,
    /// `None` if the listing failed.
    workloads: Option<Workloads>,
}

/// Checks the PVCs of one reconcile.
pub struct Checker<'a> {
    ctx: &'a Context,
    now: Timestamp,
}

impl<'a> Checker<'a> {
    pub fn new(ctx: &'a Context, now: Timestamp) -> Self {
        Self { ctx, now }
    }

    /// Updates the entry of a PVC that the policy names or selects. Returns when to check again.
    pub async fn check_policy(&self, policy: &SnapshotPolicy, entry: &mut PvcHealth) -> Option<Timestamp> {
        let cache = &*self.ctx.cache;
        // An entry that awaits a scan is a copy of the previous one.
        entry
            .problems
            .retain(|problem| problem.reason != Reason::BackupsStopped);
        entry.stopped_since = None;

        let key = ObjectKey::new(&entry.namespace, &entry.pvc);
        let cause = cause(cache, policy, &key, entry)?;

        let mut others = cache.policies_of_pvc(&key);
        others.remove(&ObjectKey::of(policy));
        if others
            .iter()
            .filter_map(|other| cache.policy(other))
            .any(|other| runs_on_schedule(cache, &other))
        {
            return None;
        }

        let unscheduled_since = match cause {
            Cause::NoSchedule => clocks::unscheduled_since(&entry.overdue_clocks),
            Cause::NoPolicy | Cause::InvalidSchedule | Cause::Suspended => None,
        };
        let since = published_stop(policy, &entry.repository)
            .or(unscheduled_since)
            .map_or(self.now, |since| since.min(self.now));
        entry.stopped_since = Some(since);

        let stop = Stop { cause, since };
        let acceptance = policy
            .annotations()
            .get(names::STOP_ACCEPTED)
            .and_then(|time| time.parse().ok());
        if acceptance.is_some_and(|time| stop.is_accepted_by(time, self.now)) {
            entry.overdue_clocks.clear();
            return None;
        }

        self.report(stop, entry).await
    }

    /// Adds the stop to the entry, unless it is intended or the PVC lacks its data. Returns when to check again.
    pub async fn report(&self, stop: Stop, entry: &mut PvcHealth) -> Option<Timestamp> {
        let key = ObjectKey::new(&entry.namespace, &entry.pvc);
        let pvc = self.ctx.cache.pvc(&key)?;
        if !is_reportable(stop.cause, &pvc, entry) {
            return None;
        }

        let is_due = stop.error_at() <= self.now;
        let usage = if is_due && self.is_used(&key).await {
            Usage::Used
        } else {
            Usage::Unused
        };
        entry
            .problems
            .push(Problem::new(&key.name, &stop.problem(usage, self.now)));

        Some(if is_due {
            self.now + POLL_INTERVAL
        } else {
            stop.error_at()
        })
    }

    /// True if the workloads cannot be listed, so that a failure hides no error.
    async fn is_used(&self, pvc: &ObjectKey) -> bool {
        let listing = self.listing(pvc).await;
        listing
            .workloads
            .as_ref()
            .is_none_or(|workloads| workloads.use_pvc(&pvc.name))
    }

    /// Where a Deployment or StatefulSet uses the PVC. `None` if none does, or if they cannot be listed.
    pub async fn mount(&self, pvc: &ObjectKey) -> Option<RecordedMount> {
        let listing = self.listing(pvc).await;
        listing
            .workloads
            .as_ref()?
            .applications
            .iter()
            .find_map(|application| application.mount_of(&pvc.name))
    }

    /// Whether a workload uses this unprotected PVC instead of a protected one. `None` if the workloads cannot be listed.
    pub async fn replaces_protected_pvc(&self, pvc: &ObjectKey) -> Option<bool> {
        let protected = self.ctx.cache.protected_pvcs(&pvc.namespace);
        if !protected.has_mounts() {
            return Some(false);
        }

        let listing = self.listing(pvc).await;
        let workloads: Vec<_> = listing.workloads.as_ref()?.applications.iter().collect();
        Some(!protected.moves_to(&pvc.name, &workloads).is_empty())
    }

    async fn listing(&self, pvc: &ObjectKey) -> Arc<WorkloadListing> {
        let last = self.ctx.last_workloads.lock().clone();
        let listing = match last {
            Some(last) if last.namespace == pvc.namespace && self.now < last.time + LISTING_LIFETIME => last,
            Some(_) | None => {
                let listed = Box::pin(Workloads::list(self.ctx, &pvc.namespace)).await;
                let listed =
                    listed.inspect_err(|error| tracing::warn!(%pvc, %error, "cannot list the workloads"));
                Arc::new(WorkloadListing {
                    namespace: pvc.namespace.clone(),
                    time: self.now,
                    workloads: listed.ok(),
                })
            }
        };

        *self.ctx.last_workloads.lock() = Some(Arc::clone(&listing));
        listing
    }
}

/// The applications of a namespace. Finished pods count, because they stand for their CronJob.
struct Workloads {
    pods: Vec<PodSpec>,
    /// The Deployments and StatefulSets.
    applications: Vec<Application>,
}

impl Workloads {
    async fn list(ctx: &Context, namespace: &str) -> Result<Self, kube::Error> {
        let all = ListParams::default();
        let pods = read::list_non_mover_pods(&ctx.api::<Pod>(namespace)).await?;
        let deployments = read::list(&ctx.api::<Deployment>(namespace), &all).await?;
        let stateful_sets = read::list(&ctx.api::<StatefulSet>(namespace), &all).await?;

        let mut applications: Vec<_> = deployments.into_iter().map(Application::from).collect();
        applications.extend(stateful_sets.into_iter().map(Application::from));
        Ok(Self {
            pods: pods.into_iter().filter_map(|pod| pod.spec).collect(),
            applications,
        })
    }

    fn use_pvc(&self, pvc: &str) -> bool {
        self.pods.iter().any(|pod| uses_pvc(pod, pvc))
            || self
                .applications
                .iter()
                .any(|application| application.pod_with(pvc).is_some())
    }
}
