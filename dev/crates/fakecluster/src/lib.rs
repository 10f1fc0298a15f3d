//! An in-memory Kubernetes cluster for the tests of the operator and the kubectl plugin.
//!
//! [`api`] is the API server alone. [`Cluster`] adds Kubernetes' controllers, the contents of volumes, and movers with
//! their storage. The crate does not depend on the operator, so a change of the operator does not rebuild it.
#![allow(clippy::unwrap_used)]

pub mod api;
mod cluster;
mod controllers;
mod jobs;
mod keys;
mod mover;
mod user;

pub use cluster::Cluster;
pub use jobs::Exit;
pub use keys::NAMESPACE;
pub use mover::{Fault, Files, Op, StoredBackup};
