//! Presents recorded hooks and restore tests, which run commands that anyone with the repository's keys can forge
//! (`docs/design/recovery.md#recorded-protection`). Performs no I/O.
//!
//! Each text is serialized from the value that is applied, so it omits only the values that Holdfast sets itself.

use anyhow::Result;
use holdfast_api::SnapshotPolicySpec;
use holdfast_api::protection::{RecordedProtection, RecordedTest};
use holdfast_core::command::{Command, quote};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use serde::Serialize;

use crate::client::patch::MergePatch;
use crate::client::{MANAGER, objects};
use crate::protection::restore_test::pod;
use crate::protection::restore_test::subject::Subject;

/// Accompanies every hook and test that a user is offered.
pub const FORGERY_WARNING: &str = "Anyone who has the repository's keys can forge hooks and restore tests, so apply \
    only those that you recognize. A hook can run in any pod that its podSelector matches.";

/// Reduces a recorded test of the PVCs `names` to what a recovery applies. Its pods pass the same filter as an
/// application's pod.
pub fn restrict<'a>(test: &mut RecordedTest, names: impl Iterator<Item = &'a str>) {
    // The PVCs may not exist yet, and a recorded pod has only their names.
    let pvcs: Vec<_> = names
        .map(|name| PersistentVolumeClaim {
            metadata: objects::metadata("", name),
            ..PersistentVolumeClaim::default()
        })
        .collect();

    let find = |name: &str| pvcs.iter().find(|pvc| pvc.metadata.name.as_deref() == Some(name));
    let subjects = test
        .pods
        .drain(..)
        .filter_map(|pod| Subject::new(pod, None, find));
    // A record has neither the test's name nor its command, so both stay empty.
    test.pods = subjects
        .map(|subject| pod::to_record(pod::build(&subject, "", &[], None)))
        .collect();
}

/// The test as a user reviews it: without the values that Holdfast gives every test, whatever the record says.
pub fn without_own_settings(mut test: RecordedTest) -> RecordedTest {
    test.pods.iter_mut().for_each(pod::remove_own_settings);
    test
}

/// Formats `value` as indented YAML.
pub fn content(value: &impl Serialize) -> Result<String> {
    let yaml = escape(&serde_saphyr::to_string(value)?);
    Ok(yaml.lines().map(|line| format!("  {line}\n")).collect())
}

/// The command that adds the recorded hooks to their policy. It contains them, and reads nothing from the repository.
pub fn hooks_command(record: &RecordedProtection, namespace: &str) -> String {
    let patch = MergePatch::of_spec(&SnapshotPolicySpec::default(), |spec| {
        spec.hooks.clone_from(&record.hooks)
    });

    format!(
        "kubectl patch kopiasp/{} -n {namespace} --type=merge --field-manager={MANAGER} -p {}",
        record.policy,
        quote(&escape(&patch.to_string()))
    )
}

/// The command that adds the recorded test. It contains the script, and takes the pod from the deployed application.
pub fn test_command(record: &RecordedProtection, namespace: &str, pvcs: &[String]) -> Option<String> {
    let test = record.test.as_ref()?;
    let command = Command::new("protect")
        .args(pvcs)
        .option("--name", &record.policy)
        .option("--test-container", &test.container)
        .option("--test", &test.script)
        .namespace(namespace);
    Some(escape(&command.to_string()))
}

/// Replaces the characters that could hide or reorder text in a terminal with their JSON escapes.
fn escape(text: &str) -> String {
    let mut escaped = String::new();
    for c in text.chars() {
        if c.is_ascii_graphic() || c.is_alphanumeric() || c == ' ' || c == '\n' {
            escaped.push(c);
        } else {
            escaped.extend(
                c.encode_utf16(&mut [0; 2])
                    .iter()
                    .map(|unit| format!("\\u{unit:04x}")),
            );
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    #[test]
    fn forged_test_shows_its_environment_and_loses_its_privileges() {
        let context = json!({
            "runAsUser": 7, "seccompProfile": { "type": "Unconfined" }, "appArmorProfile": { "type": "Unconfined" },
            "seLinuxOptions": { "type": "spc_t" }, "capabilities": { "add": ["MKNOD"] },
            "sysctls": [{ "name": "a", "value": "b" }],
        });
        let env = json!([{ "name": "ENV", "value": "$(steal)\u{1b}[2K\u{202e}" }]);
        let mounts = json!([{ "name": "v", "mountPath": "/data" }]);
        let pod = json!({
            "securityContext": context, "tolerations": [{ "operator": "Exists" }], "nodeSelector": { "a": "b" },
            "containers": [{ "name": "db", "image": "db:1", "env": env, "securityContext": context, "volumeMounts": mounts }],
            "volumes": [{ "name": "v", "persistentVolumeClaim": { "claimName": "data" } }],
        });
        let mut test: RecordedTest = from_value(json!({ "script": "true", "pods": [pod] })).unwrap();
        restrict(&mut test, ["data"].into_iter());
        let text = content(&without_own_settings(test)).unwrap();
        for shown in ["db:1", "$(steal)", "runAsUser: 7", "copy of PVC data"] {
            assert!(text.contains(shown), "{shown}: {text}");
        }
        for absent in [
            "Unconfined",
            "spc_t",
            "MKNOD",
            "sysctls",
            "tolerations",
            "restartPolicy",
            "nodeSelector",
            "\u{1b}",
            "\u{202e}",
        ] {
            assert!(!text.contains(absent), "{absent}: {text}");
        }
    }
}
