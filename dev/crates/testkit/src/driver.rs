//! A fake Cozystack backup driver that runs BackupJobs by writing archives to a real S3 bucket.
//!
//! Like the real drivers, it keeps running when its BackupJob is deleted, creates the Backup as Ready just
//! before the BackupJob succeeds, and frees nothing when a Backup is deleted. The `Etcd` strategy reports
//! URI, size and checksum; `MongoDB` reports only the URI.

use std::collections::HashSet;
use std::sync::{Arc, Mutex};

use anyhow::{Context, Result};
use futures::TryStreamExt as _;
use holdfast_api::backups::{Backup, BackupClass, BackupJob};
use jiff::Timestamp;
use kube::api::{Api, Patch, PatchParams, PostParams};
use kube::runtime::{WatchStreamExt as _, watcher};
use kube::{Client, ResourceExt as _};
use object_store::ObjectStoreExt as _;
use object_store::aws::AmazonS3;
use object_store::path::Path;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::bucket::Bucket;

/// BackupJob annotation that sets the archive size in bytes.
const BYTES: &str = "standin.holdfast/bytes";
const DEFAULT_BYTES: usize = 1 << 20;
/// API group of Cozystack's backup strategies.
const GROUP: &str = "strategy.backups.cozystack.io";

/// Arguments of `holdfast-testkit driver`.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    bucket: Bucket,
}

/// Runs BackupJobs until the process is stopped.
pub async fn run(args: &Args) -> Result<()> {
    let client = Client::try_default().await?;
    let store = args.bucket.open()?;
    let driver = Arc::new(Driver {
        client: client.clone(),
        store,
        bucket: args.bucket.name.clone(),
        started: Mutex::default(),
    });
    println!("running BackupJobs, writing to s3://{}", args.bucket.name);
    watcher(Api::<BackupJob>::all(client), watcher::Config::default())
        .default_backoff()
        .applied_objects()
        .try_for_each(|job| {
            let driver = Arc::clone(&driver);
            async move {
                let uid = job.uid().unwrap_or_default();
                let fresh = job.status.as_ref().is_none_or(|status| status.phase.is_none())
                    && driver.started.lock().is_ok_and(|mut started| started.insert(uid));
                if fresh {
                    tokio::spawn(async move {
                        let name = format!("{}/{}", job.namespace().unwrap_or_default(), job.name_any());
                        match driver.run_job(&job).await {
                            Ok(summary) => println!("{name}: {summary}"),
                            Err(error) => println!("{name}: {error:#}"),
                        }
                    });
                }
                Ok(())
            }
        })
        .await?;
    Ok(())
}

struct Driver {
    client: Client,
    store: AmazonS3,
    bucket: String,
    /// UIDs of started BackupJobs, since a watch may deliver an object twice.
    started: Mutex<HashSet<String>>,
}

/// An uploaded archive and the fields that its Backup reports.
struct Archive {
    uri: String,
    artifact: Value,
    metadata: Value,
}

impl Driver {
    async fn run_job(&self, job: &BackupJob) -> Result<String> {
        let classes: Api<BackupClass> = Api::all(self.client.clone());
        let class = classes
            .get(&job.spec.backup_class_name)
            .await
            .with_context(|| format!("cannot get BackupClass {}", job.spec.backup_class_name))?;
        let Some(strategy) = class.spec.strategy_for(&job.spec.application_ref).cloned() else {
            return Ok("ignored: the BackupClass has no strategy for this application kind".to_owned());
        };
        if strategy.api_group.as_deref() != Some(GROUP) {
            return Ok("ignored: the strategy belongs to another driver".to_owned());
        }
        let namespace = job.namespace().context("the BackupJob has no namespace")?;
        let jobs: Api<BackupJob> = Api::namespaced(self.client.clone(), &namespace);
        let began = Timestamp::now();
        self.status(&jobs, job, &json!({ "phase": "Running", "startedAt": began }))
            .await?;
        let bytes = job
            .annotations()
            .get(BYTES)
            .map_or(Ok(DEFAULT_BYTES), |text| text.parse())
            .with_context(|| format!("annotation {BYTES}"))?;
        let prefix = format!("{namespace}/{}", job.spec.application_ref.name);
        let archive = match strategy.kind.as_str() {
            "Etcd" => self.etcd(&prefix, &job.name_any(), bytes).await?,
            "MongoDB" => self.mongodb(&prefix, &job.name_any(), bytes).await?,
            other => return Ok(format!("ignored: strategy kind {other} is not supported")),
        };
        if jobs.get_opt(&job.name_any()).await?.and_then(|now| now.uid()) != job.uid() {
            return Ok(format!(
                "{} was written, but the BackupJob was deleted",
                archive.uri
            ));
        }
        let backup = json!({
            "apiVersion": "backups.cozystack.io/v1alpha1", "kind": "Backup",
            "metadata": { "name": job.name_any(), "namespace": namespace },
            "spec": {
                "applicationRef": job.spec.application_ref,
                "planRef": job.spec.plan_ref,
                "strategyRef": strategy,
                "takenAt": began,
                "driverMetadata": archive.metadata,
            },
            "status": { "phase": "Ready", "artifact": archive.artifact },
        });
        let backup: Backup = serde_json::from_value(backup)?;
        let backups: Api<Backup> = Api::namespaced(self.client.clone(), &namespace);
        match backups.create(&PostParams::default(), &backup).await {
            Ok(_) => {}
            // The real drivers adopt an existing Backup.
            Err(kube::Error::Api(status)) if status.code == 409 => {}
            Err(error) => return Err(error).context("cannot create the Backup"),
        }
        let done = json!({
            "phase": "Succeeded", "completedAt": Timestamp::now(),
            "backupRef": { "name": job.name_any() },
        });
        self.status(&jobs, job, &done).await?;
        Ok(format!("{} was written", archive.uri))
    }

    async fn status(&self, jobs: &Api<BackupJob>, job: &BackupJob, status: &Value) -> Result<()> {
        let patch = Patch::Merge(json!({ "status": status }));
        match jobs
            .patch_status(&job.name_any(), &PatchParams::default(), &patch)
            .await
        {
            Ok(_) => Ok(()),
            // The run continues after its BackupJob is deleted.
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
            Err(error) => Err(error).context("cannot update the BackupJob status"),
        }
    }

    async fn etcd(&self, prefix: &str, name: &str, bytes: usize) -> Result<Archive> {
        let key = format!("{prefix}/{name}.db");
        let content = vec![b'e'; bytes];
        let checksum: String = Sha256::digest(&content)
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect();
        self.store.put(&Path::from(key.as_str()), content.into()).await?;
        let uri = format!("s3://{}/{key}", self.bucket);
        Ok(Archive {
            artifact: json!({ "uri": uri, "sizeBytes": bytes, "checksum": format!("sha256:{checksum}") }),
            metadata: json!({
                "etcd.aenix.io/backup-name": name,
                "etcd.aenix.io/bucket": self.bucket,
                "etcd.aenix.io/key": format!("{prefix}/"),
            }),
            uri,
        })
    }

    /// Writes metadata and data under one prefix, like a real dump.
    async fn mongodb(&self, prefix: &str, name: &str, bytes: usize) -> Result<Archive> {
        let key = format!("{prefix}/{name}");
        let half = bytes / 2;
        for (file, size) in [("metadata.json", half), ("data.gz", bytes - half)] {
            let path = Path::from(format!("{key}/{file}"));
            self.store.put(&path, vec![b'm'; size].into()).await?;
        }
        let uri = format!("s3://{}/{key}", self.bucket);
        Ok(Archive {
            artifact: json!({ "uri": uri }),
            metadata: json!({
                "psmdb.percona.com/backup-name": name,
                "psmdb.percona.com/destination": uri,
            }),
            uri,
        })
    }
}
