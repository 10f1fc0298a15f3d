//! The Holdfast Kubernetes operator: controllers for backups and restores. The binary also runs the independent
//! backup storage quota of [`holdfast_quota`].
//!
//! Each reconciler observes the [`cache`], decides with `holdfast_core`, and then acts. Imports go one way:
//! [`controllers`], [`jobs`], [`repository`], [`holdfast_runtime`] (`docs/design/runtime.md`).
#![cfg_attr(test, allow(clippy::unwrap_used))]

pub use holdfast_cache as cache;
pub mod context;
pub mod controllers;
pub mod jobs;
pub mod metrics;
pub mod repository;
pub mod settings;
