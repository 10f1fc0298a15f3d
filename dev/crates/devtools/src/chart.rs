//! Renders the Helm chart without a cluster. [`snapshots`] records what each value changes; the tests check the
//! security properties, which a refreshed snapshot must not be able to weaken.

pub mod snapshots;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};
use serde_json::Value;

use crate::cluster;
use crate::sh::{self, cmd};

/// The required values.
const IMAGES: [&str; 2] = [
    "image.operator=registry.example/holdfast-operator:1",
    "image.mover=registry.example/holdfast-mover:1",
];

struct Chart {
    helm: PathBuf,
    path: PathBuf,
}

impl Chart {
    fn open(workspace: &Path) -> Result<Self> {
        Ok(Self {
            helm: cluster::helm(workspace)?,
            path: workspace.join("charts/holdfast"),
        })
    }

    fn helm(&self, verb: &str, settings: &[&str]) -> Command {
        let mut command = cmd(&self.helm, [verb]);
        if verb == "template" {
            command.arg("holdfast").args(["--namespace", "holdfast-system"]);
        }
        command.arg(&self.path).arg("--kube-version=1.32.0");
        for setting in IMAGES.iter().chain(settings) {
            command.arg(format!("--set={setting}"));
        }
        command
    }

    fn render(&self, settings: &[&str]) -> Result<Vec<Value>> {
        let text = sh::run("render the chart", &mut self.helm("template", settings))?;
        let documents: Vec<Value> = text
            .split("\n---")
            .map(|document| serde_saphyr::from_str::<Option<Value>>(document.trim_start_matches("---")))
            .collect::<std::result::Result<Vec<_>, _>>()
            .context("the chart does not render to YAML")?
            .into_iter()
            .flatten()
            .filter(Value::is_object)
            .collect();
        if documents.is_empty() {
            bail!("the chart renders to nothing");
        }
        Ok(documents)
    }
}
