//! How long the Job of a backup or a restore stays for its log.
//!
//! **Promises.** It does not go before its result was recorded: only then is it given a time at all.

use crate::cache::views::JobView;
use crate::context::{Context, Error};
use crate::runtime::write::WriteError;
use holdfast_api::names;
use k8s_openapi::api::batch::v1::Job;
use kube::api::{Api, Patch, PatchParams};
use serde_json::json;

/// Seconds after its end, where nothing is said.
const SECONDS: i32 = 3600;

/// Lets a Job go that long after its end. Its result was recorded.
///
/// # Errors
/// [`Error`].
pub async fn for_a_while(ctx: &Context, job: &JobView) -> Result<(), Error> {
    let said = job
        .annotation(names::KEEP_SECONDS)
        .and_then(|text| text.parse().ok());
    let seconds: i32 = said.unwrap_or(SECONDS);
    let key = job.key();
    let api: Api<Job> = Api::namespaced(ctx.client.clone(), &key.namespace);
    let patch = Patch::Merge(json!({ "spec": { "ttlSecondsAfterFinished": seconds } }));
    let params = PatchParams {
        field_manager: Some(names::FIELD_MANAGER.to_owned()),
        ..PatchParams::default()
    };
    ctx.leadership.guard()?;
    match api
        .patch(&key.name, &params, &patch)
        .await
        .map_err(WriteError::from)
    {
        Ok(_) | Err(WriteError::Gone) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
