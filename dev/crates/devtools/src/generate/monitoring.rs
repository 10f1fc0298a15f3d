//! Generates the alerts reference page from the chart's Prometheus rule files, and tests the runbook links and
//! dashboard layouts. The operator's `monitoring` tests check the queries against the exported metrics.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde::Deserialize;

use super::{Generated, MARKDOWN_HEAD, cell};

/// Directory of the Prometheus rule files.
pub const ALERTS: &str = "charts/holdfast/alerts";

#[derive(Deserialize)]
struct Group {
    name: String,
    rules: Vec<serde_json::Value>,
}

fn files(directory: &Path) -> Result<Vec<PathBuf>> {
    let entries = fs::read_dir(directory).with_context(|| format!("cannot read {}", directory.display()))?;
    let mut paths = entries
        .map(|entry| Ok(entry?.path()))
        .collect::<Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}

fn groups(workspace: &Path) -> Result<Vec<Group>> {
    let mut groups = Vec::new();
    for path in files(&workspace.join(ALERTS))? {
        let parsed = serde_saphyr::from_str::<Vec<Group>>(&fs::read_to_string(&path)?);
        groups.extend(parsed.with_context(|| format!("cannot parse {}", path.display()))?);
    }
    Ok(groups)
}

pub fn alert_names(workspace: &Path) -> Result<Vec<String>> {
    let rules = groups(workspace)?.into_iter().flat_map(|group| group.rules);
    Ok(rules
        .filter_map(|rule| rule["alert"].as_str().map(str::to_owned))
        .collect())
}

/// `docs/reference/alerts.md`.
pub fn page(workspace: &Path) -> Result<Generated> {
    let mut content = format!(
        "{MARKDOWN_HEAD}# Alerts

The chart installs these alerts with `monitoring.prometheusRule.enabled`. Each links to its runbook. The quota alerts
require `quota.accounting`. Scrape every replica; only the leader reports values.
"
    );
    for Group { name, rules } in groups(workspace)? {
        content.push_str(&format!(
            "\n## {name}\n\n| Alert | Severity | For | Description |\n|---|---|---|---|\n"
        ));
        for rule in rules {
            let field = |pointer| {
                let value = rule.pointer(pointer).and_then(|value| value.as_str());
                value.with_context(|| format!("alert {} has no {pointer}", rule["alert"]))
            };
            content.push_str(&format!(
                "| [{}](../{}) | {} | {} | {} |\n",
                field("/alert")?,
                field("/annotations/runbook_url")?.trim_start_matches("docs/"),
                field("/labels/severity")?,
                field("/for")?,
                cell(field("/annotations/description")?),
            ));
        }
    }
    Ok(Generated {
        path: "docs/reference/alerts.md".into(),
        content,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::Value;
    use std::collections::BTreeSet;

    fn workspace() -> PathBuf {
        crate::paths::workspace().expect("a checkout")
    }

    fn alerts() -> impl Iterator<Item = Value> {
        groups(&workspace())
            .expect("rule files")
            .into_iter()
            .flat_map(|group| group.rules)
    }

    #[test]
    fn alerts_and_runbooks_refer_to_each_other() {
        let mut linked = BTreeSet::new();
        for alert in alerts() {
            let name = alert["alert"].as_str().expect("a name");
            let runbook = alert["annotations"]["runbook_url"].as_str().expect(name);
            let path = workspace().join(runbook);
            let text = fs::read_to_string(&path).expect(runbook);
            assert!(
                text.contains(&format!("`{name}`")),
                "{runbook} does not mention {name}"
            );
            linked.insert(path);
        }
        for path in files(&workspace().join("docs/runbooks")).expect("runbooks") {
            assert!(linked.contains(&path), "no alert links to {}", path.display());
        }
    }

    #[test]
    fn alerts_are_unique_and_have_known_severities() {
        let mut expressions = BTreeSet::new();
        for alert in alerts() {
            assert!(
                expressions.insert(alert["expr"].to_string()),
                "duplicate: {alert}"
            );
            assert!(
                matches!(
                    alert["labels"]["severity"].as_str(),
                    Some("info" | "warning" | "critical")
                ),
                "{alert}"
            );
        }
    }

    #[test]
    fn dashboard_panels_fit_the_grid_without_overlap() {
        for path in files(&workspace().join("charts/holdfast/dashboards")).expect("dashboards") {
            let dashboard: Value = serde_json::from_slice(&fs::read(path).expect("readable")).expect("JSON");
            let mut occupied = BTreeSet::new();
            for panel in dashboard["panels"].as_array().expect("panels") {
                let [x, y, w, h] = ["x", "y", "w", "h"].map(|key| panel["gridPos"][key].as_u64().expect(key));
                assert!(x + w <= 24, "{} is too wide", panel["title"]);
                for column in x..x + w {
                    for row in y..y + h {
                        assert!(occupied.insert((column, row)), "{} overlaps", panel["title"]);
                    }
                }
            }
        }
    }
}
