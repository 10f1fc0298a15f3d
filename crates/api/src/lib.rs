//! Holdfast's Kubernetes API: custom resource types, CRDs, well-known names, conditions and validation.
//!
//! The backup resources are compatible with the Kopiur operator. Fields that Holdfast does not implement stay
//! in the schema and are rejected by name ([`unsupported`], [`validate`]). Enum values from a newer release
//! deserialize to `Unknown`, which never permits deleting data. Doc comments on resource types become the CRD
//! descriptions.
//!
//! This crate performs no I/O.
#![warn(missing_docs)]
#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod application;
pub mod approval;
pub mod audit;
pub mod backend;
pub mod backups;
pub mod bin;
pub mod cache_size;
pub mod catalog;
pub mod class_summary;
pub mod conditions;
pub mod crd;
pub mod decode;
pub mod diff;
pub mod drivers;
pub mod events;
pub mod format;
pub mod health;
pub mod hooks;
pub mod ledger;
pub mod listing;
pub mod maintenance;
pub mod manifest;
pub mod mounts;
pub mod mover;
pub mod names;
mod new_pvc;
pub mod one_time;
pub mod own_pvc;
pub mod policy;
pub mod protection;
pub mod provenance;
pub mod reference;
pub mod replication;
pub mod repository;
pub mod restore;
pub mod restore_test;
pub mod schedule;
pub mod server;
pub mod shared;
pub mod snapshot;
pub mod source_options;
pub mod strategies;
pub mod terminating;
pub mod unsupported;
pub mod validate;
pub mod verification;
pub mod workload;

pub use backups::{Backup, BackupClass, BackupJob, Plan, RestoreJob};
pub use bin::DeletedSnapshot;
pub use ledger::{Artifact, BackupStore};
pub use maintenance::{Maintenance, MaintenanceSpec};
pub use policy::{SnapshotPolicy, SnapshotPolicySpec};
pub use replication::{RepositoryReplication, RepositoryReplicationSpec};
pub use repository::{ClusterRepository, ClusterRepositorySpec, Repository, RepositorySpec};
pub use restore::{Restore, RestoreSpec};
pub use schedule::{SnapshotSchedule, SnapshotScheduleSpec};
pub use snapshot::{Snapshot, SnapshotSpec};
