//! Tests that deleting a Snapshot whose data stays frees no backup storage quota, that a refused write charges no data
//! twice, and that a rollback works at the limit.

use anyhow::{Result, ensure};
use holdfast_api::names::{ARTIFACT_NAMESPACE_LABEL, LEDGER_GROUP, QUOTA_COUNT};
use holdfast_e2e::Lab;
use holdfast_e2e::cozystack::QUOTA;
use holdfast_e2e::quota::LimitedTenant;
use holdfast_e2e::scenario::{POLICY, shell};
use holdfast_e2e::wait::eventually;
use serde_json::json;

#[tokio::test]
#[ignore = "needs cluster"]
async fn snapshots_rotate_at_the_limit_and_wait_above_it() -> Result<()> {
    let lab = Lab::for_test().await?;
    let limited = LimitedTenant::fill(&lab, "limited").await?;
    limited.rotate().await?;
    let artifact = limited.orphan().await?;
    limited.exceed().await?;
    let write_off = format!("kubectl-holdfast quota write-off {artifact} --yes");
    shell(&lab, &write_off, crate::cli::plugin()?.parent()).await?;
    limited.resume().await?;
    limited.tenant.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn data_is_charged_once_after_a_policy_refused_to_lower_a_size() -> Result<()> {
    let lab = Lab::for_test().await?;
    let limited = LimitedTenant::fill(&lab, "refused").await?;
    let (scenario, namespace) = (&limited.scenario, &limited.tenant.namespace);
    let policy = json!({
        "matchConstraints": {
            "objectSelector": { "matchLabels": { ARTIFACT_NAMESPACE_LABEL: namespace } },
            "resourceRules": [{
                "apiGroups": [LEDGER_GROUP], "apiVersions": ["*"], "operations": ["UPDATE"], "resources": ["artifacts/status"],
            }],
        },
        "validations": [{
            "expression": "object.?status.?sizeBytes.orValue(0) >= oldObject.?status.?sizeBytes.orValue(0)",
            "message": "sizes must not fall",
        }],
    });
    let binding = json!({ "policyName": namespace, "validationActions": ["Deny"] });
    for (kind, spec) in [
        ("ValidatingAdmissionPolicy", policy),
        ("ValidatingAdmissionPolicyBinding", binding),
    ] {
        let metadata = json!({ "name": namespace });
        lab.create(json!({ "apiVersion": "admissionregistration.k8s.io/v1", "kind": kind, "metadata": metadata, "spec": spec })).await?;
    }
    let lower = format!(
        "get artifacts.{LEDGER_GROUP} -l {ARTIFACT_NAMESPACE_LABEL}={namespace} -o name | xargs kubectl patch \
         --subresource=status --dry-run=server --type=merge -p '{{\"status\":{{\"sizeBytes\":0}}}}' 2>&1 || true"
    );
    eventually("the policy to apply", || async {
        let output = scenario.kubectl(&lower).await?;
        ensure!(output.contains("sizes must not fall"), "{output}");
        Ok(())
    })
    .await?;

    // A prune would cause a scan, which hides the fault.
    let keep_all = json!({ "spec": { "retention": { "keepLatest": 3 } } });
    let room = json!({ "spec": { "hard": { QUOTA_COUNT: "3" } } });
    scenario
        .kubectl(&format!(
            "patch snapshotpolicy {POLICY} --type=merge -p '{keep_all}'"
        ))
        .await?;
    scenario
        .kubectl(&format!("patch resourcequota {QUOTA} --type=merge -p '{room}'"))
        .await?;
    scenario.policies_observed().await?;
    scenario.back_up("third", POLICY).await?;
    limited.until_charged(3, 2).await?;

    scenario
        .kubectl(&format!(
            "delete validatingadmissionpolicybinding,validatingadmissionpolicy {namespace}"
        ))
        .await?;
    limited.until_charged(3, 1).await?;
    limited.tenant.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn rollbacks_at_the_limit_work_until_their_safety_backups_fill_the_allowance() -> Result<()> {
    let lab = Lab::for_test().await?;
    let limited = LimitedTenant::fill(&lab, "rollback").await?;
    let user = crate::cli::User::new(&limited.scenario)?;
    let rollback = "rollback snapshot/first --yes --timeout 5m";
    for _ in 0..2 {
        user.expect(rollback, 0, "was rolled back").await?;
    }
    user.expect(rollback, 1, "The safety backup does not fit").await?;
    user.expect(&format!("{rollback} --no-safety-backup"), 0, "was rolled back")
        .await?;
    limited.tenant.end().await
}
