//! Sends API requests and logs the responses in a normalized form, so that two API servers can be compared.
//!
//! UIDs become `uid N`, a resourceVersion becomes `same` or `new`, timestamps become `time` and the namespace
//! `NS`. Managed fields are dropped.

use axum::body::{Body, to_bytes};
use axum::http::{Method, Request};
use kube::Client;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Request content type.
#[derive(Debug, Clone, Copy)]
enum ContentType {
    Json,
    Merge,
    Patch,
}

impl ContentType {
    fn content_type(self) -> &'static str {
        match self {
            Self::Json => "application/json",
            Self::Merge => "application/merge-patch+json",
            Self::Patch => "application/json-patch+json",
        }
    }
}

/// Runs operations against one server.
pub struct Runner {
    client: Client,
    pub namespace: String,
    uids: Vec<String>,
    versions: BTreeMap<String, String>,
    /// Operation names and normalized responses.
    pub log: Vec<(String, Value)>,
}

impl Runner {
    pub fn new(client: Client, namespace: &str) -> Self {
        Self {
            client,
            namespace: namespace.to_owned(),
            uids: Vec::new(),
            versions: BTreeMap::new(),
            log: Vec::new(),
        }
    }

    /// Sends and logs one request, and returns the raw response body.
    async fn record(
        &mut self,
        name: &str,
        method: Method,
        path: &str,
        body: Option<(ContentType, Value)>,
    ) -> Value {
        let (code, text) = self.send(method, path, body).await;
        let raw: Value = serde_json::from_str(&text).unwrap_or_else(|_| json!({ "text": text }));
        let normalized = self.normalized(&raw);
        self.log
            .push((name.to_owned(), json!({ "code": code, "answer": normalized })));
        raw
    }

    pub async fn get(&mut self, name: &str, path: &str) -> Value {
        self.record(name, Method::GET, path, None).await
    }

    pub async fn post(&mut self, name: &str, path: &str, body: Value) -> Value {
        self.record(name, Method::POST, path, Some((ContentType::Json, body)))
            .await
    }

    pub async fn put(&mut self, name: &str, path: &str, body: Value) -> Value {
        self.record(name, Method::PUT, path, Some((ContentType::Json, body)))
            .await
    }

    pub async fn merge(&mut self, name: &str, path: &str, body: Value) -> Value {
        self.record(name, Method::PATCH, path, Some((ContentType::Merge, body)))
            .await
    }

    pub async fn patch(&mut self, name: &str, path: &str, body: Value) -> Value {
        self.record(name, Method::PATCH, path, Some((ContentType::Patch, body)))
            .await
    }

    pub async fn delete(&mut self, name: &str, path: &str, options: Value) -> Value {
        self.record(name, Method::DELETE, path, Some((ContentType::Json, options)))
            .await
    }

    /// Runs a watch to its timeout and logs the events.
    pub async fn watch(&mut self, name: &str, path: &str) {
        let (code, text) = self.send(Method::GET, path, None).await;
        let events = text
            .lines()
            .filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let events: Vec<Value> = events
            .filter(|e| e["type"] != "BOOKMARK")
            .map(|e| json!({ "type": e["type"], "name": e["object"]["metadata"]["name"], "kind": e["object"]["kind"] }))
            .collect();
        self.log
            .push((name.to_owned(), json!({ "code": code, "events": events })));
    }

    async fn send(&self, method: Method, path: &str, body: Option<(ContentType, Value)>) -> (u16, String) {
        let mut request = Request::builder().method(method).uri(path);
        let mut bytes = Vec::new();
        if let Some((form, body)) = body {
            request = request.header("content-type", form.content_type());
            bytes = serde_json::to_vec(&body).unwrap();
        }
        let request = request.body(kube::client::Body::from(bytes)).unwrap();
        let answer = self.client.send(request).await.unwrap();
        let code = answer.status().as_u16();
        let bytes = to_bytes(Body::new(answer.into_body()), 10_000_000).await.unwrap();
        (code, String::from_utf8_lossy(&bytes).into_owned())
    }

    fn normalized(&mut self, raw: &Value) -> Value {
        let mut normalized = raw.clone();
        if let Some(items) = normalized["items"].as_array() {
            let rows: Vec<Value> = items
                .iter()
                .map(|item| item["metadata"]["name"].clone())
                .collect();
            let meta = &raw["metadata"];
            return json!({
                "kind": raw["kind"], "apiVersion": raw["apiVersion"], "names": rows,
                "more": meta["continue"].is_string(), "left": meta["remainingItemCount"],
                "version": meta["resourceVersion"].is_string(),
            });
        }
        let of_object = normalized["metadata"]["uid"].as_str().map(str::to_owned);
        if let Some(uid) = &of_object {
            let version = normalized["metadata"]["resourceVersion"]
                .as_str()
                .unwrap_or_default()
                .to_owned();
            let before = self.versions.insert(uid.clone(), version.clone());
            normalized["metadata"]["resourceVersion"] = json!(if before.as_ref() == Some(&version) {
                "same"
            } else {
                "new"
            });
        }
        if let Some(meta) = normalized["metadata"].as_object_mut() {
            meta.remove("managedFields");
        }
        // The fake does not implement Job defaulting.
        if normalized["kind"] == "Job" {
            normalized["spec"] = Value::Null;
            for key in ["labels", "annotations"] {
                normalized["metadata"][key] = Value::Null;
            }
        }
        self.scrub(&mut normalized);
        normalized
    }

    /// Replaces server-specific values with placeholders.
    fn scrub(&mut self, value: &mut Value) {
        match value {
            Value::Object(map) => {
                for (key, value) in map.iter_mut() {
                    if key == "uid"
                        && let Some(uid) = value.as_str().map(str::to_owned)
                        && !self.uids.contains(&uid)
                    {
                        self.uids.push(uid);
                    }
                    if key.ends_with("Timestamp") && value.is_string() {
                        *value = json!("time");
                    }
                    self.scrub(value);
                }
                map.retain(|_, v| !v.is_null());
            }
            Value::Array(list) => list.iter_mut().for_each(|v| self.scrub(v)),
            Value::String(text) => {
                for (n, uid) in self.uids.iter().enumerate() {
                    *text = text.replace(uid.as_str(), &format!("uid {n}"));
                }
                *text = text.replace(&self.namespace, "NS");
                // Precondition errors quote resourceVersions.
                let sentence = "does not match the ResourceVersion in record (";
                if let Some((before, after)) = text.split_once(sentence) {
                    let after = after.trim_start_matches(|c: char| c.is_ascii_digit());
                    *text = format!("{before}{sentence}{after}");
                }
            }
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }
}
