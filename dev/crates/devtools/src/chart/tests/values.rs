//! Tests the values that the chart rejects, and those of Kopiur's chart that it accepts but ignores.

use std::fs;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{Chart, chart};
use crate::{paths, sh};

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
    (
        "proxy.httpsProxy=http://me:secret@proxy:3128",
        "proxy.httpsProxy contains credentials",
    ),
    ("proxy.httpProxy=socks5://proxy:1080", "proxy.httpProxy"),
    (
        "autoProtect.repository=shared",
        "autoProtect.namespaceSelector is required",
    ),
    ("autoProtect.namespaceSelector.team=a", "team"),
    ("autoProtect.gracePeriod=1d", "gracePeriod"),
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
    ("webhook.tls.mode=namespaced", "mode"),
    ("webhook.replicas=many", "replicas"),
    ("observability.otel=on", "otel"),
];

#[test]
#[ignore = "needs helm"]
fn invalid_values_are_rejected_by_name() -> Result<()> {
    let chart = chart()?;
    for (setting, expected) in INVALID {
        let output = chart.helm("template", &[setting]).output()?;
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(
            !output.status.success() && error.contains(expected),
            "{setting}: {error}"
        );
    }
    Ok(())
}

/// Ignored values change no object. In particular, `webhook.failurePolicy` must not reach the quota webhook.
#[test]
#[ignore = "needs helm"]
fn ignored_values_are_listed_in_the_notes() -> Result<()> {
    let chart = &chart()?;
    let schema = serde_json::from_slice(&fs::read(chart.path.join("values.schema.json"))?)?;
    let ignored = ignored_in(&schema, "");
    let base = ["quota.enforcement=true"];
    let mut settings = base.to_vec();
    settings.extend(ignored.iter().map(|(setting, _)| setting.as_str()));
    ensure!(settings.contains(&"webhook.failurePolicy=Ignore"));
    ensure!(
        chart.render(&settings)? == chart.render(&base)?,
        "an ignored value changes the rendered objects"
    );
    ensure!(!install_notes(chart, &base)?.contains("no effect"));
    let notes = install_notes(chart, &settings)?;
    for (_, note) in &ignored {
        ensure!(notes.contains(note), "the install notes lack {note:?}");
    }
    Ok(())
}

/// A `--set` argument and the expected install note for each value that the schema marks as having no effect.
fn ignored_in(schema: &Value, prefix: &str) -> Vec<(String, String)> {
    let mut ignored = Vec::new();
    for (name, field) in schema["properties"].as_object().into_iter().flatten() {
        let path = format!("{prefix}{name}");
        if let Some(reason) = field["description"]
            .as_str()
            .and_then(|text| text.strip_prefix("No effect: "))
        {
            let assignment = match field["type"].as_str() {
                Some("boolean") => "=false",
                Some("integer") => "=3",
                Some("object") => ".key=value",
                Some("array") => "[0].key=value",
                _ => "=Ignore",
            };
            ignored.push((format!("{path}{assignment}"), format!("- {path}: {reason}")));
        }
        ignored.extend(ignored_in(field, &format!("{path}.")));
    }
    ignored
}

/// `helm template` omits the notes, so this renders them through a temporary chart that embeds them in an object.
fn install_notes(chart: &Chart, settings: &[&str]) -> Result<String> {
    let directory = tempfile::tempdir()?;
    let path = directory.path().to_path_buf();
    fs::create_dir(path.join("templates"))?;
    for file in [
        "Chart.yaml",
        "values.yaml",
        "ignored-values.yaml",
        "templates/NOTES.txt",
    ] {
        fs::copy(chart.path.join(file), path.join(file))?;
    }
    let template = r#"notes: {{ include "holdfast/templates/NOTES.txt" . | toJson }}"#;
    fs::write(path.join("templates/notes.yaml"), template)?;
    let objects = Chart {
        helm: chart.helm.clone(),
        path,
    }
    .render(settings)?;
    Ok(objects[0]["notes"]
        .as_str()
        .context("no install notes")?
        .to_owned())
}

#[test]
#[ignore = "needs helm"]
fn values_of_a_kopiur_user_are_accepted() -> Result<()> {
    let values = paths::workspace()?.join("crates/api/tests/fixtures/kopia/17-helm-values.yaml");
    let mut render = chart()?.helm("template", &[]);
    sh::run("render the chart", render.arg("--values").arg(values)).map(drop)
}
