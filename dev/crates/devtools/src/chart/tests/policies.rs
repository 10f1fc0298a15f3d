//! Checks that the chart's ValidatingAdmissionPolicies fail closed, apply cluster-wide, never block namespace
//! deletion and use the same names as the Rust source.

use anyhow::{Context, Result, bail};
use holdfast_api::names;
use holdfast_quota_core::State;
use serde_json::{Value, json};

use super::{ALL_FEATURES, chart, of_kind};

const POLICY: &str = "ValidatingAdmissionPolicy";
const BINDING: &str = "ValidatingAdmissionPolicyBinding";

#[test]
#[ignore = "needs helm"]
fn policies_fail_closed_and_are_enforced_cluster_wide() -> Result<()> {
    for settings in [&[][..], &["features.credentialProjection.enabled=true"]] {
        let objects = chart()?.render(settings)?;
        let policies = of_kind(&objects, POLICY);
        assert!(!policies.is_empty());
        let limits_secrets = policies
            .iter()
            .any(|policy| policy["metadata"]["name"] == SECRETS_POLICY);
        assert_eq!(limits_secrets, !settings.is_empty());
        for policy in policies {
            let name = &policy["metadata"]["name"];
            check_policy(policy).with_context(|| name.to_string())?;
            let mut spec = json!({ "policyName": name, "validationActions": ["Deny"] });
            if name == RESTORE_TARGETS_POLICY {
                spec["paramRef"] = json!({ "selector": {}, "parameterNotFoundAction": "Allow" });
            }
            assert!(
                of_kind(&objects, BINDING)
                    .iter()
                    .any(|binding| binding["spec"] == spec),
                "{name} is not enforced cluster-wide"
            );
        }
    }
    Ok(())
}

/// A name that changes only in the source would no longer be protected.
#[test]
#[ignore = "needs helm"]
fn policies_use_the_names_of_the_source() -> Result<()> {
    let objects = chart()?.render(&ALL_FEATURES)?;
    let text = serde_json::to_string(&of_kind(&objects, POLICY))?;
    for name in [
        names::ALLOW_DESTINATION_DELETION,
        names::ALLOW_INCOMPLETE_JOURNAL,
        names::ALLOW_MASS_DELETION,
        names::CREATED_BY_RESTORE,
        names::CREDS_SCOPE,
        names::CREDS_SCOPE_LABEL,
        names::DELETE_NOW,
        names::HOLD_ENDED_AT,
        names::KEPT_SNAPSHOT_IDS,
        names::LIST_REQUESTED_AT,
        names::MANAGED_BY,
        names::MANAGED_BY_LABEL,
        names::MOVER_SERVICE_ACCOUNT,
        names::OPERATOR_NAMESPACE,
        names::OP_LABEL,
        names::PRIME_PREFIX,
        names::PRIVILEGED_MOVERS,
        names::PRUNED_AT,
        names::PRUNED_BY,
        names::PRUNE_CAUSE,
        names::REPLACES_CLUSTERS,
        names::SAFETY_BACKUP,
        names::SERVER_COMPONENT,
        names::STAGE_PREFIX,
        names::UNDELETE,
        names::UNDELETED_FROM,
        &format!("!= '{}'", names::UNDELETE_BY_RETENTION),
        names::WRITE_OFF_VERB,
        holdfast_api::conditions::DELETION_HELD,
        State::WrittenOff.as_str(),
        &format!("? {} :", names::DEFAULT_THRESHOLD),
    ] {
        assert!(text.contains(name), "no policy mentions {name}");
    }
    Ok(())
}

#[test]
#[ignore = "needs helm"]
fn quota_webhook_fails_closed_and_never_sees_restores_or_deletions() -> Result<()> {
    let objects = chart()?.render(&["quota.enforcement=true", "deletions.audit=false"])?;
    let configuration = &of_kind(&objects, "ValidatingWebhookConfiguration")[0];
    assert_eq!(
        configuration["metadata"]["annotations"]["admissions.enforcer/disabled"], "true",
        "AKS would edit the selectors"
    );
    let webhooks = &configuration["webhooks"];
    assert_eq!(webhooks[0]["failurePolicy"], "Fail");
    for webhook in webhooks.as_array().context("no webhooks")? {
        assert_eq!(webhook["clientConfig"]["service"]["port"], 9443);
        for rule in webhook["rules"].as_array().context("no rules")? {
            assert_eq!(rule["resources"], json!(["backupjobs"]));
            assert_eq!(rule["operations"], json!(["CREATE", "UPDATE"]));
        }
    }
    Ok(())
}

/// May match DELETE: Artifacts are cluster-scoped and unowned, so garbage collection never waits for one.
const DELETION_POLICY: &str = "holdfast-artifact-deletion";
/// May match DELETE, because stricter protection is opt-in and terminating namespaces are exempt.
const REPOSITORY_DELETION_POLICY: &str = "holdfast-repository-deletion";
/// May match DELETE, because it applies only to the operator's requests.
const SECRETS_POLICY: &str = "holdfast-secrets";
/// Fails open, because it matches every pod and the operator detects what it misses.
const RESTORE_TARGETS_POLICY: &str = "holdfast-restore-targets";

/// Checks that a policy fails closed, matches narrowly and explains its rejections.
fn check_policy(policy: &Value) -> Result<()> {
    let spec = &policy["spec"];
    if spec["failurePolicy"] != "Fail" && policy["metadata"]["name"] != RESTORE_TARGETS_POLICY {
        bail!("failurePolicy must be Fail, or an evaluation error admits the request");
    }
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let rules = list(&spec["matchConstraints"]["resourceRules"]);
    for rule in &rules {
        for key in ["apiGroups", "apiVersions", "resources", "operations"] {
            let words = list(&rule[key]);
            if words.is_empty() || words.iter().any(|word| word == "*") {
                bail!("{key} is a wildcard or empty: {rule}");
            }
        }
        let name = &policy["metadata"]["name"];
        let records_alone = name == DELETION_POLICY && rule["resources"] == json!(["artifacts"]);
        let secrets = name == SECRETS_POLICY && rule["resources"] == json!(["secrets"]);
        let of_the_operator = (secrets
            || name == "holdfast-staging"
            || name == "holdfast-staged-contents"
            || name == "holdfast-ui-objects")
            && list(&spec["matchConditions"]).iter().any(|condition| {
                let expression = condition["expression"].as_str().unwrap_or_default();
                expression.starts_with("request.userInfo.username == '") && !expression.contains("||")
            });
        if list(&rule["operations"]).iter().any(|operation| {
            operation != "CREATE"
                && operation != "UPDATE"
                && name != REPOSITORY_DELETION_POLICY
                && !records_alone
                && !of_the_operator
        }) {
            bail!("a deletion must never be rejected: {rule}");
        }
    }
    let validations = list(&spec["validations"]);
    if rules.is_empty() || validations.is_empty() {
        bail!("the policy needs at least one resource rule and one validation");
    }
    for validation in validations {
        let message = validation["messageExpression"].as_str().unwrap_or_default();
        if validation["reason"] != "Forbidden"
            || validation["message"].as_str().is_none_or(str::is_empty)
            || !message.starts_with("request.userInfo.username")
        {
            bail!("a rejection must be Forbidden and name the user: {validation}");
        }
    }
    Ok(())
}
