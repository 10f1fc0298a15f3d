//! Reads the validation cases of `cases.yaml`, and checks a validator's answers. The end-to-end tests include this file
//! to ask a real API server about the same objects.

use holdfast_api::crd::{Rule, rules};
use holdfast_api::names;
use holdfast_api::unsupported::{self, Shape, Unsupported};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Table {
    bases: BTreeMap<String, Value>,
    backends: BTreeMap<String, Value>,
    groups: Vec<Group>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Group {
    kinds: Vec<String>,
    with: BTreeMap<String, Value>,
    valid: Vec<Value>,
    invalid: Vec<Value>,
    invalid_in_server: Vec<Value>,
    invalid_in_operator: Vec<Value>,
}

/// Who validates an object.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Validator {
    Operator,
    ApiServer,
}

/// An object to validate.
pub struct Case {
    pub object: Value,
    /// A part of the error message, or `None` if the object is valid.
    pub error: Option<String>,
}

/// All cases that apply to `validator`.
pub fn all(validator: Validator) -> Vec<Case> {
    let mut table: Table = serde_saphyr::from_str(include_str!("cases.yaml")).expect("cases.yaml");
    table.groups.extend(large_values());
    let mut cases = Vec::new();
    for (kind, base) in &table.bases {
        cases.push(Case::new(kind, base.clone(), None));
        let fields = definitions(kind).0.iter();
        cases.extend(fields.map(|field| unsupported_field(&table, kind, field)));
        for field in unsupported::ignored(kind) {
            let mut case = unsupported_field(&table, kind, field);
            case.error.take_if(|_| validator == Validator::Operator);
            cases.push(case);
        }
    }
    for group in &table.groups {
        let mut lists = vec![(&group.valid, false), (&group.invalid, true)];
        lists.push((&group.invalid_in_operator, validator == Validator::Operator));
        if validator == Validator::ApiServer {
            lists.push((&group.invalid_in_server, true));
        }
        for kind in &group.kinds {
            let mut base = table.bases[kind].clone();
            for (path, value) in &group.with {
                set(&mut base, path, value.clone());
            }
            for (rows, is_rejected) in &lists {
                cases.extend(
                    rows.iter()
                        .map(|row| Case::of_row(kind, &base, row, *is_rejected)),
                );
            }
        }
    }
    cases
}

/// Asserts that each case got the expected answer, and that every rule rejected some case. An answer is the error
/// message, or `None` if the object was accepted.
pub fn assert_answers(answers: &[(Case, Option<String>)]) {
    let mut problems = Vec::new();
    let mut messages: BTreeMap<&str, String> = BTreeMap::new();
    for (Case { object, error }, answer) in answers {
        let kind = object["kind"].as_str().expect("a kind");
        messages.entry(kind).or_default().extend(answer.as_deref());
        match (error, answer) {
            (None, None) => {}
            (Some(error), Some(answer)) if answer.contains(error) => {}
            _ => problems.push(format!(
                "{kind} {}: expected {error:?}, got {answer:?}",
                object["spec"]
            )),
        }
    }
    for (kind, messages) in messages {
        for rule in definitions(kind).1 {
            // Transition rules apply only to updates.
            if !rule.rule.contains("oldSelf") && !messages.contains(rule.message) {
                problems.push(format!("{kind}: no case violates the rule {:?}", rule.message));
            }
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

impl Case {
    fn new(kind: &str, spec: Value, error: Option<String>) -> Self {
        let mut metadata = json!({ "name": "case" });
        if kind != "ClusterRepository" {
            metadata["namespace"] = json!("default");
        }
        let object =
            json!({ "apiVersion": names::API_VERSION, "kind": kind, "metadata": metadata, "spec": spec });
        Self { object, error }
    }

    fn of_row(kind: &str, base: &Value, row: &Value, is_rejected: bool) -> Self {
        let path = row[0].as_str().expect("a path");
        let mut spec = base.clone();
        set(&mut spec, path, row[1].clone());
        let error = row[2].as_str().map_or(format!("spec.{path}"), str::to_owned);
        Self::new(kind, spec, is_rejected.then_some(error))
    }
}

/// The unsupported fields and the CEL rules of a kind.
fn definitions(kind: &str) -> (&'static [Unsupported], Vec<Rule>) {
    match kind {
        "Repository" => (
            unsupported::REPOSITORY,
            [rules::REPOSITORY, rules::NAMESPACED_REPOSITORY].concat(),
        ),
        "ClusterRepository" => (
            unsupported::REPOSITORY,
            [rules::REPOSITORY, rules::CLUSTER_REPOSITORY].concat(),
        ),
        "SnapshotPolicy" => (unsupported::POLICY, rules::POLICY.to_vec()),
        "SnapshotSchedule" => (unsupported::SCHEDULE, rules::SCHEDULE.to_vec()),
        "Snapshot" => (unsupported::SNAPSHOT, rules::SNAPSHOT.to_vec()),
        "Restore" => (unsupported::RESTORE, rules::RESTORE.to_vec()),
        "Maintenance" => (unsupported::MAINTENANCE, rules::MAINTENANCE.to_vec()),
        "RepositoryReplication" => (unsupported::REPLICATION, rules::REPLICATION.to_vec()),
        _ => panic!("unknown kind {kind}"),
    }
}

/// Sets an unsupported field. Its parent must be complete, because CEL rules run only on objects that satisfy the schema.
fn unsupported_field(table: &Table, kind: &str, field: &Unsupported) -> Case {
    let mut spec = table.bases[kind].clone();
    let path = field.path();
    let path = path.trim_start_matches("spec.");
    match path.split('.').collect::<Vec<_>>()[..] {
        [parent @ ("backend" | "destination"), name, _, ..] if table.backends.contains_key(name) => {
            spec[parent] = json!({ name: table.backends[name] });
        }
        ["source", "fromPolicy", ..] => spec["source"] = json!({ "fromPolicy": { "name": "p" } }),
        ["target", "pvc", ..] => spec["target"] = json!({ "pvc": { "name": "c" } }),
        ["repository", ..] => spec["repository"] = json!({ "name": "r" }),
        [ref parent @ .., "timezone"] => set(&mut spec, &parent.join("."), json!({ "cron": "0 3 * * *" })),
        _ => {}
    }
    let value = match field.shape {
        Shape::Object => json!({ "x": 1 }),
        Shape::Objects => json!([{ "x": 1 }]),
        Shape::Strings => json!(["x"]),
        Shape::String if field.field == "pointInTime" => json!("2026-01-01T00:00:00Z"),
        Shape::String => json!("x"),
        Shape::Integer => json!(1),
        Shape::Boolean => json!(true),
    };
    set(&mut spec, path, value);
    Case::new(kind, spec, Some(field.message()))
}

/// The cases that are too long to write out.
fn large_values() -> [Group; 2] {
    let labels: Value = (0..65).map(|n| (format!("label-{n}"), "a")).collect();
    let sources: Value = (0..51)
        .map(|n| json!({ "pvc": { "name": format!("v{n}") } }))
        .collect();
    let policy = Group {
        kinds: vec!["SnapshotPolicy".into()],
        with: BTreeMap::from([
            ("repository".into(), Value::Null),
            ("repositories".into(), json!([{ "name": "a" }, { "name": "b" }])),
        ]),
        invalid: vec![json!(["sources", sources, "more than 100 combinations"])],
        invalid_in_server: vec![
            json!(["files.ignoreRules", vec!["a"; 101]]),
            json!(["mover.podAnnotations.note", "a".repeat(5000)]),
            json!(["mover.nodeSelector.disk", "a".repeat(64)]),
            json!(["mover.nodeSelector", labels, "nodeSelector: Too many"]),
            json!([
                "mover.securityContext.capabilities.drop",
                vec!["ALL"; 65],
                "drop: Too many"
            ]),
        ],
        ..Group::default()
    };
    // The limits of a tag are in bytes. The API server counts characters.
    let tag = |key: usize, value: usize| json!(["tags", { "é".repeat(key): "é".repeat(value) }]);
    let snapshot = Group {
        kinds: vec!["Snapshot".into()],
        valid: vec![tag(31, 128)],
        invalid_in_operator: vec![tag(32, 128), tag(31, 129)],
        ..Group::default()
    };
    [policy, snapshot]
}

/// Sets the field at `path`, creating its parents. `[]` is the first item, and a null value removes the field.
pub fn set(spec: &mut Value, path: &str, value: Value) {
    let mut parts: Vec<&str> = path.split('.').collect();
    let field = parts.pop().expect("a field");
    let mut node = spec;
    for part in parts {
        node = &mut node[part.trim_end_matches("[]")];
        if part.ends_with("[]") {
            if node.is_null() {
                *node = json!([{}]);
            }
            node = &mut node[0];
        }
    }
    if value.is_null() {
        node.as_object_mut().expect("an object").remove(field);
    } else {
        node[field] = value;
    }
}
