//! Backs up to and restores from a temporary repository, with either Holdfast's mover or the restic or kopia CLI.
//!
//! The mover creates every repository, so that both clients use the same format and key derivation cost. Each
//! operation starts in an empty home directory, as a Job does. Backups have the settings of `kubectl holdfast protect`.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use anyhow::{Result, ensure};
use holdfast_core::restore::system_directory_rules;
use holdfast_devcluster::seaweed::{BUCKET, KEY_ID, Seaweed};
use holdfast_protocol::metadata::{BackupMetadata, BackupUser, VolumeRead};
use holdfast_protocol::outcome::{OperationResult, Outcome};
use holdfast_protocol::work::{CacheSizes, EngineKind, KopiaFormat};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::files;
use super::process::{self, Usage};
use super::session::{self, Query};

/// The repository password and the S3 secret key.
pub const PASSWORD: &str = "benchmark-password";
/// The compression that `kubectl holdfast protect` chooses.
pub(super) const COMPRESSOR: &str = "zstd";
/// The default of `spec.verification`.
pub(super) const VERIFIED_PERCENT: u8 = 1;
const NAMESPACE: &str = "namespace";
/// Files for the mover, and environment variables for the CLIs.
pub(super) const SECRETS: [(&str, &str); 4] = [
    ("KOPIA_PASSWORD", PASSWORD),
    ("RESTIC_PASSWORD", PASSWORD),
    ("AWS_ACCESS_KEY_ID", KEY_ID),
    ("AWS_SECRET_ACCESS_KEY", PASSWORD),
];

/// The programs and storage that all runs of a benchmark part share.
pub struct Setup {
    pub engine: EngineKind,
    pub mover: PathBuf,
    pub cli: PathBuf,
    /// `None` selects the filesystem backend.
    pub s3: Option<Seaweed>,
    pub directory: TempDir,
    /// The format of new Kopia repositories. `None` is the default.
    pub format: Option<KopiaFormat>,
}

impl Setup {
    /// The directory to back up.
    pub fn source(&self) -> PathBuf {
        self.directory.path().join("source")
    }
}

#[derive(Clone, Copy)]
pub enum Client {
    Mover,
    Cli,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Operation {
    Backup,
    /// Restores the latest backup into an empty directory.
    Restore,
}

/// The Jobs of a rollback, in their order.
#[derive(Clone, Copy)]
pub enum RollbackJob {
    DryRun,
    SafetyBackup,
    Restore,
}

/// A repository and the client that currently uses it.
pub struct Repository<'a> {
    pub setup: &'a Setup,
    pub client: Client,
    /// The address of the S3 server. `None` selects the filesystem backend.
    pub endpoint: Option<SocketAddr>,
    /// The directory to back up.
    pub source: PathBuf,
    /// The hostname of the mover's backups.
    namespace: String,
    /// The mover's persistent cache.
    cache: Option<TempDir>,
    /// On S3, only the name is used, as the prefix.
    pub(super) directory: Arc<TempDir>,
    unique_id: Option<String>,
    pub(super) snapshot_ids: Vec<String>,
    /// The position in `snapshot_ids` of the backup that a rollback restores.
    rollback_to: usize,
}

impl<'a> Repository<'a> {
    pub fn create(setup: &'a Setup, client: Client) -> Result<Self> {
        Self::create_at(setup, client, setup.s3.as_ref().map(|server| server.address))
    }

    /// Like [`Self::create`], through another `endpoint` of the S3 server.
    pub fn create_at(setup: &'a Setup, client: Client, endpoint: Option<SocketAddr>) -> Result<Self> {
        let directory = TempDir::with_prefix_in("repository-", &setup.directory)?;
        let mut repository = Self {
            setup,
            client,
            endpoint,
            source: setup.source(),
            namespace: NAMESPACE.to_owned(),
            cache: None,
            directory: Arc::new(directory),
            unique_id: None,
            snapshot_ids: Vec::new(),
            rollback_to: 0,
        };
        let home = TempDir::new_in(&setup.directory)?;
        repository.run_mover(home.path(), json!({ "bootstrap": { "create": true } }))?;
        if matches!(client, Client::Cli) && setup.engine == EngineKind::Kopia {
            repository.set_kopia_policy()?;
        }
        Ok(repository)
    }

    /// The same repository as a ClusterRepository of `namespace`, which has its own source and a persistent cache.
    pub fn shared_with(&self, namespace: String) -> Result<Self> {
        Ok(Self {
            setup: self.setup,
            client: Client::Mover,
            endpoint: self.endpoint,
            source: self.source.join(&namespace),
            namespace,
            cache: Some(TempDir::new_in(&self.setup.directory)?),
            directory: Arc::clone(&self.directory),
            unique_id: self.unique_id.clone(),
            snapshot_ids: Vec::new(),
            rollback_to: 0,
        })
    }

    /// Runs an operation. Fails if the client fails or the restored files differ from the source.
    pub fn measure(&mut self, operation: Operation) -> Result<Usage> {
        let home = TempDir::new_in(&self.setup.directory)?;
        let target = home.path().join("target");
        fs::create_dir(&target)?;
        let usage = self.run(home.path(), operation, &target)?;
        if operation == Operation::Restore {
            files::compare(&self.source, &target)?;
        }
        Ok(usage)
    }

    /// Runs an operation without checking its result. A restore writes to `target`.
    pub fn run(&mut self, home: &Path, operation: Operation, target: &Path) -> Result<Usage> {
        files::flush()?;
        match self.client {
            Client::Mover => self.run_mover(home, self.mover_operation(operation, target)),
            Client::Cli => self.transfer_with_cli(operation, target),
        }
    }

    /// Verifies all backups with the operator's defaults.
    pub fn verify(&mut self) -> Result<Usage> {
        let home = TempDir::new_in(&self.setup.directory)?;
        let verify = json!({ "source": source(&self.namespace), "readPercent": VERIFIED_PERCENT });
        self.run_mover(home.path(), json!({ "verify": verify }))
    }

    /// Starts a browse session and gets one answer. Fails if downloaded files differ from the source.
    pub fn browse(&self, query: Query) -> Result<Usage> {
        let home = TempDir::new_in(&self.setup.directory)?;
        let target = home.path().join("target");
        let browse = json!({ "wanted": source(&self.namespace), "session": session::settings() });
        let mover = self.mover(home.path(), json!({ "browse": browse }))?;

        let request = query.request(self.last_two());
        let usage = process::measure_server(mover, |log| session::ask(log, &request, &target))?;
        if query == Query::Download {
            files::compare(&self.source, &target)?;
        }
        Ok(usage)
    }

    /// The IDs of the last two backups, oldest first.
    pub(super) fn last_two(&self) -> [&str; 2] {
        let ids = self.snapshot_ids.last_chunk();
        ids.map(|ids| ids.each_ref().map(String::as_str))
            .unwrap_or_default()
    }

    /// Makes later rollbacks restore the backup that is now the latest, instead of the first.
    pub fn roll_back_to_latest(&mut self) {
        self.rollback_to = self.snapshot_ids.len().saturating_sub(1);
    }

    /// Runs one Job of a rollback of the source, with the operator's options.
    pub fn run_rollback_job(&mut self, job: RollbackJob) -> Result<Usage> {
        let chosen = self.snapshot_ids.get(self.rollback_to);
        let mut operation;
        match job {
            RollbackJob::SafetyBackup => {
                let mut metadata = BackupMetadata::new("data", BackupUser::default());
                metadata.safety = true;
                metadata.read = Some(VolumeRead::Live);
                operation = self.mover_operation(Operation::Backup, &self.source);
                let item = &mut operation["backup"]["items"][0];
                item["tags"] = [metadata.tag()].into_iter().collect();
                item["rollbackTo"] = json!(chosen);
            }
            RollbackJob::DryRun | RollbackJob::Restore => {
                operation = self.mover_operation(Operation::Restore, &self.source);
                let item = &mut operation["restore"]["item"];
                item["snapshotId"] = json!(chosen);
                item["rollback"] = json!(true);
                item["options"]["existing"] = json!("replace");
                item["options"]["deleteExtra"] = json!(true);
                if matches!(job, RollbackJob::DryRun) {
                    item["dryRun"] = json!(true);
                    item["checkSafetyBackup"] = json!(true);
                } else {
                    item["dataCheck"] = json!("Exists");
                    item["safetyBackup"] = json!(self.snapshot_ids.last());
                }
            }
        }

        let home = TempDir::new_in(&self.setup.directory)?;
        self.run_mover(home.path(), operation)
    }

    /// The prefix of a repository on S3, with a trailing slash.
    pub(super) fn prefix(&self) -> String {
        format!(
            "{}/",
            self.directory.path().file_name().unwrap_or_default().display()
        )
    }

    /// The backup or restore request passed to the mover, with the operator's default options.
    fn mover_operation(&self, operation: Operation, target: &Path) -> Value {
        let uid = format!("uid-{}", self.snapshot_ids.len());
        match operation {
            Operation::Backup => {
                let mut item = backup_item(&uid, &self.source);
                item["source"] = source(&self.namespace);
                if !self.snapshot_ids.is_empty() {
                    item["known"] =
                        json!({ "ids": self.snapshot_ids, "attemptedSince": jiff::Timestamp::now() });
                }
                json!({ "backup": { "items": [item] } })
            }
            Operation::Restore => json!({ "restore": { "item": {
                "uid": uid, "source": source(&self.namespace), "snapshotId": self.snapshot_ids.last(), "to": target,
                "exclusive": true,
                "options": {
                    "existing": "reject", "deleteExtra": false, "owners": true, "sparse": true, "strictMetadata": false,
                },
            } } }),
        }
    }

    /// The command that runs `operation`, with its files in `home`.
    fn mover(&self, home: &Path, operation: Value) -> Result<Command> {
        let backend = match self.endpoint {
            Some(server) => json!({ "s3": {
                "name": BUCKET, "prefix": self.prefix(), "endpoint": server, "disableTls": true,
            } }),
            None => json!({ "filesystem": { "path": self.directory.path() } }),
        };
        let spec = json!({
            "version": holdfast_protocol::VERSION,
            "cluster": "benchmark",
            "repository": {
                "engine": self.setup.engine, "backend": backend,
                "passwordKey": "KOPIA_PASSWORD", "uniqueId": self.unique_id, "kopia": self.setup.format,
                "cache": self.cache.is_some().then(CacheSizes::default),
            },
            "operation": operation,
        });
        fs::write(home.join("spec"), spec.to_string())?;
        for (name, value) in SECRETS {
            fs::write(home.join(name), value)?;
        }
        let mut mover = isolated(&self.setup.mover, home);
        mover
            .env("HOLDFAST_WORK_PATH", home.join("spec"))
            .env("HOLDFAST_TERMINATION_PATH", home.join("outcome"))
            .env("HOLDFAST_SECRET_DIR", home)
            .env("HOLDFAST_BACKEND_DIR", home)
            .env("KOPIA_BIN", &self.setup.cli)
            // As in the mover image.
            .env("MALLOC_ARENA_MAX", "2")
            .env("TZ", "UTC0");
        if let Some(cache) = &self.cache {
            mover.env("HOLDFAST_CACHE_DIR", cache.path());
        }
        Ok(mover)
    }

    pub fn run_mover(&mut self, home: &Path, operation: Value) -> Result<Usage> {
        let usage = process::measure(vec![self.mover(home, operation)?])?;
        let outcome = Outcome::decode(&fs::read_to_string(home.join("outcome"))?)?;
        ensure!(outcome.error.is_none(), "the mover failed: {:?}", outcome.error);
        self.unique_id = self.unique_id.take().or(outcome.unique_id.map(Into::into));
        if let OperationResult::BackedUp { first, .. } = outcome.result {
            self.snapshot_ids
                .extend(first.map(|taken| taken.snapshot_id.into()));
        }
        Ok(usage)
    }
}

fn source(namespace: &str) -> Value {
    json!({ "username": "policy", "hostname": namespace, "path": "/data" })
}

/// A backup request for the mover. Like the operator's, it has the tag that makes the mover scan the files' owners.
pub fn backup_item(uid: &str, read_from: &Path) -> Value {
    let mut metadata = BackupMetadata::new("data", BackupUser::default());
    metadata.read = Some(VolumeRead::Live);
    let tags: Value = [metadata.tag()].into_iter().collect();
    let options =
        json!({ "ignore": system_directory_rules(), "ignoreCacheDirs": false, "compressor": COMPRESSOR });
    json!({ "uid": uid, "source": source(NAMESPACE), "readFrom": read_from, "tags": tags, "options": options })
}

/// A command that keeps its configuration, cache and temporary files in `home`.
pub(super) fn isolated(program: &Path, home: &Path) -> Command {
    let mut command = Command::new(program);
    command.env_clear().env("HOME", home).env("TMPDIR", home);
    command
}
