//! The Holdfast Kubernetes operator: controllers for backups and restores. The binary also runs the independent
//! backup storage quota of [`holdfast_quota`].
//!
//! Each reconciler observes the [`cache`], decides with `holdfast_core`, and then acts. Imports go one way:
//! [`controllers`], the features, [`jobs`], [`repository_state`], [`holdfast_runtime`] (`docs/design/runtime.md`).
#![cfg_attr(test, allow(clippy::unwrap_used))]

pub use holdfast_cache as cache;
pub mod audit;
pub mod backup;
mod browse;
pub mod catalog;
pub mod context;
pub mod controllers;
pub mod deletion;
pub mod health;
pub mod identity;
pub mod jobs;
pub mod metrics;
pub mod periodic;
mod pins;
mod provenance;
pub mod purge;
pub mod recycle_bin;
pub mod repository;
pub mod repository_state;
mod restore;
mod restore_test;
pub mod retention;
pub mod schedule;
pub mod server;
pub mod settings;
pub mod targets;
