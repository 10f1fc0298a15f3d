//! Reads the Jobs of restore tests. Tenants create these Jobs, so the operator does not cache them.

use crate::cache::keys::ObjectKey;
use crate::context::{Context, Error};
use crate::restore::RestoreFacts;
use crate::targets;
use futures::StreamExt as _;
use holdfast_api::{Restore, names, restore_test};
use holdfast_runtime::read;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{Event, Pod};
use kube::ResourceExt as _;
use kube::api::ListParams;
use kube::core::PartialObjectMeta;
use std::collections::BTreeMap;
use std::sync::Arc;

/// One run of a restore test.
pub struct Run {
    pub job: Job,
    /// The Job's newest pod. The Job replaces a pod that was evicted.
    pub pod: Option<Pod>,
    /// The result of [`warnings`]. Empty during the normal start of a pod.
    pub warnings: Vec<String>,
    /// Whether each PVC that the Job copies is retired, by its name.
    retired: BTreeMap<String, bool>,
}

impl Run {
    /// Whether the copy that is being populated is of a retired PVC. The pod still needs a volume, which stays empty.
    pub fn skips_current_pvc(&self, facts: &RestoreFacts) -> bool {
        facts
            .source_pvc()
            .is_some_and(|pvc| self.retired.get(pvc) == Some(&true))
    }

    /// Whether the run has nothing to test.
    pub fn skips_all_pvcs(&self) -> bool {
        !self.retired.is_empty() && self.retired.values().all(|is_retired| *is_retired)
    }
}

/// Requeues the Restore of a restore test whenever one of the test's Jobs changes. Never returns.
pub async fn watch_test_jobs(ctx: Arc<Context>) {
    let mut changes = ctx.changes::<PartialObjectMeta<Job>>((), names::RESTORE_TEST_LABEL);
    while let Some(job) = changes.next().await {
        let test = job.labels().get(names::RESTORE_TEST_LABEL);
        let key = test.map(|name| ObjectKey::new(job.namespace().unwrap_or_default(), name));
        if let Some(key) = key.filter(|key| ctx.cache.restore(key).is_some()) {
            ctx.queues.restores.add(key);
        }
    }
}

/// Returns the test's oldest Job that is not being deleted.
pub async fn oldest_job(ctx: &Context, restore: &Restore) -> Result<Option<Job>, Error> {
    let ObjectKey { namespace, name } = ObjectKey::of(restore);
    let params = ListParams::default().labels(&format!("{}={name}", names::RESTORE_TEST_LABEL));
    let mut jobs: Vec<Job> = read::list(&ctx.api(&namespace), &params).await?;
    jobs.retain(|job| job.metadata.deletion_timestamp.is_none());
    Ok(jobs.into_iter().min_by_key(|job| job.creation_timestamp()))
}

/// Reads the Job's pod.
pub async fn run(ctx: &Context, facts: &RestoreFacts, job: Job) -> Result<Run, Error> {
    let namespace = job.namespace().unwrap_or_default();
    let job_uid = job.uid().unwrap_or_default();
    let params = ListParams::default().labels(&format!("batch.kubernetes.io/controller-uid={job_uid}"));
    let pods: Vec<Pod> = read::list(&ctx.api(&namespace), &params).await?;

    Ok(Run {
        pod: pods.into_iter().max_by_key(|pod| pod.creation_timestamp()),
        warnings: Vec::new(),
        retired: retired_pvcs(ctx, facts, &job).unwrap_or_default(),
        job,
    })
}

/// Reads the message of the newest warning event of each reason for the pod, or for the Job if it has no pod.
pub async fn warnings(ctx: &Context, run: &Run) -> Result<Vec<String>, Error> {
    let namespace = run.job.namespace().unwrap_or_default();
    let pod = run.pod.as_ref();
    let uid = pod
        .and_then(|pod| pod.uid())
        .or(run.job.uid())
        .unwrap_or_default();
    let params = ListParams::default().fields(&format!("involvedObject.uid={uid},type=Warning"));
    let mut events: Vec<Event> = read::list(&ctx.api(&namespace), &params).await?;

    // The scheduler always warns about the pod while its volumes are being restored.
    let node = pod.and_then(|pod| pod.spec.as_ref()?.node_name.as_ref());
    if node.is_some() {
        events.retain(|event| event.reason.as_deref() != Some("FailedScheduling"));
    }

    events.sort_by_key(|event| event.creation_timestamp());
    let newest: BTreeMap<_, _> = events
        .into_iter()
        .map(|event| (event.reason, event.message))
        .collect();
    Ok(newest.into_values().flatten().collect())
}

fn retired_pvcs(ctx: &Context, facts: &RestoreFacts, job: &Job) -> Option<BTreeMap<String, bool>> {
    let name = &facts.restore.spec.source.from_policy.as_ref()?.name;
    let policy = ctx
        .cache
        .policy(&ObjectKey::new(facts.source_namespace(), name))?;
    let pvcs = restore_test::copies(job.spec.as_ref()?.template.spec.as_ref()?).into_keys();

    let mut retired = BTreeMap::new();
    for pvc in pvcs {
        let is_retired = targets::of_pvc(&policy, pvc)
            .iter()
            .any(|target| target.is_retired(&ctx.cache));
        retired.insert(pvc.to_owned(), is_retired);
    }
    Some(retired)
}
