//! Reads the manifests of one Kopiur setup and places them in a cluster that other setups share.
//!
//! The manifests have no namespaces, so each object gets one that its repository allows. Every name gets the setup's
//! name as a suffix.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};
use serde_json::{Value, json};

use crate::drill::{items, name, parse, text};

#[derive(Clone)]
pub struct Setup {
    pub name: String,
    pub objects: Vec<Value>,
}

impl Setup {
    pub fn read(directory: &Path) -> Result<Self> {
        let name = directory
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();
        let mut objects = Vec::new();
        for file in BTreeSet::from_iter(fs::read_dir(directory)?.flatten().map(|entry| entry.path())) {
            if file.extension().is_some_and(|extension| extension == "yaml") {
                objects
                    .extend(parse(&fs::read_to_string(&file)?).with_context(|| file.display().to_string())?);
            }
        }
        for object in &mut objects {
            visit(object, &mut |key, value| {
                if ["name", "configMapName", "bucket"].contains(&key) {
                    *value = json!(format!("{}-{name}", text(value)));
                }
            });
        }
        let unplaced = Self { name, objects };
        let mut setup = unplaced.clone();
        for object in setup
            .objects
            .iter_mut()
            .filter(|object| object["kind"] != "ClusterRepository")
        {
            object["metadata"]["namespace"] = json!(unplaced.place(object));
        }
        Ok(setup)
    }

    fn place(&self, object: &Value) -> String {
        let spec = &object["spec"];
        let referenced = [&spec["policyRef"]["name"], &spec["source"]["fromPolicy"]["name"]].map(text);
        let policy = self
            .of_kind("SnapshotPolicy")
            .find(|policy| referenced.contains(&name(policy)))
            .unwrap_or(object);
        let Some(repository) = self.of_kind("ClusterRepository").next() else {
            return "default".to_owned();
        };
        let hostname = policy["spec"]["identity"]["hostname"].as_str();
        hostname
            .or(repository["spec"]["allowedNamespaces"]["list"][0].as_str())
            .unwrap_or("default")
            .to_owned()
    }

    pub fn of_kind(&self, kind: &'static str) -> impl Iterator<Item = &Value> {
        self.objects.iter().filter(move |object| object["kind"] == kind)
    }

    pub fn restore_of(&self, policy: &Value) -> Option<&Value> {
        self.of_kind("Restore")
            .find(|restore| restore["spec"]["source"]["fromPolicy"]["name"] == name(policy))
    }

    /// Every namespace that the manifests use or refer to.
    pub fn namespaces(&self) -> BTreeSet<String> {
        let mut found = BTreeSet::new();
        visit(&mut json!(self.objects), &mut |key, value| {
            found.extend(
                ["namespace", "fallbackNamespace"]
                    .contains(&key)
                    .then(|| text(value).to_owned()),
            );
        });
        found
    }
}

pub fn namespace(object: &Value) -> &str {
    object["metadata"]["namespace"].as_str().unwrap_or("default")
}

/// The object as a kubectl argument.
pub fn address(object: &Value) -> String {
    format!("{}/{}", text(&object["kind"]), name(object))
}

/// The paths of all spec fields that an object sets, such as `Restore.mover` and `Restore.mover.cache`.
pub fn fields(object: &Value) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let mut pending = vec![(text(&object["kind"]).to_owned(), &object["spec"])];
    while let Some((path, value)) = pending.pop() {
        pending.extend(
            value
                .as_object()
                .into_iter()
                .flatten()
                .map(|(key, child)| (format!("{path}.{key}"), child)),
        );
        pending.extend(items(value).iter().map(|item| (path.clone(), item)));
        found.insert(path);
    }
    found
}

/// Calls `change` for every field at any depth.
pub fn visit(value: &mut Value, change: &mut impl FnMut(&str, &mut Value)) {
    for (key, child) in value.as_object_mut().into_iter().flatten() {
        change(key, child);
        visit(child, change);
    }
    for item in value.as_array_mut().into_iter().flatten() {
        visit(item, change);
    }
}
