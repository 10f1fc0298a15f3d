//! Checks the webhook, RBAC rules and CRDs that the chart renders for each `quota.*` value.

use anyhow::{Result, bail, ensure};
use serde_json::Value;

use super::{Chart, least_privilege, of_kind};

/// Cozystack's API groups, whose CRDs are installed only on request.
const COZYSTACK_GROUPS: [&str; 2] = [".backups.cozystack.io", ".strategy.backups.cozystack.io"];

pub fn check(chart: &Chart) -> Result<()> {
    let off = chart.render(&[])?;
    ensure!(webhooks(&off).is_empty(), "the webhook is enabled by default");
    ensure!(
        environment(&off, "HOLDFAST_QUOTA_ENFORCEMENT") == "false",
        "enforcement by default"
    );
    ensure!(
        environment(&off, "HOLDFAST_QUOTA_ACCOUNTING") == "true",
        "no accounting by default"
    );
    ensure!(
        platform(&off).is_empty(),
        "Cozystack CRDs are rendered by default: {:?}",
        platform(&off)
    );

    let on = chart.render(&["quota.enforcement=true"])?;
    least_privilege(&on)?;
    check_webhook(&on, "Fail")?;
    check_webhook(
        &chart.render(&["quota.enforcement=true", "quota.failurePolicy=Ignore"])?,
        "Ignore",
    )?;
    let only = chart.render(&["quota.enforcement=true", "quota.accounting=false"])?;
    ensure!(
        environment(&only, "HOLDFAST_QUOTA_ACCOUNTING") == "true",
        "enforcement must enable accounting"
    );

    let none = chart.render(&["quota.accounting=false"])?;
    least_privilege(&none)?;
    ensure!(
        !permissions(&none).contains("resourcequotas/status"),
        "ResourceQuota permissions are granted with quota disabled"
    );
    for (touch, rendered) in [("true", true), ("false", false)] {
        let setting = format!("quota.touchPlans={touch}");
        let objects = chart.render(&["quota.enforcement=true", &setting])?;
        ensure!(
            environment(&objects, "HOLDFAST_QUOTA_TOUCH_PLANS") == touch,
            "{setting} does not reach the operator"
        );
        ensure!(
            may_patch_plans(&objects) == rendered,
            "{setting}: patch on plans is {}",
            !rendered
        );
    }

    let asked = chart.render(&["quota.platformCRDs.install=true"])?;
    let wanted: Vec<String> = holdfast_api::crd::cozystack()
        .iter()
        .filter_map(|definition| definition.metadata.name.clone())
        .collect();
    let rendered_crds = platform(&asked);
    let missing: Vec<&String> = wanted
        .iter()
        .filter(|name| !rendered_crds.contains(&name.as_str()))
        .collect();
    ensure!(
        missing.is_empty(),
        "these CRDs were enabled but not rendered: {missing:?}"
    );
    Ok(())
}

/// Backup and quota can each be installed without the other's CRDs, permissions and policies.
pub fn check_halves(chart: &Chart) -> Result<()> {
    use holdfast_api::names::{GROUP, LEDGER_GROUP};
    for (settings, present, absent, variable) in [
        (
            "backup.enabled=false,image.mover=",
            LEDGER_GROUP,
            [GROUP, "holdfast-mover", "persistentvolumeclaims"],
            "HOLDFAST_BACKUP_ENABLED",
        ),
        (
            "quota.enabled=false",
            GROUP,
            [LEDGER_GROUP, "cozystack.io", "resourcequotas"],
            "HOLDFAST_QUOTA_ACCOUNTING",
        ),
    ] {
        let objects = chart.render(&[settings])?;
        let text = serde_json::to_string(&objects)?;
        ensure!(
            permissions(&objects).contains(present),
            "{settings}: no access to {present}"
        );
        ensure!(
            environment(&objects, variable) == "false",
            "{settings}: {variable} is not false"
        );
        for name in absent {
            ensure!(!text.contains(name), "{settings} still renders {name}");
        }
    }
    Ok(())
}

fn webhooks(objects: &[Value]) -> Vec<&Value> {
    of_kind(objects, "ValidatingWebhookConfiguration")
}

/// The webhook matches only CREATE and UPDATE of BackupJobs.
fn check_webhook(objects: &[Value], policy: &str) -> Result<()> {
    let [configuration] = webhooks(objects)[..] else {
        bail!(
            "{} webhook configurations instead of one",
            webhooks(objects).len()
        );
    };
    let hooks = configuration["webhooks"]
        .as_array()
        .map(Vec::as_slice)
        .unwrap_or_default();
    let [hook, unlimited] = hooks else {
        bail!("{} webhooks instead of two", hooks.len());
    };
    let mut expected = hook.clone();
    expected["name"] = "unlimited.quota.holdfast.backups.cozystack.io".into();
    expected["failurePolicy"] = "Ignore".into();
    ensure!(
        *unlimited == expected,
        "the webhook for namespaces without a limit differs: {unlimited}"
    );
    ensure!(
        hook["failurePolicy"] == policy,
        "failurePolicy is {}",
        hook["failurePolicy"]
    );
    ensure!(
        hook["sideEffects"] == "NoneOnDryRun",
        "sideEffects must be NoneOnDryRun: {hook}"
    );
    for rule in hook["rules"].as_array().into_iter().flatten() {
        ensure!(
            rule["resources"] == serde_json::json!(["backupjobs"])
                && rule["operations"] == serde_json::json!(["CREATE", "UPDATE"]),
            "the webhook matches too much: {rule}"
        );
    }
    Ok(())
}

/// The names of the rendered Cozystack CRDs.
fn platform(objects: &[Value]) -> Vec<&str> {
    let names = of_kind(objects, "CustomResourceDefinition")
        .into_iter()
        .filter_map(|definition| definition["metadata"]["name"].as_str());
    names
        .filter(|name| !name.ends_with(".ledger.backups.cozystack.io"))
        .filter(|name| COZYSTACK_GROUPS.iter().any(|group| name.ends_with(group)))
        .collect()
}

fn environment(objects: &[Value], name: &str) -> String {
    let variables = of_kind(objects, "Deployment")
        .into_iter()
        .filter_map(|one| one["spec"]["template"]["spec"]["containers"][0]["env"].as_array());
    let found = variables.flatten().find(|variable| variable["name"] == name);
    let value = found.and_then(|variable| variable["value"].as_str());
    value.unwrap_or_default().to_owned()
}

fn rules(objects: &[Value]) -> impl Iterator<Item = &Value> {
    let roles = of_kind(objects, "ClusterRole")
        .into_iter()
        .filter(|role| role["metadata"]["name"] == "holdfast-operator");
    roles.filter_map(|role| role["rules"].as_array()).flatten()
}

fn permissions(objects: &[Value]) -> String {
    rules(objects).map(Value::to_string).collect()
}

fn may_patch_plans(objects: &[Value]) -> bool {
    let has = |rule: &Value, key: &str, word: &str| {
        rule[key].as_array().is_some_and(|all| all.contains(&word.into()))
    };
    rules(objects).any(|rule| has(rule, "resources", "plans") && has(rule, "verbs", "patch"))
}
