//! Tests backup, catalog scan and deletion on an S3 repository with a private CA, and that credentials never
//! appear in pods or logs.

use anyhow::{Context, Result};
use holdfast_api::conditions;
use holdfast_api::repository::{Repository, RepositoryPhase};
use holdfast_e2e::scenario::{
    DATA_PVC, POLICY, REPOSITORY, SECRET, Scenario, describe_condition, json, remove_namespace, suffix,
};
use holdfast_e2e::{Lab, Poll, TIMEOUT, count, objects, testkit, until};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, DeleteParams, ListParams};
use serde_json::json;

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn s3_repository_supports_backup_and_deletion() -> Result<()> {
    let lab = Lab::for_test().await?;
    let store = format!("s3-{}", suffix());
    let (endpoint, ca) = testkit::s3_behind_tls(&lab, &store).await?;
    let scenario = Scenario::bare(&lab, "bucket").await?;
    let ns = &scenario.namespace;
    lab.create(json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": "private-ca", "namespace": ns },
        "data": { "root.pem": ca },
    }))
    .await?;
    let repository = |name: &str| {
        let mut object = objects::repository_in_bucket(ns, name, &endpoint, "cluster-a/", SECRET);
        object["spec"]["backend"]["s3"]["tls"] =
            json!({ "caBundleRef": { "configMapName": "private-ca", "key": "root.pem" } });
        object
    };
    lab.create(repository(REPOSITORY)).await?;
    // The missing Secret is reported.
    scenario
        .repository_condition(conditions::READY, |c| c.reason == "MissingCredentialsSecret")
        .await?;
    lab.create(json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": { "name": SECRET, "namespace": ns },
        "stringData": {
            objects::PASSWORD_KEY: objects::PASSWORD,
            "AWS_ACCESS_KEY_ID": testkit::KEYS.0,
            "AWS_SECRET_ACCESS_KEY": testkit::KEYS.1,
        },
    }))
    .await?;
    let ready = scenario.repository_ready().await?.status.unwrap_or_default();
    assert_eq!(ready.backend.as_deref(), Some("s3"));
    lab.create(objects::policy(ns, POLICY, REPOSITORY, DATA_PVC, None))
        .await?;
    scenario.back_up("one", POLICY).await?;
    scenario.back_up("two", POLICY).await?;

    // Credentials are mounted as files, not embedded in the pod or Job.
    let pods: Api<Pod> = lab.api(ns);
    let jobs: Api<Job> = lab.api(ns);
    let job_selector = ListParams::default().labels("batch.kubernetes.io/job-name=one");
    let pod = pods
        .list(&job_selector)
        .await?
        .items
        .into_iter()
        .next()
        .context("the mover's pod")?;
    for object in [json(&pod)?, json(&jobs.get("one").await?)?] {
        let text = object.to_string();
        assert!(
            !text.contains(testkit::KEYS.1) && !text.contains(objects::PASSWORD),
            "{text}"
        );
    }
    let log = pods
        .logs(
            pod.metadata.name.as_deref().unwrap_or_default(),
            &Default::default(),
        )
        .await?;
    assert!(
        log.contains("cluster-a/") && !log.contains(testkit::KEYS.1),
        "{log}"
    );

    // Another object over the same bucket and prefix is the same repository.
    lab.create(repository("second")).await?;
    let repositories: Api<Repository> = lab.api(ns);
    let second = until("the second object to be Ready", TIMEOUT, || async {
        let status = repositories.get("second").await?.status.unwrap_or_default();
        Ok(match status.phase {
            Some(RepositoryPhase::Ready) if status.unique_id.is_some() => Poll::Ready(status),
            _ => Poll::Pending(describe_condition(&status.conditions, conditions::READY)),
        })
    })
    .await?;
    assert_eq!(second.unique_id, ready.unique_id);
    scenario
        .repository_condition(conditions::SHARED_REPOSITORY, |c| {
            c.status == "True" && c.message.contains("second")
        })
        .await?;

    // The finalizer is removed only after the bucket no longer lists the snapshot.
    assert_eq!(count::scan(&lab, ns, REPOSITORY).await?, 2);
    let snapshots: Api<holdfast_api::Snapshot> = lab.api(ns);
    snapshots.delete("one", &DeleteParams::default()).await?;
    until("Snapshot one to be gone", TIMEOUT, || async {
        let Some(left) = scenario.snapshot("one").await? else {
            return Ok(Poll::Ready(()));
        };
        let status = left.status.unwrap_or_default();
        Ok(Poll::Pending(describe_condition(
            &status.conditions,
            conditions::DELETION_BLOCKED,
        )))
    })
    .await?;
    assert_eq!(count::scan(&lab, ns, REPOSITORY).await?, 1);
    assert!(scenario.snapshot("two").await?.is_some());
    scenario.back_up("three", POLICY).await?;
    scenario.end().await?;
    remove_namespace(&lab, &store).await
}
