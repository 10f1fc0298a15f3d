//! The common use of the commands. The output that no simulated page shows is in `snapshots/`.

use insta::assert_snapshot;
use serde_json::json;

use super::TestEnv;

async fn run_all(env: &TestEnv, lines: &[&str]) {
    for line in lines {
        env.ok(line).await;
        env.settle().await;
    }
}

#[tokio::test(start_paused = true)]
async fn first_day() {
    let env = TestEnv::new().await;
    env.add_application("shop", "wiki", &["data"]).await;
    env.init("").await;
    let lines = [
        "protect deployment/wiki",
        "protect deployment/wiki --test 'test -s /data/v1'",
        "backup wiki",
        "verify wiki",
    ];
    run_all(&env, &lines).await;
    env.ok("doctor")
        .await
        .assert_has("No problems found in namespace shop.");
    env.ok("restore wiki --to copy").await;
    assert_eq!(env.files("copy"), env.files("data"));

    env.confine_to("shop");
    env.forbid("list", "cronjobs");
    let status = env.ok("status").await;
    assert_eq!(status.text.matches("Not checked").count(), 1, "{status}");
}

#[tokio::test(start_paused = true)]
async fn whole_cluster() {
    let env = TestEnv::new().await;
    env.add_application("shop", "wiki", &["data"]).await;
    env.add_application("blog", "ghost", &["posts", "images"]).await;
    assert_snapshot!("init_cluster", env.init_shared().await);
    assert_snapshot!("protect_all", env.answer("protect --all -A", &["yes"]).await);
    let files = env.files("blog/posts");

    let env = env.replace_cluster().await;
    env.init("--cluster --existing").await;
    env.run("restore --all -A --yes").await;
    assert_eq!(env.files("blog/posts"), files);
}

#[tokio::test(start_paused = true)]
async fn deleted_backups() {
    let env = TestEnv::protected().await;
    env.put(
        "repositories/nas",
        json!({ "spec": { "deletionProtection": { "threshold": 2 } } }),
    );
    run_all(&env, &["backup wiki", "backup wiki"]).await;
    let delete = async |count| {
        for name in &env.names("snapshots")[..count] {
            env.delete(&format!("snapshots/{name}"));
        }
        env.settle().await;
        env.advance("3h").await;
    };
    delete(3).await;
    env.run("snapshots").await.assert_has(",Held");
    run_all(&env, &["undelete wiki"]).await;

    delete(2).await;
    env.ok("approve repository/nas --yes").await;
    env.settle().await;
    delete(1).await;
    let purge = format!("purge deletedsnapshot/{}", env.names("deletedsnapshots")[0]);
    assert_snapshot!("purge", env.answer(&purge, &["yes"]).await);
    env.settle().await;
    env.edit_backups(|backup| panic!("{backup:?} is left"));
}

#[tokio::test(start_paused = true)]
async fn wait_without_a_display_of_its_own_is_reported() {
    let env = TestEnv::protected().await;
    env.delete(&format!("snapshots/{}", env.names("snapshots")[0]));
    env.settle().await;
    env.stop_operator().await;
    let output = env.run("undelete wiki --timeout 90s").await;
    output.assert_has("Waiting for the operator to undelete 1 backup.");
}
