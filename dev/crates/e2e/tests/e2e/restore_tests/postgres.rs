//! Follows the database guide with a real PostgreSQL server.

use super::{claim_template, expect, only_results_remain, with_repository};
use crate::reader::{Reader, commands, page};
use anyhow::Result;
use holdfast_api::names;
use holdfast_e2e::{objects, restores};
use serde_json::json;

/// Starts the guide's StatefulSet with a PVC for each of `mounts`. With `user` 0, it starts as the official image does.
async fn database(name: &str, user: i64, mounts: &[(&str, &str)]) -> Result<Reader> {
    let mut reader = with_repository(name).await?;
    let scenario = reader.scenario.clone();
    let namespace = &scenario.namespace;
    reader.replace("shop", namespace);
    let mut set = objects::idle_deployment(namespace, "postgres", "localhost/holdfast-databases:dev", "data");
    set["kind"] = json!("StatefulSet");
    set["spec"]["volumeClaimTemplates"] = mounts
        .iter()
        .map(|(name, _)| claim_template(name, objects::csi_class()))
        .collect();
    let pod = &mut set["spec"]["template"]["spec"];
    pod["volumes"] = json!([{ "name": "socket", "emptyDir": {} }]);
    pod["securityContext"] = objects::pod_security(user);
    let mut start =
        "sh -ec 'initdb --wal-segsize=1; echo jit=off >> $PGDATA/postgresql.conf; sync -f $PGDATA; postgres'"
            .to_owned();
    if user == 0 {
        restores::admit(&scenario.lab, namespace, "baseline").await?;
        scenario
            .kubectl(&format!(
                "annotate namespace {namespace} {}=true",
                names::PRIVILEGED_MOVERS
            ))
            .await?;
        pod["securityContext"] = json!({ "runAsUser": 0 });
        start = format!("mkdir $PGDATA; chown postgres $PGDATA; gosu postgres {start}");
    }
    let mounts = mounts.iter().chain(&[("socket", "/var/run/postgresql")]);
    pod["containers"] = json!([{
        "name": "postgres", "image": pod["containers"][0]["image"], "command": ["sh", "-ec", start],
        "env": [{ "name": "PGDATA", "value": "/var/lib/postgresql/data/pgdata" }],
        "securityContext": (user != 0).then(objects::container_security),
        "volumeMounts": mounts.map(|(name, path)| json!({ "name": name, "mountPath": path })).collect::<Vec<_>>(),
    }]);
    scenario.lab.create(set).await?;
    holdfast_e2e::eventually("PostgreSQL to start", || {
        scenario
            .kubectl("exec postgres-0 -- psql -U postgres -c 'CREATE TABLE accounts AS SELECT 4711 AS id'")
    })
    .await?;
    Ok(reader)
}

const DATA: (&str, &str) = ("data", "/var/lib/postgresql/data");
const BACK_UP_AND_FAIL: &str =
    "kubectl holdfast backup postgres -n shop; ! kubectl holdfast verify postgres -n shop";

#[tokio::test]
#[ignore = "slow, needs cluster, csi, databases"]
async fn backup_passes_with_its_write_ahead_log_and_fails_without() -> Result<()> {
    let reader = database("wal", 0, &[DATA]).await?;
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

#[tokio::test]
#[ignore = "slow, needs cluster, csi, databases"]
async fn dump_on_a_separate_pvc_is_tested_and_loaded() -> Result<()> {
    let reader = database("dump", 999, &[DATA, ("dump", "/dump")]).await?;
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
