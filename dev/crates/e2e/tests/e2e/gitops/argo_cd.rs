//! Runs the guide's Argo CD health check in a Lua interpreter.

use std::io::Write as _;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use holdfast_api::names;
use serde_json::{Value, json};

/// The script in the guide's patch of `argocd-cm`.
fn script() -> Result<String> {
    let guide = crate::reader::page("gitops")?;
    let block = guide.code("yaml").find(|block| block.contains("health.lua:"));
    let patch: Value = serde_saphyr::from_str(block.context("no health check")?)?;
    let text = patch["data"]["resource.customizations"].as_str();
    let customizations: Value = serde_saphyr::from_str(text.context("no customizations")?)?;
    let script = customizations[format!("{}/*", names::GROUP)]["health.lua"].as_str();
    Ok(script.context("no script for Holdfast's group")?.to_owned())
}

fn literal(value: &Value) -> String {
    let table = |entries: Vec<String>| format!("{{{}}}", entries.join(","));
    match value {
        Value::Null => "nil".to_owned(),
        Value::Bool(_) | Value::Number(_) | Value::String(_) => value.to_string(),
        Value::Array(items) => table(items.iter().map(literal).collect()),
        Value::Object(fields) => table(
            fields
                .iter()
                .map(|(key, value)| format!("[{key:?}]={}", literal(value)))
                .collect(),
        ),
    }
}

/// The health status of an object. Like Argo CD, this hides Lua's standard libraries from the script.
pub fn health(object: &Value) -> Result<String> {
    let mut program = tempfile::NamedTempFile::new()?;
    write!(
        program,
        "local function check()\n{}\nend\nsetfenv(check, {{obj = {}, ipairs = ipairs}})\nio.write(check().status)",
        script()?,
        literal(object)
    )?;
    let output = Command::new("lua5.1").arg(program.path()).output()?;
    ensure!(output.status.success(), "{output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

#[test]
#[ignore = "needs lua"]
fn health_follows_the_current_conditions() -> Result<()> {
    let status = |generation: i64, set: &str| {
        let conditions = ["Ready", "Reconciling", "Stalled"].map(|kind| {
            let status = if kind == set { "True" } else { "False" };
            json!({ "type": kind, "status": status, "message": "A message." })
        });
        json!({ "observedGeneration": generation, "conditions": conditions })
    };
    for (kind, status, expected) in [
        ("Repository", Value::Null, "Progressing"),
        ("Repository", json!({}), "Progressing"),
        ("Repository", status(2, "Reconciling"), "Progressing"),
        ("Repository", status(2, "Ready"), "Healthy"),
        ("Repository", status(2, "Stalled"), "Degraded"),
        ("Repository", status(1, "Ready"), "Progressing"),
        ("Repository", status(1, "Stalled"), "Progressing"),
        ("DeletedSnapshot", Value::Null, "Healthy"),
    ] {
        let object = json!({ "kind": kind, "metadata": { "generation": 2 }, "status": status });
        assert_eq!(health(&object)?, expected, "{object}");
    }
    Ok(())
}
