//! Causes each common accident, follows the remedy that `doctor` prints, and checks the data and the backups
//! (`docs/design/plugin.md#errors-and-warnings`).
//!
//! Each accident starts from [`protected`]. To add one, write a function that causes it, and add a row to the table.

use std::time::Duration;

use holdfast_api::names;
use holdfast_protocol::outcome::FailureClass;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::history::{create_pvc, files, has_snapshot_with};
use super::moved_workloads::move_first_volume as move_to_another_pvc;
use super::{Fault, Op, TestEnv};

const PVC: &str = "persistentvolumeclaims/data";
const POLICY: &str = "snapshotpolicies/wiki";
const SCHEDULE: &str = "snapshotschedules/wiki";
const REPOSITORY: &str = "clusterrepositories/nas";

/// The only file of each backup from before the accident, oldest first.
const VERSIONS: [&str; 5] = ["v1", "v2", "v3", "v4", "v5"];
const GIB: u64 = 1 << 30;

/// What a user sees after an accident, does about it, and has in the end.
struct Expected {
    /// A part of the only error that `doctor` reports.
    error: &'static str,
    /// The verbs of the printed commands that the user runs. The first is that of the first printed command.
    steps: &'static [&'static str],
    /// The only file in the application's PVC.
    file: &'static str,
}

/// Makes a test of each row: `ACCIDENT: ERROR, STEPS, FILE;`.
macro_rules! accidents {
    ($($accident:ident: $error:literal, $steps:expr, $file:literal;)*) => {
        mod first_remedy_after {
            $(#[tokio::test(start_paused = true)]
            async fn $accident() {
                let env = super::protected().await;
                super::$accident(&env).await;
                super::recover(&env, super::Expected { error: $error, steps: &$steps, file: $file }).await;
            })*
        }
    };
}

accidents! {
    // The cause is certain, so the first command repairs it.
    deleted_pvc:                         "PvcMissing",        ["restore"],  "v5";
    deleted_namespace:                   "NamespaceMissing",  ["restore"],  "v5";
    deleted_schedule:                    "BackupsStopped",    ["protect"],  "v5";
    deleted_policy:                      "BackupsStopped",    ["protect"],  "v5";
    deleted_snapshots:                   "ExpiryHeld",        ["undelete"], "v5";
    deleted_snapshots_of_a_tenant:       "NoBackup",          ["undelete"], "v5";
    deleted_snapshots_without_threshold: "NoBackup",          ["undelete"], "v5";
    deleted_snapshots_during_a_scan:     "NoBackup",          ["undelete"], "v5";
    deleted_snapshots_in_two_waves:      "MassDeletionHeld",  ["undelete"], "v5";
    move_to_another_pvc:                 "PvcNotProtected",   ["backup", "protect", "rollback"], "v5";
    abandoned_restore:                   "RestoreIncomplete", ["rollback"], "v5";

    // Holdfast cannot know what happened, so the first command only inspects.
    compacted_log:             "from 1.0 GiB to 1.0 MiB", ["diff", "accept"],   "compacted";
    emptied_volume:            "from 1.0 GiB to 0 B",     ["diff", "rollback"], "v5";
    recreated_pvc:             "PvcRecreated",            ["ls", "rollback"],   "v5";
    backup_of_a_recreated_pvc: "PvcRecreated",            ["diff", "rollback"], "v5";
    files_copied_back_by_hand: "copied the files back",   ["ls", "accept"],     "v5";
    clone_of_a_template:       "LineageUnknown",          ["diff", "rollback"], "v5";
    empty_listing:             "Vanished",                ["annotate"],         "v5";
}

/// Only the deleted backups record the policy's name and settings.
#[tokio::test(start_paused = true)]
async fn policy_that_was_deleted_with_its_backups_returns_with_its_settings() {
    let env = protected().await;
    deleted_snapshots(&env).await;
    deleted_policy(&env).await;

    // The operator is slow to report that a scan is about to read the settings.
    delay_scan_report(&env, None);

    let report = env.run("doctor").await;
    let (_, remedy) = report.text.split_once("BackupsStopped").unwrap();
    let printed: Vec<_> = remedy.lines().filter_map(PrintedCommand::parse).collect();
    assert_eq!(printed[0].verb, "undelete", "{report}");
    // The second command starts before the cluster has settled, as in a script.
    env.ok(&format!("undelete {}", printed[0].arguments)).await;
    printed[1].run(&env).await;

    assert_eq!(env.names("snapshotpolicies"), ["wiki"]);
    assert_eq!(env.get(POLICY)["spec"]["retention"]["keepLatest"], 10);
    assert_backups_are_kept_and_continue(&env, "data").await;
}

#[tokio::test(start_paused = true)]
async fn undelete_waits_for_its_own_repository_while_another_awaits_a_scan() {
    let env = protected().await;
    deleted_snapshots(&env).await;
    deleted_policy(&env).await;

    delay_scan_report(&env, Some("/clusterrepositories/second"));
    let mut spec = env.get(REPOSITORY)["spec"].take();
    spec["backend"]["s3"]["bucket"] = json!("second");
    env.put("clusterrepositories/second", json!({ "spec": spec }));

    let output = env.ok("undelete --all").await;

    let is_pending = env.get(REPOSITORY)["status"]["catalog"]["incompleteNamespaces"]["shop"].is_object();
    let is_scanned = env.list("snapshots")[0]["status"]["discovered"].is_object();
    assert!(is_pending || is_scanned, "{output}");
}

/// Keeps the operator from reporting a pending scan for 20 seconds, and from ever writing to `unwritable_path`.
fn delay_scan_report(env: &TestEnv, unwritable_path: Option<&'static str>) {
    let delay_end = Instant::now() + Duration::from_secs(20);
    env.server.on_write(move |write, _| {
        let reports_scan = write.body.to_string().contains("incompleteNamespaces");
        let is_delayed = reports_scan && Instant::now() < delay_end;
        let is_unwritable = unwritable_path.is_some_and(|path| write.path.contains(path));

        (is_delayed || is_unwritable).then_some(http::StatusCode::INTERNAL_SERVER_ERROR)
    });
}

async fn deleted_pvc(env: &TestEnv) {
    env.delete(PVC);
    env.settle().await;
}

async fn deleted_namespace(env: &TestEnv) {
    env.delete("namespaces/shop");
    env.settle().await;
}

async fn deleted_schedule(env: &TestEnv) {
    env.delete(SCHEDULE);
    env.settle().await;
    env.advance("16m").await;
}

async fn deleted_policy(env: &TestEnv) {
    env.delete(POLICY);
    deleted_schedule(env).await;
}

async fn deleted_snapshots(env: &TestEnv) {
    for name in env.names("snapshots") {
        env.delete(&format!("snapshots/{name}"));
    }
    env.settle().await;
}

async fn deleted_snapshots_of_a_tenant(env: &TestEnv) {
    env.forbid("list", "clusterrepositories");
    deleted_snapshots(env).await;
}

async fn deleted_snapshots_without_threshold(env: &TestEnv) {
    set_threshold(env, 0).await;
    deleted_snapshots_of_a_tenant(env).await;
}

async fn deleted_snapshots_during_a_scan(env: &TestEnv) {
    let due = json!({ "since": env.now(), "at": env.now() });
    env.set_fault(Op::List, Fault::Stall);
    env.put(REPOSITORY, json!({ "status": { "catalog": { "scanDue": due } } }));

    deleted_snapshots_of_a_tenant(env).await;
}

/// The first wave reaches the recycle bin, and the second is held.
async fn deleted_snapshots_in_two_waves(env: &TestEnv) {
    set_threshold(env, 3).await;
    env.delete(&format!("snapshots/{}", env.names("snapshots")[0]));
    env.settle().await;

    deleted_snapshots(env).await;
}

async fn abandoned_restore(env: &TestEnv) {
    env.put("deployments/wiki", json!({ "spec": { "replicas": 0 } }));
    env.settle().await;

    let spec = json!({
        "source": { "fromPolicy": { "name": "wiki" } },
        "target": { "pvcRef": { "name": "data" } },
        "options": { "enableFileDeletion": true },
    });
    env.set_fault(
        Op::Restore,
        Fault::FailWhileWriting(FailureClass::OperationFailed),
    );
    env.put("restores/back", json!({ "spec": spec }));
    env.settle().await;

    env.delete("restores/back");
}

async fn compacted_log(env: &TestEnv) {
    env.set_files("data", &[("compacted", 1 << 20)]);
    env.ok("backup wiki").await;
}

async fn emptied_volume(env: &TestEnv) {
    env.set_files("data", &[]);
    env.ok("backup wiki").await;
}

async fn recreated_pvc(env: &TestEnv) {
    deleted_pvc(env).await;
    env.add_application("shop", "wiki", &["data"]).await;
    env.set_files("data", &[("fresh", GIB)]);
}

async fn backup_of_a_recreated_pvc(env: &TestEnv) {
    recreated_pvc(env).await;
    env.ok("backup wiki").await;
}

async fn files_copied_back_by_hand(env: &TestEnv) {
    recreated_pvc(env).await;
    env.set_files("data", &[("v5", GIB)]);
}

async fn clone_of_a_template(env: &TestEnv) {
    deleted_pvc(env).await;

    let template = json!({ "kind": "PersistentVolumeClaim", "name": "template" });
    create_pvc(env, "data", json!({ "dataSourceRef": template }));
    env.set_files("data", &[("template", GIB)]);
    env.ok("backup wiki").await;
}

async fn empty_listing(env: &TestEnv) {
    env.advance("10m").await;
    env.set_fault(Op::List, Fault::EmptyListing);
    annotate_repository(env, names::SCAN_REQUESTED_AT);
}

/// The application `wiki`, whose PVC `data` has a backup of each of the [`VERSIONS`] in a ClusterRepository.
async fn protected() -> TestEnv {
    let env = TestEnv::unprotected(&["shop"], &["data"]).await;
    env.ok("protect deployment/wiki --keep latest=10").await;

    for version in &VERSIONS[1..] {
        env.set_files("data", &[(version, GIB)]);
        env.ok("backup wiki").await;
    }
    env.settle().await;
    env
}

async fn set_threshold(env: &TestEnv, threshold: u8) {
    let spec = json!({ "deletionProtection": { "threshold": threshold } });
    env.put(REPOSITORY, json!({ "spec": spec }));
    env.settle().await;
}

/// Sets the annotation to the current time.
fn annotate_repository(env: &TestEnv, key: &str) {
    env.put(
        REPOSITORY,
        json!({ "metadata": { "annotations": { key: env.now() } } }),
    );
}

async fn recover(env: &TestEnv, expected: Expected) {
    env.settle().await;
    let report = env.run("doctor").await;
    report.assert_has("\n1 error, ").assert_has(expected.error);
    env.clear_faults();

    let printed: Vec<_> = report.text.lines().filter_map(PrintedCommand::parse).collect();
    assert_eq!(printed[0].verb, expected.steps[0], "{report}");
    for verb in expected.steps {
        let command = printed.iter().find(|command| command.verb == *verb);
        command.expect(verb).run(env).await;
    }

    env.advance("2m").await;
    env.ok("doctor").await;

    // The application uses the newest PVC. Only a PVC that it has left may cause a warning.
    let mut pvcs = env.names("persistentvolumeclaims");
    pvcs.retain(|name| !name.starts_with(names::CACHE_PREFIX));
    let pvc = pvcs.pop().unwrap();
    if pvcs.is_empty() {
        assert_eq!(env.findings("").await, [""; 0]);
    }

    assert_eq!(files(env, &pvc), expected.file);
    assert_backups_are_kept_and_continue(env, &pvc).await;
}

async fn assert_backups_are_kept_and_continue(env: &TestEnv, pvc: &str) {
    env.set_files(pvc, &[("next", GIB)]);
    env.advance("1d").await;
    assert!(has_snapshot_with(env, "next"), "no scheduled backup has run");

    for version in VERSIONS {
        assert!(has_snapshot_with(env, version), "the backup of {version} is gone");
    }
    assert_eq!(env.names("deletedsnapshots"), [""; 0]);

    let oldest = snapshot_with(env, "v1");
    env.ok(&format!("restore {oldest} --to copy")).await;
    assert_eq!(files(env, "copy"), "v1");
}

/// The first backup that has this file, as `snapshot/NAME`.
fn snapshot_with(env: &TestEnv, file: &str) -> String {
    let mut ids = Vec::new();
    env.edit_backups(|backup| ids.extend(backup.files.contains_key(file).then(|| backup.id.clone())));

    let has_file = |snapshot: &Value| snapshot["status"]["snapshot"]["kopiaSnapshotID"] == ids[0];
    let snapshot = env.list("snapshots").into_iter().find(has_file).unwrap();
    format!("snapshot/{}", snapshot["metadata"]["name"].as_str().unwrap())
}

/// A command of kubectl or of the plugin in the output of `doctor`.
struct PrintedCommand<'a> {
    verb: &'a str,
    arguments: &'a str,
}

impl<'a> PrintedCommand<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let command = line.strip_prefix("  $ kubectl ")?.split("  # ").next()?;
        let (verb, arguments) = command.trim_start_matches("holdfast ").split_once(' ')?;
        Some(Self { verb, arguments })
    }

    /// Runs the command, and answers its questions with yes.
    async fn run(&self, env: &TestEnv) {
        let Self { verb, arguments } = *self;
        let words: Vec<_> = arguments.split([' ', '=']).collect();

        match verb {
            // The fake cluster serves no files. The scenario `cli::rollback::lost_data_…` runs these two commands.
            "ls" | "diff" => assert_eq!(words[0], snapshot_with(env, "v5")),
            "annotate" => {
                assert_eq!(words[0], format!("clusterrepository.{}/nas", names::GROUP));
                annotate_repository(env, words[1]);
            }
            "backup" => drop(env.ok(&format!("{verb} {arguments}")).await),
            "restore" => drop(env.ok(&format!("{verb} {arguments} --yes --original-gone")).await),
            _ => drop(env.ok(&format!("{verb} {arguments} --yes")).await),
        }
        env.settle().await;
    }
}
