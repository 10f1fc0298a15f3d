//! Runs the restic and kopia CLIs, which are the baselines.

use std::path::Path;
use std::process::Command;

use anyhow::Result;
use holdfast_core::restore::system_directory_rules;
use holdfast_devcluster::seaweed::BUCKET;
use holdfast_protocol::work::EngineKind::{Kopia, Restic};
use tempfile::TempDir;

use super::process::{self, Usage};
use super::repository::{COMPRESSOR, Operation, Repository, SECRETS, VERIFIED_PERCENT, isolated};
use super::session::Query;
use super::shapes::CHANGING_FILE;

impl Repository<'_> {
    /// Runs a backup, or a restore to `target`.
    pub(super) fn transfer_with_cli(&self, operation: Operation, target: &Path) -> Result<Usage> {
        let source = &self.source.to_string_lossy();
        let target = &target.to_string_lossy();
        // Only the mover's backups have a known ID.
        let latest = self.snapshot_ids.last().map_or(&**source, String::as_str);

        self.run_cli(&match (self.setup.engine, operation) {
            (Restic, Operation::Backup) => vec!["backup", "."],
            (Restic, Operation::Restore) => vec!["restore", "latest", "--sparse", "--target", target],
            (Kopia, Operation::Backup) => vec!["snapshot", "create", source],
            (Kopia, Operation::Restore) => vec!["restore", "--write-sparse-files", latest, target],
        })
    }

    pub(super) fn verify_with_cli(&self) -> Result<Usage> {
        match self.setup.engine {
            Restic => self.run_cli(&["check", &format!("--read-data-subset={VERIFIED_PERCENT}%")]),
            Kopia => {
                let percent = format!("--verify-files-percent={VERIFIED_PERCENT}");
                self.run_cli(&["snapshot", "verify", &percent])
            }
        }
    }

    /// `None` if the CLI has no such command.
    pub(super) fn browse_with_cli(&self, query: Query) -> Option<Result<Usage>> {
        let [previous, latest] = self.last_two();
        Some(self.run_cli(&match (self.setup.engine, query) {
            (Restic, Query::List) => vec!["ls", "--long", latest],
            (Kopia, Query::List) => vec!["ls", "--long", "--recursive", latest],
            (Restic, Query::Find) => vec!["find", CHANGING_FILE],
            (_, Query::Diff) => vec!["diff", previous, latest],
            (Kopia, Query::Find) | (_, Query::Download) => return None,
        }))
    }

    /// Plans a restore of the latest backup over the source. `None` if the CLI cannot.
    pub(super) fn dry_run_with_cli(&self) -> Option<Result<Usage>> {
        let arguments = ["restore", "latest", "--dry-run", "--delete", "--target", "."];
        (self.setup.engine == Restic).then(|| self.run_cli(&arguments))
    }

    /// Makes the kopia CLI compress and exclude the same files as the mover.
    pub(super) fn set_kopia_policy(&self) -> Result<()> {
        let compression = format!("--compression={COMPRESSOR}");
        let rules = system_directory_rules().into_iter();
        let rules: Vec<_> = rules.map(|rule| format!("--add-ignore={rule}")).collect();

        let mut arguments = vec![
            "policy",
            "set",
            "--global",
            "--ignore-cache-dirs=false",
            &compression,
        ];
        arguments.extend(rules.iter().map(String::as_str));
        self.run_cli(&arguments).map(drop)
    }

    /// Runs one command of the CLI without a cache. kopia has to connect first.
    fn run_cli(&self, arguments: &[&str]) -> Result<Usage> {
        let home = TempDir::new_in(&self.setup.directory)?;
        let (connect, mut command) = match self.setup.engine {
            Restic => (None, self.restic(home.path())),
            Kopia => (Some(self.connect_kopia(home.path())), self.kopia(home.path())),
        };
        command.args(arguments);
        process::measure(connect.into_iter().chain([command]).collect())
    }

    fn restic(&self, home: &Path) -> Command {
        let mut restic = isolated(&self.setup.cli, home);
        restic.envs(SECRETS).current_dir(&self.source);
        restic.args(["--quiet", "--repo"]);
        match self.endpoint {
            Some(server) => restic.arg(format!("s3:http://{server}/{BUCKET}/{}", self.prefix())),
            None => restic.arg(self.directory.path()),
        };
        restic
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
}
