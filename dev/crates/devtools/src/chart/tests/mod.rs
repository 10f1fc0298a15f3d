//! Tests that the chart is valid, also when it is packaged, and that it passes on its source files unchanged.

mod policies;
mod rbac;
mod values;

use std::fs;

use anyhow::{Context as _, Result, bail};
use serde_json::Value;

use super::Chart;
use crate::{cluster, paths, sh};

/// The values that add permissions or policies.
const ALL_FEATURES: [&str; 5] = [
    "quota.enforcement=true",
    "features.centralMovers.enabled=true",
    "features.credentialProjection.enabled=true",
    "features.hooks.enabled=true",
    "features.kopiaUi.enabled=true",
];

fn chart() -> Result<Chart> {
    Chart::open(&paths::workspace()?)
}

fn of_kind<'a>(objects: &'a [Value], kind: &str) -> Vec<&'a Value> {
    objects.iter().filter(|object| object["kind"] == kind).collect()
}

#[test]
#[ignore = "needs helm"]
fn helm_lint_passes() -> Result<()> {
    sh::run("lint the chart", chart()?.helm("lint", &[]).arg("--strict")).map(drop)
}

#[test]
#[ignore = "needs helm"]
fn crds_match_the_source_and_survive_an_uninstall() -> Result<()> {
    let objects = &chart()?.render(&[])?;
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

/// Flux appends `+DIGEST` to the version of a chart from an OCI registry.
#[test]
#[ignore = "needs helm"]
fn version_with_build_metadata_gives_valid_labels() -> Result<()> {
    const VERSION: &str = "0.1.0+0123456789ab";
    let mut chart = chart()?;
    let directory = tempfile::tempdir()?;
    let mut package = sh::cmd(
        &chart.helm,
        ["package", "--version", VERSION, "--app-version", VERSION],
    );
    sh::run(
        "package the chart",
        package.arg(&chart.path).current_dir(&directory),
    )?;
    chart.path = directory.path().join(format!("holdfast-{VERSION}.tgz"));
    let objects = chart.render(&ALL_FEATURES)?;
    let labels = objects
        .iter()
        .flat_map(|object| [object, &object["spec"]["template"]])
        .filter_map(|object| object["metadata"]["labels"].as_object())
        .flatten();
    assert!(labels.clone().any(|(key, _)| key == "helm.sh/chart"));
    for (key, value) in labels {
        let value = value.as_str().context("a label is not a string")?;
        let punctuation = ['-', '_', '.'];
        let is_valid = value.len() <= 63
            && value.trim_matches(punctuation) == value
            && value
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || punctuation.contains(&c));
        assert!(is_valid, "{key}: {value}");
    }
    Ok(())
}

#[test]
#[ignore = "needs helm"]
fn dashboards_and_alerts_match_their_files() -> Result<()> {
    let chart = chart()?;
    let objects = chart.render(&[
        "monitoring.dashboards.enabled=true",
        "monitoring.prometheusRule.enabled=true",
    ])?;
    for entry in fs::read_dir(chart.path.join("dashboards"))? {
        let entry = entry?;
        let key = format!("holdfast-{}", entry.file_name().display());
        let rendered = objects
            .iter()
            .find_map(|object| object["data"][&key].as_str())
            .context(key)?;
        assert_eq!(
            rendered.parse::<Value>()?,
            fs::read_to_string(entry.path())?.parse::<Value>()?
        );
    }
    let mut groups = Vec::new();
    for name in ["operator", "backup", "quota"] {
        groups.extend(serde_saphyr::from_str::<Vec<Value>>(&alerts(name)?)?);
    }
    assert_eq!(
        of_kind(&objects, "PrometheusRule")[0]["spec"]["groups"],
        Value::from(groups)
    );
    Ok(())
}

#[test]
#[ignore = "needs helm"]
fn values_reach_the_alerts() -> Result<()> {
    let objects = chart()?.render(&[
        "monitoring.prometheusRule.enabled=true",
        "monitoring.prometheusRule.backupStaleAfterSeconds=1209600",
        "monitoring.prometheusRule.runbooks=https://example.org/r/",
    ])?;
    let rules = of_kind(&objects, "PrometheusRule")[0].to_string();
    assert!(rules.contains("> 1209600") && !rules.contains("/r//"));
    assert_eq!(
        rules.matches(r#""runbook_url":"https://example.org/r/"#).count(),
        rules.matches(r#""alert":"#).count()
    );
    Ok(())
}

#[test]
#[ignore = "slow, needs root"]
fn alerts_fire_in_promtool() -> Result<()> {
    // The chart stores bare lists of groups, and promtool looks for rules next to the test file.
    let directory = tempfile::tempdir()?;
    fs::write(
        directory.path().join("rules.yaml"),
        format!("groups:\n{}{}", alerts("backup")?, alerts("quota")?),
    )?;
    let tests = directory.path().join("tests.yaml");
    fs::copy(paths::workspace()?.join("dev/alert-tests.yaml"), &tests)?;
    let mut promtool = sh::cmd(cluster::promtool()?, ["test", "rules"]);
    sh::run("test the alert rules", promtool.arg(tests)).map(drop)
}

fn alerts(name: &str) -> Result<String> {
    let directory = paths::workspace()?.join(crate::generate::monitoring::ALERTS);
    Ok(fs::read_to_string(directory.join(format!("{name}.yaml")))?)
}
