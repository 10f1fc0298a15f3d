//! Reads from a pod's events which volumes it cannot mount, and says how to recover if their disks are gone. The operator
//! and the plugin share both (`docs/design/health.md#volumes-that-may-have-newer-data`).

use crate::terminating::retain_command;
use holdfast_core::command::Command;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Event, PersistentVolumeClaim};
use std::fmt;

/// The reason of the event for a file system that the kubelet cannot mount.
pub const FAILED_MOUNT: &str = "FailedMount";
/// The reason of the event for a volume that cannot be attached to the pod's node.
pub const FAILED_ATTACH: &str = "FailedAttachVolume";
const FAILED_MAP: &str = "FailedMapVolume";
/// The most characters of an event that a message quotes.
const MAX_QUOTE: usize = 1024;

/// When the event last occurred.
#[must_use]
pub fn time(event: &Event) -> Option<Timestamp> {
    let time = event.last_timestamp.as_ref().or(event.first_timestamp.as_ref())?;
    Some(time.0)
}

/// The event's reason, which can be empty.
#[must_use]
pub fn reason(event: &Event) -> &str {
    event.reason.as_deref().unwrap_or_default()
}

/// The event's message, which can be empty.
#[must_use]
pub fn message(event: &Event) -> &str {
    event.message.as_deref().unwrap_or_default()
}

/// The volume that an event about a pod names. Events have no structured reference to a volume.
#[must_use]
pub fn volume(event: &Event) -> Option<&str> {
    let (_, rest) = message(event).split_once("for volume \"")?;
    let (name, _) = rest.split_once('"')?;
    Some(name)
}

/// Whether `event` is a failure to attach a volume that has been attached since. `all` are the events about the same pod.
#[must_use]
pub fn is_resolved(event: &Event, all: &[Event]) -> bool {
    reason(event) == FAILED_ATTACH
        && all.iter().any(|other| {
            reason(other) == "SuccessfulAttachVolume"
                && volume(other) == volume(event)
                && time(other) >= time(event)
        })
}

/// The event's reason and message on one line.
#[must_use]
pub fn quote(event: &Event) -> String {
    let words: Vec<&str> = message(event).split_whitespace().collect();
    let text: String = words.join(" ").chars().take(MAX_QUOTE).collect();
    format!("{}: {text}", reason(event))
}

/// Whether the event quotes the name of this PersistentVolume.
#[must_use]
pub fn names_volume(event: &Event, volume: &str) -> bool {
    message(event).contains(&format!("\"{volume}\""))
}

/// The failures to attach or mount a volume that a pending pod has not overcome, in the order of its `events`.
#[must_use]
pub fn current_failures(events: &[Event]) -> Vec<&Event> {
    // The kubelet turns to the image only after it has mounted every volume.
    if events
        .iter()
        .any(|event| matches!(reason(event), "Pulling" | "Pulled"))
    {
        return Vec::new();
    }

    events
        .iter()
        .filter(|event| matches!(reason(event), FAILED_MOUNT | FAILED_ATTACH | FAILED_MAP))
        .filter(|event| !is_resolved(event, events))
        .collect()
}

/// The steps that restore a bound PVC if its disk is gone. They keep the old volume, because an outage looks the same.
/// They are displayed as one line without a final period.
#[derive(Debug, Clone, Copy)]
pub struct LostDisk<'a> {
    /// The namespace of the PVC.
    pub namespace: &'a str,
    /// The name of the PVC.
    pub pvc: &'a str,
    /// The name of the PersistentVolume.
    pub volume: &'a str,
}

impl<'a> LostDisk<'a> {
    /// `None` if the PVC has no volume.
    #[must_use]
    pub fn of(pvc: &'a PersistentVolumeClaim) -> Option<Self> {
        Some(Self {
            namespace: pvc.metadata.namespace.as_deref()?,
            pvc: pvc.metadata.name.as_deref()?,
            volume: pvc.spec.as_ref()?.volume_name.as_deref()?,
        })
    }
}

impl fmt::Display for LostDisk<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            namespace,
            pvc,
            volume,
        } = self;
        write!(
            f,
            "If the PVC's disk is gone, restore the PVC to a new volume. First keep the old one, in case it returns: \
             run `{}`, or ask a cluster administrator to. Then suspend any GitOps controller, scale the workload to \
             zero, run `kubectl delete pvc/{pvc} -n {namespace}` and `{}`, and scale the workload up",
            retain_command(volume),
            Command::new("restore --all").namespace(namespace)
        )
    }
}
