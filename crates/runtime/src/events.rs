//! Publishes Kubernetes events (`events.k8s.io/v1`).
//!
//! Publishing is best effort and never fails a reconcile. Text is truncated to the API's limits, and repeats
//! within six minutes are merged into a series.

use holdfast_api::conditions::Reason;
use holdfast_api::events::Subject;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::api::events::v1;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta};
use kube::Api;
use kube::api::PostParams;
use kube::runtime::events::{Event, EventType, Recorder, Reporter};
use std::time::Duration;

/// Longest note the API accepts, in bytes.
pub const NOTE_LIMIT: usize = 1_024;
/// Longest action and instance name the API accepts, in bytes.
const NAME_LIMIT: usize = 128;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// A reference with only the API version and the kind of `K`. The caller adds the fields that identify the object.
#[must_use]
pub fn reference_of_kind<K: kube::Resource<DynamicType = ()>>() -> ObjectReference {
    ObjectReference {
        api_version: Some(K::api_version(&()).into_owned()),
        kind: Some(K::kind(&()).into_owned()),
        ..ObjectReference::default()
    }
}

/// The result of publishing an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Published {
    /// The event was created.
    Yes,
    /// The namespace is terminating or missing. The caller can publish on another object instead.
    NamespaceTerminating,
    /// The request failed, and the error was logged.
    No,
}

/// Publishes events in the operator's name.
#[derive(Clone)]
pub struct Events {
    recorder: Recorder,
    reporter: Reporter,
    client: kube::Client,
}

impl Events {
    /// Events reported by `instance` (the pod's name).
    #[must_use]
    pub fn new(client: kube::Client, instance: &str) -> Self {
        let reporter = Reporter {
            controller: holdfast_api::names::MANAGED_BY.to_owned(),
            instance: Some(truncate(instance, NAME_LIMIT)),
        };
        Self {
            recorder: Recorder::new(client.clone(), reporter.clone()),
            reporter,
            client,
        }
    }

    /// Publishes a Warning under a fixed name, so that retries and other replicas cannot duplicate it.
    pub async fn publish_once(
        &self,
        name: &str,
        about: &ObjectReference,
        reason: Reason,
        note: &str,
        action: &str,
    ) -> Published {
        let namespace = about.namespace.clone().unwrap_or_default();
        let event = v1::Event {
            metadata: ObjectMeta {
                name: Some(name.to_owned()),
                namespace: Some(namespace.clone()),
                ..ObjectMeta::default()
            },
            type_: Some("Warning".to_owned()),
            reason: Some(reason.to_string()),
            note: Some(truncate(note, NOTE_LIMIT)),
            action: Some(truncate(action, NAME_LIMIT)),
            event_time: Some(MicroTime(Timestamp::now())),
            regarding: Some(about.clone()),
            reporting_controller: Some(self.reporter.controller.clone()),
            reporting_instance: self.reporter.instance.clone(),
            ..v1::Event::default()
        };

        let events: Api<v1::Event> = Api::namespaced(self.client.clone(), &namespace);
        let create = async {
            match events.create(&PostParams::default(), &event).await {
                Err(kube::Error::Api(status)) if status.code == 409 => Ok(()),
                result => result.map(drop),
            }
        };
        send(create, about, reason).await
    }

    /// Publishes a Warning event.
    pub async fn warn(&self, about: &impl Subject, reason: Reason, note: &str, action: &str) {
        self.publish(about, EventType::Warning, reason, note, action)
            .await;
    }

    /// Publishes one event about an object.
    pub async fn publish(
        &self,
        about: &impl Subject,
        type_: EventType,
        reason: Reason,
        note: &str,
        action: &str,
    ) -> Published {
        let event = Event {
            type_,
            reason: reason.to_string(),
            note: Some(truncate(note, NOTE_LIMIT)),
            action: truncate(action, NAME_LIMIT),
            secondary: None,
        };
        let about = about.reference();
        send(self.recorder.publish(&event, &about), &about, reason).await
    }
}

async fn send(
    request: impl Future<Output = kube::Result<()>>,
    about: &ObjectReference,
    reason: Reason,
) -> Published {
    let error = match tokio::time::timeout(REQUEST_TIMEOUT, request).await {
        Ok(Ok(())) => {
            tracing::debug!(%reason, object = about.name, "published an event");
            return Published::Yes;
        }
        Ok(Err(error)) => error,
        Err(elapsed) => kube::Error::Service(elapsed.into()),
    };

    let published = classify(&error);
    if published == Published::No {
        tracing::warn!(%error, %reason, object = about.name, "cannot publish an event");
    }
    published
}

/// Distinguishes a terminating namespace from other errors.
fn classify(error: &kube::Error) -> Published {
    let kube::Error::Api(status) = error else {
        return Published::No;
    };

    let in_causes = status.details.as_ref().is_some_and(|details| {
        details
            .causes
            .iter()
            .any(|cause| cause.reason == "NamespaceTerminating")
    });
    // Older API servers report the cause only in the message.
    let in_message = status.code == 403 && status.message.contains("because it is being terminated");
    let is_missing = status.code == 404
        && status
            .details
            .as_ref()
            .is_some_and(|details| details.kind == "namespaces");

    if in_causes || in_message || is_missing {
        Published::NamespaceTerminating
    } else {
        Published::No
    }
}

/// Truncates to at most `limit` bytes at a character boundary, adding an ellipsis.
fn truncate(text: &str, limit: usize) -> String {
    if text.len() <= limit {
        return text.to_owned();
    }

    let mark = '…';
    let end = text.floor_char_boundary(limit - mark.len_utf8());
    format!("{}{mark}", &text[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn note_is_truncated_at_a_character_boundary() {
        assert_eq!(truncate("short", NOTE_LIMIT), "short");
        for character in ["a", "ä", "…", "🗄"] {
            let long = character.repeat(NOTE_LIMIT + 1);
            let short = truncate(&long, NOTE_LIMIT);
            assert!(short.len() <= NOTE_LIMIT && short.len() > NOTE_LIMIT - 8 && short.ends_with('…'));
        }
        assert_eq!(
            truncate(&"x".repeat(NOTE_LIMIT), NOTE_LIMIT),
            "x".repeat(NOTE_LIMIT)
        );
    }

    fn api_error(json: serde_json::Value) -> kube::Error {
        kube::Error::Api(serde_json::from_value(json).expect("a Status"))
    }

    #[test]
    fn terminating_namespace_is_distinguished_from_rbac_denial() {
        let terminating = serde_json::json!({
            "kind": "Status", "status": "Failure", "code": 403, "reason": "Forbidden",
            "message": "events is forbidden: unable to create new content in namespace a because it is being terminated",
            "details": {"causes": [{"reason": "NamespaceTerminating", "message": "namespace a is being terminated"}]},
        });
        assert_eq!(classify(&api_error(terminating)), Published::NamespaceTerminating);
        let message_only = serde_json::json!({
            "kind": "Status", "status": "Failure", "code": 403, "reason": "Forbidden",
            "message": "unable to create new content in namespace a because it is being terminated",
        });
        assert_eq!(
            classify(&api_error(message_only)),
            Published::NamespaceTerminating
        );
        let gone = serde_json::json!({
            "kind": "Status", "status": "Failure", "code": 404, "reason": "NotFound",
            "message": "namespaces \"a\" not found", "details": {"kind": "namespaces", "name": "a"},
        });
        assert_eq!(classify(&api_error(gone)), Published::NamespaceTerminating);
        let forbidden = serde_json::json!({
            "kind": "Status", "status": "Failure", "code": 403, "reason": "Forbidden",
            "message": "events.events.k8s.io is forbidden: User \"x\" cannot create resource \"events\"",
        });
        assert_eq!(classify(&api_error(forbidden)), Published::No);
    }
}
