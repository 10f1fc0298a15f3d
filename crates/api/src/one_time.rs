//! Recognizes a Restore or manual Snapshot that was exported and created again without its status, as Velero does
//! (`docs/design/restores.md#one-time-objects`). Such a copy looks like a new request, but must not run.

use crate::names;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

/// What the annotation [`names::STARTED_UID`] says about an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Start {
    /// The object is new. The operator has to record its UID before it acts.
    NotRecorded,
    /// The annotation has the object's UID.
    Recorded,
    /// The annotation has the UID of another object, from which this one was copied.
    Copied,
}

impl Start {
    /// Compares the annotation with the object's UID.
    #[must_use]
    pub fn of(metadata: &ObjectMeta) -> Self {
        let annotations = metadata.annotations.as_ref();
        match annotations.and_then(|all| all.get(names::STARTED_UID)) {
            None => Self::NotRecorded,
            Some(uid) if uid == metadata.uid.as_deref().unwrap_or_default() => Self::Recorded,
            Some(_) => Self::Copied,
        }
    }
}
