//! Rehearses `docs/disaster-recovery.md`: destroys a cluster that runs PostgreSQL and SQLite under load, and recovers
//! both in a new cluster with only the bucket, the password and two commands.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};

use super::s3::{CREDENTIALS, S3};
use super::site::Site;
use super::{Context, eventually, items, parse, text};
use crate::progress::{ProgressStep, print_line};
use crate::{deploy, image, sh};

const NS: &str = "bank";
const POSTGRES: &str = "deployment/postgres";
const SQLITE: &str = "deployment/sqlite";

/// Each pgbench transaction adds the same amount to all four tables.
const TOTALS: &str = "SELECT (SELECT sum(abalance) FROM pgbench_accounts), (SELECT sum(tbalance) FROM pgbench_tellers), \
                      (SELECT sum(bbalance) FROM pgbench_branches), sum(delta), count(*) FROM pgbench_history";

pub fn run(context: &Context) -> Result<()> {
    let step = ProgressStep::start("building the plugin");
    let plugin = deploy::build_binaries(&context.workspace, &step, &["kubectl-holdfast"], &[])?.remove(0);
    step.done("built");
    let databases = image::databases(context.scratch.path())?;
    let storage = S3::start(context, false)?;
    storage.bucket("backups")?;
    let start = |name| -> Result<Site<'_>> {
        let site = Site::start(context, name)?;
        image::load(&site.running, &databases)?;
        site.install(deploy::NAMESPACE, &[])?;
        storage.expose(&site)?;
        site.kubectl(NS, &["create", "namespace", NS])?;
        Ok(site)
    };
    let mut objects = parse(&fs::read_to_string(
        context.workspace.join("dev/drills/disaster.yaml"),
    )?)?;
    let init = format!("init s3://backups/bank --endpoint http://{}", storage.endpoint());
    let password = context.scratch.path().join("password");

    let original = start("drill-original")?;
    original.apply(&objects)?;
    holdfast(&plugin, &original, &init)?;
    let template = "-o=go-template={{.data.KOPIA_PASSWORD | base64decode}}";
    fs::write(
        &password,
        original.kubectl(NS, &["get", "secret/backups-password", template])?,
    )?;
    let committed = start_load(&original)?;
    holdfast(&plugin, &original, &format!("protect {POSTGRES} {SQLITE}"))?;
    original
        .exec(NS, POSTGRES, "pidof pgbench")
        .context("pgbench stopped during the backup")?;
    drop(original);

    let rebuilt = start("drill-rebuilt")?;
    // The pods are already waiting, so they would start on a PVC that is offered too early.
    objects.retain(|object| object["kind"] == "Deployment");
    rebuilt.apply(&objects)?;
    holdfast(
        &plugin,
        &rebuilt,
        &format!("{init} --existing --password-file {}", password.display()),
    )?;
    let advice = holdfast(&plugin, &rebuilt, "restore --all --yes")?;
    check_databases(&rebuilt, &committed)?;
    protect_again(&plugin, &rebuilt, &advice)
}

/// Runs a command of the plugin, and prints and returns its output.
fn holdfast(plugin: &Path, site: &Site<'_>, line: &str) -> Result<String> {
    let mut command = sh::cmd(plugin, line.split(' '));
    command
        .args(["--timeout=7m", "-n", NS])
        .env("KUBECONFIG", site.running.kubeconfig())
        .envs(CREDENTIALS);
    let output = sh::run("run the plugin", &mut command)?;
    print_line(format!("$ kubectl holdfast {line}\n{output}"));
    Ok(output)
}

/// The number of transactions in each database.
#[derive(Debug)]
struct Transactions {
    postgres: u64,
    /// Only those of the first pod.
    sqlite: u64,
}

/// Counts the transactions, after checking that both databases are consistent.
fn transactions(site: &Site<'_>) -> Result<Transactions> {
    let row = site.exec(NS, POSTGRES, &format!("psql -Atc '{TOTALS}'"))?;
    let (sums, count) = row.rsplit_once('|').context("psql returned no row")?;
    ensure!(
        sums.split('|').collect::<BTreeSet<_>>().len() == 1,
        "the balances disagree: {sums}"
    );
    let integrity = sqlite(site, "PRAGMA integrity_check")?;
    ensure!(integrity == "ok", "the SQLite database is damaged: {integrity}");
    Ok(Transactions {
        postgres: count.parse()?,
        sqlite: sqlite(
            site,
            "SELECT count(*) FROM visits GROUP BY pod ORDER BY min(rowid) LIMIT 1",
        )?
        .parse()?,
    })
}

fn sqlite(site: &Site<'_>, query: &str) -> Result<String> {
    site.exec(
        NS,
        SQLITE,
        &format!("sqlite3 -cmd '.timeout 5000' /data/app.db '{query}'"),
    )
}

/// Waits until PostgreSQL answers, and this many pods have written to the SQLite database.
fn wait_for_databases(site: &Site<'_>, writers: u32) -> Result<()> {
    eventually("both databases run", || {
        let found: u32 = sqlite(site, "SELECT count(DISTINCT pod) FROM visits")?.parse()?;
        ensure!(
            found == writers,
            "the SQLite database has the rows of {found} pods"
        );
        site.exec(NS, POSTGRES, "psql -c 'SELECT 1'").map(drop)
    })
}

fn start_load(site: &Site<'_>) -> Result<Transactions> {
    wait_for_databases(site, 1)?;
    site.exec(
        NS,
        POSTGRES,
        "pgbench -iq; pgbench -t 200; pgbench -n -c 4 -R 50 -T 3600 >/dev/null 2>&1 &",
    )?;
    transactions(site)
}

fn check_databases(site: &Site<'_>, committed: &Transactions) -> Result<()> {
    wait_for_databases(site, 2)?;
    let restored = transactions(site)?;
    print_line(format!(
        "committed before the backup: {committed:?}; restored: {restored:?}"
    ));
    ensure!(
        restored.postgres >= committed.postgres && restored.sqlite >= committed.sqlite,
        "committed transactions were lost"
    );
    site.exec(NS, POSTGRES, "pgbench -n -t 10").map(drop)
}

/// Runs the commands that `restore --all` printed, after which the new policies manage the old backups too.
fn protect_again(plugin: &Path, site: &Site<'_>, advice: &str) -> Result<()> {
    for line in advice
        .lines()
        .filter_map(|line| line.strip_prefix("    kubectl "))
    {
        let line = line.replace(&format!(" -n {NS}"), "");
        match line.strip_prefix("holdfast ") {
            Some(arguments) => holdfast(plugin, site, arguments)?,
            None => site.kubectl(NS, &line.split(' ').collect::<Vec<_>>())?,
        };
    }
    let methods = site.kubectl(NS, &["get", "kopiasp", "-o=jsonpath={.items[*].spec.copyMethod}"])?;
    ensure!(
        !methods.contains("Direct"),
        "a restored PVC is no longer backed up from a VolumeSnapshot"
    );
    eventually("each policy has its old and its new backup", || {
        let list = site.get(NS, "kopiasnap")?;
        let phases: Vec<_> = items(&list["items"])
            .iter()
            .map(|s| text(&s["status"]["phase"]))
            .collect();
        ensure!(phases == ["Succeeded"; 4], "the phases are {phases:?}");
        Ok(())
    })?;
    let maintenance = site.kubectl(
        NS,
        &["get", "kopiamaint", "-o=jsonpath={.items[0].metadata.name}"],
    )?;
    site.maintain(NS, &maintenance)
}
