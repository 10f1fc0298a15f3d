//! The HTTP handler of the quota admission webhook for BackupJobs.
//!
//! Requests that do not start a backup are allowed. A replica that is not the leader responds with an HTTP error, so
//! the API server applies the webhook's `failurePolicy`. An invalid request is denied instead, or a tenant could avoid
//! its quota under the policy `Ignore` by sending one.

use super::review::{self, Invalid, Job, ReviewRequest};
use super::{AdmissionWebhook, RejectedJob};
use axum::body::Body;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use axum::{Json, Router};
use holdfast_api::backups::JobPhase;
use holdfast_api::names;
use holdfast_quota_core::Application;
use holdfast_quota_core::admission::{Decision, NameExists, Operation, Request};
use kube::core::Status;
use kube::core::admission::{self, META_API_VERSION_V1, META_KIND};
use serde_json::json;
use std::sync::Arc;
use std::time::Instant;

/// The URL path of the webhook.
pub const PATH: &str = "/v1/admission/backupjobs";

impl AdmissionWebhook {
    /// The webhook's routes for the HTTPS server.
    pub fn router(self: &Arc<Self>) -> Router {
        Router::new()
            .route(PATH, post(handle))
            .with_state(Arc::clone(self))
    }
}

pub(super) async fn handle(State(admission): State<Arc<AdmissionWebhook>>, body: Body) -> Response {
    let request = match review::read(body).await {
        Ok(request) => request,
        Err(Invalid { uid, message }) => {
            return respond(&uid, Some(Status::failure(&message, "BadRequest").with_code(400)));
        }
    };
    let started = Instant::now();

    if !admission.is_open() {
        return http_error(
            StatusCode::SERVICE_UNAVAILABLE,
            "cannot check the backup quota: this Holdfast replica is not the leader; try again in a \
             few seconds",
        );
    }

    let Some((job, quota_request)) = quota_request(&request) else {
        admission
            .metrics
            .record_decision("NotSubjectToQuota", started.elapsed());
        return respond(&request.uid, None);
    };
    let decision = match admission.admit(quota_request.clone(), &request.name).await {
        Ok(decision) => decision,
        Err(error) => {
            admission
                .metrics
                .record_decision("LookupFailed", started.elapsed());
            return http_error(StatusCode::SERVICE_UNAVAILABLE, &error.to_string());
        }
    };

    // Discard the decision if the Lease expired meanwhile: a new leader may have granted the same quota.
    if !admission.is_open() {
        return http_error(
            StatusCode::SERVICE_UNAVAILABLE,
            "cannot check the backup quota: this Holdfast replica lost leadership during the request; \
             try again in a few seconds",
        );
    }

    admission
        .metrics
        .record_decision(decision.reason(), started.elapsed());
    report(&admission, job, &request.name, &quota_request, &decision);

    respond(&request.uid, denial(&request.name, &decision))
}

/// Logs a rejection, and passes the decision on to the job's Plan. A dry run is not reported.
fn report(admission: &AdmissionWebhook, job: &Job, name: &str, request: &Request, decision: &Decision) {
    if let Decision::Reject { reason, message, .. } = decision
        && !request.dry_run
    {
        tracing::info!(
            namespace = request.namespace,
            job = name,
            cause = ?reason,
            // Quoted and escaped, because it can contain the caller's text.
            detail = message,
            "quota webhook rejected a BackupJob"
        );
        if let Some(plan) = &job.spec.plan_ref {
            admission.plans.report(RejectedJob {
                plan: plan.name.clone(),
                job: name.to_owned(),
                reason: reason.reason(),
                message: message.clone(),
                request: request.clone(),
            });
        }
    }

    if decision.reserves(request)
        && let Some(plan) = &job.spec.plan_ref
    {
        admission.plans.admitted(&request.namespace, &plan.name, name);
    }
}

/// Extracts the quota request; `None` if the operation does not start a backup.
fn quota_request(review: &ReviewRequest) -> Option<(&Job, Request)> {
    let job = review.object.as_ref()?;
    let operation = match review.operation {
        admission::Operation::Create => Operation::Create,
        admission::Operation::Update => {
            let before = review.old_object.as_ref()?;
            let phase = before.status.as_ref().and_then(|status| status.phase);
            let finished = phase.is_some_and(JobPhase::is_over);
            let application = Application::from(&job.spec.application_ref);
            let same = Application::from(&before.spec.application_ref) == application;
            if same || finished {
                return None;
            }

            let started_at = before.status.as_ref().and_then(|status| status.started_at);
            if started_at.is_some() || phase == Some(JobPhase::Running) {
                Operation::ChangeStartedApplication
            } else {
                Operation::ChangeApplication
            }
        }
        admission::Operation::Delete | admission::Operation::Connect => return None,
    };

    let request = Request {
        // A BackupJob can only name an application of its own namespace.
        namespace: review.namespace.clone(),
        uid: job.metadata.uid.clone().unwrap_or_else(|| review.uid.clone()),
        application: Application::from(&job.spec.application_ref),
        class: job.spec.backup_class_name.clone(),
        name_exists: NameExists::Unobserved,
        operation,
        dry_run: review.dry_run.unwrap_or(false),
    };
    Some((job, request))
}

/// The error for the creator of the BackupJob; `None` if the job is admitted.
fn denial(name: &str, decision: &Decision) -> Option<Status> {
    let object = format!("backupjobs.{} {name:?}", names::BACKUPS_GROUP);
    let (code, reason, message) = match decision {
        Decision::Admit(_) => return None,
        Decision::AlreadyExists => (409, "AlreadyExists", format!("{object} already exists")),
        Decision::Reject { message, .. } => (403, "Forbidden", format!("{object} is forbidden: {message}")),
    };

    Some(Status::failure(&message, reason).with_code(code))
}

fn respond(uid: &str, denial: Option<Status>) -> Response {
    let response = json!({ "uid": uid, "allowed": denial.is_none(), "status": denial });
    let review = json!({ "apiVersion": META_API_VERSION_V1, "kind": META_KIND, "response": response });
    Json(review).into_response()
}

fn http_error(code: StatusCode, message: &str) -> Response {
    (code, format!("{message}\n")).into_response()
}
