//! The format of `dev/drills/nfs/cases.yaml`. The key of an object is `PLURAL/NAME`.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use holdfast_api::repository::Engine;
use serde::Deserialize;
use serde_json::Value;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Suite {
    /// The objects with which every case starts, by key.
    pub objects: BTreeMap<String, Value>,
    /// By plural.
    pub defaults: BTreeMap<String, Defaults>,
    cases: Vec<Case>,
}

/// The defaults of an [`Apply`]. Its `with` is merged into this one, and its `status` replaces this one.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Defaults {
    pub with: Value,
    pub status: Option<Value>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Case {
    name: String,
    #[serde(default = "both_engines")]
    engines: Vec<Engine>,
    /// The storage of the repository, as `init.sh` names it.
    pub repository: String,
    /// The storage of the other PVCs.
    pub volume: String,
    pub steps: Vec<Step>,
}

fn both_engines() -> Vec<Engine> {
    vec![Engine::Kopia, Engine::Restic]
}

#[derive(Deserialize)]
#[serde(untagged)]
pub enum Step {
    /// A script that must succeed. It runs on the file server, in the directory of PVC `data`.
    Run {
        run: String,
    },
    Apply(Box<Apply>),
}

/// Creates or patches an object, waits for the operator and its Jobs, and checks the object's status.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Apply {
    #[serde(rename = "apply")]
    pub key: String,
    /// A JSON merge patch.
    pub with: Option<Value>,
    /// Fields that the status must have.
    pub status: Option<Value>,
    /// Text that the status must contain.
    pub says: Option<String>,
    /// Text that the status must not contain.
    pub lacks: Option<String>,
}

/// A case on one engine.
pub struct Variant<'a> {
    pub case: &'a Case,
    pub engine: Engine,
}

impl Variant<'_> {
    pub fn name(&self) -> String {
        format!("{}-{:?}", self.case.name, self.engine).to_lowercase()
    }
}

impl Suite {
    pub fn read(path: &Path) -> Result<Self> {
        let context = || format!("cannot read {}", path.display());
        let text = fs::read_to_string(path).with_context(context)?;
        let document: Value = serde_saphyr::from_str(&text).with_context(context)?;
        serde_json::from_value(document).with_context(context)
    }

    /// The variants whose names contain one of `filters`, or all without a filter.
    ///
    /// # Errors
    /// If a filter matches nothing.
    pub fn select(&self, filters: &[String]) -> Result<Vec<Variant<'_>>> {
        let mut variants = Vec::new();
        for case in &self.cases {
            variants.extend(case.engines.iter().map(|&engine| Variant { case, engine }));
        }

        let names: Vec<_> = variants.iter().map(Variant::name).collect();
        for filter in filters {
            ensure!(
                names.iter().any(|name| name.contains(filter)),
                "no case matches {filter:?}. The cases are:\n{}",
                names.join("\n")
            );
        }

        if !filters.is_empty() {
            variants.retain(|variant| filters.iter().any(|filter| variant.name().contains(filter)));
        }
        Ok(variants)
    }
}
