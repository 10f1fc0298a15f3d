//! Tests that the chart grants minimal RBAC permissions.

use anyhow::{Context, Result, bail};
use holdfast_api::names;
use serde_json::{Value, json};

use super::{chart, of_kind};

#[test]
#[ignore = "needs helm"]
fn permissions_are_minimal() -> Result<()> {
    for settings in [&[][..], &["quota.enforcement=true"], &["quota.accounting=false"]] {
        let objects = chart()?.render(settings)?;
        least_privilege(&objects)?;
    }
    Ok(())
}

#[test]
#[ignore = "needs helm"]
fn operator_and_accountant_can_read_every_known_strategy() -> Result<()> {
    let objects = chart()?.render(&[])?;
    let rules = objects
        .iter()
        .filter_map(|role| role["rules"].as_array())
        .flatten();
    let rules: Vec<_> = rules
        .filter(|rule| rule["apiGroups"] == json!([names::STRATEGY_GROUP]))
        .collect();
    assert_eq!(rules.len(), 2);
    for driver in holdfast_quota_core::capability::KNOWN_DRIVERS {
        // The plural of Altinity changes its last letter.
        let stem = format!("\"{}", driver.kind.to_lowercase().trim_end_matches('y'));
        assert!(
            rules
                .iter()
                .all(|rule| rule["resources"].to_string().contains(&stem)),
            "{}",
            driver.kind
        );
    }
    Ok(())
}

#[test]
#[ignore = "needs helm"]
fn notification_job_reads_no_secrets_and_writes_only_its_state() -> Result<()> {
    let mut objects = chart()?.render(&["notifications.secretName=urls"])?;
    objects.retain(|object| object["metadata"]["name"] == "holdfast-notify");
    least_privilege(&objects)?;
    for rule in objects
        .iter()
        .filter_map(|role| role["rules"].as_array())
        .flatten()
    {
        let only_reads = rule["verbs"] == json!(["list"]) || rule["verbs"] == json!(["get"]);
        let is_state = rule["resourceNames"] == json!([names::NOTIFY_CONFIG_MAP]);
        if rule["resources"].to_string().contains("secrets") || !(only_reads || is_state) {
            bail!("unnecessary permission: {rule}");
        }
    }
    Ok(())
}

#[test]
#[ignore = "needs helm"]
fn automatic_protection_reads_no_secrets_and_only_creates_policies_and_schedules() -> Result<()> {
    let mut objects =
        chart()?.render(&["autoProtect.repository=shared,autoProtect.namespaceSelector.matchLabels.a=b"])?;
    objects.retain(|object| object["metadata"]["name"] == names::AUTO_PROTECT_CRON_JOB);
    assert!(objects.iter().any(|object| object["kind"] == "ClusterRole"));
    least_privilege(&objects)?;
    for rule in objects
        .iter()
        .filter_map(|role| role["rules"].as_array())
        .flatten()
    {
        let resources = rule["resources"].to_string();
        let only_reads = rule["verbs"] == json!(["list"]) || rule["verbs"] == json!(["get", "list"]);
        let protects = rule["verbs"] == json!(["create"])
            && rule["resources"] == json!(["snapshotpolicies", "snapshotschedules"]);
        if resources.contains("secrets") || resources.contains('/') || !(only_reads || protects) {
            bail!("unnecessary permission: {rule}");
        }
    }
    Ok(())
}

#[test]
#[ignore = "needs helm"]
fn account_without_a_role_cannot_read_storage_classes() -> Result<()> {
    let objects = chart()?.render(&[])?;
    let is_for_all = |binding: &&Value| binding["subjects"].to_string().contains("system:authenticated");
    let mut readable = Vec::new();
    for reference in objects
        .iter()
        .filter(is_for_all)
        .map(|binding| &binding["roleRef"])
    {
        let is_role = |role: &&Value| {
            role["kind"] == reference["kind"] && role["metadata"]["name"] == reference["name"]
        };
        let role = objects.iter().find(is_role).context("no such role")?;
        readable.extend(
            role["rules"]
                .as_array()
                .into_iter()
                .flatten()
                .map(|rule| &rule["resources"]),
        );
    }

    assert_eq!(json!(readable), json!([["volumesnapshotclasses"], ["leases"]]));
    Ok(())
}

#[test]
#[ignore = "needs helm"]
fn plugin_users_are_the_subjects_of_both_bindings() -> Result<()> {
    let group =
        |name: &str| json!([{ "apiGroup": "rbac.authorization.k8s.io", "kind": "Group", "name": name }]);
    let staff = "rbac.pluginUsers[0].apiGroup=rbac.authorization.k8s.io,rbac.pluginUsers[0].kind=Group,\
                 rbac.pluginUsers[0].name=staff";

    // An upgrade with --reuse-values can leave the value unset.
    for (setting, name) in [
        (staff, "staff"),
        ("rbac.pluginUsers=null", "system:authenticated"),
    ] {
        let objects = chart()?.render(&[setting])?;
        let bound: Vec<_> = objects
            .iter()
            .filter(|object| object["subjects"] == group(name))
            .map(|binding| &binding["roleRef"]["name"])
            .collect();
        assert_eq!(
            json!(bound),
            json!(["holdfast-snapshot-classes", "holdfast-liveness"])
        );
    }

    let mut helm = chart()?.helm("template", &[]);
    let text = crate::sh::run("render the chart", helm.arg("--set-json=rbac.pluginUsers=[]"))?;
    assert!(!text.contains("system:authenticated"));
    assert_eq!(
        text.matches("name: holdfast-liveness").count(),
        1,
        "only the Role is left"
    );
    assert_eq!(text.matches("name: holdfast-snapshot-classes").count(), 1);
    Ok(())
}

#[test]
#[ignore = "needs helm"]
fn service_monitor_has_a_token_that_only_reads_metrics() -> Result<()> {
    const MONITOR: &str = "monitoring.serviceMonitor.enabled=true";

    // An upgrade with --reuse-values leaves the value unset.
    let objects = chart()?.render(&[MONITOR, "monitoring.anonymousMetrics=null"])?;
    let endpoint = &of_kind(&objects, "ServiceMonitor")[0]["spec"]["endpoints"][0];
    let secret = of_kind(&objects, "Secret")[0];
    assert_eq!(
        endpoint["authorization"]["credentials"],
        json!({ "name": secret["metadata"]["name"], "key": "token" })
    );
    let account = &secret["metadata"]["annotations"]["kubernetes.io/service-account.name"];
    let rules: Vec<_> = objects
        .iter()
        .filter(|binding| binding["subjects"].to_string().contains(&account.to_string()))
        .flat_map(|binding| {
            let roles = of_kind(&objects, "ClusterRole").into_iter();
            roles.filter(|role| role["metadata"]["name"] == binding["roleRef"]["name"])
        })
        .map(|role| &role["rules"])
        .collect();
    assert_eq!(json!(rules), json!([[read_metrics()]]));

    for settings in [&[][..], &[MONITOR, "monitoring.anonymousMetrics=true"]] {
        let objects = chart()?.render(settings)?;
        assert!(of_kind(&objects, "Secret").is_empty());
        assert!(
            !json!(of_kind(&objects, "ServiceMonitor"))
                .to_string()
                .contains("credentials")
        );
    }

    let quota_only = json!(chart()?.render(&["backup.enabled=false"])?).to_string();
    assert!(quota_only.contains("tokenreviews") && quota_only.contains("subjectaccessreviews"));
    Ok(())
}

fn read_metrics() -> Value {
    json!({ "nonResourceURLs": ["/metrics"], "verbs": ["get"] })
}

/// No wildcards, no listing of Secrets and no privilege escalation.
fn least_privilege(objects: &[Value]) -> Result<()> {
    let mut rules = 0;
    for kind in ["ClusterRole", "Role"] {
        for role in of_kind(objects, kind) {
            let name = role["metadata"]["name"].as_str().unwrap_or_default();
            for rule in role["rules"].as_array().into_iter().flatten() {
                rules += 1;
                rule_is_narrow(kind, rule).with_context(|| format!("{kind} {name}"))?;
            }
        }
    }
    if rules == 0 {
        bail!("no rule at all");
    }
    Ok(())
}

fn rule_is_narrow(kind: &str, rule: &Value) -> Result<()> {
    if *rule == read_metrics() {
        return Ok(());
    }
    let strings = |key: &str| -> Vec<&str> {
        rule[key]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
            .collect()
    };
    let groups = strings("apiGroups");
    let resources = strings("resources");
    let verbs = strings("verbs");
    if [&groups, &resources, &verbs]
        .iter()
        .any(|list| list.is_empty() || list.contains(&"*"))
    {
        bail!("wildcard or empty list: {rule}");
    }
    if verbs
        .iter()
        .any(|verb| ["escalate", "bind", "impersonate"].contains(verb))
    {
        bail!("allows privilege escalation: {rule}");
    }
    if kind == "ClusterRole" && groups.contains(&"") && resources.contains(&"secrets") && verbs != ["get"] {
        bail!("Secrets of every namespace may only be read by name: {rule}");
    }
    if groups.contains(&"rbac.authorization.k8s.io") || resources.contains(&"pods/exec") {
        bail!("unnecessary permission: {rule}");
    }
    Ok(())
}

#[test]
fn overly_broad_rule_is_detected() {
    let rule = |groups: &[&str], resources: &[&str], verbs: &[&str]| json!({ "apiGroups": groups, "resources": resources, "verbs": verbs });
    rule_is_narrow("ClusterRole", &rule(&[""], &["secrets"], &["get"])).expect("narrow");
    rule_is_narrow("Role", &rule(&[""], &["secrets"], &["create"])).expect("narrow");
    for wide in [
        rule(&[""], &["secrets"], &["get", "list"]),
        rule(&["*"], &["snapshots"], &["get"]),
        rule(&["batch"], &["jobs"], &["*"]),
        rule(&["batch"], &[], &["get"]),
        rule(&["rbac.authorization.k8s.io"], &["roles"], &["get"]),
        rule(&[""], &["serviceaccounts"], &["impersonate"]),
    ] {
        rule_is_narrow("ClusterRole", &wide).expect_err(&wide.to_string());
    }
}

/// The operator may import snapshots and hand over volumes only with central movers, and only under their policies.
#[test]
#[ignore = "needs helm"]
fn central_movers_are_opt_in() -> Result<()> {
    let chart = &chart()?;
    for enabled in [false, true] {
        let objects = chart.render(&[&format!("features.centralMovers.enabled={enabled}")])?;
        let text = serde_json::to_string(&objects)?;
        let roles = of_kind(&objects, "ClusterRole");
        let mut rules = roles.iter().filter_map(|role| role["rules"].as_array()).flatten();
        let imports = rules.any(|rule| {
            rule["resources"][0] == "volumesnapshotcontents" && rule["verbs"].to_string().contains("create")
        });
        let found = [
            imports,
            text.contains("HOLDFAST_CENTRAL_MOVERS"),
            text.contains(r#""policyName":"holdfast-central-contents""#),
            text.contains(&format!("'{}'", holdfast_api::names::CENTRAL_STAGE_PREFIX)),
            text.contains("variables.handsOver"),
        ];
        if found != [enabled; 5] {
            bail!(
                "with enabled={enabled}, the RBAC rule, setting, binding, prefix and hand-over are {found:?}"
            );
        }
    }
    Ok(())
}

/// With `rbac.secrets`, the operator can read only the listed Secrets.
#[test]
#[ignore = "needs helm"]
fn only_listed_secrets_are_readable() -> Result<()> {
    let chart = &chart()?;
    let objects = chart.render(&["rbac.secrets[0].namespace=shop", "rbac.secrets[0].names={a,b}"])?;
    let reads = |kind: &str| -> Vec<Value> {
        let roles = of_kind(&objects, kind).into_iter();
        let rules = roles.flat_map(|role| {
            let namespace = role["metadata"]["namespace"].clone();
            let rules = role["rules"].as_array().cloned().unwrap_or_default();
            rules.into_iter().map(move |rule| (namespace.clone(), rule))
        });
        let of_secrets = rules.filter(|(_, rule)| {
            let has = |key: &str, word: &str| {
                rule[key]
                    .as_array()
                    .is_some_and(|list| list.iter().any(|w| w == word))
            };
            has("resources", "secrets") && has("verbs", "get")
        });
        of_secrets
            .map(|(namespace, rule)| json!([namespace, rule["resourceNames"]]))
            .collect()
    };
    let everywhere = reads("ClusterRole");
    if !everywhere.is_empty() {
        bail!("Secrets are read in every namespace: {everywhere:?}");
    }
    let found = reads("Role");
    let wanted = [
        json!(["holdfast-system", ["holdfast-tls"]]),
        json!(["shop", ["a", "b"]]),
    ];
    if found.len() != wanted.len() || wanted.iter().any(|rule| !found.contains(rule)) {
        bail!("the Secrets that are read are {found:?}");
    }
    Ok(())
}

#[test]
#[ignore = "needs helm"]
fn custom_verbs_are_granted_only_to_their_roles() -> Result<()> {
    let objects = &chart()?.render(&[])?;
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
        r#"holdfast-accountant: write-off ["artifacts"]"#,
        r#"holdfast-approver: acknowledge ["repositories","clusterrepositories"]"#,
        r#"holdfast-approver: acknowledge ["snapshots","deletedsnapshots"]"#,
        r#"holdfast-operator: prune ["snapshots"]"#,
    ];
    if found != wanted {
        bail!("the roles grant {found:?}, expected {wanted:?}");
    }
    Ok(())
}
