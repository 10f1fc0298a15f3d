//! Generates the compatibility page, which reports whether Holdfast accepts each sample Kopiur manifest.
//!
//! Resources go through the validators, Helm values are compared with the chart's schema, and Prometheus
//! rules with Holdfast's metric names.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use holdfast_api::manifest;
use serde_json::Value;

use super::{Generated, MARKDOWN_HEAD, cell, monitoring};

/// Directory of the sample manifests.
const FIXTURES: &str = "crates/api/tests/fixtures/kopia";
const PAGE: &str = "docs/reference/manifests.md";
/// Prefix of the backup metrics.
const METRICS: &str = "kopiur_";

/// `docs/reference/manifests.md`.
pub fn page(workspace: &Path) -> Result<Generated> {
    let mut text = format!(
        "{MARKDOWN_HEAD}# Compatibility with Kopiur manifests

How this release handles the sample manifests in `{FIXTURES}`.

- *Accepted*: every field takes effect.
- *Rejected*: the API server returns the error shown and leaves any existing object unchanged.

| File | Object | Result |
|---|---|---|
"
    );
    for path in files(workspace)? {
        let name = path
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();
        let yaml = fs::read_to_string(&path).with_context(|| format!("{} cannot be read", path.display()))?;
        for document in yaml.split("\n---\n") {
            let object: Value =
                serde_saphyr::from_str(document).with_context(|| format!("{name} is not YAML"))?;
            let row = row(workspace, &object).with_context(|| name.clone())?;
            text.push_str(&format!("| `{name}` | {} | {} |\n", row.subject, row.verdict));
        }
    }
    Ok(Generated {
        path: PathBuf::from(PAGE),
        content: text,
    })
}

/// The sample manifests, sorted by name.
pub fn files(workspace: &Path) -> Result<Vec<PathBuf>> {
    let directory = workspace.join(FIXTURES);
    let mut files = Vec::new();
    for entry in
        fs::read_dir(&directory).with_context(|| format!("{} cannot be read", directory.display()))?
    {
        files.push(entry?.path());
    }
    files.sort();
    if files.is_empty() {
        bail!("{} is empty", directory.display());
    }
    Ok(files)
}

struct Row {
    subject: String,
    verdict: String,
}

fn row(workspace: &Path, object: &Value) -> Result<Row> {
    let kind = object["kind"].as_str();
    let Some(kind) = kind else {
        let unknown = unknown_values(workspace, object)?;
        return Ok(Row {
            subject: "Helm values".to_owned(),
            verdict: verdict("Accepted by the chart.", "Rejected by the chart", &unknown),
        });
    };
    let subject = format!(
        "{kind} `{}`",
        object["metadata"]["name"].as_str().unwrap_or_default()
    );
    if manifest::is_backup_resource(object) {
        let messages = match manifest::violations(object) {
            Ok(violations) => violations.iter().map(ToString::to_string).collect(),
            Err(unreadable) => vec![unreadable.to_string()],
        };
        return Ok(Row {
            subject,
            verdict: verdict("Accepted.", "Rejected", &messages),
        });
    }
    let foreign = unknown_metrics(workspace, object)?;
    let verdict = match (kind, foreign.is_empty()) {
        ("PrometheusRule", true) => "Each metric used is exported by Holdfast.".to_owned(),
        ("PrometheusRule", false) => format!(
            "Accepted by Prometheus, but Holdfast exports no metric {}.",
            foreign
                .iter()
                .map(|name| format!("`{}`", name.trim_start_matches(METRICS)))
                .collect::<Vec<_>>()
                .join(", ")
        ),
        (_, _) => "Not a Holdfast resource.".to_owned(),
    };
    Ok(Row { subject, verdict })
}

fn verdict(good: &str, bad: &str, messages: &[String]) -> String {
    if messages.is_empty() {
        return good.to_owned();
    }
    let messages: Vec<String> = messages.iter().map(|message| cell(message)).collect();
    format!("{bad}: {}", messages.join("<br>"))
}

/// One message for each value that is not in the chart's schema.
fn unknown_values(workspace: &Path, values: &Value) -> Result<Vec<String>> {
    let path = workspace.join("charts/holdfast/values.schema.json");
    let schema: Value = serde_json::from_str(&fs::read_to_string(path)?)?;
    let mut unknown = Vec::new();
    collect_unknown(&schema, values, "", &mut unknown);
    Ok(unknown
        .iter()
        .map(|path| format!("`{path}` is not a chart value: remove it"))
        .collect())
}

fn collect_unknown(schema: &Value, values: &Value, path: &str, unknown: &mut Vec<String>) {
    let (Some(properties), Some(values)) = (schema["properties"].as_object(), values.as_object()) else {
        return;
    };
    for (name, value) in values {
        let path = format!("{path}{name}");
        match properties.get(name) {
            Some(schema) => collect_unknown(schema, value, &format!("{path}."), unknown),
            None => unknown.push(path),
        }
    }
}

/// The `kopiur_` metrics in `object` that the chart's alerts and dashboards do not use. The operator's tests
/// check that those cover every exported metric.
fn unknown_metrics(workspace: &Path, object: &Value) -> Result<BTreeSet<String>> {
    let known: String = monitoring::sources(workspace)?
        .iter()
        .map(fs::read_to_string)
        .collect::<Result<_, _>>()?;
    let known: BTreeSet<&str> = metrics(&known).collect();
    let rule = serde_json::to_string(object)?;
    Ok(metrics(&rule)
        .filter(|name| !known.contains(name))
        .map(str::to_owned)
        .collect())
}

fn metrics(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !(c.is_ascii_alphanumeric() || c == '_'))
        .filter(|word| word.starts_with(METRICS))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paths;
    use serde_json::json;

    #[test]
    fn each_document_type_gets_a_verdict() {
        let workspace = paths::workspace().expect("a checkout");
        let verdict_for = |object: Value| row(&workspace, &object).expect("a verdict").verdict;
        assert_eq!(
            verdict_for(
                json!({ "replicaCount": 2, "monitoring": { "dashboards": { "enabled": true, "grafana": {} } } })
            ),
            "Rejected by the chart: `monitoring.dashboards.grafana` is not a chart value: remove it"
        );
        assert_eq!(
            verdict_for(json!({ "replicaCount": 2 })),
            "Accepted by the chart."
        );
        let rule = |expr: &str| {
            verdict_for(
                json!({ "apiVersion": "monitoring.coreos.com/v1", "kind": "PrometheusRule",
                "spec": { "groups": [{ "rules": [{ "expr": expr }] }] } }),
            )
        };
        assert!(rule("kopiur_snapshot_deletions_held > 0").starts_with("Each metric"));
        assert!(rule("kopiur_unheard_of > 0").contains("no metric `unheard_of`"));
        let schedule = |spec: Value| {
            verdict_for(
                json!({ "apiVersion": holdfast_api::names::API_VERSION, "kind": "SnapshotSchedule",
                "metadata": { "name": "s" }, "spec": spec }),
            )
        };
        let good = json!({ "policyRef": { "name": "p" }, "schedule": { "cron": "0 3 * * *" } });
        assert_eq!(schedule(good.clone()), "Accepted.");
        let jobs = verdict_for(json!({ "maxConcurrentJobs": 6 }));
        assert_eq!(jobs, "Accepted by the chart.");
        let mut bad = good;
        bad["paused"] = json!(true);
        assert_eq!(
            schedule(bad),
            "Rejected: spec.paused is not a field of SnapshotSchedule"
        );
    }
}
