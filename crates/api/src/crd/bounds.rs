//! Adds default limits, such as `maxLength` and `pattern`, to the fields of a CRD's spec.
//!
//! A field's name and type determine its default limits, and a limit that the field declares takes precedence. The limits
//! are OpenAPI keywords instead of CEL rules, so they do not count toward the API server's CEL cost budget.

use serde_json::{Value, json};

/// RFC 3339 before the year 9000. The API server's `date-time` format also accepts times that `jiff` cannot represent.
const TIME_PATTERN: &str = r"^[0-8][-0-9]{9}[Tt][:0-9]{8}(\.[0-9]{1,9})?([Zz]|[-+][01][0-9]:[0-5][0-9])$";

/// Schema bounds are floating-point numbers, which are exact up to this value. Also the largest size in the ledger.
const MAX_INT64: i64 = 1 << 53;

/// Limits numbers and times to the range of their Rust types, so that an accepted spec can be decoded.
pub(super) fn bound_scalars(node: &mut Value) {
    let Value::Object(map) = node else { return };
    let bounds = match map.get("format").and_then(Value::as_str) {
        Some("uint32") => vec![("maximum", json!(u32::MAX))],
        Some("int32") => vec![("minimum", json!(i32::MIN)), ("maximum", json!(i32::MAX))],
        Some("int64") => vec![("minimum", json!(-MAX_INT64)), ("maximum", json!(MAX_INT64))],
        Some("date-time") => vec![("pattern", json!(TIME_PATTERN))],
        _ => Vec::new(),
    };

    for (keyword, bound) in bounds {
        map.entry(keyword).or_insert(bound);
    }
    map.values_mut().for_each(bound_scalars);
}

/// The default maximum of characters in a string.
const MAX_LENGTH: u32 = 4096;
/// The default maximum of entries in a list or a map.
const MAX_ENTRIES: u32 = 64;
/// The maximum of characters in a label's value. Resource quantities get the same limit.
const MAX_LABEL_LENGTH: u32 = 63;
/// The limits of a Snapshot's `spec.tags`.
const MAX_TAGS: u32 = 10;
const MAX_TAG_LENGTH: u32 = 256;

/// The objects whose fields are named like references, but refer to nothing in the cluster.
const WITHOUT_REFERENCES: [&str; 5] = [
    "azure",
    "matchExpressions[]",
    "sysctls[]",
    "tolerations[]",
    "windowsOptions",
];

/// The syntax that Kubernetes requires of one kind of name.
struct NameFormat {
    pattern: &'static str,
    max_length: u32,
}

const DNS_LABEL: NameFormat = NameFormat {
    pattern: "[a-z0-9]([-a-z0-9]*[a-z0-9])?",
    max_length: 63,
};
const DNS_SUBDOMAIN: NameFormat = NameFormat {
    pattern: r"[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*",
    max_length: 253,
};
/// A key of a Secret or a ConfigMap.
const DATA_KEY: NameFormat = NameFormat {
    pattern: "[-._a-zA-Z0-9]+",
    max_length: 253,
};

/// The format of the field at `path`, if it refers to an object, a namespace, a container or a key.
fn name_format(path: &str) -> Option<NameFormat> {
    let mut fields = path.rsplit('.');
    let field = fields.next()?;
    let parent = fields.next()?;
    if WITHOUT_REFERENCES.contains(&parent) {
        return None;
    }

    match field {
        "list[]" if parent == "allowedNamespaces" => Some(DNS_LABEL),
        "container" | "matchNames[]" => Some(DNS_LABEL),
        _ if field == "namespace" || field.ends_with("Namespace") => Some(DNS_LABEL),
        _ if field == "name" || field.ends_with("Name") => Some(DNS_SUBDOMAIN),
        _ if field == "key" || field.ends_with("Key") => Some(DATA_KEY),
        _ => None,
    }
}

/// Requires valid names in the references at and below `path`, and limits the size of strings, lists and maps.
pub(crate) fn bound_input(node: &mut Value, path: &str) {
    if node["description"] == super::NOT_SUPPORTED {
        return;
    }

    for (keyword, bound) in default_bounds(node, path) {
        if node.get(keyword).is_none() {
            node[keyword] = bound;
        }
    }

    let fields = node.get_mut("properties").and_then(Value::as_object_mut);
    for (name, field) in fields.into_iter().flatten() {
        bound_input(field, &format!("{path}.{name}"));
    }
    for keyword in ["items", "additionalProperties"] {
        if let Some(entry) = node.get_mut(keyword) {
            bound_input(entry, &format!("{path}[]"));
        }
    }
}

fn default_bounds(node: &Value, path: &str) -> Vec<(&'static str, Value)> {
    if node["type"] == "array" {
        return vec![("maxItems", json!(MAX_ENTRIES))];
    }
    if node["additionalProperties"].is_object() {
        let entries = if path == "spec.tags" {
            MAX_TAGS
        } else {
            MAX_ENTRIES
        };
        return vec![("maxProperties", json!(entries))];
    }

    let is_string = node["type"] == "string" || node["x-kubernetes-int-or-string"] == true;
    if !is_string || node["enum"].is_array() || node["format"] == "date-time" {
        return Vec::new();
    }

    if let Some(NameFormat { pattern, max_length }) = name_format(path) {
        // An empty value can have a meaning, as in `storageClassName: ""`.
        let pattern = match node.get("minLength") {
            Some(_) => format!("^{pattern}$"),
            None => format!("^({pattern})?$"),
        };
        return vec![("pattern", json!(pattern)), ("maxLength", json!(max_length))];
    }

    let length = match path.rsplit('.').next() {
        Some("matchLabels[]" | "nodeSelector[]" | "podLabels[]" | "limits[]" | "requests[]") => {
            MAX_LABEL_LENGTH
        }
        Some("tags[]") => MAX_TAG_LENGTH,
        _ => MAX_LENGTH,
    };
    vec![("maxLength", json!(length))]
}
