//! Tests who can read the operator's metrics, with a real Prometheus in a pod.

use crate::reader::Reader;
use anyhow::{Context as _, Result, ensure};
use holdfast_e2e::{Lab, Scenario, eventually, kill, restores};
use serde_json::{Value, json};

const UPGRADE: &str = "helm upgrade holdfast charts/holdfast -n holdfast-system --reuse-values --wait";
const EXEC: &str = "kubectl exec prometheus -n shop --";
const OWN_TOKEN: &str = "/var/run/secrets/kubernetes.io/serviceaccount/token";

#[tokio::test]
#[ignore = "slow, needs cluster, local-cluster, helm, prometheus"]
async fn prometheus_scrapes_every_replica_and_other_pods_cannot() -> Result<()> {
    let lab = Lab::for_test().await?;
    let reader = Reader::new(Scenario::bare(&lab, "metrics").await?)?;
    lab.create(json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": { "name": "servicemonitors.monitoring.coreos.com" },
        "spec": {
            "group": "monitoring.coreos.com", "scope": "Namespaced",
            "names": { "kind": "ServiceMonitor", "plural": "servicemonitors" },
            "versions": [{
                "name": "v1", "served": true, "storage": true,
                "schema": { "openAPIV3Schema": { "type": "object", "x-kubernetes-preserve-unknown-fields": true } },
            }],
        },
    }))
    .await?;

    reader.save_values().await?;
    let result = scrape(&reader).await;
    reader.reinstall().await?;
    let clean_up = "kubectl delete crd servicemonitors.monitoring.coreos.com
        kubectl delete clusterrolebinding prometheus-holdfast --ignore-not-found
        kubectl delete role,rolebinding prometheus -n holdfast-system --ignore-not-found
        kubectl delete events -n holdfast-system --field-selector reason=ScrapeRefused";
    reader.run(clean_up).await?;
    result?;
    reader.scenario.end().await
}

async fn scrape(reader: &Reader) -> Result<()> {
    let namespace = &reader.scenario.namespace;
    let values =
        "replicaCount=2,monitoring.serviceMonitor.enabled=true,monitoring.serviceMonitor.interval=2s";
    reader.run(&format!("{UPGRADE} --set {values}")).await?;
    kill::rolled_out(&reader.scenario.lab).await?;

    let (monitor, token) = job_of_service_monitor(reader).await?;
    let mut config = documented_config()?;
    config["global"] = json!({ "scrape_interval": "2s" });
    let jobs = config["scrape_configs"].as_array_mut().context("no jobs")?;
    jobs.push(monitor);
    start_prometheus(reader, &config, &token).await?;

    // The pod's own ServiceAccount, which the documented job uses, has no permission yet.
    expect(reader, r#"sum(up{job="monitor"})"#, "2").await?;
    expect(reader, r#"sum(holdfast_leader{job="monitor"})"#, "1").await?;
    expect(reader, r#"count(up{job="holdfast"} == 0)"#, "2").await?;
    let own_token = format!("--header \"Authorization: Bearer $(cat {OWN_TOKEN})\"");
    expect_status(reader, "/metrics", &own_token, "403").await?;
    expect_status(reader, "/metrics", "", "401").await?;
    expect_status(reader, "/readyz", "", "200").await?;
    eventually("doctor to warn", || async {
        let report = reader.run("kubectl holdfast doctor -n shop").await?;
        ensure!(report.contains("Refused a scrape from "), "{report}");
        Ok(())
    })
    .await?;

    let grant = crate::reader::commands("install", "Scrape without the Prometheus Operator")?;
    let grant = grant.replace("monitoring:prometheus", &format!("{namespace}:default"));
    reader.run(&grant).await?;
    expect(reader, r#"sum(up{job="holdfast"})"#, "2").await?;

    let open = format!("{UPGRADE} --set monitoring.anonymousMetrics=true,replicaCount=1");
    reader.run(&open).await?;
    kill::rolled_out(&reader.scenario.lab).await?;
    eventually("the metrics to be open", || {
        expect_status(reader, "/metrics", "", "200")
    })
    .await
}

/// The Prometheus configuration in the guide.
fn documented_config() -> Result<Value> {
    let guide = std::fs::read_to_string(holdfast_pages::checkout()?.join("docs/install.md"))?;
    let mut blocks = guide
        .split("```")
        .filter_map(|block| block.strip_prefix("yaml\n"));
    let block = blocks.find(|block| block.starts_with("scrape_configs:"));
    Ok(serde_saphyr::from_str(block.context("no configuration")?)?)
}

/// Translates the chart's ServiceMonitor as the Prometheus Operator does. Returns the job and its token.
async fn job_of_service_monitor(reader: &Reader) -> Result<(Value, String)> {
    let get = "kubectl get -n holdfast-system";
    let monitor = reader
        .run(&format!("{get} servicemonitor holdfast -o json"))
        .await?;
    let spec = &monitor.parse::<Value>()?["spec"];
    let endpoint = &spec["endpoints"][0];
    let mut fields: Vec<_> = endpoint.as_object().context("no endpoint")?.keys().collect();
    fields.sort();
    let translated = ["authorization", "honorLabels", "interval", "path", "port"];
    ensure!(fields == translated, "the endpoint has the fields {fields:?}");

    let keep = |label: &str, value: &Value| {
        let label = format!("__meta_kubernetes_{}", label.replace(['.', '/', '-'], "_"));
        json!({ "action": "keep", "source_labels": [label], "regex": value })
    };
    let labels = spec["selector"]["matchLabels"]
        .as_object()
        .context("no selector")?;
    let mut rules = vec![keep("endpoint_port_name", &endpoint["port"])];
    rules.extend(
        labels
            .iter()
            .map(|(key, value)| keep(&format!("service_label_{key}"), value)),
    );

    // The Reader would print the token.
    let credentials = &endpoint["authorization"]["credentials"];
    let name = credentials["name"].as_str().context("no Secret")?;
    let key = credentials["key"].as_str().context("no key")?;
    let read = format!("{get} secret {name} -o jsonpath={{.data.{key}}} | base64 -d");
    let token = reader.scenario.shell(&read).await?;
    ensure!(!token.is_empty(), "the Secret has no token");

    let job = json!({
        "job_name": "monitor",
        "kubernetes_sd_configs": [{ "role": "endpoints", "namespaces": { "names": ["holdfast-system"] } }],
        "relabel_configs": rules,
        "metrics_path": endpoint["path"],
        "honor_labels": endpoint["honorLabels"],
        "scrape_interval": endpoint["interval"],
        "authorization": { "type": "Bearer", "credentials_file": "/config/token" },
    });
    Ok((job, token))
}

async fn start_prometheus(reader: &Reader, config: &Value, token: &str) -> Result<()> {
    let Scenario { lab, namespace, .. } = &reader.scenario;
    let allow_discovery = format!(
        "kubectl create role prometheus -n holdfast-system --verb list,watch --resource endpoints,services,pods
        kubectl create rolebinding prometheus -n holdfast-system --role prometheus --serviceaccount {namespace}:default"
    );
    reader.run(&allow_discovery).await?;
    let binary = reader.run("readlink -f $(command -v prometheus)").await?;

    restores::admit(lab, namespace, "privileged").await?;
    lab.create(json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": { "name": "prometheus", "namespace": namespace },
        "stringData": { "prometheus.yml": config.to_string(), "token": token },
    }))
    .await?;
    lab.create(json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "prometheus", "namespace": namespace },
        "spec": {
            "volumes": [
                { "name": "binary", "hostPath": { "path": binary.trim() } },
                { "name": "config", "secret": { "secretName": "prometheus" } },
                { "name": "data", "emptyDir": {} },
            ],
            "containers": [{
                "name": "prometheus", "image": lab.tools_image,
                "command": ["/prometheus", "--config.file=/config/prometheus.yml", "--storage.tsdb.path=/data"],
                "volumeMounts": [
                    { "name": "binary", "mountPath": "/prometheus" },
                    { "name": "config", "mountPath": "/config" },
                    { "name": "data", "mountPath": "/data" },
                ],
            }],
        },
    }))
    .await?;
    let wait = "kubectl wait pod/prometheus -n shop --for=condition=Ready --timeout=2m";
    reader.run(wait).await.map(drop)
}

/// Waits until a query has the `expected` value.
async fn expect(reader: &Reader, query: &str, expected: &str) -> Result<()> {
    let command = format!("{EXEC} wget -qO- --post-data 'query={query}' http://127.0.0.1:9090/api/v1/query");
    eventually(&format!("{query} to be {expected}"), || async {
        let answer: Value = reader.run(&command).await?.parse()?;
        ensure!(answer["data"]["result"][0]["value"][1] == expected, "{answer}");
        Ok(())
    })
    .await
}

/// Requests `path` of every replica from Prometheus's pod, with the wget `flags`.
async fn expect_status(reader: &Reader, path: &str, flags: &str, status: &str) -> Result<()> {
    let list = "kubectl get endpointslices -n holdfast-system -l kubernetes.io/service-name=holdfast-metrics \
        -o 'jsonpath={..endpoints[?(@.conditions.ready==true)].addresses[0]}'";
    let addresses = reader.run(list).await?;
    ensure!(!addresses.trim().is_empty(), "no replica is ready");
    for address in addresses.split_whitespace() {
        let address = std::net::SocketAddr::new(address.parse()?, 8081);
        let command = format!("{EXEC} sh -c 'wget -S -O /dev/null {flags} http://{address}{path} || true'");
        let response = reader.run(&command).await?;
        ensure!(response.contains(&format!("HTTP/1.1 {status}")), "{response}");
    }
    Ok(())
}
