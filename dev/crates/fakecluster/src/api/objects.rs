//! Object storage for the fake API server.
//!
//! Implements resource versions, the status subresource, immutable metadata, finalizers and watch events. It
//! does no defaulting, pruning or schema validation. `put`, `edit` and `remove` are for test setup and bypass
//! all checks.

use super::error::ApiError;
use super::path::ApiPath;
use super::update::{
    changed, desired, drop_key, kind, parse_path, remove_empty_fields, restore_read_only_fields, text,
};
use axum::http::StatusCode;
use holdfast_protocol::browse::digest;
use holdfast_runtime::clock::Clock;
use serde_json::{Value, json};
use std::collections::BTreeMap;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventType {
    Added,
    Modified,
    Deleted,
}

/// A watch event.
#[derive(Debug, Clone)]
pub struct Event {
    pub version: u64,
    pub event_type: EventType,
    pub path: String,
    pub object: Value,
    /// Number of requests served before this event.
    pub after: usize,
}

pub struct Objects {
    pub by_path: BTreeMap<String, Value>,
    pub version: u64,
    /// How many UIDs each path has had, and how many names each `generateName`.
    generated: BTreeMap<String, u64>,
    /// Makes the UIDs of two clusters differ.
    pub uid_seed: i64,
    pub events: Vec<Event>,
    /// Resource versions older than this are compacted.
    pub compacted: u64,
    /// Number of requests served.
    pub served: usize,
    /// Complete foreground deletions immediately, as if there were no dependents.
    pub no_dependents: bool,
    pub clock: Clock,
}

/// The body of an update or patch.
pub enum Change<'a> {
    Replace(&'a Value),
    Merge(&'a Value),
    Json(&'a Value),
}

impl Objects {
    pub fn new(clock: Clock) -> Self {
        Self {
            by_path: BTreeMap::new(),
            version: 0,
            generated: BTreeMap::new(),
            uid_seed: 0,
            events: Vec::new(),
            compacted: 0,
            served: 0,
            no_dependents: false,
            clock,
        }
    }

    /// Returns the current time in API format.
    pub fn time(&self) -> String {
        self.clock.now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
    }

    fn count(&mut self, key: &str) -> u64 {
        let count = self.generated.entry(key.to_owned()).or_default();
        *count += 1;
        *count
    }

    /// A UID does not depend on other objects, so the names and schedules that derive from it are the same in each run.
    fn new_uid(&mut self, path: &str) -> Value {
        let hash = digest(format!("{path} {} {}", self.count(path), self.uid_seed).as_bytes());
        json!(format!("{}-0000-4000-8000-{}", &hash[..8], &hash[8..20]))
    }

    /// Increments an object's resource version without emitting an event.
    pub fn bump(&mut self, path: &str) {
        self.version += 1;
        if let Some(object) = self.by_path.get_mut(path) {
            object["metadata"]["resourceVersion"] = json!(self.version.to_string());
        }
    }

    /// Stores an object and emits an event.
    fn store(&mut self, path: &str, mut object: Value, event_type: EventType) -> Value {
        self.version += 1;
        object["metadata"]["resourceVersion"] = json!(self.version.to_string());
        if event_type == EventType::Deleted {
            self.by_path.remove(path);
        } else {
            self.by_path.insert(path.to_owned(), object.clone());
        }
        self.events.push(Event {
            version: self.version,
            event_type,
            path: path.to_owned(),
            object: object.clone(),
            after: self.served,
        });
        object
    }

    /// Creates or overwrites an object, including its status.
    pub fn put(&mut self, path: &str, mut object: Value) {
        let before = self.by_path.get(path);
        let event_type = if before.is_some() {
            EventType::Modified
        } else {
            EventType::Added
        };
        let time = self.time();
        let meta = &mut object["metadata"];
        if meta["uid"].is_null() {
            meta["uid"] = self.new_uid(path);
        }
        if meta["creationTimestamp"].is_null() {
            meta["creationTimestamp"] = json!(time);
        }
        self.store(path, object, event_type);
    }

    /// Removes an object, ignoring finalizers.
    pub fn remove(&mut self, path: &str) -> Option<Value> {
        let object = self.by_path.get(path).cloned()?;
        Some(self.store(path, object, EventType::Deleted))
    }

    pub fn edit(&mut self, path: &str, change: impl FnOnce(&mut Value)) {
        if let Some(mut object) = self.by_path.get(path).cloned() {
            change(&mut object);
            self.store(path, object, EventType::Modified);
        }
    }

    pub fn create(&mut self, collection: &str, body: &Value, dry: bool) -> Result<Value, ApiError> {
        let api_path = parse_path(collection)?;
        let mut object = body.clone();
        if let (None, Some(prefix)) = (
            object["metadata"]["name"].as_str(),
            object["metadata"]["generateName"].as_str(),
        ) {
            object["metadata"]["name"] = json!(format!("{prefix}{:05}", self.count(prefix)));
        }
        let name = object["metadata"]["name"].as_str().unwrap_or_default().to_owned();
        if object["metadata"]["resourceVersion"]
            .as_str()
            .is_some_and(|v| !v.is_empty())
        {
            return Err(ApiError::plain(
                StatusCode::INTERNAL_SERVER_ERROR,
                "",
                "resourceVersion should not be set on objects to be created",
            ));
        }
        if let Some(namespace) = api_path.namespace {
            let namespaces = ApiPath {
                group: "",
                plural: "namespaces",
                ..api_path
            };
            match self.by_path.get(&format!("/api/v1/namespaces/{namespace}")) {
                None => return Err(ApiError::not_found(&namespaces, namespace)),
                Some(n) if !n["metadata"]["deletionTimestamp"].is_null() => {
                    return Err(ApiError::terminating(&api_path, &name, namespace));
                }
                Some(_) => object["metadata"]["namespace"] = json!(namespace),
            }
        }
        let path = format!("{collection}/{name}");
        if self.by_path.contains_key(&path) {
            return Err(ApiError::exists(&api_path, &name));
        }
        if api_path.plural == "namespaces" && api_path.group.is_empty() {
            object["spec"] = json!({ "finalizers": ["kubernetes"] });
            object["status"] = json!({ "phase": "Active" });
            object["metadata"]["labels"]["kubernetes.io/metadata.name"] = json!(name);
        } else if api_path.is_custom() || api_path.plural == "artifacts" {
            drop_key(&mut object, "status");
        } else if api_path.has_status() {
            object["status"] = json!({});
        }
        let time = self.time();
        let uid = self.new_uid(&path);
        let meta = &mut object["metadata"];
        meta["uid"] = uid;
        meta["creationTimestamp"] = json!(time);
        drop_key(meta, "deletionTimestamp");
        if api_path.has_generation() {
            meta["generation"] = json!(1);
        }
        remove_empty_fields(&mut object);
        if dry {
            return Ok(object);
        }
        Ok(self.store(&path, object, EventType::Added))
    }

    pub fn update(&mut self, path: &str, change: &Change<'_>, dry: bool) -> Result<Value, ApiError> {
        let api_path = parse_path(path)?;
        let name = api_path.name.unwrap_or_default();
        let is_status = api_path.sub == Some("status");
        let object_path = if is_status {
            path.trim_end_matches("/status")
        } else {
            path
        };
        if let Change::Replace(body) = change
            && body["metadata"]["name"] != name
        {
            let named = text(&body["metadata"]["name"]);
            let message =
                format!("the name of the object ({named}) does not match the name on the URL ({name})");
            return Err(ApiError::plain(StatusCode::BAD_REQUEST, "BadRequest", &message));
        }
        let old = self.by_path.get(object_path).cloned();
        let old = old.ok_or_else(|| ApiError::not_found(&api_path, name))?;
        let mut new = changed(&old, change)?;
        let version = new["metadata"]["resourceVersion"].as_str().unwrap_or_default();
        if version.is_empty() && matches!(change, Change::Replace(_)) && api_path.is_custom() {
            let why = "Invalid value: 0: must be specified for an update";
            let field = "metadata.resourceVersion";
            return Err(ApiError::invalid(
                api_path.plural,
                &api_path,
                name,
                field,
                "FieldValueInvalid",
                why,
            ));
        }
        if !version.is_empty() && new["metadata"]["resourceVersion"] != old["metadata"]["resourceVersion"] {
            return Err(ApiError::modified(&api_path, name));
        }
        let uid = &new["metadata"]["uid"];
        if !uid.is_null() && *uid != old["metadata"]["uid"] {
            let why = format!("Invalid value: {uid}: field is immutable");
            let field = "metadata.uid";
            let label = "FieldValueInvalid";
            return Err(ApiError::invalid(kind(&old), &api_path, name, field, label, &why));
        }
        restore_read_only_fields(&api_path, is_status, &old, &mut new);
        remove_empty_fields(&mut new);
        let finalizers = |o: &Value| {
            o["metadata"]["finalizers"]
                .as_array()
                .cloned()
                .unwrap_or_default()
        };
        let deleting = !old["metadata"]["deletionTimestamp"].is_null();
        let added: Vec<Value> = finalizers(&new)
            .into_iter()
            .filter(|f| !finalizers(&old).contains(f))
            .collect();
        if deleting && !added.is_empty() {
            let list: Vec<String> = added.iter().map(ToString::to_string).collect();
            let why = format!(
                "Forbidden: no new finalizers can be added if the object is being deleted, found new finalizers []string{{{}}}",
                list.join(", ")
            );
            let field = "metadata.finalizers";
            return Err(ApiError::invalid(
                kind(&old),
                &api_path,
                name,
                field,
                "FieldValueForbidden",
                &why,
            ));
        }
        if api_path.has_generation() && !is_status && desired(&old) != desired(&new) {
            let generation = old["metadata"]["generation"].as_i64().unwrap_or_default();
            new["metadata"]["generation"] = json!(generation + 1);
        }
        if new == old || dry {
            return Ok(new);
        }
        if deleting && finalizers(&new).is_empty() {
            // The event gets a new resource version, but the response keeps the previous one.
            self.store(object_path, new.clone(), EventType::Deleted);
            return Ok(new);
        }
        Ok(self.store(object_path, new, EventType::Modified))
    }

    pub fn delete(&mut self, path: &str, options: &Value, dry: bool) -> Result<Value, ApiError> {
        let api_path = parse_path(path)?;
        let name = api_path.name.unwrap_or_default();
        let old = self.by_path.get(path).cloned();
        let mut object = old.ok_or_else(|| ApiError::not_found(&api_path, name))?;
        for (key, label) in [("uid", "UID"), ("resourceVersion", "ResourceVersion")] {
            let wanted = &options["preconditions"][key];
            let found = &object["metadata"][key];
            if !wanted.is_null() && wanted != found {
                let wanted = text(wanted);
                let found = text(found);
                return Err(ApiError::precondition(
                    kind(&object),
                    &api_path,
                    name,
                    label,
                    wanted,
                    found,
                ));
            }
        }
        let before = object.clone();
        let foreground = options["propagationPolicy"] == "Foreground" && !self.no_dependents;
        let meta = &mut object["metadata"];
        if foreground {
            let list = meta["finalizers"].as_array().cloned().unwrap_or_default();
            if !list.contains(&json!("foregroundDeletion")) {
                meta["finalizers"] = Value::from([list, vec![json!("foregroundDeletion")]].concat());
            }
        }
        let waits = meta["finalizers"].as_array().is_some_and(|list| !list.is_empty())
            || (api_path.plural == "namespaces" && api_path.group.is_empty());
        if !waits {
            if !dry {
                self.store(path, before.clone(), EventType::Deleted);
            }
            let mut details =
                json!({ "name": name, "kind": api_path.plural, "uid": before["metadata"]["uid"] });
            if !api_path.group.is_empty() {
                details["group"] = json!(api_path.group);
            }
            return Ok(json!({
                "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "details": details,
            }));
        }
        if meta["deletionTimestamp"].is_null() {
            meta["deletionTimestamp"] = json!(self.time());
            meta["deletionGracePeriodSeconds"] = json!(0);
            if let Some(generation) = meta["generation"].as_i64() {
                meta["generation"] = json!(generation + 1);
            }
        }
        if api_path.plural == "namespaces" {
            drop_key(&mut object["metadata"], "deletionGracePeriodSeconds");
            object["status"]["phase"] = json!("Terminating");
        }
        if object == before || dry {
            return Ok(object);
        }
        Ok(self.store(path, object, EventType::Modified))
    }
}
