//! Checks that `--at` and `asOf` never pass over a backup in the recycle bin without saying so.

use http::StatusCode;
use jiff::Timestamp;
use serde_json::json;

use super::TestEnv;
use super::history::{RECOVER, create_pvc, files, offered};
use super::listing::reject;

const CLOSER: &str = "# the closer match";
const OLDER: &str = "# the older backup";

struct Times {
    /// The start of the kept backup of `v1`.
    older: Timestamp,
    /// The start of the pruned backup of `wanted`.
    pruned: Timestamp,
    /// A time between that backup and the next.
    noted: Timestamp,
}

/// Backs up `wanted` on the day after `v1`, and lets the default retention prune that backup.
async fn pruned(pvcs: &[&str]) -> (TestEnv, Times) {
    let env = TestEnv::unprotected(&["shop"], pvcs).await;
    env.ok("protect deployment/wiki").await;
    let older = newest_start(&env);
    env.ok("suspend schedule/wiki").await;
    env.advance("1d").await;

    back_up(&env, pvcs, "wanted").await;
    let times = Times {
        older,
        pruned: newest_start(&env),
        noted: env.now(),
    };
    env.advance("1m").await;
    for _ in 0..3 {
        back_up(&env, pvcs, "broken").await;
    }

    assert_eq!(env.names("deletedsnapshots").len(), pvcs.len());
    env.take_steps();
    (env, times)
}

async fn back_up(env: &TestEnv, pvcs: &[&str], file: &str) {
    for pvc in pvcs {
        env.set_files(pvc, &[(file, 1 << 30)]);
    }
    env.ok("backup wiki").await;
    env.settle().await;
}

fn newest_start(env: &TestEnv) -> Timestamp {
    let newest = env.list("snapshots").pop().unwrap();
    serde_json::from_value(newest["status"]["timing"]["startTime"].clone()).unwrap()
}

#[tokio::test(start_paused = true)]
async fn command_that_overwrites_asks_once_for_all_pvcs() {
    let pvcs = ["data", "index"];
    let (env, Times { noted, .. }) = pruned(&pvcs).await;

    for line in [
        "rollback deployment/wiki",
        "rollback pvc/data",
        "restore pvc/data --path v1",
    ] {
        let output = env.run(&format!("{line} --at {noted} --yes")).await;
        assert_eq!((output.code, env.take_steps().as_str()), (4, ""), "{output}");
        assert_eq!([CLOSER, OLDER].map(|label| offered(&output, label).len()), [1, 1]);
    }

    let rollback = format!("rollback wiki --at {noted}");
    let refused = env.run(&format!("{rollback} --yes")).await;
    for (label, file) in [(CLOSER, "wanted"), (OLDER, "v1")] {
        env.ok(offered(&refused, label)[0]).await;
        assert_eq!(pvcs.map(|pvc| files(&env, pvc)), [file; 2]);
    }

    // A run is also closer if only a part of it is in the recycle bin.
    env.ok(&format!(
        "undelete deletedsnapshot/{}",
        env.names("deletedsnapshots")[0]
    ))
    .await;
    env.answer(&rollback, &["1", "yes"]).await;
    assert_eq!(pvcs.map(|pvc| files(&env, pvc)), ["wanted"; 2]);
}

#[tokio::test(start_paused = true)]
async fn overwrite_needs_a_choice_if_the_older_backup_has_no_snapshot() {
    let (env, Times { noted, .. }) = pruned(&["data"]).await;
    reject(&env, "/shop/snapshots", 0, StatusCode::FORBIDDEN);
    let oldest = format!("snapshots/{}", env.names("snapshots")[0]);
    env.put(&oldest, json!({ "spec": { "deletionPolicy": "Retain" } }));
    env.delete(&oldest);
    env.settle().await;

    env.ok(&format!("restore wiki --at {noted} --to copy")).await;
    assert_eq!(files(&env, "copy"), "v1");

    let output = env
        .run(&format!("restore wiki --path v1 --yes --at {noted}"))
        .await;
    assert_eq!(output.code, 4, "{output}");

    let rollback = "rollback wiki --no-safety-backup --yes";
    let refused = env.run(&format!("{rollback} --at {noted}")).await;
    assert_eq!(
        (refused.code, files(&env, "data").as_str()),
        (4, "broken"),
        "{refused}"
    );

    for (label, file) in [(OLDER, "v1"), (CLOSER, "wanted")] {
        env.ok(&format!("{rollback} {}", offered(&refused, label)[0]))
            .await;
        assert_eq!(files(&env, "data"), file);
    }
}

#[tokio::test(start_paused = true)]
async fn commands_that_overwrite_nothing_warn_and_a_recovery_asks() {
    let (env, Times { noted, .. }) = pruned(&["data"]).await;

    let output = env.ok(&format!("restore wiki --at {noted} --to copy")).await;
    env.ok(&output
        .command("restore deletedsnapshot/")
        .replace("copy", "closer"))
        .await;
    assert_eq!([files(&env, "copy"), files(&env, "closer")], ["v1", "wanted"]);

    // The fake cluster serves no files, so the command fails after its warning.
    env.run(&format!("cat wiki v1 --at {noted} --timeout 1s"))
        .await
        .command("cat deletedsnapshot/");
    env.run(&format!("download wiki a.txt --at {noted} --timeout 1s"))
        .await
        .assert_has(&format!(" a.txt ./a-{}.txt ", env.names("deletedsnapshots")[0]));

    env.delete("persistentvolumeclaims/data");
    let skipped = env.run(&format!("{RECOVER} --at {noted}")).await;
    env.ok(offered(&skipped, OLDER)[0]).await;
    assert_eq!(files(&env, "data"), "v1");
}

#[tokio::test(start_paused = true)]
async fn exact_time_is_a_choice() {
    let (env, Times { older, pruned, .. }) = pruned(&["data"]).await;
    let oldest = env.names("snapshots").remove(0);

    for (time, file) in [(pruned, "wanted"), (older, "v1")] {
        let output = env.ok(&format!("rollback wiki --at {time:.0} --yes")).await;
        assert!(!output.text.contains("closer"), "{output}");
        assert_eq!(files(&env, "data"), file);
    }

    env.delete("persistentvolumeclaims/data");
    let output = env.run(&format!("{RECOVER} --at {pruned:.0}")).await;
    output
        .assert_has("0 restored")
        .command("undelete deletedsnapshot/");

    env.delete(&format!("snapshots/{oldest}"));
    env.settle().await;
    env.ok(&format!("restore pvc/data --at {pruned:.0}")).await;
    assert_eq!(files(&env, "data"), "wanted");
}

#[tokio::test(start_paused = true)]
async fn recovery_overwrites_only_after_a_choice() {
    let pvcs = ["data", "index"];
    let (env, Times { noted, .. }) = pruned(&pvcs).await;
    for pvc in pvcs {
        env.delete(&format!("persistentvolumeclaims/{pvc}"));
        create_pvc(&env, pvc, json!({}));
    }
    env.settle().await;

    let output = env
        .run(&format!("{RECOVER} --at {noted} --overwrite-pvc data,index"))
        .await;
    assert_eq!((output.code, offered(&output, CLOSER).len()), (5, 1), "{output}");

    env.answer(offered(&output, CLOSER)[0], &["yes"]).await;
    assert_eq!(pvcs.map(|pvc| files(&env, pvc)), ["wanted"; 2]);
}

#[tokio::test(start_paused = true)]
async fn restore_names_the_closer_match_in_its_status() {
    let (env, Times { pruned, noted, .. }) = pruned(&["data"]).await;
    let entry = env.names("deletedsnapshots").remove(0);
    let names_entry = async |name: &str, as_of: Timestamp| {
        let source = json!({ "fromPolicy": { "name": "wiki", "asOf": as_of } });
        let key = format!("restores/{name}");
        env.put(
            &key,
            json!({ "spec": { "source": source, "target": { "pvc": { "name": name } } } }),
        );
        env.settle().await;
        env.get(&key)["status"]["conditions"].to_string().contains(&entry)
    };

    assert!(names_entry("noted", noted).await);
    assert!(!names_entry("exact", pruned).await);
    assert!(!names_entry("now", env.now()).await);
    assert_eq!(
        ["noted", "exact", "now"].map(|pvc| files(&env, pvc)),
        ["v1", "wanted", "broken"]
    );

    env.delete(&format!("snapshots/{}", env.names("snapshots")[0]));
    env.settle().await;
    assert!(names_entry("unmatched", noted).await);
}

#[tokio::test(start_paused = true)]
async fn deletions_names_a_routine_prune() {
    let (env, _) = pruned(&["data"]).await;

    let output = env.ok("deletions").await;
    env.ok(&output.command("deletions"))
        .await
        .assert_has(&env.names("deletedsnapshots")[0]);
    env.ok(&output.command("undelete deletedsnapshot/")).await;
}
