//! The steps of the demo in which a faulty controller deletes hundreds of backups, and a user gets them back.
//!
//! The steps count the backups on the repository's volume and watch the delete Jobs, so that they do not rely on
//! the operator's reports.

use anyhow::{Result, ensure};
use holdfast_api::names;
use holdfast_e2e::deletions::is_held;
use holdfast_e2e::jobs::Watch;
use holdfast_e2e::scenario::{DATA_PVC, POLICY, REPOSITORY, SECRET, VAULT_PVC, remove_namespace};
use holdfast_e2e::{Lab, Scenario, eventually, objects};
use serde_json::json;

use super::terminal::{Terminal, during, heading, say};

const SCHEDULE: &str = "hourly";

/// A namespace whose schedule owns the Snapshots of `count` real backups.
pub struct Incident {
    scenario: Scenario,
    watch: Watch,
    count: usize,
}

impl Incident {
    /// Creates the namespace and takes the backups.
    pub async fn prepare(lab: &Lab, ns: &str, count: usize) -> Result<Self> {
        remove_namespace(lab, ns).await?;
        let mut repository = objects::repository(ns, REPOSITORY, VAULT_PVC, SECRET, None);
        repository["spec"]["deletionProtection"] = json!({});
        for object in [
            objects::namespace(ns, "demo"),
            objects::pvc(ns, VAULT_PVC),
            objects::pvc(ns, DATA_PVC),
            objects::secret(ns, SECRET, objects::PASSWORD),
            repository,
            objects::policy(ns, POLICY, REPOSITORY, DATA_PVC, None),
        ] {
            lab.create(object).await?;
        }
        let scenario = Scenario {
            lab: lab.clone(),
            namespace: ns.to_owned(),
        };
        let watch = Watch::start(&lab.client, ns).await?;
        Scenario::fill(lab, ns, DATA_PVC).await?;
        scenario.repository_ready().await?;
        scenario.seeded(SCHEDULE, "Delete", count).await?;
        Ok(Self {
            scenario,
            watch,
            count,
        })
    }

    pub async fn hold(&self, terminal: &Terminal) -> Result<()> {
        let Self { scenario, count, .. } = self;
        heading(&format!(
            "2. Elsewhere, a faulty controller deletes and re-creates a schedule with {count} backups."
        ));
        say("By default the backups would stay, but this schedule has onScheduleDelete: Delete.");
        scenario.delete_schedule(SCHEDULE).await?;
        scenario.schedule(SCHEDULE, "Delete").await?;
        let held = eventually("every deletion to be held", || async {
            let held = scenario.snapshots().await?.into_iter().filter(is_held).count();
            ensure!(held == *count, "{held} of {count} are held");
            Ok(())
        });
        during("Kubernetes deletes the Snapshot objects", held).await?;
        say(format!(
            "Holdfast holds all {count} deletions, because {} or more at once need approval.",
            names::DEFAULT_THRESHOLD
        ));
        terminal
            .show(&format!("kubectl holdfast deletions -n {}", scenario.namespace))
            .await
    }

    pub async fn undelete(&self, terminal: &Terminal) -> Result<()> {
        let Self {
            scenario,
            watch,
            count,
        } = self;
        heading("3. Get the backups back.");
        terminal
            .show(&format!(
                "kubectl holdfast undelete --all -n {}",
                scenario.namespace
            ))
            .await?;
        scenario.managed(*count).await?;
        let stored = during("counting the backups", scenario.count()).await?;
        ensure!(
            stored == *count as u64,
            "the repository has {stored} of {count} backups"
        );
        let jobs = watch.all();
        ensure!(jobs.is_empty(), "delete Jobs ran without approval: {jobs:?}");
        say(format!(
            "No delete Job ran, and the repository still has all {stored} backups."
        ));
        Ok(())
    }
}
