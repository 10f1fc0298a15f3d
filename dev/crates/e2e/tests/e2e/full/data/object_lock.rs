//! Follows `docs/runbooks/object-lock.md` on SeaweedFS after an attack with the mover's own S3 credentials.

#[path = "../../../../../../../crates/mover/tests/mover_tests/object_lock/client.rs"]
mod client;

use super::{TIMEOUT, checksums, host_program, job_with_program, patch, restore, status_with};
use anyhow::{Context, Result};
use client::{Client, SECRET};
use holdfast_api::conditions;
use holdfast_e2e::scenario::{DATA_PVC, POLICY, REPOSITORY, Scenario, json};
use holdfast_e2e::{Lab, Poll, objects, until};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Node;
use kube::Api;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::time::Duration;

/// Starts SeaweedFS with a bucket. Only the S3 port is exposed, because the filer ignores locks.
async fn seaweed(s: &Scenario, weed: PathBuf) -> Result<Client> {
    let users = json!({ "identities": [{
        "name": "mover", "credentials": [{ "accessKey": "key-id", "secretKey": SECRET }],
        "actions": ["Admin", "Read", "Write", "List"],
    }] });
    let script = format!(
        "cd /tmp && echo '{users}' > users.json && exec /program server -dir=. -ip=127.0.0.1 \
         -ip.bind=127.0.0.1 -s3 -s3.ip.bind=0.0.0.0 -s3.config=users.json -s3.port.iceberg=0 \
         -master.volumeSizeLimitMB=64 -volume.max=100"
    );
    s.lab
        .create(job_with_program(s, weed, &[], &script).await?)
        .await?;
    let service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": { "name": "s3", "namespace": s.namespace },
        "spec": { "type": "NodePort", "selector": { "job-name": "program" }, "ports": [{ "port": 8333 }] },
    });
    let port = s.lab.create(service).await?.data["spec"]["ports"][0]["nodePort"].take();
    let nodes = json(
        &Api::<Node>::all(s.lab.client.clone())
            .list(&Default::default())
            .await?
            .items,
    )?;
    let address = nodes[0]["status"]["addresses"][0]["address"]
        .as_str()
        .context("the node's address")?;
    let client = Client(format!("{address}:{port}"));
    until("the bucket", TIMEOUT, || async {
        Ok(client.create_bucket().map_or_else(Poll::Pending, Poll::Ready))
    })
    .await?;
    let mut secret = objects::secret(&s.namespace, "keys", objects::PASSWORD);
    secret["stringData"]["AWS_ACCESS_KEY_ID"] = json!("key-id");
    secret["stringData"]["AWS_SECRET_ACCESS_KEY"] = json!(SECRET);
    s.lab.create(secret).await?;
    Ok(client)
}

fn repository(namespace: &str, name: &str) -> Value {
    let mut object =
        objects::repository_in_bucket(namespace, name, &format!("s3.{namespace}.svc:8333"), "a/", "keys");
    object["spec"]["backend"]["s3"]["bucket"] = json!("locked");
    object
}

fn locks(period: &str) -> Value {
    json!({ "blobRetention": { "compliance": { "period": period } } })
}

async fn assert_locks_are_extended_during_a_hold(s: &Scenario, client: &Client) -> Result<()> {
    s.delete("one").await?;
    s.repository_condition(conditions::MASS_DELETION_HELD, |c| c.status == "True")
        .await?;
    let spec = json!({ "parameters": locks("72h"), "health": { "probe": { "interval": "30s" } } });
    patch(s, "Repository", REPOSITORY, json!({ "spec": spec })).await?;
    let mut status = status_with(s, "Repository", REPOSITORY, r#""periodSeconds":259200"#).await?;
    let until: Timestamp = serde_json::from_value(status["blobRetention"]["protectedUntil"].take())?;
    assert!(until > Timestamp::now() + SignedDuration::from_hours(71));
    client.assert_data_is_locked("COMPLIANCE", until);
    Ok(())
}

#[tokio::test]
#[ignore = "slow, needs cluster, kopia, weed, local-cluster"]
async fn backups_survive_stolen_credentials() -> Result<()> {
    let lab = Lab::for_test().await?;
    let s = Scenario::bare(&lab, "data-locked").await?;
    let weed = host_program("weed")?;
    let ns = &s.namespace;
    let client = seaweed(&s, weed).await?;
    let mut live = repository(ns, REPOSITORY);
    live["spec"]["parameters"] = locks("24h");
    live["spec"]["deletionProtection"]["threshold"] = json!(1);
    lab.create(live).await?;
    s.repository_ready().await?;
    lab.create(objects::policy(ns, POLICY, REPOSITORY, DATA_PVC, None))
        .await?;
    s.back_up("one", POLICY).await?;
    assert_locks_are_extended_during_a_hold(&s, &client).await?;

    // S3 records modification times in whole seconds.
    let before_attack = format!("{:.0}", Timestamp::now() + SignedDuration::from_secs(1));
    tokio::time::sleep(Duration::from_secs(3)).await;
    client.attack();
    status_with(&s, "Repository", REPOSITORY, "RepositoryNotInitialized").await?;

    patch(
        &s,
        "Repository",
        REPOSITORY,
        json!({ "spec": { "suspend": true } }),
    )
    .await?;
    let mut past = repository(ns, "before-attack");
    past["spec"] = json!({ "backend": past["spec"]["backend"], "encryption": past["spec"]["encryption"] });
    past["spec"]["backend"]["s3"]["pointInTime"] = json!(before_attack);
    lab.create(past).await?;
    let spec = json!({
        "repository": { "name": "before-attack" },
        "source": { "fromPolicy": { "name": POLICY } },
        "policy": { "onMissingSnapshot": "Fail" },
    });
    restore(&s, "back", spec, "RestoreSucceeded").await?;
    assert_eq!(checksums(&s, "back").await?, checksums(&s, DATA_PVC).await?);
    s.skip("one").await?;
    s.end().await
}
