//! Evaluates a CRD's schema in process.
//!
//! A stored spec is checked against the CEL rules, enum values and minimums, and a manifest against the whole schema.

use super::Violation;
use crate::crd::bounds::bound_input;
use holdfast_core::hash::hex_digest;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::core::ObjectMeta;
use kube::core::cel::{self, CompiledSchema, ErrorKind};
use parking_lot::Mutex;
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::HashMap;

/// Total size in bytes of the keys and messages at which a kind's result cache is cleared.
const CACHE_BYTES: usize = 2 << 20;
/// Stack size in bytes of the thread that compiles and evaluates CEL rules.
const STACK_BYTES: usize = 16 << 20;

/// Enum fields that accept unknown values, so that such a value does not stop backups. The deletion controller then
/// keeps the data.
const OPEN_ENUMS: [&str; 4] = [
    "spec.deletionPolicy",
    "spec.defaultDeletionPolicy",
    "spec.onScheduleDelete",
    "spec.deletion.onScheduleDelete",
];

/// The compiled `spec` schema of one kind.
pub(crate) struct SpecSchema {
    schema: Value,
    rules: CompiledSchema,
    cache: Mutex<ResultCache>,
}

/// Results by the SHA-256 digest of the spec, so that reconciling an unchanged object evaluates no CEL, however large it is.
#[derive(Default)]
struct ResultCache {
    results: HashMap<String, Vec<Violation>>,
    bytes: usize,
}

impl SpecSchema {
    pub(crate) fn compile(crd: &CustomResourceDefinition) -> Self {
        let mut version = serde_json::to_value(&crd.spec.versions[0]).expect("a CRD serializes");
        let schema = version["schema"]["openAPIV3Schema"]["properties"]["spec"].take();
        let rules = on_large_stack(&|| cel::compile_schema(&schema));
        Self {
            schema,
            rules,
            cache: Mutex::default(),
        }
    }

    pub(super) fn check(&self, spec: &impl Serialize) -> Vec<Violation> {
        let key = hex_digest(serde_json::to_vec(spec).expect("a spec serializes"), 32);
        if let Some(violations) = self.cache.lock().results.get(&key) {
            return violations.clone();
        }

        let mut spec = json!(spec);
        let mut violations = Vec::new();
        check_values(&self.schema, &mut spec, "spec", None, &mut violations);
        violations.extend(self.evaluate(&spec, |_| false));

        let mut cache = self.cache.lock();
        if cache.bytes >= CACHE_BYTES {
            *cache = ResultCache::default();
        }
        cache.bytes += key.len() + violations.iter().map(|v| v.0.len()).sum::<usize>();
        cache.results.insert(key, violations.clone());
        violations
    }

    /// Checks a manifest of `kind` as the API server does. Like the API server, this removes the fields that are null.
    pub(crate) fn check_manifest(&self, kind: &str, object: &mut Value) -> Vec<Violation> {
        let mut metadata = schemars::schema_for!(ObjectMeta).to_value();
        bound_input(&mut metadata["properties"]["name"], "metadata.name");
        bound_input(&mut metadata["properties"]["namespace"], "metadata.namespace");
        if object["metadata"]["generateName"].is_null() {
            metadata["required"] = json!(["name"]);
        }
        let fields =
            json!({ "apiVersion": {}, "kind": {}, "metadata": metadata, "spec": self.schema, "status": {} });
        let root = json!({ "type": "object", "required": ["metadata", "spec"], "properties": fields });

        let mut violations = Vec::new();
        check_values(&root, object, "", Some(kind), &mut violations);
        // A wrong type keeps rules from being evaluated, and the CEL library has no time zones.
        let is_noise = |field: &str| !violations.is_empty() || field.ends_with(".timezone");
        let errors = self.evaluate(&object["spec"], is_noise);
        [violations, errors].concat()
    }

    /// `is_noise` selects the paths of the fields at which a rule that cannot be evaluated is ignored.
    fn evaluate(&self, spec: &Value, is_noise: impl Fn(&str) -> bool) -> Vec<Violation> {
        let errors = on_large_stack(&|| cel::validate_compiled(&self.rules, spec, None)).err();
        let mut errors = errors.map(|errors| errors.into_vec()).unwrap_or_default();
        errors.retain(|error| error.kind == ErrorKind::ValidationFailure || !is_noise(&error.field_path));
        // Fields are visited in hash order, but condition messages must be stable.
        errors.sort_by(|a, b| a.field_path.cmp(&b.field_path));
        let violations = errors.into_iter().map(|error| {
            Violation(if error.kind == ErrorKind::ValidationFailure {
                error.message
            } else {
                format!("spec cannot be validated: {error}")
            })
        });
        violations.collect()
    }
}

/// Runs `task` on its own thread if possible. In debug builds, the recursive CEL parser and interpreter need more
/// stack than a reconciler may have left.
fn on_large_stack<T: Send>(task: &(impl Fn() -> T + Sync)) -> T {
    std::thread::scope(|scope| {
        match std::thread::Builder::new()
            .stack_size(STACK_BYTES)
            .spawn_scoped(scope, task)
        {
            Ok(thread) => thread
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
            Err(_) => task(),
        }
    })
}

/// Checks `enum` and `minimum` at and below `path`, and all other keywords if the value is from a `manifest` of some kind.
fn check_values(
    schema: &Value,
    value: &mut Value,
    path: &str,
    manifest: Option<&str>,
    found: &mut Vec<Violation>,
) {
    if let Some(allowed) = schema["enum"].as_array()
        && !allowed.contains(value)
        && (manifest.is_some() || !OPEN_ENUMS.contains(&path))
    {
        let allowed: Vec<&str> = allowed.iter().filter_map(Value::as_str).collect();
        found.push(Violation(format!(
            "{path} has an unsupported value, possibly from a newer release: use one of {}, or upgrade Holdfast",
            allowed.join(", ")
        )));
    }

    if let Some(minimum) = schema["minimum"].as_f64()
        && let Some(number) = value.as_i64()
        && number < minimum as i64
    {
        found.push(Violation(format!("{path} must be at least {minimum}")));
    }

    let child = |name: &str| format!("{path}.{name}").trim_start_matches('.').to_owned();
    if let Some(fields) = value.as_object_mut() {
        let is_closed = schema["type"] == "object" && schema["x-kubernetes-preserve-unknown-fields"] != true;
        let other_fields = schema.get("additionalProperties");
        for (name, field) in fields.iter_mut() {
            let Some(schema) = schema["properties"].get(name).or(other_fields) else {
                if is_closed && let Some(kind) = manifest {
                    found.push(Violation(format!("{} is not a field of {kind}", child(name))));
                }
                continue;
            };
            // The API server ignores null, except where it compares it with the values of an enum.
            let is_compared = manifest.is_some() && schema["nullable"] == true && schema["enum"].is_array();
            if !field.is_null() || is_compared {
                check_values(schema, field, &child(name), manifest, found);
            }
        }
        fields.retain(|_, field| !field.is_null());

        let required = schema["required"].as_array().into_iter().flatten();
        let required = required.filter_map(Value::as_str);
        let missing = required.filter(|name| manifest.is_some() && !fields.contains_key(*name));
        found.extend(missing.map(|name| Violation(format!("{} is required", child(name)))));
    }
    for (n, item) in value.as_array_mut().into_iter().flatten().enumerate() {
        check_values(&schema["items"], item, &format!("{path}[{n}]"), manifest, found);
    }
    if let Some(expected) = manifest.and_then(|_| expectation(schema, value)) {
        found.push(Violation(format!("{path} must {expected}")));
    }
}

/// What `value` must be or have, if it has the wrong type or size or does not match the pattern.
fn expectation(schema: &Value, value: &Value) -> Option<String> {
    let (actual, size, keyword, unit) = match value {
        Value::String(text) => ("string", text.chars().count(), "Length", "characters"),
        Value::Array(items) => ("array", items.len(), "Items", "items"),
        Value::Object(fields) => ("object", fields.len(), "Properties", "entries"),
        Value::Number(number) => (if number.is_f64() { "number" } else { "integer" }, 0, "", ""),
        Value::Bool(_) => ("boolean", 0, "", ""),
        Value::Null => ("null", 0, "", ""),
    };
    let either = (schema["x-kubernetes-int-or-string"] == true).then_some("integer or string");
    let limit = |bound: &str| schema[format!("{bound}{keyword}")].as_u64();
    let types = schema["type"].as_str().or(either);
    let maximum = schema["maximum"].as_f64();

    if let Some(types) = types.filter(|types| !types.contains(actual)) {
        Some(format!("be of type {types}, not {actual}"))
    } else if let Some(min) = limit("min").filter(|min| *min > size as u64) {
        Some(format!("have {min} or more {unit}"))
    } else if let Some(max) = limit("max").filter(|max| *max < size as u64) {
        Some(format!("have at most {max} {unit}"))
    } else if let Some(max) = maximum.filter(|max| value.as_u64() > Some(*max as u64)) {
        Some(format!("be at most {max}"))
    } else {
        let (text, pattern) = value.as_str().zip(schema["pattern"].as_str())?;
        let matches = regex::Regex::new(pattern).ok()?.is_match(text);
        (!matches).then(|| format!("match {pattern}, but is {text:?}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crds_use_only_keywords_that_are_evaluated() {
        const KNOWN: &str = "additionalProperties default description enum format items maxItems maxLength maxProperties \
            maximum minItems minLength minProperties minimum nullable pattern properties required type \
            x-kubernetes-int-or-string x-kubernetes-preserve-unknown-fields x-kubernetes-validations";
        fn walk(node: &Value) {
            for (keyword, value) in node.as_object().into_iter().flatten() {
                assert!(KNOWN.split(' ').any(|known| known == keyword), "{keyword}");
                match keyword.as_str() {
                    "type" => assert_ne!(value, "number"),
                    "pattern" => drop(regex::Regex::new(value.as_str().unwrap()).unwrap()),
                    "properties" => value.as_object().unwrap().values().for_each(walk),
                    "items" | "additionalProperties" => walk(value),
                    _ => {}
                }
            }
        }
        for crd in crate::crd::all() {
            walk(&json!(crd.spec.versions[0].schema)["openAPIV3Schema"]["properties"]["spec"]);
        }
    }
}
