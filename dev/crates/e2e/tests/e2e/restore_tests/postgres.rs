//! Follows the database guide with a real PostgreSQL server.

use super::{claim_template, expect, only_results_remain, with_repository};
use crate::reader::{Reader, commands, page};
use anyhow::{Context as _, Result, ensure};
use holdfast_api::names;
use holdfast_e2e::{Scenario, eventually, objects, restores};
use serde_json::json;

/// Starts the guide's StatefulSet with a PVC of `class` for each of `mounts`. With `user` 0, it starts as the official
/// image does. `initdb` has more options for that program.
async fn database(
    name: &str,
    user: i64,
    class: &str,
    mounts: &[(&str, &str)],
    initdb: &str,
) -> Result<Reader> {
    let mut reader = with_repository(name).await?;
    let scenario = reader.scenario.clone();
    let namespace = &scenario.namespace;
    reader.replace("shop", namespace);
    let mut set = objects::idle_deployment(namespace, "postgres", "localhost/holdfast-databases:dev", "data");
    set["kind"] = json!("StatefulSet");
    set["spec"]["volumeClaimTemplates"] = mounts
        .iter()
        .map(|(name, _)| claim_template(name, class))
        .collect();
    let pod = &mut set["spec"]["template"]["spec"];
    pod["volumes"] = json!([{ "name": "socket", "emptyDir": {} }]);
    pod["securityContext"] = objects::pod_security(user);
    let mut start = format!(
        "sh -ec 'if [ ! -e $PGDATA/PG_VERSION ]; then
            initdb --wal-segsize=1 {initdb}; echo jit=off >> $PGDATA/postgresql.conf; sync -f $PGDATA
        fi; exec postgres'"
    );
    if user == 0 {
        restores::admit(&scenario.lab, namespace, "baseline").await?;
        pod["securityContext"] = json!({ "runAsUser": 0 });
        start = format!("mkdir -p $PGDATA; chown postgres $PGDATA; exec gosu postgres {start}");
    }
    let mounts = mounts.iter().chain(&[("socket", "/var/run/postgresql")]);
    pod["containers"] = json!([{
        "name": "postgres", "image": pod["containers"][0]["image"], "command": ["sh", "-ec", start],
        "env": [{ "name": "PGDATA", "value": "/var/lib/postgresql/data/pgdata" }],
        "securityContext": (user != 0).then(objects::container_security),
        "volumeMounts": mounts.map(|(name, path)| json!({ "name": name, "mountPath": path })).collect::<Vec<_>>(),
    }]);
    scenario.lab.create(set).await?;
    eventually("PostgreSQL to start", || {
        scenario
            .kubectl("exec postgres-0 -- psql -U postgres -c 'CREATE TABLE accounts AS SELECT 4711 AS id'")
    })
    .await?;
    Ok(reader)
}

const DATA: (&str, &str) = ("data", "/var/lib/postgresql/data");
const LIVE_CLASS: &str = "holdfast-hostpath";
const BACK_UP_AND_FAIL: &str =
    "kubectl holdfast backup postgres -n shop; ! kubectl holdfast verify postgres -n shop";

#[tokio::test]
#[ignore = "slow, needs cluster, csi, databases"]
async fn backup_passes_with_its_write_ahead_log_and_fails_without() -> Result<()> {
    let reader = database("wal", 0, objects::csi_class(), &[DATA], "").await?;
    let namespace = &reader.scenario.namespace;
    let allow_root = format!("annotate namespace {namespace} {}=true", names::PRIVILEGED_MOVERS);
    reader.scenario.kubectl(&allow_root).await?;
    expect(
        &reader,
        &commands("database", "Back up a VolumeSnapshot")?,
        &["restore-test passed"],
    )
    .await?;
    let patch = json!({ "spec": { "files": { "ignoreRules": ["/pgdata/pg_wal/0*"] } } });
    reader
        .scenario
        .kubectl(&format!("patch kopiasp postgres --type=merge -p '{patch}'"))
        .await?;
    expect(
        &reader,
        BACK_UP_AND_FAIL,
        &["could not locate a valid checkpoint record"],
    )
    .await?;
    only_results_remain(&reader.scenario).await?;
    reader.scenario.end().await
}

/// Protects the database with the default settings while pgbench writes to it, and returns the output.
async fn protect_while_busy(reader: &Reader) -> Result<String> {
    reader
        .run(
            "kubectl exec postgres-0 -n shop -- pgbench -U postgres --initialize --scale=2 postgres
            kubectl exec postgres-0 -n shop -- sh -c 'pgbench -U postgres --time=1200 --rate=100 postgres >/dev/null 2>&1 &'
            kubectl holdfast protect statefulset/postgres -n shop",
        )
        .await
}

/// The number of pgbench's commits. Fails unless the balances agree with them.
async fn commits(scenario: &Scenario) -> Result<u64> {
    let sql = "SELECT count(*) FROM pgbench_history HAVING sum(delta) = (SELECT sum(abalance) FROM pgbench_accounts)";
    let count = scenario
        .kubectl(&format!("exec postgres-0 -- psql -U postgres -Atc '{sql}'"))
        .await?;
    count
        .trim()
        .parse()
        .context("the balances do not match the history")
}

/// The image starts as root, which the namespace does not allow for backups. Without a terminal, a question would fail.
#[tokio::test]
#[ignore = "slow, needs cluster, databases"]
async fn rollback_returns_the_dropped_table_of_a_busy_database_on_a_live_volume() -> Result<()> {
    let reader = database("live-postgres", 0, LIVE_CLASS, &[DATA], "").await?;
    let scenario = &reader.scenario;
    let output = protect_while_busy(&reader).await?;
    ensure!(
        output.contains("the live volume")
            && output.contains("succeeded")
            && !output.contains("inconsistent"),
        "{output}"
    );

    let earlier = commits(scenario).await?;
    let output = reader.run("kubectl holdfast backup postgres -n shop").await?;
    ensure!(!output.contains("inconsistent"), "{output}");
    ensure!(commits(scenario).await? > earlier, "pgbench has stopped");

    reader
        .run(
            "kubectl exec postgres-0 -n shop -- psql -U postgres -c 'DROP TABLE accounts'
            kubectl holdfast rollback postgres --yes -n shop",
        )
        .await?;
    let table = eventually("PostgreSQL to recover", || {
        scenario.kubectl("exec postgres-0 -- psql -U postgres -Atc 'TABLE accounts'")
    })
    .await?;
    ensure!(table.trim() == "4711", "{table}");
    let restored = commits(scenario).await?;
    ensure!(restored >= earlier, "it has {restored} of {earlier} commits");
    reader.scenario.end().await
}

const WARNING: &str =
    "may be inconsistent because pgdata had a log that is excluded or outside its directory";

#[tokio::test]
#[ignore = "slow, needs cluster, databases"]
async fn database_with_its_log_on_another_volume_gets_a_warning() -> Result<()> {
    let log = "--waldir=/var/run/postgresql/log";
    let reader = database("absent-log", 999, LIVE_CLASS, &[DATA], log).await?;
    protect_while_busy(&reader).await?;
    for command in ["backup postgres", "status", "doctor"] {
        expect(
            &reader,
            &format!("kubectl holdfast {command} -n shop"),
            &[WARNING],
        )
        .await?;
    }

    let accept =
        "kubectl holdfast accept pvc/data-postgres-0 --inconsistent -n shop; kubectl holdfast doctor -n shop";
    let output = reader.run(accept).await?;
    ensure!(!output.contains("DatabaseChanged"), "{output}");
    let restore = "kubectl holdfast restore postgres --to copy -n shop";
    expect(&reader, restore, &["The backup may be inconsistent"]).await?;
    reader.scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster, csi, databases"]
async fn busy_database_on_a_volume_snapshot_gets_no_warning() -> Result<()> {
    let reader = database("csi-postgres", 999, objects::csi_class(), &[DATA], "").await?;
    protect_while_busy(&reader).await?;
    let output = reader
        .run("kubectl holdfast backup postgres -n shop; kubectl holdfast doctor -n shop")
        .await?;
    ensure!(
        output.contains("succeeded") && output.contains("0 errors") && !output.contains("inconsistent"),
        "{output}"
    );
    reader.scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster, csi, databases"]
async fn dump_on_a_separate_pvc_is_tested_and_loaded() -> Result<()> {
    let reader = database("dump", 999, objects::csi_class(), &[DATA, ("dump", "/dump")], "").await?;
    let scenario = &reader.scenario;
    let guide = page("database")?;
    let manifests = guide
        .section("Back up a dump")
        .filter(|block| block.language == "yaml");
    let policy: String = manifests.map(|block| block.text.as_str()).collect();
    // The guide's setting for storage that refuses a second, read-only mount.
    let policy = match objects::selected_csi_class() {
        Some(_) => policy.replace("# readOnly: false", "readOnly: false"),
        None => policy,
    };
    reader
        .run(&format!("kubectl apply -f - <<EOF\n{policy}EOF"))
        .await?;
    expect(
        &reader,
        &commands("database", "Back up a dump")?,
        &["restore-test passed"],
    )
    .await?;
    scenario
        .kubectl("exec postgres-0 -- psql -c 'DROP TABLE accounts'")
        .await?;
    reader.follow("database", "Load the dump").await?;
    expect(
        &reader,
        "kubectl exec postgres-0 -n shop -- psql -c 'TABLE accounts'",
        &["4711"],
    )
    .await?;
    reader.scenario.end().await
}
