//! Turns objects into the manifests that `--dry-run` prints, and that users commit to Git.
//!
//! A manifest omits the fields that have their default value. Otherwise, applying it would undo a later change of
//! such a field, as `suspend: false` would undo `kubectl holdfast suspend`.

use std::fmt;

use anyhow::Result;
use kube::api::{DynamicObject, ObjectMeta};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::client::patch::MergePatch;

/// The ends of the paths of the fields that a manifest has even with their default value.
const EXPLICIT: [&str; 7] = [
    // The command has chosen these values.
    "/copyMethod",
    "/enabled",
    "/engine",
    "/filesystem/path",
    "/repository/kind",
    "/sftp/port",
    // `kubectl apply` compares `spec.sources` as a whole, so it would see the server's default as a change every time.
    "/readOnly",
];

/// An object of any kind, as a user would write it. It is displayed as JSON.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Manifest(Value);

impl Manifest {
    /// The manifest of an object that a command would create.
    pub fn of<K: Serialize + DeserializeOwned>(object: &K) -> Result<Self> {
        Self::with_defaults(object, &[])
    }

    /// Like [`Self::of`], but also keeps the fields whose paths end with one of `explicit`, such as `/secretRef/key`.
    pub fn with_defaults<K: Serialize + DeserializeOwned>(object: &K, explicit: &[&str]) -> Result<Self> {
        let complete = serde_json::to_value(object)?;
        let mut manifest = complete.clone();

        for Field { parent, name } in scalar_fields(&complete, "") {
            let path = format!("{parent}/{name}");
            let is_explicit = EXPLICIT.iter().chain(explicit).any(|end| path.ends_with(end));
            if is_explicit || !path.starts_with("/spec/") {
                continue;
            }

            // The field has its default value if the object decodes to the same without it.
            let mut shorter = manifest.clone();
            if let Some(Value::Object(fields)) = shorter.pointer_mut(&parent) {
                fields.remove(name);
            }
            let decoded = K::deserialize(&shorter).and_then(serde_json::to_value);
            if decoded.is_ok_and(|decoded| decoded == complete) {
                manifest = shorter;
            }
        }

        Ok(Self(manifest))
    }

    /// The manifest of a stored object after the patch. It has the whole spec, including the fields that this version
    /// of the plugin does not know, but neither the status nor metadata other than the name and namespace.
    pub fn patched(mut stored: DynamicObject, patch: &MergePatch) -> Result<Self> {
        stored.metadata = ObjectMeta {
            name: stored.metadata.name,
            namespace: stored.metadata.namespace,
            ..ObjectMeta::default()
        };
        if let Value::Object(fields) = &mut stored.data {
            fields.remove("status");
        }

        let mut manifest = serde_json::to_value(stored)?;
        patch.apply_to(&mut manifest);
        Ok(Self(manifest))
    }

    /// The kind and the name, such as `Secret backups-password`.
    pub fn title(&self) -> String {
        let kind = self.0["kind"].as_str().unwrap_or_default();
        let name = self.0["metadata"]["name"].as_str().unwrap_or_default();
        format!("{kind} {name}")
    }
}

impl fmt::Display for Manifest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// The position of a field in a JSON document.
struct Field<'a> {
    /// The JSON pointer of the object that has the field.
    parent: String,
    name: &'a str,
}

/// Each field below `value` that is neither an object nor a list. `pointer` is the position of `value`.
fn scalar_fields<'a>(value: &'a Value, pointer: &str) -> Vec<Field<'a>> {
    let mut found = Vec::new();
    for (name, field) in value.as_object().into_iter().flatten() {
        if field.is_object() || field.is_array() {
            found.extend(scalar_fields(field, &format!("{pointer}/{name}")));
        } else {
            found.push(Field {
                parent: pointer.to_owned(),
                name,
            });
        }
    }
    for (index, item) in value.as_array().into_iter().flatten().enumerate() {
        found.extend(scalar_fields(item, &format!("{pointer}/{index}")));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_api::{Restore, SnapshotPolicy, names};
    use serde_json::{from_value, json};

    fn object(kind: &str, spec: Value) -> Value {
        json!({ "apiVersion": names::API_VERSION, "kind": kind, "metadata": { "name": "x" }, "spec": spec })
    }

    #[test]
    fn manifest_has_no_defaults_that_the_command_did_not_choose() {
        let source = json!({ "fromPolicy": { "name": "p" } });
        let written = object(
            "Restore",
            json!({ "source": source, "target": {}, "options": { "overwriteFiles": true } }),
        );
        let restore: Restore = from_value(written.clone()).unwrap();
        assert_eq!(Manifest::of(&restore).unwrap().0, written);

        let sources = json!([{ "pvc": { "name": "data" }, "readOnly": true }]);
        let written = object(
            "SnapshotPolicy",
            json!({ "sources": sources, "copyMethod": "Snapshot", "suspend": true }),
        );
        let policy: SnapshotPolicy = from_value(written.clone()).unwrap();
        assert_eq!(Manifest::of(&policy).unwrap().0, written);
    }

    #[test]
    fn manifest_of_a_stored_object_keeps_unknown_fields() {
        let mut stored = object("SnapshotPolicy", json!({ "sources": [], "newer": 1 }));
        stored["metadata"]["uid"] = json!("1");
        stored["status"] = json!({});
        let policy: SnapshotPolicy = from_value(stored.clone()).unwrap();
        let patch = MergePatch::of(&policy, |policy| policy.spec.suspend = true);
        assert_eq!(
            Manifest::patched(from_value(stored).unwrap(), &patch).unwrap().0,
            object(
                "SnapshotPolicy",
                json!({ "sources": [], "newer": 1, "suspend": true })
            )
        );
    }
}
