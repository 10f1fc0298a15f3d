//! Finds what Kopiur's CRDs accept in a spec, and Holdfast's neither implement nor list as unsupported.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use holdfast_api::{crd, names, unsupported};
use serde_json::{Value, json};

#[derive(Debug, clap::Args)]
pub struct Args {
    /// The directory `deploy/crds` of a Kopiur checkout.
    directory: PathBuf,
}

/// Prints each difference, and fails if there is one.
pub fn run(args: &Args) -> Result<()> {
    let directory = args.directory.display();
    let mut crds = Vec::new();
    for entry in fs::read_dir(&args.directory).with_context(|| format!("cannot read {directory}"))? {
        let path = entry?.path();
        if path
            .extension()
            .is_some_and(|extension| extension == "yaml" || extension == "yml")
        {
            let read = || anyhow::Ok(serde_saphyr::from_multiple::<Value>(&fs::read_to_string(&path)?)?);
            crds.extend(read().with_context(|| format!("cannot read {}", path.display()))?);
        }
    }
    crds.retain(|crd| crd["kind"] == "CustomResourceDefinition" && crd["spec"]["group"] == names::GROUP);
    ensure!(
        !crds.is_empty(),
        "{directory} has no CRDs of {}: name deploy/crds of a Kopiur checkout",
        names::GROUP
    );

    let found = differences(&crds);
    found.iter().for_each(|difference| println!("{difference}"));
    ensure!(
        found.is_empty(),
        "the schemas differ: implement each field, or list it in crates/api/src/unsupported.rs"
    );
    println!("Holdfast knows every kind and spec field in {directory}.");
    Ok(())
}

fn differences(theirs: &[Value]) -> BTreeSet<String> {
    let ours: Vec<_> = crd::all().iter().map(|crd| json!(crd)).collect();
    let spec = |version: &Value| version["schema"]["openAPIV3Schema"]["properties"]["spec"].clone();

    let mut found = BTreeSet::new();
    for crd in theirs {
        let kind = crd["spec"]["names"]["kind"].as_str().unwrap_or_default();
        let Some(own) = ours.iter().find(|own| own["spec"]["names"]["kind"] == kind) else {
            if unsupported::KINDS.iter().all(|(name, _)| *name != kind) {
                found.insert(format!("{kind}: unknown kind"));
            }
            continue;
        };

        let own = &own["spec"]["versions"][0];
        for version in crd["spec"]["versions"].as_array().into_iter().flatten() {
            if version["name"] != own["name"] {
                found.insert(format!("{kind}: unknown version {}", version["name"]));
            }
            compare(&format!("{kind}.spec"), &spec(version), &spec(own), &mut found);
        }
    }
    found
}

fn compare(path: &str, theirs: &Value, ours: &Value, found: &mut BTreeSet<String>) {
    if ours.is_null() {
        found.insert(format!("{path}: unknown field"));
        return;
    }
    if ours["type"].is_string() && ours["type"] != theirs["type"] {
        found.insert(format!(
            "{path}: has the type {}, not {}",
            theirs["type"], ours["type"]
        ));
        return;
    }
    // Unsupported and free-form objects.
    let is_free_form = ours["x-kubernetes-preserve-unknown-fields"] == true && ours["properties"].is_null();
    if is_free_form || ours["description"] == "Not supported." {
        return;
    }

    if let Some(known) = ours["enum"].as_array() {
        let values = theirs["enum"].as_array().into_iter().flatten();
        let unknown = values.filter(|value| !value.is_null() && !known.contains(value));
        found.extend(unknown.map(|value| format!("{path}: unknown value {value}")));
    }
    for (name, field) in theirs["properties"].as_object().into_iter().flatten() {
        compare(&format!("{path}.{name}"), field, &ours["properties"][name], found);
    }
    for keyword in ["items", "additionalProperties"] {
        if theirs[keyword].is_object() {
            compare(&format!("{path}[]"), &theirs[keyword], &ours[keyword], found);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_kinds_fields_types_and_values_are_found() {
        let mut crds: Vec<_> = crd::all().iter().map(|crd| json!(crd)).collect();
        crds.push(json!({ "spec": { "names": { "kind": "SnapshotReplication" } } }));
        assert_eq!(differences(&crds), BTreeSet::new());

        crds.push(json!({ "spec": { "names": { "kind": "Tape" } } }));
        let schema = &mut crds[2]["spec"]["versions"][0]["schema"]["openAPIV3Schema"];
        let fields = &mut schema["properties"]["spec"]["properties"];
        fields["sources"]["items"]["properties"]["tape"] = json!({ "type": "string" });
        fields["suspend"]["type"] = json!("object");
        fields["copyMethod"]["enum"] = json!(["Direct", "Tape"]);
        fields["trigger"]["properties"]["concurrency"] = json!({ "type": "string" });
        assert_eq!(
            differences(&crds).into_iter().collect::<Vec<_>>(),
            [
                r#"SnapshotPolicy.spec.copyMethod: unknown value "Tape""#,
                "SnapshotPolicy.spec.sources[].tape: unknown field",
                r#"SnapshotPolicy.spec.suspend: has the type "object", not "boolean""#,
                "Tape: unknown kind",
            ]
        );
    }
}
