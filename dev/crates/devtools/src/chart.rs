//! Checks the Helm chart without a cluster: it renders, rejects invalid values and grants minimal RBAC
//! permissions.

mod compatibility;
mod monitoring;
mod policies;
mod quota;

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};
use serde_json::Value;
use xtask::test::Outcome;

use crate::sh::{self, cmd};

/// The required values.
const IMAGES: [&str; 2] = [
    "image.operator=registry.example/holdfast-operator:1",
    "image.mover=registry.example/holdfast-mover:1",
];

/// Invalid values, each with text that the error must contain.
const INVALID: &[(&str, &str)] = &[
    ("image.operatr=x", "operatr"),
    ("replicaCont=3", "replicaCont"),
    ("replicaCount=0", "replicaCount"),
    ("image.pullPolicy=Sometimes", "pullPolicy"),
    ("maxConcurrentDeleteJobs=-1", "maxConcurrentDeleteJobs"),
    ("deletions.pause=true", "pause"),
    ("deletions.paused=maybe", "paused"),
    ("admissionPolicies.enable=true", "enable"),
    ("logging.format=xml", "format"),
    ("monitoring.dashboard.enabled=true", "dashboard"),
    ("monitoring.serviceMonitor.interval=often", "interval"),
    ("crds.kept=false", "kept"),
    ("leaderElection.renewDeadlineSeconds=15", "renewDeadlineSeconds"),
    ("leaderElection.retryPeriodSeconds=5", "retryPeriodSeconds"),
    ("backup.enabled=false,quota.enabled=false", "at least one"),
    (
        "quota.enabled=false,quota.enforcement=true",
        "requires quota.enabled",
    ),
    ("quota.enforced=true", "enforced"),
    ("quota.failurePolicy=Never", "failurePolicy"),
    ("quota.platformCRDs.installed=true", "installed"),
    ("image.mover=", "image.mover is required"),
    ("rbac.secret=x", "secret"),
    ("features.credentialProjection.enable=true", "enable"),
    (
        "features.hooks.enabled=true,admissionPolicies.enabled=false",
        "admissionPolicies.enabled",
    ),
    (
        "features.credentialProjection.enabled=true,admissionPolicies.enabled=false",
        "set admissionPolicies.enabled: true",
    ),
    (
        "features.centralMovers.enabled=true,admissionPolicies.enabled=false",
        "set admissionPolicies.enabled: true",
    ),
    (
        "features.centralMovers.maxJobsPerNamespace=0",
        "maxJobsPerNamespace",
    ),
    ("rbac.secrets[0].namespace=shop", "names"),
];

/// Helm and the chart.
struct Chart {
    helm: PathBuf,
    path: PathBuf,
}

impl Chart {
    fn helm(&self, verb: &str, settings: &[&str]) -> Command {
        let mut command = cmd(&self.helm, [verb]);
        if verb == "template" {
            command.arg("holdfast").args(["--namespace", "holdfast-system"]);
        }
        command.arg(&self.path).arg("--kube-version=1.37.0");
        for setting in IMAGES.iter().chain(settings) {
            command.arg(format!("--set={setting}"));
        }
        command
    }

    fn render(&self, settings: &[&str]) -> Result<Vec<Value>> {
        let text = sh::run("render the chart", &mut self.helm("template", settings))?;
        let documents: Vec<Value> = text
            .split("\n---")
            .map(|document| serde_saphyr::from_str::<Option<Value>>(document.trim_start_matches("---")))
            .collect::<std::result::Result<Vec<_>, _>>()
            .context("the chart does not render to YAML")?
            .into_iter()
            .flatten()
            .filter(Value::is_object)
            .collect();
        if documents.is_empty() {
            bail!("the chart renders to nothing");
        }
        Ok(documents)
    }
}

/// Runs all chart checks.
pub fn check(workspace: &Path, helm: PathBuf) -> Outcome {
    let chart = Chart {
        helm,
        path: workspace.join("charts/holdfast"),
    };
    let mut outcome = Outcome::default();
    outcome.check(
        "helm lint",
        sh::run("lint the chart", chart.helm("lint", &[]).arg("--strict")).map(drop),
    );
    for (setting, word) in INVALID {
        outcome.check(
            &format!("--set {setting} is rejected"),
            refused(&chart, setting, word),
        );
    }
    outcome.check("values reach the operator", values(&chart));
    match chart.render(&[]) {
        Ok(objects) => {
            outcome.check("CRDs match the source", crds(&objects));
            outcome.check("the operator's pod is restricted", restricted(&objects));
            outcome.check("RBAC permissions are minimal", least_privilege(&objects));
            outcome.check("admission policies", policies::check(&objects, false));
            outcome.check("the verbs prune and acknowledge", policies::verbs(&objects));
        }
        Err(error) => outcome.check("the chart renders", Err(error)),
    }
    outcome.check("rbac.secrets", named_secrets(&chart));
    outcome.check("features.credentialProjection.enabled", projection(&chart));
    outcome.check("features.centralMovers.enabled", central_movers(&chart));
    outcome.check("crds.enabled and crds.keep", crd_switches(&chart));
    outcome.check("backup.enabled and quota.enabled", quota::check_halves(&chart));
    outcome.check("quota.*", quota::check(&chart));
    outcome.check("Kopiur values", compatibility::check(&chart));
    outcome.check("monitoring", monitoring::check(workspace, &chart));
    outcome.check(
        "admissionPolicies.enabled",
        chart
            .render(&["admissionPolicies.enabled=false"])
            .and_then(|objects| policies::are_absent(&objects)),
    );
    outcome
}

fn refused(chart: &Chart, setting: &str, word: &str) -> Result<()> {
    let output = chart.helm("template", &[setting]).output()?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    if output.status.success() {
        bail!("helm accepted it");
    }
    if !stderr.contains(word) {
        bail!("the error does not mention {word}: {stderr}");
    }
    Ok(())
}

fn of_kind<'a>(objects: &'a [Value], kind: &str) -> Vec<&'a Value> {
    objects.iter().filter(|object| object["kind"] == kind).collect()
}

fn crds(objects: &[Value]) -> Result<()> {
    let rendered = of_kind(objects, "CustomResourceDefinition");
    let wanted = holdfast_api::crd::all();
    if rendered.len() != wanted.len() {
        bail!("{} CRDs instead of {}", rendered.len(), wanted.len());
    }
    for definition in wanted {
        let name = definition.metadata.name.clone().unwrap_or_default();
        let Some(found) = rendered
            .iter()
            .find(|crd| crd["metadata"]["name"] == name.as_str())
        else {
            bail!("{name} is missing");
        };
        if found["spec"] != serde_json::to_value(&definition.spec)? {
            bail!("the rendered CRD {name} differs from the source");
        }
        if found["metadata"]["annotations"]["helm.sh/resource-policy"] != "keep" {
            bail!("uninstalling the chart would delete the CRD {name} and its objects");
        }
    }
    Ok(())
}

fn crd_switches(chart: &Chart) -> Result<()> {
    let without = chart.render(&["crds.enabled=false"])?;
    if !of_kind(&without, "CustomResourceDefinition").is_empty() {
        bail!("crds.enabled=false still renders CRDs");
    }
    for definition in of_kind(&chart.render(&["crds.keep=false"])?, "CustomResourceDefinition") {
        if !definition["metadata"]["annotations"]["helm.sh/resource-policy"].is_null() {
            bail!("crds.keep=false still keeps CRDs");
        }
    }
    Ok(())
}

/// The pod meets the restricted Pod Security Standard and has the expected probes and environment.
fn restricted(objects: &[Value]) -> Result<()> {
    const ENVIRONMENT: [&str; 21] = [
        "POD_NAME",
        "POD_IP",
        "HOLDFAST_NAMESPACE",
        "HOLDFAST_TRUSTED_LEASE_NAMESPACES",
        "HOLDFAST_MOVER_IMAGE",
        "HOLDFAST_MOVER_PULL_POLICY",
        "HOLDFAST_DELETIONS_PAUSED",
        "HOLDFAST_RECOVERY_WINDOW",
        "HOLDFAST_KOPIA_UI",
        "HOLDFAST_CREDENTIAL_PROJECTION",
        "KOPIUR_MAX_CONCURRENT_DELETE_JOBS",
        "KOPIUR_LEASE_DURATION_SECONDS",
        "KOPIUR_RENEW_DEADLINE_SECONDS",
        "KOPIUR_RETRY_PERIOD_SECONDS",
        "HOLDFAST_QUOTA_ACCOUNTING",
        "HOLDFAST_QUOTA_ENFORCEMENT",
        "HOLDFAST_QUOTA_TOUCH_PLANS",
        "HOLDFAST_QUOTA_FLOOR_DAYS",
        "HOLDFAST_QUOTA_STRATEGY_GROUPS",
        "RUST_LOG",
        "KOPIUR_LOG_FORMAT",
    ];
    let deployments = of_kind(objects, "Deployment");
    let [deployment] = deployments.as_slice() else {
        bail!("{} Deployments instead of one", deployments.len());
    };
    let pod = &deployment["spec"]["template"]["spec"];
    let container = &pod["containers"][0];
    let wrong: Vec<&str> = [
        ("runAsNonRoot", pod["securityContext"]["runAsNonRoot"] == true),
        ("runAsUser 65532", pod["securityContext"]["runAsUser"] == 65532),
        (
            "seccompProfile RuntimeDefault",
            pod["securityContext"]["seccompProfile"]["type"] == "RuntimeDefault",
        ),
        (
            "allowPrivilegeEscalation false",
            container["securityContext"]["allowPrivilegeEscalation"] == false,
        ),
        (
            "readOnlyRootFilesystem",
            container["securityContext"]["readOnlyRootFilesystem"] == true,
        ),
        (
            "no capabilities",
            container["securityContext"]["capabilities"]["drop"][0] == "ALL",
        ),
        (
            "livenessProbe /healthz",
            container["livenessProbe"]["httpGet"]["path"] == "/healthz",
        ),
        (
            "readinessProbe /readyz",
            container["readinessProbe"]["httpGet"]["path"] == "/readyz",
        ),
    ]
    .into_iter()
    .filter(|(_, right)| !right)
    .map(|(what, _)| what)
    .collect();
    if !wrong.is_empty() {
        bail!("the pod lacks {}", wrong.join(", "));
    }
    let names: Vec<&str> = container["env"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|variable| variable["name"].as_str())
        .collect();
    if names.len() != ENVIRONMENT.len() || ENVIRONMENT.iter().any(|name| !names.contains(name)) {
        bail!("the environment is {names:?} instead of {ENVIRONMENT:?}");
    }
    Ok(())
}

/// The values that pause or limit deletions, and the pull Secrets, reach the operator's environment.
fn values(chart: &Chart) -> Result<()> {
    let changed = [
        "deletions.paused=true",
        "maxConcurrentDeleteJobs=3",
        "imagePullSecrets[0].name=a",
        "imagePullSecrets[1].name=b",
    ];
    for (settings, paused, cap, pull_secrets) in [
        (&[][..], "false", "0", None),
        (&changed[..], "true", "3", Some("a,b")),
    ] {
        let objects = chart.render(settings)?;
        let deployments = of_kind(&objects, "Deployment");
        let variables = deployments
            .iter()
            .filter_map(|d| d["spec"]["template"]["spec"]["containers"][0]["env"].as_array())
            .flatten();
        let given = |name: &str| {
            variables
                .clone()
                .find(|v| v["name"] == name)
                .map(|v| v["value"].clone())
        };
        for (name, wanted) in [
            ("HOLDFAST_DELETIONS_PAUSED", Some(paused)),
            ("KOPIUR_MAX_CONCURRENT_DELETE_JOBS", Some(cap)),
            ("HOLDFAST_MOVER_PULL_SECRETS", pull_secrets),
        ] {
            let given = given(name);
            if given.as_ref().and_then(Value::as_str) != wanted {
                bail!("with {settings:?} {name} is {given:?} instead of {wanted:?}");
            }
        }
    }
    Ok(())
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

/// Cluster-wide Secret writes are granted only with credential projection, together with the policy that
/// limits them.
fn projection(chart: &Chart) -> Result<()> {
    let switch = "features.credentialProjection.enabled=true";
    for (settings, wanted) in [
        (vec![], vec![]),
        (
            vec![switch],
            vec![serde_json::json!(["get", "create", "patch", "delete"])],
        ),
    ] {
        let objects = chart.render(&settings)?;
        let mut found = Vec::new();
        for role in of_kind(&objects, "ClusterRole") {
            let rules = role["rules"].as_array().into_iter().flatten();
            let of_secrets = rules.filter(|rule| rule["resources"] == serde_json::json!(["secrets"]));
            found.extend(of_secrets.map(|rule| rule["verbs"].clone()));
        }
        found.retain(|verbs| *verbs != serde_json::json!(["get"]));
        if found != wanted {
            bail!("with {settings:?} the verbs on Secrets are {found:?}");
        }
        policies::check(&objects, !settings.is_empty())?;
        let configured = serde_json::to_string(&objects)?.contains(&format!(
            r#""name":"HOLDFAST_CREDENTIAL_PROJECTION","value":"{}""#,
            !settings.is_empty()
        ));
        if !configured {
            bail!("with {settings:?} HOLDFAST_CREDENTIAL_PROJECTION is wrong");
        }
    }
    Ok(())
}

/// The operator may import snapshots and hand over volumes only with central movers, and only under their policies.
fn central_movers(chart: &Chart) -> Result<()> {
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
fn named_secrets(chart: &Chart) -> Result<()> {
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
            .map(|(namespace, rule)| serde_json::json!([namespace, rule["resourceNames"]]))
            .collect()
    };
    let everywhere = reads("ClusterRole");
    if !everywhere.is_empty() {
        bail!("Secrets are read in every namespace: {everywhere:?}");
    }
    let found = reads("Role");
    let wanted = [
        serde_json::json!(["holdfast-system", ["holdfast-tls"]]),
        serde_json::json!(["shop", ["a", "b"]]),
    ];
    if found.len() != wanted.len() || wanted.iter().any(|one| !found.contains(one)) {
        bail!("the Secrets that are read are {found:?}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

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

    #[test]
    fn unrestricted_pod_is_detected() {
        let error = restricted(&[json!({ "kind": "Deployment" })]).expect_err("nothing set");
        assert!(error.to_string().contains("runAsNonRoot"), "{error}");
    }
}
