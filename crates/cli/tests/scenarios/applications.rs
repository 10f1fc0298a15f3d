//! An application with a database and its files in separate workloads (`docs/application.md`).

use holdfast_protocol::metadata::PROTECTION_TAG;
use holdfast_protocol::outcome::FailureClass;
use jiff::Timestamp;
use serde_json::{Value, json};

use super::{Fault, Op, TestEnv};

const MIB: u64 = 1 << 20;
const DATABASE: &str = "data-postgres-0";
const POSTGRES_FILES: [(&str, u64); 2] = [("global/pg_control", 8192), ("base/1", 40 * MIB)];
const PROTECT: &str = "protect statefulset/postgres deployment/web";
const DUMP_NOTE: &str = "you may still have to load";

/// Adds a StatefulSet with the claim template `data`.
async fn add_stateful_set(env: &TestEnv, name: &str, files: &[(&str, u64)]) {
    let labels = json!({ "app": name });
    let pod = json!({ "metadata": { "labels": labels }, "spec": {
        "securityContext": { "runAsUser": 999, "runAsGroup": 999, "fsGroup": 999 },
        "containers": [{ "name": name, "image": name, "volumeMounts": [{ "name": "data", "mountPath": "/data" }] }],
    } });
    let claim = json!({ "metadata": { "name": "data" }, "spec": {
        "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "10Gi" } },
    } });
    env.put(
        &format!("statefulsets/{name}"),
        json!({ "spec": {
            "replicas": 1, "selector": { "matchLabels": labels }, "template": pod, "volumeClaimTemplates": [claim],
        } }),
    );
    env.settle().await;
    env.set_files(&format!("data-{name}-0"), files);
}

/// Adds the StatefulSet `postgres`, and the Deployment `web` with the PVC `uploads`.
pub async fn deploy(env: &TestEnv) {
    add_stateful_set(env, "postgres", &POSTGRES_FILES).await;
    env.add_application("shop", "web", &["uploads"]).await;
    env.set_files("uploads", &[("1.png", 8 * MIB), ("2.png", 4 * MIB)]);
}

async fn shop() -> TestEnv {
    let env = TestEnv::new().await;
    env.init("").await;
    deploy(&env).await;
    env
}

/// The Snapshots of a PVC, oldest first.
fn snapshots(env: &TestEnv, pvc: &str) -> Vec<Value> {
    let mut all = env.list("snapshots");
    all.retain(|it| it["spec"]["pvc"]["name"] == pvc || it["status"]["resolved"]["sources"][0]["pvc"] == pvc);
    all.sort_by_key(|it| it["metadata"]["creationTimestamp"].to_string());
    all
}

fn status(env: &TestEnv, pvc: &str) -> Value {
    snapshots(env, pvc).pop().unwrap()["status"].take()
}

/// Whether the newest backup of `first` had ended when that of `second` started.
fn precedes(env: &TestEnv, first: &str, second: &str) -> bool {
    let time = |pvc, field| -> Timestamp {
        serde_json::from_value(status(env, pvc)["timing"][field].take()).unwrap()
    };
    time(first, "endTime") <= time(second, "startTime")
}

fn next_run(env: &TestEnv, schedule: &str) -> String {
    let schedule = env.get(&format!("snapshotschedules/{schedule}"));
    schedule["status"]["nextSchedule"]["at"]
        .as_str()
        .unwrap()
        .to_owned()
}

/// Makes `web` need root, which the namespace allows.
async fn run_web_as_root(env: &TestEnv) {
    let allowed =
        json!({ "metadata": { "annotations": { holdfast_api::names::PRIVILEGED_MOVERS: "true" } } });
    env.put("namespaces/shop", allowed);
    let root = json!({ "spec": { "securityContext": { "runAsUser": 0 } } });
    env.put("deployments/web", json!({ "spec": { "template": root } }));
    env.put("pods/web-0", root.clone());
    env.put("pods/web-1", root);
    env.settle().await;
}

fn dump_hooks() -> Value {
    let exec = json!({ "podSelector": { "matchLabels": { "app": "postgres" } }, "command": ["pg_dumpall"] });
    json!({ "beforeSnapshot": [{ "workloadExec": exec }] })
}

#[tokio::test(start_paused = true)]
async fn workloads_get_one_policy_whose_runs_begin_with_the_database() {
    let env = shop().await;
    // The files come first on the command line and in the policy.
    env.ok("protect deployment/web statefulset/postgres").await;
    assert_eq!(env.names("snapshotpolicies"), ["web"]);
    assert!(precedes(&env, DATABASE, "uploads"));

    env.advance("24h").await;
    assert_eq!(snapshots(&env, "uploads").len(), 2);
    assert!(precedes(&env, DATABASE, "uploads"));
    assert!(env.findings("").await.is_empty());

    env.ok(PROTECT).await.assert_has("are unchanged");
    assert_eq!(env.names("snapshotpolicies"), ["web"]);
    assert_eq!(snapshots(&env, "uploads").len(), 2);
}

#[tokio::test(start_paused = true)]
async fn database_that_a_backup_has_found_precedes_a_stateful_set_and_an_embedded_one() {
    let env = TestEnv::new().await;
    env.init("").await;
    add_stateful_set(&env, "files", &[("1.png", MIB)]).await;
    env.add_application("shop", "db", &["db"]).await;
    env.set_files("db", &POSTGRES_FILES);
    let output = env.ok("protect statefulset/files deployment/db").await;
    output.assert_has("Backing up again");
    assert_eq!(snapshots(&env, "db").len(), 2);
    assert!(precedes(&env, "db", "data-files-0"));

    env.set_files("data-files-0", &[("1.png", MIB), ("queue.db-wal", 32)]);
    for _ in 0..2 {
        env.ok("backup files").await;
        assert!(precedes(&env, "db", "data-files-0"));
    }
    assert_eq!(status(&env, "data-files-0")["stats"]["database"], "Embedded");

    // The repository remembers the databases.
    let env = env.replace_cluster().await;
    env.init("--existing").await;
    env.ok("restore --all --original-gone --yes").await;
    env.ok("backup files").await;
    assert!(precedes(&env, "db", "data-files-0"));
}

#[tokio::test(start_paused = true)]
async fn files_wait_for_the_database_until_it_fails_or_for_an_hour() {
    let env = shop().await;
    env.ok(PROTECT).await;

    env.set_fault(Op::Backup, Fault::Stall);
    env.ok("backup postgres --wait=false").await;
    env.advance("58m").await;
    let waiting = status(&env, "uploads");
    assert_eq!(waiting["phase"], "Pending");
    assert!(waiting["conditions"].to_string().contains(DATABASE), "{waiting}");
    env.advance("3m").await;
    assert_eq!(status(&env, "uploads")["phase"], "Running");
    env.clear_faults();
    env.advance("1m").await;

    env.set_fault(
        Op::Backup,
        Fault::Fail(FailureClass::OperationFailed, "I/O error"),
    );
    env.ok("backup postgres --wait=false").await;
    env.advance("1m").await;
    assert_eq!(status(&env, DATABASE)["phase"], "Failed");
    assert_eq!(status(&env, "uploads")["phase"], "Failed");
}

#[tokio::test(start_paused = true)]
async fn backup_reports_the_obstacle_of_the_database_that_it_waits_for() {
    let env = shop().await;
    env.ok("protect deployment/web statefulset/postgres").await;
    env.delete("secrets/keys");
    let output = env.run("backup web").await;
    assert_ne!(output.assert_has("stopped waiting").code, 0);
}

#[tokio::test(start_paused = true)]
async fn later_replicas_of_every_stateful_set_are_backed_up() {
    let env = shop().await;
    add_stateful_set(&env, "search", &[("index", MIB)]).await;
    env.ok("protect statefulset/postgres statefulset/search").await;
    assert_eq!(env.names("snapshotpolicies"), ["postgres"]);

    env.put("statefulsets/search", json!({ "spec": { "replicas": 2 } }));
    env.settle().await;
    env.ok("backup postgres").await;
    assert_eq!(status(&env, "data-search-1")["phase"], "Succeeded");
}

#[tokio::test(start_paused = true)]
async fn workloads_with_different_settings_get_separate_policies_with_one_start_time() {
    for flags in ["", "--schedule 'H H * * *'"] {
        let env = shop().await;
        let defaults = json!({ "scheduleDefaults": { "jitter": "30m" } });
        env.put("repositories/nas", json!({ "spec": defaults }));
        run_web_as_root(&env).await;

        let output = env.ok(&format!("{PROTECT} {flags}")).await;
        output.assert_has("only policy web backs up as root");
        assert_eq!(env.names("snapshotpolicies"), ["postgres", "web"]);
        assert_eq!(next_run(&env, "postgres"), next_run(&env, "web"));
    }
}

#[tokio::test(start_paused = true)]
async fn database_keeps_its_volume_snapshots_if_the_files_have_none() {
    let env = shop().await;
    env.put(
        "volumesnapshotclasses/fast",
        json!({ "driver": "csi.example.com" }),
    );
    let annotations = json!({ holdfast_api::names::STORAGE_PROVISIONER: "csi.example.com" });
    env.put(
        &format!("persistentvolumeclaims/{DATABASE}"),
        json!({ "metadata": { "annotations": annotations } }),
    );

    let output = env.ok(&format!("{PROTECT} --wait=false")).await;
    output.assert_has("Snapshot for postgres and Direct for web");
    env.settle().await;
    assert_eq!(next_run(&env, "postgres"), next_run(&env, "web"));
}

#[tokio::test(start_paused = true)]
async fn existing_policy_stays_as_it_is_and_lends_its_start_time() {
    let env = shop().await;
    env.ok("protect statefulset/postgres --schedule 'H 4 * * *' --timezone Europe/Berlin")
        .await;
    let specs = || {
        ["snapshotpolicies", "snapshotschedules"]
            .map(|kind| env.get(&format!("{kind}/postgres"))["spec"].take())
    };
    let before = specs();

    env.ok("protect deployment/web statefulset/postgres")
        .await
        .assert_has("policy postgres already exists");
    assert_eq!(specs(), before);
    assert_eq!(next_run(&env, "postgres"), next_run(&env, "web"));
}

#[tokio::test(start_paused = true)]
async fn protect_all_groups_nothing_and_prints_the_command_for_a_helm_release() {
    let env = shop().await;
    env.add_application("shop", "blog", &["blog"]).await;
    for (workload, release) in [
        ("statefulsets/postgres", "shop"),
        ("deployments/web", "shop"),
        ("deployments/blog", "blog"),
    ] {
        let annotations = json!({ "meta.helm.sh/release-name": release });
        env.put(workload, json!({ "metadata": { "annotations": annotations } }));
    }

    let output = env.ok("protect --all").await;
    assert_eq!(env.names("snapshotpolicies"), ["blog", "postgres", "web"]);
    assert_eq!(
        output.command("protect"),
        format!("kubectl holdfast {PROTECT} -n shop")
    );
    assert!(!output.text.contains("deployment/blog"), "{output}");

    // The policies exist by now, so the command says how to join them.
    let output = env.ok(&output.command("protect")).await;
    assert_eq!(env.names("snapshotpolicies"), ["blog", "postgres", "web"]);
    output.assert_has("kubectl delete kopiasched,kopiasp web -n shop");
    env.delete("snapshotschedules/web");
    env.delete("snapshotpolicies/web");
    env.settle().await;
    env.answer(&output.command("protect"), &["yes", "yes"]).await;
    assert_eq!(env.names("snapshotpolicies"), ["blog", "postgres"]);
    assert!(precedes(&env, DATABASE, "uploads"));
    env.settle().await;
    env.ok("rollback postgres --yes")
        .await
        .assert_has("PVC uploads was rolled back");
}

#[tokio::test(start_paused = true)]
async fn separate_policies_roll_back_to_a_time_and_show_how_far_apart_they_are() {
    let env = shop().await;
    env.ok("protect deployment/web --schedule '7 2 * * *'").await;
    env.ok("protect statefulset/postgres --schedule '20 2 * * *'")
        .await;
    env.settle().await;
    for schedule in ["web", "postgres"].repeat(2) {
        let next: Timestamp = next_run(&env, schedule).parse().unwrap();
        env.advance(&format!("{}s", next.duration_since(env.now()).as_secs() + 1))
            .await;
    }

    let output = env.answer("rollback web postgres --at 2h", &["yes"]).await;
    assert_eq!(output.code, 0, "{output}");
    output
        .assert_has("PVC uploads was rolled back to the backup of 2026-01-02T02:07")
        .assert_has("PVC data-postgres-0 was rolled back to the backup of 2026-01-02T02:20");
    let (plan, _) = output.text.split_once("Type yes").unwrap();
    assert!(plan.contains("separate runs, 13m"), "{output}");
    assert!(plan.contains("may name files"), "{output}");
}

#[tokio::test(start_paused = true)]
async fn workloads_of_one_policy_roll_back_to_one_run() {
    let env = shop().await;
    env.ok(PROTECT).await;
    env.advance("24h").await;

    // The backup of the files started after this time.
    let at = status(&env, DATABASE)["timing"]["endTime"].take();
    let line = format!("rollback statefulset/postgres deployment/web --at {at} --yes");
    let output = env.ok(&line).await;
    output.assert_has("PVC uploads was rolled back to the backup of 2026-01-02");
    assert!(
        !output.text.contains("separate runs") && !output.text.contains("may name files"),
        "{output}"
    );
}

/// Protects only the PVC `dump` of the Deployment `db`, whose backups record a hook.
async fn dump_only() -> TestEnv {
    let env = TestEnv::new().await;
    env.init("").await;
    env.add_application("shop", "db", &["data", "dump"]).await;
    env.ok("protect dump").await;
    env.edit_backups(|backup| {
        if let Some(text) = backup.tags.get_mut(PROTECTION_TAG) {
            let mut record: Value = serde_json::from_str(text).unwrap();
            record["hooks"] = dump_hooks();
            *text = record.to_string();
        }
    });
    env
}

#[tokio::test(start_paused = true)]
async fn rollback_of_a_dump_names_the_volume_that_stays_and_the_dump() {
    let env = dump_only().await;
    env.put(
        "snapshotpolicies/dump",
        json!({ "spec": { "hooks": dump_hooks() } }),
    );

    let output = env.answer("rollback dump", &["yes"]).await;
    let (plan, result) = output.text.split_once("Type yes").unwrap();
    assert!(
        plan.contains("keep their current data: data.") && plan.contains(DUMP_NOTE),
        "{output}"
    );
    assert!(
        result.contains("PVC data was not rolled back") && result.contains(DUMP_NOTE),
        "{output}"
    );

    let undo = env.ok(&(output.command("rollback snapshot/") + " --yes")).await;
    assert!(!undo.text.contains(DUMP_NOTE), "{undo}");
}

#[tokio::test(start_paused = true)]
async fn recovery_of_a_dump_says_that_it_must_be_loaded() {
    let env = dump_only().await.replace_cluster().await;
    env.init("--existing").await;

    let output = env.answer("restore --all", &["no", "yes"]).await;
    let (plan, result) = output.text.split_once("Type yes to continue").unwrap();
    assert!(plan.contains(DUMP_NOTE) && result.contains(DUMP_NOTE), "{output}");
    output.assert_has("1 restored");
}

#[tokio::test(start_paused = true)]
async fn recovery_warns_of_a_database_that_is_later_than_its_files() {
    let env = TestEnv::new().await;
    env.init("").await;
    add_stateful_set(&env, "files", &[("1.png", MIB)]).await;
    env.add_application("shop", "db", &["db"]).await;
    env.set_files("db", &POSTGRES_FILES);
    env.ok("protect statefulset/files deployment/db --wait=false")
        .await;
    env.advance("10m").await;
    assert!(precedes(&env, "data-files-0", "db"));

    let env = env.replace_cluster().await;
    env.init("--existing").await;
    let plan = env.ok("restore --all --dry-run").await;
    plan.assert_has("the database in PVC db is from a later time than PVC data-files-0");
}

#[tokio::test(start_paused = true)]
async fn recovery_of_only_the_files_warns_that_the_database_keeps_its_rows() {
    let env = shop().await;
    env.ok(PROTECT).await;
    for object in ["deployments/web", "persistentvolumeclaims/uploads"] {
        env.delete(object);
        env.settle().await;
    }

    let plan = env.ok("restore --all --dry-run").await;
    plan.assert_has("the database in PVC data-postgres-0 keeps its current data");
    plan.assert_has("kubectl holdfast rollback");
}

#[tokio::test(start_paused = true)]
async fn recovery_that_stops_a_workload_names_its_other_pvcs() {
    let env = dump_only().await.replace_cluster().await;
    env.add_application("shop", "db", &["data", "dump"]).await;
    env.init("--existing").await;

    let plan = env.ok("restore --all --dry-run").await;
    plan.assert_has("keep their current data: data.");
    let output = env
        .ok("restore --all --original-gone --overwrite-pvc dump --yes")
        .await;
    output.assert_has("PVC data was not rolled back");
}

#[tokio::test(start_paused = true)]
async fn recovery_shows_that_an_old_backup_may_be_inconsistent_before_it_asks() {
    let env = shop().await;
    env.set_files(DATABASE, &[("pgdata.busy", MIB)]);
    env.ok("protect statefulset/postgres").await;
    env.ok("suspend postgres").await;
    env.ok("protect deployment/web").await;
    env.advance("96h").await;
    let env = env.replace_cluster().await;
    env.init("--existing").await;

    let output = env.answer("restore --all", &["yes", "no", "yes"]).await;
    let (plan, _) = output.text.split_once("Restore PVC data-postgres-0").unwrap();
    let question = plan.rsplit("PVC data-postgres-0:").next().unwrap();
    assert!(
        question.contains("may have been retired") && question.contains("may be inconsistent"),
        "{output}"
    );
}

#[tokio::test(start_paused = true)]
async fn protect_takes_a_whole_run_if_one_pvc_has_no_backup() {
    for command in ["protect dump", "protect --all"] {
        let env = TestEnv::protected().await;
        env.add_application("shop", "db", &["dump"]).await;
        let sources = json!([{ "pvc": { "name": "data" } }, { "pvc": { "name": "dump" } }]);
        env.put("snapshotpolicies/wiki", json!({ "spec": { "sources": sources } }));
        env.settle().await;

        for _ in 0..2 {
            env.ok(command).await;
            assert_eq!(
                [snapshots(&env, "data").len(), snapshots(&env, "dump").len()],
                [2, 1]
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn pvc_whose_backups_have_no_file_has_a_warning_until_one_has_or_it_is_accepted() {
    const WARNING: [&str; 1] = ["Warning BackupsEmpty"];
    let env = shop().await;
    env.set_files(DATABASE, &[]);
    env.set_files("uploads", &[]);
    env.ok(PROTECT)
        .await
        .assert_has("No backup of PVC uploads has a file");
    assert_eq!(env.findings("").await, [WARNING, WARNING].concat());
    env.run("status").await.assert_has("Empty");

    // A file without content is a file.
    env.set_files("uploads", &[("marker", 0)]);
    env.ok("backup postgres").await;
    assert_eq!(env.findings("").await, WARNING);

    env.ok(&env.run("doctor").await.command("accept")).await;
    assert!(env.findings("").await.is_empty());

    // The acceptance does not cover a later loss.
    for files in [&POSTGRES_FILES[..], &[]] {
        env.set_files(DATABASE, files);
        env.ok("backup postgres").await;
    }
    assert_eq!(env.findings("").await, ["Error SourceShrank"]);
}
