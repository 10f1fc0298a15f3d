//! Backs up a busy SQLite database from a live volume, with the defaults of `protect`.

use super::{expect, with_repository};
use anyhow::{Result, ensure};
use holdfast_e2e::{TIMEOUT, eventually, objects, pods};
use serde_json::json;

const IMAGE: &str = "localhost/holdfast-databases:dev";

/// Fills a table of 50 MiB, and then updates 40 random rows five times a second through one connection.
const WRITER: &str = r#"cd /volumes/data
sqlite3 app.db "PRAGMA journal_mode=WAL; CREATE TABLE t(id INTEGER PRIMARY KEY, k, v); CREATE INDEX i ON t(k);
  INSERT INTO t SELECT value, random(), randomblob(480) FROM generate_series(1, 100000);"
touch ready
while sleep 0.2; do
  echo "UPDATE t SET k = random(), v = randomblob(480)
    WHERE id IN (SELECT abs(random()) % 100000 + 1 FROM generate_series(1, 40));"
done | sqlite3 -bail -cmd '.timeout 1000' app.db"#;

#[tokio::test]
#[ignore = "slow, needs cluster, databases"]
async fn backups_of_a_busy_database_on_a_live_volume_pass_its_integrity_check() -> Result<()> {
    let reader = with_repository("live-sqlite").await?;
    let scenario = &reader.scenario;
    let (lab, namespace) = (&scenario.lab, &scenario.namespace);

    let mut notes = objects::idle_deployment(namespace, "notes", IMAGE, "data");
    notes["spec"]["template"]["spec"]["containers"][0]["command"] = json!(["sh", "-ec", WRITER]);
    lab.create(notes).await?;
    eventually("the database to be filled", || {
        scenario.kubectl("exec deployment/notes -- test -e /volumes/data/ready")
    })
    .await?;

    let protect = "kubectl holdfast protect deployment/notes -n shop";
    expect(&reader, protect, &["the live volume"]).await?;
    let mut sound = 0;
    for number in 0..4 {
        if number > 0 {
            reader.run("kubectl holdfast backup notes -n shop").await?;
        }
        let copy = format!("copy-{number}");
        let restored = reader
            .run(&format!("kubectl holdfast restore notes --to {copy} -n shop"))
            .await?;
        // The locks can end early, and Holdfast then cannot vouch for the backup.
        if restored.contains("may be inconsistent") {
            continue;
        }

        let check =
            format!("sqlite3 /volumes/{copy}/app.db 'PRAGMA integrity_check; SELECT count(*) FROM t'");
        let job = objects::shell_job(namespace, &copy, IMAGE, std::slice::from_ref(&copy), &check);
        let output = pods::run(lab, job, TIMEOUT).await?.log;
        ensure!(output.split_whitespace().eq(["ok", "100000"]), "{copy}: {output}");
        sound += 1;
    }
    ensure!(sound >= 2, "only {sound} of 4 backups had no warning");

    // The writer exits at its first error.
    let restarts = scenario
        .kubectl("get pods -l app=notes -o jsonpath='{.items[*].status.containerStatuses[*].restartCount}'")
        .await?;
    ensure!(restarts.trim() == "0", "the writer restarted {restarts} times");
    reader.scenario.end().await
}
