//! Recovers an application whose objects another controller, such as kro, creates and deletes.

use holdfast_api::{conditions, names};
use serde_json::{Value, json};

use super::TestEnv;

const PVCS: [&str; 2] = ["pages", "uploads"];
const APPLY: &str = "Applying the application's manifests brings the data back";

fn pvc_spec() -> Value {
    json!({
        "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "10Gi" } },
        "selector": { "matchLabels": { "holdfast": "none" } },
        "dataSourceRef": { "apiGroup": names::GROUP, "kind": "Restore", "name": "wiki" },
    })
}

/// Applies the policy, the populator and the PVCs, as kro does.
async fn apply_manifests(env: &TestEnv) {
    let metadata = json!({ "labels": { "app": "wiki", "kro.run/instance-id": "uid" } });
    let policy = json!({
        "repository": { "name": "nas" }, "copyMethod": "Direct", "groupBy": "None",
        "sources": [{ "pvcSelector": { "labelSelector": { "matchLabels": { "app": "wiki" } } } }],
    });
    env.put(
        "snapshotpolicies/wiki",
        json!({ "metadata": metadata, "spec": policy }),
    );

    let restore = json!({ "source": { "fromPolicy": { "name": "wiki" } }, "target": { "populator": {} } });
    env.put("restores/wiki", json!({ "metadata": metadata, "spec": restore }));
    for pvc in PVCS {
        env.put(
            &format!("persistentvolumeclaims/{pvc}"),
            json!({ "metadata": metadata, "spec": pvc_spec() }),
        );
    }
    env.advance("1m").await;
}

/// A running application with one backup of each PVC.
async fn deployed() -> TestEnv {
    let env = TestEnv::new().await;
    env.init("").await;
    apply_manifests(&env).await;
    env.add_application("shop", "wiki", &PVCS).await;
    env.ok("backup wiki").await;
    env.settle().await;
    env
}

async fn delete_application(env: &TestEnv) {
    for key in ["deployments/wiki", "restores/wiki", "snapshotpolicies/wiki"] {
        env.delete(key);
    }
    for pvc in PVCS {
        env.delete(&format!("persistentvolumeclaims/{pvc}"));
    }
    env.settle().await;
    env.advance("10m").await;
}

fn ready(env: &TestEnv, restore: &str) -> Value {
    let all = env.get(&format!("restores/{restore}"))["status"]["conditions"].take();
    let mut all = all.as_array().unwrap().iter();
    all.find(|condition| condition["type"] == conditions::READY.name)
        .unwrap()
        .clone()
}

fn has_data(env: &TestEnv) -> bool {
    PVCS.iter().all(|pvc| env.files(pvc).contains_key("v1"))
}

#[tokio::test(start_paused = true)]
async fn populator_is_ready_while_it_waits_for_a_pod_but_its_pvcs_are_not_healthy() {
    let env = deployed().await;
    delete_application(&env).await;
    env.put(
        "storageclasses/standard",
        json!({ "volumeBindingMode": "WaitForFirstConsumer" }),
    );
    apply_manifests(&env).await;

    let waiting = ready(&env, "wiki");
    assert!(
        waiting["message"].to_string().contains("Waiting for a pod"),
        "{waiting}"
    );
    assert_eq!(waiting["status"], "True");
    let status = env.ok("status").await;
    assert_eq!(status.text.matches("Waiting for data").count(), 2, "{status}");
    assert!(!status.text.contains("Healthy"), "{status}");
    env.ok("doctor -o wide")
        .await
        .assert_has("PVC uploads has no data yet. It waits for Restore wiki.");

    let scheduled =
        json!({ "metadata": { "annotations": { "volume.kubernetes.io/selected-node": "node-1" } } });
    for pvc in PVCS {
        env.put(&format!("persistentvolumeclaims/{pvc}"), scheduled.clone());
    }
    env.advance("1m").await;
    assert!(has_data(&env));
    assert!(!env.ok("doctor -o wide").await.text.contains("no data yet"));
}

#[tokio::test(start_paused = true)]
async fn manifests_take_over_the_pvcs_that_a_recovery_has_created() {
    let env = deployed().await;
    delete_application(&env).await;
    env.run("doctor")
        .await
        .assert_has(&format!("but it has backups. {APPLY}"));

    let recovery = env.ok("restore --all --yes").await;
    recovery
        .assert_has(APPLY)
        .assert_has("you can still apply them later")
        .assert_has("kro");
    assert!(env.names("snapshotpolicies").is_empty(), "{recovery}");
    for pvc in PVCS {
        let restored = env.get(&format!("persistentvolumeclaims/{pvc}"))["spec"].take();
        for (field, value) in pvc_spec().as_object().unwrap() {
            assert_eq!(&restored[field], value, "{field} is immutable");
        }
    }
    assert!(has_data(&env));

    env.set_files("pages", &[("newer", 1 << 30)]);
    apply_manifests(&env).await;
    assert_eq!(ready(&env, "wiki")["reason"], "TargetAlreadyBound");
    assert!(env.files("pages").into_keys().eq(["newer"]));

    env.ok("restore wiki --pvc uploads --to copy").await;
    let copy = env.get("persistentvolumeclaims/copy")["spec"].take();
    assert!(
        copy["dataSourceRef"].is_null() && copy["selector"].is_null(),
        "{copy}"
    );
}

#[tokio::test(start_paused = true)]
async fn plan_says_when_the_manifests_cannot_take_over() {
    let env = deployed().await;
    delete_application(&env).await;
    env.put(
        "storageclasses/other",
        json!({ "provisioner": "example.com/disk" }),
    );
    env.run("restore --all --storage-class other")
        .await
        .assert_has("original class, size and access modes cannot be applied later");

    let limit = json!({ "persistentvolumeclaims": "1" });
    env.put("resourcequotas/one", json!({ "spec": { "hard": limit } }));
    env.run("restore --all")
        .await
        .assert_has("no room for a second, temporary PVC");

    // The PVC gets its volume from the provisioner, which ignores a PVC that names a populator.
    env.ok("restore --all --yes").await;
    assert!(has_data(&env));
}

#[tokio::test(start_paused = true)]
async fn doctor_says_once_for_each_application_that_it_started_empty() {
    let env = deployed().await;

    let report = env.run("doctor").await;
    report.assert_has("PVCs shop/pages, shop/uploads started empty");
    assert_eq!(report.text.matches("started empty").count(), 1, "{report}");

    env.advance("8d").await;
    assert!(!env.run("doctor").await.text.contains("started empty"));
}

fn set_pod_labels(env: &TestEnv) {
    let defaults = json!({ "podLabels": { "team": "docs" } });
    env.put(
        "repositories/nas",
        json!({ "spec": { "moverDefaults": defaults } }),
    );
}

#[tokio::test(start_paused = true)]
async fn recovery_that_lacks_a_required_label_quotes_the_rule_and_continues_with_pod_labels() {
    let env = TestEnv::protected().await;
    let snapshot = env.names("snapshots").remove(0);
    env.delete("deployments/wiki");
    env.delete("persistentvolumeclaims/data");
    env.server.require_label("team");

    let spec =
        json!({ "source": { "snapshotRef": { "name": snapshot } }, "target": { "pvc": { "name": "data" } } });
    env.put("restores/back", json!({ "spec": spec }));
    env.advance("1m").await;

    assert_eq!(ready(&env, "back")["reason"], "ApiRequestRejected");
    let report = env.run("doctor").await;
    report
        .assert_has("It waits for Restore back")
        .assert_has("the label team is required")
        .assert_has("spec.moverDefaults.podLabels");
    assert!(!report.text.contains("restore --all"), "{report}");

    set_pod_labels(&env);
    env.advance("5m").await;
    assert!(env.files("data").contains_key("v1"));
}

#[tokio::test(start_paused = true)]
async fn pod_labels_reach_an_empty_start_but_no_pvc_that_is_admitted_without_them() {
    let env = TestEnv::new().await;
    env.init("").await;
    set_pod_labels(&env);
    env.add_application("shop", "blog", &["posts"]).await;
    env.ok("protect deployment/blog").await;
    env.ok("restore blog --to copy").await;
    assert!(env.get("persistentvolumeclaims/copy")["metadata"]["labels"]["team"].is_null());

    env.server.require_label("team");
    apply_manifests(&env).await;
    assert!(env.files("pages").is_empty());
}

#[tokio::test(start_paused = true)]
async fn rollback_is_refused_until_the_kro_instance_is_suspended() {
    let env = TestEnv::protected().await;
    let labels = json!({
        "kro.run/instance-group": "kro.run", "kro.run/instance-version": "v1alpha1", "kro.run/instance-kind": "BackedUpApp",
        "kro.run/instance-namespace": "shop", "kro.run/instance-name": "wiki",
    });
    env.put("deployments/wiki", json!({ "metadata": { "labels": labels } }));
    env.put("backedupapps/wiki", json!({}));

    let refused = env.run("rollback wiki --yes").await;
    refused.assert_has("kubectl annotate backedupapp.kro.run/wiki -n shop kro.run/reconcile=suspended");
    assert_eq!((refused.code, env.take_steps().as_str()), (1, ""));

    let suspended = json!({ "kro.run/reconcile": "suspended" });
    env.put(
        "backedupapps/wiki",
        json!({ "metadata": { "annotations": suspended } }),
    );
    env.ok("rollback wiki --yes").await;

    env.forbid("get", "backedupapps");
    env.run("rollback wiki --yes")
        .await
        .assert_has("&& kubectl scale deployment/wiki -n shop --replicas=0");
    env.put("deployments/wiki", json!({ "spec": { "replicas": 0 } }));
    env.ok("rollback wiki --yes").await;
}

/// A policy with three scheduled backups, whose schedule deletes them. Two deletions are held.
pub async fn with_scheduled_backups() -> TestEnv {
    let env = TestEnv::protected().await;
    env.put(
        "repositories/nas",
        json!({ "spec": { "deletionProtection": { "threshold": 2 } } }),
    );
    env.put(
        "snapshotschedules/wiki",
        json!({ "spec": { "deletion": { "onScheduleDelete": "Delete" } } }),
    );
    for _ in 0..3 {
        env.advance("1d").await;
    }
    env
}
