//! Reads an AdmissionReview from a caller that may not be the API server.
//!
//! These types have only the fields that the webhook uses. Those of kube also keep free-form JSON, such as
//! `managedFields`, which can take a hundred times its size in memory.

use axum::body::Body;
use futures::StreamExt as _;
use holdfast_api::backups::{BackupJobSpec, JobPhase};
use holdfast_api::reference::{MAX_NAME_BYTES, is_name};
use kube::core::admission::Operation;
use serde::Deserialize;

/// Fits a new BackupJob with the 256 KiB of annotations that Kubernetes allows.
const BODY_LIMIT: usize = 288 * 1024;

#[derive(Deserialize)]
struct Review {
    request: ReviewRequest,
}

/// An `AdmissionRequest` of `admission.k8s.io/v1`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ReviewRequest {
    pub uid: String,
    pub name: String,
    pub namespace: String,
    pub operation: Operation,
    pub object: Option<Job>,
    pub old_object: Option<Job>,
    pub dry_run: Option<bool>,
}

#[derive(Deserialize)]
pub(super) struct Job {
    pub metadata: Metadata,
    pub spec: BackupJobSpec,
    pub status: Option<JobStatus>,
}

#[derive(Deserialize)]
pub(super) struct Metadata {
    pub uid: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct JobStatus {
    pub phase: Option<JobPhase>,
    pub started_at: Option<jiff::Timestamp>,
}

/// A request that is too large or malformed.
pub(super) struct Invalid {
    /// The request's UID, or empty if it has none.
    pub uid: String,
    pub message: String,
}

/// Reads a request whose names are safe to store, to log and to look up.
pub(super) async fn read(body: Body) -> Result<ReviewRequest, Invalid> {
    // The excess is read and discarded, because a caller that cannot finish its request may miss the response.
    let mut kept = Vec::with_capacity(BODY_LIMIT);
    let mut chunks = body.into_data_stream();
    while let Some(Ok(chunk)) = chunks.next().await {
        kept.extend_from_slice(&chunk[..chunk.len().min(BODY_LIMIT - kept.len())]);
    }

    parse(&kept).map_err(|message| {
        // The API server sends the request's UID before the objects.
        let text = String::from_utf8_lossy(&kept);
        let uid = text.split('"').skip_while(|token| *token != "uid").nth(2);
        let uid = format!("{:.MAX_NAME_BYTES$}", uid.unwrap_or_default());
        Invalid { uid, message }
    })
}

fn parse(body: &[u8]) -> Result<ReviewRequest, String> {
    let Review { request } = serde_json::from_slice(body).map_err(|error| match body.len() {
        BODY_LIMIT => format!("the request exceeds {BODY_LIMIT} bytes; shorten the BackupJob's metadata"),
        _ => format!(
            "not an AdmissionReview of a BackupJob: {:.200}",
            error.to_string()
        ),
    })?;
    if !is_name(&request.namespace) || !is_name(&request.name) || request.uid.len() > MAX_NAME_BYTES {
        return Err("the request has an invalid namespace, name or UID".into());
    }

    if let Some(Job { metadata, spec, .. }) = &request.object {
        for (field, value) in [
            ("metadata.uid", metadata.uid.as_ref()),
            (
                "spec.applicationRef.apiGroup",
                spec.application_ref.api_group.as_ref(),
            ),
            ("spec.applicationRef.kind", Some(&spec.application_ref.kind)),
            ("spec.applicationRef.name", Some(&spec.application_ref.name)),
            ("spec.backupClassName", Some(&spec.backup_class_name)),
            ("spec.planRef.name", spec.plan_ref.as_ref().map(|plan| &plan.name)),
        ] {
            if value.is_some_and(|value| value.len() > MAX_NAME_BYTES) {
                return Err(format!("{field} must have at most {MAX_NAME_BYTES} bytes"));
            }
        }
    }

    Ok(request)
}
