//! Checks that the Holdfast manifests in `examples/` are valid and have no unknown fields.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, bail};
use holdfast_api::manifest;
use serde_json::Value;

/// Validates the Holdfast objects in `examples/` and returns their number.
pub fn examples_are_accepted(workspace: &Path) -> Result<usize> {
    let directory = workspace.join("examples");
    let mut number = 0;
    let mut pending = vec![directory.clone()];
    while let Some(path) = pending.pop() {
        if path.is_dir() {
            for entry in fs::read_dir(&path)? {
                pending.push(entry?.path());
            }
        }
        if path.extension().is_none_or(|extension| extension != "yaml") {
            continue;
        }
        let text = fs::read_to_string(&path)?;
        for document in text.split("\n---\n") {
            let object: Value = serde_saphyr::from_str(document)
                .with_context(|| format!("{} is not YAML", path.display()))?;
            if manifest::is_backup_resource(&object) {
                validate(&object).with_context(|| path.display().to_string())?;
                number += 1;
            }
        }
    }
    if number == 0 {
        bail!("{} contains no Holdfast objects", directory.display());
    }
    Ok(number)
}

fn validate(object: &Value) -> Result<()> {
    let violations = manifest::violations(object)?;
    if !violations.is_empty() {
        let messages: Vec<String> = violations.iter().map(ToString::to_string).collect();
        bail!("invalid manifest: {}", messages.join("; "));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_api::names;

    #[test]
    fn examples_of_this_checkout_are_accepted() {
        let workspace = crate::paths::workspace().expect("a checkout");
        assert!(examples_are_accepted(&workspace).expect("examples") >= 4);
    }

    #[test]
    fn unsupported_and_unknown_fields_are_reported() {
        let policy = |spec: Value| {
            validate(
                &serde_json::json!({ "apiVersion": names::API_VERSION, "kind": "SnapshotPolicy",
                "metadata": { "name": "x" }, "spec": spec }),
            )
        };
        let good =
            serde_json::json!({ "repository": { "name": "r" }, "sources": [{ "pvc": { "name": "p" } }] });
        policy(good.clone()).expect("accepted");
        let mut bad = good.clone();
        bad["preflight"] = serde_json::json!([]);
        let error = policy(bad).expect_err("refused").to_string();
        assert!(error.contains("spec.preflight is not supported"), "{error}");
        let mut bad = good;
        bad["sources"][0]["pvx"] = serde_json::json!({});
        let error = policy(bad).expect_err("misspelt").to_string();
        assert!(error.contains("spec.sources[0].pvx is not a field"), "{error}");
    }
}
