//! The HTTP handler of the quota admission webhook for BackupJobs.
//!
//! Requests that do not start a backup are allowed. A malformed request, or any request to a replica that is
//! not the leader, gets an HTTP error, so the API server applies the webhook's `failurePolicy`.

use super::{AdmissionWebhook, RejectedJob};
use axum::extract::{DefaultBodyLimit, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use axum::{Json, Router};
use holdfast_api::backups::{BackupJob, JobPhase};
use holdfast_api::names;
use holdfast_quota_core::Application;
use holdfast_quota_core::admission::{Decision, NameExists, Operation, Request};
use kube::core::Status;
use kube::core::admission::{self, AdmissionRequest, AdmissionResponse, AdmissionReview};
use std::sync::Arc;
use std::time::Instant;

/// The URL path of the webhook.
pub const PATH: &str = "/v1/admission/backupjobs";
/// Maximum body size; fits the old and new object at the API server's size limit.
const BODY_LIMIT: usize = 4 * 1024 * 1024;

impl AdmissionWebhook {
    /// The webhook's routes for the HTTPS server.
    pub fn router(self: &Arc<Self>) -> Router {
        Router::new()
            .route(PATH, post(handle))
            .layer(DefaultBodyLimit::max(BODY_LIMIT))
            .with_state(Arc::clone(self))
    }
}

pub(super) async fn handle(
    State(admission): State<Arc<AdmissionWebhook>>,
    Json(review): Json<AdmissionReview<BackupJob>>,
) -> Response {
    let started = Instant::now();
    let request: AdmissionRequest<BackupJob> = match review.try_into() {
        Ok(request) => request,
        Err(error) => {
            return http_error(
                StatusCode::BAD_REQUEST,
                &format!("not an AdmissionReview: {error}"),
            );
        }
    };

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
        return Json(AdmissionResponse::from(&request).into_review()).into_response();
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

    Json(response(&request, &decision).into_review()).into_response()
}

/// Logs a rejection, and passes the decision on to the job's Plan. A dry run is not reported.
fn report(admission: &AdmissionWebhook, job: &BackupJob, name: &str, request: &Request, decision: &Decision) {
    if let Decision::Reject { reason, message, .. } = decision
        && !request.dry_run
    {
        tracing::info!(
            namespace = request.namespace,
            job = name,
            cause = ?reason,
            message,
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
fn quota_request(review: &AdmissionRequest<BackupJob>) -> Option<(&BackupJob, Request)> {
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
        namespace: review.namespace.clone()?,
        uid: job.metadata.uid.clone().unwrap_or_else(|| review.uid.clone()),
        application: Application::from(&job.spec.application_ref),
        class: job.spec.backup_class_name.clone(),
        name_exists: NameExists::Unobserved,
        operation,
        dry_run: review.dry_run,
    };
    Some((job, request))
}

fn response(request: &AdmissionRequest<BackupJob>, decision: &Decision) -> AdmissionResponse {
    let mut response = AdmissionResponse::from(request);
    let object = format!("backupjobs.{} {:?}", names::BACKUPS_GROUP, request.name);
    let (code, reason, message) = match decision {
        Decision::Admit(_) => return response,
        Decision::AlreadyExists => (409, "AlreadyExists", format!("{object} already exists")),
        Decision::Reject { message, .. } => (403, "Forbidden", format!("{object} is forbidden: {message}")),
    };

    response.allowed = false;
    response.result = Status::failure(&message, reason).with_code(code);
    response
}

fn http_error(code: StatusCode, message: &str) -> Response {
    (code, format!("{message}\n")).into_response()
}
