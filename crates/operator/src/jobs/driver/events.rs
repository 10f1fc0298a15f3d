//! Reads the Kubernetes events that explain why a Job's pod has not started.

use crate::context::{Context, Error};
use holdfast_api::mounts::time;
use holdfast_runtime::read;
use k8s_openapi::api::core::v1::Event;
use kube::api::ListParams;
use kube::{Resource, ResourceExt as _};

/// Lists the events about a namespaced object, oldest first.
pub(crate) async fn about(ctx: &Context, object: &impl Resource) -> Result<Vec<Event>, Error> {
    let api = ctx.api::<Event>(&object.namespace().unwrap_or_default());
    let selector = format!("involvedObject.uid={}", object.uid().unwrap_or_default());

    let mut events = read::list(&api, &ListParams::default().fields(&selector)).await?;
    events.sort_by_key(time);
    Ok(events)
}
