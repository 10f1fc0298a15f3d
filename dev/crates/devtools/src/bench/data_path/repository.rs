//! Backs up to and restores from a temporary repository, with either Holdfast's mover or the restic or kopia CLI.
//!
//! The mover creates every repository, so that both clients use the same format and key derivation cost. Each
//! operation starts in an empty home directory, as a Job does.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use holdfast_devcluster::seaweed::{BUCKET, KEY_ID, Seaweed};
use holdfast_protocol::outcome::{OperationResult, Outcome};
use holdfast_protocol::work::EngineKind;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::files;
use super::process::{self, Usage};

/// The repository password and the S3 secret key.
pub const PASSWORD: &str = "benchmark-password";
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

/// A repository that one client uses.
pub struct Repository<'a> {
    setup: &'a Setup,
    client: Client,
    /// On S3, only the name is used, as the prefix.
    directory: TempDir,
    unique_id: Option<String>,
    snapshot_ids: Vec<String>,
}

impl<'a> Repository<'a> {
    pub fn create(setup: &'a Setup, client: Client) -> Result<Self> {
        let directory = TempDir::with_prefix_in("repository-", &setup.directory)?;
        let mut repository = Self {
            setup,
            client,
            directory,
            unique_id: None,
            snapshot_ids: Vec::new(),
        };
        let home = TempDir::new_in(&setup.directory)?;
        repository.run_mover(home.path(), json!({ "bootstrap": { "create": true } }))?;
        Ok(repository)
    }

    /// Runs an operation. Fails if the client fails or the restored files differ from the source.
    pub fn measure(&mut self, operation: Operation) -> Result<Usage> {
        let home = TempDir::new_in(&self.setup.directory)?;
        let target = home.path().join("target");
        let home = home.path();
        fs::create_dir(&target)?;
        let usage = match (self.client, self.setup.engine) {
            (Client::Mover, _) => self.run_mover(home, self.mover_operation(operation, &target)),
            (Client::Cli, EngineKind::Restic) => self.run_restic(home, operation, &target),
            (Client::Cli, EngineKind::Kopia) => self.run_kopia(home, operation, &target),
        }?;
        if operation == Operation::Restore {
            files::compare(&self.setup.source(), &target)?;
        }
        Ok(usage)
    }

    fn prefix(&self) -> String {
        format!(
            "{}/",
            self.directory.path().file_name().unwrap_or_default().display()
        )
    }

    /// The backup or restore request passed to the mover, with the operator's default options.
    fn mover_operation(&self, operation: Operation, target: &Path) -> Value {
        let source = json!({ "username": "policy", "hostname": "namespace", "path": "/data" });
        let uid = format!("uid-{}", self.snapshot_ids.len());
        match operation {
            Operation::Backup => json!({ "backup": { "items": [{
                "uid": uid, "source": source, "readFrom": self.setup.source(),
            }] } }),
            Operation::Restore => json!({ "restore": { "item": {
                "uid": uid, "source": source, "snapshotId": self.snapshot_ids.last(), "to": target,
                "options": {
                    "existing": "reject", "deleteExtra": false, "owners": true, "sparse": true, "strictMetadata": false,
                },
            } } }),
        }
    }

    pub fn run_mover(&mut self, home: &Path, operation: Value) -> Result<Usage> {
        let backend = match &self.setup.s3 {
            Some(server) => json!({ "s3": {
                "name": BUCKET, "prefix": self.prefix(), "endpoint": server.address, "disableTls": true,
            } }),
            None => json!({ "filesystem": { "path": self.directory.path() } }),
        };
        let spec = json!({
            "version": holdfast_protocol::VERSION,
            "cluster": "benchmark",
            "repository": {
                "engine": self.setup.engine, "backend": backend,
                "passwordKey": "KOPIA_PASSWORD", "uniqueId": self.unique_id,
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
            .env("MALLOC_ARENA_MAX", "2");
        let usage = process::measure(vec![mover])?;
        let outcome = Outcome::decode(&fs::read_to_string(home.join("outcome"))?)?;
        ensure!(outcome.error.is_none(), "the mover failed: {:?}", outcome.error);
        self.unique_id = outcome.unique_id;
        if let OperationResult::BackedUp { first, .. } = outcome.result {
            self.snapshot_ids.extend(first.map(|taken| taken.snapshot_id));
        }
        Ok(usage)
    }

    fn run_restic(&self, home: &Path, operation: Operation, target: &Path) -> Result<Usage> {
        let mut restic = isolated(&self.setup.cli, home);
        restic.envs(SECRETS).args(["--quiet", "--repo"]);
        match &self.setup.s3 {
            Some(server) => restic.arg(format!("s3:http://{}/{BUCKET}/{}", server.address, self.prefix())),
            None => restic.arg(self.directory.path()),
        };
        match operation {
            Operation::Backup => restic.args(["backup", "."]).current_dir(self.setup.source()),
            Operation::Restore => restic.args(["restore", "latest", "--target"]).arg(target),
        };
        process::measure(vec![restic])
    }

    fn run_kopia(&self, home: &Path, operation: Operation, target: &Path) -> Result<Usage> {
        let kopia = || {
            let mut kopia = isolated(&self.setup.cli, home);
            kopia.envs(SECRETS).env("KOPIA_CHECK_FOR_UPDATES", "false");
            // The mover does not pay for maintenance or log files either.
            kopia.args(["--no-progress", "--no-auto-maintenance", "--disable-file-logging"]);
            kopia
        };
        let mut connect = kopia();
        let mut transfer = kopia();
        connect.args(["repository", "connect"]);
        match &self.setup.s3 {
            Some(server) => connect
                .args([
                    "s3",
                    "--disable-tls",
                    "--bucket",
                    BUCKET,
                    "--prefix",
                    &self.prefix(),
                ])
                .arg(format!("--endpoint={}", server.address)),
            None => connect.args(["filesystem", "--path"]).arg(self.directory.path()),
        };
        match operation {
            Operation::Backup => transfer.args(["snapshot", "create"]).arg(self.setup.source()),
            Operation::Restore => transfer.arg("restore").arg(self.setup.source()).arg(target),
        };
        process::measure(vec![connect, transfer])
    }
}

/// A command that keeps its configuration, cache and temporary files in `home`.
fn isolated(program: &Path, home: &Path) -> Command {
    let mut command = Command::new(program);
    command.env_clear().env("HOME", home).env("TMPDIR", home);
    command
}
