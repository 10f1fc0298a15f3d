//! Tests the chart's notification CronJob against an HTTP server that logs its requests.

use crate::reader::Reader;
use anyhow::{Result, ensure};
use holdfast_e2e::scenario::{DATA_PVC, POLICY};
use holdfast_e2e::{Lab, Scenario, eventually, kill, objects, pods};
use serde_json::json;

/// Appends the method and body of each request for `/cgi-bin/token` to `/tmp/log`.
const RECEIVER: &str = r#"cd /tmp; mkdir cgi-bin; touch log
cat > cgi-bin/token <<'END'
#!/bin/sh
{ echo $REQUEST_METHOD; head -c ${CONTENT_LENGTH:-0}; } >> /tmp/log
printf 'Content-Type: text/plain\r\n\r\n'
END
chmod +x cgi-bin/token; exec httpd -f -p 8080"#;

/// Installs only the notification objects, with the schedule suspended. The check must bypass the unreachable proxy.
const INSTALL: &str = r#"helm template holdfast charts/holdfast -n holdfast-system -f values.yaml -s templates/notifications.yaml \
    --set notifications.secretName=holdfast-notify --set proxy.httpsProxy=http://127.0.0.1:1 |
    sed 's/^  schedule:/  suspend: true\n&/; s/, notify]/, notify, --confirm-after=1]/' > notify.yaml
kubectl apply -f notify.yaml
kubectl create secret generic holdfast-notify -n holdfast-system --from-literal=WEBHOOK_URL=RECEIVER --from-literal=HEARTBEAT_URL=RECEIVER
kubectl expose pod receiver -n shop --port 8080
kubectl wait pod/receiver -n shop --for=condition=Ready --timeout=2m"#;

#[tokio::test]
#[ignore = "slow, needs cluster, helm"]
async fn failed_backup_and_stopped_operator_are_reported() -> Result<()> {
    let lab = Lab::for_test().await?;
    let mut reader = Reader::new(Scenario::with_repository(&lab, "notify", None).await?)?;
    let namespace = reader.scenario.namespace.clone();
    reader.replace(
        "RECEIVER",
        &format!("http://receiver.{namespace}.svc:8080/cgi-bin/token"),
    );
    lab.create(json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": { "name": "receiver", "namespace": namespace, "labels": { "app": "receiver" } },
        "spec": {
            "securityContext": objects::pod_security(1000), "terminationGracePeriodSeconds": 0,
            "volumes": [{ "name": "tmp", "emptyDir": {} }],
            "containers": [{
                "name": "receiver", "image": lab.tools_image, "command": ["sh", "-c", RECEIVER],
                "securityContext": objects::container_security(),
                "volumeMounts": [{ "name": "tmp", "mountPath": "/tmp" }],
            }],
        },
    }))
    .await?;
    reader.save_values().await?;
    let result = async {
        reader.run(INSTALL).await?;
        reader.follow("notifications", "Send a test message").await?;
        let first = requests(&reader).await?;
        ensure!(
            first.contains("are set up") && !first.contains("CheckFailed"),
            "{first}"
        );
        fail_a_backup(&reader).await?;
        stop_the_operator(&reader).await
    }
    .await;
    let removed = reader
        .run("kubectl delete -f notify.yaml; kubectl delete secret holdfast-notify -n holdfast-system")
        .await;
    result.and(removed)?;
    reader.scenario.end().await
}

async fn fail_a_backup(reader: &Reader) -> Result<()> {
    let Scenario { lab, namespace, .. } = &reader.scenario;
    let new = format!("NEW [{namespace}]");
    pods::run_on_pvc(lab, namespace, DATA_PVC, "echo x > locked; chmod 0 locked").await?;
    reader
        .run(&format!("! kubectl holdfast backup {POLICY} -n shop"))
        .await?;

    reader
        .run("kubectl exec receiver -n shop -- mv /tmp/cgi-bin /tmp/off")
        .await?;
    let log = check(reader).await?;
    ensure!(log.contains("404") && !log.contains("cgi-bin"), "{log}");
    reader
        .run("kubectl exec receiver -n shop -- mv /tmp/off /tmp/cgi-bin")
        .await?;
    check(reader).await?;
    check(reader).await?;
    let received = requests(reader).await?;
    ensure!(
        received.matches(&new).count() == 1 && has_heartbeat(&received),
        "{received}"
    );

    pods::run_on_pvc(lab, namespace, DATA_PVC, "rm -f locked").await?;
    reader.scenario.back_up("repaired", POLICY).await?;
    check(reader).await?;
    let received = requests(reader).await?;
    ensure!(
        received.contains(&format!("RESOLVED [{namespace}]")),
        "{received}"
    );
    Ok(())
}

async fn stop_the_operator(reader: &Reader) -> Result<()> {
    let operator = "deployment/holdfast-operator -n holdfast-system";
    let replicas = reader
        .run(&format!("kubectl get {operator} -o jsonpath={{.spec.replicas}}"))
        .await?;
    reader
        .run(&format!("kubectl scale {operator} --replicas=0"))
        .await?;
    let checked = check_once_stopped(reader).await;
    reader
        .run(&format!("kubectl scale {operator} --replicas={replicas}"))
        .await?;
    kill::rolled_out(&reader.scenario.lab).await?;
    checked?;
    let received = requests(reader).await?;
    ensure!(
        received.contains("NEW OperatorUnavailable") && has_heartbeat(&received),
        "{received}"
    );
    Ok(())
}

/// Runs [`check`] after the operator's Lease is released or has expired. Until then, the operator counts as running.
async fn check_once_stopped(reader: &Reader) -> Result<String> {
    eventually("the operator to stop", || async {
        let findings = reader.run("kubectl holdfast doctor -A || true").await?;
        ensure!(findings.contains("OperatorUnavailable"), "{findings}");
        Ok(())
    })
    .await?;

    tokio::time::timeout(std::time::Duration::from_secs(40), check(reader)).await?
}

/// Runs the CronJob once, without the guide's first command that clears the state, and returns the log.
async fn check(reader: &Reader) -> Result<String> {
    let commands = crate::reader::commands("notifications", "Send a test message")?;
    reader
        .run(&commands.lines().skip(1).collect::<Vec<_>>().join("\n"))
        .await
}

/// The requests that the receiver has logged since the last call.
async fn requests(reader: &Reader) -> Result<String> {
    reader
        .run("kubectl exec receiver -n shop -- sh -c 'cat /tmp/log; : > /tmp/log'")
        .await
}

fn has_heartbeat(requests: &str) -> bool {
    requests.lines().any(|line| line == "GET")
}
