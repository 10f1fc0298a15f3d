//! Tests backups and both orders of a recovery in a namespace whose admission policy demands a label.

use anyhow::{Result, ensure};
use holdfast_e2e::scenario::Scenario;
use holdfast_e2e::{Lab, eventually, objects};
use serde_json::{Value, json};

use crate::cli::User;

fn pvc(scenario: &Scenario) -> Value {
    let mut pvc = objects::pvc(&scenario.namespace, "pages");
    pvc["metadata"]["labels"] = json!({ "team": "docs" });
    pvc["spec"]["storageClassName"] = json!(objects::csi_class());
    pvc
}

/// Creates the Deployment, and runs the script in its volume.
async fn deploy(scenario: &Scenario, script: &str) -> Result<String> {
    let mut deployment =
        objects::idle_deployment(&scenario.namespace, "wiki", &scenario.lab.tools_image, "pages");
    deployment["spec"]["template"]["metadata"]["labels"]["team"] = json!("docs");
    scenario.lab.create(deployment).await?;

    scenario
        .kubectl("rollout status deployment/wiki --timeout=5m")
        .await?;
    scenario
        .kubectl(&format!(
            "exec deployment/wiki -- sh -ec 'cd /volumes/pages; {script}'"
        ))
        .await
}

/// Creates a policy and a binding that have the name of the namespace, and waits until they apply.
async fn require_label(scenario: &Scenario) -> Result<()> {
    let Scenario { lab, namespace } = scenario;
    let rule = json!({
        "apiGroups": ["*"], "apiVersions": ["*"], "operations": ["CREATE"],
        "resources": ["pods", "jobs", "persistentvolumeclaims", "volumesnapshots"],
    });
    let policy = json!({
        "matchConstraints": {
            "namespaceSelector": { "matchLabels": { "kubernetes.io/metadata.name": namespace } },
            "resourceRules": [rule],
        },
        "validations": [{ "expression": "object.metadata.?labels.?team.hasValue()", "message": "name your team" }],
    });
    let binding = json!({ "policyName": namespace, "validationActions": ["Deny"] });

    for (kind, spec) in [
        ("ValidatingAdmissionPolicy", policy),
        ("ValidatingAdmissionPolicyBinding", binding),
    ] {
        let metadata = json!({ "name": namespace });
        lab.create(json!({ "apiVersion": "admissionregistration.k8s.io/v1", "kind": kind, "metadata": metadata, "spec": spec })).await?;
    }
    eventually("the policy to apply", || async {
        ensure!(
            lab.rejection(objects::pvc(namespace, "unlabelled"))
                .await?
                .is_some()
        );
        Ok(())
    })
    .await
}

#[tokio::test]
#[ignore = "slow, needs cluster, csi"]
async fn pod_labels_admit_a_backup_and_both_orders_of_a_recovery() -> Result<()> {
    const DELETE: &str = "delete deployment/wiki pvc/pages --timeout=5m";
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_protection(&lab, "label", json!({})).await?;
    let user = User::new(&scenario)?;
    lab.create(pvc(&scenario)).await?;
    deploy(&scenario, "echo original >page; sync -f .").await?;
    user.expect("protect deployment/wiki --schedule @yearly --timeout 5m", 0, "")
        .await?;

    require_label(&scenario).await?;
    lab.create(objects::snapshot(&scenario.namespace, "blocked", "wiki"))
        .await?;
    for text in ["name your team", "spec.moverDefaults.podLabels"] {
        eventually("doctor to report the rejection", || {
            user.expect("doctor", 6, text)
        })
        .await?;
    }
    let patch = json!({ "spec": { "moverDefaults": { "podLabels": { "team": "docs" } } } });
    scenario
        .kubectl(&format!("patch kopiarepo/vault --type=merge -p '{patch}'"))
        .await?;
    scenario.succeeded("blocked").await?;

    scenario.kubectl(DELETE).await?;
    user.expect("restore --all --yes --timeout 10m", 0, "").await?;
    assert_eq!(deploy(&scenario, "cat page").await?, "original\n");

    // Only root may write to the root directory of a new volume, until a pod with an fsGroup mounts it.
    scenario.kubectl(DELETE).await?;
    lab.create(pvc(&scenario)).await?;
    user.expect("restore wiki --timeout 10m", 0, "").await?;
    assert_eq!(deploy(&scenario, "cat page; touch new").await?, "original\n");

    let name = &scenario.namespace;
    scenario
        .kubectl(&format!(
            "delete validatingadmissionpolicybinding/{name} validatingadmissionpolicy/{name}"
        ))
        .await?;
    scenario.end().await
}
