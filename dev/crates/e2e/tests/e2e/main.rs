//! End-to-end tests against a real cluster with Holdfast installed.
//!
//! Run them with `cargo xtask test --only e2e`.
//! Scenarios outside [`serial`] run in parallel, each in its own namespaces.

mod application;
mod authorization;
mod backup;
mod barrier;
mod catalog_scan;
mod cli;
mod credential_projection;
mod csi;
mod deletion;
mod directories;
mod ext4;
mod full;
mod gitops;
mod history;
mod maintenance;
mod manifests;
mod pins;
mod privileged_movers;
mod quota;
mod reader;
mod recovery;
mod restore;
mod restore_tests;
mod s3;
mod schedule;
mod serial;
mod source_volume;
mod two_nodes;
mod validation;
mod verification;
