//! `cargo xtask drill`: rehearses disaster recovery, a migration from Kopiur, upgrades, faults, and file servers.
//!
//! Each drill except `nfs` starts its own local clusters, drives them with kubectl and Helm as a user would, and checks
//! the repository with the kopia CLI. Requires root.

mod disaster;
mod faults;
mod kopia;
mod migration;
pub mod s3;
mod site;

use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use serde_json::Value;

use crate::progress::{ProgressStep, print_line};
use crate::{cluster, deploy, paths};

/// How long any one step may take.
const TIMEOUT: Duration = Duration::from_secs(420);

/// The drill to run.
#[derive(Debug, clap::Subcommand)]
pub enum Drill {
    /// Destroy a cluster, and recover its data and protection in a new cluster.
    Disaster {
        /// Recover only in this way.
        part: Option<disaster::Part>,
    },
    /// Take over a repository and objects as Kopiur leaves them.
    Migration,
    /// Upgrade an earlier commit to this checkout while its Jobs run, and roll back.
    Upgrade {
        /// The commit to start from.
        #[arg(long, default_value = xtask::commit::FORMAT_1)]
        from: String,
    },
    /// Back up and restore on NFS and SMB servers in a virtual machine.
    Nfs {
        /// Run only the cases whose names contain one of these, such as smb or kopia.
        names: Vec<String>,
    },
    /// Inject faults during backups, restores and a mass deletion, and check the recovery.
    Faults {
        /// Inject only these faults. Name a fault twice in a row to swap the roles of the two engines.
        names: Vec<faults::Fault>,
        /// Leave the cluster running, for inspection or for the next run.
        #[arg(long)]
        keep: bool,
    },
    /// Repeat the faults in random order, and check that the operator's resource usage stays flat.
    Soak {
        /// Determines the order of the faults.
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// How long to inject faults. At least three are injected.
        #[arg(long, default_value_t = faults::soak::MINUTES)]
        minutes: u64,
        /// Leave the cluster running, for inspection or for the next run.
        #[arg(long)]
        keep: bool,
    },
}

/// The binaries and files that outlive a drill's clusters.
struct Context {
    workspace: PathBuf,
    images: deploy::Images,
    kopia: PathBuf,
    testkit: PathBuf,
    scratch: tempfile::TempDir,
}

impl Context {
    fn build() -> Result<Self> {
        let workspace = paths::workspace()?;
        let kopia = cluster::tools::kopia()?;

        let step = ProgressStep::start("building the S3 server");
        let testkit = deploy::build_binaries(&workspace, &step, &["holdfast-testkit"], &[])?.remove(0);
        step.done("built");

        Ok(Self {
            images: deploy::build_images(&workspace, "localhost")?,
            scratch: tempfile::tempdir_in(workspace.join("target"))?,
            kopia,
            testkit,
            workspace,
        })
    }
}

/// Runs `cargo xtask drill`.
pub fn run(drill: &Drill) -> Result<()> {
    match drill {
        Drill::Disaster { part } => disaster::run(&Context::build()?, *part),
        Drill::Migration => migration::run(&Context::build()?),
        Drill::Upgrade { from } => faults::upgrade::run(&Context::build()?, from),
        Drill::Nfs { names } => exec_nfs_drill(names),
        Drill::Faults { names, keep } => faults::run(&Context::build()?, names, *keep),
        Drill::Soak { seed, minutes, keep } => faults::soak::run(&Context::build()?, *seed, *minutes, *keep),
    }
}

/// Replaces this process with the program in `dev/crates/nfs-drill`.
fn exec_nfs_drill(names: &[String]) -> Result<()> {
    let step = ProgressStep::start("building the drill and the mover");
    let programs = ["holdfast-nfs-drill", "holdfast-mover"];
    let built = deploy::build_binaries(&paths::workspace()?, &step, &programs, &[])?;
    step.done("built");

    let error = Command::new(&built[0])
        .arg("--mover")
        .arg(&built[1])
        .args(names)
        .exec();
    bail!("cannot start {}: {error}", built[0].display())
}

/// Repeats `check` until it succeeds. After the timeout, returns its last error.
fn eventually<T>(expectation: &str, mut check: impl FnMut() -> Result<T>) -> Result<T> {
    let started = Instant::now();
    loop {
        match check() {
            Ok(value) => {
                print_line(format!("ok ({} s): {expectation}", started.elapsed().as_secs()));
                return Ok(value);
            }
            Err(error) if started.elapsed() > TIMEOUT => {
                return Err(error.context(format!("timed out: {expectation}")));
            }
            Err(_) => std::thread::sleep(Duration::from_secs(3)),
        }
    }
}

fn parse(yaml: &str) -> Result<Vec<Value>> {
    Ok(serde_saphyr::from_multiple(yaml)?)
}

/// A JSON string, or the empty string for any other value.
fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The elements of a JSON array, or none for any other value.
fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn name(object: &Value) -> &str {
    text(&object["metadata"]["name"])
}

/// A condition from an object's status, or null.
fn condition<'a>(status: &'a Value, kind: &str) -> &'a Value {
    items(&status["conditions"])
        .iter()
        .find(|c| c["type"] == kind)
        .unwrap_or(&Value::Null)
}
