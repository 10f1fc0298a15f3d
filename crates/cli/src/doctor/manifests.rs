//! `kubectl holdfast doctor -f`: validates manifest files against the CRDs' rules, without a cluster.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use holdfast_api::{manifest, names};
use serde_json::Value;

use super::{Finding, Severity};

#[derive(Default)]
struct Checker {
    findings: Vec<Finding>,
    objects: usize,
}

/// Returns the findings and a note. Objects of other API groups are ignored.
///
/// # Errors
/// If a path is unreadable, or there is no backup object, which usually means that the path is wrong.
pub fn check(paths: &[PathBuf]) -> Result<(Vec<Finding>, Vec<String>)> {
    let mut checker = Checker::default();
    for path in paths {
        checker.path(path)?;
    }
    ensure!(
        checker.objects > 0 || !checker.findings.is_empty(),
        "the input has no {} objects: check the path",
        names::GROUP
    );
    let note = format!(
        "Checked {} objects. References to Secrets, PVCs and other objects were not checked.",
        checker.objects
    );
    Ok((checker.findings, vec![note]))
}

impl Checker {
    fn path(&mut self, path: &Path) -> Result<()> {
        let unreadable = || format!("cannot read {}", path.display());
        if path == Path::new("-") {
            self.text("stdin", &std::io::read_to_string(std::io::stdin())?);
        } else if path.is_dir() {
            let mut entries = fs::read_dir(path)
                .with_context(unreadable)?
                .collect::<Result<Vec<_>, _>>()?;
            entries.sort_by_key(fs::DirEntry::path);
            for entry in entries {
                let path = entry.path();
                if entry.file_type()?.is_dir()
                    || path
                        .extension()
                        .is_some_and(|e| e == "yaml" || e == "yml" || e == "json")
                {
                    self.path(&path)?;
                }
            }
        } else {
            let bytes = fs::read(path).with_context(unreadable)?;
            self.text(&path.display().to_string(), &String::from_utf8_lossy(&bytes));
        }
        Ok(())
    }

    fn text(&mut self, file: &str, text: &str) {
        // A GitOps repository also has templates that are not valid YAML.
        if !text.contains(names::GROUP) {
            return;
        }
        match serde_saphyr::from_str_multiple::<Value, Vec<Value>>(text) {
            Ok(documents) => documents.iter().for_each(|document| self.object(file, document)),
            Err(error) => {
                // Later lines quote the file, which may contain Secrets.
                let error = error.to_string();
                let message = format!(
                    "{}. Render templates first.",
                    error.lines().next().unwrap_or_default()
                );
                self.findings
                    .push(Finding::new(Severity::Error, file, "InvalidYaml", &message));
            }
        }
    }

    fn object(&mut self, file: &str, object: &Value) {
        if let Some(items) = object["items"].as_array() {
            return items.iter().for_each(|item| self.object(file, item));
        }
        if !object["apiVersion"]
            .as_str()
            .is_some_and(|version| version.starts_with(names::GROUP))
        {
            return;
        }
        self.objects += 1;
        let messages: Vec<String> = match manifest::violations(object) {
            Ok(violations) => violations.into_iter().map(|violation| violation.0).collect(),
            Err(error) => vec![error.to_string()],
        };
        let [kind, name] =
            [&object["kind"], &object["metadata"]["name"]].map(|field| field.as_str().unwrap_or("?"));
        let title = format!("{file}: {kind} {name}");
        self.findings.extend(
            messages
                .iter()
                .map(|message| Finding::new(Severity::Error, &title, "InvalidSpec", message)),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documents_and_lists_are_checked() {
        let object = |kind: &str, spec: &str| {
            format!(
                "{{ apiVersion: {}, kind: {kind}, metadata: {{ name: x }}, spec: {spec} }}",
                names::API_VERSION
            )
        };
        let text = format!(
            "---\nkind: Secret\n---\n{}\n---\nitems: [{}, {}]\n",
            object("Snapshot", "{ policyRef: { name: p }, pin: false, tags: {} }"),
            object("Snapshot", "{ policyRef: { name: p }, pinn: true }"),
            object("SnapshotReplication", "{}"),
        );
        let mut checker = Checker::default();
        checker.text("a.yaml", &text);
        checker.text("template.yaml", "{{ unrelated");
        let messages = Vec::from_iter(checker.findings.iter().map(|finding| finding.message.as_str()));
        assert_eq!(
            messages,
            [
                "spec.pinn is not a field of Snapshot",
                "this release has no kind SnapshotReplication"
            ]
        );
        assert_eq!(checker.objects, 3);
    }
}
