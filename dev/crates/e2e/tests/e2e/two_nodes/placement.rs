//! Tests that movers run on the node that can mount their volumes.

use super::{APP, App, FIRST, LOCAL, NETWORK, SECOND, kubectl};
use anyhow::Result;
use holdfast_api::names::CACHE_PREFIX;
use holdfast_e2e::{Lab, eventually, objects, restores};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use serde_json::{Value, json};

#[tokio::test]
#[ignore = "needs cluster, two-nodes"]
async fn read_write_once_volume_in_use_is_backed_up_and_restored() -> Result<()> {
    let lab = Lab::for_test().await?;
    let app = App::start(&lab, "in-use", NETWORK).await?;
    let policy = app.policy("Direct", Value::Null).await?;
    app.s.back_up("one", &policy).await?;
    app.exec(APP, SECOND, "rm blob").await?;
    let mut restore = app.restore("one", json!({ "pvcRef": { "name": APP } }));
    restore["spec"]["selection"] = json!({ "paths": ["blob"] });
    lab.create(restore).await?;
    app.verify_restore("one", APP, SECOND).await?;
    app.end().await
}

#[tokio::test]
#[ignore = "needs cluster, two-nodes"]
async fn node_local_volume_is_staged_and_populated_on_its_node() -> Result<()> {
    let lab = Lab::for_test().await?;
    let app = App::start(&lab, "local", LOCAL).await?;
    let round_trip = async |method: &str| -> Result<()> {
        let name = app.policy(method, Value::Null).await?;
        app.s.back_up(&name, &name).await?;
        lab.create(app.restore(&name, json!({ "populator": {} }))).await?;
        app.deploy(restores::populated_pvc(&app.s.namespace, &name, &name), LOCAL)
            .await?;
        app.verify_restore(&name, &name, SECOND).await
    };
    tokio::try_join!(round_trip("Snapshot"), round_trip("Clone"))?;
    app.end().await
}

#[tokio::test]
#[ignore = "needs cluster, two-nodes"]
async fn central_movers_follow_a_node_local_volume() -> Result<()> {
    let lab = Lab::for_test().await?;
    let app = App::start(&lab, "central", LOCAL).await?;
    let ns = &app.s.namespace;
    let central = holdfast_api::names::OPERATOR_NAMESPACE;
    let mut secret = objects::secret(central, ns, objects::PASSWORD);
    secret["stringData"]["AWS_ACCESS_KEY_ID"] = json!(holdfast_e2e::testkit::KEYS.0);
    secret["stringData"]["AWS_SECRET_ACCESS_KEY"] = json!(holdfast_e2e::testkit::KEYS.1);
    lab.create(secret).await?;
    let repository = objects::repository_in_bucket("", ns, &format!("s3.{ns}.svc:80"), "shared/", ns);
    let mut repository = objects::shared(repository, json!({ "list": [ns] }));
    repository["spec"]["execution"] = json!({ "mode": "Central" });
    // A central pod does not copy the application's tolerations.
    repository["spec"]["moverDefaults"] =
        json!({ "tolerations": [{ "key": "dedicated", "operator": "Exists" }] });
    lab.create(repository).await?;
    let mut policy = objects::policy(ns, "shared", ns, APP, None);
    policy["spec"]["repository"]["kind"] = json!("ClusterRepository");
    policy["spec"]["copyMethod"] = json!("Snapshot");
    lab.create(policy).await?;
    app.s.back_up("one", "shared").await?;
    lab.create(app.restore("one", json!({ "populator": {} }))).await?;
    app.deploy(restores::populated_pvc(ns, "one", "one"), LOCAL)
        .await?;
    app.verify_restore("one", "one", SECOND).await?;
    let delete = format!("delete -n {central} clusterrepository/{ns} secret/{ns}");
    app.end().await?;
    kubectl(&lab, &delete).await.map(drop)
}

#[tokio::test]
#[ignore = "needs cluster, two-nodes"]
async fn lost_node_local_pvc_comes_back_on_the_node_of_its_stopped_workload() -> Result<()> {
    let lab = Lab::for_test().await?;
    let app = App::start(&lab, "lost-pvc", LOCAL).await?;
    let ns = &app.s.namespace;
    app.s
        .back_up("one", &app.policy("Direct", Value::Null).await?)
        .await?;
    let pod = json!({ "nodeSelector": { "kubernetes.io/hostname": SECOND } });
    let stop = json!({ "spec": { "replicas": 0, "template": { "spec": pod } } });
    kubectl(&lab, &format!("patch -n {ns} deployment/{APP} -p '{stop}'")).await?;
    kubectl(&lab, &format!("delete -n {ns} pvc/{APP}")).await?;
    lab.create(app.restore("one", json!({ "pvc": { "name": APP } })))
        .await?;
    app.verify_restore("one", APP, SECOND).await?;
    app.end().await
}

/// The node of each persistent cache.
async fn cache_nodes(app: &App) -> Result<Vec<String>> {
    let api = app.s.lab.api::<PersistentVolumeClaim>(&app.s.namespace);
    let pvcs = api.list(&Default::default()).await?;
    let caches = pvcs.iter().filter(|pvc| pvc.name_any().starts_with(CACHE_PREFIX));
    let nodes = caches.filter_map(|pvc| pvc.annotations().get("volume.kubernetes.io/selected-node"));
    Ok(nodes.cloned().collect())
}

#[tokio::test]
#[ignore = "needs cluster, two-nodes, kopia"]
async fn persistent_cache_on_the_other_node_is_replaced() -> Result<()> {
    let lab = Lab::for_test().await?;
    let app = App::start(&lab, "cache", NETWORK).await?;
    let cache = json!({ "mode": "Persistent", "capacity": "1Gi", "storageClassName": LOCAL });
    let policy = app.policy("Direct", json!({ "cache": cache })).await?;
    app.s.back_up("one", &policy).await?;
    assert_eq!(cache_nodes(&app).await?, [SECOND]);

    let moved = json!({ "spec": { "template": { "spec": { "nodeSelector": { "kubernetes.io/hostname": FIRST } } } } });
    let ns = &app.s.namespace;
    kubectl(&lab, &format!("patch -n {ns} deployment/{APP} -p '{moved}'")).await?;
    app.exec(APP, FIRST, "true").await?;
    app.s.back_up("two", &policy).await?;
    eventually("the old cache to be deleted", || async {
        let nodes = cache_nodes(&app).await?;
        anyhow::ensure!(nodes.iter().all(|node| node == FIRST), "{nodes:?}");
        Ok(())
    })
    .await?;
    app.s.back_up("three", &policy).await?;
    assert_eq!(cache_nodes(&app).await?, [FIRST]);
    app.verify("two").await?;
    app.end().await
}
