//! Builds, finds and starts restore tests. A test is a CronJob with a Restore of the same name, whose status has the results
//! (`docs/design/restores.md#restore-tests`).

pub mod manifests;
pub mod pod;
pub mod subject;

use std::collections::BTreeMap;

use anyhow::Result;
use holdfast_api::protection::RecordedTest;
use holdfast_api::shared::RepositoryKind;
use holdfast_api::{Restore, SnapshotPolicy, names};
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::{Container, PersistentVolumeClaimTemplate, PodSpec};
use kube::api::ListParams;
use kube::api::ObjectMeta;
use kube::{Resource as _, ResourceExt as _};

use crate::backups::{catalog, runs};
use crate::client::budget::Budget;
use crate::client::connect::{Connection, scoped};
use crate::client::objects;
use crate::client::pages::Pages;
use crate::client::patch::{MergePatch, RequestMode};
use crate::workloads::pods::pod_of_cron_job;

/// The restore test of one pod of an application.
#[derive(Debug)]
pub struct RestoreTest {
    pub restore: Restore,
    /// The CronJob that starts the test's runs; `None` if it was deleted.
    pub cron_job: Option<CronJob>,
}

/// Returns the tests that `restores` belong to. Lists the CronJobs of `namespace` (`None` for all) only if there is a test.
pub async fn find(
    connection: &Connection,
    namespace: Option<&str>,
    mut restores: Vec<Restore>,
    budget: &mut Budget,
) -> Result<Vec<RestoreTest>> {
    restores.retain(Restore::is_test);
    if restores.is_empty() {
        return Ok(Vec::new());
    }

    let params = ListParams::default().labels(names::RESTORE_TEST_LABEL);
    let pages = Pages::new(scoped::<CronJob>(connection, namespace), params);
    let listed = budget
        .list(pages, |_| true)
        .await
        .map_err(|error| objects::failed("list", "cronjobs", namespace, error))?;
    let mut cron_jobs: BTreeMap<_, _> = listed
        .into_iter()
        .map(|cron_job| ((cron_job.namespace(), cron_job.name_any()), cron_job))
        .collect();

    let tests = restores.into_iter().map(|restore| RestoreTest {
        cron_job: cron_jobs.remove(&(restore.namespace(), restore.name_any())),
        restore,
    });
    Ok(tests.collect())
}

impl RestoreTest {
    /// The name of the test's CronJob, Restore and NetworkPolicy.
    pub fn name(&self) -> String {
        self.restore.name_any()
    }

    /// The name of the SnapshotPolicy whose backups are tested.
    pub fn policy(&self) -> &str {
        self.restore
            .spec
            .source
            .from_policy
            .as_ref()
            .map_or("", |policy| &policy.name)
    }

    fn pod(&self) -> Option<&PodSpec> {
        pod_of_cron_job(self.cron_job.as_ref()?)
    }

    /// The container that runs the test's command.
    pub fn container(&self) -> Option<&Container> {
        self.pod()?.containers.first()
    }

    /// The templates of the restored copies, by the name of the application's PVC.
    pub fn copies(&self) -> BTreeMap<&str, &PersistentVolumeClaimTemplate> {
        self.pod()
            .map(holdfast_api::restore_test::copies)
            .unwrap_or_default()
    }

    /// Whether the test belongs to `policy` and has only retired PVCs. The operator then skips its runs.
    pub fn is_retired(&self, policy: &SnapshotPolicy) -> bool {
        let copies = self.copies();
        policy.metadata.namespace == self.restore.metadata.namespace
            && policy.name_any() == self.policy()
            && !copies.is_empty()
            && copies.keys().all(|pvc| policy.is_retired(pvc))
    }
}

/// The `podLabels` of the repository from which the policy's tests restore. Empty if that does not exist.
pub async fn pod_labels(
    connection: &Connection,
    policy: &SnapshotPolicy,
) -> Result<BTreeMap<String, String>> {
    let Some(reference) = policy.spec.repository_refs().next() else {
        return Ok(BTreeMap::new());
    };

    let labels = match catalog::repository_spec(connection, reference).await {
        Some(spec) => spec.mover_defaults.and_then(|defaults| defaults.pod_labels),
        None if reference.kind == RepositoryKind::ClusterRepository => {
            let recorded = catalog::usable_repositories(connection).await?;
            let found = recorded
                .into_iter()
                .flatten()
                .find(|usable| usable.name == reference.name);
            found.map(|usable| usable.pod_labels)
        }
        None => None,
    };
    Ok(labels.unwrap_or_default())
}

/// Stores or removes the annotation from which the policy's backups record its test.
pub async fn record_on_policy(
    connection: &Connection,
    policy: &SnapshotPolicy,
    test: Option<&RecordedTest>,
) -> Result<()> {
    let key = names::RESTORE_TEST_SETTINGS;
    let mut new = policy.clone();
    match test {
        Some(test) => new
            .annotations_mut()
            .insert(key.to_owned(), serde_json::to_string(test)?),
        None => new.annotations_mut().remove(key),
    };

    let patch = MergePatch::between(policy, &new);
    if !patch.is_empty() {
        objects::patch::<SnapshotPolicy>(connection, &policy.name_any(), &patch, RequestMode::Persist)
            .await?;
    }
    Ok(())
}

/// Creates a Job from the CronJob's template, as `kubectl create job --from` does.
pub async fn start(connection: &Connection, cron_job: &CronJob) -> Result<Job> {
    let template = cron_job.spec.clone().unwrap_or_default().job_template;
    let job = Job {
        metadata: ObjectMeta {
            generate_name: Some(format!("{}-", cron_job.name_any())),
            namespace: cron_job.namespace(),
            owner_references: cron_job.controller_owner_ref(&()).map(|owner| vec![owner]),
            ..template.metadata.unwrap_or_default()
        },
        spec: template.spec,
        status: None,
    };

    runs::create(connection, &job, RequestMode::Persist).await
}
