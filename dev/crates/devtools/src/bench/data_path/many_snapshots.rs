//! Compares the CPU time and memory of a one-file Kopia backup with the CLI's, in a repository that has many snapshots
//! of other PVCs.

use anyhow::{Result, ensure};
use tempfile::TempDir;

use super::repository::{Client, Operation, Repository, Setup};
use super::{files, process, sample_ratio};
use crate::bench::report::Report;
use crate::progress::ProgressStep;
use crate::sh;

/// The number of namespaces, of policies in each namespace, and of PVCs in each policy.
const FAN_OUT: usize = 10;
const SNAPSHOTS_PER_PVC: usize = 30;
const SNAPSHOTS: usize = FAN_OUT.pow(3) * SNAPSHOTS_PER_PVC;
/// Stands in for the tags that record a PVC and its policy's settings.
const TAG_BYTES: usize = 700;

/// Measures the mover and the CLI in turn, on the same repository.
pub fn measure(setup: &Setup, runs: usize) -> Result<Report> {
    let mut repository = Repository::create(setup, Client::Mover)?;
    // Each client needs an earlier backup of the same file.
    for client in [Client::Mover, Client::Cli] {
        back_up(&mut repository, client)?;
    }
    fill(&repository)?;
    let mut report = Report::default();
    for _ in 0..runs {
        let mover = back_up(&mut repository, Client::Mover)?;
        let cli = back_up(&mut repository, Client::Cli)?;
        for (name, unit, mover, cli) in [
            ("CPU time", "s", mover.cpu_seconds, cli.cpu_seconds),
            ("Peak memory", "MiB", mover.mebibytes, cli.mebibytes),
        ] {
            sample_ratio(&mut report, name, unit, mover, cli);
        }
    }
    Ok(report)
}

fn back_up(repository: &mut Repository<'_>, client: Client) -> Result<process::Usage> {
    files::write_changing(&repository.setup.source())?;
    repository.client = client;
    repository.measure(Operation::Backup)
}

/// Backs up the PVCs of one policy, and has kopia copy their history to the other policies and namespaces.
fn fill(repository: &Repository<'_>) -> Result<()> {
    let step = ProgressStep::start(format!("adding {SNAPSHOTS} snapshots"));
    let home = TempDir::new_in(&repository.setup.directory)?;
    let kopia = |arguments: &str| {
        let mut kopia = repository.kopia(home.path());
        sh::run(
            "fill the repository",
            kopia.current_dir(&home).args(arguments.split(' ')),
        )
    };
    let mut connect = repository.connect_kopia(home.path());
    connect.args(["--override-username=policy-0", "--override-hostname=namespace-0"]);
    sh::run("connect to the repository", &mut connect)?;
    kopia(&format!(
        "policy set @namespace-0 --keep-latest={SNAPSHOTS_PER_PVC}"
    ))?;
    let mut create = format!("snapshot create --tags=settings:{}", "x".repeat(TAG_BYTES));
    for number in 0..FAN_OUT {
        files::write_changing(&home.path().join(format!("pvc-{number}")))?;
        create += &format!(" pvc-{number}").repeat(SNAPSHOTS_PER_PVC);
    }
    kopia(&create)?;
    for number in 1..FAN_OUT {
        kopia(&format!(
            "snapshot copy-history policy-0@namespace-0 policy-{number}@namespace-0"
        ))?;
    }
    for number in 1..FAN_OUT {
        kopia(&format!("snapshot copy-history @namespace-0 @namespace-{number}"))?;
    }
    let count = kopia("manifest list --filter=type:snapshot")?.lines().count();
    ensure!(count >= SNAPSHOTS, "the repository has only {count} snapshots");
    step.done("done");
    Ok(())
}
