//! Rehearses `docs/disaster-recovery.md` with PostgreSQL under pgbench.
//!
//! The first cluster is destroyed after a backup. Two new clusters then recover from the same manifests, which also
//! shows that live clusters with identical manifests leave each other's snapshots alone.

use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use holdfast_api::names;
use serde_json::{Value, json};

use super::kopia::Kopia;
use super::s3::{self, S3};
use super::site::Site;
use super::{Context, condition, eventually, items, name, parse, text};
use crate::progress::print_line;
use crate::{deploy, image};

const NS: &str = "bank";
const REPOSITORY: &str = "kopiacrepo/offsite";
const POD: &str = "deployment/postgres";

/// Each pgbench transaction adds the same amount to all four tables.
const TOTALS: &str = "SELECT (SELECT sum(abalance) FROM pgbench_accounts), (SELECT sum(tbalance) FROM pgbench_tellers), \
                      (SELECT sum(bbalance) FROM pgbench_branches), sum(delta), count(*) FROM pgbench_history";

pub fn run(context: &Context) -> Result<()> {
    let postgres = image::postgres(context.scratch.path())?;
    let storage = S3::start(context, false)?;
    let bucket = storage.bucket("backups")?;
    let start = |name| -> Result<Site<'_>> {
        let site = Site::start(context, name)?;
        image::load(&site.running, &postgres)?;
        site.install(deploy::NAMESPACE, &[])?;
        Ok(site)
    };

    let original = start("drill-original")?;
    storage.expose(&original)?;
    apply_in_random_order(context, &original)?;
    let committed = back_up_under_load(&original)?;
    let lost = original.id()?;
    drop(original);
    let kopia = Kopia::connect(context, &bucket)?;
    let inherited = kopia.ids(|cluster| cluster == lost)?;

    let rebuilt = start("drill-rebuilt")?;
    apply_in_random_order(context, &rebuilt)?;
    let twin = start("drill-twin")?;
    volume_waits_for_the_repository(&rebuilt)?;
    storage.expose(&rebuilt)?;
    storage.expose(&twin)?;
    apply_in_random_order(context, &twin)?;
    for site in [&rebuilt, &twin] {
        check_database(site, committed)?;
        schedule_resumes(site)?;
    }
    for site in [&rebuilt, &twin] {
        settle(site, &kopia)?;
    }
    for site in [&rebuilt, &twin] {
        prunes_only_its_own(site, &kopia)?;
    }
    ensure!(
        !inherited.is_empty() && kopia.ids(|cluster| cluster == lost)? == inherited,
        "the lost cluster's snapshots were pruned without an acknowledgement"
    );
    acknowledge(&rebuilt, &kopia, &lost)
}

fn apply_in_random_order(context: &Context, site: &Site<'_>) -> Result<()> {
    let mut objects = parse(&std::fs::read_to_string(
        context.workspace.join("dev/drills/disaster.yaml"),
    )?)?;
    objects.push(s3::secret(deploy::NAMESPACE, "offsite"));
    let random = RandomState::new();
    objects.sort_by_key(|object| {
        (
            object["kind"] != "Namespace",
            random.hash_one(text(&object["kind"])),
        )
    });
    for object in objects {
        print_line(format!("applying {} {}", text(&object["kind"]), name(&object)));
        site.apply(&[object])?;
        // Let the operator react to each incomplete set.
        std::thread::sleep(Duration::from_secs(2));
    }
    Ok(())
}

/// Returns the number of transactions, after checking that the balances agree.
fn transactions(site: &Site<'_>) -> Result<u64> {
    let row = site.exec(NS, POD, &format!("psql -Atc '{TOTALS}'"))?;
    let (sums, count) = row.rsplit_once('|').context("psql returned no row")?;
    ensure!(
        BTreeSet::from_iter(sums.split('|')).len() == 1,
        "the balances disagree: {sums}"
    );
    Ok(count.parse()?)
}

/// Returns the number of transactions that were committed before the backup.
fn back_up_under_load(site: &Site<'_>) -> Result<u64> {
    eventually("PostgreSQL starts on a new volume", || {
        site.exec(NS, POD, "psql -c 'SELECT 1'")
    })?;
    site.exec(
        NS,
        POD,
        "pgbench -iq; pgbench -t 200; pgbench -n -c 4 -R 50 -T 3600 >/dev/null 2>&1 &",
    )?;
    let committed = transactions(site)?;
    let status = site.back_up(NS, "under-load", "postgres")?;
    ensure!(
        condition(&status, "SourceStaged")["status"] == "True",
        "the backup used no VolumeSnapshot: {status}"
    );
    site.exec(NS, POD, "pidof pgbench")
        .context("pgbench stopped during the backup")?;
    site.maintain(deploy::NAMESPACE, "holdfast-cluster-offsite")?;
    Ok(committed)
}

fn volume_waits_for_the_repository(site: &Site<'_>) -> Result<()> {
    site.wait(NS, REPOSITORY, "is unreachable", |s| {
        s["connection"]["failures"].as_u64() > Some(0)
    })?;
    let pvc = site.get(NS, "pvc/postgres")?;
    ensure!(
        pvc["status"]["phase"] == "Pending",
        "the volume came up while the repository was unreachable"
    );
    Ok(())
}

fn check_database(site: &Site<'_>, committed: u64) -> Result<()> {
    let status = site.wait_phase(NS, "kopiarestore/postgres", "Completed")?;
    ensure!(
        status["resolved"]["resolution"] == "Snapshot",
        "the volume came up empty: {status}"
    );
    eventually("PostgreSQL recovers", || site.exec(NS, POD, "psql -c 'SELECT 1'"))?;
    let restored = transactions(site)?;
    ensure!(
        restored >= committed,
        "only {restored} of {committed} committed transactions were restored"
    );
    print_line(format!(
        "the balances agree after {restored} transactions; {committed} preceded the backup"
    ));
    Ok(())
}

/// Waits for a scheduled backup, and then suspends the schedule so that listings can be compared.
fn schedule_resumes(site: &Site<'_>) -> Result<()> {
    let schedule = "kopiasched/postgres";
    site.wait(NS, schedule, "has resumed", |s| {
        s["lastSuccessfulSchedule"].is_object()
    })?;
    let patch = json!({ "spec": { "schedule": { "suspend": true } } }).to_string();
    site.kubectl(NS, &["patch", schedule, "--type=merge", "-p", &patch])
        .map(drop)
}

/// Waits until no backup or prune is pending, and checks that the one snapshot that retention keeps exists.
fn settle(site: &Site<'_>, kopia: &Kopia<'_>) -> Result<()> {
    let kept = eventually("retention leaves one Snapshot", || {
        let list = site.get(NS, "kopiasnap")?;
        let mut own: Vec<&Value> = items(&list["items"]).iter().map(|s| &s["status"]).collect();
        own.retain(|status| status["phase"] != "Discovered");
        ensure!(
            own.len() == 1 && own[0]["phase"] == "Succeeded",
            "the statuses are {}",
            json!(own)
        );
        Ok(text(&own[0]["snapshot"]["kopiaSnapshotID"]).to_owned())
    })?;
    ensure!(
        kopia.ids(|_| true)?.contains(&kept),
        "snapshot {kept} is missing from the repository"
    );
    Ok(())
}

fn prunes_only_its_own(site: &Site<'_>, kopia: &Kopia<'_>) -> Result<()> {
    let id = site.id()?;
    let own = kopia.ids(|cluster| cluster == id)?;
    let others = kopia.ids(|cluster| cluster != id)?;
    let request = site.request(NS, REPOSITORY, names::SCAN_REQUESTED_AT)?;
    site.wait(NS, REPOSITORY, "reports both other clusters", |s| {
        s["catalog"]["scanRequestHonored"] == request && items(&s["catalog"]["otherClusters"]).len() == 2
    })?;
    site.back_up(NS, "newest", "postgres")?;
    settle(site, kopia)?;
    let left = kopia.ids(|_| true)?;
    ensure!(
        !left.is_superset(&own),
        "retention pruned none of the cluster's own snapshots"
    );
    ensure!(
        left.is_superset(&others),
        "another cluster's snapshot was deleted: {others:?} became {left:?}"
    );
    Ok(())
}

fn acknowledge(site: &Site<'_>, kopia: &Kopia<'_>, lost: &str) -> Result<()> {
    let live = kopia.ids(|cluster| cluster != lost)?;
    let inherited = kopia.ids(|cluster| cluster == lost)?;
    let annotation = format!("{}={lost}", names::REPLACES_CLUSTERS);
    site.kubectl(
        NS,
        &[
            "create",
            "clusterrole",
            "editor",
            "--verb=get,patch,update",
            "--resource=clusterrepositories",
        ],
    )?;
    for (user, role) in [("editor", "editor"), ("approver", "holdfast-approver")] {
        site.kubectl(
            NS,
            &[
                "create",
                "clusterrolebinding",
                user,
                "--user",
                user,
                "--clusterrole",
                role,
            ],
        )?;
    }
    let denied = site.kubectl(NS, &["annotate", REPOSITORY, &annotation, "--as=editor"]);
    ensure!(
        format!("{denied:?}").contains("needs the verb acknowledge"),
        "an editor's acknowledgement gave {denied:?}"
    );
    site.kubectl(NS, &["annotate", REPOSITORY, &annotation, "--as=approver"])?;
    eventually("the lost cluster's snapshots are pruned", || {
        ensure!(
            site.recorded_ids(NS)?.is_disjoint(&inherited),
            "their Snapshot objects still exist"
        );
        let left = kopia.ids(|_| true)?;
        ensure!(left == live, "the repository has {left:?} instead of {live:?}");
        Ok(())
    })?;
    site.maintain(deploy::NAMESPACE, "holdfast-cluster-offsite")
}
