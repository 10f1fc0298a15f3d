//! Tests that the volumes of a storage server in the cluster are not backed up to that server.

use serde_json::json;

use super::TestEnv;

const CAUSE: &str = "server that stores repository nas";

/// Namespace `storage` with the server `minio` and the application `wiki`, and a repository at the `endpoint`.
async fn with_server(endpoint: &str, is_shared: bool) -> TestEnv {
    let env = TestEnv::new().await;
    env.add_application("storage", "minio", &["buckets"]).await;
    env.add_application("storage", "wiki", &["data"]).await;
    let service = json!({
        "spec": { "selector": { "app": "minio" }, "clusterIPs": ["10.96.0.9", "fd00::9"] },
        "status": { "loadBalancer": { "ingress": [{ "ip": "192.0.2.9" }] } },
    });
    env.put("services/storage/s3", service);
    env.put(
        "services/storage/external",
        json!({ "spec": { "type": "ExternalName" } }),
    );

    let scope = if is_shared { "--cluster" } else { "-n storage" };
    env.init(&format!("--endpoint {endpoint} {scope}")).await;
    env.settle().await;
    env
}

fn policies(env: &TestEnv) -> Vec<String> {
    let all = env.list("snapshotpolicies").into_iter();
    all.map(|policy| policy["metadata"]["name"].as_str().unwrap().to_owned())
        .collect()
}

#[tokio::test(start_paused = true)]
async fn protect_all_skips_only_the_volumes_of_the_repositorys_server() {
    for (endpoint, is_server) in [
        ("http://s3:9000", true),
        ("http://s3.storage:9000", true),
        ("https://S3.storage.svc", true),
        ("s3.storage.svc.cluster.local.:9000", true),
        ("http://minio-0.s3.storage.svc.cluster.local:9000", true),
        ("http://10.96.0.9:9000", true),
        ("http://[fd00::9]:9000", true),
        ("http://192.0.2.9", true),
        ("https://s3.storage.example.com", false),
        ("http://s3.other.svc", false),
        ("http://external.storage", false),
    ] {
        let env = with_server(endpoint, false).await;
        let output = env.ok("protect --all --yes -n storage").await;

        let expected: &[&str] = if is_server { &["wiki"] } else { &["minio", "wiki"] };
        assert_eq!(policies(&env), expected, "{endpoint}");
        assert_eq!(output.text.contains(CAUSE), is_server, "{output}");
    }
}

#[tokio::test(start_paused = true)]
async fn server_of_a_cluster_repository_is_skipped_also_by_a_tenant() {
    let env = with_server("http://s3.storage.svc:9000", true).await;
    env.ok("protect --all -A --yes").await.assert_has(CAUSE);
    assert!(
        !env.get("configmaps/shop/holdfast-repositories")
            .to_string()
            .contains("s3.storage")
    );

    env.confine_to("storage");
    env.ok("protect --all --yes -n storage").await.assert_has(CAUSE);
    let refused = env.run("protect deployment/minio -n storage").await;
    assert_eq!(refused.assert_has(CAUSE).code, 1);
    assert_eq!(policies(&env), ["wiki"]);
}

#[tokio::test(start_paused = true)]
async fn doctor_advises_another_repository_and_the_printed_steps_work() {
    let env = with_server("http://s3.storage:9000", false).await;
    env.ok("protect --all --yes -n storage").await;
    assert_eq!(env.findings("-A").await, ["Warning PvcNotProtected"]);

    let report = env.run("doctor -n storage").await;
    let init = report.assert_has(CAUSE).command("init");
    env.ok(&init.replace("URL", "s3://elsewhere/minio --credentials-secret keys"))
        .await;
    env.ok(&report.command("protect")).await;

    assert_eq!(env.findings("-A").await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn doctor_reports_a_policy_that_backs_up_a_server_to_itself() {
    let env = with_server("http://s3.storage:9000", false).await;
    let sources = json!([{ "pvc": { "name": "buckets" } }]);
    let spec = json!({ "repository": { "name": "nas" }, "sources": sources, "copyMethod": "Direct" });
    env.put("snapshotpolicies/storage/minio", json!({ "spec": spec }));
    env.ok("backup minio -n storage").await;
    env.settle().await;

    env.run("doctor -n storage")
        .await
        .assert_has(CAUSE)
        .assert_has("--repository");
}

#[tokio::test(start_paused = true)]
async fn policy_of_a_server_is_not_moved_to_its_own_repository() {
    let env = with_server("http://s3:9000", false).await;
    env.ok("init s3://offsite/holdfast --name offsite --credentials-secret keys -n storage")
        .await;
    env.ok("protect deployment/minio --repository offsite -n storage")
        .await;

    let refused = env
        .run("protect deployment/minio --repository nas --yes -n storage")
        .await;
    assert_eq!(refused.assert_has(CAUSE).code, 1);
}
