//! Plans and writes the restore tests of `protect --test` (`docs/design/backups.md#restore-tests`).

mod manifests;
mod pod;
mod subject;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_api::{Restore, SnapshotPolicy, names};
use k8s_openapi::api::batch::v1::CronJob;
use k8s_openapi::api::core::v1::ServiceAccount;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use kube::api::{Patch, PatchParams};
use kube::{Resource as _, ResourceExt as _};
use serde::Serialize;

use super::plan::PolicyPlan;
use super::state::NamespaceState;
use super::{Args, update};
use crate::client::MANAGER;
use crate::client::connect::{Connection, scoped};
use crate::client::manifest::Manifest;
use crate::client::objects::{self, Object};
use manifests::PlannedTest;

/// The flags of `protect` that concern restore tests.
#[derive(Debug, Clone, clap::Args)]
pub struct TestArgs {
    /// Every week, run this shell command in the application's image on a restored copy of the newest backup. Without
    /// a command, update the existing test after the application has changed.
    #[arg(long, value_name = "COMMAND", num_args = 0..=1, default_missing_value = "", conflicts_with = "all")]
    test: Option<String>,
    /// The container to test. Defaults to the pod's default container, or the first that writes to a protected PVC.
    #[arg(long, value_name = "NAME", requires = "test")]
    test_container: Option<String>,
    /// Remove the restore test.
    #[arg(long, conflicts_with_all = ["test", "all"])]
    no_test: bool,
}

/// The restore tests that `protect` writes and removes.
#[derive(Default)]
pub struct TestPlan {
    tests: Vec<PlannedTest>,
    /// The names of the tests to remove.
    obsolete: Vec<String>,
}

impl TestPlan {
    /// Plans a test for each pod that mounts PVCs of the policies. Reads the namespace's ServiceAccounts.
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
        if args.test.test.is_some()
            || (args.flags.dry_run.is_some() && !state.inventory.restore_tests.is_empty())
        {
            accounts = objects::list(connection, Some(&state.namespace), None).await?;
        }
        let mut this = Self::default();
        for plan in plans {
            this.add(state, args, plan, &accounts)?;
        }
        Ok(this)
    }

    fn add(
        &mut self,
        state: &NamespaceState,
        args: &Args,
        plan: &PolicyPlan,
        accounts: &[ServiceAccount],
    ) -> Result<()> {
        let TestArgs {
            test,
            test_container,
            no_test,
        } = &args.test;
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
        if test.is_none() && !no_test && !prints_existing {
            return Ok(());
        }
        if !is_dry_run && let Some(tool) = existing.iter().find_map(|test| update::manager(&test.restore)) {
            bail!(
                "{tool} manages the restore test of policy {policy} and would undo the change. Nothing was changed. To \
                 print the manifests to commit, add --dry-run -o yaml"
            );
        }
        self.obsolete.extend(existing.iter().map(|test| test.name()));
        if *no_test {
            return Ok(());
        }
        let previous = existing.iter().find_map(|test| test.container());
        let command = test
            .as_deref()
            .filter(|script| !script.trim().is_empty())
            .map(pod::shell_command);
        let command = command
            .or_else(|| previous?.command.clone())
            .with_context(|| format!("policy {policy} has no restore test yet: give --test a command"))?;
        for (index, mut subject) in subject::find(state, &args.targets, plan)?.into_iter().enumerate() {
            let name = manifests::name(policy, index);
            let current = existing.iter().copied().find(|test| test.name() == name);
            subject.choose_container(
                test_container.as_deref(),
                previous.map(|container| container.name.as_str()),
            )?;
            subject.inherit_pull_secrets(accounts);
            let pod = pod::build(&subject, &name, &command, current);
            self.tests
                .push(PlannedTest::new(state, plan, &name, &pod, current)?);
            self.obsolete.retain(|other| *other != name);
        }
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
        dry_run: bool,
    ) -> Result<()> {
        for test in &self.tests {
            let owner = policies.iter().find(|policy| policy.name_any() == test.policy);
            apply(connection, &test.network_policy, owner, dry_run).await?;
            apply(connection, &test.restore, owner, dry_run).await?;
            apply(connection, &test.cron_job, owner, dry_run).await?;
        }
        if dry_run {
            return Ok(());
        }
        for name in &self.obsolete {
            objects::delete::<CronJob>(connection, name).await?;
            objects::delete::<NetworkPolicy>(connection, name).await?;
            objects::delete::<Restore>(connection, name).await?;
        }
        Ok(())
    }
}

/// Applies a restore test's CronJob, Restore or NetworkPolicy server-side. Fails if an unrelated object has its name.
async fn apply<K: Object + Serialize>(
    connection: &Connection,
    object: &K,
    owner: Option<&SnapshotPolicy>,
    dry_run: bool,
) -> Result<()> {
    let name = &object.name_any();
    let current = objects::find::<K>(connection, name).await?;
    ensure!(
        current.is_none_or(|current| current.labels().contains_key(names::RESTORE_TEST_LABEL)),
        "{} {name} exists and does not belong to a restore test: rename or delete it",
        K::kind(&())
    );
    let mut owned = object.clone();
    owned.meta_mut().owner_references = Some(
        owner
            .and_then(|policy| policy.owner_ref(&()))
            .into_iter()
            .collect(),
    );
    let params = PatchParams {
        dry_run,
        ..PatchParams::apply(MANAGER).force()
    };
    let namespace = Some(connection.namespace.as_str());
    let applied = scoped::<K>(connection, namespace)
        .patch(name, &params, &Patch::Apply(Manifest::of(&owned)?))
        .await;
    applied
        .map(drop)
        .map_err(|error| objects::failed("patch", &K::plural(&()), namespace, error))
}
