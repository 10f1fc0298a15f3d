//! Backs up to and restores from a temporary repository, with either Holdfast's mover or the restic or kopia CLI.
//!
//! The mover creates every repository, so that both clients use the same format and key derivation cost. Each
//! operation starts in an empty home directory, as a Job does. Backups have the settings of `kubectl holdfast protect`.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::rc::Rc;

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

/// The repository password and the S3 secret key.
pub const PASSWORD: &str = "benchmark-password";
/// The compression that `kubectl holdfast protect` chooses.
const COMPRESSOR: &str = "zstd";
const NAMESPACE: &str = "namespace";
/// Files for the mover, and environment variables for the CLIs.
const SECRETS: [(&str, &str); 4] = [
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
    directory: Rc<TempDir>,
    unique_id: Option<String>,
    snapshot_ids: Vec<String>,
}

impl<'a> Repository<'a> {
    pub fn create(setup: &'a Setup, client: Client) -> Result<Self> {
        let directory = TempDir::with_prefix_in("repository-", &setup.directory)?;
        let mut repository = Self {
            setup,
            client,
            endpoint: setup.s3.as_ref().map(|server| server.address),
            source: setup.source(),
            namespace: NAMESPACE.to_owned(),
            cache: None,
            directory: Rc::new(directory),
            unique_id: None,
            snapshot_ids: Vec::new(),
        };
        let home = TempDir::new_in(&setup.directory)?;
        repository.run_mover(home.path(), json!({ "bootstrap": { "create": true } }))?;
        if matches!(client, Client::Cli) && setup.engine == EngineKind::Kopia {
            repository.set_kopia_policy(home.path())?;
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
            directory: Rc::clone(&self.directory),
            unique_id: self.unique_id.clone(),
            snapshot_ids: Vec::new(),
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
        match (self.client, self.setup.engine) {
            (Client::Mover, _) => self.run_mover(home, self.mover_operation(operation, target)),
            (Client::Cli, EngineKind::Restic) => self.run_restic(home, operation, target),
            (Client::Cli, EngineKind::Kopia) => self.run_kopia(home, operation, target),
        }
    }

    /// Runs one Job of a rollback of the source to its first backup, with the operator's options.
    pub fn run_rollback_job(&mut self, job: RollbackJob) -> Result<Usage> {
        let chosen = self.snapshot_ids.first();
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
    fn prefix(&self) -> String {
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

    pub fn run_mover(&mut self, home: &Path, operation: Value) -> Result<Usage> {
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

        let usage = process::measure(vec![mover])?;
        let outcome = Outcome::decode(&fs::read_to_string(home.join("outcome"))?)?;
        ensure!(outcome.error.is_none(), "the mover failed: {:?}", outcome.error);
        self.unique_id = self.unique_id.take().or(outcome.unique_id.map(Into::into));
        if let OperationResult::BackedUp { first, .. } = outcome.result {
            self.snapshot_ids
                .extend(first.map(|taken| taken.snapshot_id.into()));
        }
        Ok(usage)
    }

    fn run_restic(&self, home: &Path, operation: Operation, target: &Path) -> Result<Usage> {
        let mut restic = isolated(&self.setup.cli, home);
        restic.envs(SECRETS).args(["--quiet", "--repo"]);
        match self.endpoint {
            Some(server) => restic.arg(format!("s3:http://{server}/{BUCKET}/{}", self.prefix())),
            None => restic.arg(self.directory.path()),
        };
        match operation {
            Operation::Backup => restic.args(["backup", "."]).current_dir(&self.source),
            Operation::Restore => restic.args(["restore", "latest", "--target"]).arg(target),
        };
        process::measure(vec![restic])
    }

    /// The kopia CLI, with its configuration in `home`.
    fn kopia(&self, home: &Path) -> Command {
        let mut kopia = isolated(&self.setup.cli, home);
        kopia.envs(SECRETS).env("KOPIA_CHECK_FOR_UPDATES", "false");
        // The mover does not pay for maintenance or log files either.
        kopia.args(["--no-progress", "--no-auto-maintenance", "--disable-file-logging"]);
        kopia
    }

    /// The command that connects the kopia CLI to the repository.
    fn connect_kopia(&self, home: &Path) -> Command {
        let mut connect = self.kopia(home);
        connect.args(["repository", "connect"]);
        match self.endpoint {
            Some(server) => connect
                .args([
                    "s3",
                    "--disable-tls",
                    "--bucket",
                    BUCKET,
                    "--prefix",
                    &self.prefix(),
                ])
                .arg(format!("--endpoint={server}")),
            None => connect.args(["filesystem", "--path"]).arg(self.directory.path()),
        };
        connect
    }

    /// Makes the kopia CLI compress and exclude the same files as the mover.
    fn set_kopia_policy(&self, home: &Path) -> Result<()> {
        let mut set = self.kopia(home);
        set.args(["policy", "set", "--global", "--ignore-cache-dirs=false"])
            .arg(format!("--compression={COMPRESSOR}"));
        for rule in system_directory_rules() {
            set.arg(format!("--add-ignore={rule}"));
        }
        process::measure(vec![self.connect_kopia(home), set]).map(drop)
    }

    fn run_kopia(&self, home: &Path, operation: Operation, target: &Path) -> Result<Usage> {
        let mut transfer = self.kopia(home);
        match operation {
            Operation::Backup => transfer.args(["snapshot", "create"]).arg(&self.source),
            Operation::Restore => {
                // Only the mover's backups have a known ID.
                let backup = self
                    .snapshot_ids
                    .last()
                    .map_or(self.source.clone(), PathBuf::from);
                transfer.arg("restore").arg(backup).arg(target)
            }
        };
        process::measure(vec![self.connect_kopia(home), transfer])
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
fn isolated(program: &Path, home: &Path) -> Command {
    let mut command = Command::new(program);
    command.env_clear().env("HOME", home).env("TMPDIR", home);
    command
}
