//! `kubectl holdfast doctor -f`: validates manifest files against the CRDs' rules, without a cluster.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use holdfast_api::{manifest, names};
use holdfast_core::command::Command;
use holdfast_core::reasons::Reason;
use serde_json::Value;

use super::{Finding, Severity, Step};
use crate::client::kinds::Kind;
use crate::client::object_name::ObjectName;

/// The file name of standard input in findings.
const STDIN: &str = "stdin";

const RENDER_FLUX: &str = "kubectl kustomize DIRECTORY | flux envsubst";

#[derive(Default)]
struct Checker {
    findings: Vec<Finding>,
    objects: usize,
}

/// The result of [`check`].
#[derive(Debug)]
pub struct Checked {
    pub findings: Vec<Finding>,
    /// Says what was checked.
    pub notes: Vec<String>,
}

/// Checks the files and directories, or standard input for `-`. Objects of other API groups are ignored.
///
/// # Errors
/// If a path is unreadable, or there is no backup object, which usually means that the path is wrong.
pub fn check(paths: &[PathBuf]) -> Result<Checked> {
    let mut checker = Checker::default();
    for path in paths {
        checker.check_path(path)?;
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
    Ok(Checked {
        findings: checker.findings,
        notes: vec![note],
    })
}

impl Checker {
    fn check_path(&mut self, path: &Path) -> Result<()> {
        let unreadable = || format!("cannot read {}", path.display());

        if path == Path::new("-") {
            self.check_text(STDIN, &std::io::read_to_string(std::io::stdin())?);
        } else if path.is_dir() {
            let mut entries = fs::read_dir(path)
                .with_context(unreadable)?
                .collect::<Result<Vec<_>, _>>()?;
            entries.sort_by_key(fs::DirEntry::path);

            for entry in entries {
                let path = entry.path();
                if entry.file_type()?.is_dir() || is_manifest(&path) {
                    self.check_path(&path)?;
                }
            }
        } else {
            let bytes = fs::read(path).with_context(unreadable)?;
            self.check_text(&path.display().to_string(), &String::from_utf8_lossy(&bytes));
        }

        Ok(())
    }

    fn check_text(&mut self, file: &str, text: &str) {
        // A GitOps repository also has templates that are not valid YAML.
        if !text.contains(names::GROUP) {
            return;
        }

        match serde_saphyr::from_str_multiple::<Value, Vec<Value>>(text) {
            Ok(documents) => {
                for document in &documents {
                    self.check_object(file, document);
                }
            }
            Err(error) => {
                // Later lines quote the file, which may contain Secrets.
                let error = error.to_string();
                let message = format!(
                    "{}. Render templates first.",
                    error.lines().next().unwrap_or_default()
                );
                let finding = Finding::new(
                    Severity::Error,
                    &ObjectName::file(file),
                    Reason::InvalidSpec,
                    &message,
                );
                let render = check_output("helm template CHART", "if the input is a template");
                self.findings.push(finding.with(edit(file)).with([render]));
            }
        }
    }

    fn check_object(&mut self, file: &str, object: &Value) {
        if let Some(items) = object["items"].as_array() {
            for item in items {
                self.check_object(file, item);
            }
            return;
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

        let kind = object["kind"].as_str().unwrap_or("?");
        let name = object["metadata"]["name"].as_str().unwrap_or("?");
        let location = ObjectName::file(file);
        let steps: Vec<_> = edit(file).into_iter().chain([explain(kind)]).collect();

        let has_variables = object["spec"].to_string().contains("${");
        for message in &messages {
            let render = has_variables
                .then(|| check_output(RENDER_FLUX, "substitutes the ${...} variables of the spec first"));
            let message = format!("{kind} {name}: {message}");
            let finding = Finding::new(Severity::Error, &location, Reason::InvalidSpec, &message);
            self.findings.push(finding.with(render).with(steps.clone()));
        }

        for message in kopiur_differences(kind, &object["spec"]) {
            let message = format!("{kind} {name}: {message}");
            let finding = Finding::new(Severity::Warning, &location, Reason::DiffersFromKopiur, &message);
            self.findings.push(finding.with(steps.clone()));
        }
    }
}

fn is_manifest(path: &Path) -> bool {
    path.extension()
        .is_some_and(|extension| extension == "yaml" || extension == "yml" || extension == "json")
}

/// The command that checks the manifests which the command `render` prints.
fn check_output(render: &str, note: &str) -> Step {
    Step::new(format!("{render} | {}", Command::new("doctor -f -")), note)
}

/// Explains each part of a spec that is accepted, but means something else in Kopiur (`docs/reference/kopiur-differences.md`).
fn kopiur_differences(kind: &str, spec: &Value) -> Vec<&'static str> {
    let mut messages = Vec::new();

    if kind.ends_with("Repository") && spec["create"]["enabled"].is_null() && spec["mode"] != "ReadOnly" {
        messages.push(
            "spec.create.enabled is not set. Unlike Kopiur, Holdfast then only connects to an existing repository. \
             Set it to true for a new repository, or else to false.",
        );
    }

    let options = &spec["options"];
    if spec["target"]["pvcRef"].is_object()
        && spec["selection"].is_null()
        && options["overwriteFiles"].is_null()
        && options["skipExisting"] != true
        && options["enableFileDeletion"] != true
    {
        messages.push(
            "spec.options.overwriteFiles is not set. Unlike Kopiur, Holdfast then fails the Restore if the PVC has \
             data. Set it to true to restore over the files, or else to false.",
        );
    }

    let sources = spec["sources"].as_array().map_or(&[][..], Vec::as_slice);
    let has_several = sources.len() > 1 || sources.iter().any(|source| source["pvcSelector"].is_object());
    if has_several && spec["groupBy"].is_null() {
        messages.push(
            "spec.groupBy is not set. Unlike Kopiur, Holdfast does not copy the PVCs at the same instant. Set it to \
             None if the application tolerates that.",
        );
    }

    if spec["files"]["ignoreIdenticalSnapshots"] == true {
        messages.push(
            "spec.files.ignoreIdenticalSnapshots has no effect. An unchanged backup is still saved, and takes no \
             extra space but counts toward keepLatest. Remove the field.",
        );
    }

    messages
}

/// The command that opens the file. File names in a shared Git repository are untrusted.
fn edit(file: &str) -> Option<Step> {
    let is_plain = file
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c));
    let path = if is_plain && !file.starts_with('-') {
        file
    } else {
        "FILE"
    };
    (file != STDIN).then(|| Step::new(format!("${{EDITOR:-vi}} {path}"), ""))
}

/// The command that lists the fields of a kind's spec.
fn explain(kind: &str) -> Step {
    let Ok(Kind { resource, .. }) = Kind::named(kind) else {
        return Step::new(
            format!("kubectl api-resources --api-group={}", names::GROUP),
            "lists the supported kinds",
        );
    };

    let line = format!(
        "kubectl explain {}.spec --api-version={} --recursive",
        resource.plural, resource.api_version
    );
    Step::new(line, "lists the fields, once Holdfast is installed")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schedules_are_parsed() {
        for (cron, timezone, expected) in [
            ("0 0/2 * * *", "UTC", None),
            ("5/15 H ? * MON-FRI", "Europe/Oslo", None),
            ("0 25 * * *", "UTC", Some("spec.schedule.cron")),
            ("0 0 30 2 *", "UTC", Some("spec.schedule.cron")),
            ("@daily", "Oslo", Some("spec.schedule.timezone")),
        ] {
            let spec = serde_json::json!({ "policyRef": { "name": "p" }, "schedule": { "cron": cron, "timezone": timezone } });
            let object = serde_json::json!({ "apiVersion": names::API_VERSION, "kind": "SnapshotSchedule", "metadata": {}, "spec": spec });
            let mut checker = Checker::default();
            checker.check_object("a.yaml", &object);
            let field = checker
                .findings
                .first()
                .and_then(|finding| finding.message.split(' ').nth(2));
            assert_eq!(field, expected, "{cron}");
        }
    }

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
        checker.check_text("a.yaml", &text);
        checker.check_text("template.yaml", "{{ unrelated");
        let messages: Vec<_> = checker
            .findings
            .iter()
            .map(|finding| finding.message.as_str())
            .collect();
        assert_eq!(
            messages,
            [
                "Snapshot x: spec.pinn is not a field of Snapshot",
                "SnapshotReplication x: this release has no kind SnapshotReplication: use a RepositoryReplication, or a policy's spec.repositories"
            ]
        );
        assert_eq!(checker.objects, 3);
        let unknown_field = &checker.findings[0].commands;
        let unknown_kind = &checker.findings[1].commands;
        assert_eq!(unknown_field[0].line, "${EDITOR:-vi} a.yaml");
        assert!(
            unknown_field[1]
                .line
                .starts_with("kubectl explain snapshots.spec --api-version=")
        );
        assert!(unknown_kind[1].line.starts_with("kubectl api-resources "));
    }

    fn findings(kind: &str, spec: &Value) -> Vec<Finding> {
        let object = serde_json::json!({
            "apiVersion": names::API_VERSION, "kind": kind, "metadata": { "name": "x" }, "spec": spec,
        });
        let mut checker = Checker::default();
        checker.check_object("a.yaml", &object);
        checker.findings
    }

    #[test]
    fn defaults_that_differ_from_kopiur_are_warnings_until_set() {
        use serde_json::json;
        let repository = json!({
            "backend": { "filesystem": { "volume": { "pvc": { "name": "r" } } } },
            "encryption": { "passwordSecretRef": { "name": "s" } },
        });
        let restore =
            json!({ "source": { "fromPolicy": { "name": "p" } }, "target": { "pvcRef": { "name": "c" } } });
        let policy = json!({ "repository": { "name": "r" }, "sources": [{ "pvcSelector": {} }] });
        for (kind, mut spec, field, value) in [
            ("Repository", repository, "create", json!({ "enabled": false })),
            ("Restore", restore, "options", json!({ "overwriteFiles": true })),
            ("SnapshotPolicy", policy, "groupBy", json!("None")),
        ] {
            let found = findings(kind, &spec);
            assert!(
                found.len() == 1
                    && found[0].severity == Severity::Warning
                    && found[0].message.contains(field),
                "{found:?}"
            );
            spec[field] = value;
            let found = findings(kind, &spec);
            assert!(found.is_empty(), "{found:?}");
        }
    }

    #[test]
    fn unsubstituted_variable_gets_a_hint_to_render() {
        let spec = serde_json::json!({
            "repository": { "name": "r" }, "sources": [{ "pvc": { "name": "c" } }],
            "mover": { "securityContext": { "runAsUser": "${PUID:=1000}" } },
        });
        let found = findings("SnapshotPolicy", &spec);
        assert!(found[0].commands[0].line.starts_with(RENDER_FLUX), "{found:?}");
    }

    #[test]
    fn commands_contain_no_untrusted_text() {
        assert_eq!(edit(STDIN), None);
        for file in ["a;evil.yaml", "$(evil).yaml", "+!evil.yaml", "-evil.yaml"] {
            assert_eq!(edit(file).unwrap().line, "${EDITOR:-vi} FILE");
        }
        assert!(!explain("SnapshotPolicy.$(evil)").line.contains("evil"));
    }
}
