//! Checks that every spec field of the backup CRDs is either rejected as unsupported or mapped to an existing
//! test in `dev/fields.json`.
//!
//! Reviewers must confirm that the test fails if the field is ignored. An entry may list several tests, and a
//! section several kinds, separated by commas.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use holdfast_api::unsupported::{self, Unsupported};
use serde_json::Value;

/// Maps kinds and field paths to tests (`file::function`).
const LIST: &str = "dev/fields.json";
const CRDS: &str = "charts/holdfast/templates/crds";

/// Kind, plural and unsupported fields.
const KINDS: &[(&str, &str, &[&[Unsupported]])] = &[
    ("Repository", "repositories", &[unsupported::REPOSITORY]),
    (
        "ClusterRepository",
        "clusterrepositories",
        &[unsupported::REPOSITORY, unsupported::CLUSTER_REPOSITORY],
    ),
    ("SnapshotPolicy", "snapshotpolicies", &[unsupported::POLICY]),
    ("SnapshotSchedule", "snapshotschedules", &[unsupported::SCHEDULE]),
    ("Snapshot", "snapshots", &[unsupported::SNAPSHOT]),
    ("Restore", "restores", &[unsupported::RESTORE]),
    (
        "RepositoryReplication",
        "repositoryreplications",
        &[unsupported::REPLICATION],
    ),
    ("Maintenance", "maintenances", &[unsupported::MAINTENANCE]),
];

/// A kind and a field path.
type Field = (String, String);

/// Fails on a supported field without a test, a stale entry or a missing test.
pub fn every_field_has_a_test(workspace: &Path) -> Result<()> {
    let text = fs::read_to_string(workspace.join(LIST)).with_context(|| format!("{LIST} cannot be read"))?;
    let listed = entries(&text)?;
    let mut accepted = BTreeSet::new();
    for (kind, plural, rejected) in KINDS {
        let path = workspace.join(CRDS).join(format!("{plural}.yaml"));
        let text = fs::read_to_string(&path).with_context(|| format!("{} cannot be read", path.display()))?;
        // Drop the Helm directives.
        let lines: Vec<&str> = text.lines().filter(|line| !line.contains("{{")).collect();
        let crd: Value = serde_saphyr::from_str(&lines.join("\n"))
            .with_context(|| format!("{} is not YAML", path.display()))?;
        let rejected: BTreeSet<String> = rejected
            .iter()
            .copied()
            .flatten()
            .map(Unsupported::path)
            .collect();
        accepted.extend(leaves(&crd, &rejected).map(|path| ((*kind).to_owned(), path)));
    }
    compare(&accepted, &listed.keys().cloned().collect())?;
    for ((kind, path), tests) in &listed {
        for test in tests.split(", ") {
            exists(workspace, test).with_context(|| format!("{LIST}: {kind} {path}"))?;
        }
    }
    Ok(())
}

/// Parses the list into one entry per kind and field.
fn entries(text: &str) -> Result<BTreeMap<Field, String>> {
    let list: BTreeMap<String, BTreeMap<String, String>> =
        serde_json::from_str(text).with_context(|| format!("{LIST} is malformed"))?;
    let mut entries = BTreeMap::new();
    for (kinds, fields) in list {
        for kind in kinds.split(", ") {
            for (path, test) in &fields {
                let field = (kind.to_owned(), path.clone());
                if entries.insert(field, test.clone()).is_some() {
                    bail!("{LIST} has {path} of {kind} twice");
                }
            }
        }
    }
    Ok(entries)
}

/// The supported leaf paths below `spec`, across all versions.
fn leaves(crd: &Value, rejected: &BTreeSet<String>) -> impl Iterator<Item = String> {
    let mut found = BTreeSet::new();
    for version in crd["spec"]["versions"].as_array().into_iter().flatten() {
        let spec = &version["schema"]["openAPIV3Schema"]["properties"]["spec"];
        collect(spec, "spec", rejected, &mut found);
    }
    found.into_iter()
}

fn collect(schema: &Value, path: &str, rejected: &BTreeSet<String>, found: &mut BTreeSet<String>) {
    if rejected.contains(path) {
        return;
    }
    if path.ends_with(".securityContext") || path.ends_with(".podSecurityContext") {
        // Kubernetes types that are passed to the pod whole.
        found.insert(path.to_owned());
    } else if let Some(properties) = schema["properties"].as_object() {
        for (name, schema) in properties {
            collect(schema, &format!("{path}.{name}"), rejected, found);
        }
    } else if schema["items"].is_object() {
        collect(&schema["items"], &format!("{path}[]"), rejected, found);
    } else {
        found.insert(path.to_owned());
    }
}

fn compare(accepted: &BTreeSet<Field>, listed: &BTreeSet<Field>) -> Result<()> {
    let names = |fields: Vec<&Field>| {
        let names: Vec<String> = fields
            .iter()
            .map(|(kind, path)| format!("{kind} {path}"))
            .collect();
        names.join(", ")
    };
    let untested: Vec<&Field> = accepted.difference(listed).collect();
    if !untested.is_empty() {
        bail!(
            "fields without a test: {}. Mark them as unsupported, or add a test that fails when they \
             are ignored to {LIST}",
            names(untested)
        );
    }
    let stale: Vec<&Field> = listed.difference(accepted).collect();
    if !stale.is_empty() {
        bail!(
            "{LIST} lists {}, which no CRD accepts: remove these entries",
            names(stale)
        );
    }
    Ok(())
}

/// Fails unless the test `crates/…/file.rs::function` exists.
pub fn exists(workspace: &Path, test: &str) -> Result<()> {
    let (file, function) = test
        .split_once("::")
        .with_context(|| format!("{test} is not file::function"))?;
    let text = fs::read_to_string(workspace.join(file)).with_context(|| format!("{file} cannot be read"))?;
    if !is_test(&text, function) {
        bail!("{file} has no test {function}");
    }
    Ok(())
}

/// Whether `text` defines `function` with a test attribute.
fn is_test(text: &str, function: &str) -> bool {
    let lines: Vec<&str> = text.lines().map(str::trim_start).collect();
    lines.iter().enumerate().any(|(at, line)| {
        let line = line.strip_prefix("pub ").unwrap_or(line);
        let name = line.strip_prefix("async ").unwrap_or(line).strip_prefix("fn ");
        let matches = name
            .and_then(|name| name.strip_prefix(function))
            .is_some_and(|rest| rest.starts_with('('));
        let above = lines.iter().take(at).rev();
        matches
            && above
                .take_while(|line| line.starts_with("#[") || line.starts_with("//"))
                .any(|line| line.starts_with("#[test") || line.starts_with("#[tokio::test"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn field(path: &str) -> Field {
        ("Snapshot".to_owned(), path.to_owned())
    }

    #[test]
    fn leaves_exclude_unsupported_fields() {
        let crd = json!({ "spec": { "versions": [{ "schema": { "openAPIV3Schema": { "properties": {
            "status": { "properties": { "phase": { "type": "string" } } },
            "spec": { "properties": {
                "suspend": { "type": "boolean" },
                "labels": { "type": "object", "additionalProperties": { "type": "string" } },
                "groups": { "items": { "type": "integer" } },
                "sources": { "items": { "properties": { "pvc": { "type": "string" }, "nfs": {} } } },
                "server": { "properties": { "port": { "type": "integer" } } },
            } },
        } } } }] } });
        let rejected = ["spec.sources[].nfs", "spec.server"].map(str::to_owned).into();
        let found: Vec<String> = leaves(&crd, &rejected).collect();
        assert_eq!(
            found,
            [
                "spec.groups[]",
                "spec.labels",
                "spec.sources[].pvc",
                "spec.suspend"
            ]
        );
    }

    #[test]
    fn untested_fields_and_stale_entries_are_reported() {
        let both: BTreeSet<Field> = [field("spec.a"), field("spec.b")].into();
        let one: BTreeSet<Field> = [field("spec.a")].into();
        compare(&both, &both).expect("all are there");
        let error = compare(&both, &one).expect_err("b has no test").to_string();
        assert!(error.contains("Snapshot spec.b"), "{error}");
        let error = compare(&one, &both).expect_err("b is gone").to_string();
        assert!(error.contains("Snapshot spec.b"), "{error}");
    }

    #[test]
    fn entries_expand_per_kind_and_reject_duplicates() {
        let one = entries(r#"{ "A, B": { "spec.x": "f::t" } }"#).expect("a list");
        let kinds: Vec<&str> = one.keys().map(|(kind, _)| kind.as_str()).collect();
        assert_eq!(kinds, ["A", "B"]);
        assert!(entries(r#"{ "A, B": { "spec.x": "f::t" }, "B": { "spec.x": "f::u" } }"#).is_err());
    }

    #[test]
    fn only_test_functions_count() {
        let text = "#[test]\nfn one() {}\n#[tokio::test]\n/// Why.\nasync fn two() {}\nfn helper() {}\n// fn three()\n";
        assert!(is_test(text, "one") && is_test(text, "two"));
        for none in ["helper", "three", "on", "one_more"] {
            assert!(!is_test(text, none), "{none}");
        }
        let workspace = crate::paths::workspace().expect("a checkout");
        assert!(exists(&workspace, "crates/xtask/src/none.rs::one").is_err());
        assert!(exists(&workspace, "one").is_err());
    }
}
