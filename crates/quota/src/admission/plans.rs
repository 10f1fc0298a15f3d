//! Sets a condition and emits an event on a Cozystack Plan when the quota rejects its scheduled BackupJob, and triggers a retry
//! once quota is available.
//!
//! The Plan controller names jobs `<plan>-<scheduled time in Unix minutes>` and retries each scheduled time
//! (a tick) for 300 seconds. Its backoff can delay or drop the run, so Holdfast annotates the Plan to trigger
//! a reconcile.
//!
//! Event names are deterministic, which gives one event per tick across retries and leaders. Dry runs and
//! jobs not named after a recent tick are ignored, so tenants cannot flood events or memory.

use super::AdmissionWebhook;
use holdfast_api::backups::Plan;
use holdfast_api::conditions::ConditionStatus;
use holdfast_api::{conditions, names};
use holdfast_core::reasons::Reason;
use holdfast_quota_core::admission::Request;
use holdfast_runtime::events::{Events, reference_of_kind};
use holdfast_runtime::write::{WriteError, Writer};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::ObjectReference;
use kube::api::Patch;
use kube::{Api, Client, ResourceExt as _};
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// How long the Plan controller retries a tick.
const RETRY_WINDOW: SignedDuration = SignedDuration::from_secs(300);
/// How long a tick is tracked to suppress duplicate events.
const TICK_TTL: SignedDuration = SignedDuration::from_mins(20);
/// The tolerated clock skew of the Plan controller.
const MAX_CLOCK_SKEW: SignedDuration = SignedDuration::from_mins(2);
/// Bounds the ticks tracked per namespace, because tenants create Plans.
const MAX_TICKS_PER_NAMESPACE: usize = 100;
/// The polling interval for available quota.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Channel capacity. Fits the Plans of a large cluster that share a schedule. Excess rejections are only logged.
const CHANNEL_CAPACITY: usize = 8_192;
/// How much of a Plan's name begins the name of its event, which may have 253 characters.
const EVENT_PREFIX_CHARS: usize = 200;

/// A rejected scheduled BackupJob.
#[derive(Debug, Clone)]
pub struct RejectedJob {
    /// Name of its Plan.
    pub plan: String,
    /// Name of the BackupJob.
    pub job: String,
    /// The reason of the event.
    pub reason: Reason,
    pub message: String,
    /// The rejected request.
    pub request: Request,
}

/// The decision on a BackupJob of a Plan.
#[derive(Debug, Clone)]
pub enum PlanNotice {
    Rejected(Box<RejectedJob>),
    Admitted {
        /// Namespace of the Plan.
        namespace: String,
        /// Name of the Plan.
        plan: String,
    },
}

/// A cheaply cloned handle for reporting decisions.
#[derive(Clone)]
pub struct PlanNotifier(mpsc::Sender<PlanNotice>);

impl PlanNotifier {
    /// Creates the handle and its receiver.
    #[must_use]
    pub fn new() -> (Self, mpsc::Receiver<PlanNotice>) {
        let (sender, receiver) = mpsc::channel(CHANNEL_CAPACITY);
        (Self(sender), receiver)
    }

    /// Queues a rejection without blocking.
    pub fn report(&self, rejected: RejectedJob) {
        // If the channel is full, the rejection is only logged.
        let _ = self.0.try_send(PlanNotice::Rejected(Box::new(rejected)));
    }

    /// Queues an admission without blocking. Half of the channel stays free for rejections.
    pub fn admitted(&self, namespace: &str, plan: &str, job: &str) {
        if scheduled_time(plan, job).is_some() && self.0.capacity() > CHANNEL_CAPACITY / 2 {
            // If the notice is lost, the Plan's next admission clears its condition.
            let _ = self.0.try_send(PlanNotice::Admitted {
                namespace: namespace.to_owned(),
                plan: plan.to_owned(),
            });
        }
    }
}

/// When a Plan's rejected backup is retried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlanRetry {
    /// Holdfast annotates the Plan if quota is freed while the Plan controller still retries the tick.
    WhenQuotaIsFreed,
    /// Holdfast triggers no retry.
    OnSchedule,
}

/// A scheduled run that was rejected.
struct Tick {
    rejected: RejectedJob,
    /// When the Plan controller stops retrying.
    until: Timestamp,
    reported_at: Timestamp,
    /// Whether the Plan has been annotated since the last rejection.
    touched: bool,
}

/// Processes decisions until cancelled.
pub async fn run(
    admission: Arc<AdmissionWebhook>,
    mut notices: mpsc::Receiver<PlanNotice>,
    client: Client,
    events: Events,
    retry: PlanRetry,
    end: CancellationToken,
) {
    let mut tracker = TickTracker {
        ticks: BTreeMap::new(),
        client: client.clone(),
        writer: Writer::new(client, admission.leadership.clone()),
        events,
        retry,
    };
    let mut poll = tokio::time::interval(POLL_INTERVAL);
    poll.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);

    loop {
        tokio::select! {
            () = end.cancelled() => return,
            notice = notices.recv() => match notice {
                Some(PlanNotice::Rejected(rejected)) => tracker.on_rejection(*rejected, Timestamp::now()).await,
                Some(PlanNotice::Admitted { namespace, plan }) => tracker.set_condition(&namespace, &plan, None).await,
                None => return,
            },
            _ = poll.tick() => tracker.poll(&admission, Timestamp::now()).await,
        }
    }
}

/// Whether annotating the Plan could still make its controller retry the tick.
fn awaits_retry(tick: &Tick, now: Timestamp) -> bool {
    !tick.touched && now < tick.until
}

/// Tracks rejected ticks by namespace and job name.
struct TickTracker {
    ticks: BTreeMap<(String, String), Tick>,
    client: Client,
    writer: Writer,
    events: Events,
    retry: PlanRetry,
}

impl TickTracker {
    /// Forgets old ticks, and triggers a retry of those that would be admitted now.
    async fn poll(&mut self, admission: &AdmissionWebhook, now: Timestamp) {
        self.ticks
            .retain(|_, tick| now.duration_since(tick.reported_at) < TICK_TTL);
        if self.retry == PlanRetry::OnSchedule || !admission.is_open() {
            return;
        }

        for tick in self.ticks.values_mut().filter(|tick| awaits_retry(tick, now)) {
            if admission.would_admit(&tick.rejected.request) {
                tick.touched = touch_plan(&self.client, &self.writer, &tick.rejected, now).await;
            }
        }
    }

    async fn on_rejection(&mut self, rejected: RejectedJob, now: Timestamp) {
        let namespace = &rejected.request.namespace;
        let key = (namespace.clone(), rejected.job.clone());

        if let Some(tick) = self.ticks.get_mut(&key) {
            // Another job may have used the freed quota, so allow another retry.
            tick.touched = false;
            let previous = std::mem::replace(&mut tick.rejected, rejected.clone());
            if previous.reason != rejected.reason {
                self.set_condition(namespace, &rejected.plan, Some(&rejected))
                    .await;
            }
            return;
        }

        let Some(at) = scheduled_time(&rejected.plan, &rejected.job).filter(|at| is_recent(*at, now)) else {
            return;
        };
        let of_namespace = self.ticks.keys().filter(|(other, _)| other == namespace);
        if of_namespace.count() >= MAX_TICKS_PER_NAMESPACE {
            tracing::debug!(
                namespace,
                job = rejected.job,
                "skipping the Plan event: too many rejected BackupJobs in this namespace"
            );
            return;
        }

        let until = at.checked_add(RETRY_WINDOW).unwrap_or(at);
        let retry = if now < until {
            self.retry
        } else {
            PlanRetry::OnSchedule
        };
        if !report(&self.client, &self.events, &rejected, retry).await {
            return;
        }
        self.set_condition(namespace, &rejected.plan, Some(&rejected))
            .await;

        let tick = Tick {
            rejected,
            until,
            reported_at: now,
            touched: false,
        };
        self.ticks.insert(key, tick);
    }

    /// Sets or removes the condition `BackupRejected`. Cozystack's controller keeps conditions of other types.
    async fn set_condition(&self, namespace: &str, name: &str, rejected: Option<&RejectedJob>) {
        let result = match self.write_condition(namespace, name, rejected).await {
            Err(WriteError::Conflict) => self.write_condition(namespace, name, rejected).await,
            result => result,
        };
        if let Err(error) = result {
            tracing::warn!(%error, namespace, plan = name, "cannot update the BackupRejected condition of the Plan");
        }
    }

    async fn write_condition(
        &self,
        namespace: &str,
        name: &str,
        rejected: Option<&RejectedJob>,
    ) -> Result<(), WriteError> {
        let plans: Api<Plan> = Api::namespaced(self.client.clone(), namespace);
        let Some(plan) = holdfast_runtime::read::find(&plans, name)
            .await
            .map_err(WriteError::Api)?
        else {
            return Ok(());
        };

        let version = plan.resource_version().unwrap_or_default();
        let kind = conditions::BACKUP_REJECTED;
        let mut all = plan.status.unwrap_or_default().conditions;
        let changed = match rejected {
            Some(rejected) => {
                let message = note(&rejected.job, &rejected.message, PlanRetry::OnSchedule);
                conditions::set(
                    &mut all,
                    kind,
                    ConditionStatus::True,
                    rejected.reason,
                    &message,
                    plan.metadata.generation,
                    Timestamp::now(),
                )
            }
            None => conditions::clear(&mut all, kind),
        };

        if changed {
            self.writer
                .patch_status(&plans, name, &version, json!({ "conditions": all }))
                .await?;
        }
        Ok(())
    }
}

/// Whether the Plan controller could plausibly be submitting this tick now.
fn is_recent(tick: Timestamp, now: Timestamp) -> bool {
    let age = now.duration_since(tick);
    age < TICK_TTL && -age <= MAX_CLOCK_SKEW
}

/// Parses the scheduled time from a job name.
fn scheduled_time(plan: &str, job: &str) -> Option<Timestamp> {
    let minutes = job.strip_prefix(plan)?.strip_prefix('-')?;
    if !minutes.bytes().all(|digit| digit.is_ascii_digit()) {
        return None;
    }

    let minutes: i64 = minutes.parse().ok()?;
    Timestamp::from_second(minutes.checked_mul(60)?).ok()
}

/// The deterministic event name for one run of a Plan.
fn event_name(plan: &str, uid: &str, job: &str) -> String {
    let tag = holdfast_core::hash::hex_digest_of([uid, job], 8);
    let plan: String = plan.chars().take(EVENT_PREFIX_CHARS).collect();
    format!("{}.{tag}", plan.trim_end_matches(['-', '.']))
}

/// Emits the event and returns whether the Plan was found.
async fn report(client: &Client, events: &Events, rejected: &RejectedJob, retry: PlanRetry) -> bool {
    let namespace = &rejected.request.namespace;
    let plans: Api<Plan> = Api::namespaced(client.clone(), namespace);
    let plan = match holdfast_runtime::read::find(&plans, &rejected.plan).await {
        Ok(Some(plan)) => plan,
        Ok(None) => return false,
        Err(error) => {
            tracing::warn!(%error, namespace, plan = rejected.plan, "cannot read the Plan to report its rejected BackupJob");
            return false;
        }
    };

    let regarding = ObjectReference {
        name: Some(plan.name_any()),
        namespace: Some(namespace.clone()),
        uid: plan.uid(),
        resource_version: plan.resource_version(),
        ..reference_of_kind::<Plan>()
    };

    let name = event_name(&rejected.plan, &plan.uid().unwrap_or_default(), &rejected.job);
    let note = note(&rejected.job, &rejected.message, retry);
    events
        .publish_once(&name, &regarding, rejected.reason, &note, "CreateBackupJob")
        .await;

    true
}

/// The event message. Mentions an early retry only if one will be triggered.
fn note(job: &str, message: &str, retry: PlanRetry) -> String {
    let retry_hint = match retry {
        PlanRetry::WhenQuotaIsFreed => {
            "The backup is retried at the next scheduled time, or sooner if quota is freed within a few \
             minutes"
        }
        PlanRetry::OnSchedule => "The backup is retried at the next scheduled time",
    };
    format!("the scheduled backup {job} was rejected: {message}. {retry_hint}")
}

/// Annotates the Plan to trigger a reconcile. Returns `false` if the patch should be retried.
async fn touch_plan(client: &Client, writer: &Writer, rejected: &RejectedJob, now: Timestamp) -> bool {
    let plans: Api<Plan> = Api::namespaced(client.clone(), &rejected.request.namespace);
    let patch = json!({ "metadata": { "annotations": { names::QUOTA_AVAILABLE_AT: now.to_string() } } });
    let touched = writer
        .patch_unversioned(&plans, &rejected.plan, &Patch::Merge(patch))
        .await;

    match touched {
        Ok(_) => {
            tracing::info!(
                namespace = rejected.request.namespace,
                plan = rejected.plan,
                job = rejected.job,
                "quota is available again; annotated the Plan to retry its backup"
            );
            true
        }
        // Not found or forbidden: retrying will not help.
        Err(WriteError::Conflict | WriteError::Gone) => true,
        Err(WriteError::Api(kube::Error::Api(status)))
            if (400..500).contains(&status.code) && status.code != 429 =>
        {
            true
        }
        Err(error) => {
            tracing::warn!(%error, plan = rejected.plan, "cannot annotate the Plan; retrying");
            false
        }
    }
}

#[cfg(test)]
mod tests;
