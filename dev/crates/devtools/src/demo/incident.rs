//! The steps of the demo that show mass-deletion protection: a faulty controller deletes a schedule, and Kubernetes
//! deletes the Snapshots that the schedule owns.
//!
//! The steps list the backups on the repository's volume and watch the delete Jobs, so that they do not rely on
//! the operator's reports.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_api::names;
use holdfast_e2e::deletions::uids;
use holdfast_e2e::jobs::Watch;
use holdfast_e2e::scenario::{DATA_PVC, POLICY, REPOSITORY, SECRET, VAULT_PVC, remove_namespace};
use holdfast_e2e::seed::Member;
use holdfast_e2e::{Scenario, count, objects};
use serde_json::json;

use super::terminal::{Terminal, during, heading, say};

const SCHEDULE: &str = "hourly";
/// The number of held backups that the user keeps.
const UNDELETED: usize = 3;

/// What a schedule says about its own deletion.
#[derive(Debug, Clone, Copy)]
pub enum OnScheduleDelete {
    Unset,
    Delete,
}

/// A namespace whose schedule owns the Snapshots of real backups.
pub struct Incident<'a> {
    terminal: &'a Terminal,
    scenario: Scenario,
    delete_jobs: Watch,
    /// The schedule's Snapshots, oldest first.
    members: Vec<Member>,
}

impl<'a> Incident<'a> {
    /// Creates the namespace and takes `count` backups.
    pub async fn prepare(
        terminal: &'a Terminal,
        namespace: &str,
        on_delete: OnScheduleDelete,
        count: usize,
    ) -> Result<Self> {
        let lab = &terminal.lab;
        remove_namespace(lab, namespace).await?;

        let mut repository = objects::repository(namespace, REPOSITORY, VAULT_PVC, SECRET, None);
        repository["spec"]["deletionProtection"] = json!({});
        for object in [
            objects::namespace(namespace, "demo"),
            objects::pvc(namespace, VAULT_PVC),
            objects::pvc(namespace, DATA_PVC),
            objects::secret(namespace, SECRET, objects::PASSWORD),
            repository,
            objects::policy(namespace, POLICY, REPOSITORY, DATA_PVC, None),
        ] {
            lab.create(object).await?;
        }

        let scenario = Scenario {
            lab: lab.clone(),
            namespace: namespace.to_owned(),
        };
        let delete_jobs = Watch::start(&lab.client, namespace).await?;
        Scenario::fill(lab, namespace, DATA_PVC).await?;
        scenario.repository_ready().await?;

        let (_, members) = scenario.seeded(SCHEDULE, "Delete", count).await?;
        let incident = Self {
            terminal,
            scenario,
            delete_jobs,
            members,
        };
        match on_delete {
            OnScheduleDelete::Unset => incident.reset_schedule().await?,
            OnScheduleDelete::Delete => {}
        }
        Ok(incident)
    }

    /// Removes the schedule's setting, and waits until the operator has given the default to its Snapshots.
    async fn reset_schedule(&self) -> Result<()> {
        let patch = json!({ "spec": { "deletion": null } });
        for arguments in [
            &format!("patch snapshotschedule {SCHEDULE} --type=merge -p '{patch}'"),
            "wait kopiasnap --all --for=jsonpath={.spec.onScheduleDelete}=Retain --timeout=5m",
        ] {
            self.terminal.kubectl(&self.scenario.namespace, arguments).await?;
        }
        Ok(())
    }

    /// Deletes a schedule that has the default settings.
    pub async fn retain(&self) -> Result<()> {
        let count = self.members.len();
        heading(&format!(
            "2. A faulty controller deletes a schedule with {count} backups."
        ));
        self.show(&format!("delete snapshotschedule {SCHEDULE}")).await?;

        let deleted = uids(&self.members);
        let retained = self.scenario.events("SnapshotRetainedOnScheduleDelete", &deleted);
        during("Kubernetes deletes the Snapshot objects", retained).await?;
        say("Kubernetes deleted the schedule's Snapshot objects. By default, Holdfast keeps their data.");
        self.check_nothing_is_deleted().await
    }

    /// Waits until the backups that [`Self::retain`] kept have Snapshots again.
    pub async fn check_rediscovery(&self) -> Result<()> {
        let count = self.members.len();
        during("waiting for a scan", self.scenario.managed(count)).await?;
        say(format!(
            "\nMeanwhile, Holdfast has returned the {count} backups of step 2 to their policy."
        ));
        self.check_nothing_is_deleted().await
    }

    /// Deletes a schedule that asks for its backups to be deleted with it.
    pub async fn hold(&self) -> Result<()> {
        let count = self.members.len();
        heading(&format!(
            "3. The controller deletes another schedule, with {count} backups and onScheduleDelete: Delete."
        ));
        // The protection also works in a cluster that blocks the webhook.
        if let Err(error) = self.scenario.lab.records_users(Duration::from_secs(15)).await {
            say(format!("Holdfast will not know who deleted it: {error:#}"));
        }
        self.show(&format!("delete snapshotschedule {SCHEDULE}")).await?;

        let held = self.scenario.held(&self.members);
        during("Kubernetes deletes the Snapshot objects", held).await?;
        say(format!(
            "Holdfast holds all {count} deletions, because {} or more at once need approval.",
            names::DEFAULT_THRESHOLD
        ));
        self.check_nothing_is_deleted().await?;
        self.show("holdfast deletions").await
    }

    /// Undeletes the newest of the held backups, and approves the deletion of the others.
    pub async fn review(&self) -> Result<()> {
        let (approved, kept) = self.members.split_at(self.members.len() - UNDELETED);
        let kept_names: Vec<&str> = kept.iter().map(|member| member.name.as_str()).collect();
        let kept_ids = self.snapshot_ids(kept).await?;

        heading(&format!(
            "4. Keep the {UNDELETED} newest backups, and approve the other deletions."
        ));
        self.show(&format!("holdfast undelete {}", kept_names.join(" ")))
            .await?;
        self.scenario.held(approved).await?;
        self.show(&format!("holdfast approve repository/{REPOSITORY} --yes"))
            .await?;
        during("deleting the backups", self.scenario.left(&kept_names)).await?;

        self.delete_jobs.wait_idle().await?;
        let jobs = self.delete_jobs.all();
        let [job] = &jobs[..] else {
            bail!("{} delete Jobs ran instead of one: {jobs:?}", jobs.len());
        };
        ensure!(
            job.succeeded && job.members == uids(approved),
            "the Job did not delete exactly the approved backups: {job:?}"
        );

        let stored = self.stored_ids().await?;
        ensure!(
            stored == kept_ids,
            "the repository has the backups {stored:?} instead of {kept_ids:?}"
        );
        say(format!(
            "One Job deleted the {} approved backups. The repository has exactly the {UNDELETED} undeleted ones.",
            approved.len()
        ));
        Ok(())
    }

    async fn check_nothing_is_deleted(&self) -> Result<()> {
        let count = self.members.len();
        let stored = self.stored_ids().await?.len();
        ensure!(stored == count, "the repository has {stored} of {count} backups");

        let jobs = self.delete_jobs.all();
        ensure!(jobs.is_empty(), "delete Jobs ran without approval: {jobs:?}");
        say(format!(
            "No delete Job ran, and the repository still has all {count} backups."
        ));
        Ok(())
    }

    /// The snapshot IDs that the Snapshots of `members` record.
    async fn snapshot_ids(&self, members: &[Member]) -> Result<BTreeSet<String>> {
        let mut ids = BTreeSet::new();
        for member in members {
            let snapshot = self.scenario.snapshot(&member.name).await?;
            let recorded = snapshot
                .and_then(|snapshot| snapshot.status?.snapshot)
                .with_context(|| format!("Snapshot {} records no backup", member.name))?;
            ids.insert(recorded.kopia_snapshot_id.into());
        }
        Ok(ids)
    }

    /// The snapshot IDs on the repository's volume.
    async fn stored_ids(&self) -> Result<BTreeSet<String>> {
        let ids = count::ids(&self.scenario.lab, &self.scenario.namespace, VAULT_PVC);
        during("listing the repository", ids).await
    }

    async fn show(&self, arguments: &str) -> Result<()> {
        self.terminal.show(&self.scenario.namespace, arguments).await
    }
}
