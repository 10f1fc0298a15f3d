//! Runs movers: the Kubernetes Jobs that back up, restore, delete and otherwise access repository data on the
//! operator's behalf (`docs/design/backups.md#movers`).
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
//! capabilities unless their namespace opts in (see [`privileged`]).

mod application;
mod backend;
pub mod backup;
pub mod block;
mod blocked;
mod ca_bundle;
mod cache_volume;
pub mod central;
pub mod colocation;
mod drive;
pub mod exec;
mod lifecycle;
pub mod limits;
mod lost_node;
mod mirror;
mod mover;
mod operation;
pub mod output;
mod owner;
mod pod;
mod prerequisites;
pub mod privileged;
pub mod projection;
pub mod restore_user;
pub mod security;
mod source;
mod staging;
mod stuck;
mod terminating_pvcs;

pub use crate::cache::naming::{job_name, name_repository, short_hash};
pub use application::Workloads;
pub use backend::second_storage;
pub use blocked::{Blocked, StartError, blocked};
pub use cache_volume::{empty_dir, ephemeral};
pub use drive::{Inputs, Progress, drive, monitor};
pub use lifecycle::{check_capacity, delete, pod_template, set_ttl, start, start_if, suspend};
pub use mover::{BuildError, Mover};
pub use output::{MoverJob, NoResult, Output, UNEXPECTED_RESULT, observe};
pub use owner::Owner;
pub use pod::{Mount, TOKEN_VOLUME};
pub(crate) use prerequisites::Credentials;
pub use prerequisites::{check_prerequisites, check_storage, require_secret};
pub use source::Source;
pub use staging::reclaim_staged_volumes;
pub use stuck::is_outdated;
pub use terminating_pvcs::{release_pvcs, release_terminating_pvcs};

use holdfast_api::names;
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
