//! Reads the Kubernetes events that explain why a Job's pod has not started.

use crate::context::{Context, Error};
use holdfast_runtime::read;
use jiff::Timestamp;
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

/// When the event last occurred.
pub(super) fn time(event: &Event) -> Option<Timestamp> {
    let time = event.last_timestamp.as_ref().or(event.first_timestamp.as_ref())?;
    Some(time.0)
}

pub(super) fn reason(event: &Event) -> &str {
    event.reason.as_deref().unwrap_or_default()
}

pub(super) fn message(event: &Event) -> &str {
    event.message.as_deref().unwrap_or_default()
}

/// The volume that an event about a pod names. Events have no structured reference to a volume.
pub(super) fn volume(event: &Event) -> Option<&str> {
    let (_, rest) = message(event).split_once("for volume \"")?;
    let (name, _) = rest.split_once('"')?;
    Some(name)
}

/// Whether `event` is a failure to attach a volume that has been attached since. `all` are the events about the same pod.
pub(crate) fn is_resolved(event: &Event, all: &[Event]) -> bool {
    reason(event) == "FailedAttachVolume"
        && all.iter().any(|other| {
            reason(other) == "SuccessfulAttachVolume"
                && volume(other) == volume(event)
                && time(other) >= time(event)
        })
}
