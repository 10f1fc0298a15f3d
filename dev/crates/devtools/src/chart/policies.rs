//! Checks that the chart's ValidatingAdmissionPolicies fail closed, apply cluster-wide, never block namespace
//! deletion and use the same names as the Rust source.

use anyhow::{Context, Result, bail};
use holdfast_api::names;
use holdfast_quota_core::State;
use serde_json::{Value, json};

use super::of_kind;

const POLICY: &str = "ValidatingAdmissionPolicy";
const BINDING: &str = "ValidatingAdmissionPolicyBinding";

/// Each policy, with strings that it must contain.
fn wanted() -> Vec<(&'static str, Vec<String>)> {
    let operator = format!(
        "'system:serviceaccount:{}:holdfast-operator'",
        names::OPERATOR_NAMESPACE
    );
    let quoted = |name: &str| format!("'{name}'");
    vec![
        (
            "holdfast-stamp",
            vec![
                quoted(names::PRUNED_BY),
                quoted(names::PRUNED_AT),
                quoted(names::PRUNE_CAUSE),
                quoted(names::KEPT_SNAPSHOT_IDS),
                "check('prune')".to_owned(),
            ],
        ),
        (
            "holdfast-protection",
            vec![
                quoted(names::ALLOW_MASS_DELETION),
                quoted(names::ALLOW_INCOMPLETE_JOURNAL),
                quoted(names::REPLACES_CLUSTERS),
                format!("? {} :", names::DEFAULT_THRESHOLD),
                "check('acknowledge')".to_owned(),
            ],
        ),
        (
            REPOSITORY_DELETION_POLICY,
            vec![
                "has(namespaceObject.metadata.deletionTimestamp)".to_owned(),
                "check('acknowledge')".to_owned(),
            ],
        ),
        (
            "holdfast-bin",
            vec![
                operator.clone(),
                quoted(names::UNDELETE),
                quoted(names::DELETE_NOW),
            ],
        ),
        (
            "holdfast-delete-now",
            vec![quoted(names::DELETE_NOW), "check('acknowledge')".to_owned()],
        ),
        (
            "holdfast-repository-records",
            vec![operator.clone(), "check('acknowledge')".to_owned()],
        ),
        (
            "holdfast-snapshot-records",
            vec![
                operator.clone(),
                quoted(holdfast_api::conditions::DELETION_HELD),
                "check('prune')".to_owned(),
            ],
        ),
        (
            "holdfast-artifacts",
            vec![
                operator.clone(),
                format!("'{}'", State::WrittenOff.as_str()),
                format!("check('{}')", names::WRITE_OFF_VERB),
            ],
        ),
        (
            "holdfast-secret-references",
            vec![quoted(names::OPERATOR_NAMESPACE), "check('get')".to_owned()],
        ),
        (
            "holdfast-replications",
            vec![
                quoted(names::ALLOW_DESTINATION_DELETION),
                "check('update')".to_owned(),
            ],
        ),
        ("holdfast-ui-authors", vec!["check('create')".to_owned()]),
        (
            "holdfast-ui-objects",
            vec![operator.clone(), quoted(names::SERVER_COMPONENT)],
        ),
        ("holdfast-artifact-deletion", vec![operator.clone()]),
        (
            "holdfast-backup-stores",
            vec![
                operator.clone(),
                quoted(names::APPROVE_RELEASE),
                names::LIST_REQUESTED_AT.to_owned(),
                format!("check('{}')", names::WRITE_OFF_VERB),
                "check('create')".to_owned(),
            ],
        ),
        (
            "holdfast-hooks",
            vec![operator.clone(), "subresource('exec')".to_owned()],
        ),
        (
            "holdfast-staged-contents",
            vec![operator.clone(), quoted(names::STAGE_PREFIX)],
        ),
        (
            "holdfast-staging",
            vec![operator.clone(), quoted(names::STAGE_PREFIX)],
        ),
        (
            "holdfast-volumes",
            vec![operator.clone(), quoted(names::PRIME_PREFIX)],
        ),
        (
            "holdfast-mover-jobs",
            vec![operator.clone(), quoted(names::OP_LABEL), quoted(names::OP_PIN)],
        ),
        ("holdfast-mover-pods", vec![names::OP_LABEL.to_owned()]),
        (
            "holdfast-workloads",
            vec![
                operator,
                quoted(names::MOVER_SERVICE_ACCOUNT),
                quoted(names::PRIVILEGED_MOVERS),
            ],
        ),
        (
            "holdfast-approver",
            vec![
                quoted(names::ALLOW_MASS_DELETION),
                quoted(names::DELETE_NOW),
                quoted(names::ALLOW_INCOMPLETE_JOURNAL),
                quoted(names::REPLACES_CLUSTERS),
            ],
        ),
    ]
}

/// The policy installed with credential projection.
fn secrets_policy() -> (&'static str, Vec<String>) {
    let words = [
        format!(
            "system:serviceaccount:{}:holdfast-operator",
            names::OPERATOR_NAMESPACE
        ),
        format!("request.namespace != '{}'", names::OPERATOR_NAMESPACE),
        format!(
            "[?'{}'].orValue('') == '{}'",
            names::MANAGED_BY_LABEL,
            names::MANAGED_BY
        ),
        format!(
            "[?'{}'].orValue('') == '{}'",
            names::CREDS_SCOPE_LABEL,
            names::CREDS_SCOPE
        ),
        format!("{}={}", names::MANAGED_BY_LABEL, names::MANAGED_BY),
        format!("{}={}", names::CREDS_SCOPE_LABEL, names::CREDS_SCOPE),
        r#""operations":["CREATE","UPDATE","DELETE"]"#.to_owned(),
    ];
    (SECRETS_POLICY, words.into())
}

/// Checks the rendered policies; `writes_secrets` is whether credential projection is enabled.
pub fn check(objects: &[Value], writes_secrets: bool) -> Result<()> {
    let policies = of_kind(objects, POLICY);
    let mut wanted = wanted();
    wanted.extend(writes_secrets.then(secrets_policy));
    if policies.len() != wanted.len() || of_kind(objects, BINDING).len() != wanted.len() {
        bail!("{} policies instead of {}", policies.len(), wanted.len());
    }
    for (name, words) in wanted {
        let Some(policy) = policies.iter().find(|policy| policy["metadata"]["name"] == name) else {
            bail!("{name} is missing");
        };
        check_policy(policy).with_context(|| name.to_owned())?;
        let text = policy["spec"].to_string();
        if let Some(word) = words.iter().find(|word| !text.contains(*word)) {
            bail!("{name} does not have {word}");
        }
        let bound = of_kind(objects, BINDING).iter().any(|binding| {
            binding["spec"] == json!({ "policyName": name, "validationActions": ["Deny"] })
                && binding["metadata"]["name"] == name
        });
        if !bound {
            bail!("{name} is not enforced cluster-wide");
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

/// Checks that a policy fails closed, matches narrowly and explains its rejections.
fn check_policy(policy: &Value) -> Result<()> {
    let spec = &policy["spec"];
    if spec["failurePolicy"] != "Fail" {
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

/// Checks that no policy is rendered.
pub fn are_absent(objects: &[Value]) -> Result<()> {
    if of_kind(objects, POLICY).is_empty() && of_kind(objects, BINDING).is_empty() {
        return Ok(());
    }
    bail!("admissionPolicies.enabled=false still renders policies");
}

/// Checks that each custom RBAC verb is granted only to its intended role.
pub fn verbs(objects: &[Value]) -> Result<()> {
    let mut found = Vec::new();
    for role in of_kind(objects, "ClusterRole")
        .into_iter()
        .chain(of_kind(objects, "Role"))
    {
        for rule in role["rules"].as_array().into_iter().flatten() {
            for verb in ["prune", "acknowledge", names::WRITE_OFF_VERB] {
                if rule["verbs"]
                    .as_array()
                    .is_some_and(|verbs| verbs.contains(&json!(verb)))
                {
                    let name = role["metadata"]["name"].as_str().unwrap_or_default();
                    found.push(format!("{name}: {verb} {}", rule["resources"]));
                }
            }
        }
    }
    found.sort();
    let wanted = [
        r#"holdfast-accountant: write-off ["artifacts","backupstores"]"#,
        r#"holdfast-approver: acknowledge ["repositories","clusterrepositories"]"#,
        r#"holdfast-approver: acknowledge ["snapshots","deletedsnapshots"]"#,
        r#"holdfast-operator: prune ["snapshots"]"#,
    ];
    if found != wanted {
        bail!("the roles grant {found:?}, expected {wanted:?}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy() -> Value {
        json!({ "spec": {
            "failurePolicy": "Fail",
            "matchConstraints": { "resourceRules": [{
                "apiGroups": ["batch"], "apiVersions": ["v1"], "resources": ["jobs"], "operations": ["CREATE"] }] },
            "validations": [{ "expression": "true", "reason": "Forbidden", "message": "no",
                "messageExpression": "request.userInfo.username + ' may not'" }],
        } })
    }

    #[test]
    fn unsafe_policy_is_detected() {
        check_policy(&policy()).expect("careful");
        for (at, value) in [
            ("/spec/failurePolicy", json!("Ignore")),
            (
                "/spec/matchConstraints/resourceRules/0/operations",
                json!(["DELETE"]),
            ),
            ("/spec/matchConstraints/resourceRules/0/operations", json!(["*"])),
            ("/spec/matchConstraints/resourceRules/0/resources", json!(["*"])),
            ("/spec/matchConstraints/resourceRules", json!([])),
            ("/spec/validations/0/reason", json!("Invalid")),
            ("/spec/validations/0/message", json!("")),
            ("/spec/validations/0/messageExpression", json!("'no'")),
        ] {
            let mut careless = policy();
            *careless.pointer_mut(at).expect("there") = value;
            check_policy(&careless).expect_err(at);
        }
    }

    #[test]
    fn secret_deletion_policy_must_match_only_the_operator() {
        let mut secrets = policy();
        secrets["metadata"]["name"] = json!(SECRETS_POLICY);
        let rule = &mut secrets["spec"]["matchConstraints"]["resourceRules"][0];
        rule["resources"] = json!(["secrets"]);
        rule["operations"] = json!(["DELETE"]);
        check_policy(&secrets).expect_err("the policy matches requests of all users");
        for (condition, careful) in [
            ("request.userInfo.username == 'operator'", true),
            ("request.userInfo.username != 'operator'", false),
            ("request.userInfo.username == 'operator' || true", false),
        ] {
            secrets["spec"]["matchConditions"] = json!([{ "name": "who", "expression": condition }]);
            assert_eq!(check_policy(&secrets).is_ok(), careful, "{condition}");
        }
        secrets["metadata"]["name"] = json!("another");
        secrets["spec"]["matchConditions"][0]["expression"] =
            json!("request.userInfo.username == 'operator'");
        check_policy(&secrets).expect_err("another policy");
    }
}
