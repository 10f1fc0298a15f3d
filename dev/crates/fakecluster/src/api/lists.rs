//! LIST and WATCH for the fake API server, with selectors, pagination and bookmarks.
//!
//! Lists are sorted by namespace and name. Watches deliver each event once and in order, after the configured
//! lag. Requests for a compacted resource version return 410.

use super::error::ApiError;
use super::objects::{Event, EventType, Objects};
use super::path::ApiPath;
use super::{Lag, Server};
use axum::body::{Body, Bytes};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use futures::{StreamExt as _, stream};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

/// Decoded query parameters.
pub struct Query(BTreeMap<String, String>);

impl Query {
    pub fn parse(text: &str) -> Self {
        let pairs = text.split('&').filter_map(|pair| pair.split_once('='));
        Self(
            pairs
                .map(|(key, value)| (key.to_owned(), decoded(value)))
                .collect(),
        )
    }

    pub fn get(&self, key: &str) -> &str {
        self.0.get(key).map(String::as_str).unwrap_or_default()
    }

    pub fn is_watch(&self) -> bool {
        ["true", "1"].contains(&self.get("watch"))
    }

    pub fn is_dry(&self) -> bool {
        self.get("dryRun") == "All"
    }
}

fn decoded(text: &str) -> String {
    let mut bytes = Vec::new();
    let mut rest = text.bytes();
    while let Some(byte) = rest.next() {
        match byte {
            b'+' => bytes.push(b' '),
            b'%' => {
                let hex: Vec<u8> = rest.by_ref().take(2).collect();
                let hex = String::from_utf8_lossy(&hex).into_owned();
                bytes.push(u8::from_str_radix(&hex, 16).unwrap_or(b'%'));
            }
            other => bytes.push(other),
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Evaluates a label selector. Supports equality, inequality, existence and absence, or a single `in` term.
fn selected(object: &Value, selector: &str) -> bool {
    if let Some((key, values)) = selector
        .strip_suffix(')')
        .and_then(|term| term.split_once(" in ("))
    {
        return values
            .split(',')
            .any(|value| object["metadata"]["labels"][key] == value);
    }
    selector.split(',').filter(|s| !s.is_empty()).all(|term| {
        let labels = &object["metadata"]["labels"];
        if let Some((key, value)) = term.split_once("!=") {
            return labels[key] != value;
        }
        match (term.split_once('='), term.strip_prefix('!')) {
            (Some((key, value)), _) => labels[key.trim_end_matches('=')] == value.trim_start_matches('='),
            (None, Some(key)) => labels[key].is_null(),
            (None, None) => !labels[term].is_null(),
        }
    })
}

/// Evaluates a field selector.
fn has_fields(object: &Value, selector: &str) -> bool {
    let mut terms = selector.split(',').filter_map(|term| term.split_once('='));
    terms.all(|(path, value)| match path {
        "status.successful" => value.parse() == Ok(object["status"]["succeeded"].as_u64().unwrap_or(0)),
        _ => {
            let found = path
                .trim_end_matches('!')
                .split('.')
                .fold(object, |inner, key| &inner[key]);
            (found == value) != path.ends_with('!')
        }
    })
}

/// The position of an object in a list.
fn position(path: &str) -> Option<(Option<&str>, Option<&str>)> {
    ApiPath::parse(path).map(|p| (p.namespace, p.name))
}

impl Objects {
    /// Returns the matching objects of a collection in list order.
    pub fn members(&self, api_path: &ApiPath<'_>, selector: &str) -> Vec<(&str, &Value)> {
        let found = self.by_path.iter().filter(|(path, object)| {
            ApiPath::parse(path).is_some_and(|p| api_path.contains(&p)) && selected(object, selector)
        });
        let mut found: Vec<(&str, &Value)> = found.map(|(path, object)| (path.as_str(), object)).collect();
        found.sort_by_cached_key(|(path, _)| position(path));
        found
    }

    pub fn list(&self, api_path: &ApiPath<'_>, query: &Query) -> Result<Value, ApiError> {
        let mut found = self.members(api_path, query.get("labelSelector"));
        found.retain(|(_, object)| has_fields(object, query.get("fieldSelector")));
        let limit = query.get("limit").parse().unwrap_or(0);
        // The continue token is `<resource version>.<path of the last object>`.
        let (version, skip) = match query.get("continue").split_once('.') {
            Some((version, last)) => (
                version.parse().unwrap_or_default(),
                found.partition_point(|(path, _)| position(path) <= position(last)),
            ),
            None => (self.version, 0),
        };
        if version < self.compacted {
            return Err(ApiError::expired(
                "The provided continue parameter is too old to display a consistent list result. You can start a new list without the continue parameter, or use the continue token in this response to retrieve the remainder of the results. Continuing with the provided token results in an inconsistent list - objects that were created, modified, or deleted between the time the first chunk was returned and now may show up in the list.",
            ));
        }
        let mut meta = json!({ "resourceVersion": version.to_string() });
        let rest = found.len().saturating_sub(skip);
        let page = if limit == 0 { rest } else { limit.min(rest) };
        if page < rest {
            meta["continue"] = json!(format!("{version}.{}", found[skip + page - 1].0));
            if query.get("labelSelector").is_empty() {
                meta["remainingItemCount"] = json!(rest - page);
            }
        }
        let items = found.iter().skip(skip).take(page).map(|(_, object)| {
            let mut object = (*object).clone();
            if let (false, Some(map)) = (api_path.is_custom(), object.as_object_mut()) {
                map.remove("kind");
                map.remove("apiVersion");
            }
            object
        });
        let version = if api_path.group.is_empty() {
            api_path.version.to_owned()
        } else {
            format!("{}/{}", api_path.group, api_path.version)
        };
        Ok(json!({
            "apiVersion": version, "kind": list_kind(api_path.plural), "metadata": meta, "items": items.collect::<Vec<_>>(),
        }))
    }
}

fn list_kind(plural: &str) -> String {
    let kind = match plural {
        "repositories" => "Repository",
        "clusterrepositories" => "ClusterRepository",
        "snapshotpolicies" => "SnapshotPolicy",
        "snapshotschedules" => "SnapshotSchedule",
        "restores" => "Restore",
        "repositoryreplications" => "RepositoryReplication",
        "maintenances" => "Maintenance",
        "snapshots" => "Snapshot",
        "deletedsnapshots" => "DeletedSnapshot",
        "configmaps" => "ConfigMap",
        "namespaces" => "Namespace",
        "leases" => "Lease",
        "jobs" => "Job",
        "pods" => "Pod",
        _ => "",
    };
    format!("{kind}List")
}

/// An open watch.
struct Watch {
    server: Server,
    path: String,
    selector: String,
    fields: String,
    /// The last delivered resource version.
    version: u64,
    bookmarks: bool,
    ends: tokio::time::Instant,
    finished: bool,
}

impl Server {
    pub(super) fn watch(&self, path: &str, query: &Query) -> Response {
        let seconds = query.get("timeoutSeconds").parse().unwrap_or(1_800);
        let mut watch = Watch {
            server: self.clone(),
            path: path.to_owned(),
            selector: query.get("labelSelector").to_owned(),
            fields: query.get("fieldSelector").to_owned(),
            version: query.get("resourceVersion").parse().unwrap_or_default(),
            bookmarks: query.get("allowWatchBookmarks") == "true",
            ends: tokio::time::Instant::now() + Duration::from_secs(seconds),
            finished: false,
        };
        // A watch from version 0 starts with the current objects.
        let mut current = Vec::new();
        if let Some(api_path) = ApiPath::parse(path)
            && watch.version == 0
        {
            let objects = self.objects();
            watch.version = objects.version;
            let members = objects.members(&api_path, &watch.selector).into_iter();
            let members = members.filter(|(_, object)| has_fields(object, &watch.fields));
            current.extend(members.map(|(_, object)| json!({ "type": "ADDED", "object": object })));
        }
        let changes = stream::unfold(
            watch,
            |mut watch| async move { Some((watch.next().await?, watch)) },
        );
        let lines = stream::iter(current)
            .chain(changes)
            .map(|line| Ok::<_, Infallible>(Bytes::from(format!("{line}\n"))));
        (StatusCode::OK, Body::from_stream(lines)).into_response()
    }
}

impl Watch {
    async fn next(&mut self) -> Option<Value> {
        while !self.finished {
            let (line, wait) = self.poll();
            if line.is_some() {
                return line;
            }
            let changed = self.server.changed();
            // Wake up when a delayed event becomes due, even if nothing else changes.
            let _ = tokio::time::timeout_at(self.ends.min(wait), changed).await;
            if tokio::time::Instant::now() >= self.ends {
                self.finished = true;
                if self.bookmarks {
                    return Some(self.bookmark());
                }
            }
        }
        None
    }

    fn bookmark(&self) -> Value {
        json!({ "type": "BOOKMARK", "object": {
            "kind": "", "apiVersion": "", "metadata": { "resourceVersion": self.version.to_string() },
        }})
    }

    /// Returns the next event if one is due, and the time at which to poll again.
    fn poll(&mut self) -> (Option<Value>, tokio::time::Instant) {
        let never = self.ends;
        let server = self.server.clone();
        let objects = server.objects();
        if self.version < objects.compacted {
            self.finished = true;
            let message = format!(
                "too old resource version: {} ({})",
                self.version, objects.compacted
            );
            let error = ApiError::expired(&message).body();
            return (Some(json!({ "type": "ERROR", "object": error })), never);
        }
        let Some(api_path) = ApiPath::parse(&self.path) else {
            return (None, never);
        };
        let first = objects.events.partition_point(|e| e.version <= self.version);
        for event in &objects.events[first..] {
            let in_collection = ApiPath::parse(&event.path).is_some_and(|p| api_path.contains(&p));
            if in_collection
                && selected(&event.object, &self.selector)
                && has_fields(&event.object, &self.fields)
            {
                match server.due(event, objects.served) {
                    Lag::Due => {}
                    Lag::Until(at) => return (None, at),
                }
                self.version = event.version;
                return (Some(line(event)), never);
            }
            if server.due(event, objects.served) == Lag::Due {
                self.version = event.version;
            }
        }
        (None, never)
    }
}

fn line(event: &Event) -> Value {
    let event_type = match event.event_type {
        EventType::Added => "ADDED",
        EventType::Modified => "MODIFIED",
        EventType::Deleted => "DELETED",
    };
    json!({ "type": event_type, "object": event.object })
}
