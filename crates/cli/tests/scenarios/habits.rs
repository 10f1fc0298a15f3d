//! Checks that the plugin follows kubectl's habits, on which scripts rely.

use holdfast_protocol::outcome::FailureClass;
use serde_json::json;

use super::{Fault, Op, TestEnv, browsing};

/// The heading lines of all tables in the output, without their padding.
async fn headings(env: &TestEnv, line: &str) -> Vec<String> {
    let text = env.ok(line).await.stdout;
    let lines = text
        .lines()
        .filter(|line| line.contains("   ") && !line.contains(char::is_lowercase));
    lines
        .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "))
        .collect()
}

#[tokio::test(start_paused = true)]
async fn columns_do_not_depend_on_the_rows() {
    let long = "home-assistant-configuration-of-the-house";
    let mut seen = Vec::new();
    for (name, pvc) in [("wiki", "data"), (long, long)] {
        let env = TestEnv::new().await;
        env.init("").await;
        env.add_application("shop", name, &[pvc]).await;
        env.ok(&format!("protect deployment/{name}")).await;
        if name == long {
            env.ok(&format!("rollback {name} --yes")).await;
        }
        env.ok(&format!("backup {name} --name deleted")).await;
        env.delete("snapshots/deleted");
        env.settle().await;

        let mut all = Vec::new();
        for line in [
            "snapshots",
            "status",
            "deletions",
            "deletions NAME",
            "forecast retention NAME",
        ] {
            all.extend(headings(&env, &line.replace("NAME", name)).await);
        }
        seen.push(all);
    }
    assert_eq!(seen[0], seen[1]);
    assert_eq!(seen[0][0], "NAME POLICY PVC STATUS STARTED SIZE KEPT BY");
    assert_eq!(seen[0].len(), 6);
}

#[tokio::test(start_paused = true)]
async fn no_headers_prints_one_line_for_each_row() {
    let env = super::quota::protected(&[("v1", 1 << 20)]).await;
    super::quota::set_limit(&env, "1Ti").await;
    assert_eq!(env.ok("deletions --no-headers").await.stdout, "");
    env.ok("backup wiki --name deleted").await;
    env.delete("snapshots/deleted");
    env.settle().await;
    browsing::simulate_sessions(&env);

    let kept = format!("snapshot/{}", env.names("snapshots")[0]);
    let (ls, find) = (format!("ls {kept}"), format!("find {kept} v1"));
    for line in [
        "snapshots",
        "snapshots -o wide",
        "status",
        "deletions",
        "quota",
        "forecast retention wiki",
        &ls,
        &find,
    ] {
        let output = env.ok(&format!("{line} --no-headers")).await;
        assert_eq!(output.stdout.lines().count(), 1, "{output}");
        assert!(output.stdout.contains(char::is_lowercase), "{output}");
    }
}

#[tokio::test(start_paused = true)]
async fn find_names_the_pvc_of_a_policy_that_has_only_one() {
    let env = super::quota::protected(&[("v1", 1 << 20)]).await;
    browsing::simulate_sessions(&env);

    let kept = format!("snapshot/{}", env.names("snapshots")[0]);
    for source in ["wiki", "pvc/data", &kept] {
        let output = env.ok(&format!("find {source} v1")).await;
        let rows = output.stdout.lines();
        let column: Vec<_> = rows.filter_map(|row| row.split_whitespace().nth(1)).collect();
        assert_eq!(column, ["PVC", "data"], "{output}");
    }
}

#[tokio::test(start_paused = true)]
async fn names_are_those_of_kubectl_and_other_commands_take_them() {
    let env = TestEnv::protected().await;
    let name = "snapshot.kopiur.home-operations.com/mine";
    let line = format!("{name}\n");
    assert_eq!(
        env.ok("backup wiki --name mine --dry-run -o name").await.stdout,
        line
    );
    assert_eq!(env.ok("backup wiki --name mine -o name").await.stdout, line);
    assert!(env.ok("snapshots -o name").await.stdout.ends_with(&line));

    let restored = env
        .ok(&format!("restore {name} --to copy --name mine -o name"))
        .await;
    assert_eq!(restored.stdout, "restore.kopiur.home-operations.com/mine\n");
    let manifests = env.ok("protect copy --dry-run -o name").await.stdout;
    assert!(
        manifests.contains("snapshotpolicy.kopiur.home-operations.com/copy\n"),
        "{manifests}"
    );

    env.delete("snapshots/mine");
    env.settle().await;
    let deleted = env.ok("deletions -o name").await.stdout;
    env.ok(&format!("undelete {deleted}"))
        .await
        .assert_has("Undeleted 1 of 1");
}

#[tokio::test(start_paused = true)]
async fn version_shows_the_plugin_also_if_the_operator_is_hidden() {
    let env = TestEnv::new().await;
    let labels = json!({ "app.kubernetes.io/version": "9.8.7" });
    env.put(
        "deployments/holdfast-system/holdfast-operator",
        json!({ "metadata": { "labels": labels } }),
    );
    let client = format!("Client Version: {}\n", env!("CARGO_PKG_VERSION"));
    assert_eq!(
        env.ok("version").await.stdout,
        format!("{client}Operator Version: 9.8.7\n")
    );

    env.confine_to("shop");
    assert_eq!(env.ok("version --client").await.stdout, client);
    let output = env.run("version").await;
    assert_eq!((output.code, output.stdout), (3, client));
}

#[tokio::test(start_paused = true)]
async fn backup_takes_several_policies_or_all() {
    let env = TestEnv::unprotected(&["shop", "blog"], &["data", "db"]).await;
    env.add_application("shop", "cache", &["index"]).await;
    env.ok("protect --all -A --yes").await;
    let count = async |line: &str| env.ok(line).await.stdout.matches(" succeeded").count();

    assert_eq!(count("backup wiki cache").await, 3);
    assert_eq!(count("backup pvc/db cache pvc/db").await, 2);
    assert_eq!(count("backup pvc/db pvc/data").await, 2);
    assert_eq!(count("backup --all -A").await, 5);
    env.ok("suspend wiki").await;
    assert_eq!(count("backup --all").await, 1);

    let before = env.names("snapshots");
    for line in [
        "backup cache typo",
        "backup cache wiki",
        "backup --all -A --name one",
    ] {
        assert_eq!(env.run(line).await.code, 1, "{line}");
    }
    assert_eq!(env.names("snapshots"), before);
}

#[tokio::test(start_paused = true)]
async fn backup_that_fails_or_is_blocked_hides_no_other_result() {
    for fault in [
        Fault::Fail(FailureClass::SourceUnreadable, "the cause"),
        Fault::FailMount("the cause"),
    ] {
        let env = TestEnv::unprotected(&["blog", "shop"], &["data"]).await;
        env.ok("protect --all -A --yes").await;
        env.set_fault_in("blog", Op::Backup, fault);
        let output = env.run("backup --all -A --timeout 10m").await;
        assert_eq!(output.assert_has(" succeeded").code, 5);
    }
}
