//! `kubectl holdfast doctor -f`: validates manifest files against the CRDs' rules, without a cluster.

use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use holdfast_api::{manifest, names};
use holdfast_core::command::Command;
use holdfast_core::reasons::Reason;
use serde_json::Value;

use super::checks::ignore_rules;
use super::{Finding, Severity, Step};
use crate::client::kinds::Kind;
use crate::client::object_name::ObjectName;

/// The file name of standard input in findings.
const STDIN: &str = "stdin";

/// The largest file or stream.
const MAX_MIB: u64 = 64;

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
            self.check_file(STDIN, std::io::stdin())
                .with_context(unreadable)?;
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
            let file = fs::File::open(path).with_context(unreadable)?;
            self.check_file(&path.display().to_string(), file)
                .with_context(unreadable)?;
        }

        Ok(())
    }

    fn check_file(&mut self, file: &str, input: impl Read) -> Result<()> {
        let mut bytes = Vec::new();
        let size = input.take((MAX_MIB << 20) + 1).read_to_end(&mut bytes)? as u64;
        ensure!(
            size <= MAX_MIB << 20,
            "it is larger than {MAX_MIB} MiB: check it in parts"
        );

        match holdfast_protocol::text::decode(&bytes) {
            // UTF-16 without a byte-order mark is valid UTF-8.
            Ok(text) if !text.contains('\0') => self.check_text(file, &text),
            _ if mentions(&String::from_utf8_lossy(&bytes).replace('\0', ""), "") => {
                self.unreadable(file, "The file is not UTF-8. Save it as UTF-8.");
            }
            _ => {}
        }
        Ok(())
    }

    /// Parses each document on its own, as kubectl does. A GitOps repository also has templates that are not valid YAML.
    fn check_text(&mut self, file: &str, text: &str) {
        let mut next_line = 1;
        for document in text.split("\n---") {
            let line = next_line;
            next_line += document.split('\n').count();
            if !mentions(document, "") {
                continue;
            }
            // kubectl reads YAML 1.1, and a List can be as large as a stream.
            let options = serde_saphyr::options! {
                legacy_octal_numbers: true,
                non_finite_float_policy: serde_saphyr::NonFiniteFloatPolicy::AsString,
                budget: serde_saphyr::budget! { max_nodes: 5_000_000, max_events: 10_000_000 },
            };
            match serde_saphyr::from_str_multiple_with_options::<Value, Vec<Value>>(document, options) {
                Ok(objects) => objects.iter().for_each(|object| self.check_object(file, object)),
                Err(error) if mentions(document, "/v1") => {
                    // Later lines quote the file, which may contain Secrets.
                    let error = error.to_string();
                    let error = error.lines().next().unwrap_or_default();
                    self.unreadable(
                        file,
                        &format!("In the document at line {line}: {error}. Render templates first."),
                    );
                }
                Err(_) => {}
            }
        }
    }

    fn unreadable(&mut self, file: &str, message: &str) {
        let finding = Finding::new(
            Severity::Error,
            &ObjectName::file(file),
            Reason::InvalidSpec,
            message,
        );
        let render = check_output("helm template CHART", "if the input is a template");
        self.findings.push(finding.with(edit(file)).with([render]));
    }

    fn check_object(&mut self, file: &str, object: &Value) {
        if let Some(items) = object["items"].as_array() {
            for item in items {
                self.check_object(file, item);
            }
            return;
        }
        // An object without an `apiVersion` probably has a misspelt one.
        let kind = object["kind"].as_str().unwrap_or("?");
        let is_ours = |version: &str| mentions(version, "");
        if !object["apiVersion"]
            .as_str()
            .map_or_else(|| Kind::named(kind).is_ok(), is_ours)
        {
            return;
        }

        self.objects += 1;
        let messages: Vec<String> = match manifest::violations(object) {
            Ok(violations) => violations.into_iter().map(|violation| violation.0).collect(),
            Err(error) => vec![error.to_string()],
        };

        let name = object["metadata"]["name"].as_str().unwrap_or("?");
        let location = ObjectName::file(file);
        let steps: Vec<_> = edit(file).into_iter().chain([explain(kind)]).collect();

        let has_variables = object.to_string().contains("${");
        for message in &messages {
            let render =
                has_variables.then(|| check_output(RENDER_FLUX, "substitutes the ${...} variables first"));
            let message = format!("{kind} {name}: {message}");
            let finding = Finding::new(Severity::Error, &location, Reason::InvalidSpec, &message);
            self.findings.push(finding.with(render).with(steps.clone()));
        }

        let rules = object["spec"]["files"]["ignoreRules"]
            .as_array()
            .into_iter()
            .flatten();
        let mistakes =
            rules.filter_map(|rule| Some((Reason::InvalidSpec, ignore_rules::mistake(rule.as_str()?, &[])?)));
        let differences = kopiur_differences(kind, &object["spec"]).into_iter();
        for (reason, message) in
            mistakes.chain(differences.map(|text| (Reason::DiffersFromKopiur, text.into())))
        {
            let message = format!("{kind} {name}: {message}");
            let finding = Finding::new(Severity::Warning, &location, reason, &message);
            self.findings.push(finding.with(steps.clone()));
        }
    }
}

/// Whether `text` has one of Holdfast's API groups, followed by `suffix`.
fn mentions(text: &str, suffix: &str) -> bool {
    [names::GROUP, names::LEDGER_GROUP]
        .iter()
        .any(|group| text.contains(&format!("{group}{suffix}")))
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
            let object = serde_json::json!({ "apiVersion": names::API_VERSION, "kind": "SnapshotSchedule", "metadata": { "name": "x" }, "spec": spec });
            let mut checker = Checker::default();
            checker.check_object("a.yaml", &object);
            let field = checker
                .findings
                .first()
                .and_then(|finding| finding.message.summary.split(' ').nth(2));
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
        checker.check_text("a.yaml", &("commit: 12e4567\n---\n".repeat(2000) + &text));
        checker.check_text("template.yaml", "{{ unrelated");
        let messages: Vec<_> = checker
            .findings
            .iter()
            .map(|finding| finding.message.summary.as_str())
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
                    && found[0].message.summary.contains(field),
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
