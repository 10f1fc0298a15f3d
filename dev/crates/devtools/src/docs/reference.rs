//! Generates the site's reference pages for the kubectl plugin and the CRDs.

use std::path::Path;

use anyhow::Result;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use serde_json::{Value, json};

use crate::sh::{self, cmd};

/// Fields of Kubernetes' own types, whose children Kubernetes documents.
pub const STANDARD_TYPES: [&str; 4] = [
    "conditions",
    "podSecurityContext",
    "securityContext",
    "tolerations",
];

/// A page with the `--help` of every command.
pub fn cli(plugin: &Path) -> Result<String> {
    let sections = help_texts(plugin, "")?.into_iter().map(|(command, text)| {
        if command.is_empty() {
            format!("# kubectl holdfast\n\n```text\n{text}\n```\n\n")
        } else {
            format!("## {command}\n\n```text\n{text}\n```\n\n")
        }
    });
    Ok(sections.collect())
}

/// The name and `--help` of a command and of those below it. Only the plugin itself, whose name is empty, has the global options.
pub fn help_texts(plugin: &Path, command: &str) -> Result<Vec<(String, String)>> {
    let text = sh::run(
        "read the plugin's help",
        cmd(plugin, command.split_whitespace()).arg("--help"),
    )?;
    let own = text
        .trim()
        .split("\n\n")
        .filter(|part| command.is_empty() || !part.starts_with("Connection options:"));
    let mut all = vec![(command.to_owned(), own.collect::<Vec<_>>().join("\n\n"))];

    let lists = text
        .split("\n\n")
        .filter_map(|part| part.split_once("Commands:\n"));
    let names = lists
        .flat_map(|(_, rows)| rows.lines())
        .filter_map(|row| row.split_whitespace().next());
    for name in names.filter(|name| *name != "help") {
        all.extend(help_texts(plugin, format!("{command} {name}").trim())?);
    }
    Ok(all)
}

/// A page with every supported field of a CRD.
pub fn crd(crd: &CustomResourceDefinition) -> String {
    let spec = &crd.spec;
    let version = &crd.spec.versions[0];
    let schema = json!(version.schema)["openAPIV3Schema"].take();
    let mut page = format!(
        "# {}\n\n`apiVersion: {}/{}`, scope: {}\n\n{}\n",
        spec.names.kind,
        spec.group,
        version.name,
        spec.scope,
        description(&schema)
    );
    for part in ["spec", "status"] {
        page.push_str(&format!(
            "\n## {part}\n\n| Field | Type | Description |\n|---|---|---|\n"
        ));
        rows(&schema["properties"][part], "", &mut page);
    }
    page
}

fn rows(schema: &Value, prefix: &str, page: &mut String) {
    for (name, field) in schema["properties"].as_object().into_iter().flatten() {
        let mut text = description(field);
        if text.starts_with("Not supported") {
            continue;
        }
        if schema["required"]
            .as_array()
            .is_some_and(|required| required.contains(&json!(name)))
        {
            text.insert_str(0, "**Required.** ");
        }
        if let Some(values) = field["enum"].as_array() {
            text.push_str(&format!(
                " One of `{}`.",
                values
                    .iter()
                    .filter_map(Value::as_str)
                    .collect::<Vec<_>>()
                    .join("`, `")
            ));
        }
        if let Some(default) = field.get("default").filter(|default| !default.is_object()) {
            text.push_str(&format!(" Default: `{default}`."));
        }
        page.push_str(&format!(
            "| {prefix}**{name}** | {} | {text} |\n",
            field["type"].as_str().unwrap_or("any")
        ));
        if !STANDARD_TYPES.contains(&name.as_str()) {
            rows(field, &format!("{prefix}{name}.<wbr>"), page);
            rows(&field["items"], &format!("{prefix}{name}[].<wbr>"), page);
        }
    }
}

fn description(schema: &Value) -> String {
    schema["description"]
        .as_str()
        .unwrap_or_default()
        .replace('\n', " ")
        .replace('|', "\\|")
}
