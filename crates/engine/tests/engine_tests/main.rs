//! Integration tests of the Kopia and Restic engines.
#![allow(clippy::unwrap_used, missing_docs)]

mod backends;
mod cli;
mod cli_differential;
mod conformance;
mod fake;
mod fidelity;
mod kopia;
mod kopia_fake;
mod kopia_fixture;
mod kopia_listings;
mod kopia_race;
mod kopia_rules;
mod kopia_server;
mod kopia_source;
mod kopia_writer;
mod limited_storage;
mod measure;
mod network;
mod repository_ext;
mod restic;
mod rustic_faults;
mod s3;
