//! Finds the ignore rules that are valid, but do not exclude what their author meant.

use holdfast_api::SnapshotPolicy;
use holdfast_core::reasons::Reason;

use crate::client::object_name::ObjectName;
use crate::diagnosis::inventory::Inventory;
use crate::diagnosis::remedies::kubectl;
use crate::diagnosis::{Finding, Severity};

pub fn findings(inventory: &Inventory) -> Vec<Finding> {
    inventory
        .iter()
        .filter_map(|policy| finding(inventory, policy))
        .collect()
}

fn finding(inventory: &Inventory, policy: &SnapshotPolicy) -> Option<Finding> {
    let rules = policy.spec.files.as_ref()?.ignore_rules.as_ref()?;
    let applications = inventory.applications.iter();
    let local = applications.filter(|application| application.namespace == policy.metadata.namespace);
    let pvcs = policy.reported_pvcs();
    let mounts = local.flat_map(|application| pvcs.iter().filter_map(|pvc| application.mount_of(pvc)));
    let namespace = policy.metadata.namespace.as_deref()?;
    let sources = pvcs.iter().filter_map(|pvc| policy.spec.path_of(namespace, pvc));
    let mounts: Vec<_> = mounts.map(|mount| mount.path).chain(sources).collect();

    let mistakes = rules.iter().filter_map(|rule| mistake(rule, &mounts));
    let message = mistakes.reduce(|all, next| format!("{all} {next}"))?;
    let object = ObjectName::of(policy);
    let finding = Finding::new(Severity::Warning, &object, Reason::InvalidSpec, &message);
    Some(finding.with([kubectl::edit(&object, "")]))
}

/// Explains why `rule` probably excludes nothing. `mounts` are the volume's mount paths in containers.
pub fn mistake(rule: &str, mounts: &[String]) -> Option<String> {
    let is_below = |mount: &String| rule.starts_with(&format!("{}/", mount.trim_end_matches('/')));
    let advice = if rule.split('/').any(|part| part == "." || part == "..") {
        "excludes nothing: write a path without . and .., such as /cache"
    } else if rule.contains('{') && rule.contains(',') && !rule.contains(r"\{") {
        "matches only names with braces: write one rule for each alternative"
    } else if mounts.iter().any(is_below) {
        "starts with the volume's mount path, but / is the volume's root: remove the mount path, or only the first / \
         if the volume has that directory"
    } else {
        return None;
    };
    Some(format!("{rule:?} in spec.files.ignoreRules {advice}."))
}

#[cfg(test)]
mod tests {
    use crate::testing::TestEnv;
    use serde_json::json;

    #[tokio::test(start_paused = true)]
    async fn rule_that_excludes_nothing_is_a_warning_and_backups_continue() {
        let env = TestEnv::protected().await;
        let set = |rules| {
            env.put(
                "snapshotpolicies/wiki",
                json!({ "spec": { "files": { "ignoreRules": rules } } }),
            )
        };
        set(json!([
            "/thumbs",
            "data/thumbs",
            "/database/tmp",
            ".cache",
            "*.bak",
            "{a}"
        ]));
        assert_eq!(env.findings("").await, [""; 0]);

        for rule in ["./thumbs", "*.{bak,old}", "/data/thumbs", "/pvc/data/thumbs"] {
            set(json!(["*.tmp", rule]));
            assert_eq!(env.findings("").await, ["Warning InvalidSpec"], "{rule}");
            env.ok("doctor").await.assert_has(rule);
            env.ok("backup wiki").await;
        }

        set(json!(["./a", "./b", "/data/c"]));
        env.ok("doctor")
            .await
            .assert_has("./a")
            .assert_has("./b")
            .assert_has("/data/c");
    }
}
