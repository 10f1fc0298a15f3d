//! Plans and writes the restore tests of `protect --test` (`docs/design/restores.md#restore-tests`).

mod subject;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, bail};
use holdfast_api::protection::{Manager, RecordedTest, SIZE_LIMIT};
use holdfast_api::{Restore, SnapshotPolicy};
use k8s_openapi::api::batch::v1::CronJob;
use k8s_openapi::api::core::v1::{PodSpec, ServiceAccount};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use kube::ResourceExt as _;

use super::Args;
use super::plan::PolicyPlan;
use super::state::NamespaceState;
use crate::client::connect::Connection;
use crate::client::manifest::Manifest;
use crate::client::objects;
use crate::client::patch::RequestMode;
use crate::protection::restore_test::manifests::{self, PlannedTest};
use crate::protection::restore_test::{self, RestoreTest, pod};

/// The flags of `protect` that concern restore tests.
#[derive(Debug, Clone, clap::Args)]
pub struct TestArgs {
    /// Every week, run this shell command in the application's image on a restored copy of the newest backup. Without
    /// a command, update the existing test after the application has changed.
    #[arg(long, value_name = "COMMAND", num_args = 0..=1, default_missing_value = "", conflicts_with = "all")]
    // Empty if the flag has no command.
    test: Option<String>,
    /// The container to test. Defaults to the pod's default container, or the first that writes to a protected PVC.
    #[arg(long, value_name = "NAME", requires = "test")]
    test_container: Option<String>,
    /// StorageClass of the test's temporary volumes. Defaults to that of each PVC.
    #[arg(long, value_name = "NAME", requires = "test")]
    test_storage_class: Option<String>,
    /// Remove the restore test.
    #[arg(long, conflicts_with_all = ["test", "all"])]
    no_test: bool,
}

impl TestArgs {
    /// Whether the flags add, update or remove a test.
    pub fn is_set(&self) -> bool {
        self.test.is_some() || self.no_test
    }
}

/// The restore tests that `protect` writes and removes.
#[derive(Default)]
pub struct TestPlan {
    tests: Vec<PlannedTest>,
    /// The names of the tests to remove.
    obsolete: Vec<String>,
    /// What the backups of each changed policy record about its test. `None` if the test is removed.
    records: BTreeMap<String, Option<RecordedTest>>,
}

impl TestPlan {
    /// Plans a test for each pod that mounts PVCs of the policies. Reads the ServiceAccounts and the repositories.
    ///
    /// # Errors
    /// Fails if no container mounts a policy's PVCs, if there is no command, or if another tool would undo the change.
    pub async fn read(
        connection: &Connection,
        state: &NamespaceState,
        args: &Args,
        plans: &[PolicyPlan],
    ) -> Result<Self> {
        let mut accounts = Vec::new();
        let may_rebuild = args.flags.dry_run.is_some() || plans.iter().any(|plan| !plan.sources.is_empty());
        if args.test.test.is_some() || (may_rebuild && !state.inventory.restore_tests.is_empty()) {
            accounts = objects::list(connection, Some(&state.namespace), None).await?;
        }

        let mut this = Self::default();
        for plan in plans {
            let pod_labels = restore_test::pod_labels(connection, &plan.policy.object).await?;
            this.add(state, args, plan, &accounts, &pod_labels)?;
        }
        Ok(this)
    }

    /// Plans the changes to the tests of one policy.
    fn add(
        &mut self,
        state: &NamespaceState,
        args: &Args,
        plan: &PolicyPlan,
        accounts: &[ServiceAccount],
        pod_labels: &BTreeMap<String, String>,
    ) -> Result<()> {
        let TestArgs { test, no_test, .. } = &args.test;
        let policy = plan.name();
        let existing: Vec<_> = state
            .inventory
            .restore_tests
            .iter()
            .filter(|test| test.policy() == policy)
            .collect();

        let is_dry_run = args.flags.dry_run.is_some();
        // The printed manifests replace those in Git, so they must include the existing tests.
        let prints_existing = is_dry_run && args.flags.output.is_structured() && !existing.is_empty();
        let follows_sources = !plan.sources.is_empty() && !existing.is_empty();
        if test.is_none() && !no_test && !prints_existing && !follows_sources {
            return Ok(());
        }

        if !is_dry_run
            && let Some(tool) = existing
                .iter()
                .find_map(|test| Manager::of(&test.restore.metadata))
        {
            let tool = tool.name();
            bail!(
                "{tool} manages the restore test of policy {policy} and would undo the change. Nothing was changed. To \
                 print the manifests to commit, add --dry-run -o yaml"
            );
        }

        self.obsolete.extend(existing.iter().map(|test| test.name()));
        if *no_test {
            self.records.insert(policy.to_owned(), None);
            return Ok(());
        }

        self.build_tests(state, args, plan, &existing, accounts, pod_labels)
    }

    /// Plans a test for each pod that mounts the policy's PVCs. The `existing` tests supply what the flags omit.
    fn build_tests(
        &mut self,
        state: &NamespaceState,
        args: &Args,
        plan: &PolicyPlan,
        existing: &[&RestoreTest],
        accounts: &[ServiceAccount],
        pod_labels: &BTreeMap<String, String>,
    ) -> Result<()> {
        let TestArgs {
            test, test_container, ..
        } = &args.test;
        let policy = plan.name();
        let previous = existing.iter().find_map(|test| test.container());
        let command = test
            .as_deref()
            .filter(|script| !script.trim().is_empty())
            .map(pod::shell_command)
            .or_else(|| previous?.command.clone())
            .with_context(|| format!("policy {policy} has no restore test yet: give --test a command"))?;

        let mut record = RecordedTest {
            script: pod::script(&command),
            ..RecordedTest::default()
        };
        for (index, mut subject) in subject::find(state, &args.targets, plan)?.into_iter().enumerate() {
            let name = manifests::name(policy, index);
            let current = existing.iter().copied().find(|test| test.name() == name);
            subject.choose_container(
                test_container.as_deref(),
                previous.map(|container| container.name.as_str()),
            )?;
            subject.inherit_pull_secrets(accounts);
            subject.storage_class.clone_from(&args.test.test_storage_class);

            let pod = pod::build(&subject, &name, &command, current);
            check_classes(state, args, &pod)?;
            self.tests.push(PlannedTest::new(
                &plan.policy.object,
                &name,
                &pod,
                pod_labels,
                current,
            )?);
            self.obsolete.retain(|other| *other != name);
            if let Some(container) = pod.containers.first() {
                record.container.clone_from(&container.name);
            }
            record.pods.push(pod::to_record(pod));
        }

        // Without the pods, a recovery can still offer the script for the deployed application.
        if serde_json::to_string(&record)?.len() > SIZE_LIMIT {
            record.pods.clear();
        }
        self.records.insert(policy.to_owned(), Some(record));
        Ok(())
    }

    /// The names of the policies that get new or updated tests.
    pub fn policies(&self) -> BTreeSet<&str> {
        self.tests.iter().map(|test| test.policy.as_str()).collect()
    }

    /// A paragraph about each test that is written or removed.
    pub fn summaries(&self) -> impl Iterator<Item = String> {
        let removed = self
            .obsolete
            .iter()
            .map(|name| format!("Restore test {name} is removed."));
        self.tests.iter().map(|test| test.summary.clone()).chain(removed)
    }

    /// The objects of the tests, without owners.
    pub fn manifests(&self) -> Result<Vec<Manifest>> {
        let mut manifests = Vec::new();
        for test in &self.tests {
            manifests.push(Manifest::of(&test.network_policy)?);
            manifests.push(Manifest::of(&test.restore)?);
            manifests.push(Manifest::of(&test.cron_job)?);
        }
        Ok(manifests)
    }

    /// Writes and removes the tests. Each is owned by one of `policies`, so that it is deleted with its policy.
    pub async fn write(
        &self,
        connection: &Connection,
        policies: &[SnapshotPolicy],
        mode: RequestMode,
    ) -> Result<()> {
        for test in &self.tests {
            let owner = policies.iter().find(|policy| policy.name_any() == test.policy);
            test.write(connection, owner, mode).await?;
        }
        if mode.is_dry_run() {
            return Ok(());
        }

        for name in &self.obsolete {
            objects::delete::<CronJob>(connection, name).await?;
            objects::delete::<NetworkPolicy>(connection, name).await?;
            objects::delete::<Restore>(connection, name).await?;
        }

        for policy in policies {
            if let Some(record) = self.records.get(&policy.name_any()) {
                restore_test::record_on_policy(connection, policy, record.as_ref()).await?;
            }
        }
        Ok(())
    }
}

/// Fails unless Holdfast may create the temporary volumes of the test's pod.
fn check_classes(state: &NamespaceState, args: &Args, pod: &PodSpec) -> Result<()> {
    if let Some(name) = &args.test.test_storage_class
        && state.classes.lacks(name)
    {
        bail!(
            "there is no StorageClass {name}: `kubectl describe configmap {} -n {}` lists them",
            holdfast_api::names::REPOSITORIES_CONFIG_MAP,
            state.namespace
        );
    }

    for (pvc, copy) in holdfast_api::restore_test::copies(pod) {
        if let Some(cause) = state
            .classes
            .shared_directory(copy.spec.storage_class_name.as_deref())
        {
            bail!(
                "a restore test of PVC {pvc} could delete live data: {cause}. Nothing was changed. Use --test with \
                 --test-storage-class and a class that gives each volume its own directory, or use --no-test"
            );
        }
    }
    Ok(())
}
