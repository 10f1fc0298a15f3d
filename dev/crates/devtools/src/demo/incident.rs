//! Demo steps 2 and 3: a faulty controller deletes schedules that own hundreds of Snapshots.
//!
//! The steps count the backups on the repository's volume and watch the delete Jobs, so that they do not rely on
//! the operator's reports.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use holdfast_api::{Snapshot, conditions, names};
use holdfast_e2e::jobs::Watch;
use holdfast_e2e::scenario::{DATA_PVC, POLICY, REPOSITORY, SECRET, VAULT_PVC};
use holdfast_e2e::{Lab, Poll, Scenario, TIMEOUT, objects, until};
use kube::api::ListParams;
use serde_json::json;

use super::terminal::{Progress, Terminal};
use crate::progress::{print_line, seconds};

/// The schedule with the default `onScheduleDelete: Retain`.
const RETAINING: &str = "nightly";
/// The schedule with `onScheduleDelete: Delete`.
const DELETING: &str = "hourly";
/// Maximum Snapshots per delete Job.
const BATCH: usize = 200;

/// A namespace whose two schedules own Snapshots of real backups in one repository.
pub struct Incident {
    scenario: Scenario,
    watch: Watch,
    progress: Progress,
    /// The number of Snapshots of [`RETAINING`].
    retained: usize,
    /// The UIDs of the Snapshots of [`DELETING`].
    wave: BTreeSet<String>,
}

impl Incident {
    /// Creates the namespace, with `count` Snapshots for step 2 and half as many for step 3.
    pub async fn prepare(lab: &Lab, ns: &str, count: usize, progress: Progress) -> Result<Self> {
        let mut repository = objects::repository(ns, REPOSITORY, VAULT_PVC, SECRET, None);
        repository["spec"]["deletionProtection"] = json!({});
        // Step 3 counts the discovered Snapshots, which the policy would otherwise adopt.
        repository["spec"]["catalog"] = json!({ "adoption": "Ignore" });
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
        // Both sets are complete before the first deletion, whose scan would discover backups that are being seeded.
        let ((_, retained), (_, wave)) = futures::try_join!(
            scenario.seeded(RETAINING, "Retain", count),
            scenario.seeded(DELETING, "Delete", count / 2),
        )?;
        Ok(Self {
            scenario,
            watch,
            progress,
            retained: retained.len(),
            wave: wave.into_iter().map(|member| member.uid).collect(),
        })
    }

    /// Step 2: by default, the Snapshot objects are deleted and the backups stay.
    pub async fn keep_backups(&self) -> Result<()> {
        let started = Instant::now();
        let count = self.retained;
        print_line(format!(
            "\n2. In namespace {}, a faulty controller deletes and re-creates a schedule that owns {count} Snapshots.",
            self.scenario.namespace
        ));
        self.flap(RETAINING, "Retain").await?;
        self.progress
            .during("Kubernetes deletes the Snapshots", self.until_gone(RETAINING))
            .await?;
        let stored = self.ensure_nothing_deleted().await?;
        print_line(format!(
            "   Kubernetes deleted all {count} Snapshot objects ({}). Holdfast started no delete Job, and the \
             repository still has all of its {stored} backups.",
            seconds(started.elapsed())
        ));
        Ok(())
    }

    /// Step 3: with `onScheduleDelete: Delete`, the deletions are held, approved and then done in batches.
    pub async fn hold_and_approve(&self, terminal: &Terminal) -> Result<()> {
        let ns = &self.scenario.namespace;
        let count = self.wave.len();
        print_line(format!(
            "\n3. The same happens to a schedule with {count} Snapshots that opted in to onScheduleDelete: Delete."
        ));
        self.flap(DELETING, "Delete").await?;
        self.progress
            .during("Kubernetes deletes the Snapshots", self.until_held())
            .await?;
        self.ensure_nothing_deleted().await?;
        print_line(format!(
            "   Holdfast holds all {count} deletions, because {} or more at once need approval. No backup is lost.",
            names::DEFAULT_THRESHOLD
        ));
        let started = Instant::now();
        let approve = format!("kubectl holdfast approve repository/{REPOSITORY} --yes -n {ns}");
        print_line(terminal.show(&approve).await?);
        self.progress
            .during("deleting the approved backups", self.until_gone(DELETING))
            .await?;
        let batches = self.verified_batches().await?;
        print_line(format!(
            "   Holdfast deleted the {count} backups in {}, with one Job at a time. Backups per Job: {batches:?}.",
            seconds(started.elapsed())
        ));
        let discovered = format!("{}=discovered", names::ORIGIN_LABEL);
        let listing = self.until_count(&discovered, self.retained);
        self.progress
            .during("waiting for the next scan of the repository", listing)
            .await?;
        print_line(format!(
            "   The {} backups of step 2 remain, and Holdfast has created new Snapshot objects for them.",
            self.retained
        ));
        Ok(())
    }

    /// Deletes and re-creates a schedule twice.
    async fn flap(&self, schedule: &str, on_delete: &str) -> Result<()> {
        for _ in 0..2 {
            self.scenario.delete_schedule(schedule).await?;
            self.scenario.schedule(schedule, on_delete).await?;
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        Ok(())
    }

    /// Checks that no delete Job ever existed and that every backup is stored. Returns the number of backups.
    async fn ensure_nothing_deleted(&self) -> Result<usize> {
        let jobs = self.watch.all();
        ensure!(jobs.is_empty(), "delete Jobs ran without approval: {jobs:?}");
        let stored = self.scenario.count().await?;
        let seeded = self.retained + self.wave.len();
        ensure!(
            stored == seeded as u64,
            "the repository has {stored} of {seeded} backups"
        );
        Ok(seeded)
    }

    /// Checks that as few Jobs as possible deleted exactly the approved backups, one Job at a time. Returns the
    /// number of backups of each Job.
    async fn verified_batches(&self) -> Result<Vec<usize>> {
        let jobs = self.watch.all();
        let sizes: Vec<_> = jobs.iter().map(|job| job.members.len()).collect();
        let members: BTreeSet<_> = jobs.into_iter().flat_map(|job| job.members).collect();
        ensure!(
            members == self.wave && sizes.len() <= self.wave.len().div_ceil(BATCH),
            "{} deletions were approved, but the delete Jobs had {sizes:?} members",
            self.wave.len()
        );
        let peak = self.watch.peak();
        ensure!(peak <= 1, "{peak} delete Jobs ran concurrently");
        let stored = self.scenario.count().await?;
        ensure!(
            stored == self.retained as u64,
            "the repository has {stored} backups instead of {}",
            self.retained
        );
        Ok(sizes)
    }

    async fn until_gone(&self, schedule: &str) -> Result<()> {
        self.until_count(&format!("{}={schedule}", names::SCHEDULE_LABEL), 0)
            .await
    }

    /// Waits until exactly `wanted` Snapshots match the label selector.
    async fn until_count(&self, selector: &str, wanted: usize) -> Result<()> {
        let api = self.scenario.lab.api::<Snapshot>(&self.scenario.namespace);
        let params = ListParams::default().labels(selector);
        until(
            &format!("{wanted} Snapshots with {selector}"),
            TIMEOUT,
            || async {
                let found = api.list_metadata(&params).await?.items.len();
                Ok(self.poll(found == wanted, format!("{found} Snapshots")))
            },
        )
        .await
    }

    async fn until_held(&self) -> Result<()> {
        let api = self.scenario.lab.api::<Snapshot>(&self.scenario.namespace);
        let params = ListParams::default().labels(&format!("{}={DELETING}", names::SCHEDULE_LABEL));
        until("every deletion to be held", TIMEOUT, || async {
            let all = api.list(&params).await?.items;
            let held = all
                .iter()
                .filter_map(|snapshot| snapshot.status.as_ref())
                .filter(|status| conditions::is_true(&status.conditions, conditions::DELETION_HELD))
                .count();
            Ok(self.poll(held == self.wave.len(), format!("{held} of {} held", all.len())))
        })
        .await?;
        self.scenario
            .repository_condition(conditions::MASS_DELETION_HELD, |held| held.status == "True")
            .await
            .map(drop)
    }

    /// Shows `seen` as progress, and converts it to the result of a poll.
    fn poll(&self, is_done: bool, seen: String) -> Poll<()> {
        self.progress.note(&seen);
        if is_done {
            Poll::Ready(())
        } else {
            Poll::Pending(seen)
        }
    }
}
