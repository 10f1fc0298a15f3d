//! Builds the CustomResourceDefinitions that the Helm chart installs.
//!
//! Schemas are derived from the Rust types. The cross-field [`rules`] and the table of [`crate::unsupported`]
//! fields are attached as CEL validations.

pub(crate) mod bounds;
pub mod rules;
mod syntax;

use crate::strategies::{Altinity, CNPG, Etcd, FoundationDB, Job, MariaDB, MongoDB, Velero};
use crate::unsupported::{self, Shape, Unsupported};
use crate::{
    Artifact, Backup, BackupClass, BackupJob, BackupStore, ClusterRepository, DeletedSnapshot, Maintenance,
    Plan, Repository, RepositoryReplication, Restore, RestoreJob, Snapshot, SnapshotPolicy, SnapshotSchedule,
};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::{CustomResourceExt, Resource as _};
use serde_json::{Value, json};

/// The description of a field whose every value a CEL rule rejects.
const NOT_SUPPORTED: &str = "Not supported.";

/// A CEL validation rule (`x-kubernetes-validations`) of a CRD.
#[derive(Debug, Clone, Copy)]
pub struct Rule {
    /// Path of the schema node that carries the rule, such as `spec.backend`. `[]` selects list items.
    pub at: &'static str,
    /// CEL expression that is true for a valid `self`.
    pub rule: &'static str,
    /// Error message. Starts with the path of the offending field.
    pub message: &'static str,
}

const fn rule(at: &'static str, rule: &'static str, message: &'static str) -> Rule {
    Rule { at, rule, message }
}

/// All CRDs that Holdfast owns.
#[must_use]
pub fn all() -> Vec<CustomResourceDefinition> {
    vec![
        with_syntax_rules(repository()),
        with_syntax_rules(cluster_repository()),
        with_syntax_rules(policy()),
        with_syntax_rules(schedule()),
        snapshot(),
        restore(),
        with_syntax_rules(maintenance()),
        with_syntax_rules(replication()),
        with_validations(DeletedSnapshot::crd(), &[], rules::DELETED_SNAPSHOT),
        with_validations(Artifact::crd(), &[], rules::ARTIFACT),
        with_validations(BackupStore::crd(), &[], rules::STORE),
    ]
}

/// Applies `edit` to the CRD's schema, in its JSON form.
fn with_schema(crd: CustomResourceDefinition, edit: impl FnOnce(&mut Value)) -> CustomResourceDefinition {
    let mut value = json!(crd);
    edit(&mut value["spec"]["versions"][0]["schema"]["openAPIV3Schema"]);
    serde_json::from_value(value).expect("a valid CRD")
}

fn with_syntax_rules(crd: CustomResourceDefinition) -> CustomResourceDefinition {
    with_schema(crd, |schema| {
        syntax::add_rules(&mut schema["properties"]["spec"], "spec")
    })
}

pub(crate) fn repository() -> CustomResourceDefinition {
    with_validations(
        Repository::crd(),
        unsupported::REPOSITORY,
        &[rules::REPOSITORY, rules::NAMESPACED_REPOSITORY].concat(),
    )
}

pub(crate) fn cluster_repository() -> CustomResourceDefinition {
    with_validations(
        ClusterRepository::crd(),
        unsupported::REPOSITORY,
        &[rules::REPOSITORY, rules::CLUSTER_REPOSITORY].concat(),
    )
}

pub(crate) fn policy() -> CustomResourceDefinition {
    with_validations(SnapshotPolicy::crd(), unsupported::POLICY, rules::POLICY)
}

pub(crate) fn schedule() -> CustomResourceDefinition {
    with_validations(SnapshotSchedule::crd(), unsupported::SCHEDULE, rules::SCHEDULE)
}

pub(crate) fn snapshot() -> CustomResourceDefinition {
    with_atomic_status_fields(with_validations(
        Snapshot::crd(),
        unsupported::SNAPSHOT,
        rules::SNAPSHOT,
    ))
}

/// Keeps nested status fields out of `managedFields`, which the API server decodes three times for each object that it
/// lists (`docs/design/runtime.md#start`). A merge patch still changes single nested fields.
fn with_atomic_status_fields(crd: CustomResourceDefinition) -> CustomResourceDefinition {
    with_schema(crd, |schema| {
        let fields = schema["properties"]["status"]["properties"].as_object_mut();
        for field in fields.expect("a status").values_mut() {
            if field["type"] == "object" {
                field["x-kubernetes-map-type"] = json!("atomic");
            }
        }
    })
}

pub(crate) fn restore() -> CustomResourceDefinition {
    with_validations(Restore::crd(), unsupported::RESTORE, rules::RESTORE)
}

pub(crate) fn maintenance() -> CustomResourceDefinition {
    with_validations(Maintenance::crd(), unsupported::MAINTENANCE, rules::MAINTENANCE)
}

pub(crate) fn replication() -> CustomResourceDefinition {
    with_validations(
        RepositoryReplication::crd(),
        unsupported::REPLICATION,
        rules::REPLICATION,
    )
}

/// Cozystack's CRDs, for development and for clusters without Cozystack.
#[must_use]
pub fn cozystack() -> Vec<CustomResourceDefinition> {
    vec![
        with_validations(Plan::crd(), &[], &[]),
        with_validations(BackupJob::crd(), &[], rules::BACKUP_JOB),
        without_status_subresource(with_validations(Backup::crd(), &[], &[])),
        with_validations(BackupClass::crd(), &[], &[]),
        with_validations(RestoreJob::crd(), &[], &[]),
        strategy(Altinity::crd()),
        strategy(CNPG::crd()),
        strategy(Etcd::crd()),
        strategy(FoundationDB::crd()),
        strategy(Job::crd()),
        strategy(MariaDB::crd()),
        strategy(MongoDB::crd()),
        strategy(Velero::crd()),
    ]
}

fn without_status_subresource(mut crd: CustomResourceDefinition) -> CustomResourceDefinition {
    for version in &mut crd.spec.versions {
        version.subresources = None;
    }
    crd
}

/// Makes the spec free-form, because only the strategy's driver knows its fields.
fn strategy(crd: CustomResourceDefinition) -> CustomResourceDefinition {
    let mut value = serde_json::to_value(with_validations(crd, &[], &[])).expect("a CRD serializes");
    for version in value["spec"]["versions"].as_array_mut().into_iter().flatten() {
        version["schema"]["openAPIV3Schema"]["properties"]["spec"] =
            json!({ "type": "object", "x-kubernetes-preserve-unknown-fields": true });
    }
    serde_json::from_value(value).expect("a valid CRD")
}

/// CEL keywords, which must be escaped when used as field names.
const CEL_RESERVED: [&str; 21] = [
    "true",
    "false",
    "null",
    "in",
    "as",
    "break",
    "const",
    "continue",
    "else",
    "for",
    "function",
    "if",
    "import",
    "let",
    "loop",
    "package",
    "namespace",
    "return",
    "var",
    "void",
    "while",
];

fn cel_name(field: &str) -> String {
    if CEL_RESERVED.contains(&field) {
        format!("__{field}__")
    } else {
        field.to_owned()
    }
}

fn with_validations(
    crd: CustomResourceDefinition,
    fields: &[Unsupported],
    rules: &[Rule],
) -> CustomResourceDefinition {
    let mut value = serde_json::to_value(&crd).expect("a CRD serializes");

    // With cluster-scoped kinds, `kubectl get holdfast` would fail for tenants, and `kubectl delete` would reach
    // beyond the namespace. Nor should that command delete the entries of the recycle bin.
    if crd.spec.group == crate::names::GROUP
        && crd.spec.scope == "Namespaced"
        && crd.spec.names.kind != DeletedSnapshot::kind(&())
    {
        value["spec"]["names"]["categories"] = json!(["holdfast"]);
    }

    for version in value["spec"]["versions"].as_array_mut().into_iter().flatten() {
        let schema = &mut version["schema"]["openAPIV3Schema"];
        // Replaces the placeholder that kube derives, so that `kubectl explain` describes the kind.
        schema["description"] = schema["properties"]["spec"]["description"].clone();

        for field in fields {
            reject_field(schema, field);
        }
        if crd.spec.group == crate::names::GROUP {
            for field in unsupported::ignored(&crd.spec.names.kind) {
                reject_new_values(schema, field);
            }
        }
        for r in rules {
            add_rule(schema, r.at, json!({ "rule": r.rule, "message": r.message }));
        }

        if crd.spec.group == crate::names::GROUP {
            bounds::bound_scalars(&mut schema["properties"]["spec"]);
            shorten_repeated_descriptions(schema);
        }
        compact_security_contexts(schema);
        if is_written_by_users(&crd) {
            bounds::bound_input(&mut schema["properties"]["spec"], "spec");
        }

        drop_unknown_formats(schema);
        edit_descriptions(schema, join_lines);
    }

    serde_json::from_value(value).expect("a valid CRD")
}

/// Gives an unsupported field its type in Kopiur's API, and adds the rule that rejects it.
fn reject_field(schema: &mut Value, field: &Unsupported) {
    if let Some(node) = node(schema, &field.path()) {
        *node = shape(field.shape);
        node["description"] = json!(NOT_SUPPORTED);
    }

    let rule = format!("!has(self.{})", cel_name(field.field));
    add_rule(
        schema,
        field.parent,
        json!({ "rule": rule, "message": field.message() }),
    );
}

/// Adds a field that the Rust type lacks, with a rule that accepts it only in an object that already has it.
fn reject_new_values(schema: &mut Value, field: &Unsupported) {
    let rejecting = |of: Shape, rule: &str| {
        let mut node = shape(of);
        node["description"] = json!(NOT_SUPPORTED);
        node["x-kubernetes-validations"] =
            json!([{ "rule": rule, "message": field.message(), "optionalOldSelf": true }]);
        node
    };

    // The API server finds no two free-form objects equal, so their contents cannot be compared.
    let mut child = rejecting(field.shape, "oldSelf != null && oldSelf.hasValue()");
    if field.field == "trigger" {
        // A new value asks for a backup, and must not seem to have started one.
        child["properties"]["manual"] = rejecting(Shape::String, syntax::UNCHANGED);
    }
    node(schema, field.parent).expect("a parent")["properties"][field.field] = child;
}

/// The operator writes DeletedSnapshots and Artifacts, which must be able to record whatever a repository contains.
fn is_written_by_users(crd: &CustomResourceDefinition) -> bool {
    let kind = crd.spec.names.kind.as_str();
    kind == BackupStore::kind(&())
        || (crd.spec.group == crate::names::GROUP && kind != DeletedSnapshot::kind(&()))
}

fn shape(shape: Shape) -> Value {
    let any = json!({ "type": "object", "x-kubernetes-preserve-unknown-fields": true });
    match shape {
        Shape::Object => any,
        Shape::Objects => json!({ "type": "array", "items": any }),
        Shape::Strings => json!({ "type": "array", "items": { "type": "string" } }),
        Shape::String => json!({ "type": "string" }),
        Shape::Integer => json!({ "type": "integer" }),
        Shape::Boolean => json!({ "type": "boolean" }),
    }
}

fn add_rule(schema: &mut Value, path: &str, rule: Value) {
    let node = node(schema, path).unwrap_or_else(|| panic!("the schema has no {path}"));
    let list = node
        .as_object_mut()
        .expect("a schema node")
        .entry("x-kubernetes-validations")
        .or_insert_with(|| json!([]));
    list.as_array_mut().expect("a list").push(rule);
}

/// The schema of the field at `path`, in which `[]` selects list items.
fn node<'a>(schema: &'a mut Value, path: &str) -> Option<&'a mut Value> {
    let mut node = schema;
    for part in path.split('.') {
        let name = part.trim_end_matches("[]");
        node = node.get_mut("properties")?.get_mut(name)?;
        if part.ends_with("[]") {
            node = node.get_mut("items")?;
        }
    }
    Some(node)
}

/// Shortens the descriptions within Kubernetes' security context types, and adds the bounds that they lack.
fn compact_security_contexts(schema: &mut Value) {
    let fields = schema.get_mut("properties").and_then(Value::as_object_mut);
    for (name, field) in fields.into_iter().flatten() {
        if name != "securityContext" && name != "podSecurityContext" {
            compact_security_contexts(field);
            continue;
        }

        if let Some(properties) = field.get_mut("properties") {
            edit_descriptions(properties, first_sentence);
        }
        if let Some(groups) = node(field, "supplementalGroups") {
            groups["maxItems"] = json!(32);
        }
        if let Some(policy) = node(field, "fsGroupChangePolicy") {
            policy["enum"] = json!(["OnRootMismatch", "Always"]);
        }
    }
}

/// Keeps each CRD under 110 KB. Kubernetes or another field documents the children of these fields.
fn shorten_repeated_descriptions(schema: &mut Value) {
    for path in [
        "spec.maintenance.failurePolicy",
        "spec.maintenance.mover",
        "spec.maintenance.schedule",
        "spec.mover.tolerations[]",
        "spec.moverDefaults.cache",
        "spec.moverDefaults.resources",
        "spec.moverDefaults.tolerations[]",
        "spec.server.resources",
        "status.conditions[]",
        "status.pvcHealth.pvcs[]",
    ] {
        if let Some(children) = node(schema, path).and_then(|field| field.get_mut("properties")) {
            edit_descriptions(children, first_sentence);
        }
    }

    for path in [
        "spec.maintenance.mover.cache",
        "spec.maintenance.mover.podSecurityContext",
        "spec.maintenance.mover.securityContext",
        "spec.maintenance.mover.tolerations[]",
        "spec.server.podSecurityContext",
        "spec.server.securityContext",
    ] {
        if let Some(children) = node(schema, path).and_then(|field| field.get_mut("properties")) {
            edit_descriptions(children, |_| "See moverDefaults.".to_owned());
        }
    }
}

/// Calls `edit` with each description at and below `schema`.
fn edit_descriptions(schema: &mut Value, edit: fn(&str) -> String) {
    let Some(map) = schema.as_object_mut() else { return };

    if let Some(Value::String(text)) = map.get_mut("description") {
        *text = edit(text);
    }
    for child in map.values_mut() {
        edit_descriptions(child, edit);
    }
}

fn first_sentence(text: &str) -> String {
    match [". ", ".\n"].iter().filter_map(|end| text.find(end)).min() {
        Some(end) => text[..=end].to_owned(),
        None => text.to_owned(),
    }
}

/// Puts each paragraph and each list item on a single line, because `kubectl explain` wraps each line again.
fn join_lines(text: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for line in text.lines() {
        let words = line.trim_start();
        let marker = words.split(' ').next().unwrap_or_default();
        let is_numbered = marker.strip_suffix('.').is_some_and(|n| n.parse::<u8>().is_ok());
        let is_item = words != marker && (is_numbered || marker == "-" || marker == "*");

        match lines.last_mut() {
            Some(last) if !last.is_empty() && !words.is_empty() && !is_item => {
                last.push(' ');
                last.push_str(words);
            }
            _ => lines.push(line.to_owned()),
        }
    }
    lines.join("\n")
}

/// Removes the `uint*` formats, which the API server warns about. `minimum: 0` is equivalent.
fn drop_unknown_formats(node: &mut Value) {
    match node {
        Value::Object(map) => {
            if map
                .get("format")
                .and_then(Value::as_str)
                .is_some_and(|f| f.starts_with("uint"))
            {
                map.remove("format");
            }
            map.values_mut().for_each(drop_unknown_formats);
        }
        Value::Array(list) => list.iter_mut().for_each(drop_unknown_formats),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubectl_explain_describes_every_field() {
        fn walk(node: &Value, path: &str) {
            for (name, child) in node["properties"].as_object().into_iter().flatten() {
                let path = format!("{path}.{name}");
                assert!(child["description"].is_string(), "{path} needs a doc comment");
                walk(child, &path);
                walk(&child["items"], &path);
            }
        }
        for crd in all() {
            walk(
                &json!(crd.spec.versions[0].schema)["openAPIV3Schema"],
                &crd.spec.names.kind,
            );
        }
    }

    #[test]
    fn descriptions_keep_only_paragraph_and_list_breaks() {
        let field = |text: &str| json!({ "properties": { "description": { "description": text } } });
        let mut schema = field("Defaults to\n10.\n\nOne of:\n- a\n  b\n1. c");
        edit_descriptions(&mut schema, join_lines);
        assert_eq!(schema, field("Defaults to 10.\n\nOne of:\n- a b\n1. c"));
    }

    #[test]
    fn only_namespaced_backup_kinds_have_the_category() {
        let others = all()
            .into_iter()
            .map(|crd| crd.spec.names)
            .filter(|names| !names.categories.iter().flatten().any(|name| name == "holdfast"));
        assert_eq!(
            others.map(|names| names.kind).collect::<Vec<_>>(),
            ["ClusterRepository", "DeletedSnapshot", "Artifact", "BackupStore"]
        );
    }

    #[test]
    fn every_number_in_a_spec_is_bounded() {
        fn walk(node: &Value, path: &str) {
            let is_number = node["type"] == "integer" || node["type"] == "number";
            // A CEL rule rejects every value of an unsupported field.
            if is_number && node["description"] != NOT_SUPPORTED {
                assert!(node["minimum"].is_number(), "{path} needs a minimum");
                assert!(node["maximum"].is_number(), "{path} needs a maximum");
            }
            for (name, child) in node["properties"].as_object().into_iter().flatten() {
                walk(child, &format!("{path}.{name}"));
            }
            for child in [node.get("items"), node.get("additionalProperties")]
                .into_iter()
                .flatten()
            {
                walk(child, &format!("{path}[]"));
            }
        }
        // Only the operator writes Artifacts.
        for crd in all().into_iter().filter(|crd| crd.spec.names.kind != "Artifact") {
            let schema = json!(crd.spec.versions[0].schema);
            walk(
                &schema["openAPIV3Schema"]["properties"]["spec"],
                &crd.spec.names.kind,
            );
        }
    }

    #[test]
    fn each_crd_stays_under_110_kb() {
        for crd in all() {
            let bytes = serde_json::to_string(&crd).unwrap().len();
            assert!(
                bytes < 110_000,
                "{} has {bytes} bytes",
                crd.metadata.name.unwrap_or_default()
            );
        }
    }

    #[test]
    fn every_unsupported_field_is_in_the_schema() {
        let tables: [(&str, Vec<Unsupported>); 11] = [
            ("repositories", unsupported::REPOSITORY.to_vec()),
            ("clusterrepositories", unsupported::REPOSITORY.to_vec()),
            ("snapshotpolicies", unsupported::POLICY.to_vec()),
            ("snapshotschedules", unsupported::SCHEDULE.to_vec()),
            ("snapshots", unsupported::SNAPSHOT.to_vec()),
            ("restores", unsupported::RESTORE.to_vec()),
            ("maintenances", unsupported::MAINTENANCE.to_vec()),
            ("repositoryreplications", unsupported::REPLICATION.to_vec()),
            ("deletedsnapshots", Vec::new()),
            ("artifacts", Vec::new()),
            ("backupstores", Vec::new()),
        ];
        for (crd, (plural, fields)) in all().into_iter().zip(tables) {
            assert_eq!(crd.spec.names.plural, plural);
            let mut value = serde_json::to_value(&crd).unwrap();
            let schema = &mut value["spec"]["versions"][0]["schema"]["openAPIV3Schema"];
            for f in fields {
                assert!(node(schema, &f.path()).is_some(), "{plural} has no {}", f.path());
            }
        }
    }

    #[test]
    fn every_untyped_field_is_listed_as_unsupported() {
        // An `UnsupportedValue` field gets its type from the `unsupported` table. A field that is still
        // untyped is missing from the table, and would be accepted and ignored.
        fn walk(node: &Value, path: &str) {
            for (name, child) in node["properties"].as_object().into_iter().flatten() {
                let path = format!("{path}.{name}");
                let untyped =
                    child["type"].is_null() && child["x-kubernetes-preserve-unknown-fields"] == json!(true);
                assert!(
                    !untyped || child["properties"].is_object(),
                    "{path} would be ignored silently: give it a row in `unsupported`"
                );
                walk(child, &path);
                walk(&child["items"], &format!("{path}[]"));
            }
        }
        let untyped = serde_json::to_value(SnapshotPolicy::crd()).unwrap();
        let untyped =
            untyped["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"].clone();
        assert!(
            untyped["properties"]["preflight"]["type"].is_null(),
            "the walk would find nothing"
        );
        for crd in all() {
            let value = serde_json::to_value(&crd).unwrap();
            walk(&value["spec"]["versions"][0]["schema"]["openAPIV3Schema"], "");
        }
    }
}
