//! Integration tests of `holdfast-core`. The model check of snapshot deletion is a separate binary, `model`.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "tests use threads and read the environment"
)]
#![allow(clippy::unwrap_used)]

mod adopt;
mod deletion;
mod differential;
mod health;
mod history;
mod identity;
mod maintenance_managed;
mod periodic;
mod restore;
mod retention;
mod retention_matrix;
mod schedule;
mod schedule_clock;
mod server;
