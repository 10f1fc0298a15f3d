//! Tests movers and the plugin behind tinyproxy, which requires a login. Only the proxy can resolve the
//! S3 server's external name.

use crate::reader::Reader;
use anyhow::Result;
use holdfast_e2e::scenario::{DATA_PVC, POLICY, REPOSITORY, SECRET, remove_namespace};
use holdfast_e2e::testkit::{self, EXTERNAL_HOST};
use holdfast_e2e::{Lab, Scenario, count, kill, objects, restores};
use serde_json::json;

const PASSWORD: &str = "proxy-secret";

#[tokio::test]
#[ignore = "slow, needs cluster, local-cluster, helm, tinyproxy"]
async fn storage_and_the_api_server_are_reached_through_the_proxy() -> Result<()> {
    let lab = Lab::for_test().await?;
    let mut reader = Reader::new(Scenario::bare(&lab, "proxy").await?)?;
    let store = format!("{}-s3", reader.scenario.namespace);
    let (endpoint, ca) = testkit::s3_behind_tls(&lab, &store).await?;
    start_proxy(&reader, &store).await?;
    reader.replace("proxy.example.com", &format!("proxy.{store}.svc"));
    reader.replace("USER:PASSWORD", &format!("user:{PASSWORD}"));

    reader.save_values().await?;
    let result = async {
        reader
            .follow("networks", "Reach the storage through a proxy")
            .await?;
        kill::rolled_out(&lab).await?;
        create_repositories(&reader.scenario, &endpoint, &ca).await?;
        use_movers(&reader).await?;
        use_plugin(&mut reader, &store).await
    }
    .await;
    reader.reinstall().await?;
    result?;
    reader.scenario.end().await?;
    remove_namespace(&lab, &store).await
}

async fn start_proxy(reader: &Reader, store: &str) -> Result<()> {
    let lab = &reader.scenario.lab;
    let binary = reader.run("readlink -f $(command -v tinyproxy)").await?;
    let address = reader
        .run(&format!(
            "kubectl get service archive -n {store} -o jsonpath={{.spec.clusterIP}}"
        ))
        .await?;
    let script = format!(
        "printf 'Port 3128\\nBasicAuth user {PASSWORD}\\n' > /tmp/conf; exec /tinyproxy -d -c /tmp/conf"
    );
    restores::admit(lab, store, "privileged").await?;
    lab.create(json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": { "name": "proxy", "namespace": store, "labels": { "app": "proxy" } },
        "spec": {
            "hostAliases": [{ "ip": address, "hostnames": [EXTERNAL_HOST] }],
            "volumes": [{ "name": "binary", "hostPath": { "path": binary.trim() } }, { "name": "tmp", "emptyDir": {} }],
            "containers": [{
                "name": "proxy", "image": lab.tools_image, "command": ["sh", "-c", script],
                "volumeMounts": [{ "name": "binary", "mountPath": "/tinyproxy" }, { "name": "tmp", "mountPath": "/tmp" }],
            }],
        },
    }))
    .await?;
    let expose = format!(
        "kubectl expose pod proxy -n {store} --port 3128
        kubectl wait pod/proxy -n {store} --for=condition=Ready --timeout=2m"
    );
    reader.run(&expose).await.map(drop)
}

/// Creates [`REPOSITORY`] with the server's external name, and `internal` with the name of its Service.
async fn create_repositories(scenario: &Scenario, endpoint: &str, ca: &str) -> Result<()> {
    let lab = &scenario.lab;
    let ns = &scenario.namespace;
    let mut secret = objects::secret(ns, SECRET, objects::PASSWORD);
    secret["stringData"]["AWS_ACCESS_KEY_ID"] = json!(testkit::KEYS.0);
    secret["stringData"]["AWS_SECRET_ACCESS_KEY"] = json!(testkit::KEYS.1);
    lab.create(secret).await?;
    lab.create(json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": "ca", "namespace": ns }, "data": { "ca": ca },
    }))
    .await?;
    for (name, endpoint) in [
        ("internal", endpoint),
        (REPOSITORY, &format!("{EXTERNAL_HOST}:9000")),
    ] {
        let mut repository = objects::repository_in_bucket(ns, name, endpoint, &format!("{name}/"), SECRET);
        repository["spec"]["backend"]["s3"]["tls"] =
            json!({ "caBundleRef": { "configMapName": "ca", "key": "ca" } });
        lab.create(repository).await?;
    }
    Ok(())
}

async fn use_movers(reader: &Reader) -> Result<()> {
    let scenario = &reader.scenario;
    let lab = &scenario.lab;
    let ns = &scenario.namespace;
    // Without a login, only storage that bypasses the proxy works.
    reader
        .run("kubectl wait kopiarepo/internal -n shop --for=condition=Ready --timeout=3m")
        .await?;
    scenario
        .repository_condition("Ready", |ready| ready.message.contains("holdfast-proxy"))
        .await?;

    reader.follow("networks", "Log in to the proxy").await?;
    scenario.repository_ready().await?;
    lab.create(objects::policy(ns, POLICY, REPOSITORY, DATA_PVC, None))
        .await?;
    scenario.back_up("one", POLICY).await?;
    anyhow::ensure!(count::scan(lab, ns, REPOSITORY).await? == 1);
    let visible = format!(
        "kubectl get jobs,pods,holdfast -n shop -o yaml > visible
        kubectl logs job/one -n shop >> visible
        ! grep {PASSWORD} visible"
    );
    reader.run(&visible).await.map(drop)
}

/// Reads a backup through a port-forward. Only the proxy can resolve the API server's name.
async fn use_plugin(reader: &mut Reader, store: &str) -> Result<()> {
    let proxy = reader.forward(store, "proxy", 3128).await?;
    let script = format!(
        "kubectl config view --flatten | sed 's,server: .*,server: https://kubernetes.default.svc,' > kubeconfig
        export KUBECONFIG=$PWD/kubeconfig HTTPS_PROXY=http://USER:PASSWORD@{proxy} NO_PROXY= no_proxy=
        kubectl holdfast cat {POLICY} notes/2.txt -n shop > file
        seq 2 400 | cmp - file"
    );
    reader.run(&script).await.map(drop)
}
