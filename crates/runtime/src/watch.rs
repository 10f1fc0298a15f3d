//! Lists and watches one kind across all namespaces, retrying with backoff.
//!
//! An object that cannot be decoded never stops the watch. It is reported in the log and in a Warning event.

use super::events::Events;
use super::leader::Leadership;
use super::worker;
use super::write::Object;
use futures::StreamExt;
use futures::stream::BoxStream;
use holdfast_api::conditions::Reason;
use holdfast_api::decode::{Decoded, Undecodable};
use k8s_openapi::api::core::v1::ObjectReference;
use kube::runtime::watcher::{Config, Error, Event};
use kube::runtime::{WatchStreamExt, watcher};
use kube::{Api, Client, Resource};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// Limit per watch. Further undecodable objects are only logged, so that a flood cannot delay the watch.
const MAX_CONCURRENT_WARNINGS: usize = 16;
/// How long a standby keeps a Warning, in case it becomes the leader.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(120);

/// The default watch configuration. Streaming lists are optional because they fail, without fallback, on older etcd.
#[must_use]
pub fn config(streaming_lists: bool) -> Config {
    let config = Config::default();
    if streaming_lists {
        config.streaming_lists()
    } else {
        config
    }
}

/// Returns an endless stream of watch events. Errors are yielded and then retried.
pub fn stream<K>(
    client: Client,
    kind: K::DynamicType,
    config: Config,
    events: &Events,
    leadership: &Leadership,
) -> BoxStream<'static, Result<Event<Decoded<K>>, Error>>
where
    K: Object<DynamicType: Send> + Send + 'static,
{
    let warnings = Warnings {
        events: events.clone(),
        leadership: leadership.clone(),
        slots: Arc::new(Semaphore::new(MAX_CONCURRENT_WARNINGS)),
    };

    let stream = watcher(Api::<Decoded<K>>::all_with(client, &kind), config).default_backoff();
    Box::pin(stream.inspect(move |event| {
        if let Ok(Event::InitApply(object) | Event::Apply(object)) = event
            && let Err(error) = &object.0
        {
            warnings.report(object.object_ref(&kind), error);
        }
    }))
}

struct Warnings {
    events: Events,
    leadership: Leadership,
    slots: Arc<Semaphore>,
}

impl Warnings {
    fn report(&self, object: ObjectReference, error: &Undecodable) {
        let note =
            format!("Holdfast {error}. The object is ignored until you correct it or upgrade Holdfast.");
        tracing::warn!(kind = object.kind, "{note}");

        if let Ok(slot) = Arc::clone(&self.slots).try_acquire_owned() {
            let events = self.events.clone();
            let leadership = self.leadership.clone();
            tokio::spawn(async move {
                // After a restart, the initial list arrives before leader election ends.
                if timeout(ELECTION_TIMEOUT, worker::wait_until_leader(&leadership))
                    .await
                    .is_ok()
                {
                    events
                        .warn(&object, Reason::UndecodableObject, &note, "CorrectObject")
                        .await;
                }
                drop(slot);
            });
        }
    }
}

/// The HTTP status code of a failed list or watch request.
#[must_use]
pub fn status_code(error: &Error) -> Option<u16> {
    if let Error::InitialListFailed(cause) | Error::WatchStartFailed(cause) | Error::WatchFailed(cause) =
        error
        && let kube::Error::Api(status) = cause
    {
        return Some(status.code);
    }
    None
}
