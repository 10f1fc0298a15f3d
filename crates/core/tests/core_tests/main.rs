//! Integration tests of `holdfast-core`. The model check of snapshot deletion is a separate binary, `model`.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "tests use threads and read the environment"
)]
#![allow(clippy::unwrap_used)]

mod backoff;
mod catalog;
mod choice;
mod command;
mod deletion;
mod differential;
mod health;
mod history;
mod identity;
mod jobs;
mod periodic;
mod purge;
mod recycle_bin;
mod repository;
mod restore;
mod retention;
mod schedule;
mod server;
