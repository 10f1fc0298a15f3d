//! Runs movers: the Kubernetes Jobs that back up, restore, delete and otherwise access repository data on the
//! operator's behalf (`docs/design/movers.md`).
//!
//! Every operation follows the same lifecycle:
//!
//! 1. [`Owner::find`] returns the existing [`MoverJob`] with its result, or a diagnosis of why it has none.
//! 2. If there is no Job, [`check_prerequisites`] verifies the Secrets and volumes.
//! 3. The controller records its intent in the status and describes the Job with a [`Mover`].
//! 4. [`start`] projects credentials, takes the repository lock and creates the Job, or returns [`Blocked`].
//! 5. [`drive()`] monitors the Job, has the controller record the result, and only then cleans up.
//!
//! What differs between the operations is in the table in `operation.rs`.
//!
//! Mover pods have no Kubernetes API access and a read-only root filesystem. They run as non-root without
//! capabilities unless their namespace opts in (see [`pod::privileged`]).

pub mod admission;
pub mod backup;
mod blocked;
pub mod central;
pub mod credentials;
pub mod driver;
mod mover;
mod operation;
mod owner;
pub mod pod;
pub mod volumes;

pub use crate::cache::keys::name_repository;
pub use blocked::{Blocked, StartError, blocked};
pub(crate) use credentials::prerequisites::Credentials;
pub use credentials::prerequisites::{
    check_prerequisites, check_storage, check_with_projection, require_secret,
};
pub use driver::lifecycle::{
    STOP_DEADLINE_SECONDS, check_capacity, delete, pod_template, set_ttl, start, start_if, stop, suspend,
};
pub use driver::output::{MoverJob, NoResult, Output, UNEXPECTED_RESULT, observe};
pub use driver::stuck::is_outdated;
pub use driver::{Inputs, Progress, drive, monitor};
pub use holdfast_core::jobs::{job_name, short_hash};
pub(crate) use mover::MOVER_UID;
pub use mover::{BuildError, Mover};
pub(crate) use operation::DEFAULT_STARTUP_SECONDS;
pub use owner::Owner;
pub use pod::application::Workloads;
pub use pod::backend::second_storage;
pub use pod::{Mount, TOKEN_VOLUME};
pub use volumes::cache_volume::{empty_dir, ephemeral};
pub use volumes::reclaim::reclaim_staged_volumes;
pub use volumes::source::BackupVolume;
pub use volumes::terminating_pvcs::{release_pvcs, release_terminating_pvcs};

use holdfast_api::names;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::api::ObjectMeta;

/// Metadata with the `managed-by` label, for an object that the operator creates.
#[must_use]
pub fn managed_metadata(namespace: &str, name: &str) -> ObjectMeta {
    ObjectMeta {
        name: Some(name.to_owned()),
        namespace: Some(namespace.to_owned()),
        labels: Some([(names::MANAGED_BY_LABEL.to_owned(), names::MANAGED_BY.to_owned())].into()),
        ..ObjectMeta::default()
    }
}

/// The reference that makes garbage collection delete an object together with a Job.
pub(crate) fn job_reference(name: &str, uid: &str) -> OwnerReference {
    OwnerReference {
        controller: None,
        block_owner_deletion: None,
        ..owner::controlling_job(name, uid)
    }
}
