//! The step of the demo that shows backup storage quota: a Cozystack tenant reaches its size limit, and cannot
//! bypass the limit by deleting its Backups.

use anyhow::{Result, ensure};
use holdfast_api::ledger::ArtifactState;
use holdfast_api::names;
use holdfast_e2e::cozystack::{self, Admission, CLASS, QUOTA, SIZED, Tenant};
use holdfast_e2e::scenario::{remove_namespace, suffix};
use holdfast_e2e::{TIMEOUT, eventually, objects};
use serde_json::{Value, json};

use super::terminal::{Terminal, during, heading, say};

const HEADING: &str = "5. A Cozystack tenant reaches its quota for backup storage.";
const APPLICATION: &str = "database";
const BACKUPS: [&str; 2] = ["monday", "tuesday"];
const BACKUP_BYTES: u64 = 5 << 30;
/// The total size of [`BACKUPS`].
const LIMIT: &str = "10Gi";

/// A namespace with a size limit, in a cluster that has Cozystack's CRDs but none of its controllers.
pub struct Quota<'a> {
    terminal: &'a Terminal,
    tenant: Tenant,
}

impl<'a> Quota<'a> {
    /// Installs the CRDs, creates the namespace, and checks that a BackupJob is admitted below the limit.
    pub async fn prepare(terminal: &'a Terminal, namespace: &str) -> Result<Self> {
        let lab = &terminal.lab;
        cozystack::install(&lab.client).await?;
        cozystack::class(lab).await?;

        remove_namespace(lab, namespace).await?;
        lab.create(objects::namespace(namespace, "demo")).await?;
        let tenant = Tenant::limit(lab, namespace.to_owned(), json!({ names::QUOTA_SIZE: LIMIT })).await?;

        // The backups of an earlier demo stay charged, even though their namespace was deleted.
        if !tenant.records().await?.is_empty() {
            terminal
                .kubectl(namespace, "holdfast quota write-off --all --yes")
                .await?;
        }

        eventually("a BackupJob to be admitted below the limit", || async {
            let job = tenant.job(BACKUPS[0], SIZED, APPLICATION, BACKUP_BYTES);
            let rejection = lab.rejection(job).await?;
            ensure!(rejection.is_none(), "{rejection:?}");
            Ok(())
        })
        .await?;
        Ok(Self { terminal, tenant })
    }

    /// Explains why the step does not run on a user's own cluster.
    pub fn skip() {
        heading(HEADING);
        say(
            "With --kubeconfig, the demo skips this step, which writes Cozystack's CRDs and made-up Backups.",
        );
    }

    pub async fn reach_limit(&self) -> Result<()> {
        heading(HEADING);
        say("No Cozystack driver runs here, so the demo itself writes two Backups that claim 5Gi each.");
        for name in BACKUPS {
            self.tenant.lab.create(self.backup(name)).await?;
        }
        self.show_usage(ArtifactState::Attributed).await?;

        let rejection = self
            .tenant
            .exceed_quota("wednesday", APPLICATION, BACKUP_BYTES)
            .await?;
        say("The tenant's next BackupJob is rejected:");
        println!("{rejection}");
        Ok(())
    }

    pub async fn delete_backups(&self) -> Result<()> {
        self.show(&format!("delete backups.{} --all", names::BACKUPS_GROUP))
            .await?;
        self.show_usage(ArtifactState::Retained).await?;

        let admission = self
            .tenant
            .request("thursday", SIZED, APPLICATION, BACKUP_BYTES)
            .await?;
        ensure!(
            matches!(&admission, Admission::Rejected(message) if message.contains("exceeded quota")),
            "the quota did not reject the BackupJob: {admission:?}"
        );
        say("That freed nothing, because this kind of driver keeps the data. BackupJobs are still rejected.");
        Ok(())
    }

    /// Waits until every backup is charged in `state` and the usage equals the limit, and shows the ResourceQuota.
    async fn show_usage(&self, state: ArtifactState) -> Result<()> {
        let charged = eventually("the backups to be charged", || async {
            let artifacts = self.tenant.records().await?;
            let statuses = artifacts.iter().filter_map(|artifact| artifact.status.as_ref());
            let count = statuses.filter(|status| status.state == state).count();
            ensure!(count == BACKUPS.len(), "{count} Artifacts are {state:?}");
            Ok(())
        });
        during("counting the backups", charged).await?;

        let count = BACKUPS.len().to_string();
        self.tenant.until_used(LIMIT, &count, TIMEOUT).await?;
        self.show(&format!("get quota {QUOTA}")).await
    }

    /// A Backup, as a driver records it after a BackupJob.
    fn backup(&self, name: &str) -> Value {
        let namespace = &self.tenant.namespace;
        // An earlier demo's URI would name data that is already written off.
        let uri = format!("s3://backups/{namespace}/{APPLICATION}/{name}-{}.db", suffix());

        json!({
            "apiVersion": format!("{}/{}", names::BACKUPS_GROUP, names::BACKUPS_VERSION),
            "kind": "Backup",
            "metadata": { "name": name, "namespace": namespace },
            "spec": {
                "applicationRef": { "apiGroup": names::APPLICATION_GROUP, "kind": SIZED, "name": APPLICATION },
                "strategyRef": { "apiGroup": names::STRATEGY_GROUP, "kind": SIZED, "name": CLASS },
                "takenAt": jiff::Timestamp::now(),
            },
            "status": { "phase": "Ready", "artifact": { "uri": uri, "sizeBytes": BACKUP_BYTES } },
        })
    }

    async fn show(&self, arguments: &str) -> Result<()> {
        self.terminal.show(&self.tenant.namespace, arguments).await
    }
}
