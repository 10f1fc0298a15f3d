//! Checks a spec in process against its CRD's CEL rules, enum values and minimums.
//!
//! Deserialization has already checked types and required fields. Upper bounds, patterns and transition rules
//! (`oldSelf`) are left to the API server.

use super::Violation;
use holdfast_core::hash::hex_digest;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::core::cel::{self, CompiledSchema, ErrorKind};
use parking_lot::Mutex;
use serde::Serialize;
use serde_json::Value;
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
pub(super) struct SpecSchema {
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
    pub(super) fn compile(crd: &CustomResourceDefinition) -> Self {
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

        let violations = self.evaluate(&serde_json::to_value(spec).expect("a spec serializes"));

        let mut cache = self.cache.lock();
        if cache.bytes >= CACHE_BYTES {
            *cache = ResultCache::default();
        }
        cache.bytes += key.len() + violations.iter().map(|v| v.0.len()).sum::<usize>();
        cache.results.insert(key, violations.clone());
        violations
    }

    fn evaluate(&self, spec: &Value) -> Vec<Violation> {
        let mut violations = Vec::new();
        check_values(&self.schema, spec, "spec", &mut violations);

        if let Err(errors) = on_large_stack(&|| cel::validate_compiled(&self.rules, spec, None)) {
            let mut errors = errors.into_vec();
            // Fields are visited in hash order, but condition messages must be stable.
            errors.sort_by(|a, b| a.field_path.cmp(&b.field_path));
            violations.extend(errors.into_iter().map(|error| {
                Violation(if error.kind == ErrorKind::ValidationFailure {
                    error.message
                } else {
                    format!("spec cannot be validated: {error}")
                })
            }));
        }
        violations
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

/// Checks `enum` and `minimum` at and below `path`.
fn check_values(schema: &Value, value: &Value, path: &str, violations: &mut Vec<Violation>) {
    if let Some(allowed) = schema["enum"].as_array()
        && !allowed.contains(value)
        && !OPEN_ENUMS.contains(&path)
    {
        let allowed: Vec<&str> = allowed.iter().filter_map(Value::as_str).collect();
        violations.push(Violation(format!(
            "{path} has an unsupported value, possibly from a newer release: use one of {}, or upgrade Holdfast",
            allowed.join(", ")
        )));
    }

    if let Some(minimum) = schema["minimum"].as_f64()
        && let Some(number) = value.as_f64()
        && number < minimum
    {
        violations.push(Violation(format!("{path} must be at least {minimum}")));
    }

    for (name, field) in value.as_object().into_iter().flatten() {
        check_values(
            &schema["properties"][name],
            field,
            &format!("{path}.{name}"),
            violations,
        );
    }
    for item in value.as_array().into_iter().flatten() {
        check_values(&schema["items"], item, &format!("{path}[]"), violations);
    }
}
