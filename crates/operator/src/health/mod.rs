//! Publishes the health of each PVC, which [`holdfast_core::health`] decides, in a status and as metrics
//! (`docs/design/health.md`).
//!
//! A PVC is reported by the policies that back it up or still have Snapshots of it, and otherwise by the repositories
//! that have its backups. A deleted namespace is reported by its ClusterRepository, and a lost policy by the PVC itself.

mod acceptance;
mod bounds;
mod clocks;
mod inheritance;
mod metrics;
pub mod namespaces;
mod observe;
mod policy;
mod protection;
mod pvc;
mod repository;
mod running;
mod stopped;

pub use policy::{Evaluated, reconcile as reconcile_policy};
pub use pvc::reconcile as reconcile_pvc;
pub use repository::{Tracker, reconcile as reconcile_repository};
pub use stopped::WorkloadListing;
