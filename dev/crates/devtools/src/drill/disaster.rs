//! Rehearses `docs/disaster-recovery.md`: destroys a cluster that runs PostgreSQL, SQLite and a file share in three
//! namespaces, and recovers their data and protection in a new cluster with only the bucket, the password and two commands.
//! The new cluster has another StorageClass, and the file share is deployed there before the recovery. The module
//! [`gitops`] rebuilds another cluster from manifests alone.

mod gitops;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use holdfast_api::names;
use serde_json::{Value, json};

use super::s3::{CREDENTIALS, S3};
use super::site::Site;
use super::{Context, eventually, items, name, parse, text};
use crate::progress::{ProgressStep, print_line};
use crate::{deploy, image, sh};

const BANK: &str = "bank";
const NOTES: &str = "notes";
const FILES: &str = "files";
const POSTGRES: &str = "deployment/postgres";
const SQLITE: &str = "deployment/sqlite";
const SHARE: &str = "share-0";
const OLD_CLASS: &str = "holdfast-csi";
const NEW_CLASS: &str = "replacement";

const RESTORE_TEST: &str = r#"chmod 700 "$PGDATA"; rm -f "$PGDATA/postmaster.pid"
pg_ctl start --timeout=600 -o "-k /tmp -c jit=off"
psql -c 'SELECT count(*) FROM pgbench_history'"#;

const WRITE_FILES: &str = "cd /data; for u in 1001 1002; do echo $u > $u; chown $u $u; chmod 600 $u; done";
const LIST_FILES: &str = "cd /data; stat -c '%n %u %a' 100?; cat 100?";

/// Each pgbench transaction adds the same amount to all four tables.
const TOTALS: &str = "SELECT (SELECT sum(abalance) FROM pgbench_accounts), (SELECT sum(tbalance) FROM pgbench_tellers), \
                      (SELECT sum(bbalance) FROM pgbench_branches), sum(delta), count(*) FROM pgbench_history";

/// A way to recover a lost cluster. Each has its own pair of clusters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Part {
    /// Apply the manifests of the GitOps guide.
    Gitops,
    /// Run `init --existing` and `restore --all`.
    Plugin,
}

/// Runs one part, or all of them.
pub fn run(context: &Context, only: Option<Part>) -> Result<()> {
    let step = ProgressStep::start("building the plugin");
    let plugin = deploy::build_binaries(&context.workspace, &step, &["kubectl-holdfast"], &[])?.remove(0);
    step.done("built");
    let storage = S3::start(context, false)?;

    if only.is_none_or(|part| part == Part::Gitops) {
        gitops::run(context, &plugin, &storage)?;
    }
    if only.is_none_or(|part| part == Part::Plugin) {
        run_with_plugin(context, &plugin, &storage)?;
    }
    Ok(())
}

fn run_with_plugin(context: &Context, plugin: &Path, storage: &S3) -> Result<()> {
    let databases = image::databases(context.scratch.path())?;
    storage.bucket("backups")?;
    let start = |name| -> Result<Site<'_>> {
        let site = Site::start(context, name)?;
        image::load(&site.running, &databases)?;
        site.install(deploy::NAMESPACE, &["--set=features.hooks.enabled=true"])?;
        storage.expose(&site)?;
        Ok(site)
    };
    let manifests = fs::read_to_string(context.workspace.join("dev/drills/disaster.yaml"))?;
    let init = format!(
        "init s3://backups/all --cluster --endpoint http://{}",
        storage.endpoint()
    );
    let password = context.scratch.path().join("password");

    let original = start("drill-original")?;
    holdfast(plugin, &original, &init, &[])?;
    original.apply(&parse(&manifests)?)?;
    let template = "-o=go-template={{.data.KOPIA_PASSWORD | base64decode}}";
    let secret = original.kubectl(deploy::NAMESPACE, &["get", "secret/shared-password", template])?;
    fs::write(&password, secret)?;
    let committed = start_load(&original)?;
    eventually("the share has files", || original.exec(FILES, SHARE, WRITE_FILES))?;
    let files = original.exec(FILES, SHARE, LIST_FILES)?;
    protect(plugin, &original)?;
    let settings = read_settings(&original)?.to_string();
    drop(original);

    let rebuilt = start("drill-rebuilt")?;
    replace_storage_class(&rebuilt)?;
    let mut objects = parse(&manifests.replace(OLD_CLASS, NEW_CLASS))?;
    objects.retain(|object| object["kind"] != "SnapshotPolicy");
    let (early, late): (Vec<_>, Vec<_>) = objects
        .into_iter()
        .partition(|object| name(object) == FILES || object["metadata"]["namespace"] == FILES);
    rebuilt.apply(&early)?;
    eventually("the empty share runs", || {
        rebuilt.exec(FILES, SHARE, "echo newer > /data/1003")
    })?;
    let connect = format!("{init} --existing --password-file {}", password.display());
    holdfast(plugin, &rebuilt, &connect, &[])?;
    let offers = recover(plugin, &rebuilt)?;
    // This fails unless the restored PVCs have the sizes and the class of the manifests.
    rebuilt.apply(&late)?;

    check_databases(&rebuilt, &committed)?;
    let restored = eventually("the share runs", || rebuilt.exec(FILES, SHARE, LIST_FILES))?;
    ensure!(restored == files, "the files were {files}, and are {restored}");
    paste(plugin, &rebuilt, &offers)?;
    let settings: Value = serde_json::from_str(&settings.replace(OLD_CLASS, NEW_CLASS))?;
    let recovered = read_settings(&rebuilt)?;
    ensure!(
        recovered == settings,
        "the settings were {settings:#}, and are {recovered:#}"
    );
    check_protection(plugin, &rebuilt)
}

/// Gives the CSI driver's StorageClass another name.
fn replace_storage_class(site: &Site<'_>) -> Result<()> {
    let old = format!("storageclass/{OLD_CLASS}");
    let mut class = site.get("default", &old)?;
    class["metadata"] = json!({ "name": NEW_CLASS });
    site.apply(&[class])?;
    site.kubectl("default", &["delete", &old]).map(drop)
}

/// Recovers all PVCs, and returns the printed commands that add the hook and the restore test.
fn recover(plugin: &Path, site: &Site<'_>) -> Result<String> {
    let line = format!(
        "restore --all -A --yes --original-gone --confirm pruning --allow-root {FILES} --storage-class {NEW_CLASS}"
    );
    let output = expect(plugin, site, &line, &[], 5)?;
    for expected in [
        &format!("from {OLD_CLASS} to {NEW_CLASS}"),
        "2 restored, 0 already present, 1 left out",
    ] {
        ensure!(output.contains(expected), "the output lacks {expected:?}");
    }
    site.exec(FILES, SHARE, "test -e /data/1003")
        .context("--yes alone has overwritten the share")?;

    let output = expect(
        plugin,
        site,
        &format!("{line} --overwrite-pvc {FILES}/data-{SHARE}"),
        &[],
        0,
    )?;
    let offers = output.split_once("run these commands:\n").map(|(_, rest)| rest);
    let offers =
        offers.and_then(|rest| rest.split_once("\n3 PVCs: 1 restored, 2 already present, 0 left out"));
    Ok(offers
        .context("the output lacks the commands or the count")?
        .0
        .to_owned())
}

/// Runs printed commands in a shell, in which `kubectl holdfast` is the plugin.
fn paste(plugin: &Path, site: &Site<'_>, commands: &str) -> Result<()> {
    let kubectl = r#"kubectl() { if [ "$1" = holdfast ]; then shift; "$PLUGIN" "$@" --timeout=10m; else command "$KUBECTL" "$@"; fi; }"#;
    let mut shell = sh::cmd("sh", ["-ec", &format!("{kubectl}\n{commands}")]);
    shell
        .env("PLUGIN", plugin)
        .env("KUBECTL", site.running.kubectl(["version"]).get_program())
        .env("KUBECONFIG", site.running.kubeconfig());
    print_line(sh::run("run the printed commands", &mut shell)?);
    Ok(())
}

/// Runs a command of the plugin, and prints its output. `more` are arguments that may contain spaces.
fn holdfast(plugin: &Path, site: &Site<'_>, line: &str, more: &[&str]) -> Result<()> {
    expect(plugin, site, line, more, 0).map(drop)
}

/// Like [`holdfast`], for any exit code. Returns standard output, followed by standard error.
fn expect(plugin: &Path, site: &Site<'_>, line: &str, more: &[&str], code: i32) -> Result<String> {
    Ok(execute(plugin, site, line, more, code)?.concat())
}

/// Like [`expect`], and returns standard output and standard error separately.
fn execute(plugin: &Path, site: &Site<'_>, line: &str, more: &[&str], code: i32) -> Result<[String; 2]> {
    let waits = !line.starts_with("doctor") && !line.starts_with("snapshots");
    let result = sh::cmd(plugin, line.split(' '))
        .args(more)
        .args(waits.then_some("--timeout=10m"))
        .env("KUBECONFIG", site.running.kubeconfig())
        .envs(CREDENTIALS)
        .output()
        .context("cannot run the plugin")?;
    let output = [
        String::from_utf8(result.stdout)?,
        String::from_utf8(result.stderr)?,
    ];
    print_line(format!("$ kubectl holdfast {line}\n{}", output.concat()));
    ensure!(
        result.status.code() == Some(code),
        "`{line}` ended with {} instead of {code}",
        result.status
    );
    Ok(output)
}

/// Protects each application with other settings than the default ones.
fn protect(plugin: &Path, site: &Site<'_>) -> Result<()> {
    let postgres = format!("protect {POSTGRES} -n {BANK} --schedule @hourly --keep hourly=48,daily=30");
    holdfast(plugin, site, &postgres, &["--test", RESTORE_TEST])?;
    site.exec(BANK, POSTGRES, "pidof pgbench")
        .context("pgbench stopped during the backup")?;
    let sqlite = format!("protect sqlite -n {NOTES} --timezone Europe/Berlin");
    holdfast(plugin, site, &sqlite, &["--schedule", "30 3 * * *"])?;
    let allow_root = format!("{}=true", names::PRIVILEGED_MOVERS);
    site.kubectl(FILES, &["annotate", "namespace", FILES, &allow_root])?;
    let share = format!("protect statefulset/share -n {FILES} --schedule @weekly --keep weekly=10");
    holdfast(plugin, site, &share, &[])
}

/// The settings that a recovery must bring back, by object.
fn read_settings(site: &Site<'_>) -> Result<Value> {
    let mut settings = json!({});
    for namespace in [BANK, NOTES, FILES] {
        for object in items(&site.get(namespace, "kopiasp,kopiasched,cronjob")?["items"]) {
            let mut spec = object["spec"].clone();
            if let Some(fields) = spec.as_object_mut() {
                // A recovered policy has the defaults of `protect` for these.
                fields.remove("compression");
                fields.remove("verification");
            }
            settings[format!("{} {namespace}/{}", text(&object["kind"]), name(object))] = spec;
        }
    }
    Ok(settings)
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
    let row = site.exec(BANK, POSTGRES, &format!("psql -Atc '{TOTALS}'"))?;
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
        NOTES,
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
        site.exec(BANK, POSTGRES, "psql -c 'SELECT 1'").map(drop)
    })
}

fn start_load(site: &Site<'_>) -> Result<Transactions> {
    wait_for_databases(site, 1)?;
    site.exec(
        BANK,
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
    site.exec(BANK, POSTGRES, "pgbench -n -t 10").map(drop)
}

/// Checks that the recovered policies work, and that the new cluster manages the old backups.
fn check_protection(plugin: &Path, site: &Site<'_>) -> Result<()> {
    let level = |namespace: &str| -> Result<Value> {
        let mut object = site.get(namespace, &format!("namespace/{namespace}"))?;
        Ok(object["metadata"]["labels"]["pod-security.kubernetes.io/enforce"].take())
    };
    ensure!(
        level(FILES)?.is_null() && level(BANK)?.is_null(),
        "only a namespace that the recovery creates with root may get a Pod Security label"
    );
    eventually("the policies have adopted the old backups", || {
        let phases = site.kubectl(
            BANK,
            &["get", "kopiasnap", "-A", "-o=jsonpath={.items[*].status.phase}"],
        )?;
        ensure!(!phases.contains("Discovered"), "the phases are {phases}");
        Ok(())
    })?;
    holdfast(plugin, site, &format!("verify postgres -n {BANK}"), &[])?;
    let test = site.get(BANK, "kopiarestore/postgres-restore-test")?;
    ensure!(
        test["status"]["test"]["lastPassed"].is_object(),
        "the restore test has not passed: {test}"
    );
    holdfast(plugin, site, &format!("backup sqlite -n {NOTES}"), &[])?;
    let copy = "sqlite3 /data/app.db.backup 'SELECT count(DISTINCT pod) FROM visits'";
    ensure!(
        site.exec(NOTES, SQLITE, copy)? == "2",
        "the hook has not copied the database"
    );
    holdfast(plugin, site, &format!("backup share -n {FILES}"), &[])?;
    let maintenance = site.kubectl(
        deploy::NAMESPACE,
        &["get", "kopiamaint", "-o=jsonpath={.items[0].metadata.name}"],
    )?;
    site.maintain(deploy::NAMESPACE, &maintenance)?;
    holdfast(plugin, site, "doctor -A", &[])
}
