//! Tests that commands and Restores show and select a backup by the time of its VolumeSnapshot.

use jiff::Timestamp;
use serde_json::{Value, json};

use super::TestEnv;
use super::browsing::simulate_sessions;

const GIB: u64 = 1 << 30;
/// The times of the VolumeSnapshots of the files `first` and `second`. Their engines started at about 15:00 and 16:00.
const FIRST: &str = "2026-01-01T13:00:00Z";
const SECOND: &str = "2026-01-01T14:00:00Z";

/// A new cluster at about 17:00, whose repository has those backups and one of the live file `v1` at noon.
async fn with_delayed_backups() -> TestEnv {
    let env = TestEnv::protected().await;
    env.advance("3h").await;
    for file in ["first", "second"] {
        env.set_files("data", &[(file, GIB)]);
        env.ok("backup wiki").await;
        env.advance("1h").await;
    }

    // The fake cluster has no VolumeSnapshots.
    env.edit_backups(|backup| {
        let mut times = [("first", FIRST), ("second", SECOND)].into_iter();
        if let Some((_, time)) = times.find(|(file, _)| backup.files.contains_key(*file)) {
            let text = backup.tags.get_mut("kopiur-meta").unwrap();
            let mut tag: Value = serde_json::from_str(text).unwrap();
            tag["read"] = json!({ "copiedAfter": time });
            tag["dataTime"] = json!(time);
            *text = tag.to_string();
        }
    });

    let env = env.replace_cluster().await;
    env.init("--existing").await;
    env.settle().await;
    env
}

fn file(env: &TestEnv, pvc: &str) -> String {
    env.files(pvc).into_keys().collect()
}

#[tokio::test(start_paused = true)]
async fn new_cluster_lists_and_selects_backups_by_the_time_of_their_data() {
    let env = with_delayed_backups().await;
    env.ok("snapshots").await.assert_has(FIRST).assert_has(SECOND);

    env.ok("restore --all --at 2026-01-01T13:30:00Z --yes")
        .await
        .assert_has(FIRST);
    assert_eq!(file(&env, "data"), "first");

    env.ok(&format!("restore pvc/data --at {SECOND} --to copy"))
        .await
        .assert_has(&format!("from the backup of {SECOND}"));
    assert_eq!(file(&env, "copy"), "second");

    // The engine of the first backup started after the second VolumeSnapshot was taken.
    simulate_sessions(&env);
    env.ok("diff pvc/data")
        .await
        .assert_has(&format!("of {SECOND}, from policy wiki"))
        .assert_has(&format!("of {FIRST}, from policy wiki"));
}

#[tokio::test(start_paused = true)]
async fn adopted_backup_keeps_its_data_time_in_health_restores_and_the_recycle_bin() {
    let env = with_delayed_backups().await;
    env.ok("restore --all --yes --original-gone").await;
    env.settle().await;

    let status: Value = serde_json::from_str(&env.ok("status -o json").await.stdout).unwrap();
    assert_eq!(status["pvcs"][0]["lastGood"], SECOND);

    let source = json!({ "fromPolicy": { "name": "wiki", "asOf": "2026-01-01T13:30:00Z" } });
    let spec = json!({ "source": source, "target": { "pvc": { "name": "copy" } } });
    env.put("restores/copy", json!({ "spec": spec }));
    env.settle().await;
    assert_eq!(file(&env, "copy"), "first");

    let find_first = || {
        let mut all = env.list("snapshots").into_iter();
        all.find(|snapshot| snapshot["status"]["dataTime"] == FIRST)
            .unwrap()
    };
    let first = find_first();
    let started: Timestamp = serde_json::from_value(first["status"]["timing"]["startTime"].clone()).unwrap();
    assert!(started > SECOND.parse().unwrap());

    let name = first["metadata"]["name"].as_str().unwrap();
    env.delete(&format!("snapshots/{name}"));
    env.settle().await;
    env.ok(&format!("rollback wiki --at {FIRST} --yes"))
        .await
        .assert_has(&format!("the backup of {FIRST}"));
    assert_eq!(file(&env, "data"), "first");

    env.ok(&format!("undelete snapshot/{name}")).await;
    assert_eq!(find_first()["status"]["timing"], first["status"]["timing"]);
}
