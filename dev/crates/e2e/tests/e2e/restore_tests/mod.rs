//! Tests `protect --test`, which runs a command on restored copies of an application's PVCs.

mod postgres;
mod sqlite;

use crate::barrier;
use crate::reader::Reader;
use anyhow::{Context as _, Result, ensure};
use holdfast_api::names;
use holdfast_e2e::{Lab, Scenario, eventually, objects};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use kube::api::{EvictParams, ListParams};
use serde_json::{Value, json};

/// A namespace with a repository that enforces the restricted Pod Security Standard.
async fn with_repository(name: &str) -> Result<Reader> {
    let lab = Lab::for_test().await?;
    let reader = Reader::new(Scenario::bare(&lab, name).await?)?;
    reader
        .run(&format!(
            "kubectl holdfast init pvc://vault --engine {:?} -n shop",
            objects::engine()
        ))
        .await?;
    Ok(reader)
}

/// An idle Deployment with the PVC `data` at `/volumes/data`.
fn wiki(scenario: &Scenario) -> Value {
    objects::idle_deployment(&scenario.namespace, "wiki", &scenario.lab.tools_image, "data")
}

fn claim_template(name: &str, class: &str) -> Value {
    let mut spec = objects::pvc("", name)["spec"].take();
    spec["storageClassName"] = json!(class);
    json!({ "metadata": { "name": name }, "spec": spec })
}

/// Runs the script, whose output must contain each of `parts`.
async fn expect(reader: &Reader, script: &str, parts: &[&str]) -> Result<()> {
    let output = reader.run(script).await?;
    ensure!(
        parts.iter().all(|part| output.contains(part)),
        "expected {parts:?}: {output}"
    );
    Ok(())
}

/// Waits until a restore test has a running pod other than `previous`, and returns the pod's name.
async fn running_test_pod(scenario: &Scenario, previous: Option<&str>) -> Result<String> {
    let api = scenario.lab.api::<Pod>(&scenario.namespace);
    let running = ListParams::default()
        .labels(names::RESTORE_TEST_LABEL)
        .fields("status.phase=Running");

    eventually("the test's command to run", || async {
        let pods = api.list(&running).await?;
        let mut names = pods.iter().map(|pod| pod.name_any());
        names
            .find(|name| Some(name.as_str()) != previous)
            .context("no pod is running")
    })
    .await
}

/// Waits until the tests have left no Job, pod, PVC or volume.
async fn only_results_remain(scenario: &Scenario) -> Result<()> {
    let claims = format!(
        "get pv -o jsonpath='{{.items[?(@.spec.claimRef.namespace==\"{}\")].spec.claimRef.name}}'",
        scenario.namespace
    );
    eventually("the temporary objects to be deleted", || async {
        let all = scenario.kubectl("get jobs,pods,pvc -o name").await? + &scenario.kubectl(&claims).await?;
        ensure!(
            !all.contains("restore-test") && !all.contains("holdfast-prime"),
            "{all}"
        );
        Ok(())
    })
    .await
}

#[tokio::test]
#[ignore = "needs cluster"]
async fn command_runs_on_a_copy_with_config_maps_and_without_secrets() -> Result<()> {
    let reader = with_repository("tested").await?;
    let scenario = &reader.scenario;
    scenario
        .kubectl("create configmap wiki --from-literal=COLOR=red")
        .await?;
    scenario
        .kubectl("create secret generic wiki --from-literal=TOKEN=secret")
        .await?;
    let mut deployment = wiki(scenario);
    deployment["spec"]["template"]["spec"]["containers"][0]["envFrom"] =
        json!([{ "configMapRef": { "name": "wiki" } }, { "secretRef": { "name": "wiki" } }]);
    scenario.lab.create(deployment).await?;
    scenario
        .kubectl("rollout status deployment/wiki --timeout=5m")
        .await?;

    let protect = r#"kubectl holdfast protect deployment/wiki --schedule @yearly -n shop --test '
        test "$COLOR,$TOKEN" = red,; test ! -e /var/run/secrets; test $$ = 1
        cd /volumes/data; test -O blob; seq 2 400 | cmp - notes/2.txt; rm blob'"#;
    expect(&reader, protect, &["wiki-restore-test passed in"]).await?;
    scenario
        .kubectl("exec deployment/wiki -- test -s /volumes/data/blob")
        .await?;
    expect(
        &reader,
        "kubectl holdfast status -o wide -n shop",
        &["TEST PASSED", "(took "],
    )
    .await?;
    expect(
        &reader,
        "kubectl holdfast doctor -o wide -n shop",
        &["last passed", "(took "],
    )
    .await?;
    only_results_remain(scenario).await?;
    scenario.kubectl("delete kopiasched,kopiasp wiki").await?;
    scenario.kubectl("wait --for=delete cronjob/wiki-restore-test netpol/wiki-restore-test kopiarestore/wiki-restore-test").await?;
    reader.scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn evicted_test_runs_again_on_a_new_copy() -> Result<()> {
    let reader = with_repository("evicted").await?;
    let scenario = &reader.scenario;
    scenario.lab.create(wiki(scenario)).await?;
    let protect = format!(
        "kubectl holdfast protect deployment/wiki --schedule @yearly -n shop --test 'rm /volumes/data/blob; {}'",
        barrier::WAIT
    );

    let evict = async {
        let first = running_test_pod(scenario, None).await?;
        barrier::reached(scenario, &first).await?;
        let pods = scenario.lab.api::<Pod>(&scenario.namespace);
        pods.evict(&first, &EvictParams::default()).await?;

        let second = running_test_pod(scenario, Some(first.as_str())).await?;
        barrier::release(scenario, &second).await
    };

    let parts = [
        "Command: rm /volumes",
        "days at 06:",
        "wiki-restore-test passed in",
    ];
    tokio::try_join!(expect(&reader, &protect, &parts), evict)?;
    only_results_remain(scenario).await?;
    reader.scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster, csi"]
async fn each_replica_is_tested_and_a_retaining_class_keeps_no_copy() -> Result<()> {
    let reader = with_repository("replicas").await?;
    let scenario = &reader.scenario;
    let class = &scenario.namespace;
    scenario.lab.create(json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": { "name": class },
        "provisioner": "btrfs.holdfast.test", "reclaimPolicy": "Retain", "volumeBindingMode": "WaitForFirstConsumer",
    })).await?;
    let mut set = wiki(scenario);
    set["kind"] = json!("StatefulSet");
    set["spec"]["replicas"] = json!(2);
    set["spec"]["volumeClaimTemplates"] = json!([claim_template("a", class), claim_template("b", class)]);
    let pod = &mut set["spec"]["template"]["spec"];
    pod["volumes"] = json!([]);
    pod["containers"][0]["volumeMounts"] =
        json!([{ "name": "a", "mountPath": "/a" }, { "name": "b", "mountPath": "/b", "subPath": "inner" }]);
    pod["containers"][0]["command"] = json!(["sh", "-ec", "touch /a/a-$HOSTNAME /b/b-$HOSTNAME; sleep 3600"]);
    scenario.lab.create(set).await?;
    scenario
        .kubectl("rollout status statefulset/wiki --timeout=5m")
        .await?;
    let protect = "kubectl holdfast protect statefulset/wiki --schedule @yearly -n shop";
    let passing = format!("{protect} --test 'ls /a/a-$HOSTNAME /b/b-$HOSTNAME'");
    expect(
        &reader,
        &passing,
        &["restore-test passed", "restore-test-1 passed"],
    )
    .await?;
    expect(
        &reader,
        &format!("! {protect} --test 'echo broken; exit 3'"),
        &["code 3", "| broken"],
    )
    .await?;
    expect(
        &reader,
        "! kubectl holdfast doctor -o wide -n shop",
        &["RestoreTestFailed", "restore-test last passed"],
    )
    .await?;
    only_results_remain(scenario).await?;
    assert_eq!(scenario.snapshots().await?.len(), 4);
    reader.run(&format!("{protect} --no-test")).await?;
    assert_eq!(
        scenario
            .kubectl("get cronjobs,netpol,kopiarestore -o name")
            .await?,
        ""
    );
    let volumes = scenario
        .kubectl("get pvc a-wiki-0 a-wiki-1 b-wiki-0 b-wiki-1 -o jsonpath={..volumeName}")
        .await?;
    let delete = json!({ "spec": { "persistentVolumeReclaimPolicy": "Delete" } });
    let patched = scenario
        .kubectl(&format!("patch pv {volumes} -p '{delete}'"))
        .await?;
    assert!(
        !patched.contains("no change"),
        "the application's volumes must be retained: {patched}"
    );
    scenario.kubectl(&format!("delete storageclass {class}")).await?;
    reader.scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn scheduled_test_from_git_fails_unless_its_volume_is_populated() -> Result<()> {
    let reader = with_repository("unpopulated").await?;
    let scenario = &reader.scenario;
    scenario.lab.create(wiki(scenario)).await?;
    let scheduled = r#"kubectl holdfast protect pvc/data --schedule @yearly --test true -n shop --dry-run -o yaml > git.yaml
        kubectl apply -f git.yaml
        kubectl wait kopiarestore --all --for=condition=Ready --timeout=2m -n shop
        kubectl holdfast doctor -n shop
        kubectl patch cronjob data-restore-test -n shop -p '{"spec":{"schedule":"* * * * *"}}'
        kubectl wait kopiarestore/data-restore-test --for=jsonpath={.status.test.lastRun.failure} --timeout=4m -n shop
        kubectl apply -f git.yaml
        ! kubectl holdfast doctor -n shop"#;
    expect(&reader, scheduled, &["RestoreTestFailed", "Take a backup first"]).await?;
    only_results_remain(scenario).await?;
    let repair = "kubectl holdfast backup data -n shop; kubectl holdfast verify data -n shop; kubectl holdfast doctor -n shop";
    expect(&reader, repair, &["data-restore-test passed in"]).await?;

    // No provisioner serves this class, so the scenario plays one that ignores dataSourceRef.
    let path =
        "/spec/jobTemplate/spec/template/spec/volumes/0/ephemeral/volumeClaimTemplate/spec/storageClassName";
    let patch = json!([{ "op": "replace", "path": path, "value": "manual" }]);
    scenario
        .kubectl(&format!(
            "patch cronjob data-restore-test --type=json -p '{patch}'"
        ))
        .await?;
    let failing = expect(
        &reader,
        "! kubectl holdfast protect data --test -n shop",
        &["ignored dataSourceRef"],
    );
    let ((), volume) = tokio::try_join!(failing, provision_empty_volume(scenario))?;
    scenario
        .kubectl(&format!(
            "wait pv/{volume} --for=jsonpath={{.spec.persistentVolumeReclaimPolicy}}=Delete --timeout=2m"
        ))
        .await?;
    scenario.kubectl(&format!("delete pv {volume}")).await?;
    only_results_remain(scenario).await?;
    reader.scenario.end().await
}

/// Creates a retained volume for the test's PVC of the class `manual`, and returns the volume's name.
async fn provision_empty_volume(scenario: &Scenario) -> Result<String> {
    let claim: Value = eventually("the test's PVC", || async {
        let all = scenario.kubectl("get pvc -o jsonpath='{range .items[?(@.spec.storageClassName==\"manual\")]}{.metadata}{\"\\n\"}{end}'").await?;
        Ok(serde_json::from_str(all.lines().find(|line| line.contains("test-copy")).unwrap_or_default())?)
    })
    .await?;
    let name = format!("pvc-{}", claim["uid"].as_str().unwrap_or_default());
    let spec = json!({
        "capacity": { "storage": "10Gi" }, "accessModes": ["ReadWriteOnce"], "storageClassName": "manual",
        "csi": { "driver": "absent.holdfast.test", "volumeHandle": name },
        "claimRef": { "namespace": claim["namespace"], "name": claim["name"], "uid": claim["uid"] },
    });
    scenario.lab.create(json!({ "apiVersion": "v1", "kind": "PersistentVolume", "metadata": { "name": name }, "spec": spec })).await?;
    Ok(name)
}
